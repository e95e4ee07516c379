//! Decides from the replies of all drives of an erasure set whether a key's newest record is lost.
//! The model checker uses the same pure functions. docs/internals/protocol.md, "Lost", gives the
//! conditions.

use std::hash::{Hash, Hasher};

use basalt_engine::record::{Fields, Kind, Layout, Record};
use basalt_engine::request::Certificate;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, OperationId, Slot};

use crate::exchange::Parts;
use crate::lookup::FoundHead;
use crate::reader::{Head, QuorumRead, Verdict};
use crate::update::WriteIntent;

/// The newest record of a key that is decided or possibly chosen.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NewestRecord {
    pub head: Head,
    pub decided: bool,
    /// If the slot is undecided, the certificate of the slot before it.
    pub base: Option<Certificate>,
    generation: u32,
    answered: DriveSet,
}

impl NewestRecord {
    /// Also returns `None` if a member has not replied or has another map than that of `epoch`,
    /// because its contents are then unknown.
    pub fn of(reading: &QuorumRead, members: DriveSet, epoch: Epoch) -> Option<Self> {
        let same_map = reading.digests().values().all(|digest| digest.epoch == epoch);
        if !same_map || reading.answered() != members {
            return None;
        }
        let (generation, answered) = (reading.generation(), reading.answered());
        let newest = |head, decided, base| Self { head, decided, base, generation, answered };
        match reading.verdict() {
            Verdict::NeedMore | Verdict::Head(None) => None,
            Verdict::Head(Some(head)) => Some(newest(head, true, None)),
            Verdict::Undecided { slot, base } => {
                let record = reading.possibly_chosen(slot)?.record.clone();
                let base =
                    base.map(|(slot, record)| Certificate { slot, operation: record.operation() });
                Some(newest((slot, record), false, base))
            }
        }
    }

    /// Converts this into the lookup result that a write starts from.
    pub fn found(&self) -> FoundHead {
        let (generation, answered) = (self.generation, self.answered);
        FoundHead { head: Some(self.head.clone()), generation, answered }
    }
}

/// Counts, for each payload, the shards that the drives report.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ShardCensus {
    layouts: Vec<Layout>,
    answered: DriveSet,
    shards: Vec<usize>,
}

impl ShardCensus {
    pub fn of(layouts: Vec<Layout>) -> Self {
        let shards = vec![0; layouts.len()];
        Self { layouts, answered: DriveSet::EMPTY, shards }
    }

    /// The drives that have answered.
    pub fn answered(&self) -> DriveSet {
        self.answered
    }

    pub fn take(&mut self, drive: DriveIndex, holds: &[bool]) {
        self.answered.insert(drive);
        for ((layout, holds), shards) in self.layouts.iter().zip(holds).zip(&mut self.shards) {
            *shards += usize::from(*holds && layout.shard_of(drive.0).is_some());
        }
    }

    /// Whether fewer than k shards of a payload are left; `None` unless every member has answered.
    pub fn too_few(&self, members: DriveSet) -> Option<bool> {
        self.short(members).map(|short| !short.is_empty())
    }

    /// The payloads of which fewer than k shards are left; `None` unless every member has answered.
    pub fn short(&self, members: DriveSet) -> Option<Vec<Layout>> {
        let is_short =
            |(layout, shards): &(&Layout, &usize)| **shards < usize::from(layout.data_shards);
        let short = || self.layouts.iter().zip(&self.shards).filter(is_short);
        (self.answered == members).then(|| short().map(|(layout, _)| layout.clone()).collect())
    }
}

impl Parts for ShardCensus {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        let Self { layouts, answered, shards } = self;
        match drive {
            Some(drive) => answered.contains(drive).hash(into),
            None => (layouts, shards).hash(into),
        }
    }
}

/// A record that was found with too few shards, and the epoch in which that was first seen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SuspectedLoss {
    slot: Slot,
    operation: OperationId,
    pub since: Epoch,
}

impl SuspectedLoss {
    /// Notes that the record has too few shards under the map of `epoch`.
    pub fn of((slot, record): &Head, epoch: Epoch) -> Self {
        Self { slot: *slot, operation: record.operation(), since: epoch }
    }

    pub fn is_same(&self, now: &Self) -> bool {
        (self.slot, self.operation) == (now.slot, now.operation)
    }

    /// Whether the same record had too few shards under an older map, so that no writer can still
    /// be adding any.
    pub fn is_certain(&self, now: &Self) -> bool {
        self.is_same(now) && self.since < now.since
    }
}

/// The action to take when shards are missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LossVerdict {
    /// The shards may reappear or become readable.
    Wait,
    /// The record may have been chosen, so no other can take its slot. Decide it without its
    /// payload.
    Decide,
    Lost,
}

/// Decides how to handle a key's unreadable newest record. `is_gone`: intact and corrupt shards
/// together are fewer than k. `is_fenced`: this was observed under an older map. `has_lasted`: the
/// grace period before declaring a loss has passed.
pub fn judge(decided: bool, is_gone: bool, is_fenced: bool, has_lasted: bool) -> LossVerdict {
    match () {
        () if !is_fenced => LossVerdict::Wait,
        () if !decided && (is_gone || has_lasted) => LossVerdict::Decide,
        () if decided && is_gone && has_lasted => LossVerdict::Lost,
        () => LossVerdict::Wait,
    }
}

/// Builds the record that marks `record` as lost. It lists the same payloads, so that drives keep
/// their remaining shards.
pub fn lost_record(record: &Record, operation: OperationId) -> Record {
    Record::encode(&Fields { operation, kind: Kind::Lost, ..record.fields() })
}

/// Restores the original record from a `Lost` record.
pub fn found_record(record: &Record, operation: OperationId) -> Record {
    assert_eq!(record.kind(), Kind::Lost, "only what was lost is found");
    Record::encode(&Fields { operation, kind: Kind::Data, ..record.fields() })
}

/// Allows a write only directly after the lost record.
pub fn loss_write_intent(lost: OperationId, slot: Slot, head: Option<&Head>) -> WriteIntent {
    match head {
        Some((at, held)) if (*at, held.operation()) == (slot, lost) => WriteIntent::Write,
        _ => WriteIntent::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_may_still_be_recovered_is_never_declared_lost() {
        let all = [false, true];
        for (decided, is_gone) in all.into_iter().flat_map(|one| all.map(|other| (one, other))) {
            for lasted in all {
                assert_eq!(judge(decided, is_gone, false, lasted), LossVerdict::Wait, "not fenced");
            }
        }
        assert_eq!(judge(true, true, true, false), LossVerdict::Wait, "gone, since a moment ago");
        assert_eq!(judge(true, true, true, true), LossVerdict::Lost);
        assert_eq!(judge(true, false, true, true), LossVerdict::Wait, "there, and wrong for hours");
        assert_eq!(
            judge(false, true, true, false),
            LossVerdict::Decide,
            "others wait for its slot"
        );
        assert_eq!(judge(false, false, true, false), LossVerdict::Wait, "wrong a moment ago");
        assert_eq!(judge(false, false, true, true), LossVerdict::Decide);
    }
}
