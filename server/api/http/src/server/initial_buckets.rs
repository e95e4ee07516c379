//! Creates a node's initial buckets, and keeps clients from finding them missing meanwhile.
//!
//! ListBuckets and requests for these buckets wait for them at first. That wait is limited. After it,
//! a request for a pending bucket gets status 503 in place of NoSuchBucket.
//!
//! A new deployment may first get the `compat` settings. They change the meaning of keys, so no
//! bucket is created before they apply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_s3::bucket::initial::InitialBucket;
use basalt_s3::error::{Code, S3Error};

use super::Server;

/// How long after a core's start its requests wait.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The first and the longest pause between attempts.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The initial buckets of a node. Its cores share them.
#[derive(Debug)]
pub struct InitialBuckets {
    /// Each with whether it is still pending.
    buckets: Vec<(InitialBucket, AtomicBool)>,
    is_compat_pending: AtomicBool,
}

impl InitialBuckets {
    pub fn new(buckets: Vec<InitialBucket>) -> Arc<Self> {
        let buckets = buckets.into_iter().map(|bucket| (bucket, AtomicBool::new(true))).collect();
        Arc::new(Self { buckets, is_compat_pending: AtomicBool::new(false) })
    }

    /// Asks for the `compat` settings, if the deployment turns out to have no buckets.
    pub fn set_compat_first(&self) {
        self.is_compat_pending.store(true, SeqCst);
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.buckets.iter().map(|(bucket, _)| bucket.name.as_str())
    }

    fn is_compat_pending(&self) -> bool {
        self.is_compat_pending.load(SeqCst)
    }

    fn are_done(&self) -> bool {
        !self.is_compat_pending() && self.pending().next().is_none()
    }

    fn pending(&self) -> impl Iterator<Item = &(InitialBucket, AtomicBool)> {
        self.buckets.iter().filter(|(_, is_pending)| is_pending.load(SeqCst))
    }
}

/// A core's view of them, until none is pending.
#[derive(Clone)]
pub(super) struct Awaited {
    buckets: Arc<InitialBuckets>,
    deadline: Moment,
}

impl Server {
    /// Makes this core's requests wait for `buckets`.
    pub fn expect_buckets(&self, buckets: Arc<InitialBuckets>) {
        let deadline = self.runtime().now().plus(START_TIMEOUT);
        self.inner.awaited_buckets.replace(Some(Awaited { buckets, deadline }));
    }

    /// Returns when the expected buckets exist, or the time to wait for them is over.
    pub async fn await_buckets(&self) {
        let Some(Awaited { buckets, deadline }) = self.inner.awaited_buckets.borrow().clone()
        else {
            return;
        };
        while !buckets.are_done() {
            if self.runtime().now() >= deadline {
                return;
            }
            self.runtime().sleep(POLL_INTERVAL).await;
        }
        self.inner.awaited_buckets.take();
    }

    /// Returns when a client may create a bucket. Unlike other waits, this one also applies long
    /// after the start, because a cluster forms only when its last node has started.
    pub(super) async fn await_compat(&self) -> Result<(), S3Error> {
        let Some(Awaited { buckets, .. }) = self.inner.awaited_buckets.borrow().clone() else {
            return Ok(());
        };
        let deadline = self.runtime().now().plus(START_TIMEOUT);
        while buckets.is_compat_pending() {
            if self.runtime().now() >= deadline {
                let text = "The server is storing its initial settings; try again later.";
                return Err(S3Error::new(Code::ServiceUnavailable, text));
            }
            self.runtime().sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether the bucket of this name is pending; without a name, whether any is.
    pub(super) fn awaits_bucket(&self, name: Option<&str>) -> bool {
        self.inner.awaited_buckets.borrow().as_ref().is_some_and(|awaited| {
            awaited.buckets.pending().any(|(bucket, _)| name.is_none_or(|name| name == bucket.name))
        })
    }

    /// Creates the buckets that are missing, and retries until all exist. `remove_folder` gets the
    /// name of each folder whose bucket exists. One core of a node calls this.
    pub async fn create_buckets(
        &self,
        buckets: &InitialBuckets,
        remove_folder: impl AsyncFn(&str),
    ) {
        let runtime = self.runtime();
        let mut warn_at = runtime.now().plus(START_TIMEOUT);
        for retry in 0.. {
            let warns = runtime.now() >= warn_at;
            if buckets.is_compat_pending() {
                match self.set_compat_if_new().await {
                    Ok(()) => buckets.is_compat_pending.store(false, SeqCst),
                    Err(error) if warns => {
                        tracing::warn!(%error, "cannot store the compat settings yet; will retry");
                    }
                    Err(_) => {}
                }
            }
            for (bucket, is_pending) in buckets.pending().filter(|_| !buckets.is_compat_pending()) {
                match self.create_bucket(bucket, &remove_folder).await {
                    Ok(()) => is_pending.store(false, SeqCst),
                    Err(error) if warns => tracing::warn!(
                        bucket = bucket.name,
                        error = %error.message,
                        "cannot create an initial bucket yet; will retry"
                    ),
                    Err(_) => {}
                }
            }
            if buckets.are_done() {
                return;
            }
            if warns {
                warn_at = runtime.now().plus(WARNING_INTERVAL);
            }
            runtime.sleep(RETRY_PAUSES.delay(retry, runtime.random_u64())).await;
        }
    }

    /// A node with blank drives may also replace one of an existing cluster.
    async fn set_compat_if_new(&self) -> Result<(), String> {
        if self.inner.takeover.get().is_some() {
            return Ok(());
        }
        if self.store().buckets().list().await.map_err(|error| error.to_string())?.is_empty() {
            self.settings().behave_like_minio().await?;
        }
        Ok(())
    }

    async fn create_bucket(
        &self,
        bucket: &InitialBucket,
        remove_folder: &impl AsyncFn(&str),
    ) -> Result<(), S3Error> {
        let takeover = self.inner.takeover.get();
        let text = "MinIO's drives are being imported or returned.";
        let closed = || S3Error::new(Code::ServiceUnavailable, text);
        let _permit = takeover.map(|gate| gate.admit_write().ok_or_else(closed)).transpose()?;
        // The folder of one of MinIO's buckets stays when the bucket is deleted, and a revert needs it.
        if bucket.is_folder
            && takeover.is_some()
            && self.store().minio().was_imported(&bucket.name).await?
        {
            return Ok(());
        }
        if self.inner.api.buckets.create_initial(bucket).await? {
            tracing::info!(bucket = bucket.name, anonymous = ?bucket.access, "bucket created");
        }
        if bucket.is_folder {
            remove_folder(&bucket.name).await;
        }
        Ok(())
    }
}

/// Converts the failure of a request for a pending bucket.
pub(super) fn hide_absence(failure: S3Error) -> S3Error {
    if failure.code != Code::NoSuchBucket {
        return failure;
    }
    S3Error::new(Code::ServiceUnavailable, "The server is creating this bucket; try again later.")
}
