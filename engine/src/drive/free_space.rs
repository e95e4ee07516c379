//! Free space management: allocation, growth, capacity refresh, and the reserve for operations that
//! must always succeed.
//!
//! A delete adds up to twice its key's size to the index, and only a merge reclaims both. Deletes
//! can outpace merges, so no fixed reserve is enough. The drive instead reserves the space for a
//! merge of all runs. A full drive starts that merge early and throttles changes to its progress:
//! each merged piece admits just enough changes that the next merge is due when this one ends. The
//! index then has about its previous size, because a settled tombstone is no larger than the record
//! it replaces. Internal system writes are small and take priority.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::job::Job;
use super::merging::RUNS;
use super::{Drive, RETRY, State};
use crate::error::{Error, Result};
use crate::seam::{Moment, Runtime, Storage};
use crate::segment::{AllocationResult, Provision};
use crate::tree::run::GROWTH;
use crate::units::BlockCount;

/// The interval at which the capacity is measured again, because the file system may grow or other
/// programs may fill it.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// The same for a drive with a twin, which takes and frees space all the time.
const SHARED_MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// The least and the most segments by which the storage grows in one step.
const GROWTH_SEGMENTS: (usize, usize) = (1, 16);
/// The segments that a merge allocates before it frees as many: each run can have two partly merged
/// segments, its first and its current one.
const MERGE_SEGMENTS: u64 = 2 * (RUNS.1 as u64 + 2);

/// How long a drive that was full keeps its empty segments for healing, instead of returning them
/// to the file system. It exceeds healing's retry delay.
const KEEP_FOR_HEALING: Duration = Duration::from_secs(900);
/// Punching a hole blocks all I/O on the file, so a pause of this many times its duration follows.
const RETURN_PAUSE_FACTOR: u32 = 20;
/// How long a drive with a twin punches holes before it pauses.
const PUNCH_BURST: Duration = Duration::from_millis(2);
/// The slack, `capacity / SLACK_DIVISOR`, is not announced as capacity. It may hold dead data,
/// which limits what compaction has to copy.
pub const SLACK_DIVISOR: u64 = 24;
/// The segments of an empty drive that new objects must leave free.
pub const RESERVE_SEGMENTS: u64 = 4;
/// With several erasure sets, records and small shards may exceed the announced capacity by
/// `slack / SMALL_WRITES_DIVISOR`, and at least by a segment. A full set then still accepts the
/// records of objects whose data goes to another set.
const SMALL_WRITES_DIVISOR: u64 = 8;

/// The space of a drive in whole segments.
#[derive(Clone, Copy, Debug)]
pub struct SegmentSpace {
    pub total_bytes: u64,
    /// The bytes in empty segments, excluding the reserve that new objects must leave free.
    pub empty_bytes: u64,
}

/// Allocates blocks, and keeps the storage and its known capacity in step with the segments.
pub(super) struct Space<R> {
    growth: Rc<Job<R>>,
    discards: Rc<Job<R>>,
    /// When the capacity was last measured.
    measured_at: Cell<Moment>,
    maintained_at: Cell<Moment>,
    /// The lowest count of empty segments since `maintained_at`. That many went unused, and may be
    /// returned to the file system.
    unneeded: Cell<usize>,
    /// When a write was last rejected for lack of space.
    full_at: Cell<Option<Moment>>,
    /// [`crate::segment::Segments::unusable`] at the last measurement.
    unusable: Cell<BlockCount>,
}

impl<R: Runtime> Space<R> {
    pub(super) fn new(growth: Rc<Job<R>>, discards: Rc<Job<R>>) -> Self {
        let (measured_at, maintained_at, unneeded, full_at, unusable) = Default::default();
        Self { growth, discards, measured_at, maintained_at, unneeded, full_at, unusable }
    }

    pub(super) fn note_full(&self, now: Moment) {
        self.full_at.set(Some(now));
    }

    /// Whether healing may be waiting for space. Empty segments are then kept, because a full file
    /// system might not provide them again.
    fn is_needed_by_healing(&self, state: &State, now: Moment) -> bool {
        self.full_at.get().is_some_and(|at| now.since(at) < KEEP_FOR_HEALING)
            && state.index.counts.totals().unsettled > 0
            && !state.segments.is_shared()
    }

