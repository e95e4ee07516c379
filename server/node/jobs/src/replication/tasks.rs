//! Runs queued replication tasks: deletions of versions, and the scan of existing objects after a
//! change of rules.

use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_sets::api::{
    Bucket, Deletion, ListVersions, ListedVersion, Tags, Versioning, VersionsFrom,
};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::format::set_keys::{CATCHING_UP, RESCAN};
use basalt_sets::register::noncurrent::Version;
use basalt_sets::register::records::own_id;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::rules::replication::{ReplicatedChange, Rules, TargetId, Targets};
use basalt_sets::version::VersionName;
use basalt_store::RulesRevision;
use basalt_store::replication_queue::QUICK_WRITE;
use basalt_store::replication_queue::tasks::{
    Bookmark, DeleteOrigin, KEYS_IN_FLIGHT, NAMING_TAKES_MS, PAGE, PendingRemoval, REPEAT_AFTER_MS,
    task_key,
};
use basalt_store::{Authority, Feature};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::Replication;
use super::resync::Resync;

/// The bookmark of a walk that has skipped versions, and is repeated after its end. An empty key stands for the pause
/// before that. Earlier releases cannot parse it, and start again.
type AfterSkipping = (String, String, bool);

impl Replication {
    /// Whether the version is deleted. A copy that has arrived since is deleted too, unless it is newly
    /// protected or an operator has restored it. A resync between sites restores nothing.
    pub async fn has_removed(
        &self,
        bucket: &Bucket,
        removal: &PendingRemoval,
        is_for_sites: bool,
    ) -> Result<bool> {
        let Some(name) = VersionName::parse(&removal.name) else { return Ok(false) };
        let key = Bytes::from(removal.key.clone());
        let Some(Version { record, .. }) = self.find_version(bucket, &key, name).await? else {
            return Ok(true);
        };
        let copy = VersionReplication::of(record.metadata());
        let has_returned = copy.is_replica && own_id(record.version()).as_str() != removal.alias;
        let is_concurrent = is_for_sites && (!removal.is_repeated || copy.stamps.is_routine())
            || removal.state.is_concurrent_with(copy.stamps);
        if !has_returned || !is_concurrent {
            return Ok(false);
        }
        let deletion = Deletion { version: Some(name), ..Deletion::of(key) };
        let current = self.store.registers().bucket_for_key(&bucket.name, &deletion.key).await?;
        // The copy may have spread to targets that had the first delete, so they all get this one.
        match self
            .store
            .objects()
            .delete_in(&current, &deletion, DeleteOrigin::Again(removal.state))
            .await
        {
            Err(Error::Protected { .. }) => {
                let authority = Authority { may_bypass_governance: true, may_set_hold: true };
                self.store
                    .objects()
                    .return_protected(&bucket.name, &deletion.key, name, (removal.state, authority))
                    .await?;
                return Ok(false);
            }
            removed => removed?,
        };
        tracing::info!(
            bucket = bucket.name,
            key = removal.key,
            version = removal.name,
            "a site replicated a version that a client had deleted; deleting it again"
        );
        Ok(true)
    }

