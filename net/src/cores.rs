//! The production mailbox, which routes drive requests to other cores and nodes.
//!
//! A core sends each other core one envelope per turn (one pass over its runnable tasks), with all
//! its requests and replies for that core. Replies return as they complete, so a slow drive delays
//! no other. Requests for this core's drives stay on the core. A request that has to wait may be
//! overtaken by a later one.
//!
//! Every queue is bounded. On a full queue, a request fails as unavailable and a reply waits.

mod envelopes;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::request::{Reply, Request};
use basalt_engine::runtime::{CoreId, CoreRuntime, Outbox};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{DriveIndex, SetIndex};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use crate::mailbox::{Mailbox, Replies, ReplySender};
use crate::node::NodeIndex;
use crate::queueing_delay::QueueingDelay;
use crate::write_watch::WriteWatches;
use envelopes::{Message, OpenEnvelopes};

pub use envelopes::Envelope;

thread_local! {
    static MESSAGES: Cell<u64> = const { Cell::new(0) };
}

/// The number of envelopes with drive requests or replies that this core has received.
pub fn messages_received() -> u64 {
    MESSAGES.get()
}

/// The destination of a drive's reply.
#[derive(Clone)]
pub struct ReplyTo(Destination);

#[derive(Clone)]
enum Destination {
    ThisCore(ReplySender),
    OtherCore { mailbox: CoreMailbox, core: CoreId, batch: Option<u32>, waited: Duration },
}

impl ReplyTo {
    #[inline]
    pub fn send(&self, drive: DriveIndex, reply: Reply) {
        match self.0 {
            Destination::ThisCore(ref answers) => answers.send(drive, reply),
            Destination::OtherCore { ref mailbox, core, batch: Some(batch), waited } => {
                mailbox.enclose(core, Message::Reply { batch, waited, drive, reply });
            }
            Destination::OtherCore { batch: None, .. } => {}
        }
    }
}

/// The requests that still have work to do on this core.
type Unfinished = Vec<(DriveIndex, LocalBoxFuture<'static, Reply>, ReplyTo)>;

/// Serves a request to a drive that this core owns. It sends the reply to the [`ReplyTo`], now or
/// later, or else returns a future for it.
pub type Serve =
    Rc<dyn Fn(SetIndex, DriveIndex, Request, &ReplyTo) -> Option<LocalBoxFuture<'static, Reply>>>;

/// Sends requests to another node's drives of one set.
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

/// The cores among the `owners` of a set, in the order of their first drives. A set with more than
/// one is *divided*.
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
    runtime: CoreRuntime,
    core: CoreId,
    /// Mutable because a remote drive may move to another remote node.
    owners: Vec<Vec<Cell<Owner>>>,
    /// For each set, whether its local drives belong to several cores.
    is_divided: Vec<bool>,
    queueing_delay: Rc<QueueingDelay>,
    write_watches: Rc<WriteWatches>,
    outbox: Outbox<Envelope>,
    serve: Serve,
    forward: Forward,
    envelopes: RefCell<OpenEnvelopes>,
    /// Whether the open envelopes will be posted without a further call.
    will_post: Cell<bool>,
    batches: RefCell<PendingBatches>,
    /// The number of requests sent to local and remote drives.
    asked: Cell<u64>,
}

impl CoreMailbox {
    pub fn new(
        runtime: CoreRuntime,
        owners: Owners,
        outbox: Outbox<Envelope>,
        serve: Serve,
        forward: Forward,
    ) -> Self {
        let shared = Shared {
            core: runtime.core(),
            is_divided: owners.iter().map(|owners| cores_among(owners).len() > 1).collect(),
            queueing_delay: Rc::default(),
            write_watches: Rc::default(),
            envelopes: RefCell::new(OpenEnvelopes::new(runtime.core())),
            will_post: Cell::new(false),
            batches: RefCell::default(),
            asked: Cell::new(0),
            runtime,
            owners: owners
                .into_iter()
                .map(|set| set.into_iter().map(Cell::new).collect())
                .collect(),
            outbox,
            serve,
            forward,
        };
        Self { shared: Rc::new(shared) }
    }

    /// How many requests this core has sent to drives, excluding those that it serves for peers.
    pub fn asked(&self) -> u64 {
        self.shared.asked.get()
    }

    /// Like [`Mailbox::send`], for a peer's requests. It refuses those for drives on other nodes.
    pub fn send_to_own(&self, set: SetIndex, mut requests: Vec<(DriveIndex, Request)>) -> Replies {
        let owners = self.shared.owners.get(usize::from(set.0)).map_or(&[][..], |owners| owners);
        let is_own = |drive: &DriveIndex| {
            matches!(owners.get(usize::from(drive.0)).map(Cell::get), Some(Owner::Core(_)))
        };
        let (answers, replies) = Replies::expect(requests.len());
        for (drive, _) in requests.extract_if(.., |(drive, _)| !is_own(drive)) {
            let error = Error::Unavailable { reason: "this node does not have the drive" };
            answers.send(drive, Reply::Failed(error));
        }
        if !requests.is_empty() {
            self.hand_out(set, requests, &answers);
        }
        replies
    }

