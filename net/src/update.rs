//! One write of one key, as a pure state machine. It proposes its record in the slot after the
//! head. If another record wins that slot, it tries the next one, provided that the caller's
//! precondition still holds.
//!
//! Invariant (I2 of docs/internals/protocol.md): a record is decided in at most one slot. The write
//! therefore leaves a slot only if that is known to be decided for another record, or if no drive
//! can hold the record there. A machine that cannot learn the outcome reports that and may continue
//! in the same slot ([`Update::resume`]), but its record must not be passed to another machine.
//!
//! A write starts in a slot only under the generation in which it read the key, and continues there
//! only until that read expires. After that it needs a new read ([`Update::reread`]). If the slot
//! needs a bridge, the write decides one first.

use std::hash::{Hash, Hasher};

use basalt_engine::generation::{self, NextSlot};
use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{Certificate, Refusal, Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, OperationId, Slot};

use crate::exchange::{self, Exchange, Parts};
use crate::lookup::FoundHead;
use crate::proposer::{Proposal, ProposalContext, ProposalError, Value, copy_for};
use crate::reader::Head;
use crate::redundancy::ShardReports;

/// The most slots that a machine tries. A loser learns only the winner of its own slot, so the
/// caller reaches the head sooner by reading the key again.
pub const SLOTS_MAX: u32 = 2;

/// A write's decision for a given head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteIntent {
    Write,
    /// The write's precondition does not hold.
    Refuse,
    /// The write is a no-op, such as the deletion of an absent key.
    Nothing,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Decided in this slot, and the payload rule is met. The caller may keep supplying replies
    /// until [`Update::everywhere`].
    Written(Slot),
    /// The intent for this head was [`WriteIntent::Refuse`]. [`WriteIntent::Nothing`] gives
    /// [`Self::Nothing`].
    Refused(Option<Head>),
    Nothing,
    /// Lost too many races. This machine has written nothing.
    Busy,
    Ended(ProposalError),
}

/// The result of rereading the key for a write whose first read expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RereadOutcome {
    /// The write's slot is still the next one, or holds its record. The machine may be resumed.
    GoesOn,
    /// The record was not decided and never will be. It may be given to another machine.
    NotWritten,
    /// The slot is past, and the write is a no-op on the current head, whichever record won.
    NothingToDo,
    /// The slot is past, and the head does not show which record won it.
    Unknown,
}

type Step = exchange::Step<Outcome>;

#[derive(Clone)]
pub struct Update<J> {
    context: ProposalContext,
    key: Key,
    own: Value,
    judge: J,
    head: Option<Head>,
    /// The generation under which the key was read.
    generation: u32,
    /// A bridge is being proposed, and no drive has this write's record.
    is_bridging: bool,
    /// Whether F voting drives are expected to answer.
    fast: bool,
    /// Whether the write was resumed under a newer map. That map may have been decided to declare
    /// the payload lost, so a decided record then counts only the copies that drives still have.
    has_newer_map: bool,
    slots_tried: u32,
    slots_max: u32,
    stage: Stage,
}

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "there is one of them for each write under way")]
enum Stage {
    Idle,
    Proposing(Proposal),
    Confirming(Confirming),
}

/// The stage after this record was decided by another proposer, or in a race with one: its shards
/// are made durable and counted before the write succeeds.
#[derive(Clone, Copy, Default)]
struct Confirming {
    slot: Slot,
    /// See [`Proposal::staged_copies`].
    staged: DriveSet,
    holders: DriveSet,
    lacking: DriveSet,
    answered: DriveSet,
}

impl<J: Fn(Option<&Head>) -> WriteIntent> Exchange for Update<J> {
    type Outcome = Outcome;

    fn start(&mut self) -> Step {
        match &mut self.stage {
            Stage::Idle => self.try_next(),
            // The key may have been deleted and purged since.
            _ if generation::has_expired(self.generation, self.context.generation) => {
                Step::Done(Outcome::Ended(ProposalError::Unknown))
            }
            Stage::Proposing(proposal) => {
                let step = proposal.start();
                self.on_proposal_step(step)
            }
            Stage::Confirming(Confirming { slot, staged, .. }) => {
                let (slot, staged) = (*slot, *staged);
                self.confirm(Confirming { slot, staged, ..Confirming::default() })
            }
        }
    }