    pub(super) fn growth_just_failed(&self) -> bool {
        self.growth.recent_failure().is_some()
    }

    /// Whether the last measurement is so old that there may be free space by now.
    fn may_measure_again(&self, now: Moment) -> bool {
        now.since(self.measured_at.get()) >= RETRY && !self.growth_just_failed()
    }

    /// Calls `allocate` until it succeeds or the drive is full, and grows the storage as needed.
    pub(super) async fn allocate<T>(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
        mut allocate: impl FnMut(&mut State, u64) -> Result<AllocationResult<T>>,
    ) -> Result<T> {
        loop {
            let durable = drive.journal.durable_reached();
            let room = allocate(&mut drive.state.borrow_mut(), durable)?;
            match room {
                AllocationResult::Here(here) => {
                    if drive.state.borrow().lacks_room_here() {
                        self.start_growth(drive);
                    }
                    if drive.state.borrow().segments.has_outgrown_thin() {
                        self.growth.start(drive, async |drive| Self::provision(drive, 0).await);
                    }
                    self.unneeded.update(|it| it.min(drive.state.borrow().segments.empty_here()));
                    drive.compactor.start_if_short(drive);
                    return Ok(here);
                }
                AllocationResult::Full if self.may_measure_again(drive.runtime.now()) => {
                    self.measure(drive).await
                }
                AllocationResult::Full if drive.state.borrow().segments.snapshot_holds_space() => {
                    drive.snapshot.give_way(drive);
                }
                AllocationResult::Full => {
                    drive.compactor.start_if_short(drive);
                    return Err(drive.state.borrow().full());
                }
                AllocationResult::Grow => {
                    self.start_growth(drive);
                    self.growth.next_step().await?;
                }
            }
        }
    }

    /// Grows the storage, if it can, so that it has an empty segment beyond the reserve.
    pub(super) async fn make_spare_segment(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
    ) -> Result<()> {
        let lacks_spare = || {
            let state = drive.state.borrow();
            state.segments.empty_here() <= state.reserve_segments() && state.segments.can_grow()
        };
        while lacks_spare() && !self.growth_just_failed() {
            drive.check_writable()?;
            self.start_growth(drive);
            self.growth.next_step().await?;
        }
        Ok(())
    }

    /// Discards (TRIMs) the segments that have become empty, if the device supports that.
    pub(super) fn discard_emptied(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if !drive.storage.geometry().discards {
            return;
        }
        self.discards.start(drive, async |drive| {
            while drive.check_writable().is_ok() {
                let durable = drive.journal.durable_reached();
                let emptied = drive.state.borrow_mut().segments.begin_discard(durable);
                let Some(segment) = emptied else { break };
                let discarded = drive.storage.discard(segment.start, segment.length).await;
                drive.state.borrow_mut().segments.end_discard();
                discarded?;
            }
            Ok(())
        });
    }

    /// Gives the space of deleted shards to the drive's twin. Half of the time is left to other I/O.
    fn punch_holes(&self, drive: &Rc<Drive<R, impl Storage>>) {
        self.discards.start(drive, async |drive| {
            let mut began = drive.runtime.now();
            while drive.storage.is_sparse() && drive.check_writable().is_ok() {
                let durable = drive.journal.durable_reached();
                let hole = drive.state.borrow_mut().segments.begin_punch(durable);
                let Some(hole) = hole else { break };
                let punched = drive.storage.unreserve(hole).await;
                drive.state.borrow_mut().segments.end_punch(hole);
                punched?;
                let taken = drive.runtime.now().since(began);
                if taken >= PUNCH_BURST {
                    drive.runtime.sleep(taken.min(RETRY)).await;
                    began = drive.runtime.now();
                }
            }
            Ok(())
        });
    }

