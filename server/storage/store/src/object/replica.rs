//! Stores incoming replicas, which keep their source's version id and modification time.
//!
//! Invariants: a replica never replaces a version, and a duplicate is stored once. Replication never
//! weakens a compliance retention, and weakens other protection only with the sender's [`Authority`].

use std::cell::Cell;

use basalt_engine::record::{
    ExternalVersionId, Fields, Kind, ObjectLockState, Record, RecordExtension,
};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex, Slot};
use basalt_sets::api::{Condition, Deleted, Deletion, Put, Source, Written};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::metadata::{decode_metadata, with_hold, with_tags};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::records::{blank, name_of};
use basalt_sets::register::write::Write;
use basalt_sets::rules::merge::{
    Attributes, DeletedState, Merged, ReplicaUpdate, Stamps, shortens,
};
use basalt_sets::rules::replication::{Rules, TargetId};
use basalt_sets::version::{Removal, VersionName, VersionSelector, has_external_ids};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use super::put::PutPurpose;
use super::routed::WritableKey;
use crate::replication_queue::tasks::DeleteOrigin;
use crate::replication_queue::{ReplicaOrigin, mark_change_pending};

/// How many races against other writers of the key may be lost before the request fails.
const RACES_MAX: u32 = 64;
type ReplicaChange<'a> = &'a dyn Fn(&mut Fields, Option<&Rules>) -> Result<()>;
/// Whether the sender may change a version's attributes from the first to the second. It is asked
/// about each record that is proposed, so the answer holds for the state that the commit replaces.
type MayChange<'a> = &'a dyn Fn(&Attributes, &Attributes) -> bool;
const ID_IS_TAKEN: Error = Error::InvalidAnnex("another version of the key has that id");

/// What the sender of a replication request is permitted to do at this deployment.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Authority {
    pub may_bypass_governance: bool,
    pub may_set_hold: bool,
}

impl Authority {
    /// Drops the release and the bypass that the sender may not apply here.
    fn limit(self, mut deleted: DeletedState) -> DeletedState {
        if !self.may_bypass_governance {
            deleted.stamps.bypass_ms = 0;
        }
        if !self.may_set_hold {
            deleted.stamps.hold_ms = 0;
        }
        deleted
    }

    fn check(self, from: ObjectLockState, to: ObjectLockState, now_ms: u64) -> Result<()> {
        let by = if shortens(from.retention, to.retention, now_ms) && !self.may_bypass_governance {
            "a governance retention; grant the replication user s3:BypassGovernanceRetention"
        } else if from.is_held && !to.is_held && !self.may_set_hold {
            "a legal hold; grant the replication user s3:PutObjectLegalHold"
        } else {
            return Ok(());
        };
        Err(Error::Protected { by })
    }
}

/// MinIO does not stamp the removal of tags. It applies if MinIO has seen the tags that are stored
/// here: they came from there, or have been sent there.
fn removes_tags_without_stamp(
    update: &ReplicaUpdate,
    state: &VersionReplication,
    modified_ms: u64,
) -> bool {
    let is_from_minio = update.stamps.sent_as.is_none();
    let were_received = state.stamps.tags_ms <= update.stamps.tags_ms.max(modified_ms);
    let were_sent = state.pending.is_empty() && !state.arrived.is_empty();
    is_from_minio && update.tags.as_ref().is_some_and(Vec::is_empty) && (were_received || were_sent)
}

