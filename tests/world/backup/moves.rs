//! A one-node deployment is backed up before, during and after a move of its data, while clients
//! write, the node crashes and a drive goes offline.
//!
//! A node then starts on each backup. Its records must show the phase that the backup was taken
//! for. It must have each client's keys as of one moment: at once, and again when its workers have
//! finished the move and their sweeps.

use std::num::NonZero;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::supervisor::DriveLocation;
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{Latency, Prng, SimDisk};
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_jobs::{Backup, Jobs, PoolError, Recode};
use basalt_sets::register::range::Range;
use basalt_store::{Error, Versioning};
use futures_util::future::join_all;

use super::contents::{self, ARCHIVE, Archived, Clients, Moments};
use super::progress::{Move, Phase, SOURCE};
use super::{SEGMENTS, SIZES, check_drive, copy};
use crate::convergence::come_to_rest;
use crate::drive_location::{Place, SimDriveLocation};
use crate::node::{self, Growth, Machine, SimStore};
use crate::overflow::FullSets;
use crate::scripted::{ScriptedCluster, Setting, tell};
use crate::{REST_MAX, Ran, decommission, processes, reshape};

const SECOND: Duration = Duration::from_secs(1);
/// How long after a start the workers begin to move data. The phase is read meanwhile.
const WORKERS_WAIT: Duration = SECOND;
const WIDENING_INTERVAL: Duration = Duration::from_secs(2);
/// Shorter than the copy of one version.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// No overflow record returns before it is a minute old.
const OVERFLOW_STAYS: Duration = Duration::from_secs(55);
const STRIKES_MAX: u64 = 4;

/// A backup, and what a node that starts on it must have.
struct Taken {
    /// The phases that it may be from.
    phases: std::ops::RangeInclusive<Phase>,
    /// The configuration at that time.
    machine: Machine,
    is_ordered: bool,
    /// `None` for a drive that was offline.
    copies: Vec<((SetIndex, DriveIndex), Option<SimDisk>)>,
    archive: Vec<Archived>,
    moments: Moments,
}

/// The deployment that is backed up, its operator and its faults.
struct Original {
    kind: Move,
    cluster: ScriptedCluster,
    /// The configuration with which the move runs.
    moving: Machine,
    is_ordered: bool,
    full: Rc<FullSets>,
    prng: Prng,
    archive: Vec<Archived>,
    clients: Clients,
    /// The only drive that goes offline.
    victim: (SetIndex, DriveIndex),
    next_strike: Moment,
    strikes: u64,
    backups: Vec<Taken>,
}

pub fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed ^ 0xbac0_0000);
    let kind = Move::ALL[(seed % Move::ALL.len() as u64) as usize];
    let (drives, parity) = match kind {
        Move::Widening => [(4, 1), (5, 1)][prng.index(2)],
        Move::Parity => [(4, 1), (4, 2)][prng.index(2)],
        _ => [(3, 1), (4, 1), (4, 2)][prng.index(3)],
    };
    let (sets, added) = match kind {
        Move::Rebalance | Move::Reshape => (1, 1),
        Move::Decommission | Move::Overflow => (2, 0),
        Move::Widening | Move::Parity => (1, 0),
    };
    let full = Rc::new(FullSets::default());
    let setting = Setting {
        cores: 2,
        sets,
        drives,
        parity,
        segments: SEGMENTS,
        mends: false,
        first_level: FeatureLevel::NEWEST,
        purge_pause: Some(2 * SECOND),
        tamper: Some(full.clone()),
        growth: Growth { sets: added, after: WORKERS_WAIT },
        ..Setting::default()
    };
    tell(seed, setting, async move |founded| {
        let mut original = Original::prepare(kind, founded, full, prng).await;
        original.move_and_back_up().await;
        let Original { cluster, backups, strikes, .. } = original;
        processes::kill(&cluster.machine, &cluster.shared, 0, true);
        for (number, backup) in backups.into_iter().enumerate() {
            tracing::info!(?kind, number, "a node starts on a backup");
            restore(kind, &cluster, backup).await;
        }
        cluster.ran(strikes)
    })
}

fn with_machine(cluster: &ScriptedCluster, machine: Machine) -> ScriptedCluster {
    ScriptedCluster { world: cluster.world.clone(), machine, shared: cluster.shared.clone() }
}

