//! Incremental CRC64-NVME of a streamed body. It combines the block CRCs already computed for the
//! drives, so the data is not read twice.
//!
//! The CRC of a concatenation is the CRC of the first part, advanced over as many zero bytes as the
//! second has, plus the CRC of the second. Advancing over one block is a fixed linear map.

use crc_fast::{CrcAlgorithm, Digest};

/// The polynomial, its highest power first in the lowest bit.
pub(super) const POLYNOMIAL: u64 = 0x9a6c_9329_ac4b_c9b5;
/// A block has 2^15 bits.
const BLOCK_BITS_LOG: u32 = crate::units::BLOCK_BYTES.ilog2() + 3;

/// Computes [`super::crc64()`] incrementally.
#[derive(Default)]
pub struct Crc64(u64);

impl Crc64 {
    pub fn add(&mut self, bytes: &[u8]) {
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Nvme, !self.0);
        digest.update(bytes);
        self.0 = digest.finalize();
    }

    /// Adds a whole block, given its CRC.
    pub fn add_block(&mut self, crc: u64) {
        let bytes = self.0.to_le_bytes();
        let images = bytes.iter().zip(&PAST_BLOCK).map(|(byte, images)| images[usize::from(*byte)]);
        self.0 = images.fold(crc, |sum, image| sum ^ image);
    }

    pub fn finish(&self) -> u64 {
        self.0
    }
}

/// Lookup tables that advance a CRC over one block of zeros, indexed by byte position and byte value.
static PAST_BLOCK: [[u64; 256]; 8] = past_block();

const fn past_block() -> [[u64; 256]; 8] {
    let map = past_zero_bits(BLOCK_BITS_LOG);
    let mut images = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 8 {
        let mut value = 0;
        while value < 256 {
            images[byte][value] = image(&map, (value as u64) << (8 * byte));
            value += 1;
        }
        byte += 1;
    }
    images
}

/// The linear map that advances a CRC over 2^`log` zero bits, as the image of each single bit.
const fn past_zero_bits(log: u32) -> [u64; 64] {
    let mut map = [POLYNOMIAL; 64];
    let mut bit = 1;
    while bit < 64 {
        map[bit] = 1 << (bit - 1);
        bit += 1;
    }
    let mut doublings = 0;
    while doublings < log {
        let once = map;
        let mut bit = 0;
        while bit < 64 {
            map[bit] = image(&once, once[bit]);
            bit += 1;
        }
        doublings += 1;
    }
    map
}

const fn image(map: &[u64; 64], mut value: u64) -> u64 {
    let mut sum = 0;
    while value != 0 {
        sum ^= map[value.trailing_zeros() as usize];
        value &= value - 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use crate::checksum::crc64;
    use crate::units::BLOCK_BYTES;

    use super::*;

    #[test]
    fn pieces_and_blocks_make_the_crc_of_the_whole() {
        let whole: Vec<u8> =
            (0..5 * BLOCK_BYTES as u32 + 77).map(|at| (at * at / 7) as u8).collect();
        for start in [0, 1, 100, BLOCK_BYTES] {
            let mut sum = Crc64::default();
            let (first, rest) = whole.split_at(start);
            sum.add(first);
            let (blocks, last) = rest.as_chunks::<BLOCK_BYTES>();
            blocks.iter().for_each(|block| sum.add_block(crc64(block)));
            sum.add(last);
            assert_eq!(sum.finish(), crc64(&whole), "{start}");
        }
        assert_eq!(Crc64::default().finish(), crc64(b""));
    }
}
