//! Holes: the extents of deleted shards, which new shards reuse without moving their neighbours.
//!
//! The list of holes is a cache. It has a fixed size and does not survive a restart; a survey of a
//! segment's contents finds the holes that it lacks.
//!
//! Invariant: listed holes overlap neither each other nor live data, and lie in the filled part of a
//! segment that exists and is neither spoiled nor being drained.

use std::collections::{BTreeMap, BTreeSet};

use super::Segments;
use crate::checksum::{RUN_BLOCKS, extent_blocks};
use crate::format::Extent;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

/// The list takes about 1 MiB of memory. Beyond this length it drops its smallest holes.
const HOLES_MAX: usize = 12_288;
/// Surveys run while the list holds less space than it would if it were full of such holes.
const WORTH_A_SURVEY: u64 = 64;
/// Limits the size of a shard's row in the index.
const HOLES_PER_SHARD_MAX: usize = 128;

/// A segment's number, and a block of the drive.
type Position = (usize, BlockIndex);

#[derive(Default, Debug)]
pub(super) struct Holes {
    by_position: BTreeMap<Position, BlockCount>,
    by_length: BTreeSet<(BlockCount, Position)>,
    blocks: u64,
}

impl Holes {
    /// Merges the hole with its neighbours in the same segment.
    fn insert(&mut self, segment: usize, hole: Extent) {
        let (mut start, mut end) = (hole.start, hole.end());
        let before = self.by_position.range((segment, BlockIndex(0))..(segment, end)).next_back();
        if let Some((&position, &length)) = before {
            assert!(position.1.plus(length) <= start, "{hole:?} is freed twice");
            if position.1.plus(length) == start {
                start = self.remove(position).start;
            }
        }
        if self.by_position.contains_key(&(segment, end)) {
            end = self.remove((segment, end)).end();
        }
        let length = BlockCount(end.0 - start.0);
        self.by_position.insert((segment, start), length);
        self.by_length.insert((length, (segment, start)));
        self.blocks += length.0;
    }

    fn remove(&mut self, position: Position) -> Extent {
        let length = self.by_position.remove(&position).expect("the hole is listed");
        self.by_length.remove(&(length, position));
        self.blocks -= length.0;
        Extent { start: position.1, length }
    }

    pub(super) fn clear(&mut self, segment: usize) {
        let all = (segment, BlockIndex(0))..(segment + 1, BlockIndex(0));
        while let Some((&position, _)) = self.by_position.range(all.clone()).next() {
            self.remove(position);
        }
    }

    pub(super) fn longest(&self) -> BlockCount {
        self.by_length.last().map_or(BlockCount(0), |(length, _)| *length)
    }

    /// Takes `length` blocks from the shortest hole that has them.
    pub(super) fn take(&mut self, length: BlockCount) -> Extent {
        let best = self.by_length.range((length, (0, BlockIndex(0)))..).next();
        let (_, position) = *best.expect("the caller asks for no more than the longest hole");
        let hole = self.remove(position);
        if hole.length > length {
            let rest = BlockCount(hole.length.0 - length.0);
            self.insert(position.0, Extent { start: hole.start.plus(length), length: rest });
        }
        Extent { start: hole.start, length }
    }
}

impl Segments {
    /// Releases an extent of a shard. It becomes a hole once mutation `freed_by` is durable.
    pub(crate) fn release_runs(&mut self, extent: Extent, freed_by: u64) {
        self.release_extent(extent, freed_by);
        if let Some(index) = self.segment_of(extent.start).filter(|it| self.may_have_holes(*it)) {
            self.freed.entry(index).or_default().push(extent);
        }
    }

    /// Whether holes can probably take a whole shard of `data_blocks`.
    pub(crate) fn has_holes_for(&self, data_blocks: u64) -> bool {
        self.holes.longest().0 > data_blocks.min(RUN_BLOCKS) && self.holes.blocks > data_blocks
    }

