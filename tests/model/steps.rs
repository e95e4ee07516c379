//! The reduced state transitions. In each step, one client receives the replies of some drives in
//! some order, may time out on the others, and then either sends messages or finishes.
//!
//! These steps cover all relevant runs, for the following reasons:
//! - Receiving a reply has no effect outside the client, so it can be deferred until just before
//!   the client acts. Replies are therefore received in one batch, in every order.
//! - Handling a request changes one drive, and is unobservable until a client acts on a reply from
//!   that drive. It can be deferred until then, together with the drive's earlier requests
//!   (`delivery`). A request that no client acts on is never handled, so message loss and proposer
//!   crashes need no steps of their own.
//! - The model itself observes acceptances without replies, because a value is decided whether or
//!   not a client learns of it. [`Steps::decide_silently`] generates and checks these decisions.
//!   They are kept only while a read may still begin, which must then find the value. For all other
//!   clients the acceptances can be handled later.
//! - Backoff before the next ballot needs no step: its requests can stay in flight equally long.
//! - To other clients, a client that finishes without sending looks like one that crashed earlier:
//!   its requests stay in flight and their replies are dropped. Its result is checked. For the
//!   remaining clients, the next state is equivalent to one already explored.
//! - A read's start is observable only through its first reply. A read must find every value
//!   decided before it began, so the latest start is the strictest. Every read therefore begins
//!   with the run, and its floor is the value decided when the first drive replied.
//! - A reader queries R drives first, and the others if those are late, which can always happen.
//!   The model therefore queries all drives at once, and uses whichever R replies come first.
//! - A writer sends its certificates at once. They can be lost, or arrive as late as certificates
//!   sent after waiting for more replies.
//!
//! `single_events` has the steps without these reductions, and a test compares the observable
//! results of both. The two writers are symmetric, so one order of their ballots covers both.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_engine::request::Request;
use basalt_engine::subset::{DriveSet, Member as _};
use basalt_engine::units::DriveIndex;

use super::client::{Client, Input, Stage};
use super::delivery::Event;
use super::drive::{Acceptance, Fault};
use super::interner::{Interner, Move, Number, What};
use super::message::{Seen, hash_of};
use super::rules::{DRIVES_MAX, Plan};
use super::trace::{Did, Trace};
use super::world::{Decided, Sent, World};

/// The externally visible results of runs.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Observations {
    /// The outcomes of each client.
    pub(crate) came: BTreeSet<(usize, String)>,
    pub(crate) decided: BTreeSet<Decided>,
}

pub(crate) struct Steps<'a> {
    pub(crate) interner: &'a Interner<'a>,
    /// New states, in the order in which they were found.
    pub(crate) follow: Vec<(Trace, World)>,
    /// All states that were ever found.
    seen: Seen,
    pub(crate) transitions: usize,
    pub(crate) tracing: bool,
    /// Disables the reductions: clients start, finish and send certificates in separate steps, and
    /// drives are not interchangeable.
    pub(crate) plain: bool,
    /// Every state counts as new.
    pub(crate) forgetful: bool,
    pub(crate) observed: Option<Observations>,
}

/// The state of the search over the orders in which a client receives replies.
struct Taking {
    at: usize,
    /// Drives with the same signature are interchangeable until the first reply is received.
    signatures: [u64; DRIVES_MAX],
    seen: Seen,
}

/// One point in that search.
#[derive(Clone, Copy)]
struct Taken {
    world: World,
    client: Number,
    /// The drives whose replies were received.
    heard: DriveSet,
}

impl Taking {
    /// A hash that is equal for equivalent points. For each drive it covers the earlier state, the
    /// events handled since, and what the client knows of it.
    fn canonical(&self, interner: &Interner<'_>, taken: &Taken) -> u64 {
        let Taken { world, client, heard } = taken;
        let mut drives = [0; DRIVES_MAX];
        let (parts, common) = interner.with_kept(*client, |kept| (kept.parts, kept.common));
        for drive in world.drives() {
            let handled =
                heard.contains(DriveIndex::at(drive)).then(|| world.signature(interner, drive));
            drives[drive] = hash_of((self.signatures[drive], handled, parts[drive]));
        }
        drives.sort_unstable();
        hash_of((common, drives, world.restarts, world.damages))
    }
}

impl<'a> Steps<'a> {
    pub(crate) fn new(interner: &'a Interner<'a>) -> Self {
        Self {
            interner,
            follow: Vec::new(),
            seen: Seen::default(),
            transitions: 0,
            tracing: false,
            plain: false,
            forgetful: false,
            observed: None,
        }
    }

