//! One core's latency tracking and circuit breaker for the drives of an erasure set. It determines
//! how long to wait for optional replies and which drives to query last.
//!
//! The *usual* latency is the 95th percentile that a majority of the drives meets. It follows the
//! load, and a few slow or offline drives do not affect it.
//!
//! A drive that fails, or repeatedly takes several times the usual latency, is backed off: other
//! drives are preferred, and a request with enough replies does not wait for it. After the back-off
//! the drive is used normally. If it misbehaves again within the length of that back-off, the
//! back-off doubles. Ordinary requests thus detect recovery, and a drive that stays bad costs
//! little.
//!
//! A write waits for every shard, so it must not be the request that tests a slow or hung drive.
//! Such a drive stays backed off until it has promptly stored a record, which all drives receive.
//!
//! Correctness does not depend on this module: a backed-off drive is used when the others do not
//! suffice.

use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::request::Request;
use basalt_engine::seam::Moment;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{BLOCK_BYTES, DriveIndex, SET_DRIVES_MAX};
use smallvec::SmallVec;

use crate::quantile::P95;
use crate::quorum::Quorums;

/// A drive is slow if it takes this many times the usual latency, and at least `SLOW_MIN`.
const SLOW_FACTOR: f32 = 4.0;
const SLOW_MIN: Duration = Duration::from_millis(1);
/// How long a slow drive is queried last.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));
/// A backed-off drive that takes this long for a write gets no shards, although that costs space.
const SLOW_WRITE: Duration = Duration::from_millis(200);
/// A read that counted as hung has taken at least this long. A quicker reply may have come from memory.
const HUNG_READ: Duration = Duration::from_millis(1_500);
/// How long a drive counts as slow or hung without new evidence. Its node fences a hung one sooner.
const EVIDENCE_LASTS: Duration = Duration::from_secs(60);
/// How often a drive that has refused data is asked for its free space.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The number of replies after which the usual latency is recomputed.
const LOOK_AFTER: u32 = 64;
/// Payload up to this size counts as small.
pub const SMALL_BYTES: u64 = 64 << 10;

/// A class of requests with similar latency, measured together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LatencyClass {
    /// A metadata lookup, which writes nothing and reads no shard.
    Look,
    /// A protocol step that must be made durable.
    Step,
    ReadSmall,
    ReadLarge,
    WriteSmall,
    WriteLarge,
}

impl LatencyClass {
    pub(crate) const COUNT: usize = Self::WriteLarge as usize + 1;
    pub(crate) const ALL: [Self; Self::COUNT] = [
        Self::Look,
        Self::Step,
        Self::ReadSmall,
        Self::ReadLarge,
        Self::WriteSmall,
        Self::WriteLarge,
    ];
    /// The classes with little or no payload.
    pub(crate) const SMALL: [Self; 4] = [Self::Look, Self::Step, Self::ReadSmall, Self::WriteSmall];

    pub(crate) fn is_large(self) -> bool {
        !Self::SMALL.contains(&self)
    }

    /// Whether this is a read. Slow reads are handled by [`crate::lag`] and cause no back-off.
    pub fn is_read(self) -> bool {
        matches!(self, Self::ReadSmall | Self::ReadLarge)
    }

    pub fn of(request: &Request) -> Self {
        let sized = |bytes: u64, small, large| if bytes <= SMALL_BYTES { small } else { large };
        match request {
            Request::Digest { .. } => Self::Look,
            Request::ReadSmall { .. }
            | Request::DigestWithShard { .. }
            | Request::ReadCopy { .. } => Self::ReadSmall,
            Request::ReadRun { blocks, .. } => {
                sized(blocks * BLOCK_BYTES as u64, Self::ReadSmall, Self::ReadLarge)
            }
            Request::StageSmall { .. } => Self::WriteSmall,
            Request::StageWrite { buffer, .. } | Request::StageLast { buffer, .. } => {
                sized(buffer.length_blocks().bytes(), Self::WriteSmall, Self::WriteLarge)
            }
            // These requests flush the shard's data.
            Request::StageSeal { .. } | Request::StageWhole { .. } => Self::WriteLarge,
            _ => Self::Step,
        }
    }
}

