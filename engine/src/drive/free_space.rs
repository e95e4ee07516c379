//! Free space management: allocation, growth, capacity refresh, and the reserve for operations that
//! must always succeed.
//!
//! A delete adds up to twice its key's size to the index, and only a merge reclaims both. Deletes
//! can outpace merges, so no fixed reserve is enough. The drive instead reserves the space for a
//! merge of all runs. A full drive starts that merge early and throttles changes to its progress:
//! each merged piece admits just enough changes that the next merge is due when this one ends. The
//! index then has about its previous size, because a settled tombstone is no larger than the record
//! it replaces. Internal system writes are small and take priority.

use std::rc::Rc;
use std::time::Duration;

use super::merging::RUNS;
use super::{Drive, RETRY, State};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::index::memory::RequiredRows;
use crate::seam::{Runtime, Storage};
use crate::segment::{AllocationResult, Stream};
use crate::tree::run::GROWTH;
use crate::units::{BlockCount, Keyspace};

/// Age at which the capacity is measured again, so that it follows a file system that grows, or that others fill.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// By so many steps of a merge keys of the system may be ahead: a piece.
const STEPS_OF_SYSTEM: u64 = GROWTH;
/// Segments by which the storage is grown, at least and at most.
const GROWTH_SEGMENTS: (usize, usize) = (1, 16);
/// Segments that a merge takes before it gives as many back: each run has a first one and a present one of which only
/// a part is done with.
const MERGE_SEGMENTS: u64 = 2 * (RUNS.1 as u64 + 2);

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Asks `allocate` for room until there is some, growing the storage where that helps.
    pub(crate) async fn room<T>(
        self: &Rc<Self>,
        mut allocate: impl FnMut(&mut State, u64) -> Result<AllocationResult<T>>,
    ) -> Result<T> {
        loop {
            let durable = self.journal.durable_reached();
            let room = allocate(&mut self.state.borrow_mut(), durable)?;
            let finished = self.growth.finished.reached();
            match room {
                AllocationResult::Here(here) => {
                    if self.state.borrow().lacks_room_here() {
                        self.start_growth();
                    }
                    self.compact_if_short();
                    return Ok(here);
                }
                AllocationResult::Full if self.may_measure_again() => self.measure_capacity().await,
                AllocationResult::Full => {
                    self.compact_if_short();
                    return Err(self.full());
                }
                AllocationResult::Grow => {
                    self.start_growth();
                    self.growth.finished.wait(finished + 1).await?;
                }
            }
        }
    }

    /// Room for `length` blocks in a row, leaving the reserve free.
    pub(super) async fn room_in(
        self: &Rc<Self>,
        stream: Stream,
        length: BlockCount,
        reserve: fn(&State) -> BlockCount,
    ) -> Result<Extent> {
        self.journal.check()?;
        self.room(|state, durable| {
            let reserve = reserve(state);
            state.segments.allocate(stream, length, reserve, durable)
        })
        .await
    }

    /// Tells a device that wants to know which segments have become empty.
    pub(super) fn discard_emptied(self: &Rc<Self>) {
        if !self.storage.geometry().discards {
            return;
        }
        let drive = Rc::clone(self);
        self.run_once(|drive| &drive.discards, async move {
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

    /// Whether it was measured so long ago that there may be room by now.
    fn may_measure_again(&self) -> bool {
        let now = self.runtime.now();
        let again =
            now.since(self.measured_at.get()) >= RETRY && self.growth.recent_failure(now).is_none();
        if again {
            self.growth.failure.replace(None);
        }
        again
    }

    /// Measures the capacity, unless that was done recently.
    pub(super) async fn follow_capacity(&self) {
        let is_due = self.runtime.now().since(self.measured_at.get()) >= MEASURE_INTERVAL;
        if is_due && !self.growth.running.get() {
            self.measure_capacity().await;
        }
    }

    /// What failed a moment ago may have passed: nobody should have to be refused to find that out.
    fn measure_later(self: &Rc<Self>) {
        let (runtime, drive) = (self.runtime.clone(), Rc::downgrade(self));
        self.spawn_contained(async move {
            runtime.sleep(RETRY).await;
            if let Some(drive) = drive.upgrade() {
                drive.measure_capacity().await;
            }
        });
    }

    /// Refreshes the capacity in the background, for a caller that ran out of space and cannot
    /// wait.
    pub(super) fn measure_soon(self: &Rc<Self>) {
        self.compact_if_short();
        if self.may_measure_again() {
            self.measured_at.set(self.runtime.now());
            let drive = Rc::clone(self);
            self.spawn_contained(async move { drive.measure_capacity().await });
        }
    }

    /// Whether the index needs what room there is to get shorter.
    fn is_making_room(&self) -> bool {
        self.is_writing_index() && self.state.borrow().lacks_merge_space()
    }

    /// Whether a change has to wait for the next step of a merge.
    pub(super) fn is_throttled(&self, change: &RequiredRows<'_>) -> bool {
        let steps = match change.keys {
            // A map, or the closing of a bucket.
            [] if change.payloads.is_empty() => return false,
            [key] if key.space() == Keyspace::System => STEPS_OF_SYSTEM,
            _ => 1,
        };
        self.is_making_room()
            && self.ahead_bytes.get() >= steps * self.state.borrow().bytes_of_step()
    }

    /// Of so many bytes in the segments.
    pub(super) fn note_change(&self, bytes: usize) {
        let ahead = self.is_making_room().then(|| self.ahead_bytes.get() + bytes as u64);
        self.ahead_bytes.set(ahead.unwrap_or(0));
    }

    pub(super) fn note_merge_step(&self, has_merged: bool) {
        if has_merged {
            self.ahead_bytes
                .update(|ahead| ahead.saturating_sub(self.state.borrow().bytes_of_step()));
        }
        self.merge_steps.advance(self.merge_steps.reached() + 1);
        self.journal.notify_space_freed();
    }

    pub(super) fn full(&self) -> Error {
        let state = self.state.borrow();
        Error::Full {
            free_bytes: state.segments.free().bytes(),
            capacity_bytes: state.segments.capacity().bytes(),
        }
    }

    fn start_growth(self: &Rc<Self>) {
        if !self.state.borrow().segments.can_grow() {
            return;
        }
        let drive = Rc::clone(self);
        self.run_once(|drive| &drive.growth, async move {
            let length = {
                let segments = &drive.state.borrow().segments;
                let (least, most) = GROWTH_SEGMENTS;
                segments.grown_length((segments.count() / 8).clamp(least, most))
            };
            let result = drive.grow_to(length).await;
            if result.is_err() {
                // What the machine cannot give counts as not there until it is measured again.
                let length = drive.storage.geometry().length;
                drive.state.borrow_mut().segments.set_capacity(length, length);
                drive.measure_later();
            } else {
                drive.measure_capacity().await;
            }
            result
        });
    }

    /// Learns how far the storage reaches and how far it could. Where the machine does not say what room it has, it
    /// has enough until growth fails.
    pub(super) async fn measure_capacity(&self) {
        self.measured_at.set(self.runtime.now());
        let free = self.storage.free().await;
        let geometry = self.storage.geometry();
        let within = |free: BlockCount| BlockCount(geometry.length.0 + free.0);
        let reachable =
            free.map_or(geometry.length_max, |free| within(free).min(geometry.length_max));
        self.state.borrow_mut().segments.set_capacity(geometry.length, reachable);
    }
}

impl State {
    /// Of changes, that one step of a merge lets in.
    fn bytes_of_step(&self) -> u64 {
        BlockCount(self.index.shape().piece_blocks.into()).bytes() / GROWTH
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
