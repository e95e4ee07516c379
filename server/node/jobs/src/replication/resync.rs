//! The resync of one bucket to one target: starting, cancelling, reading and running it.
//!
//! A resync first runs the scan for existing versions, which marks them as pending again. It then
//! follows the sender through the bucket and counts the versions that have arrived.
//!
//! Invariant: operators write only the request and the worker writes only the progress, so neither
//! undoes the other's change.

use std::time::Duration;

use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::SetIndex;
use basalt_sets::api::{Bucket, ListVersions, ListedVersion, VersionsFrom};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::format::set_keys::RESYNCS;
use basalt_sets::placement::LEGACY_RECORD_SET;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::rules::replication::{ReplicatedChange, Rules, TargetId, Targets};
use basalt_sets::version::VersionName;
use basalt_store::Feature;
use basalt_store::replication_queue::tasks::{
    Bookmark, NAMING_TAKES_MS, PAGE, is_marking, task_key,
};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Replication;

/// The scan starts this long after the request. Senders cache a target's address and its resync for
/// a shorter time.
pub const RESYNC_DELAY_MS: u64 = 4000;
const REQUEST: &str = "resync-request";
const PROGRESS: &str = "resync-progress";

/// A resync covers the versions that the target has received before, and those that the rules send
/// as existing objects.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResyncRequest {
    pub id: String,
    pub target: TargetId,
    /// Limits the resync to versions from before this time.
    pub before_ms: Option<u64>,
    /// Whether replicas count as existing objects, as they must to restore a lost source.
    pub includes_replicas: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResyncState {
    #[default]
    Ongoing,
    Completed,
    /// The resync has ended, but it skipped keys that it could not read.
    Failed,
    Canceled,
}

/// The latest resync of a bucket to a target.
#[derive(Clone, Debug)]
pub struct Resync {
    pub request: ResyncRequest,
    pub started_ms: u64,
    pub progress: ResyncProgress,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResyncProgress {
    pub state: ResyncState,
    pub updated_ms: u64,
    pub replicated_count: u64,
    pub replicated_bytes: u64,
    /// Skipped keys, and failed versions for which the resync is waiting.
    pub failed_count: u64,
    pub failed_bytes: u64,
    /// The last key that was counted as replicated.
    pub last_key: String,
    run: u64,
    is_marked: bool,
    skipped: u64,
    bookmark: Bookmark,
}

#[derive(Serialize, Deserialize)]
struct StoredRequest {
    request: ResyncRequest,
    /// A random number. Progress with another number belongs to an earlier resync.
    run: u64,
    started_ms: u64,
    is_canceled: bool,
}

impl Resync {
    /// The bucket's `rules` as they apply during this resync.
    pub fn apply_to(&self, rules: &Rules) -> Rules {
        let mut rules = rules.clone();
        if self.request.includes_replicas && self.progress.state == ResyncState::Ongoing {
            for rule in rules.0.iter_mut().filter(|rule| rule.target == self.request.target) {
                rule.hands_on_before_ms = rule.hands_on_before_ms.max(Some(self.before_ms()));
            }
        }
        rules
    }

    /// Turns the targets that lack a version into those for which this resync marks it as pending.
    pub(super) fn select(
        &self,
        lacking: &mut Targets,
        status: &VersionReplication,
        modified_ms: u64,
    ) {
        let ResyncRequest { target, before_ms, .. } = self.request;
        lacking.extend(status.arrived.difference(&status.pending));
        lacking.retain(|one| *one == target && before_ms.is_none_or(|before| modified_ms < before));
    }

    fn before_ms(&self) -> u64 {
        self.request.before_ms.unwrap_or(self.started_ms + RESYNC_DELAY_MS)
    }

