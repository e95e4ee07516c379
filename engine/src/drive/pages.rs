//! Verifying the pieces of the index where they stand, and moving them. A page that is wrong takes nothing away if
//! memory has it: its piece is written anew. Otherwise the drive is damaged, while the others still have everything
//! ([`super::salvage`]).

use std::rc::Rc;

use super::{Drive, State};
use crate::error::{Class, Result};
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::tree::cache::Lent;
use crate::tree::piece::{Pages, Piece};

/// All pages of a piece.
struct Gathered {
    pages: Pages,
    /// Some came from memory: they are wrong where they stand.
    is_unsound: bool,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Reads all pages of the index.
    pub async fn verify_index(self: &Rc<Self>) -> Result<()> {
        self.check_sound()?;
        let pieces = self.state.borrow().pieces();
        for piece in pieces {
            self.verify_piece(&piece).await?;
        }
        Ok(())
    }

    /// Reads one piece. Where it is wrong and is written anew, all is well.
    pub(super) async fn verify_piece(self: &Rc<Self>, piece: &Rc<Piece>) -> Result<()> {
        let Some(Gathered { pages, is_unsound }) = self.gather(piece).await? else { return Ok(()) };
        self.state.borrow_mut().index.tree.cache_mut().offer(piece, &pages);
        if is_unsound {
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
    async fn gather(&self, piece: &Rc<Piece>) -> Result<Option<Gathered>> {
        let (reader, mut lent) = (self.reader(), Lent::default());
        let wanted = loop {
            match piece.all_pages(&lent) {
                _ if piece.is_retired() => return Ok(None),
                Ok(wanted) => break wanted,
                Err(lack) => reader.fetch(vec![lack], &mut lent, true).await?,
            }
        };
        let mut all = Gathered { pages: Pages::new(), is_unsound: false };
        while let Some(next) = wanted.get(all.pages.len()) {
            match reader.read(next).await {
                Ok(pages) if pages.is_empty() => return Ok(None),
                Ok(pages) => all.pages.extend(pages),
                Err(error) if error.class() != Class::Drive => return Err(error),
                Err(error) => {
                    let Ok(page) = piece.page(next, &lent) else {
                        return Err(self.state.borrow_mut().note_damage(error, Some(next)));
                    };
                    let superblock = &self.state.borrow().superblock;
                    let (set, position) = (superblock.set.0, superblock.position);
                    tracing::error!(set, position, %error, "the index of a drive is wrong where it stands; it is written anew");
                    all.pages.push((next.blocks.start, page));
                    all.is_unsound = true;
                }
            }
        }
        Ok(Some(all))
    }
}

impl State {
    pub(super) fn pieces(&self) -> Vec<Rc<Piece>> {
        self.index.tree.runs().pieces().cloned().collect()
    }
}
