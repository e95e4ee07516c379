//! Lets tasks wait for a core's next idle point, to batch drive writes.
//!
//! A drive write has a nearly fixed cost, mostly two wake-ups of the drive's thread. Starting it
//! early gains nothing while the core has requests that will join it. All waiters resume together,
//! so the drives of an erasure set write the same requests at the same time.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;

use super::doorbell::Doorbell;
use super::timer::yield_now;
use crate::progress::Progress;

/// The longest wait for an idle point on a core that is always busy.
const WAIT_MAX: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct IdlePoints {
    passed: Progress,
    is_awaited: Cell<bool>,
    watching: AtomicWaker,
    /// How often the core has answered its bell: that is work too, and no beat.
    answers: Cell<u64>,
}

impl IdlePoints {
    pub(super) async fn next(&self) {
        self.is_awaited.set(true);
        self.watching.wake();
        self.passed.wait(self.passed.reached() + 1).await.expect("idle points do not fail");
    }

    pub(super) fn note_answer(&self) {
        self.answers.update(|answers| answers + 1);
    }

    /// A task of its own, which never ends and does not beat.
    #[expect(clippy::disallowed_methods, reason = "this is behind the seam")]
    pub(super) async fn keep_watching(&self, doorbell: &Doorbell) {
        loop {
            poll_fn(|context| {
                self.watching.register(context.waker());
                if self.is_awaited.get() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            let (began, work) = (Instant::now(), || (doorbell.beats(), self.answers.get()));
            loop {
                let before = work();
                yield_now().await;
                if work() == before || began.elapsed() >= WAIT_MAX {
                    break;
                }
            }
            self.is_awaited.set(false);
            self.passed.advance(self.passed.reached() + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::runtime::tests::on_one_core;
    use crate::seam::{Clock, Spawn};

    #[test]
    fn an_idle_point_follows_runnable_work_even_on_a_busy_core() {
        on_one_core(|runtime| async move {
            let steps = Rc::new(Cell::new(0));
            let (counted, clock) = (Rc::clone(&steps), runtime.clone());
            runtime.spawn(async move {
                loop {
                    counted.update(|steps| steps + 1);
                    clock.sleep(Duration::ZERO).await;
                }
            });
            runtime.idle_point().await;
            assert!(steps.get() > 0, "nothing was waited for");
        });
    }
}
