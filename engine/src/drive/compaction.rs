//! Compaction: decides when segments are emptied so that they can be reused, and paces writes to it.
//!
//! The longer compaction waits, the less it copies. It therefore keeps only a small headroom of empty
//! segments at any cost. While that is short, each copied group admits a little less new data than it
//! frees, so writes slow down before they would have to stop.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::deferred_segments::DeferredSegments;
use super::job::Job;
use super::{Drive, RETRY, State, segment_drain, survey};
use crate::error::Result;
use crate::format::Extent;
use crate::seam::{Moment, Runtime, Storage};
use crate::segment::{Effort, Victim};
use crate::units::BlockCount;

/// The most segments that one pass of the compaction loop empties, and the most that it surveys
/// (searches for reusable holes).
const SEGMENTS_AT_ONCE: usize = 4;
const SURVEYS_AT_ONCE: usize = 16;
/// Above this many segments, the search for sparsely used ones is rate-limited instead of running
/// on every allocation.
const SOON_LOOKED_AT: usize = 1024;
/// Cheap compaction and surveys begin when less than `capacity / WANTED_EMPTY` is in empty
/// segments.
const WANTED_EMPTY: u64 = 4;
/// Cheap compaction also begins when dead data exceeds live data by this many segments.
const DEAD_SEGMENTS_MAX: u64 = 16;
/// The target headroom is `capacity / HEADROOM_DIVISOR`, clamped to `HEADROOM_SEGMENTS`.
const HEADROOM_DIVISOR: u64 = 96;
const HEADROOM_SEGMENTS: (u64, u64) = (2, 256);
/// Compaction stops after this many consecutive passes that neither freed space nor admitted a
/// write.
const FUTILE_ROUNDS: u32 = 3;
/// The pause before urgent compaction starts again after it found nothing that it could move.
const BLOCKED_PAUSE: Duration = Duration::from_millis(50);

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Compacts until there are enough empty segments, or no more space can be gained.
    pub async fn compact(self: &Rc<Self>) -> Result<()> {
        self.check_writable()?;
        self.compactor.start(self, Some(Effort::Cheap));
        while self.compactor.job.is_running() {
            self.compactor.job.next_step().await?;
        }
        self.compactor.job.failure().map_or(Ok(()), Err)
    }
}

pub(super) struct Compactor<R> {
    job: Rc<Job<R>>,
    deferred: RefCell<DeferredSegments>,
    /// The bytes admitted to writes that compaction has not made up for yet. `None` unless
    /// compaction is urgent.
    ahead_bytes: Cell<Option<u64>>,
    /// The size of the largest allocation that is waiting for space, in blocks.
    awaited: Cell<u64>,
    /// Whether the last urgent compaction found no segment to empty, or gained no space.
    is_blocked: Cell<bool>,
    /// The bytes that writes have added since the last [`Self::start_if_idle`].
    written_bytes: Cell<u64>,
}

impl<R: Runtime> Compactor<R> {
    pub(super) fn new(job: Rc<Job<R>>) -> Self {
        let (deferred, ahead_bytes, awaited, is_blocked, written_bytes) = Default::default();
        Self { job, deferred, ahead_bytes, awaited, is_blocked, written_bytes }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.ahead_bytes.get().is_some()
    }

    /// Delays a write of `bytes` until compaction has caught up, or until its first step after
    /// `deadline`.
    pub(super) async fn pace(
        &self,
        drive: &Drive<R, impl Storage>,
        bytes: u64,
        deadline: Moment,
    ) -> Result<()> {
        let is_too_far = |ahead| ahead > drive.state.borrow().headroom().bytes() / 4;
        while self.ahead_bytes.get().is_some_and(is_too_far) && drive.runtime.now() < deadline {
            self.job.next_step().await?;
        }
        self.ahead_bytes.update(|ahead| ahead.map(|ahead| ahead + bytes));
        Ok(())
    }

    /// Counts the bytes that a request wrote. The count shows whether the drive is idle.
    pub(super) fn note_written(&self, bytes: u64) {
        self.written_bytes.update(|written| written.saturating_add(bytes));
    }