/// Why drives are backed off.
#[derive(Clone, Copy, Default, Debug)]
pub struct DriveStates {
    /// Their last request has failed.
    pub failed: DriveSet,
    /// They take several times the usual latency.
    pub lagging: DriveSet,
    /// They would delay a write noticeably. This includes the hung drives.
    pub slow: DriveSet,
    /// A request has timed out, and they have written nothing since.
    pub hung: DriveSet,
    /// They have refused data for lack of space, and have shown none since. That alone causes no back-off.
    pub full: DriveSet,
}

/// The latency and back-off state of the drives of one erasure set.
#[derive(Clone, Debug)]
pub struct SetLatency {
    drives: Vec<DriveLatency>,
    /// As last observed. [`Self::states`] omits what has expired.
    states: DriveStates,
    /// The drives that count as hung only because of a read.
    hung_reads: DriveSet,
    /// The number of drives in a majority.
    majority: usize,
    usual: [P95; LatencyClass::COUNT],
    /// A lower bound for the usual latency ([`crate::queueing_delay`]).
    queueing_delay: Duration,
    /// Replies since the usual latency was last recomputed.
    answers: u32,
    /// The classes with new measurements since then.
    is_changed: [bool; LatencyClass::COUNT],
}

#[derive(Clone, Copy, Default, Debug)]
struct DriveLatency {
    takes: [P95; LatencyClass::COUNT],
    backoff_until: Moment,
    slow_until: Moment,
    check_space_at: Moment,
    /// The length of its last back-off.
    rest: Duration,
}

impl SetLatency {
    pub fn new(quorums: Quorums) -> Self {
        let drives = vec![DriveLatency::default(); quorums.drives];
        Self {
            drives,
            states: DriveStates::default(),
            hung_reads: DriveSet::EMPTY,
            majority: quorums.drives / 2 + 1,
            usual: Default::default(),
            queueing_delay: Duration::ZERO,
            answers: 0,
            is_changed: Default::default(),
        }
    }

    pub fn allow_for(&mut self, queueing_delay: Duration) {
        self.queueing_delay = queueing_delay;
    }

    /// Records a reply's latency, and backs the drive off if it is slow.
    pub fn answered(&mut self, drive: DriveIndex, work: LatencyClass, took: Duration, now: Moment) {
        self.estimate_mut(drive, work).add(took);
        self.states.failed.remove(drive);
        if self.hung_reads.contains(drive) && work.is_read() && took >= HUNG_READ {
            let DriveStates { slow, hung, .. } = &mut self.states;
            [slow, hung, &mut self.hung_reads].into_iter().for_each(|drives| drives.remove(drive));
        }
        self.answers += 1;
        if self.answers >= LOOK_AFTER {
            self.look();
        }
        let usual = self.usual[work as usize];
        if !work.is_read() && took >= SLOW_MIN && P95::of(took) > usual.times(SLOW_FACTOR) {
            self.judge(drive, work, now);
        }
    }

    /// Records, after [`Self::answered`], that the drive has made something durable.
    pub fn wrote(&mut self, drive: DriveIndex, work: LatencyClass, took: Duration, now: Moment) {
        if !(self.states.lagging | self.states.slow).contains(drive) {
            return;
        }
        self.states.hung.remove(drive);
        let is_unusual = self.usual(work).is_none_or(|usual| took > usual.mul_f32(SLOW_FACTOR));
        if took >= SLOW_WRITE && is_unusual {
            self.slow(DriveSet::one(drive), now);
        } else if self.drives[usize::from(drive.0)].backoff_until <= now {
            self.states.lagging.remove(drive);
            self.states.slow.remove(drive);
        }
    }

    /// As [`Self::wrote`], for a step of a shard. A hung drive still replies at once if it only
    /// opens the shard or already has it, so only a reply that has waited for I/O ends that state.
    pub fn staged(&mut self, drive: DriveIndex, work: LatencyClass, took: Duration, now: Moment) {
        if took >= SLOW_WRITE || !self.states.hung.contains(drive) {
            self.wrote(drive, work, took, now);
        }
    }

    pub fn slow(&mut self, drives: DriveSet, now: Moment) {
        self.states.slow |= drives;
        self.hung_reads -= drives;
        for drive in drives.iter() {
            let drive = &mut self.drives[usize::from(drive.0)];
            drive.rest_from(now);
            drive.slow_until = now.plus(EVIDENCE_LASTS);
        }
    }

