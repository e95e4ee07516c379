//! Wakes a core from other threads.
//!
//! Any thread that queues work for a core rings its doorbell: for a drive completion, a message, a
//! woken task, a returned buffer or a signal. The core ([`super::event_loop`]) then polls every
//! source. It acknowledges *before* polling, so work queued after the poll rings again.
//!
//! The doorbell is one atomic state and an eventfd that the core's reactor watches. The core goes
//! to sleep only by changing the state from [`AWAKE`] to [`ASLEEP`], and the thread that changes it
//! from there to [`RUNG`] writes to the eventfd. So no ring is lost, a sleep costs at most one
//! write, and ringing a busy core costs no system call.

use std::cell::RefCell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU8, AtomicU64, Ordering};
use std::task::Waker;

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
const RUNG: u8 = 2;

/// In the place of a thread's number.
const NOT_YET: libc::pid_t = 0;
const ENDED: libc::pid_t = -1;

/// On a cache line of its own: the core writes it at every poll of a task, while others ring.
#[repr(align(128))]
struct PollCounter(AtomicU64);

/// The part of a core that other threads may touch.
pub(super) struct Doorbell {
    bell: OwnedFd,
    state: AtomicU8,
    /// Advances when the core polls a task or its reactor.
    beats: PollCounter,
    /// The thread of the core while its executor runs, [`NOT_YET`] before and [`ENDED`] after.
    thread: AtomicI32,
}

impl Doorbell {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            bell: eventfd()?,
            state: AtomicU8::new(AWAKE),
            beats: PollCounter(AtomicU64::new(0)),
            thread: AtomicI32::new(NOT_YET),
        })
    }

    /// Makes the core look, soon. What it is to find must be in place before the call.
    pub(super) fn ring(&self) {
        if self.state.swap(RUNG, Ordering::SeqCst) == ASLEEP {
            add_to_eventfd(&self.bell, 1);
        }
    }

    /// Announces that the core will sleep. Returns false if it must not, because it was rung.
    pub(super) fn begin_sleep(&self) -> bool {
        self.state.compare_exchange(AWAKE, ASLEEP, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Ends a sleep, if there was one. Returns whether the core was rung since the last call.
    pub(super) fn acknowledge(&self) -> bool {
        self.state.swap(AWAKE, Ordering::SeqCst) == RUNG
    }

    pub(super) fn is_asleep(&self) -> bool {
        self.state.load(Ordering::SeqCst) == ASLEEP
    }

    /// The eventfd. It is never read, so it must be watched edge-triggered.
    pub(super) fn descriptor(&self) -> RawFd {
        self.bell.as_raw_fd()
    }

    /// One store: the core is the only writer.
    pub(super) fn beat(&self) {
        let beats = self.beats.0.load(Ordering::Relaxed);
        self.beats.0.store(beats.wrapping_add(1), Ordering::Relaxed);
    }

    pub(super) fn beats(&self) -> u64 {
        self.beats.0.load(Ordering::Relaxed)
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

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read;

    use super::*;

    #[test]
    fn ringing_a_sleeping_core_repeatedly_costs_one_write() {
        let doorbell = Doorbell::new().unwrap();
        doorbell.ring();
        assert!(!doorbell.begin_sleep(), "the ring would be lost");
        assert!(doorbell.acknowledge());
        assert!(doorbell.begin_sleep());
        (0..3).for_each(|_| doorbell.ring());
        assert!(doorbell.acknowledge());
        assert!(!doorbell.acknowledge());

        let mut writes = [0; 8];
        File::from(doorbell.bell).read_exact(&mut writes).unwrap();
        assert_eq!(writes.iter().sum::<u8>(), 1);
    }
}
