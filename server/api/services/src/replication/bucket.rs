//! One bucket's queues in one worker. Once a second, a task adapts them to the rules, measures the
//! backlog and stores the statistics.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::Incarnation;
use basalt_jobs::Jobs;
use basalt_s3::stats::Amount;
use basalt_sets::rules::replication::{TargetId, Targets};
use basalt_store::{Bucket, Error, Result};

use super::queue::{Queue, Task};
use super::scheduler::{INTERVAL, Sender};

/// How long the queues outlive their work.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The same with a synchronous target, whose writers wait for the queue to start again.
const SYNCHRONOUS_IDLE_MAX: Duration = Duration::from_secs(600);
/// The pause after a count of the backlog, as a multiple of the time that it took.
const COUNT_REST_FACTOR: u32 = 20;

type RunningQueue = (Rc<Queue>, Task);

pub(super) struct BucketQueues {
    sender: Rc<Sender>,
    incarnation: Incarnation,
    name: String,
    /// The queue without a target runs scans and cleans up.
    queues: RefCell<BTreeMap<Option<TargetId>, RunningQueue>>,
    pending_at: Cell<Moment>,
    backlog: Cell<Amount>,
    next_count: Cell<Moment>,
}

impl BucketQueues {
    /// The task ends when the bucket is idle or deleted.
    pub(super) fn start(
        sender: &Rc<Sender>,
        incarnation: Incarnation,
        name: String,
    ) -> (Rc<Self>, Task) {
        let this = Rc::new(Self {
            sender: Rc::clone(sender),
            incarnation,
            name,
            queues: RefCell::default(),
            pending_at: Cell::new(sender.now()),
            backlog: Cell::default(),
            next_count: Cell::default(),
        });
        (Rc::clone(&this), Task::spawn(sender.store().runtime(), this.run()))
    }

    /// Takes the result of a poll of the drives.
    pub(super) fn set_pending(&self, is_pending: bool) {
        if is_pending {
            self.pending_at.set(self.sender.now());
            self.queues.borrow().values().for_each(|(queue, _)| queue.wake());
        } else {
            self.backlog.take();
        }
    }

    pub(super) fn backlog(&self) -> Amount {
        self.backlog.get()
    }

    pub(super) fn is_synchronous(&self) -> bool {
        self.queues
            .borrow()
            .values()
            .filter_map(|(queue, _)| queue.link.as_ref())
            .any(|link| link.is_synchronous())
    }

    fn idle_time(&self) -> Duration {
        self.sender.now().since(self.pending_at.get())
    }

    async fn run(self: Rc<Self>) {
        while self.idle_time() < if self.is_synchronous() { SYNCHRONOUS_IDLE_MAX } else { IDLE_MAX }
        {
            match self.refresh().await {
                Ok(()) => {}
                Err(Error::NoSuchBucket) => return,
                Err(error) => self.sender.reporter.error(&format!("bucket {}: {error}", self.name)),
            }
            self.sender.store().runtime().sleep(INTERVAL).await;
        }
    }

    async fn refresh(&self) -> Result<()> {
        let store = self.sender.store();
        let bucket = store.buckets().get(&self.name).await?;
        if bucket.incarnation != self.incarnation {
            return Err(Error::NoSuchBucket);
        }
        if store.sets().may_rebalance() {
            store.registers().current_assignment().await?;
        }
        let rules = store.replication_queue().rules(&bucket).await?.unwrap_or_default();
        let mut enabled = rules.targets();
        enabled.retain(|target| !rules.is_paused(*target));
        let queues = self.adapt_queues(&bucket, &enabled);
        let began = self.sender.now();
        if !rules.0.is_empty() && self.idle_time() < 2 * INTERVAL && self.next_count.get() <= began
        {
            let (count, bytes) = store.replication().backlog(&bucket, &self.sender.sets).await;
            self.backlog.set(Amount { count, bytes });
            self.next_count.set(began.plus(self.sender.now().since(began) * COUNT_REST_FACTOR));
        }
        for link in queues.iter().filter_map(|queue| queue.link.as_ref()) {
            link.save_sample(&bucket, self.backlog()).await;
        }
        Ok(())
    }

    fn adapt_queues(&self, bucket: &Bucket, enabled: &Targets) -> Vec<Rc<Queue>> {
        let mut queues = self.queues.borrow_mut();
        queues.retain(|target, (_, task)| {
            let Some(disabled) = target.filter(|target| !enabled.contains(target)) else {
                return task.is_running();
            };
            let mut metrics = self.sender.replicator.state.metrics.borrow_mut();
            metrics.remove(&(self.sender.sets[0], self.incarnation, disabled));
            false
        });
        for target in enabled.iter().copied().map(Some).chain([None]) {
            let (queue, _) =
                queues.entry(target).or_insert_with(|| Queue::start(&self.sender, bucket, target));
            queue.handles_keys.set(target.is_some() || enabled.is_empty());
            queue.cancel_moved_keys();
        }
        queues.values().map(|(queue, _)| Rc::clone(queue)).collect()
    }
}
