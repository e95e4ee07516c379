//! The production mailbox, which routes drive requests to other cores and nodes.
//!
//! One message per owner carries the requests for all its drives. Immediate replies return in one
//! message, and the others follow as they complete, so a slow drive delays no other. Requests for
//! this core's drives stay on the core. A request that has to wait may be overtaken by a later one.
//!
//! Every queue is bounded. On a full queue, a request fails as unavailable and a reply waits.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::request::{Reply, Request};
use basalt_engine::runtime::{CoreId, GlommioRuntime, Outbox};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::{DriveIndex, SetIndex};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use crate::mailbox::{Mailbox, Replies, ReplySender};
use crate::node::NodeIndex;
use crate::queueing_delay::QueueingDelay;

thread_local! {
    static MESSAGES: Cell<u64> = const { Cell::new(0) };
}

/// How many messages for or from drives this core got from other cores.
pub fn messages_received() -> u64 {
    MESSAGES.get()
}

/// What one core sends another.
pub struct Envelope {
    ticket: u32,
    set: SetIndex,
    sent: Moment,
    content: Content,
}

enum Content {
    Ask {
        from: CoreId,
        requests: Vec<(DriveIndex, Request)>,
    },
    /// To requests that have `waited` so long for their core.
    Answers {
        waited: Duration,
        replies: Vec<(DriveIndex, Reply)>,
    },
}

/// A drive's immediate or deferred reply.
pub enum DriveResponse {
    Now(Reply),
    Later(LocalBoxFuture<'static, Reply>),
}

/// Serves the requests to a drive that this core owns. It may do so within the call.
pub type Serve = Rc<dyn Fn(SetIndex, DriveIndex, Request) -> DriveResponse>;

/// Sends requests for the drives that another node has of a set.
pub type Forward = Rc<dyn Fn(NodeIndex, SetIndex, Vec<(DriveIndex, Request)>, ReplySender)>;

/// The core or node that serves a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// A core of this node.
    Core(CoreId),
    Node(NodeIndex),
}

/// The owner of each drive: by set, then by position. Fixed when the node starts.
pub type Owners = Vec<Vec<Owner>>;

/// The cores among the `owners` of a set, by their first drives. Several of them make the set a divided one.
pub fn cores_among(owners: &[Owner]) -> Vec<CoreId> {
    let core = |owner: &Owner| match owner {
        Owner::Core(core) => Some(*core),
        Owner::Node(_) => None,
    };
    let mut cores: Vec<CoreId> = owners.iter().filter_map(core).collect();
    cores.dedup();
    cores
}

#[derive(Clone)]
pub struct CoreMailbox {
    shared: Rc<Shared>,
}

struct Shared {
    runtime: GlommioRuntime,
    core: CoreId,
    owners: Owners,
    /// By set.
    is_divided: Vec<bool>,
    queueing_delay: Rc<QueueingDelay>,
    outbox: Outbox<Envelope>,
    serve: Serve,
    forward: Forward,
    tickets: RefCell<PendingBatches>,
    /// Requests to drives, wherever they are.
    asked: Cell<u64>,
}

impl CoreMailbox {
    pub fn new(
        runtime: GlommioRuntime,
        owners: Owners,
        outbox: Outbox<Envelope>,
        serve: Serve,
        forward: Forward,
    ) -> Self {
        let shared = Shared {
            core: runtime.core(),
            is_divided: owners.iter().map(|owners| cores_among(owners).len() > 1).collect(),
            queueing_delay: Rc::default(),
            tickets: RefCell::default(),
            asked: Cell::new(0),
            runtime,
            owners,
            outbox,
            serve,
            forward,
        };
        Self { shared: Rc::new(shared) }
    }

    /// How many requests this core has sent to drives; those of other nodes are theirs.
    pub fn asked(&self) -> u64 {
        self.shared.asked.get()
    }

