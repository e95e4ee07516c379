//! A log-structured merge tree: ordered tables of any size in fixed memory.
//!
//! The tree does not interpret rows ([`crate::index`] does) and never waits. If it needs a page, it
//! returns [`MissingPage`], and the caller reads the page and retries. Every result is therefore
//! current when it is returned. A row's key is called its *subject*.
//!
//! Changes collect in a [`memtable`], which a checkpoint freezes and writes as a [`run`]. Runs are
//! [`merge`]d one [`piece`] at a time. A piece consists of [`page`]s: [`leaf`] pages with rows, an
//! index block and a [`filter`]. All pages share one [`cache`]. [`scan`] iterates over rows in
//! order and skips deleted ones. [`lost`] records unreadable pages.
//!
//! Invariants:
//! - The newest layer wins: the memtable, then the frozen memtable, then the runs from last to
//!   first.
//! - A row *shadows* if and only if the layers below it have a value for its subject. Deleting a
//!   row that shadows nothing leaves no tombstone, and the amount of garbage is known without a
//!   scan.
//! - Pieces are immutable. A retired piece is freed once a durable manifest no longer lists it.

mod bundle;
pub mod cache;
pub mod filter;
mod gaps;
pub mod leaf;
pub mod lost;
pub mod memtable;
pub mod merge;
mod order;
pub mod page;
pub mod piece;
pub mod run;
pub mod scan;
mod skip;

use std::cell::RefCell;
use std::rc::Rc;

use smallvec::SmallVec;

use crate::encoding::MalformedEntry;
use crate::format::Extent;
use crate::units::{BlockCount, BlockIndex};
use cache::{Cache, PinnedPages};
use gaps::Gaps;
use lost::LostPages;
use memtable::Memtable;
use piece::{BuiltPiece, MissingPage, Piece};
use run::{Run, Runs};

/// A row's key: its table number and a name within that table.
pub type Subject = SmallVec<u8, INLINE_BYTES>;
const INLINE_BYTES: usize = 64;

/// The tables, in their order. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Table {
    /// The states of keys that a listing may show.
    Keys = 0,
    /// The states of all other keys.
    Spent = 1,
    Payloads = 2,
    /// The payloads in each segment.
    Places = 3,
    Unsettled = 4,
    Pending = 5,
    Orphans = 6,
    Relocated = 7,
    Counts = 8,
}

impl Table {
    pub const ALL: [Self; 9] = [
        Self::Keys,
        Self::Spent,
        Self::Payloads,
        Self::Places,
        Self::Unsettled,
        Self::Pending,
        Self::Orphans,
        Self::Relocated,
        Self::Counts,
    ];

    #[inline]
    pub fn subject(self, name: &[u8]) -> Subject {
        let mut inline = [self as u8; INLINE_BYTES];
        let Some(room) = inline.get_mut(1..=name.len()) else {
            return Subject::from_vec([&[self as u8], name].concat());
        };
        room.copy_from_slice(name);
        let mut subject = Subject::from(inline);
        subject.truncate(1 + name.len());
        subject
    }
}

/// Whether the subject's table serves point lookups. The other tables are only scanned, and filters omit them.
fn is_sought(subject: &[u8]) -> bool {
    subject[0] <= Table::Payloads as u8
}

/// One layer's entry for a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    pub subject: &'a [u8],
    /// `None` if the row is deleted.
    pub value: Option<&'a [u8]>,
    pub shadows: bool,
}

impl<'a> Row<'a> {
    pub fn name(&self) -> &'a [u8] {
        &self.subject[1..]
    }

    /// The row's contribution to the number of subjects that have a value.
    fn balance(&self) -> i64 {
        i64::from(self.value.is_some()) - i64::from(self.shadows)
    }
}

/// The reason a lookup cannot complete.
#[derive(Debug)]
pub enum TreeLookupError {
    Page(MissingPage),
    /// Data passed its checksum but cannot be decoded.
    Sense(MalformedEntry),
}

impl TreeLookupError {
    pub fn page(&self) -> Option<&MissingPage> {
        match self {
            Self::Page(page) => Some(page),
            Self::Sense(_) => None,
        }
    }
}

impl From<MalformedEntry> for TreeLookupError {
    fn from(malformed: MalformedEntry) -> Self {
        Self::Sense(malformed)
    }
}

pub struct Tree {
    /// The drive's salt. It binds pages to the drive, and keeps clients from choosing names that collide in filters.
    salt: u64,
    memtable: Memtable,
    frozen: Option<Rc<Memtable>>,
    runs: Runs,
    cache: Cache,
    gaps: RefCell<Gaps>,
    /// The extents of pieces that are no longer in any run, but that a manifest may still list.
    retired: Vec<Extent>,
    pub losses: LostPages,
}

impl Tree {
    pub fn new(salt: u64, runs: Runs) -> Self {
        let (memtable, cache) = (Memtable::default(), Cache::default());
        Self {
            salt,
            memtable,
            frozen: None,
            runs,
            cache,
            gaps: RefCell::default(),
            retired: Vec::new(),
            losses: LostPages::default(),
        }
    }

