//! Delivers the events that remain on an erasure set because their target was down or slow, or
//! their node stopped. Also enforces `queue_limit`.
//!
//! Each target has its own tasks, so none waits for another. If two nodes run a set's worker at
//! once, events are sent twice.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Context, Next, Ownership, Reporter, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{Key, SetIndex};
use basalt_notify::events::HANDOVER;
use basalt_notify::webhook::{Webhook, Webhooks};
use basalt_s3::events::Notifier;
use basalt_store::{EventBatch, EventScan, Result, Store};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

const INTERVAL: Duration = Duration::from_secs(2);
/// A long queue is counted less often: 100,000 batches every 20 seconds.
const PAUSE_PER_BATCH: Duration = Duration::from_micros(200);
const BATCHES_IN_FLIGHT: usize = 16;
const POSTS_PER_BATCH: usize = 2;
/// Dropping has to keep up with all the cores that add batches.
const DROPS_IN_FLIGHT: usize = 512;

/// Starts the worker of one set.
pub fn start(
    runner: &Runner,
    ownership: Ownership,
    store: &Store,
    set: SetIndex,
    notifier: &Notifier,
) {
    let webhooks = Rc::clone(&notifier.targets);
    let worker = EventDelivery { store: store.clone(), set, webhooks, queues: BTreeMap::new() };
    store.runtime().spawn(runner.task(Scope::Set(set), ownership, |_| worker));
}

/// Each step starts the tasks of new targets.
struct EventDelivery {
    store: Store,
    set: SetIndex,
    webhooks: Rc<Webhooks>,
    /// By target name.
    queues: BTreeMap<String, Rc<TargetQueue>>,
}

impl Worker for EventDelivery {
    const NAME: &'static str = "events";
    const UNIT: &'static str = "events";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        self.queues.retain(|_, queue| !queue.webhook.is_removed());
        let is_owner = self.webhooks.is_active() && context.is_owner().await;
        self.queues.values().for_each(|queue| queue.is_owned.set(is_owner));
        context.reporter().set_backlog(self.queues.values().map(|queue| queue.length.get()).sum());
        is_owner
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        for (target, webhook) in self.webhooks.all() {
            self.queues.entry(target).or_insert_with_key(|target| {
                let queue = Rc::new(TargetQueue {
                    store: self.store.clone(),
                    set: self.set,
                    target: target.clone(),
                    webhook,
                    reporter: context.reporter().clone(),
                    is_owned: Cell::new(true),
                    length: Cell::new(0),
                    in_flight: RefCell::default(),
                });
                self.store.runtime().spawn(Rc::clone(&queue).watch_length());
                self.store.runtime().spawn(Rc::clone(&queue).deliver_all());
                queue
            });
        }
        Ok(Next::Interval)
    }
}

/// One target's queue on one set. Its tasks end when the target is removed.
struct TargetQueue {
    store: Store,
    set: SetIndex,
    target: String,
    webhook: Webhook,
    reporter: Reporter,
    is_owned: Cell<bool>,
    /// In events, at the last count.
    length: Cell<u64>,
    in_flight: RefCell<BTreeSet<Key>>,
}

impl TargetQueue {
    fn scan(&self) -> EventScan {
        self.store.event_queue().scan(self.set, &self.target)
    }

    /// A batch from a node whose clock is far ahead is due as well.
    fn is_due(&self, batch: &EventBatch) -> bool {
        Duration::from_millis(self.store.runtime().wall().0.abs_diff(batch.stored_at.0)) >= HANDOVER
    }

    fn ok_or_report<T>(&self, result: Result<T>) -> Option<T> {
        result
            .inspect_err(|error| self.reporter.error(&format_args!("{}: {error}", self.target)))
            .ok()
    }

    fn set_length(&self, events: u64) {
        self.length.set(events);
        self.webhook.set_backlog(self.set, events);
    }

    async fn watch_length(self: Rc<Self>) {
        while !self.webhook.is_removed() {
            let mut pause = INTERVAL;
            if !self.is_owned.get() {
                self.set_length(0);
            } else if let Some(batches) = self.ok_or_report(self.enforce_limit().await) {
                pause = pause.max(PAUSE_PER_BATCH * batches);
            }
            self.store.runtime().sleep(pause).await;
        }
    }

    /// Counts the queue, and drops the due batches that begin beyond its limit. Returns the number
    /// of batches that remain.
    async fn enforce_limit(&self) -> Result<u32> {
        let nodes = self.store.event_queue().node_count(self.set);
        let (mut scan, mut excess) = (self.scan(), Vec::new());
        let (mut batches, mut events, mut bytes) = (0, 0, 0);
        while let Some(batch) = scan.next_batch().await? {
            let is_waiting = self.is_due(&batch) && !self.in_flight.borrow().contains(&batch.key);
            if is_waiting && self.webhook.is_full_at(events / nodes, bytes / nodes) {
                excess.push(batch);
            } else {
                batches += 1;
                events += batch.events;
                bytes += batch.bytes;
            }
            if excess.len() == DROPS_IN_FLIGHT {
                join_all(excess.drain(..).map(|batch| self.drop_batch(batch))).await;
            }
        }
        join_all(excess.into_iter().map(|batch| self.drop_batch(batch))).await;
        self.set_length(events);
        Ok(batches)
    }

    async fn drop_batch(&self, batch: EventBatch) {
        if self.ok_or_report(self.store.event_queue().remove(&batch).await).is_some() {
            self.webhook.count_dropped(batch.events);
        }
    }

    async fn deliver_all(self: Rc<Self>) {
        let deliver = async |batch: EventBatch| {
            self.ok_or_report(self.deliver(&batch).await);
            self.in_flight.borrow_mut().remove(&batch.key);
        };
        let batches = stream::unfold(self.scan(), |scan| self.next_due(scan));
        batches.for_each_concurrent(BATCHES_IN_FLIGHT, deliver).await;
    }

    /// Waits for a batch to deliver, and marks it as in flight.
    async fn next_due(&self, mut scan: EventScan) -> Option<(EventBatch, EventScan)> {
        while !self.webhook.is_removed() {
            if self.is_owned.get()
                && self.length.get() > 0
                && let Some(batch) = self.ok_or_report(scan.next_batch().await).flatten()
            {
                if self.is_due(&batch) && self.in_flight.borrow_mut().insert(batch.key.clone()) {
                    return Some((batch, scan));
                }
            } else {
                self.store.runtime().sleep(INTERVAL).await;
                scan = self.scan();
            }
        }
        None
    }

    async fn deliver(&self, batch: &EventBatch) -> Result<()> {
        let queue = self.store.event_queue();
        let documents = queue.read(batch).await?;
        let posts = documents.chunks(self.webhook.batch_size());
        let posts = posts.map(|documents| self.webhook.post_until_accepted(documents));
        let accepted: Vec<bool> =
            stream::iter(posts).buffer_unordered(POSTS_PER_BATCH).collect().await;
        if !accepted.contains(&false) {
            self.reporter.add_processed(documents.len() as u64);
            queue.remove(batch).await?;
        }
        Ok(())
    }
}
