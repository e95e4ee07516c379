//! Sleeping and yielding on glommio's timers.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use glommio::timer::Timer;

/// A sleep that is shorter is only a turn left to others.
const SLEEP_MIN: Duration = Duration::from_nanos(300);

/// Longer than any sleep that is meant; keeps sums of times from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Yields to other tasks and I/O. A timer that is already due at its first poll does not suspend,
/// so it is restarted until it is pending. The executor then polls I/O before the timer.
pub(super) async fn yield_now() {
    let mut delay = SLEEP_MIN;
    let mut timer = Timer::new(delay);
    let mut waited = false;
    poll_fn(|context| {
        while Pin::new(&mut timer).poll(context).is_ready() {
            if waited {
                return Poll::Ready(());
            }
            delay *= 2;
            timer = Timer::new(delay);
        }
        waited = true;
        Poll::Pending
    })
    .await;
}

pub(super) async fn sleep(duration: Duration) {
    if duration < SLEEP_MIN {
        yield_now().await;
    } else {
        glommio::timer::sleep(duration.min(SLEEP_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake, Waker};

    use super::*;
    use crate::runtime::tests::on_one_core;

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// A timeout is polled whenever its connection makes progress. glommio-ng 0.12 fails this test:
    /// it registers a timer at each poll and cancels only the last.
    #[test]
    fn a_dropped_sleep_leaves_no_timer_however_often_it_was_polled() {
        on_one_core(|_| async {
            let woken = Arc::new(Woken(AtomicBool::new(false)));
            let waker = Waker::from(Arc::clone(&woken));
            let mut sleeping = Box::pin(sleep(SLEEP_MAX));
            for _ in 0..1000 {
                assert!(sleeping.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            }
            drop((sleeping, waker));
            assert!(!woken.0.load(Ordering::Relaxed));
            assert_eq!(Arc::strong_count(&woken), 1, "timers still hold the waker");
        });
    }
}