    pub fn hung(&mut self, drives: DriveSet, now: Moment) {
        self.states.hung |= drives;
        self.states.failed -= drives;
        self.slow(drives, now);
    }

    /// As [`Self::hung`], but only until the late read ends: a core that only reads would never see
    /// the prompt write that ends a hang.
    pub fn hung_on_read(&mut self, drives: DriveSet, now: Moment) {
        let hung_reads = self.hung_reads | (drives - self.states(now).slow);
        self.hung(drives, now);
        self.hung_reads = hung_reads;
    }

    pub fn full(&mut self, drive: DriveIndex, now: Moment) {
        self.states.full.insert(drive);
        self.drives[usize::from(drive.0)].check_space_at = now.plus(FULL_CHECK_INTERVAL);
    }

    /// The full drives whose free space the caller is to ask for.
    pub fn take_full_to_check(&mut self, now: Moment) -> DriveSet {
        let is_due = |drive: &DriveIndex| now >= self.drives[usize::from(drive.0)].check_space_at;
        let due: DriveSet = self.states.full.iter().filter(is_due).collect();
        due.iter().for_each(|drive| self.full(drive, now));
        due
    }

    pub fn has_space(&mut self, drive: DriveIndex) {
        self.states.full.remove(drive);
    }

    pub fn states(&self, now: Moment) -> DriveStates {
        let is_recent = |drive: &DriveIndex| now < self.drives[usize::from(drive.0)].slow_until;
        let slow = self.states.slow.iter().filter(is_recent).collect();
        DriveStates { slow, hung: self.states.hung & slow, ..self.states }
    }

    /// Records that these drives did not reply in the time waited. Backed-off drives were not
    /// waited for.
    pub fn late(&mut self, drives: DriveSet, work: LatencyClass, waited: Duration, now: Moment) {
        // On a busy set, the caller may have waited for less than the usual latency.
        if self.usual(work).is_some_and(|usual| waited < usual) {
            return;
        }
        for drive in (drives - self.backed_off(now)).iter() {
            self.estimate_mut(drive, work).add_late(waited);
            self.judge(drive, work, now);
        }
    }

    /// Records a failure, and backs the drive off.
    pub fn failed(&mut self, drive: DriveIndex, now: Moment) {
        self.drives[usize::from(drive.0)].rest_from(now);
        let DriveStates { failed, lagging, slow, hung, .. } = &mut self.states;
        failed.insert(drive);
        [lagging, slow, hung].into_iter().for_each(|drives| drives.remove(drive));
    }

    /// The drives that are backed off.
    pub fn backed_off(&self, now: Moment) -> DriveSet {
        if self.states.slow.is_empty() && self.drives.iter().all(|drive| drive.backoff_until <= now)
        {
            return DriveSet::EMPTY;
        }
        let rests = |(_, pace): &(DriveIndex, &DriveLatency)| now < pace.backoff_until;
        let paces = (0..).map(DriveIndex).zip(&self.drives);
        paces.filter(rests).map(|(drive, _)| drive).collect::<DriveSet>() | self.states(now).slow
    }

    /// The 95th percentile latency that a majority of the drives meets, once known.
    pub fn usual(&self, work: LatencyClass) -> Option<Duration> {
        let usual = self.usual[work as usize];
        usual.is_known().then(|| usual.duration().max(self.queueing_delay))
    }

    /// The same figure for the slowest drive.
    pub fn slowest(&self, work: LatencyClass) -> Option<Duration> {
        let known = self.drives.iter().map(|drive| drive.takes[work as usize]);
        known.filter(|takes| takes.is_known()).map(|takes| takes.duration()).max()
    }

    /// Backs the drive off if its latency estimate is far above the usual one.
    fn judge(&mut self, index: DriveIndex, work: LatencyClass, now: Moment) {
        // Recompute the usual latency first: all drives may have become slow at once.
        self.look();
        let Some(usual) = self.usual(work) else { return };
        let drive = &mut self.drives[usize::from(index.0)];
        let limit = P95::of(usual.mul_f32(SLOW_FACTOR).max(SLOW_MIN));
        if drive.takes[work as usize] > limit && drive.rest_from(now) {
            // Reset the estimate to the limit, so that a few replies after the back-off decide.
            drive.takes[work as usize] = limit;
            self.states.lagging.insert(index);
            self.is_changed[work as usize] = true;
        }
    }

