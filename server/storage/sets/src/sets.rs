//! One core's view of the erasure sets: their maps, quorums and parity, and requests to their
//! drives. Nothing in this module reads a key through consensus or depends on a client's request.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::level::FeatureLevel;
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request::{Request, SetMap};
use basalt_engine::seam::Moment;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DeploymentId, DriveIndex, Epoch, Key, PayloadId, SetIndex};
use basalt_net::cross_set::Members;
pub use basalt_net::layout::ClassParity;
use basalt_net::mailbox::Mailbox;
use basalt_net::quorum::Quorums;
use basalt_net::redundancy::FailureDomains;

use crate::api::StorageClass;
use crate::format::epoch::first_term;
use crate::warnings::{Warning, Warnings};
pub use feature::Feature;
use query::DriveLatencies;

mod added;
mod broadcast;
mod certify;
pub mod changes;
pub mod client_impact;
mod copy_record;
mod feature;
pub mod full_drives;
pub mod idle;
mod incarnations;
pub mod maps;
mod overload;
mod pending_replication;
pub mod query;
pub mod reachability;
pub mod removed;
pub(crate) mod uncommitted;
pub mod upgrade;
pub mod watermark;
mod write_quorum;

/// The parameters that every core of a node receives at startup.
#[derive(Clone, Debug)]
pub struct Deployment {
    pub id: DeploymentId,
    /// The number of sets at the first start. Further sets were added later.
    pub founded_sets: u16,
    /// Whether the command line has more than one pool.
    pub has_several_pools: bool,
    pub removed: RemovedPools,
    /// The map of each set as it was found at the start. That of a removed set may have no drives.
    pub maps: Vec<SetMap>,
    /// Parity shards of each storage class, for each set that has drives.
    pub parity: Vec<ClassParity>,
    /// The minimum size of every part of an upload except the last.
    pub part_bytes_min: u64,
    /// How long a version must be unreachable, with all drives responding, before it counts as lost.
    pub lost_after: Duration,
    /// The most bytes of payload that a core holds in memory for writes. Reads have the same limit.
    pub admitted_bytes_max: u64,
}

/// The erasure sets of the deployment, as one core knows them. Clones share their state.
#[derive(Clone)]
pub struct ErasureSets {
    state: Rc<SetsState>,
}

struct SetsState {
    mailbox: Box<dyn Mailbox>,
    latencies: Rc<DriveLatencies>,
    runtime: RuntimeHandle,
    deployment: DeploymentId,
    founded_sets: u16,
    formed_count: Cell<u16>,
    /// The number of sets that a write quorum of every set is known to record.
    recorded_count: Cell<u16>,
    parity: RefCell<Vec<ClassParity>>,
    quorums: Vec<Quorums>,
    failure_domains: Vec<Cell<Option<FailureDomains>>>,
    maps: RefCell<Vec<SetMap>>,
    maps_learned: Cell<u64>,
    map_learned_at: Vec<Cell<u64>>,
    /// For each set, the positions whose drive waits to join it.
    candidates: RefCell<Vec<DriveSet>>,
    /// When the drives of each set were last found not to be out of date.
    confirmed_current: Vec<Cell<Option<Moment>>>,
    upgrade_wait_timed_out: Cell<bool>,
    stored_level: Cell<FeatureLevel>,
    supported_level: Cell<FeatureLevel>,
    oldest_peer_version: RefCell<upgrade::OldestPeerVersion>,
    changes: RefCell<Option<basalt_net::changes::Changes>>,
    warnings: RefCell<Warnings>,
    client_activity: RefCell<client_impact::ClientActivity>,
    /// The latest membership of the cluster records that this core has learned.
    record_members: Cell<Members>,
    has_several_pools: bool,
    removed: Cell<RemovedPools>,
    /// The removed pools, and one that is leaving the members of the cluster records.
    removals: Cell<RemovedPools>,
    /// By set: whether the command line has it.
    is_listed: Rc<[bool]>,
}

