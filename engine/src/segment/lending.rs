//! Lends empty segments to read copies ([`crate::read_copy`]).
//!
//! A lent segment still counts as free. An allocation that finds no empty segment, on a storage
//! that cannot grow, takes it back at once, and the borrower learns of that from [`Segments::is_lent`].
//!
//! Invariant: a segment is not taken back while a write into it is in flight.

use super::Segments;
use crate::format::Extent;
use crate::units::BlockIndex;

impl Segments {
    /// Lends an empty segment if more than `kept` exist.
    pub(crate) fn lend(&mut self, kept: usize) -> Option<Extent> {
        let index = *self.empty.last().filter(|_| self.empty.len() > kept)?;
        assert_eq!(self.table[index].live_bytes, 0, "segment {index} is lent with live data");
        self.empty.remove(&index);
        self.emptied.remove(&index);
        self.lent.insert(index);
        Some(self.whole(index))
    }

    /// The segments without data, in ascending order. An earlier loan may have left copies in them.
    pub(crate) fn unused(&self) -> impl Iterator<Item = Extent> {
        self.empty.union(&self.returned).map(|index| self.whole(*index))
    }

    /// Continues a loan from before the drive opened, if the segment at `start` is still unused.
    pub(crate) fn lend_again(&mut self, start: BlockIndex) -> bool {
        let index = self.segment_of(start).expect("it was taken from the table");
        // A segment that was only partly written counts as returned to the file system.
        let is_unused =
            self.empty.remove(&index) || self.can_grow() && self.returned.remove(&index);
        if is_unused {
            assert_eq!(self.table[index].live_bytes, 0, "segment {index} is lent with live data");
            self.emptied.remove(&index);
            self.lent.insert(index);
        }
        is_unused
    }

    pub(crate) fn is_lent(&self, at: BlockIndex) -> bool {
        self.segment_of(at).is_some_and(|index| self.lent.contains(&index))
    }

    pub(crate) fn lent_count(&self) -> usize {
        self.lent.len()
    }

    /// Ends the loan of the segment that holds `at`, unless it has ended already.
    pub(crate) fn end_loan(&mut self, at: BlockIndex) {
        self.take_back(self.segment_of(at).expect("a lent block lies in a segment"));
    }

    /// Keeps the lent segment that holds `extent` from being taken back, until [`Self::end_lent_write`].
    pub(crate) fn begin_lent_write(&mut self, extent: Extent) {
        let index = self.segment_of(extent.start).expect("a lent block lies in a segment");
        assert!(self.lent.contains(&index), "a read copy is written to segment {index}, not lent");
        assert!(extent.end() <= self.whole(index).end(), "{extent:?} leaves its segment");
        assert!(
            self.lent_writing.replace(index).is_none(),
            "one such write is in flight at a time"
        );
    }

    /// After a failed write, the segment is not used before the next start.
    pub(crate) fn end_lent_write(&mut self, has_succeeded: bool) {
        let index = self.lent_writing.take().expect("a write is in flight");
        if !has_succeeded {
            self.lent.remove(&index);
            self.table[index].spoiled = true;
        }
    }

    /// Makes a lent segment an empty one, and returns its number.
    pub(super) fn take_any_back(&mut self) -> Option<usize> {
        let index = *self.lent.iter().find(|index| self.lent_writing != Some(**index))?;
        self.take_back(index);
        Some(index)
    }

    /// Has no effect on a segment that is being written.
    pub(super) fn take_back(&mut self, index: usize) {
        if self.lent_writing != Some(index) && self.lent.remove(&index) {
            self.empty.insert(index);
            self.emptied.insert(index);
        }
    }
}
