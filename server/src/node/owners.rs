//! Which core owns which drive, from start to stop.

use basalt_engine::runtime::CoreId;
use basalt_net::cores::{Owner, Owners};

use super::Seat;

/// All drives that a set has here on one core; the sets in turn.
pub(super) fn of(sets: &[Vec<Seat>], cores: u16) -> Owners {
    let owner = |set: usize, seat: &Seat| match seat {
        Seat::Here(_) => Owner::Core(CoreId((set % usize::from(cores)) as u16)),
        Seat::There(node) => Owner::Node(*node),
    };
    let sets = sets.iter().enumerate();
    sets.map(|(set, seats)| seats.iter().map(|seat| owner(set, seat)).collect()).collect()
}
