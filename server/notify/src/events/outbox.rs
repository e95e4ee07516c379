//! Stores one core's events on erasure sets, and makes the first attempt to deliver them.
//!
//! Invariant: a batch is removed only after its target has accepted all of its events. The outbox
//! may abandon a stored batch at any point, because the set's worker delivers every batch that is
//! older than [`HANDOVER`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::SetIndex;
use basalt_store::{Error, EventBatch, Result, Store};
use bytes::Bytes;
use futures_channel::{mpsc, oneshot};
use futures_util::{StreamExt, stream};

use crate::webhook::{ExitDelay, Webhooks};

/// The age at which the set's worker takes over a batch. An overlap only causes duplicates.
pub const HANDOVER: Duration = Duration::from_secs(10);
/// The outbox does not begin to send an older batch, which the worker might send as well.
const SEND_WITHIN: Duration = Duration::from_secs(4);
/// For this long after a failed attempt, new batches are left to the worker.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
const BATCH_EVENTS_MAX: usize = 64;
/// Per set and target. Events that arrive meanwhile form the next batch.
const WRITES_IN_FLIGHT: usize = 2;
/// Per target.
const POSTS_IN_FLIGHT: usize = 8;
/// A broker takes the events that are waiting in one request, and a webhook one at a time.
const EVENTS_PER_BROKER_POST: usize = 256;
/// Per target.
const BATCHES_IN_MEMORY_MAX: usize = 256;

/// The events that one request has published and that may not be durable yet.
#[derive(Default)]
pub struct PendingEvents {
    results: RefCell<VecDeque<oneshot::Receiver<Result<()>>>>,
    failure: RefCell<Option<Box<Error>>>,
}

impl PendingEvents {
    fn add(&self) -> oneshot::Sender<Result<()>> {
        let mut results = self.results.borrow_mut();
        // A forced delete may publish millions of events.
        while let Some(Ok(Some(result))) = results.front_mut().map(oneshot::Receiver::try_recv) {
            results.pop_front();
            if let Err(error) = result {
                self.failure.replace(Some(Box::new(error)));
            }
        }
        let (sender, receiver) = oneshot::channel();
        results.push_back(receiver);
        sender
    }

    /// Waits until all are stored. After an error, the request must not be acknowledged.
    pub async fn stored(&self) -> Result<()> {
        for result in self.results.take() {
            result.await.unwrap_or(Err(Error::Overloaded))?;
        }
        self.failure.take().map_or(Ok(()), |error| Err(*error))
    }
}

struct NewEvent {
    document: Bytes,
    stored: oneshot::Sender<Result<()>>,
}

/// A stored batch whose documents are still in memory.
struct FirstAttempt {
    batch: EventBatch,
    documents: Vec<Bytes>,
    start_by: Moment,
    accepted: Cell<usize>,
    _exit_delay: ExitDelay,
}

pub struct Outbox {
    store: Store,
    webhooks: Rc<Webhooks>,
    /// By target name.
    targets: RefCell<BTreeMap<String, Rc<TargetOutbox>>>,
}

impl Outbox {
    pub fn new(store: Store, webhooks: Rc<Webhooks>) -> Self {
        Self { store, webhooks, targets: RefCell::default() }
    }

    /// Begins to store an event on `set`, and continues even if `pending` is dropped.
    pub fn publish(&self, set: SetIndex, target: &str, document: Bytes, pending: &PendingEvents) {
        let mut targets = self.targets.borrow_mut();
        let outbox = targets.entry(target.to_owned()).or_insert_with(|| self.start(target));
        let mut writers = outbox.writers.borrow_mut();
        let writer = writers.entry(set).or_insert_with(|| {
            let (writer, events) = mpsc::unbounded();
            self.store.runtime().spawn(Rc::clone(outbox).store_all(set, events));
            writer
        });
        // If the task has ended, dropping the event fails its request.
        let _ = writer.unbounded_send(NewEvent { document, stored: pending.add() });
    }

