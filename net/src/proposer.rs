//! The proposer: a pure state machine that decides one slot of one key.
//!
//! A proposal begins with ballot 0, the fast path, which takes one round trip when F voting drives
//! accept, or with a classic Paxos round: prepare at R voting drives, choose, accept at W. F, R and
//! W are the fast, read and accept [`Quorums`]. A payload is co-staged if it is small enough that
//! whole copies of it are sent with its record.
//!
//! Rules kept here (docs/internals/protocol.md):
//! - a possibly chosen record is proposed again byte for byte, but only if its copy is available or
//!   k shards are reachable (a part's copy may be stored under another key), or else if its payload
//!   is known to be permanently lost ([`Proposal::despite_loss`]);
//! - no quorum decides a co-staged record without a copy: if the drives that get no copy could form
//!   a quorum, the copies are made durable before the record is proposed;
//! - an interrupted write does not hide existing data behind a record with missing copies, except
//!   in system keys ([`copies`]);
//! - nothing is proposed at a classic ballot unless W drives have promised, because a record that
//!   cannot win would only remain as an abandoned proposal;
//! - a classic ballot belongs to one proposal ([`ProposalContext::proposer`]), and a ballot stays
//!   in one epoch;
//! - a proposal knows whether any drive may hold its own record ([`Proposal::may_be_accepted`]):
//!   until the outcome of its slot is known, the record must not be proposed in another one;
//! - nothing is abandoned unless every drive of the set promised.
//!
//! Assertions check the proposal's own steps against the quorums of its context, never a reply.

mod answers;
mod copies;
mod evaluation;

use std::hash::{Hash, Hasher};

use basalt_engine::record::{Layout, Record};
use basalt_engine::request::{Certificate, Refusal, Reply, Request, SetMap, SmallShard};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Ballot, DriveIndex, Epoch, Key, OperationId, SetIndex, Slot};

use crate::exchange::{self, Exchange, Parts};
use crate::quorum::Quorums;
use crate::redundancy::{Durability, FailureDomains};
use answers::{Answer, Answers, HeldRecord};
use copies::Replaces;

/// The number of classic rounds after which a proposal stops. The caller may resume it.
pub const ROUNDS_MAX: u32 = 16;

/// The erasure set configuration and proposer id under which a proposal runs.
#[derive(Clone, Debug)]
pub struct ProposalContext {
    pub set: SetIndex,
    pub quorums: Quorums,
    pub nodes: FailureDomains,
    /// The parity of class STANDARD: the key must stay readable without that many drives.
    pub parity: u8,
    /// The drives that vote.
    pub voting: DriveSet,
    pub epoch: Epoch,
    /// The generation of that epoch's map, at least 1.
    pub generation: u32,
    /// The proposer id in classic ballots. It is random for each proposal, never per core or node,
    /// because two proposals with the same id could propose two records at one ballot.
    pub proposer: u64,
}

/// A record to propose, with a copy of its payload if that is co-staged (sent with the record).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Value {
    pub record: Record,
    pub copy: Option<SmallShard>,
}

/// Why a proposal ended without deciding the slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProposalError {
    /// This slot or a later one was already decided.
    Passed(Slot, Record),
    /// The quorum was missed by this number of drives, and none has accepted the record.
    Short(usize),
    /// Other proposers have outbid all of its ballots.
    Outbid,
    /// A drive may have accepted the record, so it may still be decided.
    Unknown,
    /// No record can have been chosen in this slot, and the proposal has none of its own.
    Nothing,
    /// A record that may have been chosen cannot be proposed again, because its payload is
    /// unreachable.
    PayloadOutOfReach,
    BucketClosing,
    Full,
    OtherMap(Box<SetMap>),
    /// This drive has a newer map than this node.
    NewerMapAt(DriveIndex),
    /// This node has a newer map than a drive.
    NewerEpoch,
    /// The key was read under another generation and must be read again. No undecided record of
    /// this proposal remains.
    OtherGeneration,
}

/// `Ok` if the slot is decided and, for the proposal's own record, enough shards are durable
/// ([`crate::redundancy`]).
pub type Outcome = Result<(), ProposalError>;
type Step = exchange::Step<Outcome>;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Fast,
    Prepare,
    /// Makes the payload copies of `own` durable before the record is proposed to the drives in
    /// `then`.
    Stage,
    Accept,
}

