//! Sleeping and yielding on glommio's timers.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use glommio::timer::Timer;

use crate::seam::{Clock, Random, Spawn};

/// A sleep that is shorter is only a turn left to others.
const SLEEP_MIN: Duration = Duration::from_nanos(300);

/// Longer than any sleep that is meant; keeps sums of times from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Lets other tasks and I/O in. A timer that is due when it is first looked at would not be waited
/// for, so it is begun anew until it is not; the executor then looks at I/O before it looks at
/// the timer again.
pub(super) async fn leave_a_turn() {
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
        leave_a_turn().await;
    } else {
        glommio::timer::sleep(duration.min(SLEEP_MAX)).await;
    }
}
