//! A piece of a run, comparable to an SSTable: a few MiB of rows in one extent. It holds the
//! leaves, an index block with each leaf's last subject and offset, and a filter, in that order. A
//! single-leaf piece has only the leaf. The extent of a *mirrored* piece holds all of that twice.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use super::cache::{CachedPages, PinnedPages};
use super::filter::{self, Probe};
use super::page::{self, Page};
use super::{Row, Subject, TreeLookupError, is_sought, leaf};
use crate::buffer::Buffer;
use crate::encoding::{Fields, MalformedEntry, put_length_prefixed, put_number};
use crate::format::Extent;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

/// Blocks per sequential read or write.
pub const BLOCKS_AT_ONCE: u32 = 32;
/// A leaf takes another block rather than leave more than this part of itself empty.
const WASTE: usize = 8;
/// What a manifest has of a piece beside its last subject.
const NUMBERS_BYTES_MAX: usize = 40;
/// In a manifest, the bit beside those of the tables that marks a mirrored piece.
const MIRRORED: u16 = 1 << 15;
const WRONG: MalformedEntry = MalformedEntry("piece");

/// Pages, with the blocks of their piece at which they begin.
pub type Pages = Vec<(u32, Rc<Page>)>;

#[derive(Default, Debug)]
pub struct Piece {
    /// No other piece of the drive has it, or had it.
    pub(super) id: u64,
    start: Cell<BlockIndex>,
    /// The block offsets at which the leaves, the index block and the filter end.
    pub(super) leaves_end: u32,
    index_block_end: u32,
    end: u32,
    is_mirrored: bool,
    pub(super) rows: u64,
    pub(super) shadowing: u64,
    /// A bit for each table of which it has rows.
    pub(super) tables: u16,
    pub(super) last: Subject,
    pub(super) cached: RefCell<CachedPages>,
}

/// A page that has to be read.
#[derive(Clone, Debug)]
pub struct MissingPage {
    pub piece: Rc<Piece>,
    pub blocks: Range<u32>,
    /// Whether those behind it will be wanted, too.
    pub goes_on: bool,
    /// Nothing behind this subject depends on it.
    pub last: Subject,
}

impl MissingPage {
    pub fn is_leaf(&self) -> bool {
        self.piece.is_leaf(self.blocks.start)
    }

    /// What may be used in its place, if it is a page of a filter.
    pub fn open_filter(&self) -> Option<Pages> {
        let block = self.blocks.start;
        (block >= self.piece.index_block_end).then(|| vec![(block, Rc::new(filter::open_page()))])
    }

    /// Empty substitutes that let a scan pass this leaf or index block. They must never be cached.
    pub(super) fn without_rows(&self) -> Pages {
        let mut leaf = leaf::Writer::default();
        leaf.push(Row { subject: &self.last, value: None, shadows: false }, usize::MAX);
        let leaf = Rc::new(leaf.end());
        if self.is_leaf() {
            return vec![(self.blocks.start, leaf)];
        }
        let mut index_block = leaf::Writer::default();
        point_to(&mut index_block, &self.last, 0, &leaf);
        vec![(0, leaf), (self.blocks.start, Rc::new(index_block.end()))]
    }

    /// Its blocks, and some of the same kind behind them.
    pub fn with_following(&self) -> Range<u32> {
        let Range { start, end } = self.blocks;
        let last = if self.is_leaf() { self.piece.leaves_end } else { self.piece.end };
        start..last.min(start + BLOCKS_AT_ONCE).max(end)
    }
}

impl Piece {
    pub fn extent(&self) -> Extent {
        Extent { start: self.start.get(), length: BlockCount(u64::from(self.end * self.copies())) }
    }
    /// How often the extent holds each page.
    pub fn copies(&self) -> u32 {
        1 + u32::from(self.is_mirrored)
    }
    /// Where `copy` has the page that starts at `block` of the piece.
    pub fn place(&self, copy: u32, block: u32) -> BlockIndex {
        self.start.get().plus(BlockCount(u64::from(copy * self.end + block)))
    }
    pub fn is_retired(&self) -> bool {
        self.cached.borrow().is_retired
    }
    /// Says where it stood.
    pub(super) fn move_to(&self, copy: Extent) -> Extent {
        assert_eq!(copy.length, self.extent().length, "a piece is copied whole");
        Extent { start: self.start.replace(copy.start), ..copy }
    }
    pub(super) fn is_leaf(&self, block: u32) -> bool {
        block < self.leaves_end
    }
    pub(super) fn has_index_block(&self) -> bool {
        self.leaves_end < self.index_block_end
    }

