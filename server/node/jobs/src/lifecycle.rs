//! The lifecycle pass over one bucket. Page by page, it expires or transitions the versions that
//! are due, then aborts the multipart uploads that are due. A pass is normally limited to one
//! erasure set and one [`Scan`].
//!
//! The listing only yields candidates. Each deletion rereads the bucket to confirm that the rules
//! are current, and is conditional on the evaluated record and its position among the key's
//! versions. A pass can therefore stop at any point, and several can run concurrently.

mod bookmark;
pub(crate) mod tables;
mod transitions;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Incarnation, SetIndex};
use basalt_sets::api::{
    Bucket, Condition, Deleted, Deletion, ListUploads, ListVersions, ListedUpload, ListedVersion,
    UploadsFrom, VersionsFrom,
};
use basalt_sets::error::{Error, Result};
use basalt_sets::payload::tier::outages::Outages;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::rules::lifecycle::{
    Action, DueExpiry, Rules, Scan, ScannedVersion, VersionEvaluator, VersionPosition,
};
use basalt_store::object::extension::check_removal;
use basalt_store::replication_queue::tasks::DeleteOrigin;
use basalt_store::{DAY_MS, RulesRevision, Store};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use crate::core_state;
use crate::tiering::events::TierEventSink;

const JOB: &str = "lifecycle";
const PAGE: u32 = 500;
const KEYS_IN_FLIGHT: usize = 32;
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// Counters of a core's lifecycle passes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ExpiryCounts {
    pub judged: u64,
    pub expired: u64,
    pub aborted: u64,
    pub failures: u64,
    pub passes: u64,
}

impl ExpiryCounts {
    pub fn add(&mut self, other: Self) {
        self.judged += other.judged;
        self.expired += other.expired;
        self.aborted += other.aborted;
        self.failures += other.failures;
        self.passes += other.passes;
    }
}

/// The result of processing one page.
#[derive(Default)]
pub struct LifecycleStep {
    /// How long it took to find out what is due.
    pub looked: Duration,
    pub is_last: bool,
}

pub struct LifecyclePass {
    lifecycle: Lifecycle,
    bucket: String,
    incarnation: Incarnation,
    part: Option<(SetIndex, Scan)>,
    revision: RulesRevision,
    rules: Rc<Rules>,
    page: u32,
    /// The prefixes that are not done yet.
    prefixes: VecDeque<Bytes>,
    /// The position within the first prefix.
    after: Option<VersionsFrom>,
    succession: VersionEvaluator,
    uploads_after: Option<UploadsFrom>,
    bookmarked: Moment,
    /// The tiers that were needed so far.
    checked: RefCell<BTreeSet<String>>,
    outages: Outages,
    events: Option<TierEventSink>,
    /// The replication rules whose scan of existing versions is known to have ended. Finding that
    /// out asks every set, so the result is kept for one page.
    caught_up: Cell<Option<RulesRevision>>,
    listed: u64,
    began_on_day: u64,
    has_left_work: Cell<bool>,
    next_unlock_ms: Option<u64>,
    has_kept_table_files: bool,
}

impl LifecyclePass {
    /// Starts a pass that applies all rules on all sets. Returns `None` if the bucket has no rules.
    pub async fn begin(lifecycle: &Lifecycle, bucket: &str) -> Result<Option<Self>> {
        let found = lifecycle.store.buckets().get(bucket).await?;
        let rules = lifecycle.store.buckets().rules(bucket).await?;
        let Some(rules) = rules else { return Ok(None) };
        Ok(Some(Self::begin_part(lifecycle, &found, rules, None).await))
    }