    fn on_reply(&mut self, drive: DriveIndex, reply: Reply) -> Step {
        match &mut self.stage {
            Stage::Proposing(proposal) => {
                let step = proposal.on_reply(drive, reply);
                self.on_proposal_step(step)
            }
            Stage::Confirming(confirming) => {
                confirming.answered.insert(drive);
                match reply {
                    Reply::Accepted { has_shards: true } => confirming.holders.insert(drive),
                    Reply::Accepted { has_shards: false } => confirming.lacking.insert(drive),
                    Reply::Refused { refusal: Refusal::OldEpoch(map), .. } => {
                        return Step::Done(Outcome::Ended(ProposalError::OtherMap(map)));
                    }
                    Reply::Refused { refusal: Refusal::NewEpoch(_), .. } => {
                        return Step::Done(Outcome::Ended(ProposalError::NewerEpoch));
                    }
                    _ => {}
                }
                self.judge_confirmed(false)
            }
            Stage::Idle => unreachable!("nothing was sent"),
        }
    }

    fn on_deadline(&mut self) -> Step {
        match &mut self.stage {
            Stage::Proposing(proposal) => {
                let step = proposal.on_deadline();
                self.on_proposal_step(step)
            }
            Stage::Confirming(_) => self.judge_confirmed(true),
            Stage::Idle => unreachable!("nothing was sent"),
        }
    }

    fn on_payload(&mut self, within_reach: bool) -> Step {
        let step = self.proposal().on_payload(within_reach);
        self.on_proposal_step(step)
    }

    fn retry(&mut self) -> Step {
        let step = self.proposal().retry();
        self.on_proposal_step(step)
    }
}

/// `judge` is not hashed, because it is a function that never changes.
impl<J> Parts for Update<J> {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        #[rustfmt::skip]
        let Self {
            context, key, own, judge: _, head, generation, fast, slots_tried, slots_max, stage,
            is_bridging, has_newer_map,
        } = self;
        context.hash_part(drive, into);
        std::mem::discriminant(stage).hash(into);
        match stage {
            Stage::Idle => {}
            Stage::Proposing(proposal) => proposal.hash_part(drive, into),
            Stage::Confirming(Confirming { slot, staged, holders, lacking, answered }) => {
                match drive {
                    Some(drive) => [staged, holders, lacking, answered]
                        .map(|drives| drives.contains(drive))
                        .hash(into),
                    None => slot.hash(into),
                }
            }
        }
        if drive.is_none() {
            (key, own, head, generation, fast, slots_tried, slots_max, is_bridging).hash(into);
            has_newer_map.hash(into);
        }
    }
}

impl<J: Fn(Option<&Head>) -> WriteIntent> Update<J> {
    /// Writes `own` after the head in `seen`, or after any record that wins a slot meanwhile, as
    /// long as `judge` allows it. `judge` is called only with decided heads.
    pub fn new(context: ProposalContext, key: Key, own: Value, seen: &FoundHead, judge: J) -> Self {
        let votes = (seen.answered & context.voting).len();
        Self {
            fast: votes >= context.quorums.fast
                && usize::from(context.parity) <= context.quorums.fast_losses,
            context,
            key,
            own,
            judge,
            head: seen.head.clone(),
            generation: seen.generation,
            slots_tried: 0,
            is_bridging: false,
            has_newer_map: false,
            slots_max: SLOTS_MAX,
            stage: Stage::Idle,
        }
    }

    /// Restricts the write to the slot after the head that was read. Use this for a record that
    /// several machines may propose, which could otherwise be decided in two slots.
    #[must_use]
    pub fn in_next_slot_only(self) -> Self {
        Self { slots_max: 1, ..self }
    }

    /// Prepares to restart in the same slot under the current map, after an outcome with
    /// [`Self::may_be_accepted`].
    pub fn resume(&mut self, context: ProposalContext) {
        self.has_newer_map |= context.epoch != self.context.epoch;
        if let (Stage::Proposing(proposal), Some(_)) = (&self.stage, self.short_of_shards()) {
            // Drives may forget the winner of the slot, so the decision is not asked for again.
            let (slot, staged) = (proposal.slot(), proposal.staged_copies());
            self.stage = Stage::Confirming(Confirming { slot, staged, ..Confirming::default() });
        }
        if let Stage::Proposing(proposal) = &mut self.stage {
            let slot = proposal.slot();
            let next = generation::next(&self.key, self.head.as_ref(), context.generation);
            let is_open = next == NextSlot { slot, needs_bridge: false };
            let bridge = (!is_open)
                .then(|| generation::bridge(self.own.record.operation(), slot, self.head.as_ref()));
            proposal.resume(context.clone(), bridge);
        }
        self.context = context;
    }

