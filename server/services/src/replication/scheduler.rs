//! Schedules pending replication. The sender cycles through the drives' pending entries, works on
//! several keys at once, and retries failures with increasing backoff.
//!
//! Invariants: one task handles each key, oldest version first. A version is not sent to a target
//! while an older one is pending for it. The sender holds only backoff state and statistics, so it
//! may stop at any time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Budget, Context, Next, Ownership, Reporter, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::Incarnation;
use basalt_engine::units::SetIndex;
use basalt_iam::identity::{Identities, RemoteTarget};
use basalt_s3::bucket::replication::config::ReplicationConfig;
use basalt_s3::bucket::replication::stats::UnsavedStatistics;
use basalt_s3::stats::ReplicationCounts;
use basalt_store::rules::replication::{Rules, TargetId, Targets};
use basalt_store::{
    BacklogScan, Bucket, PendingItem, PendingRemoval, PendingSubject, PendingVersion, Result, Store,
};
use bytes::Bytes;
use futures_channel::mpsc;
use futures_util::StreamExt;
use futures_util::future::join_all;

use super::transfer::{KeyReplication, ReplicationOutcome};
use crate::remote::{Remote, RemoteClient, RemoteError};

const KEYS_IN_FLIGHT: usize = 16;
/// Between two complete scans of the backlog.
const INTERVAL: Duration = Duration::from_secs(1);
/// Between two pages of a backlog of which nothing arrives.
const REST: Duration = Duration::from_millis(100);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Of a key; each target has its own.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const PAUSES_MAX: usize = 20_000;
/// How long a target's configuration is cached.
const TARGET_CACHE_TTL: Duration = Duration::from_secs(2);
/// Between two log lines about the same error code from one target.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// A removal that has not happened after this was refused, or its request has failed.
const REMOVAL_TAKES_MS: u64 = 3600 * 1000;

/// An increasing retry delay.
#[derive(Clone, Copy)]
struct RetryBackoff {
    length: Duration,
    until: Moment,
}

impl RetryBackoff {
    fn after(former: Option<Self>, max: Duration, now: Moment) -> Self {
        let length = former.map_or(FIRST_PAUSE, |former| former.length * 2).min(max);
        Self { length, until: now.plus(length) }
    }
}

/// The backoff and logging state of one target.
#[derive(Default)]
struct TargetState {
    target: Option<(Rc<RemoteTarget>, Moment)>,
    /// While it takes nothing.
    pause: Option<RetryBackoff>,
    logged: BTreeMap<String, Moment>,
}

struct Sender {
    replicator: Rc<Replicator>,
    reporter: Reporter,
    /// The keys that are worked on; the empty one stands for the catching up.
    busy: RefCell<BTreeSet<(Incarnation, Bytes)>>,
    pauses: RefCell<BTreeMap<PendingItem, RetryBackoff>>,
    links: RefCell<BTreeMap<(Incarnation, TargetId), TargetState>>,
    unwritten: RefCell<BTreeMap<String, BTreeMap<TargetId, UnsavedStatistics>>>,
    has_progressed: Cell<bool>,
}

/// A bucket and its rules at the start of a pass.
struct SourceBucket {
    bucket: Bucket,
    /// None where the bucket has no more.
    rules: Rc<Rules>,
}

