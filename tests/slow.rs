//! The effect of a slow, hung or missing drive on request latency, compared with the same simulated
//! cluster when healthy. Time is virtual, so results are deterministic and independent of the
//! machine.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::supervisor::Sizes;
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Latency, SimRuntime, Simulation, WallSkew};
use basalt_net::quorum::Quorums;
use basalt_sets::error::SourceError;
use basalt_store::{Body, BodyDigests, Checksum, Condition, Put, Source, Span, StorageClass};
use basalt_world::clients::{Shared, Workload};
use basalt_world::drive_location::Place;
use basalt_world::mailbox::{Wire, Wires};
use basalt_world::node::{self, Growth, Machine, SimStore};
use basalt_world::processes::{self, Fleet, Spread};
use basalt_world::scripted::{ScriptedCluster, Setting, tell};
use bytes::Bytes;
use futures_util::future::join_all;

const NODES: usize = 4;
const DRIVES: usize = 16;
const PARITY: u8 = 4;
const BUCKET: &str = "bucket";
const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 1 << 20;
const SMALL_REQUESTS: usize = 1_000;
const LARGE_REQUESTS: usize = 400;
/// Enough objects that a single outlier does not determine the 99th percentile.
const NAMES: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Whole,
    /// One drive takes ten times as long as the others.
    SlowDrive,
    HungDrive,
    DeadNode,
}

/// The 99th percentile of each kind of request.
#[derive(Clone, Copy, Debug)]
struct Latencies {
    put_small: Duration,
    get_small: Duration,
    put_large: Duration,
    get_large: Duration,
}

#[test]
fn a_slow_or_missing_drive_adds_little_latency() {
    let whole = run(State::Whole);
    println!("{whole:?}");
    // With one node offline, too few drives remain for the fast quorum, so a PUT needs two rounds.
    let limits =
        [(State::SlowDrive, 1.5, 1.3), (State::HungDrive, 1.5, 1.3), (State::DeadNode, 1.2, 1.2)];
    for (state, put, get) in limits {
        let now = run(state);
        let times =
            |of: fn(&Latencies) -> Duration| of(&now).as_secs_f64() / of(&whole).as_secs_f64();
        let puts = [times(|of| of.put_small), times(|of| of.put_large)];
        let gets = [times(|of| of.get_small), times(|of| of.get_large)];
        println!("{state:?}: PUT {puts:.2?}, GET {gets:.2?} times; {now:?}");
        assert!(puts.iter().all(|times| *times <= put), "{state:?}: PUT {puts:.2?}");
        assert!(gets.iter().all(|times| *times <= get), "{state:?}: GET {gets:.2?}");
    }
}

/// All drives are now fast and now thirty times as slow, and any of them may take a hundred times as long for a read.
#[test]
fn a_healthy_set_is_not_decoded_however_busy_it_is() {
    for readers in [1, 16] {
        let latency = Latency { slow_ppm: 20_000, ..Latency::default() };
        let setting = Setting {
            drives: DRIVES,
            parity: PARITY,
            latency: latency.clone(),
            // An object that is written before the level rises is not compressed, and its readers share windows.
            first_level: FeatureLevel::NEWEST,
            ..Setting::default()
        };
        let (learnt, windows) = tell(7, setting, async move |story: &ScriptedCluster| {
            let (world, store) = (&story.world, story.store());
            puts(world, &store, "large", LARGE_BYTES, 32).await;
            story.pass(Duration::from_secs(60)).await;
            let pass = async || {
                for times in [1, 30, 1, 5] {
                    for place in &story.machine.places[0] {
                        place.disk().expect("it was formatted").set_latency(latency.times(times));
                    }
                    join_all((0..readers).map(|_| gets(world, &store, "large", 32))).await;
                }
            };
            // Until most drives have had such a slow read, it is indistinguishable from a hung
            // drive.
            pass().await;
            let learnt = store.payload_io().windows();
            for _ in 0..32 / readers {
                pass().await;
            }
            (learnt, store.payload_io().windows())
        });
        println!("{readers} readers: {windows:?}, of which at first {learnt:?}");
        assert_eq!((windows.read - learnt.read, windows.rebuilt_missing), (4096, 0));
        assert!((windows.rebuilt_slow - learnt.rebuilt_slow) * 1000 < 4096, "{windows:?}");
    }
}

