//! The pools that a deployment has decommissioned. Their erasure sets keep their numbers for good,
//! because records and superblocks name sets by number.

use std::fmt;
use std::ops::Range;

use crate::units::SetIndex;

/// The sets of each removed pool, in the order of removal. The list only grows, so of two lists of
/// one deployment the later one sorts higher.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemovedPools {
    count: u8,
    pools: [(u16, u16); Self::MAX],
}

impl RemovedPools {
    /// How many pools a deployment can remove in its lifetime.
    pub const MAX: usize = 32;

    pub fn len(&self) -> usize {
        self.count.into()
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Range<u16>> + Clone + use<'_> {
        self.pools[..self.len()].iter().map(|(first, end)| *first..*end)
    }

    pub fn contains(&self, set: SetIndex) -> bool {
        self.iter().any(|pool| pool.contains(&set.0))
    }

    pub fn set_count(&self) -> usize {
        self.iter().map(|pool| pool.len()).sum()
    }

    /// `None` if the list is full, or if `sets` is empty or overlaps a removed pool.
    pub fn with(mut self, sets: Range<u16>) -> Option<Self> {
        if sets.is_empty() || self.iter().any(|pool| pool.start < sets.end && sets.start < pool.end)
        {
            return None;
        }
        *self.pools.get_mut(usize::from(self.count))? = (sets.start, sets.end);
        self.count += 1;
        Some(self)
    }

    /// The list as it was after `count` removals.
    #[must_use]
    pub fn first(mut self, count: usize) -> Self {
        self.count = self.len().min(count) as u8;
        self.pools[self.count.into()..].fill((0, 0));
        self
    }

    /// The number of pools (u8), then the first set and the end of each (u16 each).
    pub fn encode(&self) -> Vec<u8> {
        let bounds = self.iter().flat_map(|pool| [pool.start, pool.end]);
        [self.count].into_iter().chain(bounds.flat_map(u16::to_le_bytes)).collect()
    }

    /// Ignores bytes after the list.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first()?;
        let pools = rest.as_chunks().0.get(..usize::from(*count))?;
        pools.iter().try_fold(Self::default(), |list, &[a, b, c, d]| {
            list.with(u16::from_le_bytes([a, b])..u16::from_le_bytes([c, d]))
        })
    }
}

impl fmt::Debug for RemovedPools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disjoint_pools_are_decoded() {
        let list = RemovedPools::default().with(2..4).unwrap().with(0..1).unwrap();
        assert_eq!(list.encode(), [2, 2, 0, 4, 0, 0, 0, 1, 0]);
        assert_eq!(RemovedPools::decode(&list.encode()), Some(list));
        assert!(list.first(1) < list);
        for bad in [&[1, 2, 0][..], &[1, 2, 0, 2, 0], &[2, 2, 0, 4, 0, 3, 0, 5, 0], &[]] {
            assert_eq!(RemovedPools::decode(bad), None);
        }
    }
}