    pub(super) fn lacks_first_leaf(&self) -> bool {
        self.cached.borrow().get(0).is_none()
    }

    /// The pages in `bytes`, which were read from `block` on, up to the first that is not whole.
    pub fn decode_pages(&self, salt: u64, mut block: u32, mut bytes: &[u8]) -> Pages {
        let mut pages = Pages::new();
        while let Some(mut page) = Page::decode(bytes, page::binding(salt, self.id, block)) {
            let blocks = page.blocks();
            if self.is_leaf(block) && self.cached.borrow().balance(block..block + 1).is_none() {
                page.balance = leaf::balance(&page);
            }
            pages.push((block, Rc::new(page)));
            block += blocks;
            bytes = &bytes[blocks as usize * BLOCK_BYTES..];
        }
        pages
    }

    /// Some of its pages that follow each other, as they are written.
    pub fn encode_pages(&self, salt: u64, pages: &[(u32, Rc<Page>)]) -> Buffer {
        let blocks = pages.iter().map(|(_, page)| u64::from(page.blocks())).sum();
        let mut buffer = Buffer::unwritten(BlockCount(blocks));
        for (block, page) in pages {
            let room = &mut buffer[(block - pages[0].0) as usize * BLOCK_BYTES..];
            let room = &mut room[..page.blocks() as usize * BLOCK_BYTES];
            page.encode(room, page::binding(salt, self.id, *block));
        }
        buffer
    }

    /// The page that is wanted, if it is in memory.
    pub fn page(
        self: &Rc<Self>,
        wanted: &MissingPage,
        lent: &PinnedPages,
    ) -> Result<Rc<Page>, TreeLookupError> {
        self.page_at(wanted.blocks.clone(), &wanted.last, wanted.goes_on, lent)
    }

    #[inline]
    fn page_at(
        self: &Rc<Self>,
        blocks: Range<u32>,
        last: &[u8],
        goes_on: bool,
        lent: &PinnedPages,
    ) -> Result<Rc<Page>, TreeLookupError> {
        let cached = self.cached.borrow().get(blocks.start);
        cached.map_or_else(|| self.uncached_page(blocks, last, goes_on, lent), Ok)
    }

    #[cold]
    fn uncached_page(
        self: &Rc<Self>,
        blocks: Range<u32>,
        last: &[u8],
        goes_on: bool,
        lent: &PinnedPages,
    ) -> Result<Rc<Page>, TreeLookupError> {
        lent.get(self, blocks.start).ok_or_else(|| {
            let (piece, last) = (Rc::clone(self), last.into());
            TreeLookupError::Page(MissingPage { piece, blocks, goes_on, last })
        })
    }

    /// All of its pages, in order, as they are asked for.
    pub fn all_pages(
        self: &Rc<Self>,
        lent: &PinnedPages,
    ) -> Result<Vec<MissingPage>, TreeLookupError> {
        let page = |blocks, last: &[u8]| MissingPage {
            piece: Rc::clone(self),
            blocks,
            goes_on: true,
            last: last.into(),
        };
        let Some(mut index_block) = self.index_block(&[], lent)? else {
            return Ok(vec![page(0..self.end, &self.last)]);
        };
        let mut all = Vec::new();
        while let Some(row) = index_block.row() {
            all.push(page(self.leaf_in(row)?, row.subject));
            index_block.pass()?;
        }
        all.push(page(self.leaves_end..self.index_block_end, &self.last));
        all.extend(
            (self.index_block_end..self.end).map(|block| page(block..block + 1, &self.last)),
        );
        Ok(all)
    }

