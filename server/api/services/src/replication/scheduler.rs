//! The replication worker: it polls the drives for buckets with pending work and wakes their queues.
//!
//! Invariants: the worker never waits for a target. It holds only backoff state and statistics, so
//! it may stop at any time, and it cancels its transfers when it loses ownership.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Budget, Context, Next, Ownership, Reporter, Role, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::{Incarnation, SetIndex};
use basalt_iam::identity::Identities;
use basalt_jobs::Jobs;
use basalt_s3::bucket::replication::config::ReplicationConfig;
use basalt_s3::events::Notifier;
use basalt_s3::stats::ReplicationCounts;
use basalt_s3::stats::replication::TargetMetrics;
use basalt_sets::rules::replication::TargetId;
use basalt_store::Store;
use basalt_store::{Feature, LastError};

use super::bucket::BucketQueues;
use super::link::{Budgets, WINDOW_MAX};
use super::queue::Task;
use crate::remote::RemoteClient;

/// Between two polls of an idle worker, and between two checks of ownership.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Between two polls while transfers succeed.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// Between two polls while clients may be waiting for a synchronous target.
const SYNCHRONOUS_INTERVAL: Duration = Duration::from_millis(20);
/// The time in which a key's previous sender cancels its transfers. The next sender delays deletes
/// for this long, so that they do not overtake their versions.
pub(super) const HANDOVER: Duration = Duration::from_secs(3);

/// A target rejects a request that is older than this, because a signature is valid for 15 minutes
/// and clocks may differ by as much.
pub(super) const REQUEST_LIFETIME: Duration = Duration::from_secs(35 * 60);

/// Bucket replication to remote targets.
pub struct Replicator {
    pub store: Store,
    pub identities: Identities,
    pub replication: Rc<ReplicationConfig>,
    pub client: RemoteClient,
    pub events: Rc<Notifier>,
    /// Versions that this core has sent, or failed to send.
    pub replicated: Cell<ReplicationCounts>,
    pub state: ReplicatorState,
}

/// What the workers of one core share.
#[derive(Default)]
pub struct ReplicatorState {
    pub(super) budgets: Budgets,
    pub(super) metrics: RefCell<BTreeMap<(SetIndex, Incarnation, TargetId), TargetMetrics>>,
    /// By the target's host and port.
    pub last_errors: RefCell<BTreeMap<String, LastError>>,
}

impl Replicator {
    /// Starts one worker for all erasure sets.
    pub fn start(self: Rc<Self>, runner: &Runner, ownership: Ownership) {
        let sets = self.store.sets().indexes().collect();
        self.start_worker(runner, Scope::Deployment, sets, ownership);
    }

    /// As [`Self::start`], for as long as a node of release 0.1.0 may remain. Such a node sends for
    /// all sets while it owns the deployment's work.
    pub fn start_until_upgraded(self: Rc<Self>, runner: &Runner, ownership: Ownership) {
        let store = self.store.clone();
        let is_owner = async move || !is_upgraded(&store).await && ownership.is_owner().await;
        self.start(runner, Ownership::when(is_owner));
    }

    /// Starts the worker of one set, which takes over from that of [`Self::start_until_upgraded`].
    pub fn start_for_set(self: Rc<Self>, runner: &Runner, set: SetIndex, ownership: Ownership) {
        let store = self.store.clone();
        let role = async move || {
            if is_upgraded(&store).await { ownership.role().await } else { Role::Standby }
        };
        self.start_worker(runner, Scope::Set(set), vec![set], Ownership::by_role(role));
    }

    /// This core's statistics, with one entry for each worker, bucket and target.
    pub fn metrics(&self) -> Vec<TargetMetrics> {
        let now_ms = self.store.runtime().wall().0;
        let current = |one: &TargetMetrics| TargetMetrics {
            statistics: one.statistics.clone().at(now_ms),
            ..one.clone()
        };
        self.state.metrics.borrow().values().map(current).collect()
    }

    fn start_worker(
        self: Rc<Self>,
        runner: &Runner,
        scope: Scope,
        sets: Vec<SetIndex>,
        ownership: Ownership,
    ) {
        let runtime = self.store.runtime().clone();
        let handover =
            if matches!(ownership, Ownership::Local) { Duration::ZERO } else { HANDOVER };
        runtime.spawn(runner.task(scope, ownership, move |reporter| Scheduler {
            sender: Rc::new(Sender {
                replicator: self,
                reporter: reporter.clone(),
                sets,
                deletes_from: Cell::default(),
                contested_at: Cell::default(),
                busy_until: Cell::default(),
            }),
            handover,
            owned_at: None,
            buckets: BTreeMap::new(),
            names: BTreeMap::new(),
            next_listing: Moment::default(),
        }));
    }
}

async fn is_upgraded(store: &Store) -> bool {
    store.sets().supports(Feature::TASKS_PER_SET)
        || (store.values().records().refresh_members().await.is_ok()
            && store.sets().supports(Feature::TASKS_PER_SET))
}

