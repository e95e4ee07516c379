//! The segments of a drive: large regions that are filled in order. The space of a deleted shard
//! is reused in place ([`holes`]); other dead space is reclaimed by emptying its segment.
//!
//! This state is not persisted. The counts of the index and its manifest record the live data; from
//! them [`Segments::take_over`] derives everything when a drive opens, and resumes filling segments
//! after their last live byte, so that a kill leaks no space.
//!
//! Invariants:
//! - Blocks are reused only when all earlier reads of their segment have ended,
//!   no write into it failed, and the mutation that freed them is durable.
//! - An extent lies within one segment. Segments that do not exist yet (`max` counts those that
//!   growth can reach) are never handed out.
//! - A truncated storage lacks segments in which something is live. They stay allocated, also after
//!   the storage has grown back, until everything in them is released.

mod holes;
mod lending;
mod provisioning;
mod selection;
mod shared_space;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};

use crate::checksum::{RUN_BLOCKS, extent_blocks};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};
use holes::Holes;

pub(crate) use provisioning::Provision;
pub(crate) use selection::{Effort, Victim};

/// A class of data with similar lifetime. Each class appends to its own segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stream {
    /// Shards in runs.
    Payload = 0,
    /// Small payloads, packed.
    Packed = 1,
    /// Short runs of the index, and manifests.
    Index = 2,
    /// Long runs of the index, which last, and the second copies of manifests.
    Merged = 3,
    /// Chunks of slow uploads. They cannot be moved, and last only minutes.
    Spool = 4,
}
const STREAMS: usize = 5;

/// A segment behind whose last live byte less than this part of it is free is not filled up.
const WORTH_FILLING: u64 = 16;
/// An extent that lies more segments than this behind the end of the storage is corrupt: 256 TiB as a rule.
const TRUNCATED_SEGMENTS_MAX: usize = 1 << 22;

#[derive(Clone, Debug, Default)]
struct Segment {
    live_bytes: u64,
    /// Blocks handed out, from the segment's start.
    filled: u64,
    /// Reads in flight.
    pins: u32,
    /// The mutation that has to be durable before the segment may be reused.
    freed_by: u64,
    /// A write into it failed, or its end is unknown: not reused before the next start.
    spoiled: bool,
    open: bool,
    /// What lives in it is moved elsewhere: nothing is added.
    draining: bool,
    /// The file system has not reserved all of its blocks.
    unreserved: bool,
    /// About how many of its filled blocks are punched out of the file ([`shared_space`]).
    punched: u64,
    /// Dead bytes that a copy of its content would have too.
    padding_bytes: u32,
    /// The blocks that were filled when a snapshot was taken, while it needs them. It also has a pin.
    held: u64,
    /// Counts allocations and releases, and wraps around.
    changes: u32,
}

/// The result of an allocation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AllocationResult<T> {
    Here(T),
    /// Only growth of the storage can make room.
    Grow,
    /// There is none, or none below the reserve.
    Full,
}

#[derive(Debug)]
pub(crate) struct Segments {
    start: BlockIndex,
    length: BlockCount,
    /// Segments that exist in the storage, and behind them those up to the last one that a truncation took.
    table: Vec<Segment>,
    /// How many exist in the storage.
    existing: usize,
    /// Segments that do not exist, and are allocated nevertheless.
    truncated: BTreeSet<usize>,
    /// Segments that the storage has space for, those in use included.
    max: usize,
    empty: BTreeSet<usize>,
    /// Closed segments with room behind their last live byte.
    partial: BTreeSet<usize>,
    /// Segments in which nothing is live, but which may not be reused yet.
    dying: BTreeSet<usize>,
    /// Empty segments that are not discarded yet, and the one being discarded.
    emptied: BTreeSet<usize>,
    discarding: Option<usize>,
    open: [Option<usize>; STREAMS],
    /// Empty segments whose space has gone back to the file system. Only growth makes them usable.
    returned: BTreeSet<usize>,
    /// Empty segments that hold read copies ([`lending`]), and the one being written.
    lent: BTreeSet<usize>,
    lent_writing: Option<usize>,
    /// See [`provisioning`].
    is_thin: bool,
    /// Set while the drive shares its directory with another.
    shared: Option<shared_space::Measured>,
    holes: Holes,
    /// By segment, the extents that become holes once they may be reused.
    freed: BTreeMap<usize, Vec<Extent>>,
    /// Segments that may have holes which are not listed.
    unsurveyed: BTreeSet<usize>,
    /// What was released since a snapshot began ([`snapshot`]).
    released: Option<snapshot::Released>,
    live_bytes: u64,
}

