//! One core's handle to the object store: its runtime, mailbox, deployment parameters and cached
//! state of the erasure sets.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ahash::AHashMap;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::request::{Request, SetMap};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    DeploymentId, DriveIndex, Epoch, Incarnation, Key, PayloadId, SetIndex,
};
use basalt_net::mailbox::Mailbox;
use basalt_net::quorum::{self, Quorums};

use crate::api::{Bucket, StorageClass, Versioning};
use crate::bucket::confirmed::BucketConfirmations;
use crate::bucket::rules::{LifecycleRulesCache, RulesRevision};
use crate::bucket::{UnfinishedBucketOps, quota};
use crate::encryption::{KeyEncryptionKey, RequestedEncryption};
use crate::error::{Error, Result};
use crate::expiry::ExpiryCounts;
use crate::home::{AssignmentCache, KeyScope};
use crate::key::asking::DriveLatencies;
use crate::payload::admission::Admission;
use crate::payload::hashing::Hashing;
use crate::payload::layout::LayoutParams;
use crate::payload::read::WindowCounts;
use crate::pools::takeover::TakenOver;
use crate::repair::lost::LossCandidates;
use crate::replication::ReplicationRulesCache;
use crate::set_aside::SkipWarnings;
use crate::tier::TierTransport;
use crate::upload::family::FamiliesToCheck;
use crate::version::cache::VersionCache;

const BUCKETS_REMEMBERED_MAX: usize = 10_000;
/// Of the room for payload on its way to drives, this part again is for bodies whose size is not known.
const GATHERED_PART: u64 = 4;

/// The parameters that every core of a node receives at startup.
#[derive(Clone, Debug)]
pub struct Deployment {
    pub id: DeploymentId,
    /// How many sets the deployment was founded with; those behind them were added later.
    pub founded_sets: u16,
    /// The map of each set as it was found at the start.
    pub maps: Vec<SetMap>,
    /// Parity shards of each storage class, for each set.
    pub parity: Vec<ClassParity>,
    /// What every part of an upload but the last has at least.
    pub part_bytes_min: u64,
    /// For how long a version has to be out of reach, though every drive answers, until it counts as lost.
    pub lost_after: Duration,
    /// Bytes of payload that a core has in memory on their way to drives, and as many on their way back.
    pub admitted_bytes_max: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClassParity {
    pub standard: u8,
    pub reduced_redundancy: u8,
}

/// One core's handle to the object store. Cheap to clone; all clones share the core's state.
pub struct Store {
    core: Rc<Core>,
    right: KeyScope,
    /// What the request says about encryption for which this clone was made.
    asked: Option<Rc<RequestedEncryption>>,
    /// This clone moves object data for an anonymous client.
    is_anonymous: bool,
}

impl Clone for Store {
    fn clone(&self) -> Self {
        self.by_right(self.right)
    }
}

struct Core {
    mailbox: Box<dyn Mailbox>,
    asking: Rc<DriveLatencies>,
    runtime: RuntimeHandle,
    deployment: DeploymentId,
    parity: RefCell<Vec<ClassParity>>,
    part_bytes_min: u64,
    lost_after: Duration,
    quorums: Vec<Quorums>,
    maps: RefCell<Vec<SetMap>>,
    /// For the end of an upgrade.
    has_waited_in_vain: Cell<bool>,
    homes: AssignmentCache,
    /// Places where a drive stands that waits to join its set, for each set.
    candidates: RefCell<Vec<DriveSet>>,
    /// When the drives of each set were last found not to be out of date.
    confirmed_current: Vec<Cell<Option<Moment>>>,
    /// The incarnations that buckets had when they were looked at last. Nothing goes through them in
    /// order.
    buckets: RefCell<AHashMap<String, CachedBucket>>,
    windows: RefCell<WindowCounts>,
    missed: RefCell<LossCandidates>,
    unfinished: RefCell<UnfinishedBucketOps>,
    confirmed: RefCell<BucketConfirmations>,
    quotas: quota::QuotaCache,
    editions: LifecycleRulesCache,
    known_rules: ReplicationRulesCache,
    key_of_objects: KeyEncryptionKey,
    carrier: RefCell<Option<TierTransport>>,
    expiry: RefCell<ExpiryCounts>,
    settled: Cell<(u64, Moment)>,
    ending: RefCell<FamiliesToCheck>,
    version_cache: VersionCache,
    taken_over: TakenOver,
    reported: SkipWarnings,
    hashing: Hashing,
    writing: Admission,
    reading: Admission,
    /// Half of `writing` and of `reading`: a client that stalls holds its room for a minute.
    anonymous_writing: Admission,
    anonymous_reading: Admission,
    gathering: Admission,
}

/// A core's cached attributes of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CachedBucket {
    pub incarnation: Incarnation,
    /// Whether answers tell the names of versions. No write goes by it.
    pub keeps_versions: bool,
    /// By which answers tell when objects expire.
    pub rules: Option<RulesRevision>,
}

