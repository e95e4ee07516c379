//! Reads a key's pending replication and records its completion.
//!
//! The drives' lists only yield candidates; each key is then read normally. Invariant: the pending
//! state is cleared only for the exact record that was sent, so a concurrent change stays pending.

use std::cell::RefCell;
use std::collections::VecDeque;

use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::request::ListAfter;
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex, Slot};
use basalt_sets::api::Bucket;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::lru::Lru;
use basalt_sets::register::noncurrent::Version;
use basalt_sets::register::range::Range;
use basalt_sets::register::records::own_id;
use basalt_sets::rules::merge::Stamps;
use basalt_sets::rules::replication::Targets;
use basalt_sets::version::{
    VersionName, VersionSelector, archive_slot, archived_in, archives_of, generation_of,
};
use basalt_store::object::routed::{RoutedKey, WritableKey};
use basalt_store::replication_queue::tasks::{PendingRemoval, task_key};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Replication;
use crate::core_state;

/// The archives of a key with no more slots than this are all listed, without asking which are pending.
const FEW_SLOTS: u32 = 32;
/// How many pending versions of one key are returned at once, oldest first.
const PENDING_VERSIONS_MAX: usize = 1000;
const STATUS_WRITES_MAX: u64 = 16_384;

/// A version that is pending replication.
#[derive(Clone, Debug)]
pub struct PendingVersion {
    pub name: VersionName,
    /// What it is called at a target that does not take its name.
    pub alias: String,
    pub is_marker: bool,
    pub is_replica: bool,
    /// Its legal hold was lifted here.
    pub is_released: bool,
    pub size: u64,
    pub modified_ms: u64,
    pub stamps: Stamps,
    pub pending: Targets,
    pub arrived: Targets,
    operation: OperationId,
    pub has_failed: bool,
}

impl PendingVersion {
    pub(super) fn of(which: VersionSelector, record: &Record) -> Option<Self> {
        let replication_state =
            record.is_pending().then(|| VersionReplication::of(record.metadata()))?;
        (!replication_state.pending.is_empty()).then(|| Self {
            name: which.name(record),
            alias: own_id(record.version()).as_str().to_owned(),
            is_marker: record.kind() == Kind::Marker,
            is_replica: replication_state.is_replica,
            is_released: replication_state.is_released,
            size: record.size(),
            modified_ms: record.modified_ms(),
            stamps: replication_state.stamps,
            pending: replication_state.pending,
            arrived: replication_state.arrived,
            operation: record.operation(),
            has_failed: replication_state.has_failed,
        })
    }
}

/// The records that this core's senders wrote, each with the last record that anybody else wrote.
/// The result for one target therefore does not outdate a transfer to another. A forgotten entry
/// costs one metadata update.
#[derive(Default)]
pub(crate) struct StatusWrites(RefCell<Lru<OperationId, OperationId, STATUS_WRITES_MAX>>);

impl StatusWrites {
    fn origin(&self, operation: OperationId) -> OperationId {
        self.0.borrow_mut().get(&operation).copied().unwrap_or(operation)
    }

    fn add(&self, operation: OperationId, former: OperationId) {
        let origin = self.origin(former);
        self.0.borrow_mut().insert(operation, origin);
    }
}

impl Replication {
    /// Whether the bucket had replication rules when this core last read it, or is not cached.
    pub fn may_have_rules(&self, bucket: &str) -> bool {
        self.store.registers().cached_bucket(bucket).is_none_or(|cached| cached.is_replicated)
    }

    pub(super) async fn find_version(
        &self,
        bucket: &Bucket,
        key: &[u8],
        name: VersionName,
    ) -> Result<Option<Version>> {
        let object = Key::new(Keyspace::Objects, bucket.incarnation, key);
        let find = async |home: RoutedKey| {
            let read = home.registers().read_key(home.place.set, &object).await?;
            home.registers().version_named(home.place.set, &object, &read, name, false).await
        };
        self.store.objects().read_routed(&bucket.name, key, find).await
    }

