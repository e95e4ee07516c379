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
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;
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
const ERROR_PAUSE: Duration = Duration::from_millis(100);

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
    file: RawFd,
    has_failed: bool,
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
    let submitter_thread = SubmitterThread {
        shared: Arc::clone(&shared),
        kernel: new_ring()?,
        listening: false,
        file,
        has_failed: false,
    };
    Ok((Submitter { file, shared }, submitter_thread))
}

impl SubmitterThread {
    /// The life of the thread. The file is closed at its end, after the ring.
    pub(super) fn serve(mut self, file: File) {
        // A panic must leave the file open: the core still uses its descriptor, and the kernel
        // would give that number to another file.
        let file = ManuallyDrop::new(file);
        while !self.shared.ending.load(Ordering::SeqCst) {
            self.turn();
        }
        drop(self);
        drop(ManuallyDrop::into_inner(file));
    }

    /// Submits the queued operations, waits for a completion and passes on the results.
    fn turn(&mut self) {
        self.fill();
        // The flag is set before the queue is checked, so a later entry rings the bell.
        self.shared.asleep.store(true, Ordering::SeqCst);
        let ending = self.shared.ending.load(Ordering::SeqCst);
        let wanted = usize::from(self.shared.entries.is_empty() && !ending);
        let entered = self.kernel.submit_and_wait(wanted);
        self.shared.asleep.store(false, Ordering::SeqCst);
        self.has_failed &= entered.is_err();
        if let Err(error) = entered {
            match error.raw_os_error() {
                // Completions that did not fit are taken in now.
                Some(libc::EINTR | libc::EBUSY) => {}
                Some(libc::EAGAIN) => thread::sleep(NO_MEMORY_PAUSE),
                _ => self.pause_after(&error),
            }
        }
        self.collect();
    }

    /// Pending operations cannot be failed, because the kernel may still use their memory. If the
    /// error lasts, the drive goes offline like one that hangs.
    fn pause_after(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.has_failed, true) {
            let file =
                std::fs::read_link(format!("/proc/self/fd/{}", self.file)).unwrap_or_default();
            tracing::error!(
                file = %file.display(),
                %error,
                "io_uring rejects a drive's operations; will retry. If the drive goes offline, restart the node"
            );
        }
        thread::sleep(ERROR_PAUSE);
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

#[cfg(test)]
mod tests {
    use std::os::fd::BorrowedFd;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    /// A submitter with one queued operation.
    fn submitter(file: &File, id: u64) -> Option<(Submitter, SubmitterThread)> {
        let made = make(file.as_raw_fd(), Arc::new(Doorbell::new().unwrap()));
        let made = made.inspect_err(|error| println!("SKIPPED: no io_uring: {error}")).ok()?;
        made.0.shared.entries.push(opcode::Nop::new().build().user_data(id)).unwrap();
        Some(made)
    }

    #[test]
    fn an_operation_is_answered_after_io_uring_has_rejected_it() {
        let file = tempfile::tempfile().unwrap();
        let Some((submitter, mut thread)) = submitter(&file, 7) else { return };
        let ring = thread.kernel.as_raw_fd();
        // SAFETY: `thread` keeps the descriptor open.
        let original = unsafe { BorrowedFd::borrow_raw(ring) }.try_clone_to_owned().unwrap();
        for (target, answer) in [(file.as_raw_fd(), None), (original.as_raw_fd(), Some((7, 0)))] {
            // SAFETY: this test owns both descriptors.
            assert_eq!(unsafe { libc::dup2(target, ring) }, ring);
            thread.turn();
            assert_eq!(submitter.answer(), answer);
        }
    }

    #[test]
    fn a_panic_leaves_the_file_open() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.lock().unwrap();
        // No operation has such a number.
        let Some((_submitter, thread)) = submitter(&file, 1 << 40) else { return };
        assert!(catch_unwind(AssertUnwindSafe(|| thread.serve(file))).is_err());
        assert!(File::open(&path).unwrap().try_lock().is_err());
    }
}