    /// Whether it may have the subject with this hash.
    pub(super) fn may_have(
        self: &Rc<Self>,
        salt: u64,
        hash: u64,
        lent: &PinnedPages,
    ) -> Result<bool, TreeLookupError> {
        if !self.has_index_block() {
            let only_leaf = self.page_at(0..self.leaves_end, &self.last, false, lent)?;
            return Ok(leaf::may_have(&only_leaf, salt, hash)?);
        }
        if self.index_block_end == self.end {
            return Ok(true);
        }
        let probe = Probe::new(hash, self.end - self.index_block_end);
        let block = self.index_block_end + probe.page;
        Ok(probe.passes(&*self.page_at(block..block + 1, &self.last, false, lent)?))
    }

    /// The leaf to which `subject` belongs, which is not behind the last row.
    pub(super) fn leaf_of(
        self: &Rc<Self>,
        subject: &[u8],
        lent: &PinnedPages,
    ) -> Result<Rc<Page>, TreeLookupError> {
        if !self.has_index_block() {
            return self.page_at(0..self.leaves_end, &self.last, false, lent);
        }
        let page = self.page_at(self.leaves_end..self.index_block_end, &self.last, false, lent)?;
        let value = leaf::find(&page, subject)?.value;
        let blocks = self.leaf_in(Row { subject, value: value.as_deref(), shadows: false })?;
        let cached = self.cached.borrow().get(blocks.start);
        // A missing leaf is reported with its last subject, which only a cursor assembles.
        cached.map_or_else(|| Ok(self.seek(subject, lent)?.leaf.into_page()), Ok)
    }

    /// At the first row that is not before `subject`, which is not behind the last one.
    pub(super) fn seek(
        self: &Rc<Self>,
        subject: &[u8],
        lent: &PinnedPages,
    ) -> Result<Cursor, TreeLookupError> {
        let index_block = self.index_block(subject, lent)?;
        let (blocks, last) = match &index_block {
            Some(index_block) => {
                let row = index_block.row().ok_or(WRONG)?;
                (self.leaf_in(row)?, row.subject)
            }
            None => (0..self.leaves_end, &self.last[..]),
        };
        let block = blocks.start;
        let leaf = leaf::Cursor::seek(self.page_at(blocks, last, false, lent)?, subject)?;
        leaf.row().ok_or(WRONG)?;
        Ok(Cursor { piece: Rc::clone(self), index_block, leaf, block })
    }

    /// Counts its leaves off `leaves`, from that of `from` on. Answers the last subject of the one at which they are used up.
    pub(super) fn pass_leaves(
        self: &Rc<Self>,
        from: &[u8],
        leaves: &mut usize,
        lent: &PinnedPages,
    ) -> Result<Option<Subject>, TreeLookupError> {
        if from.is_empty() && *leaves >= self.leaves_end as usize {
            *leaves -= self.leaves_end as usize;
            return Ok(None);
        }
        let Some(mut index_block) = self.index_block(from, lent)? else {
            return Ok((*leaves == 0).then(|| self.last.clone()));
        };
        while *leaves > 0 && index_block.row().is_some() {
            *leaves -= 1;
            index_block.pass()?;
        }
        Ok(index_block.row().map(|row| row.subject.into()))
    }

    /// Of its rows from one subject up to another, if that of the leaves between them is known.
    pub(super) fn balance(
        self: &Rc<Self>,
        from: &[u8],
        until: &[u8],
        lent: &PinnedPages,
    ) -> Result<Option<i64>, TreeLookupError> {
        let (first, before) = self.balance_before(from, lent)?;
        let (last, within) = self.balance_before(until, lent)?;
        Ok(self.cached.borrow().balance(first..last).map(|between| between - before + within))
    }

    /// The block of the leaf to which `subject` belongs, and the balance of the rows before it in that leaf.
    fn balance_before(
        self: &Rc<Self>,
        subject: &[u8],
        lent: &PinnedPages,
    ) -> Result<(u32, i64), TreeLookupError> {
        if subject.is_empty() {
            return Ok((0, 0));
        }
        if self.has_index_block() && self.last[..] < *subject {
            return Ok((self.leaves_end, 0));
        }
        let Cursor { leaf, block, .. } = self.seek(subject.min(&self.last), lent)?;
        let own = leaf.row().filter(|row| row.subject >= subject).map_or(0, |row| row.balance());
        Ok((block, leaf.balance()? - own))
    }

