//! Skips ranges of deleted rows without reading them.
//!
//! A row's *balance* is 1 if it has a value, minus 1 if it shadows one. Over all layers, a
//! subject's balances sum to 1 if it exists and to 0 otherwise, so a range is empty if and only if
//! its balances sum to 0. The cache keeps the balance of every leaf that was written or read, and a
//! key's leaf is read before the key is deleted. A skip of any length therefore costs one seek per
//! run. A range with an unknown balance is not skipped.

use std::ops::Range;

use super::cache::PinnedPages;
use super::run::Run;
use super::scan::successor_name;
use super::{Subject, Table, Tree, TreeLookupError};

/// The next leap is so many times longer after one that held, and so many times shorter after one that did not.
const LONGER: usize = 4;
const SHORTER: usize = 8;
/// What one go adds up of a run, and of a memtable.
const LEAVES_MAX: usize = 1 << 16;
const LOOSE_ROWS_MAX: usize = 1 << 14;
const ROWS_OF_LEAF: usize = 128;

/// A scan's skip heuristics. They may be stale when the scan resumes.
#[derive(Default)]
pub(super) struct SkipState {
    /// Rows that it has passed since the last with a value, or since its last leap.
    pub(super) gone: usize,
    /// Of any one layer, that the next leap may pass; 0: it goes row by row.
    leaves: usize,
    /// Of the leap for which pages are being read.
    until: Option<Subject>,
}

impl SkipState {
    /// Whether one is worth a try, for a scan whose go has so many rows.
    pub(super) fn is_due(&mut self, at_once: usize) -> bool {
        if self.gone >= 2 * at_once {
            (self.gone, self.leaves) = (0, at_once.div_ceil(ROWS_OF_LEAF));
        }
        self.leaves > 0
    }
}

impl Tree {
    /// Tries one leap. Answers a name before which none has a value from `from` on, and about how many rows that saves.
    pub(super) fn leap(
        &self,
        tables: &[Table],
        from: &[u8],
        leaps: &mut SkipState,
        lent: &PinnedPages,
    ) -> Result<Option<(Subject, usize)>, TreeLookupError> {
        let leaves = leaps.leaves;
        if leaps.until.as_deref() <= Some(from) {
            leaps.until = self.name_ahead(tables, from, leaves, lent)?;
        }
        let holds = match &leaps.until {
            Some(until) => self.is_known_empty(tables, from..until, lent)?,
            None => false,
        };
        leaps.leaves = if holds { LEAVES_MAX.min(leaves * LONGER) } else { leaves / SHORTER };
        Ok(leaps.until.take().filter(|_| holds).map(|until| (until, leaves * ROWS_OF_LEAF)))
    }

    /// A name behind `from`, up to which no layer has much more than so many leaves. `None`: none has that many left.
    fn name_ahead(
        &self,
        tables: &[Table],
        from: &[u8],
        leaves: usize,
        lent: &PinnedPages,
    ) -> Result<Option<Subject>, TreeLookupError> {
        let (rows, mut names) = (LOOSE_ROWS_MAX.min(leaves * ROWS_OF_LEAF), Vec::new());
        for from in tables.iter().map(|table| table.subject(from)) {
            for run in self.runs.iter() {
                let ahead = run.subject_ahead(&from, leaves, lent)?;
                names.extend(ahead.and_then(|it| it.strip_prefix(&from[..1]).map(successor_name)));
            }
            let ahead = self.memtables().filter_map(|memtable| memtable.from(&from).nth(rows));
            names.extend(ahead.map(|row| successor_name(row.name())));
        }
        Ok(names.into_iter().min())
    }

    fn is_known_empty(
        &self,
        tables: &[Table],
        names: Range<&[u8]>,
        lent: &PinnedPages,
    ) -> Result<bool, TreeLookupError> {
        for table in tables {
            let (from, until, mut sum) = (table.subject(names.start), table.subject(names.end), 0);
            for run in self.runs.iter() {
                let Some(balance) = run.balance(&from, &until, lent)? else { return Ok(false) };
                sum += balance;
            }
            for memtable in self.memtables() {
                let rows = memtable.from(&from).take_while(|row| *row.subject < until[..]);
                sum += rows.map(|row| row.balance()).sum::<i64>();
            }
            if sum != 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Run {
    /// The last subject of the leaf that comes so many behind that of `from`, unless its table has ended long before.
    fn subject_ahead(
        &self,
        from: &[u8],
        mut leaves: usize,
        lent: &PinnedPages,
    ) -> Result<Option<Subject>, TreeLookupError> {
        let (table, mut from) = (1 << from[0], from.max(&self.from));
        for piece in self.pieces.range(self.reaching(from)..) {
            if piece.tables & table == 0 {
                break;
            }
            if let Some(ahead) = piece.pass_leaves(std::mem::take(&mut from), &mut leaves, lent)? {
                return Ok(Some(ahead));
            }
        }
        Ok(None)
    }

    /// Of its rows that count, between two subjects of one table.
    fn balance(
        &self,
        from: &[u8],
        until: &[u8],
        lent: &PinnedPages,
    ) -> Result<Option<i64>, TreeLookupError> {
        let (table, mut from, mut sum) = (1 << from[0], from.max(&self.from), 0);
        let mut goes_on = from < until;
        for piece in self.pieces.range(self.reaching(from)..) {
            if !goes_on || piece.tables & table == 0 {
                break;
            }
            let balance = piece.balance(std::mem::take(&mut from), until, lent)?;
            let Some(balance) = balance else { return Ok(None) };
            (sum, goes_on) = (sum + balance, piece.last[..] < *until);
        }
        Ok(Some(sum))
    }
}
