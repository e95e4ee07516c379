//! Counts the drive I/O of objects and ranges by size, on a simulated set of 12+4 drives. To see
//! the tables, run `cargo test -p basalt-store --test drive_io -- --nocapture`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::sim::{IoCounts, Latency, SimDisk, SimRuntime, SimStorage, Simulation};
use basalt_engine::units::{BlockCount, DeploymentId, DriveId, DriveIndex, Epoch, SetIndex};
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_sets::api::{Body, Condition, PartName, Put, StorageClass};
use basalt_store::{
    BytesSource, ClassParity, Deployment, LOST_AFTER, ObjectBody, PART_BYTES_MIN, Span, Store,
};
use bytes::Bytes;
use futures_util::future::join_all;

const DRIVES: u8 = 16;
const DEPLOYMENT: DeploymentId = DeploymentId(7);
const BUCKET: &str = "bucket";
const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// How a drive fails its shard reads.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Offline,
    Corrupt,
    Hung,
}

#[derive(Clone)]
struct Set {
    runtime: SimRuntime,
    disks: Vec<SimDisk>,
    drives: Vec<Rc<Drive<SimRuntime, SimStorage>>>,
    shard_requests: Rc<Cell<u64>>,
    faults: [Option<Fault>; DRIVES as usize],
    /// The simulated time that the network adds to each request.
    round_trip: Duration,
    read_budget_bytes: u64,
}

impl Mailbox for Set {
    fn drive_count(&self, _: SetIndex) -> usize {
        self.drives.len()
    }

    fn remote_node(&self, _: SetIndex, _: DriveIndex) -> Option<NodeIndex> {
        None
    }

    fn send(&self, _: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        use Request::{ReadRun, ReadSmall, StageOpen, StageSeal, StageSmall, StageWrite};
        let (sender, replies) = Replies::expect(requests.len());
        for (index, request) in requests {
            match request {
                ReadRun { .. }
                | ReadSmall { .. }
                | StageSmall { .. }
                | Request::StageWhole { .. }
                | StageOpen { .. }
                | StageWrite { .. }
                | StageSeal { .. } => self.shard_requests.update(|count| count + 1),
                // The corruption is only in the reply, so the drive must keep its shard.
                Request::DoubtShard { .. } => continue,
                _ => {}
            }
            let (drive, sender) = (Rc::clone(&self.drives[usize::from(index.0)]), sender.clone());
            let fault = self.faults[usize::from(index.0)];
            let (clock, round_trip) = (self.runtime.clone(), self.round_trip);
            self.runtime.spawn(async move {
                if !round_trip.is_zero() {
                    clock.sleep(round_trip).await;
                }
                let mut reply = drive.handle(request).await;
                if let (Reply::Run(run), Some(fault)) = (&mut reply, fault) {
                    match fault {
                        Fault::Offline => {
                            reply = Reply::Failed(Error::Unavailable { reason: "off" })
                        }
                        Fault::Corrupt => *run.buffer.last_mut().expect("a block") ^= 1,
                        Fault::Hung => std::future::pending().await,
                    }
                }
                sender.send(index, reply);
            });
        }
        replies
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.send(set, requests)
    }
}

impl Set {
    async fn format(runtime: SimRuntime) -> Self {
        let member = |position| Member { drive: DriveId(u128::from(position) + 1), voting: true };
        let map =
            SetMap { epoch: Epoch(1), generation: 0, drives: (0..DRIVES).map(member).collect() };
        let (mut disks, mut drives) = (Vec::new(), Vec::new());
        for position in 0..DRIVES {
            let disk = SimDisk::new(position.into(), BlockCount(1 << 18));
            disk.set_latency(Latency { slow_ppm: 0, ..Latency::default() });
            let options = FormatOptions {
                drive: member(position).drive,
                deployment: DEPLOYMENT,
                set: SetIndex(0),
                position,
                sets: Default::default(),
                map: map.clone(),
                level: Default::default(),
                journal_blocks: None,
                segment_blocks: None,
            };
            Drive::format(&runtime, &disk.open(&runtime), &options).await.expect("formatted");
            let drive = Drive::open(runtime.clone(), disk.open(&runtime)).await.expect("opened");
            drive.mark_formed().await.expect("formed");
            disks.push(disk);
            drives.push(drive);
        }
        Self {
            runtime,
            disks,
            drives,
            shard_requests: Rc::default(),
            faults: [None; _],
            round_trip: Duration::ZERO,
            read_budget_bytes: 64 * MIB,
        }
    }