    /// Whether the write's read of the key has expired under `context`.
    pub fn has_expired(&self, context: &ProposalContext) -> bool {
        generation::has_expired(self.generation, context.generation)
    }

    /// Applies a fresh read of the key after an outcome with [`Self::may_be_accepted`].
    /// `may_be_chosen` is false if the replies proved that the record cannot have been decided.
    pub fn reread(&mut self, found: &FoundHead, may_be_chosen: bool) -> RereadOutcome {
        let (slot, _) = self.proposed();
        let named = |(slot, record): &Head| (*slot, record.operation());
        let (head, base) = (found.head.as_ref().map(named), self.head.as_ref().map(named));
        let is_decided = self.short_of_shards().is_some();
        if head == Some((slot, self.own.record.operation())) {
            self.stage = Stage::Confirming(Confirming { slot, ..Confirming::default() });
            self.generation = found.generation;
            return RereadOutcome::GoesOn;
        }
        // A key that is still absent may have been written, deleted and purged meanwhile. Only an
        // unchanged head record rules that out, unless the key may have moved away and back with it.
        let is_unchanged = head.is_some() && head == base && self.own.record.kind() != Kind::Moved;
        let next = generation::next(&self.key, found.head.as_ref(), found.generation).slot;
        let is_taken = head.is_some_and(|(at, _)| at == slot);
        if !is_decided && is_unchanged && next == slot {
            self.generation = found.generation;
            RereadOutcome::GoesOn
        } else if !is_decided && (is_unchanged || is_taken || !may_be_chosen) {
            // If the log continues in another slot after the same head, a generation change has
            // closed this one.
            RereadOutcome::NotWritten
        } else if (self.judge)(found.head.as_ref()) == WriteIntent::Nothing {
            RereadOutcome::NothingToDo
        } else {
            RereadOutcome::Unknown
        }
    }

    /// After an outcome with [`Self::may_be_accepted`]: the record, and the slot that may have it.
    pub fn proposed(&self) -> (Slot, &Record) {
        let slot = match &self.stage {
            Stage::Idle => unreachable!("nothing was proposed"),
            Stage::Proposing(proposal) => proposal.slot(),
            Stage::Confirming(confirming) => confirming.slot,
        };
        (slot, &self.own.record)
    }

    /// The certificate of the head that the record follows.
    pub fn base(&self) -> Option<Certificate> {
        let (slot, record) = self.head.as_ref()?;
        Some(Certificate { slot: *slot, operation: record.operation() })
    }

    /// The operation of the record that is to be written.
    pub fn operation(&self) -> OperationId {
        self.own.record.operation()
    }

    /// Whether any drive may hold the record while its slot is not known to be decided.
    pub fn may_be_accepted(&self) -> bool {
        match &self.stage {
            Stage::Idle => false,
            Stage::Proposing(proposal) => !self.is_bridging && proposal.may_be_accepted(),
            Stage::Confirming(_) => true,
        }
    }

    /// After [`Outcome::Written`]: whether every drive of the set has the record and its shards.
    pub fn everywhere(&self) -> bool {
        self.complete_on() == self.all()
    }

    /// After [`Outcome::Written`]: the drives that have the record and its shards.
    pub fn complete_on(&self) -> DriveSet {
        match &self.stage {
            Stage::Idle => DriveSet::EMPTY,
            Stage::Proposing(proposal) => proposal.complete_on(),
            Stage::Confirming(confirming) => confirming.holders,
        }
    }

    /// Whether a drive refused because the key's bucket is closing or deleted.
    pub fn met_closed(&self) -> bool {
        matches!(&self.stage, Stage::Proposing(proposal) if proposal.met_closed())
    }

    /// Whether too few drives have free space for the record.
    pub fn met_full(&self) -> bool {
        matches!(&self.stage, Stage::Proposing(proposal) if proposal.met_full())
    }

    /// The last slot's certificate: after [`Outcome::Written`], or if this machine decided that
    /// slot for another record.
    pub fn certificate(&self) -> Option<Certificate> {
        match &self.stage {
            Stage::Idle => None,
            Stage::Proposing(proposal) => proposal.certificate(),
            Stage::Confirming(confirming) => {
                let operation = self.own.record.operation();
                Some(Certificate { slot: confirming.slot, operation })
            }
        }
    }

    /// After [`Outcome::Ended`]: the record, if it is decided but too few drives have its shards.
    pub fn short_of_shards(&self) -> Option<&Record> {
        let record = &self.own.record;
        (self.certificate()?.operation == record.operation()).then_some(record)
    }