impl CachedBucket {
    pub(crate) fn of(bucket: &Bucket) -> Self {
        let keeps_versions = bucket.versioning != Versioning::Unset;
        Self { incarnation: bucket.incarnation, keeps_versions, rules: bucket.rules }
    }
}

/// Where a key lives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyLocation {
    pub set: SetIndex,
    /// The drive that holds shard 0 of what is written now.
    pub first_drive: DriveIndex,
}

impl Store {
    pub fn new(
        mailbox: impl Mailbox,
        runtime: impl Into<RuntimeHandle>,
        deployment: Deployment,
    ) -> Self {
        let quorums = deployment.maps.iter().map(|map| Quorums::of(map.drive_count())).collect();
        Self::with_quorums(mailbox, runtime, deployment, quorums)
    }

    /// As [`Self::new`], with explicit quorums for each set, for tests.
    pub fn with_quorums(
        mailbox: impl Mailbox,
        runtime: impl Into<RuntimeHandle>,
        deployment: Deployment,
        quorums: Vec<Quorums>,
    ) -> Self {
        assert_eq!(deployment.maps.len(), deployment.parity.len());
        let (runtime, sets) = (runtime.into(), deployment.maps.len());
        let homes = AssignmentCache::new(deployment.founded_sets);
        let [writing, reading] = [(); 2].map(|()| Admission::new(deployment.admitted_bytes_max));
        let core = Core {
            asking: DriveLatencies::new(runtime.clone(), mailbox.queueing_delay(), &quorums),
            mailbox: Box::new(mailbox),
            runtime,
            deployment: deployment.id,
            parity: RefCell::new(deployment.parity),
            part_bytes_min: deployment.part_bytes_min,
            lost_after: deployment.lost_after,
            quorums,
            maps: RefCell::new(deployment.maps),
            has_waited_in_vain: Cell::new(false),
            homes,
            candidates: RefCell::new(vec![DriveSet::EMPTY; sets]),
            confirmed_current: vec![Cell::new(None); sets],
            buckets: RefCell::default(),
            windows: RefCell::default(),
            missed: RefCell::default(),
            unfinished: RefCell::default(),
            confirmed: RefCell::new(BucketConfirmations::new(sets)),
            quotas: quota::QuotaCache::default(),
            editions: LifecycleRulesCache::default(),
            known_rules: ReplicationRulesCache::default(),
            key_of_objects: KeyEncryptionKey::default(),
            carrier: RefCell::default(),
            expiry: RefCell::default(),
            settled: Cell::default(),
            ending: RefCell::default(),
            version_cache: VersionCache::default(),
            taken_over: TakenOver::default(),
            reported: SkipWarnings::default(),
            hashing: Hashing::default(),
            anonymous_writing: writing.half(),
            anonymous_reading: reading.half(),
            writing,
            reading,
            gathering: Admission::new(deployment.admitted_bytes_max / GATHERED_PART),
        };
        Self { core: Rc::new(core), right: KeyScope::System, asked: None, is_anonymous: false }
    }

