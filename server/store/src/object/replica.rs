//! Stores incoming replicas, which keep their source's version id and modification time.
//!
//! Invariants: a replica never replaces a version, and receiving one creates no pending
//! replication. A duplicate is stored once. Deletions and changes of retention or legal hold follow
//! the rules for a caller that cannot bypass retention.

use basalt_engine::record::{
    ExternalVersionId, Fields, Kind, Lineage, ObjectLockState, Record, RecordExtension, Retention,
    RetentionMode,
};
use basalt_engine::request::Certificate;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex, Slot};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use super::routed::RoutedKey;
use crate::api::{Condition, Deleted, Deletion, Put, Source, Tags, Written};
use crate::error::{Error, Result};
use crate::format::metadata::{with_hold, with_tags};
use crate::format::replication_status::VersionReplication;
use crate::register::head::KeyRead;
use crate::register::noncurrent::Version;
use crate::register::range::Range;
use crate::register::records::{blank, name_of};
use crate::register::write::Write;
use crate::replication_queue::ReplicaOrigin;
use crate::replication_queue::tasks::DeleteOrigin;
use crate::version::{
    Removal, VersionSelector, archive_slot, archived_in, archives_of, generation_of,
    has_external_ids,
};

/// Races against other writers of the key that are lost before it is given up for now.
const RACES_MAX: u32 = 64;
const ID_IS_TAKEN: Error = Error::InvalidAnnex("another version of the key has that id");

/// A metadata update from the source. Omitted fields are unchanged.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ReplicaUpdate {
    pub tags: Option<Tags>,
    pub retention: Option<Retention>,
    pub is_held: Option<bool>,
}

impl ReplicaUpdate {
    /// A retention that binds gives way to one that is as long and as strict. Another one may be this store's own, and is no
    /// reason to refuse what else is said.
    fn protection(&self, from: ObjectLockState, now_ms: u64) -> ObjectLockState {
        let binding = from.retention.filter(|from| now_ms < from.until_ms);
        let is_taken = |to: &Retention| {
            binding.is_none_or(|from| {
                from.until_ms <= to.until_ms
                    && (from.mode == to.mode || to.mode == RetentionMode::Compliance)
            })
        };
        let retention = self.retention.filter(is_taken).or(from.retention);
        ObjectLockState { retention, is_held: self.is_held.unwrap_or(from.is_held) }
    }
}

impl Objects {
    /// As [`Self::put_extended`]. Returns `None` if the replica exists; the body may then be unread.
    pub async fn put_replica(
        &self,
        put: Put,
        extension: RecordExtension,
        original: ReplicaOrigin,
        body: &mut impl Source,
    ) -> Result<Option<Written>> {
        let (bucket, key, size) = (put.bucket.clone(), put.key.clone(), put.size);
        let name = name_of(original.id)?;
        let is_there = async || match self.head(&bucket, &key, Some(name)).await {
            Ok(info) if info.size == size => Ok(true),
            Ok(_) | Err(Error::IsMarker { .. }) => Err(ID_IS_TAKEN),
            Err(Error::NoSuchVersion) => Ok(false),
            Err(error) => Err(error),
        };
        let extension = RecordExtension { external_id: Some(original.id), ..extension };
        let written = match is_there().await? {
            true => None,
            false => match self.put_version(put, extension, Some(original), body).await {
                Err(Error::PreconditionFailed) if is_there().await? => None,
                written => Some(written?),
            },
        };
        self.make_latest_current(&bucket, &key).await?;
        Ok(written)
    }

    /// The version that an upload was to become, if it has come otherwise and the head that was `read` knows it.
    pub(crate) async fn twin_of_upload(
        &self,
        (set, key): (SetIndex, &Key),
        read: &KeyRead,
        attributes: Bytes,
        size: u64,
    ) -> Result<Option<(Slot, Record)>> {
        let Some(id) = VersionReplication::of(attributes).id_to_be else { return Ok(None) };
        match self.registers().version_named(set, key, read, name_of(id)?, false).await? {
            None => Ok(None),
            Some(twin) if twin.record.kind() == Kind::Data && twin.record.size() == size => {
                Ok(Some((read.slot(), twin.record)))
            }
            Some(_) => Err(ID_IS_TAKEN),
        }
    }

