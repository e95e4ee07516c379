//! MinIO's bit rot hash and Reed-Solomon code.
//!
//! Its systematic Vandermonde code makes shard `i` the value at `i` of a polynomial over GF(2^8)
//! with a degree below the number of data shards. Lagrange interpolation therefore gives any shard
//! from that many others, without inverting a matrix.

use highway::{HighwayHash, HighwayHasher, Key};

pub(crate) const HASH_BYTES: usize = 32;
const HASH_KEY: [u64; 4] =
    [0xcd8a_238e_fa34_e74b, 0x5285_96bb_e683_3e26, 0x1444_9fa3_5d93_0f04, 0xa036_de22_139d_e097];
/// This much of all shards fits into the first-level cache.
const RUN_BYTES: usize = 1024;

pub(crate) fn hash(shard: &[u8]) -> [u8; HASH_BYTES] {
    let words = HighwayHasher::new(Key(HASH_KEY)).hash256(shard).map(u64::to_le_bytes);
    words.as_flattened().try_into().expect("four words have 32 bytes")
}

const fn double(value: u8) -> u8 {
    (value << 1) ^ ((value as i8 >> 7) as u8 & 0x1d)
}

/// The powers of 2 and their logarithms.
static TABLES: ([u8; 255], [u8; 256]) = {
    let (mut powers, mut logarithms) = ([0; 255], [0; 256]);
    let (mut exponent, mut power) = (0, 1);
    while exponent < 255 {
        powers[exponent] = power;
        logarithms[power as usize] = exponent as u8;
        (exponent, power) = (exponent + 1, double(power));
    }
    (powers, logarithms)
};

/// Computes shard `wanted` from as many other shards as there are data shards. They are numbered
/// from 0 and have one length.
pub(crate) fn interpolate(known: &[(usize, &[u8])], wanted: usize) -> Vec<u8> {
    let log = |value: usize| usize::from(TABLES.1[value]);
    let factor = |&(own, _): &(usize, _)| {
        let others = known.iter().filter(|(other, _)| *other != own);
        let terms = others.map(|(other, _)| 255 + log(wanted ^ other) - log(own ^ other));
        TABLES.0[terms.sum::<usize>() % 255]
    };
    let factors: Vec<u8> = known.iter().map(factor).collect();
    let top_bit = factors.iter().fold(1, |all, factor| all | factor).ilog2();
    let mut shard = vec![0; known.first().map_or(0, |(_, bytes)| bytes.len())];
    // Horner's rule over the bits of the factors needs no table, so the compiler vectorises it.
    for (index, run) in shard.chunks_mut(RUN_BYTES).enumerate() {
        for bit in (0..=top_bit).rev() {
            for ((_, source), _) in known.iter().zip(&factors).filter(|it| it.1 >> bit & 1 == 1) {
                run.iter_mut().zip(&source[index * RUN_BYTES..]).for_each(|(a, b)| *a ^= b);
            }
            if bit > 0 {
                run.iter_mut().for_each(|byte| *byte = double(*byte));
            }
        }
    }
    shard
}
