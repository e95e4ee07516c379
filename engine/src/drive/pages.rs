//! Verifies and relocates the on-disk pieces of the index. A corrupt page costs nothing if memory
//! has it or if it can be derived: its piece is rewritten. Any other is recorded as lost, until it
//! can be read again or the index is rebuilt ([`super::rebuild`]).

use std::rc::Rc;

use super::{Drive, State};
use crate::error::{Class, Error, Result};
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::tree::cache::PinnedPages;
use crate::tree::piece::{MissingPage, Pages, Piece};

/// All pages of a piece.
struct PiecePages {
    pages: Pages,
    /// Some came from memory: they are wrong where they stand.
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
        let Some(PiecePages { pages, is_corrupt }) = self.gather(piece).await? else {
            return Ok(());
        };
        self.state.borrow_mut().index.tree.cache_mut().offer(piece, &pages);
        if is_corrupt {
            self.copy_piece(piece, &pages).await?;
            self.checkpoint().await?;
        }
        Ok(())
    }

    /// Has a piece stand elsewhere. Its place is free after the next checkpoint. Returns whether it could be read.
    pub(super) async fn move_piece(self: &Rc<Self>, piece: &Rc<Piece>) -> Result<bool> {
        match self.gather(piece).await {
            Ok(Some(all)) => self.copy_piece(piece, &all.pages).await.map(|()| true),
            Ok(None) => Ok(true),
            Err(error) if error.class() == Class::Drive => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn copy_piece(self: &Rc<Self>, piece: &Piece, pages: &Pages) -> Result<()> {
        let copy = self.write_piece(piece, pages, Stream::Index, State::merge_reserve).await?;
        self.state.borrow_mut().index.tree.note_copied(piece, copy);
        Ok(())
    }

    /// `None` where the piece went away meanwhile.
    async fn gather(&self, piece: &Rc<Piece>) -> Result<Option<PiecePages>> {
        let (reader, mut lent) = (self.reader(), PinnedPages::default());
        let wanted = loop {
            match piece.all_pages(&lent) {
                _ if piece.is_retired() => return Ok(None),
                Ok(wanted) => break wanted,
                Err(lack) => reader.fetch(vec![lack], &mut lent, true).await?,
            }
        };
        let mut all = PiecePages { pages: Pages::new(), is_corrupt: false };
        let (mut at, mut failure) = (0, None);
        while let Some(next) = wanted.get(at) {
            let pages = match reader.read(next).await {
                Err(error) if error.class() == Class::Drive => {
                    all.is_corrupt = true;
                    let in_memory = piece.page(next, &lent).ok();
                    let substitute = match in_memory {
                        Some(page) => Some(vec![(next.blocks.start, page)]),
                        None => reader.derive(next).await?,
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
