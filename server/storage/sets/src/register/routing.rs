//! Routes keys to erasure sets, using this core's cached partition assignment
//! (`docs/internals/rebalancing.md`).
//!
//! Rebalancing relies on one rule: a core that has learned a newer map of any set rereads the
//! assignment before it serves another request or treats a key as absent. Once a set's map is
//! renewed after an assignment change, every core that serves requests there knows of the change.
//! [`Registers::proposal_context`], which precedes every protocol step, enforces this: a request
//! holds the key's `RoutedKey` and is rejected once the partition has moved.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_net::proposer::ProposalContext;
use basalt_net::wire::message::VERSION_OVERFLOW;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::cluster::{Consistency, RecordRead};
use super::write::Write;
use crate::api::Condition;
use crate::api::StorageClass;
use crate::error::{Error, Result};
use crate::format::set_keys::MAPS;
use crate::format::upload::object_key;
use crate::handle::KeyScope;
use crate::lru::Lru;
use crate::placement::assignment::Assignment;
use crate::placement::{self, KeyLocation, Partition};
use crate::sets::Feature;
use crate::sets::maps::proposer_of_map;
use crate::version::archived_in;

/// How many times the assignment is reread because set maps changed during the read.
const READS_MAX: usize = 16;
/// How long a write waits for a partition move to open, which is when its new set may accept
/// writes. It polls every [`OPENING_LOOK`].
const OPENING_MAX: Duration = Duration::from_secs(5);
const OPENING_LOOK: Duration = Duration::from_millis(10);

const BUCKETS_REMEMBERED_MAX: u64 = 10_000;

/// A core's cached partition assignment.
pub struct AssignmentCache {
    assignment: RefCell<Rc<Assignment>>,
    /// How many set maps this core had learned when it read the assignment. A higher count means
    /// that the assignment must be read again.
    maps_then: Cell<Option<u64>>,
    /// Bucket names by incarnation, for placing stored keys. `None` means that the bucket was
    /// deleted.
    buckets: RefCell<Lru<Incarnation, Option<String>, BUCKETS_REMEMBERED_MAX>>,
}

impl AssignmentCache {
    pub(crate) fn new(founded_sets: u16) -> Self {
        let assignment = RefCell::new(Rc::new(Assignment::founded(founded_sets)));
        Self { assignment, maps_then: Cell::new(None), buckets: RefCell::default() }
    }

    /// The assignment that was last read.
    #[inline]
    pub fn known(&self) -> Rc<Assignment> {
        self.assignment.borrow().clone()
    }

    pub(crate) fn learn(&self, assignment: Assignment) {
        let mut known = self.assignment.borrow_mut();
        if assignment.number > known.number {
            *known = Rc::new(assignment);
        }
    }

    fn remember(&self, incarnation: Incarnation, name: Option<String>) {
        self.buckets.borrow_mut().insert(incarnation, name);
    }

    fn is_due(&self, maps_learned: u64) -> bool {
        self.maps_then.get() != Some(maps_learned)
    }
}

/// The register that holds the assignment.
pub fn assignment_key() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), b"assignment")
}

impl Registers {
    /// The key's location according to the cached assignment.
    pub fn place(&self, bucket: &str, key: &[u8]) -> KeyLocation {
        self.place_on(self.assignment_cache().known().set(self.partition(bucket, key)), bucket, key)
    }

    pub fn partition(&self, bucket: &str, key: &[u8]) -> Partition {
        placement::partition(self.sets().deployment(), bucket, key)
    }

    pub fn place_on(&self, set: SetIndex, bucket: &str, key: &[u8]) -> KeyLocation {
        let drives = self.sets().drive_count(set);
        let first_drive = placement::first_drive(self.sets().deployment(), bucket, key, drives);
        KeyLocation { set, first_drive }
    }

    /// Waits while a move to `set` has begun but does not accept writes yet. Returns whether it had
    /// to wait, in which case the move may have been rolled back.
    pub async fn wait_for_opening(&self, set: SetIndex) -> Result<bool> {
        let give_up = self.runtime().now().plus(OPENING_MAX);
        let mut has_waited = false;
        while self.assignment_cache().known().move_to(set).is_some_and(|one| !one.is_open) {
            if self.runtime().now() >= give_up {
                // The node that began the move may have stopped.
                let take_back = |now: &Assignment| {
                    now.move_to(set).filter(|one| !one.is_open).map(|_| now.taken_back(set))
                };
                // Whatever the outcome of this rollback, the caller has written nothing.
                Box::pin(self.change_assignment(take_back)).await.map_err(|_| Error::Moved)?;
            }
            has_waited = true;
            self.runtime().clone().sleep(OPENING_LOOK).await;
            self.read_assignment().await?;
        }
        Ok(has_waited)
    }

