//! Exempts purgeable keys that are still needed:
//!
//! - An object's key while an upload to it is being completed. The caller that finishes the
//!   completion, however late, must learn whether its record was decided.
//! - The keys of an upload's parts while a manifest lists their payloads. Drives use these keys to
//!   distinguish the payloads from orphans.
//! - For a day, the tombstone of an object that may have been lost with its set. The set that still
//!   has the object's data must see it (`docs/internals/lost-sets.md`).
//! - The tombstone of a key whose MinIO files are kept. Only it proves that they may be removed.
//!
//! Invariant: a key is kept if its check fails.

use std::collections::BTreeSet;

use basalt_engine::record::{Kind, PayloadForm, Record};
use basalt_engine::request::{ListAfter, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace, PayloadId, SetIndex, Slot};
use basalt_sets::error::Result;
use basalt_sets::format::upload::{State, Upload, object_key, upload_key};
use basalt_sets::register::range::Range;
use basalt_sets::version::{archives_of, may_have_archives};
use futures_util::stream::{self, StreamExt};

use super::scan::PurgeableKey;
use super::{IN_FLIGHT, Purger, start_of};

/// Much longer than a rebalancing pass. After that the object only has to be deleted again.
const LOST_OBJECT_TOMBSTONE_MS: u64 = 24 * 60 * 60 * 1000;

impl Purger {
    /// The `keys` that may be purged. They must be in ascending order and of one keyspace.
    pub(super) async fn without_exempt(
        &self,
        set: SetIndex,
        keys: Vec<PurgeableKey>,
    ) -> Vec<PurgeableKey> {
        let groups = keys.chunk_by(|one, next| match one.key.space() {
            Keyspace::Parts => object_key(&one.key) == object_key(&next.key),
            _ => one.key.bucket() == next.key.bucket(),
        });
        let looks = groups.map(|group| async move {
            self.purgeable_among(set, group).await.unwrap_or_else(|error| {
                tracing::debug!(set = set.0, key = ?group[0].key, %error, "purge of a key postponed");
                vec![false; group.len()]
            })
        });
        let may_go: Vec<bool> = stream::iter(looks).buffered(IN_FLIGHT).concat().await;
        keys.into_iter().zip(may_go).filter_map(|(spent, may_go)| may_go.then_some(spent)).collect()
    }

    /// Whether each key may be purged. The keys belong to one bucket or, if they are parts, to one object.
    async fn purgeable_among(&self, set: SetIndex, group: &[PurgeableKey]) -> Result<Vec<bool>> {
        let (first, last) = (&group[0].key, &group[group.len() - 1].key);
        Ok(match (first.space(), object_key(first)) {
            (Keyspace::Objects, _) => {
                let mut kept = self.being_completed(set, first, last).await?;
                kept.extend(Box::pin(self.store.minio().kept_keys(first.bucket())).await?);
                if self.store.sets().may_lack_moved_keys(set) {
                    kept.extend(Box::pin(self.recently_deleted_while_absent(set, group)).await);
                }
                group.iter().map(|spent| !kept.contains(&spent.key)).collect()
            }
            (Keyspace::Parts, Some(object)) => {
                let kept = self.uploads_listed(set, &object).await?;
                let may_go = |spent: &PurgeableKey| {
                    kept.as_ref()
                        .zip(upload_key(&spent.key))
                        .is_some_and(|(kept, upload)| !kept.contains(&upload))
                };
                group.iter().map(may_go).collect()
            }
            _ => vec![true; group.len()],
        })
    }

    /// The keys whose log is only a recent tombstone.
    async fn recently_deleted_while_absent(
        &self,
        set: SetIndex,
        group: &[PurgeableKey],
    ) -> Vec<Key> {
        let now_ms = self.store.runtime().confirmed_wall().0;
        let is_recent = |record: &Record| {
            now_ms.saturating_sub(record.modified_ms()) < LOST_OBJECT_TOMBSTONE_MS
        };
        let if_kept = async |spent: &PurgeableKey| {
            let head = self.store.registers().decide_head(set, &spent.key).await;
            let is_kept = head.map_or(true, |head| head.is_some_and(|(_, it)| is_recent(&it)));
            is_kept.then(|| spent.key.clone())
        };
        let first = group.iter().filter(|spent| spent.slot == Slot::first(spent.slot.generation));
        let kept: Vec<_> = stream::iter(first).map(if_kept).buffered(IN_FLIGHT).collect().await;
        kept.into_iter().flatten().collect()
    }

    /// The objects from `first` to `last` to which an upload is being completed.
    async fn being_completed(
        &self,
        set: SetIndex,
        first: &Key,
        last: &Key,
    ) -> Result<BTreeSet<Key>> {
        let after = ListAfter::Key(Key::new(Keyspace::Uploads, first.bucket(), first.name()));
        let mut uploads =
            Range::from(set, start_of(Keyspace::Uploads, first.bucket()), Some(after));
        let mut objects = BTreeSet::new();
        while let Some((key, record)) = uploads.next(&self.store.registers()).await? {
            let Some(object) = object_key(&key) else { continue };
            if object > *last {
                break;
            }
            if Upload::of(&record)
                .is_none_or(|upload| matches!(upload.state, State::Completing(..)))
            {
                objects.insert(object);
            }
        }
        Ok(objects)
    }

    /// The uploads whose parts are listed by a manifest of the object's versions; `None` if they are not all known.
    async fn uploads_listed(&self, set: SetIndex, object: &Key) -> Result<Option<BTreeSet<Key>>> {
        let head = self.store.registers().decide_head(set, object).await?;
        let mut archives = Range::all(set, archives_of(object)).with_markers().with_forwarded();
        if !may_have_archives(head.as_ref()) {
            archives = archives.ended();
        }
        let mut head = head.map(|(_, record)| (object.clone(), record));
        let mut uploads = BTreeSet::new();
        loop {
            let version = match head.take() {
                None => archives.next_here(&self.store.registers()).await?,
                head => head,
            };
            let Some((key, record)) = version else { return Ok(Some(uploads)) };
            if record.kind() == Kind::Lost {
                return Ok(None);
            }
            if record.form() == PayloadForm::Manifest {
                let Some(upload) = self.upload_listed(set, &key, &record).await? else {
                    return Ok(None);
                };
                uploads.insert(upload);
            }
        }
    }

    /// The upload that created a record with a manifest: its first part was staged under a key of that upload.
    async fn upload_listed(
        &self,
        set: SetIndex,
        key: &Key,
        record: &Record,
    ) -> Result<Option<Key>> {
        let parts = self.store.payload_io().parts_payloads(key, record).await?;
        let Some(first) = parts.iter().find(|part| part.set == set.0) else { return Ok(None) };
        let after = first.payload.0.checked_sub(1).map(PayloadId);
        let request = |drive| (drive, Request::Relocated { after, limit: 1 });
        let mut replies =
            self.store.sets().mailbox().send(set, first.drives().iter().map(request).collect());
        while let Some((_, reply)) = replies.next().await {
            if let Reply::Orphans { entries, .. } = reply
                && let [held] = &entries[..]
                && held.payload == first.payload
                && held.key.space() == Keyspace::Parts
            {
                return Ok(upload_key(&held.key));
            }
        }
        Ok(None)
    }
}
