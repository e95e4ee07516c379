//! Exponential back-off with jitter. The caller counts its retries from 0 and supplies the random
//! number, so that a seed replays every delay.

use std::time::Duration;

/// Delays that start at `first` and double with each retry, up to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub first: Duration,
    pub max: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// The delay without jitter, for work that no other core or node retries at the same time.
    pub fn ceiling(self, retry: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(retry)).min(self.max)
    }

    /// The next ceiling, for a caller that stores the `previous` one. That is zero at first.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }

    /// Between half of the ceiling and all of it, so that callers that failed together spread out.
    pub fn delay(self, retry: u32, random: u64) -> Duration {
        self.ceiling(retry) / 1000 * (500 + (random % 501) as u32)
    }
}

/// Any delay below `ceiling`. Writers that conflict use this, so that one of them retries soon.
pub fn full_jitter(ceiling: Duration, random: u64) -> Duration {
    Duration::from_micros(random.checked_rem(ceiling.as_micros() as u64).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

    #[test]
    fn the_ceiling_doubles_up_to_the_maximum() {
        let ceilings = [0, 1, 3, 4, u32::MAX].map(|retry| BACKOFF.ceiling(retry).as_millis());
        assert_eq!(ceilings, [100, 200, 800, 1000, 1000]);
        let after = [0, 100, 800].map(|ms| BACKOFF.after(Duration::from_millis(ms)).as_millis());
        assert_eq!(after, [100, 200, 1000]);
    }

    #[test]
    fn jitter_covers_its_whole_range() {
        let range = |delay: fn(u64) -> Duration| {
            let delays = (0..10_000).map(|random| delay(random * 997).as_millis());
            (delays.clone().min().unwrap(), delays.max().unwrap())
        };
        assert_eq!(range(|random| BACKOFF.delay(1, random)), (100, 200));
        assert_eq!(range(|random| full_jitter(BACKOFF.first, random)), (0, 99));
        assert_eq!(range(|random| full_jitter(Duration::ZERO, random)), (0, 0));
    }
}