impl ErasureSets {
    pub fn new(
        mailbox: Box<dyn Mailbox>,
        runtime: RuntimeHandle,
        deployment: &Deployment,
        quorums: Vec<Quorums>,
    ) -> Self {
        let sets = deployment.maps.len();
        let is_listed: Rc<[bool]> =
            deployment.maps.iter().map(|map| !map.drives.is_empty()).collect();
        let mailbox = removed::with_unlisted_sets(mailbox, &is_listed);
        let state = SetsState {
            latencies: DriveLatencies::new(runtime.clone(), mailbox.queueing_delay(), &quorums),
            mailbox,
            runtime,
            deployment: deployment.id,
            founded_sets: deployment.founded_sets,
            formed_count: Cell::new(sets as u16),
            recorded_count: Cell::new(deployment.founded_sets),
            parity: RefCell::new(removed::by_set(&deployment.parity, &is_listed)),
            quorums,
            maps: RefCell::new(deployment.maps.iter().map(removed::or_placeholder).collect()),
            failure_domains: vec![Cell::new(None); sets],
            maps_learned: Cell::new(0),
            map_learned_at: vec![Cell::new(0); sets],
            candidates: RefCell::new(vec![DriveSet::EMPTY; sets]),
            confirmed_current: vec![Cell::new(None); sets],
            upgrade_wait_timed_out: Cell::new(false),
            stored_level: Cell::new(match deployment.removed.is_empty() {
                true => FeatureLevel::Initial,
                false => FeatureLevel::Migrations,
            }),
            supported_level: Cell::default(),
            oldest_peer_version: RefCell::new(Box::new(|| None)),
            changes: RefCell::default(),
            warnings: RefCell::default(),
            client_activity: RefCell::default(),
            record_members: Cell::new(Members::LEGACY),
            has_several_pools: deployment.has_several_pools,
            removed: Cell::new(deployment.removed),
            removals: Cell::new(deployment.removed),
            is_listed,
        };
        Self { state: Rc::new(state) }
    }

    /// Makes this core use the node's list of warnings.
    pub fn share_warnings(&self, warnings: Warnings) {
        self.state.warnings.replace(warnings);
    }

    pub fn warnings(&self) -> Warnings {
        self.state.warnings.borrow().clone()
    }

    /// Whether the node runs on a backup that is not activated. It must then change nothing outside
    /// itself.
    pub fn is_copy(&self) -> bool {
        self.state.warnings.borrow().count(Warning::Copy) > 0
    }

    pub fn runtime(&self) -> &RuntimeHandle {
        &self.state.runtime
    }

    /// How many newer maps this core has learned, over all sets.
    pub(crate) fn maps_learned(&self) -> u64 {
        self.state.maps_learned.get()
    }

    /// The value of [`Self::maps_learned`] just after the set's map was learned.
    pub(crate) fn map_learned_at(&self, set: SetIndex) -> u64 {
        self.state.map_learned_at[usize::from(set.0)].get()
    }

    pub fn mailbox(&self) -> &dyn Mailbox {
        &*self.state.mailbox
    }

    /// The sets in use, which excludes those of removed and pending pools.
    pub fn indexes(&self) -> impl Iterator<Item = SetIndex> + use<> {
        let removed = self.removed();
        (0..self.formed_count()).map(SetIndex).filter(move |set| !removed.contains(*set))
    }

    /// Includes removed and pending sets.
    pub fn count(&self) -> u16 {
        u16::try_from(self.state.quorums.len()).expect("fewer than 2^16 sets")
    }

    pub fn deployment(&self) -> DeploymentId {
        self.state.deployment
    }

    pub fn parity(&self, set: SetIndex, class: StorageClass) -> u8 {
        let parity = self.state.parity.borrow()[usize::from(set.0)];
        match class {
            StorageClass::Standard => parity.standard,
            StorageClass::ReducedRedundancy => parity.reduced_redundancy,
        }
    }

    /// Sets the parity of each set on the command line for future writes.
    pub fn set_parity(&self, parity: Vec<ClassParity>) {
        *self.state.parity.borrow_mut() = removed::by_set(&parity, &self.state.is_listed);
    }

    /// The position of the first set in use among the sets on the command line.
    pub fn first_listed_in_use(&self) -> usize {
        let first = self.indexes().next().map_or(0, |set| usize::from(set.0));
        self.state.is_listed[..first].iter().filter(|is_listed| **is_listed).count()
    }

    pub fn map(&self, set: SetIndex) -> SetMap {
        self.state.maps.borrow()[usize::from(set.0)].clone()
    }

    /// The generation of the set's map, as this core knows it; 0 while nodes of earlier releases may be there.
    pub fn generation(&self, set: SetIndex) -> u32 {
        self.state.maps.borrow()[usize::from(set.0)].generation
    }

    /// The epoch of the set's map.
    pub fn epoch(&self, set: SetIndex) -> Epoch {
        self.state.maps.borrow()[usize::from(set.0)].epoch
    }

    pub fn drive_count(&self, set: SetIndex) -> usize {
        self.state.maps.borrow()[usize::from(set.0)].drive_count()
    }

