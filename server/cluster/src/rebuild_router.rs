//! Carries the jobs of [`basalt_store::payload::delegation`] to other nodes and to this node's cores, and their results
//! back.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::runtime::core_queue::{CoreReceiver, Outbox, outbox};
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::Spawn;
use basalt_engine::subset::DriveSet;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::call::{Call, CallAnswer, RebuildJob};
use basalt_store::Store;
use basalt_store::payload::delegation::{RebuildTransport, core_for};
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::peers::connection::NodePeers;

/// Messages that may wait for one core. The sender of a further job turns to another node.
const QUEUE_MESSAGES: usize = 4096;

/// A message between two cores of a node.
pub enum Message {
    Job { from: CoreId, ticket: u64, job: RebuildJob },
    Rebuilt { ticket: u64, drives: DriveSet },
}

/// The queues of a node's cores, and the cores that run jobs.
#[derive(Clone)]
pub struct RebuildQueues {
    outbox: Outbox<Message>,
    decoding: Vec<CoreId>,
}

impl RebuildQueues {
    /// The `drive_only` cores run no jobs, just as they serve no connections.
    pub fn new(cores: u16, drive_only: &[CoreId]) -> (Self, Vec<CoreReceiver<Message>>) {
        let (outbox, receivers) = outbox(cores, QUEUE_MESSAGES);
        let decoding = (0..cores).map(CoreId).filter(|core| !drive_only.contains(core)).collect();
        (Self { outbox, decoding }, receivers)
    }
}

/// One core's end of the queues and of the connections. Clones share it.
#[derive(Clone)]
pub struct RebuildRouter(Rc<RouterState>);

struct RouterState {
    runtime: CoreRuntime,
    queues: RebuildQueues,
    peers: Option<NodePeers>,
    next_ticket: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<DriveSet>>>,
}

impl RebuildRouter {
    /// Becomes the transport of `store`, and runs the jobs that arrive at `receiver` on it.
    pub fn attach(
        runtime: &CoreRuntime,
        store: &Store,
        peers: Option<NodePeers>,
        queues: RebuildQueues,
        receiver: CoreReceiver<Message>,
    ) -> Self {
        let router = Self(Rc::new(RouterState {
            runtime: runtime.clone(),
            queues,
            peers,
            next_ticket: Cell::new(0),
            waiting: RefCell::default(),
        }));
        store.payload_io().set_rebuild_transport(router.clone());
        let (this, store) = (router.clone(), store.clone());
        receiver.attach(runtime, move |message| this.receive(message, &store));
        router
    }

    /// Runs another node's job.
    pub fn answer(&self, job: RebuildJob) -> LocalBoxFuture<'static, CallAnswer> {
        let busy = || CallAnswer::Refused("the queue of its worker thread is full".to_owned());
        let answer = move |drives: Option<_>| drives.map_or_else(busy, CallAnswer::Rebuilt);
        self.send(None, job).map(answer).boxed_local()
    }

    fn receive(&self, message: Message, store: &Store) {
        match message {
            Message::Job { from, ticket, job } => {
                let (state, payload_io) = (Rc::clone(&self.0), store.payload_io());
                self.0.runtime.spawn(async move {
                    let drives = payload_io.run_rebuild(job).await;
                    let rebuilt = Message::Rebuilt { ticket, drives };
                    state.queues.outbox.post_or_wait(&state.runtime, from, rebuilt).await;
                });
            }
            Message::Rebuilt { ticket, drives } => {
                if let Some(waiting) = self.0.waiting.borrow_mut().remove(&ticket) {
                    // The sender of the job may have timed out.
                    let _ = waiting.send(drives);
                }
            }
        }
    }
}

impl RouterState {
    async fn run_here(&self, job: RebuildJob) -> Option<DriveSet> {
        let RebuildQueues { outbox, decoding } = &self.queues;
        let core = decoding[core_for(job.layout.payload, decoding.len())];
        let ticket = self.next_ticket.replace(self.next_ticket.get() + 1);
        outbox.post(core, Message::Job { from: self.runtime.core(), ticket, job }).ok()?;
        let (sender, rebuilt) = oneshot::channel();
        self.waiting.borrow_mut().insert(ticket, sender);
        rebuilt.await.ok()
    }
}

impl RebuildTransport for RebuildRouter {
    fn cores(&self) -> usize {
        self.0.queues.decoding.len()
    }

    fn send(
        &self,
        node: Option<NodeIndex>,
        job: RebuildJob,
    ) -> LocalBoxFuture<'static, Option<DriveSet>> {
        let state = Rc::clone(&self.0);
        Box::pin(async move {
            let Some(node) = node else { return state.run_here(job).await };
            match state.peers.as_ref()?.call(node, &Call::Rebuild(job)).await? {
                CallAnswer::Rebuilt(drives) => Some(drives),
                _ => None,
            }
        })
    }
}
