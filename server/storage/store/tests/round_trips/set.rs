//! A set of simulated drives, by default 12+4, whose mailbox counts requests and can inject faults.
//!
//! Round trips are counted by causality, not by time: a request belongs to the round trip after the
//! latest one of which a reply had arrived when it was sent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::sim::{Latency, SimDisk, SimRuntime, SimStorage, Simulation};
use basalt_engine::units::{BlockCount, DeploymentId, DriveId, DriveIndex, Epoch, SetIndex};
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_sets::api::{Body, Condition, Put, Source, StorageClass};
use basalt_store::{
    BytesSource, ClassParity, Deployment, Error, LOST_AFTER, ObjectBody, PART_BYTES_MIN, Store,
};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

pub(crate) const BUCKET: &str = "bucket";
pub(crate) const KIB: u64 = 1024;
const DEPLOYMENT: DeploymentId = DeploymentId(7);
/// Lets concurrent tasks send their requests before the first reply arrives.
const NETWORK_DELAY: Duration = Duration::from_micros(200);

pub(crate) type SimDrive = Rc<Drive<SimRuntime, SimStorage>>;
type Serve = dyn Fn(DriveIndex, SimDrive, Request) -> LocalBoxFuture<'static, Reply>;

#[derive(Clone)]
pub(crate) struct Set {
    pub(crate) runtime: SimRuntime,
    /// Applies to stores that are created later. Off by default, so that repeated GETs read shards.
    pub(crate) has_read_copies: bool,
    pub(crate) disks: Vec<SimDisk>,
    drives: Vec<SimDrive>,
    serve: Rc<RefCell<Rc<Serve>>>,
    /// Each measurement has its own counter, which replies to earlier requests do not raise.
    round_trips: Rc<RefCell<Rc<Cell<u32>>>>,
    requests: Rc<RefCell<BTreeMap<&'static str, usize>>>,
}

#[derive(Debug)]
pub(crate) struct Cost {
    pub(crate) round_trips: u32,
    pub(crate) drive_reads: u64,
    requests: BTreeMap<&'static str, usize>,
}

impl Cost {
    pub(crate) fn requests(&self, kind: &str) -> usize {
        self.requests.get(kind).copied().unwrap_or(0)
    }

    pub(crate) fn all_requests(&self) -> usize {
        self.requests.values().sum()
    }
}

fn kind(request: &Request) -> &'static str {
    match request {
        Request::DigestWithShard { .. } => "DigestWithShard",
        Request::ReadSmall { .. } => "ReadSmall",
        Request::ReadCopy { .. } => "ReadCopy",
        Request::OfferReadCopy { .. } => "OfferReadCopy",
        Request::DoubtShard { .. } => "DoubtShard",
        Request::StageWhole { .. } => "StageWhole",
        Request::StageOpen { .. } => "StageOpen",
        _ => "other",
    }
}

impl Mailbox for Set {
    fn drive_count(&self, _: SetIndex) -> usize {
        self.drives.len()
    }

    fn remote_node(&self, _: SetIndex, _: DriveIndex) -> Option<NodeIndex> {
        None
    }

    fn send(&self, _: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let (sender, replies) = Replies::expect(requests.len());
        let round_trip = self.round_trips.borrow().get() + 1;
        for (index, request) in requests {
            *self.requests.borrow_mut().entry(kind(&request)).or_default() += 1;
            let drive = Rc::clone(&self.drives[usize::from(index.0)]);
            let reply = self.serve.borrow()(index, drive, request);
            let (sender, round_trips) = (sender.clone(), self.round_trips.borrow().clone());
            let runtime = self.runtime.clone();
            self.runtime.spawn(async move {
                runtime.sleep(NETWORK_DELAY).await;
                let reply = reply.await;
                round_trips.update(|latest| latest.max(round_trip));
                sender.send(index, reply);
            });
        }
        replies
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.send(set, requests)
    }
}

fn serve_normally() -> Rc<Serve> {
    Rc::new(|_, drive, request| Box::pin(async move { drive.handle(request).await }))
}

