//! A store over simulated drives, for tests of the object layer and the layers above it.

pub mod minio;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::level::FeatureLevel;
use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{SimDisk, SimRuntime, SimStorage, Simulation, WallSkew};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{
    BLOCK_BYTES, BlockCount, DeploymentId, DriveId, DriveIndex, Epoch, SetIndex,
};
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_net::write_watch::WriteWatches;
use basalt_sets::format::set_keys::RESTRICTIONS;
use basalt_sets::sets::{ClassParity, Deployment};

use crate::repair::lost::LOST_AFTER;
use crate::store::Store;
use crate::upload::multipart::PART_BYTES_MIN;

pub const DRIVES: u8 = 4;
/// For freeing orphans without a fence.
pub const NO_DEADLINE: Moment = Moment(u64::MAX);
const DEPLOYMENT: DeploymentId = DeploymentId(7);
/// The wall clock of a simulation begins here.
pub const WALL_START_MS: i64 = 1_700_000_000_000;

type TestDrive = Rc<Drive<SimRuntime, SimStorage>>;

/// Hands requests straight to the drives of all sets, which are numbered through; those that are off do not answer.
#[derive(Clone)]
pub struct TestMailbox {
    runtime: SimRuntime,
    pub drives: Rc<Vec<TestDrive>>,
    pub off: Rc<RefCell<Vec<DriveIndex>>>,
    /// The one that gives back other bytes than it was given.
    pub wrong: Rc<Cell<Option<DriveIndex>>>,
    /// Every read of a small shard or copy fails.
    pub has_corrupt_shards: Rc<Cell<bool>>,
    /// The longest that a request is on its way.
    pub way: Rc<Cell<Duration>>,
    /// Pages of listings that drives were asked for, except the periodic ones of restrictions.
    pub pages: Rc<Cell<usize>>,
    /// The number of requests sent to each set.
    pub requests: Rc<RefCell<BTreeMap<SetIndex, usize>>>,
    /// A fixed delay of every request.
    pub latency: Rc<Cell<Duration>>,
    /// A set whose requests take a second longer.
    pub slow_set: Rc<Cell<Option<SetIndex>>>,
    /// When each round of requests began. Requests that are sent less than `latency` later belong to it.
    pub rounds: Rc<RefCell<Vec<Moment>>>,
    /// The entries of all pages that drives have returned.
    pub listed: Rc<Cell<usize>>,
    write_watches: Rc<WriteWatches>,
}

impl Store {
    /// The mailbox of a store that [`TestStore`] created.
    pub fn test_mailbox(&self) -> &TestMailbox {
        (self.sets().mailbox() as &dyn Any).downcast_ref().expect("the store of a test")
    }

    pub fn sim_runtime(&self) -> &SimRuntime {
        &self.test_mailbox().runtime
    }
}

impl Mailbox for TestMailbox {
    fn drive_count(&self, _set: SetIndex) -> usize {
        DRIVES.into()
    }

