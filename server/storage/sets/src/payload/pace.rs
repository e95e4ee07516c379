//! Decides whether a client is too slow for the memory that its transfer holds.
//!
//! By Little's law, a budget whose holders each wait `t` for their clients moves at most budget / `t`
//! bytes per second. A transfer is slow if that would be less than any core can do. The same client may
//! therefore be slow for a small budget and fast enough for a large one.

use std::time::Duration;

use basalt_engine::seam::Random;

use super::admission::Admission;

/// What a fully used budget must move.
const TURNOVER_BYTES_PER_SECOND: f64 = (128 << 20) as f64;
/// A shorter jitter is not worth a timer.
const JITTER_MIN: Duration = Duration::from_millis(100);
const JITTER_MAX: Duration = Duration::from_secs(2);

/// A random delay for the next drive I/O of a slow transfer, whose socket covers `buffered` of its client's time.
/// Clients that start together at one rate would otherwise reach the drives in bursts, which delay other requests.
pub fn jitter(random: &impl Random, buffered: Duration) -> Option<Duration> {
    let micros = buffered.min(JITTER_MAX).as_micros() as u64;
    (buffered >= JITTER_MIN).then(|| Duration::from_micros(random.random_u64() % micros))
}

/// How far one transfer is behind its minimum rate.
pub struct Pace {
    budget: Admission,
    seconds_per_byte: f64,
    lag: Duration,
}

impl Pace {
    /// The lag that any transfer may have, and the interval at which one that waits is checked.
    pub const GRACE: Duration = Duration::from_millis(100);

    /// For a transfer that holds its memory while `window_bytes` pass.
    pub fn new(budget: &Admission, window_bytes: u64) -> Self {
        let hold_seconds = budget.limit_bytes() as f64 / TURNOVER_BYTES_PER_SECOND;
        let seconds_per_byte = hold_seconds / window_bytes.max(1) as f64;
        Self { budget: budget.clone(), seconds_per_byte, lag: Duration::ZERO }
    }

    /// The client moved `bytes` after the server had `waited` for it.
    pub fn record(&mut self, waited: Duration, bytes: usize) {
        self.lag += waited;
        if !self.lag.is_zero() {
            let earned = Duration::try_from_secs_f64(self.seconds_per_byte * bytes as f64);
            self.lag =
                self.lag.saturating_sub(earned.unwrap_or(Duration::MAX)).min(2 * Self::GRACE);
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.lag >= Self::GRACE
    }

    /// Whether the transfer must give back the `held_bytes` that it has, after `waiting` for its
    /// client since the last record. Slow transfers share half of the budget, unless one is alone.
    pub fn must_yield(&self, waiting: Duration, held_bytes: u64) -> bool {
        let is_crowded = || !self.budget.has_plenty(0) && self.budget.admitted_bytes() > held_bytes;
        self.lag + waiting >= Self::GRACE && (self.budget.is_waited_for() || is_crowded())
    }
}