/// What the queues of one worker share.
pub(super) struct Sender {
    pub replicator: Rc<Replicator>,
    pub reporter: Reporter,
    /// The first one stores the statistics.
    pub sets: Vec<SetIndex>,
    /// The end of the [`HANDOVER`] from the previous owner.
    pub deletes_from: Cell<Moment>,
    /// When another node may last have been sending the same keys.
    contested_at: Cell<Moment>,
    busy_until: Cell<Moment>,
}

impl Sender {
    pub(super) fn store(&self) -> &Store {
        &self.replicator.store
    }

    pub(super) fn now(&self) -> Moment {
        self.store().runtime().now()
    }

    /// The key's set, if another worker sends for it.
    pub(super) fn other_home(&self, bucket: &str, key: &[u8]) -> Option<SetIndex> {
        Some(self.store().registers().place(bucket, key).set).filter(|set| !self.sets.contains(set))
    }

    /// Whether another sender's request, or one that this sender has given up on, may still arrive.
    pub(super) fn may_have_delayed_requests(&self) -> bool {
        let last = self.deletes_from.get().max(self.replicator.client.unknown_outcome_at.get());
        self.now() < last.max(self.contested_at.get()).plus(REQUEST_LIFETIME)
    }

    pub(super) fn note_progress(&self) {
        self.busy_until.set(self.now().plus(INTERVAL));
    }
}

struct Scheduler {
    sender: Rc<Sender>,
    handover: Duration,
    /// The last check of ownership, if it succeeded.
    owned_at: Option<Moment>,
    buckets: BTreeMap<Incarnation, (Rc<BucketQueues>, Task)>,
    names: BTreeMap<Incarnation, String>,
    next_listing: Moment,
}

impl Worker for Scheduler {
    const NAME: &'static str = "replication";
    const UNIT: &'static str = "transfers";

    fn schedule(&self) -> Schedule {
        Schedule::now_and_every(INTERVAL)
    }

    fn budget(&self) -> Budget {
        Budget { concurrency: Some(WINDOW_MAX), ..Budget::default() }
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        // Without a confirmed time, an expired retention would be sent as one in force.
        let store = self.sender.store();
        if store.sets().is_copy() || store.runtime().confirmed_wall().0 == 0 {
            return false;
        }
        if self.owned_at.is_some_and(|at| self.sender.now().since(at) < INTERVAL) {
            return true;
        }
        let role = context.role().await;
        if role == Role::Contested {
            self.sender.contested_at.set(self.sender.now());
        }
        let is_owner = role != Role::Standby;
        if is_owner && self.owned_at.replace(self.sender.now()).is_none() {
            self.sender.deletes_from.set(self.sender.now().plus(self.handover));
        }
        is_owner
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let mut pending = BTreeSet::new();
        for set in &self.sender.sets {
            pending.extend(self.sender.store().replication().pending_buckets(*set).await);
        }
        for bucket in &pending {
            if !self.buckets.contains_key(bucket)
                && let Some(name) = self.name_of(*bucket).await
            {
                self.buckets.insert(*bucket, BucketQueues::start(&self.sender, *bucket, name));
            }
        }
        self.buckets.retain(|bucket, (queues, task)| {
            queues.set_pending(pending.contains(bucket));
            task.is_running()
        });
        let buckets = || self.buckets.values().map(|(queues, _)| queues);
        context.reporter().set_backlog(buckets().map(|queues| queues.backlog().count).sum());
        Ok(if buckets().any(|queues| queues.is_synchronous()) {
            Next::After(SYNCHRONOUS_INTERVAL)
        } else if self.sender.now() < self.sender.busy_until.get() {
            Next::After(BUSY_INTERVAL)
        } else {
            Next::Interval
        })
    }

    async fn skip(&mut self) -> Next {
        if self.owned_at.take().is_some() {
            self.buckets.clear();
            self.sender.reporter.set_backlog(0);
            let mut metrics = self.sender.replicator.state.metrics.borrow_mut();
            metrics.retain(|(set, ..), _| *set != self.sender.sets[0]);
        }
        Next::Interval
    }
}

impl Scheduler {
    async fn name_of(&mut self, bucket: Incarnation) -> Option<String> {
        if !self.names.contains_key(&bucket) && self.next_listing <= self.sender.now() {
            self.next_listing = self.sender.now().plus(INTERVAL);
            // The health monitor already logs which sets are unreadable.
            let buckets = self.sender.store().buckets().list().await.ok()?;
            self.names = buckets.into_iter().map(|one| (one.incarnation, one.name)).collect();
            let mut metrics = self.sender.replicator.state.metrics.borrow_mut();
            metrics.retain(|(_, bucket, _), _| self.names.contains_key(bucket));
        }
        self.names.get(&bucket).cloned()
    }
}