    /// Whether a repeated delete applies to the version: to a replica from the sender that knows
    /// this bucket as `target`, or from any site if that sender is a site.
    pub fn takes_repeated_delete<'a>(
        &'a self,
        bucket: &'a str,
        (key, name): (&'a [u8], VersionName),
        target: TargetId,
        is_from_site: bool,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let bucket = self.store.registers().bucket_for_key(bucket, key).await?;
            let version = self.find_version(&bucket, key, name).await?;
            Ok(version.is_some_and(|one| {
                let stamps = VersionReplication::of(one.record.metadata()).stamps;
                stamps.sent_as == Some(target) || is_from_site && stamps.is_routine()
            }))
        })
    }

    /// Stores what is `left` of a deletion task. The task ends when no target is pending.
    pub async fn note_removal(
        &self,
        bucket: &Bucket,
        (set, task): (SetIndex, &str),
        left: &PendingRemoval,
    ) -> Result<()> {
        let left = Some(left).filter(|left| !left.pending.is_empty());
        self.store
            .replication_queue()
            .set_task_on(set, task_key(bucket.incarnation, task), left)
            .await?;
        // The caller ends its own copy next, which may be the one on the closed set's successor.
        if self.store.registers().assignment().await?.is_closed(set) {
            Err(Error::Moved)
        } else {
            Ok(())
        }
    }

    /// Marks the next page of existing versions as pending under rules that are newer than they
    /// are. Returns whether the scan can continue.
    pub fn catch_up_with_rules<'a>(
        &'a self,
        set: SetIndex,
        bucket: &'a Bucket,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let key = task_key(bucket.incarnation, CATCHING_UP);
            let before = self.store.registers().read_key(set, &key).await?;
            let Some(task) = before.live() else { return Ok(false) };
            let (bookmark, has_skipped) =
                match serde_json::from_slice::<AfterSkipping>(&task.metadata()) {
                    Ok((key, name, _)) if !key.is_empty() => (Some((key, name)), true),
                    Ok(_)
                        if self.store.runtime().wall().0 < task.modified_ms() + REPEAT_AFTER_MS =>
                    {
                        return Ok(false);
                    }
                    _ => (
                        serde_json::from_slice::<Bookmark>(&task.metadata()).unwrap_or_default(),
                        false,
                    ),
                };
            // In this order: rules are named before their task is written.
            let bucket = self.store.registers().read_bucket(&bucket.name).await?;
            if let Ok(awaited) = serde_json::from_slice(&task.metadata())
                && bucket.replication != Some(RulesRevision(awaited))
                && self.store.runtime().confirmed_wall().0 < task.modified_ms() + NAMING_TAKES_MS
            {
                return Ok(false);
            }
            if bookmark.is_none() {
                self.store.runtime().sleep(2 * QUICK_WRITE).await;
                if let Err(error) = self.store.repair().resolve_writes(bucket.incarnation).await {
                    // A node of release 0.1.0 does not know the task of a rescan.
                    let remedy = if self.store.sets().supports(Feature::REPEATED_TASKS) {
                        let rescan = task_key(bucket.incarnation, RESCAN);
                        self.store.replication_queue().set_task(set, rescan, Some(&())).await?;
                        "it is repeated once the error is resolved"
                    } else {
                        "put the replication rules again after the upgrade"
                    };
                    tracing::warn!(bucket = bucket.name, %error, "the scan for existing versions may miss unacknowledged writes; {remedy}");
                }
            }
            let skip_log = SkippedItems::new("replication of existing versions");
            let next = match self
                .store
                .replication_queue()
                .rules(&bucket)
                .await?
                .filter(|rules| rules.send_existing())
            {
                Some(rules) => {
                    self.catch_up_behind(&bucket, &rules, bookmark, &skip_log, None).await?
                }
                None => None,
            };
            let after = (&before, before.condition());
            let written = if has_skipped || skip_log.count() > 0 {
                let (behind, name) = next.clone().unwrap_or_default();
                self.store
                    .replication_queue()
                    .write_task(set, key, after, Some(&(behind, name, true)))
                    .await
            } else {
                self.store
                    .replication_queue()
                    .write_task(set, key, after, next.is_some().then_some(&next))
                    .await
            };
            match written {
                // It has begun again.
                Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(true),
                written => written.map(|()| next.is_some()),
            }
        })
    }

    /// Restarts the scan for existing versions once no earlier write can take effect any more.
    /// Returns whether the task has ended.
    pub fn rescan<'a>(
        &'a self,
        set: SetIndex,
        bucket: &'a Bucket,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let (queue, key) =
                (self.store.replication_queue(), task_key(bucket.incarnation, RESCAN));
            let before = self.store.registers().read_key(set, &key).await?;
            if before.live().is_none()
                || self.store.repair().resolve_writes(bucket.incarnation).await.is_err()
            {
                return Ok(false);
            }
            queue.begin_catching_up(bucket.incarnation, None).await?;
            queue.write_task(set, key, (&before, before.condition()), None::<&()>).await?;
            Ok(true)
        })
    }

    pub(crate) async fn catch_up_behind(
        &self,
        bucket: &Bucket,
        rules: &Rules,
        bookmark: Bookmark,
        skip_log: &SkippedItems,
        resync: Option<&Resync>,
    ) -> Result<Bookmark> {
        let after = bookmark.and_then(|(key, name)| {
            Some(VersionsFrom::Version(key.into(), VersionName::parse(&name)?))
        });
        let (name, prefix) = (bucket.name.clone(), Bytes::new());
        let list = ListVersions { bucket: name, prefix, delimiter: None, after, limit: PAGE };
        let listing = self.store.lister().list_versions_for(list, Some(skip_log)).await?;
        let lacking = lacking(bucket, rules, listing.entries, resync);
        let keys: Vec<_> = lacking.chunk_by(|one, next| one.0 == next.0).collect();
        let named = rules.targets();
        let mark_pending = async |versions: &[(Bytes, VersionName, Targets)]| {
            for (key, name, pending) in versions {
                let noted = self.change_status(bucket, key, *name, |replication_state, _| {
                    replication_state.arrived.retain(|target| named.contains(target));
                    replication_state.pending.extend(pending);
                });
                match noted.await {
                    Err(Error::InvalidAnnex(why)) => {
                        tracing::warn!(
                            bucket = bucket.name,
                            ?key,
                            why,
                            "a version is not replicated; write it again"
                        );
                    }
                    Err(error) => {
                        let key = Key::new(Keyspace::Objects, bucket.incarnation, key);
                        skip_log.add(&self.store.registers(), &key, &error).await;
                    }
                    Ok(()) => {}
                }
            }
        };
        for keys in keys.chunks(KEYS_IN_FLIGHT) {
            join_all(keys.iter().map(|versions| mark_pending(versions))).await;
        }
        Ok(match listing.next {
            Some(VersionsFrom::Version(key, name)) => {
                Some((String::from_utf8_lossy(&key).into_owned(), name.to_string()))
            }
            _ => None,
        })
    }
}

