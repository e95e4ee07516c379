//! One core's detection of drives whose reads are so slow that reconstructing their shards is
//! better than waiting.
//!
//! Reconstruction costs CPU time and, under load, slows other reads. A drive is therefore compared
//! with its peers at the same moment, and *lags* only after falling far behind several times in a
//! row. Each strike must concern a read that began after the previous strike, so one stall counts
//! once, unless it lasts. A lagging drive still gets a few probe reads that no request waits for, and recovers at
//! the first that it serves as fast as its peers.
//!
//! Correctness does not depend on this module: a lagging drive is used when the others do not
//! suffice.

use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX};
use smallvec::SmallVec;

/// A reply is late if it takes this many times as long as those of the other drives, longer than
/// their recent maximum, and at least `LATE_MIN`. A reply within half of that limit is normal.
const LATE_FACTOR: u32 = 4;
const LATE_MIN: Duration = Duration::from_millis(1);
/// A reply decays the recent maximum by `1 / REMEMBERED`, at most once per `FORGETTING`. That gives
/// a time constant of ten seconds.
const REMEMBERED: u32 = 256;
const FORGETTING: Duration = Duration::from_millis(40);
/// A drive's last reply shows the set's present load for this long.
const CURRENT_FOR: Duration = Duration::from_secs(1);
/// Older replies raise the limit to at most this, or one drive's past stall would hide another's hang.
const PAST_MAX: Duration = Duration::from_millis(100);
const STRIKES: u8 = 3;
/// Concurrent probe reads for a lagging drive. More than one, because a single read may be stuck.
const TRIED_AT_ONCE: u32 = 2;
/// A drive with that many outstanding reads is probed again after this long: they may be lost.
const TRY_AGAIN: Duration = Duration::from_secs(16);

/// An erasure set's latency and back-off state, from earlier requests and from work other than
/// reads.
#[derive(Clone, Copy, Debug)]
pub struct LatencyBaseline {
    /// The usual latency of this kind of read.
    pub usual: Duration,
    /// Backed-off drives, which lag after a single strike.
    pub backed_off: DriveSet,
}

/// The read lag of the drives of one erasure set.
#[derive(Clone, Debug)]
pub struct Lag {
    drives: Vec<Reads>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Reads {
    /// The number of unanswered reads.
    outstanding: u32,
    asked: Moment,
    /// Since when the drive has had outstanding reads without replying.
    silent_since: Moment,
    /// The time and latency of the last reply. `longest` is the recent maximum.
    replied: Moment,
    took: Duration,
    longest: Duration,
    forgot: Moment,
    strikes: u8,
    struck: Moment,
    /// The repeated waits since the last reply, and the end of the latest.
    repeats: u8,
    repeated: Moment,
    has_failed: bool,
}

impl Reads {
    /// The latency of a recent reply, or the present silence if that is longer.
    fn delay(&self, now: Moment) -> Duration {
        let silent =
            if self.outstanding > 0 { now.since(self.silent_since) } else { Duration::ZERO };
        if now.since(self.replied) < CURRENT_FOR { self.took.max(silent) } else { silent }
    }
}

impl Lag {
    pub fn new(drives: usize) -> Self {
        Self { drives: vec![Reads::default(); drives] }
    }

    pub fn asked(&mut self, drives: DriveSet, now: Moment) {
        for drive in drives.iter() {
            let reads = self.of(drive);
            if reads.outstanding == 0 {
                reads.silent_since = now;
            }
            reads.outstanding += 1;
            reads.asked = now;
        }
    }

    pub fn answered(
        &mut self,
        drive: DriveIndex,
        sent: Moment,
        repute: LatencyBaseline,
        now: Moment,
    ) {
        let (reads, took) = (self.of(drive), now.since(sent));
        *reads = Reads {
            outstanding: reads.outstanding - 1,
            silent_since: now,
            replied: now,
            took,
            has_failed: false,
            repeats: 0,
            ..*reads
        };
        if now.since(reads.forgot) >= FORGETTING {
            (reads.longest, reads.forgot) = (reads.longest - reads.longest / REMEMBERED, now);
        }
        reads.longest = reads.longest.max(took);
        if took <= repute.usual || took <= self.limit(repute, now) / 2 {
            self.of(drive).strikes = 0;
        } else {
            self.waited(DriveSet::one(drive), sent, repute, now);
        }
    }

