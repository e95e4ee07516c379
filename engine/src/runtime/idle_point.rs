//! Lets tasks wait for a core's next idle point, to batch drive writes.
//!
//! A drive write has a nearly fixed cost, mostly two wake-ups of the drive's thread. Starting it
//! early gains nothing while the core has requests that will join it. All waiters resume together,
//! so the drives of an erasure set write the same requests at the same time.

use std::cell::Cell;
use std::time::Duration;

use super::timer;
use crate::progress::Progress;
use crate::seam::Moment;

/// The longest wait for an idle point on a core that is always busy.
const WAIT_MAX: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct IdlePoints {
    passed: Progress,
    /// Set while a task waits.
    deadline: Cell<Option<Moment>>,
}

impl IdlePoints {
    pub(super) async fn next(&self) {
        self.deadline.update(|deadline| deadline.or_else(|| Some(timer::now().plus(WAIT_MAX))));
        self.passed.wait(self.passed.reached() + 1).await.expect("idle points do not fail");
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.deadline.get().is_some()
    }

    /// Whether the waiting tasks must resume even if the core is busy.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        self.deadline.get().is_some_and(|deadline| deadline <= now)
    }

    /// Resumes the waiting tasks.
    pub(super) fn pass(&self) {
        if self.deadline.take().is_some() {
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
