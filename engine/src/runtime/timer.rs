//! The monotonic clocks, and the timers of one core.
//!
//! Timers cost no system call: the earliest deadline is the timeout of the reactor's sleep. A timer
//! fires only after the reactor has polled for I/O. A sleep of zero therefore yields to I/O as well
//! as to other tasks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::seam::Moment;

/// Longer than any intended sleep; keeps the kernel's time arithmetic from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) fn now() -> Moment {
    read(libc::CLOCK_MONOTONIC)
}

/// Unlike [`now`], this clock also runs while the machine is suspended.
pub(super) fn uptime_ms() -> u64 {
    read(libc::CLOCK_BOOTTIME).0 / 1_000_000
}

fn read(clock: libc::clockid_t) -> Moment {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid place for the answer.
    let code = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert_eq!(code, 0, "every Linux has both monotonic clocks");
    let seconds = u64::try_from(time.tv_sec).expect("the clock starts at zero");
    let nanos = u64::try_from(time.tv_nsec).expect("a part of a second");
    Moment(seconds * 1_000_000_000 + nanos)
}

/// A deadline, and a sequence number that makes it unique.
type TimerId = (Moment, u64);

#[derive(Default)]
pub(super) struct Timers {
    pending: RefCell<BTreeMap<TimerId, Waker>>,
    started: Cell<u64>,
}

impl Timers {
    /// The duration counts from the first poll, which always suspends.
    pub(super) fn sleep(&self, duration: Duration) -> Sleep<'_> {
        Sleep { timers: self, duration: duration.min(SLEEP_MAX), id: None }
    }

    pub(super) fn next_deadline(&self) -> Option<Moment> {
        self.pending.borrow().first_key_value().map(|((deadline, _), _)| *deadline)
    }

    /// Fires the timers that are due, earliest first.
    pub(super) fn fire(&self, now: Moment) {
        while let Some(waker) = self.take_due(now) {
            waker.wake();
        }
    }

    fn take_due(&self, now: Moment) -> Option<Waker> {
        let mut pending = self.pending.borrow_mut();
        pending.first_entry().filter(|first| first.key().0 <= now).map(|first| first.remove())
    }

    fn start(&self, duration: Duration, waker: &Waker) -> TimerId {
        self.started.update(|started| started + 1);
        let id = (now().plus(duration), self.started.get());
        self.pending.borrow_mut().insert(id, waker.clone());
        id
    }
}

pub(super) struct Sleep<'a> {
    timers: &'a Timers,
    duration: Duration,
    /// Set by the first poll.
    id: Option<TimerId>,
}

impl Future for Sleep<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let timers = self.timers;
        match self.id {
            None => self.id = Some(timers.start(self.duration, context.waker())),
            Some(id) => match timers.pending.borrow_mut().get_mut(&id) {
                Some(waker) => waker.clone_from(context.waker()),
                None => return Poll::Ready(()),
            },
        }
        Poll::Pending
    }
}

impl Drop for Sleep<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.timers.pending.borrow_mut().remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use futures_util::FutureExt;

    use super::*;

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// A timeout is polled whenever its connection makes progress.
    #[test]
    fn a_dropped_sleep_leaves_no_timer_however_often_it_was_polled() {
        let (timers, woken) = (Timers::default(), Arc::new(Woken(AtomicBool::new(false))));
        let waker = Waker::from(Arc::clone(&woken));
        let mut sleeping = timers.sleep(Duration::MAX);
        for _ in 0..1000 {
            assert!(sleeping.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        }
        drop((sleeping, waker));
        assert!(!woken.0.load(Ordering::Relaxed));
        assert_eq!(Arc::strong_count(&woken), 1, "timers still hold the waker");
    }

    #[test]
    fn a_timer_wakes_its_latest_waker_at_its_deadline() {
        let (timers, woken) = (Timers::default(), Arc::new(Woken(AtomicBool::new(false))));
        let waker = Waker::from(Arc::clone(&woken));
        let (mut late, mut early) = (timers.sleep(Duration::MAX), timers.sleep(Duration::ZERO));
        assert!((&mut late).now_or_never().is_none() && (&mut early).now_or_never().is_none());
        assert!(early.poll_unpin(&mut Context::from_waker(&waker)).is_pending());

        let deadline = timers.next_deadline().unwrap();
        timers.fire(Moment(deadline.0 - 1));
        assert!(!woken.0.load(Ordering::Relaxed));
        timers.fire(deadline);
        assert!(woken.0.load(Ordering::Relaxed));
        assert!(early.now_or_never().is_some() && late.now_or_never().is_none());
    }
}