    /// Records that a read failed because the drive is unusable.
    pub fn failed(&mut self, drive: DriveIndex) {
        let reads = self.of(drive);
        reads.outstanding -= 1;
        reads.has_failed = true;
    }

    /// Gives a strike to these drives if the wait for them, from `since` on, has reached the limit.
    pub fn waited(
        &mut self,
        drives: DriveSet,
        since: Moment,
        repute: LatencyBaseline,
        now: Moment,
    ) {
        if now.since(since) < self.limit(repute, now) {
            return;
        }
        for drive in drives.iter() {
            let reads = self.of(drive);
            if since >= reads.struck {
                let strikes = if repute.backed_off.contains(drive) { STRIKES } else { 1 };
                (reads.strikes, reads.struck) = (reads.strikes.saturating_add(strikes), now);
            }
        }
    }

    /// As [`Self::waited`], for reads that have been awaited in vain before. This gives no further strike, but
    /// makes a drive lag that stays silent.
    pub fn waited_again(
        &mut self,
        drives: DriveSet,
        since: Moment,
        repute: LatencyBaseline,
        now: Moment,
    ) {
        if now.since(since) < self.limit(repute, now) {
            return;
        }
        for drive in drives.iter() {
            let reads = self.of(drive);
            if since >= reads.struck.max(reads.repeated) {
                (reads.repeats, reads.repeated) = (reads.repeats.saturating_add(1), now);
            }
            if reads.repeats >= STRIKES - 1 {
                reads.strikes = reads.strikes.max(STRIKES);
            }
        }
    }

    /// Makes these drives lag until their next normal reply, whatever the limit is.
    pub fn hung(&mut self, drives: DriveSet) {
        drives.iter().for_each(|drive| self.of(drive).strikes = STRIKES);
    }

    /// The current threshold for a late reply. Up to half of the drives may be slow without
    /// affecting it.
    pub fn limit(&self, repute: LatencyBaseline, now: Moment) -> Duration {
        let allows = |reads: &Reads| {
            let past = (reads.took * LATE_FACTOR).max(reads.longest);
            (reads.delay(now) * LATE_FACTOR).max(past.min(PAST_MAX))
        };
        (repute.usual * LATE_FACTOR).max(self.median(allows)).max(LATE_MIN)
    }

    /// How long reads take at present on more than half of the drives. Reconstruction takes at least as long.
    pub fn majority_delay(&self, now: Moment) -> Duration {
        self.median(|reads| reads.delay(now))
    }

    fn median(&self, value: impl Fn(&Reads) -> Duration) -> Duration {
        let mut values: SmallVec<Duration, SET_DRIVES_MAX> =
            self.drives.iter().map(value).collect();
        *values.select_nth_unstable((self.drives.len() - 1) / 2).1
    }

    /// The lagging drives, including failed ones.
    pub fn lagging(&self) -> DriveSet {
        self.those(|reads| reads.has_failed || reads.strikes >= STRIKES)
    }

    pub fn failing(&self) -> DriveSet {
        self.those(|reads| reads.has_failed)
    }

    /// The drives that may get a read now even if they lag.
    pub fn to_try(&self, now: Moment) -> DriveSet {
        self.those(|reads| reads.outstanding < TRIED_AT_ONCE || now.since(reads.asked) >= TRY_AGAIN)
    }

    fn those(&self, are: impl Fn(&Reads) -> bool) -> DriveSet {
        let drives = (0..).map(DriveIndex).zip(&self.drives);
        drives.filter(|(_, reads)| are(reads)).map(|(drive, _)| drive).collect()
    }

