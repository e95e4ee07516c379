//! A cache of name ranges in which scans found only deleted rows. Millions of such rows may remain
//! until their runs are merged. A scan crosses them once, and later scans skip them with one seek.
//!
//! Invariant: no name within a gap has a value in any of its tables.

use super::scan::successor_name;
use super::{Subject, Table};

/// The most gaps kept. Every row that is set is compared with all of them.
const GAPS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Gaps(Vec<Gap>);

#[derive(Clone)]
pub(super) struct Gap {
    /// One bit for each table.
    tables: u16,
    from: Subject,
    /// The first name after the gap.
    until: Subject,
    /// The approximate number of rows that the gap lets a scan skip.
    rows: usize,
}

impl Gap {
    /// An empty gap that begins at `from`.
    pub(super) fn at(tables: &[Table], from: &[u8]) -> Self {
        let tables = tables.iter().map(|table| 1 << *table as u8).sum();
        Self { tables, from: from.into(), until: from.into(), rows: 0 }
    }

    /// Extends the gap over the next row, which is deleted and has this name.
    pub(super) fn take_in(&mut self, name: &[u8]) {
        self.until.clear();
        self.until.extend_from_slice_copy(name);
        self.until.push(0);
        self.rows += 1;
    }

    /// Extends the gap to `until`. It then covers about `rows` deleted rows.
    pub(super) fn up_to(self, until: Subject, rows: usize) -> Self {
        Self { until, rows, ..self }
    }

    fn touches(&self, other: &Self) -> bool {
        self.tables == other.tables && self.from <= other.until && other.from <= self.until
    }
}

impl Gaps {
    /// The end of the known gap that overlaps or adjoins `begun`, if any.
    pub(super) fn end_of(&self, begun: &Gap) -> Option<&[u8]> {
        self.0.iter().find(|gap| gap.touches(begun)).map(|gap| &gap.until[..])
    }

    /// Merges `gap` with the gaps that it touches. If it touches none, it is kept only if it has `rows_min` rows.
    pub(super) fn note(&mut self, mut gap: Gap, rows_min: usize) {
        let mut is_kept = gap.rows >= rows_min;
        while let Some(at) = self.0.iter().position(|other| other.touches(&gap)) {
            let other = self.0.swap_remove(at);
            (gap.from, gap.until) = (gap.from.min(other.from), gap.until.max(other.until));
            (gap.rows, is_kept) = (gap.rows + other.rows, true);
        }
        if is_kept {
            self.keep(gap);
        }
    }

    /// Splits the gaps that contain `subject`, which has a value from now on.
    pub(super) fn split_at(&mut self, subject: &[u8]) {
        let (table, name) = (1 << subject[0], &subject[1..]);
        let has_it =
            |gap: &Gap| gap.tables & table != 0 && gap.from[..] <= *name && *name < gap.until[..];
        while let Some(at) = self.0.iter().position(has_it) {
            let gap = self.0.swap_remove(at);
            let rows = gap.rows / 2;
            self.keep(Gap { until: name.into(), rows, ..gap.clone() });
            self.keep(Gap { from: successor_name(name), rows, ..gap });
        }
    }

    /// Stores `gap`. If the cache is full, it replaces the gap with the fewest rows.
    fn keep(&mut self, gap: Gap) {
        if gap.rows == 0 || gap.from == gap.until {
            return;
        }
        if self.0.len() == GAPS_MAX {
            self.0.sort_by_key(|gap| std::cmp::Reverse(gap.rows));
            self.0.pop();
        }
        self.0.push(gap);
    }
}
