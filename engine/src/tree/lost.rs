//! The pages of a tree that cannot be read, and the range of subjects that depends on each.
//!
//! This is a record for healing and for reports. No answer relies on it: a lookup or a scan that needs such a page fails
//! because the read fails, also after a restart.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::cache::PinnedPages;
use super::piece::{MissingPage, Piece};
use super::{Subject, Table, Tree};
use crate::error::Error;

/// A leaf that cannot be read, or an index block that can neither be read nor derived from its
/// leaves.
#[derive(Clone, Debug)]
pub struct LostPage {
    pub page: MissingPage,
    /// The page has no subject up to this one, and none behind `page.last`. Empty where no bound is known.
    after: Subject,
    pub error: Error,
}

impl LostPage {
    /// The names of `table` that the page may have: behind the first, up to the second. `None` in the pair is no bound.
    pub fn names_in(&self, table: Table) -> Option<[Option<&[u8]>; 2]> {
        let (number, last) = (table as u8, &self.page.last);
        let spans = self.after.first() <= Some(&number) && Some(&number) <= last.first();
        (spans && self.page.piece.tables & 1 << number != 0)
            .then(|| [self.after.strip_prefix(&[number]), last.strip_prefix(&[number])])
    }
}

#[derive(Default)]
pub struct LostPages {
    /// By piece and block.
    pages: BTreeMap<(u64, u32), LostPage>,
    /// Pieces whose index block or filter had to be derived, and which should be rewritten.
    to_rewrite: BTreeMap<u64, Rc<Piece>>,
    /// The run into which a merge cannot go on, because it needs a lost page.
    pub(super) stuck_merge: Option<usize>,
    /// A page that was lost once stays so, and is not read again. A copy of the tree relies on that.
    is_final: bool,
}

fn id_of(page: &MissingPage) -> (u64, u32) {
    (page.piece.id, page.blocks.start)
}

impl LostPages {
    pub fn count(&self) -> usize {
        self.pages.len()
    }
    pub fn iter(&self) -> impl Iterator<Item = &LostPage> {
        self.pages.values()
    }
    pub fn has(&self, page: &MissingPage) -> bool {
        self.pages.contains_key(&id_of(page))
    }

    pub fn make_final(&mut self) {
        self.is_final = true;
    }
    /// Why `page` is not to be read again, if it is not.
    pub fn final_error(&self, page: &MissingPage) -> Option<Error> {
        self.pages.get(&id_of(page)).filter(|_| self.is_final).map(|lost| lost.error.clone())
    }

    /// `page` was read well.
    pub fn clear(&mut self, page: &MissingPage) {
        if !self.is_final && self.pages.remove(&id_of(page)).is_some() {
            self.stuck_merge = None;
        }
    }

    pub fn rewrite_later(&mut self, piece: &Rc<Piece>) {
        self.to_rewrite.insert(piece.id, Rc::clone(piece));
    }
    pub fn has_rewrites(&self) -> bool {
        !self.to_rewrite.is_empty()
    }
    pub fn take_rewrites(&mut self) -> Vec<Rc<Piece>> {
        std::mem::take(&mut self.to_rewrite).into_values().collect()
    }

    /// The piece was merged, or written again from memory.
    pub(super) fn forget(&mut self, piece: &Piece) {
        let before = self.count();
        self.pages.retain(|(id, _), _| *id != piece.id);
        self.to_rewrite.remove(&piece.id);
        if self.count() < before {
            self.stuck_merge = None;
        }
    }
}

impl Tree {
    /// Records that `page` cannot be read. `lent` may have the index block that points to it.
    pub fn note_lost(&mut self, page: &MissingPage, error: Error, lent: &PinnedPages) {
        if page.piece.is_retired() || self.losses.has(page) {
            return;
        }
        let piece_before = || {
            self.runs.iter().find_map(|run| {
                let at = run.pieces.iter().position(|piece| Rc::ptr_eq(piece, &page.piece))?;
                Some(run.pieces[at.checked_sub(1)?].last.clone())
            })
        };
        let mut all = page.piece.all_pages(lent).unwrap_or_default().into_iter();
        let leaf_before = all.rfind(|leaf| page.is_leaf() && leaf.blocks.start < page.blocks.start);
        let after = leaf_before.map(|leaf| leaf.last).or_else(piece_before).unwrap_or_default();
        self.losses.pages.insert(id_of(page), LostPage { page: page.clone(), after, error });
    }

    /// The merge into run `number` needs a lost page. It waits for that page, while later runs are still merged.
    pub fn note_stuck(&mut self, number: usize) {
        self.losses.stuck_merge = Some(number);
    }
}
