//! Counts the drive I/O of objects and ranges by size, on a simulated set of 12+4 drives. To see
//! the tables, run `cargo test -p basalt-store --test drive_io -- --nocapture`.

use std::cell::Cell;
use std::rc::Rc;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::{Random, Spawn};
use basalt_engine::sim::{IoCounts, Latency, SimDisk, SimRuntime, SimStorage, Simulation};
use basalt_engine::units::{BlockCount, DeploymentId, DriveId, DriveIndex, Epoch, SetIndex};
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_store::api::{Body, Condition, Put, StorageClass};
use basalt_store::{BytesSource, ClassParity, Deployment, LOST_AFTER, PART_BYTES_MIN, Span, Store};
use bytes::Bytes;

const DRIVES: u8 = 16;
const DEPLOYMENT: DeploymentId = DeploymentId(7);
const BUCKET: &str = "bucket";
const KIB: u64 = 1024;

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
                | StageOpen { .. }
                | StageWrite { .. }
                | StageSeal { .. } => self.shard_requests.update(|count| count + 1),
                // The corruption is only in the reply, so the drive must keep its shard.
                Request::DoubtShard { .. } => continue,
                _ => {}
            }
            let (drive, sender) = (Rc::clone(&self.drives[usize::from(index.0)]), sender.clone());
            let fault = self.faults[usize::from(index.0)];
            self.runtime.spawn(async move {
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
        Self { runtime, disks, drives, shard_requests: Rc::default(), faults: [None; _] }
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
            admitted_bytes_max: 64 << 20,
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

async fn get_and_compare(store: &Store, key: u64, body: &Bytes, start: u64, length: u64) {
    let (key, span) = (key.to_string().into(), Span { start, end: start + length });
    let (_, read) = store.objects().get(BUCKET, &key, None, |_| Some(span)).await.expect("found");
    let (mut read, mut received) = (read.expect("a body"), Vec::new());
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
            [(16, [2, 3, 30]), (64, [2, 4, 85]), (256, [5, 10, 310]), (1024, [12, 23, 1150])]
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
        // A short last stripe, a whole one, and two runs.
        for size in [800_001, 1536 * KIB, 13_000_000] {
            let body = set.random_body(size);
            put(&store, size, &body).await;
            for _ in 0..200 {
                let mut faulty = set.clone();
                for _ in 0..below(5) {
                    let fault = [Fault::Offline, Fault::Corrupt, Fault::Hung][below(3) as usize];
                    faulty.faults[below(DRIVES.into()) as usize] = Some(fault);
                }
                let step = [1, 64 * KIB][below(2) as usize];
                let start = (size - 1 - below(size.min(2 << 20))) / step * step;
                let length = (1 + below(KIB << below(12))).next_multiple_of(step).min(size - start);
                // A new store does not know yet which drives to avoid.
                get_and_compare(&faulty.store(), size, &body, start, length).await;
            }
        }
    });
}
