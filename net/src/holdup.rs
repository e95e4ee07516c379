//! For how long busy cores have held up messages of late, as one core has seen it.
//!
//! Where a set is divided, a drive whose owner is hashing somebody's body answers later than its peers on idle cores. That
//! is no fault of the drive, and to leave it out would cost space and repair. So whatever takes no longer than messages
//! wait for their cores counts as usual ([`crate::pace`]).

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::seam::Moment;

/// The longest wait counts half after this.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// The drives of a core that takes longer are better done without.
const WAIT_MAX: Duration = Duration::from_millis(50);

#[derive(Default, Debug)]
pub struct Holdup {
    longest: Cell<(Duration, Moment)>,
}

impl Holdup {
    /// A request and its answer have waited for cores for so long.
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
    fn the_longest_wait_counts_within_a_bound_and_fades() {
        let (holdup, now, ms) = (Holdup::default(), Moment::default(), Duration::from_millis);
        [ms(1), ms(8), ms(2)].into_iter().for_each(|waited| holdup.note(waited, now));
        let after = |lives: u32| holdup.at(now.plus(lives * HALF_LIFE));
        assert_eq!([0, 1, 3, 1000].map(after), [8, 4, 1, 0].map(ms));
        holdup.note(ms(9000), now);
        assert_eq!(after(0), WAIT_MAX);
    }
}
