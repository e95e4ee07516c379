//! A simulated cluster without random faults, for scripted scenarios. The test is its only client.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::supervisor::Sizes;
use basalt_cluster::workers::eviction::Limits;
use basalt_config::pacing::UploadExpiry;
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{Latency, Prng, SimRuntime, Simulation, WallSkew};
use basalt_engine::units::SetIndex;
use basalt_net::quorum::Quorums;
use basalt_sets::error::SourceError;
use basalt_store::{
    Body, BodyDigests, Checksum, CompletionClaims, Condition, NewUpload, PartName, Put, Source,
    Span, StorageClass, Written,
};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use futures_util::stream::{self, StreamExt};

use super::Ran;
use super::clients::{Shared, Workload};
use super::drive_location::Place;
use super::mailbox::{Tamper, Wire, Wires};
use super::node::{self, Growth, Machine, SimStore};
use super::node_failure::{self, await_work};
use super::processes::{self, Fleet, Spread};

pub const BUCKET: &str = "bucket";
/// The time limit for all nodes to start serving.
const START_MAX: Duration = Duration::from_secs(60);
/// The longest wait for a node that may be gone.
const PATIENCE: Duration = Duration::from_secs(60);
/// The most parts that are uploaded concurrently.
const PARTS_IN_FLIGHT: usize = 16;

/// The initial configuration of a scenario.
#[derive(Clone)]
pub struct Setting {
    pub nodes: usize,
    pub cores: usize,
    /// Whether nodes use the production peer connections instead of the link model.
    pub frames: bool,
    /// The number of erasure sets at the first start.
    pub sets: usize,
    pub drives: usize,
    pub parity: u8,
    /// See [`Spread::is_node_by_node`].
    pub is_node_by_node: bool,
    /// See [`Spread::split`].
    pub split: Option<(SetIndex, usize)>,
    pub admitted_bytes_max: u64,
    pub credit_bytes: u32,
    pub sizes: Sizes,
    /// See [`Machine::mends`].
    pub mends: bool,
    /// The capacity of a drive, in segments.
    pub segments: u64,
    pub latency: Latency,
    /// Whether tasks take next to no virtual time.
    pub has_instant_processors: bool,
    pub lost_after: Duration,
    /// With `None`, an upload is aborted after a day without a request.
    pub upload_expiry: Option<UploadExpiry>,
    pub first_level: FeatureLevel,
    /// Whether node 0 runs an earlier release.
    pub has_older_node: bool,
    pub purge_pause: Option<Duration>,
    pub syncs_records: bool,
    pub eviction: Limits,
    pub tamper: Option<Rc<dyn Tamper>>,
    /// Sets that are added later.
    pub growth: Growth,
}

impl Default for Setting {
    fn default() -> Self {
        Self {
            nodes: 1,
            cores: 1,
            frames: false,
            sets: 1,
            drives: 4,
            parity: 2,
            is_node_by_node: false,
            split: None,
            admitted_bytes_max: node::ADMITTED_BYTES_MAX,
            credit_bytes: super::peering::CREDIT_BYTES,
            // Enough memory to cache the index, as in production.
            sizes: Sizes { memory_bytes: 64 << 20, ..node::sizes() },
            mends: true,
            segments: 100,
            latency: Latency::default(),
            has_instant_processors: false,
            lost_after: Duration::from_secs(6 * 3600),
            upload_expiry: None,
            first_level: FeatureLevel::Initial,
            has_older_node: false,
            purge_pause: Some(basalt_cluster::workers::purge::PAUSE),
            syncs_records: true,
            eviction: Limits::default(),
            tamper: None,
            growth: Growth::default(),
        }
    }
}

pub struct ScriptedCluster {
    pub world: SimRuntime,
    pub machine: Machine,
    pub shared: Rc<Shared>,
}