    /// The named version, if it exists and is pending.
    pub fn pending_version<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a [u8],
        name: VersionName,
    ) -> LocalBoxFuture<'a, Result<Option<PendingVersion>>> {
        Box::pin(async move {
            let version = self.find_version(bucket, key, name).await?;
            Ok(version.and_then(|version| PendingVersion::of(version.which, &version.record)))
        })
    }

    /// Makes the new set of a key that has moved list its pending versions. Reading them moves the
    /// noncurrent ones, and a write moves the current one.
    pub async fn move_pending_versions(&self, bucket: &Bucket, key: &Bytes) -> Result<()> {
        match self.pending_versions(bucket, key).await?.last() {
            Some(newest) => self.change_status(bucket, key, newest.name, |_, _| {}).await,
            None => Ok(()),
        }
    }

    /// Changes the pending targets of a deletion task, which ends when none is left.
    pub fn change_removal<'a>(
        &'a self,
        bucket: &'a Bucket,
        (set, task): (SetIndex, &'a str),
        change: &'a dyn Fn(&mut Targets),
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let key = task_key(bucket.incarnation, task);
            loop {
                let read = self.store.registers().read_key(set, &key).await?;
                let stored = read
                    .live()
                    .map(|record| serde_json::from_slice::<PendingRemoval>(&record.metadata()));
                let Some(Ok(mut removal)) = stored else { return Ok(()) };
                change(&mut removal.pending);
                let left = Some(&removal).filter(|left| !left.pending.is_empty());
                match self
                    .store
                    .replication_queue()
                    .write_task(set, key.clone(), (&read, read.condition()), left)
                    .await
                {
                    // The queue of another target was first.
                    Err(Error::PreconditionFailed | Error::NoSuchKey) => {}
                    written => return written,
                }
            }
        })
    }

    /// A key's pending versions, oldest first. They may include a version that was just deleted.
    pub async fn pending_versions(
        &self,
        bucket: &Bucket,
        key: &Bytes,
    ) -> Result<Vec<PendingVersion>> {
        self.pending_versions_except(bucket, key, &Targets::new()).await
    }

    /// As [`Self::pending_versions`], without those that are pending only for `ignored` targets.
    pub fn pending_versions_except<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a Bytes,
        ignored: &'a Targets,
    ) -> LocalBoxFuture<'a, Result<Vec<PendingVersion>>> {
        Box::pin(async move {
            let object = Key::new(Keyspace::Objects, bucket.incarnation, key);
            let find = async |home: RoutedKey| pending_versions(&home, &object, ignored).await;
            self.store.objects().run_when_open(&bucket.name, key, find).await
        })
    }

    /// Records which targets have received the version, and which no longer need it.
    pub fn record_replication<'a>(
        &'a self,
        (bucket, key): (&'a Bucket, &'a Bytes),
        pending_version: &'a PendingVersion,
        (arrived, void): (&'a Targets, &'a Targets),
        has_failed: bool,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if arrived.is_empty()
                && void.is_empty()
                && (pending_version.has_failed || pending_version.is_replica || !has_failed)
            {
                return Ok(());
            }
            let writes = &core_state(&self.store).status_writes;
            let note = |replication_state: &mut VersionReplication, (former, operation)| {
                if !replication_state.is_replica {
                    replication_state.arrived.retain(|target| !void.contains(target));
                }
                replication_state.arrived.extend(arrived);
                if writes.origin(former) == writes.origin(pending_version.operation) {
                    replication_state
                        .pending
                        .retain(|target| !arrived.contains(target) && !void.contains(target));
                }
                // The failure may be that of another target, which is still pending.
                let is_other_pending =
                    replication_state.pending.iter().any(|target| !arrived.contains(target));
                replication_state.has_failed =
                    has_failed || (replication_state.has_failed && is_other_pending);
                if !replication_state.pending.is_empty() {
                    writes.add(operation, former);
                }
            };
            self.change_status(bucket, key, pending_version.name, note).await
        })
    }

    /// `change` receives the operations of the preceding and the new record. Also succeeds if the
    /// version no longer exists.
    pub(crate) async fn change_status(
        &self,
        bucket: &Bucket,
        key: &Bytes,
        name: VersionName,
        change: impl Fn(&mut VersionReplication, (OperationId, OperationId)),
    ) -> Result<()> {
        let object = Key::new(Keyspace::Objects, bucket.incarnation, key);
        let change = |fields: &mut Fields, former: &Record| {
            let mut replication_state = VersionReplication::of(fields.metadata.clone());
            change(&mut replication_state, (former.operation(), fields.operation));
            replication_state.write(fields);
            Ok(())
        };
        let write = async |home: WritableKey| {
            home.update_version_or_marker(&object, (true, true), Some(name), change).await
        };
        match self.store.objects().write_routed(bucket, key, write).await {
            Err(Error::NoSuchVersion) => Ok(()),
            written => written.map(drop),
        }
    }
}