    /// Whether copies of the record's first payload are sent with it.
    pub fn has_copy(&self) -> bool {
        self.own.copy.is_some()
    }

    fn all(&self) -> DriveSet {
        DriveSet::all(self.context.quorums.drives)
    }

    fn proposal(&mut self) -> &mut Proposal {
        match &mut self.stage {
            Stage::Proposing(proposal) => proposal,
            _ => unreachable!("only a proposal asks"),
        }
    }

    /// Proposes the record in the slot after the head.
    fn try_next(&mut self) -> Step {
        match (self.judge)(self.head.as_ref()) {
            WriteIntent::Write => {}
            WriteIntent::Refuse => return Step::Done(Outcome::Refused(self.head.clone())),
            WriteIntent::Nothing => return Step::Done(Outcome::Nothing),
        }
        if self.slots_tried == self.slots_max {
            return Step::Done(Outcome::Busy);
        }
        if self.generation != self.context.generation {
            self.stage = Stage::Idle;
            return Step::Done(Outcome::Ended(ProposalError::OtherGeneration));
        }
        // After a lost race, contention is likely, so a classic round avoids another collision.
        let fast = self.fast && self.slots_tried == u32::from(self.is_bridging);
        self.slots_tried += 1;
        let base = self.base();
        let NextSlot { slot, needs_bridge } =
            generation::next(&self.key, self.head.as_ref(), self.generation);
        self.is_bridging = needs_bridge;
        let own = match needs_bridge {
            true => Value {
                record: generation::bridge(self.own.record.operation(), slot, self.head.as_ref()),
                copy: None,
            },
            false => self.own.clone(),
        };
        let (context, key) = (self.context.clone(), self.key.clone());
        let head = self.head.as_ref().map(|(_, record)| record);
        let mut proposal = Proposal::new(context, key, slot, base, Some(own), fast).after(head);
        let step = proposal.start();
        self.stage = Stage::Proposing(proposal);
        self.on_proposal_step(step)
    }

    /// Continues from the proposal's step.
    fn on_proposal_step(&mut self, step: exchange::Step<Result<(), ProposalError>>) -> Step {
        step.or_else(|outcome| {
            let is_bridging = self.is_bridging;
            let proposal = self.proposal();
            let (slot, record) = match outcome {
                Ok(()) if proposal.is_own() && !is_bridging => {
                    return Step::Done(Outcome::Written(proposal.slot()));
                }
                Ok(()) => (proposal.slot(), proposal.record().clone()),
                Err(ProposalError::Passed(slot, record)) => (slot, record),
                Err(ended) => return Step::Done(Outcome::Ended(ended)),
            };
            if slot > proposal.slot() && self.may_be_accepted() {
                // No drive remembers whether this record or another, since superseded, won the
                // slot.
                return Step::Done(Outcome::Ended(ProposalError::Unknown));
            }
            if record.operation() == self.own.record.operation() {
                // Acceptances count only if their ballot decided the record. Others may be replaced.
                let holders = self.certificate().map_or(DriveSet::EMPTY, |_| self.complete_on());
                let staged = self.proposal().staged_copies();
                return self.confirm(Confirming { slot, staged, holders, ..Confirming::default() });
            }
            self.head = Some((slot, record));
            self.try_next()
        })
    }

    fn confirm(&mut self, confirming: Confirming) -> Step {
        self.stage = Stage::Confirming(confirming);
        let (slot, record) = (confirming.slot, &self.own.record);
        if !record.needs_payload() {
            return Step::Done(Outcome::Written(slot));
        }
        let learn = |drive| {
            let copy =
                copy_for(record, drive, self.own.copy.as_ref().filter(|_| !self.has_newer_map));
            let (epoch, key, record) = (self.context.epoch, self.key.clone(), record.clone());
            (drive, Request::Learn { epoch, key, slot, record, copy })
        };
        Step::Send(self.all().iter().map(learn).collect())
    }

