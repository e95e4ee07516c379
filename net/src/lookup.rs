//! The pure state machine that reads a key's head. It collects digests from at least R voting
//! drives, and runs a classic round for each slot above the head that may have been decided
//! unnoticed.
//!
//! A head-only lookup queries R drives first. It queries the others if one of those fails or is
//! late, or if their digests are inconclusive.
//!
//! A GET may also ask drives to attach their shards ([`ShardRequests`]). That changes no decision:
//! the lookup ends with the first conclusive digests, and never waits for a shard or looks at one.

use std::hash::{Hash, Hasher};

use basalt_engine::request::{Certificate, Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key};

use crate::exchange::{self, Exchange, Parts};
use crate::proposer::{Proposal, ProposalContext, ProposalError};
use crate::reader::{Head, QuorumRead, Verdict};

pub type Outcome = Result<FoundHead, ProposalError>;
type Step = exchange::Step<Outcome>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundHead {
    /// No higher slot was decided when the drives returned their digests.
    pub head: Option<Head>,
    /// The generation under which the head was read, at least 1.
    pub generation: u32,
    /// The drives that gave a digest.
    pub answered: DriveSet,
}

/// The drives that a lookup asks for a small shard with their digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardRequests {
    /// Drives beyond the read quorum return a digest only if that needs no index read.
    pub from: DriveSet,
    pub bytes_max: u32,
}

#[derive(Clone)]
pub struct Lookup {
    context: ProposalContext,
    key: Key,
    /// The drives that are asked to attach a co-staged payload.
    copies_from: DriveSet,
    /// Applies to the first requests only.
    shards: Option<ShardRequests>,
    /// The drives to ask first in a head-only lookup. `None` if the caller must also learn which
    /// drives are online.
    first: Option<DriveSet>,
    /// The drives that were asked.
    asked: DriveSet,
    /// The drives' digests, including any attached copies.
    reading: QuorumRead,
    failed: DriveSet,
    /// The failed drives whose map is older than this lookup's.
    behind: DriveSet,
    /// The proposal that decides a slot above the head.
    deciding: Option<Proposal>,
}

impl Exchange for Lookup {
    type Outcome = Outcome;

    fn start(&mut self) -> Step {
        match self.first {
            Some(first) if first != self.all() => Step::SendSome(self.ask_first(first)),
            _ => Step::Send(self.ask(self.all())),
        }
    }

    fn on_reply(&mut self, drive: DriveIndex, reply: Reply) -> Step {
        if let Some(deciding) = &mut self.deciding {
            let step = deciding.on_reply(drive, reply);
            return self.on_proposal_step(step);
        }
        match reply {
            Reply::Digest(digest) if digest.epoch > self.context.epoch => {
                return Step::Done(Err(ProposalError::NewerMapAt(drive)));
            }
            Reply::Digest(digest) if digest.epoch == self.context.epoch => {
                self.reading.add(drive, digest);
            }
            // A drive with an older map may no longer be the voting member at its position.
            Reply::Digest(_) => {
                self.behind.insert(drive);
                self.failed.insert(drive);
            }
            // The drive has not failed, and is asked again once the others are needed.
            Reply::NotCached => {
                let are_others_asked = self.asked == self.all();
                self.asked.remove(drive);
                if are_others_asked {
                    return self.ask_others();
                }
            }
            _ => self.failed.insert(drive),
        }
        let everybody = (self.reading.answered() | self.failed) == self.all();
        if !self.failed.is_empty() && self.asked != self.all() {
            self.ask_others()
        } else {
            self.judge(everybody)
        }
    }

    fn on_deadline(&mut self) -> Step {
        if let Some(deciding) = &mut self.deciding {
            let step = deciding.on_deadline();
            return self.on_proposal_step(step);
        }
        if self.asked == self.all() { self.judge(true) } else { self.ask_others() }
    }

    fn on_payload(&mut self, within_reach: bool) -> Step {
        let deciding = self.deciding.as_mut().expect("only a proposal asks");
        let step = deciding.on_payload(within_reach);
        self.on_proposal_step(step)
    }

    fn retry(&mut self) -> Step {
        let step = self.deciding.as_mut().expect("only a proposal pauses").retry();
        self.on_proposal_step(step)
    }
}

