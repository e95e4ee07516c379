//! Queues a core's work for an overloaded erasure set, and refuses the requests that would wait too long.
//!
//! Work waits here, and not at the drives: no timeout runs meanwhile, and work whose caller is gone leaves
//! the queue. New requests and the next windows of transfers share one queue, so neither starves the other.
//! Only a request that has not begun is refused. [`Congestion`] decides when there is room.
//!
//! While only large transfers are slow, new requests and small reads pass a short queue. A new request
//! that turns out to be a large transfer waits before its first window.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use basalt_engine::Error as DriveError;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::congestion::{ADJUST_INTERVAL, Congestion};
use basalt_net::latency::{LatencyClass, SMALL_BYTES};
use basalt_net::mailbox::{BatchInfo, Replies, ReplyObserver};
use basalt_net::own_stalls::OwnStalls;

use super::ErasureSets;
use super::query::SendFn;
use crate::error::{Error, Result};

/// A request is refused at once if it is expected to wait longer than this.
const EXPECTED_WAIT_MAX: Duration = Duration::from_secs(5);
/// A request is refused after it has waited this long.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// A read hangs after this many times the delay of most drives, which counts up to the maximum.
const READ_TIMEOUT_FACTOR: u32 = 4;
const READ_DELAY_MAX: Duration = Duration::from_secs(3);
/// Nothing passes a longer queue, because a transfer that waits in it holds memory and cannot be refused.
const PASSED_WAITERS_MAX: usize = 32;
/// The number of departures over which the speed of the queue is averaged.
const AVERAGED: u32 = 64;

/// The load on one set, and the work that waits for it.
pub(super) struct SetLoad {
    clock: RuntimeHandle,
    congestion: RefCell<Congestion>,
    own_stalls: RefCell<Rc<OwnStalls>>,
    /// By ticket.
    waiters: RefCell<BTreeMap<u64, Waiter>>,
    next_ticket: Cell<u64>,
    /// The mean time between two departures, and the last of them.
    pace: Cell<(Duration, Moment)>,
}

struct Waiter {
    since: Moment,
    waker: Waker,
}

/// A position in the queue, given up on drop.
struct Ticket<'a>(&'a SetLoad, u64);

impl SetLoad {
    pub(super) fn new(clock: RuntimeHandle, drives: usize) -> Rc<Self> {
        let (own_stalls, waiters, next_ticket, pace) = Default::default();
        let congestion = RefCell::new(Congestion::new(drives));
        Rc::new(Self { clock, congestion, own_stalls, waiters, next_ticket, pace })
    }

    pub(super) fn sent(&self, question: &BatchInfo) {
        self.congestion.borrow_mut().sent(question.open, question.work);
    }

    pub(super) fn answered_at(&self, question: &BatchInfo, drive: DriveIndex, now: Moment) {
        if self.own_stalls.borrow().has_stalled_since(question.sent, now) {
            return self.unanswered(question, drive);
        }
        self.congestion.borrow_mut().answered(drive, question.work, question.sent, now);
        self.wake_for_room();
    }

    fn has_room(&self) -> bool {
        self.congestion.borrow_mut().has_room(self.clock.now())
    }

    fn is_free(&self) -> bool {
        self.waiters.borrow().is_empty() && self.has_room()
    }

    fn lets_small_work_pass(&self) -> bool {
        self.waiters.borrow().len() <= PASSED_WAITERS_MAX
            && self.congestion.borrow().has_room_for_small(self.clock.now())
            && self.expected_wait() <= EXPECTED_WAIT_MAX
    }

    fn expected_wait(&self) -> Duration {
        let waiters = self.waiters.borrow();
        let Some((_, first)) = waiters.first_key_value() else { return Duration::ZERO };
        self.clock.now().since(first.since).max(self.pace.get().0 * waiters.len() as u32)
    }

    async fn wait(&self) {
        let (ticket, since) = (Ticket(self, self.next_ticket.get()), self.clock.now());
        self.next_ticket.set(ticket.1 + 1);
        let turn = |is_ready: fn(&Ticket<'_>) -> bool| {
            let ticket = &ticket;
            poll_fn(move |task| {
                let waiter = Waiter { since, waker: task.waker().clone() };
                self.waiters.borrow_mut().insert(ticket.1, waiter);
                if is_ready(ticket) { Poll::Ready(()) } else { Poll::Pending }
            })
        };
        turn(|ticket| ticket.is_first()).await;
        // The limit also rises while no reply arrives.
        let mut room = pin!(turn(|ticket| ticket.0.has_room()));
        while self.clock.timeout(ADJUST_INTERVAL, room.as_mut()).await.is_none() {}
        let ((mean, last), now) = (self.pace.get(), self.clock.now());
        self.pace.set(((mean * (AVERAGED - 1) + now.since(last.max(since))) / AVERAGED, now));
    }

    /// Most replies make no room, and a busy core should not poll a waiter for each.
    fn wake_for_room(&self) {
        if !self.waiters.borrow().is_empty() && self.has_room() {
            self.wake_first();
        }
    }

    fn wake_first(&self) {
        if let Some((_, first)) = self.waiters.borrow().first_key_value() {
            first.waker.wake_by_ref();
        }
    }
}

