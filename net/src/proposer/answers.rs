//! The drives' answers in one phase of a proposal. A proposal counts them after every reply, so
//! they are kept as one set of drives for each kind of answer.

use std::collections::BTreeMap;

use basalt_engine::record::Record;
use basalt_engine::request::SmallShard;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Ballot, DriveIndex};

#[derive(Clone, Copy, Debug)]
pub(super) enum Answer {
    Promised,
    Staged,
    AcceptedWithShards,
    AcceptedWithoutShards,
    /// Refused because of a higher ballot, or of another record at the same one.
    Outbid,
    /// Refused because the slot is decided.
    Passed,
    BucketClosing,
    Full,
    /// The request failed or timed out, but the drive may have executed it.
    Failed,
}

const KINDS: usize = Answer::Failed as usize + 1;

/// The record that a drive had accepted when it promised.
#[derive(Clone, Hash)]
pub(super) struct HeldRecord {
    pub(super) ballot: Ballot,
    pub(super) record: Record,
    pub(super) copy: Option<SmallShard>,
}

#[derive(Clone, Default)]
pub(super) struct Answers {
    by_kind: [DriveSet; KINDS],
    held: BTreeMap<DriveIndex, HeldRecord>,
}

impl Answers {
    /// Replaces any earlier answer of `drive`: a reply may follow its timeout.
    pub(super) fn insert(&mut self, drive: DriveIndex, answer: Answer) {
        if self.answered().contains(drive) {
            self.by_kind.iter_mut().for_each(|drives| drives.remove(drive));
            self.held.remove(&drive);
        }
        self.by_kind[answer as usize].insert(drive);
    }

    pub(super) fn insert_promise(&mut self, drive: DriveIndex, held: HeldRecord) {
        self.insert(drive, Answer::Promised);
        self.held.insert(drive, held);
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The drives that gave `answer`.
    pub(super) fn of(&self, answer: Answer) -> DriveSet {
        self.by_kind[answer as usize]
    }

    pub(super) fn any(&self, answer: Answer) -> bool {
        !self.of(answer).is_empty()
    }

    pub(super) fn answered(&self) -> DriveSet {
        self.by_kind.iter().fold(DriveSet::EMPTY, |all, drives| all | *drives)
    }

    pub(super) fn accepted(&self) -> DriveSet {
        self.of(Answer::AcceptedWithShards) | self.of(Answer::AcceptedWithoutShards)
    }

    pub(super) fn refused(&self) -> DriveSet {
        self.of(Answer::Outbid)
            | self.of(Answer::Passed)
            | self.of(Answer::BucketClosing)
            | self.of(Answer::Full)
    }

    pub(super) fn held(&self) -> &BTreeMap<DriveIndex, HeldRecord> {
        &self.held
    }

    /// The answer of `drive` and its accepted record, for hashing in [`crate::exchange::Parts`].
    pub(super) fn part(&self, drive: DriveIndex) -> impl std::hash::Hash {
        let Self { by_kind, held } = self;
        (by_kind.iter().position(|drives| drives.contains(drive)), held.get(&drive))
    }
}