    /// Lets throttled writes use three quarters of the `bytes` that compaction has just reclaimed.
    pub(super) fn note_freed(&self, bytes: u64) {
        self.ahead_bytes.update(|ahead| ahead.map(|ahead| ahead.saturating_sub(bytes / 4 * 3)));
        self.job.report_step();
    }

    /// Waits for one compaction step on behalf of an allocation of `blocks`. Returns false if
    /// compaction cannot free more space.
    pub(super) async fn make_room(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
        blocks: BlockCount,
    ) -> Result<bool> {
        if drive.snapshot.give_way(drive) {
            return Ok(true);
        }
        if self.is_blocked.get() && self.job.idle_time() < BLOCKED_PAUSE {
            // Unsealed shards block their segments only until their uploads pause or end.
            if drive.state.borrow().staging.is_empty() {
                return Ok(false);
            }
            drive.runtime.sleep(BLOCKED_PAUSE).await;
        }
        let can_start = || {
            self.job.recent_failure().is_none()
                && drive.state.borrow().segments.is_worth_compacting(Effort::Urgent)
        };
        if !self.job.is_running() && !can_start() {
            let is_pending = drive.state.borrow().segments.has_pending_space();
            drive.runtime.sleep(BLOCKED_PAUSE * is_pending.into()).await;
            return Ok(is_pending);
        }
        self.awaited.update(|awaited| awaited.max(blocks.0));
        self.start(drive, Some(Effort::Urgent));
        self.job.next_step().await.map(|()| true)
    }

    /// Starts compaction if empty segments are scarce and space can be gained.
    pub(super) fn start_if_short(&self, drive: &Rc<Drive<R, impl Storage>>) {
        let state = drive.state.borrow();
        let is_urgent =
            state.lacks_headroom(0) && self.job.failure().is_none() && !self.is_blocked.get();
        let is_due = self.job.idle_time() >= if is_urgent { BLOCKED_PAUSE } else { RETRY };
        if !is_due || self.job.is_running() || drive.check_writable().is_err() {
            return;
        }
        let (is_needed, count) =
            (state.needed_effort(0).is_some() || state.needs_survey(), state.segments.count());
        drop(state);
        if is_needed {
            self.start(drive, None);
        } else if count > SOON_LOOKED_AT {
            self.job.reset_idle_time();
        }
    }

    /// Starts compaction to return space to the file system, if little was written since the last
    /// call.
    pub(super) fn start_if_idle(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if self.idle_effort(drive).is_some() {
            self.start(drive, Some(Effort::Idle));
        }
        self.written_bytes.set(0);
    }

    fn idle_effort(&self, drive: &Drive<R, impl Storage>) -> Option<Effort> {
        let segments = &drive.state.borrow().segments;
        let is_idle = self.written_bytes.get() < segments.segment_length().bytes() / 16;
        (is_idle && segments.is_worth_compacting(Effort::Idle)).then_some(Effort::Idle)
    }

    /// Starts the compaction job. If the drive's state does not call for compaction, the first pass
    /// uses the `requested` effort.
    fn start(&self, drive: &Rc<Drive<R, impl Storage>>, requested: Option<Effort>) {
        self.job.start(drive, async move |drive| {
            let result = drive.compactor.run(drive, requested).await;
            drive.compactor.ahead_bytes.set(None);
            drive.compactor.awaited.set(0);
            result.inspect_err(|error| tracing::warn!(%error, "a compaction failed"))
        });
    }

    async fn run(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
        mut requested: Option<Effort>,
    ) -> Result<()> {
        self.is_blocked.set(false);
        let (mut best, mut futile_rounds) = ([u64::MAX; 2], 0);
        while drive.check_writable().is_ok() {
            for _ in (0..SURVEYS_AT_ONCE).take_while(|_| drive.state.borrow().needs_survey()) {
                survey::survey_next(drive).await?;
            }
            let needed = drive.state.borrow().needed_effort(self.awaited.take());
            let Some(effort) = needed.or(requested) else { break };
            self.ahead_bytes.update(|ahead| (effort == Effort::Urgent).then(|| ahead.unwrap_or(0)));
            let written = self.written_bytes.get();
            let has_moved = self.round(drive, effort).await?;
            let usage = drive.state.borrow().consumed_and_wasted();
            let has_helped =
                usage[0] < best[0] || usage[1] < best[1] || self.written_bytes.get() != written;
            best = if self.written_bytes.get() == written {
                [0, 1].map(|at| best[at].min(usage[at]))
            } else {
                usage
            };
            futile_rounds = if has_helped { 0 } else { futile_rounds + 1 };
            if !has_moved || futile_rounds == FUTILE_ROUNDS {
                self.is_blocked.set(effort == Effort::Urgent);
                break;
            }
            requested =
                requested.filter(|it| *it == Effort::Idle).and_then(|_| self.idle_effort(drive));
        }
        Ok(())
    }

