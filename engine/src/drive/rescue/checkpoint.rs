//! Reads the rows of one checkpoint past its lost pages. Where a page is lost, the row of an older
//! run is used.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::storage::ReadOnly;
use crate::acceptor::KeyState;
use crate::checkpoint::read_copies;
use crate::drive::opening::index_of;
use crate::drive::page_loader::Reader;
use crate::drive::{KeyRange, State};
use crate::encoding::MalformedEntry;
use crate::index::rows::payload_name;
use crate::index::{Index, PayloadLocation};
use crate::seam::Storage;
use crate::superblock::{ManifestLocation, Superblock};
use crate::tree::cache::PinnedPages;
use crate::tree::page::Page;
use crate::tree::piece::{MissingPage, Pages, Piece};
use crate::tree::scan::{Scan, Step};
use crate::tree::{Row, Subject, Table, TreeLookupError, leaf};
use crate::units::{BlockIndex, Key, PayloadId};

/// The lengths, in blocks, that are tried for a leaf whose index block is lost.
const LEAF_BLOCKS: [u32; 2] = [1, 8];
/// A checkpoint counts as present while pieces with at most this part of its blocks are gone.
const GONE_DIVISOR: u64 = 4;

type Decode<V> = fn(&Index, Row<'_>) -> Result<Option<V>, MalformedEntry>;

/// A lookup needs a page that is lost.
struct Uncertain;

pub(super) struct Checkpoint {
    number: u64,
    state: RefCell<State>,
    /// Substitutes for lost index blocks, by the start of their piece.
    index_blocks: RefCell<BTreeMap<BlockIndex, Pages>>,
}

impl Checkpoint {
    /// `None` if no copy of the manifest is readable.
    pub(super) async fn read<S: Storage>(
        storage: &ReadOnly<S>,
        superblock: &Superblock,
        (manifest, copy): (ManifestLocation, Option<ManifestLocation>),
        memory_bytes: u64,
    ) -> Option<Self> {
        let runs = read_copies(storage, superblock.owner(), manifest, copy).await.ok()?.runs;
        let mut state = State::new(superblock.clone(), memory_bytes);
        state.index = index_of(superblock, runs, memory_bytes);
        state.index.tree.losses.make_final();
        let (state, index_blocks) = (RefCell::new(state), RefCell::default());
        Some(Self { number: manifest.checkpoint, state, index_blocks })
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn limit_cache(&self, bytes: u64) {
        self.state.borrow_mut().index.tree.cache_mut().shrink_to(bytes, usize::MAX);
    }

    fn reader<'a, S: Storage>(
        &'a self,
        storage: &'a ReadOnly<S>,
    ) -> Reader<'a, ReadOnly<S>, impl AsyncFn()> {
        Reader { storage, state: &self.state, durable: 0, turn: async || () }
    }

    /// Whether most pieces are still where the manifest has them. A piece is gone if neither its
    /// index block nor its first leaf can be read.
    pub(super) async fn is_mostly_present<S: Storage>(&self, storage: &ReadOnly<S>) -> bool {
        let pieces = Vec::from_iter(self.state.borrow().index.tree.runs().pieces().cloned());
        let (mut all, mut gone) = (0, 0);
        for piece in pieces {
            let page = match piece.all_pages(&PinnedPages::default()) {
                Ok(pages) => pages.into_iter().next(),
                Err(lack) => lack.page().cloned(),
            };
            let Some(page) = page else { continue };
            let leaves_end = piece.leaves_for(&page).map_or(0, |leaves| leaves.blocks.end);
            let is_there = self.reader(storage).read(&page).await.is_ok()
                || !self.leaves_at(storage, &page, 0, leaves_end).await.is_empty();
            all += piece.extent().length.0;
            gone += if is_there { 0 } else { piece.extent().length.0 };
        }
        gone * GONE_DIVISOR <= all
    }

    pub(super) async fn state<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        table: Table,
        key: &Key,
    ) -> Option<(Key, KeyState)> {
        self.newest_readable(storage, table, key.as_bytes(), Index::state_in).await
    }

    /// The first `limit` keys of `table` from `from` on that begin with `prefix`.
    pub(super) async fn states<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        table: Table,
        from: &[u8],
        prefix: &[u8],
        limit: usize,
    ) -> Vec<(Key, KeyState)> {
        let mut states = Vec::new();
        let mut visit = |index: &Index, row: Row<'_>| {
            states.extend(index.state_in(row).ok().flatten());
            if states.len() < limit { Step::Next } else { Step::Stop }
        };
        self.walk(storage, Scan::of(&[table], from).within(prefix), &mut visit).await;
        states
    }

    /// Where the payload is stored in a segment.
    pub(super) async fn location<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        payload: PayloadId,
    ) -> Option<PayloadLocation> {
        let name = payload_name(payload);
        let (_, row) =
            self.newest_readable(storage, Table::Payloads, &name, Index::payload_in).await?;
        row.stored().cloned().map(PayloadLocation::Stored)
    }

    pub(super) async fn is_certain_of<S: Storage>(&self, storage: &ReadOnly<S>, key: &Key) -> bool {
        let subject = Table::Keys.subject(key.as_bytes());
        !self.has_lost_pages() || self.get(storage, &subject, Index::state_in).await.is_ok()
    }

    pub(super) fn has_lost_pages(&self) -> bool {
        self.state.borrow().index.tree.losses.count() > 0
    }

    /// Sorted, and joined where they touch.
    pub(super) fn lost_ranges(&self) -> Vec<KeyRange> {
        let key = |name: Option<&[u8]>| Key::from_stored(name?);
        let losses = &self.state.borrow().index.tree.losses;
        let leaves = losses.iter().filter(|lost| lost.page.is_leaf());
        let names = leaves.filter_map(|lost| lost.names_in(Table::Keys));
        KeyRange::joined(names.map(|[after, last]| KeyRange { after: key(after), last: key(last) }))
    }

    async fn newest_readable<S: Storage, V>(
        &self,
        storage: &ReadOnly<S>,
        table: Table,
        name: &[u8],
        decode: Decode<V>,
    ) -> Option<V> {
        if let Ok(value) = self.get(storage, &table.subject(name), decode).await {
            return value;
        }
        let mut value = None;
        let mut visit = |index: &Index, row: Row<'_>| {
            value = decode(index, row).ok().flatten().filter(|_| row.name() == name);
            Step::Stop
        };
        self.walk(storage, Scan::of(&[table], name).within(name), &mut visit).await;
        value
    }

    async fn get<S: Storage, V>(
        &self,
        storage: &ReadOnly<S>,
        subject: &[u8],
        decode: Decode<V>,
    ) -> Result<Option<V>, Uncertain> {
        let mut lent = PinnedPages::default();
        loop {
            let found = {
                let index = &self.state.borrow().index;
                index.tree.get(subject, &lent, |value| {
                    decode(index, Row { subject, value: Some(value), shadows: false })
                })
            };
            match found {
                Ok(value) => return Ok(value.flatten()),
                Err(TreeLookupError::Page(page)) if self.fetch(storage, &page, &mut lent).await => {
                }
                Err(_) => return Err(Uncertain),
            }
        }
    }

    async fn walk<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        scan: Scan,
        visit: &mut dyn FnMut(&Index, Row<'_>) -> Step,
    ) {
        let mut scan = scan.lenient();
        loop {
            let gone_on = {
                let index = &self.state.borrow().index;
                index.tree.go_on(&mut scan, &mut |row| Ok(visit(index, row)))
            };
            match gone_on {
                Ok(false) => {}
                Err(TreeLookupError::Page(page))
                    if self.fetch(storage, &page, &mut scan.lent).await
                        || scan.do_without(&page) => {}
                Ok(true) | Err(_) => return,
            }
        }
    }

    /// Adds the page to `lent`. Returns `false` for a lost leaf.
    async fn fetch<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        page: &MissingPage,
        lent: &mut PinnedPages,
    ) -> bool {
        let lack = vec![TreeLookupError::Page(page.clone())];
        if self.reader(storage).fetch(lack, lent, true).await.is_ok() {
            return true;
        }
        let Some(leaves) = page.piece.leaves_for(page) else { return false };
        let start = page.piece.extent().start;
        if !self.index_blocks.borrow().contains_key(&start) {
            let readable = self.readable_leaves(storage, &leaves).await;
            let leaves = with_gaps(readable, &leaves);
            let Some(derived) = Piece::derive_index_block(&page.piece, &leaves) else {
                return false;
            };
            self.index_blocks.borrow_mut().insert(start, derived);
        }
        lent.add(&page.piece, self.index_blocks.borrow()[&start].clone());
        true
    }

    /// Those among all `leaves` of a piece that can be read without its index block.
    async fn readable_leaves<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        leaves: &MissingPage,
    ) -> Pages {
        let (mut readable, mut block) = (Pages::new(), 0);
        while block < leaves.blocks.end {
            let found = self.leaves_at(storage, leaves, block, leaves.blocks.end).await;
            block = found.last().map_or(block + 1, |(at, page)| at + page.blocks());
            readable.extend(found);
        }
        readable
    }

    /// The leaves from `block` on in the piece of `of`, if one begins there and ends before `end`.
    async fn leaves_at<S: Storage>(
        &self,
        storage: &ReadOnly<S>,
        of: &MissingPage,
        block: u32,
        end: u32,
    ) -> Pages {
        for blocks in LEAF_BLOCKS.map(|length| block..end.min(block + length)) {
            let page = MissingPage { blocks, goes_on: false, ..of.clone() };
            if !page.blocks.is_empty()
                && let Ok(pages) = self.reader(storage).read(&page).await
            {
                return pages;
            }
        }
        Pages::new()
    }
}