impl Segments {
    pub(crate) fn new(start: BlockIndex, length: BlockCount) -> Self {
        Self {
            start,
            length,
            table: Vec::new(),
            existing: 0,
            truncated: BTreeSet::new(),
            max: 0,
            empty: BTreeSet::new(),
            partial: BTreeSet::new(),
            dying: BTreeSet::new(),
            emptied: BTreeSet::new(),
            discarding: None,
            open: [None; STREAMS],
            returned: BTreeSet::new(),
            lent: BTreeSet::new(),
            lent_writing: None,
            is_thin: false,
            shared: None,
            holes: Holes::default(),
            freed: BTreeMap::new(),
            unsurveyed: BTreeSet::new(),
            released: None,
            live_bytes: 0,
        }
    }

    /// The storage now has `length` blocks and can get space for `length_max`.
    pub(crate) fn set_capacity(&mut self, length: BlockCount, length_max: BlockCount) {
        let segments =
            |blocks: BlockCount| (blocks.0.saturating_sub(self.start.0) / self.length.0) as usize;
        for index in self.existing..segments(length) {
            if index == self.table.len() {
                self.table.push(Segment::default());
            }
            if !self.truncated.remove(&index) {
                self.empty.insert(index);
            }
        }
        self.existing = self.existing.max(segments(length));
        self.max = segments(length_max).max(self.provisioned());
    }

    /// Length of the storage with `count` more segments than now, within what growth can reach.
    pub(crate) fn grown_length(&self, count: usize) -> BlockCount {
        let segments = (self.existing + count).min(self.max) as u64;
        BlockCount(self.start.0 + segments * self.length.0)
    }

    /// The length that a storage needs to hold all segments.
    pub(crate) fn end(&self) -> BlockCount {
        BlockCount(self.start_of(self.table.len()).0)
    }

    /// Takes over what is live when a drive opens: `bytes` bytes of one segment, none of them behind byte `end` of
    /// the drive.
    pub(crate) fn take_over(&mut self, end: u64, bytes: u64) -> Result<()> {
        let at = BlockIndex(end.saturating_sub(1) / BLOCK_BYTES as u64);
        let fits = |index: &usize| {
            *index < self.existing + TRUNCATED_SEGMENTS_MAX
                && bytes <= end - self.start_of(*index).offset_bytes()
        };
        let index = self.number_of(at).filter(fits);
        let index = index.ok_or(Error::Corrupt { what: "extent of a payload or run", at })?;
        if index >= self.existing {
            self.table.resize_with(self.table.len().max(index + 1), Segment::default);
            self.truncated.insert(index);
        }
        let filled = at.0 + 1 - self.start_of(index).0;
        let segment = &mut self.table[index];
        segment.live_bytes += bytes;
        self.live_bytes += bytes;
        segment.filled = segment.filled.max(filled);
        self.empty.remove(&index);
        self.unsurveyed.insert(index);
        Ok(())
    }

    /// Ends recovery: partly filled segments are used for allocation from now on.
    pub(crate) fn go_on(&mut self) {
        (0..self.table.len()).for_each(|index| self.note_partial(index));
    }

