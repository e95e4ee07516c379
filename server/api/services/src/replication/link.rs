//! A queue's view of its target: the cached configuration, whether it is online, how many keys may
//! be in flight, and the measurements.

mod limits;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::seam::{Clock, Moment};
use basalt_iam::identity::RemoteTarget;
use basalt_jobs::{Jobs, RESYNC_DELAY_MS};
use basalt_s3::error::S3Error;
use basalt_s3::stats::replication::Sample;
use basalt_s3::stats::{Amount, ReplicationCounts};
use basalt_sets::rules::replication::{Rules, TargetId};
use basalt_store::{Bucket, LastError, RulesRevision};
use futures_util::lock::Mutex;

use super::queue::{RETRY_MAX, RetryDelay};
use super::scheduler::Sender;
use super::transfer::{ReplicationOutcome, TransferResult};
use crate::remote::RemoteError;

use limits::Pacer;
pub(super) use limits::{Budgets, SMALL_BYTES, ServerBudget};

/// The bounds of the number of keys in flight. 256 keys give 3,200 a second at a round trip of 80 ms.
pub(super) const WINDOW_MIN: usize = 16;
pub(super) const WINDOW_MAX: usize = 256;
/// A slower transfer is limited by bandwidth, so more concurrency would only lead to timeouts.
const SLOW_TRANSFER: Duration = Duration::from_secs(3);
const CONFIG_TTL: Duration = Duration::from_millis(RESYNC_DELAY_MS / 4);
/// Between two log lines about the same error code from one target.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// After this many samples, the statistics show all senders that started at the same time.
const SAMPLES_BEFORE_SHARING: u32 = 3;

pub(super) struct TargetConfig {
    pub target: RemoteTarget,
    /// As modified by an ongoing resync.
    pub rules: Rc<Rules>,
    pub budget: Rc<ServerBudget>,
    revision: Option<RulesRevision>,
    read_at: Moment,
}

pub(super) struct Link {
    pub target: TargetId,
    /// Whether the target accepts versions in any order and merges repeated ones, once that is known.
    pub merges: Cell<Option<bool>>,
    /// Why the target gets nothing more, until it or the rules are set again.
    pub refusal: RefCell<Option<RemoteError>>,
    pub pacer: Rc<Pacer>,
    sender: Rc<Sender>,
    config: RefCell<Option<Rc<TargetConfig>>>,
    /// Lets concurrent jobs share one read of the configuration.
    reading: Mutex<()>,
    window: Cell<usize>,
    /// Set while the target is offline.
    pause: Cell<Option<RetryDelay>>,
    logged: RefCell<BTreeMap<String, Moment>>,
    workers: Cell<u64>,
    sample: RefCell<Sample>,
    sampled_at: Cell<Moment>,
    was_idle: Cell<bool>,
    /// The number of consecutive samples with transfers.
    active_samples: Cell<u32>,
}

impl Link {
    pub(super) fn new(sender: &Rc<Sender>, target: TargetId) -> Self {
        let senders = (sender.store().sets().indexes().count() / sender.sets.len()).max(1);
        Self {
            target,
            merges: Cell::new(None),
            refusal: RefCell::default(),
            pacer: Rc::new(Pacer::new(sender.store().runtime(), senders)),
            sender: Rc::clone(sender),
            config: RefCell::default(),
            reading: Mutex::default(),
            window: Cell::new(WINDOW_MIN),
            pause: Cell::default(),
            logged: RefCell::default(),
            workers: Cell::default(),
            sample: RefCell::default(),
            sampled_at: Cell::new(sender.now()),
            was_idle: Cell::new(true),
            active_samples: Cell::default(),
        }
    }

    fn last_config(&self) -> Option<Rc<TargetConfig>> {
        self.config.borrow().clone()
    }