    fn judge_confirmed(&self, last: bool) -> Step {
        let Stage::Confirming(Confirming { slot, staged, holders, lacking, answered }) = self.stage
        else {
            unreachable!("called while confirming");
        };
        let pending = if last { DriveSet::EMPTY } else { self.all() - answered - holders };
        let staged_copies = self.has_copy().then_some(staged);
        let reports = ShardReports { holders, lacking, pending, staged_copies };
        let durability = reports.judge(&self.own.record, self.context.set, &self.context.nodes);
        let step = durability.step(reports.awaited(&self.own.record));
        step.or_else(|done| {
            Step::Done(done.map_or_else(Outcome::Ended, |()| Outcome::Written(slot)))
        })
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::record::Fields;
    use basalt_engine::request::{Digest, SlotDigest};
    use basalt_engine::units::{Ballot, Epoch, Incarnation, Keyspace, SET_DRIVES_MAX, SetIndex};

    use super::*;
    use crate::quorum::Quorums;
    use crate::reader::{QuorumRead, Verdict};
    use crate::redundancy::FailureDomains;

    const SLOT: Slot = Slot::first(1);

    fn record(operation: u128) -> Record {
        generation::bridge(OperationId(operation << 64), SLOT, None)
    }

    fn context(drives: usize, parity: u8) -> ProposalContext {
        ProposalContext {
            set: SetIndex(0),
            quorums: Quorums::of(drives),
            nodes: FailureDomains::one_node(drives),
            parity,
            voting: DriveSet::all(drives),
            epoch: Epoch(1),
            generation: 1,
            proposer: 1,
        }
    }

    fn starts_at_ballot_zero(drives: usize, parity: u8) -> bool {
        let context = context(drives, parity);
        let found = FoundHead { head: None, answered: context.voting, generation: 1 };
        let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
        let own = Value { record: record(1), copy: None };
        let step = Update::new(context, key, own, &found, |_| WriteIntent::Write).start();
        matches!(step, Step::Send(requests) if matches!(requests[0].1, Request::Accept { .. }))
    }

    #[test]
    fn the_winner_of_a_slot_is_learnt_although_the_first_drive_has_forgotten_it() {
        let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
        let mut proposal =
            Proposal::new(context(4, 2), key, SLOT, None, None, false).asking_for_winner();
        proposal.start();
        let passed = |slot, record| {
            let digest =
                Digest { slots: Default::default(), copy: None, generation: 1, epoch: Epoch(1) };
            Reply::Refused { refusal: Refusal::Passed(slot, record), digest: Box::new(digest) }
        };
        let first = proposal.on_reply(DriveIndex(0), passed(SLOT.next(), record(2)));
        assert!(matches!(first, exchange::Step::Wait));
        let second = proposal.on_reply(DriveIndex(1), passed(SLOT, record(1)));
        let winner = ProposalError::Passed(SLOT, record(1));
        assert!(matches!(second, exchange::Step::Done(Err(ended)) if ended == winner));
    }

    #[test]
    fn an_expired_forwarding_record_is_not_resumed_after_an_unchanged_head() {
        let of_kind =
            |kind, operation| Record::encode(&Fields { kind, ..record(operation).fields() });
        for (kind, expected) in
            [(Kind::Marker, RereadOutcome::GoesOn), (Kind::Moved, RereadOutcome::Unknown)]
        {
            let (context, head) = (context(4, 1), Some((SLOT, of_kind(Kind::Marker, 1))));
            let found = FoundHead { head, answered: context.voting, generation: 1 };
            let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
            let own = Value { record: of_kind(kind, 2), copy: None };
            let mut update = Update::new(context, key, own, &found, |_| WriteIntent::Write);
            update.start();
            assert_eq!(update.reread(&FoundHead { generation: 9, ..found }, true), expected);
        }
    }

    /// Reads the drives that are `left`, of which the `first` hold one record, and the rest another.
    fn is_readable(drives: usize, left: usize, first: u8) -> bool {
        let mut read = QuorumRead::new(Quorums::of(drives), DriveSet::all(drives));
        for drive in DriveSet::all(left).iter() {
            let accepted = Some((Ballot::FAST, record(1 + u128::from(drive.0 < first))));
            let slot = SlotDigest {
                slot: SLOT,
                accepted,
                certified: false,
                settled: false,
                has_shards: true,
                promised: Ballot::FAST,
            };
            let slots = [slot].into_iter().collect();
            read.add(drive, Digest { slots, copy: None, generation: 1, epoch: Epoch(1) });
        }
        matches!(read.verdict(), Verdict::Head(_)) || read.tentative_head().is_some()
    }

    #[test]
    fn a_key_whose_writers_collided_is_readable_without_as_many_drives_as_its_parity() {
        for drives in 1..=SET_DRIVES_MAX {
            for parity in 0..=drives as u8 / 2 {
                let left = drives - usize::from(parity);
                let is_safe = (0..=left as u8).all(|first| is_readable(drives, left, first));
                let is_fast = starts_at_ballot_zero(drives, parity);
                assert_eq!(is_fast, is_safe, "{drives} drives, parity {parity}");
            }
        }
    }
}