    pub fn salt(&self) -> u64 {
        self.salt
    }
    pub fn runs(&self) -> &Runs {
        &self.runs
    }
    pub fn memtable(&self) -> &Memtable {
        &self.memtable
    }
    pub fn frozen(&self) -> Option<Rc<Memtable>> {
        self.frozen.clone()
    }
    /// The layers in memory, the newest first.
    pub fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.memtable).chain(self.frozen.as_deref())
    }
    pub fn cache(&self) -> &Cache {
        &self.cache
    }
    pub fn cache_mut(&mut self) -> &mut Cache {
        &mut self.cache
    }

    /// The value of `subject`, passed through `decode`, if it has one.
    pub fn get<T>(
        &self,
        subject: &[u8],
        lent: &PinnedPages,
        decode: impl FnOnce(&[u8]) -> Result<T, MalformedEntry>,
    ) -> Result<Option<T>, TreeLookupError> {
        assert!(is_sought(subject), "filters know nothing of table {}", subject[0]);
        let hash = filter::hash(self.salt, subject);
        let mut candidates = self.memtables().filter(|memtable| memtable.may_have(hash));
        if let Some(row) = candidates.find_map(|memtable| memtable.get(subject)) {
            return Ok(row.value.map(decode).transpose()?);
        }
        for piece in self.runs.iter().rev().filter_map(|run| run.piece_of(subject)) {
            if piece.may_have(self.salt, hash, lent)? {
                let page = piece.leaf_of(subject, lent)?;
                let found = leaf::find(&page, subject)?;
                if found.is_equal {
                    return Ok(found.value.as_deref().map(decode).transpose()?);
                }
            }
        }
        Ok(None)
    }

    /// Sets or deletes the value of `subject`. The caller says whether it `had` one.
    pub fn set(&mut self, subject: &[u8], had: bool, value: Option<&[u8]>) {
        if !had && value.is_some() {
            self.gaps.get_mut().split_at(subject);
        }
        if had || value.is_some() {
            let is_new = self.memtable.set(subject, had, value);
            if is_new && is_sought(subject) {
                self.memtable.add_to_filter(filter::hash(self.salt, subject));
            }
        }
    }

    /// Freezes the memtable, to be written as a run.
    pub fn freeze(&mut self) -> Rc<Memtable> {
        assert!(self.frozen.is_none(), "what was frozen before is written first");
        Rc::clone(self.frozen.insert(Rc::new(std::mem::take(&mut self.memtable))))
    }

    /// Registers a written piece and offers its pages to the cache.
    pub fn place(&mut self, built: BuiltPiece, at: BlockIndex) -> Rc<Piece> {
        let (piece, pages) = built.placed(at);
        self.cache.offer(&piece, &pages);
        piece
    }

    /// Replaces the frozen memtable with `pieces`.
    pub fn thaw(&mut self, pieces: Vec<Rc<Piece>>) {
        self.frozen.take().expect("it was frozen");
        if !pieces.is_empty() {
            self.runs.push(Run::of(pieces));
        }
    }

    /// The run that is to be merged into next, if any is: see [`Runs::next_merge`].
    pub fn next_merge(&mut self, is_full: bool) -> Option<usize> {
        self.runs.next_merge(is_full).filter(|number| Some(*number) != self.losses.stuck_merge)
    }

    /// Records that a step of the merge into run `number` has merged all rows before `rest` into `piece`.
    pub fn note_merged(&mut self, number: usize, piece: Option<Rc<Piece>>, rest: Option<Subject>) {
        if number == 0 && rest.is_none() {
            // This merge removed the gaps' deleted rows, and keeping the gaps would crowd out useful ones.
            self.gaps.take();
        }
        for passed in self.runs.note_merged(number, piece, rest) {
            self.retire(&passed);
        }
    }

    /// Retires a piece that is no longer in any run.
    pub fn retire(&mut self, piece: &Piece) {
        self.cache.forget(piece);
        self.losses.forget(piece);
        self.retired.push(piece.extent());
    }

    /// Records that `piece` was copied to `copy`. The copy replaces it, unless the piece was retired meanwhile.
    pub fn note_copied(&mut self, piece: &Piece, copy: Extent) {
        self.losses.forget(piece);
        self.retired.push(if piece.is_retired() { copy } else { piece.move_to(copy) });
    }

    pub fn retired(&self) -> &[Extent] {
        &self.retired
    }
    pub fn retired_blocks(&self) -> BlockCount {
        BlockCount(self.retired.iter().map(|extent| extent.length.0).sum())
    }
    /// Takes the first `count` retired extents, so that they can be freed. Call it once a manifest
    /// that was built when `count` pieces were retired is durable.
    pub fn take_retired(&mut self, count: usize) -> Vec<Extent> {
        self.retired.drain(..count).collect()
    }

    /// Drops `count` rows and pages and returns whether more remain. The tree is unusable
    /// afterwards.
    pub fn forget(&mut self, count: usize) -> bool {
        let frozen = self.frozen.as_mut().and_then(Rc::get_mut);
        frozen.is_some_and(|frozen| frozen.forget(count))
            | self.memtable.forget(count)
            | self.cache.shrink_to(0, count)
    }
}

#[cfg(test)]
mod tests;