    fn estimate_mut(&mut self, drive: DriveIndex, work: LatencyClass) -> &mut P95 {
        self.is_changed[work as usize] = true;
        &mut self.drives[usize::from(drive.0)].takes[work as usize]
    }

    fn look(&mut self) {
        self.answers = 0;
        for (work, usual) in self.usual.iter_mut().enumerate() {
            if !std::mem::take(&mut self.is_changed[work]) {
                continue;
            }
            let mut takes: SmallVec<P95, SET_DRIVES_MAX> = self
                .drives
                .iter()
                .map(|drive| drive.takes[work])
                .filter(|one| one.is_known())
                .collect();
            if takes.len() >= self.majority {
                takes.sort_unstable_by(|a, b| a.partial_cmp(b).expect("durations are numbers"));
                *usual = takes[self.majority - 1];
            }
        }
    }
}

impl DriveLatency {
    /// Starts a back-off and returns `true`, unless one is running. A failure during a back-off
    /// belongs to an earlier request and is no new evidence.
    fn rest_from(&mut self, now: Moment) -> bool {
        if now < self.backoff_until {
            return false;
        }
        let is_on_trial = self.rest > Duration::ZERO && now < self.backoff_until.plus(self.rest);
        self.rest = if is_on_trial { BACKOFF.after(self.rest) } else { BACKOFF.first };
        self.backoff_until = now.plus(self.rest);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// A set whose drives have each replied many times, always in a millisecond.
    fn pace(drives: usize) -> SetLatency {
        let mut pace = SetLatency::new(Quorums::of(drives));
        for _ in 0..100 {
            all(&mut pace, MILLI, Moment(0));
        }
        pace
    }

    fn all(pace: &mut SetLatency, took: Duration, now: Moment) {
        for drive in 0..pace.drives.len() as u8 {
            pace.answered(DriveIndex(drive), LatencyClass::Step, took, now);
        }
    }

    #[test]
    fn a_hung_drive_stays_slow_until_it_writes_promptly() {
        let mut pace = pace(4);
        pace.hung(only(1), at(0));
        all(&mut pace, MILLI, at(20));
        assert_eq!(pace.states(at(20)).hung, only(1), "it may have replied from memory");
        pace.wrote(DriveIndex(1), LatencyClass::Step, 300 * MILLI, at(21));
        let states = pace.states(at(21));
        assert_eq!((states.hung, states.slow), (DriveSet::EMPTY, only(1)));
        pace.wrote(DriveIndex(1), LatencyClass::Step, MILLI, at(40));
        assert_eq!(pace.backed_off(at(40)), DriveSet::EMPTY);
    }

    #[test]
    fn a_prompt_reply_about_a_shard_does_not_end_a_hang() {
        let mut pace = pace(4);
        pace.hung(only(1), at(0));
        pace.staged(DriveIndex(1), LatencyClass::WriteSmall, MILLI, at(20));
        assert_eq!(pace.states(at(20)).hung, only(1), "it may have had the shard already");
        pace.staged(DriveIndex(1), LatencyClass::WriteSmall, 2_000 * MILLI, at(21));
        assert_eq!(pace.states(at(21)).hung, DriveSet::EMPTY);
    }

    #[test]
    fn the_end_of_a_late_read_ends_only_a_hang_that_no_write_has_met() {
        let mut pace = pace(4);
        pace.hung(only(2), at(0));
        pace.hung_on_read(only(1) | only(2), at(0));
        let mut hung_after = |took| {
            for drive in [1, 2].map(DriveIndex) {
                pace.answered(drive, LatencyClass::ReadSmall, took, at(5));
            }
            assert_eq!(pace.backed_off(at(5)), pace.states(at(5)).hung);
            pace.states(at(5)).hung
        };
        assert_eq!(hung_after(300 * MILLI), only(1) | only(2), "it may have come from memory");
        assert_eq!(hung_after(5_000 * MILLI), only(2));
    }

    fn only(drive: u8) -> DriveSet {
        DriveSet::one(DriveIndex(drive))
    }

    fn at(seconds: u64) -> Moment {
        Moment(0).plus(Duration::from_secs(seconds))
    }

    #[test]
    fn queueing_delay_of_a_busy_core_does_not_back_off_a_drive() {
        let ms = Duration::from_millis;
        for (queueing_delay, takes, rests) in [(0, 5, true), (3, 5, false), (3, 40, true)] {
            let (mut pace, now) = (SetLatency::new(Quorums::of(4)), Moment::default());
            pace.allow_for(ms(queueing_delay));
            for drive in (0..4).cycle().take(400) {
                let took = if drive == 2 { ms(takes) } else { ms(1) / 10 };
                pace.answered(DriveIndex(drive), LatencyClass::Step, took, now);
            }
            assert_eq!(pace.backed_off(now).contains(DriveIndex(2)), rests, "{takes} ms");
        }
    }

    #[test]
    fn a_drive_slower_than_the_others_is_backed_off_after_a_few_answers() {
        let mut pace = pace(4);
        assert_eq!(pace.usual(LatencyClass::Step).map(|usual| usual.as_millis()), Some(1));
        assert_eq!(pace.usual(LatencyClass::Look), None);
        for answer in 0.. {
            pace.answered(DriveIndex(2), LatencyClass::Step, 10 * MILLI, at(1));
            if !pace.backed_off(at(1)).is_empty() {
                assert!((2..8).contains(&answer), "after {answer} answers");
                break;
            }
        }
        assert_eq!(pace.backed_off(at(1)), only(2));
        assert_eq!(pace.usual(LatencyClass::Step).map(|usual| usual.as_millis()), Some(1));
    }

    #[test]
    fn one_slow_answer_is_tolerated_and_repeated_missing_answers_cause_a_backoff() {
        let mut pace = pace(4);
        pace.answered(DriveIndex(2), LatencyClass::Step, 100 * MILLI, at(1));
        pace.late(only(0), LatencyClass::Step, 5 * MILLI, at(1));
        assert_eq!(pace.backed_off(at(1)), DriveSet::EMPTY);
        (0..3).for_each(|_| pace.late(only(0), LatencyClass::Step, 5 * MILLI, at(1)));
        assert_eq!(pace.backed_off(at(1)), only(0));
    }

    #[test]
    fn no_drive_is_backed_off_when_all_are_slow() {
        let mut pace = pace(4);
        for _ in 0..100 {
            all(&mut pace, 50 * MILLI, at(1));
            pace.late(DriveSet::all(4), LatencyClass::Step, 50 * MILLI, at(1));
        }
        assert_eq!(pace.backed_off(at(1)), DriveSet::EMPTY);
        assert!(pace.usual(LatencyClass::Step) > Some(40 * MILLI));
    }

    #[test]
    fn a_failing_drive_is_backed_off_at_once_and_longer_each_time_until_it_recovers() {
        let mut pace = pace(4);
        let drive = DriveIndex(3);
        for (from, until) in [(10, 11), (11, 13), (13, 17), (17, 25), (25, 41), (41, 57)] {
            pace.failed(drive, at(from));
            // A failure reported during the drive's backoff belongs to an earlier request.
            pace.failed(drive, at(until - 1));
            assert_eq!(pace.backed_off(at(until - 1)), only(3), "from {from} s on");
            assert_eq!(pace.backed_off(at(until)), DriveSet::EMPTY, "{until} s");
        }
        pace.failed(drive, at(57 + 16));
        assert!(
            pace.backed_off(at(57 + 17)).is_empty(),
            "it was well for as long as it had rested"
        );
    }

    #[test]
    fn a_drive_that_is_still_slow_after_its_backoff_is_backed_off_again_quickly() {
        let mut pace = pace(4);
        while pace.backed_off(at(1)).is_empty() {
            pace.answered(DriveIndex(1), LatencyClass::Step, 90 * MILLI, at(1));
        }
        pace.answered(DriveIndex(1), LatencyClass::Step, MILLI, at(2));
        assert_eq!(pace.backed_off(at(2)), DriveSet::EMPTY);
        pace.answered(DriveIndex(1), LatencyClass::Step, 90 * MILLI, at(2));
        assert_eq!(pace.backed_off(at(2)), only(1));
    }
}
