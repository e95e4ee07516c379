//! Waits for a core's sockets, timers and doorbell, all in one system call.
//!
//! Of sockets, the reactor reports only readiness. They are read and written by non-blocking system
//! calls, so the kernel never holds a task's memory and every wait can be dropped. A submission for a
//! file can block, so [a drive](super::ring) gives it only the reads that cannot.
//!
//! [`Poller`] is the only part that depends on the backend.

mod poller;

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ahash::RandomState;
use hashbrown::HashMap;

use super::backend::Backend;
use super::doorbell::Doorbell;
use super::timer::{self, Timers};
use poller::Poller;

thread_local! {
    static CURRENT: RefCell<Weak<Reactor>> = const { RefCell::new(Weak::new()) };
}

/// Identifies one wait for a socket. Tokens count up from one and are never reused, so a late
/// event cannot be mistaken for that of a later wait.
type Token = u64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interest {
    Read,
    Write,
}

pub(super) struct Reactor {
    pub(super) timers: Timers,
    poller: RefCell<Poller>,
    doorbell: Arc<Doorbell>,
    /// The waits that have neither ended nor been dropped.
    watches: RefCell<HashMap<Token, Watch, RandomState>>,
    last_issued: Cell<Token>,
    /// Later watches are not known to the poller yet. It gets them at the next poll, so that it
    /// never gets a descriptor that was closed in the meantime.
    last_submitted: Cell<Token>,
}

struct Watch {
    socket: RawFd,
    interest: Interest,
    waker: Option<Waker>,
}

impl Reactor {
    /// Creates the reactor of the calling thread.
    pub(super) fn new(backend: Backend, doorbell: Arc<Doorbell>) -> io::Result<Rc<Self>> {
        let reactor = Rc::new(Self {
            timers: Timers::default(),
            poller: RefCell::new(Poller::new(backend, doorbell.descriptor())?),
            doorbell,
            watches: RefCell::default(),
            last_issued: Cell::new(0),
            last_submitted: Cell::new(0),
        });
        CURRENT.set(Rc::downgrade(&reactor));
        Ok(reactor)
    }

    pub(super) fn current() -> Rc<Self> {
        CURRENT.with_borrow(Weak::upgrade).expect("sockets are used on a core")
    }

    /// Queues a read of a file for the next poll. [`Self::next_read`] returns its result with `number`.
    ///
    /// # Safety
    /// The read's memory and descriptor stay valid until then.
    pub(super) unsafe fn queue_read(&self, read: io_uring::squeue::Entry, number: u32) {
        let Poller::Uring(poller) = &mut *self.poller.borrow_mut() else {
            unreachable!("only io_uring reads files");
        };
        // SAFETY: both have this function's contract.
        unsafe { poller.queue_read(read, number) };
    }

    /// Submits the queued reads without polling.
    pub(super) fn submit_reads(&self) {
        if let Poller::Uring(poller) = &mut *self.poller.borrow_mut() {
            poller.submit_reads();
        }
    }

    /// A read that a poll has found complete, with its length or negated error number.
    pub(super) fn next_read(&self) -> Option<(u32, i32)> {
        match &mut *self.poller.borrow_mut() {
            Poller::Uring(poller) => poller.next_read(),
            Poller::Epoll(_) => None,
        }
    }

    /// Wakes the tasks whose sockets are ready, and then those whose timers are due. If `may_sleep`,
    /// it first sleeps until there is such an event or the doorbell rings. Returns whether it rang.
    pub(super) fn poll(&self, may_sleep: bool) -> bool {
        let mut poller = self.poller.borrow_mut();
        let submitted = self.last_submitted.replace(self.last_issued.get());
        for token in submitted + 1..=self.last_issued.get() {
            if let Some(watch) = self.watches.borrow().get(&token) {
                poller.watch(token, watch.socket, watch.interest);
            }
        }
        let timeout = if may_sleep && self.doorbell.begin_sleep() {
            self.timers.next_deadline().map(|deadline| deadline.since(timer::now()))
        } else {
            Some(Duration::ZERO)
        };
        poller.poll(timeout, |token| {
            let ended = self.watches.borrow_mut().remove(&token);
            if let Some(waker) = ended.and_then(|watch| watch.waker) {
                waker.wake();
            }
        });
        drop(poller);
        let has_rung = self.doorbell.acknowledge();
        self.timers.fire(timer::now());
        has_rung
    }
}

/// Whether a socket may be ready in one direction. It is presumed ready until [`Self::clear`].
/// Only the task that polled last is woken.
pub(super) struct Readiness {
    reactor: Rc<Reactor>,
    socket: RawFd,
    interest: Interest,
    /// The latest watch, or zero.
    token: Cell<Token>,
}

impl Readiness {
    /// `socket` must stay open for as long as the result lives.
    pub(super) fn new(socket: &impl AsRawFd, interest: Interest) -> Self {
        let (reactor, socket) = (Reactor::current(), socket.as_raw_fd());
        Self { reactor, socket, interest, token: Cell::new(0) }
    }

    /// Marks the socket as not ready, until the kernel reports that it is.
    pub(super) fn clear(&self) {
        let Self { ref reactor, socket, interest, ref token } = *self;
        let mut watches = reactor.watches.borrow_mut();
        if !watches.contains_key(&token.get()) {
            reactor.last_issued.update(|last| last + 1);
            token.set(reactor.last_issued.get());
            watches.insert(token.get(), Watch { socket, interest, waker: None });
        }
    }

    fn cancel(&self) {
        let token = self.token.get();
        let watch = self.reactor.watches.borrow_mut().remove(&token);
        if watch.is_some() && token <= self.reactor.last_submitted.get() {
            self.reactor.poller.borrow_mut().cancel(token, self.socket);
        }
    }

    /// Keeps the socket's events from waking this core, until the next wait. That is needed if a
    /// duplicate of the descriptor outlives it.
    pub(super) fn deregister(&self) {
        self.cancel();
        if let Poller::Epoll(poller) = &*self.reactor.poller.borrow() {
            poller.deregister(self.socket);
        }
    }

    pub(super) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut watches = self.reactor.watches.borrow_mut();
        let Some(watch) = watches.get_mut(&self.token.get()) else { return Poll::Ready(()) };
        let waker = watch.waker.get_or_insert_with(|| context.waker().clone());
        waker.clone_from(context.waker());
        Poll::Pending
    }

    /// Passes on the result of a non-blocking call, or waits if the call would have blocked.
    pub(super) fn or_wait<T>(
        &self,
        context: &Context<'_>,
        result: io::Result<T>,
    ) -> Poll<io::Result<T>> {
        if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Poll::Ready(result);
        }
        self.clear();
        self.poll_ready(context).map(|()| unreachable!("only the reactor ends a watch"))
    }
}

impl Drop for Readiness {
    fn drop(&mut self) {
        self.cancel();
    }
}

#[cfg(test)]
mod tests;