/// The archives of `key` among which all pending ones are, and the last of those if it is known.
async fn pending_noncurrent(home: &RoutedKey, key: &Key, head: Slot) -> (Range, Option<Key>) {
    let (set, prefix) = (home.place.set, archives_of(key));
    let from = |after| Range::from(set, prefix.clone(), after).with_markers().with_forwarded();
    if head.sequence <= FEW_SLOTS {
        return (from(None), None);
    }
    // An archive is certified on W drives from the start, so one of R voting drives reports it.
    let (mut first, mut last, mut after) = (None, None, Some(prefix.clone()));
    while after.is_some() {
        let (page, has_more, heard) = home.sets().pending_of_drives(set, after).await;
        if (heard & home.sets().voting_drives(set)).len() < home.sets().quorums(set).read {
            return (from(None), None);
        }
        let is_own = |archive: &Key| archive.as_bytes().starts_with(prefix.as_bytes());
        after = page.keys().last().filter(|last| has_more && is_own(last)).cloned();
        first = first.or(page.keys().next().cloned().filter(is_own));
        last = page.into_keys().rfind(is_own).or(last);
    }
    let (Some(first), Some(last)) = (&first, &last) else {
        return (from(None).ended(), None);
    };
    let range = match (archived_in(first), archived_in(last)) {
        (Some((_, VersionSelector::Of(newest))), Some((_, VersionSelector::Of(oldest)))) => {
            let before = VersionSelector::Of(newest.next()).archive(key, newest.generation);
            let count = newest.sequence.abs_diff(oldest.sequence).saturating_add(2);
            from(Some(ListAfter::Key(before))).in_pages_of(count)
        }
        _ => from(None),
    };
    (range, Some(last.clone()))
}

fn pending_versions<'a>(
    home: &'a RoutedKey,
    key: &'a Key,
    ignored: &'a Targets,
) -> LocalBoxFuture<'a, Result<Vec<PendingVersion>>> {
    Box::pin(async move {
        let set = home.place.set;
        let read = home.registers().read_key(set, key).await?;
        let (head, slot) = (Version::of_head(&read), read.slot());
        let of_head = head.as_ref().and_then(|head| PendingVersion::of(head.which, &head.record));
        let is_head_pending = of_head.is_some();
        let mut pending_versions: VecDeque<(Slot, PendingVersion)> = of_head
            .filter(|head| !head.pending.is_subset(ignored))
            .map(|pending_version| (archive_slot(slot), pending_version))
            .into_iter()
            .collect();
        if slot.sequence > 1 {
            home.registers().take_over_all(set, &archives_of(key)).await?;
            let (mut archives, last) = pending_noncurrent(home, key, slot).await;
            while let Some((archive, at, record)) = archives.next_slot(&home.registers()).await?
                && last.as_ref().is_none_or(|last| archive <= *last)
            {
                let Some((_, which)) = archived_in(&archive) else { continue };
                let Some(pending_version) = PendingVersion::of(which, &record) else {
                    continue;
                };
                if head.as_ref().is_some_and(|head| head.which == which) {
                    if !is_head_pending {
                        // A write that came to nothing has left it, as it was then.
                        home.registers().reconcile_noncurrent(set, &archive).await?;
                    }
                    continue;
                }
                let place = match which {
                    VersionSelector::Of(of) => archive_slot(of),
                    VersionSelector::Null => at,
                };
                // What came after the head that was read would overtake it.
                if generation_of(&archive) == slot.generation
                    && place < archive_slot(slot)
                    && !pending_version.pending.is_subset(ignored)
                {
                    pending_versions.push_back((place, pending_version));
                }
                if pending_versions.len() > PENDING_VERSIONS_MAX {
                    pending_versions.pop_front();
                }
            }
        }
        pending_versions.make_contiguous().sort_by_key(|(place, _)| *place);
        Ok(pending_versions.into_iter().map(|(_, pending_version)| pending_version).collect())
    })
}