    fn index_block(
        self: &Rc<Self>,
        subject: &[u8],
        lent: &PinnedPages,
    ) -> Result<Option<leaf::Cursor>, TreeLookupError> {
        if !self.has_index_block() {
            return Ok(None);
        }
        let page = self.page_at(self.leaves_end..self.index_block_end, &self.last, false, lent)?;
        Ok(Some(leaf::Cursor::seek(page, subject)?))
    }

    /// The read of all leaves, if the `lost` page is the index block.
    pub fn leaves_for(&self, lost: &MissingPage) -> Option<MissingPage> {
        let is_index_block = lost.blocks.start == self.leaves_end;
        is_index_block.then(|| MissingPage { blocks: 0..self.leaves_end, ..lost.clone() })
    }

    /// Derives the index block from `leaves`, if they are complete.
    pub fn derive_index_block(&self, leaves: &Pages) -> Option<Pages> {
        let (mut index_block, mut last) = (leaf::Writer::default(), Subject::new());
        for (block, page) in leaves {
            let mut rows = leaf::Cursor::seek(Rc::clone(page), &[]).ok()?;
            while let Some(row) = rows.row() {
                last = row.subject.into();
                rows.pass().ok()?;
            }
            point_to(&mut index_block, &last, *block, page);
        }
        (last == self.last).then(|| vec![(self.leaves_end, Rc::new(index_block.end()))])
    }

    /// The blocks that a row of the index block points to.
    fn leaf_in(&self, row: Row<'_>) -> Result<Range<u32>, MalformedEntry> {
        let mut fields = Fields::of(row.value.ok_or(WRONG)?);
        let (length, start): (u32, u32) = (fields.number()?, fields.number()?);
        let end = start.checked_add(length).filter(|end| length > 0 && *end <= self.leaves_end);
        Ok(start..end.ok_or(WRONG)?)
    }

    pub(super) fn encoded_bytes_max(&self) -> usize {
        NUMBERS_BYTES_MAX + self.last.len()
    }

    /// As a manifest has it.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.id.to_le_bytes());
        put_number(out, self.start.get().0);
        for block in [self.leaves_end, self.index_block_end, self.end] {
            put_number(out, block.into());
        }
        let flags = self.tables | (u16::from(self.is_mirrored) * MIRRORED);
        for number in [self.rows, self.shadowing, flags.into()] {
            put_number(out, number);
        }
        put_length_prefixed(out, &self.last);
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, MalformedEntry> {
        let mut piece = Self {
            id: fields.u64()?,
            start: Cell::new(fields.block()?),
            leaves_end: fields.number()?,
            index_block_end: fields.number()?,
            end: fields.number()?,
            is_mirrored: false,
            rows: fields.number::<u32>()?.into(),
            shadowing: fields.number::<u32>()?.into(),
            tables: fields.number()?,
            last: fields.counted()?.into(),
            cached: RefCell::default(),
        };
        (piece.is_mirrored, piece.tables) =
            (piece.tables & MIRRORED != 0, piece.tables & !MIRRORED);
        let ends = [1, piece.leaves_end, piece.index_block_end, piece.end, u16::MAX.into()];
        ends.is_sorted().then_some(piece).ok_or(WRONG)
    }
}

/// Adds to an index block the `leaf` at `block`, which ends with `last`.
fn point_to(index_block: &mut leaf::Writer, last: &[u8], block: u32, leaf: &Page) {
    let mut place = Vec::new();
    put_number(&mut place, leaf.blocks().into());
    put_number(&mut place, block.into());
    index_block.push(Row { subject: last, value: Some(&place), shadows: false }, usize::MAX);
}

/// A place among the rows of a piece.
pub(super) struct Cursor {
    piece: Rc<Piece>,
    index_block: Option<leaf::Cursor>,
    leaf: leaf::Cursor,
    /// Of that leaf.
    block: u32,
}

