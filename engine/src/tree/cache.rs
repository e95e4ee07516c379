//! The index page cache, with CLOCK eviction. Each page is attached to its piece. Leaves are
//! evicted first, because index blocks and filters save more reads per byte.
//!
//! A lookup holds the pages it has read until it completes ([`PinnedPages`]), so it makes progress at any
//! cache size.

use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::ops::Range;
use std::rc::{Rc, Weak};

use ahash::AHasher;
use hashbrown::HashMap;

use super::page::Page;
use super::piece::{Pages, Piece};

/// Memory of a page beside its body.
const PAGE_BYTES: u64 = 192;
/// Leaves keep this fraction of the cache, however many index blocks and filters there are.
const FOR_LEAVES: u64 = 8;

/// In place of a balance.
const UNKNOWN: i16 = i16::MIN;

fn weight(piece: &Piece, block: u32, page: &Page) -> u64 {
    let balances = if block == piece.leaves_end { block as usize * size_of::<i16>() } else { 0 };
    (page.body().len() + balances) as u64 + PAGE_BYTES
}

/// The pages of one piece that are in memory.
#[derive(Default, Debug)]
pub(super) struct CachedPages {
    pages: HashMap<u32, Rc<Page>, BuildHasherDefault<AHasher>>,
    /// The balances of its leaves, by block ([`super::skip`]). Cached as long as the index block.
    balances: Box<[i16]>,
    pub(super) is_retired: bool,
}

impl CachedPages {
    #[inline]
    pub(super) fn get(&self, block: u32) -> Option<Rc<Page>> {
        let page = self.pages.get(&block)?;
        page.used.set(true);
        Some(Rc::clone(page))
    }

    pub(super) fn balance(&self, blocks: Range<u32>) -> Option<i64> {
        let known = |block| self.balances.get(block as usize).filter(|it| **it != UNKNOWN);
        blocks.map(|block| known(block).copied().map(i64::from)).sum()
    }

    fn note_balances(&mut self, pages: &Pages) {
        for (block, page) in pages {
            let blocks = *block as usize..(block + page.blocks()) as usize;
            if let Some([first @ UNKNOWN, rest @ ..]) = self.balances.get_mut(blocks) {
                *first = page.balance.unwrap_or(UNKNOWN);
                rest.fill(0);
            }
        }
    }
}

#[derive(Default)]
pub struct Cache {
    limit: u64,
    leaves: ClockQueue,
    /// Index blocks, filters, and the leaves of pieces that have neither.
    others: ClockQueue,
}

#[derive(Default)]
struct ClockQueue {
    /// Pages of retired pieces stay in it until it is their turn.
    order: VecDeque<(Weak<Piece>, u32)>,
    pages: usize,
    bytes: u64,
}

impl Cache {
    pub fn bytes(&self) -> u64 {
        self.leaves.bytes + self.others.bytes
    }

    /// Whether a good deal more fits without anything being let go.
    pub fn has_room(&self) -> bool {
        self.bytes() < self.limit - self.limit / FOR_LEAVES
    }

    /// Caches pages that were requested.
    pub fn keep(&mut self, piece: &Rc<Piece>, pages: &Pages) {
        pages.iter().for_each(|(block, page)| self.add(piece, *block, page));
        piece.cached.borrow_mut().note_balances(pages);
        self.shrink_to(self.limit, 4 * pages.len());
    }

    /// Caches pages opportunistically. Leaves are added only if there is free space.
    pub fn offer(&mut self, piece: &Rc<Piece>, pages: &Pages) {
        for (block, page) in pages {
            if !goes_first(piece, *block) || self.has_room() {
                self.add(piece, *block, page);
            }
        }
        piece.cached.borrow_mut().note_balances(pages);
        self.shrink_to(self.limit, 4 * pages.len());
    }

    fn add(&mut self, piece: &Rc<Piece>, block: u32, page: &Rc<Page>) {
        let mut cached = piece.cached.borrow_mut();
        if cached.is_retired || cached.pages.insert(block, Rc::clone(page)).is_some() {
            return;
        }
        if block == piece.leaves_end {
            cached.balances = vec![UNKNOWN; block as usize].into();
        }
        drop(cached);
        let round = self.round_of(piece, block);
        round.order.push_back((Rc::downgrade(piece), block));
        round.pages += 1;
        round.bytes += weight(piece, block, page);
        round.drop_retired();
    }

    /// Lets go of all pages of `piece`, and takes none again.
    pub fn forget(&mut self, piece: &Piece) {
        let cached =
            piece.cached.replace(CachedPages { is_retired: true, ..CachedPages::default() });
        for (block, page) in cached.pages {
            let round = self.round_of(piece, block);
            round.count_out(weight(piece, block, &page));
            round.drop_retired();
        }
    }

    /// It may take `limit` from now on. Looks at `count` pages at most; says whether it still takes more.
    pub fn shrink_to(&mut self, limit: u64, count: usize) -> bool {
        self.limit = limit;
        for _ in 0..count {
            if self.bytes() <= limit {
                return false;
            }
            let has_leaves = self.leaves.bytes > limit / FOR_LEAVES;
            let round = if has_leaves { &mut self.leaves } else { &mut self.others };
            round.look_at_next(|page| page.used.take());
        }
        self.bytes() > limit
    }

    fn round_of(&mut self, piece: &Piece, block: u32) -> &mut ClockQueue {
        if goes_first(piece, block) { &mut self.leaves } else { &mut self.others }
    }
}

fn goes_first(piece: &Piece, block: u32) -> bool {
    piece.has_index_block() && piece.is_leaf(block)
}

impl ClockQueue {
    /// Goes on by a few pages where most are of retired pieces.
    fn drop_retired(&mut self) {
        if self.order.len() > 2 * self.pages {
            (0..4).for_each(|_| self.look_at_next(|_| true));
        }
        if self.order.capacity() > 8 * self.order.len() {
            self.order.shrink_to(2 * self.order.len());
        }
    }

    fn look_at_next(&mut self, stays: impl FnOnce(&Page) -> bool) {
        let Some((weak, block)) = self.order.pop_front() else { return };
        let Some(piece) = weak.upgrade() else { return };
        let CachedPages { pages, balances, .. } = &mut *piece.cached.borrow_mut();
        if pages.get(&block).is_some_and(|page| stays(page)) {
            self.order.push_back((weak, block));
        } else if let Some(page) = pages.remove(&block) {
            self.count_out(weight(&piece, block, &page));
            if pages.capacity() > 4 * pages.len() {
                pages.shrink_to(2 * pages.len());
            }
            if block == piece.leaves_end {
                *balances = Box::default();
            }
        }
    }

    fn count_out(&mut self, weight: u64) {
        self.pages -= 1;
        self.bytes -= weight;
    }
}

/// Pages held for the duration of one lookup.
#[derive(Default)]
pub struct PinnedPages(BTreeMap<(u64, u32), Rc<Page>>);

impl PinnedPages {
    pub fn add(&mut self, piece: &Piece, pages: Pages) {
        self.0.extend(pages.into_iter().map(|(block, page)| ((piece.id, block), page)));
    }
    pub fn get(&self, piece: &Piece, block: u32) -> Option<Rc<Page>> {
        self.0.get(&(piece.id, block)).cloned()
    }
    pub(super) fn give_back(&mut self, piece: &Piece, block: u32) {
        self.0.remove(&(piece.id, block));
    }
    pub(super) fn pages(&self) -> usize {
        self.0.len()
    }
}
