//! One core's estimate of how long requests queue at the drives of an erasure set, and the limit on
//! outstanding requests that keeps this queue short.
//!
//! A set is congested if its drives reply slowly on average, whether the drives, the links or the cores
//! are busy. Until then the only limits are [`DEPTH_MAX`] and [`OUTSTANDING_MAX`]. Queues at equal drives differ by chance, so the long ones
//! count too, but only up to a multiple of the majority's: a few slow or hung drives do not congest
//! a set whose other drives are prompt.
//!
//! Small requests have connections of their own, so they stay prompt while large transfers fill a link.
//!
//! Correctness does not depend on this module: it only delays requests and extends timeouts.

use std::ops::Mul;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX};
use smallvec::SmallVec;

use crate::latency::LatencyClass;

/// The limit falls above this delay, and rises below half of it. Such a queue keeps hard disks busy,
/// and is short beside the time after which a drive counts as hung.
const TARGET: Duration = Duration::from_millis(400);
/// The interval between two checks of the limit.
pub const ADJUST_INTERVAL: Duration = Duration::from_millis(200);
/// The lowest limit, in requests for each drive.
const DEPTH_MIN: u32 = 2;
/// The limit on prompt drives. With twice as many, saturated cores fill the drives' journal queues before any
/// delay shows, and writes fail.
const DEPTH_MAX: u32 = 256;
/// The same for a whole set. With more, saturated cores take healthy drives for slow, and lose a third of their rate.
const OUTSTANDING_MAX: u32 = 2_048;
/// The limit ends when no request has waited for this long.
const LIMIT_LASTS: Duration = Duration::from_secs(10);
/// A drive's latency shows the present load for twice its own length, within these bounds.
const EVIDENCE_MIN: Duration = Duration::from_secs(1);
const EVIDENCE_MAX: Duration = Duration::from_secs(5);
/// On an overloaded set, a timeout is this many times the delay, or twice that of the busiest drive.
const TIMEOUT_FACTOR: u32 = 4;
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// No drive counts with more than this many times the latency or the queue of the majority.
const OUTLIER_FACTOR: u32 = 8;

#[derive(Clone, Debug)]
pub struct Congestion {
    drives: Vec<DriveLoad>,
    /// The outstanding requests of all drives together.
    outstanding: u32,
    /// Until then the drives count as working off their queues.
    replying_until: Moment,
    limit: Option<Limit>,
    /// Until then some drive may have a delay above the target.
    slow_until: Moment,
    next_check: Moment,
}

#[derive(Clone, Copy, Default, Debug)]
struct DriveLoad {
    outstanding: u32,
    /// Those of them that carry much payload.
    large: u32,
    /// For each class, a moving average of the last few replies, and when it expires.
    latencies: [(Duration, Moment); LatencyClass::COUNT],
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    depth: u32,
    /// Replies before then belong to requests that were sent under a higher limit.
    shows_effect_at: Moment,
    ends_at: Moment,
}

impl Congestion {
    pub fn new(drives: usize) -> Self {
        let (drives, never) = (vec![DriveLoad::default(); drives], Moment::default());
        Self {
            drives,
            outstanding: 0,
            replying_until: never,
            limit: None,
            slow_until: never,
            next_check: never,
        }
    }

    pub fn sent(&mut self, drives: DriveSet, class: LatencyClass) {
        for drive in drives.iter() {
            let load = &mut self.drives[usize::from(drive.0)];
            load.outstanding += 1;
            load.large += u32::from(class.is_large());
        }
        self.outstanding += drives.len() as u32;
    }

    pub fn answered(&mut self, drive: DriveIndex, class: LatencyClass, sent: Moment, now: Moment) {
        self.failed(drive, class);
        self.replying_until = now.plus(TARGET);
        let (average, expires) = &mut self.drives[usize::from(drive.0)].latencies[class as usize];
        let took = now.since(sent);
        *average = if now < *expires { (*average + took) / 2 } else { took };
        *expires = now.plus((*average * 2).clamp(EVIDENCE_MIN, EVIDENCE_MAX));
        if *average > TARGET {
            self.slow_until = self.slow_until.max(*expires);
        }
    }

    /// Records that a request has ended without a latency that says anything about the load.
    pub fn failed(&mut self, drive: DriveIndex, class: LatencyClass) {
        let load = &mut self.drives[usize::from(drive.0)];
        load.outstanding -= 1;
        load.large -= u32::from(class.is_large());
        self.outstanding -= 1;
    }

    /// The mean latency of the drives.
    pub fn delay(&self, now: Moment) -> Duration {
        self.delay_of(&LatencyClass::ALL, now)
    }

    fn delay_of(&self, classes: &[LatencyClass], now: Moment) -> Duration {
        self.latencies(classes, now).sum::<Duration>() / self.drives.len().max(1) as u32
    }