/// Starts the node. The operator repeats a change of parity that a crash has interrupted.
async fn start(kind: Move, cluster: &ScriptedCluster, is_ordered: bool) {
    cluster.start(&cluster.machine).await;
    if kind == Move::Parity && is_ordered {
        let store = cluster.store().for_records();
        cluster.store().runtime().spawn(async move {
            store.runtime().sleep(WORKERS_WAIT).await;
            while update_parity(&store).await.is_err() {
                store.runtime().sleep(SECOND).await;
            }
        });
    }
}

async fn update_parity(store: &SimStore) -> Result<(), Error> {
    for space in [Keyspace::Objects, Keyspace::Versions] {
        for bucket in store.sets().incarnations(SOURCE, &[space]).await? {
            let mut range = Range::all(SOURCE, Key::new(space, bucket, b""));
            while let Some((key, _)) = range.next(&store.registers()).await? {
                store.rebalancer().recode(&key, Recode::UpdateParity).await?;
            }
        }
    }
    Ok(())
}

impl Original {
    async fn prepare(
        kind: Move,
        founded: &ScriptedCluster,
        full: Rc<FullSets>,
        mut prng: Prng,
    ) -> Self {
        let all = &founded.machine;
        let moving = Machine {
            has_several_pools: all.places.len() > 1,
            is_reshaping: kind == Move::Reshape,
            parity: if kind == Move::Parity { 3 - all.parity } else { all.parity },
            widening_interval: (all.places.len() == 1).then_some(WIDENING_INTERVAL),
            ..all.clone()
        };
        let before = match all.growth.sets {
            0 => Machine { has_several_pools: moving.has_several_pools, ..all.clone() },
            _ => all.founded(),
        };
        let cluster = with_machine(founded, before);
        cluster.restart().await;
        let buckets = cluster.store().buckets();
        buckets.create(ARCHIVE).await.expect("all is well");
        let enabled = buckets.set_versioning(ARCHIVE, Versioning::Enabled, Default::default());
        enabled.await.expect("all is well");

        let set = SetIndex(prng.index(all.places.len()) as u16);
        let victim = (set, DriveIndex(prng.index(all.places[0].len()) as u8));
        let pause = if kind == Move::Overflow { 6 * SECOND } else { SECOND / 2 };
        let clients = Clients::start(&cluster, pause, &mut prng);
        if kind == Move::Widening {
            all.place(victim.0, victim.1).unplug();
            cluster.pass(2 * SECOND).await;
        }
        let mut archive = Vec::new();
        contents::extend_archive(&cluster.store(), &mut archive, &mut prng).await;
        all.place(victim.0, victim.1).plug_in();
        cluster.pass(prng.duration(2 * SECOND..4 * SECOND)).await;
        Self {
            kind,
            next_strike: cluster.world.now(),
            cluster,
            moving,
            is_ordered: false,
            full,
            prng,
            archive,
            clients,
            victim,
            strikes: 0,
            backups: Vec::new(),
        }
    }

    /// The first backup after the order is from within the move, unless that ends during a fault or the copy.
    /// The others aim at later steps, which may be over before the previous backup is.
    async fn move_and_back_up(&mut self) {
        let kind = self.kind;
        self.back_up(Phase::Before..=Phase::Before).await;
        self.order_move().await;
        self.next_strike = self.soon();
        match kind {
            Move::Rebalance | Move::Decommission | Move::Reshape => {
                // At full speed the move would often end before the copy of the drives does.
                self.set_drive_workers(NonZero::new(1));
                self.wait(POLL_INTERVAL, async |store| kind.moves_keys(store).await).await;
                self.cluster.pass(self.prng.duration(Duration::ZERO..SECOND / 20)).await;
            }
            Move::Overflow => {}
            Move::Widening | Move::Parity => self.await_copy(3).await,
        }
        self.back_up(Phase::During..=Phase::During).await;
        self.set_drive_workers(None);
        if kind == Move::Overflow {
            self.full.clear();
            self.cluster.pass(OVERFLOW_STAYS).await;
            self.next_strike = self.soon();
        }
        self.await_copy(usize::MAX).await;
        self.back_up(Phase::During..=Phase::After).await;
        if kind.removes_pool() {
            let is_gone = async |store: &SimStore| Ok(store.sets().removed().contains(SOURCE));
            self.wait(POLL_INTERVAL / 10, is_gone).await;
            self.back_up(Phase::During..=Phase::After).await;
        }
        let archive = self.archive.clone();
        let is_over =
            async |store: &SimStore| Ok(kind.phase(store, &archive, true).await? == Phase::After);
        self.wait(SECOND, is_over).await;
        self.back_up(Phase::After..=Phase::After).await;
        self.clients.stop(&self.cluster).await;
    }

