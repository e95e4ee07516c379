//! Finds pending replication and records its completion.
//!
//! The drives' lists only yield candidates; each key is then read normally. Invariant: the pending
//! state is cleared only for the exact record that was sent, so a concurrent change stays pending.

use std::collections::{BTreeMap, VecDeque};

use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::request::ListAfter;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, SetIndex, Slot};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Replication;
use crate::api::Bucket;
use crate::error::{Error, Result};
use crate::format::replication_status::VersionReplication;
use crate::format::set_keys::{CATCHING_UP, REMOVALS, RESYNCS};
use crate::object::routed::RoutedKey;
use crate::register::noncurrent::Version;
use crate::register::range::Range;
use crate::register::records::own_id;
use crate::rules::replication::{TargetId, Targets};
use crate::version::{
    VersionName, VersionSelector, archive_slot, archived_in, archives_of, generation_of,
};

/// The archives of a key with no more slots than this are all listed, without asking which are pending.
const FEW_SLOTS: u32 = 32;
/// How many pending versions of one key are returned at once, oldest first.
const PENDING_VERSIONS_MAX: usize = 1000;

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
    pub owed: Targets,
    pub arrived: Targets,
    operation: OperationId,
    has_failed: bool,
}

impl PendingVersion {
    fn of(which: VersionSelector, record: &Record) -> Option<Self> {
        let replication_state =
            record.is_pending().then(|| VersionReplication::of(record.metadata()))?;
        (!replication_state.owed.is_empty()).then(|| Self {
            name: which.name(record),
            alias: own_id(record.version()).as_str().to_owned(),
            is_marker: record.kind() == Kind::Marker,
            is_replica: replication_state.is_replica,
            is_released: replication_state.is_released,
            size: record.size(),
            modified_ms: record.modified_ms(),
            owed: replication_state.owed,
            arrived: replication_state.arrived,
            operation: record.operation(),
            has_failed: replication_state.has_failed,
        })
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PendingSubject {
    /// Versions of this key.
    Versions(Bytes),
    /// The deletion that the named task on this set holds.
    Removal(SetIndex, String),
    CatchingUp(SetIndex),
    Resync(SetIndex, TargetId),
}

/// An item that a drive lists as pending. Any write to the item yields a different value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PendingItem {
    pub bucket: Incarnation,
    pub subject: PendingSubject,
    slot: Slot,
}

impl PendingItem {
    fn of(set: SetIndex, key: &Key, slot: Slot) -> Option<Self> {
        let subject = match (key.space(), str::from_utf8(key.name())) {
            (Keyspace::Objects, _) => PendingSubject::Versions(key.name_bytes()),
            (Keyspace::Versions, _) => PendingSubject::Versions(archived_in(key)?.0.name_bytes()),
            (Keyspace::System, Ok(CATCHING_UP)) => PendingSubject::CatchingUp(set),
            (Keyspace::System, Ok(name)) if name.starts_with(REMOVALS) => {
                PendingSubject::Removal(set, name.to_owned())
            }
            (Keyspace::System, Ok(name)) => {
                PendingSubject::Resync(set, TargetId::parse(name.strip_prefix(RESYNCS)?)?)
            }
            _ => return None,
        };
        Some(Self { bucket: key.bucket(), subject, slot })
    }
}

/// Scans pending replication. Buckets take turns page by page, so one bucket's backlog does not
/// delay another.
#[derive(Default)]
pub struct BacklogScan {
    /// Where each stretch goes on that has more than a page, by its set and its end.
    places: BTreeMap<(SetIndex, Key), Key>,
}

/// Behind all keys of the same keyspace and bucket: no name, being UTF-8, begins with this byte.
fn end_of_stretch(key: &Key) -> Key {
    Key::new(key.space(), key.bucket(), &[0xff])
}

impl BacklogScan {
    /// The next page of each bucket.
    pub async fn turn(&mut self, replication: &Replication) -> Vec<PendingItem> {
        let (mut found, former) = (Vec::new(), std::mem::take(&mut self.places));
        for set in replication.sets().indexes() {
            let mut after = None;
            loop {
                let (mut page, mut has_more) = replication.pending(set, after).await;
                let Some(end) = page.keys().next().map(end_of_stretch) else { break };
                let is_last = !has_more && page.keys().all(|key| *key < end);
                if let Some(place) = former.get(&(set, end.clone())) {
                    (page, has_more) = replication.pending(set, Some(place.clone())).await;
                }
                let others = page.split_off(&end);
                if let Some(last) = page.keys().last().filter(|_| has_more && others.is_empty()) {
                    self.places.insert((set, end.clone()), last.clone());
                }
                found
                    .extend(page.iter().filter_map(|(key, slot)| PendingItem::of(set, key, *slot)));
                if is_last {
                    break;
                }
                after = Some(end);
            }
        }
        // All versions of a key are worked on together.
        found.dedup_by(|next, one| (next.bucket, &next.subject) == (one.bucket, &one.subject));
        found
    }

    pub fn is_under_way(&self) -> bool {
        !self.places.is_empty()
    }
}

impl Replication {
    /// The next keys that any drive that answers has pending, and whether there are more.
    async fn pending(&self, set: SetIndex, after: Option<Key>) -> (BTreeMap<Key, Slot>, bool) {
        let (keys, has_more, _) = self.sets().pending_of_drives(set, after).await;
        (keys, has_more)
    }

