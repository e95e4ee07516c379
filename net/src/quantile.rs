//! A streaming estimate of the 95th percentile of latency, in four bytes.
//!
//! A sample above the estimate raises it by a fixed factor, and any other lowers it by the
//! nineteenth root of that factor. These balance when one sample in twenty is above. This is the
//! stochastic approximation of a quantile by H. Robbins and S. Monro ("A stochastic approximation
//! method", 1951), on a logarithmic scale, so that the steps suit microseconds and seconds alike.

use std::time::Duration;

const UP: f32 = 1.25;
/// `UP` to the power of -1/19.
const DOWN: f32 = 0.988_324;
/// A sample of this many times the estimate raises it by `FAR_UP`, to follow a slowdown quickly.
const FAR: f32 = 4.0;
const FAR_UP: f32 = 2.0;
/// Samples are capped at one minute, in microseconds.
const LONGEST: f32 = 60e6;

/// The estimate in microseconds; 0 before the first sample.
#[derive(Clone, Copy, PartialEq, PartialOrd, Default, Debug)]
pub struct P95(f32);

impl P95 {
    pub fn of(duration: Duration) -> Self {
        Self(duration.as_secs_f32() * 1e6)
    }

    pub fn add(&mut self, took: Duration) {
        // An immediate reply counts as 1 us, because 0 means that there is no sample.
        let took = Self::of(took).0.clamp(1.0, LONGEST);
        self.0 = match () {
            () if self.0 == 0.0 => took,
            () if took <= self.0 => self.0 * DOWN,
            () if took < FAR * self.0 => self.0 * UP,
            () => self.0 * FAR_UP,
        };
    }

    /// Records a reply that is still missing after `waited` as a sample far above the estimate.
    pub fn add_late(&mut self, waited: Duration) {
        self.add(waited.max(self.duration().mul_f32(FAR)));
    }

    #[must_use]
    pub fn times(self, factor: f32) -> Self {
        Self(self.0 * factor)
    }

    pub fn is_known(self) -> bool {
        self.0 > 0.0
    }

    pub fn duration(self) -> Duration {
        Duration::from_secs_f32(self.0 * 1e-6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Durations whose logarithms are spread evenly over a factor of 100, from a fixed sequence.
    fn durations(shortest_us: f32) -> impl Iterator<Item = Duration> {
        let mut state = 7u64;
        std::iter::repeat_with(move || {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            let share = (state >> 40) as f32 / (1u32 << 24) as f32;
            Duration::from_secs_f32(shortest_us * 1e-6 * 100f32.powf(share))
        })
    }

    /// How many of 10,000 samples exceed the estimate at the time they are added.
    fn longer(estimate: &mut P95, answers: impl Iterator<Item = Duration>) -> usize {
        let is_longer = |took: &Duration| {
            let longer = *took > estimate.duration();
            estimate.add(*took);
            longer
        };
        answers.take(10_000).filter(is_longer).count()
    }

    #[test]
    fn about_five_percent_of_answers_exceed_the_estimate() {
        let mut estimate = P95::default();
        for shortest_us in [100.0, 20_000.0, 3.0] {
            durations(shortest_us).take(2_000).for_each(|took| estimate.add(took));
            let longer = longer(&mut estimate, durations(shortest_us));
            assert!((400..600).contains(&longer), "{longer} of 10,000 from {shortest_us} us");
        }
    }

    #[test]
    fn the_estimate_follows_a_slowdown_within_a_few_answers() {
        let mut estimate = P95::of(Duration::from_micros(100));
        (0..10).for_each(|_| estimate.add(Duration::from_millis(50)));
        assert!(estimate.duration() > Duration::from_millis(10), "{estimate:?}");
        let mut estimate = P95::of(Duration::from_millis(1));
        (0..2).for_each(|_| estimate.add_late(Duration::from_millis(2)));
        assert_eq!(estimate.duration().as_millis(), 4);
    }
}
