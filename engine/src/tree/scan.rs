//! Merged, ordered iteration over all layers of the tree, in batches. Between batches a scan keeps
//! only its position and the pages read for it, so the tree may change freely.

use smallvec::SmallVec;

use super::cache::PinnedPages;
use super::gaps::Gap;
use super::memtable::{self, Memtable};
use super::piece::{self, BLOCKS_AT_ONCE, MissingPage};
use super::run::Run;
use super::skip::SkipState;
use super::{Row, Subject, Table, Tree, TreeLookupError};
use crate::encoding::MalformedEntry;

/// Rows per batch, which take a few hundred microseconds.
pub const ROWS_AT_ONCE: usize = 512;
/// The cost of a seek, in rows that could be scanned in the same time.
const ROWS_OF_SEEK: usize = 8;
/// The usual maximum of rows (one per layer) for a deleted name. A batch that met only such rows has found a gap.
const LAYERS_OF_GONE: usize = 4;

/// The visitor's instruction to the scan.
pub enum Step {
    Next,
    /// Continue at the first row that is not before this name.
    Seek(Subject),
    /// Stop; the scan stays before the current row.
    Stop,
}

pub type Visit<'a> = dyn FnMut(Row<'_>) -> Result<Step, MalformedEntry> + 'a;

enum ScanScope {
    /// These tables, ordered by name. No name has a value in two of them.
    Tables(SmallVec<Table, 2>),
    /// All rows of the runs that are merged into this run, ordered by subject.
    Sources(usize),
}

pub struct Scan {
    over: ScanScope,
    /// The position at which the scan resumes; `None` at its end.
    from: Option<Vec<u8>>,
    /// The scan ends at the first name without this prefix.
    within: Subject,
    /// `None` if the scan does not skip deleted rows.
    skips: Option<SkipState>,
    /// Whether the scan continues past unreadable pages.
    is_lenient: bool,
    /// The last subject of the unreadable pages that the scan has passed.
    lost_until: Option<Subject>,
    pub at_once: usize,
    pub lent: PinnedPages,
}

/// The smallest name greater than `name`.
pub fn successor_name(name: &[u8]) -> Subject {
    name.iter().copied().chain([0]).collect()
}

impl Scan {
    pub fn of(tables: &[Table], from: &[u8]) -> Self {
        Self::new(ScanScope::Tables(tables.into()), from)
    }

    /// A scan that starts after `name`, or at the beginning.
    pub fn after(tables: &[Table], name: Option<&[u8]>) -> Self {
        Self::of(tables, &name.map(successor_name).unwrap_or_default())
    }

    /// A scan of the rows that are still to be merged into run `number`.
    pub fn of_merge(number: usize) -> Self {
        Self::new(ScanScope::Sources(number), &[])
    }

    fn new(over: ScanScope, from: &[u8]) -> Self {
        let (from, within) = (Some(from.into()), Subject::new());
        Self {
            over,
            from,
            within,
            skips: None,
            is_lenient: false,
            lost_until: None,
            at_once: ROWS_AT_ONCE,
            lent: PinnedPages::default(),
        }
    }

    #[must_use]
    pub fn within(self, prefix: &[u8]) -> Self {
        Self { within: prefix.into(), ..self }
    }

    /// Enables skipping of deleted rows, which may need pages far ahead.
    #[must_use]
    pub fn skipping_deleted(self) -> Self {
        Self { skips: Some(SkipState::default()), ..self }
    }

    /// Whether the pages read for this scan may serve other readers. A merge's pages are about to be retired.
    pub fn shares_pages(&self) -> bool {
        matches!(self.over, ScanScope::Tables(_))
    }

    /// The position at which the scan resumes.
    pub fn rest(&self) -> Option<Subject> {
        self.from.as_deref().map(Subject::from)
    }

    /// Makes the scan continue past unreadable pages. Within their ranges it misses rows, and may show outdated ones.
    #[must_use]
    pub fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    /// Up to this subject, rows may have been missed or outdated.
    pub fn lost_until(&self) -> Option<&[u8]> {
        self.lost_until.as_deref()
    }

    /// A page that the scan asked for cannot be read. Returns whether the scan can go on.
    pub fn do_without(&mut self, lost: &MissingPage) -> bool {
        // The page may have been needed only for a skip.
        if self.skips.take().is_some() {
            return true;
        }
        // The cache takes precedence over pinned pages, and may hold the leaf that a substitute
        // index block points to.
        if !self.is_lenient || !(lost.is_leaf() || lost.piece.lacks_first_leaf()) {
            return false;
        }
        self.lent.add(&lost.piece, lost.without_rows());
        self.lost_until = self.lost_until.take().max(Some(lost.last.clone()));
        true
    }
}