    /// The set that owns a stored key; `None` if its bucket was deleted.
    pub(crate) async fn set_of(&self, key: &Key) -> Result<Option<SetIndex>> {
        let Some(partition) = self.partition_of_key(key).await? else { return Ok(None) };
        Ok(Some(self.assignment().await?.set(partition)))
    }

    /// As [`Self::partition_of`], but looks up the bucket's name; `None` if the bucket is gone.
    pub async fn partition_of_key(&self, key: &Key) -> Result<Option<Partition>> {
        let bucket = self.cached_bucket_name(key.bucket()).await?;
        Ok(bucket.and_then(|bucket| self.partition_of(&bucket, key)))
    }

    /// The name of a bucket; `None` if it was deleted.
    pub(crate) async fn cached_bucket_name(&self, bucket: Incarnation) -> Result<Option<String>> {
        if let Some(known) = self.assignment_cache().buckets.borrow_mut().get(&bucket) {
            return Ok(known.clone());
        }
        let found = self.name_of_bucket(bucket).await?;
        self.assignment_cache().remember(bucket, found.clone());
        Ok(found)
    }

    /// The partition of the object that a stored key belongs to.
    pub fn partition_of(&self, bucket: &str, key: &Key) -> Option<Partition> {
        let object = match key.space() {
            Keyspace::System => None,
            Keyspace::Objects => Some(key.clone()),
            Keyspace::Versions => archived_in(key).map(|(object, _)| object),
            Keyspace::Uploads | Keyspace::Parts => object_key(key),
        };
        object.map(|object| self.partition(bucket, object.name()))
    }

    /// The set that now owns a key stored on `set`, if that is another set. System keys never move:
    /// each set has its own map.
    pub async fn moved_to(&self, set: SetIndex, key: &Key) -> Result<Option<SetIndex>> {
        if key.space() == Keyspace::System || self.assignment().await?.number == 0 {
            return Ok(None);
        }
        Ok(self.set_of(key).await?.filter(|home| *home != set))
    }

    /// The assignment, no older than this core's maps.
    pub async fn assignment(&self) -> Result<Rc<Assignment>> {
        if self.sets().may_rebalance() && self.assignment_cache().is_due(self.sets().maps_learned())
        {
            self.read_assignment().await?;
        }
        Ok(self.assignment_cache().known())
    }

    /// Reads the assignment register, and repeats that if a newer set map was learned meanwhile.
    pub async fn read_assignment(&self) -> Result<()> {
        for _ in 0..READS_MAX {
            let homes = self.assignment_cache();
            let maps = self.sets().maps_learned();
            let read =
                self.cluster_records().read(&assignment_key(), Consistency::Acknowledged).await?;
            self.learn_assignment(&read)?;
            homes.maps_then.set(homes.maps_then.get().max(Some(maps)));
            if !homes.is_due(self.sets().maps_learned()) {
                return Ok(());
            }
        }
        Err(Error::Busy)
    }

    /// Updates the cache from a read of the assignment register.
    pub(crate) fn learn_assignment(&self, read: &RecordRead) -> Result<()> {
        let Some(record) = read.live() else { return Ok(()) };
        let assignment = Assignment::decode(record.metadata());
        let unreadable = Error::Unreadable { set: read.set(), short_by: 1 };
        let assignment = assignment.ok_or(unreadable)?;
        self.sets().learn_set_count(assignment.sets());
        self.assignment_cache().learn(assignment);
        Ok(())
    }

    /// The context for one protocol step on a key. Fails if the request's partition has left the
    /// set.
    pub async fn proposal_context(&self, set: SetIndex, key: &Key) -> Result<ProposalContext> {
        self.require_decided_reads(set, key)?;
        self.lookup_context(set, key).await
    }

    /// As [`Self::proposal_context`], for a lookup, which relies on no earlier read.
    pub(super) async fn lookup_context(&self, set: SetIndex, key: &Key) -> Result<ProposalContext> {
        match self.scope() {
            KeyScope::System => {
                let is_systems = key.space() == Keyspace::System;
                assert!(is_systems, "a step on {key:?} needs a request's right, or that of upkeep");
            }
            KeyScope::Request { partition, home } => {
                if self.assignment().await?.set(partition) != home {
                    return Err(Error::Moved);
                }
            }
            KeyScope::Records => {}
        }
        let (voting, random) = (self.sets().voting_drives(set), self.runtime().random_u64());
        let is_map = key.space() == Keyspace::System && key.name().starts_with(MAPS.as_bytes());
        Ok(ProposalContext {
            set,
            quorums: self.sets().quorums(set),
            nodes: self.sets().failure_domains(set),
            parity: self.sets().parity(set, StorageClass::Standard),
            voting,
            epoch: self.sets().epoch(set),
            generation: self.sets().generation(set).max(1),
            proposer: if is_map { proposer_of_map(random, voting) } else { random },
        })
    }