    fn remote_node(&self, _set: SetIndex, _drive: DriveIndex) -> Option<NodeIndex> {
        None
    }

    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let (sender, replies) = Replies::expect(requests.len());
        *self.requests.borrow_mut().entry(set).or_default() += requests.len();
        let (now, latency) = (self.runtime.now(), self.latency.get());
        let has_ended = |round: &Moment| now.since(*round) >= latency;
        if latency > Duration::ZERO && self.rounds.borrow().last().is_none_or(has_ended) {
            self.rounds.borrow_mut().push(now);
        }
        let latency = latency + Duration::from_secs((self.slow_set.get() == Some(set)).into());
        for (index, request) in requests {
            let number = DriveIndex(set.0 as u8 * DRIVES + index.0);
            if matches!(&request, Request::List(list) if list.prefix.name() != RESTRICTIONS.as_bytes())
            {
                self.pages.update(|pages| pages + 1);
            }
            self.write_watches.observe(set, &request);
            let drive = Rc::clone(&self.drives[usize::from(number.0)]);
            let is_corrupt = self.has_corrupt_shards.get();
            let is_off = self.off.borrow().contains(&number);
            let is_wrong = self.wrong.get() == Some(number);
            let (sender, listed) = (sender.clone(), Rc::clone(&self.listed));
            let (runtime, way) = (self.runtime.clone(), self.way.get());
            self.runtime.spawn(async move {
                if latency > Duration::ZERO {
                    runtime.sleep(latency).await;
                }
                if way > Duration::ZERO {
                    runtime.sleep(runtime.delay(Duration::ZERO..way)).await;
                }
                let reply = match is_off {
                    true => Reply::Failed(Error::Unavailable { reason: "switched off" }),
                    false => drive.handle(request).await,
                };
                let reply = match reply {
                    Reply::Run(mut read) if is_wrong => {
                        let at = read.data_start_blocks as usize * BLOCK_BYTES;
                        read.buffer[at] ^= 1;
                        Reply::Run(read)
                    }
                    Reply::Small(mut shard) if is_corrupt => {
                        shard.checksum ^= 1;
                        Reply::Small(shard)
                    }
                    Reply::Digest(mut digest) if is_corrupt => {
                        digest.copy.iter_mut().for_each(|shard| shard.checksum ^= 1);
                        Reply::Digest(digest)
                    }
                    reply => reply,
                };
                if let Reply::Listed(page) = &reply {
                    listed.update(|listed| listed + page.entries.len());
                }
                sender.send(index, reply);
            });
        }
        replies
    }

    /// There is nobody to wait for: drives are switched on by the tests alone.
    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.send(set, requests)
    }

    fn write_watches(&self) -> Rc<WriteWatches> {
        Rc::clone(&self.write_watches)
    }
}

/// Four drives, and a store that uses them.
pub struct TestStore {
    pub simulation: Simulation,
    pub runtime: SimRuntime,
    pub mailbox: TestMailbox,
    pub store: Store,
    pub disks: Vec<SimDisk>,
    deployment: Deployment,
}

impl TestStore {
    /// A store whose wall clock starts at `now_ms`.
    pub fn new(seed: u64, now_ms: i64) -> Self {
        Self::with_parts(seed, now_ms, PART_BYTES_MIN)
    }

    /// As [`Self::new`], with parts that may be as short as that.
    pub fn with_parts(seed: u64, now_ms: i64, part_bytes_min: u64) -> Self {
        Self::with_drives(seed, now_ms, part_bytes_min, BlockCount(1 << 18))
    }

    /// As [`Self::with_parts`], on drives of that length.
    pub fn with_drives(seed: u64, now_ms: i64, part_bytes_min: u64, length: BlockCount) -> Self {
        Self::of_sets(seed, now_ms, part_bytes_min, length, (1, 1), DEPLOYMENT)
    }

    /// As [`Self::new`], with a deployment that is unique to the seed.
    pub fn apart(seed: u64, now_ms: i64) -> Self {
        let id = DeploymentId(seed.into());
        Self::of_sets(seed, now_ms, PART_BYTES_MIN, BlockCount(1 << 18), (1, 1), id)
    }

    /// Several initial sets, with the cluster records on the first one until [`Self::upgraded`].
    pub fn with_sets(seed: u64, sets: u8) -> Self {
        Self::of_sets(
            seed,
            WALL_START_MS,
            PART_BYTES_MIN,
            BlockCount(1 << 18),
            (sets.into(), sets),
            DEPLOYMENT,
        )
    }

    /// As [`Self::with_sets`], on drives of that length.
    pub fn with_small_sets(sets: u8, length: BlockCount) -> Self {
        Self::of_sets(1, WALL_START_MS, PART_BYTES_MIN, length, (sets.into(), sets), DEPLOYMENT)
    }

    /// Several initial pools of one set each, on drives of that length. Parts may be short.
    pub fn with_pools(seed: u64, pools: u8, length: BlockCount) -> Self {
        let mut world =
            Self::of_sets(seed, WALL_START_MS, 1, length, (pools.into(), pools), DEPLOYMENT);
        world.deployment.has_several_pools = true;
        world.store = world.other_core();
        world.store.sets().learn_supported_level(FeatureLevel::NEWEST);
        world.upgraded()
    }

    /// Two initial sets, and an added set to which nothing has moved yet.
    pub fn grown(seed: u64) -> Self {
        Self::grown_with_drives(seed, BlockCount(1 << 18))
    }