    /// For another node: as [`Mailbox::send`], to drives of this node alone.
    pub fn send_to_own(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let owners = self.shared.owners.get(usize::from(set.0)).map_or(&[][..], |owners| owners);
        let is_own =
            |drive: &DriveIndex| matches!(owners.get(usize::from(drive.0)), Some(Owner::Core(_)));
        let (own, strange): (Vec<_>, Vec<_>) =
            requests.into_iter().partition(|(drive, _)| is_own(drive));
        let (answers, refused) = Replies::expect(strange.len());
        for (drive, _) in strange {
            let error = Error::Unavailable { reason: "this node does not have the drive" };
            answers.send(drive, Reply::Failed(error));
        }
        if own.is_empty() {
            return refused;
        }
        let (answers, replies) = Replies::expect(own.len());
        self.hand_out(set, own, &answers);
        replies.and(refused)
    }

    fn count(&self, requests: &[(DriveIndex, Request)]) {
        self.shared.asked.set(self.shared.asked.get() + requests.len() as u64);
    }

    /// Takes what another core sent here.
    pub fn receive(&self, Envelope { ticket, set, sent, content }: Envelope) {
        MESSAGES.set(MESSAGES.get() + 1);
        match content {
            Content::Ask { from, requests } => self.answer(from, ticket, set, sent, requests),
            Content::Answers { waited, replies } => {
                if self.shared.is_divided[usize::from(set.0)] {
                    let now = self.shared.runtime.now();
                    self.shared.queueing_delay.note(waited + now.since(sent), now);
                }
                let mut tickets = self.shared.tickets.borrow_mut();
                for (drive, reply) in replies {
                    tickets.answer(ticket, drive, reply);
                }
            }
        }
    }

    /// Serves requests that came from core `from`, all at the same time.
    fn answer(
        &self,
        from: CoreId,
        ticket: u32,
        set: SetIndex,
        sent: Moment,
        requests: Vec<(DriveIndex, Request)>,
    ) {
        let waited = self.shared.runtime.now().since(sent);
        let back = move |runtime: &GlommioRuntime, replies| {
            let content = Content::Answers { waited, replies };
            Envelope { ticket, set, sent: runtime.now(), content }
        };
        let (count, mut at_once) = (requests.len(), Vec::new());
        let later = self.serve_all(set, requests, &mut |drive, reply| {
            at_once.reserve_exact(count - at_once.len());
            at_once.push((drive, reply));
        });
        let Shared { runtime, outbox, .. } = &*self.shared;
        let unsent = match at_once.is_empty() {
            true => None,
            false => outbox.post(from, back(runtime, at_once)).err(),
        };
        // Only what has to wait takes a task.
        if unsent.is_none() && later.is_none() {
            return;
        }
        let shared = Rc::clone(&self.shared);
        runtime.spawn(async move {
            let Shared { runtime, outbox, .. } = &*shared;
            if let Some(envelope) = unsent {
                outbox.post_or_wait(runtime, from, envelope).await;
            }
            let mut later = later.unwrap_or_default().ready_chunks(count);
            while let Some(replies) = later.next().await {
                outbox.post_or_wait(runtime, from, back(runtime, replies)).await;
            }
        });
    }

    /// Hands requests to their drives. What is answered at once goes to `now`; `None` where that is all.
    fn serve_all(
        &self,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
        now: &mut dyn FnMut(DriveIndex, Reply),
    ) -> Option<FuturesUnordered<impl Future<Output = (DriveIndex, Reply)> + use<>>> {
        let mut later = None;
        for (drive, request) in requests {
            match (self.shared.serve)(set, drive, request) {
                DriveResponse::Now(reply) => now(drive, reply),
                DriveResponse::Later(reply) => later
                    .get_or_insert_with(FuturesUnordered::new)
                    .push(reply.map(move |reply| (drive, reply))),
            }
        }
        later
    }

