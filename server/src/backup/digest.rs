//! Computes what a backup records of a data file. Blocks of zeros are left out, so a copy has the
//! same record whether or not it is sparse.

use std::collections::VecDeque;

use basalt_cluster::drives::backup::FileRecord;
use basalt_engine::checksum::crc64;
use basalt_engine::units::BLOCK_BYTES;

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

#[derive(Default)]
pub(crate) struct Digest(FileRecord);

impl Digest {
    /// Adds whole blocks at byte `at` of the file. Calls come in ascending order.
    pub(crate) fn add(&mut self, at: u64, bytes: &[u8]) {
        for (at, block) in (at..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES)) {
            if !is_zero(block) {
                let link = [self.0.checksum, at, crc64(block)].map(u64::to_le_bytes);
                self.0.checksum = crc64(link.as_flattened());
                self.0.data_bytes += BLOCK_BYTES as u64;
                self.0.data_end = at + BLOCK_BYTES as u64;
            }
        }
    }

    /// Adds the next bytes of `ranges`, which are offsets with lengths, and advances `ranges` past them.
    pub(super) fn add_along(&mut self, ranges: &mut VecDeque<(u64, u64)>, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (at, length) = ranges.pop_front().expect("the bytes belong to a range");
            let part;
            (part, bytes) = bytes.split_at(bytes.len().min(length as usize));
            self.add(at, part);
            if let rest @ 1.. = length - part.len() as u64 {
                ranges.push_front((at + part.len() as u64, rest));
            }
        }
    }

    pub(crate) fn finish(self, name: String, length: u64) -> FileRecord {
        FileRecord { name, length, ..self.0 }
    }
}

pub(crate) fn is_zero(block: &[u8]) -> bool {
    *block == ZEROS[..block.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(bytes: &[u8]) -> Vec<u8> {
        bytes.iter().flat_map(|byte| [*byte; BLOCK_BYTES]).collect()
    }

    fn dense(bytes: &[u8]) -> FileRecord {
        let mut digest = Digest::default();
        digest.add(0, &blocks(bytes));
        digest.finish(String::new(), 0)
    }

    #[test]
    fn holes_do_not_count_but_contents_and_positions_do() {
        let (mut sparse, mut ranges) = (Digest::default(), [(0, 4096), (8192, 8192)].into());
        sparse.add_along(&mut ranges, &blocks(&[1, 2]));
        sparse.add_along(&mut ranges, &blocks(&[3]));
        let record = sparse.finish(String::new(), 0);
        assert_eq!(record, dense(&[1, 0, 2, 3, 0]));
        assert_eq!((record.data_bytes, record.data_end), (3 * 4096, 4 * 4096));
        for other in [[1, 0, 3, 2], [1, 2, 0, 3], [1, 0, 2, 4], [0, 0, 2, 3]] {
            assert_ne!(dense(&other).checksum, record.checksum, "{other:?}");
        }
    }
}
