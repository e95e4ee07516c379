//! The CRC64-NVME of blocks and shards by carry-less multiplication of 256 bits, for processors that have
//! that and no AVX-512 (Zen 3, Alder Lake): crc-fast multiplies 128 bits there, at half the rate.
//! This module uses `unsafe` for vector loads and for the call that needs these instructions.
//!
//! Sixteen bytes times x^n, reduced, may be added to those n bits further on without changing the
//! CRC. So the input is folded into its last sixteen bytes, which Barrett's method divides (Gopal
//! and others, "Fast CRC computation for generic polynomials using PCLMULQDQ instruction", 2009).
//! The highest power is in the lowest bit throughout.

use std::arch::x86_64::{
    __m128i, __m256i, _MM_HINT_T0, _mm_clmulepi64_si128, _mm_extract_epi64, _mm_prefetch,
    _mm_set_epi64x, _mm_slli_si128, _mm_srli_si128, _mm_xor_si128, _mm256_castsi256_si128,
    _mm256_clmulepi64_epi128, _mm256_loadu_si256, _mm256_permute2x128_si256, _mm256_set_epi64x,
    _mm256_xor_si256,
};

use super::crc64::POLYNOMIAL;
use super::portable_crc64;

/// Vectors that are folded side by side, so that no multiplication waits for another.
const WAYS: usize = 4;
/// The library is as fast for shorter inputs.
const BYTES_MIN: usize = 1024;
/// What a drive has read is in no cache, and blocks follow each other.
const AHEAD_BYTES: usize = 2048;
/// The polynomial with its highest power, and without its lowest.
const DIVISOR: u64 = POLYNOMIAL << 1 | 1;

/// `None` where this is not the fastest way.
#[inline]
pub(super) fn crc(bytes: &[u8]) -> Option<u64> {
    if is_x86_feature_detected!("avx512vl") { None } else { where_possible(bytes) }
}

#[inline]
fn where_possible(bytes: &[u8]) -> Option<u64> {
    let is_possible = bytes.len() >= BYTES_MIN
        && is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("vpclmulqdq");
    is_possible.then(|| {
        let (head, rows) = bytes.split_at(bytes.len() % (32 * WAYS));
        let before = if head.is_empty() { 0 } else { portable_crc64(head) };
        // SAFETY: the processor has what the function is compiled for.
        unsafe { folded(before, rows) }
    })
}

/// Continues the CRC `before` over `rows`, which are whole rows of [`WAYS`] vectors.
#[target_feature(enable = "avx2,vpclmulqdq")]
fn folded(before: u64, rows: &[u8]) -> u64 {
    // SAFETY: the reference is to as many bytes as are read.
    let load = |bytes: &[u8; 32]| unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) };
    let (rows, _) = rows.as_chunks::<32>().0.as_chunks::<WAYS>();
    let mut sums = [_mm256_set_epi64x(0, 0, 0, 0); WAYS];
    for (sum, bytes) in sums.iter_mut().zip(&rows[0]) {
        *sum = load(bytes);
    }
    sums[0] = _mm256_xor_si256(sums[0], _mm256_set_epi64x(0, 0, 0, !before as i64));
    for row in &rows[1..] {
        for line in [0, 64] {
            _mm_prefetch::<_MM_HINT_T0>(row.as_ptr().cast::<i8>().wrapping_add(AHEAD_BYTES + line));
        }
        for (sum, bytes) in sums.iter_mut().zip(row) {
            *sum = fold::<{ 256 * WAYS }>(*sum, load(bytes));
        }
    }
    let sum = fold::<256>(fold::<512>(sums[0], sums[2]), fold::<512>(sums[1], sums[3]));
    let sum = fold::<128>(sum, _mm256_permute2x128_si256::<1>(sum, sum));
    !remainder(_mm256_castsi256_si128(sum))
}

/// Each half of `earlier`, added to that of `later`, which stands `BITS` further on.
#[target_feature(enable = "avx2,vpclmulqdq")]
fn fold<const BITS: usize>(earlier: __m256i, later: __m256i) -> __m256i {
    // A product of two reflected numbers comes out multiplied by x.
    let (low, high) = const { (power(BITS + 63), power(BITS - 1)) };
    let powers = _mm256_set_epi64x(high, low, high, low);
    let low = _mm256_clmulepi64_epi128::<0x00>(earlier, powers);
    let high = _mm256_clmulepi64_epi128::<0x11>(earlier, powers);
    _mm256_xor_si256(_mm256_xor_si256(low, later), high)
}

/// Of `last` times x^64.
#[target_feature(enable = "avx2,vpclmulqdq")]
fn remainder(last: __m128i) -> u64 {
    let times = |value, factor| _mm_clmulepi64_si128::<0x00>(value, _mm_set_epi64x(0, factor));
    let dividend = _mm_xor_si128(times(last, const { power(127) }), _mm_srli_si128::<8>(last));
    let quotient = times(dividend, const { reciprocal() });
    let product = _mm_xor_si128(times(quotient, DIVISOR as i64), _mm_slli_si128::<8>(quotient));
    _mm_extract_epi64::<1>(_mm_xor_si128(dividend, product)) as u64
}

/// x^`exponent`, reduced.
const fn power(mut exponent: usize) -> i64 {
    let mut value = 1u64 << 63;
    while exponent > 0 {
        value = value >> 1 ^ ((value & 1) * POLYNOMIAL);
        exponent -= 1;
    }
    value as i64
}

/// x^127 divided by the polynomial.
const fn reciprocal() -> i64 {
    let (mut rest, mut quotient, mut bit) = (1u64, 0u64, 0);
    while bit < 64 {
        if rest >> bit & 1 == 1 {
            quotient |= 1 << bit;
            rest ^= DIVISOR << bit;
        }
        bit += 1;
    }
    quotient as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::BLOCK_BYTES;

    /// Both are affine: what holds for no bit and for each single one holds for every block.
    #[test]
    fn the_crc_of_every_single_bit_block_matches_the_portable_implementation() {
        let mut block = [0; BLOCK_BYTES];
        let Some(of_zeros) = where_possible(&block) else { return };
        assert_eq!(of_zeros, portable_crc64(&block));
        for bit in 0..8 * BLOCK_BYTES {
            block[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(where_possible(&block), Some(portable_crc64(&block)), "bit {bit}");
        }
    }

    #[test]
    fn every_length_and_alignment_agrees_with_the_library() {
        let bytes: Vec<u8> = (0..2 * BLOCK_BYTES).map(|at| (at * at / 7) as u8).collect();
        for start in 0..bytes.len() {
            let expected = portable_crc64(&bytes[start..]);
            assert_eq!(
                where_possible(&bytes[start..]).unwrap_or(expected),
                expected,
                "from {start}"
            );
        }
    }
}