/// One table of one layer, or all of a run.
struct Source<'a> {
    table: Option<Table>,
    layer: Layer<'a>,
}

enum Layer<'a> {
    Memtable { memtable: &'a Memtable, at: Option<(Row<'a>, memtable::Rows<'a>)> },
    Run { run: &'a Run, piece: usize, at: Option<Box<piece::Cursor>> },
}

impl Source<'_> {
    #[inline]
    fn row(&self) -> Option<Row<'_>> {
        match &self.layer {
            Layer::Memtable { at, .. } => at.as_ref().map(|(row, _)| *row),
            Layer::Run { at, .. } => {
                let row = at.as_ref()?.row()?;
                self.table.is_none_or(|table| row.subject[0] == table as u8).then_some(row)
            }
        }
    }

    /// The sort key of the source's current row.
    #[inline]
    fn place(&self) -> &[u8] {
        &self.row().expect("it has not ended").subject[usize::from(self.table.is_some())..]
    }

    fn seek(&mut self, place: &[u8], lent: &PinnedPages) -> Result<(), TreeLookupError> {
        let subject = self.table.map_or_else(|| place.into(), |table| table.subject(place));
        match &mut self.layer {
            Layer::Memtable { memtable, at } => {
                let mut rows = memtable.from(&subject);
                *at = rows.next().map(|row| (row, rows));
            }
            Layer::Run { run, piece, at } => {
                let subject = (&subject).max(&run.from);
                *piece = run.reaching(subject);
                *at = enter(run, *piece, self.table, subject, lent)?;
            }
        }
        Ok(())
    }

    fn pass(&mut self, lent: &mut PinnedPages) -> Result<(), TreeLookupError> {
        match &mut self.layer {
            Layer::Memtable { at, .. } => {
                let (row, rows) = at.as_mut().expect("it has not ended");
                match rows.next() {
                    Some(next) => *row = next,
                    None => *at = None,
                }
            }
            Layer::Run { run, piece, at } => {
                let cursor = at.as_mut().expect("it has not ended");
                cursor.pass(lent)?;
                if cursor.row().is_none() {
                    *piece += 1;
                    *at = enter(run, *piece, self.table, &[], lent)?;
                }
            }
        }
        Ok(())
    }
}

/// Moves to `subject` in piece `number`, unless the run or the table ends before that.
fn enter(
    run: &Run,
    number: usize,
    table: Option<Table>,
    subject: &[u8],
    lent: &PinnedPages,
) -> Result<Option<Box<piece::Cursor>>, TreeLookupError> {
    let tables = table.map_or(u16::MAX, |table| 1 << table as u8);
    let piece = run.pieces.get(number).filter(|piece| piece.tables & tables != 0);
    piece.map(|piece| piece.seek(subject, lent).map(Box::new)).transpose()
}

/// The merge state of a scan's sources.
struct MergeCursor<'a> {
    /// Table by table, the newest layer first.
    sources: Vec<Source<'a>>,
    /// The sources that have not ended, by sort key and then by number, the smallest last.
    order: Vec<usize>,
}

impl MergeCursor<'_> {
    fn line_up(&mut self, number: usize) {
        if self.sources[number].row().is_some() {
            let own = (self.sources[number].place(), number);
            let is_behind = |other: &usize| (self.sources[*other].place(), *other) > own;
            let at = self.order.iter().rposition(is_behind).map_or(0, |at| at + 1);
            self.order.insert(at, number);
        }
    }

    /// The next sort key, the row that wins there, and the number of sources that have a row for it.
    fn next(&self) -> Option<(&[u8], Row<'_>, usize)> {
        let mut sources = self.order.iter().rev().map(|number| &self.sources[*number]);
        let newest = sources.next()?;
        let (place, mut row, mut count) = (newest.place(), newest.row()?, 1);
        for other in sources.take_while(|source| source.place() == place) {
            let other = other.row()?;
            count += 1;
            if other.subject[0] == row.subject[0] {
                row.shadows = other.shadows;
            } else if row.value.is_none() {
                row = other;
            }
        }
        Some((place, row, count))
    }
}

