//! The simulated cluster: nodes, drives, links, clients and faults. A seed determines one run, on
//! one thread and in virtual time. The run uses production code for the object layer, drive
//! supervisors, background workers, membership, drives and startup decisions.
//!
//! The nemesis is the fault injector ([`nemesis`]). Labels such as I7 refer to the numbered
//! invariants in `docs/internals/protocol.md`.
//!
//! A run formats the deployment and runs clients while the nemesis injects faults. It then clears
//! all faults, and the nodes must converge within a time limit. All data is read with all drives,
//! with as many damaged drives as each set has parity, and with nodes offline. Finally the clients'
//! histories are checked. Every drive reply is checked as it is sent, and all drives are inspected
//! periodically.
//!
//! [`bit_rot`] checks that corruption is found without client reads. [`degraded`] has the scenarios
//! that are checked under load, and [`contract`] those in which no request may fail.

pub mod backup;
pub mod bit_rot;
pub mod cards;
pub mod clients;
pub mod contract;
mod convergence;
pub mod decommission;
pub mod degraded;
pub mod full_moves;
pub mod history;
pub mod inspect;
pub mod invariants;
pub mod jobs;
pub mod late_mounts;
pub mod mailbox;
pub mod monitor;
pub mod nearly_full;
pub mod nemesis;
pub mod network;
pub mod node;
pub mod node_failure;
pub mod observer;
mod options;
pub mod overflow;
pub mod peering;
pub mod pending_revocation;
pub mod pools;
pub mod processes;
pub mod reshape;
pub mod revocation;
pub mod rolling;
pub mod scripted;
pub mod scrub;
pub mod set_outages;
pub mod start;
pub mod streams;
pub mod takeover;
pub mod versions;
pub mod widening;

use std::cell::{Cell, RefCell};
use std::ops::AddAssign;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{Latency, Prng, SimRuntime, Simulation};
use basalt_net::quorum::Quorums;
use basalt_store::{Error, Versioning, VersioningExclusions};

pub use basalt_cluster::simulated as drive_location;
use clients::{Client, Shared};
use convergence::{come_to_rest, judge_buckets, repair_records, write_to_every_bucket};
use drive_location::Place;
use history::{Checked, Need};
use mailbox::{Tamper, Wires};
use nemesis::{Fault, Nemesis};
use node::Machine;
use processes::{Fleet, Spread};
use streams::Weather;

pub use options::Options;

/// After all faults are cleared, the nodes must converge within this time.
const REST_MAX: Duration = Duration::from_secs(400);
/// Serving nodes that can reach each other connect within this time.
const LINKS_STAND: Duration = Duration::from_secs(4);
/// The limit on simulation steps per eight nodes. A run that exceeds it is stuck in a loop.
const STEPS_MAX: u64 = 60_000_000;

/// The statistics of a run.
#[derive(Clone, Copy, Default, Debug)]
pub struct Ran {
    pub event_hash: u64,
    pub operations: u64,
    /// Virtual time.
    pub took: Duration,
    pub checked: u64,
    /// Registers whose history had too many concurrent operations to check.
    pub given_up: u64,
    /// Writes whose outcome stayed unknown in a run without faults.
    pub unknown: u64,
    /// Versions that the cluster declared lost.
    pub lost: u64,
    /// Drive replies that were checked against the invariants.
    pub judged: u64,
    /// The time that the cluster took to converge after the faults were cleared.
    pub rest: Duration,
    /// The number of injected faults.
    pub strikes: u64,
    /// GETs that a read copy served.
    pub read_copy_hits: u64,
    /// GETs during which their core took a window from another download's read.
    pub shared_reads: u64,
    /// Acknowledged PUTs that were compressed.
    pub compressed: u64,
}

impl AddAssign for Ran {
    fn add_assign(&mut self, other: Self) {
        self.event_hash ^= other.event_hash;
        self.operations += other.operations;
        self.took += other.took;
        self.checked += other.checked;
        self.given_up += other.given_up;
        self.unknown += other.unknown;
        self.lost += other.lost;
        self.judged += other.judged;
        self.rest += other.rest;
        self.strikes += other.strikes;
        self.read_copy_hits += other.read_copy_hits;
        self.shared_reads += other.shared_reads;
        self.compressed += other.compressed;
    }
}

/// Runs one seed. Panics if an invariant is violated.
pub fn run(seed: u64) -> Ran {
    run_with(seed, None, Quorums::of, |_| {})
}