    /// Measures the capacity and returns unneeded space to the file system, unless that was done
    /// recently.
    pub(super) async fn maintain(&self, drive: &Rc<Drive<R, impl Storage>>) {
        let now = drive.runtime.now();
        let is_shared = drive.state.borrow().segments.is_shared();
        if is_shared {
            self.punch_holes(drive);
        }
        let interval = if is_shared { SHARED_MEASURE_INTERVAL } else { MEASURE_INTERVAL };
        if now.since(self.maintained_at.get()) < interval || self.growth.is_running() {
            return;
        }
        self.maintained_at.set(now);
        self.measure(drive).await;
        if drive.check_writable().is_err() {
            return;
        }
        if drive.state.borrow().has_few_empty_segments() {
            drive.state.borrow_mut().discard_abandoned(now);
        }
        drive.state.borrow_mut().segments.collect(drive.journal.durable_reached());
        drive.compactor.start_if_short(drive);
        if drive.storage.is_sparse()
            && !self.is_needed_by_healing(&drive.state.borrow(), now)
            && !drive.read_copier.is_restoring()
        {
            let unneeded = self.unneeded.replace(drive.state.borrow().segments.empty_here());
            self.growth.start(drive, async move |drive| {
                let provisioned = Self::provision(drive, unneeded).await;
                drive.compactor.start_if_idle(drive);
                provisioned
            });
        }
    }

    /// Reserves or releases file system space to match the segments in use. Of the `unneeded` empty
    /// segments, those beyond the reserve and one step of growth go back to the file system.
    async fn provision(drive: &Drive<R, impl Storage>, unneeded: usize) -> Result<()> {
        while drive.storage.is_sparse() && drive.check_writable().is_ok() {
            let next = {
                let mut state = drive.state.borrow_mut();
                let reserve = state.reserve_segments();
                let kept = reserve + state.growth_segments();
                state
                    .segments
                    .begin_provision(if unneeded > kept { kept } else { usize::MAX }, reserve)
            };
            let Some(next) = next else { break };
            let began = drive.runtime.now();
            Self::apply(drive, next).await?;
            if let Provision::Return(_) = next {
                let pause = drive.runtime.now().since(began) * RETURN_PAUSE_FACTOR;
                drive.runtime.sleep(pause.min(RETRY)).await;
            }
        }
        Ok(())
    }

    async fn apply(drive: &Drive<R, impl Storage>, provision: Provision) -> Result<()> {
        let result = match provision {
            Provision::Reserve(segment) => drive.storage.reserve(segment).await,
            Provision::Unreserve(segment) | Provision::Return(segment) => {
                drive.storage.unreserve(segment).await
            }
        };
        drive.state.borrow_mut().segments.end_provision(provision, result.is_ok());
        result
    }

    /// Reserves again the segments that were returned to the file system. If there are none,
    /// extends the storage.
    async fn grow(drive: &Drive<R, impl Storage>) -> Result<()> {
        let count = drive.state.borrow().growth_segments();
        if drive.state.borrow().segments.next_returned().is_none() {
            let length = drive.state.borrow().segments.grown_length(count);
            return drive.superblock_writer.grow(drive, length).await;
        }
        for _ in (0..count).take_while(|_| drive.state.borrow().segments.can_grow()) {
            let Some(segment) = drive.state.borrow().segments.next_returned() else { break };
            Self::apply(drive, Provision::Reserve(segment)).await?;
        }
        Ok(())
    }

    /// Refreshes the capacity in the background, for a caller that ran out of space and cannot
    /// wait.
    pub(super) fn measure_soon(&self, drive: &Rc<Drive<R, impl Storage>>) {
        drive.compactor.start_if_short(drive);
        if self.may_measure_again(drive.runtime.now()) {
            self.measured_at.set(drive.runtime.now());
            let owned = Rc::clone(drive);
            drive.spawn_contained(async move { owned.space.measure(&owned).await });
        }
    }