    /// As [`Self::grown`], on drives of that length. Small drives are formatted faster.
    pub fn grown_with_drives(seed: u64, length: BlockCount) -> Self {
        Self::of_sets(seed, WALL_START_MS, PART_BYTES_MIN, length, (2, 3), DEPLOYMENT).upgraded()
    }

    /// As [`Self::new`], on the disks that an earlier store has written.
    pub fn with_disks(seed: u64, now_ms: i64, disks: Vec<SimDisk>) -> Self {
        Self::of_disks(seed, now_ms, PART_BYTES_MIN, disks, (1, 1), DEPLOYMENT)
    }

    fn of_sets(
        seed: u64,
        now_ms: i64,
        part_bytes_min: u64,
        length: BlockCount,
        (founded_sets, sets): (u16, u8),
        id: DeploymentId,
    ) -> Self {
        let disks = Vec::from_iter(
            (0..sets * DRIVES).map(|number| SimDisk::new(seed ^ u64::from(number), length)),
        );
        Self::of_disks(seed, now_ms, part_bytes_min, disks, (founded_sets, sets), id)
    }

    fn of_disks(
        seed: u64,
        now_ms: i64,
        part_bytes_min: u64,
        disks: Vec<SimDisk>,
        (founded_sets, sets): (u16, u8),
        id: DeploymentId,
    ) -> Self {
        let simulation = Simulation::new(seed);
        let runtime = simulation.group();
        runtime.set_wall(WallSkew { offset_ms: now_ms - WALL_START_MS, drift_ppm: 0 });
        let member = |number| Member { drive: DriveId(u128::from(number) + 1), voting: true };
        let members = |set: u8| (set * DRIVES..(set + 1) * DRIVES).map(member).collect();
        let map = |set| SetMap { epoch: Epoch(1), generation: 0, drives: members(set) };
        let maps: Vec<SetMap> = (0..sets).map(map).collect();
        let (formatting, formed_maps, blank) = (runtime.clone(), maps.clone(), disks.clone());
        let drives = simulation.block_on(&runtime, async move {
            let mut drives = Vec::new();
            for (number, disk) in (0..).zip(blank) {
                drives.push(form(&formatting, &disk, number, &formed_maps, id).await);
            }
            drives
        });
        let mailbox = TestMailbox {
            runtime: runtime.clone(),
            drives: Rc::new(drives),
            off: Rc::new(RefCell::new(Vec::new())),
            wrong: Rc::default(),
            has_corrupt_shards: Rc::default(),
            way: Rc::default(),
            pages: Rc::default(),
            requests: Rc::default(),
            latency: Rc::default(),
            slow_set: Rc::default(),
            rounds: Rc::default(),
            listed: Rc::default(),
            write_watches: Rc::default(),
        };
        let parity = ClassParity { standard: 2, reduced_redundancy: 1 };
        let deployment = Deployment {
            id,
            founded_sets,
            has_several_pools: false,
            removed: Default::default(),
            maps,
            parity: vec![parity; sets.into()],
            part_bytes_min,
            lost_after: LOST_AFTER,
            admitted_bytes_max: 64 << 20,
        };
        let store = Store::new(mailbox.clone(), runtime.clone(), deployment.clone());
        Self { simulation, runtime, mailbox, store, disks, deployment }
    }

    /// A store over the same drives that knows the maps which this one knows now, and nothing else.
    pub fn other_core(&self) -> Store {
        self.core_over(self.mailbox.clone())
    }

    /// As [`Self::other_core`], whose requests alone take up to `way` to reach the drives.
    pub fn distant_core(&self, way: Duration) -> Store {
        self.core_over(TestMailbox { way: Rc::new(Cell::new(way)), ..self.mailbox.clone() })
    }

    /// A store over the same drives whose tasks stop with `runtime`, while the drives continue.
    pub fn core_on(&self, runtime: &SimRuntime) -> Store {
        Store::new(self.mailbox.clone(), runtime.clone(), self.deployment.clone())
    }

    /// The store of a node that found no drive at its start.
    #[cfg(test)]
    pub(crate) fn core_without_maps(&self) -> Store {
        let mut deployment = self.deployment.clone();
        deployment.maps.iter_mut().for_each(|map| map.epoch = basalt_sets::sets::maps::PLACEHOLDER);
        Store::new(self.mailbox.clone(), self.runtime.clone(), deployment)
    }