    fn count(&self, requests: &[(DriveIndex, Request)]) {
        self.shared.asked.set(self.shared.asked.get() + requests.len() as u64);
    }

    /// Handles an envelope from another core.
    pub fn receive(&self, Envelope { from, opened, mut messages }: Envelope) {
        MESSAGES.set(MESSAGES.get() + 1);
        let now = self.shared.runtime.now();
        let (mut unfinished, in_transit) = (Unfinished::new(), now.since(opened));
        let mut longest_wait = None;
        let _posting = self.post_on_drop();
        for message in messages.drain(..) {
            match message {
                Message::Request { batch, set, drive, request } => {
                    let mailbox = self.clone();
                    let to =
                        Destination::OtherCore { mailbox, core: from, batch, waited: in_transit };
                    self.serve(set, drive, request, &ReplyTo(to), &mut unfinished);
                }
                Message::Reply { batch, waited, drive, reply } => {
                    let mut batches = self.shared.batches.borrow_mut();
                    let is_divided = self.shared.is_divided[usize::from(batches.set_of(batch).0)];
                    if is_divided && longest_wait < Some(waited) {
                        longest_wait = Some(waited);
                        self.shared.queueing_delay.note(waited + in_transit, now);
                    }
                    batches.answer(batch, drive, reply);
                }
            }
        }
        self.shared.envelopes.borrow_mut().reuse(messages);
        self.finish(unfinished);
    }

    #[inline]
    fn serve(
        &self,
        set: SetIndex,
        drive: DriveIndex,
        request: Request,
        to: &ReplyTo,
        unfinished: &mut Unfinished,
    ) {
        self.shared.write_watches.observe(set, &request);
        if let Some(reply) = (self.shared.serve)(set, drive, request, to) {
            unfinished.push((drive, reply, to.clone()));
        }
    }

    /// Runs requests to completion in one task, even if their callers have stopped waiting.
    fn finish(&self, unfinished: Unfinished) {
        let Some((.., ReplyTo(to))) = unfinished.first() else { return };
        let is_for_other_core = matches!(to, Destination::OtherCore { .. });
        let mut running: FuturesUnordered<_> = unfinished
            .into_iter()
            .map(|(drive, reply, to)| reply.map(move |reply| to.send(drive, reply)))
            .collect();
        let this = self.clone();
        self.shared.runtime.spawn(poll_fn(move |task| {
            // These replies carry shards, and do not wait for the end of the turn.
            let _posting = is_for_other_core.then(|| this.post_on_drop());
            while ready!(running.poll_next_unpin(task)).is_some() {}
            Poll::Ready(())
        }));
    }

    /// Dispatches each request to the owner of its drive.
    fn hand_out(
        &self,
        set: SetIndex,
        mut requests: Vec<(DriveIndex, Request)>,
        answers: &ReplySender,
    ) {
        let owners = &self.shared.owners[usize::from(set.0)];
        let owner = |(drive, _): &(DriveIndex, Request)| owners[usize::from(drive.0)].get();
        let is_node = |owner: &Owner| matches!(owner, Owner::Node(_));
        while let Some(Owner::Node(node)) = requests.iter().map(owner).find(is_node) {
            let of_node = requests.extract_if(.., |one| owner(one) == Owner::Node(node)).collect();
            (self.shared.forward)(node, set, of_node, answers.clone());
        }
        let this_core = Owner::Core(self.shared.core);
        let elsewhere = requests.iter().filter(|one| owner(one) != this_core).count();
        let batch = (elsewhere > 0 && !answers.is_abandoned())
            .then(|| self.shared.batches.borrow_mut().issue(set, answers.clone(), elsewhere));
        let is_urgent = elsewhere > 0 && !may_wait_for_turn(&requests[0].1);
        let _posting = is_urgent.then(|| self.post_on_drop());
        let (to, mut unfinished) =
            (ReplyTo(Destination::ThisCore(answers.clone())), Unfinished::new());
        for (drive, request) in requests {
            match owners[usize::from(drive.0)].get() {
                Owner::Core(core) if core != self.shared.core => {
                    self.enclose(core, Message::Request { batch, set, drive, request });
                }
                _ => self.serve(set, drive, request, &to, &mut unfinished),
            }
        }
        self.finish(unfinished);
    }

