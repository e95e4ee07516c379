//! Queues and delivers, in sequence, audit entries, logged warnings and errors, and events, to
//! webhooks and [brokers](crate::broker).
//!
//! Senders never wait: when a queue is full, the entry is dropped and counted. A target with a
//! queue directory keeps entries there until delivery, across restarts; after a restart some may
//! arrive twice. Each core owns and delivers its share of a target's queue. The events of writes are
//! queued on the drives instead, and sent through an [`Endpoint`].

mod delivery;
mod endpoint;
mod probe;
mod queue_dir;
mod status;
mod target;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_sets::shared_memory::SharedMemory;
use basalt_store::{LastError, Store};
use basalt_transport::outbound::{OutboundClient, Service, Transport};
use bytes::Bytes;

use crate::broker::Brokers;
use delivery::DeliveryQueue;

pub use endpoint::{Backlog, Endpoint, NO_BROKERS};
pub use probe::reach;
pub use status::is_online;
pub use target::{Destination, Target, targets};

/// How long a node that stops waits for documents that would be lost with it.
const FAREWELL: Duration = Duration::from_secs(3);
const FAREWELL_LOOK: Duration = Duration::from_millis(10);
/// How long it leaves to the workers for the events that it has just stored.
const DELIVERY_GRACE: Duration = Duration::from_millis(500);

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
    /// Of those, the events that have failed, and the later events of their keys.
    pub set_aside: u64,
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
        self.set_aside += other.set_aside;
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
    /// Set if the targets take events.
    event_store: Option<Store>,
    grace_ends: Cell<Moment>,
}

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
            event_store: None,
            grace_ends: Cell::default(),
        }
    }

    pub fn with_brokers(self, brokers: Option<Brokers>) -> Self {
        Self { brokers, ..self }
    }

    /// Events that fail are set aside on the drives of `store`.
    pub fn for_events(self, store: Store) -> Self {
        Self { event_store: Some(store), ..self }
    }

    /// Replaces the list of targets. Queued entries of a remaining target go to its new endpoint.
    pub fn set_targets(&self, targets: &[Target]) {
        let mut former = self.workers.take();
        let workers = targets.iter().map(|target| {
            let worker = match former.remove(&target.name) {
                Some(worker) if worker.can_retarget(target) => worker,
                _ => DeliveryQueue::new(self, target),
            };
            worker.endpoint().retarget(target, self.brokers.as_ref());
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

    pub fn get(&self, target: &str) -> Option<Rc<Endpoint>> {
        self.workers.borrow().get(target).map(|worker| Rc::clone(worker.endpoint()))
    }

    /// Every target, with its name.
    pub fn all(&self) -> Vec<(String, Rc<Endpoint>)> {
        let workers = self.workers.borrow();
        workers.iter().map(|(name, worker)| (name.clone(), Rc::clone(worker.endpoint()))).collect()
    }

    /// Counts events that are now queued on the drives.
    pub(crate) fn note_stored(&self, target: &str, events: u64) {
        self.grace_ends.set(self.runtime.now().plus(DELIVERY_GRACE));
        self.get(target).inspect(|endpoint| endpoint.count(|stats| stats.documents += events));
    }

    pub(crate) fn default_limit_of_core(&self) -> usize {
        target::QUEUE_DOCUMENTS.div_ceil(self.part.cores.into())
    }

    /// Queues a document for one target, if it exists.
    pub fn send_to(&self, target: &str, document: Bytes) {
        if let Some(worker) = self.workers.borrow().get(target) {
            worker.send(document);
        }
    }

    pub fn sent(&self) -> BTreeMap<String, DeliveryStats> {
        let workers = self.workers.borrow();
        workers.iter().map(|(name, worker)| (name.clone(), worker.endpoint().stats())).collect()
    }

    pub fn statuses(&self) -> BTreeMap<String, WebhookStatus> {
        let workers = self.workers.borrow();
        workers.iter().map(|(name, worker)| (name.clone(), worker.endpoint().status())).collect()
    }

    /// Waits until an exit would lose no entry, or until a timeout.
    pub async fn settle(&self) {
        let deadline = self.runtime.now().plus(FAREWELL);
        let is_settled = || {
            self.runtime.now() >= self.grace_ends.get()
                && self.workers.borrow().values().all(DeliveryQueue::is_settled)
        };
        while !is_settled() && self.runtime.now() < deadline {
            self.runtime.sleep(FAREWELL_LOOK).await;
        }
    }
}

#[cfg(test)]
mod tests;