    /// Reopens the drives, so that they have nothing cached.
    async fn restart(mut self) -> Self {
        for (drive, disk) in self.drives.iter_mut().zip(&self.disks) {
            drive.close().await.expect("closed");
            let storage = disk.open(&self.runtime);
            *drive = Drive::open(self.runtime.clone(), storage).await.expect("opened");
        }
        self
    }

    fn store(&self) -> Store {
        let deployment = Deployment {
            id: DEPLOYMENT,
            founded_sets: 1,
            has_several_pools: false,
            removed: Default::default(),
            maps: vec![self.drives[0].map()],
            parity: vec![ClassParity { standard: 4, reduced_redundancy: 1 }],
            part_bytes_min: PART_BYTES_MIN,
            lost_after: LOST_AFTER,
            admitted_bytes_max: self.read_budget_bytes,
        };
        Store::new(self.clone(), self.runtime.clone(), deployment)
    }

    fn random_body(&self, bytes: u64) -> Bytes {
        let words = (0..bytes.div_ceil(8)).map(|_| self.runtime.random_u64().to_le_bytes());
        Bytes::from(words.collect::<Vec<_>>().into_flattened()).slice(..bytes as usize)
    }

    /// The shard requests, drive operations and KiB of `work`, divided by `count` and rounded up.
    async fn cost(
        &self,
        direction: fn(IoCounts) -> (u64, u64),
        count: u64,
        work: impl Future<Output = ()>,
    ) -> [u64; 3] {
        let totals = || {
            let (operations, bytes): (Vec<_>, Vec<_>) =
                self.disks.iter().map(|disk| direction(disk.counts())).unzip();
            [self.shard_requests.get(), operations.iter().sum(), bytes.iter().sum::<u64>() / KIB]
        };
        let before = totals();
        work.await;
        let after = totals();
        std::array::from_fn(|column| (after[column] - before[column]).div_ceil(count))
    }
}

fn reads(counts: IoCounts) -> (u64, u64) {
    (counts.reads, counts.read_bytes)
}

fn writes(counts: IoCounts) -> (u64, u64) {
    (counts.writes, counts.written_bytes)
}

fn on_new_set(test: impl AsyncFnOnce(Set, Store) + 'static) {
    let simulation = Simulation::new(1);
    let runtime = simulation.group();
    simulation.block_on(&runtime.clone(), async move {
        let set = Set::format(runtime).await;
        let store = set.store();
        store.buckets().create(BUCKET).await.expect("created");
        test(set, store).await;
    });
}

async fn put(store: &Store, key: u64, body: &Bytes) {
    let put = Put {
        bucket: BUCKET.into(),
        key: key.to_string().into(),
        size: body.len() as u64,
        class: StorageClass::Standard,
        metadata: Default::default(),
        tags: Default::default(),
        condition: Condition::default(),
    };
    Box::pin(store.objects().put(put, &mut BytesSource::new(body.clone()))).await.expect("stored");
}

/// Uploads `body` in parts of `part_bytes`.
async fn upload(store: &Store, key: u64, body: &Bytes, part_bytes: u64) {
    let (uploads, key) = (store.uploads(), key.to_string().into());
    let id = uploads.create(BUCKET, &key, Default::default()).await.expect("created");
    let mut parts = Vec::new();
    for (number, part) in (1..).zip(body.chunks(part_bytes as usize)) {
        let (size, mut source) = (part.len() as u64, BytesSource::new(body.slice_ref(part)));
        let stored = Box::pin(uploads.put_part(BUCKET, &key, &id, number, size, &mut source)).await;
        let etag = stored.expect("stored").etag.to_string();
        parts.push(PartName { number, etag, checksums: Vec::new() });
    }
    let (condition, claims) = Default::default();
    uploads.complete(BUCKET, &key, &id, &parts, condition, &claims).await.expect("completed");
}

async fn open(store: &Store, key: u64, span: Span) -> ObjectBody {
    let key = key.to_string().into();
    let (_, read) = store.objects().get(BUCKET, &key, None, |_| Some(span)).await.expect("found");
    read.expect("a body")
}

async fn get_and_compare(store: &Store, key: u64, body: &Bytes, start: u64, length: u64) {
    let span = Span { start, end: start + length };
    let (mut read, mut received) = (open(store, key, span).await, Vec::new());
    while let Some(bytes) = read.next().await.expect("readable") {
        received.extend_from_slice(&bytes);
    }
    assert!(received == body[start as usize..span.end as usize], "wrong bytes in {span:?}");
}