    /// For each drive, the latency of its slowest class.
    fn latencies(&self, classes: &[LatencyClass], now: Moment) -> impl Iterator<Item = Duration> {
        self.without_outliers(move |drive| {
            let latencies = classes.iter().map(|class| drive.latencies[*class as usize]);
            let current = latencies.filter(|(_, expires)| now < *expires);
            current.map(|(average, _)| average).max().unwrap_or_default()
        })
    }

    /// Whether the limit is due to large transfers alone, so that a small request would gain nothing by waiting.
    pub fn has_room_for_small(&self, now: Moment) -> bool {
        self.limit.is_some()
            && self.outstanding < self.outstanding_max()
            && self.delay_of(&LatencyClass::SMALL, now) < self.delay(now).min(TARGET) / 2
    }

    /// Whether the set is congested, or only the limit prevents that.
    pub fn is_overloaded(&self, now: Moment) -> bool {
        self.limit.is_some_and(|limit| now < limit.ends_at) || self.is_congested(now)
    }

    /// Extends the timeout `usual` as far as the queues of the drives require.
    pub fn timeout(&self, usual: Duration, now: Moment) -> Duration {
        if !self.is_overloaded(now) {
            return usual;
        }
        let longest = self.latencies(&LatencyClass::ALL, now).max().unwrap_or_default();
        usual.max((self.delay(now) * TIMEOUT_FACTOR).max(longest * 2).min(TIMEOUT_MAX))
    }

    /// Whether another request may be sent now.
    pub fn has_room(&mut self, now: Moment) -> bool {
        let drives = self.drives.len().max(1) as u32;
        if self.limit.is_none()
            && now >= self.slow_until
            && self.outstanding < self.outstanding_max()
        {
            return true;
        }
        // Small requests that bypass the limit must not use it up.
        let only_large = self.has_room_for_small(now);
        let counted = |drive: &DriveLoad| if only_large { drive.large } else { drive.outstanding };
        let depth = self.without_outliers(counted).sum::<u32>() / drives;
        if now >= self.next_check {
            self.next_check = now.plus(ADJUST_INTERVAL);
            self.limit = self.next_limit(depth, now);
        }
        let Some(limit) = self.limit.as_mut().filter(|limit| depth >= limit.depth) else {
            return depth < self.outstanding_max() / drives || now >= self.replying_until;
        };
        limit.ends_at = now.plus(LIMIT_LASTS);
        false
    }

    /// The limit on prompt drives, for all of them together.
    fn outstanding_max(&self) -> u32 {
        OUTSTANDING_MAX.min(DEPTH_MAX * self.drives.len().max(1) as u32)
    }

    fn next_limit(&self, depth: u32, now: Moment) -> Option<Limit> {
        let (delay, limit) = (self.delay(now), self.limit.filter(|limit| now < limit.ends_at));
        match limit {
            Some(limit) if delay < TARGET / 2 => {
                let was_reached = limit.ends_at.since(now) + ADJUST_INTERVAL >= LIMIT_LASTS;
                let more = if was_reached { limit.depth.div_ceil(4) } else { 0 };
                Some(Limit { depth: limit.depth.saturating_add(more), ..limit })
            }
            Some(limit) if now < limit.shows_effect_at => Some(limit),
            _ if delay <= TARGET => limit,
            _ => {
                let before = limit.map_or(depth, |limit| limit.depth.min(depth));
                let factor = TARGET.div_duration_f32(delay).clamp(0.25, 0.75);
                Some(Limit {
                    depth: ((before as f32 * factor) as u32).max(DEPTH_MIN),
                    shows_effect_at: now.plus(delay * 2),
                    ends_at: now.plus(LIMIT_LASTS),
                })
            }
        }
    }

    fn is_congested(&self, now: Moment) -> bool {
        now < self.slow_until && self.delay(now) > TARGET
    }