    fn start(&self, target: &str) -> Rc<TargetOutbox> {
        let (sender, attempts) = mpsc::channel(BATCHES_IN_MEMORY_MAX);
        let outbox = Rc::new(TargetOutbox {
            store: self.store.clone(),
            webhooks: Rc::clone(&self.webhooks),
            target: target.to_owned(),
            writers: RefCell::default(),
            attempts: RefCell::new(sender),
            paused_until: Cell::default(),
        });
        self.store.runtime().spawn(Rc::clone(&outbox).send_all(attempts));
        outbox
    }
}

struct TargetOutbox {
    store: Store,
    webhooks: Rc<Webhooks>,
    target: String,
    writers: RefCell<BTreeMap<SetIndex, mpsc::UnboundedSender<NewEvent>>>,
    attempts: RefCell<mpsc::Sender<Rc<FirstAttempt>>>,
    paused_until: Cell<Moment>,
}

impl TargetOutbox {
    async fn store_all(self: Rc<Self>, set: SetIndex, events: mpsc::UnboundedReceiver<NewEvent>) {
        let batches = events.ready_chunks(BATCH_EVENTS_MAX);
        batches.for_each_concurrent(WRITES_IN_FLIGHT, |events| self.store_batch(set, events)).await;
    }

    async fn store_batch(&self, set: SetIndex, events: Vec<NewEvent>) {
        let (documents, requests): (Vec<_>, Vec<_>) =
            events.into_iter().map(|event| (event.document, event.stored)).unzip();
        let start_by = self.store.runtime().now().plus(SEND_WITHIN);
        let added = self.store.event_queue().add(set, &self.target, &documents).await;
        let result = match added {
            Ok(batch) => {
                if let Some(webhook) = self.webhooks.get(&self.target) {
                    webhook.count_stored(batch.events);
                }
                let attempt = FirstAttempt {
                    batch,
                    documents,
                    start_by,
                    accepted: Cell::new(0),
                    _exit_delay: self.webhooks.delay_exit(),
                };
                // If the channel is full, the worker delivers the batch.
                let _ = self.attempts.borrow_mut().try_send(Rc::new(attempt));
                Ok(())
            }
            Err(error) => {
                // The writes have taken effect, so the node's own queue takes their events.
                for document in documents {
                    self.webhooks.send_to(&self.target, document);
                }
                // Deletes must succeed on full drives.
                if matches!(error, Error::Full { .. }) { Ok(()) } else { Err(error) }
            }
        };
        for request in requests {
            // The client may have disconnected.
            let _ = request.send(result.clone());
        }
    }

    async fn send_all(self: Rc<Self>, attempts: mpsc::Receiver<Rc<FirstAttempt>>) {
        let per_post = if super::is_broker(&self.target) { EVENTS_PER_BROKER_POST } else { 1 };
        attempts
            .filter(|attempt| ready(self.store.runtime().now() <= attempt.start_by))
            .flat_map(|attempt| {
                let count = attempt.documents.len();
                stream::repeat(attempt).take(count).enumerate()
            })
            .ready_chunks(per_post)
            .for_each_concurrent(POSTS_IN_FLIGHT, |events| self.send(events))
            .await;
    }

    /// Each event is an index into its batch.
    async fn send(&self, events: Vec<(usize, Rc<FirstAttempt>)>) {
        let runtime = self.store.runtime();
        let Some(webhook) = self.webhooks.get(&self.target) else { return };
        if runtime.now() < self.paused_until.get() {
            return;
        }
        let documents =
            Vec::from_iter(events.iter().map(|(index, of)| of.documents[*index].clone()));
        if !webhook.post_once(&documents).await {
            return self.paused_until.set(runtime.now().plus(PAUSE_AFTER_FAILURE));
        }
        for (_, attempt) in events {
            attempt.accepted.update(|accepted| accepted + 1);
            if attempt.accepted.get() == attempt.documents.len() {
                let queue = self.store.event_queue();
                runtime.spawn(async move {
                    if let Err(error) = queue.remove(&attempt.batch).await {
                        tracing::debug!(%error, "delivered events stay queued and will be sent again");
                    }
                });
            }
        }
    }
}
