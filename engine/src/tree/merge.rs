//! One step of a merge: the next piece of a run, out of the runs that are merged into it.

use super::Row;
use super::piece::{Builder, BuiltPiece};
use super::scan::Step;

/// Rows that a step looks at. Where most of them are gone it ends before its piece is full, so that others get on.
const ROWS_MAX: usize = 1 << 18;

pub struct MergeStep {
    builder: Builder,
    rows: usize,
}

impl MergeStep {
    pub fn new(builder: Builder) -> Self {
        Self { builder, rows: 0 }
    }

    /// Adds the newest row of a subject to the merge.
    pub fn visit(&mut self, row: Row<'_>) -> Step {
        self.rows += 1;
        let says_nothing = row.value.is_none() && !row.shadows;
        match self.rows <= ROWS_MAX && (says_nothing || self.builder.push(row)) {
            true => Step::Next,
            false => Step::Stop,
        }
    }

    pub fn end(self) -> Option<BuiltPiece> {
        self.builder.end()
    }
}