    pub fn put_marker_replica<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        original: ReplicaOrigin,
    ) -> LocalBoxFuture<'a, Result<Deleted>> {
        Box::pin(async move {
            let (found, name) =
                (self.registers().read_bucket(bucket).await?, name_of(original.id)?);
            let object = Key::new(Keyspace::Objects, found.incarnation, key);
            let versioning = found.versioning_of(key);
            let mark = async |home: RoutedKey| {
                let operation = OperationId(self.runtime().random_u128());
                let mut fields = blank(Kind::Marker, operation, 0).fields();
                original.stamp(&mut fields);
                home.objects()
                    .admit_extension(home.place.set, &fields.extension, versioning)
                    .await?;
                let before = home.registers().read_key(home.place.set, &object).await?;
                let marker = Record::encode(&fields);
                let write = Write::staged(object.clone(), marker, Condition::None, &before, None);
                home.registers().write_key(home.place.set, write.in_bucket(versioning)).await
            };
            let was_there = match self.write_routed(bucket, key, mark).await {
                Err(Error::PreconditionFailed) => match self.head(bucket, key, Some(name)).await {
                    Err(Error::IsMarker { .. }) => true,
                    other => return other.and(Err(ID_IS_TAKEN)),
                },
                marked => marked.map(|()| false)?,
            };
            self.make_latest_current(bucket, key).await?;
            Ok(Deleted { version: Some(name), marker: true, was_absent: was_there })
        })
    }

    /// Applies a replicated version deletion.
    pub fn remove_replica<'a>(
        &'a self,
        bucket: &'a str,
        deletion: &'a Deletion,
    ) -> LocalBoxFuture<'a, Result<Deleted>> {
        Box::pin(async move {
            let found = self.registers().read_bucket(bucket).await?;
            let deleted = self.delete_in(&found, deletion, DeleteOrigin::OtherStore).await?;
            self.make_latest_current(bucket, &deletion.key).await?;
            Ok(deleted)
        })
    }

    pub fn update_replica<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: ExternalVersionId,
        amendment: &'a ReplicaUpdate,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let name = name_of(id)?;
            let object = Key::new(
                Keyspace::Objects,
                self.registers().read_bucket(bucket).await?.incarnation,
                key,
            );
            let change = |fields: &mut Fields| {
                if let Some(tags) = &amendment.tags {
                    fields.metadata = with_tags(fields.metadata.clone(), tags)?;
                }
                if let Some(is_held) = amendment.is_held {
                    fields.metadata = with_hold(fields.metadata.clone(), is_held);
                }
                fields.extension.protection =
                    amendment.protection(fields.extension.protection, self.runtime().wall().0);
                Ok(())
            };
            let amend = async |home: RoutedKey| {
                home.update_version(&object, true, Some(name), change).await?;
                home.objects().fence_removals(home.place.set, &object, name).await
            };
            self.write_routed(bucket, key, amend).await
        })
    }

    /// Replicas come in any order. Where one is current and another version of the key has a later time, the latest
    /// becomes current.
    pub fn make_latest_current<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let object = Key::new(
                Keyspace::Objects,
                self.registers().read_bucket(bucket).await?.incarnation,
                key,
            );
            self.write_routed(bucket, key, async |home: RoutedKey| home.reorder(&object).await)
                .await
        })
    }
}

impl RoutedKey {
    /// As [`Objects::make_latest_current`].
    pub(crate) async fn reorder(&self, key: &Key) -> Result<()> {
        for _ in 0..RACES_MAX {
            let read = self.registers().read_key(self.place.set, key).await?;
            let Some(latest) = self.later_than_current(key, &read).await? else { return Ok(()) };
            match self.make_current(key, &read, latest).await {
                Err(Error::Busy) => {}
                outcome => return outcome,
            }
        }
        Err(Error::Busy)
    }

    async fn later_than_current(
        &self,
        key: &Key,
        read: &KeyRead,
    ) -> Result<Option<VersionSelector>> {
        let set = self.place.set;
        let is_replica =
            |version: &Version| VersionReplication::of(version.record.metadata()).is_replica;
        let current = self.registers().current_version(set, key, read, false).await?;
        let Some(current) = current.filter(|one| is_replica(one) && read.slot().sequence > 1)
        else {
            return Ok(None);
        };
        let removed = read.head().and_then(|(_, record)| Removal::of(record));
        let (mut latest, mut latest_ms) = (None, current.record.modified_ms());
        let head = read.head().expect("a version is current");
        if let Some(cached) = self.registers().cached_noncurrent(set, key, head).await? {
            let alive = async |which: VersionSelector| match removed
                .is_some_and(|one| one.which == which)
            {
                true => Ok(None),
                false => {
                    self.registers()
                        .noncurrent_version(set, key, current.generation, which, false)
                        .await
                }
            };
            if let Some(null) = alive(VersionSelector::Null).await?
                && null.record.modified_ms() > latest_ms
            {
                (latest, latest_ms) = (Some(VersionSelector::Null), null.record.modified_ms());
            }
            let mut bound = None;
            loop {
                bound = cached.borrow().latest_before(bound).filter(|(ms, _)| *ms > latest_ms);
                let Some((ms, slot)) = bound else { return Ok(latest) };
                if alive(VersionSelector::Of(slot)).await?.is_some() {
                    return Ok(Some(VersionSelector::Of(slot)));
                }
                cached.borrow_mut().note_removed((ms, slot));
            }
        }
        self.registers().take_over_all(set, &archives_of(key)).await?;
        let mut archives = Range::all(set, archives_of(key)).with_markers().with_forwarded();
        while let Some((archive, _, record)) = archives.next_slot(&self.registers()).await? {
            let Some((_, which)) = archived_in(&archive) else { continue };
            if record.modified_ms() > latest_ms
                && generation_of(&archive) == current.generation
                && removed.is_none_or(|removal| removal.which != which)
            {
                (latest, latest_ms) = (Some(which), record.modified_ms());
            }
        }
        Ok(latest)
    }

    /// By a removal of nothing: of the version of its own slot. Fails as [`Error::Busy`] where another write has that.
    async fn make_current(&self, key: &Key, read: &KeyRead, which: VersionSelector) -> Result<()> {
        let (set, slot) = (self.place.set, read.next_slot(key));
        self.registers().preserve_head(set, key, read, false).await?;
        let operation = OperationId(self.runtime().random_u128());
        let at = Certificate { slot: archive_slot(slot), operation };
        let removal = Removal { which: VersionSelector::Of(slot), at, current: Some(which) };
        let has_external_ids = read.head().is_some_and(|(_, head)| has_external_ids(head));
        let record = blank(Kind::Removed, operation, self.runtime().wall().0)
            .with_metadata(removal.encode())
            .with_lineage(Some(Lineage { has_external_ids, ..Lineage::default() }));
        self.registers().write_key(set, Write::shared(key.clone(), record, read)).await
    }
}