#[derive(Clone)]
pub struct Proposal {
    context: ProposalContext,
    key: Key,
    slot: Slot,
    base: Option<Certificate>,
    own: Option<Value>,
    replaces: Replaces,
    /// The drives that stored their copy of `own` before it was proposed.
    staged: DriveSet,
    /// A bridge (a tombstone that closes the key's log), set if a generation change has closed the
    /// slot to new records. It is proposed in place of `own`, unless the promises show that an
    /// earlier record may have been chosen.
    bridge: Option<Record>,
    /// The value being proposed: `own`, or one adopted from an earlier ballot.
    value: Option<Value>,
    phase: Phase,
    ballot: Ballot,
    /// The drives to which the value is proposed once its copies are durable.
    then: DriveSet,
    /// An operation whose payload is permanently lost. Its record is proposed again without it.
    lost: Option<OperationId>,
    /// Whether the caller needs the winner of this very slot, although it has proposed nothing.
    needs_winner: bool,
    /// Whether `value` is proposed as a new record, rather than adopted as possibly chosen. Drives
    /// may refuse only a new record for a closing bucket or for lack of space.
    fresh: bool,
    /// The highest ballot round seen so far.
    round_met: u32,
    rounds: u32,
    /// The drives to which the current phase sent requests.
    asked: DriveSet,
    answers: Answers,
    /// Whether some drive may have accepted `own` in an earlier phase.
    accepted_once: bool,
    /// A record that a drive reported as already decided, in this slot or a later one.
    passed: Option<(Slot, Record)>,
    decided: bool,
}

impl Exchange for Proposal {
    type Outcome = Outcome;

    fn start(&mut self) -> Step {
        if self.phase == Phase::Fast { self.propose_own(self.all()) } else { self.retry() }
    }

    fn on_reply(&mut self, drive: DriveIndex, reply: Reply) -> Step {
        match self.take(drive, reply) {
            // A drive with another map may still have its shard, so the error is returned even for
            // a decided slot, and the caller asks that drive again.
            Err(ended)
                if !self.decided
                    || self.durability(self.shard_reports()) < Durability::Complete =>
            {
                Step::Done(Err(ended))
            }
            _ => self.judge(false),
        }
    }

    fn on_deadline(&mut self) -> Step {
        for drive in self.open().iter() {
            self.answers.insert(drive, Answer::Failed);
        }
        self.judge(true)
    }

    fn on_payload(&mut self, within_reach: bool) -> Step {
        assert_eq!(self.phase, Phase::Prepare, "a payload is checked before it is proposed");
        assert!(self.value.is_some(), "a payload is checked for an adopted record");
        if within_reach { self.propose() } else { self.payload_out_of_reach() }
    }

    /// Begins a classic round with a ballot above all that were seen so far.
    fn retry(&mut self) -> Step {
        self.accepted_once = self.may_be_accepted();
        if self.rounds == ROUNDS_MAX {
            return Step::Done(Err(ProposalError::Outbid));
        }
        self.staged = self.staged_copies();
        self.rounds += 1;
        assert!(self.round_met >= self.ballot.round, "a proposal never repeats a ballot");
        self.ballot = Ballot { round: self.round_met + 1, proposer: self.context.proposer };
        self.round_met = self.ballot.round;
        self.phase = Phase::Prepare;
        self.value = None;
        let (epoch, slot, ballot, base) = (self.context.epoch, self.slot, self.ballot, self.base);
        let key = self.key.clone();
        self.send(self.all(), |_| Request::Prepare { epoch, key: key.clone(), slot, ballot, base })
    }
}

impl Parts for ProposalContext {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        // The model has one node, so `nodes` tells no drives apart.
        let Self { set, quorums, nodes: _, parity, voting, epoch, generation, proposer } = self;
        match drive {
            Some(drive) => voting.contains(drive).hash(into),
            None => (set, quorums, parity, epoch, generation, proposer).hash(into),
        }
    }
}

impl Parts for Proposal {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        #[rustfmt::skip]
        let Self {
            context, key, slot, base, own, value, phase, ballot, fresh, round_met, rounds, asked,
            answers, accepted_once, passed, decided, then, lost, bridge, replaces, staged,
            needs_winner,
        } = self;
        context.hash_part(drive, into);
        match drive {
            Some(drive) => {
                let to = [asked, then, staged].map(|drives| drives.contains(drive));
                (to, answers.part(drive)).hash(into);
            }
            None => {
                (key, slot, base, own, replaces, bridge, value, phase, ballot).hash(into);
                (fresh, round_met, rounds, accepted_once, passed, decided, lost, needs_winner)
                    .hash(into);
            }
        }
    }
}

