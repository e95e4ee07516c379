//! The client logic between state machines, modelled on `basalt_store`: look up, write, distribute
//! the certificate, handle a map change, and add a replacement drive to its set. Also checks the
//! state machines' results.
//!
//! Deliberate client bugs are implemented here, next to the correct behaviour.

use basalt_engine::request::{Certificate, Request};
use basalt_engine::subset::{DriveSet, Member as _};
use basalt_engine::units::{DriveIndex, Epoch, SetIndex, Slot};
use basalt_net::effect::Effect;
use basalt_net::exchange::Step;
use basalt_net::lookup::{FoundHead, Lookup};
use basalt_net::proposer::{ProposalContext, ProposalError, Value, copy_for};
use basalt_net::quorum::Quorums;
use basalt_net::reader::Head;
use basalt_net::redundancy::FailureDomains;
use basalt_net::update::{Outcome, Update};

use super::client::{Came, Client, Floor, Input, Replacing, Stage};
use super::delivery::Event;
use super::drive::{ADMITTED, Fault, RENEWED};
use super::interner::{Interner, Move};
use super::message::hash_of;
use super::rules::{Plan, Rules, copy_of, key, operation};
use super::steps::Steps;
use super::trace::{Did, Trace};
use super::world::{Sent, World};

/// The most state machines that one client starts: one lookup and one write for each map.
const MACHINES_MAX: u8 = 8;

impl Interner<'_> {
    pub(crate) fn ground(&self, world: &World, client: &mut Client) -> ProposalContext {
        client.begun += 1;
        let map = self.map(world.lost, client.epoch);
        ProposalContext {
            set: SetIndex(0),
            quorums: self.rules.quorums,
            nodes: FailureDomains::one_node(self.rules.drives),
            // With no loss to allow for, every writer may try ballot 0.
            parity: 0,
            voting: self.rules.voting(&map),
            epoch: client.epoch,
            generation: 1,
            proposer: match self.rules.order {
                Some(order) => hash_of((order, client.at, client.begun)),
                None => (u64::from(client.at) + 1) * 16 + u64::from(client.begun),
            },
        }
    }
}

pub(crate) fn started(rules: &Rules, mut client: Client, stage: Stage) -> (Client, Step<Came>) {
    client.stage = stage;
    let step = client.step(rules, Input::Start);
    (client, step)
}

