//! Keys as consensus registers, decided slot by slot: [`head`] reads a key, [`mod@write`] decides
//! its next slot, and [`range`] scans keys.
//!
//! Routing, cluster records and noncurrent versions belong to this layer because they and the
//! register operations call each other. A read checks the partition assignment, a write confirms
//! its bucket and preserves the version that it replaces, and all three are stored in registers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Moment;

use crate::handle::Handle;
use crate::lru::Lru;
use crate::payload::{PayloadIo, PayloadState};
use crate::renewal::RenewalTimers;
use crate::sets::ErasureSets;
use crate::shared_read::PerBucket;
use bucket_confirmation::BucketConfirmations;
use bucket_lookup::BucketLookups;
use bucket_record::{CachedBucket, UnfinishedBucketOps};
use cluster::{ClusterRecords, KnownRestrictions};
use moved_log::TakenOver;
use part_groups::PartGroupsToCheck;
use routing::AssignmentCache;
use skipped::SkipWarnings;
use version_cache::VersionCache;

mod acknowledged_write;
pub(crate) mod bucket_confirmation;
mod bucket_lookup;
pub mod bucket_record;
pub mod bucket_scan;
pub mod cluster;
mod current;
mod decided_write;
mod expired_write;
pub mod head;
mod interrupted_write;
pub(crate) mod moved_log;
mod moved_write;
pub mod noncurrent;
pub mod order;
mod overflow;
pub mod part_groups;
mod part_release;
pub mod position;
pub mod range;
pub mod records;
pub mod routing;
pub mod skipped;
pub mod slot;
mod tentative;
pub mod turns;
pub(crate) mod version_cache;
pub mod write;

const BUCKETS_MAX: u64 = 10_000;

/// Reads, writes and scans keys through consensus.
pub type Registers = Handle<RegisterState>;

/// The layers that [`Registers`] uses, and its state on one core.
pub struct RegisterState {
    sets: ErasureSets,
    payload_io: Rc<PayloadState>,

    assignment_cache: AssignmentCache,
    taken_over: TakenOver,
    /// Each bucket as it was last read.
    buckets: RefCell<Lru<String, CachedBucket, BUCKETS_MAX>>,
    bucket_confirmations: RefCell<BucketConfirmations>,
    unfinished_bucket_ops: RefCell<UnfinishedBucketOps>,
    bucket_lookups: PerBucket<BucketLookups>,
    bucket_timers: RenewalTimers,
    /// When the membership of the cluster records was last read.
    members_read_at: Cell<Option<Moment>>,
    /// How many set maps this core had learned when it last confirmed that membership. A higher
    /// count means that it may have to confirm it again.
    members_confirmed_at: Cell<Option<u64>>,
    /// For each set, when a writer's read last found all drives online.
    all_online_at: Vec<Cell<Option<Moment>>>,
    restrictions: KnownRestrictions,
    version_cache: VersionCache,
    part_groups: RefCell<PartGroupsToCheck>,
    skip_warnings: SkipWarnings,
    contended_keys: RefCell<turns::ContendedKeys>,
    shared_writes: turns::SharedWrites,
    /// Decided writes whose certificate has not been sent to the drives yet.
    uncertified_writes: Cell<u32>,
}

impl RegisterState {
    pub fn new(sets: &ErasureSets, payload_io: &Rc<PayloadState>, founded_sets: u16) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            assignment_cache: AssignmentCache::new(founded_sets),
            taken_over: TakenOver::default(),
            buckets: RefCell::default(),
            bucket_confirmations: RefCell::default(),
            unfinished_bucket_ops: RefCell::default(),
            bucket_lookups: PerBucket::default(),
            bucket_timers: RenewalTimers::new(bucket_lookup::RENEWAL_TIMERS),
            members_read_at: Cell::default(),
            members_confirmed_at: Cell::default(),
            all_online_at: vec![Cell::default(); sets.count().into()],
            restrictions: KnownRestrictions::default(),
            version_cache: VersionCache::default(),
            part_groups: RefCell::default(),
            skip_warnings: SkipWarnings::default(),
            contended_keys: RefCell::default(),
            shared_writes: turns::SharedWrites::default(),
            uncertified_writes: Cell::default(),
        })
    }
}

impl Registers {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.layer(&self.state.payload_io)
    }

    /// Access to bucket records and the partition assignment, whose values are never payloads.
    pub fn cluster_records(&self) -> ClusterRecords {
        ClusterRecords::new(self, None)
    }

    pub fn assignment_cache(&self) -> &AssignmentCache {
        &self.state.assignment_cache
    }
}
