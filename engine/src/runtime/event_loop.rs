//! The state of one core, and the loop that polls for events between its tasks.
//!
//! The loop is a task that is always runnable, so it takes one turn after each pass over the
//! executor's queue. It lets runnable tasks finish before it takes in new work, for at most
//! [`POLL_INTERVAL`]. When no task is runnable, it sleeps in the reactor.

use std::cell::{OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use super::affinity::CoreId;
use super::backend::Backend;
use super::doorbell::{Doorbell, DoorbellWaiters};
use super::idle_point::IdlePoints;
use super::random::Generator;
use super::reactor::Reactor;
use super::ring::Rings;
use super::tasks::{Tasks, panic_text};
use super::timer;
use crate::buffer::Arena;
use crate::node_clock::NodeClock;
use crate::seam::Moment;

/// How long tasks that keep each other runnable may delay sockets, timers and messages.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// A source of work that the core drains when its doorbell rings.
pub(super) trait Inbox {
    /// Handles a bounded amount of queued work. Returns true if more may remain.
    fn drain(&self) -> bool;
}

/// The state that belongs to one core and never leaves it.
pub(super) struct Core {
    pub(super) id: CoreId,
    pub(super) cpu: usize,
    pub(super) doorbell: Arc<Doorbell>,
    pub(super) waiters: DoorbellWaiters,
    pub(super) rings: Rings,
    pub(super) idle_points: IdlePoints,
    pub(super) arena: Arena,
    pub(super) random: Generator,
    pub(super) clock: OnceCell<NodeClock>,
    pub(super) tasks: Rc<Tasks>,
    pub(super) reactor: Rc<Reactor>,
    inboxes: RefCell<Vec<Rc<dyn Inbox>>>,
}

impl Core {
    /// Creates the core's state, on the thread that will run it.
    pub(super) fn new(
        id: CoreId,
        cpu: usize,
        backend: Backend,
        doorbell: Arc<Doorbell>,
        reactor: Rc<Reactor>,
        arena_bytes: u64,
    ) -> io::Result<Self> {
        let home = Arc::clone(&doorbell);
        let arena = Arena::map(arena_bytes, move || home.ring())?;
        arena.serve_this_thread();
        Ok(Self {
            id,
            cpu,
            waiters: DoorbellWaiters::new(Arc::clone(&doorbell)),
            tasks: Tasks::new(id, backend, Arc::clone(&doorbell)),
            doorbell,
            rings: Rings::new(backend, Rc::clone(&reactor)),
            reactor,
            idle_points: IdlePoints::default(),
            arena,
            random: Generator::from_kernel()?,
            clock: OnceCell::new(),
            inboxes: RefCell::default(),
        })
    }

    /// Runs until the core's tasks are closed, and then waits for the drive operations in flight.
    pub(super) async fn run(&self) {
        let mut poll_due = Moment::default();
        poll_fn(|context| {
            if self.tasks.is_closed() {
                return Poll::Ready(());
            }
            self.turn(&mut poll_due);
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        // Inboxes may hold the core itself.
        self.inboxes.take();
        // Dropped sockets stay open until their watches are cancelled.
        self.reactor.poll(false);
        self.rings.close(&self.doorbell);
    }

    fn turn(&self, poll_due: &mut Moment) {
        self.rings.wake_threads();
        let is_busy = self.tasks.any_runnable();
        if is_busy {
            let now = timer::now();
            if now < *poll_due && !self.idle_points.is_overdue(now) {
                return self.rings.submit_core_reads();
            }
        }
        let has_rung = self.reactor.poll(!is_busy && !self.idle_points.is_awaited());
        self.doorbell.beat();
        self.rings.end_core_reads();
        if has_rung {
            self.answer();
        }
        let (now, is_idle) = (timer::now(), !has_rung && !self.tasks.any_runnable());
        if is_idle || self.idle_points.is_overdue(now) {
            self.idle_points.pass();
        }
        *poll_due = now.plus(POLL_INTERVAL);
    }

    pub(super) fn add_inbox(&self, inbox: Rc<dyn Inbox>) {
        self.inboxes.borrow_mut().push(inbox);
        // The inbox may already hold messages.
        self.doorbell.ring();
    }

    /// Checks every source that may have rung the doorbell.
    fn answer(&self) {
        self.tasks.take_remote_wakeups();
        self.rings.turn();
        self.arena.wake_waiting();
        self.waiters.wake_all();
        let mut index = 0;
        // The list may grow while an inbox is drained.
        while let Some(inbox) = { self.inboxes.borrow().get(index).cloned() } {
            if self.drain(&*inbox) {
                self.doorbell.ring();
            }
            index += 1;
        }
    }

    /// A panic in the consumer of a message ends neither the core nor the messages after it.
    fn drain(&self, inbox: &dyn Inbox) -> bool {
        let drained = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| inbox.drain()));
        drained.unwrap_or_else(|panic| {
            let reason = panic_text(&*panic);
            tracing::error!(
                core = self.id.0,
                reason,
                "the handler of a cross-core message panicked"
            );
            true
        })
    }
}
