//! Determines a key's head as a pure function of the drives' digests.
//!
//! The head is the highest certified slot, unless a higher slot may be decided but not yet
//! certified. `docs/internals/protocol.md`, "Reading", has the proof.

use std::hash::{Hash, Hasher};

use basalt_engine::record::Record;
use basalt_engine::request::{Digest, SlotDigest};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, Slot};

use crate::drive_map::DriveMap;
use crate::exchange::Parts;
use crate::quorum::{Candidate, Holders, Quorums};

/// Collects the digests of one key.
#[derive(Clone, Debug)]
pub struct QuorumRead {
    quorums: Quorums,
    /// The drives that vote.
    voting: DriveSet,
    digests: DriveMap<Digest>,
    /// A slot that was found to be decided meanwhile.
    known: Option<Head>,
    /// A generation in which nothing was chosen above the head, as a classic round has shown.
    ruled_out: Option<u32>,
}

/// A decided slot and its record.
pub type Head = (Slot, Record);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Fewer than R voting drives have answered.
    NeedMore,
    Head(Option<Head>),
    /// `slot`, which follows `base`, may have been decided. More replies may resolve that, and a
    /// classic round always does.
    Undecided {
        slot: Slot,
        base: Option<Head>,
    },
}

impl Parts for QuorumRead {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        let Self { quorums, voting, digests, known, ruled_out } = self;
        match drive {
            Some(drive) => (voting.contains(drive), digests.get(drive)).hash(into),
            None => (quorums, known, ruled_out).hash(into),
        }
    }
}

impl QuorumRead {
    pub fn new(quorums: Quorums, voting: DriveSet) -> Self {
        Self {
            quorums,
            voting,
            digests: DriveMap::with_capacity(quorums.read),
            known: None,
            ruled_out: None,
        }
    }

    #[inline]
    pub fn add(&mut self, drive: DriveIndex, digest: Digest) {
        self.digests.insert(drive, digest);
    }

    /// Takes into account that `record` was decided in `slot`.
    pub fn know(&mut self, slot: Slot, record: Record) {
        if self.known.as_ref().is_none_or(|(known, _)| *known < slot) {
            self.known = Some((slot, record));
        }
    }

    /// Notes that nothing was chosen in `slot`. The log may still continue in a later generation.
    pub fn rule_out(&mut self, slot: Slot) {
        self.ruled_out = Some(slot.generation);
    }

    pub fn digests(&self) -> &DriveMap<Digest> {
        &self.digests
    }

    /// The drives that answered.
    pub fn answered(&self) -> DriveSet {
        self.digests.drives()
    }

    /// The newest map that any of the drives has, and that drive.
    pub fn newest_epoch(&self) -> Option<(DriveIndex, Epoch)> {
        let epochs = self.digests.iter().map(|(drive, digest)| (drive, digest.epoch));
        epochs.max_by_key(|(_, epoch)| *epoch)
    }

    /// How many more voting drives must reply before there is a verdict.
    pub fn short_by(&self) -> usize {
        let votes = (self.answered() & self.voting).len();
        self.quorums.read.saturating_sub(votes)
    }

    pub fn verdict(&self) -> Verdict {
        if self.short_by() > 0 {
            return Verdict::NeedMore;
        }
        if let Some(head) = self.uncontested_head() {
            return Verdict::Head(head);
        }
        let mut head = self.highest_certified();
        loop {
            let above = head.as_ref().map(|(slot, _)| *slot);
            match self.first_pending(above) {
                None => return Verdict::Head(head),
                Some((slot, Pending::Decided(record))) => head = Some((slot, record)),
                Some((slot, Pending::PossiblyChosen)) => {
                    return Verdict::Undecided { slot, base: head };
                }
            }
        }
    }

    /// The record that may have been chosen in `slot`, according to the replies so far.
    pub fn possibly_chosen(&self, slot: Slot) -> Option<Candidate<'_>> {
        self.holders(slot).possibly_chosen()
    }

    /// The head if every possibly chosen record counted as decided. It is no older than any
    /// acknowledged write, but may never be decided. `None` unless the verdict is undecided, and
    /// also if either of two records may have been chosen.
    pub fn tentative_head(&self) -> Option<Head> {
        let Verdict::Undecided { slot, .. } = self.verdict() else { return None };
        let later = |slot: &Slot| self.first_pending(Some(*slot)).map(|(slot, _)| slot);
        let slot = std::iter::successors(Some(slot), later).last()?;
        let holders = self.holders(slot);
        let only_candidate = || Some(holders.possibly_chosen().filter(|it| it.is_only)?.record);
        let record = holders.decided().or_else(only_candidate)?;
        Some((slot, record.clone()))
    }

    /// The generation under which the drives answered, and at least 1.
    pub fn generation(&self) -> u32 {
        self.digests.values().map(|digest| digest.generation).max().unwrap_or(0).max(1)
    }

    /// The head, if no drive has a slot other than one that all of them have certified, as is usual.
    fn uncontested_head(&self) -> Option<Option<Head>> {
        let mut head: Option<&SlotDigest> = None;
        for digest in self.digests.values() {
            match &digest.slots[..] {
                [] => {}
                [only] if only.certified && head.get_or_insert(only).slot == only.slot => {}
                _ => return None,
            }
        }
        let Some(head) = head else { return self.known.is_none().then_some(None) };
        let (_, record) = head.accepted.as_ref().filter(|_| self.known.is_none())?;
        Some(Some((head.slot, record.clone())))
    }

    fn highest_certified(&self) -> Option<Head> {
        let certified = self.slots().filter(|(_, state)| state.certified);
        let highest = certified
            .filter_map(|(_, state)| Some((state.slot, &state.accepted.as_ref()?.1)))
            .chain(self.known.as_ref().map(|(slot, record)| (*slot, record)))
            .max_by_key(|(slot, _)| *slot);
        highest.map(|(slot, record)| (slot, record.clone()))
    }

    /// The lowest slot above `head` that is, or may have been, decided.
    fn first_pending(&self, head: Option<Slot>) -> Option<(Slot, Pending)> {
        let mut slots: Vec<Slot> = self
            .slots()
            .filter(|(_, state)| head.is_none_or(|head| state.slot > head))
            .map(|(_, state)| state.slot)
            .filter(|slot| Some(slot.generation) > self.ruled_out)
            .collect();
        slots.sort_unstable();
        slots.dedup();
        slots.into_iter().find_map(|slot| Some((slot, self.pending(slot)?)))
    }

    fn pending(&self, slot: Slot) -> Option<Pending> {
        let holders = self.holders(slot);
        if let Some(record) = holders.decided() {
            return Some(Pending::Decided(record.clone()));
        }
        holders.possibly_chosen().map(|_| Pending::PossiblyChosen)
    }

    fn holders(&self, slot: Slot) -> Holders<'_> {
        let mut holders = Holders::new(self.quorums, self.voting);
        for drive in self.answered().iter() {
            holders.answered(drive);
        }
        for (drive, state) in self.slots().filter(|(_, state)| state.slot == slot) {
            if let Some((ballot, record)) = &state.accepted {
                holders.holds(drive, *ballot, record);
            }
        }
        holders
    }

    fn slots(&self) -> impl Iterator<Item = (DriveIndex, &SlotDigest)> {
        self.digests
            .iter()
            .flat_map(|(drive, digest)| digest.slots.iter().map(move |state| (drive, state)))
    }
}

enum Pending {
    Decided(Record),
    PossiblyChosen,
}