impl Tree {
    /// Passes the next batch of rows to `visit`, possibly including deleted ones. Returns whether
    /// the scan has stopped or finished.
    pub fn go_on(&self, scan: &mut Scan, visit: &mut Visit<'_>) -> Result<bool, TreeLookupError> {
        // A range in which rows were missed must not be noted as a gap.
        let (ScanScope::Tables(tables), Some(from), None) =
            (&scan.over, &mut scan.from, &scan.lost_until)
        else {
            return self.show_rows(scan, visit);
        };
        let (mut gap, mut goes_on) = (Gap::at(tables, from), true);
        if let Some(end) = self.gaps.borrow().end_of(&gap) {
            end.clone_into(from);
        }
        if let Some(skips) = &mut scan.skips
            && from.starts_with(&scan.within)
            && skips.is_due(scan.at_once)
        {
            if let Some((until, rows)) = self.try_skip(tables, from, skips, &scan.lent)? {
                until[..].clone_into(from);
                self.gaps.borrow_mut().note(gap.up_to(until, rows), 0);
                scan.lent = PinnedPages::default();
            }
            return Ok(false);
        }
        let shown = self.show_rows(scan, |row| {
            goes_on &= row.value.is_none();
            if goes_on {
                gap.take_in(row.name());
            }
            visit(row).inspect(|step| goes_on &= matches!(step, Step::Next))
        });
        self.gaps.borrow_mut().note(gap, scan.at_once / LAYERS_OF_GONE);
        shown
    }

    fn show_rows(
        &self,
        scan: &mut Scan,
        mut visit: impl FnMut(Row<'_>) -> Result<Step, MalformedEntry>,
    ) -> Result<bool, TreeLookupError> {
        let Some(from) = &mut scan.from else { return Ok(true) };
        let mut front = MergeCursor { sources: self.sources(&scan.over), order: Vec::new() };
        for number in 0..front.sources.len() {
            front.sources[number].seek(from, &scan.lent)?;
            front.line_up(number);
        }
        if scan.lent.pages() > 2 * BLOCKS_AT_ONCE as usize * front.sources.len() {
            // Seeks have moved past the pinned pages.
            scan.lent = PinnedPages::default();
        }
        let mut done = 0;
        while done < scan.at_once {
            let next = front.next().filter(|(place, ..)| place.starts_with(&scan.within));
            let Some((place, row, count)) = next else {
                scan.from = None;
                return Ok(true);
            };
            let step = visit(row)?;
            if row.value.is_none() && matches!(scan.over, ScanScope::Tables(_)) {
                self.runs.passed_over.update(|rows| rows + count as u64);
            }
            if let Some(skips) = &mut scan.skips {
                skips.gone = if row.value.is_none() { skips.gone + count } else { 0 };
            }
            from.clear();
            from.extend_from_slice(place);
            match step {
                Step::Stop => return Ok(true),
                Step::Next => {
                    from.push(0);
                    for _ in 0..count {
                        let number = front.order.pop().expect("it was counted");
                        front.sources[number].pass(&mut scan.lent)?;
                        front.line_up(number);
                    }
                    done += count;
                }
                Step::Seek(place) => {
                    assert!(from[..] < place[..], "a scan goes forwards");
                    place[..].clone_into(from);
                    while let Some(number) =
                        front.order.pop_if(|number| front.sources[*number].place() < &from[..])
                    {
                        front.sources[number].seek(from, &scan.lent)?;
                        front.line_up(number);
                        done += ROWS_OF_SEEK;
                    }
                }
            }
        }
        Ok(false)
    }

    /// For each source of the scan, the next page that it lacks to find its first row.
    pub fn missing_at_start(&self, scan: &Scan) -> Vec<TreeLookupError> {
        let lacks = |mut source: Source<'_>| source.seek(scan.from.as_ref()?, &scan.lent).err();
        self.sources(&scan.over).into_iter().filter_map(lacks).collect()
    }

    fn sources(&self, over: &ScanScope) -> Vec<Source<'_>> {
        let of_run = |run| Layer::Run { run, piece: 0, at: None };
        match over {
            ScanScope::Sources(number) => {
                let runs = self.runs.sources_of(*number).iter().rev();
                runs.map(|run| Source { table: None, layer: of_run(run) }).collect()
            }
            ScanScope::Tables(tables) => {
                let of_table = |table: Table| {
                    let near =
                        self.memtables().map(|memtable| Layer::Memtable { memtable, at: None });
                    let layers = near.chain(self.runs.iter().rev().map(of_run));
                    layers.map(move |layer| Source { table: Some(table), layer })
                };
                tables.iter().copied().flat_map(of_table).collect()
            }
        }
    }
}
