//! Reads the drives' index of pending replication, to schedule, measure and list it.
//!
//! The index only yields candidates: a drive may list a write that is uncommitted or superseded.

use std::collections::BTreeSet;

use basalt_engine::checksum::crc64;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex, Slot};
use basalt_sets::api::Bucket;
use basalt_sets::error::Result;
use basalt_sets::format::set_keys::{
    CATCHING_UP, REMOVALS, REPEATED_REMOVALS, REPLICA_UPLOADS, RESCAN, RESYNCS,
};
use basalt_sets::register::noncurrent::Version;
use basalt_sets::rules::replication::TargetId;
use basalt_sets::version::archived_in;
use basalt_store::replication_queue::PendingRemoval;
use basalt_store::replication_queue::tasks::repeated_removals_at;
use bytes::Bytes;

use super::Replication;
use super::backlog::PendingVersion;

/// The page size of the search for buckets, which needs only one key of each.
const SEARCH_PAGE: u32 = 16;
/// The size of a longer backlog is extrapolated from this many entries.
const SAMPLES_MAX: u64 = 32;
/// Counting stops at about this length.
const COUNTED_MAX: u64 = 100_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PendingSubject {
    /// Versions of this key.
    Versions(Bytes),
    /// The deletion that the named task holds.
    Removal(String),
    CatchingUp,
    /// A scan for existing versions that must be repeated when all drives are online.
    Rescan,
    Resync(TargetId),
    /// The named checkpoint of a multipart replica.
    Checkpoint(String),
}

/// An item that a drive of `set` lists as pending.
#[derive(Clone, Debug)]
pub struct PendingItem {
    pub set: SetIndex,
    pub subject: PendingSubject,
    /// A hash that changes with every write to the item.
    pub revision: u64,
    key: Key,
}

/// One entry of a listing of the backlog.
pub enum BacklogEntry {
    Version(PendingVersion),
    Removal(PendingRemoval),
}

impl PendingItem {
    fn of(set: SetIndex, key: Key, slot: Slot) -> Option<Self> {
        let subject = match key.space() {
            Keyspace::Objects => PendingSubject::Versions(key.name_bytes()),
            Keyspace::Versions => PendingSubject::Versions(archived_in(&key)?.0.name_bytes()),
            Keyspace::System => match str::from_utf8(key.name()).ok()? {
                CATCHING_UP => PendingSubject::CatchingUp,
                RESCAN => PendingSubject::Rescan,
                name if name.starts_with(REMOVALS) || name.starts_with(REPEATED_REMOVALS) => {
                    PendingSubject::Removal(name.to_owned())
                }
                name if name.starts_with(REPLICA_UPLOADS) => {
                    PendingSubject::Checkpoint(name.to_owned())
                }
                name => PendingSubject::Resync(TargetId::parse(name.strip_prefix(RESYNCS)?)?),
            },
            Keyspace::Uploads | Keyspace::Parts => return None,
        };
        let numbers = [set.0.into(), slot.generation, slot.sequence].map(u32::to_le_bytes);
        let revision = crc64(&[key.as_bytes(), numbers.as_flattened()].concat());
        Some(Self { set, subject, revision, key })
    }
}

/// Follows the keys of the same keyspace and bucket that are due at `now_ms`.
fn end_of_due(key: &Key, now_ms: u64) -> Key {
    match key.space() {
        Keyspace::System => {
            Key::new(key.space(), key.bucket(), repeated_removals_at(now_ms).as_bytes())
        }
        _ => key.end_of_bucket(),
    }
}

/// Pages through the pending items of one bucket in one keyspace of one set.
pub struct BacklogCursor {
    set: SetIndex,
    after: Key,
}

impl BacklogCursor {
    /// The cursors that together cover a bucket's backlog on `sets`.
    pub fn all(sets: impl IntoIterator<Item = SetIndex>, bucket: Incarnation) -> Vec<Self> {
        let spaces = [Keyspace::System, Keyspace::Objects, Keyspace::Versions];
        let of_set = |set| spaces.map(|space| Self { set, after: Key::new(space, bucket, b"") });
        sets.into_iter().flat_map(of_set).collect()
    }

