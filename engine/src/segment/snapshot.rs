//! Keeps the blocks of a snapshot from being reused, and tells which blocks those are.
//!
//! A snapshot needs the blocks that were live when it was taken. They are still live, or were released
//! since. Recording of releases starts slightly earlier, to include those that were not durable yet.

use std::collections::BTreeMap;

use super::Segments;
use crate::format::{Extent, Span, StoredLocation};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

/// The most releases recorded, which take about 2 MiB. Beyond that, segments are copied whole.
const RELEASES_MAX: usize = 1 << 16;
/// A segment is copied whole if less than `1 / DEAD_DIVISOR` of its filled part is dead.
const DEAD_DIVISOR: u64 = 16;
/// Shorter gaps are copied too, which keeps the list of extents short.
const GAP_BLOCKS_MIN: u64 = 8;

#[derive(Default, Debug)]
pub(super) struct Released {
    /// The length of the longest release at each block.
    lengths: BTreeMap<BlockIndex, u64>,
    is_incomplete: bool,
    bytes: u64,
}

impl Released {
    pub(super) fn note(&mut self, at: BlockIndex, bytes: u64) {
        self.bytes += bytes;
        self.is_incomplete |= self.lengths.len() == RELEASES_MAX;
        if !self.is_incomplete {
            let longest = self.lengths.entry(at).or_default();
            *longest = bytes.max(*longest);
        }
    }
}

impl Segments {
    pub(crate) fn prepare_snapshot(&mut self) {
        self.released = Some(Released::default());
    }

    /// Holds every segment with data. Returns the length of the storage up to the last of them.
    pub(crate) fn take_snapshot(&mut self) -> BlockCount {
        assert!(self.released.is_some(), "a snapshot is prepared first");
        for segment in self.table[..self.existing].iter_mut().filter(|it| it.filled > 0) {
            assert_eq!(segment.held, 0, "a drive has one snapshot at a time");
            (segment.held, segment.pins) = (segment.filled, segment.pins + 1);
        }
        let count = self.table.iter().rposition(|it| it.held > 0).map_or(0, |last| last + 1);
        BlockCount(self.start_of(count).0)
    }

    /// Stops holding the segments that end before block `at`.
    pub(crate) fn release_snapshot_before(&mut self, at: BlockIndex) {
        let count = self.number_of(at).unwrap_or(0).min(self.table.len());
        for segment in self.table[..count].iter_mut().filter(|it| it.held > 0) {
            (segment.held, segment.pins) = (0, segment.pins - 1);
        }
    }

    pub(crate) fn end_snapshot(&mut self) {
        self.release_snapshot_before(self.start_of(self.table.len()));
        self.released = None;
    }

    /// Whether some of `stored` was written after the snapshot, which must still hold all its
    /// segments.
    pub(crate) fn is_after_snapshot(&self, stored: &StoredLocation) -> bool {
        stored.spans().any(|(from, _)| {
            let at = BlockIndex(from / BLOCK_BYTES as u64);
            let is_beyond = |index| at.0 >= self.whole(index).start.0 + self.table[index].held;
            self.segment_of(at).is_some_and(is_beyond)
        })
    }

    /// Whether ending the snapshot would probably free a segment, at once or by compaction.
    pub(crate) fn snapshot_holds_space(&self) -> bool {
        self.released.as_ref().is_some_and(|it| 2 * it.bytes >= self.length.bytes())
    }

    /// The first held segment from block `at` on, and whether it has so much dead space that its
    /// contents should be looked up.
    pub(crate) fn next_held(&self, at: BlockIndex) -> Option<(Extent, bool)> {
        let mut rest = self.table.iter().enumerate().skip(self.number_of(at).unwrap_or(0));
        let (index, segment) = rest.find(|(_, segment)| segment.held > 0)?;
        let is_sparse = segment.dead_bytes() * DEAD_DIVISOR >= BlockCount(segment.held).bytes();
        Some((self.whole(index), is_sparse))
    }

    /// The extents of `segment` that the snapshot needs. `live` has all spans that stayed live
    /// while it was collected, or is `None` if they are unknown.
    pub(crate) fn snapshot_extents(&self, segment: Extent, live: Option<Vec<Span>>) -> Vec<Extent> {
        let index = self.segment_of(segment.start).expect("it was taken from the table");
        let held = Extent { start: segment.start, length: BlockCount(self.table[index].held) };
        let released = self.released.as_ref().filter(|it| !it.is_incomplete);
        let Some((mut spans, released)) = live.zip(released) else { return vec![held] };
        // A packed shard starts somewhere within its first block.
        let released = released.lengths.range(held.start..held.end());
        spans.extend(
            released.map(|(at, bytes)| (at.offset_bytes(), bytes + BLOCK_BYTES as u64 - 1)),
        );
        spans.sort_unstable();
        let mut extents: Vec<Extent> = Vec::new();
        for (from, bytes) in spans {
            let start = BlockIndex(from / BLOCK_BYTES as u64);
            let end = BlockCount::covering(from + bytes).0.min(held.end().0);
            match extents.last_mut() {
                _ if !held.contains(start) => {}
                Some(last) if start.0 < last.end().0 + GAP_BLOCKS_MIN => {
                    last.length = last.length.max(BlockCount(end - last.start.0));
                }
                _ => extents.push(Extent { start, length: BlockCount(end - start.0) }),
            }
        }
        extents
    }
}
