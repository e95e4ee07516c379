//! Decides how long a node keeps a drive's reply back, so that the replies to one batch share a frame.
//!
//! The first reply waits a little longer than it has taken itself. A drive that has missed such a
//! deadline is not waited for until it is prompt again with such requests, so a slow or hung drive delays the others once.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX, SetIndex};

use crate::latency::LatencyClass;

/// With the first reply's own time, this is below the delay after which a reader asks other drives.
const WAIT_MIN: Duration = Duration::from_millis(1);
const WAIT_MAX: Duration = Duration::from_millis(10);
/// A larger reply is worth a frame of its own, and the sooner it leaves, the sooner it is verified.
const REPLY_BYTES_MAX: usize = 64 << 10;
/// After a late reply, a drive must meet this many deadlines in a row. A slow drive meets some by chance.
const PROMPT_REPLIES: u8 = 4;

/// The state of each drive that one connection asks, for each class of request. A drive whose flushes
/// hang still answers lookups at once.
#[derive(Default)]
pub(crate) struct Deadlines(BTreeMap<(SetIndex, u8), [Promptness; SET_DRIVES_MAX]>);

#[derive(Clone, Copy, Default)]
struct Promptness {
    /// The earliest deadline that the drive has not met yet.
    unmet: Option<Moment>,
    /// How many more deadlines it must meet before it is waited for.
    to_meet: u8,
}

/// The replies to one batch.
pub(crate) struct ReplyGroup {
    kind: (SetIndex, u8),
    open: DriveSet,
    asked_at: Moment,
    /// Set by the first reply.
    deadline: Option<Moment>,
}

impl ReplyGroup {
    /// `None` for one drive, whose reply has no other to be compared with, and for large transfers,
    /// beside which a frame costs nothing.
    pub(crate) fn new(
        set: SetIndex,
        class: LatencyClass,
        drives: DriveSet,
        now: Moment,
    ) -> Option<Self> {
        let kind = (set, class as u8);
        (drives.len() > 1 && !class.is_large()).then_some(Self {
            kind,
            open: drives,
            asked_at: now,
            deadline: None,
        })
    }

    /// Notes a reply of `bytes`. Returns until when it may wait; `None` if it is sent now.
    pub(crate) fn on_reply(
        &mut self,
        deadlines: &mut Deadlines,
        (drive, bytes): (DriveIndex, usize),
        now: Moment,
    ) -> Option<Moment> {
        self.open.remove(drive);
        let wait = || (WAIT_MIN + now.since(self.asked_at)).min(WAIT_MAX);
        let deadline = *self.deadline.get_or_insert_with(|| now.plus(wait()));
        let drives = deadlines.0.entry(self.kind).or_default();
        let own = &mut drives[usize::from(drive.0)];
        if now > deadline {
            own.to_meet = PROMPT_REPLIES;
            return None;
        }
        *own = Promptness { unmet: None, to_meet: own.to_meet.saturating_sub(1) };
        if bytes > REPLY_BYTES_MAX {
            return None;
        }
        let mut is_awaited = false;
        for other in self.open.iter() {
            let other = &mut drives[usize::from(other.0)];
            is_awaited |= now < *other.unmet.get_or_insert(deadline) && other.to_meet == 0;
        }
        is_awaited.then_some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Moment {
        Moment(0).plus(Duration::from_micros(micros))
    }

    /// Asks three drives at `start`. Returns the deadlines of the replies, which come after these times.
    fn ask(deadlines: &mut Deadlines, start: u64, replies: &[u64]) -> Vec<Option<Moment>> {
        ask_for(LatencyClass::Step, deadlines, start, replies)
    }

    fn ask_for(
        class: LatencyClass,
        deadlines: &mut Deadlines,
        start: u64,
        replies: &[u64],
    ) -> Vec<Option<Moment>> {
        let mut group = ReplyGroup::new(SetIndex(0), class, DriveSet::all(3), at(start)).unwrap();
        let reply =
            |(after, drive)| group.on_reply(deadlines, (DriveIndex(drive), 0), at(start + after));
        replies.iter().zip(0..).map(reply).collect()
    }

    #[test]
    fn replies_wait_for_the_last_one_or_a_deadline() {
        let deadline = Some(at(1_200));
        assert_eq!(ask(&mut Deadlines::default(), 0, &[100, 150, 900]), [deadline, deadline, None]);
        assert_eq!(ask(&mut Deadlines::default(), 0, &[100, 1_300]), [deadline, None]);
        assert_eq!(ask(&mut Deadlines::default(), 0, &[500_000]), [Some(at(510_000))]);
    }

    #[test]
    fn the_replies_of_large_transfers_wait_for_no_others() {
        for class in [LatencyClass::ReadLarge, LatencyClass::WriteLarge] {
            assert!(ReplyGroup::new(SetIndex(0), class, DriveSet::all(3), at(0)).is_none());
        }
    }

    #[test]
    fn a_drive_that_is_prompt_only_now_and_then_is_not_awaited() {
        let deadlines = &mut Deadlines::default();
        ask(deadlines, 0, &[100, 100, 5_000]);
        for (turn, third) in (1..).zip([200, 200, 200, 5_000].repeat(3)) {
            assert_eq!(ask(deadlines, 10_000 * turn, &[100, 100, third])[1], None);
        }
    }

    #[test]
    fn a_prompt_lookup_does_not_make_a_drive_with_hung_flushes_awaited_again() {
        let deadlines = &mut Deadlines::default();
        ask(deadlines, 0, &[100, 100]);
        ask_for(LatencyClass::Look, deadlines, 10_000, &[10, 10, 10]);
        assert_eq!(ask(deadlines, 20_000, &[100, 100])[1], None);
    }

    #[test]
    fn a_slow_or_hung_drive_delays_the_others_once_until_it_is_prompt_again() {
        for (late, to_meet) in [(&[100, 100, 5_000][..], PROMPT_REPLIES), (&[100, 100], 1)] {
            let deadlines = &mut Deadlines::default();
            let mut second_waits = |start, replies| ask(deadlines, start, replies)[1].is_some();
            assert!(second_waits(0, late));
            assert!(!second_waits(10_000, late));
            for turn in 0..u64::from(to_meet) {
                assert!(!second_waits(20_000 + 1_000 * turn, &[100, 100, 200]));
            }
            assert!(second_waits(30_000, &[100, 100, 200]));
        }
    }
}