    /// Unlists holes for the first runs of a shard. Also returns the data blocks that found none.
    pub(super) fn take_holes(&mut self, mut data_blocks: u64) -> (Vec<Extent>, u64) {
        let mut extents = Vec::new();
        while extents.len() < HOLES_PER_SHARD_MAX {
            let longest = self.holes.longest();
            let fitting = match extent_blocks(BlockCount(data_blocks)) <= longest {
                true => data_blocks,
                false => longest.0 / (RUN_BLOCKS + 1) * RUN_BLOCKS,
            };
            if fitting == 0 {
                break;
            }
            extents.push(self.holes.take(extent_blocks(BlockCount(fitting))));
            data_blocks -= fitting;
        }
        (extents, data_blocks)
    }

    pub(super) fn list_hole(&mut self, hole: Extent) {
        let index = self.segment_of(hole.start).expect("a hole lies in a segment");
        assert!(self.may_have_holes(index), "segment {index} takes no new data");
        self.holes.insert(index, hole);
        if self.holes.by_length.len() > HOLES_MAX {
            let (length, position) = *self.holes.by_length.first().expect("the list is full");
            self.holes.remove(position);
            self.unsurveyed.extend((length.0 >= WORTH_A_SURVEY).then_some(position.0));
        }
    }

    pub(super) fn collect_holes(&mut self, durable: u64) {
        let table = &self.table;
        let ready = self.freed.extract_if(.., |index, _| {
            table[*index].pins == 0 && table[*index].freed_by <= durable
        });
        for hole in ready.flat_map(|(_, extents)| extents).collect::<Vec<_>>() {
            self.list_hole(hole);
        }
    }

    pub(super) fn forget_holes(&mut self, index: usize) {
        self.holes.clear(index);
        self.freed.remove(&index);
    }

    fn may_have_holes(&self, index: usize) -> bool {
        index < self.existing && !self.table[index].spoiled && !self.table[index].draining
    }

    pub(crate) fn wants_survey(&self) -> bool {
        !self.unsurveyed.is_empty() && self.holes.blocks < HOLES_MAX as u64 * WORTH_A_SURVEY
    }

    /// The next segment to survey, and the token that [`Self::end_survey`] needs.
    pub(crate) fn begin_survey(&mut self) -> Option<(Extent, u32)> {
        while self.wants_survey() {
            let index = self.unsurveyed.pop_first()?;
            if self.table[index].dead_bytes() >= BLOCK_BYTES as u64 {
                return Some((self.whole(index), self.table[index].changes));
            }
        }
        None
    }

    /// Makes holes of the gaps between `spans` (offset and length in bytes), but only if the spans
    /// account for every live byte of a segment that has not changed during the survey.
    pub(crate) fn end_survey(&mut self, segment: Extent, token: u32, mut spans: Vec<(u64, u64)>) {
        let index = self.segment_of(segment.start).expect("it was taken from the table");
        if self.table[index].changes != token {
            self.unsurveyed.insert(index);
            return;
        }
        let (start, filled) = (segment.start.offset_bytes(), BlockCount(self.table[index].filled));
        spans.retain(|(at, _)| (start..start + segment.length.bytes()).contains(at));
        spans.sort_unstable();
        spans.insert(0, (start, 0));
        spans.push((start + filled.bytes(), 0));
        let gaps = || spans.windows(2).map(|pair| (pair[0].0 + pair[0].1, pair[1].0));
        let is_complete = gaps().all(|(from, to)| from <= to)
            && spans.iter().map(|(_, bytes)| bytes).sum::<u64>() == self.table[index].live_bytes;
        if !is_complete || !self.may_have_holes(index) {
            return;
        }
        let holes = gaps().filter_map(|(from, to)| {
            let (first, end) = (BlockCount::covering(from).0, to / BLOCK_BYTES as u64);
            (first < end)
                .then(|| Extent { start: BlockIndex(first), length: BlockCount(end - first) })
        });
        self.holes.clear(index);
        // The gaps include what was punched before.
        self.table[index].punched = 0;
        self.freed.insert(index, holes.collect());
    }
}