    /// Caches a newer map. Ignores older maps and maps that cannot belong to the set.
    pub fn learn_map(&self, set: SetIndex, map: SetMap) {
        let mut maps = self.state.maps.borrow_mut();
        let known = &mut maps[usize::from(set.0)];
        if map.drive_count() != known.drive_count() {
            let (drives, reported) = (known.drive_count(), map.drive_count());
            tracing::error!(
                set = set.0,
                drives,
                told = reported,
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
            *known = map;
            self.state.maps_learned.update(|count| count + 1);
            self.state.map_learned_at[usize::from(set.0)].set(self.maps_learned());
        }
    }

    pub fn quorums(&self, set: SetIndex) -> Quorums {
        self.state.quorums[usize::from(set.0)]
    }

    /// The nodes of the set's drives, as of the last [`Self::refresh_failure_domains`].
    pub fn failure_domains(&self, set: SetIndex) -> FailureDomains {
        let known = self.state.failure_domains[usize::from(set.0)].get();
        known.unwrap_or_else(|| self.refresh_failure_domains(set))
    }

    /// Runs before each new layout, because a drive may have been moved to another node.
    pub(crate) fn refresh_failure_domains(&self, set: SetIndex) -> FailureDomains {
        let drives = DriveSet::all(self.mailbox().drive_count(set)).iter();
        let nodes = FailureDomains::of(drives.map(|drive| self.mailbox().remote_node(set, drive)));
        self.state.failure_domains[usize::from(set.0)].set(Some(nodes));
        nodes
    }

    pub fn set_candidate(&self, set: SetIndex, drive: DriveIndex, waits: bool) {
        let candidates = &mut self.state.candidates.borrow_mut()[usize::from(set.0)];
        if waits { candidates.insert(drive) } else { candidates.remove(drive) }
    }

    pub fn is_voting(&self, set: SetIndex, drive: DriveIndex) -> bool {
        let maps = self.state.maps.borrow();
        let candidates = self.state.candidates.borrow()[usize::from(set.0)];
        maps[usize::from(set.0)].drives[usize::from(drive.0)].voting && !candidates.contains(drive)
    }

    /// The positions of the set that are not vacant.
    pub fn occupied(&self, set: SetIndex) -> DriveSet {
        self.state.maps.borrow()[usize::from(set.0)].occupied()
    }

    /// The drives that vote.
    pub fn voting_drives(&self, set: SetIndex) -> DriveSet {
        let maps = self.state.maps.borrow();
        let members = (0..).map(DriveIndex).zip(&maps[usize::from(set.0)].drives);
        let voting = members.filter(|(_, member)| member.voting).map(|(drive, _)| drive);
        voting.collect::<DriveSet>() - self.state.candidates.borrow()[usize::from(set.0)]
    }

    /// Frees a payload that will never be proposed, as far as its drives can be reached.
    pub(crate) fn discard(&self, set: SetIndex, payload: PayloadId, drives: &[DriveIndex]) {
        let requests = drives.iter().map(|&drive| (drive, Request::Discard { payload })).collect();
        drop(self.state.mailbox.send(set, requests));
    }

    /// Tells a drive that its shard is corrupt, so that healing rebuilds it; `key` was being read.
    pub(crate) fn report_wrong_shard(
        &self,
        key: &Key,
        set: SetIndex,
        drive: DriveIndex,
        payload: PayloadId,
    ) {
        tracing::debug!(set = set.0, drive = drive.0, %payload, "shard is corrupt");
        let request = Request::DoubtShard { payload, key: key.clone() };
        drop(self.state.mailbox.send(set, vec![(drive, request)]));
    }

    pub(crate) fn confirmed_current(&self, set: SetIndex) -> &Cell<Option<Moment>> {
        &self.state.confirmed_current[usize::from(set.0)]
    }

    /// Whether the assignment of partitions can differ from the initial one.
    pub fn may_rebalance(&self) -> bool {
        self.state.has_several_pools || self.has_grown() || !self.state.removals.get().is_empty()
    }

    /// Whether `set` replaced a lost set, so that other sets may keep data of objects that it has
    /// no record of.
    pub fn may_lack_moved_keys(&self, set: SetIndex) -> bool {
        self.may_rebalance() && first_term(self.epoch(set)) > 0
    }

    /// Whether sets were added after the deployment was formatted.
    pub fn has_grown(&self) -> bool {
        self.formed_count() > self.state.founded_sets
    }
}