    /// The new states that follow `world` in one step.
    pub(crate) fn after(&mut self, world: &World) -> Vec<(Trace, World)> {
        let world = World { posted: false, ..*world };
        let signatures = world.signatures(self.interner);
        for at in world.clients() {
            let client = world.clients[at];
            let kept = self.interner.kept(client);
            let trace = Trace::of(self.tracing, Some(at));
            match kept.client.stage {
                Stage::Waiting => self.begin(&world, at, &signatures),
                Stage::Ended => {}
                _ => {
                    let mut taking = Taking { at, signatures, seen: Seen::default() };
                    let taken = Taken { world, client, heard: DriveSet::EMPTY };
                    self.take_answers(&mut taking, taken, &trace);
                }
            }
        }
        self.decide_silently(&world, &signatures);
        std::mem::take(&mut self.follow)
    }

    /// The states after starting every client that needs no separate step to start.
    pub(crate) fn begin_all(&mut self, world: World) -> Vec<(Trace, World)> {
        let mut worlds = vec![world];
        for (at, plan) in self.interner.rules.clients.iter().enumerate() {
            let waits = match plan {
                Plan::Write { .. } => false,
                Plan::Read => self.plain,
                Plan::Replace => true,
            };
            if !waits {
                for world in std::mem::take(&mut worlds) {
                    self.begin_plan(world, at, Trace::of(self.tracing, Some(at)));
                    worlds.extend(self.follow.drain(..).map(|(_, world)| world));
                }
                self.seen.clear();
            }
        }
        self.seen.extend(worlds.iter().map(|world| world.canonical(self.interner)));
        worlds.into_iter().map(|world| (Trace::of(self.tracing, None), world)).collect()
    }

    fn begin(&mut self, world: &World, at: usize, signatures: &[u64]) {
        let trace = Trace::of(self.tracing, Some(at));
        if !matches!(self.interner.rules.clients[at], Plan::Replace) {
            return self.begin_plan(*world, at, trace);
        }
        for drive in world.drives() {
            if signatures[..drive].contains(&signatures[drive]) {
                continue;
            }
            for outcome in world.outcomes(self.interner, drive, Event::Fault(Fault::Wipe)).iter() {
                let (mut world, mut trace) = (*world, trace.clone());
                world.take(self.interner, drive, outcome);
                trace.at(drive, &outcome.first, None);
                world.lost = Some(DriveIndex(drive as u8));
                world.newest_map = super::drive::JOINED;
                world.note_decisions(self.interner);
                self.begin_plan(world, at, trace);
            }
        }
    }

    fn take_answers(&mut self, taking: &mut Taking, taken: Taken, trace: &Trace) {
        let Taken { world, client, heard } = taken;
        let kept = self.interner.kept(client);
        if self.plain || !matches!(kept.client.stage, Stage::Spreading(_)) {
            let mut world = world;
            let went = self.interner.tell(client, Input::Deadline);
            world.note_decisions(self.interner);
            self.act(world, taking.at, went, trace.clone().with_deadline());
        }
        for drive in world.drives() {
            let open = |other: usize| !heard.contains(DriveIndex::at(other));
            let alike = |other: usize| taking.signatures[other] == taking.signatures[drive];
            if !open(drive) || (0..drive).any(|other| open(other) && alike(other)) {
                continue;
            }
            match world.drives[drive].sent[taking.at] {
                Sent::Nothing => {}
                Sent::Answered(answer) => {
                    let mut trace = trace.clone();
                    trace.at(drive, &Rc::default(), Some(self.interner.answered(answer)));
                    self.hear(taking, taken, &trace, drive, answer);
                }
                Sent::Asked(request) => {
                    let own = Event::Asked { client: taking.at as u8, request };
                    for outcome in world.outcomes(self.interner, drive, own).iter() {
                        let mut taken = taken;
                        taken.world.take(self.interner, drive, outcome);
                        let answer = outcome.own.expect("a request is answered");
                        let decided = taken.world.decided.last().map(|(slot, _)| slot);
                        taken.client = self.interner.since(taken.client, decided);
                        let mut trace = trace.clone();
                        trace.at(drive, &outcome.first, Some(self.interner.answered(answer)));
                        self.hear(taking, taken, &trace, drive, answer);
                    }
                }
            }
        }
    }