    /// By which it takes steps on keys.
    pub(crate) fn right(&self) -> KeyScope {
        self.right
    }
    pub(crate) fn by_right(&self, right: KeyScope) -> Self {
        Self { core: self.core.clone(), right, asked: self.asked.clone(), ..*self }
    }

    /// A store that applies one request's encryption parameters to its reads and writes.
    #[must_use]
    pub fn under(&self, asked: Option<RequestedEncryption>) -> Self {
        Self { core: self.core.clone(), asked: asked.map(Rc::new), ..*self }
    }
    /// For one request: if it `is_anonymous`, its object data cannot take all the memory that signed requests need.
    #[must_use]
    pub fn for_client(self, is_anonymous: bool) -> Self {
        Self { is_anonymous, ..self }
    }
    pub(crate) fn asked(&self) -> Option<&RequestedEncryption> {
        self.asked.as_deref()
    }
    pub(crate) fn key_of_objects(&self) -> &KeyEncryptionKey {
        &self.core.key_of_objects
    }

    /// Sets this core's transport to tiers.
    pub fn set_tier_transport(&self, carrier: TierTransport) {
        self.core.carrier.replace(Some(carrier));
    }
    pub(crate) fn carrier(&self) -> Option<TierTransport> {
        self.core.carrier.borrow().clone()
    }

    pub fn runtime(&self) -> &RuntimeHandle {
        &self.core.runtime
    }
    pub(crate) fn asking(&self) -> &Rc<DriveLatencies> {
        &self.core.asking
    }
    pub(crate) fn quotas(&self) -> &quota::QuotaCache {
        &self.core.quotas
    }
    pub(crate) fn editions(&self) -> &LifecycleRulesCache {
        &self.core.editions
    }
    pub(crate) fn known_rules(&self) -> &ReplicationRulesCache {
        &self.core.known_rules
    }
    pub fn expiry_counts(&self) -> ExpiryCounts {
        *self.core.expiry.borrow()
    }
    pub fn count_expiry(&self, count: impl FnOnce(&mut ExpiryCounts)) {
        count(&mut self.core.expiry.borrow_mut());
    }
    /// How many keys this core has settled on all drives, and when the last one.
    pub fn settled(&self) -> (u64, Moment) {
        self.core.settled.get()
    }
    pub(crate) fn note_settled(&self) {
        self.core.settled.update(|(keys, _)| (keys + 1, self.runtime().now()));
    }
    pub(crate) fn ending(&self) -> &RefCell<FamiliesToCheck> {
        &self.core.ending
    }
    pub(crate) fn version_cache(&self) -> &VersionCache {
        &self.core.version_cache
    }
    pub(crate) fn taken_over(&self) -> &TakenOver {
        &self.core.taken_over
    }
    pub(crate) fn reported(&self) -> &SkipWarnings {
        &self.core.reported
    }
    /// Room for payload on its way to drives.
    pub(crate) fn writing(&self) -> &Admission {
        if self.is_anonymous { &self.core.anonymous_writing } else { &self.core.writing }
    }
    /// Room for payload on its way from drives.
    pub(crate) fn reading(&self) -> &Admission {
        if self.is_anonymous { &self.core.anonymous_reading } else { &self.core.reading }
    }
    /// Room for what is gathered before it is known how it will be spread.
    pub(crate) fn gathering(&self) -> &Admission {
        &self.core.gathering
    }
    /// Whether a reader is blocked because the read memory budget is exhausted.
    pub fn is_read_budget_exhausted(&self) -> bool {
        self.core.reading.is_waited_for() || self.core.anonymous_reading.is_waited_for()
    }
    /// Bytes of payload that this core has in memory.
    pub fn admitted_bytes(&self) -> u64 {
        let rooms = [&self.core.writing, &self.core.reading, &self.core.gathering];
        rooms.into_iter().map(Admission::admitted_bytes).sum()
    }
    pub(crate) fn part_bytes_min(&self) -> u64 {
        self.core.part_bytes_min
    }
    pub(crate) fn lost_after(&self) -> Duration {
        self.core.lost_after
    }
    pub(crate) fn hashing(&self) -> &Hashing {
        &self.core.hashing
    }
    pub fn mailbox(&self) -> &dyn Mailbox {
        &*self.core.mailbox
    }

