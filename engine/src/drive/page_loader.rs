//! Loads index pages from the drive until a lookup can be answered.
//!
//! Loaded rows stay cached only until the caller's next `await`, so a step calls [`Reader::load_rows`]
//! immediately before it starts. Pages are read without pinning: if a piece was freed or moved
//! meanwhile, the new content fails the checksum and the lookup is retried.
//!
//! A bad page of a mirrored piece is read from its other copy, and the piece is rewritten later.
//!
//! Any other unreadable page affects only the requests that need it. What happens depends on its
//! kind: a filter page is treated as matching every key, and an index block is recomputed from the
//! leaf pages that it points to. A leaf page holds the rows themselves, so it is recorded as lost
//! ([`crate::tree::lost`]) until it is readable again or the index is rebuilt.

use std::cell::RefCell;
use std::ops::Range;

use futures_util::StreamExt;

use super::State;
use crate::buffer::Buffer;
use crate::checkpoint::TRIES;
use crate::encoding::MalformedEntry;
use crate::error::{Class, Error, Result};
use crate::format::Entry;
use crate::index::Index;
use crate::index::memory::RequiredRows;
use crate::seam::Storage;
use crate::tree::cache::PinnedPages;
use crate::tree::piece::{MissingPage, Pages};
use crate::tree::scan::{Scan, Step};
use crate::tree::{Row, TreeLookupError};
use crate::units::{BlockCount, BlockIndex};

/// The most pages that one lookup reads concurrently.
const CONCURRENT_READS: usize = 64;

/// With more lost pages than this, the whole drive counts as damaged.
const LOST_PAGES_MAX: usize = 1024;

type Decoded<T> = std::result::Result<T, MalformedEntry>;

pub(super) struct Reader<'a, S, T> {
    pub(super) storage: &'a S,
    pub(super) state: &'a RefCell<State>,
    /// The last mutation that is known to be durable.
    pub(super) durable: u64,
    /// Yields to other tasks.
    pub(super) turn: T,
}