    /// Gives each request to the owner of its drive, with all others that go there.
    fn hand_out(
        &self,
        set: SetIndex,
        mut requests: Vec<(DriveIndex, Request)>,
        answers: &ReplySender,
    ) {
        let owners = &self.shared.owners[usize::from(set.0)];
        while let Some((first, _)) = requests.first() {
            let owner = owners[usize::from(first.0)];
            let is_its = |(drive, _): &(DriveIndex, Request)| owners[usize::from(drive.0)] == owner;
            let now = match requests.iter().all(is_its) {
                true => std::mem::take(&mut requests),
                false => requests.extract_if(.., |one| is_its(one)).collect(),
            };
            match owner {
                Owner::Core(core) if core == self.shared.core => {
                    self.send_here(set, now, answers.clone());
                }
                Owner::Core(core) => self.send_there(core, set, now, answers.clone()),
                Owner::Node(node) => (self.shared.forward)(node, set, now, answers.clone()),
            }
        }
    }

    fn send_here(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>, answers: ReplySender) {
        let later = self.serve_all(set, requests, &mut |drive, reply| answers.send(drive, reply));
        let Some(mut later) = later else { return };
        self.shared.runtime.spawn(async move {
            // Should nobody listen any more, the requests still run to their end.
            while let Some((drive, reply)) = later.next().await {
                answers.send(drive, reply);
            }
        });
    }

    fn send_there(
        &self,
        owner: CoreId,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
        answers: ReplySender,
    ) {
        let expected = requests.len();
        let ticket = self.shared.tickets.borrow_mut().issue(answers, expected);
        let content = Content::Ask { from: self.shared.core, requests };
        let ask = Envelope { ticket, set, sent: self.shared.runtime.now(), content };
        let Err(Envelope { content: Content::Ask { requests, .. }, .. }) =
            self.shared.outbox.post(owner, ask)
        else {
            return;
        };
        let mut tickets = self.shared.tickets.borrow_mut();
        for (drive, _) in requests {
            let error =
                Error::Unavailable { reason: "the request queue of its worker thread is full" };
            tickets.answer(ticket, drive, Reply::Failed(error));
        }
    }
}

impl Mailbox for CoreMailbox {
    fn drive_count(&self, set: SetIndex) -> usize {
        self.shared.owners[usize::from(set.0)].len()
    }

    fn remote_node(&self, set: SetIndex, drive: DriveIndex) -> Option<NodeIndex> {
        match self.shared.owners[usize::from(set.0)][usize::from(drive.0)] {
            Owner::Core(_) => None,
            Owner::Node(node) => Some(node),
        }
    }

    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.count(&requests);
        let (answers, replies) = Replies::expect(requests.len());
        self.hand_out(set, requests, &answers);
        replies
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.count(&requests);
        let (answers, replies) = Replies::need(requests.len());
        self.hand_out(set, requests, &answers);
        replies
    }

    fn queueing_delay(&self) -> Rc<QueueingDelay> {
        Rc::clone(&self.shared.queueing_delay)
    }
}

/// The waiters for outstanding request batches.
#[derive(Default)]
struct PendingBatches {
    waiting: Vec<Option<PendingBatch>>,
    free: Vec<u32>,
}

struct PendingBatch {
    answers: ReplySender,
    outstanding: usize,
}

impl PendingBatches {
    fn issue(&mut self, answers: ReplySender, outstanding: usize) -> u32 {
        assert!(outstanding > 0, "a question asks something");
        let waiting = Some(PendingBatch { answers, outstanding });
        match self.free.pop() {
            Some(ticket) => {
                self.waiting[ticket as usize] = waiting;
                ticket
            }
            None => {
                self.waiting.push(waiting);
                u32::try_from(self.waiting.len() - 1).expect("fewer than 2^32 questions")
            }
        }
    }

    fn answer(&mut self, ticket: u32, drive: DriveIndex, reply: Reply) {
        let place = &mut self.waiting[ticket as usize];
        let waiting = place.as_mut().expect("answers come for open tickets only");
        // The caller may be gone. The batch stays pending until its last reply.
        waiting.answers.send(drive, reply);
        waiting.outstanding -= 1;
        if waiting.outstanding == 0 {
            *place = None;
            self.free.push(ticket);
        }
    }
}
