//! Galois field arithmetic for reconstruction: the factors that express a lost piece as a sum of
//! others, and the byte map of each factor.
//!
//! reed-solomon-simd writes GF(2^16) in a Cantor basis, where the numbers below 256 are the
//! subfield GF(2^8). Shards are evaluations at such points, so every factor is one too. An element
//! with the bytes `low` and `high` is `a + high * 0x100` with `a = low + twist(high)`, and a factor
//! multiplies `a` and `high` each by itself. So between two twists the code operates on bytes, at
//! half the cost.

use std::sync::LazyLock;

use reed_solomon_simd::engine::GF_MODULUS;
use reed_solomon_simd::engine::tables::{self, get_exp_log};

/// A map of bytes that is linear in their bits.
#[repr(C, align(64))]
pub(super) struct ByteMap {
    /// The images of the low half of a byte, and of the high half.
    pub(super) nibbles: [[u8; 16]; 2],
    /// As GFNI takes it: byte `7 - i` has the bits whose sum is bit `i` of the image.
    pub(super) matrix: u64,
}

/// Multiplication by each element of the subfield.
pub(super) static FACTORS: LazyLock<[ByteMap; 256]> =
    LazyLock::new(|| std::array::from_fn(|factor| ByteMap::times(factor as u16)));
pub(super) static TWIST: LazyLock<ByteMap> = LazyLock::new(|| ByteMap::times(0x100));

impl ByteMap {
    /// To the low byte of the product with `factor`.
    fn times(factor: u16) -> Self {
        let tables::ExpLog { exp, log } = get_exp_log();
        let image = |byte: usize| match byte {
            0 => 0,
            _ => tables::mul(factor, log[byte], exp, log) as u8,
        };
        let row = |to: usize| (0..8).map(|from| (image(1 << from) >> to & 1) << from).sum();
        Self {
            nibbles: [0, 4].map(|shift| std::array::from_fn(|nibble| image(nibble << shift))),
            matrix: u64::from_be_bytes(std::array::from_fn(row)),
        }
    }

    #[inline]
    pub(super) fn of(&self, byte: u8) -> u8 {
        self.nibbles[0][usize::from(byte & 15)] ^ self.nibbles[1][usize::from(byte >> 4)]
    }
}

/// The factor of each of `sources` in the piece of `wanted`. There are as many sources as data shards.
///
/// With `width` the number of parity shards rounded up to a power of two, parity stands at the points from 0
/// on and data from `width` on. Pieces sum to zero when each is weighed by the value at its point of any
/// polynomial of a degree below `width`. Here that is the one which is 1 at the wanted point, and 0 at all
/// others that are no source. This takes about as long as finding it in a cache would.
pub(super) fn factors(
    parity_shards: usize,
    sources: &[usize],
    wanted: usize,
) -> impl Iterator<Item = &'static ByteMap> {
    let tables::ExpLog { exp, log } = get_exp_log();
    let (data_shards, width) = (sources.len(), parity_shards.next_power_of_two());
    let point = move |shard: usize| shard.checked_sub(data_shards).unwrap_or(width + shard);
    let all = (1u64 << (width + data_shards)) - 1;
    let roots =
        sources.iter().chain([&wanted]).fold(all, |rest, shard| rest & !(1 << point(*shard)));
    let modulus = usize::from(GF_MODULUS);
    let logarithm_at = move |shard: usize| {
        let (mut sum, mut rest) = (0, roots);
        while rest != 0 {
            sum += usize::from(log[point(shard) ^ rest.trailing_zeros() as usize]);
            rest &= rest - 1;
        }
        sum
    };
    let scale = modulus - logarithm_at(wanted) % modulus;
    sources
        .iter()
        .map(move |source| &FACTORS[usize::from(exp[(logarithm_at(*source) + scale) % modulus])])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// GF2P8AFFINEQB as Intel's manual has it, for processors without.
    fn affine(matrix: u64, byte: u8) -> u8 {
        let parity = |bit: usize| (matrix.to_le_bytes()[7 - bit] & byte).count_ones() as u8 & 1;
        (0..8).map(|bit| parity(bit) << bit).sum()
    }

    #[test]
    fn matrix_and_nibble_tables_compute_the_same_map() {
        assert_eq!(FACTORS[1].matrix, 0x0102_0408_1020_4080);
        for map in FACTORS.iter().chain([&*TWIST]) {
            assert!((0..=255).all(|byte| affine(map.matrix, byte) == map.of(byte)));
        }
    }
}