/// Starts a new cluster and runs the scenario `story` on it. The seed determines the run.
pub fn tell<T: 'static>(
    seed: u64,
    setting: Setting,
    story: impl AsyncFnOnce(&ScriptedCluster) -> T + 'static,
) -> T {
    let simulation = Simulation::new(seed);
    if setting.has_instant_processors {
        simulation.make_polls_instant();
    }
    let world = simulation.group();
    let Setting { nodes, drives, parity, growth, is_node_by_node, split, .. } = setting;
    let shared = Shared::new(Workload::none(), nodes);
    let sets = setting.sets + growth.sets;
    let wires = Rc::new(Wires {
        fleet: Fleet::new(
            world.clone(),
            Spread { is_node_by_node, split, ..Spread::round_robin(nodes, drives) },
        ),
        drives: vec![drives; sets],
        wire: Rc::new(RefCell::new(Wire::sound())),
        tamper: setting.tamper.clone(),
        observer: shared.observer.clone(),
    });
    let fleet = wires.fleet.clone();
    let place = |set: usize, position: usize| {
        let (name, seed) =
            (format!("set {set} drive {position}"), seed << 8 | (16 * set + position) as u64);
        let length = node::disk_length(setting.segments);
        Rc::new(Place::new(name, seed, length, setting.latency.clone()))
    };
    let places = (0..sets).map(|set| (0..drives).map(|at| place(set, at)).collect()).collect();
    let machine = Machine {
        places: Rc::new(places),
        cores: setting.cores,
        parity,
        sizes: setting.sizes,
        credit_bytes: setting.credit_bytes,
        wires,
        skews: Rc::new(vec![WallSkew::default(); nodes]),
        quorums: Quorums::of,
        frames: setting.frames,
        has_older_node: setting.has_older_node,
        minio: None,
        admitted_bytes_max: setting.admitted_bytes_max,
        mends: setting.mends,
        compare_interval: basalt_cluster::workers::comparison::INTERVAL,
        widening_interval: None,
        is_reshaping: false,
        first_level: setting.first_level,
        purge_pause: setting.purge_pause,
        syncs_records: setting.syncs_records && setting.purge_pause.is_some(),
        eviction: setting.eviction,
        lost_after: setting.lost_after,
        upload_expiry: setting.upload_expiry,
        growth,
        has_several_pools: split.is_some(),
    };
    let cluster = ScriptedCluster { world: world.clone(), machine, shared };
    let ended = simulation.block_on(&world, async move {
        cluster.start(&cluster.machine.founded()).await;
        cluster.store().buckets().create(BUCKET).await.expect("a sound cluster makes buckets");
        story(&cluster).await
    });
    fleet.dismiss();
    ended
}

impl ScriptedCluster {
    /// Starts all nodes, and waits until they serve.
    pub async fn start(&self, machine: &Machine) {
        (0..machine.nodes())
            .for_each(|node| processes::launch(machine, &self.shared, &self.world, node));
        processes::all_serve(&self.shared, &self.world, START_MAX).await;
    }

    /// Restarts all nodes, now including the added sets.
    pub async fn restart(&self) {
        for node in 0..self.machine.nodes() {
            processes::kill(&self.machine, &self.shared, node, false);
        }
        self.start(&self.machine).await;
    }

    /// Has every drive write its index and pack the shards of its journal.
    pub async fn checkpoint(&self) {
        for (owner, host) in self.shared.hosts().values() {
            let ((sender, done), drive) = (oneshot::channel(), host.drive().expect("it is open"));
            owner.spawn(async move { drop(sender.send(drive.checkpoint().await)) });
            done.await.expect("the node lives").expect("the drive is well");
        }
    }

    /// The store of the first serving node's first core.
    pub fn store(&self) -> SimStore {
        self.shared.serving()[0].stores[0].clone()
    }

    pub async fn pass(&self, time: Duration) {
        self.world.sleep(time).await;
    }

    /// Waits until `is_done`. Panics if that takes longer than `limit`.
    pub async fn await_work(
        &self,
        work: &str,
        limit: Duration,
        is_done: impl AsyncFnMut() -> bool,
    ) {
        await_work(&self.world, work, limit, is_done).await;
    }

    /// Opens all links, and starts the nodes that do not run.
    pub async fn recover(&self) {
        node_failure::recover(&self.machine, &self.shared, &self.world).await;
    }

    /// The statistics of a run with `strikes` faults.
    pub fn ran(&self, strikes: u64) -> Ran {
        Ran {
            // Every simulated delay draws a random number, so the next one identifies the run's
            // course.
            event_hash: self.world.draw(Prng::next_u64) ^ self.world.now().0,
            took: self.world.now().since(Moment(0)),
            strikes,
            ..Ran::default()
        }
    }