    pub(super) async fn config(&self, bucket: &Bucket) -> Result<Rc<TargetConfig>, RemoteError> {
        let asked = self.sender.now();
        let _reading = self.reading.lock().await;
        if let Some(fresh) = self.last_config().filter(|one| asked.since(one.read_at) < CONFIG_TTL)
        {
            return Ok(fresh);
        }
        let config = Box::pin(self.read_config(bucket)).await;
        let config = Rc::new(config.map_err(|error| RemoteError::of_target(error.message))?);
        self.pacer.limit.set(config.target.bandwidth);
        let former = self.config.replace(Some(Rc::clone(&config)));
        if former.as_ref().is_some_and(|former| former.revision != config.revision) {
            self.refusal.take();
        }
        if former.is_some_and(|former| former.target != config.target) {
            self.refusal.take();
            self.merges.set(None);
            // The change may have ended an outage, so the next attempt is due at once.
            self.pause.update(|pause| {
                pause.map(|_| RetryDelay::after_failure(None, Duration::ZERO, asked))
            });
        }
        Ok(config)
    }

    async fn read_config(&self, bucket: &Bucket) -> Result<TargetConfig, S3Error> {
        let (replicator, store, read_at) =
            (&self.sender.replicator, self.sender.store(), self.sender.now());
        let target = replicator.replication.target(bucket, self.target).await?;
        let bucket = store.buckets().get(&bucket.name).await?;
        let mut rules = store.replication_queue().rules(&bucket).await?.unwrap_or_default();
        if let Some(resync) = store.replication().ongoing_resync(&bucket, self.target).await? {
            rules = Rc::new(resync.apply_to(&rules));
        }
        let budget = replicator.state.budgets.of(&target, &store.payload_io());
        Ok(TargetConfig { target, rules, budget, revision: bucket.replication, read_at })
    }

    pub(super) fn is_synchronous(&self) -> bool {
        self.last_config().is_some_and(|config| config.target.is_synchronous)
    }

    /// How many jobs may run now.
    pub(super) fn window(&self) -> usize {
        match self.pause.get() {
            Some(pause) if self.sender.now() < pause.until => 0,
            _ => self.window.get(),
        }
    }

    /// Counts a worker until the result is dropped. An offline target gets one transfer after each pause.
    pub(super) fn begin_transfer(&self) -> Option<impl Sized> {
        if self.window() == 0 {
            return None;
        }
        if let Some(pause) = self.pause.get() {
            let max = self
                .last_config()
                .map_or(RETRY_MAX, |config| Duration::from_secs(config.target.pause_max_s));
            self.pause.set(Some(RetryDelay::after_failure(Some(pause), max, self.sender.now())));
        }
        self.workers.update(|workers| workers + 1);
        let mut sample = self.sample.borrow_mut();
        sample.workers = sample.workers.max(self.workers.get());
        Some(AbortGuard::new(|| self.workers.update(|workers| workers - 1)))
    }

