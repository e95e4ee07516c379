//! The acceptor of the slot protocol: one drive's state for one key. Pure state, no I/O.
//!
//! Slots are kept in ascending order. The head is the highest certified slot. Slots above it are
//! undecided as far as this drive knows, and slots below it take part in no decision. Until the
//! head is settled or trimmed, at most two certified records are kept below it: the last settled
//! one, which is the last whose payload is known to be complete on every drive, and the head's
//! predecessor, so that a proposer that lost that slot can learn the winner. Below a `Lost` head,
//! the last settled record stays until the next write.
//!
//! Invariants (I4 of docs/internals/protocol.md): the promise, the accepted ballot and the head
//! never decrease, except through `abandon`, which drops records that can no longer be decided. A
//! promise or acceptance counts only once durable, so the drive replies after that. A crash may
//! lose a certificate, but the decision remains true. The drive handles epochs, closing buckets and
//! durability.
//!
//! `KeyState::flaw` and [`KeyState::violated_invariant`] check these rules independently of the
//! transitions. A state that violates one is rejected on read and never becomes durable.
//! The transitions assert only what follows from these rules, so no request can trip an assertion.

mod compact;

use bytes::BufMut;
use smallvec::SmallVec;

use crate::encoding::{read_u32, read_u64};
use crate::record::{Kind, Record};
use crate::request::{Certificate, Digest, Refusal, SlotDigest};
use crate::units::{Ballot, Epoch, Slot};

/// A drive's acceptor state for one slot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct SlotState {
    slot: Slot,
    promised: Ballot,
    accepted: Option<(Ballot, Record)>,
    certified: bool,
    settled: bool,
}

impl SlotState {
    fn empty(slot: Slot) -> Self {
        let promised = Ballot::FAST;
        Self { slot, promised, accepted: None, certified: false, settled: false }
    }

    /// The invariant, if any, that the transition from `before` violates within this slot.
    fn violated_invariant(&self, before: &Self) -> Option<&'static str> {
        if self.promised < before.promised {
            return Some("the promised ballot decreased");
        }
        let (accepted, record) = before.accepted.as_ref()?;
        let Some((now, held)) = &self.accepted else {
            let may_be_decided = self.promised <= *accepted;
            return may_be_decided.then_some("a possibly decided record was dropped");
        };
        let is_same = held.operation() == record.operation();
        match () {
            () if now < accepted => Some("the accepted ballot decreased"),
            () if before.certified && !is_same => Some("a slot was decided for two records"),
            () if now == accepted && !is_same && !self.certified => {
                Some("two records were accepted at one ballot")
            }
            () => None,
        }
    }

    fn accepted_ballot(&self) -> Option<Ballot> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }

    fn holds(&self, certificate: Certificate) -> bool {
        let operation = self.accepted.as_ref().map(|(_, record)| record.operation());
        self.slot == certificate.slot && operation == Some(certificate.operation)
    }
}

/// A drive's acceptor state for one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct KeyState {
    slots: SmallVec<SlotState, 1>,
}