    pub fn lists_tasks(&self) -> bool {
        self.after.space() == Keyspace::System
    }

    /// Returns the next page and whether it is the last. The first page follows the last.
    pub async fn next(&mut self, replication: &Replication) -> (Vec<PendingItem>, bool) {
        let (mut page, has_more, _) =
            replication.store.sets().pending_of_drives(self.set, Some(self.after.clone())).await;
        let end = end_of_due(&self.after, replication.store.runtime().wall().0);
        let continues = page.split_off(&end).is_empty() && has_more;
        let last = page.keys().next_back().filter(|_| continues).cloned();
        let is_last = last.is_none();
        self.after = last.unwrap_or_else(|| Key::new(self.after.space(), self.after.bucket(), b""));
        let items = page.into_iter().filter_map(|(key, slot)| PendingItem::of(self.set, key, slot));
        (items.collect(), is_last)
    }
}

impl Replication {
    /// The buckets that have pending work on `set`.
    pub async fn pending_buckets(&self, set: SetIndex) -> BTreeSet<Incarnation> {
        let (mut buckets, mut after) = (BTreeSet::new(), None);
        loop {
            let (page, has_more, _) = self.store.sets().pending_page(set, after, SEARCH_PAGE).await;
            let now_ms = self.store.runtime().wall().0;
            buckets
                .extend(page.keys().filter(|key| **key < end_of_due(key, now_ms)).map(Key::bucket));
            after = page.keys().next_back().filter(|_| has_more).map(Key::end_of_bucket);
            if after.is_none() {
                return buckets;
            }
        }
    }

    /// The approximate number and bytes of the bucket's pending versions and deletions on `sets`.
    pub async fn backlog(&self, bucket: &Bucket, sets: &[SetIndex]) -> (u64, u64) {
        let (mut count, mut bytes) = (0, 0);
        for mut cursor in BacklogCursor::all(sets.iter().copied(), bucket.incarnation) {
            let (mut listed, mut sampled, mut sampled_bytes) = (0, 0, 0);
            while count + listed < COUNTED_MAX {
                let (items, is_last) = cursor.next(self).await;
                for item in items {
                    listed += u64::from(!matches!(
                        item.subject,
                        PendingSubject::Checkpoint(_) | PendingSubject::Rescan
                    ));
                    if !cursor.lists_tasks()
                        && listed <= SAMPLES_MAX
                        && let Ok(Some(BacklogEntry::Version(version))) =
                            self.backlog_entry(bucket, &item).await
                    {
                        sampled += 1;
                        sampled_bytes += version.size;
                    }
                }
                if is_last {
                    break;
                }
            }
            count += listed;
            bytes += sampled_bytes.saturating_mul(listed) / sampled.max(1);
        }
        (count, bytes)
    }

    /// Removes an archive that a late writer has left on the key's former set, once the key is deleted there.
    pub async fn reconcile_moved(&self, item: &PendingItem) -> Result<()> {
        if item.key.space() != Keyspace::Versions {
            return Ok(());
        }
        self.store.for_records().registers().reconcile_noncurrent(item.set, &item.key).await
    }

    /// Reads the version or deletion that a drive has listed, if it is still pending.
    pub async fn backlog_entry(
        &self,
        bucket: &Bucket,
        item: &PendingItem,
    ) -> Result<Option<BacklogEntry>> {
        match &item.subject {
            PendingSubject::Versions(_) => {
                let read =
                    self.store.for_records().registers().read_key(item.set, &item.key).await?;
                let pending = match item.key.space() {
                    Keyspace::Objects => Version::of_head(&read)
                        .and_then(|head| PendingVersion::of(head.which, &head.record)),
                    _ => archived_in(&item.key)
                        .zip(read.head())
                        .and_then(|((_, which), (_, record))| PendingVersion::of(which, record)),
                };
                Ok(pending.map(BacklogEntry::Version))
            }
            PendingSubject::Removal(task) => {
                let removal = self
                    .store
                    .replication_queue()
                    .pending_removal(bucket, (item.set, task))
                    .await?;
                Ok(removal.map(BacklogEntry::Removal))
            }
            _ => Ok(None),
        }
    }
}