    fn set_drive_workers(&self, workers: Option<NonZero<usize>>) {
        for store in self.cluster.shared.serving().iter().flat_map(|node| &node.stores) {
            store.payload_io().set_drive_workers(workers);
        }
    }

    async fn order_move(&mut self) {
        let cluster = &self.cluster;
        self.is_ordered = true;
        match self.kind {
            Move::Overflow => {
                self.full.fill(SOURCE);
                // A restart empties the cores' caches of free space.
                cluster.restart().await;
                let store = cluster.store();
                return contents::extend_archive(&store, &mut self.archive, &mut self.prng).await;
            }
            Move::Decommission => loop {
                let rebalancer = cluster.store().for_records().rebalancer();
                match rebalancer.start_decommission(SOURCE.0..SOURCE.0 + 1).await {
                    Ok(()) => return,
                    Err(PoolError::Store(_)) => cluster.pass(SECOND).await,
                    Err(refusal) => panic!("the decommission is refused: {refusal}"),
                }
            },
            Move::Reshape => reshape::begin(&cluster.world, &cluster.shared, &self.moving).await,
            Move::Rebalance | Move::Widening | Move::Parity => {}
        }
        processes::kill(&cluster.machine, &cluster.shared, 0, false);
        self.cluster.machine = self.moving.clone();
        start(self.kind, &self.cluster, true).await;
    }

    /// Waits until one of the `first` current versions that await the move has been copied.
    async fn await_copy(&mut self, first: usize) {
        let (kind, store) = (self.kind, self.cluster.store());
        let is_current = |(at, version): &(usize, &Archived)| {
            self.archive[at + 1..].iter().all(|later| later.key != version.key)
        };
        let current = self.archive.iter().enumerate().filter(is_current);
        let mut current = Vec::from_iter(current.map(|(_, version)| version.clone()));
        current.sort_by_key(|version| version.key.clone());
        let awaited = kind.awaited(&store, &current).await.expect("a read quorum is online");
        if !awaited.is_empty() {
            let version = &awaited[self.prng.index(first.min(awaited.len()))];
            let interval = POLL_INTERVAL * if kind == Move::Overflow { 10 } else { 1 };
            self.wait(interval, async |store| Ok(!kind.awaits(store, version).await?)).await;
            self.cluster.pass(self.prng.duration(Duration::ZERO..POLL_INTERVAL)).await;
        }
    }

    /// Waits for `is_reached`, and injects faults meanwhile.
    async fn wait(
        &mut self,
        interval: Duration,
        is_reached: impl AsyncFn(&SimStore) -> Result<bool, Error>,
    ) {
        let deadline = self.cluster.world.now().plus(REST_MAX);
        while is_reached(&self.cluster.store()).await != Ok(true) {
            let now = self.cluster.world.now();
            assert!(now < deadline, "{:?} makes no progress", self.kind);
            if now >= self.next_strike && self.strikes < STRIKES_MAX {
                self.strike().await;
            }
            self.cluster.pass(interval).await;
        }
    }

    fn soon(&mut self) -> Moment {
        self.cluster.world.now().plus(self.prng.duration(Duration::ZERO..6 * SECOND))
    }

    async fn strike(&mut self) {
        let (cluster, (set, position)) = (&self.cluster, self.victim);
        let place = self.moving.place(set, position).clone();
        if self.prng.coin() || place.is_unplugged() {
            processes::kill(&cluster.machine, &cluster.shared, 0, self.prng.coin());
            start(self.kind, cluster, self.is_ordered).await;
        } else {
            place.unplug();
            cluster.world.schedule(self.prng.duration(SECOND..8 * SECOND), move || place.plug_in());
        }
        self.strikes += 1;
        self.next_strike = self.soon();
    }