impl Proposal {
    /// Creates a proposal for `own` in `slot`. Without `own`, it only completes a record that may
    /// have been chosen there. It starts at ballot 0 only if there is an `own` and `fast` is set,
    /// which means that F voting drives are expected to reply.
    pub fn new(
        context: ProposalContext,
        key: Key,
        slot: Slot,
        base: Option<Certificate>,
        own: Option<Value>,
        fast: bool,
    ) -> Self {
        Self {
            context,
            key,
            slot,
            base,
            phase: if fast && own.is_some() { Phase::Fast } else { Phase::Prepare },
            value: own.clone(),
            own,
            replaces: Replaces::Nothing,
            staged: DriveSet::EMPTY,
            ballot: Ballot::FAST,
            then: DriveSet::EMPTY,
            lost: None,
            needs_winner: false,
            bridge: None,
            fresh: true,
            round_met: 0,
            rounds: 0,
            asked: DriveSet::EMPTY,
            answers: Answers::default(),
            accepted_once: false,
            passed: None,
            decided: false,
        }
    }

    /// Declares that the payload of `operation` was lost with drives that are no longer in the map.
    /// If its record is possibly chosen, it is decided without the payload.
    #[must_use]
    pub fn despite_loss(self, operation: OperationId) -> Self {
        Self { lost: Some(operation), ..self }
    }

    /// Does not end at the first drive that has passed the slot, if that has forgotten the winner.
    #[must_use]
    pub fn asking_for_winner(self) -> Self {
        Self { needs_winner: true, ..self }
    }

    /// Resets the proposal so that it starts again with a classic round under `context`.
    pub(crate) fn resume(&mut self, context: ProposalContext, bridge: Option<Record>) {
        self.bridge = bridge;
        self.accepted_once = self.may_be_accepted();
        self.answers.clear();
        self.phase = Phase::Prepare;
        self.rounds = 0;
        self.passed = None;
        self.decided = false;
        self.context = context;
    }

    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// Whether any drive may hold this proposal's own record.
    pub fn may_be_accepted(&self) -> bool {
        let proposing = matches!(self.phase, Phase::Fast | Phase::Accept) && self.proposes_own();
        self.accepted_once || (proposing && !self.asked.is_subset(self.answers.refused()))
    }

    /// The decided record.
    pub fn record(&self) -> &Record {
        assert!(self.decided, "only a decided slot has a record");
        &self.value.as_ref().expect("what was decided was proposed").record
    }

    /// The slot's certificate, once this proposal has decided it.
    pub fn certificate(&self) -> Option<Certificate> {
        self.decided.then(|| Certificate { slot: self.slot, operation: self.record().operation() })
    }

    /// Whether the decided record is this proposal's own.
    pub fn is_own(&self) -> bool {
        assert!(self.decided, "only a decided slot has a record");
        self.proposes_own()
    }

    /// The drives that have accepted the record and hold their shards.
    pub fn complete_on(&self) -> DriveSet {
        self.answers.of(Answer::AcceptedWithShards)
    }

    /// Whether a drive refused because the key's bucket is closing or deleted.
    pub fn met_closed(&self) -> bool {
        self.answers.any(Answer::BucketClosing)
    }

    /// Whether too few drives have free space for the record.
    pub fn met_full(&self) -> bool {
        let full = self.answers.of(Answer::Full).len();
        self.context.quorums.drives - full < self.context.quorums.accept
    }

    /// The requests that make every drive discard the unchosen records that it accepted. For use
    /// after [`ProposalError::Nothing`]; `None` unless every drive of the set promised.
    pub fn abandonment(&self) -> Option<Vec<(DriveIndex, Request)>> {
        let all =
            self.phase == Phase::Prepare && self.promised().len() == self.context.quorums.drives;
        let (epoch, slot, ballot) = (self.context.epoch, self.slot, self.ballot);
        let request = |_| Request::Abandon { epoch, key: self.key.clone(), slot, ballot };
        all.then(|| self.all().iter().map(|drive| (drive, request(drive))).collect())
    }

    fn all(&self) -> DriveSet {
        DriveSet::all(self.context.quorums.drives)
    }

    fn send(&mut self, asked: DriveSet, request: impl Fn(DriveIndex) -> Request) -> Step {
        // Drives that refused the promise would also refuse the later phases of this ballot.
        let outbid = self.answers.of(Answer::Outbid) - asked;
        self.asked = asked;
        self.answers.clear();
        outbid.iter().for_each(|drive| self.answers.insert(drive, Answer::Outbid));
        Step::Send(asked.iter().map(|drive| (drive, request(drive))).collect())
    }