/// The bytes are not a key's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed key state: {0}")]
pub struct MalformedKeyState(pub &'static str);

impl KeyState {
    /// Promises `ballot` in `slot`. Returns the ballot and record accepted there, if any.
    pub fn prepare(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
    ) -> Result<Option<(Ballot, Record)>, Refusal> {
        self.take_base(slot, base)?;
        self.refuse_passed(slot)?;
        let state = self.undecided_slot(slot);
        if ballot <= state.promised {
            return Err(Refusal::Promised(state.promised));
        }
        assert!(state.accepted_ballot() < Some(ballot), "a promise exceeds the accepted ballot");
        state.promised = ballot;
        Ok(state.accepted.clone())
    }

    /// Accepts `record` in `slot`. Accepting the same again changes nothing.
    pub fn accept(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        base: Option<Certificate>,
        record: &Record,
    ) -> Result<(), Refusal> {
        self.take_base(slot, base)?;
        if self.knows(Certificate { slot, operation: record.operation() }) {
            return Ok(());
        }
        self.refuse_passed(slot)?;
        let state = self.undecided_slot(slot);
        if ballot < state.promised {
            return Err(Refusal::Promised(state.promised));
        }
        if let Some((accepted, held)) = &state.accepted
            && *accepted == ballot
        {
            // Each ballot has one record: at ballot 0 the drive accepts the first to arrive, and a
            // classic ballot has one proposer, which proposes one record.
            return if held == record { Ok(()) } else { Err(Refusal::Taken) };
        }
        assert!(state.accepted_ballot() < Some(ballot), "only a higher ballot replaces a record");
        state.promised = ballot;
        state.accepted = Some((ballot, record.clone()));
        Ok(())
    }

    /// Stores a decided record, unless another is known to be decided for its slot, which is an
    /// error. Returns whether the state changed.
    pub fn learn(&mut self, slot: Slot, record: &Record) -> Result<bool, Refusal> {
        if self.certified().is_some_and(|head| head.slot >= slot) {
            let decided = self.slots.iter().find(|state| state.slot == slot && state.certified);
            let other = decided.map(SlotState::record);
            return match other.filter(|other| other.operation() != record.operation()) {
                Some(other) => Err(Refusal::Passed(slot, other.clone())),
                None => Ok(false),
            };
        }
        let state = self.undecided_slot(slot);
        state.accepted = Some((state.promised, record.clone()));
        state.certified = true;
        self.trim();
        Ok(true)
    }

    /// Marks a record as decided and, with `settled`, as complete on every drive. Returns whether
    /// the state changed, which it does not if this drive lacks the record.
    pub fn certify(&mut self, certificate: Certificate, settled: bool) -> bool {
        let Some(state) = self.slots.iter_mut().find(|state| state.holds(certificate)) else {
            return false;
        };
        let changed = !state.certified || (settled && !state.settled);
        state.certified = true;
        state.settled |= settled;
        self.trim();
        changed
    }

    /// Certifies a record and drops all that it supersedes, without settling it. See `Request::Trim`.
    pub fn trim_below(&mut self, certificate: Certificate) {
        self.certify(certificate, false);
        let supersedes =
            |state: &SlotState| state.holds(certificate) && state.record().kind() != Kind::Lost;
        if self.slots.iter().any(supersedes) {
            self.slots.retain(|state| state.slot >= certificate.slot);
            assert!(self.slots[0].certified, "only a decided record supersedes others");
        }
    }

    /// Whether a caller that saw the key purgeable on all drives, with no slot above `newest`, may
    /// purge it here.
    pub fn may_be_purged(&self, newest: Slot) -> bool {
        self.is_purgeable() && self.slots.last().is_some_and(|last| last.slot <= newest)
    }

    /// A shard of the head's payload was lost here: it is no longer settled.
    pub fn unsettle(&mut self) -> bool {
        let settled = self.slots.iter_mut().filter(|state| state.settled);
        settled.map(|state| state.settled = false).count() > 0
    }

    /// Drops a record accepted in `slot` below `ballot`. See `Request::Abandon`.
    pub fn abandon(&mut self, slot: Slot, ballot: Ballot) -> bool {
        let found = self.slots.iter_mut().find(|state| state.slot == slot && !state.certified);
        let Some(state) = found.filter(|state| state.promised >= ballot) else { return false };
        let below = state.accepted.as_ref().is_some_and(|(accepted, _)| *accepted < ballot);
        if below {
            assert!(!state.settled, "a settled record is never abandoned");
            state.accepted = None;
        }
        below
    }

    /// The key's highest certified slot and all slots above it. The drive fills in the epoch.
    pub fn digest(&self, generation: u32, has_shards: impl Fn(&Record) -> bool) -> Digest {
        let of_slot = |state: &SlotState| SlotDigest {
            slot: state.slot,
            promised: state.promised,
            accepted: state.accepted.clone(),
            certified: state.certified,
            settled: state.settled,
            has_shards: state.accepted.as_ref().is_some_and(|(_, record)| has_shards(record)),
        };
        let slots = match &self.slots[..] {
            [] => SmallVec::new(),
            [only] => SmallVec::from([of_slot(only)]),
            _ => self.newest().map(of_slot).collect(),
        };
        Digest { slots, copy: None, generation, epoch: Epoch::default() }
    }

    /// The same slots as a listing shows them: number, whether it is certified, and the record.
    pub fn listed(&self) -> impl Iterator<Item = (Slot, bool, Option<&Record>)> {
        self.newest().map(|state| {
            let record = state.accepted.as_ref().map(|(_, record)| record);
            (state.slot, state.certified, record)
        })
    }

    /// The highest certified slot and everything above.
    fn newest(&self) -> impl Iterator<Item = &SlotState> {
        let head = self.certified().map(|head| head.slot);
        self.slots.iter().filter(move |state| head.is_none_or(|head| state.slot >= head))
    }

    /// The highest slot that is known to be decided, and its record.
    #[inline]
    pub fn head(&self) -> Option<(Slot, &Record)> {
        self.certified().map(|head| (head.slot, head.record()))
    }

    /// Whether a listing must look at the key: anything but a certified tombstone with no record
    /// above. Delete markers count where `markers` says so, forwarding records where `forwarded` does.
    pub fn may_be_live(&self, markers: bool, forwarded: bool) -> bool {
        let last = self.slots.iter().rev().find_map(|state| {
            state.accepted.as_ref().map(|(_, record)| (state.certified, record.kind()))
        });
        last.is_some_and(|(certified, kind)| {
            !certified
                || kind.is_live()
                || kind == Kind::Removed
                || (markers && kind == Kind::Marker)
                || (forwarded && kind == Kind::Moved)
        })
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The invariant, if any, that the transition from the possibly durable state `before`
    /// violates.
    pub fn violated_invariant(&self, before: &Self) -> Option<&'static str> {
        let head = self.certified().map(|head| head.slot);
        let in_slot = |was: &SlotState| match self.slots.iter().find(|now| now.slot == was.slot) {
            Some(now) => now.violated_invariant(was),
            None if head > Some(was.slot) => None,
            None => Some("a slot was dropped without being superseded"),
        };
        match before.certified() {
            Some(before) if head < Some(before.slot) => Some("the head moved to an earlier slot"),
            _ => self.flaw().or_else(|| before.slots.iter().find_map(in_slot)),
        }
    }

    /// The invariant, if any, that this state violates regardless of the previous state.
    fn flaw(&self) -> Option<&'static str> {
        let head = self.certified().map(|head| head.slot);
        let below = || self.slots.iter().filter(move |state| head > Some(state.slot));
        let any = |wrong: fn(&SlotState) -> bool| self.slots.iter().any(wrong);
        let above_promise = |state: &SlotState| {
            state.accepted.as_ref().is_some_and(|(ballot, _)| *ballot > state.promised)
        };
        match () {
            () if !self.slots.is_sorted_by(|one, next| one.slot < next.slot) => {
                Some("slots do not ascend")
            }
            () if any(|state| state.certified && state.accepted.is_none()) => {
                Some("a slot is decided without a record")
            }
            () if any(|state| state.settled && !state.certified) => {
                Some("a record is settled without a certificate")
            }
            () if any(above_promise) => Some("a ballot was accepted above the promise"),
            () if below().any(|state| !state.certified) => Some("a slot is open below the head"),
            () if below().count() > 2 => Some("more than two records are kept below the head"),
            () => None,
        }
    }

    /// Whether the key needs no further work: every record held is settled. A promise that no
    /// accept followed does not count.
    #[inline]
    pub fn is_settled(&self) -> bool {
        self.slots.iter().filter(|state| state.accepted.is_some()).all(|state| state.settled)
    }

    /// Whether the key needs no further work, and no listing shows it.
    pub fn is_purgeable(&self) -> bool {
        let is_pending = self.records().any(Record::is_pending);
        self.is_settled() && !self.may_be_live(true, true) && !is_pending
    }

    /// Every record held; the payloads they name must be kept.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.slots.iter().filter_map(|state| state.accepted.as_ref().map(|(_, record)| record))
    }

    /// Whether [`Self::accept`] could store `record` as a new record. It cannot if the head has
    /// reached the slot, or if the record was already accepted at this ballot.
    pub fn may_add(&self, slot: Slot, ballot: Ballot, record: &Record) -> bool {
        let passed = self.certified().is_some_and(|head| head.slot >= slot);
        let held = |state: &SlotState| {
            let accepted = state.accepted.as_ref();
            state.slot == slot && accepted.is_some_and(|(at, held)| *at == ballot && held == record)
        };
        !passed && !self.slots.iter().any(held)
    }

    /// Every record held, with its slot and whether it is known to be decided.
    pub fn held(&self) -> impl Iterator<Item = (Slot, bool, &Record)> {
        self.slots.iter().filter_map(|state| {
            let (_, record) = state.accepted.as_ref()?;
            Some((state.slot, state.certified, record))
        })
    }

    /// Whether a proposer has needed a classic ballot in `slot`.
    pub(crate) fn was_contended(&self, slot: Slot) -> bool {
        self.slots.iter().any(|state| state.slot == slot && !state.promised.is_fast())
    }

    /// Length of what [`Self::encode`] appends.
    #[inline]
    pub fn encoded_bytes(&self) -> usize {
        let records = self.records().map(|record| record.bytes().len()).sum::<usize>();
        self.slots.len() * SLOT_BYTES + records
    }

    #[inline]
    fn certified(&self) -> Option<&SlotState> {
        self.slots.iter().rev().find(|state| state.certified)
    }

    fn knows(&self, certificate: Certificate) -> bool {
        self.slots.iter().any(|state| state.certified && state.holds(certificate))
    }

    /// Applies the certificate that comes with a request for `slot`. It proves that the previous
    /// slot is decided; without one, the key is absent and `slot` must be a first slot. A log that
    /// has ended may continue in the first slot of a later generation.
    fn take_base(&mut self, slot: Slot, base: Option<Certificate>) -> Result<(), Refusal> {
        let Some(base) = base else {
            return if slot == Slot::first(slot.generation) {
                Ok(())
            } else {
                Err(Refusal::BaseUnknown)
            };
        };
        let other =
            |state: &SlotState| state.slot == base.slot && state.certified && !state.holds(base);
        let begins_anew = slot == Slot::first(slot.generation) && base.slot < slot;
        if !(base.slot.next() == slot || begins_anew) || self.slots.iter().any(other) {
            return Err(Refusal::BaseUnknown);
        }
        self.certify(base, false);
        Ok(())
    }

    /// Refuses a request for a slot that is already decided. The refusal carries that slot's record
    /// if the drive still has it, and otherwise the head.
    fn refuse_passed(&self, slot: Slot) -> Result<(), Refusal> {
        let Some((head, record)) = self.head().filter(|(head, _)| *head >= slot) else {
            return Ok(());
        };
        let exact = self.slots.iter().find(|state| state.slot == slot && state.certified);
        let (slot, record) = exact.map_or((head, record), |state| (state.slot, state.record()));
        Err(Refusal::Passed(slot, record.clone()))
    }

    fn undecided_slot(&mut self, slot: Slot) -> &mut SlotState {
        let at = match self.slots.binary_search_by_key(&slot, |state| state.slot) {
            Ok(at) => at,
            Err(at) => {
                self.slots.insert(at, SlotState::empty(slot));
                at
            }
        };
        assert!(!self.slots[at].certified, "a decided slot takes no promise and no record");
        &mut self.slots[at]
    }

    /// Drops the slots that the head has made obsolete.
    fn trim(&mut self) {
        let Some(head) = self.certified().filter(|_| self.slots.len() > 1) else { return };
        let (head, settled, lost) = (head.slot, head.settled, head.record().kind() == Kind::Lost);
        let superseded = |state: &SlotState| state.slot < head && state.certified;
        let last = |wanted: fn(&SlotState) -> bool| {
            let slots = self.slots.iter().rev().filter(|state| superseded(state));
            slots.filter(|state| wanted(state)).map(|state| state.slot).next()
        };
        let kept = match settled {
            true => [lost.then(|| last(|state| state.settled)).flatten(), None],
            false => [last(|_| true), last(|state| state.settled)],
        };
        self.slots.retain(|state| state.slot >= head || kept.contains(&Some(state.slot)));
        let keeps_head = self.slots.iter().take(3).any(|state| state.slot == head);
        assert!(keeps_head, "the head stays, with at most two records below it");
    }
}