    fn start_growth(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if !drive.state.borrow().segments.can_grow() {
            return;
        }
        self.growth.start(drive, async |drive| {
            let mut result = Self::grow(drive).await;
            if result.is_ok() {
                drive.space.measure(drive).await;
                result = Self::provision(drive, 0).await;
            }
            if result.is_err() {
                // After failed growth, the capacity is the current length until it is measured
                // again.
                let length = drive.storage.geometry().length;
                drive.state.borrow_mut().segments.set_capacity(length, BlockCount(0));
                let (runtime, weak) = (drive.runtime.clone(), Rc::downgrade(drive));
                drive.spawn_contained(async move {
                    runtime.sleep(RETRY).await;
                    if let Some(drive) = weak.upgrade() {
                        drive.space.measure(&drive).await;
                    }
                });
            }
            result
        });
    }

    /// Measures the storage's current and attainable length. If its free space is unknown, it is
    /// assumed to be sufficient until growth fails.
    pub(super) async fn measure(&self, drive: &Drive<R, impl Storage>) {
        self.measured_at.set(drive.runtime.now());
        let free = drive.storage.free().await;
        let geometry = drive.storage.geometry();
        let within =
            |free: BlockCount| BlockCount(geometry.length.0 - geometry.unreserved.0 + free.0);
        let reachable =
            free.map_or(geometry.length_max, |free| within(free).min(geometry.length_max));
        let segments = &mut drive.state.borrow_mut().segments;
        match drive.storage.twin_blocks() {
            Some(twin) => {
                let taken = within(BlockCount(0));
                let free = BlockCount(reachable.0.saturating_sub(taken.0));
                segments.set_shared_capacity(geometry.length, (taken, free), twin);
            }
            None => {
                segments.end_sharing();
                segments.set_capacity(geometry.length, reachable);
            }
        }
        self.unusable.set(segments.unusable());
    }

    /// The capacity and free space that the drive reports. The slack covers the unusable space, except on
    /// a drive with few or short segments. Such a drive announces less, so that it is not full earlier.
    pub(super) fn reported(&self, state: &State) -> (BlockCount, BlockCount) {
        let slack = state.segments.capacity().0 / SLACK_DIVISOR;
        let excess = self.unusable.get().0.saturating_sub(slack);
        let reduced = |blocks: BlockCount| BlockCount(blocks.0.saturating_sub(excess));
        (reduced(state.announced_capacity()), reduced(state.announced_free()))
    }
}

/// The part of the space in segments that a drive announces as its capacity.
pub(super) fn announced(total: BlockCount, segment: BlockCount) -> BlockCount {
    BlockCount((total.0 - total.0 / SLACK_DIVISOR).saturating_sub(RESERVE_SEGMENTS * segment.0))
}

impl State {
    pub(super) fn full(&self) -> Error {
        Error::Full {
            free_bytes: self.announced_free().bytes(),
            capacity_bytes: self.announced_capacity().bytes(),
        }
    }

    /// The space for live data: objects, the index, and the reserve that grows with the index.
    pub(super) fn announced_capacity(&self) -> BlockCount {
        announced(self.segments.backed_capacity(), self.segments.segment_length())
    }

    /// The space available to new objects, including what compaction would have to reclaim first.
    pub(super) fn announced_free(&self) -> BlockCount {
        self.free_beside(self.put_reserve(), self.announced_capacity())
    }

    /// The space available to records and small shards. It may exceed [`Self::announced_free`] by
    /// the allowance that [`SMALL_WRITES_DIVISOR`] describes.
    pub(super) fn free_for_small_writes(&self, reserve: BlockCount) -> BlockCount {
        let allowance = match self.reserve_for_small_writes() {
            0 => 0,
            segment => {
                segment.max(self.segments.capacity().0 / SLACK_DIVISOR / SMALL_WRITES_DIVISOR)
            }
        };
        self.free_beside(reserve, BlockCount(self.announced_capacity().0 + allowance))
    }

    /// The blocks of [`Self::put_reserve`] that records and small shards may take.
    fn reserve_for_small_writes(&self) -> u64 {
        if self.superblock.sets.formed > 1 { self.segments.segment_length().0 } else { 0 }
    }

    fn free_beside(&self, reserve: BlockCount, capacity: BlockCount) -> BlockCount {
        let grown = reserve.0 - RESERVE_SEGMENTS * self.segments.segment_length().0;
        BlockCount(capacity.0.saturating_sub(self.segments.live().0 + grown))
    }

