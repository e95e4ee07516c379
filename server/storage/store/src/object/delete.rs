//! The DELETE path. It decides a tombstone if there is an object to delete, or a delete marker in a
//! versioned bucket. Deletion by version id is permanent: a noncurrent version is removed from its
//! archive key, and a current version by a record that names the new current version.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::record::{Kind, Lineage};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_sets::api::{Bucket, Condition, Deleted, Deletion, Versioning};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::noncurrent::{Version, keeps_versions};
use basalt_sets::register::records::blank;
use basalt_sets::register::write::Write;
use basalt_sets::rules::lifecycle::VersionPosition;
use basalt_sets::rules::replication::Rules;
use basalt_sets::version::{Removal, VersionName, VersionSelector, has_external_ids};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::Objects;
use super::extension::{by_confirmed_time, check_removal};
use super::routed::WritableKey;
use crate::replication_queue::tasks::{DeleteOrigin, PendingRemoval, QueuedRemoval};

/// Keys of one DeleteObjects that are worked on at the same time.
const DELETES_IN_FLIGHT: usize = 64;
/// How often a removal is retried because another write came in between.
const ATTEMPTS: u32 = 64;

/// A callback that runs as soon as each deletion completes.
pub(crate) type OnDeleted<'a> = &'a dyn Fn(&Deletion, Deleted);

impl Objects {
    /// Deletes an object or version. Also succeeds if it does not exist.
    pub fn delete<'a>(
        &'a self,
        bucket: &'a str,
        deletion: &'a Deletion,
    ) -> LocalBoxFuture<'a, Result<Deleted>> {
        Box::pin(async move {
            let (begun, bucket) = (
                self.runtime().now(),
                self.registers().bucket_for_key(bucket, &deletion.key).await?,
            );
            let deleted = self.delete_in(&bucket, deletion, DeleteOrigin::Client).await;
            self.replication_queue().catch_up_behind_write(&bucket.name, bucket.replication, begun);
            deleted
        })
    }

    /// One result for each key, in order.
    pub fn delete_many<'a>(
        &'a self,
        bucket: &'a str,
        deletions: &'a [Deletion],
        removed: OnDeleted<'a>,
    ) -> LocalBoxFuture<'a, Result<Vec<Result<Deleted>>>> {
        Box::pin(async move {
            let (begun, bucket) =
                (self.runtime().now(), self.registers().read_bucket(bucket).await?);
            // Versions of one key are deleted one after the other: they would only collide.
            let mut by_key: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
            for (place, deletion) in deletions.iter().enumerate() {
                by_key.entry(&deletion.key).or_default().push(place);
            }
            let by_key: Vec<Vec<usize>> = by_key.into_values().collect();
            let mut results: Vec<(usize, Result<Deleted>)> = Vec::with_capacity(deletions.len());
            for keys in by_key.chunks(DELETES_IN_FLIGHT) {
                let bucket = &bucket;
                let deletes = keys.iter().map(|places| async move {
                    let mut done = Vec::with_capacity(places.len());
                    for &place in places {
                        let outcome =
                            self.delete_in(bucket, &deletions[place], DeleteOrigin::Client).await;
                        done.push((place, outcome.inspect(|one| removed(&deletions[place], *one))));
                    }
                    done
                });
                results.extend(join_all(deletes).await.into_iter().flatten());
            }
            self.replication_queue().catch_up_behind_write(&bucket.name, bucket.replication, begun);
            results.sort_by_key(|(place, _)| *place);
            Ok(results.into_iter().map(|(_, result)| result).collect())
        })
    }

    pub async fn delete_in(
        &self,
        bucket: &Bucket,
        deletion: &Deletion,
        deleter: DeleteOrigin,
    ) -> Result<Deleted> {
        let delete = async |home: WritableKey| home.delete(bucket, deletion, deleter).await;
        self.write_routed(bucket, &deletion.key, delete).await
    }
}