    fn hear(
        &mut self,
        taking: &mut Taking,
        mut taken: Taken,
        trace: &Trace,
        drive: usize,
        answer: Number,
    ) {
        taken.heard.insert(DriveIndex::at(drive));
        taken.world.drives[drive].sent[taking.at] = Sent::Nothing;
        let went = self.interner.hear(taken.client, drive, answer);
        if !matches!(*self.interner.what(went), What::Rest) {
            taken.world.note_decisions(self.interner);
            return self.act(taken.world, taking.at, went, trace.clone());
        }
        taken.client = went.client;
        if taking.seen.insert(taking.canonical(self.interner, &taken)) {
            self.take_answers(taking, taken, trace);
        }
    }

    /// Carries out the action that a client's state machine returned.
    pub(crate) fn act(&mut self, mut world: World, at: usize, went: Move, mut trace: Trace) {
        match &*self.interner.what(went) {
            What::Rest => self.emit(world, at, went.client, trace),
            What::SendMore(requests) => {
                self.send(&mut world, at, requests, &mut trace);
                self.emit(world, at, went.client, trace);
            }
            What::Send { requests, is_prepare } => {
                self.stop_listening(&mut world, at);
                if *is_prepare {
                    if world.ballots == self.interner.rules.ballots {
                        trace.did(|| Did::Says("has no ballot left"));
                        return self.end(world, at, went, trace);
                    }
                    world.ballots += 1;
                }
                self.send(&mut world, at, requests, &mut trace);
                self.emit(world, at, went.client, trace);
            }
            What::CheckPayload { operation, data_shards } => {
                let holds = |place: &super::interner::Place| {
                    let drive = &place.drive;
                    drive.named & drive.shards & 1 << operation != 0 && !drive.is_candidate()
                };
                let drives = world.drives[world.drives()].iter();
                let here = drives.filter(|at| self.interner.at(at.place, holds)).count();
                let mistake = self.interner.rules.mistakes.recovery_without_payload;
                if here >= *data_shards || mistake {
                    let went = self.interner.tell(went.client, Input::Payload(true));
                    self.act(world, at, went, trace.clone());
                }
                let went = self.interner.tell(went.client, Input::Payload(false));
                self.act(world, at, went, trace);
            }
            What::Pause => {
                let went = self.interner.tell(went.client, Input::Retry);
                self.act(world, at, went, trace);
            }
            What::Came(came) => {
                if let Some(observed) = &mut self.observed
                    && let Some(summary) = came.summary()
                {
                    observed.came.insert((at, summary));
                }
                self.came(world, at, went, came, trace);
            }
        }
    }

    fn send(&self, world: &mut World, at: usize, requests: &[(usize, Number)], trace: &mut Trace) {
        if let Some((_, first)) = requests.first() {
            let request = self.interner.requested(*first);
            world.judge_request(self.interner, &request);
            trace.did(|| Did::Sends(request));
        }
        for (drive, request) in requests {
            world.drives[*drive].sent[at] = Sent::Asked(*request);
        }
    }

    /// Sends a request to all drives without waiting for replies.
    pub(crate) fn post(&self, world: &mut World, trace: &mut Trace, request: Request) {
        world.judge_request(self.interner, &request);
        let number = self.interner.request(request);
        trace.did(|| Did::Sends(self.interner.requested(number)));
        for drive in world.drives() {
            let before = world.drives[drive].stale;
            self.abandon(world, drive, number);
            world.posted |= world.drives[drive].stale != before;
        }
    }

    /// Marks the request as stale: no client awaits its reply.
    fn abandon(&self, world: &mut World, drive: usize, request: Number) {
        let at = &mut world.drives[drive];
        at.stale = self.interner.abandoned(at.place, at.stale, request);
    }

    pub(crate) fn stop_listening(&self, world: &mut World, client: usize) {
        for drive in world.drives() {
            if let Sent::Asked(request) = std::mem::take(&mut world.drives[drive].sent[client]) {
                self.abandon(world, drive, request);
            }
        }
    }

    pub(crate) fn end(&mut self, world: World, at: usize, went: Move, trace: Trace) {
        let ended = self.interner.begin(went, "end", |client| {
            (Client { stage: Stage::Ended, ..client }, basalt_net::exchange::Step::Wait)
        });
        self.emit(world, at, ended.client, trace);
    }

    pub(crate) fn emit(&mut self, mut world: World, at: usize, client: Number, trace: Trace) {
        world.clients[at] = client;
        let ended =
            self.interner.with_kept(client, |kept| matches!(kept.client.stage, Stage::Ended));
        if ended && !self.plain && !world.posted && world.violation.is_none() {
            return;
        }
        if ended {
            self.stop_listening(&mut world, at);
        }
        self.found(trace, world);
    }