/// As [`run`], with optional message tampering, custom quorums, and adjusted options.
pub fn run_with(
    seed: u64,
    tamper: Option<Rc<dyn Tamper>>,
    quorums: fn(usize) -> Quorums,
    adjust: impl FnOnce(&mut Options),
) -> Ran {
    let mut prng = Prng::new(seed ^ 0x5e1_0000);
    let mut options = Options::draw(&mut prng);
    adjust(&mut options);
    run_drawn(seed, prng, options, tamper, quorums)
}

/// Runs one seed on several nodes. Panics if an invariant is violated.
pub fn run_cluster(seed: u64) -> Ran {
    run_cluster_with(seed, None, Quorums::of, |_| {})
}

/// As [`run_with`], on several nodes.
pub fn run_cluster_with(
    seed: u64,
    tamper: Option<Rc<dyn Tamper>>,
    quorums: fn(usize) -> Quorums,
    adjust: impl FnOnce(&mut Options),
) -> Ran {
    let mut prng = Prng::new(seed ^ 0xc105_7e40_0000);
    let mut options = Options::draw_cluster(&mut prng);
    adjust(&mut options);
    run_drawn(seed, prng, options, tamper, quorums)
}

fn run_drawn(
    seed: u64,
    prng: Prng,
    options: Options,
    tamper: Option<Rc<dyn Tamper>>,
    quorums: fn(usize) -> Quorums,
) -> Ran {
    run_script(seed, prng, options, tamper, quorums, script)
}

/// Runs `script` in a new world, then checks the clients' histories.
fn run_script(
    seed: u64,
    mut prng: Prng,
    options: Options,
    tamper: Option<Rc<dyn Tamper>>,
    quorums: fn(usize) -> Quorums,
    script: impl AsyncFnOnce(SimRuntime, Machine, Rc<Shared>, Options, Prng) + 'static,
) -> Ran {
    let reporter = OptionsReporter(format!("{options:?}"));
    let quiet = options.faults.is_empty();
    let has_several_sets = options.sets + options.growth.sets > 1;
    let simulation = Simulation::new(seed);
    simulation.set_step_budget(STEPS_MAX * options.nodes.div_ceil(8) as u64);
    let root = simulation.group();
    let shared = Shared::new(options.workload.clone(), options.nodes);
    let wires = wires(&root, &options, &shared, tamper);
    let fleet = wires.fleet.clone();
    let machine = machine(&options, &mut prng, wires, quorums);
    let (world, clients) = (root.clone(), shared.clone());
    simulation.block_on(&root, async move { script(world, machine, clients, options, prng).await });
    fleet.dismiss();
    let mut ran = Ran {
        event_hash: simulation.event_hash(),
        operations: shared.operations(),
        took: simulation.now().since(Moment(0)),
        unknown: if quiet { shared.unknown() } else { 0 },
        lost: shared.lost(),
        judged: shared.judged(),
        rest: shared.rest.get(),
        strikes: shared.strikes.get(),
        read_copy_hits: shared.read_copy_hits.get(),
        shared_reads: shared.shared_reads.get(),
        compressed: shared.compressed.get(),
        ..Ran::default()
    };
    shared.versions.check_order();
    for (name, mut register) in shared.registers() {
        // With several sets and faults, a request that cannot reach all sets reads the bucket with
        // `Consistency::Acknowledged`, and may miss an unacknowledged change that an earlier read
        // saw. Such reads are not linearizable, so they are left out of the check.
        if has_several_sets && !quiet && name == clients::Name::Versioning {
            register = register.without_reads_that_miss_pending_writes();
        }
        match register.check() {
            Checked::Explained => ran.checked += 1,
            Checked::GaveUp => ran.given_up += 1,
            Checked::Violation(reporter) => panic!("no order explains {name:?}:\n{reporter}"),
        }
    }
    drop(reporter);
    ran
}

/// Prints the run's options if it panics.
struct OptionsReporter(String);

impl Drop for OptionsReporter {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var("BASALT_QUIET").is_err() {
            eprintln!("{}", self.0);
        }
    }
}

fn wires(
    world: &SimRuntime,
    options: &Options,
    shared: &Rc<Shared>,
    tamper: Option<Rc<dyn Tamper>>,
) -> Rc<Wires> {
    let Options { nodes, drives, split, .. } = *options;
    let fleet = Fleet::new(world.clone(), Spread { split, ..Spread::round_robin(nodes, drives) });
    fleet.network.streams.weather.replace(Weather {
        slow_ppm: options.wire.slow_ppm,
        slow: options.wire.slow.clone(),
        ..Weather::default()
    });
    Rc::new(Wires {
        fleet,
        drives: vec![options.drives; options.sets],
        wire: Rc::new(RefCell::new(options.wire.clone())),
        tamper,
        observer: shared.observer.clone(),
    })
}

