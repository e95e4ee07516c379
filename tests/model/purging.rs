//! One key over many generations, by random walks: writers, deleters, readers and teachers, and a
//! continuous purge. A purge takes four maps and a dozen slots, which is too deep for exhaustive
//! exploration.
//!
//! The walks use the production acceptors and state machines, and the rules of
//! `basalt_engine::generation`. This module has a short model of how the store and the purge use
//! them. Messages are lost or delayed by many generations, and drives lose certificates. A map's
//! epoch is its generation.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::acceptor::KeyState;
use basalt_engine::generation::{self, has_expired, is_bridge, is_turning, steady, turned};
use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{Certificate, Digest, Reply, Request, SetMap};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::sim::{SimRuntime, Simulation};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Ballot, DriveIndex, Epoch, OperationId, SetIndex, Slot};
use basalt_net::effect::Effect;
use basalt_net::exchange::{Exchange, Step};
use basalt_net::lookup::{FoundHead, Lookup};
use basalt_net::mailbox::Replies;
use basalt_net::possible_accepts::{CountedMachine, PossibleAccepts};
use basalt_net::proposer::{Proposal, ProposalContext, ProposalError, Value};
use basalt_net::quorum::Quorums;
use basalt_net::reader::Head;
use basalt_net::redundancy::FailureDomains;
use basalt_net::update::{Outcome, RereadOutcome, Update, WriteIntent};
use futures_util::future::{join_all, select};

use super::rules::{WriteCondition, always, bare, if_absent, if_live, key, operation};

const CLIENTS: u8 = 4;
const OPERATIONS: u8 = 24;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mistake {
    PurgeWithoutGeneration,
    PurgeAfterOneTurn,
    OneDriveNotAsked,
    CertificateNotDurable,
    NoBridges,
    OpenSlotsLeftInATurn,
    WriteAfterOldRead,
    TeachingAfterOldRead,
    AcceptsNotCounted,
}

impl Mistake {
    pub(crate) const ALL: [Self; 9] = [
        Self::PurgeWithoutGeneration,
        Self::PurgeAfterOneTurn,
        Self::OneDriveNotAsked,
        Self::CertificateNotDurable,
        Self::NoBridges,
        Self::OpenSlotsLeftInATurn,
        Self::WriteAfterOldRead,
        Self::TeachingAfterOldRead,
        Self::AcceptsNotCounted,
    ];
}

#[derive(Clone, Default)]
struct Drive {
    state: KeyState,
    /// The state after a restart.
    durable: KeyState,
    generation: u32,
}

struct World {
    runtime: SimRuntime,
    mistake: Option<Mistake>,
    quorums: Quorums,
    lost_ppm: u32,
    drives: RefCell<Vec<Drive>>,
    /// The generation of the newest decided map.
    generation: Cell<u32>,
    votes: RefCell<BTreeMap<(Slot, Ballot, OperationId), DriveSet>>,
    /// The decided records in order, without bridges. The first entry is the absent key.
    log: RefCell<Vec<Option<Head>>>,
    /// The records of the writes that were reported as not done.
    failed: RefCell<Vec<Record>>,
    purges: Cell<u64>,
    violation: RefCell<Option<String>>,
}

/// Returns how often a drive purged the key, or the violation.
pub(crate) fn walk(seed: u64, mistake: Option<Mistake>) -> Result<u64, String> {
    let simulation = Simulation::new(seed);
    let (runtime, drives) = (simulation.group(), 2 + seed as usize % 4);
    let world = Rc::new(World {
        runtime: runtime.clone(),
        mistake,
        quorums: Quorums::of(drives),
        lost_ppm: [0, 50_000, 200_000][seed as usize % 3],
        drives: RefCell::new(vec![Drive { generation: 1, ..Drive::default() }; drives]),
        generation: Cell::new(1),
        votes: RefCell::default(),
        log: RefCell::new(vec![None]),
        failed: RefCell::default(),
        purges: Cell::new(0),
        violation: RefCell::default(),
    });
    simulation.block_on(&runtime, async move {
        let clients = join_all((0..CLIENTS).map(|client| world.client(client)));
        select(clients, Box::pin(world.purge())).await;
        world.violation.take().map_or(Ok(world.purges.get()), Err)
    })
}

/// The kind of record that `operation` writes, and its condition.
fn plan(operation: u8) -> (Kind, WriteCondition) {
    match operation % 6 {
        0 => (Kind::Data, always),
        3 => (Kind::Data, if_absent),
        _ => (Kind::Tombstone, if_live),
    }
}

fn live(head: Option<&Head>) -> Option<&Head> {
    head.filter(|(_, record)| record.kind().is_live())
}