    /// The space in empty segments that new objects may take.
    pub(super) fn headroom(&self) -> BlockCount {
        BlockCount(self.segments.free().0.saturating_sub(self.put_reserve().0))
    }

    /// Whether a new object may enter the journal, from where a checkpoint moves it to a segment.
    pub(super) fn takes_small_objects(&self) -> bool {
        let reserve = self.put_reserve();
        self.segments.free().0 + self.reserve_for_small_writes() >= reserve.0
            && self.free_for_small_writes(reserve).0 > 0
    }

    /// The blocks that a merge leaves free for the next checkpoint, and for the manifest of one in
    /// progress.
    pub(super) fn merge_reserve(&self) -> BlockCount {
        let changed = BlockCount::covering(self.index.checkpoint_bytes());
        BlockCount(changed.0 + 2 * self.manifest_blocks().0 + self.segments.segment_length().0)
    }

    /// The blocks needed to finish a merge of all runs, including the changes that it admits
    /// meanwhile.
    fn room_to_merge(&self) -> BlockCount {
        self.index_reserves().0
    }

    /// [`Self::room_to_merge`] and [`Self::room_to_grow`], which every new object is checked against.
    fn index_reserves(&self) -> (BlockCount, BlockCount) {
        let segment = self.segments.segment_length().0;
        let index = self.index.tree.runs().blocks().0;
        let taken = index.min(MERGE_SEGMENTS * segment + index / GROWTH);
        let common = self.merge_reserve().0 + segment + self.index.tree.runs().missing_mirrors().0;
        (BlockCount(common + taken), BlockCount(common + index / 2))
    }

    /// Whether less than `wanted` is free, and the index is long enough for a merge to change that.
    fn index_is_short_of(&self, wanted: BlockCount) -> bool {
        let tree = &self.index.tree;
        let blocks = tree.runs().blocks().0 + tree.retired_blocks().0;
        self.segments.free() < wanted && 2 * blocks > self.segments.segment_length().0
    }
    pub(super) fn is_full_with_index(&self) -> bool {
        let is_full = self.announced_free().0 == 0;
        self.index_is_short_of(if is_full { BlockCount(u64::MAX) } else { self.put_reserve() })
    }
    pub(super) fn lacks_merge_space(&self) -> bool {
        self.index_is_short_of(self.room_to_merge())
    }

    /// The blocks reserved for checkpoints and merges, which even healing must leave free. They let
    /// a large index grow by half, so that no request has to wait for its merge.
    pub(crate) fn checkpoint_reserve(&self) -> BlockCount {
        self.room_to_merge().max(self.room_to_grow())
    }

    /// The blocks that compaction must leave free. Compaction frees more than it allocates, so it
    /// may use the other reserves to get a full drive going again.
    pub(super) fn room_to_grow(&self) -> BlockCount {
        self.index_reserves().1
    }

    /// Whether the storage should grow in advance. The checkpoint reserve must really be allocated,
    /// because other programs may use up the file system's free space.
    fn lacks_room_here(&self) -> bool {
        self.segments.empty_here() < self.reserve_segments()
    }

    pub(super) fn reserve_segments(&self) -> usize {
        self.checkpoint_reserve().0.div_ceil(self.segments.segment_length().0) as usize
    }

    pub(super) fn growth_segments(&self) -> usize {
        let used = (self.segments.capacity().0 - self.segments.free().0)
            / self.segments.segment_length().0;
        // Preallocated space is unavailable to the drive's twin, even to one that is not formatted yet.
        let limit = self.segments.empty_count() * if self.segments.is_shared() { 1 } else { 2 };
        (limit.min(used as usize) / 8).clamp(GROWTH_SEGMENTS.0, GROWTH_SEGMENTS.1)
    }

    /// The blocks that a new object must leave free: the checkpoint reserve, plus space for deletes
    /// and healing.
    pub(crate) fn put_reserve(&self) -> BlockCount {
        let (to_merge, to_grow) = self.index_reserves();
        let beyond = to_grow.0 / 2 + self.segments.segment_length().0;
        BlockCount(to_merge.max(to_grow).0 + beyond)
    }
}
