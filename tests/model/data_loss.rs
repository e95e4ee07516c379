//! Models `server/storage/store/src/repair/lost.rs`. A client that finds a record with too few shards
//! queries all drives, renews the map and queries all drives again. It then decides the record, if
//! still undecided, followed by a "lost" record.

use basalt_engine::record::Kind;
use basalt_engine::request::{Certificate, Request};
use basalt_engine::subset::DriveSet;
use basalt_net::exchange::Step;
use basalt_net::loss::{NewestRecord, ShardCensus, SuspectedLoss};
use basalt_net::proposer::{self, Proposal, Value};
use basalt_net::reader::QuorumRead;
use basalt_net::update::{Outcome, Update};

use super::client::{Replacing, Stage};
use super::drive::RENEWED;
use super::driver::started;
use super::interner::Move;
use super::rules::{LOST, after_lost, key, operation};
use super::steps::Steps;
use super::trace::Trace;
use super::world::World;

impl Steps<'_> {
    pub(crate) fn survey(&mut self, mut world: World, at: usize, from: Move, trace: Trace) {
        let interner = self.interner;
        self.stop_listening(&mut world, at);
        let went = interner.begin(from, ("survey", world.lost), |mut client| {
            let voting = interner.rules.voting(&interner.map(world.lost, client.epoch));
            client.stage = Stage::Surveying(QuorumRead::new(interner.rules.quorums, voting));
            let request = |drive| (drive, Request::Digest { key: key(), payload: false });
            let requests = DriveSet::all(interner.rules.drives).iter().map(request).collect();
            (client, Step::Send(requests))
        });
        self.act(world, at, went, trace);
    }

    pub(crate) fn surveyed(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        newest: Option<&NewestRecord>,
        trace: Trace,
    ) {
        let Some(newest) = newest.filter(|newest| newest.head.1.kind() == Kind::Data) else {
            return self.end(world, at, from, trace);
        };
        let interner = self.interner;
        self.stop_listening(&mut world, at);
        let went = interner.begin(from, "count", |mut client| {
            let layouts: Vec<_> = newest.head.1.payloads().collect();
            let payloads: Vec<_> = layouts.iter().map(|layout| layout.payload).collect();
            client.stage =
                Stage::Counting { newest: newest.clone(), census: ShardCensus::of(layouts) };
            let request = |drive| (drive, Request::Holds { payloads: payloads.clone() });
            let requests = DriveSet::all(interner.rules.drives).iter().map(request).collect();
            (client, Step::Send(requests))
        });
        self.act(world, at, went, trace);
    }

    /// Handles a record with too few shards. Only a newer map can confirm that they are lost.
    pub(crate) fn missed(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        newest: &NewestRecord,
        trace: Trace,
    ) {
        let interner = self.interner;
        let kept = interner.kept(from.client);
        let now = SuspectedLoss::of(&newest.head, kept.client.epoch);
        let certain = kept.client.suspicion.is_some_and(|known| known.is_certain(&now));
        if !certain {
            if kept.client.epoch >= RENEWED {
                return self.end(world, at, from, trace);
            }
            world.newest_map = RENEWED;
            let from = self.changed(from, |client| {
                client.suspicion = Some(now);
                client.replacing = Replacing::Renewing;
            });
            return self.install(world, at, from, trace);
        }
        if newest.decided {
            return self.declare(world, at, from, newest, trace);
        }
        let went = interner.begin(from, ("despite", world.lost), |mut client| {
            let ground = interner.ground(&world, &mut client);
            let (slot, record) = &newest.head;
            let proposal = Proposal::new(ground, key(), *slot, newest.base, None, false);
            let proposal = Box::new(proposal.despite_loss(record.operation()));
            started(interner.rules, client, Stage::Deciding { newest: newest.clone(), proposal })
        });
        self.act(world, at, went, trace);
    }

    pub(crate) fn decided_despite_loss(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        newest: &NewestRecord,
        outcome: &proposer::Outcome,
        mut trace: Trace,
    ) {
        let kept = self.interner.kept(from.client);
        let Stage::Deciding { proposal, .. } = &kept.client.stage else { unreachable!("it did") };
        self.stop_listening(&mut world, at);
        let (Ok(()), Some(certificate)) = (outcome, proposal.certificate()) else {
            return self.end(world, at, from, trace);
        };
        self.certify(&mut world, certificate, false, &mut trace);
        self.declare(world, at, from, newest, trace);
    }

    fn declare(
        &mut self,
        world: World,
        at: usize,
        from: Move,
        newest: &NewestRecord,
        trace: Trace,
    ) {
        let interner = self.interner;
        let lost = operation(&newest.head.1);
        let went = interner.begin(from, ("declare", world.lost), |mut client| {
            client.replacing = Replacing::Declaring;
            let ground = interner.ground(&world, &mut client);
            let record = interner.rules.records[usize::from(LOST + lost)].clone();
            let own = Value { record, copy: None };
            let update = Update::new(ground, key(), own, &newest.found(), after_lost(lost));
            started(interner.rules, client, Stage::Updating(update))
        });
        self.act(world, at, went, trace);
    }

    /// Continues the drive replacement after an attempt to declare a record lost.
    pub(crate) fn declared(
        &mut self,
        mut world: World,
        at: usize,
        from: Move,
        outcome: &Outcome,
        certificate: Option<Certificate>,
        mut trace: Trace,
    ) {
        self.stop_listening(&mut world, at);
        if let Some(certificate) = certificate {
            self.certify(&mut world, certificate, false, &mut trace);
        }
        if !matches!(outcome, Outcome::Written(_)) {
            return self.end(world, at, from, trace);
        }
        let from = self.changed(from, |client| client.replacing = Replacing::Filling);
        self.look(world, at, from, trace);
    }
}