    fn core_over(&self, mailbox: TestMailbox) -> Store {
        let maps = (0..self.store.sets().count())
            .map(|set| self.store.sets().map(SetIndex(set)))
            .collect();
        let deployment =
            Deployment { maps, removed: self.store.sets().removed(), ..self.deployment.clone() };
        Store::new(mailbox, self.runtime.clone(), deployment)
    }

    /// The store after every node is known to run this release.
    pub fn upgraded(self) -> Self {
        for set in self.store.sets().indexes() {
            let store = self.store.clone();
            let begin = async move { store.membership().begin_generations(set).await };
            self.simulation.block_on(&self.runtime, begin).expect("all drives answer");
        }
        let records = self.store.values().records();
        let counts =
            self.simulation.block_on(&self.runtime, async move { records.grow(&|_| ()).await });
        assert_eq!(counts.map(|counts| counts.last_failure), Ok(None));
        self
    }
}

/// Opens a disk, and formats it first if it is empty.
async fn form(
    runtime: &SimRuntime,
    disk: &SimDisk,
    number: u8,
    maps: &[SetMap],
    deployment: DeploymentId,
) -> TestDrive {
    if !disk.written_blocks().is_empty() {
        return Drive::open(runtime.clone(), disk.open(runtime)).await.expect("opened");
    }
    let (set, position) = (number / DRIVES, number % DRIVES);
    let map = &maps[usize::from(set)];
    let format = FormatOptions {
        drive: map.drives[usize::from(position)].drive,
        deployment,
        set: SetIndex(set.into()),
        position,
        sets: SetCount::new(maps.len() as u16, maps.len() as u16),
        map: map.clone(),
        level: Default::default(),
        journal_blocks: None,
        segment_blocks: None,
    };
    Drive::format(runtime, &disk.open(runtime), &format).await.expect("formatted");
    let drive = Drive::open(runtime.clone(), disk.open(runtime)).await.expect("opened");
    drive.mark_formed().await.expect("formed");
    drive
}

/// A record without payload.
pub fn bare_record(store: &Store, kind: Kind) -> Record {
    Record::encode(&Fields { kind, ..store.registers().tombstone().fields() })
}

/// Deletes a bucket's record and leaves its contents.
pub async fn drop_bucket_record(store: &Store, bucket: &str) {
    let (before, _) = store.registers().bucket_value(bucket).await.expect("the record is readable");
    let key = crate::bucket_key(bucket);
    store.values().records().write(&key, before.unchanged(), None).await.expect("all sets answer");
}

/// Settles every key that any drive knows, twice, since settling one may change another.
pub async fn settle_all(store: &Store) {
    let set = SetIndex(0);
    for _ in 0..2 {
        let mut keys = std::collections::BTreeSet::new();
        for drive in 0..DRIVES {
            let request = Request::Scan { after: None, limit: 10_000 };
            let mut replies = store.sets().mailbox().send(set, vec![(DriveIndex(drive), request)]);
            if let Some((_, Reply::Scanned { entries, more })) = replies.next().await {
                assert!(!more, "a small world");
                keys.extend(entries.into_iter().map(|entry| entry.key));
            }
        }
        for key in keys {
            store.repair().settle_key(set, &key).await.expect("it settles");
        }
    }
}

/// Frees every orphan that nothing needs, however young.
pub async fn free_orphans(store: &Store) {
    let set = SetIndex(0);
    for drive in (0..DRIVES).map(DriveIndex) {
        for orphan in store.repair().orphans(set, drive).await.expect("it tells") {
            store
                .repair()
                .free_orphan(set, &[drive], &orphan, NO_DEADLINE)
                .await
                .expect("it is freed or needed");
        }
    }
}

/// The payloads of an object as they are on the drives.
pub async fn stored(store: &Store, bucket: &str, key: &bytes::Bytes) -> Vec<u8> {
    let object = store.objects().object(bucket, key, None, false).await.expect("it is there");
    let mut stored = Vec::new();
    for layout in
        store.payload_io().parts_payloads(&object.key, &object.record).await.expect("all is well")
    {
        stored.extend(
            store.payload_io().whole_payload(&object.key, &layout).await.expect("all is well"),
        );
    }
    stored
}