impl Ticket<'_> {
    fn is_first(&self) -> bool {
        self.0.waiters.borrow().keys().next() == Some(&self.1)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.0.waiters.borrow_mut().remove(&self.1);
        self.0.wake_first();
    }
}

impl ReplyObserver for SetLoad {
    fn answered(&self, question: &BatchInfo, drive: DriveIndex, reply: &Reply) {
        match reply {
            Reply::Failed(DriveError::Unavailable { .. }) => self.unanswered(question, drive),
            _ => self.answered_at(question, drive, self.clock.now()),
        }
    }

    fn unanswered(&self, question: &BatchInfo, drive: DriveIndex) {
        self.congestion.borrow_mut().failed(drive, question.work);
        self.wake_for_room();
    }
}

impl ErasureSets {
    /// Keeps the requests that were in flight during a stall of this core from counting as congestion.
    pub fn disregard_own_stalls(&self, stalls: &Rc<OwnStalls>) {
        for load in &self.state.latencies.loads {
            load.own_stalls.replace(Rc::clone(stalls));
        }
    }

    /// Waits until a client's request may begin on `set`. Without a set, it waits for the busiest one.
    pub async fn admit(&self, set: Option<SetIndex>) -> Result<()> {
        let loads = &self.state.latencies.loads;
        let candidates = set.map_or(&loads[..], |set| std::slice::from_ref(self.load(set)));
        let busy = candidates.iter().filter(|load| !load.is_free() && !load.lets_small_work_pass());
        let Some(load) = busy.max_by_key(|load| load.expected_wait()) else { return Ok(()) };
        if load.expected_wait() > EXPECTED_WAIT_MAX {
            return Err(Error::Overloaded);
        }
        Box::pin(self.runtime().timeout(WAIT_MAX, load.wait())).await.ok_or(Error::Overloaded)
    }

    pub fn has_room_everywhere(&self) -> bool {
        let now = self.runtime().now();
        let is_free = |load: &Rc<SetLoad>| {
            load.waiters.borrow().is_empty() && load.congestion.borrow_mut().has_room(now)
        };
        self.state.latencies.loads.iter().all(is_free)
    }

    /// Whether work may be sent to the set without [`Self::wait_for_room`]. While the drives reply promptly,
    /// only new requests wait: the cores are busy then, and a second wait would cost them more time.
    pub(crate) fn has_room(&self, set: SetIndex) -> bool {
        self.load(set).is_free() || !self.is_overloaded(set)
    }

    /// As [`Self::has_room`], for a read of this many bytes from each drive.
    pub(crate) fn has_room_to_read(&self, set: SetIndex, shard_bytes: u64) -> bool {
        self.has_room(set) || shard_bytes <= SMALL_BYTES && self.load(set).lets_small_work_pass()
    }

    /// For work that has begun. The caller sends its requests before it awaits anything else.
    pub(crate) async fn wait_for_room(&self, set: SetIndex) {
        if !self.has_room(set) {
            Box::pin(self.load(set).wait()).await;
        }
    }

    pub(crate) fn is_overloaded(&self, set: SetIndex) -> bool {
        self.load(set).congestion.borrow().is_overloaded(self.runtime().now())
    }

    /// As [`Self::timeout`], for a read. In a sudden burst, a core may get no reply at all from which
    /// it could tell that the set is congested.
    pub(crate) fn read_timeout(&self, set: SetIndex, usual: Duration) -> Duration {
        let delay = self.lag(set, |lag| lag.majority_delay(self.runtime().now()));
        self.timeout(set, usual).max(delay.min(READ_DELAY_MAX) * READ_TIMEOUT_FACTOR)
    }

    /// The timeout `usual`, extended while most drives of the set have long queues.
    pub(crate) fn timeout(&self, set: SetIndex, usual: Duration) -> Duration {
        self.load(set).congestion.borrow().timeout(usual, self.runtime().now())
    }

    /// As [`Self::next_before`], for a `deadline` that ends the timeout `usual`. That timeout follows
    /// [`Self::timeout`] during the wait.
    pub(crate) async fn next_extended(
        &self,
        (set, replies): (SetIndex, &mut Replies),
        deadline: Moment,
        usual: Duration,
    ) -> Option<(DriveIndex, Reply)> {
        let mut until = deadline;
        loop {
            let reply = self.next_before(replies, until).await;
            if reply.is_some() || self.runtime().now() < until {
                return reply;
            }
            until = deadline.plus(self.timeout(set, usual) - usual);
            if until <= self.runtime().now() {
                return None;
            }
        }
    }

    /// Sends the requests of a listing or of healing. They count as load, but vary too much to judge a
    /// drive by.
    pub(crate) fn send_as_load(
        &self,
        send: SendFn,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
    ) -> Replies {
        let open = requests.iter().map(|(drive, _)| *drive).collect();
        let question =
            BatchInfo { set, work: LatencyClass::Step, sent: self.runtime().now(), open };
        self.load(set).sent(&question);
        send(self.mailbox(), set, requests).observed_by(self.load(set).clone(), question)
    }

    fn load(&self, set: SetIndex) -> &Rc<SetLoad> {
        &self.state.latencies.loads[usize::from(set.0)]
    }
}