    /// Each drive's value, cut off at a multiple of the highest one that more than half of them reach.
    fn without_outliers<T: Ord + Copy + Default + Mul<u32, Output = T>>(
        &self,
        value: impl Fn(&DriveLoad) -> T,
    ) -> impl Iterator<Item = T> {
        let mut values: SmallVec<T, SET_DRIVES_MAX> = self.drives.iter().map(value).collect();
        let middle =
            values.len().checked_sub(1).map(|last| *values.select_nth_unstable(last / 2).1);
        let most = middle.unwrap_or_default() * OUTLIER_FACTOR;
        values.into_iter().map(move |it| it.min(most))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DRIVES: usize = 16;
    const DEEPEST: u32 = OUTSTANDING_MAX / DRIVES as u32;
    /// The latency of the drives that are not slow.
    const PROMPT: Duration = Duration::from_millis(50);

    /// A set with `depth` outstanding requests on each drive, of which `slow` have just replied after `took`.
    fn loaded(depth: u32, slow: usize, took: Duration) -> (Congestion, Moment) {
        let (mut set, sent) = (Congestion::new(DRIVES), Moment::default().plus(SECOND));
        (0..=depth).for_each(|_| set.sent(DriveSet::all(DRIVES), LatencyClass::ReadSmall));
        let now = sent.plus(took);
        for drive in DriveSet::all(DRIVES).iter() {
            let sent = if usize::from(drive.0) < slow {
                sent
            } else {
                Moment(now.0 - PROMPT.as_nanos() as u64)
            };
            set.answered(drive, LatencyClass::ReadSmall, sent, now);
        }
        (set, now)
    }

    #[test]
    fn slow_drives_limit_nothing_and_extend_no_timeout_unless_they_are_a_majority() {
        for (slow, is_congested) in [(0, false), (8, false), (9, true), (16, true)] {
            let (mut set, now) = loaded(DEEPEST - 1, slow, 2 * SECOND);
            assert_eq!(set.has_room(now), !is_congested, "{slow}");
            let mean = (2 * SECOND * slow as u32 + PROMPT * (DRIVES - slow) as u32) / DRIVES as u32;
            assert_eq!(set.timeout(SECOND, now), if is_congested { 4 * mean } else { SECOND });
        }
    }

    #[test]
    fn long_queues_at_a_few_drives_of_a_busy_set_are_limited_and_awaited() {
        let (mut set, now) = loaded(100, 3, 2 * SECOND);
        for drive in DriveSet::all(DRIVES).iter().skip(3) {
            set.answered(drive, LatencyClass::Step, Moment(now.0 - 250_000_000), now);
        }
        assert!(!set.has_room(now));
        assert_eq!(set.timeout(SECOND, now), 4 * SECOND);
    }

    #[test]
    fn requests_to_fast_drives_are_bounded_and_a_hung_node_does_not_use_up_the_limit() {
        let (mut set, now) = loaded(DEEPEST, 0, SECOND);
        assert!(!set.has_room(now) && !set.is_overloaded(now));
        set.answered(DriveIndex(0), LatencyClass::ReadSmall, now, now);
        assert!(set.has_room(now));

        let (mut set, now) = loaded(10, 0, SECOND);
        (0..10_000).for_each(|_| set.sent(DriveSet::all(DRIVES / 4), LatencyClass::ReadSmall));
        assert!(set.has_room(now));
    }

    #[test]
    fn a_narrow_set_allows_more_requests_for_each_drive() {
        let limits = [1, 4, 16].map(|drives| Congestion::new(drives).outstanding_max());
        assert_eq!(limits, [256, 1_024, 2_048]);
    }

    #[test]
    fn an_idle_set_admits_requests_however_slow_it_was() {
        let (mut set, now) = loaded(0, DRIVES, 20 * SECOND);
        assert!(set.has_room(now));
        assert_eq!(set.timeout(SECOND, now), TIMEOUT_MAX);
        assert_eq!(set.timeout(SECOND, now.plus(EVIDENCE_MAX)), SECOND);
    }

    #[test]
    fn requests_that_are_never_answered_do_not_block_a_set_for_good() {
        let (mut set, now) = loaded(1_000, DRIVES, SECOND);
        let opened = (0..100).find(|step| set.has_room(now.plus(ADJUST_INTERVAL * *step)));
        assert!(opened.is_some_and(|step| step > 0), "{opened:?}");
    }

    #[test]
    fn small_requests_have_room_only_while_they_are_prompt_and_large_ones_are_not() {
        for (small, large, has_room) in [(50, 2000, true), (250, 2000, false), (2000, 50, false)] {
            let (mut set, now) = (Congestion::new(DRIVES), Moment::default().plus(10 * SECOND));
            set.sent(DriveSet::all(DRIVES), LatencyClass::ReadSmall);
            (0..10).for_each(|_| set.sent(DriveSet::all(DRIVES), LatencyClass::ReadLarge));
            for drive in DriveSet::all(DRIVES).iter() {
                let sent = |millis: u64| Moment(now.0 - millis * 1_000_000);
                set.answered(drive, LatencyClass::ReadSmall, sent(small), now);
                set.answered(drive, LatencyClass::ReadLarge, sent(large), now);
            }
            assert!(!set.has_room(now));
            assert_eq!(set.has_room_for_small(now), has_room, "{small} ms and {large} ms");
        }
    }

    #[test]
    fn the_limit_ends_after_the_overload() {
        let (mut set, now) = loaded(100, DRIVES, SECOND);
        assert!(!set.has_room(now) && set.is_overloaded(now.plus(LIMIT_LASTS / 2)));
        assert!(set.has_room(now.plus(LIMIT_LASTS)) && !set.is_overloaded(now.plus(LIMIT_LASTS)));
    }
}
