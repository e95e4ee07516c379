//! What replication does between a successful write and its response: it counts received replicas,
//! and delays a client's response until the synchronous targets have the version.
//!
//! Invariant: the write is durable and queued already, so nothing here fails it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_store::rules::replication::Targets;
use basalt_store::{Bucket, VersionName};
use futures_util::lock::Mutex;
use http::{HeaderName, HeaderValue};

use super::config::ReplicationConfig;
use crate::error::S3Error;
use crate::names::VERSION_ID;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::response::S3Response;
use crate::stats::Amount;

/// A response header by which a target tells the sender that it orders versions by position and
/// merges repeated ones.
pub const MERGES_REPLICAS: HeaderName = HeaderName::from_static("x-basalt-merges-replicas");

/// Below the read timeout of common clients.
const WAIT_MAX: Duration = Duration::from_secs(25);
const POLL_MIN: Duration = Duration::from_millis(10);
const CACHE_TTL: Duration = Duration::from_secs(2);
/// The limit of each map in [`ResponseState`].
const BUCKETS_MAX: usize = 10_000;

/// One core's state, by bucket.
#[derive(Default)]
pub struct ResponseState {
    received: RefCell<BTreeMap<String, Amount>>,
    synchronous: RefCell<BTreeMap<String, Rc<CachedTargets>>>,
}

/// The lock lets concurrent writes share one read.
type CachedTargets = Mutex<Option<Rc<SynchronousTargets>>>;

/// A bucket's synchronous targets that are online.
struct SynchronousTargets {
    bucket: Bucket,
    targets: Targets,
    read_at: Moment,
}

impl ReplicationConfig {
    /// Sets [`MERGES_REPLICAS`], unless the next request may reach a node of release 0.1.0.
    pub(crate) fn advertise_merging(&self, response: &mut S3Response) {
        if self.store.sets().has_record_members() {
            response.headers_mut().insert(MERGES_REPLICAS, HeaderValue::from_static("true"));
        }
    }

    /// The replicas that this core has received.
    pub fn received(&self) -> BTreeMap<String, Amount> {
        self.responses.received.borrow().clone()
    }

    pub(crate) fn count_received(&self, request: &Request) {
        let length =
            request.header("x-amz-decoded-content-length").or(request.header("content-length"));
        let length = length.and_then(|length| length.parse().ok()).unwrap_or_default();
        let (count, bytes) = match request.operation {
            Operation::PutObject => (1, length),
            Operation::PutPart => (0, length),
            Operation::CompleteUpload => (1, 0),
            _ => return,
        };
        let mut received = self.responses.received.borrow_mut();
        if received.len() < BUCKETS_MAX || received.contains_key(request.bucket()) {
            received.entry(request.bucket().to_owned()).or_default().add(count, bytes);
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

    /// The set's sender does the transfer, which keeps it in order with the key's other changes.
    pub(crate) async fn await_synchronous_targets(&self, request: &Request, name: VersionName) {
        let (runtime, replication) = (self.store.runtime(), self.store.replication());
        let began = runtime.now();
        while runtime.now().since(began) < WAIT_MAX
            && let Ok(awaited) = self.synchronous_targets(request.bucket()).await
            && !awaited.targets.is_empty()
            && let Ok(Some(version)) = replication.pending_version(&awaited.bucket, request.key(), name).await
            && !version.owed.is_disjoint(&awaited.targets)
            // The failure may be that of an asynchronous target.
            && !(version.has_failed && version.owed.is_subset(&awaited.targets))
        {
            runtime.sleep(POLL_MIN.max(runtime.now().since(began) / 16)).await;
        }
    }

    async fn synchronous_targets(&self, name: &str) -> Result<Rc<SynchronousTargets>, S3Error> {
        let entry = {
            let mut entries = self.responses.synchronous.borrow_mut();
            if entries.len() >= BUCKETS_MAX {
                entries.clear();
            }
            Rc::clone(entries.entry(name.to_owned()).or_default())
        };
        let mut cached = entry.lock().await;
        let runtime = self.store.runtime();
        if let Some(fresh) =
            cached.as_ref().filter(|one| runtime.now().since(one.read_at) < CACHE_TTL)
        {
            return Ok(Rc::clone(fresh));
        }
        let bucket = self.store.buckets().get(name).await?;
        let rules = self.store.replication_queue().rules(&bucket).await?.unwrap_or_default();
        let mut targets = Targets::new();
        for id in rules.targets() {
            if self.target(&bucket, id).await.is_ok_and(|target| target.is_synchronous)
                && self.statistics(&bucket, id).await?.down_since_ms.is_none()
            {
                targets.insert(id);
            }
        }
        let read = SynchronousTargets { bucket, targets, read_at: runtime.now() };
        Ok(Rc::clone(cached.insert(Rc::new(read))))
    }
}
