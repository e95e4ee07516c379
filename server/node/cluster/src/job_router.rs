//! Carries the jobs of [`basalt_sets::payload::delegation`] to other nodes and to this node's cores, and their results
//! back.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::runtime::core_queue::{CoreReceiver, Outbox, outbox};
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::Spawn;
use basalt_jobs::Jobs;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::call::{Call, CallAnswer};
use basalt_sets::payload::delegation::{Job, JobTransport};
use basalt_store::Store;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::peers::connection::NodePeers;

/// Messages that may wait for one core. The sender of a further job turns to another node.
const QUEUE_MESSAGES: usize = 4096;

/// Runs `job` on the core of `store`.
pub async fn run(store: &Store, job: Job) -> CallAnswer {
    match job {
        Job::Rebuild(job) => CallAnswer::Rebuilt(store.payload_io().run_rebuild(job).await),
        Job::Move(object) => {
            store.for_records().rebalancer().move_for_another_core(&object).await;
            CallAnswer::Done
        }
    }
}

/// A message between two cores of a node.
pub enum Message {
    Job { from: CoreId, ticket: u64, job: Job },
    Answer { ticket: u64, answer: CallAnswer },
}

/// The queues of a node's cores, and the cores that run jobs.
#[derive(Clone)]
pub struct JobQueues {
    outbox: Outbox<Message>,
    working: Vec<CoreId>,
}

impl JobQueues {
    /// The `drive_only` cores run no jobs, just as they serve no connections.
    pub fn new(cores: u16, drive_only: &[CoreId]) -> (Self, Vec<CoreReceiver<Message>>) {
        let (outbox, receivers) = outbox(cores, QUEUE_MESSAGES);
        let working = (0..cores).map(CoreId).filter(|core| !drive_only.contains(core)).collect();
        (Self { outbox, working }, receivers)
    }
}

/// One core's end of the queues and of the connections. Clones share it.
#[derive(Clone)]
pub struct JobRouter(Rc<RouterState>);

struct RouterState {
    runtime: CoreRuntime,
    queues: JobQueues,
    peers: Option<NodePeers>,
    next_ticket: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<CallAnswer>>>,
}

impl JobRouter {
    /// Becomes the transport of `store`, and runs the jobs that arrive at `receiver` on it.
    pub fn attach(
        runtime: &CoreRuntime,
        store: &Store,
        peers: Option<NodePeers>,
        queues: JobQueues,
        receiver: CoreReceiver<Message>,
    ) -> Self {
        let router = Self(Rc::new(RouterState {
            runtime: runtime.clone(),
            queues,
            peers,
            next_ticket: Cell::new(0),
            waiting: RefCell::default(),
        }));
        store.payload_io().set_job_transport(router.clone());
        let (this, store) = (router.clone(), store.clone());
        receiver.attach(runtime, move |message| this.receive(message, &store));
        router
    }

    /// Runs another node's job.
    pub fn answer(&self, job: Job) -> LocalBoxFuture<'static, CallAnswer> {
        let busy = || CallAnswer::Refused("the queue of its worker thread is full".to_owned());
        self.send(None, job).map(move |answer| answer.unwrap_or_else(busy)).boxed_local()
    }

    fn receive(&self, message: Message, store: &Store) {
        match message {
            Message::Job { from, ticket, job } => {
                let (state, store) = (Rc::clone(&self.0), store.clone());
                self.0.runtime.spawn(async move {
                    let answer = Message::Answer { ticket, answer: run(&store, job).await };
                    state.queues.outbox.post_or_wait(&state.runtime, from, answer).await;
                });
            }
            Message::Answer { ticket, answer } => {
                if let Some(waiting) = self.0.waiting.borrow_mut().remove(&ticket) {
                    // The sender of the job may have timed out.
                    let _ = waiting.send(answer);
                }
            }
        }
    }
}

impl RouterState {
    async fn run_here(&self, job: Job) -> Option<CallAnswer> {
        let JobQueues { outbox, working } = &self.queues;
        let core = working[job.core(working.len())];
        let ticket = self.next_ticket.replace(self.next_ticket.get() + 1);
        outbox.post(core, Message::Job { from: self.runtime.core(), ticket, job }).ok()?;
        let (sender, answer) = oneshot::channel();
        self.waiting.borrow_mut().insert(ticket, sender);
        answer.await.ok()
    }
}

impl JobTransport for JobRouter {
    fn cores(&self) -> usize {
        self.0.queues.working.len()
    }

    fn send(
        &self,
        node: Option<NodeIndex>,
        job: Job,
    ) -> LocalBoxFuture<'static, Option<CallAnswer>> {
        let state = Rc::clone(&self.0);
        match node {
            Some(node) => self.call(node, job.into_call()),
            None => Box::pin(async move { state.run_here(job).await }),
        }
    }

    fn call(&self, node: NodeIndex, call: Call) -> LocalBoxFuture<'static, Option<CallAnswer>> {
        let state = Rc::clone(&self.0);
        Box::pin(async move { state.peers.as_ref()?.call(node, &call).await })
    }
}