impl Cursor {
    #[inline]
    pub(super) fn row(&self) -> Option<Row<'_>> {
        self.leaf.row()
    }

    /// Goes on to the next row. After a failure it is of no use.
    pub(super) fn pass(&mut self, lent: &mut PinnedPages) -> Result<(), TreeLookupError> {
        self.leaf.pass()?;
        let (None, Some(index_block)) = (self.leaf.row(), &mut self.index_block) else {
            return Ok(());
        };
        lent.give_back(&self.piece, self.block);
        index_block.pass()?;
        if let Some(row) = index_block.row() {
            let blocks = self.piece.leaf_in(row)?;
            self.block = blocks.start;
            let page = self.piece.page_at(blocks, row.subject, true, lent)?;
            self.leaf = leaf::Cursor::seek(page, &[])?;
        }
        Ok(())
    }
}

/// How long leaves and pieces get.
#[derive(Clone, Copy, Debug)]
pub struct PieceLimits {
    pub leaf_bytes: usize,
    pub piece_blocks: u32,
}

/// A piece under construction.
pub struct Builder {
    piece: Piece,
    pages: Pages,
    salt: u64,
    shape: PieceLimits,
    leaf: leaf::Writer,
    index_block: leaf::Writer,
    hashes: Vec<u64>,
}

/// A finished piece that has no location yet.
pub struct BuiltPiece {
    pub piece: Piece,
    pub pages: Pages,
}

impl BuiltPiece {
    pub(super) fn placed(self, at: BlockIndex) -> (Rc<Piece>, Pages) {
        self.piece.start.set(at);
        (Rc::new(self.piece), self.pages)
    }
}

impl Builder {
    pub fn new(id: u64, salt: u64, shape: PieceLimits) -> Self {
        let (piece, pages, hashes) = (Piece { id, ..Piece::default() }, Pages::new(), Vec::new());
        let (leaf, index_block) = Default::default();
        Self { piece, pages, salt, shape, leaf, index_block, hashes }
    }

    #[must_use]
    pub fn mirrored_if(mut self, is_mirrored: bool) -> Self {
        self.piece.is_mirrored = is_mirrored;
        self
    }

    /// Adds the next row, unless the piece is full. Returns whether it did.
    pub fn push(&mut self, row: Row<'_>) -> bool {
        if !self.leaf.push(row, self.leaf_bytes_max()) {
            self.end_leaf();
            let others =
                page::blocks_of(self.index_block.bytes()) + filter::pages_for(self.hashes.len());
            if self.piece.end + others >= self.shape.piece_blocks {
                return false;
            }
            self.leaf.push(row, usize::MAX);
        }
        if is_sought(row.subject) {
            self.hashes.push(filter::hash(self.salt, row.subject));
        }
        self.piece.rows += 1;
        self.piece.shadowing += u64::from(row.shadows);
        self.piece.tables |= 1 << row.subject[0];
        true
    }

    fn leaf_bytes_max(&self) -> usize {
        let bytes = self.leaf.bytes();
        let room = page::room_behind(bytes);
        match () {
            () if self.leaf.is_empty() => usize::MAX,
            () if self.shape.leaf_bytes < page::BODY_BYTES => self.shape.leaf_bytes,
            () if room * WASTE > bytes + room => usize::MAX,
            () => bytes + room,
        }
    }

    fn end_leaf(&mut self) {
        let page = self.leaf.end();
        point_to(&mut self.index_block, self.leaf.last(), self.piece.end, &page);
        self.add(page);
    }

    fn add(&mut self, page: Page) {
        let block = self.piece.end;
        self.piece.end += page.blocks();
        self.pages.push((block, Rc::new(page)));
    }

    /// The piece, if it has any rows.
    pub fn end(mut self) -> Option<BuiltPiece> {
        if !self.leaf.is_empty() {
            self.end_leaf();
        }
        self.piece.last = self.leaf.last().into();
        (self.piece.leaves_end, self.piece.index_block_end) = (self.piece.end, self.piece.end);
        if self.pages.len() > 1 {
            let index_block = self.index_block.end();
            self.add(index_block);
            self.piece.index_block_end = self.piece.end;
            filter::build(&self.hashes).for_each(|page| self.add(page));
        }
        (!self.pages.is_empty()).then_some(BuiltPiece { piece: self.piece, pages: self.pages })
    }
}