impl SlotState {
    fn record(&self) -> &Record {
        let (_, record) = self.accepted.as_ref().expect("a certified slot has its record");
        record
    }
}

/// Bytes of one slot before its record.
const SLOT_BYTES: usize = 40;

impl KeyState {
    /// For each slot: generation, sequence (u32 each), promised and accepted ballot (round u32,
    /// proposer u64 each), flags (u32: 1 accepted, 2 certified, 4 settled), record length (u32), record.
    pub fn encode(&self, out: &mut impl BufMut) {
        for state in &self.slots {
            let accepted = state.accepted.as_ref();
            let ballot = accepted.map_or(Ballot::FAST, |(ballot, _)| *ballot);
            let record: &[u8] = accepted.map_or(&[], |(_, record)| record.bytes());
            let flags = u32::from(accepted.is_some())
                | u32::from(state.certified) << 1
                | u32::from(state.settled) << 2;
            out.put_u32_le(state.slot.generation);
            out.put_u32_le(state.slot.sequence);
            for ballot in [state.promised, ballot] {
                out.put_u32_le(ballot.round);
                out.put_u64_le(ballot.proposer);
            }
            out.put_u32_le(flags);
            out.put_u32_le(u32::try_from(record.len()).expect("records are short"));
            out.put_slice(record);
        }
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Self, MalformedKeyState> {
        let mut slots: SmallVec<SlotState, 1> = SmallVec::new();
        while !bytes.is_empty() {
            let (head, rest) =
                bytes.split_at_checked(SLOT_BYTES).ok_or(MalformedKeyState("length"))?;
            let length = read_u32(head, 36) as usize;
            let (record, rest) =
                rest.split_at_checked(length).ok_or(MalformedKeyState("length"))?;
            bytes = rest;
            let ballot =
                |at| Ballot { round: read_u32(head, at), proposer: read_u64(head, at + 4) };
            let slot = Slot { generation: read_u32(head, 0), sequence: read_u32(head, 4) };
            let flags = read_u32(head, 32);
            let accepted = match (flags & 1, length) {
                (0, 0) => None,
                (1, _) => {
                    let record = Record::decode(record).map_err(|_| MalformedKeyState("record"))?;
                    Some((ballot(20), record))
                }
                _ => return Err(MalformedKeyState("flags")),
            };
            if flags >= 8 {
                return Err(MalformedKeyState("flags"));
            }
            let (certified, settled) = (flags & 2 != 0, flags & 4 != 0);
            slots.push(SlotState { slot, promised: ballot(8), accepted, certified, settled });
        }
        let state = Self { slots };
        state.flaw().map_or(Ok(state), |flaw| Err(MalformedKeyState(flaw)))
    }
}

#[cfg(test)]
mod tests;
