//! Tracks payloads that were read recently or announced for reading. If such a payload is
//! overwritten or deleted, the drive keeps it until its readers are done.
//!
//! A kept payload is an orphan: no record references it, and the orphan sweep frees it. This state
//! therefore need not be durable.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::format::StoredLocation;
use crate::index::PayloadLocation;
use crate::seam::Moment;
use crate::units::{BlockCount, PayloadId};

/// The minimum time a payload is kept after a read. The maximum is twice as long.
pub const READ_GRACE_PERIOD: Duration = Duration::from_secs(30);

#[derive(Default, Debug)]
pub(super) struct Readers {
    /// The payloads read in the current period, which began at `turned`.
    recent: BTreeSet<PayloadId>,
    /// The payloads read in the previous period.
    before: BTreeSet<PayloadId>,
    turned: Moment,
    /// Until then, downloads may not have announced their payloads to this drive again.
    incomplete_until: Moment,
    /// The payloads that are kept until then without an announcement, and the space that is left for more.
    presumed: BTreeSet<PayloadId>,
    spare_bytes: u64,
}

impl Readers {
    /// Records that the payload is about to be read, or that a block range other than its last was
    /// read.
    pub(super) fn note(&mut self, payload: PayloadId, now: Moment) {
        self.turn(now);
        self.recent.insert(payload);
    }

    /// Whether a read of the payload may still be in progress.
    fn may_want(&mut self, payload: PayloadId, now: Moment) -> bool {
        self.turn(now);
        self.recent.contains(&payload) || self.before.contains(&payload)
    }

    pub(super) fn expect_announcements(&mut self, spare_bytes: u64, now: Moment) {
        (self.incomplete_until, self.spare_bytes) = (now.plus(READ_GRACE_PERIOD), spare_bytes);
    }

    /// As [`Self::may_want`], for a stored payload. Small shards have no long downloads.
    pub(super) fn may_want_stored(
        &mut self,
        payload: PayloadId,
        place: &PayloadLocation,
        now: Moment,
    ) -> bool {
        match place {
            _ if self.may_want(payload, now) => true,
            PayloadLocation::Stored(StoredLocation::Runs { data_blocks, .. }) => {
                self.presumes_reader(payload, BlockCount(*data_blocks).bytes(), now)
            }
            _ => false,
        }
    }

    fn presumes_reader(&mut self, payload: PayloadId, bytes: u64, now: Moment) -> bool {
        if now >= self.incomplete_until {
            self.presumed.clear();
        } else if bytes <= self.spare_bytes && self.presumed.insert(payload) {
            self.spare_bytes -= bytes;
        }
        self.presumed.contains(&payload)
    }

    /// Whether a read of any payload may still be in progress.
    pub(super) fn may_want_any(&mut self, now: Moment) -> bool {
        self.turn(now);
        now < self.incomplete_until || !self.recent.is_empty() || !self.before.is_empty()
    }

    fn turn(&mut self, now: Moment) {
        let passed = now.since(self.turned);
        if passed >= READ_GRACE_PERIOD {
            let recent = std::mem::take(&mut self.recent);
            (self.before, self.turned) = match passed < 2 * READ_GRACE_PERIOD {
                true => (recent, self.turned.plus(READ_GRACE_PERIOD)),
                false => (BTreeSet::default(), now),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unannounced_payloads_are_kept_within_the_spare_space_and_the_period() {
        let (mut readers, now) = (Readers::default(), Moment(0));
        readers.expect_announcements(100, now);
        let asked = [(1, 60), (2, 60), (1, 60), (3, 40), (4, 1)];
        let kept = asked.map(|(id, bytes)| readers.presumes_reader(PayloadId(id), bytes, now));
        assert_eq!(kept, [true, false, true, true, false]);
        assert!(readers.may_want_any(now));
        let later = now.plus(READ_GRACE_PERIOD);
        assert!(!readers.presumes_reader(PayloadId(1), 60, later) && !readers.may_want_any(later));
    }

    #[test]
    fn a_read_lease_lasts_between_one_and_two_periods() {
        let mut readers = Readers::default();
        let (payload, second) = (PayloadId(7), Duration::from_secs(1));
        let at = |seconds: u32| Moment(0).plus(second * seconds);
        readers.note(payload, at(100));
        assert!(!readers.may_want(PayloadId(8), at(100)));
        assert!(readers.may_want(payload, at(129)));
        assert!(readers.may_want(payload, at(131)));
        assert!(!readers.may_want(payload, at(161)));
        readers.note(payload, at(200));
        assert!(!readers.may_want(payload, at(260)));
        readers.note(payload, at(260));
        assert!(readers.may_want(payload, at(319)));
        assert!(!readers.may_want(payload, at(320)), "to ask does not make it longer");
    }
}
