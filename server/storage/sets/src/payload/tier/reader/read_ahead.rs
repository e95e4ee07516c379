//! Decides how far a tier read runs ahead of its consumer.
//!
//! The window grows while data is consumed soon after it was requested. It shrinks when data waits, whether on a
//! slow link or for a slow client.

use std::time::Duration;

const WINDOW_BYTES_MIN: u64 = 256 << 10;
/// Covers a range of 16 MiB in one round trip, even if it is not aligned.
const WINDOW_BYTES_INITIAL: u64 = (16 << 20) + FETCH_BYTES_MAX;
const WINDOW_BYTES_MAX: u64 = 64 << 20;
const FETCH_BYTES_MAX: u64 = 2 << 20;
/// The factor by which the window can grow in one round trip.
const GROWTH: u64 = 4;
/// How long data may wait, beyond two round trips.
const DELAY_MAX: Duration = Duration::from_secs(1);

pub(super) struct ReadAhead {
    window_bytes: u64,
    /// The duration of the fastest fetch.
    round_trip: Duration,
}

impl ReadAhead {
    pub(super) fn new() -> Self {
        Self { window_bytes: WINDOW_BYTES_INITIAL, round_trip: Duration::MAX }
    }

    pub(super) fn fetch_bytes(&self) -> u64 {
        self.window_bytes.min(FETCH_BYTES_MAX)
    }

    pub(super) fn fetches(&self) -> usize {
        (self.window_bytes / self.fetch_bytes()) as usize
    }

    pub(super) fn shrink_to_minimum(&mut self) {
        self.window_bytes = WINDOW_BYTES_MIN;
    }

    /// Records a fetch of `bytes`. Both times count from its start.
    pub(super) fn record(&mut self, bytes: u64, arrived: Duration, consumed: Duration) {
        self.round_trip = self.round_trip.min(arrived);
        let window_bytes = match consumed <= 2 * self.round_trip + DELAY_MAX {
            true => self.window_bytes + (GROWTH - 1) * bytes,
            false => self.window_bytes.saturating_sub(bytes),
        };
        self.window_bytes = window_bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const FAST: f64 = 1e10;

    /// The bytes that are requested and not consumed, before each of 200 fetches. Rates are in bytes per second.
    fn bytes_ahead(latency: f64, link_rate: f64, client_rate: f64) -> Vec<u64> {
        let (mut window, mut fetches) = (ReadAhead::new(), VecDeque::new());
        let (mut now, mut arrival) = (0.0_f64, 0.0_f64);
        let consume = |_| {
            while fetches.len() < window.fetches() {
                arrival = arrival.max(now + latency) + window.fetch_bytes() as f64 / link_rate;
                fetches.push_back((window.fetch_bytes(), now, arrival));
            }
            let ahead: u64 = fetches.iter().map(|fetch| fetch.0).sum();
            let (bytes, began, arrived) = fetches.pop_front().unwrap();
            now = now.max(arrived) + bytes as f64 / client_rate;
            let since_start = |time| Duration::from_secs_f64(time - began);
            window.record(bytes, since_start(arrived), since_start(now));
            ahead
        };
        (0..200).map(consume).collect()
    }

    #[test]
    fn a_fast_read_gets_the_whole_window_at_any_latency() {
        for latency in [0.001, 0.08, 5.0] {
            assert_eq!(bytes_ahead(latency, FAST, FAST)[11..], [WINDOW_BYTES_MAX; 189]);
        }
    }

    #[test]
    fn a_slow_client_holds_the_smallest_window() {
        assert_eq!(bytes_ahead(0.08, FAST, 65_536.0)[9..], [WINDOW_BYTES_MIN; 191]);
    }

    #[test]
    fn a_slow_link_carries_few_fetches() {
        assert!(
            bytes_ahead(0.08, 250_000.0, FAST)[15..]
                .iter()
                .all(|bytes| *bytes <= 5 * FETCH_BYTES_MAX)
        );
    }
}