    /// Adapts the window, and pauses or resumes the target. Returns whether an outage has ended.
    pub(super) fn note_result(
        &self,
        (bucket, key): (&str, &[u8]),
        result: &TransferResult,
        began: Moment,
    ) -> bool {
        let now = self.sender.now();
        let target = || match self.last_config() {
            Some(config) => format!("{}/{}", config.target.endpoint, config.target.bucket),
            None => self.target.to_string(),
        };
        if let Err(error) = result
            && let Some(config) = self.last_config()
        {
            let at = self.sender.store().runtime().wall();
            let error = LastError { at, message: format!("bucket {bucket}: {error}") };
            let mut errors = self.sender.replicator.state.last_errors.borrow_mut();
            errors.insert(config.target.endpoint.clone(), error);
        }
        let mut has_resumed = false;
        match result {
            Err(error) if error.is_of_target => {
                self.window.set(WINDOW_MIN);
                if self.pause.get().is_none() {
                    self.pause.set(Some(RetryDelay::after_failure(None, RETRY_MAX, now)));
                    tracing::warn!(
                        bucket,
                        target = target(),
                        "replication paused until the target accepts requests again: {error}"
                    );
                }
            }
            Err(error) => {
                if error.status.is_some() {
                    self.pause.set(None);
                }
                let mut logged = self.logged.borrow_mut();
                logged.retain(|_, at| now.since(*at) < LOG_INTERVAL);
                if !logged.contains_key(&error.code) {
                    logged.insert(error.code.clone(), now);
                    let key = String::from_utf8_lossy(key);
                    tracing::warn!(bucket, target = target(), %key, "replication of a version failed and \
                        will be retried; similar failures are not logged for an hour: {error}");
                }
            }
            Ok(ReplicationOutcome::Arrived(_)) => {
                let window = self.window.get();
                let window = if now.since(began) < SLOW_TRANSFER { window + 1 } else { window - 1 };
                self.window.set(window.clamp(WINDOW_MIN, WINDOW_MAX));
                has_resumed = self.pause.take().is_some();
                if has_resumed {
                    tracing::info!(bucket, target = target(), "replication resumed");
                }
            }
            Ok(ReplicationOutcome::Void) => return false,
        }
        let mut sample = self.sample.borrow_mut();
        sample.is_down = Some(self.pause.get().is_some());
        sample.error = result.as_ref().err().map(RemoteError::to_string);
        has_resumed
    }

    /// Records the round trip of a short request.
    pub(super) fn note_latency(&self, began: Moment) {
        self.sample
            .borrow_mut()
            .latency_us
            .record(self.sender.now().since(began).as_micros() as u64);
    }

    pub(super) fn count(&self, mut counts: ReplicationCounts) {
        self.sample.borrow_mut().replicated.add(counts);
        counts.add(self.sender.replicator.replicated.get());
        self.sender.replicator.replicated.set(counts);
    }

    /// Adds the measurements since the last call to the metrics and to the stored statistics.
    pub(super) async fn save_sample(&self, bucket: &Bucket, queued: Amount) {
        let (replicator, set, now) =
            (&self.sender.replicator, self.sender.sets[0], self.sender.now());
        let period = now.since(self.sampled_at.replace(now));
        let sample =
            self.sample.replace(Sample { workers: self.workers.get(), ..Sample::default() });
        let sample = Sample {
            queued,
            streamed_bytes: self.pacer.streamed_bytes.take(),
            large_bytes: self.pacer.large_bytes.take(),
            ..sample
        };
        let is_idle = sample == Sample::default();
        if self.was_idle.replace(is_idle) && is_idle {
            return;
        }
        if let Ok(config) = self.config(bucket).await {
            let mut metrics = replicator.state.metrics.borrow_mut();
            let metrics = metrics.entry((set, bucket.incarnation, self.target)).or_default();
            metrics.bucket.clone_from(&bucket.name);
            metrics.arn.clone_from(&config.target.arn);
            metrics.endpoint.clone_from(&config.target.endpoint);
            metrics.statistics.record(&sample, period, replicator.store.runtime().wall().0);
        }
        if let Err(error) =
            replicator.replication.save_sample((set, bucket, self.target), &sample, period).await
        {
            tracing::debug!(bucket = bucket.name, %error, "replication statistics could not be saved");
        }
        self.share_bandwidth(bucket, sample.workers > 0).await;
    }

    /// Divides the bandwidth limit among the sets that are sending to the target.
    async fn share_bandwidth(&self, bucket: &Bucket, is_active: bool) {
        self.active_samples.update(|count| if is_active { count.saturating_add(1) } else { 0 });
        if self.pacer.limit.get().is_none() || self.active_samples.get() < SAMPLES_BEFORE_SHARING {
            return self.pacer.active_senders.set(None);
        }
        let mut others =
            self.sender.replicator.replication.statistics_by_set(bucket, self.target).await;
        others.retain(|(set, statistics)| {
            !self.sender.sets.contains(set) && statistics.workers.current > 0
        });
        self.pacer.active_senders.set(Some(others.len() + 1));
    }
}