    pub async fn put(&self, key: &str, bytes: usize) -> Result<(), String> {
        let written = put_on(&self.store(), BUCKET, key, bytes).await;
        written.map(drop).map_err(|error| error.to_string())
    }

    /// Uploads an object of `parts` parts of `bytes` bytes each.
    pub async fn upload(&self, key: &str, parts: u32, bytes: usize) {
        let (store, key) = (self.store(), Bytes::copy_from_slice(key.as_bytes()));
        let upload = store.uploads().create(BUCKET, &key, NewUpload::default()).await;
        let id = upload.expect("an upload begins");
        let part = |number: u32| {
            let (store, key, id) = (store.clone(), key.clone(), id.clone());
            async move {
                let mut body = Whole::new(body(number, bytes));
                let uploads = store.uploads();
                let part = uploads.put_part(BUCKET, &key, &id, number, bytes as u64, &mut body);
                let etag = part.await.expect("a part is taken").etag.to_string();
                PartName { number, etag, checksums: Vec::new() }
            }
        };
        let parts: Vec<PartName> =
            stream::iter((1..=parts).map(part)).buffered(PARTS_IN_FLIGHT).collect().await;
        let (condition, claims) = (Condition::None, CompletionClaims::default());
        let uploads = store.uploads();
        let completed = uploads.complete(BUCKET, &key, &id, &parts, condition, &claims);
        completed.await.expect("the upload is completed");
    }

    /// Reads an object that was written in `parts` parts of `bytes` bytes each, and verifies its
    /// contents.
    pub async fn read(&self, key: &str, parts: u32, bytes: usize) -> Result<(), String> {
        Self::read_on(&self.store(), key, parts, bytes).await
    }

    /// As [`Self::read`], on any core.
    pub async fn read_on(
        store: &SimStore,
        key: &str,
        parts: u32,
        bytes: usize,
    ) -> Result<(), String> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let whole = |info: &basalt_store::ObjectInfo| Some(Span { start: 0, end: info.size });
        let got = store.objects().get(BUCKET, &key, None, whole).await;
        let (_, object) = got.map_err(|error| format!("GET: {error}"))?;
        let mut object = object.ok_or("no body")?;
        let whole = Vec::from_iter((1..=parts).map(|part| body(part, bytes))).concat();
        let mut expected = &whole[..];
        while let Some(piece) =
            object.next().await.map_err(|error| format!("while reading: {error}"))?
        {
            expected = expected.strip_prefix(&piece[..]).ok_or("wrong bytes")?;
        }
        if expected.is_empty() { Ok(()) } else { Err("too short".to_owned()) }
    }
}

/// Runs `work` on a core. Returns `None` if the node dies or the work times out.
pub async fn run_on<T: 'static>(
    world: &SimRuntime,
    core: &SimRuntime,
    work: impl Future<Output = T> + 'static,
) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    core.spawn(async move {
        // The caller may have timed out.
        let _ = sender.send(work.await);
    });
    let patience = std::pin::pin!(world.sleep(PATIENCE));
    match select(receiver, patience).await {
        Either::Left((done, _)) => done.ok(),
        Either::Right(_) => None,
    }
}

pub async fn put_on(
    store: &SimStore,
    bucket: &str,
    key: &str,
    bytes: usize,
) -> basalt_store::Result<Written> {
    store.sets().note_client_request();
    let put = Put {
        bucket: bucket.to_owned(),
        key: Bytes::copy_from_slice(key.as_bytes()),
        size: bytes as u64,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition: Condition::None,
    };
    store.objects().put(put, &mut Whole::new(body(1, bytes))).await
}

/// The contents of part number `part`. They vary with the offset, so that misplaced bytes are
/// detected.
pub fn body(part: u32, bytes: usize) -> Bytes {
    let byte =
        |at: usize| ((part as usize).wrapping_mul(31) ^ at.wrapping_mul(7) ^ (at >> 8)) as u8;
    (0..bytes).map(byte).collect()
}

/// A request body that is entirely in memory.
pub struct Whole(Option<Bytes>);

impl Whole {
    pub fn new(bytes: Bytes) -> Self {
        Self(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }
}

impl Source for Whole {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        Ok(self.0.take())
    }
    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
