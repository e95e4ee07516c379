//! The reactor's poller on io_uring: poll requests, and some reads of files, on one ring.
//!
//! Requests are submitted by the system call that sleeps. A poll that may not sleep makes no
//! system call unless it has requests, or the ring's flags say that the kernel has events.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::time::Duration;
use std::{io, thread};

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use crate::runtime::reactor::{Interest, Token};
use crate::runtime::uring::{NO_MEMORY_PAUSE, new_ring};

/// In the place of a token.
const DOORBELL: u64 = u64::MAX;
const CANCELLATION: u64 = u64::MAX - 1;
/// Plus the number of a read. Tokens never get this far.
const FIRST_READ: u64 = 1 << 63;

const READABLE: u32 = libc::POLLIN as u32;
const WRITABLE: u32 = libc::POLLOUT as u32;
const BROKEN: u32 = (libc::POLLERR | libc::POLLHUP) as u32;

pub(in crate::runtime::reactor) struct UringPoller {
    ring: IoUring,
    doorbell: RawFd,
    /// Requests that are not in the submission queue yet.
    backlog: VecDeque<squeue::Entry>,
    /// Whether a read is among them.
    has_reads: bool,
    read_results: VecDeque<(u32, i32)>,
}

impl UringPoller {
    pub(super) fn new(doorbell: RawFd) -> io::Result<Self> {
        let (ring, backlog) = (new_ring()?, [watch_doorbell(doorbell)].into());
        Ok(Self { ring, doorbell, backlog, has_reads: false, read_results: VecDeque::new() })
    }

    /// # Safety
    /// The read's memory and descriptor stay valid until [`Self::next_read`] has returned `number`.
    pub(in crate::runtime::reactor) unsafe fn queue_read(
        &mut self,
        read: squeue::Entry,
        number: u32,
    ) {
        self.backlog.push_back(read.user_data(FIRST_READ + u64::from(number)));
        self.has_reads = true;
    }

    /// The next poll submits what this one could not.
    pub(in crate::runtime::reactor) fn submit_reads(&mut self) {
        if self.has_reads {
            self.fill();
            self.enter(0, None);
        }
    }

    pub(in crate::runtime::reactor) fn next_read(&mut self) -> Option<(u32, i32)> {
        self.read_results.pop_front()
    }

    pub(super) fn watch(&mut self, token: Token, socket: RawFd, interest: Interest) {
        let request = match interest {
            Interest::Read => opcode::PollAdd::new(Fd(socket), READABLE),
            // io_uring reports POLLRDHUP unasked. A one-shot request would complete at once, again
            // and again, for a peer that has shut down its sending side and does not read.
            Interest::Write => opcode::PollAdd::new(Fd(socket), WRITABLE).multi(true),
        };
        self.backlog.push_back(request.build().user_data(token));
    }

    pub(super) fn cancel(&mut self, token: Token) {
        self.backlog.push_back(cancellation(token));
    }

    pub(super) fn poll(&mut self, timeout: Option<Duration>, mut report: impl FnMut(Token)) {
        self.fill();
        if timeout != Some(Duration::ZERO) && self.backlog.is_empty() {
            self.enter(1, timeout);
        }
        // One call posts only a limited number of deferred completions. The kernel may leave its flag
        // set with nothing to post, so a call that posts nothing ends the loop.
        let mut may_have_more = true;
        loop {
            self.collect(&mut report);
            self.fill();
            let queue = self.ring.submission();
            if queue.is_empty() && !(may_have_more && (queue.taskrun() || queue.cq_overflow())) {
                return;
            }
            drop(queue);
            self.enter(0, None);
            may_have_more = !self.ring.completion().is_empty();
        }
    }

    /// Moves the backlog into the submission queue, as far as it fits.
    fn fill(&mut self) {
        let mut queue = self.ring.submission();
        while !queue.is_full()
            && let Some(request) = self.backlog.pop_front()
        {
            // SAFETY: only a read points to memory, and its caller keeps that.
            unsafe { queue.push(&request) }.expect("the queue is not full");
        }
        self.has_reads &= !self.backlog.is_empty();
    }

    /// Submits the queue, has the kernel post its completions, and waits for `wanted` of them.
    fn enter(&mut self, wanted: u32, timeout: Option<Duration>) {
        let queued = u32::try_from(self.ring.submission().len()).expect("the queue is small");
        let timeout = timeout.map(Timespec::from);
        let arguments = match &timeout {
            Some(timeout) => SubmitArgs::new().timespec(timeout),
            None => SubmitArgs::new(),
        };
        let flags = (EnterFlags::GETEVENTS | EnterFlags::EXT_ARG).bits();
        // SAFETY: `arguments` has the layout that EXT_ARG requires, and its timeout outlives the call.
        let entered =
            unsafe { self.ring.submitter().enter(queued, wanted, flags, Some(&arguments)) };
        if let Err(error) = entered {
            match error.raw_os_error() {
                // EBUSY asks for the completions to be collected, which comes next.
                Some(libc::ETIME | libc::EINTR | libc::EBUSY) => {}
                Some(libc::EAGAIN) => thread::sleep(NO_MEMORY_PAUSE),
                _ => panic!("a core cannot wait for events: {error}"),
            }
        }
    }

    fn collect(&mut self, report: &mut impl FnMut(Token)) {
        for completion in self.ring.completion() {
            let is_still_armed = cqueue::more(completion.flags());
            let events = completion.result().cast_unsigned();
            match (completion.user_data(), is_still_armed) {
                (CANCELLATION, _) | (DOORBELL, true) => {}
                // The kernel ends a multishot request when the completion queue overflows.
                (DOORBELL, false) => self.backlog.push_back(watch_doorbell(self.doorbell)),
                (read @ FIRST_READ.., _) => {
                    self.read_results.push_back((read as u32, completion.result()));
                }
                (token, false) => report(token),
                (_, true) if events & (WRITABLE | BROKEN) == 0 => {}
                (token, true) => {
                    self.backlog.push_back(cancellation(token));
                    report(token);
                }
            }
        }
    }
}

fn watch_doorbell(doorbell: RawFd) -> squeue::Entry {
    opcode::PollAdd::new(Fd(doorbell), READABLE).multi(true).build().user_data(DOORBELL)
}

/// `PollRemove` would fail for a request that is being woken, and could leave it armed.
fn cancellation(token: Token) -> squeue::Entry {
    opcode::AsyncCancel::new(token).build().user_data(CANCELLATION)
}
