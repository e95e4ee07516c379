//! Decides when the next pass over a bucket with training data is due.
//!
//! A pass begins at once if copies may have been lost or left out since the last one. Further passes
//! follow at growing intervals, because a bucket is often filled soon after it is marked.

use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::request::Member;
use basalt_engine::seam::Moment;
use basalt_engine::units::OperationId;

const DAY: Duration = Duration::from_secs(24 * 3600);
const PAUSES: Backoff = Backoff::new(Duration::from_secs(60), DAY);
/// The longest pause after a pass that left objects without a copy, unless that pass was long.
const INCOMPLETE_PAUSE_MAX: Duration = Duration::from_secs(3600);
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
    pub(super) fn new(basis: Basis) -> Self {
        Self { basis, pause: Duration::ZERO, due: Moment::default(), warned_at: None }
    }

    pub(super) fn has_basis(&self, basis: &Basis) -> bool {
        self.basis == *basis
    }

    pub(super) fn due(&self) -> Moment {
        self.due
    }

    pub(super) fn end_pass(&mut self, began: Moment, now: Moment, is_complete: bool) {
        self.pause = PAUSES.after(self.pause);
        let pause = if is_complete { self.pause } else { self.pause.min(INCOMPLETE_PAUSE_MAX) };
        self.due = now.plus(pause.max(now.since(began) * PAUSE_FACTOR).min(DAY));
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
        Timetable::new(Basis { writer: OperationId(1), drives: Vec::new(), assignment })
    }

    /// The minutes between passes that take `minutes` each.
    fn pauses(minutes: u64, is_complete: bool) -> [u64; 12] {
        let mut timetable = timetable(Some(0));
        std::array::from_fn(|_| {
            let end = timetable.due().plus(Duration::from_mins(minutes));
            timetable.end_pass(timetable.due(), end, is_complete);
            timetable.due().since(end).as_secs() / 60
        })
    }

    #[test]
    fn pauses_grow_to_a_day_or_to_an_hour_while_copies_are_missing() {
        assert_eq!(pauses(0, true), [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 1440]);
        assert_eq!(pauses(0, false), [1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60, 60]);
        assert_eq!((pauses(30, false), pauses(300, false)), ([300; 12], [1440; 12]));
    }

    #[test]
    fn a_lack_of_room_is_logged_daily_unless_keys_are_moving() {
        let (mut still, mut moving) = (timetable(Some(0)), timetable(None));
        let times = [0, 23, 24].map(|hours| Moment::default().plus(Duration::from_hours(hours)));
        assert_eq!(times.map(|now| still.take_warning(now)), [true, false, true]);
        assert_eq!(times.map(|now| moving.take_warning(now)), [false; 3]);
    }
}
