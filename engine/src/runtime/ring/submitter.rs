//! The thread that submits one drive's operations to io_uring.
//!
//! Only this thread opens the drive's file, owns its io_uring ring, and closes both. Per-thread
//! blocking and limits in the kernel (a submission that waits for the file system, the ring's
//! workers) therefore affect only this drive.
//!
//! The core and the thread share two lock-free queues. The thread sleeps only in the kernel,
//! waiting for a completion. The core wakes it through a descriptor that the ring polls, only if
//! the thread has flagged itself asleep.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::{io, thread};

use crossbeam_queue::ArrayQueue;
use io_uring::types::Fd;
use io_uring::{IoUring, cqueue, opcode, squeue};

use super::super::doorbell::{Doorbell, add_to_eventfd, eventfd};
use super::super::uring::{NO_MEMORY_PAUSE, new_ring};
use super::call::Call;
use super::threads::AT_ONCE_MAX;

/// In the place of an operation's number.
const BELL: u64 = u64::MAX;

/// What a core and the submitter of one of its drives share.
struct Shared {
    /// To the kernel. Neither queue can be full: see [`AT_ONCE_MAX`].
    entries: ArrayQueue<squeue::Entry>,
    /// From the kernel: the number of an operation, and its answer.
    answers: ArrayQueue<(u32, i32)>,
    bell: OwnedFd,
    /// The thread is about to sleep, or does.
    asleep: AtomicBool,
    ending: AtomicBool,
    home: Arc<Doorbell>,
}

/// The core's end. When it is dropped, the thread closes the file and ends.
pub(super) struct Submitter {
    file: RawFd,
    shared: Arc<Shared>,
}

impl Submitter {
    /// Returns a waker if the thread sleeps.
    ///
    /// # Safety
    /// All memory that the call points to stays valid, and in its place, until the answer was taken.
    pub(super) unsafe fn hand_over(&self, id: u32, call: Call) -> Option<Waker> {
        let entry = call.submission(self.file).user_data(u64::from(id));
        self.shared.entries.push(entry).expect("no more than fit");
        self.shared.is_to_be_woken().then(|| Arc::clone(&self.shared).into())
    }

    pub(super) fn answer(&self) -> Option<(u32, i32)> {
        self.shared.answers.pop()
    }
}

impl Drop for Submitter {
    fn drop(&mut self) {
        self.shared.ending.store(true, Ordering::SeqCst);
        add_to_eventfd(&self.shared.bell, 1);
    }
}

impl Shared {
    fn is_to_be_woken(&self) -> bool {
        // Orders what was left for the thread before the look whether it sleeps.
        self.asleep.swap(false, Ordering::SeqCst)
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        add_to_eventfd(&self.bell, 1);
    }
}

/// The thread's end.
pub(super) struct SubmitterThread {
    shared: Arc<Shared>,
    kernel: IoUring,
    /// The kernel tells when the bell is rung.
    listening: bool,
}

/// Must be called on the thread that is to serve.
pub(super) fn make(file: RawFd, home: Arc<Doorbell>) -> io::Result<(Submitter, SubmitterThread)> {
    let shared = Arc::new(Shared {
        entries: ArrayQueue::new(AT_ONCE_MAX),
        answers: ArrayQueue::new(AT_ONCE_MAX),
        bell: eventfd()?,
        asleep: AtomicBool::new(false),
        ending: AtomicBool::new(false),
        home,
    });
    let submitter_thread =
        SubmitterThread { shared: Arc::clone(&shared), kernel: new_ring()?, listening: false };
    Ok((Submitter { file, shared }, submitter_thread))
}

impl SubmitterThread {
    /// The life of the thread. The file is closed at its end, after the ring.
    pub(super) fn serve(mut self, file: File) {
        while !self.shared.ending.load(Ordering::SeqCst) {
            self.fill();
            // First say that we sleep, then look: what is left in between is seen, or rings.
            self.shared.asleep.store(true, Ordering::SeqCst);
            let ending = self.shared.ending.load(Ordering::SeqCst);
            let wanted = usize::from(self.shared.entries.is_empty() && !ending);
            let entered = self.kernel.submit_and_wait(wanted);
            self.shared.asleep.store(false, Ordering::SeqCst);
            if let Err(error) = entered {
                match error.raw_os_error() {
                    // Completions that did not fit are taken in now.
                    Some(libc::EINTR | libc::EBUSY) => {}
                    Some(libc::EAGAIN) => thread::sleep(NO_MEMORY_PAUSE),
                    _ => panic!("the kernel refuses submissions: {error}"),
                }
            }
            self.collect();
        }
        drop(self);
        drop(file);
    }

    /// Moves what was handed over into the submission queue, as far as it fits.
    fn fill(&mut self) {
        let mut queue = self.kernel.submission();
        if !self.listening && !queue.is_full() {
            let bell = Fd(self.shared.bell.as_raw_fd());
            let events = u32::try_from(libc::POLLIN).expect("a small constant");
            let poll = opcode::PollAdd::new(bell, events).multi(true).build().user_data(BELL);
            // SAFETY: the entry points to no memory; the descriptor outlives the ring.
            unsafe { queue.push(&poll) }.expect("the queue is not full");
            self.listening = true;
        }
        while !queue.is_full() {
            let Some(entry) = self.shared.entries.pop() else { return };
            // SAFETY: who handed it over keeps its memory until the answer; the file is open for as
            // long as this thread serves.
            unsafe { queue.push(&entry) }.expect("the queue is not full");
        }
    }

    fn collect(&mut self) {
        let mut any = false;
        for entry in self.kernel.completion() {
            if entry.user_data() == BELL {
                self.listening = cqueue::more(entry.flags());
                continue;
            }
            let id = u32::try_from(entry.user_data()).expect("the number of an operation");
            self.shared.answers.push((id, entry.result())).expect("no more than were handed over");
            any = true;
        }
        if any {
            self.shared.home.ring();
        }
    }
}