impl Parts for Lookup {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        // A drive that is behind also counts as failed. The difference matters only to a caller
        // that can send it a map.
        let Self {
            context,
            key,
            copies_from,
            shards,
            first,
            asked,
            reading,
            failed,
            behind: _,
            deciding,
        } = self;
        context.hash_part(drive, into);
        reading.hash_part(drive, into);
        if let Some(proposal) = deciding {
            proposal.hash_part(drive, into);
        }
        // The initial targets matter only until a request is sent.
        let next = first.filter(|_| asked.is_empty()).unwrap_or(DriveSet::EMPTY);
        let shards_from = shards.map_or(DriveSet::EMPTY, |shards| shards.from);
        match drive {
            Some(drive) => [*copies_from, shards_from, next, *asked, *failed]
                .map(|drives| drives.contains(drive))
                .hash(into),
            None => (key, first.is_some()).hash(into),
        }
    }
}

impl Lookup {
    /// A lookup that queries all drives, to learn both the head and which drives are online.
    pub fn of_all(context: ProposalContext, key: Key) -> Self {
        Self::new(context, key, None, DriveSet::EMPTY)
    }

    /// A lookup of the head only. It starts with the drives `first`, and requests a co-staged copy
    /// from `copies_from`.
    pub fn of_head(
        context: ProposalContext,
        key: Key,
        first: DriveSet,
        copies_from: DriveSet,
    ) -> Self {
        assert!(copies_from.is_subset(first), "a copy is asked of a drive that is asked");
        Self::new(context, key, Some(first), copies_from)
    }

    /// Adds shard requests to a head-only lookup. At least one drive must stay unasked, as a
    /// fallback for late replies.
    #[must_use]
    pub fn with_shards(self, shards: ShardRequests) -> Self {
        assert!(self.first.is_some_and(|first| first | shards.from != self.all()));
        Self { shards: Some(shards), ..self }
    }