    fn of(&mut self, drive: DriveIndex) -> &mut Reads {
        &mut self.drives[usize::from(drive.0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPUTE: LatencyBaseline =
        LatencyBaseline { usual: Duration::from_millis(1), backed_off: DriveSet::EMPTY };
    const LAST: DriveIndex = DriveIndex(3);

    fn at(millis: u64) -> Moment {
        Moment(0).plus(Duration::from_millis(millis))
    }

    /// Simulates reads from four drives that start at `sent` and take the given milliseconds.
    fn read(lag: &mut Lag, sent: u64, takes: [u64; 4]) {
        lag.asked(DriveSet::all(4), at(sent));
        for (drive, took) in (0..).map(DriveIndex).zip(takes) {
            lag.answered(drive, at(sent), REPUTE, at(sent + took));
        }
    }

    #[test]
    fn a_repeatedly_late_drive_lags_until_it_answers_as_fast_as_its_peers() {
        let mut lag = Lag::new(4);
        for (round, took) in (0..).zip([10, 10, 1, 10, 10, 10]) {
            assert_eq!(lag.lagging(), DriveSet::EMPTY, "round {round}");
            read(&mut lag, 100 * round, [1, 1, 1, took]);
        }
        read(&mut lag, 600, [1, 1, 1, 3]);
        assert_eq!(lag.lagging(), DriveSet::one(LAST));
        read(&mut lag, 700, [1, 1, 1, 2]);
        assert_eq!(lag.lagging(), DriveSet::EMPTY);
    }

    #[test]
    fn no_drive_lags_when_all_are_slow() {
        let mut lag = Lag::new(4);
        (0..10).for_each(|round| read(&mut lag, 1000 * round, [100, 200, 300, 400]));
        lag.asked(DriveSet::all(4), at(10_000));
        for since in (10_000..20_000).step_by(1000) {
            lag.waited(DriveSet::all(4), at(since), REPUTE, at(since + 1000));
        }
        assert_eq!(lag.lagging(), DriveSet::EMPTY);
    }

    #[test]
    fn an_earlier_stall_of_another_drive_does_not_excuse_a_hang() {
        for stall in [300, 900, 6_000] {
            let (mut lag, earlier, hung) = (Lag::new(3), DriveIndex(2), DriveIndex(0));
            lag.asked(DriveSet::one(earlier), at(0));
            lag.answered(earlier, at(0), REPUTE, at(stall));
            lag.asked(DriveSet::one(hung), at(9_000));
            for since in [9_000, 9_200, 9_400] {
                lag.waited(DriveSet::one(hung), at(since), REPUTE, at(since + 200));
            }
            assert_eq!(lag.lagging(), DriveSet::one(hung), "after a stall of {stall} ms");
        }
    }

    #[test]
    fn one_stall_that_delays_many_requests_counts_once() {
        let mut lag = Lag::new(4);
        (0..20).for_each(|sent| lag.asked(DriveSet::one(LAST), at(sent)));
        (0..20).for_each(|sent| lag.answered(LAST, at(sent), REPUTE, at(100)));
        assert_eq!(lag.lagging(), DriveSet::EMPTY);
    }

    #[test]
    fn two_slow_reads_are_two_strikes_although_each_is_awaited_twice() {
        let (mut lag, slow) = (Lag::new(4), DriveSet::one(LAST));
        for sent in [0, 100] {
            lag.asked(slow, at(sent));
            lag.waited(slow, at(sent), REPUTE, at(sent + 5));
            lag.waited_again(slow, at(sent + 5), REPUTE, at(sent + 25));
            lag.answered(LAST, at(sent), REPUTE, at(sent + 30));
        }
        assert_eq!((lag.drives[3].strikes, lag.lagging()), (2, DriveSet::EMPTY));
    }

    #[test]
    fn a_hung_drive_lags_and_is_rarely_retried() {
        let (mut lag, hung) = (Lag::new(4), DriveSet::one(LAST));
        lag.asked(hung, at(0));
        lag.waited(hung, at(0), REPUTE, at(5));
        (1..3).for_each(|time| lag.waited_again(hung, at(5 * time), REPUTE, at(5 * time + 5)));
        assert_eq!((lag.lagging(), lag.failing()), (hung, DriveSet::EMPTY));
        assert!(lag.to_try(at(15)).contains(LAST));
        lag.asked(hung, at(15));
        assert!(!lag.to_try(at(16_000)).contains(LAST) && lag.to_try(at(16_015)).contains(LAST));
    }
}