    pub fn sets(&self) -> impl Iterator<Item = SetIndex> + use<> {
        let count = u16::try_from(self.core.quorums.len()).expect("fewer than 2^16 sets");
        (0..count).map(SetIndex)
    }

    pub(crate) fn homes(&self) -> &AssignmentCache {
        &self.core.homes
    }

    pub fn deployment(&self) -> DeploymentId {
        self.core.deployment
    }

    /// How to spread a payload now, given which drives answered a moment ago.
    pub(crate) fn spread(
        &self,
        place: KeyLocation,
        class: StorageClass,
        answered: DriveSet,
    ) -> Result<LayoutParams> {
        let set = place.set;
        let drives = u8::try_from(self.drive_count(set)).expect("at most sixteen");
        let parity = self.parity(set, class);
        let down = DriveSet::all(usize::from(drives)) - answered;
        let live = usize::from(drives) - down.len();
        let data = quorum::data_shards(drives, parity, live).ok_or_else(|| {
            let needed = self.quorums(set).accept;
            let short_by = u32::try_from(needed.saturating_sub(live).max(1)).expect("small");
            Error::Unavailable { set, action: "write new objects", short_by }
        })?;
        Ok(LayoutParams { set, drives, parity, data, first_drive: place.first_drive.0, down })
    }

    pub fn parity(&self, set: SetIndex, class: StorageClass) -> u8 {
        let parity = self.core.parity.borrow()[usize::from(set.0)];
        match class {
            StorageClass::Standard => parity.standard,
            StorageClass::ReducedRedundancy => parity.reduced_redundancy,
        }
    }

    /// Sets the parity of each set for future writes.
    pub fn set_parity(&self, parity: Vec<ClassParity>) {
        assert_eq!(parity.len(), self.core.quorums.len(), "every set has its parity");
        *self.core.parity.borrow_mut() = parity;
    }

    pub fn map(&self, set: SetIndex) -> SetMap {
        self.core.maps.borrow()[usize::from(set.0)].clone()
    }

    /// The generation of the set's map, as this core knows it; 0 while nodes of earlier releases may be there.
    pub fn generation(&self, set: SetIndex) -> u32 {
        self.core.maps.borrow()[usize::from(set.0)].generation
    }

    pub(crate) fn has_waited_in_vain(&self) -> &Cell<bool> {
        &self.core.has_waited_in_vain
    }

    /// The epoch of the set's map.
    pub(crate) fn epoch(&self, set: SetIndex) -> Epoch {
        self.core.maps.borrow()[usize::from(set.0)].epoch
    }

    pub(crate) fn drive_count(&self, set: SetIndex) -> usize {
        self.core.maps.borrow()[usize::from(set.0)].drive_count()
    }

    /// Caches a newer map. Ignores older maps and maps that cannot belong to the set.
    pub fn learn_map(&self, set: SetIndex, map: SetMap) {
        let mut maps = self.core.maps.borrow_mut();
        let known = &mut maps[usize::from(set.0)];
        if map.drive_count() != known.drive_count() {
            let (drives, told) = (known.drive_count(), map.drive_count());
            tracing::error!(
                set = set.0,
                drives,
                told,
                "ignored a map that belongs to another erasure set"
            );
            return;
        }
        if map.epoch > known.epoch {
            let (epoch, generation) = (map.epoch.0, map.generation);
            match map.drives == known.drives {
                true => tracing::debug!(set = set.0, epoch, generation, "erasure set map renewed"),
                false => tracing::info!(set = set.0, epoch, "erasure set membership changed"),
            }
            if generation != known.generation {
                self.core.confirmed.borrow_mut().note_generation(set);
            }
            *known = map;
            self.core.homes.note_map();
        }
    }

