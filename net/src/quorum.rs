//! The arithmetic of the slot protocol: quorums for records, and the possibly-chosen test.
//! Symbols and proofs: docs/internals/protocol.md.

use basalt_engine::record::Record;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Ballot, DriveIndex, SET_DRIVES_MAX};

/// How many drives of a set each step needs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Quorums {
    pub drives: usize,
    /// R: to read and to prepare.
    pub read: usize,
    /// W: to accept at a classic ballot.
    pub accept: usize,
    /// F: to accept at ballot 0.
    pub fast: usize,
    /// A record is possibly chosen if its holders plus the drives of unknown state reach this
    /// number: W at a classic ballot, and F (`chosen_fast`) at ballot 0.
    pub chosen: usize,
    pub chosen_fast: usize,
    /// The most drives without which the others can tell which of two records was chosen at ballot 0.
    pub fast_losses: usize,
}

/// How many drives may be lost while the rest can still resolve a collision at ballot 0. This is
/// the default parity of large sets. Small sets tolerate the loss of half of their drives.
const LOSSES: usize = 4;

impl Quorums {
    pub fn of(drives: usize) -> Self {
        assert!((1..=SET_DRIVES_MAX).contains(&drives));
        let read = drives.div_ceil(2);
        let accept = drives - read + 1;
        Self::with_recovery_quorum(drives, accept.min(read.max(drives.saturating_sub(LOSSES))))
    }

    /// The quorums if `recovery` voting drives (T, at least R) must suffice to determine which of
    /// two records was chosen at ballot 0.
    pub fn with_recovery_quorum(drives: usize, recovery: usize) -> Self {
        let read = drives.div_ceil(2);
        let accept = drives - read + 1;
        let fast = accept.max((2 * drives - recovery) / 2 + 1);
        // Every read quorum intersects every classic write quorum, and only one of two records can
        // appear chosen at ballot 0.
        assert!(read + accept > drives && (read..=accept).contains(&recovery));
        assert!(2 * fast + recovery > 2 * drives);
        let fast_losses = 2 * fast - drives - 1;
        Self { drives, read, accept, fast, chosen: accept, chosen_fast: fast, fast_losses }
    }
}

/// Which drives hold which record in one slot, and whether a record is decided or possibly chosen.
///
/// *Possibly chosen.* Suppose that q voting drives have replied, and the other D - q are unknown. A
/// record chosen at ballot 0 was accepted there by F voting drives, so at least F - (D - q) of
/// those that replied still hold it, at ballot 0 or re-proposed at a classic one. A record chosen
/// at a classic ballot b was accepted at b by W drives, and anything that they accepted later is
/// the same record at a higher ballot. So at least W - (D - q) > 0 of those that replied hold it at
/// classic ballots. A record that reaches neither count was not chosen; one that reaches either may
/// have been. A record is proposed at a classic ballot only if no other can have been chosen at a
/// lower one, so the record at the highest classic ballot is the only classic candidate, and
/// excludes the others. At ballot 0, at most one record passes the test if 2F + q > 2D. With fewer
/// replies two may pass, of which at most one was chosen.
#[derive(Clone, Debug)]
pub struct Holders<'a> {
    quorums: Quorums,
    voting: DriveSet,
    answered: DriveSet,
    held: Vec<(DriveIndex, Ballot, &'a Record)>,
}

/// A record that may have been chosen in a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate<'a> {
    pub record: &'a Record,
    /// Whether this is the only candidate. If not, it is the one that most drives hold, and more
    /// replies are needed to resolve the collision.
    pub is_only: bool,
}

impl<'a> Holders<'a> {
    pub fn new(quorums: Quorums, voting: DriveSet) -> Self {
        Self { quorums, voting, answered: DriveSet::EMPTY, held: Vec::new() }
    }

    pub fn answered(&mut self, drive: DriveIndex) {
        self.answered.insert(drive);
    }

    pub fn holds(&mut self, drive: DriveIndex, ballot: Ballot, record: &'a Record) {
        assert!(self.answered.contains(drive), "only drives that answered hold anything");
        self.held.push((drive, ballot, record));
    }

