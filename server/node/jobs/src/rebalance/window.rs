//! Decides what share of its budget a move uses while clients are active.
//!
//! The signal is the time of a small durable write, which waits in the same queues as a client's request: at
//! the links, the cores and the drives. The window settles where about one such probe in twenty exceeds the limit.

use std::time::Duration;

/// One job runs however small the window is, so this only bounds the time to recover.
const SHARE_MIN: f64 = 1.0 / 256.0;
const SHARE_FIRST: f64 = 1.0 / 16.0;
/// The limit, as a multiple of the usual time. A request has several rounds, and its p99 about doubles at this.
const TOLERANCE: f64 = 1.25;
/// A shorter delay is always accepted.
const DELAY_MIN: Duration = Duration::from_micros(200);
/// The factors after a probe within the limit: until the first one exceeds it, and from then on.
const INCREASE_FIRST: f64 = 1.1;
const INCREASE: f64 = 1.02;
const DECREASE: f64 = 0.7;

#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    share: f64,
    increase: f64,
    /// Zero until the usual time is known.
    limit: Duration,
}

/// A probe that ran beside the move.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub took: Duration,
    /// The share of the budget that was in flight when it began.
    pub in_flight: f64,
    /// Whether a job was waiting for the window.
    pub was_limited: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self { share: SHARE_FIRST, increase: INCREASE_FIRST, limit: Duration::ZERO }
    }
}

impl Window {
    pub(super) fn share(&self) -> f64 {
        self.share
    }

    /// Takes the times of probes during which the move was idle. The longest one counts as an outlier.
    pub(super) fn set_usual(&mut self, mut times: Vec<Duration>) {
        times.sort_unstable();
        let usual = times[times.len() - 2];
        self.limit = usual.mul_f64(TOLERANCE).max(usual + DELAY_MIN);
    }

    pub(super) fn note(&mut self, Probe { took, in_flight, was_limited }: Probe) {
        if took <= self.limit {
            let factor = if was_limited { self.increase } else { 1.0 };
            self.share = (self.share * factor).min(1.0);
            return;
        }
        self.increase = INCREASE;
        // Otherwise the delay is not the move's, or the last decrease has had no effect yet.
        if in_flight > 0.0 && in_flight <= self.share {
            self.share = (in_flight * DECREASE).max(SHARE_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_millis(4);

    fn measured() -> Window {
        let mut window = Window::default();
        window.set_usual(vec![USUAL, 100 * USUAL, USUAL]);
        window
    }

    /// The shares after each of 1,000 probes, if `slowdown` gives a probe's time for the share in flight.
    fn shares(window: &mut Window, slowdown: impl Fn(f64) -> f64) -> Vec<f64> {
        let step = |_| {
            let in_flight = window.share();
            let took = USUAL.mul_f64(slowdown(in_flight));
            window.note(Probe { took, in_flight, was_limited: true });
            window.share()
        };
        (0..1000).map(step).collect()
    }

    #[test]
    fn the_window_opens_fully_if_the_move_delays_nothing() {
        assert!(shares(&mut measured(), |_| 1.0)[30..].iter().all(|share| *share == 1.0));
    }

    #[test]
    fn the_window_stays_near_the_share_that_reaches_the_limit() {
        let slowdown = |share| 1.0 + (TOLERANCE - 1.0) * share / 0.3;
        let shares = shares(&mut measured(), slowdown);
        assert!(shares[30..].iter().all(|share| (0.2..0.31).contains(share)), "{shares:?}");
    }

    #[test]
    fn the_window_recovers_once_the_usual_time_includes_the_load_of_clients() {
        let mut window = measured();
        assert_eq!(shares(&mut window, |_| 10.0).last(), Some(&SHARE_MIN));
        window.set_usual(vec![10 * USUAL; 3]);
        assert_eq!(shares(&mut window, |_| 10.0).last(), Some(&1.0));
    }

    #[test]
    fn only_probes_that_test_the_window_change_it() {
        let mut window = measured();
        for (took, in_flight) in [(USUAL, 0.01), (9 * USUAL, 0.0), (9 * USUAL, 0.5)] {
            window.note(Probe { took, in_flight, was_limited: false });
            assert_eq!(window.share(), SHARE_FIRST);
        }
    }
}
