//! The bytes that a source has released lately. Its drives may still keep them for downloads.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_engine::seam::Moment;

/// A read lease, and the orphan sweep after it.
const KEPT_MAX: Duration = Duration::from_secs(150);

#[derive(Default)]
pub(super) struct RecentReleases(VecDeque<(Moment, u64)>);

impl RecentReleases {
    pub(super) fn add(&mut self, bytes: u64, now: Moment) {
        self.0.retain(|(at, _)| now.since(*at) < KEPT_MAX);
        self.0.extend((bytes > 0).then_some((now, bytes)));
    }

    pub(super) fn bytes(&self, now: Moment) -> u64 {
        self.0.iter().filter(|(at, _)| now.since(*at) < KEPT_MAX).map(|(_, bytes)| bytes).sum()
    }

    /// How many of the bytes `held` by the drives have yet to move. The result exceeds the
    /// `expected` bytes only by those that cannot have been released.
    pub(super) fn still_to_move(&self, held: u64, expected: Option<u64>, now: Moment) -> u64 {
        held.min(expected.unwrap_or(held)).max(held.saturating_sub(self.bytes(now)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_bytes_do_not_count_again_but_new_ones_do() {
        let (mut releases, now) = (RecentReleases::default(), Moment::default());
        releases.add(80, now);
        assert_eq!(
            [300, 220, 200, 330].map(|held| releases.still_to_move(held, Some(220), now)),
            [220, 220, 200, 250]
        );
        assert_eq!(releases.still_to_move(300, Some(220), now.plus(KEPT_MAX)), 300);
    }
}
