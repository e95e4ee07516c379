//! Verifies and relocates the on-disk pieces of the index. A corrupt page costs nothing if memory
//! has it or if it can be derived: its piece is rewritten. Any other is recorded as lost, until it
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
    /// Whether some pages are corrupt on the drive, and were taken from memory or derived.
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

    /// Rewrites the pieces whose index block or filter is corrupt, and reads the lost pages again.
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
            let pages = match self.read(next).await {
                Err(error) if error.class() == Class::Drive => {
                    all.is_corrupt = true;
                    let in_memory = piece.page(next, &lent).ok();
                    let substitute = match in_memory {
                        Some(page) => Some(vec![(next.blocks.start, page)]),
                        None => self.derive(next).await?,
                    };
                    let Some(substitute) = substitute else {
                        let error = self.state.borrow_mut().note_unreadable(error, next, &lent);
                        (at, failure) = (at + 1, failure.or(Some(error)));
                        continue;
                    };
                    let superblock = &self.state.borrow().superblock;
                    let (set, position) = (superblock.set.0, superblock.position);
                    tracing::error!(set, position, %error, "corrupt index page found on the drive; rewriting it");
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
        failure.map_or(Ok(Some(all)), Err)
    }
}

impl State {
    pub(super) fn pieces(&self) -> Vec<Rc<Piece>> {
        self.index.tree.runs().pieces().cloned().collect()
    }

    pub(super) fn lost_pages(&self) -> Vec<MissingPage> {
        self.index.tree.losses.iter().map(|lost| lost.page.clone()).collect()
    }
}