    fn new(
        context: ProposalContext,
        key: Key,
        first: Option<DriveSet>,
        copies_from: DriveSet,
    ) -> Self {
        let reading = QuorumRead::new(context.quorums, context.voting);
        let none = DriveSet::EMPTY;
        let (asked, failed, behind) = (none, none, none);
        let (shards, deciding) = (None, None);
        Self { context, key, copies_from, shards, first, asked, reading, failed, behind, deciding }
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    pub fn shard_requests(&self) -> Option<ShardRequests> {
        self.shards
    }

    /// The drives' replies.
    pub fn reading(&self) -> &QuorumRead {
        &self.reading
    }

    /// The drives that failed or returned an unusable digest.
    pub fn failed(&self) -> DriveSet {
        self.failed
    }

    /// The drives whose digests were unusable only because their map is older.
    pub fn behind(&self) -> DriveSet {
        self.behind
    }

    /// The drives that were asked and gave no digest.
    fn silent(&self) -> DriveSet {
        self.asked - self.reading.answered()
    }

    /// Whether fewer drives replied than the caller needs, even if they determine the head.
    pub fn has_too_few_replies(&self) -> bool {
        self.first.is_none() && !self.can_write()
    }

    /// The certificate of the last slot that this lookup decided.
    pub fn certificate(&self) -> Option<Certificate> {
        self.deciding.as_ref()?.certificate()
    }

    /// See [`Proposal::abandonment`].
    pub fn abandonment(&self) -> Option<Vec<(DriveIndex, Request)>> {
        self.deciding.as_ref()?.abandonment()
    }

    fn all(&self) -> DriveSet {
        DriveSet::all(self.context.quorums.drives)
    }

    fn ask(&mut self, drives: DriveSet) -> Vec<(DriveIndex, Request)> {
        self.asked |= drives;
        let digest = |drive| {
            let payload = self.copies_from.contains(drive);
            (drive, Request::Digest { key: self.key.clone(), payload })
        };
        drives.iter().map(digest).collect()
    }

    fn ask_first(&mut self, first: DriveSet) -> Vec<(DriveIndex, Request)> {
        let Some(ShardRequests { from, bytes_max }) = self.shards else { return self.ask(first) };
        self.asked |= from;
        let with_shard = |drive| Request::DigestWithShard {
            key: self.key.clone(),
            payload: self.copies_from.contains(drive),
            shard_bytes_max: bytes_max,
            if_cached: !first.contains(drive),
        };
        let mut requests: Vec<_> = from.iter().map(|drive| (drive, with_shard(drive))).collect();
        requests.extend(self.ask(first - from));
        requests
    }

    fn ask_others(&mut self) -> Step {
        let requests = self.ask(self.all() - self.asked);
        match self.reading.verdict() {
            Verdict::NeedMore => Step::SendMore(requests),
            Verdict::Head(_) | Verdict::Undecided { .. } => Step::SendOptional(requests),
        }
    }

    fn judge(&mut self, last: bool) -> Step {
        let only_head = self.first.is_some();
        if !only_head && !last {
            // A caller that is about to write needs a write quorum, so a drive that is slow under
            // general load must not be taken for offline. The replies are evaluated once that
            // quorum has answered.
            let enough = self.reading.short_by() == 0 && self.can_write();
            return if enough { Step::Linger } else { Step::Wait };
        }
        let awaits_copy = |head: &Option<Head>| {
            !self.copies_from.is_subset(self.reading.answered() | self.failed)
                && head.iter().flat_map(|(_, record)| record.payloads()).any(|it| it.is_co_staged())
        };
        match self.reading.verdict() {
            Verdict::NeedMore if last => {
                Step::Done(Err(ProposalError::Short(self.reading.short_by())))
            }
            Verdict::NeedMore if self.asked == self.all() => Step::Wait,
            Verdict::NeedMore if self.silent().is_empty() => self.ask_others(),
            Verdict::Head(head) if last || (only_head && !awaits_copy(&head)) => self.found(head),
            Verdict::Undecided { slot, base } if last => {
                let certificate = base.as_ref().map(|(slot, record)| Certificate {
                    slot: *slot,
                    operation: record.operation(),
                });
                let (context, key) = (self.context.clone(), self.key.clone());
                let mut proposal = Proposal::new(context, key, slot, certificate, None, false);
                let step = proposal.start();
                self.deciding = Some(proposal);
                self.on_proposal_step(step)
            }
            Verdict::Undecided { .. } if self.asked != self.all() => self.ask_others(),
            Verdict::NeedMore | Verdict::Head(_) | Verdict::Undecided { .. } => Step::Linger,
        }
    }

    fn can_write(&self) -> bool {
        self.reading.answered().len() >= self.context.quorums.accept
    }

    /// Continues from the proposal's step.
    fn on_proposal_step(&mut self, step: exchange::Step<Result<(), ProposalError>>) -> Step {
        step.or_else(|outcome| {
            let deciding = self.deciding.as_ref().expect("its step");
            match outcome {
                Ok(()) => {
                    let (slot, record) = (deciding.slot(), deciding.record());
                    self.reading.know(slot, record.clone());
                    self.judge(true)
                }
                Err(ProposalError::Passed(slot, record)) => {
                    self.reading.know(slot, record);
                    self.judge(true)
                }
                Err(ProposalError::Nothing) => {
                    self.reading.rule_out(deciding.slot());
                    self.judge(true)
                }
                Err(ended) => Step::Done(Err(ended)),
            }
        })
    }

    fn found(&self, head: Option<Head>) -> Step {
        let (generation, answered) = (self.reading.generation(), self.reading.answered());
        Step::Done(Ok(FoundHead { head, generation, answered }))
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::request::Digest;
    use basalt_engine::units::{Epoch, Incarnation, Keyspace, SetIndex};

    use super::*;
    use crate::quorum::Quorums;

    const EPOCH: Epoch = Epoch(1);

    fn context() -> ProposalContext {
        let quorums = Quorums::of(4);
        ProposalContext {
            set: SetIndex(0),
            quorums,
            nodes: crate::redundancy::FailureDomains::one_node(4),
            parity: 2,
            voting: DriveSet::all(4),
            epoch: EPOCH,
            generation: 1,
            proposer: 1,
        }
    }

    fn drives<const N: usize>(positions: [u8; N]) -> DriveSet {
        positions.into_iter().map(DriveIndex).collect()
    }

    fn key() -> Key {
        Key::new(Keyspace::Objects, Incarnation(1), b"key")
    }

    /// The lookup's next step after this drive returns an empty digest.
    fn after_digest(lookup: &mut Lookup, drive: u8) -> Step {
        let digest = Digest { epoch: EPOCH, ..Digest::default() };
        lookup.on_reply(DriveIndex(drive), Reply::Digest(digest))
    }

    fn asked(step: &Step) -> DriveSet {
        let (Step::Send(requests)
        | Step::SendSome(requests)
        | Step::SendMore(requests)
        | Step::SendOptional(requests)) = step
        else {
            panic!("nothing is sent: {step:?}")
        };
        requests.iter().map(|(drive, _)| *drive).collect()
    }

    #[test]
    fn a_writer_waits_for_as_many_drives_as_a_write_needs() {
        let mut lookup = Lookup::of_all(context(), key());
        assert_eq!(asked(&lookup.start()), DriveSet::all(4));
        assert!(matches!(after_digest(&mut lookup, 0), Step::Wait));
        assert!(matches!(after_digest(&mut lookup, 1), Step::Wait));
        assert!(matches!(after_digest(&mut lookup, 2), Step::Linger));
        assert!(matches!(after_digest(&mut lookup, 3), Step::Done(Ok(_))));
    }

    #[test]
    fn a_read_completes_with_the_drives_that_it_asked_first() {
        let mut lookup = Lookup::of_head(context(), key(), drives([1, 2]), drives([1]));
        let step = lookup.start();
        assert!(matches!(step, Step::SendSome(_)) && asked(&step) == drives([1, 2]));
        assert!(matches!(after_digest(&mut lookup, 2), Step::Linger));
        assert!(matches!(after_digest(&mut lookup, 1), Step::Done(Ok(_))));
    }

    fn with_shards() -> Lookup {
        let shards = ShardRequests { from: drives([0, 1, 2]), bytes_max: 9000 };
        Lookup::of_head(context(), key(), drives([0, 1]), drives([0])).with_shards(shards)
    }

    #[test]
    fn a_lookup_with_shards_ends_with_any_read_quorum() {
        let mut lookup = with_shards();
        let Step::SendSome(requests) = lookup.start() else { panic!("all drives are asked") };
        let flags = requests.iter().map(|(drive, request)| match request {
            Request::DigestWithShard { payload, if_cached, .. } => (drive.0, *payload, *if_cached),
            other => panic!("{other:?}"),
        });
        assert_eq!(Vec::from_iter(flags), [(0, true, false), (1, false, false), (2, false, true)]);
        assert!(matches!(after_digest(&mut lookup, 2), Step::Linger));
        assert!(matches!(after_digest(&mut lookup, 1), Step::Done(Ok(_))));
    }

    #[test]
    fn a_drive_without_the_key_in_its_cache_is_asked_again_only_with_the_others() {
        let mut lookup = with_shards();
        lookup.start();
        assert!(matches!(lookup.on_reply(DriveIndex(2), Reply::NotCached), Step::Linger));
        assert_eq!(lookup.failed(), DriveSet::EMPTY);
        assert_eq!(asked(&lookup.on_deadline()), drives([2, 3]));

        let mut lookup = with_shards();
        lookup.start();
        assert_eq!(asked(&lookup.on_deadline()), drives([3]));
        let step = lookup.on_reply(DriveIndex(2), Reply::NotCached);
        let Step::SendMore(again) = step else { panic!("{step:?}") };
        assert!(matches!(again[..], [(DriveIndex(2), Request::Digest { .. })]));
    }

    #[test]
    fn a_drive_with_an_older_map_does_not_count_and_gets_the_new_map() {
        let mut lookup = Lookup::of_all(context(), key());
        lookup.start();
        let old = Digest { epoch: Epoch(0), ..Digest::default() };
        lookup.on_reply(DriveIndex(3), Reply::Digest(old));
        after_digest(&mut lookup, 0);
        assert!(matches!(lookup.on_deadline(), Step::Done(Err(ProposalError::Short(1)))));
        assert_eq!((lookup.behind(), lookup.failed()), (drives([3]), drives([3])));
    }

    #[test]
    fn a_reader_asks_the_others_when_one_fails_or_is_late() {
        let mut lookup = Lookup::of_head(context(), key(), drives([0, 1]), DriveSet::EMPTY);
        lookup.start();
        let failed = Reply::Failed(basalt_engine::Error::Unavailable { reason: "test" });
        let step = lookup.on_reply(DriveIndex(0), failed);
        assert!(matches!(step, Step::SendMore(_)) && asked(&step) == drives([2, 3]));
        assert!(matches!(after_digest(&mut lookup, 3), Step::Wait));
        assert!(matches!(after_digest(&mut lookup, 1), Step::Done(Ok(_))));
        assert_eq!(lookup.silent(), drives([0, 2]));

        let mut lookup = Lookup::of_head(context(), key(), drives([0, 1]), DriveSet::EMPTY);
        lookup.start();
        let step = lookup.on_deadline();
        assert!(matches!(step, Step::SendMore(_)) && asked(&step) == drives([2, 3]));
        assert!(matches!(lookup.on_deadline(), Step::Done(Err(ProposalError::Short(2)))));
    }
}
