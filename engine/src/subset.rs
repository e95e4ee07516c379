//! Bit sets of the drives of an erasure set and of the shards of a payload.
//!
//! They are distinct types because they are easily confused: shard 2 seldom lies on drive 2. Only a
//! payload's layout leads from one to the other
//! ([`Layout::shards_on`](crate::record::Layout::shards_on),
//! [`Layout::drives`](crate::record::Layout::drives)). The bits are never stored or sent.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{BitAnd, BitOr, BitOrAssign, Sub, SubAssign};

use crate::units::{DriveIndex, SET_DRIVES_MAX};

/// Some of the drives of one set.
pub type DriveSet = Subset<DriveIndex>;
/// Some of the shards of one payload, by their numbers.
pub type ShardSet = Subset<usize>;

/// What is numbered from 0 and never more than [`SET_DRIVES_MAX`].
pub trait Member: Copy + fmt::Debug {
    fn at(position: usize) -> Self;
    fn position(self) -> usize;
}

impl Member for DriveIndex {
    fn at(position: usize) -> Self {
        Self(position as u8)
    }
    fn position(self) -> usize {
        usize::from(self.0)
    }
}

impl Member for usize {
    fn at(position: usize) -> Self {
        position
    }
    fn position(self) -> usize {
        self
    }
}

/// One bit for each member. `|` unites, `&` intersects and `-` leaves out, as with the sets of `std`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Subset<T>(u16, PhantomData<T>);

impl<T: Member> Subset<T> {
    pub const EMPTY: Self = Self(0, PhantomData);

    /// Everything there is, where there are `count`.
    pub fn all(count: usize) -> Self {
        assert!(count <= SET_DRIVES_MAX, "a set has {SET_DRIVES_MAX} drives at most, not {count}");
        Self(((1u32 << count) - 1) as u16, PhantomData)
    }

    pub fn one(member: T) -> Self {
        let position = member.position();
        assert!(position < SET_DRIVES_MAX, "no set has a place {position}");
        Self(1 << position, PhantomData)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }
    pub fn contains(self, member: T) -> bool {
        !self.is_disjoint(Self::one(member))
    }
    pub fn is_disjoint(self, other: Self) -> bool {
        (self & other).is_empty()
    }
    pub fn is_subset(self, other: Self) -> bool {
        (self - other).is_empty()
    }

    pub fn insert(&mut self, member: T) {
        *self |= Self::one(member);
    }
    pub fn remove(&mut self, member: T) {
        *self -= Self::one(member);
    }

    /// The members in ascending order.
    pub fn iter(self) -> impl Iterator<Item = T> + Clone {
        let mut left = self.0;
        // Counted, so that what is collected from it is allocated once.
        (0..self.len()).map(move |_| {
            let position = left.trailing_zeros() as usize;
            left &= left - 1;
            T::at(position)
        })
    }
}

impl<T: Member> Default for Subset<T> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl<T> BitOr for Subset<T> {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0, PhantomData)
    }
}

impl<T> BitAnd for Subset<T> {
    type Output = Self;
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0, PhantomData)
    }
}

impl<T> Sub for Subset<T> {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0, PhantomData)
    }
}

impl<T> BitOrAssign for Subset<T> {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl<T> SubAssign for Subset<T> {
    fn sub_assign(&mut self, other: Self) {
        self.0 &= !other.0;
    }
}

impl<T: Member> FromIterator<T> for Subset<T> {
    fn from_iter<I: IntoIterator<Item = T>>(members: I) -> Self {
        members.into_iter().fold(Self::EMPTY, |all, member| all | Self::one(member))
    }
}

impl<T: Member> fmt::Debug for Subset<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(T::position)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subset_behaves_like_a_btree_set() {
        use std::collections::BTreeSet;
        let of = |numbers: &BTreeSet<usize>| numbers.iter().copied().collect::<ShardSet>();
        let samples: Vec<BTreeSet<usize>> = [0u16, 1, 0x8000, 0x8001, 0b1010, 0b0110, u16::MAX]
            .map(|bits| (0..SET_DRIVES_MAX).filter(|place| bits >> place & 1 == 1).collect())
            .into();
        for left in &samples {
            let subset = of(left);
            assert!(subset.iter().eq(left.iter().copied()));
            assert_eq!((subset.len(), subset.is_empty()), (left.len(), left.is_empty()));
            for place in 0..SET_DRIVES_MAX {
                assert_eq!(subset.contains(place), left.contains(&place));
                let (mut more, mut fewer) = (subset, subset);
                more.insert(place);
                fewer.remove(place);
                assert_eq!(more, of(&(left | &BTreeSet::from([place]))));
                assert_eq!(fewer, of(&(left - &BTreeSet::from([place]))));
            }
            for right in &samples {
                assert_eq!(subset | of(right), of(&(left | right)));
                assert_eq!(subset & of(right), of(&(left & right)));
                assert_eq!(subset - of(right), of(&(left - right)));
                assert_eq!(subset.is_subset(of(right)), left.is_subset(right));
                assert_eq!(subset.is_disjoint(of(right)), left.is_disjoint(right));
            }
        }
        for count in 0..=SET_DRIVES_MAX {
            assert_eq!(DriveSet::all(count), (0..count).map(DriveIndex::at).collect());
        }
    }
}
