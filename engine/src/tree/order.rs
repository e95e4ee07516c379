//! Compares subjects. A search compares dozens, most of which differ too soon for a call of `memcmp`
//! to pay.

use std::cmp::Ordering;

/// The length of the common prefix.
#[inline]
pub(super) fn shared(one: &[u8], other: &[u8]) -> usize {
    let length = one.len().min(other.len());
    let (one, other) = (&one[..length], &other[..length]);
    let differ = |at: usize, one: &[u8; 8], other: &[u8; 8]| {
        let bits = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        (bits != 0).then(|| at + bits.trailing_zeros() as usize / 8)
    };
    let (Some(last), Some(other_last)) = (one.last_chunk(), other.last_chunk()) else {
        return one.iter().zip(other).take_while(|(one, other)| one == other).count();
    };
    let mut words = one.as_chunks().0.iter().zip(other.as_chunks().0).enumerate();
    let found = words.find_map(|(number, (one, other))| differ(8 * number, one, other));
    found.or_else(|| differ(length - 8, last, other_last)).unwrap_or(length)
}

/// The same order as that of slices.
#[inline]
pub(super) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let same = shared(one, other);
    one.get(same).cmp(&other.get(same))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Prng;

    #[test]
    fn subjects_are_ordered_like_slices() {
        let mut prng = Prng::new(1);
        let mut subject = || -> Vec<u8> {
            (0..prng.index(28)).map(|_| if prng.index(20) == 0 { 255 } else { 0 }).collect()
        };
        for _ in 0..20_000 {
            let (one, other) = (subject(), subject());
            let same = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
            assert_eq!((shared(&one, &other), compare(&one, &other)), (same, one.cmp(&other)));
        }
    }
}
