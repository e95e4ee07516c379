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