    /// The progress after a page of versions. It stays before the page while any of them is pending.
    fn count(&self, rules: &Rules, entries: Vec<ListedVersion>, next: Bookmark) -> ResyncProgress {
        let (target, failed_count) = (self.request.target, self.progress.skipped);
        let mut waiting = ResyncProgress { failed_count, failed_bytes: 0, ..self.progress.clone() };
        let mut passed = ResyncProgress { bookmark: next, ..waiting.clone() };
        let mut must_wait = false;
        for entry in entries {
            let ListedVersion::Version { object, is_marker, .. } = entry else { continue };
            if object.modified_ms >= self.before_ms() {
                continue;
            }
            let status = VersionReplication::of(object.kept.clone());
            let change = ReplicatedChange::Existing { is_marker };
            let is_sent_replica = status.is_replica
                && self.request.includes_replicas
                && rules
                    .targets_for(change, &object.key, Some(&object.attributes().1))
                    .contains(&target);
            if status.pending.contains(&target) {
                must_wait = true;
                if status.has_failed {
                    waiting.failed_count += 1;
                    waiting.failed_bytes += object.size;
                }
            } else if is_sent_replica || status.arrived.contains(&target) {
                passed.replicated_count += 1;
                passed.replicated_bytes += object.size;
                passed.last_key = String::from_utf8_lossy(&object.key).into_owned();
            }
        }
        if passed.bookmark.is_none() {
            passed.state =
                if failed_count == 0 { ResyncState::Completed } else { ResyncState::Failed };
        }
        if must_wait { waiting } else { passed }
    }
}

impl Replication {
    /// Starts a resync, which replaces any earlier one to the same target.
    pub fn start_resync<'a>(
        &'a self,
        bucket: &'a Bucket,
        request: ResyncRequest,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (target, run) = (request.target, self.store.runtime().random_u64());
            let started_ms = self.store.runtime().wall().0;
            let stored = StoredRequest { request, run, started_ms, is_canceled: false };
            // No request is stored without a task that will run it.
            self.set_resync_task(bucket, target, None).await?;
            self.write_resync(bucket, REQUEST, target, &stored).await?;
            self.set_resync_task(bucket, target, Some(true)).await
        })
    }

    /// `None` announces a request that is about to be stored.
    async fn set_resync_task(
        &self,
        bucket: &Bucket,
        target: TargetId,
        is_marking: Option<bool>,
    ) -> Result<()> {
        let key = task_key(bucket.incarnation, &format!("{RESYNCS}{target}"));
        let may_hold = |set: &SetIndex| {
            self.store.sets().supports(Feature::TASKS_PER_SET) || *set == LEGACY_RECORD_SET
        };
        let mut result = Ok(());
        for set in self.store.sets().indexes().filter(may_hold) {
            result =
                self.store.replication_queue().set_task(set, key.clone(), Some(&is_marking)).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Stops an ongoing resync, and returns whether there was one. Versions that it has marked stay
    /// pending.
    pub async fn cancel_resync(&self, bucket: &Bucket, target: TargetId) -> Result<bool> {
        let Some(Resync { request, started_ms, progress }) =
            self.ongoing_resync(bucket, target).await?
        else {
            return Ok(false);
        };
        let stored = StoredRequest { request, run: progress.run, started_ms, is_canceled: true };
        self.write_resync(bucket, REQUEST, target, &stored).await.map(|()| true)
    }

    /// The latest resync to `target`, even if it has ended.
    pub async fn resync(&self, bucket: &Bucket, target: TargetId) -> Result<Option<Resync>> {
        let Some(StoredRequest { request, run, started_ms, is_canceled }) =
            self.read_resync(bucket, REQUEST, target).await?
        else {
            return Ok(None);
        };
        let stored: Option<ResyncProgress> = self.read_resync(bucket, PROGRESS, target).await?;
        let initial = ResyncProgress { run, updated_ms: started_ms, ..ResyncProgress::default() };
        let mut progress = stored.filter(|progress| progress.run == run).unwrap_or(initial);
        if is_canceled {
            progress.state = ResyncState::Canceled;
        }
        Ok(Some(Resync { request, started_ms, progress }))
    }

    pub async fn ongoing_resync(
        &self,
        bucket: &Bucket,
        target: TargetId,
    ) -> Result<Option<Resync>> {
        let resync = self.resync(bucket, target).await?;
        Ok(resync.filter(|resync| resync.progress.state == ResyncState::Ongoing))
    }

    /// Handles one page of the resync whose task is on `set`. Returns whether it can continue at once.
    pub fn continue_resync<'a>(
        &'a self,
        set: SetIndex,
        bucket: &'a Bucket,
        target: TargetId,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let key = task_key(bucket.incarnation, &format!("{RESYNCS}{target}"));
            // The task is read first, because a new resync writes it last.
            let task = self.store.registers().read_key(set, &key).await?;
            if task.live().is_some_and(|task| {
                task.metadata() == "null"
                    && self.store.runtime().confirmed_wall().0
                        < task.modified_ms() + NAMING_TAKES_MS
            }) {
                return Ok(false);
            }
            let queue = self.store.replication_queue();
            let set_task = async |is_marking: Option<bool>| match queue
                .write_task(set, key, (&task, task.condition()), is_marking.as_ref())
                .await
            {
                Ok(()) | Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(false),
                Err(error) => Err(error),
            };
            let Some(resync) = self.ongoing_resync(bucket, target).await? else {
                return set_task(None).await;
            };
            if resync.progress.is_marked && task.live().is_some_and(is_marking) {
                // Lifecycle rules have waited for this.
                return set_task(Some(false)).await;
            }
            if !resync.progress.is_marked && resync.progress.bookmark.is_none() {
                match self.store.runtime().wall().0.checked_sub(resync.started_ms) {
                    Some(..RESYNC_DELAY_MS) => return Ok(false),
                    Some(_) => {}
                    // This clock is behind, and does not tell the age of the request.
                    None => {
                        self.store.runtime().sleep(Duration::from_millis(RESYNC_DELAY_MS)).await
                    }
                }
            }
            let mut progress = self.resync_page(bucket, &resync).await?;
            if progress == resync.progress {
                return Ok(false);
            }
            progress.updated_ms = self.store.runtime().wall().0;
            self.write_resync(bucket, PROGRESS, target, &progress).await.map(|()| true)
        })
    }

    async fn resync_page(&self, bucket: &Bucket, resync: &Resync) -> Result<ResyncProgress> {
        let bucket = self.store.registers().read_bucket(&bucket.name).await?;
        let rules = resync
            .apply_to(&self.store.replication_queue().rules(&bucket).await?.unwrap_or_default());
        let (mut progress, skip_log) = (resync.progress.clone(), SkippedItems::new("resync"));
        if !rules.targets().contains(&resync.request.target) {
            return Ok(ResyncProgress { state: ResyncState::Canceled, ..progress });
        }
        if !progress.is_marked {
            progress.bookmark = self
                .catch_up_behind(&bucket, &rules, progress.bookmark, &skip_log, Some(resync))
                .await?;
            progress.is_marked = progress.bookmark.is_none();
            progress.skipped += skip_log.count();
            return Ok(progress);
        }
        let after = progress.bookmark.and_then(|(key, name)| {
            Some(VersionsFrom::Version(key.into(), VersionName::parse(&name)?))
        });
        let list = ListVersions {
            bucket: bucket.name,
            prefix: Bytes::new(),
            delimiter: None,
            after,
            limit: PAGE,
        };
        let listing = self.store.lister().list_versions_for(list, Some(&skip_log)).await?;
        let next = match listing.next {
            Some(VersionsFrom::Version(key, name)) => {
                Some((String::from_utf8_lossy(&key).into_owned(), name.to_string()))
            }
            _ => None,
        };
        Ok(resync.count(&rules, listing.entries, next))
    }

    async fn read_resync<T: DeserializeOwned>(
        &self,
        bucket: &Bucket,
        setting: &str,
        target: TargetId,
    ) -> Result<Option<T>> {
        let stored =
            self.store.buckets().setting(&bucket.name, &format!("{setting}/{target}")).await?;
        Ok(stored.and_then(|stored| serde_json::from_slice(&stored).ok()))
    }

    async fn write_resync(
        &self,
        bucket: &Bucket,
        setting: &str,
        target: TargetId,
        value: &impl Serialize,
    ) -> Result<()> {
        let value = serde_json::to_vec(value).expect("texts and numbers");
        self.store
            .buckets()
            .set_setting(&bucket.name, &format!("{setting}/{target}"), Some(value.into()))
            .await
    }
}
