//! Queues and delivers, in sequence, audit entries, logged warnings and errors, and events, to
//! webhooks and [brokers](crate::broker).
//!
//! Senders never wait: when a queue is full, the entry is dropped and counted. A target with a
//! queue directory keeps entries there until delivery, across restarts; after a restart some may
//! arrive twice. Each core owns and delivers its share of a target's queue. The events of writes are
//! queued on the drives instead, and sent through a [`Webhook`].

mod delivery;
mod probe;
mod queue_dir;
mod status;
mod target;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_store::LastError;
use basalt_store::shared_memory::SharedMemory;
use basalt_transport::outbound::{OutboundClient, Service, Transport};
use bytes::Bytes;

use crate::broker::Brokers;
use delivery::DeliveryQueue;

pub use delivery::Webhook;
pub use probe::reach;
pub use status::is_online;
pub use target::{Destination, Target, targets};

/// How long a node that stops waits for documents that would be lost with it.
const FAREWELL: Duration = Duration::from_secs(3);
const FAREWELL_LOOK: Duration = Duration::from_millis(10);

/// Identifies one core's share of a node's queues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoreShare {
    /// What operators call the node.
    pub node: String,
    pub core: u16,
    pub cores: u16,
}

/// One target's Prometheus counters since the process started.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DeliveryStats {
    pub documents: u64,
    pub delivered: u64,
    /// Attempts that did not succeed, by document, and documents that found no room.
    pub failures: u64,
    /// Those that are not delivered yet.
    pub waiting: u64,
    /// Those that found no room.
    pub skipped: u64,
    /// Requests that are under way.
    pub sending: u64,
}

impl DeliveryStats {
    pub fn add(&mut self, other: &Self) {
        self.documents += other.documents;
        self.delivered += other.delivered;
        self.failures += other.failures;
        self.waiting += other.waiting;
        self.skipped += other.skipped;
        self.sending += other.sending;
    }
}

/// What the admin API reports about one target.
#[derive(Default)]
pub struct WebhookStatus {
    /// Scheme and host. The rest of the URL may be secret.
    pub origin: String,
    pub stats: DeliveryStats,
    pub last_error: Option<LastError>,
}

impl WebhookStatus {
    /// Adds another core's status of the same target.
    pub fn add(&mut self, other: Self) {
        self.origin = other.origin;
        self.stats.add(&other.stats);
        self.last_error = self.last_error.take().max(other.last_error);
    }
}

/// The targets of one kind, as one core serves them.
pub struct Webhooks {
    runtime: RuntimeHandle,
    transport: Rc<dyn Transport>,
    client: OutboundClient,
    brokers: Option<Brokers>,
    part: CoreShare,
    memory: SharedMemory,
    /// By name.
    workers: RefCell<BTreeMap<String, DeliveryQueue>>,
    exit_delay: ExitDelay,
}

/// [`Webhooks::settle`] waits while one of these exists.
#[derive(Clone, Default)]
pub(crate) struct ExitDelay(Rc<()>);

impl Webhooks {
    pub fn new(
        runtime: RuntimeHandle,
        transport: Rc<dyn Transport>,
        part: CoreShare,
        memory: SharedMemory,
    ) -> Self {
        let client = basalt_transport::outbound::client(&runtime, &transport, Service::Webhook);
        Self {
            runtime,
            transport,
            client,
            brokers: None,
            part,
            memory,
            workers: RefCell::default(),
            exit_delay: ExitDelay::default(),
        }
    }

    pub fn with_brokers(self, brokers: Option<Brokers>) -> Self {
        Self { brokers, ..self }
    }

    /// Replaces the list of targets. Queued entries of a remaining target go to its new endpoint.
    pub fn set_targets(&self, targets: &[Target]) {
        let mut former = self.workers.take();
        let workers = targets.iter().map(|target| {
            let worker = match former.remove(&target.name) {
                Some(worker) if worker.can_retarget(target) => worker,
                _ => DeliveryQueue::new(
                    &self.runtime,
                    &self.client,
                    &self.part,
                    &self.memory,
                    target,
                ),
            };
            worker.retarget(target, self.brokers.as_ref());
            (target.name.clone(), worker)
        });
        self.workers.replace(workers.collect());
    }

    pub fn is_active(&self) -> bool {
        !self.workers.borrow().is_empty()
    }

    /// Queues a single-line document for every target.
    pub fn send(&self, document: &Bytes) {
        self.workers.borrow().values().for_each(|worker| worker.send(document.clone()));
    }

    pub fn have(&self, target: &str) -> bool {
        self.workers.borrow().contains_key(target)
    }

    pub fn get(&self, target: &str) -> Option<Webhook> {
        self.workers.borrow().get(target).map(DeliveryQueue::webhook)
    }

    /// Every target, with its name.
    pub fn all(&self) -> Vec<(String, Webhook)> {
        self.workers
            .borrow()
            .iter()
            .map(|(name, worker)| (name.clone(), worker.webhook()))
            .collect()
    }

    pub(crate) fn delay_exit(&self) -> ExitDelay {
        self.exit_delay.clone()
    }

    /// Queues a document for one target, if it exists.
    pub fn send_to(&self, target: &str, document: Bytes) {
        if let Some(worker) = self.workers.borrow().get(target) {
            worker.send(document);
        }
    }

    pub fn sent(&self) -> BTreeMap<String, DeliveryStats> {
        let workers = self.workers.borrow();
        workers.iter().map(|(name, worker)| (name.clone(), worker.sent())).collect()
    }

    pub fn statuses(&self) -> BTreeMap<String, WebhookStatus> {
        let workers = self.workers.borrow();
        workers.iter().map(|(name, worker)| (name.clone(), worker.status())).collect()
    }

    /// Waits until an exit would lose no entry, or until a timeout.
    pub async fn settle(&self) {
        let deadline = self.runtime.now().plus(FAREWELL);
        let is_settled = || {
            Rc::strong_count(&self.exit_delay.0) == 1
                && self.workers.borrow().values().all(DeliveryQueue::is_settled)
        };
        while !is_settled() && self.runtime.now() < deadline {
            self.runtime.sleep(FAREWELL_LOOK).await;
        }
    }
}

#[cfg(test)]
mod tests;