impl<S: Storage, T: AsyncFn()> Reader<'_, S, T> {
    /// Loads the rows in `needs` into the cache.
    pub(super) async fn load_rows(&self, needs: &RequiredRows<'_>) -> Result<()> {
        self.state.borrow_mut().index.make_room(self.durable);
        let mut lent = PinnedPages::default();
        loop {
            let lacks = self.state.borrow_mut().index.load_rows(needs, &lent);
            if lacks.is_empty() {
                return Ok(());
            }
            // Boxed, because most requests never get here and their futures should stay small.
            Box::pin(self.fetch(lacks, &mut lent, true)).await?;
        }
    }

    /// Calls `visit` for each row of `scan`, until it returns `Step::Stop` or the rows end.
    pub(super) async fn walk(
        &self,
        scan: &mut Scan,
        visit: &mut dyn FnMut(&Index, Row<'_>) -> Decoded<Step>,
    ) -> Result<()> {
        // Limit the rows per step, except for a merge, which chooses its own batch size.
        if scan.shares_pages() {
            scan.at_once = scan.at_once.min(self.state.borrow().index.rows_at_once());
        }
        loop {
            self.state.borrow_mut().index.write_deferred_rows();
            let gone_on = {
                let index = &self.state.borrow().index;
                index.tree.go_on(scan, &mut |row| visit(index, row))
            };
            match gone_on {
                Ok(true) => return Ok(()),
                Ok(false) => (self.turn)().await,
                Err(lack) => Box::pin(self.fetch_for(scan, lack)).await?,
            }
        }
    }

    /// Reads the first page of every index run in `scan` concurrently. Errors are ignored:
    /// [`Self::walk`], which reads one page at a time, retries and handles them.
    pub(super) async fn prefetch(&self, scan: &mut Scan) {
        loop {
            let (missing, shared) =
                (self.state.borrow().index.tree.missing_at_start(scan), scan.shares_pages());
            if missing.is_empty() || self.fetch(missing, &mut scan.lent, shared).await.is_err() {
                return;
            }
        }
    }

    async fn fetch_for(&self, scan: &mut Scan, lack: TreeLookupError) -> Result<()> {
        let (page, shared) = (lack.page().cloned(), scan.shares_pages());
        let fetched = self.fetch(vec![lack], &mut scan.lent, shared).await;
        match page.filter(|page| fetched.is_err() && self.is_lost(page)) {
            Some(lost) if scan.do_without(&lost) => Ok(()),
            _ => fetched,
        }
    }

    fn is_lost(&self, page: &MissingPage) -> bool {
        self.state.borrow().index.tree.losses.has(page)
    }

    /// Whether the newest row with the row key `subject` can be determined: false if a lost page
    /// may contain it.
    pub(super) async fn knows(&self, subject: &[u8]) -> Result<bool> {
        let mut lent = PinnedPages::default();
        loop {
            self.state.borrow_mut().index.write_deferred_rows();
            let found = self.state.borrow().index.tree.get(subject, &lent, |_| Ok(()));
            let Err(lack) = found else { return Ok(true) };
            let page = lack.page().cloned();
            if let Err(error) = self.fetch(vec![lack], &mut lent, true).await {
                return page.filter(|page| self.is_lost(page)).map(|_| false).ok_or(error);
            }
        }
    }

    /// As [`Self::load_rows`]. Returns `false` where a page cannot be read.
    pub(super) async fn try_load_rows(&self, needs: &RequiredRows<'_>) -> Result<bool> {
        match self.load_rows(needs).await {
            Ok(()) => Ok(true),
            Err(error) if error.class() == Class::Drive => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Decodes the next `count` rows, skipping deleted ones.
    pub(super) async fn next<V>(
        &self,
        scan: &mut Scan,
        count: usize,
        decode: fn(Row<'_>) -> Decoded<V>,
    ) -> Result<Vec<V>> {
        let (found, walked) = self.next_until_failure(scan, count, decode).await;
        walked.map(|()| found)
    }

    /// As [`Self::next`]. After a failure it also returns the rows before it.
    pub(super) async fn next_until_failure<V>(
        &self,
        scan: &mut Scan,
        count: usize,
        decode: fn(Row<'_>) -> Decoded<V>,
    ) -> (Vec<V>, Result<()>) {
        let mut found = Vec::new();
        let mut visit = |_: &Index, row: Row<'_>| {
            if found.len() == count {
                return Ok(Step::Stop);
            }
            found.extend(row.value.map(|_| decode(row)).transpose()?);
            Ok(Step::Next)
        };
        let walked = self.walk(scan, &mut visit).await;
        (found, walked)
    }

    /// Applies entries that were read from block `at`. Fails at the first invalid one.
    pub(super) async fn replay(&self, entries: Vec<Entry>, at: BlockIndex) -> Result<()> {
        let (keys, payloads) = self.state.borrow().index.needed_by(&entries);
        self.load_rows(&RequiredRows { keys: &keys, ..RequiredRows::payloads(&payloads) }).await?;
        let mut state = self.state.borrow_mut();
        let is_sound = entries.into_iter().all(|entry| state.replay(entry));
        is_sound.then_some(()).ok_or(Error::Corrupt { what: "entry", at })
    }

    /// Reads the missing pages into the caller's own page set `lent`, and also into the cache if
    /// `shared` is set.
    pub(super) async fn fetch(
        &self,
        lacks: Vec<TreeLookupError>,
        lent: &mut PinnedPages,
        shared: bool,
    ) -> Result<()> {
        let mut wanted = Vec::with_capacity(lacks.len());
        for lack in lacks {
            let TreeLookupError::Page(mut missing) = lack else {
                let error = Error::Corrupt { what: "row of the index", at: BlockIndex(0) };
                return Err(self.state.borrow_mut().note_damage(error, None));
            };
            // Read ahead, because the rest of a filter will soon be needed too.
            let has_room = self.state.borrow().index.tree.cache().has_room();
            missing.goes_on |= !shared || (has_room && !missing.is_leaf());
            wanted.push(missing);
        }
        wanted.sort_by_key(|missing| missing.piece.place(0, missing.blocks.start));
        wanted.dedup_by(|next, before| {
            next.piece.extent() == before.piece.extent() && next.blocks.end <= reach(before).end
        });
        let reads =
            wanted.iter().map(async |missing| (missing, self.read_or_derive(missing).await));
        let mut reads = futures_util::stream::iter(reads).buffer_unordered(CONCURRENT_READS);
        while let Some((missing, read)) = reads.next().await {
            let mut state = self.state.borrow_mut();
            let pages = read.map_err(|error| state.note_unreadable(error, missing, lent))?;
            state.index.tree.losses.clear(missing);
            if shared {
                state.index.tree.cache_mut().keep(&missing.piece, &pages);
            }
            lent.add(&missing.piece, pages);
        }
        Ok(())
    }

    async fn read_or_derive(&self, missing: &MissingPage) -> Result<Pages> {
        if let Some(error) = self.state.borrow().index.tree.losses.final_error(missing) {
            return Err(error);
        }
        match self.read(missing).await {
            Err(error) if error.class() == Class::Drive => {
                let derived = self.derive(missing).await?.ok_or(error)?;
                self.state.borrow_mut().index.tree.losses.rewrite_later(&missing.piece);
                Ok(derived)
            }
            read => read,
        }
    }

    /// Computes a substitute for an unreadable filter page, or for an index block whose leaves are
    /// all readable. `None` for any other page.
    pub(super) async fn derive(&self, missing: &MissingPage) -> Result<Option<Pages>> {
        if let Some(filter) = missing.open_filter() {
            return Ok(Some(filter));
        }
        let Some(leaves) = missing.piece.leaves_for(missing) else { return Ok(None) };
        match self.read(&leaves).await {
            // The piece was freed or moved meanwhile.
            Ok(leaves) if leaves.is_empty() => Ok(Some(leaves)),
            Ok(leaves) => Ok(missing.piece.derive_index_block(&leaves)),
            Err(error) if error.class() == Class::Drive => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the page from the drive, and the following ones if read-ahead is requested. Returns no
    /// pages if the piece was freed or moved meanwhile.
    pub(super) async fn read(&self, missing: &MissingPage) -> Result<Pages> {
        match self.read_copy(missing, 0).await {
            Err(error) if error.class() == Class::Drive && missing.piece.copies() > 1 => {
                // A lost page is known by the error of its first copy.
                let second = Box::pin(self.read_copy(missing, 1)).await;
                let pages =
                    second.map_err(|it| if it.class() == Class::Drive { error } else { it })?;
                if !pages.is_empty() {
                    self.state.borrow_mut().index.tree.losses.rewrite_later(&missing.piece);
                }
                Ok(pages)
            }
            read => read,
        }
    }

    /// As [`Self::read`], from one copy of the piece.
    pub(super) async fn read_copy(&self, missing: &MissingPage, copy: u32) -> Result<Pages> {
        let (piece, salt) = (&missing.piece, self.state.borrow().index.tree.salt());
        let (extent, mut blocks) = (piece.extent(), reach(missing));
        let at = piece.place(copy, blocks.start);
        let mut error = Error::Corrupt { what: "page of the index", at };
        if piece.place(copy + 1, 0).0 > self.storage.geometry().length.0 {
            return Err(error);
        }
        for _ in 0..TRIES {
            let buffer = Buffer::unwritten(BlockCount(blocks.len() as u64));
            let (buffer, result) = self.storage.read(at, buffer).await;
            match result.map(|()| piece.decode_pages(salt, blocks.start, &buffer)) {
                Ok(pages) if !pages.is_empty() => return Ok(pages),
                Err(error) if error.class() != Class::Drive => return Err(error),
                _ if piece.is_retired() || piece.extent() != extent => return Ok(Pages::new()),
                failed => error = failed.err().unwrap_or(error),
            }
            blocks = missing.blocks.clone();
        }
        Err(error)
    }
}

/// The blocks that are read for a page.
fn reach(missing: &MissingPage) -> Range<u32> {
    if missing.goes_on { missing.with_following() } else { missing.blocks.clone() }
}

impl State {
    /// Records an unreadable index page. A format 1 drive is marked as damaged, because reopening
    /// it rebuilds its tree.
    pub(super) fn note_unreadable(
        &mut self,
        error: Error,
        page: &MissingPage,
        lent: &PinnedPages,
    ) -> Error {
        if error.class() != Class::Drive {
            return error;
        }
        self.index.tree.note_lost(page, error.clone(), lent);
        match self.format1.is_some() || self.index.tree.losses.count() > LOST_PAGES_MAX {
            true => self.note_damage(error, Some(page)),
            false => error,
        }
    }

    /// Records that a checkpoint could not read the index. The drive cannot continue without
    /// checkpoints, so it is marked as damaged.
    pub(super) fn note_checkpoint_blocked(&mut self, error: Error) -> Error {
        let lost = self.index.tree.losses.iter().find(|lost| lost.error == error);
        let page = lost.map(|lost| lost.page.clone());
        self.note_damage(error, page.as_ref())
    }

    /// Marks the drive as damaged because stored data could not be read. Only the first error is
    /// kept. An unreachable storage does not count as damage.
    pub(super) fn note_damage(&mut self, error: Error, page: Option<&MissingPage>) -> Error {
        if error.class() == Class::Drive && self.damage.is_none() {
            (self.damage, self.lost_page) = (Some(error.clone()), page.cloned());
        }
        error
    }
}
