//! Verifies and relocates the on-disk pieces of the index. A corrupt page costs nothing if the
//! piece's mirror or memory has it, or if it can be derived: its piece is rewritten. Any other is recorded as lost, until it
//! can be read again or the index is rebuilt ([`super::rebuild`]).

use std::rc::Rc;

use super::page_loader::Reader;
use super::segment_writer::SegmentWriter;
use super::{Drive, State};
use crate::error::{Class, Error, Result};
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::tree::cache::PinnedPages;
use crate::tree::piece::{MissingPage, Pages, Piece};

/// All pages of a piece.
pub(super) struct PiecePages {
    piece: Rc<Piece>,
    pages: Pages,
    /// Whether some pages are corrupt on the drive, and were taken from elsewhere.
    is_corrupt: bool,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Reads all pages of the index. Fails with the first error, after all pieces were tried.
    pub async fn verify_index(self: &Rc<Self>) -> Result<()> {
        let (pieces, mut result) = (self.state.borrow().pieces(), self.check_writable());
        for piece in pieces {
            self.check_writable()?;
            result = result.and(self.verify_piece(&piece).await);
        }
        result
    }

    /// Pages of the index that are known to be unreadable. Requests that need one fail, and all others are served.
    pub fn unreadable_pages(&self) -> usize {
        self.state.borrow().index.tree.losses.count()
    }

    /// Whether [`Self::reread_index`] has anything to do.
    pub fn has_index_faults(&self) -> bool {
        self.unreadable_pages() > 0 || self.state.borrow().index.tree.losses.has_rewrites()
    }

    /// Rewrites the pieces with a corrupt page that was not lost, and reads the lost pages again.
    /// Returns why the first of those that stay lost cannot be read.
    pub async fn reread_index(self: &Rc<Self>) -> Option<Error> {
        let pieces = self.state.borrow_mut().index.tree.losses.take_rewrites();
        for piece in pieces.iter().take_while(|_| self.check_writable().is_ok()) {
            if let Err(error) = self.verify_piece(piece).await {
                tracing::debug!(%error, "rewriting an index piece failed");
            }
        }
        let lost = self.state.borrow().lost_pages();
        for page in lost {
            if self.reader().read(&page).await.is_ok() {
                self.state.borrow_mut().index.tree.losses.clear(&page);
            }
        }
        self.state.borrow().index.tree.losses.iter().next().map(|lost| lost.error.clone())
    }

    /// Verifies one piece. A corrupt piece that is rewritten successfully counts as intact.
    pub(super) async fn verify_piece(self: &Rc<Self>, piece: &Rc<Piece>) -> Result<()> {
        let Some(all) = self.reader().read_piece(piece).await? else {
            return Ok(());
        };
        self.state.borrow_mut().index.tree.cache_mut().offer(piece, &all.pages);
        if all.is_corrupt {
            all.relocate(self).await?;
            self.checkpoint().await?;
        }
        Ok(())
    }
}

impl PiecePages {
    /// Writes the piece to a new extent. The next checkpoint frees the old one.
    pub(super) async fn relocate(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
    ) -> Result<()> {
        let writer = SegmentWriter::new(drive, Stream::Index).leaving(State::merge_reserve);
        let copy = writer.write_piece(&self.piece, &self.pages).await?;
        drive.state.borrow_mut().index.tree.note_copied(&self.piece, copy);
        Ok(())
    }
}

impl<S: Storage, T: AsyncFn()> Reader<'_, S, T> {
    /// Reads all pages of `piece`. Returns `None` if it was freed or moved meanwhile.
    pub(super) async fn read_piece(&self, piece: &Rc<Piece>) -> Result<Option<PiecePages>> {
        let mut lent = PinnedPages::default();
        let wanted = loop {
            match piece.all_pages(&lent) {
                _ if piece.is_retired() => return Ok(None),
                Ok(wanted) => break wanted,
                Err(lack) => self.fetch(vec![lack], &mut lent, true).await?,
            }
        };
        let mut all =
            PiecePages { piece: Rc::clone(piece), pages: Pages::new(), is_corrupt: false };
        let (mut at, mut failure) = (0, None);
        while let Some(next) = wanted.get(at) {
            let pages = match self.read_copy(next, 0).await {
                Err(error) if error.class() == Class::Drive => {
                    all.is_corrupt = true;
                    let Some(substitute) = self.substitute(next, &lent).await? else {
                        let error = self.state.borrow_mut().note_unreadable(error, next, &lent);
                        (at, failure) = (at + 1, failure.or(Some(error)));
                        continue;
                    };
                    self.state.borrow().log_corrupt_page(&error);
                    substitute
                }
                read => read?,
            };
            if pages.is_empty() {
                return Ok(None);
            }
            at += pages.len();
            all.pages.extend(pages);
        }
        if failure.is_none() && !all.is_corrupt && piece.copies() > 1 {
            all.is_corrupt = !self.is_mirror_whole(&wanted).await?;
        }
        failure.map_or(Ok(Some(all)), Err)
    }

    /// The page from the mirror or from memory, or else derived from other pages.
    async fn substitute(&self, page: &MissingPage, lent: &PinnedPages) -> Result<Option<Pages>> {
        if page.piece.copies() > 1 {
            match self.read_copy(page, 1).await {
                Err(error) if error.class() == Class::Drive => {}
                read => return read.map(Some),
            }
        }
        match page.piece.page(page, lent) {
            Ok(cached) => Ok(Some(vec![(page.blocks.start, cached)])),
            Err(_) => self.derive(page).await,
        }
    }

    /// Verifies the second copy of all `pages` of a piece.
    async fn is_mirror_whole(&self, mut pages: &[MissingPage]) -> Result<bool> {
        while let Some(next) = pages.first() {
            match self.read_copy(next, 1).await {
                Ok(read) if read.is_empty() => break,
                Ok(read) => pages = pages.get(read.len()..).unwrap_or_default(),
                Err(error) if error.class() == Class::Drive => {
                    self.state.borrow().log_corrupt_page(&error);
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl State {
    fn log_corrupt_page(&self, error: &Error) {
        let (set, position) = (self.superblock.set.0, self.superblock.position);
        tracing::error!(set, position, %error, "corrupt index page found on the drive; rewriting it");
    }

    pub(super) fn pieces(&self) -> Vec<Rc<Piece>> {
        self.index.tree.runs().pieces().cloned().collect()
    }

    pub(super) fn lost_pages(&self) -> Vec<MissingPage> {
        self.index.tree.losses.iter().map(|lost| lost.page.clone()).collect()
    }
}