    /// The record that was decided beyond doubt: W drives hold it at one classic ballot, or F
    /// voting drives at ballot 0.
    pub fn decided(&self) -> Option<&'a Record> {
        self.held
            .iter()
            .find(|(_, ballot, record)| {
                let same = self.held.iter().filter(|(drive, other, held)| {
                    other == ballot
                        && held.operation() == record.operation()
                        && (!ballot.is_fast() || self.votes(*drive))
                });
                let needed = if ballot.is_fast() { self.quorums.fast } else { self.quorums.accept };
                same.count() >= needed
            })
            .map(|(_, _, record)| *record)
    }

    /// The record that may have been chosen, if any.
    pub fn possibly_chosen(&self) -> Option<Candidate<'a>> {
        let votes = (self.answered & self.voting).len();
        let unknown = self.quorums.drives - votes;
        let classic = self.held.iter().filter(|(_, ballot, _)| !ballot.is_fast());
        let classic = classic.max_by_key(|(_, ballot, _)| *ballot).map(|(_, _, record)| *record);
        let only = |record| Candidate { record, is_only: true };
        if let Some(record) = classic {
            let holders = self.count(record, |ballot| !ballot.is_fast());
            let all = self.count(record, |_| true);
            if holders + unknown >= self.quorums.chosen || all + unknown >= self.quorums.chosen_fast
            {
                return Some(only(record));
            }
        }
        let holders = |record: &Record| self.count(record, |_| true);
        let passes = |record: &&Record| holders(record) + unknown >= self.quorums.chosen_fast;
        let passing = self.held.iter().map(|(_, _, record)| *record).filter(passes);
        let most = passing.clone().max_by_key(|record| (holders(record), record.operation()))?;
        let is_only = passing.into_iter().all(|record| record.operation() == most.operation());
        Some(Candidate { record: most, is_only })
    }

    /// The number of voting drives that hold the record at a ballot that matches `kind`.
    fn count(&self, record: &Record, kind: impl Fn(Ballot) -> bool) -> usize {
        let same = |(drive, ballot, held): &&(DriveIndex, Ballot, &Record)| {
            self.votes(*drive) && kind(*ballot) && held.operation() == record.operation()
        };
        self.held.iter().filter(same).count()
    }

    fn votes(&self, drive: DriveIndex) -> bool {
        self.voting.contains(drive)
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::record::{Etag, Fields, Kind, PayloadForm};
    use basalt_engine::units::{Incarnation, OperationId, VersionId};
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_table_of_quorums() {
        let table = [
            (1, 1, 1, 1),
            (2, 1, 2, 2),
            (3, 2, 2, 3),
            (4, 2, 3, 4),
            (5, 3, 3, 4),
            (6, 3, 4, 5),
            (8, 4, 5, 7),
            (12, 6, 7, 9),
            (16, 8, 9, 12),
        ];
        for (drives, read, accept, fast) in table {
            let of = Quorums::of(drives);
            assert_eq!((of.read, of.accept, of.fast), (read, accept, fast), "{drives} drives");
            assert_eq!((of.chosen, of.chosen_fast), (accept, fast), "{drives} drives");
        }
        for drives in 1..=SET_DRIVES_MAX {
            let Quorums { read, accept, fast, .. } = Quorums::of(drives);
            // After one loss, a classic ballot's remaining promises still keep ballot 0 from being
            // decided.
            assert!(drives == 1 || accept - 1 > drives - fast, "{drives} drives");
            let left = read.max(drives.saturating_sub(LOSSES));
            assert!(2 * fast + left > 2 * drives, "{drives} drives, {left} of them left");
        }
    }

    /// The candidate if the drives that reply hold these operations at ballot 0.
    fn candidate(drives: usize, held: &[u128]) -> Option<(u128, bool)> {
        let record = |operation| {
            Record::encode(&Fields {
                operation: OperationId(operation),
                version: VersionId(operation),
                kind: Kind::Data,
                class: 0,
                incarnation: Incarnation(1),
                lineage: None,
                modified_ms: 0,
                size: 0,
                etag: Etag::default(),
                form: PayloadForm::None,
                payloads: Vec::new(),
                checksums: Bytes::new(),
                metadata: Bytes::new(),
                extension: Default::default(),
            })
        };
        let records: Vec<Record> = held.iter().copied().map(record).collect();
        let mut holders = Holders::new(Quorums::of(drives), DriveSet::all(drives));
        for (drive, record) in (0..).map(DriveIndex).zip(&records) {
            holders.answered(drive);
            holders.holds(drive, Ballot::FAST, record);
        }
        let candidate = holders.possibly_chosen()?;
        Some((candidate.record.operation().0, candidate.is_only))
    }

    #[test]
    fn with_few_answers_two_records_may_both_appear_chosen() {
        assert_eq!(candidate(16, &[1, 1, 1, 1, 2, 2, 2, 2]), Some((2, false)));
        assert_eq!(candidate(16, &[1, 1, 1, 1, 1, 2, 2, 2]), Some((1, true)));
        assert_eq!(candidate(16, &[1, 1, 1, 1, 2, 2, 2, 2, 2]), Some((2, true)));
        assert_eq!(candidate(16, &[1, 1, 1, 1, 2, 2, 2, 2, 3]), None);
        // Small sets resolve a collision with only half of their drives.
        assert_eq!(candidate(4, &[1, 2]), None);
        assert_eq!(candidate(8, &[1, 1, 2, 2]), None);
        assert_eq!(candidate(8, &[1, 1, 1, 2]), Some((1, true)));
    }
}