impl WritableKey {
    async fn delete(
        &self,
        bucket: &Bucket,
        deletion: &Deletion,
        deleter: DeleteOrigin,
    ) -> Result<Deleted> {
        let key = Key::new(Keyspace::Objects, bucket.incarnation, &deletion.key);
        let condition = deletion.condition.clone();
        let (set, first_drive) = (self.place.set, self.place.first_drive);
        let before = self.registers().read_key_to_put(set, &key, first_drive).await?;
        let versioning = bucket.versioning_of(&deletion.key);
        let keeps = keeps_versions(versioning, before.head());
        // Deletions by lifecycle rules are not replicated: each store applies its own rules.
        let standing = deleter.standing();
        let rules = match standing {
            None => self.replication_queue().rules_for_key(bucket, &deletion.key).await?,
            Some(_) => None,
        };

        match deletion.version {
            Some(name) if keeps => {
                self.remove_version(&key, before, name, deletion, deleter, rules.as_ref()).await
            }
            Some(name)
                if standing.is_some_and(|one| {
                    one != VersionPosition::Alone || name != VersionName::Null
                }) =>
            {
                Err(Error::NoSuchKey)
            }
            Some(VersionName::Id { .. } | VersionName::Foreign(_)) => {
                Ok(Deleted::absent(deletion.version))
            }
            Some(VersionName::Null) if standing.is_none() => {
                // The version may be locked meanwhile: a removal by name never becomes a delete marker.
                Box::pin(self.remove_only_version(key, before, deletion, deleter, versioning)).await
            }
            _ if !keeps => self.delete_only_version(key, &before, condition, versioning).await,
            _ => {
                self.mark_deleted(key, &before, condition, versioning, deleter, rules.as_deref())
                    .await
            }
        }
    }

    /// Deletes the object of a key that keeps no versions.
    async fn delete_only_version(
        &self,
        key: Key,
        before: &KeyRead,
        condition: Condition,
        versioning: Versioning,
    ) -> Result<Deleted> {
        let Some(live) = before.live() else {
            missing(&condition)?;
            if before.head().is_none() && self.sets().may_lack_moved_keys(self.place.set) {
                Box::pin(self.delete_lost_object(key, before)).await?;
            }
            return Ok(Deleted::absent(None));
        };
        condition.check(Some(live))?;
        let write = Write::tombstone(key, self.registers().tombstone(), condition, before);
        self.registers().write_key(self.place.set, write.in_bucket(versioning)).await?;
        Ok(Deleted::default())
    }

    /// Starts the log of an absent key with a tombstone. The object may have been lost with its set,
    /// and another set keeps its data until the key has a record (`docs/internals/lost-sets.md`).
    async fn delete_lost_object(&self, key: Key, before: &KeyRead) -> Result<()> {
        let write = Write::shared(key, self.registers().tombstone(), before);
        match self.registers().write_key(self.place.set, write).await {
            // The key was absent when it was read, so the deletion is correct without a tombstone.
            Err(Error::Busy | Error::Unavailable { .. } | Error::Full { .. }) => Ok(()),
            written => written,
        }
    }

    /// Removes the null version by name where no versions were kept when the key was `read`.
    async fn remove_only_version(
        &self,
        key: Key,
        mut read: KeyRead,
        deletion: &Deletion,
        deleter: DeleteOrigin,
        versioning: Versioning,
    ) -> Result<Deleted> {
        for _ in 0..ATTEMPTS {
            if keeps_versions(versioning, read.head()) {
                let name = VersionName::Null;
                return self.remove_version(&key, read, name, deletion, deleter, None).await;
            }
            let Some(live) = read.live() else {
                let condition = deletion.condition.clone();
                return self.delete_only_version(key, &read, condition, versioning).await;
            };
            deletion.condition.check(Some(live))?;
            let unchanged = Condition::Record(live.operation());
            match self.delete_only_version(key.clone(), &read, unchanged, versioning).await {
                Err(Error::PreconditionFailed | Error::NoSuchKey) => {}
                outcome => return outcome,
            }
            read = self.registers().read_key(self.place.set, &key).await?;
        }
        Err(Error::Busy)
    }

