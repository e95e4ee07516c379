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
use crate::segment::AllocationResult;
use crate::tree::run::GROWTH;
use crate::units::BlockCount;

/// Age at which the capacity is measured again, so that it follows a file system that grows, or that others fill.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// Segments by which the storage is grown, at least and at most.
const GROWTH_SEGMENTS: (usize, usize) = (1, 16);
/// Segments that a merge takes before it gives as many back: each run has a first one and a present one of which only
/// a part is done with.
const MERGE_SEGMENTS: u64 = 2 * (RUNS.1 as u64 + 2);

/// Allocates blocks, and keeps the storage and its known capacity in step with the segments.
pub(super) struct Space<R> {
    growth: Rc<Job<R>>,
    discards: Rc<Job<R>>,
    /// When the capacity was last measured.
    measured_at: Cell<Moment>,
}

impl<R: Runtime> Space<R> {
    pub(super) fn new(growth: Rc<Job<R>>, discards: Rc<Job<R>>) -> Self {
        Self { growth, discards, measured_at: Cell::default() }
    }

    pub(super) fn growth_just_failed(&self) -> bool {
        self.growth.recent_failure().is_some()
    }

    /// Whether the last measurement is so old that there may be free space by now.
    fn may_measure_again(&self, now: Moment) -> bool {
        now.since(self.measured_at.get()) >= RETRY && !self.growth_just_failed()
    }

    /// Asks `allocate` for room until there is some, growing the storage where that helps.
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
                    drive.compactor.start_if_short(drive);
                    return Ok(here);
                }
                AllocationResult::Full if self.may_measure_again(drive.runtime.now()) => {
                    self.measure(drive).await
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

    /// Tells a device that wants to know which segments have become empty.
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

    /// Measures the capacity, unless that was done recently.
    pub(super) async fn follow_capacity(&self, drive: &Drive<R, impl Storage>) {
        let is_due = drive.runtime.now().since(self.measured_at.get()) >= MEASURE_INTERVAL;
        if is_due && !self.growth.is_running() {
            self.measure(drive).await;
        }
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
            let length = {
                let segments = &drive.state.borrow().segments;
                let (least, most) = GROWTH_SEGMENTS;
                segments.grown_length((segments.count() / 8).clamp(least, most))
            };
            let result = drive.superblock_writer.grow(drive, length).await;
            if result.is_err() {
                // What the machine cannot give counts as not there until it is measured again.
                let length = drive.storage.geometry().length;
                drive.state.borrow_mut().segments.set_capacity(length, length);
                let (runtime, weak) = (drive.runtime.clone(), Rc::downgrade(drive));
                drive.spawn_contained(async move {
                    runtime.sleep(RETRY).await;
                    if let Some(drive) = weak.upgrade() {
                        drive.space.measure(&drive).await;
                    }
                });
            } else {
                drive.space.measure(drive).await;
            }
            result
        });
    }

    /// Learns how far the storage reaches and how far it could. Where the machine does not say what room it has, it
    /// has enough until growth fails.
    pub(super) async fn measure(&self, drive: &Drive<R, impl Storage>) {
        self.measured_at.set(drive.runtime.now());
        let free = drive.storage.free().await;
        let geometry = drive.storage.geometry();
        let within = |free: BlockCount| BlockCount(geometry.length.0 + free.0);
        let reachable =
            free.map_or(geometry.length_max, |free| within(free).min(geometry.length_max));
        drive.state.borrow_mut().segments.set_capacity(geometry.length, reachable);
    }
}

impl State {
    pub(super) fn full(&self) -> Error {
        Error::Full {
            free_bytes: self.segments.free().bytes(),
            capacity_bytes: self.segments.capacity().bytes(),
        }
    }

    /// Blocks that a merge leaves free, for the next checkpoint; and for the manifest of one that is under way.
    pub(super) fn merge_reserve(&self) -> BlockCount {
        let changed = BlockCount::covering(self.index.changed_bytes());
        BlockCount(changed.0 + 2 * self.manifest_blocks().0 + self.segments.segment_length().0)
    }

    /// Blocks with which a merge of all runs comes to its end, and those of the changes that it lets in.
    fn room_to_merge(&self) -> BlockCount {
        self.index_reserves().0
    }

    /// [`Self::room_to_merge`] and [`Self::room_to_grow`], which every new object is checked against.
    fn index_reserves(&self) -> (BlockCount, BlockCount) {
        let segment = self.segments.segment_length().0;
        let index = self.index.tree.runs().blocks().0;
        let taken = index.min(MERGE_SEGMENTS * segment + index / GROWTH);
        let common = self.merge_reserve().0 + segment;
        (BlockCount(common + taken), BlockCount(common + index / 2))
    }

    /// Whether less than `wanted` is free, and the index is long enough for a merge to change that.
    fn index_is_short_of(&self, wanted: BlockCount) -> bool {
        let tree = &self.index.tree;
        let blocks = tree.runs().blocks().0 + tree.retired_blocks().0;
        self.segments.free() < wanted && 2 * blocks > self.segments.segment_length().0
    }
    pub(super) fn is_full_with_index(&self) -> bool {
        self.index_is_short_of(self.put_reserve())
    }
    pub(super) fn lacks_merge_space(&self) -> bool {
        self.index_is_short_of(self.room_to_merge())
    }

    /// Blocks kept free for checkpoints and merges: what repair must leave. A long index may grow by
    /// half, so that nobody has to wait for its merge.
    pub(crate) fn checkpoint_reserve(&self) -> BlockCount {
        self.room_to_merge().max(self.room_to_grow())
    }

    /// What compaction must leave. It gives back more than it takes, and is the way out for a drive that lacks the rest.
    pub(super) fn room_to_grow(&self) -> BlockCount {
        self.index_reserves().1
    }

    /// Whether the storage should grow ahead of need. What is kept for checkpoints has to exist: others may take
    /// the room that the machine still has.
    fn lacks_room_here(&self) -> bool {
        let reserve = self.checkpoint_reserve().0.div_ceil(self.segments.segment_length().0);
        (self.segments.empty_here() as u64) < reserve
    }

    /// Blocks kept free for deletes and repair as well: what a new object must leave.
    pub(crate) fn put_reserve(&self) -> BlockCount {
        let (to_merge, to_grow) = self.index_reserves();
        let beyond = to_grow.0 / 2 + self.segments.segment_length().0;
        BlockCount(to_merge.max(to_grow).0 + beyond)
    }
}
