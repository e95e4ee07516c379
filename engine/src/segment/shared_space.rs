//! The space of a drive that shares its directory with a *twin* during a reshape
//! (`docs/internals/rebalancing.md`).
//!
//! A move frees a part of every segment, so the drive cannot wait for segments to become empty. It
//! punches its holes out of the data file instead, and compacts only what punching cannot free.
//!
//! Invariants: a hole is punched only when it could be reused, and its segment is pinned meanwhile.
//! The segments in use never exceed the space of both drives, so they can all be reserved again.

use super::selection::DEAD_DIVISOR;
use super::{Effort, Segment, Segments};
use crate::format::Extent;
use crate::units::BlockCount;

/// Each punch costs an extent of the file system, and briefly blocks all I/O on the file.
const PUNCH_MIN: BlockCount = BlockCount(8);
/// Dead space that cannot be punched is compacted once it exceeds the free space divided by this.
const WASTE_DIVISOR: u64 = 3;
/// Compaction for the twin copies at most this many times the bytes that it frees.
const COPY_FACTOR_MAX: u64 = 32;

#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    /// The space that the segments take on the file system.
    taken: BlockCount,
    free: BlockCount,
    /// Whether the drive could not use all free space without exceeding that of both drives.
    is_capped: bool,
}

impl Segments {
    pub(crate) fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// As [`Self::set_capacity`], for a storage that takes `taken` blocks and can get `free` more.
    pub(crate) fn set_shared_capacity(
        &mut self,
        length: BlockCount,
        (taken, free): (BlockCount, BlockCount),
        twin: BlockCount,
    ) {
        self.set_capacity(length, BlockCount(0));
        let taken = BlockCount(taken.0.saturating_sub(self.start.0));
        let reachable = self.provisioned() + (free.0 / self.length.0) as usize;
        let of_both = ((taken.0 + free.0 + twin.0) / self.length.0) as usize;
        self.max = self.max.max(reachable.min(of_both));
        self.shared = Some(Measured { taken, free, is_capped: of_both < reachable });
    }

    pub(crate) fn end_sharing(&mut self) {
        self.shared = None;
    }

    /// The part of [`Self::capacity`] that the file system can provide.
    pub(crate) fn backed_capacity(&self) -> BlockCount {
        let backed = self.shared.map(|it| BlockCount(it.taken.0 + it.free.0));
        backed.unwrap_or(self.capacity()).min(self.capacity())
    }

    /// The next hole to punch. It must be passed to [`Self::end_punch`].
    pub(crate) fn begin_punch(&mut self, durable: u64) -> Option<Extent> {
        self.collect(durable);
        let hole = self.has_holes_to_punch().then(|| self.holes.take(self.holes.longest()))?;
        assert!(self.pin(hole.start), "{hole:?} lies in a segment");
        Some(hole)
    }

    /// Even a call that failed may have freed some of the blocks.
    pub(crate) fn end_punch(&mut self, hole: Extent) {
        self.unpin(hole.start);
        let index = self.segment_of(hole.start).expect("it was pinned");
        self.table[index].unreserved = true;
        self.note_punched(index, hole);
    }

    fn has_holes_to_punch(&self) -> bool {
        self.is_shared() && self.holes.longest() >= PUNCH_MIN
    }

    /// Counts the part of `range` that lies in the filled blocks of a segment.
    pub(super) fn note_punched(&mut self, index: usize, range: Extent) {
        let start = self.start_of(index).0;
        let segment = &mut self.table[index];
        let end = range.end().0.min(start + segment.filled);
        segment.punched += end.saturating_sub(range.start.0.max(start));
    }

    /// Whether the twin needs dead space that only compaction can free.
    pub(crate) fn withholds_space(&self) -> bool {
        let Some(Measured { free, .. }) = self.shared else { return false };
        let waste = || self.table.iter().filter_map(|it| self.gain_of_space(it, Effort::ForTwin));
        !self.has_holes_to_punch()
            && !self.wants_survey()
            && waste().sum::<u64>() > free.bytes() / WASTE_DIVISOR
    }

    /// Whether compaction gains only what is not punched. A capped drive also needs the segments.
    pub(super) fn compacts_for_space_only(&self, effort: Effort) -> bool {
        self.shared.is_some_and(|it| !it.is_capped || effort != Effort::Urgent)
    }

    pub(super) fn bytes_given_to_twin(&self, segment: &Segment) -> u64 {
        let is_counted = self.shared.is_some_and(|it| !it.is_capped);
        if is_counted { BlockCount(segment.punched).bytes() } else { 0 }
    }

    /// The space that emptying the segment returns to the file system, if that is worth `effort`.
    pub(super) fn gain_of_space(&self, segment: &Segment, effort: Effort) -> Option<u64> {
        let waste = segment.dead_bytes().saturating_sub(BlockCount(segment.punched).bytes());
        let waste_min = match effort {
            // The data is about to move anyway.
            Effort::Cheap | Effort::Idle => return None,
            Effort::ForTwin => segment.live_bytes / COPY_FACTOR_MAX,
            Effort::Urgent => 0,
        };
        let is_worth = waste >= waste_min.max(self.length.bytes() / DEAD_DIVISOR);
        (is_worth && !segment.open).then_some(waste)
    }
}
