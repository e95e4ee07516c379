//! What replication does between a successful request and its response: it corrects the status during
//! a resync, and delays a client's response until the synchronous targets have the version.
//!
//! Invariant: the write is durable and queued already, so nothing here fails it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_encoding::date;
use basalt_engine::seam::{Clock, Moment};
use basalt_jobs::Jobs;
use basalt_sets::lru::Lru;
use basalt_sets::rules::replication::Targets;
use basalt_store::{Bucket, Feature, VersionName};
use futures_util::lock::Mutex;
use http::header::LAST_MODIFIED;
use http::{HeaderName, HeaderValue};

use super::config::ReplicationConfig;
use super::received::ReceivedReplicas;
use crate::error::S3Error;
use crate::names::VERSION_ID;
use crate::protocol::operation::Operation;
use crate::protocol::replication::STATUS;
use crate::protocol::request::Request;
use crate::protocol::response::S3Response;

/// A response header by which a target tells the sender that it orders versions by position and
/// merges repeated ones.
pub const MERGES_REPLICAS: HeaderName = HeaderName::from_static("x-basalt-merges-replicas");

/// Below the read timeout of common clients.
const WAIT_MAX: Duration = Duration::from_secs(25);
const POLL_MIN: Duration = Duration::from_millis(10);
/// How long a core trusts what it has read about a bucket's targets.
pub const CACHE_TTL: Duration = Duration::from_secs(2);
/// A version's time may be this far ahead of the clock that started a resync.
const CLOCK_SKEW_MS: u64 = 15 * 60 * 1000;
/// The limit of each map in [`ResponseState`].
pub(super) const BUCKETS_MAX: usize = 10_000;

/// One core's state, by bucket.
#[derive(Default)]
pub struct ResponseState {
    pub(super) received: ReceivedReplicas,
    summaries: RefCell<Lru<String, Rc<CachedTargets>, { BUCKETS_MAX as u64 }>>,
}

/// The lock lets concurrent writes share one read.
type CachedTargets = Mutex<Option<Rc<TargetSummary>>>;

/// What responses need to know about a bucket's targets.
struct TargetSummary {
    bucket: Bucket,
    /// The synchronous targets that are online.
    targets: Targets,
    /// A resync is sending the versions from before this time again.
    resync_before_ms: Option<u64>,
    read_at: Moment,
}

impl ReplicationConfig {
    /// Sets [`MERGES_REPLICAS`], unless the next request may reach a node of release 0.1.0.
    pub(crate) fn advertise_merging(&self, response: &mut S3Response) {
        if self.store.sets().supports(Feature::REPLICA_MERGING) {
            response.headers_mut().insert(MERGES_REPLICAS, HeaderValue::from_static("true"));
        }
    }

    /// The version that a client's request has written, if its bucket has replication rules.
    pub(crate) fn replicated_version(
        &self,
        request: &Request,
        response: &S3Response,
    ) -> Option<VersionName> {
        use Operation as O;
        if !matches!(
            request.operation,
            O::PutObject | O::CopyObject | O::CompleteUpload | O::DeleteObject
        ) {
            return None;
        }
        let id = response.headers().get(VERSION_ID)?;
        let has_rules = self.store.replication().may_have_rules(request.bucket());
        has_rules.then(|| VersionName::parse(id.to_str().ok()?))?
    }

    /// Turns `COMPLETED` into `PENDING` during a resync, because the target may have been replaced.
    pub(crate) async fn confirm_completed(&self, request: &Request, response: &mut S3Response) {
        let modified = response
            .headers()
            .get(LAST_MODIFIED)
            .and_then(|text| date::parse_http(text.to_str().ok()?));
        let modified_ms = modified.unwrap_or_default().unsigned_abs() * 1000;
        let summary = self.target_summary(request.bucket()).await;
        if !summary.is_ok_and(|summary| summary.resync_before_ms <= Some(modified_ms)) {
            response.headers_mut().insert(STATUS, HeaderValue::from_static("PENDING"));
        }
    }

    /// The set's sender does the transfer, which keeps it in order with the key's other changes.
    pub(crate) async fn await_synchronous_targets(&self, request: &Request, name: VersionName) {
        let (runtime, replication) = (self.store.runtime(), self.store.replication());
        let began = runtime.now();
        while runtime.now().since(began) < WAIT_MAX
            && let Ok(awaited) = self.target_summary(request.bucket()).await
            && !awaited.targets.is_empty()
            && !self.store.sets().is_copy()
            && let Ok(Some(version)) = replication.pending_version(&awaited.bucket, request.key(), name).await
            && !version.pending.is_disjoint(&awaited.targets)
            // The failure may be that of an asynchronous target.
            && !(version.has_failed && version.pending.is_subset(&awaited.targets))
        {
            runtime.sleep(POLL_MIN.max(runtime.now().since(began) / 16)).await;
        }
    }

    async fn target_summary(&self, name: &str) -> Result<Rc<TargetSummary>, S3Error> {
        let entry =
            self.responses.summaries.borrow_mut().get_or_insert_with(name, Rc::default).clone();
        let mut cached = entry.lock().await;
        let runtime = self.store.runtime();
        if let Some(fresh) =
            cached.as_ref().filter(|one| runtime.now().since(one.read_at) < CACHE_TTL)
        {
            return Ok(Rc::clone(fresh));
        }
        let read_at = runtime.now();
        let bucket = self.store.buckets().get(name).await?;
        let rules = self.store.replication_queue().rules(&bucket).await?.unwrap_or_default();
        let (mut targets, mut resync_before_ms) = (Targets::new(), None);
        for id in rules.targets() {
            let resync = self.store.replication().ongoing_resync(&bucket, id).await?;
            let before_ms =
                resync.map(|one| one.request.before_ms.unwrap_or(one.started_ms + CLOCK_SKEW_MS));
            resync_before_ms = resync_before_ms.max(before_ms);
            if self.target(&bucket, id).await.is_ok_and(|target| target.is_synchronous)
                && self.statistics(&bucket, id).await?.down_since_ms.is_none()
            {
                targets.insert(id);
            }
        }
        let read = TargetSummary { bucket, targets, resync_before_ms, read_at };
        Ok(Rc::clone(cached.insert(Rc::new(read))))
    }
}
