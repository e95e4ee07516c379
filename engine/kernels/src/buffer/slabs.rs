//! The slab allocator of a buffer arena. It tracks block numbers and owns no memory.
//!
//! The arena is divided into slabs of [`SLAB_BLOCKS`] blocks. A slab serves one size class until
//! its last allocation is freed. Slabs are used from the lowest address up, so allocations
//! concentrate in few slabs and the others empty out.
//!
//! 257 is its own class because a run has 256 data blocks and a checksum block, which rounding to a
//! power of two would double. Four runs fill a slab, and every power of two up to 512 wastes at
//! most four blocks of it.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::units::BlockCount;

/// Blocks of one slab: four runs.
pub(super) const SLAB_BLOCKS: u32 = 4 * 257;

/// Blocks of a place of each class.
const CLASSES: [u32; 12] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 257, 512, SLAB_BLOCKS];

/// A slab and its free places, counted in units of its class.
struct Slab {
    class: usize,
    free: Vec<u16>,
    state: State,
}

/// How long a slab has been empty.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It was in use during the current interval.
    Used,
    /// Since the current interval began.
    Empty,
    /// For a whole interval or more.
    Unused,
    /// It has no memory, except for huge pages that it shares with a neighbour.
    Released,
}

pub(super) struct Slabs {
    slabs: Vec<Slab>,
    /// Slabs without a place in use.
    empty: BTreeSet<u32>,
    /// By class: slabs with places in use and places free.
    partial: [BTreeSet<u32>; CLASSES.len()],
    taken_blocks: u64,
}

impl Slabs {
    pub(super) fn new(slab_count: u32) -> Self {
        let untouched = |_| Slab { class: 0, free: Vec::new(), state: State::Released };
        Self {
            slabs: (0..slab_count).map(untouched).collect(),
            empty: (0..slab_count).collect(),
            partial: Default::default(),
            taken_blocks: 0,
        }
    }

    /// Blocks in use, counted as whole places.
    pub(super) fn taken(&self) -> BlockCount {
        BlockCount(self.taken_blocks)
    }

    /// First block of a free place for `blocks` blocks.
    pub(super) fn take(&mut self, blocks: u32) -> Option<u32> {
        let class = CLASSES.iter().position(|&class_blocks| class_blocks >= blocks)?;
        let slab_index = match self.partial[class].first() {
            Some(&slab_index) => slab_index,
            None => self.begin_slab(class)?,
        };
        let slab = &mut self.slabs[slab_index as usize];
        let place = slab.free.pop().expect("a partial slab has a free place");
        if slab.free.is_empty() {
            self.partial[class].remove(&slab_index);
        }
        self.taken_blocks += u64::from(CLASSES[class]);
        Some(slab_index * SLAB_BLOCKS + u32::from(place) * CLASSES[class])
    }

    fn begin_slab(&mut self, class: usize) -> Option<u32> {
        let slab_index = self.empty.pop_first()?;
        let free = (0..places_of(class)).rev().collect();
        self.slabs[slab_index as usize] = Slab { class, free, state: State::Used };
        self.partial[class].insert(slab_index);
        Some(slab_index)
    }

    pub(super) fn end_interval(&mut self) {
        for index in &self.empty {
            let slab = &mut self.slabs[*index as usize];
            slab.state = match slab.state {
                State::Used => State::Empty,
                State::Empty | State::Unused => State::Unused,
                State::Released => State::Released,
            };
        }
    }

    /// Marks an unused slab as released. Returns it together with its released neighbours.
    pub(super) fn release(&mut self) -> Option<Range<u32>> {
        let index = self.slabs.iter().rposition(|slab| slab.state == State::Unused)?;
        self.slabs[index].state = State::Released;
        let is_released =
            |index: usize| self.slabs.get(index).is_some_and(|slab| slab.state == State::Released);
        let start = index - usize::from(index.checked_sub(1).is_some_and(is_released));
        let end = index + 1 + usize::from(is_released(index + 1));
        Some(start as u32..end as u32)
    }

    /// Gives back the place whose first block is `first_block`.
    pub(super) fn give_back(&mut self, first_block: u32) {
        let slab_index = first_block / SLAB_BLOCKS;
        let slab = &mut self.slabs[slab_index as usize];
        let class_blocks = CLASSES[slab.class];
        let offset = first_block % SLAB_BLOCKS;
        assert_eq!(offset % class_blocks, 0, "a place begins at a multiple of its class");
        let place = u16::try_from(offset / class_blocks).expect("a slab has few places");
        debug_assert!(!slab.free.contains(&place), "place {place} was given back twice");
        slab.free.push(place);
        self.taken_blocks -= u64::from(class_blocks);

        let class = slab.class;
        if slab.free.len() == usize::from(places_of(class)) {
            self.partial[class].remove(&slab_index);
            self.empty.insert(slab_index);
        } else {
            self.partial[class].insert(slab_index);
        }
    }
}

fn places_of(class: usize) -> u16 {
    u16::try_from(SLAB_BLOCKS / CLASSES[class]).expect("a slab has few places")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_runs_fill_a_slab() {
        let mut slabs = Slabs::new(1);
        let places: Vec<u32> = (0..4).map(|_| slabs.take(257).expect("room")).collect();
        assert_eq!(places, [0, 257, 514, 771]);
        assert_eq!(slabs.take(1), None);
        assert_eq!(slabs.taken(), BlockCount(1028));
        slabs.give_back(514);
        assert_eq!(slabs.take(200), None, "the slab still serves runs");
        assert_eq!(slabs.take(257), Some(514));
    }

    #[test]
    fn an_emptied_slab_serves_another_class() {
        let mut slabs = Slabs::new(1);
        let small = slabs.take(3).expect("room");
        assert_eq!(slabs.take(512), None);
        slabs.give_back(small);
        assert_eq!(slabs.taken(), BlockCount(0));
        assert_eq!(slabs.take(SLAB_BLOCKS), Some(0));
        assert_eq!(slabs.take(SLAB_BLOCKS + 1), None);
    }

    /// Random takes and returns against the plain truth: a set of blocks in use.
    #[test]
    fn allocations_never_overlap() {
        let seed = 0x51ab_u64;
        let mut state = seed;
        let mut random = move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state >> 33
        };
        let mut slabs = Slabs::new(6);
        let mut held: Vec<(u32, u32)> = Vec::new();
        let mut used: BTreeSet<u32> = BTreeSet::new();
        for step in 0..20_000 {
            if random() % 2 == 0 {
                let blocks = [1, 2, 3, 9, 64, 200, 256, 257, 300, 1000][random() as usize % 10];
                if let Some(first) = slabs.take(blocks) {
                    for block in first..first + blocks {
                        assert!(used.insert(block), "seed {seed} step {step}: block {block}");
                    }
                    assert!(first + blocks <= 6 * SLAB_BLOCKS);
                    held.push((first, blocks));
                }
            } else if !held.is_empty() {
                let (first, blocks) = held.swap_remove(random() as usize % held.len());
                slabs.give_back(first);
                for block in first..first + blocks {
                    assert!(used.remove(&block));
                }
            }
        }
        for (first, _) in held {
            slabs.give_back(first);
        }
        assert_eq!(slabs.taken(), BlockCount(0));
        assert_eq!(slabs.empty.len(), 6);
    }
}