    fn send_accepts(&mut self, asked: DriveSet) -> Step {
        assert_eq!(self.ballot.is_fast(), self.phase == Phase::Fast, "ballot 0 needs F votes");
        if !self.fresh {
            assert!(!self.ballot.is_fast(), "a record is adopted only at a classic ballot");
        }
        let value = self.value.clone().expect("there is something to propose");
        let (epoch, slot, ballot, base) = (self.context.epoch, self.slot, self.ballot, self.base);
        let (key, fresh) = (self.key.clone(), self.fresh);
        let with_copy = drives_with_copy(&value.record);
        self.send(asked, |drive| Request::Accept {
            epoch,
            key: key.clone(),
            slot,
            ballot,
            base,
            record: value.record.clone(),
            copy: value.copy.as_ref().filter(|_| with_copy.contains(drive)).cloned(),
            fresh,
        })
    }

    /// Proposes `value` to the drives that have not refused. One whose promise was late may have to
    /// replace another that has hung since.
    fn propose(&mut self) -> Step {
        let asked = self.promised_or_open() | self.answers.of(Answer::Failed);
        self.phase = Phase::Accept;
        self.send_accepts(asked)
    }

    /// The drives to which a classic ballot proposes its own record. A failed drive is left out,
    /// because it would count as a possible holder, and turn a certain failure into an unknown one.
    fn promised_or_open(&self) -> DriveSet {
        let (promised, ProposalContext { quorums, voting, .. }) = (self.promised(), &self.context);
        assert_eq!(self.phase, Phase::Prepare, "a classic ballot proposes one record");
        assert!(promised.len() >= quorums.accept, "W drives have promised");
        assert!((promised & *voting).len() >= quorums.read, "R voting drives have promised");
        (self.asked & promised) | self.open()
    }

    fn propose_to(&mut self, to: DriveSet) -> Step {
        self.phase = if self.ballot.is_fast() { Phase::Fast } else { Phase::Accept };
        self.send_accepts(to)
    }

    fn take(&mut self, drive: DriveIndex, reply: Reply) -> Result<(), ProposalError> {
        let answer = match reply {
            Reply::Promised { accepted, copy } if self.phase == Phase::Prepare => {
                if let Some((ballot, record)) = accepted {
                    self.round_met = self.round_met.max(ballot.round);
                    self.answers.insert_promise(drive, HeldRecord { ballot, record, copy });
                    return Ok(());
                }
                Answer::Promised
            }
            Reply::Done if self.phase == Phase::Stage => Answer::Staged,
            Reply::Accepted { has_shards } if matches!(self.phase, Phase::Fast | Phase::Accept) => {
                if has_shards {
                    Answer::AcceptedWithShards
                } else {
                    Answer::AcceptedWithoutShards
                }
            }
            Reply::Refused { refusal, .. } => self.take_refusal(refusal)?,
            Reply::Failed(basalt_engine::Error::Full { .. }) => Answer::Full,
            // A drive that failed during the request may still recover the record from its journal.
            _ => Answer::Failed,
        };
        self.answers.insert(drive, answer);
        Ok(())
    }

    fn take_refusal(&mut self, refusal: Refusal) -> Result<Answer, ProposalError> {
        Ok(match refusal {
            Refusal::Promised(ballot) => {
                self.round_met = self.round_met.max(ballot.round);
                Answer::Outbid
            }
            Refusal::Taken => Answer::Outbid,
            Refusal::Passed(slot, record) => {
                let better = self.passed.as_ref().is_none_or(|(known, _)| {
                    *known != self.slot && (slot == self.slot || slot > *known)
                });
                if better {
                    self.passed = Some((slot, record));
                }
                Answer::Passed
            }
            Refusal::OldEpoch(map) => return Err(ProposalError::OtherMap(map)),
            Refusal::NewEpoch(_) => return Err(ProposalError::NewerEpoch),
            Refusal::BucketClosing => Answer::BucketClosing,
            Refusal::Full => Answer::Full,
            Refusal::BaseUnknown => Answer::Failed,
        })
    }

    fn proposes_own(&self) -> bool {
        match (&self.own, &self.value) {
            (Some(own), Some(value)) => own.record.operation() == value.record.operation(),
            _ => false,
        }
    }
}

/// The payload copy to send to `drive` with the record, if the payload is co-staged and its layout
/// lists that drive.
pub fn copy_for(
    record: &Record,
    drive: DriveIndex,
    copy: Option<&SmallShard>,
) -> Option<SmallShard> {
    copy.filter(|_| drives_with_copy(record).contains(drive)).cloned()
}

fn drives_with_copy(record: &Record) -> DriveSet {
    let layout = record.payloads().next().filter(Layout::is_co_staged);
    layout.map_or(DriveSet::EMPTY, |layout| layout.drives())
}