    /// Empties the segments with the least live data. Returns whether there were any.
    async fn round(&self, drive: &Rc<Drive<R, impl Storage>>, effort: Effort) -> Result<bool> {
        let victims = {
            let mut state = drive.state.borrow_mut();
            let format1 = state.format1.iter().flat_map(|format1| format1.manifest.pages());
            let now = drive.runtime.now();
            let mut unmovable: Vec<Extent> = format1.chain(state.busy_extents(now)).collect();
            unmovable.extend(self.deferred.borrow().skipped(now));
            state.segments.begin_drain(effort, SEGMENTS_AT_ONCE, unmovable.into_iter())
        };
        let mut result = Ok(());
        for victim in &victims {
            if result.is_ok() {
                result = self.drain(drive, *victim).await;
            }
            drive.state.borrow_mut().segments.end_drain(*victim);
            drive.state.borrow_mut().segments.collect(drive.journal.durable_reached());
            self.job.report_step();
        }
        result.map(|()| !victims.is_empty())
    }

    async fn drain(&self, drive: &Rc<Drive<R, impl Storage>>, victim: Victim) -> Result<()> {
        let segment = victim.extent;
        if segment_drain::drain(drive, victim).await? {
            self.deferred.borrow_mut().remove(segment);
        } else {
            let delay = self.deferred.borrow_mut().add(segment, drive.runtime.now());
            let superblock = &drive.state.borrow().superblock;
            tracing::warn!(
                set = superblock.set.0,
                position = superblock.position,
                first_block = segment.start.0,
                retry_s = delay.as_secs(),
                "compaction skips a segment that holds unreadable data, and retries it later"
            );
        }
        let is_in_checkpoint = {
            let state = drive.state.borrow();
            state
                .index
                .tree
                .retired()
                .iter()
                .chain(&state.manifest)
                .any(|it| segment.contains(it.start))
        };
        if is_in_checkpoint {
            drive.checkpoint().await?;
        }
        Ok(())
    }
}

impl State {
    /// Whether the empty segments would be too few after an allocation of `awaited` blocks.
    fn lacks_headroom(&self, awaited: u64) -> bool {
        let (segment, (least, most)) = (self.segments.segment_length().0, HEADROOM_SEGMENTS);
        let wanted =
            (self.segments.capacity().0 / HEADROOM_DIVISOR).clamp(least * segment, most * segment);
        self.headroom().0 < wanted + awaited
    }

    /// Consumed and wasted blocks. Compaction lowers both. A concurrent merge raises only the
    /// first, and deletes raise only the second.
    fn consumed_and_wasted(&self) -> [u64; 2] {
        let consumed = self.segments.consumed().0;
        [consumed, consumed.saturating_sub(self.segments.live().0)]
    }

    pub(super) fn has_few_empty_segments(&self) -> bool {
        self.segments.free().0 * WANTED_EMPTY < self.segments.capacity().0
    }

    fn needs_survey(&self) -> bool {
        (self.has_few_empty_segments() || self.segments.is_shared()) && self.segments.wants_survey()
    }

    fn needed_effort(&self, awaited: u64) -> Option<Effort> {
        let segments = &self.segments;
        let used_max = 2 * segments.live().0 + DEAD_SEGMENTS_MAX * segments.segment_length().0;
        let is_mostly_dead = segments.capacity().0 - segments.free().0 > used_max;
        let effort = match () {
            () if self.lacks_headroom(awaited) => Effort::Urgent,
            () if segments.withholds_space() => Effort::ForTwin,
            () if self.has_few_empty_segments() || is_mostly_dead => Effort::Cheap,
            () => return None,
        };
        segments.is_worth_compacting(effort).then_some(effort)
    }
}