    async fn back_up(&mut self, mut phases: std::ops::RangeInclusive<Phase>) {
        // The node stops in the middle of this step, and the backup has what that leaves.
        let has_fault = self.is_ordered && self.prng.below(4) == 0;
        if has_fault {
            self.strike().await;
            // The whole move may take less time than a restart.
            let phase = self.kind.phase(&self.cluster.store(), &self.archive, true).await;
            if phase == Ok(Phase::After) {
                phases = Phase::After..=Phase::After;
            }
        }
        let (cluster, (set, position)) = (&self.cluster, self.victim);
        // A drive that fails during a backup fails the backup.
        let hosts = cluster.shared.hosts();
        let is_open = || hosts.get(&self.victim).is_some_and(|(_, host)| host.drive().is_some());
        while self.moving.place(set, position).is_unplugged() && is_open() {
            cluster.pass(POLL_INTERVAL).await;
        }
        let (copies, moments) = loop {
            let (store, acknowledged) = (cluster.store(), self.clients.acknowledged());
            let removed = store.sets().removed();
            let taken = async {
                let (backup, snapshots) = Backup::begin(&store).await?;
                let moments = self.clients.states_since(acknowledged);
                // The move may also end while the node has yet to notice an unplugged drive.
                if has_fault
                    && self.kind.phase(&store, &self.archive, true).await == Ok(Phase::After)
                {
                    phases = *phases.start()..=Phase::After;
                }
                let copies = snapshots.iter().map(|snapshot| {
                    let (backup, mut prng) = (&backup, self.prng.fork());
                    async move {
                        Ok((snapshot.position, copy(cluster, backup, snapshot, &mut prng).await?))
                    }
                });
                let copies: Result<Vec<_>, Error> = join_all(copies).await.into_iter().collect();
                backup.end().await;
                copies.map(|copies| (copies, moments))
            };
            match taken.await {
                Ok(taken) => break taken,
                // Only the removal of a pool may fail a backup.
                Err(error) => {
                    assert!(store.sets().removed() != removed, "{error}");
                    tracing::info!(?phases, "the backup is repeated without the removed pool");
                    phases = *phases.start()..=Phase::After;
                }
            }
        };
        let (machine, archive) = (cluster.machine.clone(), self.archive.clone());
        let is_ordered = self.is_ordered;
        self.backups.push(Taken { phases, machine, is_ordered, copies, archive, moments });
    }
}

/// New drives with the contents of the backup. A pool that it lacks is left off the command line.
async fn restored_machine(cluster: &ScriptedCluster, backup: &Taken) -> Machine {
    let mut places = vec![Vec::new(); backup.machine.places.len()];
    for ((set, position), copy) in &backup.copies {
        let name = format!("restored set {} drive {}", set.0, position.0);
        let (seed, length) = (cluster.world.draw(Prng::next_u64), node::disk_length(SEGMENTS));
        let place = Rc::new(Place::new(name, seed, length, Latency::default()));
        match copy {
            Some(copy) => {
                check_drive(cluster, copy).await;
                let location = SimDriveLocation::new(place.clone(), cluster.world.clone());
                location.create().await.expect("it is plugged in");
                place.disk().expect("it was created").swap(copy);
            }
            None => place.exchange(),
        }
        places[usize::from(set.0)].push(place);
    }
    Machine { places: Rc::new(places), ..backup.machine.clone() }
}

async fn restore(kind: Move, original: &ScriptedCluster, mut backup: Taken) {
    let mut cluster = with_machine(original, restored_machine(original, &backup).await);
    let Taken { phases, is_ordered, archive, moments, .. } = &mut backup;
    let (world, shared) = (&original.world, &original.shared);
    shared.observer.forget_history();
    start(kind, &cluster, *is_ordered).await;
    let phase_on = async |store: SimStore| {
        kind.phase(&store, archive, *is_ordered).await.expect("the restored node serves")
    };
    let mut check = async |store: SimStore| {
        moments.check(&store).await;
        contents::check_archive(&store, archive).await;
    };
    let phase = phase_on(cluster.store()).await;
    tracing::info!(?kind, ?phase, "the backup is restored");
    assert!(phases.contains(&phase), "{kind:?}: a backup is from {phase:?}, not from {phases:?}");
    check(cluster.store()).await;

    if *is_ordered {
        let deadline = world.now().plus(REST_MAX);
        while phase_on(cluster.store()).await != Phase::After {
            assert!(world.now() < deadline, "{kind:?} does not end on a backup from {phase:?}");
            cluster.pass(5 * SECOND).await;
        }
    }
    if kind == Move::Reshape && *is_ordered {
        reshape::await_end(world, shared, &cluster.machine).await;
    }
    come_to_rest(world, shared, &cluster.machine).await;
    if kind.removes_pool() && *is_ordered {
        let (gone, machine) = (SOURCE.0..SOURCE.0 + 1, cluster.machine.clone());
        let machine = Machine { is_reshaping: false, ..machine };
        cluster.machine = decommission::restart_without(gone, world, shared, machine).await;
    }
    check(cluster.store()).await;
    cluster.put("new", SIZES[2]).await.expect("the restored node takes writes");
    processes::kill(&cluster.machine, shared, 0, true);
}
