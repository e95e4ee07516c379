//! Wakes a core from other threads.
//!
//! Each core has an eventfd, its doorbell, on which the executor keeps one read pending. The
//! watchdog writes to it, as does any thread that queues work for the core: a drive completion, a
//! message, a returned buffer or a signal. The reading task ([`super::event_loop`]) then polls
//! every source.
//!
//! A thread sets `rung` first and writes only if it was clear, so a burst costs one write. The core
//! clears `rung` *before* polling, so work queued after the poll wakes it again.

use std::cell::RefCell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::task::Waker;

use glommio::io::BufferedFile;

/// In the place of a thread's number.
const NOT_YET: libc::pid_t = 0;
const ENDED: libc::pid_t = -1;

/// On a cache line of its own: the core writes it at every poll of a task, while others ring.
#[repr(align(128))]
struct PollCounter(AtomicU64);

/// The part of a core that other threads may touch.
pub(super) struct Doorbell {
    bell: OwnedFd,
    rung: AtomicBool,
    /// Moves when a task of the core is polled.
    beats: PollCounter,
    /// The watchdog rang and the core has not answered yet.
    asked: AtomicBool,
    /// The thread of the core while its executor runs, [`NOT_YET`] before and [`ENDED`] after.
    thread: AtomicI32,
}

impl Doorbell {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            bell: eventfd()?,
            rung: AtomicBool::new(false),
            beats: PollCounter(AtomicU64::new(0)),
            asked: AtomicBool::new(false),
            thread: AtomicI32::new(NOT_YET),
        })
    }

    /// Makes the core look, soon. What it is to find must be in place before the call.
    pub(super) fn ring(&self) {
        if !self.rung.swap(true, Ordering::SeqCst) {
            add_to_eventfd(&self.bell, 1);
        }
    }

    /// Called by the core before it polls its event sources.
    pub(super) fn acknowledge(&self) {
        self.rung.swap(false, Ordering::SeqCst);
        self.asked.store(false, Ordering::SeqCst);
    }

    /// Completes the core's pending read, even if the doorbell was already rung.
    pub(super) fn force_ring(&self) {
        add_to_eventfd(&self.bell, 1);
    }

    /// A duplicate of the eventfd, for the core's executor to read.
    pub(super) fn open_reader(&self) -> io::Result<BufferedFile> {
        let own = self.bell.try_clone()?;
        // SAFETY: the descriptor was just duplicated; the file becomes its only owner.
        Ok(unsafe { BufferedFile::from_raw_fd(own.into_raw_fd()) })
    }

    /// One store: the core is the only writer.
    pub(super) fn beat(&self) {
        let beats = self.beats.0.load(Ordering::Relaxed);
        self.beats.0.store(beats.wrapping_add(1), Ordering::Relaxed);
    }

    pub(super) fn beats(&self) -> u64 {
        self.beats.0.load(Ordering::Relaxed)
    }

    /// Asks the core to answer; see [`Self::is_asked`].
    pub(super) fn ask(&self) {
        self.asked.store(true, Ordering::SeqCst);
        self.ring();
    }

    /// Whether the last [`Self::ask`] is still without an answer.
    pub(super) fn is_asked(&self) -> bool {
        self.asked.load(Ordering::SeqCst)
    }

    /// Called on the thread of the core, when its executor is about to run.
    pub(super) fn begin(&self) {
        // SAFETY: plain system call.
        self.thread.store(unsafe { libc::gettid() }, Ordering::SeqCst);
    }

    /// Marks the core as stopped.
    pub(super) fn end(&self) {
        self.thread.store(ENDED, Ordering::SeqCst);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.thread.load(Ordering::SeqCst) == ENDED
    }

    /// The thread of the core while its executor runs.
    pub(super) fn thread(&self) -> Option<libc::pid_t> {
        Some(self.thread.load(Ordering::SeqCst)).filter(|&thread| thread > NOT_YET)
    }
}

/// The tasks of a core that wait for its doorbell.
pub(super) struct DoorbellWaiters {
    doorbell: Arc<Doorbell>,
    wakers: RefCell<Vec<Waker>>,
}

impl DoorbellWaiters {
    pub(super) fn new(doorbell: Arc<Doorbell>) -> Self {
        Self { doorbell, wakers: RefCell::default() }
    }

    /// The doorbell that another thread rings to wake these tasks.
    pub(super) fn doorbell(&self) -> Arc<Doorbell> {
        Arc::clone(&self.doorbell)
    }

    /// Wakes the task once, at the next ring.
    pub(super) fn register(&self, waker: &Waker) {
        let mut wakers = self.wakers.borrow_mut();
        // A task that is polled often while it waits must not fill the list.
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
    }

    pub(super) fn wake_all(&self) {
        self.wakers.take().into_iter().for_each(Waker::wake);
    }
}

pub(super) fn eventfd() -> io::Result<OwnedFd> {
    // SAFETY: plain system call.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just made and belongs to nobody else.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

pub(super) fn add_to_eventfd(fd: &OwnedFd, count: u64) {
    loop {
        // SAFETY: `count` is valid for eight bytes of reading.
        let written = unsafe { libc::write(fd.as_raw_fd(), (&raw const count).cast(), 8) };
        if written == 8 {
            return;
        }
        let error = io::Error::last_os_error();
        assert_eq!(error.kind(), io::ErrorKind::Interrupted, "an eventfd takes a write: {error}");
    }
}