    /// Starts a pass that is limited to `part`, if there is one.
    pub fn begin_part(
        lifecycle: &Lifecycle,
        bucket: &Bucket,
        (revision, rules): (RulesRevision, Rc<Rules>),
        part: Option<(SetIndex, Scan)>,
    ) -> LocalBoxFuture<'static, Self> {
        let now_ms = lifecycle.store.runtime().confirmed_wall().0;
        let prefixes = match &part {
            Some((_, scan)) => rules.prefixes_of(scan, now_ms),
            None => rules.prefixes(),
        };
        let mut pass = Self {
            prefixes: prefixes.into_iter().map(|prefix| prefix.to_owned().into()).collect(),
            lifecycle: lifecycle.clone(),
            bucket: bucket.name.clone(),
            incarnation: bucket.incarnation,
            part,
            revision,
            rules,
            page: PAGE,
            after: None,
            succession: VersionEvaluator::default(),
            uploads_after: None,
            bookmarked: lifecycle.store.runtime().now(),
            checked: RefCell::default(),
            outages: Outages::default(),
            events: None,
            caught_up: Cell::default(),
            listed: 0,
            began_on_day: now_ms / DAY_MS,
            has_left_work: Cell::default(),
            next_unlock_ms: None,
            has_kept_table_files: false,
        };
        Box::pin(async move {
            // Without the bookmark the pass is only longer.
            if let Ok(Some(key)) = pass.load_bookmark().await {
                pass.prefixes.retain(|prefix| *prefix > key || key.starts_with(prefix));
                let is_within = pass.prefixes.front().is_some_and(|first| key.starts_with(first));
                pass.after = is_within.then_some(VersionsFrom::Key(key));
                pass.has_left_work.set(true);
            }
            pass
        })
    }

    /// Reports the results of transitions to `events`.
    #[must_use]
    pub fn with_events(self, events: TierEventSink) -> Self {
        Self { events: Some(events), ..self }
    }

    /// The number of full pages that the pass has listed.
    pub fn pages(&self) -> u64 {
        self.listed / u64::from(self.page)
    }

    /// Whether the pass may have missed a version that is due.
    pub fn has_left_work(&self) -> bool {
        self.has_left_work.get()
    }

    /// When the first retention of a listed version ends. The version may then be due without any
    /// change of its record.
    pub fn next_unlock_ms(&self) -> Option<u64> {
        self.next_unlock_ms
    }

    fn set(&self) -> Option<SetIndex> {
        self.part.as_ref().map(|(set, _)| *set)
    }

    fn includes(&self, action: &Action) -> bool {
        self.part.as_ref().is_none_or(|(_, scan)| scan.action == *action)
    }

    /// Processes one page and reports each deletion to `announce` immediately. The pass must not be
    /// used after an error.
    pub async fn step(
        &mut self,
        announce: &impl AsyncFn(&Deletion, Deleted),
    ) -> Result<LifecycleStep> {
        let Some(prefix) = self.prefixes.front().cloned() else {
            let has_uploads = self.rules.has_upload_rules()
                && self.part.as_ref().is_none_or(|(_, scan)| *scan == Scan::OF_UPLOADS);
            let is_last = !has_uploads || self.abort_uploads().await?;
            if is_last {
                self.store_bookmark(None).await?;
                self.lifecycle.count_expiry(|counts| counts.passes += 1);
            }
            return Ok(LifecycleStep { is_last, ..LifecycleStep::default() });
        };
        self.leave_bookmark().await;
        let began = self.lifecycle.store.runtime().now();
        let dues = self.judge(prefix).await?;
        let looked = self.lifecycle.store.runtime().now().since(began);
        if self.includes(&Action::Expire) {
            let dues = Box::pin(self.without_table_files(dues)).await?;
            self.expire(&dues, announce).await;
        }
        let mut transitions = self.succession.take_due_transitions();
        transitions.retain(|due| self.includes(&Action::Transition { tier: due.tier.clone() }));
        Box::pin(self.transition_all(&transitions)).await;
        Ok(LifecycleStep { looked, is_last: false })
    }

    async fn leave_bookmark(&mut self) {
        let (bucket, now) = (&self.bucket, self.lifecycle.store.runtime().now());
        let Some(VersionsFrom::Version(key, _)) = &self.after else { return };
        if now.since(self.bookmarked) < BOOKMARK_INTERVAL {
            return;
        }
        self.bookmarked = now;
        // Drives that are too full for it need the pass all the more.
        if let Err(error) = self.store_bookmark(Some(key.clone())).await {
            tracing::debug!(bucket, %error, "could not save the position of the lifecycle pass");
        }
    }

    /// Evaluates the next page, and returns the expiries that are due.
    async fn judge(&mut self, prefix: Bytes) -> Result<Vec<DueExpiry>> {
        let (bucket, after) = (self.bucket.clone(), self.after.clone());
        let list = ListVersions { bucket, prefix, delimiter: None, after, limit: self.page };
        // Skipped versions only make the others look newer, so skipping makes no version due.
        let skip_log = SkippedItems::new(JOB);
        let listing = self
            .lifecycle
            .store
            .lister()
            .list_versions_on(self.set(), self.incarnation, list, Some(&skip_log))
            .await?;
        self.caught_up.set(None);
        self.listed += listing.entries.len() as u64;
        self.has_left_work.update(|has| has || skip_log.count() > 0);
        self.lifecycle.count_expiry(|counts| counts.failures += skip_log.count());
        self.lifecycle.count_expiry(|counts| counts.judged += listing.entries.len() as u64);
        let now_ms = self.lifecycle.store.runtime().confirmed_wall().0;
        // The confirmed time may have been set back since the pass was scheduled.
        self.has_left_work.update(|has| has || now_ms / DAY_MS < self.began_on_day);
        let unlocks = listing.entries.iter().filter_map(retention_end_ms);
        self.next_unlock_ms = unlocks.filter(|ms| *ms > now_ms).chain(self.next_unlock_ms).min();
        self.succession.follow_minio(self.lifecycle.follows_minio(&self.bucket, self.incarnation));
        let versions = listing.entries.into_iter().filter_map(|entry| seen(entry, now_ms));
        let mut dues: Vec<DueExpiry> =
            versions.filter_map(|seen| self.succession.see(&self.rules, seen, now_ms)).collect();
        self.after = listing.next;
        if self.after.is_none() {
            dues.extend(self.succession.end());
            self.prefixes.pop_front();
        }
        Ok(dues)
    }

    async fn expire(&self, dues: &[DueExpiry], announce: &impl AsyncFn(&Deletion, Deleted)) {
        let keys = stream::iter(dues.chunk_by(|one, next| one.key == next.key));
        keys.for_each_concurrent(KEYS_IN_FLIGHT, |dues| self.expire_of_key(dues, announce)).await;
    }

    /// Expires a key's versions in order, up to the first that has changed since it was evaluated.
    /// A failure does not stop the others.
    async fn expire_of_key(&self, dues: &[DueExpiry], announce: &impl AsyncFn(&Deletion, Deleted)) {
        for due in dues {
            let version = (due.standing != VersionPosition::Current).then_some(due.name);
            let condition = Condition::Record(due.operation);
            let deletion =
                Deletion { key: due.key.clone(), version, condition, may_bypass_governance: false };
            let expiring = async {
                self.lifecycle
                    .store
                    .objects()
                    .delete_in(
                        &*self.ruled_bucket(&due.key).await?,
                        &deletion,
                        DeleteOrigin::Lifecycle(due.standing),
                    )
                    .await
            };
            let outcome = expiring.await;
            if outcome.as_ref().is_err_and(has_changed) {
                self.has_left_work.set(true);
                break;
            }
            let Some(deleted) = self.noted(&due.key, outcome) else { continue };
            self.lifecycle.count_expiry(|counts| counts.expired += 1);
            announce(&deletion, deleted).await;
        }
    }

    /// Aborts the due uploads of the next page. Returns whether it was the last.
    async fn abort_uploads(&mut self) -> Result<bool> {
        let (bucket, prefix, after) =
            (self.bucket.clone(), Bytes::new(), self.uploads_after.take());
        let list = ListUploads { bucket, prefix, delimiter: None, after, limit: self.page };
        let skip_log = SkippedItems::new(JOB);
        let listing = self
            .lifecycle
            .store
            .uploads()
            .list_on(self.set(), self.incarnation, list, Some(&skip_log))
            .await?;
        self.has_left_work.update(|has| has || skip_log.count() > 0);
        self.lifecycle.count_expiry(|counts| counts.failures += skip_log.count());
        let now_ms = self.lifecycle.store.runtime().confirmed_wall().0;
        for entry in listing.entries {
            let ListedUpload::Upload(upload) = entry else { continue };
            if !self.rules.is_upload_due(&upload.key, upload.begun_ms, now_ms) {
                continue;
            }
            let aborting = async {
                self.ruled_bucket(&upload.key).await?;
                self.lifecycle.store.uploads().abort(&self.bucket, &upload.key, &upload.id).await
            };
            if self.noted(&upload.key, Box::pin(aborting).await).is_some() {
                self.lifecycle.count_expiry(|counts| counts.aborted += 1);
            }
        }
        self.uploads_after = listing.next;
        Ok(self.uploads_after.is_none())
    }

    /// The bucket as it is now, if these are still its rules. Reads the copy on the set of `key`.
    async fn ruled_bucket(&self, key: &[u8]) -> Result<Rc<Bucket>> {
        let bucket = self.lifecycle.store.registers().bucket_for_key(&self.bucket, key).await?;
        // Object lock and rules that delete all versions exclude each other, unless they are set concurrently.
        let clash = bucket.lock.is_some() && self.rules.take_all_versions();
        if bucket.rules != Some(self.revision) || clash {
            return Err(Error::PreconditionFailed);
        }
        if bucket.replication != self.caught_up.get() {
            // Until then a version may need replication without being marked as pending.
            if self.lifecycle.store.replication_queue().is_catching_up(&bucket).await? {
                return Err(Error::PreconditionFailed);
            }
            self.caught_up.set(bucket.replication);
        }
        Ok(bucket)
    }

    /// Counts a failure. A change since the evaluation does not count as one.
    fn noted<T>(&self, key: &Bytes, outcome: Result<T>) -> Option<T> {
        self.has_left_work.update(|has| has || outcome.is_err());
        match &outcome {
            Ok(_) => {}
            Err(error) if has_changed(error) => {}
            Err(Error::Tier { tier, reason }) => {
                if self.outages.note_down(tier) {
                    let text = "tier transition failed; versions stay on the drives; run `mc ilm tier check`";
                    tracing::warn!(bucket = self.bucket, tier, reason, "{text}");
                    self.lifecycle.count_expiry(|counts| counts.failures += 1);
                }
            }
            Err(error) => self.set_aside(key, error),
        }
        outcome.ok()
    }

    fn set_aside(&self, key: &Bytes, error: &Error) {
        self.has_left_work.set(true);
        self.lifecycle.store.registers().report_skipped(JOB, (&self.bucket, key), error);
        self.lifecycle.count_expiry(|counts| counts.failures += 1);
    }
}

