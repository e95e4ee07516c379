//! A core's handle to the threads of one data file, on either backend.
//!
//! The core and these threads run on one CPU, so an immediate wake-up would preempt the core for
//! every operation. The core wakes them after its other tasks have run ([`PendingWakeups`]).

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::task::Waker;

use super::call::Call;
use super::submitter::{self, Submitter};
use super::workers::{self, Workers};
use crate::runtime::backend::Backend;
use crate::runtime::doorbell::Doorbell;

/// The calls of a drive that its threads and the kernel have at a time.
pub(super) const AT_ONCE_MAX: usize = 256;

/// When it is dropped, the threads close the file and end.
pub(super) enum DriveThreads {
    Submitter(Submitter),
    Workers(Workers),
}

/// The work of the thread that opened the file. It returns when the handle is dropped.
pub(super) type Serve = Box<dyn FnOnce()>;

impl DriveThreads {
    /// Must be called on the thread that will run the returned function. Results ring `home`.
    pub(super) fn new(
        backend: Backend,
        file: File,
        home: Arc<Doorbell>,
    ) -> io::Result<(Self, Serve)> {
        Ok(match backend {
            Backend::IoUring => {
                let (submitter, thread) = submitter::make(file.as_raw_fd(), home)?;
                (Self::Submitter(submitter), Box::new(move || thread.serve(file)))
            }
            Backend::Epoll => {
                let (workers, first) = workers::make(file, home);
                (Self::Workers(workers), Box::new(move || first.serve()))
            }
        })
    }

    /// Hands over a call. At most [`AT_ONCE_MAX`] may be without a result.
    ///
    /// # Safety
    /// All memory that the call points to stays valid, and in its place, until the result was taken.
    pub(super) unsafe fn hand_over(&self, id: u32, call: Call, wakeups: &PendingWakeups) {
        // SAFETY: both have this function's contract.
        let waker = unsafe {
            match self {
                Self::Submitter(submitter) => submitter.hand_over(id, call),
                Self::Workers(workers) => workers.hand_over(id, call),
            }
        };
        wakeups.wakers.borrow_mut().extend(waker);
    }

    /// The number of a call that has ended, with a count or a negated error number.
    pub(super) fn answer(&self) -> Option<(u32, i32)> {
        match self {
            Self::Submitter(submitter) => submitter.answer(),
            Self::Workers(workers) => workers.answer(),
        }
    }
}

/// Sleeping threads for which the core has queued work.
#[derive(Default)]
pub(super) struct PendingWakeups {
    wakers: RefCell<Vec<Waker>>,
}

impl PendingWakeups {
    pub(super) fn wake(&self) {
        self.wakers.borrow_mut().drain(..).for_each(Waker::wake);
    }
}