    /// The approximate number of pending versions and deletions in the bucket. Counting stops above
    /// `enough`.
    pub async fn backlog(&self, bucket: &Bucket, enough: usize) -> usize {
        let mut count = 0;
        for set in self.sets().indexes() {
            for space in [Keyspace::System, Keyspace::Objects, Keyspace::Versions] {
                let mut after = Some(Key::new(space, bucket.incarnation, b""));
                while let Some(key) = after.take().filter(|_| count < enough) {
                    let end = end_of_stretch(&key);
                    let (mut page, has_more) = self.pending(set, Some(key)).await;
                    let goes_on = page.split_off(&end).is_empty() && has_more;
                    count += page.len();
                    after = page.into_keys().last().filter(|_| goes_on);
                }
            }
        }
        count
    }

    /// A key's pending versions, oldest first. They may include a version that was just deleted.
    pub fn pending_versions<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a Bytes,
    ) -> LocalBoxFuture<'a, Result<Vec<PendingVersion>>> {
        Box::pin(async move {
            let object = Key::new(Keyspace::Objects, bucket.incarnation, key);
            let find = async |home: RoutedKey| home.pending_versions(&object).await;
            self.objects().write_routed(&bucket.name, key, find).await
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
            let note = |replication_state: &mut VersionReplication, operation| {
                if !replication_state.is_replica {
                    replication_state.arrived.retain(|target| !void.contains(target));
                    replication_state.arrived.extend(arrived);
                }
                if operation == pending_version.operation {
                    replication_state
                        .owed
                        .retain(|target| !arrived.contains(target) && !void.contains(target));
                }
                replication_state.has_failed = has_failed;
            };
            self.change_status(bucket, key, pending_version.name, note).await
        })
    }

    /// `change` receives the operation of the preceding record. Also succeeds if the version no
    /// longer exists.
    pub(crate) async fn change_status(
        &self,
        bucket: &Bucket,
        key: &Bytes,
        name: VersionName,
        change: impl Fn(&mut VersionReplication, OperationId),
    ) -> Result<()> {
        let object = Key::new(Keyspace::Objects, bucket.incarnation, key);
        let change = |fields: &mut Fields, former: &Record| {
            let mut replication_state = VersionReplication::of(fields.metadata.clone());
            change(&mut replication_state, former.operation());
            replication_state.write(fields);
            Ok(())
        };
        let write = async |home: RoutedKey| {
            home.update_version_or_marker(&object, (true, true), Some(name), change).await
        };
        match self.objects().write_routed(&bucket.name, key, write).await {
            Err(Error::NoSuchVersion) => Ok(()),
            written => written.map(drop),
        }
    }
}

impl RoutedKey {
    /// The archives of `key` among which all pending ones are, and the last of those if it is known.
    async fn pending_noncurrent(&self, key: &Key, head: Slot) -> (Range, Option<Key>) {
        let (set, prefix) = (self.place.set, archives_of(key));
        let from = |after| Range::from(set, prefix.clone(), after).with_markers().with_forwarded();
        if head.sequence <= FEW_SLOTS {
            return (from(None), None);
        }
        // An archive is certified on W drives from the start, so one of R voting drives reports it.
        let (mut first, mut last, mut after) = (None, None, Some(prefix.clone()));
        while after.is_some() {
            let (page, has_more, heard) = self.sets().pending_of_drives(set, after).await;
            if (heard & self.sets().voting_drives(set)).len() < self.sets().quorums(set).read {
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
        &'a self,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<Vec<PendingVersion>>> {
        Box::pin(async move {
            let set = self.place.set;
            let read = self.registers().read_key(set, key).await?;
            let (head, slot) = (Version::of_head(&read), read.slot());
            let of_head =
                head.as_ref().and_then(|head| PendingVersion::of(head.which, &head.record));
            let is_head_pending = of_head.is_some();
            let mut pending_versions: VecDeque<(Slot, PendingVersion)> = of_head
                .map(|pending_version| (archive_slot(slot), pending_version))
                .into_iter()
                .collect();
            if slot.sequence > 1 {
                self.registers().take_over_all(set, &archives_of(key)).await?;
                let (mut archives, last) = self.pending_noncurrent(key, slot).await;
                while let Some((archive, at, record)) =
                    archives.next_slot(&self.registers()).await?
                    && last.as_ref().is_none_or(|last| archive <= *last)
                {
                    let Some((_, which)) = archived_in(&archive) else { continue };
                    let Some(pending_version) = PendingVersion::of(which, &record) else {
                        continue;
                    };
                    if head.as_ref().is_some_and(|head| head.which == which) {
                        if !is_head_pending {
                            // A write that came to nothing has left it, as it was then.
                            self.registers().reconcile_noncurrent(set, &archive).await?;
                        }
                        continue;
                    }
                    let place = match which {
                        VersionSelector::Of(of) => archive_slot(of),
                        VersionSelector::Null => at,
                    };
                    // What came after the head that was read would overtake it.
                    if generation_of(&archive) == slot.generation && place < archive_slot(slot) {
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
}
