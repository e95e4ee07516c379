//! Selects the segments that compaction empties: those with the least live data, among the ones
//! that are worth the effort.

use std::collections::BTreeSet;

use super::{Segment, Segments, Stream};
use crate::checksum::RUN_BLOCKS;
use crate::format::Extent;
use crate::units::{BLOCK_BYTES, BlockCount};

/// Even urgent compaction skips a segment of which less than its length divided by this is dead.
pub(super) const DEAD_DIVISOR: u64 = 128;
/// A segment of a thin drive may waste its length divided by this.
const THIN_WASTE_DIVISOR: u64 = 32;

/// How much compaction may copy for the space that it frees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effort {
    /// Less than it frees.
    Cheap,
    /// Up to three times as much, because the drive has nothing else to write.
    Idle,
    /// Up to 32 times as much, because the drive's twin needs the space.
    ForTwin,
    /// Whatever it takes, because writes need the space.
    Urgent,
}

/// A segment that is withdrawn from allocation until [`Segments::end_drain`].
#[derive(Clone, Copy)]
pub(crate) struct Victim {
    pub(crate) extent: Extent,
    pub(crate) live_bytes: u64,
}

impl Segment {
    /// Excludes the part that was never filled, which may stay empty wherever the content goes.
    pub(super) fn dead_bytes(&self) -> u64 {
        let kept = self.live_bytes + u64::from(self.padding_bytes);
        BlockCount(self.filled).bytes().saturating_sub(kept)
    }
}

impl Segments {
    /// The bytes that emptying the segment frees, if that is worth `effort`.
    fn gain(&self, segment: &Segment, effort: Effort) -> Option<u64> {
        let (length, live, dead) = (self.length.bytes(), segment.live_bytes, segment.dead_bytes());
        if live == 0 || segment.spoiled || segment.draining || segment.held > 0 {
            return None;
        }
        if self.compacts_for_space_only(effort) {
            return self.gain_of_space(segment, effort);
        }
        if self.is_thin && effort == Effort::Idle {
            let waste = if segment.unreserved { dead } else { length - live };
            let is_worth = waste >= (live / 3).max(length / THIN_WASTE_DIVISOR);
            return is_worth.then_some(length);
        }
        let dead_min = match effort {
            Effort::Cheap => length / 2 + 1,
            Effort::Idle => length / 4,
            Effort::ForTwin | Effort::Urgent => (length / DEAD_DIVISOR).max(BLOCK_BYTES as u64),
        };
        match () {
            () if segment.open => None,
            () if live * 2 < length => Some(length - live),
            () => (dead >= dead_min).then_some(dead),
        }
    }

    /// Whether compaction with `effort` can free more than half a segment.
    pub(crate) fn is_worth_compacting(&self, effort: Effort) -> bool {
        let mut total = 0;
        self.table.iter().filter_map(|segment| self.gain(segment, effort)).any(|gain| {
            total += gain;
            total > self.length.bytes() / 2
        })
    }

    /// The blocks that no stream can append to.
    pub(crate) fn consumed(&self) -> BlockCount {
        let room =
            self.open.iter().flatten().map(|index| self.length.0 - self.table[*index].filled);
        BlockCount(self.capacity().0 - self.free().0 - room.sum::<u64>())
    }

    /// The blocks that hold no data and that no shard can get, even by compaction: the ends of closed
    /// segments that are too short, the rest of the other streams' segments, and the padding of packs.
    pub(crate) fn unusable(&self) -> BlockCount {
        let in_use = self.table.iter().enumerate().filter(|(_, segment)| segment.live_bytes > 0);
        let bytes = in_use.map(|(index, segment)| {
            let room = BlockCount(self.length.0 - segment.filled);
            let is_usable = self.open[Stream::Payload as usize] == Some(index)
                || room.0 > RUN_BLOCKS && self.partial.contains(&index);
            u64::from(segment.padding_bytes) + if is_usable { 0 } else { room.bytes() }
        });
        BlockCount::covering(bytes.sum())
    }

    /// Withdraws up to `count` segments from allocation, except those that hold one of `unmovable`.
    pub(crate) fn begin_drain(
        &mut self,
        effort: Effort,
        count: usize,
        unmovable: impl Iterator<Item = Extent>,
    ) -> Vec<Victim> {
        let held: BTreeSet<usize> = unmovable.filter_map(|it| self.segment_of(it.start)).collect();
        let mut best = BTreeSet::new();
        for (index, segment) in self.table.iter().enumerate() {
            let rank = (segment.live_bytes + self.bytes_given_to_twin(segment), index);
            let is_better = best.len() < count || best.last().is_some_and(|worst| rank < *worst);
            if is_better && self.gain(segment, effort).is_some() && !held.contains(&index) {
                best.insert(rank);
                if best.len() > count {
                    best.pop_last();
                }
            }
        }
        let withdraw = |(_, index): (u64, usize)| {
            (self.table[index].draining, self.table[index].open) = (true, false);
            self.open = self.open.map(|open| open.filter(|open| *open != index));
            self.partial.remove(&index);
            self.forget_holes(index);
            Victim { extent: self.whole(index), live_bytes: self.table[index].live_bytes }
        };
        best.into_iter().map(withdraw).collect()
    }

    pub(crate) fn end_drain(&mut self, victim: Victim) {
        let index = self.segment_of(victim.extent.start).expect("it was taken from the table");
        assert!(self.table[index].draining, "segment {index} was not being drained");
        self.table[index].draining = false;
        // If data remains, it is usually unreadable, and new data should stay away from it.
        self.unsurveyed.remove(&index);
        self.note_partial(index);
    }
}