    /// Room for `length` blocks in a row, leaving `reserve` blocks for others.
    pub(crate) fn allocate(
        &mut self,
        stream: Stream,
        length: BlockCount,
        reserve: BlockCount,
        durable: u64,
    ) -> Result<AllocationResult<Extent>> {
        if length > self.length {
            return Err(Error::Limit { what: "extent length in blocks", limit: self.length.0 });
        }
        self.collect(durable);
        if self.available(stream).0 < length.0 + reserve.0 {
            return Ok(AllocationResult::Full);
        }
        match self.open_with_room(stream, length.0) {
            AllocationResult::Here(index) => Ok(AllocationResult::Here(self.take(index, length.0))),
            AllocationResult::Grow => Ok(AllocationResult::Grow),
            AllocationResult::Full => Ok(AllocationResult::Full),
        }
    }

    /// Room for a shard of `data_blocks` data blocks and its checksum blocks. Cut only between
    /// runs.
    pub(crate) fn allocate_runs(
        &mut self,
        data_blocks: u64,
        reserve: BlockCount,
        durable: u64,
    ) -> Result<AllocationResult<Box<[Extent]>>> {
        let longest = extent_blocks(BlockCount(data_blocks.min(RUN_BLOCKS)));
        if longest > self.length {
            return Err(Error::Limit { what: "extent length in blocks", limit: self.length.0 });
        }
        self.collect(durable);
        let (mut extents, mut left) = self.take_holes(data_blocks);
        if self.available(Stream::Payload).0 < extent_blocks(BlockCount(left)).0 + reserve.0 {
            extents.into_iter().for_each(|extent| self.list_hole(extent));
            return Ok(AllocationResult::Full);
        }
        extents.iter().for_each(|extent| self.occupy(*extent));
        while left > 0 {
            let run = extent_blocks(BlockCount(left.min(RUN_BLOCKS))).0;
            let index = match self.open_with_room(Stream::Payload, run) {
                AllocationResult::Here(index) => index,
                other => {
                    extents.into_iter().for_each(|extent| self.release_runs(extent, 0));
                    return Ok(if other == AllocationResult::Grow {
                        AllocationResult::Grow
                    } else {
                        AllocationResult::Full
                    });
                }
            };
            let room = self.length.0 - self.table[index].filled;
            let whole_runs = room / (RUN_BLOCKS + 1);
            let data = if extent_blocks(BlockCount(left)).0 <= room {
                left
            } else {
                (whole_runs * RUN_BLOCKS).min(left)
            };
            assert!(data > 0, "an extent holds at least one run");
            extents.push(self.take(index, extent_blocks(BlockCount(data)).0));
            left -= data;
        }
        Ok(AllocationResult::Here(extents.into_boxed_slice()))
    }

    /// `bytes` bytes of the segment that holds `at` are no longer live once mutation `freed_by` is
    /// durable.
    pub(crate) fn release(&mut self, at: BlockIndex, bytes: u64, freed_by: u64) {
        let index = match self.segment_of(at) {
            // An empty shard keeps no segment, so a truncation may have taken the one that it names.
            None if bytes == 0 => return,
            index => index.expect("released bytes lie in a segment"),
        };
        let segment = &mut self.table[index];
        assert!(segment.live_bytes >= bytes, "segment {index} has fewer live bytes");
        segment.live_bytes -= bytes;
        self.live_bytes -= bytes;
        segment.changes = segment.changes.wrapping_add(1);
        segment.freed_by = segment.freed_by.max(freed_by);
        if bytes > 0 && segment.live_bytes == 0 {
            self.dying.insert(index);
        }
        if let Some(released) = &mut self.released {
            released.note(at, bytes);
        }
    }

    pub(crate) fn release_extent(&mut self, extent: Extent, freed_by: u64) {
        self.release(extent.start, extent.length.bytes(), freed_by);
    }