#[expect(clippy::print_stdout, reason = "the table is a result of the test")]
fn check_row(name: &str, kib: u64, cost: [u64; 3], limits: [u64; 3]) {
    let [requests, operations, moved] = cost;
    println!(
        "{name:5} {kib:4} KiB: {requests:2} shard requests, {operations:2} drive operations, {moved:4} KiB"
    );
    let is_within = cost.iter().zip(&limits).all(|(cost, limit)| cost <= limit);
    assert!(is_within, "a {name} of {kib} KiB costs {cost:?}, and the limits are {limits:?}");
}

/// The PUTs run one at a time, so they share no journal write. Their cost includes the record and
/// a share of the checkpoint that packs small shards.
#[test]
fn objects_stay_within_their_drive_io() {
    const OBJECTS: u64 = 32;
    for (kib, put_limits, get_limits) in [
        (16, [16, 56, 240], [12, 12, 66]),
        (64, [16, 56, 370], [12, 12, 114]),
        (256, [16, 56, 890], [12, 12, 306]),
        (768, [16, 60, 1210], [12, 12, 768]),
        (1024, [48, 60, 1650], [12, 12, 1104]),
    ] {
        on_new_set(async move |set, store| {
            let body = set.random_body(kib * KIB);
            let puts = async {
                for key in 0..OBJECTS {
                    put(&store, key, &body).await;
                }
                for drive in &set.drives {
                    drive.checkpoint().await.unwrap();
                }
            };
            check_row("PUT", kib, set.cost(writes, OBJECTS, puts).await, put_limits);
            let gets = async || {
                for key in 0..OBJECTS {
                    get_and_compare(&store, key, &body, 0, kib * KIB).await;
                }
            };
            // The first round loads the index pages.
            gets().await;
            check_row("GET", kib, set.cost(reads, OBJECTS, gets()).await, get_limits);
        });
    }
}

#[test]
fn ranges_stay_within_their_drive_io() {
    const RANGES: u64 = 64;
    on_new_set(async |set, store| {
        let body = set.random_body(10 << 20);
        put(&store, 0, &body).await;
        for (kib, limits) in
            [(16, [2, 2, 26]), (64, [2, 2, 72]), (256, [2, 2, 270]), (1024, [6, 6, 1050])]
        {
            let gets = async {
                for number in 0..RANGES {
                    get_and_compare(&store, 0, &body, number * 140_009, kib * KIB).await;
                }
            };
            check_row("range", kib, set.cost(reads, RANGES, gets).await, limits);
        }
    });
}

#[test]
fn ranges_are_exact_with_up_to_four_faulty_drives() {
    on_new_set(async |set, store| {
        let below = |limit| set.runtime.random_u64() % limit;
        // A short stripe, two whole ones, and two runs with a short last stripe.
        for size in [800_001, 6 * MIB, 13_000_000] {
            let body = set.random_body(size);
            put(&store, size, &body).await;
            for _ in 0..200 {
                let mut faulty = set.clone();
                for _ in 0..below(5) {
                    let fault = [Fault::Offline, Fault::Corrupt, Fault::Hung][below(3) as usize];
                    faulty.faults[below(DRIVES.into()) as usize] = Some(fault);
                }
                let step = [1, 64 * KIB][below(2) as usize];
                let start = (size - 1 - below(size.min(4 * MIB))) / step * step;
                let length = (1 + below(KIB << below(13))).next_multiple_of(step).min(size - start);
                // A new store does not know yet which drives to avoid.
                get_and_compare(&faulty.store(), size, &body, start, length).await;
            }
        }
    });
}

#[test]
fn a_degraded_range_rebuilds_only_the_blocks_that_it_needs() {
    const UNIT: u64 = 256 * KIB;
    on_new_set(async |set, store| {
        let body = set.random_body(6 * MIB);
        put(&store, 0, &body).await;
        let object = store.objects().object(BUCKET, &"0".into(), None, false).await.unwrap();
        let mut faulty = set.clone();
        faulty.faults[usize::from(object.record.payload(0).drive_of(11).0)] = Some(Fault::Offline);
        // Each range has 8 KiB on that drive: within its piece, at its start, and at the end of the stripe.
        for (start, kib, limit) in [
            (11 * UNIT + 128 * KIB, 8, 160),
            (7 * UNIT + 8 * KIB, 1024, 1450),
            (12 * UNIT - 8 * KIB, 16, 180),
        ] {
            // The first read finds that the drive is offline, and the second plans for it.
            let store = faulty.store();
            for limits in [[18, 30, 2 * limit], [13, 13, limit]] {
                let get = get_and_compare(&store, 0, &body, start, kib * KIB);
                check_row("range", kib, set.cost(reads, 1, get).await, limits);
            }
            assert_eq!(store.payload_io().windows().rebuilt_missing, 2);
        }
    });
}