fn certificate((slot, record): &Head) -> Certificate {
    Certificate { slot: *slot, operation: record.operation() }
}

impl World {
    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn demand(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.violation.borrow_mut().get_or_insert_with(what);
        }
    }

    /// A short delay or, with a chance of `long_ppm` in a million, one of up to several
    /// generations.
    fn delay(&self, long_ppm: u32) -> Duration {
        let most = if self.runtime.chance(long_ppm) { 300 } else { 2 };
        self.runtime.delay(Duration::ZERO..Duration::from_millis(most))
    }

    /// A generation as clients see it.
    fn shown(&self, generation: u32) -> u32 {
        if self.makes(Mistake::NoBridges) { turned(generation) } else { generation }
    }

    fn ground(&self) -> ProposalContext {
        let generation = self.generation.get();
        ProposalContext {
            set: SetIndex(0),
            quorums: self.quorums,
            nodes: FailureDomains::one_node(self.quorums.drives),
            parity: 0,
            voting: DriveSet::all(self.quorums.drives),
            epoch: Epoch(generation.into()),
            generation: self.shown(generation),
            proposer: self.runtime.random_u64(),
        }
    }

    fn answer(&self, at: DriveIndex, request: Request) -> Reply {
        let drive = &mut self.drives.borrow_mut()[usize::from(at.0)];
        if self.runtime.chance(20_000) {
            drive.state = drive.durable.clone();
        }
        if self.runtime.chance(500_000) {
            drive.generation = self.generation.get();
        }
        let map = SetMap {
            epoch: Epoch(drive.generation.into()),
            generation: drive.generation,
            drives: Vec::new(),
        };
        let (before, state) = (drive.state.clone(), &mut drive.state);
        let fence = |epoch| map.refuse(epoch).map_or(Ok(()), Err);
        let accepted = Reply::Accepted { has_shards: true };
        let done = match request {
            Request::Digest { .. } => Ok(Reply::Digest(Digest {
                epoch: map.epoch,
                ..state.digest(self.shown(map.generation), |_| true)
            })),
            Request::Certify { certificate, settled, .. } => {
                state.certify(certificate, settled);
                return Reply::Done;
            }
            Request::Prepare { epoch, slot, ballot, base, .. } => fence(epoch)
                .and_then(|()| state.prepare(slot, ballot, base))
                .map(|accepted| Reply::Promised { accepted, copy: None }),
            Request::Accept { epoch, slot, ballot, base, record, .. } => {
                fence(epoch).and_then(|()| state.accept(slot, ballot, base, &record)).map(|()| {
                    self.vote(at, slot, ballot, record);
                    accepted
                })
            }
            Request::Learn { epoch, slot, record, .. } => {
                fence(epoch).and_then(|()| state.learn(slot, &record)).map(|_| accepted)
            }
            Request::Abandon { epoch, slot, ballot, .. } => fence(epoch).map(|()| {
                state.abandon(slot, ballot);
                Reply::Done
            }),
            Request::Purge { epoch, keys } => fence(epoch).map(|()| {
                if state.may_be_purged(keys[0].1) {
                    *state = KeyState::default();
                    self.purges.set(self.purges.get() + 1);
                }
                Reply::Done
            }),
            other => unreachable!("the model does not ask {other:?}"),
        };
        if drive.state != before {
            drive.durable = drive.state.clone();
        }
        done.unwrap_or_else(|refusal| Reply::Refused { refusal, digest: Box::default() })
    }

    /// Counts an acceptance, and checks any decision that it causes.
    fn vote(&self, drive: DriveIndex, slot: Slot, ballot: Ballot, record: Record) {
        let (mut votes, mut log) = (self.votes.borrow_mut(), self.log.borrow_mut());
        let votes = votes.entry((slot, ballot, record.operation())).or_default();
        votes.insert(drive);
        let needed = if ballot.is_fast() { self.quorums.fast } else { self.quorums.accept };
        if votes.len() < needed || is_bridge(&record) || log.contains(&Some((slot, record.clone())))
        {
            return;
        }
        let last = log.last().and_then(Option::as_ref);
        self.demand(last.is_none_or(|(last, _)| *last < slot), || {
            format!("I1: {slot:?} is decided after {last:?}")
        });
        self.demand(log.iter().flatten().all(|(_, other)| *other != record), || {
            format!("I2: {record:?} is decided again")
        });
        self.demand(plan(operation(&record)).1(last) == WriteIntent::Write, || {
            format!("I6: {slot:?} follows {last:?} against its condition")
        });
        self.demand(!self.failed.borrow().contains(&record), || {
            format!("I21: {record:?} is decided after it has failed")
        });
        log.push(Some((slot, record)));
    }

    fn send(self: &Rc<Self>, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let (answers, replies) = Replies::expect(requests.len());
        for (drive, request) in requests {
            // The sender does not wait for a lost request, but half of them still arrive.
            let (world, is_lost) = (self.clone(), self.runtime.chance(self.lost_ppm));
            let answers = (!is_lost).then(|| answers.clone());
            if is_lost && self.runtime.chance(500_000) {
                continue;
            }
            self.runtime.spawn(async move {
                world.runtime.sleep(world.delay(if is_lost { 500_000 } else { 2_000 })).await;
                let reply = world.answer(drive, request);
                if let Some(answers) = answers {
                    answers.send(drive, reply);
                }
            });
        }
        replies
    }

    fn send_all(self: &Rc<Self>, request: &Request) -> Replies {
        self.send(
            DriveSet::all(self.quorums.drives)
                .iter()
                .map(|drive| (drive, request.clone()))
                .collect(),
        )
    }

    fn certify(self: &Rc<Self>, certificate: Certificate, settled: bool) {
        self.send_all(&Request::Certify { key: key(), certificate, settled, listed: Vec::new() });
    }

    async fn run<E: Exchange>(self: &Rc<Self>, machine: &mut E) -> E::Outcome {
        let (mut step, mut replies) = (machine.start(), Replies::none());
        loop {
            match step {
                Step::Done(outcome) => return outcome,
                Step::Send(requests) | Step::SendSome(requests) => replies = self.send(requests),
                Step::SendMore(requests) | Step::SendOptional(requests) => {
                    replies = replies.and(self.send(requests));
                }
                Step::Pause => {
                    self.runtime.sleep(self.delay(50_000)).await;
                    step = machine.retry();
                    continue;
                }
                Step::CheckPayload(_) => unreachable!("there is none"),
                Step::Wait | Step::WaitUnlessHung(_) | Step::Linger => {}
            }
            step = match replies.next().await {
                Some((drive, reply)) => machine.on_reply(drive, reply),
                None => machine.on_deadline(),
            };
        }
    }

    /// Reads the key, and checks the result.
    async fn look(self: &Rc<Self>) -> Option<FoundHead> {
        let floor = self.log.borrow().len() - 1;
        let mut lookup = Lookup::of_all(self.ground(), key());
        let found = self.run(&mut lookup).await.ok()?;
        self.send(lookup.abandonment().unwrap_or_default());
        let since = &self.log.borrow()[floor..];
        let was_so = since.iter().any(|head| live(head.as_ref()) == live(found.head.as_ref()));
        self.demand(was_so, || format!("I12: {:?} is read after {:?}", found.head, since[0]));
        Some(found)
    }

    async fn client(self: &Rc<Self>, client: u8) {
        for operation in client * OPERATIONS..(client + 1) * OPERATIONS {
            self.runtime.sleep(self.delay(200_000)).await;
            let Some(found) = self.look().await else { continue };
            self.runtime.sleep(self.delay(100_000)).await;
            match self.runtime.chance(300_000) {
                true => self.teach(found).await,
                false => self.write(operation, found).await,
            }
        }
    }

    async fn write(self: &Rc<Self>, operation: u8, mut found: FoundHead) {
        let ((kind, judge), ground) = (plan(operation), self.ground());
        if self.makes(Mistake::WriteAfterOldRead) {
            found.generation = ground.generation;
        }
        let record = bare(operation, kind);
        let mut accepts = PossibleAccepts::new(record.operation(), ground.epoch, ground.generation);
        let mut update =
            Update::new(ground, key(), Value { record: record.clone(), copy: None }, &found, judge);
        loop {
            let outcome = self.run(&mut CountedMachine(&mut update, &mut accepts)).await;
            match outcome {
                Outcome::Written(slot) => {
                    let head = (slot, record);
                    self.certify(certificate(&head), update.everywhere());
                    return self.demand(self.log.borrow().contains(&Some(head)), || {
                        format!("I5: {slot:?} is not decided")
                    });
                }
                Outcome::Ended(_) if update.may_be_accepted() && self.runtime.chance(700_000) => {
                    self.runtime.sleep(self.delay(300_000)).await;
                    if update.has_expired(&self.ground()) {
                        let Some(found) = self.look().await else { return };
                        let ProposalContext { epoch, generation, .. } = self.ground();
                        let map = SetMap { epoch, generation, drives: Vec::new() };
                        let may_be_chosen = accepts.may_be_chosen(self.quorums, &map)
                            && !self.makes(Mistake::AcceptsNotCounted);
                        match update.reread(&found, may_be_chosen) {
                            RereadOutcome::GoesOn => {}
                            reread => return self.report(record, Effect::of_reread(reread)),
                        }
                    }
                    update.resume(self.ground());
                }
                _ => return self.report(record, Effect::of_update(&update, &outcome)),
            }
        }
    }

    fn report(&self, record: Record, effect: Effect) {
        if effect == Effect::NotDone {
            let is_decided = self.log.borrow().iter().flatten().any(|(_, it)| *it == record);
            self.demand(!is_decided, || format!("I21: {record:?} fails after it was decided"));
            self.failed.borrow_mut().push(record);
        }
    }

    /// Settles the head that was found.
    async fn teach(self: &Rc<Self>, found: FoundHead) {
        let (Some(head), ground) = (found.head, self.ground()) else { return };
        if has_expired(found.generation, ground.generation)
            && !self.makes(Mistake::TeachingAfterOldRead)
        {
            return;
        }
        let (slot, record) = head.clone();
        let mut replies = self.send_all(&Request::Learn {
            epoch: ground.epoch,
            key: key(),
            slot,
            record,
            copy: None,
        });
        let mut learned = 0;
        while let Some((_, Reply::Accepted { .. })) = replies.next().await {
            learned += 1;
        }
        self.certify(certificate(&head), learned == self.quorums.drives);
    }

    /// Installs the current map on each drive in turn, and collects the results of `tell`.
    async fn each<T>(&self, tell: impl Fn(&mut Drive) -> T) -> Vec<T> {
        let mut replies = Vec::new();
        for at in 0..self.quorums.drives {
            self.runtime.sleep(self.delay(2_000)).await;
            let drive = &mut self.drives.borrow_mut()[at];
            drive.generation = self.generation.get();
            replies.push(tell(drive));
        }
        replies
    }

    /// The newest slot, and whether it is decided, if the key is purgeable or absent on every
    /// drive.
    async fn spent(&self) -> Option<(Slot, bool)> {
        let tell = |drive: &mut Drive| {
            if !self.makes(Mistake::CertificateNotDurable) {
                drive.durable = drive.state.clone();
            }
            let newest = drive.state.listed().last().map(|(slot, certified, _)| (slot, certified));
            (drive.state.is_empty() || drive.state.is_purgeable()).then_some(newest)
        };
        let replies =
            self.each(tell).await.into_iter().skip(self.makes(Mistake::OneDriveNotAsked).into());
        replies.collect::<Option<Vec<_>>>()?.into_iter().max()?
    }

    async fn purge(self: &Rc<Self>) {
        let mut noted = Vec::new();
        loop {
            let now = self.generation.get();
            if let Some(spent) = self.spent().await {
                noted.push((spent, now));
                let early = match self.mistake {
                    Some(Mistake::PurgeWithoutGeneration) => 4,
                    Some(Mistake::PurgeAfterOneTurn) => 2,
                    _ => 0,
                };
                if noted
                    .iter()
                    .any(|(then, seen)| *then == spent && has_expired(*seen, now + early))
                {
                    self.send_all(&Request::Purge {
                        epoch: Epoch(now.into()),
                        keys: vec![(key(), spent.0)],
                    });
                }
            }
            self.runtime.sleep(10 * self.delay(0)).await;
            self.generation.set(now + 1);
            self.each(|_| ()).await;
            let is_open = |drive: &mut Drive| {
                !drive.state.is_settled()
                    && drive.state.listed().last().is_some_and(|(slot, certified, _)| {
                        !certified && slot.generation == steady(now)
                    })
            };
            if self.each(is_open).await.contains(&true)
                && !self.makes(Mistake::OpenSlotsLeftInATurn)
            {
                while !self.bridge().await {}
            }
            self.generation.set(now + 2);
        }
    }

    /// Proposes a bridge. Returns whether no slot needs one any more.
    async fn bridge(self: &Rc<Self>) -> bool {
        assert!(is_turning(self.generation.get()));
        let Some(FoundHead { head, .. }) = self.look().await else { return false };
        let next = generation::next(&key(), head.as_ref(), self.generation.get());
        let own = Value {
            record: generation::bridge(OperationId(self.runtime.random_u128()), next.slot, None),
            copy: None,
        };
        let mut proposal = Proposal::new(
            self.ground(),
            key(),
            next.slot,
            head.as_ref().map(certificate),
            Some(own),
            false,
        );
        !next.needs_bridge
            || matches!(self.run(&mut proposal).await, Ok(()) | Err(ProposalError::Passed(..)))
    }
}
