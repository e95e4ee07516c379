//! Stores one core's events on erasure sets, in batches. Each set's worker delivers them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use basalt_engine::seam::Spawn;
use basalt_engine::units::SetIndex;
use basalt_store::{Error, Result, Store};
use bytes::Bytes;
use futures_channel::{mpsc, oneshot};
use futures_util::StreamExt;

use crate::webhook::Webhooks;

const BATCH_EVENTS_MAX: usize = 64;
/// Per set and target. Events that arrive meanwhile form the next batch.
const WRITES_IN_FLIGHT: usize = 2;
/// Per set and target. Only a forced delete has more events in flight than the core has requests.
const EVENTS_WAITING_MAX: usize = 16_384;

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
        let outbox = targets.entry(target.to_owned()).or_insert_with(|| {
            let (store, webhooks) = (self.store.clone(), Rc::clone(&self.webhooks));
            let (writers, while_unknown) = Default::default();
            Rc::new(TargetOutbox {
                store,
                webhooks,
                target: target.to_owned(),
                writers,
                while_unknown,
            })
        });
        if !outbox.admits_event() {
            return;
        }
        let mut writers = outbox.writers.borrow_mut();
        let writer = writers.entry(set).or_insert_with(|| {
            let (writer, events) = mpsc::channel(EVENTS_WAITING_MAX);
            self.store.runtime().spawn(Rc::clone(outbox).store_all(set, events));
            writer
        });
        // Dropping `stored` fails the request.
        if let Err(refused) = writer.try_send(NewEvent { document, stored: pending.add() }) {
            self.webhooks.send_to(target, refused.into_inner().document);
        }
    }
}

struct TargetOutbox {
    store: Store,
    webhooks: Rc<Webhooks>,
    target: String,
    writers: RefCell<BTreeMap<SetIndex, mpsc::Sender<NewEvent>>>,
    /// The events since this node last knew the target's settings.
    while_unknown: Cell<usize>,
}

impl TargetOutbox {
    /// No worker enforces the limit of a target whose settings it cannot read.
    fn admits_event(&self) -> bool {
        let count = if self.webhooks.have(&self.target) { 0 } else { self.while_unknown.get() + 1 };
        self.while_unknown.set(count);
        let limit = self.webhooks.default_limit_of_core();
        if count == limit + 1 {
            tracing::error!(
                "{}: new events are dropped, because the queue is full and the target's settings \
                 cannot be read",
                self.target
            );
        }
        count <= limit
    }

    async fn store_all(self: Rc<Self>, set: SetIndex, events: mpsc::Receiver<NewEvent>) {
        let batches = events.ready_chunks(BATCH_EVENTS_MAX);
        batches.for_each_concurrent(WRITES_IN_FLIGHT, |events| self.store_batch(set, events)).await;
    }

    async fn store_batch(&self, set: SetIndex, events: Vec<NewEvent>) {
        let (documents, requests): (Vec<_>, Vec<_>) =
            events.into_iter().map(|event| (event.document, event.stored)).unzip();
        let result = match self.store.event_queue().add(set, &self.target, &documents).await {
            Ok(()) => {
                self.webhooks.note_stored(&self.target, documents.len() as u64);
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
}
