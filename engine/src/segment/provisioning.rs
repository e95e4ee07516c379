//! Decides which segments have space on the file system or device below the drive.
//!
//! A drive normally reserves a segment's space before it uses the segment, so that other files cannot
//! take what a checkpoint needs, and returns the segments that it no longer needs. A *thin* drive holds
//! less than one segment of data and has ample free space. It reserves nothing, so its file takes only
//! the space that was written.
//!
//! Invariant: only an empty segment is discarded, and it is not allocated from meanwhile.

use std::cmp::Ordering;

use super::{STREAMS, Segments};
use crate::format::Extent;
use crate::units::BlockIndex;

/// A drive with fewer free segments is never thin.
const THIN_FREE_SEGMENTS: usize = 32;

/// A change to the space of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Provision {
    Reserve(Extent),
    /// Frees the space of a segment that stays usable.
    Unreserve(Extent),
    /// Frees the space of a segment that is not needed.
    Return(Extent),
}

impl Segments {
    /// Records, when the drive opens, that the file system has no space reserved for `range`.
    pub(crate) fn note_unreserved(&mut self, range: Extent) {
        let Some(last) = self.number_of(BlockIndex(range.end().0 - 1)) else { return };
        for index in self.number_of(range.start).unwrap_or(0)..self.existing.min(last + 1) {
            self.table[index].unreserved = true;
            self.note_punched(index, range);
            self.take_back(index);
            if self.empty.remove(&index) {
                self.emptied.remove(&index);
                self.returned.insert(index);
            }
        }
    }

    /// Whether the drive is thin, and should no longer be.
    pub(crate) fn has_outgrown_thin(&self) -> bool {
        self.is_thin && !self.should_be_thin()
    }

    fn should_be_thin(&self) -> bool {
        let live_max = self.length.bytes() / if self.is_thin { 1 } else { 2 };
        self.live_bytes < live_max && self.empty_count() >= THIN_FREE_SEGMENTS && !self.is_shared()
    }

    /// A returned segment that growth can take back.
    pub(crate) fn next_returned(&self) -> Option<Extent> {
        self.returned.first().map(|index| self.whole(*index))
    }

    /// The next change, for a drive that keeps at most `empty_max` empty segments, and needs `reserve`.
    pub(crate) fn begin_provision(
        &mut self,
        empty_max: usize,
        reserve: usize,
    ) -> Option<Provision> {
        self.is_thin = self.should_be_thin();
        if self.empty.len() > empty_max {
            return Some(Provision::Return(self.withdraw_empty(*self.empty.last()?)));
        }
        if self.is_shared() {
            // Reserving a segment with data would take back the space that it has given to the twin.
            // Without its reserve, the drive could neither compact nor write a checkpoint once the twin is full.
            let punched = self.empty.iter().copied().find(|index| self.table[*index].unreserved);
            return match (punched, self.empty.len().cmp(&reserve)) {
                (Some(index), Ordering::Greater) => {
                    Some(Provision::Return(self.withdraw_empty(index)))
                }
                (Some(index), _) => Some(Provision::Reserve(self.whole(index))),
                (None, Ordering::Less) if self.can_grow() => {
                    self.next_returned().map(Provision::Reserve)
                }
                (None, _) => None,
            };
        }
        if self.is_thin {
            let index = *self
                .empty
                .iter()
                .find(|index| !self.table[**index].unreserved || self.emptied.contains(index))?;
            return Some(Provision::Unreserve(self.withdraw_empty(index)));
        }
        let lacks_space =
            |index: &usize| self.table[*index].unreserved && !self.returned.contains(index);
        (0..self.existing).find(lacks_space).map(|index| Provision::Reserve(self.whole(index)))
    }

    pub(crate) fn end_provision(&mut self, provision: Provision, has_succeeded: bool) {
        use Provision::{Reserve, Return, Unreserve};
        let (Reserve(segment) | Unreserve(segment) | Return(segment)) = provision;
        let index = self.segment_of(segment.start).expect("it was taken from the table");
        match provision {
            Reserve(_) if has_succeeded => {
                (self.table[index].unreserved, self.table[index].punched) = (false, 0);
                self.empty.extend(self.returned.take(&index));
                self.max = self.max.max(self.provisioned());
            }
            Reserve(_) => self.note_unreserved(segment),
            // Even a call that failed may have freed some of the blocks.
            Unreserve(_) => {
                self.end_discard();
                self.table[index].unreserved = true;
            }
            Return(_) => {
                self.end_discard();
                self.note_unreserved(segment);
            }
        }
    }

    /// A segment that has become empty, unless it is about to be needed. It is not used until [`Self::end_discard`].
    pub(crate) fn begin_discard(&mut self, durable: u64) -> Option<Extent> {
        self.collect(durable);
        let index = *self.emptied.last().filter(|_| self.empty.len() > STREAMS)?;
        Some(self.withdraw_empty(index))
    }

    pub(crate) fn end_discard(&mut self) {
        self.empty.insert(self.discarding.take().expect("a discard is in flight"));
    }

    fn withdraw_empty(&mut self, index: usize) -> Extent {
        assert!(self.discarding.is_none(), "one segment is discarded at a time");
        assert!(self.empty.remove(&index), "segment {index} is to be discarded, and is in use");
        assert_eq!(self.table[index].live_bytes, 0, "segment {index} is discarded with live data");
        self.emptied.remove(&index);
        self.discarding = Some(index);
        self.whole(index)
    }
}