impl Set {
    async fn format(runtime: SimRuntime, count: u8) -> Self {
        let member = |position| Member { drive: DriveId(u128::from(position) + 1), voting: true };
        let map =
            SetMap { epoch: Epoch(1), generation: 0, drives: (0..count).map(member).collect() };
        let (mut disks, mut drives) = (Vec::new(), Vec::new());
        for position in 0..count {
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
        let (round_trips, requests) = Default::default();
        let serve = Rc::new(RefCell::new(serve_normally()));
        Self { runtime, has_read_copies: false, disks, drives, serve, round_trips, requests }
    }

    /// Restarts the drives, with this much memory for each index. Earlier stores become useless.
    pub(crate) async fn restart(&mut self, memory_bytes: u64) {
        for (drive, disk) in self.drives.iter_mut().zip(&self.disks) {
            drive.close().await.expect("closed");
            let (runtime, storage) = (self.runtime.clone(), disk.open(&self.runtime));
            let opening = Drive::open_within(runtime, storage, Default::default(), memory_bytes);
            *drive = opening.await.expect("opened");
        }
    }

    /// The store of a core that has just started.
    pub(crate) fn store(&self) -> Store {
        self.store_within(64 << 20)
    }

    pub(crate) fn store_within(&self, admitted_bytes_max: u64) -> Store {
        let deployment = Deployment {
            id: DEPLOYMENT,
            founded_sets: 1,
            has_several_pools: false,
            removed: Default::default(),
            maps: vec![self.drives[0].map()],
            parity: vec![ClassParity {
                standard: 4.min(self.drives.len() as u8 / 2),
                reduced_redundancy: 1,
            }],
            part_bytes_min: PART_BYTES_MIN,
            lost_after: LOST_AFTER,
            admitted_bytes_max,
        };
        let store = Store::new(self.clone(), self.runtime.clone(), deployment);
        store.payload_io().enable_read_copies(self.has_read_copies);
        store
    }

    /// Has `serve` answer all requests, until [`Self::end_faults`].
    pub(crate) fn inject(
        &self,
        serve: impl AsyncFn(DriveIndex, SimDrive, Request) -> Reply + 'static,
    ) {
        let serve = Rc::new(serve);
        self.serve.replace(Rc::new(move |index, drive, request| {
            let serve = Rc::clone(&serve);
            Box::pin(async move { serve(index, drive, request).await })
        }));
    }

    pub(crate) fn end_faults(&self) {
        self.serve.replace(serve_normally());
    }

    pub(crate) fn random_body(&self, bytes: u64) -> Bytes {
        let words = (0..bytes.div_ceil(8)).map(|_| self.runtime.random_u64().to_le_bytes());
        Bytes::from(words.collect::<Vec<_>>().into_flattened()).slice(..bytes as usize)
    }

    pub(crate) async fn cost(&self, work: impl Future<Output = ()>) -> Cost {
        let drive_reads = || self.disks.iter().map(SimDisk::reads).sum::<u64>();
        self.pause().await;
        let reads_before = drive_reads();
        self.requests.take();
        self.round_trips.take();
        Box::pin(work).await;
        let (round_trips, requests) = (self.round_trips.borrow().get(), self.requests.take());
        self.pause().await;
        Cost { round_trips, requests, drive_reads: drive_reads() - reads_before }
    }

    pub(crate) fn read_copy_bytes(&self) -> u64 {
        self.drives.iter().map(|drive| drive.read_copy_bytes()).sum()
    }

    /// Lets the drives finish the requests that no caller waits for, in virtual time.
    async fn pause(&self) {
        self.runtime.sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn on_new_set(test: impl AsyncFnOnce(Set, Store) + 'static) {
    on_set_of(16, 1, test);
}

pub(crate) fn on_set_of(drives: u8, seed: u64, test: impl AsyncFnOnce(Set, Store) + 'static) {
    let simulation = Simulation::new(seed);
    let runtime = simulation.group();
    simulation.block_on(&runtime.clone(), async move {
        let set = Set::format(runtime, drives).await;
        let store = set.store();
        store.buckets().create(BUCKET).await.expect("created");
        test(set, store).await;
    });
}

pub(crate) async fn put(store: &Store, key: &str, body: &Bytes) {
    put_from(store, key, body.len() as u64, BytesSource::new(body.clone())).await;
}

pub(crate) async fn put_from(store: &Store, key: &str, size: u64, mut body: impl Source) {
    let request = put_request(key, size, Condition::None);
    Box::pin(store.objects().put(request, &mut body)).await.expect("stored");
}

pub(crate) async fn try_put(
    store: &Store,
    key: &str,
    body: Bytes,
    condition: Condition,
) -> Result<(), Error> {
    let request = put_request(key, body.len() as u64, condition);
    Box::pin(store.objects().put(request, &mut BytesSource::new(body))).await.map(drop)
}

fn put_request(key: &str, size: u64, condition: Condition) -> Put {
    Put {
        bucket: BUCKET.into(),
        key: key.to_owned().into(),
        size,
        class: StorageClass::Standard,
        metadata: Default::default(),
        tags: Default::default(),
        condition,
    }
}

pub(crate) async fn open(store: &Store, key: &str, range: std::ops::Range<usize>) -> ObjectBody {
    let span = basalt_store::Span { start: range.start as u64, end: range.end as u64 };
    let (objects, key) = (store.objects(), key.to_owned().into());
    let found = objects.download(BUCKET, &key, None, |_| Some(span)).await;
    found.expect("found").1.expect("a body")
}

pub(crate) async fn compare(mut body: ObjectBody, expected: &[u8]) {
    let mut received = Vec::new();
    while let Some(bytes) = body.next().await.expect("readable") {
        received.extend_from_slice(&bytes);
    }
    assert!(received == expected, "wrong bytes");
}

pub(crate) async fn get(store: &Store, key: &str, expected: &[u8]) {
    compare(open(store, key, 0..expected.len()).await, expected).await;
}