/// Whether the error only means that the version, upload or bucket has changed since it was evaluated.
fn has_changed(error: &Error) -> bool {
    use Error::{NoSuchBucket, NoSuchKey, NoSuchUpload, NoSuchVersion, PreconditionFailed};
    matches!(error, PreconditionFailed | NoSuchKey | NoSuchVersion | NoSuchUpload | NoSuchBucket)
}

fn retention_end_ms(entry: &ListedVersion) -> Option<u64> {
    let ListedVersion::Version { object, .. } = entry else { return None };
    Some(object.protection.retention?.until_ms)
}

fn seen(entry: ListedVersion, now_ms: u64) -> Option<ScannedVersion> {
    let ListedVersion::Version { object, name, is_latest, is_marker } = entry else { return None };
    Some(ScannedVersion {
        name,
        operation: object.operation,
        modified_ms: object.modified_ms,
        size: (!is_marker).then_some(object.size),
        tags: object.attributes().1,
        is_current: is_latest,
        is_protected: object.is_pending || check_removal(object.protection, false, now_ms).is_err(),
        is_lost: object.is_lost,
        is_on_tier: object.tier.is_some(),
        key: object.key,
    })
}

#[cfg(test)]
mod tests;

/// Applies the lifecycle rules of buckets.
#[derive(Clone)]
pub struct Lifecycle {
    pub(crate) store: Store,
}

impl Lifecycle {
    /// Applies the setting `compat s3_lifecycle` to this core.
    pub fn set_s3_evaluation(&self, is_on: bool) {
        core_state(&self.store).has_s3_lifecycle.set(is_on);
    }

    pub fn has_s3_evaluation(&self) -> bool {
        core_state(&self.store).has_s3_lifecycle.get()
    }

    /// It depends on the bucket, not on its rules: clients that change one rule put all of them again.
    fn follows_minio(&self, bucket: &str, incarnation: Incarnation) -> bool {
        !self.has_s3_evaluation() && self.store.minio().incarnation(bucket) == incarnation
    }

    pub fn expiry_counts(&self) -> ExpiryCounts {
        *core_state(&self.store).expiry.borrow()
    }

    pub fn count_expiry(&self, count: impl FnOnce(&mut ExpiryCounts)) {
        count(&mut core_state(&self.store).expiry.borrow_mut());
    }
}