fn machine(
    options: &Options,
    prng: &mut Prng,
    wires: Rc<Wires>,
    quorums: fn(usize) -> Quorums,
) -> Machine {
    let latency = match options.slow_disks {
        true => Latency::default().times(20),
        false => Latency::default(),
    };
    let mut places = Vec::new();
    for set in 0..options.sets {
        let place = |position: usize| {
            let length = node::disk_length(options.segments);
            let name = format!("set {set} drive {position}");
            let place = Place::new(name, prng.next_u64(), length, latency.clone());
            place.hasty_operator.set(options.hasty_operators);
            Rc::new(place)
        };
        places.push((0..options.drives).map(place).collect());
    }
    let has_several_pools =
        options.decommission.is_some() || options.full_sets.is_some() || options.reshape.is_some();
    Machine {
        places: Rc::new(places),
        cores: options.cores,
        parity: options.parity,
        sizes: node::sizes(),
        wires,
        skews: Rc::new(options.skews.clone()),
        quorums,
        frames: options.frames,
        // Runs that add or remove pools, compress or mark training data need features of the newest
        // release, so they get no older node.
        has_older_node: options.growth.sets == 0
            && !has_several_pools
            && !options.workload.is_compressible
            && options.workload.training.is_none()
            && options.widening_interval.is_none()
            && prng.clone().coin(),
        admitted_bytes_max: node::ADMITTED_BYTES_MAX,
        credit_bytes: peering::CREDIT_BYTES,
        minio: None,
        mends: true,
        compare_interval: basalt_cluster::workers::comparison::INTERVAL,
        widening_interval: options.widening_interval,
        is_reshaping: options.reshape.is_some(),
        first_level: options.first_level,
        purge_pause: options.purge_pause,
        syncs_records: options.purge_pause.is_some(),
        eviction: options.eviction,
        lost_after: options.lost_after,
        upload_expiry: options.workload.upload_expiry,
        growth: options.growth,
        has_several_pools,
    }
}

async fn script(
    runtime: SimRuntime,
    machine: Machine,
    shared: Rc<Shared>,
    options: Options,
    mut prng: Prng,
) {
    let mut nemesis = Nemesis {
        runtime: runtime.clone(),
        prng: prng.fork(),
        victims: (0..options.sets).map(|_| prng.index(options.drives)).collect(),
        machine,
        shared: shared.clone(),
        faults: options.faults.clone(),
        interval: options.strike_interval,
        misreads: Rc::default(),
    };
    let machine = nemesis.machine.clone();
    let places = machine.places.clone();
    for (places, victim) in places.iter().zip(&nemesis.victims) {
        places[*victim].may_fail.set(true);
    }
    if options.reshape.is_some() {
        reshape::found_and_plan(&mut nemesis).await;
    } else if options.growth.sets > 0 {
        nemesis.found().await;
    }
    nemesis.start(options.shaky_start).await;
    make_buckets(&shared).await;
    let running = Rc::new(Cell::new(options.workload.clients + 1));
    for number in 0..options.workload.clients {
        let mut client = client(number, &runtime, &mut prng, &shared);
        client.hasty = options.nodes > 1;
        let running = running.clone();
        runtime.spawn(async move {
            client.run().await;
            running.set(running.get() - 1);
        });
    }
    let operator = options.decommission.clone().map(|scenario| {
        decommission::Operator::start(
            scenario,
            options.full_sets.clone(),
            client(options.workload.clients, &runtime, &mut prng, &shared),
        )
    });
    let reshaping = options.reshape.map(|scenario| {
        let client = || client(options.workload.clients, &runtime, &mut prng, &shared);
        reshape::Operator::start(scenario, client)
    });
    let (ended, strikes) = (running.clone(), options.strikes);
    runtime.spawn(async move {
        nemesis.run(strikes).await;
        ended.set(ended.get() - 1);
    });
    while running.get() > 0 {
        let pause = prng.duration(Duration::from_millis(100)..Duration::from_secs(4));
        runtime.sleep(pause).await;
        look(&shared).await;
        options.full_sets.iter().for_each(|full| full.change(&mut prng, options.sets));
    }
    options.full_sets.iter().for_each(|full| full.clear());
    let machine = match (operator, reshaping) {
        (Some(operator), _) => operator.finish(&runtime, &shared, machine).await,
        (_, Some(operator)) => operator.finish(&runtime, &shared, machine).await,
        (None, None) => machine,
    };
    come_to_rest(&runtime, &shared, &machine).await;
    widening::await_full_width(&runtime, &shared, &machine).await;
    look(&shared).await;
    let readers = options.workload.clients;
    client(readers, &runtime, &mut prng, &shared).read_all().await;
    if options.nodes > 1 {
        repair_records(&runtime, &shared, &machine, &options).await;
        let gone = nemesis::spared(&mut prng, &machine, options.survivable(), true);
        without(&gone, &runtime, &shared, &machine, async {
            client(readers, &runtime, &mut prng, &shared).read_all().await;
        })
        .await;
        come_to_rest(&runtime, &shared, &machine).await;
        let most = usize::from(options.parity).saturating_sub(1);
        let gone = nemesis::spared(&mut prng, &machine, most, false);
        without(&gone, &runtime, &shared, &machine, async {
            client(readers, &runtime, &mut prng, &shared).write_all().await;
        })
        .await;
        come_to_rest(&runtime, &shared, &machine).await;
    }
    repair_records(&runtime, &shared, &machine, &options).await;
    let away = nemesis::harm_settled(&mut prng, &places, options.survivable());
    client(readers, &runtime, &mut prng, &shared).read_all().await;
    if away {
        places.iter().flatten().for_each(|place| place.plug_in());
    }
    come_to_rest(&runtime, &shared, &machine).await;
    look(&shared).await;
    judge_buckets(&runtime, &shared).await;
    let may_be_apart = options.nodes > 1 || options.faults.contains(&Fault::Clocks);
    write_to_every_bucket(&runtime, &shared, may_be_apart).await;
    let (lost, judged) = shared.observer.verdict();
    shared.note_judged(judged);
    shared.note_lost(lost);
    client(readers, &runtime, &mut prng, &shared).read_all().await;
    for attempt in 0.. {
        if client(readers, &runtime, &mut prng, &shared).remove_versions().await {
            break;
        }
        assert!(attempt < 4, "the versions cannot be removed");
        come_to_rest(&runtime, &shared, &machine).await;
    }
}

