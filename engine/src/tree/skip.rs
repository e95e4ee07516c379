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

/// The factors by which the next skip grows after a success and shrinks after a failure.
const LONGER: usize = 4;
const SHORTER: usize = 8;
/// What one go adds up of a run, and of a memtable.
const LEAVES_MAX: usize = 1 << 16;
const LOOSE_ROWS_MAX: usize = 1 << 14;
const ROWS_OF_LEAF: usize = 128;

/// A scan's skip heuristics. They may be stale when the scan resumes.
#[derive(Default)]
pub(super) struct SkipState {
    /// Rows passed since the last live row or the last skip.
    pub(super) gone: usize,
    /// Leaves per layer that the next skip may pass. At 0 the scan proceeds row by row.
    leaves: usize,
    /// The end of the skip for which pages are being read.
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
    /// Attempts one skip. Returns a name such that no row from `from` up to it is live, and roughly
    /// how many rows that saves.
    pub(super) fn try_skip(
        &self,
        tables: &[Table],
        from: &[u8],
        skips: &mut SkipState,
        lent: &PinnedPages,
    ) -> Result<Option<(Subject, usize)>, TreeLookupError> {
        let leaves = skips.leaves;
        if skips.until.as_deref() <= Some(from) {
            skips.until = self.name_ahead(tables, from, leaves, lent)?;
        }
        let holds = match &skips.until {
            Some(until) => self.is_known_empty(tables, from..until, lent)?,
            None => false,
        };
        skips.leaves = if holds { LEAVES_MAX.min(leaves * LONGER) } else { leaves / SHORTER };
        Ok(skips.until.take().filter(|_| holds).map(|until| (until, leaves * ROWS_OF_LEAF)))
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