    /// Writes a delete marker as the current version, even if the key has no version.
    async fn mark_deleted(
        &self,
        key: Key,
        before: &KeyRead,
        condition: Condition,
        versioning: Versioning,
        deleter: DeleteOrigin,
        rules: Option<&Rules>,
    ) -> Result<Deleted> {
        let operation = OperationId(self.runtime().random_u128());
        let mut marker = blank(Kind::Marker, operation, self.runtime().wall().0);
        if deleter.standing().is_some() {
            // The write fills in the position of the version that the marker follows.
            let expiry = VersionReplication { expiry_of: Some(0), ..VersionReplication::default() };
            marker = marker.with_metadata(expiry.among(Bytes::new()));
        } else if let Some(rules) = rules {
            marker = Box::pin(self.replication_queue().mark_marker_pending(
                (self.place.set, &key),
                before,
                rules,
                marker,
            ))
            .await?;
        }
        let write = Write::staged(key, marker, condition, before, None).in_bucket(versioning);
        let written = self.registers().write_key_at(self.place.set, write).await?;
        let (slot, record) = written.expect("a delete marker is always written");
        let version = Some(VersionSelector::of(slot, &record).name(&record));
        Ok(Deleted { version, marker: true, was_absent: false })
    }

    /// Permanently deletes one version. Also succeeds if it does not exist.
    fn remove_version<'a>(
        &'a self,
        key: &'a Key,
        before: KeyRead,
        name: VersionName,
        deletion: &'a Deletion,
        deleter: DeleteOrigin,
        rules: Option<&'a Rc<Rules>>,
    ) -> LocalBoxFuture<'a, Result<Deleted>> {
        Box::pin(async move {
            let mut queued = QueuedRemoval::default();
            let removed = self
                .queue_and_remove((key, name), before, deletion, deleter, rules, &mut queued)
                .await;
            // Otherwise a later expiry of the version would pass for this delete.
            if let Err(Error::Protected { .. } | Error::PreconditionFailed) = removed {
                Box::pin(self.replication_queue().withdraw_removal(&mut queued)).await?;
            }
            removed
        })
    }

    /// The `queued` task describes the record that is deleted, also if the version changes meanwhile.
    async fn queue_and_remove(
        &self,
        (key, name): (&Key, VersionName),
        before: KeyRead,
        deletion: &Deletion,
        deleter: DeleteOrigin,
        rules: Option<&Rc<Rules>>,
        queued: &mut QueuedRemoval,
    ) -> Result<Deleted> {
        let (condition, may_bypass_governance) =
            (&deletion.condition, deletion.may_bypass_governance);
        let (mut read, standing) = (before, deleter.standing());
        let registers = self.registers();
        let mut turn = registers.turn(self.place.set, key);
        for _ in 0..ATTEMPTS {
            let Some(version) =
                self.registers().version_named(self.place.set, key, &read, name, false).await?
            else {
                return missing(condition).map(|()| Deleted::absent(Some(name)));
            };
            let is_of_read = version.archived.is_some()
                || Version::of_head(&read).is_some_and(|head| head.which == version.which);
            if !is_of_read || version.generation != read.slot().generation {
                // It was found under a newer head.
                read = self.registers().read_key(self.place.set, key).await?;
                continue;
            }
            // Delete markers expire too.
            let is_weighed = version.record.kind().is_live() || standing.is_some();
            condition.check(is_weighed.then_some(&version.record))?;
            let now = self.runtime().times();
            let record = &version.record;
            let protection = record.extension().protection;
            let is_covered = standing.is_none()
                && deleter.earlier().is_some_and(|earlier| {
                    let stamps = VersionReplication::of(record.metadata()).stamps;
                    earlier.covers(protection, stamps, now.confirmed.0)
                });
            if !is_covered {
                by_confirmed_time(now, |ms| check_removal(protection, may_bypass_governance, ms))?;
            }
            let names = (key.name(), version.name());
            if let Some(removal) =
                rules.map(|rules| PendingRemoval::of(names, record, rules, deleter, now.wall.0))
                && !queued.suffices_for(&removal)
            {
                Box::pin(self.replication_queue().queue_removal(
                    (self.place.set, key),
                    removal,
                    queued,
                ))
                .await?;
            }
            let marker = version.record.kind() == Kind::Marker;
            let is_current = self.is_current(key, &read, &version).await?;
            if let Some(standing) = standing
                && !Box::pin(self.stands(key, &read, &version, is_current, standing)).await?
            {
                return Err(Error::PreconditionFailed);
            }
            let removed = if is_current {
                self.remove_current(key, &read, &version).await
            } else {
                self.registers().delete_noncurrent(self.place.set, key, &version).await
            };
            if matches!(removed, Err(Error::Busy)) {
                // Another write came in between.
                read = Box::pin(turn.wait_after_loss(&read)).await?;
                continue;
            }
            removed?;
            // The version is gone even if this fails.
            if let Err(error) = Box::pin(self.registers().update_head(self.place.set, key)).await {
                tracing::debug!(set = self.place.set.0, ?key, %error, "could not update a key after deleting a version");
            }
            return Ok(Deleted { version: Some(name), marker, was_absent: false });
        }
        Err(Error::Busy)
    }

    /// Whether a version has the position `standing` among the key's versions, under the head that was `read`.
    async fn stands(
        &self,
        key: &Key,
        read: &KeyRead,
        version: &Version,
        is_current: bool,
        standing: VersionPosition,
    ) -> Result<bool> {
        let set = self.place.set;
        Ok(match (standing, is_current) {
            (VersionPosition::Alone, true) => self
                .registers()
                .newest_noncurrent(set, key, version.generation, version.which)
                .await?
                .is_none(),
            (VersionPosition::Behind(newer, operation), false) => {
                let newer = self.registers().version_named(set, key, read, newer, false).await?;
                newer.is_some_and(|newer| newer.record.operation() == operation)
            }
            (VersionPosition::Under(operation), false) => {
                let current = self.registers().current_version(set, key, read, false).await?;
                current.is_some_and(|current| current.record.operation() == operation)
            }
            _ => false,
        })
    }

    async fn is_current(&self, key: &Key, read: &KeyRead, version: &Version) -> Result<bool> {
        if version.archived.is_none() {
            return Ok(true);
        }
        if read.head().is_none_or(|(_, record)| record.kind() != Kind::Removed) {
            return Ok(false);
        }
        let current = self.registers().current_version(self.place.set, key, read, false).await?;
        Ok(current.is_some_and(|current| current.which == version.which))
    }

    /// Decides a record after the head that removes the version and names the new current one.
    /// Fails with [`Error::Busy`] if another write takes that slot.
    async fn remove_current(&self, key: &Key, read: &KeyRead, version: &Version) -> Result<()> {
        let head = read.head().expect("a version is there");
        if let Some(removal) = Removal::of(&head.1) {
            self.registers()
                .finish_removal(self.place.set, key, head.0.generation, removal)
                .await?;
        }
        let current =
            self.registers().next_current((self.place.set, key), head, version.which).await?;
        let removal = match &version.archived {
            None => {
                // The version key must hold the record that its tombstone will follow.
                self.registers()
                    .store_noncurrent(self.place.set, key, head.0, &head.1, read.found.generation)
                    .await?;
                Removal::of_head(head, current)
            }
            Some(archived) => {
                let at = archived.certificate().expect("the version was read there");
                Removal { which: version.which, at, current }
            }
        };
        let operation = OperationId(self.runtime().random_u128());
        let record = blank(Kind::Removed, operation, self.runtime().wall().0)
            .with_metadata(removal.encode())
            .with_lineage(Some(Lineage {
                has_external_ids: has_external_ids(&head.1),
                ..Lineage::default()
            }));
        self.registers()
            .write_key(self.place.set, Write::shared(key.clone(), record, read))
            .await?;
        if let Err(error) =
            self.registers().finish_removal(self.place.set, key, head.0.generation, removal).await
        {
            // The version is removed regardless: the next writer finishes this step first.
            tracing::debug!(set = self.place.set.0, ?key, %error, "could not remove the archive key of a deleted version");
        }
        Ok(())
    }
}

/// The result of deleting an object that does not exist.
fn missing(condition: &Condition) -> Result<()> {
    match condition {
        Condition::None | Condition::Absent | Condition::Differs(_) => Ok(()),
        Condition::Present | Condition::Matches(_) | Condition::Record(_) => Err(Error::NoSuchKey),
    }
}