    /// Applies `change` to the assignment. Returns `false` if `change` returns `None` or another
    /// writer changed the assignment first.
    pub async fn change_assignment(
        &self,
        change: impl Fn(&Assignment) -> Option<Assignment>,
    ) -> Result<bool> {
        let (records, key) = (self.cluster_records(), assignment_key());
        let before = records.read(&key, Consistency::Linearizable).await?;
        self.learn_assignment(&before)?;
        let Some(next) = change(&self.assignment_cache().known()) else {
            return Ok(false);
        };
        let value = next.encode().map_err(|error| {
            tracing::error!(%error, "cannot move more partitions");
            Error::Full { set: before.set() }
        })?;
        match records.write(&key, before.unchanged(), Some(records.content(value))).await {
            Ok(_) => {
                self.assignment_cache().learn(next);
                Ok(true)
            }
            Err(Error::Conflict) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Sets a flag in the assignment that keeps release 0.2.0 from serving or moving keys. Fails
    /// while a node of that release is connected.
    pub fn exclude_older_releases(&self, what: &'static str) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for _ in 0..READS_MAX {
                if self.assignment_cache().known().excludes_older_releases() {
                    return Ok(());
                }
                if !self.sets().connected_peers_support(VERSION_OVERFLOW) {
                    return Err(Error::NotUpgraded { what });
                }
                self.cluster_records().refresh_members().await?;
                self.sets().require(Feature::DECOMMISSION).await?;
                if self.change_assignment(Assignment::without_older_releases).await? {
                    tracing::warn!(
                        "release 0.2.0 can no longer run on these drives, because it does not support {what}"
                    );
                }
            }
            Err(Error::Busy)
        })
    }

    /// Runs a scan of several sets, and repeats it if a move began or ended meanwhile. Such a scan
    /// could miss a key that moved to a set that it had already read, or whose forwarding record is
    /// already deleted.
    pub async fn with_stable_assignment<T>(&self, scan: impl AsyncFn() -> Result<T>) -> Result<T> {
        loop {
            let before = self.assignment().await?;
            let result = scan().await?;
            let after = match before.moves().is_empty() {
                true => self.assignment().await?,
                false => self.current_assignment().await?,
            };
            if after.number == before.number {
                return Ok(result);
            }
        }
    }

    /// The rank of a listing entry from `set`. If several sets list a key, the entry with the
    /// highest rank wins, and among equals the newest.
    pub fn listing_rank(&self, bucket: &str, key: &Key, set: SetIndex) -> (bool, bool) {
        let assignment = self.assignment_cache().known();
        if !assignment.has_moved_back() {
            return (false, false);
        }
        let partition = self.partition(bucket, key.name());
        (
            assignment.set(partition) == set,
            assignment.move_of(partition).is_some_and(|one| one.from == set),
        )
    }

    /// Stores a task on `set`, or on its successor if a decommission has closed it. The tasks of a
    /// closed set are moved after its map is renewed, so a write that misses the move sees the set
    /// as closed and repeats.
    pub async fn store_task<T>(
        &self,
        mut set: SetIndex,
        store: impl AsyncFn(SetIndex) -> Result<T>,
    ) -> Result<T> {
        loop {
            set = self.assignment().await?.task_set(set);
            let stored = store(set).await?;
            if !self.assignment().await?.is_closed(set) {
                return Ok(stored);
            }
        }
    }

    /// As [`Self::store_task`], for a task that is one system key. It replaces any earlier value.
    pub fn store_task_value(
        &self,
        set: SetIndex,
        key: Key,
        value: Bytes,
    ) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let store = async |set| {
                let before = self.read_key(set, &key).await?;
                let record = self.system_record(value.clone());
                let write = Write::staged(key.clone(), record, Condition::None, &before, None);
                self.write_key(set, write).await
            };
            self.store_task(set, store).await
        })
    }

    /// The sets in use, including an added pool of which this core has not learned yet.
    pub async fn current_sets(&self) -> Result<impl Iterator<Item = SetIndex> + use<>> {
        if self.sets().has_pending() {
            self.current_assignment().await?;
        }
        Ok(self.sets().indexes())
    }

    /// Reads the current assignment, bypassing the cache.
    pub fn current_assignment(&self) -> LocalBoxFuture<'_, Result<std::rc::Rc<Assignment>>> {
        Box::pin(async move {
            self.read_assignment().await?;
            Ok(self.assignment_cache().known())
        })
    }
}
