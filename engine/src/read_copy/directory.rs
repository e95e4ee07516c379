//! The directory at the start of a segment of read copies, from which a drive finds them again when it opens.
//!
//! A directory is only a hint. It is written after its copies without a flush, and may outlive them, so
//! a restored copy is verified before it is first returned.

use super::table::{KeyHash, StoredCopy};
use crate::buffer::Buffer;
use crate::encoding::{read_u32, read_u64, read_u128};
use crate::format::{
    Extent, FrameHeader, FrameKind, FrameOwner, decode_frame_header, encode_frame, frame_blocks,
    frame_body,
};
use crate::units::{BlockCount, BlockIndex, PayloadId};

const ENTRY_BYTES: usize = 40;
/// A copy takes at least this much, which bounds the length of a directory.
const COPY_BLOCKS_MIN: BlockCount = BlockCount(3);

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Directory {
    /// Of two copies of one key, that in the segment with the higher number is newer.
    pub(crate) number: u64,
    pub(crate) has_training_data: bool,
    pub(crate) copies: Vec<(KeyHash, StoredCopy)>,
}

/// The space that a copy of `bytes` takes.
pub(crate) fn copy_blocks(bytes: u64) -> BlockCount {
    BlockCount::covering(bytes).max(COPY_BLOCKS_MIN)
}

/// The part of a segment that follows its directory.
pub(crate) fn room_in(segment: Extent) -> Extent {
    let directory = frame_blocks((segment.length.0 / COPY_BLOCKS_MIN.0) as usize * ENTRY_BYTES);
    Extent {
        start: segment.start.plus(directory),
        length: BlockCount(segment.length.0 - directory.0),
    }
}

/// The header of the segment's directory, if `first_block` has one.
pub(crate) fn header(
    owner: FrameOwner,
    segment: Extent,
    first_block: &[u8],
) -> Option<FrameHeader> {
    decode_frame_header(owner, FrameKind::ReadCopies, segment.start, first_block)
        .filter(|header| segment.start.plus(header.length_blocks()) <= room_in(segment).start)
}

impl Directory {
    pub(crate) fn encode(&self, owner: FrameOwner, start: BlockIndex) -> Buffer {
        let mut body = Vec::with_capacity(self.copies.len() * ENTRY_BYTES);
        for (key, copy) in &self.copies {
            body.extend(key.0.to_le_bytes());
            body.extend(copy.payload.0.to_le_bytes());
            body.extend(copy.checksum.to_le_bytes());
            body.extend(((copy.at.0 - start.0) as u32).to_le_bytes());
            body.extend(copy.bytes.to_le_bytes());
        }
        let (flags, body) = (self.has_training_data.into(), std::iter::once(&body[..]));
        encode_frame(owner, FrameKind::ReadCopies, start, self.number, flags, body)
    }

    /// `None` if the frame is torn, or lists a copy outside the segment.
    pub(crate) fn decode(
        owner: FrameOwner,
        segment: Extent,
        header: &FrameHeader,
        blocks: &[u8],
    ) -> Option<Self> {
        let room = room_in(segment);
        let copy = |entry: &[u8; ENTRY_BYTES]| {
            let copy = StoredCopy {
                payload: PayloadId(read_u128(entry, 8)),
                checksum: read_u64(entry, 24),
                at: segment.start.plus(BlockCount(read_u32(entry, 32).into())),
                bytes: read_u32(entry, 36),
                is_unverified: true,
            };
            let is_inside = room.start <= copy.at && copy.at.plus(copy.blocks()) <= room.end();
            (is_inside && copy.bytes > 0).then_some((KeyHash(read_u64(entry, 0)), copy))
        };
        let entries = frame_body(owner, header, blocks)?.as_chunks().0;
        Some(Self {
            number: header.sequence,
            has_training_data: header.page & 1 != 0,
            copies: entries.iter().map(copy).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::DriveId;

    const OWNER: FrameOwner = FrameOwner { drive: DriveId(7), salt: 0xfeed, has_parity: false };
    const SEGMENT: Extent = Extent { start: BlockIndex(1000), length: BlockCount(16_384) };

    fn listing(blocks: impl Iterator<Item = u64>) -> Directory {
        let copy = |at: u64| StoredCopy {
            payload: PayloadId(u128::MAX - u128::from(at)),
            checksum: !at,
            at: BlockIndex(at),
            bytes: 9000,
            is_unverified: true,
        };
        let copies = blocks.map(|at| (KeyHash(at * 31), copy(at))).collect();
        Directory { number: 5, has_training_data: true, copies }
    }

    fn decode(owner: FrameOwner, blocks: &[u8]) -> Option<Directory> {
        Directory::decode(owner, SEGMENT, &header(owner, SEGMENT, blocks)?, blocks)
    }

    #[test]
    fn the_directory_of_a_segment_full_of_the_shortest_copies_fits_and_decodes() {
        let room = room_in(SEGMENT);
        let full = listing((room.start.0..room.end().0 - 2).step_by(3));
        let frame = full.encode(OWNER, SEGMENT.start);
        assert!(SEGMENT.start.plus(frame.length_blocks()) <= room.start);
        assert_eq!(decode(OWNER, &frame), Some(full));
    }

    #[test]
    fn a_torn_or_foreign_directory_and_one_that_leaves_its_segment_are_refused() {
        let room = room_in(SEGMENT);
        let mut frame = listing(room.start.0..room.start.0 + 200).encode(OWNER, SEGMENT.start);
        assert_eq!(decode(FrameOwner { salt: 1, ..OWNER }, &frame), None);
        frame[5000] ^= 1;
        assert_eq!(decode(OWNER, &frame), None);
        for at in [room.start.0 - 1, room.end().0 - 2] {
            assert_eq!(decode(OWNER, &listing(at..at + 1).encode(OWNER, SEGMENT.start)), None);
        }
    }
}
