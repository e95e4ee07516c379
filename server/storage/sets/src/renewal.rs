//! Renews a core's leases in the background, so that requests do not wait for them.
//!
//! Frequent requests renew an aging lease themselves. Requests that are further apart than the
//! lease would always find it expired, so a timer renews it until they stop.
//!
//! Invariant: a renewal is an ordinary read. It never extends a lease beyond its usual length from
//! the start of that read, so writers wait no longer for it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment, Spawn};
use futures_util::future::LocalBoxFuture;

/// A value in use is read again at this age, which is half of its lease.
pub const RENEW_AFTER: Duration = Duration::from_millis(200);
/// A value is in use for this long after a request.
const IN_USE_FOR: Duration = Duration::from_secs(2);

/// Limits how many leases of one core have a timer.
#[derive(Clone)]
pub struct RenewalTimers(Rc<Cell<usize>>);

impl RenewalTimers {
    pub fn new(count: usize) -> Self {
        Self(Rc::new(Cell::new(count)))
    }

    pub(crate) fn free(&self) -> usize {
        self.0.get()
    }
}

/// The renewals of one lease, of which at most one runs at a time.
#[derive(Default)]
pub struct Renewal {
    used_at: Cell<Option<Moment>>,
    is_running: Cell<bool>,
}

impl Renewal {
    /// Starts a renewal, unless one is running or scheduled. `read` returns whether it has renewed
    /// the lease. After a failure the next request reads the value itself, and reports the error.
    pub fn start(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        read: impl FnOnce() -> LocalBoxFuture<'static, bool>,
    ) {
        if !self.is_running.replace(true) {
            let (this, read) = (self.clone(), read());
            runtime.spawn(async move {
                read.await;
                this.is_running.set(false);
            });
        }
    }

    /// Notes that a request uses the value. If the lease `has_expired` since a recent request, this
    /// starts a timer, which calls the result of `reader` like the `read` of [`Self::start`].
    pub fn note_use<R: Fn() -> LocalBoxFuture<'static, bool> + 'static>(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        timers: &RenewalTimers,
        has_expired: bool,
        reader: impl FnOnce() -> R,
    ) {
        let now = runtime.now();
        let pause = self.used_at.replace(Some(now)).map(|before| now.since(before));
        // A single request, or a single burst, starts no timer.
        let recurs = pause.is_some_and(|pause| (RENEW_AFTER..IN_USE_FOR).contains(&pause));
        if !has_expired || !recurs || timers.0.get() == 0 || self.is_running.replace(true) {
            return;
        }
        timers.0.update(|free| free - 1);
        let (this, clock, timers, read) = (self.clone(), runtime.clone(), timers.clone(), reader());
        runtime.spawn(async move {
            // The request itself makes the first read.
            let mut read_at = now;
            loop {
                clock.sleep(RENEW_AFTER.saturating_sub(clock.now().since(read_at))).await;
                read_at = clock.now();
                let is_used = this.used_at.get().is_some_and(|at| read_at.since(at) < IN_USE_FOR);
                if !is_used || !read().await {
                    break;
                }
            }
            this.is_running.set(false);
            timers.0.update(|free| free + 1);
        });
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;
    use futures_util::FutureExt;

    use super::*;

    /// The timed renewals in each of ten seconds, if 100 expired leases are used in the first `seconds`.
    fn renewals(timers: usize, seconds: usize, succeeds: bool) -> Vec<usize> {
        let simulation = Simulation::new(1);
        let runtime = RuntimeHandle::from(simulation.group());
        let (limit, reads) = (RenewalTimers::new(timers), Rc::new(Cell::new(0)));
        let leases: [Rc<Renewal>; 100] = std::array::from_fn(|_| Rc::default());
        let reader = || {
            let reads = reads.clone();
            move || {
                reads.update(|count| count + 1);
                std::future::ready(succeeds).boxed_local()
            }
        };
        let second = |second| {
            for lease in leases.iter().filter(|_| second < seconds) {
                lease.note_use(&runtime, &limit, true, reader);
            }
            simulation.run_for(Duration::from_millis(1010));
            reads.take()
        };
        let counts = (0..10).map(second).collect();
        assert_eq!(limit.0.get(), timers, "every timer has ended");
        counts
    }

    #[test]
    fn timers_are_limited_and_end_two_seconds_after_the_last_use() {
        assert_eq!(renewals(8, 5, true), [0, 40, 40, 40, 40, 40, 0, 0, 0, 0]);
    }

    #[test]
    fn a_single_use_starts_no_timer() {
        assert_eq!(renewals(8, 1, true), [0; 10]);
    }

    #[test]
    fn a_failed_read_ends_its_timer() {
        assert_eq!(renewals(8, 2, false), [0, 8, 0, 0, 0, 0, 0, 0, 0, 0]);
    }
}