impl Steps<'_> {
    pub(crate) fn begin_plan(&mut self, mut world: World, at: usize, trace: Trace) {
        let from = Interner::resting(world.clients[at]);
        match self.interner.rules.clients[at] {
            Plan::Write { looks: true, .. } => self.look(world, at, from, trace),
            Plan::Write { .. } => {
                let rules = self.interner.rules;
                let head = world
                    .decided
                    .last()
                    .map(|(slot, operation)| (slot, rules.records[usize::from(operation)].clone()));
                let answered = DriveSet::all(rules.drives);
                let found = FoundHead { head, generation: 1, answered };
                self.update(world, at, from, &found, trace);
            }
            Plan::Read => {
                let decided = world.decided.last().map(|(slot, _)| slot);
                let floor = if self.plain { Floor::At(decided) } else { Floor::Open };
                let from = self.changed(from, |client| client.floor = floor);
                self.look(world, at, from, trace);
            }
            Plan::Replace => {
                let skipped = self.interner.rules.mistakes.compare_skipped;
                if skipped {
                    world.newest_map = ADMITTED;
                }
                let replacing = if skipped { Replacing::Admitting } else { Replacing::Joining };
                let from = self.changed(from, |client| client.replacing = replacing);
                self.install(world, at, from, trace);
            }
        }
    }

    /// The same move, with `change` applied to the client's state.
    pub(crate) fn changed(&self, from: Move, change: impl Fn(&mut Client)) -> Move {
        let mut client = self.interner.kept(from.client).client.clone();
        change(&mut client);
        Move { client: self.interner.client(client), ..from }
    }

    pub(crate) fn look(&mut self, world: World, at: usize, from: Move, trace: Trace) {
        let interner = self.interner;
        if interner.with_kept(from.client, |kept| kept.client.begun) == MACHINES_MAX {
            return self.end(world, at, from, trace);
        }
        if !matches!(interner.rules.clients[at], Plan::Read) {
            let went = interner.begin(from, ("look", world.lost), |mut client| {
                let ground = interner.ground(&world, &mut client);
                started(interner.rules, client, Stage::Looking(Lookup::of_all(ground, key())))
            });
            return self.act(world, at, went, trace);
        }
        // A reader asks any R drives first, and the others soon after.
        let Quorums { drives, read, .. } = interner.rules.quorums;
        let chosen = |choice: u32| (0..drives).filter(move |drive| choice >> drive & 1 == 1);
        let choices = (1..1 << drives).map(|choice| chosen(choice).map(DriveIndex::at).collect());
        let choices = choices.filter(|first: &DriveSet| first.len() == read);
        for first in choices.take(if self.plain { usize::MAX } else { 1 }) {
            let went = interner.begin(from, ("read", world.lost, first), |mut client| {
                let ground = interner.ground(&world, &mut client);
                let lookup = Lookup::of_head(ground, key(), first, DriveSet::EMPTY);
                let (mut client, step) = started(interner.rules, client, Stage::Looking(lookup));
                match (self.plain, step) {
                    (false, Step::SendSome(mut requests)) => {
                        let Step::SendMore(others) = client.step(interner.rules, Input::Deadline)
                        else {
                            unreachable!("the others are asked")
                        };
                        requests.extend(others);
                        (client, Step::Send(requests))
                    }
                    (_, step) => (client, step),
                }
            });
            self.act(world, at, went, trace.clone());
        }
    }

    fn update(&mut self, world: World, at: usize, from: Move, found: &FoundHead, trace: Trace) {
        let interner = self.interner;
        let Plan::Write { operation, judge, .. } = interner.rules.clients[at] else {
            unreachable!("only writers update")
        };
        let why = ("update", world.lost, found.head.as_ref().map(|(slot, _)| slot));
        let went = interner.begin(from, why, |mut client| {
            let record = interner.rules.records[usize::from(operation)].clone();
            let co_staged = record.payloads().any(|layout| layout.is_co_staged());
            let copy = co_staged.then(|| copy_of(operation));
            let ground = interner.ground(&world, &mut client);
            let own = Value { record, copy };
            started(
                interner.rules,
                client,
                Stage::Updating(Update::new(ground, key(), own, found, judge)),
            )
        });
        self.act(world, at, went, trace);
    }

    /// Installs the client's newest map on W drives.
    pub(crate) fn install(&mut self, mut world: World, at: usize, from: Move, trace: Trace) {
        let interner = self.interner;
        self.stop_listening(&mut world, at);
        let went = interner.begin(from, ("install", world.lost, world.newest_map), |mut client| {
            if client.replacing != Replacing::No {
                client.epoch = world.newest_map;
            }
            let needed = Quorums::of(interner.rules.drives).accept;
            client.stage = Stage::Installing { epoch: client.epoch, needed, done: DriveSet::EMPTY };
            let map = interner.map(world.lost, client.epoch);
            let request = |drive| (drive, Request::InstallMap { map: map.clone() });
            let requests = DriveSet::all(interner.rules.drives).iter().map(request).collect();
            (client, Step::Send(requests))
        });
        self.act(world, at, went, trace);
    }

    /// Handles the outcome of a state machine, and starts the client's next action.
    pub(crate) fn came(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        came: &Came,
        mut trace: Trace,
    ) {
        let kept = self.interner.kept(from.client);
        match came {
            Came::Lookup(outcome) => self.looked(world, at, from, outcome, trace),
            Came::Update(outcome) => self.updated(world, at, from, outcome, trace),
            Came::Spread { everywhere } => {
                let Stage::Spreading(update) = &kept.client.stage else {
                    unreachable!("it spread")
                };
                let certificate = update.certificate().expect("it was written");
                self.stop_listening(&mut world, at);
                self.certify(&mut world, certificate, *everywhere, &mut trace);
                self.end(world, at, from, trace);
            }
            Came::Installed(true) if kept.client.replacing == Replacing::No => {
                self.look(world, at, from, trace);
            }
            Came::Installed(true) if kept.client.replacing == Replacing::Joining => {
                self.take_back(&world, at, from, &trace);
                let from = self.changed(from, |client| client.replacing = Replacing::Filling);
                self.look(world, at, from, trace);
            }
            Came::Taught(true) => {
                let from = self.changed(from, |client| client.replacing = Replacing::Comparing);
                self.look(world, at, from, trace);
            }
            Came::Checked(true) => self.admit(world, at, from, trace),
            Came::Installed(true) if kept.client.replacing == Replacing::Renewing => {
                self.survey(world, at, from, trace);
            }
            Came::Surveyed(newest) => self.surveyed(world, at, from, newest.as_ref(), trace),
            Came::Counted(newest, Some(true)) => self.missed(world, at, from, newest, trace),
            Came::Counted(..) => self.end(world, at, from, trace),
            Came::Decided(newest, outcome) => {
                self.decided_despite_loss(world, at, from, newest, outcome, trace);
            }
            Came::Installed(_) | Came::Taught(false) | Came::Checked(false) => {
                self.end(world, at, from, trace);
            }
        }
    }

    /// The lost drive returns. It joins in the next map with its old state, and is healed like a
    /// replacement.
    fn take_back(&mut self, world: &World, at: usize, from: Move, trace: &Trace) {
        let interner = self.interner;
        let place = usize::from(world.lost.expect("it is being replaced").0);
        if !interner.at(world.drives[place].place, |place| place.drive.may_return()) {
            return;
        }
        let from = self.changed(from, |client| client.replacing = Replacing::Joining);
        let event = Event::Fault(Fault::Return);
        let mut returned = Vec::new();
        if self.plain {
            let (mut world, mut trace) = (*world, trace.clone());
            self.handle(&mut world, place, event, &mut trace);
            returned.push((world, trace));
        } else {
            for outcome in world.outcomes(interner, place, event).iter() {
                let (mut world, mut trace) = (*world, trace.clone());
                world.take(interner, place, outcome);
                trace.at(place, &outcome.first, None);
                returned.push((world, trace));
            }
        }
        for (mut world, mut trace) in returned {
            trace.did(|| Did::Says("finds the drive that was lost in its place again"));
            world.newest_map = RENEWED;
            world.note_decisions(interner);
            self.install(world, at, from, trace);
        }
    }

    fn admit(&mut self, mut world: World, at: usize, from: Move, mut trace: Trace) {
        self.take_back(&world, at, from, &trace);
        world.newest_map = ADMITTED;
        trace.did(|| Did::Says("has the next map decided"));
        let from = self.changed(from, |client| client.replacing = Replacing::Admitting);
        self.install(world, at, from, trace);
    }

    pub(crate) fn certify(
        &self,
        world: &mut World,
        certificate: Certificate,
        settled: bool,
        trace: &mut Trace,
    ) {
        let listed = Vec::new();
        self.post(world, trace, Request::Certify { key: key(), certificate, settled, listed });
    }

    fn looked(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        outcome: &Result<FoundHead, ProposalError>,
        mut trace: Trace,
    ) {
        let kept = self.interner.kept(from.client);
        let Stage::Looking(lookup) = &kept.client.stage else { unreachable!("it looked") };
        self.stop_listening(&mut world, at);
        if let Some(certificate) = lookup.certificate() {
            self.certify(&mut world, certificate, false, &mut trace);
        }
        let found = match outcome {
            Ok(found) => found,
            Err(ProposalError::PayloadOutOfReach) if kept.client.replacing != Replacing::No => {
                return self.survey(world, at, from, trace);
            }
            Err(ended) => {
                if matches!(ended, ProposalError::Short(_) | ProposalError::PayloadOutOfReach) {
                    self.judge_tentative_head(&mut world, lookup, kept.client.floor);
                }
                return self.take_newer_map(world, at, from, ended, trace);
            }
        };
        if let Some(mut requests) = lookup.abandonment() {
            // The requests are all the same.
            let (_, request) = requests.swap_remove(0);
            self.post(&mut world, &mut trace, request);
        }
        trace.did(|| Did::Finds(found.head.clone()));
        self.judge_head(&mut world, found.head.as_ref());
        let slot = found.head.as_ref().map(|(slot, _)| *slot);
        if let Floor::At(floor) = kept.client.floor
            && slot < floor
        {
            world.violated(|| format!("I12: read {slot:?}, {floor:?} was decided before"));
        }
        match kept.client.replacing {
            Replacing::Filling => self.fill(world, at, from, found.head.as_ref(), trace),
            Replacing::Comparing => self.check(world, at, from, found.head.as_ref(), trace),
            _ if matches!(self.interner.rules.clients[at], Plan::Write { .. }) => {
                self.update(world, at, from, found, trace);
            }
            _ => self.end(world, at, from, trace),
        }
    }

    /// Checks that the record that a client takes for the head was decided.
    fn judge_head(&self, world: &mut World, head: Option<&Head>) {
        let Some((slot, record)) = head else { return };
        if world.decided.in_slot(*slot) != Some(operation(record)) {
            world.violated(|| format!("I1: {slot:?} is read as decided for {record:?}"));
        }
    }

    /// Checks that a plain read which cannot decide a slot shows the last record that was decided
    /// before it began, or one of a later slot.
    fn judge_tentative_head(&self, world: &mut World, lookup: &Lookup, floor: Floor) {
        let Some((mut slot, record)) = lookup.reading().tentative_head() else { return };
        let Floor::At(Some(floor)) = floor else { return };
        if self.interner.rules.mistakes.interrupted_write_skipped {
            slot.sequence -= 1;
        }
        if slot < floor {
            world.violated(|| format!("I12: showed {slot:?}, {floor:?} was decided before"));
        } else if slot == floor {
            self.judge_head(world, Some(&(slot, record)));
        }
    }

    fn fill(&mut self, mut world: World, at: usize, from: Move, head: Option<&Head>, trace: Trace) {
        let interner = self.interner;
        // An absent key needs no healing.
        let Some((slot, record)) = head else { return self.admit(world, at, from, trace) };
        let newcomer = world.lost.expect("it is being replaced");
        let bit = 1 << operation(record);
        let mut drives = world.drives[world.drives()].iter();
        let any = drives.any(|at| interner.at(at.place, |place| place.drive.shards & bit != 0));
        if record.payload_count() > 0 {
            // Even existing copies may be unreachable.
            self.survey(world, at, from, trace.clone());
            if !any {
                return;
            }
        }
        self.stop_listening(&mut world, at);
        let went = interner.begin(from, ("fill", newcomer, slot, any), |mut client| {
            let copy = any.then(|| copy_of(operation(record)));
            let copy = copy_for(record, newcomer, copy.as_ref());
            let (slot, record) = (*slot, record.clone());
            client.stage = Stage::Teaching { slot, record: record.clone() };
            let learn = Request::Learn { epoch: client.epoch, key: key(), slot, record, copy };
            (client, Step::Send(vec![(newcomer, learn)]))
        });
        self.act(world, at, went, trace);
    }

    fn check(&mut self, world: World, at: usize, from: Move, head: Option<&Head>, trace: Trace) {
        let Some((slot, _)) = head else { return self.admit(world, at, from, trace) };
        let newcomer: DriveIndex = world.lost.expect("it is being replaced");
        let went = self.interner.begin(from, ("check", newcomer, slot), |mut client| {
            client.stage = Stage::Checking { slot: *slot };
            let digest = Request::Digest { key: key(), payload: false };
            (client, Step::Send(vec![(newcomer, digest)]))
        });
        self.act(world, at, went, trace);
    }

    fn updated(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        outcome: &Outcome,
        mut trace: Trace,
    ) {
        let kept = self.interner.kept(from.client);
        let Stage::Updating(update) = &kept.client.stage else { unreachable!("it updated") };
        trace.did(|| Did::Comes(outcome.clone()));
        let Plan::Write { operation, .. } = self.interner.rules.clients[at] else {
            let certificate = update.certificate();
            return self.declared(world, at, from, outcome, certificate, trace);
        };
        let effect = Effect::of_update(update, outcome);
        let is_denied = self.interner.rules.mistakes.interruption_is_failure
            && matches!(outcome, Outcome::Ended(ProposalError::Unknown));
        if effect == Effect::NotDone || is_denied {
            // The client may report that, or try again with the same record.
            let mut reported = world;
            reported.failed |= 1 << operation;
            reported.judge_failures();
            match outcome {
                Outcome::Ended(_) => self.end(reported, at, from, trace.clone()),
                _ => world = reported,
            }
        }
        match outcome {
            Outcome::Written(slot) => {
                if world.decided.in_slot(*slot) != Some(operation) {
                    world.violated(|| format!("I5: op{operation} acknowledged in {slot:?}"));
                }
                world.acknowledge(self.interner, operation);
                self.judge_base(&mut world, at, *slot);
                self.spread(world, at, from, trace);
            }
            Outcome::Ended(ended) => {
                if self.interner.rules.mistakes.copies_uncounted
                    && world.decided.all().any(|(_, decided)| decided == operation)
                {
                    world.acknowledge(self.interner, operation);
                }
                let retries = self.interner.rules.mistakes.retry_without_outcome;
                if retries && kept.client.begun < MACHINES_MAX {
                    return self.look(world, at, from, trace);
                }
                if effect == Effect::Unknown {
                    // The client may either give up or continue.
                    self.end(world, at, from, trace.clone());
                    return self.resume(world, at, from, ended, trace);
                }
                self.take_newer_map(world, at, from, ended, trace);
            }
            other => {
                if let Outcome::Refused(head) = other {
                    self.judge_head(&mut world, head.as_ref());
                    if let Some(certificate) = update.certificate() {
                        self.certify(&mut world, certificate, false, &mut trace);
                    }
                }
                self.end(world, at, from, trace);
            }
        }
    }

    /// Resumes a write with an unknown outcome in the same slot.
    fn resume(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        ended: &ProposalError,
        trace: Trace,
    ) {
        let interner = self.interner;
        let (epoch, begun) =
            interner.with_kept(from.client, |kept| (kept.client.epoch, kept.client.begun));
        if begun == MACHINES_MAX || *ended == ProposalError::NewerEpoch {
            return;
        }
        let epoch = epoch.max(self.newer_map(&world, ended));
        self.stop_listening(&mut world, at);
        let went = interner.begin(from, ("resume", world.lost, epoch), |mut client| {
            client.epoch = epoch;
            let ground = interner.ground(&world, &mut client);
            let Stage::Updating(mut update) = client.stage.clone() else {
                unreachable!("it updated")
            };
            update.resume(ground);
            started(interner.rules, client, Stage::Updating(update))
        });
        self.act(world, at, went, trace);
    }

    /// After a successful write, waits for the remaining drives while the record can still be
    /// settled.
    fn spread(&mut self, mut world: World, at: usize, from: Move, mut trace: Trace) {
        let kept = self.interner.kept(from.client);
        let Stage::Updating(update) = &kept.client.stage else { unreachable!("it updated") };
        let spreading = self.interner.begin(from, "spread", |client| {
            let stage = Stage::Spreading(update.clone());
            (Client { stage, ..client }, Step::Wait)
        });
        if self.plain {
            return self.emit(world, at, spreading.client, trace);
        }
        let certificate = update.certificate().expect("it was written");
        self.certify(&mut world, certificate, false, &mut trace);
        let open = |drive: &usize| !matches!(world.drives[*drive].sent[at], Sent::Nothing);
        let open: DriveSet = world.drives().filter(open).map(DriveIndex::at).collect();
        let has_prospects = self.interner.begin(spreading, ("prospects", open), |client| {
            let mut hopeful = client.clone();
            let has = |drive| {
                let reply = basalt_engine::request::Reply::Accepted { has_shards: true };
                matches!(
                    hopeful.step(self.interner.rules, Input::Reply(drive, reply)),
                    Step::Done(Came::Spread { everywhere: true })
                )
            };
            match open.iter().any(has) {
                true => (client, Step::Wait),
                false => (Client { stage: Stage::Ended, ..client }, Step::Wait),
            }
        });
        self.emit(world, at, has_prospects.client, trace);
    }

    /// Checks that the write's condition holds for the record in the preceding slot (I6).
    fn judge_base(&self, world: &mut World, at: usize, slot: Slot) {
        let rules = self.interner.rules;
        let Plan::Write { judge, .. } = rules.clients[at] else { unreachable!("a writer") };
        let before = Slot { sequence: slot.sequence - 1, ..slot };
        let head = world
            .decided
            .in_slot(before)
            .map(|operation| (before, rules.records[usize::from(operation)].clone()));
        if judge(head.as_ref()) != basalt_net::update::WriteIntent::Write {
            world.violated(|| format!("I6: written in {slot:?} against its condition"));
        }
    }

    fn take_newer_map(
        &mut self,
        world: World,
        at: usize,
        from: Move,
        ended: &ProposalError,
        trace: Trace,
    ) {
        if *ended == ProposalError::NewerEpoch {
            return self.install(world, at, from, trace);
        }
        let kept = self.interner.kept(from.client);
        let newer = self.newer_map(&world, ended);
        // There is only one replacement at a time, so a client that runs it made the newer map
        // itself.
        if newer <= kept.client.epoch || kept.client.replacing != Replacing::No {
            return self.end(world, at, from, trace);
        }
        let from = self.changed(from, |client| client.epoch = newer);
        self.look(world, at, from, trace);
    }
    /// The epoch of the map that ended a machine, if one did.
    fn newer_map(&self, world: &World, ended: &ProposalError) -> Epoch {
        match ended {
            ProposalError::OtherMap(map) => map.epoch,
            ProposalError::NewerMapAt(drive) => {
                let place = world.drives[usize::from(drive.0)].place;
                self.interner.at(place, |place| place.drive.epoch)
            }
            _ => Epoch::default(),
        }
    }
}