/// Adds a placeholder for each stretch of `all` leaves that is not `readable`. An index block
/// that is derived from the result points to the bad block, which then counts as a lost leaf.
fn with_gaps(readable: Pages, all: &MissingPage) -> Pages {
    let placeholder = |block, subject: &[u8]| {
        let mut leaf = leaf::Writer::default();
        leaf.push(Row { subject, value: None, shadows: false }, usize::MAX);
        (block, Rc::new(leaf.end()))
    };
    let (mut leaves, mut next, mut previous) = (Pages::new(), 0, Subject::new());
    for (block, page) in readable {
        let Some((first, last)) = bounds(&page) else { continue };
        let gap_end = just_before(first);
        if next < block && previous < gap_end {
            leaves.push(placeholder(next, &gap_end));
        }
        (next, previous) = (block + page.blocks(), last);
        leaves.push((block, page));
    }
    if next < all.blocks.end {
        leaves.push(placeholder(next, &all.last));
    }
    leaves
}

/// The first and last subject of a leaf.
fn bounds(page: &Rc<Page>) -> Option<(Subject, Subject)> {
    let mut rows = leaf::Cursor::seek(Rc::clone(page), &[]).ok()?;
    let first = Subject::from(rows.row()?.subject);
    let mut last = first.clone();
    while let Some(row) = rows.row() {
        last = row.subject.into();
        rows.pass().ok()?;
    }
    Some((first, last))
}

/// A subject before `subject`, and after every name of an object that is before it.
fn just_before(mut subject: Subject) -> Subject {
    if let Some(last @ 1..) = subject.pop() {
        subject.extend([last - 1, u8::MAX]);
    }
    subject
}