/// Kills the nodes in `gone`, runs `work`, and restarts them.
async fn without(
    gone: &[usize],
    runtime: &SimRuntime,
    shared: &Rc<Shared>,
    machine: &Machine,
    work: impl Future<Output = ()>,
) {
    gone.iter().for_each(|node| processes::kill(machine, shared, *node, false));
    work.await;
    gone.iter().for_each(|node| processes::launch(machine, shared, runtime, *node));
    processes::all_serve(shared, runtime, REST_MAX).await;
    // Lets the surviving nodes reconnect to the restarted ones.
    runtime.sleep(LINKS_STAND).await;
}

fn client(number: usize, runtime: &SimRuntime, prng: &mut Prng, shared: &Rc<Shared>) -> Client {
    Client {
        number,
        runtime: runtime.clone(),
        prng: prng.fork(),
        shared: shared.clone(),
        hasty: false,
    }
}

async fn make_buckets(shared: &Rc<Shared>) {
    let node = shared.serving().first().cloned().expect("it was started");
    let store = &node.stores[0];
    // While sets are being added their maps change, so a write's outcome may be unknown.
    for bucket in [clients::BUCKETS[0], clients::BUCKETS[versions::KEEPS]] {
        match store.buckets().create(bucket).await {
            Err(Error::Unknown { .. }) => match store.buckets().create(bucket).await {
                Ok(_) | Err(Error::BucketExists) => {}
                Err(error) => panic!("a sound node makes buckets: {error}"),
            },
            made => drop(made.expect("a sound node makes buckets")),
        }
        while let Some(training) = shared.options.training {
            match store.buckets().set_training(bucket, Some(training)).await {
                Err(Error::Unknown { .. } | Error::Conflict) => {}
                Ok(()) => break,
                Err(error) => panic!("a sound node marks buckets: {error}"),
            }
        }
    }
    let start = node.cores[0].now();
    let bucket = clients::BUCKETS[versions::KEEPS];
    let buckets = store.buckets();
    let keep =
        || buckets.set_versioning(bucket, Versioning::Enabled, VersioningExclusions::default());
    let mut kept = keep().await;
    while let Err(Error::Unknown { .. } | Error::Conflict) = kept {
        kept = keep().await;
    }
    kept.expect("a sound node keeps versions");
    shared.with(&clients::Name::Versioning, |register| {
        let (end, client) = (node.cores[0].now(), "the beginning".to_owned());
        register.write(start, Some(end), Need::Anything, Some(1), client);
    });
}

async fn look(shared: &Rc<Shared>) {
    inspect::look(&shared.hosts(), &shared.observer).await;
}