/// The operation to replicate to a target.
#[derive(Clone, Copy)]
enum Task<'a> {
    Version(&'a PendingVersion),
    Removal(&'a PendingRemoval),
}

/// Bucket replication to remote targets.
pub struct Replicator {
    pub store: Store,
    pub identities: Identities,
    pub replication: Rc<ReplicationConfig>,
    pub client: RemoteClient,
    /// Versions that this core has sent, or failed to send.
    pub replicated: Cell<ReplicationCounts>,
}

impl Replicator {
    /// Starts the worker that sends pending replication.
    pub fn start(self: Rc<Self>, runner: &Runner, ownership: Ownership) {
        let runtime = self.store.runtime().clone();
        runtime.spawn(
            runner.task(Scope::Deployment, ownership, |reporter| {
                Scheduler::new(self, reporter.clone())
            }),
        );
    }
}

/// Each step reads one page of the backlog and starts a task for every item that is due.
struct Scheduler {
    sender: Rc<Sender>,
    scan: BacklogScan,
    bucket_names: BTreeMap<Incarnation, String>,
    /// Holds one message for each task that may still start.
    permits: mpsc::UnboundedReceiver<()>,
    release: mpsc::UnboundedSender<()>,
    statistics_saved: Moment,
}

impl Worker for Scheduler {
    const NAME: &'static str = "replication";
    const UNIT: &'static str = "transfers";

    fn schedule(&self) -> Schedule {
        Schedule::now_and_every(INTERVAL)
    }

    fn budget(&self) -> Budget {
        Budget { concurrency: Some(KEYS_IN_FLIGHT), ..Budget::default() }
    }

    async fn step(&mut self, _: &Context) -> StepResult {
        let mut found = self.scan.turn(&self.sender.replicator.store.replication()).await;
        let has_more = self.scan.is_under_way() && !found.is_empty();
        found.retain(|item| self.sender.is_due(item));
        for items in found.chunk_by(|one, next| one.bucket == next.bucket) {
            if let Some(source) = self.sender.source(items[0].bucket, &mut self.bucket_names).await
            {
                for item in items {
                    self.dispatch(Rc::clone(&source), item.clone()).await;
                }
            }
        }
        Ok(self.finish_step(has_more).await)
    }

    /// Tasks may still be running after ownership has moved.
    async fn skip(&mut self) -> Next {
        self.finish_step(false).await
    }
}

impl Scheduler {
    fn new(replicator: Rc<Replicator>, reporter: Reporter) -> Self {
        let sender = Rc::new(Sender {
            replicator,
            reporter,
            busy: RefCell::default(),
            pauses: RefCell::default(),
            links: RefCell::default(),
            unwritten: RefCell::default(),
            has_progressed: Cell::new(false),
        });
        let (release, permits) = mpsc::unbounded();
        (0..KEYS_IN_FLIGHT).for_each(|_| release.unbounded_send(()).unwrap_or_default());
        Self {
            statistics_saved: sender.now(),
            sender,
            scan: BacklogScan::default(),
            bucket_names: BTreeMap::new(),
            permits,
            release,
        }
    }

    async fn dispatch(&mut self, source: Rc<SourceBucket>, item: PendingItem) {
        self.permits.next().await;
        let (sender, release) = (Rc::clone(&self.sender), self.release.clone());
        self.sender.replicator.store.runtime().spawn(async move {
            let _permit = AbortGuard::new(move || release.unbounded_send(()).unwrap_or_default());
            Box::pin(sender.work(&source, item)).await;
        });
    }

    async fn finish_step(&mut self, has_more: bool) -> Next {
        if self.sender.now().since(self.statistics_saved) >= INTERVAL {
            self.sender.save_statistics().await;
            self.statistics_saved = self.sender.now();
        }
        match (has_more, self.sender.has_progressed.take()) {
            (true, true) => Next::Now,
            (false, false) => Next::Interval,
            _ => Next::After(REST),
        }
    }
}

impl Sender {
    fn now(&self) -> Moment {
        self.replicator.store.runtime().now()
    }

    fn is_due(&self, item: &PendingItem) -> bool {
        self.pauses.borrow().get(item).is_none_or(|pause| pause.until <= self.now())
    }

    /// `None` where nothing can be done for the bucket now. `names` are those that buckets were found to have.
    async fn source(
        &self,
        incarnation: Incarnation,
        names: &mut BTreeMap<Incarnation, String>,
    ) -> Option<Rc<SourceBucket>> {
        // The health monitor already logs which sets are unreadable.
        let store = &self.replicator.store;
        if !names.contains_key(&incarnation) {
            let buckets = store.buckets().list().await.ok()?;
            *names = buckets.into_iter().map(|bucket| (bucket.incarnation, bucket.name)).collect();
            self.links.borrow_mut().retain(|(bucket, _), _| names.contains_key(bucket));
        }
        let bucket = store.buckets().get(names.get(&incarnation)?).await.ok()?;
        let rules = store.replication_queue().rules(&bucket).await.ok()?.unwrap_or_default();
        (bucket.incarnation == incarnation).then(|| Rc::new(SourceBucket { bucket, rules }))
    }

    async fn work(&self, source: &SourceBucket, item: PendingItem) {
        let (store, bucket) = (&self.replicator.store, &source.bucket);
        let outcome = match &item.subject {
            PendingSubject::Versions(key) => {
                self.alone(bucket, key, self.send_versions(source, key)).await
            }
            PendingSubject::Removal(set, name) => self.send_removal(source, (*set, name)).await,
            PendingSubject::Resync(set, target) => {
                self.alone(
                    bucket,
                    &Bytes::new(),
                    store.replication().continue_resync(*set, bucket, *target),
                )
                .await
            }
            PendingSubject::CatchingUp(set) => {
                self.alone(
                    bucket,
                    &Bytes::new(),
                    store.replication().catch_up_with_rules(*set, bucket),
                )
                .await
            }
        };
        let (mut pauses, now) = (self.pauses.borrow_mut(), self.now());
        match &outcome {
            Err(error)
                if matches!(item.subject, PendingSubject::CatchingUp(_))
                    && !pauses.contains_key(&item) =>
            {
                tracing::warn!(bucket = bucket.name, %error, "replication of existing versions is delayed and \
                    will be retried; lifecycle rules wait for it");
            }
            Err(error) => {
                let name = match &item.subject {
                    PendingSubject::Versions(key) => &key[..],
                    PendingSubject::Removal(_, task_name) => task_name.as_bytes(),
                    PendingSubject::CatchingUp(_) | PendingSubject::Resync(..) => b"",
                };
                store.registers().report_skipped("replication", (&bucket.name, name), error);
            }
            Ok(_) => {}
        }
        match outcome.inspect_err(|error| self.reporter.error(error)) {
            Ok(None) => {}
            Ok(Some(true)) => {
                self.has_progressed.set(true);
                pauses.remove(&item);
            }
            Ok(Some(false)) | Err(_) => {
                if pauses.len() >= PAUSES_MAX {
                    pauses.clear();
                }
                let pause = RetryBackoff::after(pauses.get(&item).copied(), PAUSE_MAX, now);
                pauses.insert(item, pause);
            }
        }
    }

    /// `None` where another task is at the key. Otherwise whether the `work` got on.
    async fn alone(
        &self,
        bucket: &Bucket,
        key: &Bytes,
        work: impl Future<Output = Result<bool>>,
    ) -> Result<Option<bool>> {
        let claim = (bucket.incarnation, key.clone());
        if !self.busy.borrow_mut().insert(claim.clone()) {
            return Ok(None);
        }
        // However the work ends.
        let _claim = AbortGuard::new(|| drop(self.busy.borrow_mut().take(&claim)));
        work.await.map(Some)
    }

    /// The pending targets that no rule names any more. A write may have used newer rules than this step has.
    async fn unnamed(&self, source: &SourceBucket, owed: &Targets) -> Result<Targets> {
        if owed.is_subset(&source.rules.targets()) {
            return Ok(Targets::new());
        }
        Ok(owed - &self.present_rules(source).await?.targets())
    }

    async fn present_rules(&self, source: &SourceBucket) -> Result<Rc<Rules>> {
        let store = &self.replicator.store;
        let rules = store
            .replication_queue()
            .rules(&store.buckets().get(&source.bucket.name).await?)
            .await?;
        Ok(rules.unwrap_or_default())
    }

    async fn send_versions(&self, source: &SourceBucket, key: &Bytes) -> Result<bool> {
        let (store, bucket) = (&self.replicator.store, &source.bucket);
        let (mut behind, mut has_progressed) = (Targets::new(), false);
        for pending in store.replication().pending_versions(bucket, key).await? {
            let (mut arrived, mut has_failed) = (Targets::new(), false);
            let mut void = self.unnamed(source, &pending.owed).await?;
            let targets = &(&pending.owed - &void) - &behind;
            for (target, sent) in self.send(source, key, &targets, Task::Version(&pending)).await {
                match sent {
                    Some(Ok(ReplicationOutcome::Arrived(_))) => drop(arrived.insert(target)),
                    Some(Ok(ReplicationOutcome::Void)) => drop(void.insert(target)),
                    unsent => {
                        has_failed |= unsent.is_some();
                        if !pending.is_replica && !pending.arrived.contains(&target) {
                            behind.insert(target);
                        }
                    }
                }
            }
            store
                .replication()
                .record_replication((bucket, key), &pending, (&arrived, &void), has_failed)
                .await?;
            has_progressed |= !arrived.is_empty() || !void.is_empty();
        }
        Ok(has_progressed)
    }

    async fn send_removal(
        &self,
        source: &SourceBucket,
        task: (SetIndex, &str),
    ) -> Result<Option<bool>> {
        let (store, bucket) = (&self.replicator.store, &source.bucket);
        let Some(removal) = store.replication_queue().pending_removal(bucket, task).await? else {
            return Ok(Some(false));
        };
        let key = Bytes::from(removal.key.clone());
        let send = async {
            let mut owed = &removal.owed - &self.unnamed(source, &removal.owed).await?;
            if owed != removal.owed {
                // The sites are other targets when their bucket has another life.
                owed.extend(self.present_rules(source).await?.sites());
            }
            let is_for_sites = !owed.is_disjoint(&source.rules.sites());
            if store.replication().has_removed(bucket, &removal, is_for_sites).await? {
                let task = Task::Removal(&removal);
                for (target, sent) in self.send(source, &key, &owed, task).await {
                    if matches!(sent, Some(Ok(_))) {
                        owed.remove(&target);
                    }
                }
            } else if self.replicator.store.runtime().wall().0 > removal.asked_ms + REMOVAL_TAKES_MS
            {
                owed.clear();
            }
            if owed == removal.owed {
                return Ok(false);
            }
            store
                .replication()
                .note_removal(bucket, task, &PendingRemoval { owed, ..removal })
                .await
                .map(|()| true)
        };
        self.alone(bucket, &key, send).await
    }

    /// To all at the same time. `None` for a target that is not tried now.
    async fn send(
        &self,
        source: &SourceBucket,
        key: &Bytes,
        targets: &Targets,
        task: Task<'_>,
    ) -> Vec<(TargetId, Option<std::result::Result<ReplicationOutcome, RemoteError>>)> {
        let (bucket, rules) = (&source.bucket, &*source.rules);
        let to_one = async |id: TargetId| {
            if rules.is_paused(id) || !self.may_try(bucket, id) {
                return None;
            }
            let target = self.target(bucket, id).await;
            let sent = match &target {
                Ok(target) => {
                    let remote = Remote { client: &self.replicator.client, target };
                    let sending = KeyReplication {
                        store: &self.replicator.store,
                        remote,
                        target: id,
                        rules,
                        bucket,
                        key,
                    };
                    match task {
                        Task::Version(pending) => sending.version(pending).await,
                        Task::Removal(removal) => sending.removal(removal).await,
                    }
                }
                Err(remote_error) => Err(remote_error.clone()),
            };
            self.note((bucket, key), (id, target.ok().as_deref()), &sent);
            self.count(bucket, id, task, &sent);
            Some(sent)
        };
        let sent = join_all(targets.iter().map(|id| to_one(*id))).await;
        targets.iter().copied().zip(sent).collect()
    }

    /// After its pause one tries a target, and the others go on waiting.
    fn may_try(&self, bucket: &Bucket, id: TargetId) -> bool {
        let (mut links, now) = (self.links.borrow_mut(), self.now());
        let link = links.entry((bucket.incarnation, id)).or_default();
        let max = link.target.as_ref().map(|(target, _)| Duration::from_secs(target.pause_max_s));
        match link.pause {
            Some(pause) if now < pause.until => return false,
            Some(_) => {
                link.pause = Some(RetryBackoff::after(link.pause, max.unwrap_or(PAUSE_MAX), now))
            }
            None => {}
        }
        true
    }

    pub(crate) async fn target(
        &self,
        bucket: &Bucket,
        id: TargetId,
    ) -> std::result::Result<Rc<RemoteTarget>, RemoteError> {
        let (link, now) = ((bucket.incarnation, id), self.now());
        let known = self.links.borrow().get(&link).and_then(|link| link.target.clone());
        if let Some((target, _)) = known.filter(|(_, read)| now.since(*read) < TARGET_CACHE_TTL) {
            return Ok(target);
        }
        let target = self.replicator.replication.target(bucket, id).await;
        let target = Rc::new(target.map_err(|failure| RemoteError::of_target(failure.message))?);
        self.links.borrow_mut().entry(link).or_default().target = Some((Rc::clone(&target), now));
        Ok(target)
    }

    /// Pauses or resumes a target, and logs the change.
    fn note(
        &self,
        (bucket, key): (&Bucket, &Bytes),
        (id, target): (TargetId, Option<&RemoteTarget>),
        sent: &std::result::Result<ReplicationOutcome, RemoteError>,
    ) {
        let (mut links, now) = (self.links.borrow_mut(), self.now());
        let link = links.entry((bucket.incarnation, id)).or_default();
        let target =
            target.map_or(id.to_string(), |one| format!("{}/{}", one.endpoint, one.bucket));
        let bucket = &bucket.name;
        match sent {
            Err(remote_error) if remote_error.is_of_target => {
                if link.pause.is_none() {
                    link.pause = Some(RetryBackoff::after(None, PAUSE_MAX, now));
                    tracing::warn!(
                        bucket,
                        target,
                        "replication paused until the target accepts requests again: {remote_error}"
                    );
                }
            }
            Err(remote_error) => {
                if remote_error.status.is_some() {
                    link.pause = None;
                }
                link.logged.retain(|_, logged| now.since(*logged) < LOG_INTERVAL);
                if !link.logged.contains_key(&remote_error.code) {
                    link.logged.insert(remote_error.code.clone(), now);
                    let key = String::from_utf8_lossy(key);
                    tracing::warn!(bucket, target, %key, "replication of a version failed and will be \
                        retried; similar failures are not logged for an \
                        hour: {remote_error}");
                }
            }
            Ok(ReplicationOutcome::Arrived(_)) => {
                if link.pause.take().is_some() {
                    // What has waited for it need not wait out its own pause.
                    self.pauses.borrow_mut().clear();
                    tracing::info!(bucket, target, "replication resumed");
                }
            }
            Ok(ReplicationOutcome::Void) => {}
        }
    }

    fn count(
        &self,
        bucket: &Bucket,
        id: TargetId,
        task: Task<'_>,
        sent: &std::result::Result<ReplicationOutcome, RemoteError>,
    ) {
        match sent {
            Ok(ReplicationOutcome::Arrived(_)) => self.reporter.add_processed(1),
            Ok(ReplicationOutcome::Void) => {}
            Err(error) => {
                self.reporter.error(&format!("bucket {}, target {id}: {error}", bucket.name))
            }
        }
        let mut more = ReplicationCounts::default();
        match (sent, task) {
            (Ok(ReplicationOutcome::Arrived(bytes)), Task::Version(pending))
                if !pending.is_marker =>
            {
                more.sent
                    .add(u64::from(!pending.is_replica && !pending.arrived.contains(&id)), *bytes);
            }
            (Ok(_), _) => {}
            (Err(_), Task::Version(pending)) => more.failed.add(1, pending.size),
            (Err(_), Task::Removal(_)) => more.failed.add(1, 0),
        }
        let mut all = self.unwritten.borrow_mut();
        let unwritten = all.entry(bucket.name.clone()).or_default().entry(id).or_default();
        unwritten.is_down = sent.as_ref().is_err_and(|remote_error| remote_error.is_of_target);
        unwritten.replicated.add(more);
        more.add(self.replicator.replicated.get());
        self.replicator.replicated.set(more);
    }

    pub(crate) async fn save_statistics(&self) {
        for (bucket, unwritten) in self.unwritten.take() {
            if let Err(error) =
                self.replicator.replication.save_statistics(&bucket, unwritten).await
            {
                tracing::debug!(bucket, %error, "replication statistics could not be saved");
            }
        }
    }
}