fn run(state: State) -> Latencies {
    let simulation = Simulation::new(7);
    let world = simulation.group();
    let shared = Shared::new(Workload::none(), NODES);
    let spread = Spread::round_robin(NODES, DRIVES);
    let wires = Rc::new(Wires {
        fleet: Fleet::new(world.clone(), spread),
        drives: vec![DRIVES],
        wire: Rc::new(RefCell::new(Wire::sound())),
        tamper: None,
        observer: shared.observer.clone(),
    });
    // No random slow operations, because they would dominate the 99th percentile.
    let latency = Latency { slow_ppm: 0, ..Latency::default() };
    let place = |position: usize| {
        let (name, length) = (format!("drive {position}"), node::disk_length(100));
        Rc::new(Place::new(name, position as u64, length, latency.clone()))
    };
    let machine = Machine {
        admitted_bytes_max: node::ADMITTED_BYTES_MAX,
        credit_bytes: basalt_world::peering::CREDIT_BYTES,
        minio: None,
        places: Rc::new(vec![(0..DRIVES).map(place).collect()]),
        cores: 1,
        parity: PARITY,
        // The least index memory that a node gives a drive. Without a cache, the results would
        // depend on the current number of runs.
        sizes: Sizes { memory_bytes: 16 << 20, ..node::sizes() },
        wires,
        skews: Rc::new(vec![WallSkew::default(); NODES]),
        quorums: Quorums::of,
        frames: false,
        has_older_node: false,
        mends: false,
        first_level: Default::default(),
        purge_pause: None,
        syncs_records: false,
        compare_interval: basalt_cluster::workers::comparison::INTERVAL,
        widening_interval: None,
        is_reshaping: false,
        eviction: Default::default(),
        lost_after: Duration::from_secs(3600),
        upload_expiry: None,
        has_several_pools: false,
        growth: Growth::default(),
    };
    let measured = Rc::new(Cell::new(None));
    let script = script(world.clone(), machine, shared, state, latency, measured.clone());
    simulation.block_on(&world, script);
    measured.get().expect("it was measured")
}

async fn script(
    world: SimRuntime,
    machine: Machine,
    shared: Rc<Shared>,
    state: State,
    latency: Latency,
    measured: Rc<Cell<Option<Latencies>>>,
) {
    (0..NODES).for_each(|node| processes::launch(&machine, &shared, &world, node));
    processes::all_serve(&shared, &world, Duration::from_secs(60)).await;
    world.sleep(Duration::from_secs(2)).await;
    let store = shared.serving()[0].stores[0].clone();
    store.buckets().create(BUCKET).await.expect("a sound cluster makes buckets");
    measure(&world, &store, 50, 50).await;
    // The last node's disk, because clients use the first node.
    let disk = machine.places[0][NODES - 1].disk().expect("it was formatted");
    match state {
        State::Whole => {}
        State::SlowDrive => disk.set_latency(latency.times(10)),
        State::HungDrive => disk.stall(),
        State::DeadNode => processes::kill(&machine, &shared, NODES - 1, false),
    }
    measured.set(Some(measure(&world, &store, SMALL_REQUESTS, LARGE_REQUESTS).await));
}

/// Measures each kind of request, one request at a time.
async fn measure(world: &SimRuntime, store: &SimStore, small: usize, large: usize) -> Latencies {
    Latencies {
        put_small: puts(world, store, "small", SMALL_BYTES, small).await,
        get_small: gets(world, store, "small", small).await,
        put_large: puts(world, store, "large", LARGE_BYTES, large).await,
        get_large: gets(world, store, "large", large).await,
    }
}

async fn puts(
    world: &SimRuntime,
    store: &SimStore,
    name: &str,
    bytes: usize,
    count: usize,
) -> Duration {
    let mut took = Vec::new();
    for number in 0..count {
        let put = Put {
            bucket: BUCKET.to_owned(),
            key: key(name, number),
            size: bytes as u64,
            class: StorageClass::Standard,
            metadata: Vec::new(),
            tags: Vec::new(),
            condition: Condition::None,
        };
        let start = world.now();
        let mut body = Zeros(Some(Bytes::from(vec![0; bytes])));
        store.objects().put(put, &mut body).await.expect("enough drives answer");
        took.push(world.now().since(start));
    }
    percentile(took)
}

async fn gets(world: &SimRuntime, store: &SimStore, name: &str, count: usize) -> Duration {
    let mut took = Vec::new();
    for number in 0..count {
        let start = world.now();
        let whole = |info: &basalt_store::ObjectInfo| Some(Span { start: 0, end: info.size });
        let got = store.objects().get(BUCKET, &key(name, number), None, whole).await;
        let mut body = got.expect("enough drives answer").1.expect("a span was asked for");
        while body.next().await.expect("enough shards come").is_some() {}
        took.push(world.now().since(start));
    }
    percentile(took)
}

fn key(name: &str, number: usize) -> Bytes {
    Bytes::from(format!("{name}/{}", number % NAMES))
}

fn percentile(mut took: Vec<Duration>) -> Duration {
    took.sort_unstable();
    took[took.len() * 99 / 100]
}

struct Zeros(Option<Bytes>);

impl Source for Zeros {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        Ok(self.0.take())
    }
    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