    /// Records a successor state.
    pub(crate) fn found(&mut self, trace: Trace, mut world: World) {
        world.posted = false;
        if !self.plain {
            world.forget_vain_votes(self.interner);
        }
        self.transitions += 1;
        let hash = match self.plain {
            true => world.exact(self.interner),
            false => world.canonical(self.interner),
        };
        if let Some(observed) = &mut self.observed {
            observed.decided.insert(world.decided);
        }
        if self.forgetful || self.seen.insert(hash) || world.violation.is_some() {
            self.follow.push((trace, world));
        }
    }

    /// Generates the decisions that no client learns of, by handling just enough of the accepts in
    /// flight.
    fn decide_silently(&mut self, world: &World, signatures: &[u64]) {
        let mut accepts: Vec<(usize, Event, Acceptance)> = Vec::new();
        for drive in world.drives() {
            let at = &world.drives[drive];
            let asked = world.clients().filter_map(|client| match at.sent[client] {
                Sent::Asked(request) => Some(Event::Asked { client: client as u8, request }),
                _ => None,
            });
            let stale = self.interner.under_way(at.stale);
            let stale = stale.iter().map(|&request| Event::Stale { request });
            accepts.extend(asked.chain(stale).filter_map(|event| {
                Some((drive, event, self.interner.acceptance(event.request()?)?))
            }));
        }
        let mut ballots = Vec::new();
        for (.., ballot) in &accepts {
            if !ballots.contains(ballot) && world.decided.in_slot(ballot.0) != Some(ballot.2) {
                ballots.push(*ballot);
            }
        }
        for ballot in ballots {
            let of = |(drive, event, other): &(usize, Event, Acceptance)| {
                (*other == ballot).then_some((*drive, *event))
            };
            let open: Vec<(usize, Event)> = accepts.iter().filter_map(of).collect();
            let mut silent = Silent { open: &open, signatures, ballot, seen: Seen::default() };
            let trace = Trace::of(self.tracing, None);
            self.accept_silently(&mut silent, world, DriveSet::EMPTY, &trace);
        }
    }

    fn accept_silently(
        &mut self,
        silent: &mut Silent<'_>,
        world: &World,
        taken: DriveSet,
        trace: &Trace,
    ) {
        let (open, ballot) = (silent.open, silent.ballot);
        for (drive, own) in open.iter().copied() {
            let unheard = |other: usize| !taken.contains(DriveIndex::at(other));
            let alike = |other: usize| silent.signatures[other] == silent.signatures[drive];
            if !unheard(drive) || (0..drive).any(|other| unheard(other) && alike(other)) {
                continue;
            }
            let accepts = |place: Number| {
                self.interner.at(place, |place| {
                    place.drive.votes.iter().any(|vote| {
                        (vote.slot, vote.ballot, vote.operation) == ballot
                            && (vote.voting || !vote.ballot.is_fast())
                    })
                })
            };
            if accepts(world.drives[drive].place) {
                continue;
            }
            for outcome in world.outcomes(self.interner, drive, own).iter() {
                if !accepts(outcome.place) {
                    continue;
                }
                let (mut world, mut trace) = (*world, trace.clone());
                world.take(self.interner, drive, outcome);
                if let Event::Asked { client, .. } = own {
                    let answer = outcome.own.expect("a request is answered");
                    world.drives[drive].sent[usize::from(client)] = Sent::Answered(answer);
                }
                trace.at(drive, &outcome.first, outcome.own.map(|own| self.interner.answered(own)));
                world.note_decisions(self.interner);
                if world.violation.is_some() {
                    self.found(trace, world);
                } else if world.decided.in_slot(ballot.0) == Some(ballot.2) {
                    if let Some(observed) = &mut self.observed {
                        observed.decided.insert(world.decided);
                    }
                    if world.may_begin_to_read(self.interner) {
                        self.found(trace, world);
                    }
                } else if silent.seen.insert(world.canonical(self.interner)) {
                    let taken = taken | DriveSet::one(DriveIndex::at(drive));
                    self.accept_silently(silent, &world, taken, &trace);
                }
            }
        }
    }
}

/// The state of the search for the acceptances that decide one value.
struct Silent<'w> {
    open: &'w [(usize, Event)],
    signatures: &'w [u64],
    ballot: Acceptance,
    seen: Seen,
}