    pub(crate) fn quorums(&self, set: SetIndex) -> Quorums {
        self.core.quorums[usize::from(set.0)]
    }

    pub(crate) fn set_candidate(&self, set: SetIndex, drive: DriveIndex, waits: bool) {
        let candidates = &mut self.core.candidates.borrow_mut()[usize::from(set.0)];
        if waits { candidates.insert(drive) } else { candidates.remove(drive) }
    }

    pub(crate) fn is_voting(&self, set: SetIndex, drive: DriveIndex) -> bool {
        let maps = self.core.maps.borrow();
        let candidates = self.core.candidates.borrow()[usize::from(set.0)];
        maps[usize::from(set.0)].drives[usize::from(drive.0)].voting && !candidates.contains(drive)
    }

    /// The positions of the set that are not vacant.
    pub fn occupied(&self, set: SetIndex) -> DriveSet {
        self.core.maps.borrow()[usize::from(set.0)].occupied()
    }

    /// The drives that vote.
    pub(crate) fn voting_drives(&self, set: SetIndex) -> DriveSet {
        let maps = self.core.maps.borrow();
        let members = (0..).map(DriveIndex).zip(&maps[usize::from(set.0)].drives);
        let voting = members.filter(|(_, member)| member.voting).map(|(drive, _)| drive);
        voting.collect::<DriveSet>() - self.core.candidates.borrow()[usize::from(set.0)]
    }

    /// What a bucket was when this core looked last; it may be gone by now.
    pub(crate) fn remembered_bucket(&self, name: &str) -> Option<CachedBucket> {
        self.core.buckets.borrow().get(name).copied()
    }

    pub(crate) fn remember_bucket(&self, name: &str, bucket: Option<&Bucket>) {
        let mut buckets = self.core.buckets.borrow_mut();
        match bucket {
            None => drop(buckets.remove(name)),
            Some(bucket) => {
                if buckets.len() >= BUCKETS_REMEMBERED_MAX {
                    buckets.clear();
                }
                buckets.insert(name.to_owned(), CachedBucket::of(bucket));
            }
        }
    }

    /// Frees a payload that will never be proposed, as far as its drives can be reached.
    pub(crate) fn discard(&self, set: SetIndex, payload: PayloadId, drives: &[DriveIndex]) {
        let requests = drives.iter().map(|&drive| (drive, Request::Discard { payload })).collect();
        drop(self.core.mailbox.send(set, requests));
    }

    /// Tells a drive that its shard is wrong, so that repair rebuilds it; `key` was being read.
    pub(crate) fn report_wrong_shard(
        &self,
        key: &Key,
        set: SetIndex,
        drive: DriveIndex,
        payload: PayloadId,
    ) {
        tracing::debug!(set = set.0, drive = drive.0, %payload, "shard is corrupt");
        let request = Request::DoubtShard { payload, key: key.clone() };
        drop(self.core.mailbox.send(set, vec![(drive, request)]));
    }

    pub(crate) fn confirmed_current(&self, set: SetIndex) -> &Cell<Option<Moment>> {
        &self.core.confirmed_current[usize::from(set.0)]
    }

    pub(crate) fn missed(&self) -> &RefCell<LossCandidates> {
        &self.core.missed
    }

    pub(crate) fn confirmed(&self) -> &RefCell<BucketConfirmations> {
        &self.core.confirmed
    }

    pub(crate) fn unfinished(&self) -> &RefCell<UnfinishedBucketOps> {
        &self.core.unfinished
    }

    /// This core's read window counters.
    pub fn windows(&self) -> WindowCounts {
        *self.core.windows.borrow()
    }

    pub(crate) fn count_windows(&self, count: impl FnOnce(&mut WindowCounts)) {
        count(&mut self.core.windows.borrow_mut());
    }
}