/// The targets that lack each of these versions and are not pending yet. A key's oldest version
/// comes first.
fn lacking(
    bucket: &Bucket,
    rules: &Rules,
    entries: Vec<ListedVersion>,
    resync: Option<&Resync>,
) -> Vec<(Bytes, VersionName, Targets)> {
    let mut lacking = Vec::new();
    // A delete marker is matched by the tags of the version that it hides.
    let mut covered = (Bytes::new(), Tags::new());
    for entry in entries.into_iter().rev() {
        let ListedVersion::Version { object, name, is_marker, .. } = entry else { continue };
        if !is_marker || covered.0 != object.key {
            covered = (object.key.clone(), object.attributes().1);
        }
        let replication_state = VersionReplication::of(object.kept);
        let mut pending = rules.targets_for(
            ReplicatedChange::Existing { is_marker },
            &object.key,
            Some(&covered.1),
        );
        pending.retain(|target| {
            !replication_state.pending.contains(target)
                && !replication_state.arrived.contains(target)
        });
        pending.retain(|target| {
            !replication_state.is_replica || rules.hand_on(*target, object.modified_ms)
        });
        if let Some(resync) = resync {
            resync.select(&mut pending, &replication_state, object.modified_ms);
        }
        let is_versioned = bucket.versioning_of(&object.key) == Versioning::Enabled;
        let is_local = replication_state.expiry_of.is_some();
        if is_versioned && !is_local && !object.is_lost && !pending.is_empty() {
            lacking.push((object.key, name, pending));
        }
    }
    lacking
}