    /// Notes that `bytes` released bytes at `at` only fill the last block of a pack.
    pub(crate) fn note_padding(&mut self, at: BlockIndex, bytes: u32) {
        let index = self.segment_of(at).expect("a written block lies in a segment");
        self.table[index].padding_bytes += bytes;
    }

    /// A read of the segment that holds `at` begins. Returns false, and pins nothing, if no segment does.
    pub(crate) fn pin(&mut self, at: BlockIndex) -> bool {
        self.segment_of(at).map(|index| self.table[index].pins += 1).is_some()
    }
    pub(crate) fn unpin(&mut self, at: BlockIndex) {
        let index = self.segment_of(at).expect("a pinned block lies in a segment");
        assert!(self.table[index].pins > 0, "segment {index} is unpinned without a pin");
        self.table[index].pins -= 1;
    }

    /// A write into the segment that holds `at` failed.
    pub(crate) fn spoil(&mut self, at: BlockIndex) {
        let index = self.segment_of(at).expect("a written block lies in a segment");
        self.table[index].spoiled = true;
        self.partial.remove(&index);
        self.forget_holes(index);
    }

    /// Segments without data, including lent ones and those that growth can reach.
    pub(crate) fn empty_count(&self) -> usize {
        self.empty_here() + self.lent.len() + (self.max - self.provisioned())
            - self.truncated.range(..self.max).count()
    }
    /// Whether freed space only waits for a read to end, or for its mutation to become durable.
    pub(crate) fn has_pending_space(&self) -> bool {
        !self.freed.is_empty() || self.dying.iter().any(|index| !self.table[*index].spoiled)
    }

    /// Empty segments that exist and are not lent.
    pub(crate) fn empty_here(&self) -> usize {
        self.empty.len() + usize::from(self.discarding.is_some())
    }
    /// Segments that exist.
    pub(crate) fn count(&self) -> usize {
        self.existing
    }
    pub(crate) fn can_grow(&self) -> bool {
        self.provisioned() < self.max
    }

    /// Segments that are in use, or ready for it.
    fn provisioned(&self) -> usize {
        self.existing - self.returned.len()
    }