    /// Adds a message to the envelope for core `to`, which is posted after the tasks that are
    /// runnable now.
    fn enclose(&self, to: CoreId, message: Message) {
        let full = self.shared.envelopes.borrow_mut().add(to, message, &self.shared.runtime);
        if let Some(envelope) = full {
            self.post(to, envelope);
        } else if !self.shared.will_post.replace(true) {
            let this = self.clone();
            self.shared.runtime.spawn(async move {
                this.shared.will_post.set(false);
                this.post_all();
            });
        }
    }

    /// Posts all open envelopes when the guard is dropped. Messages until then need no task.
    fn post_on_drop(&self) -> impl Sized {
        let will_post = self.shared.will_post.replace(true);
        AbortGuard::new(move || {
            self.shared.will_post.set(will_post);
            self.post_all();
        })
    }

    fn post_all(&self) {
        let next = || self.shared.envelopes.borrow_mut().take_next();
        while let Some((to, envelope)) = next() {
            self.post(to, envelope);
        }
    }

    fn post(&self, to: CoreId, envelope: Envelope) {
        let Err(mut envelope) = self.shared.outbox.post(to, envelope) else { return };
        envelope.messages.retain(|message| {
            if let Message::Request { batch: Some(batch), drive, .. } = *message {
                let error =
                    Error::Unavailable { reason: "the request queue of its worker thread is full" };
                self.shared.batches.borrow_mut().answer(batch, drive, Reply::Failed(error));
            }
            matches!(message, Message::Reply { .. })
        });
        if !envelope.messages.is_empty() {
            let shared = Rc::clone(&self.shared);
            self.shared.runtime.spawn(async move {
                shared.outbox.post_or_wait(&shared.runtime, to, envelope).await;
            });
        }
    }
}

/// Whether the request is so cheap that sharing an envelope gains more than an early start. Shard
/// I/O is not: it has to overlap with the coding that fills the rest of the turn.
fn may_wait_for_turn(request: &Request) -> bool {
    matches!(
        request,
        Request::Digest { .. }
            | Request::ReadCopy { bytes_max: 0, .. }
            | Request::Accept { .. }
            | Request::Certify { .. }
    )
}

impl CoreMailbox {
    /// Sends future requests for a drive to `node`, unless this node serves the position.
    pub fn reroute(&self, (set, drive): (SetIndex, DriveIndex), node: NodeIndex) {
        let owner = self
            .shared
            .owners
            .get(usize::from(set.0))
            .and_then(|set| set.get(usize::from(drive.0)));
        if let Some(owner) = owner.filter(|owner| matches!(owner.get(), Owner::Node(_))) {
            owner.set(Owner::Node(node));
        }
    }
}

impl Mailbox for CoreMailbox {
    fn drive_count(&self, set: SetIndex) -> usize {
        self.shared.owners[usize::from(set.0)].len()
    }

    fn remote_node(&self, set: SetIndex, drive: DriveIndex) -> Option<NodeIndex> {
        match self.shared.owners[usize::from(set.0)][usize::from(drive.0)].get() {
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

    fn notify(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) {
        self.count(&requests);
        let (answers, _) = Replies::expect(0);
        self.hand_out(set, requests, &answers);
    }

    fn queueing_delay(&self) -> Rc<QueueingDelay> {
        Rc::clone(&self.shared.queueing_delay)
    }

    fn write_watches(&self) -> Rc<WriteWatches> {
        Rc::clone(&self.shared.write_watches)
    }
}

/// The waiters for outstanding request batches.
#[derive(Default)]
struct PendingBatches {
    waiting: Vec<Option<PendingBatch>>,
    free: Vec<u32>,
}

struct PendingBatch {
    set: SetIndex,
    answers: ReplySender,
    outstanding: usize,
}

impl PendingBatches {
    fn issue(&mut self, set: SetIndex, answers: ReplySender, outstanding: usize) -> u32 {
        assert!(outstanding > 0, "a question asks something");
        let waiting = Some(PendingBatch { set, answers, outstanding });
        match self.free.pop() {
            Some(batch) => {
                self.waiting[batch as usize] = waiting;
                batch
            }
            None => {
                self.waiting.push(waiting);
                u32::try_from(self.waiting.len() - 1).expect("fewer than 2^32 questions")
            }
        }
    }

    fn set_of(&self, batch: u32) -> SetIndex {
        self.waiting[batch as usize].as_ref().expect("answers come for pending batches only").set
    }

    fn answer(&mut self, batch: u32, drive: DriveIndex, reply: Reply) {
        let place = &mut self.waiting[batch as usize];
        let waiting = place.as_mut().expect("answers come for pending batches only");
        // The caller may be gone. The batch stays pending until its last reply.
        waiting.answers.send(drive, reply);
        waiting.outstanding -= 1;
        if waiting.outstanding == 0 {
            *place = None;
            self.free.push(batch);
        }
    }
}

#[cfg(test)]
mod tests;