#[test]
fn ranges_of_an_object_with_a_manifest_stay_within_their_drive_io() {
    const RANGES: u64 = 64;
    on_new_set(async |set, store| {
        let (size, body) = (100 * MIB, set.random_body(100 * MIB));
        upload(&store, 0, &body, 5 * MIB).await;
        let set = set.restart().await;
        let store = set.store();
        let cost =
            |start, length| set.cost(reads, 1, get_and_compare(&store, 0, &body, start, length));
        // The first request loads the manifest and the index pages.
        cost(0, 8).await;
        check_row("tail", 0, cost(size - 8, 8).await, [1, 2, 8]);
        check_row("tail", 0, cost(size - 8, 8).await, [1, 1, 4]);
        check_row("range", 1024, cost(51 * MIB + 100_000, MIB).await, [5, 10, 1100]);
        // These also cover short stripes and the ends of parts. The second round has cached checksums.
        for limits in [[7, 10, 1100], [7, 7, 1060]] {
            let gets = async {
                for number in 0..RANGES {
                    get_and_compare(&store, 0, &body, number * 1_600_033, MIB).await;
                }
            };
            check_row("range", 1024, set.cost(reads, RANGES, gets).await, limits);
        }

        let (objects, key) = (store.objects(), "0".into());
        let object = objects.object(BUCKET, &key, None, false).await.unwrap();
        for (objects, requests) in [(objects.clone(), 0), (objects.for_verification(), 12)] {
            let list = async { assert_eq!(objects.parts_of(&object).await.unwrap().len(), 20) };
            assert_eq!(set.cost(reads, 1, list).await[0], requests);
        }
        let for_healing = async {
            store.payload_io().payloads_of(&object.key, &object.record).await.unwrap();
        };
        assert_eq!(set.cost(reads, 1, for_healing).await[0], 12);
    });
}

#[test]
fn an_object_in_parts_streams_within_a_round_trip_of_a_single_part() {
    on_new_set(async |set, store| {
        let body = set.random_body(40 * MIB);
        put(&store, 1, &body).await;
        upload(&store, 8, &body, 5 * MIB).await;
        let set = Set { round_trip: Duration::from_millis(40), ..set.restart().await };
        let store = set.store();
        // The first request also reads the bucket.
        get_and_compare(&store, 1, &body, 0, 1).await;
        let round_trips = async |key| {
            let began = set.runtime.now();
            get_and_compare(&store, key, &body, 0, 40 * MIB).await;
            set.runtime.now().since(began).as_micros() / set.round_trip.as_micros()
        };
        let (single, in_parts) = (round_trips(1).await, round_trips(8).await);
        println!("40 MiB: {single} round trips in one part, {in_parts} in eight");
        assert!(in_parts <= 7 && in_parts <= single + 1);
    });
}

#[test]
fn prefetched_parts_yield_to_slow_clients_and_small_budgets() {
    on_new_set(async |set, store| {
        let (size, body) = (20 * MIB, set.random_body(20 * MIB));
        upload(&store, 0, &body, 5 * MIB).await;

        let mut read = open(&store, 0, Span { start: 0, end: size }).await;
        let mut at = read.next().await.unwrap().unwrap().len();
        assert!(store.admitted_bytes() >= size, "all parts are prefetched");
        while at < body.len() {
            assert!(read.release().await);
            assert_eq!(store.admitted_bytes(), 0);
            let bytes = read.next().await.unwrap().unwrap();
            assert!(bytes == body[at..][..bytes.len()], "wrong bytes at {at}");
            at += bytes.len();
            // A window of 64 KiB is rounded up to whole blocks.
            assert!(store.admitted_bytes() <= 72 * KIB, "a long window at {at}");
        }
        drop(read);

        for budget in [MIB, 8 * MIB, 16 * MIB] {
            let store = Set { read_budget_bytes: budget, ..set.clone() }.store();
            let get = |number| get_and_compare(&store, 0, &body, number * MIB, size - number * MIB);
            join_all((0..6).map(get)).await;
            assert_eq!(store.admitted_bytes(), 0);
        }
    });
}