    pub(crate) fn live(&self) -> BlockCount {
        BlockCount::covering(self.live_bytes)
    }
    pub(crate) fn segment_length(&self) -> BlockCount {
        self.length
    }
    pub(crate) fn capacity(&self) -> BlockCount {
        BlockCount(self.max as u64 * self.length.0)
    }
    /// Blocks in segments that nothing uses.
    pub(crate) fn free(&self) -> BlockCount {
        BlockCount(self.empty_count() as u64 * self.length.0)
    }
    /// (start, blocks filled, live bytes) of every segment that exists.
    pub(crate) fn each(&self) -> impl Iterator<Item = (BlockIndex, u64, u64)> + '_ {
        (0..self.table.len()).map(|index| {
            let segment = &self.table[index];
            (self.start_of(index), segment.filled, segment.live_bytes)
        })
    }

    /// Makes holes and segments reusable whose content was freed durably.
    pub(crate) fn collect(&mut self, durable: u64) {
        if !self.freed.is_empty() {
            self.collect_holes(durable);
        }
        let table = &mut self.table;
        let (empty, partial) = (&mut self.empty, &mut self.partial);
        self.dying.retain(|&index| {
            let segment = &mut table[index];
            if segment.live_bytes > 0 {
                return false;
            }
            if segment.pins > 0 || segment.spoiled || segment.draining || segment.freed_by > durable
            {
                return true;
            }
            (segment.filled, segment.padding_bytes, segment.punched) = (0, 0, 0);
            self.holes.clear(index);
            self.unsurveyed.remove(&index);
            segment.open = false;
            self.open = self.open.map(|open| open.filter(|open| *open != index));
            partial.remove(&index);
            if !self.truncated.remove(&index) {
                empty.insert(index);
                self.emptied.insert(index);
            }
            false
        });
    }

    fn available(&self, stream: Stream) -> BlockCount {
        BlockCount(self.free().0 + self.room(stream).0)
    }

    /// What is left of the open segment of `stream`.
    pub(crate) fn room(&self, stream: Stream) -> BlockCount {
        BlockCount(
            self.open[stream as usize].map_or(0, |index| self.length.0 - self.table[index].filled),
        )
    }

    /// The open segment of `stream`, or another in its place, with room for `blocks`.
    fn open_with_room(&mut self, stream: Stream, blocks: u64) -> AllocationResult<usize> {
        if let Some(index) = self.open[stream as usize] {
            let segment = &self.table[index];
            if !segment.spoiled && self.length.0 - segment.filled >= blocks {
                return AllocationResult::Here(index);
            }
        }
        let fits = |&index: &usize| self.length.0 - self.table[index].filled >= blocks;
        let next = self.partial.iter().copied().find(fits).or_else(|| self.empty.first().copied());
        if next.is_none() && self.can_grow() {
            return AllocationResult::Grow;
        }
        let Some(next) = next.or_else(|| self.take_any_back()) else {
            return AllocationResult::Full;
        };
        assert!(next < self.existing, "segment {next} is opened beyond the end of the storage");
        assert!(!self.table[next].open, "segment {next} is opened twice");
        assert!(self.discarding != Some(next), "segment {next} is opened during its discard");
        self.partial.remove(&next);
        if self.empty.remove(&next) {
            assert_eq!(self.table[next].live_bytes, 0, "segment {next} is reused with live data");
        }
        self.emptied.remove(&next);
        if let Some(index) = self.open[stream as usize].replace(next) {
            self.table[index].open = false;
            self.note_partial(index);
        }
        self.table[next].open = true;
        AllocationResult::Here(next)
    }

    fn take(&mut self, index: usize, blocks: u64) -> Extent {
        let start = self.start_of(index);
        let segment = &mut self.table[index];
        assert!(segment.open, "segment {index} is filled while it is closed");
        let extent =
            Extent { start: start.plus(BlockCount(segment.filled)), length: BlockCount(blocks) };
        segment.filled += blocks;
        assert!(segment.filled <= self.length.0, "segment {index} is overfilled");
        self.occupy(extent);
        extent
    }

    fn occupy(&mut self, extent: Extent) {
        let index = self.segment_of(extent.start).expect("an allocation lies in a segment");
        let end = self.start_of(index).plus(BlockCount(self.table[index].filled));
        assert!(extent.end() <= end, "{extent:?} lies in the filled part of its segment");
        let segment = &mut self.table[index];
        segment.live_bytes += extent.length.bytes();
        segment.changes = segment.changes.wrapping_add(1);
        self.live_bytes += extent.length.bytes();
    }

    fn whole(&self, index: usize) -> Extent {
        Extent { start: self.start_of(index), length: self.length }
    }

    /// A closed segment: worth filling up, waiting to be reused, or neither.
    fn note_partial(&mut self, index: usize) {
        let segment = &self.table[index];
        let room = self.length.0 - segment.filled;
        let worth = index < self.existing && room >= self.length.0.div_ceil(WORTH_FILLING);
        if segment.live_bytes > 0 && !segment.open && !segment.spoiled && !segment.draining && worth
        {
            self.partial.insert(index);
        }
    }

    fn start_of(&self, index: usize) -> BlockIndex {
        self.start.plus(BlockCount(index as u64 * self.length.0))
    }

    fn segment_of(&self, at: BlockIndex) -> Option<usize> {
        self.number_of(at).filter(|index| *index < self.table.len())
    }

    fn number_of(&self, at: BlockIndex) -> Option<usize> {
        Some((at.0.checked_sub(self.start.0)? / self.length.0) as usize)
    }
}

#[cfg(test)]
mod tests;
