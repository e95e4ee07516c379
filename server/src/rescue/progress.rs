//! When long work shows its progress, and its rate and remaining time.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};

pub(super) const INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Progress {
    clock: RuntimeHandle,
    began: Moment,
    shown: Cell<Moment>,
}

impl Progress {
    pub(super) fn new(clock: &RuntimeHandle) -> Self {
        Self { clock: clock.clone(), began: clock.now(), shown: Cell::new(clock.now()) }
    }

    pub(super) fn is_due(&self) -> bool {
        let is_due = self.clock.now().since(self.shown.get()) >= INTERVAL;
        if is_due {
            self.shown.set(self.clock.now());
        }
        is_due
    }

    /// Per second.
    pub(super) fn rate(&self, done: u64) -> u64 {
        (done as f64 / self.clock.now().since(self.began).as_secs_f64().max(1e-3)) as u64
    }

    /// The rate of bytes, and the time that the rest takes at that rate.
    pub(super) fn speed(&self, done_bytes: u64, left_bytes: u64) -> String {
        crate::progress::speed(self.rate(done_bytes), left_bytes)
    }
}
