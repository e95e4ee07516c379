//! Detects that this core did not run for a while, as when its process or virtual machine was paused.
//!
//! The latency of a request that was in flight meanwhile says nothing about the drives.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::seam::Moment;

/// A longer gap between two ticks is a stall.
const GAP_MAX: Duration = Duration::from_secs(1);

/// Without ticks, it reports no stall.
#[derive(Default, Debug)]
pub struct OwnStalls {
    ticked_at: Cell<Option<Moment>>,
    resumed_at: Cell<Moment>,
}

impl OwnStalls {
    /// A timer calls this several times per second.
    pub fn tick(&self, now: Moment) {
        self.resumed_at.set(self.last_resumed(now));
        self.ticked_at.set(Some(now));
    }

    /// Whether a stall has ended after `since`.
    pub fn has_stalled_since(&self, since: Moment, now: Moment) -> bool {
        since < self.last_resumed(now)
    }

    /// After a stall, replies may be handled before the overdue tick.
    fn last_resumed(&self, now: Moment) -> Moment {
        let is_overdue = self.ticked_at.get().is_some_and(|at| now.since(at) > GAP_MAX);
        if is_overdue { now } else { self.resumed_at.get() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_concerns_the_requests_that_were_sent_before_its_end() {
        let (stalls, at) = (OwnStalls::default(), |ms: u64| Moment(ms * 1_000_000));
        assert!(!stalls.has_stalled_since(at(0), at(9_000)));
        [9_000, 9_900].into_iter().for_each(|ms| stalls.tick(at(ms)));
        assert!(!stalls.has_stalled_since(at(0), at(10_000)));
        assert!(stalls.has_stalled_since(at(9_950), at(15_000)));
        stalls.tick(at(15_001));
        assert!(stalls.has_stalled_since(at(9_950), at(15_002)));
        assert!(!stalls.has_stalled_since(at(15_001), at(15_900)));
    }
}
