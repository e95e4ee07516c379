//! Decides when the next pass over a bucket with training data is due.
//!
//! A pass begins at once if copies may have been lost or left out since the last one. Further passes
//! follow at growing intervals. They find what the basis does not show: copies that a PUT skipped, and
//! payloads that were rewritten.

use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::request::Member;
use basalt_engine::seam::Moment;
use basalt_engine::units::OperationId;

const DAY: Duration = Duration::from_hours(24);
const PAUSES: Backoff = Backoff::new(Duration::from_mins(1), Duration::from_hours(1));
/// A pause of less than a day is at least this many times as long as the pass before it.
const PAUSE_FACTOR: u32 = 10;

/// What the result of a pass depends on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Basis {
    /// The last writer of the bucket's record. The mark may have been absent in between.
    pub(super) writer: OperationId,
    /// A new drive has no copies.
    pub(super) drives: Vec<Member>,
    /// The number of the assignment of partitions, or `None` while they move. A move makes no copies.
    pub(super) assignment: Option<u32>,
}

/// The passes over one bucket that have had the same basis.
pub(super) struct Timetable {
    basis: Basis,
    pause: Duration,
    due: Moment,
    warned_at: Option<Moment>,
}

impl Timetable {
    pub(super) fn new(basis: Basis, now: Moment) -> Self {
        Self { basis, pause: Duration::ZERO, due: now, warned_at: None }
    }

    pub(super) fn has_basis(&self, basis: &Basis) -> bool {
        self.basis == *basis
    }

    pub(super) fn due(&self) -> Moment {
        self.due
    }

    pub(super) fn end_pass(&mut self, began: Moment, now: Moment) {
        self.pause = PAUSES.after(self.pause);
        self.due = now.plus(self.pause.max(now.since(began) * PAUSE_FACTOR).min(DAY));
    }

    /// Whether to log a lack of room: daily, but not during a move, which reserves the free space.
    pub(super) fn take_warning(&mut self, now: Moment) -> bool {
        let is_due =
            self.basis.assignment.is_some() && self.warned_at.is_none_or(|at| now.since(at) >= DAY);
        if is_due {
            self.warned_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timetable(assignment: Option<u32>) -> Timetable {
        let basis = Basis { writer: OperationId(1), drives: Vec::new(), assignment };
        Timetable::new(basis, Moment::default())
    }

    /// The minutes between passes that take `minutes` each.
    fn pauses(minutes: u64) -> [u64; 8] {
        let mut timetable = timetable(Some(0));
        std::array::from_fn(|_| {
            let end = timetable.due().plus(Duration::from_mins(minutes));
            timetable.end_pass(timetable.due(), end);
            timetable.due().since(end).as_secs() / 60
        })
    }

    #[test]
    fn pauses_grow_to_an_hour_and_are_longer_after_long_passes() {
        assert_eq!(pauses(0), [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!((pauses(30), pauses(300)), ([300; 8], [1440; 8]));
    }

    #[test]
    fn a_lack_of_room_is_logged_daily_unless_keys_are_moving() {
        let (mut still, mut moving) = (timetable(Some(0)), timetable(None));
        let times = [0, 23, 24].map(|hours| Moment::default().plus(Duration::from_hours(hours)));
        assert_eq!(times.map(|now| still.take_warning(now)), [true, false, true]);
        assert_eq!(times.map(|now| moving.take_warning(now)), [false; 3]);
    }
}
