//! One core's estimate of the recent queueing delay between cores.
//!
//! When an erasure set spans several cores, a drive on a busy core replies later than its peers.
//! The drive is not at fault, and skipping it would cost space and healing. Latency up to the
//! queueing delay therefore counts as normal.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::seam::Moment;

/// The estimate halves after each such period.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// The cap on the estimate. It is better to skip the drives of a core that is slower than this.
const WAIT_MAX: Duration = Duration::from_millis(50);

#[derive(Default, Debug)]
pub struct QueueingDelay {
    longest: Cell<(Duration, Moment)>,
}

impl QueueingDelay {
    /// Records the queueing delay of one request and its reply.
    pub fn note(&self, waited: Duration, now: Moment) {
        if waited >= self.at(now) {
            self.longest.set((waited.min(WAIT_MAX), now));
        }
    }

    pub fn at(&self, now: Moment) -> Duration {
        let (waited, then) = self.longest.get();
        let halvings = now.since(then).as_secs() / HALF_LIFE.as_secs();
        waited / (1 << halvings.min(31))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_the_longest_wait_up_to_a_limit_and_decays() {
        let (queueing_delay, now, ms) =
            (QueueingDelay::default(), Moment::default(), Duration::from_millis);
        [ms(1), ms(8), ms(2)].into_iter().for_each(|waited| queueing_delay.note(waited, now));
        let after = |lives: u32| queueing_delay.at(now.plus(lives * HALF_LIFE));
        assert_eq!([0, 1, 3, 1000].map(after), [8, 4, 1, 0].map(ms));
        queueing_delay.note(ms(9000), now);
        assert_eq!(after(0), WAIT_MAX);
    }
}