/// Merges another site's attributes into a record. Fails as a precondition does if nothing changes.
fn merge_into(
    fields: &mut Fields,
    (update, authority, may_change): (&ReplicaUpdate, Authority, MayChange<'_>),
    (rules, key): (Option<&Rules>, &[u8]),
    now_ms: u64,
) -> Result<()> {
    let mut state = VersionReplication::of(fields.metadata.clone());
    let (_, tags) = decode_metadata(fields.metadata.clone()).unwrap_or_default();
    let before = Attributes { tags, protection: fields.extension.protection, stamps: state.stamps };
    let mut after = before.clone();
    let merged = after.merge(update, now_ms);
    if merged == Merged::TooEarly {
        return Err(Error::Busy);
    }
    if removes_tags_without_stamp(update, &state, fields.modified_ms) {
        after.tags.clear();
    }
    authority.check(before.protection, after.protection, now_ms)?;
    if !may_change(&before, &after) {
        return Err(Error::Protected { by: "a policy" });
    }
    if state.is_replica {
        // Release 0.1.0 stored no position.
        after.stamps.order_ns = before.stamps.order_ns.or(update.stamps.order_ns);
    }
    if after == before {
        return Err(Error::PreconditionFailed);
    }
    fields.metadata = with_tags(fields.metadata.clone(), &after.tags)?;
    if (after.protection.is_held, after.stamps.hold_ms)
        != (before.protection.is_held, before.stamps.hold_ms)
    {
        fields.metadata = with_hold(fields.metadata.clone(), after.protection.is_held);
    }
    (fields.extension.protection, state.stamps) = (after.protection, after.stamps);
    // After concurrent changes only this site may have both: the other copy may be deleted by now.
    let changes = |stamps: Stamps| (stamps.tags_ms, stamps.protection());
    let was_concurrent = !update.is_unstamped
        && update.stamps.sent_as.is_some()
        && changes(after.stamps) != changes(update.stamps);
    // A third site may have got the version after the change, so the version's sender repeats it.
    let must_send = |rules: &&Rules| {
        let sends = |target: &TargetId| {
            state.may_have_sent(*target) || rules.hand_on(*target, fields.modified_ms)
        };
        merged == Merged::KeptStronger
            || was_concurrent
            || rules.targets().len() > 1 && rules.targets().iter().any(sends)
    };
    let rules = rules.filter(must_send);
    mark_change_pending(fields, state, None, rules, key);
    Ok(())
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
        let write = async |put, extension| {
            self.put_version(put, extension, PutPurpose::Replica(original), body).await
        };
        self.put_replica_with(put, extension, original, write).await
    }

    /// As [`Self::put_replica`], where `write` stores the version.
    pub(crate) async fn put_replica_with(
        &self,
        put: Put,
        extension: RecordExtension,
        original: ReplicaOrigin,
        write: impl AsyncFnOnce(Put, RecordExtension) -> Result<Written>,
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
            false => match write(put, extension).await {
                Err(Error::PreconditionFailed) if is_there().await? => None,
                written => Some(written?),
            },
        };
        self.make_latest_current(&bucket, &key).await?;
        Ok(written)
    }

    /// The version that a replica's upload would create, if it has already arrived by another way
    /// and exists under the head that was `read`.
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
                (self.registers().bucket_for_key(bucket, key).await?, name_of(original.id)?);
            let object = Key::new(Keyspace::Objects, found.incarnation, key);
            let versioning = found.versioning_of(key);
            let mark = async |home: WritableKey| {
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
            let was_there = match self.write_routed(&found, key, mark).await {
                Err(Error::PreconditionFailed) => match self.head(bucket, key, Some(name)).await {
                    Err(Error::IsMarker { .. }) => true,
                    other => return other.and(Err(ID_IS_TAKEN)),
                },
                marked => marked.map(|()| false)?,
            };
            let position = ReplicaUpdate { stamps: original.stamps, ..ReplicaUpdate::default() };
            match was_there {
                true => {
                    let may_change: MayChange<'_> = &|_, _| true;
                    let update = (&position, Authority::default(), may_change);
                    self.update_replica(bucket, key, original.id, update).await?
                }
                false => self.make_latest_current(bucket, key).await?,
            }
            Ok(Deleted { version: Some(name), marker: true, was_absent: was_there })
        })
    }

    /// Applies a replicated version deletion. Protection that the `deleted` state covers does not prevent it.
    pub fn remove_replica<'a>(
        &'a self,
        bucket: &'a str,
        deletion: &'a Deletion,
        deleted: Option<(DeletedState, Authority)>,
    ) -> LocalBoxFuture<'a, Result<Deleted>> {
        Box::pin(async move {
            let found = self.registers().bucket_for_key(bucket, &deletion.key).await?;
            let permitted =
                deleted.map(|(state, authority)| authority.limit(state)).unwrap_or_default();
            let removed =
                self.delete_in(&found, deletion, DeleteOrigin::OtherStore(permitted)).await;
            if let (Err(Error::Protected { .. }), Some(name), Some(deleted)) =
                (&removed, deletion.version, deleted)
            {
                self.return_protected(bucket, &deletion.key, name, deleted).await?;
            }
            removed
        })
    }

    /// Sends back a version whose concurrent protection has prevented a delete. Fails if the delete only lacks a permission.
    pub async fn return_protected(
        &self,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
        (seen, authority): (DeletedState, Authority),
    ) -> Result<()> {
        let change = |fields: &mut Fields, rules: Option<&Rules>| {
            let (protection, now_ms) =
                (fields.extension.protection, self.runtime().confirmed_wall().0);
            let state = VersionReplication::of(fields.metadata.clone());
            // Otherwise the retention has ended by the sender's clock only.
            let is_concurrent = state.stamps.protection() != seen.stamps.protection()
                || protection.is_held
                || seen.bypassed_until_ms > 0;
            if seen.covers(protection, state.stamps, now_ms) {
                authority.check(protection, ObjectLockState::default(), now_ms)?;
            } else if is_concurrent && rules.is_some() && state.pending.is_empty() {
                mark_change_pending(fields, state, None, rules, key);
                return Ok(());
            }
            Err(Error::PreconditionFailed)
        };
        Box::pin(self.change_replica(bucket, key, name, &change)).await
    }

    /// Merges another site's attributes into a version or delete marker.
    pub fn update_replica<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: ExternalVersionId,
        update: (&'a ReplicaUpdate, Authority, MayChange<'a>),
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let merge = |fields: &mut Fields, rules: Option<&Rules>| {
                merge_into(fields, update, (rules, key), self.runtime().confirmed_wall().0)
            };
            self.change_replica(bucket, key, name_of(id)?, &merge).await?;
            self.make_latest_current(bucket, key).await
        })
    }

    /// Writes nothing if `change` fails as a precondition does.
    async fn change_replica(
        &self,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
        change: ReplicaChange<'_>,
    ) -> Result<()> {
        let found = self.registers().bucket_for_key(bucket, key).await?;
        let object = Key::new(Keyspace::Objects, found.incarnation, key);
        let rules = self.replication_queue().rules_for_key(&found, key).await?;
        let (has_moved, is_marker) = (Cell::new(false), Cell::new(false));
        let change = |fields: &mut Fields, former: &Record| {
            is_marker.set(fields.kind == Kind::Marker);
            change(fields, rules.as_deref())?;
            let order_ns = |metadata| VersionReplication::of(metadata).stamps.order_ns;
            has_moved.update(|moved| {
                moved || order_ns(fields.metadata.clone()) != order_ns(former.metadata())
            });
            Ok(())
        };
        let update = async |home: WritableKey| {
            let updated =
                home.update_version_or_marker(&object, (true, true), Some(name), change).await;
            if has_moved.get() {
                home.registers().forget_versions(&object);
            }
            match updated {
                Err(error) if error != Error::PreconditionFailed => Err(error),
                _ if is_marker.get() => Ok(()),
                // Also if nothing changed: an earlier attempt may have ended before this step.
                _ => home.fence_removals(&object, name).await,
            }
        };
        self.write_routed(&found, key, update).await
    }

    /// The second step of storing a late replica: the key's head names the highest version as current.
    pub fn make_latest_current<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.registers().bucket_for_key(bucket, key).await?;
            let object = Key::new(Keyspace::Objects, found.incarnation, key);
            self.write_routed(&found, key, async |home: WritableKey| home.reorder(&object).await)
                .await
        })
    }
}

impl WritableKey {
    async fn reorder(&self, key: &Key) -> Result<()> {
        let (registers, set) = (self.registers(), self.place.set);
        for _ in 0..RACES_MAX {
            let read = registers.read_key(set, key).await?;
            let Some(head) = read.head().filter(|(_, head)| has_external_ids(head)) else {
                return Ok(());
            };
            let named = Removal::of(&head.1)
                .map_or(Some(VersionSelector::of(head.0, &head.1)), |removal| removal.current);
            let highest = registers.highest_version((set, key), head, None).await?;
            let Some((_, highest)) = highest.filter(|(_, one)| Some(one.which) != named) else {
                return Ok(());
            };
            match registers.make_current(set, key, &read, Some(highest.which)).await {
                Err(Error::Busy) => {}
                outcome => return outcome,
            }
        }
        Err(Error::Busy)
    }
}
