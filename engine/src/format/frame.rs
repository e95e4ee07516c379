//! The encoding of frames; see [`super`].

use crate::buffer::Buffer;
use crate::checksum::crc64;
use crate::encoding::{read_u16, read_u32, read_u64, read_u128};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex, DriveId};

/// Of the header, which is the same in all formats.
const VERSION: u16 = 1;
/// Bytes of a frame before its body.
pub const FRAME_HEADER_BYTES: usize = 72;
const HEADER_CRC_AT: usize = 64;
/// Longest frame. A reader allocates this much on the word of a header that passed its checksum.
pub const FRAME_BLOCKS_MAX: BlockCount = BlockCount(1024);

const _: () = assert!(HEADER_CRC_AT + 8 == FRAME_HEADER_BYTES);
const _: () = assert!(FRAME_HEADER_BYTES.is_multiple_of(8));

/// What a frame holds. The numbers are its magic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum FrameKind {
    Batch = u32::from_le_bytes(*b"BJnl"),
    /// A part of a manifest.
    Runs = u32::from_le_bytes(*b"BTre"),
    /// The directory of a segment of read copies.
    ReadCopies = u32::from_le_bytes(*b"BCpy"),
    /// Of format 1, as the next.
    RunPage = u32::from_le_bytes(*b"BRun"),
    Manifest = u32::from_le_bytes(*b"BMan"),
}

/// The drive as its frames know it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameOwner {
    pub drive: DriveId,
    pub salt: u64,
    /// Whether each new journal batch ends with a parity block.
    pub has_parity: bool,
}

/// The head of a frame. `sequence` numbers batches, and checkpoints for the other kinds; `page`
/// numbers the pages of a run, and counts the parity blocks that follow a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    pub sequence: u64,
    pub page: u32,
    pub body_bytes: u32,
    pub body_crc: u64,
}

impl FrameHeader {
    pub fn length_blocks(&self) -> BlockCount {
        frame_blocks(self.body_bytes as usize)
    }
}

/// Blocks of a frame with a body of `body_bytes`.
pub const fn frame_blocks(body_bytes: usize) -> BlockCount {
    BlockCount::covering((FRAME_HEADER_BYTES + body_bytes) as u64)
}

/// Lays a frame out for `at`. The body is given in parts.
pub fn encode_frame<'a>(
    owner: FrameOwner,
    kind: FrameKind,
    at: BlockIndex,
    sequence: u64,
    page: u32,
    parts: impl Iterator<Item = &'a [u8]> + Clone,
) -> Buffer {
    let mut buffer = Buffer::unwritten(frame_blocks(parts.clone().map(<[u8]>::len).sum()));
    fill_frame(&mut buffer, owner, kind, at, sequence, page, parts);
    buffer
}

/// Lays a journal batch out for `at`: its frame, and `parity` blocks, which are none or one. The
/// parity block is the XOR of the frame's blocks.
pub fn encode_batch<'a>(
    owner: FrameOwner,
    at: BlockIndex,
    sequence: u64,
    parity: BlockCount,
    parts: impl Iterator<Item = &'a [u8]> + Clone,
) -> Buffer {
    assert!(parity.0 <= 1, "a batch has {parity:?} of parity");
    let length = frame_blocks(parts.clone().map(<[u8]>::len).sum());
    let mut buffer = Buffer::unwritten(BlockCount(length.0 + parity.0));
    let (frame, sum) = buffer.split_at_mut(length.bytes() as usize);
    fill_frame(frame, owner, FrameKind::Batch, at, sequence, parity.0 as u32, parts);
    if !sum.is_empty() {
        sum.copy_from_slice(&frame[..BLOCK_BYTES]);
        frame.chunks(BLOCK_BYTES).skip(1).for_each(|block| add_block(sum, block));
    }
    buffer
}

/// XORs `block` into `sum`.
pub fn add_block(sum: &mut [u8], block: &[u8]) {
    for (sum, word) in sum.as_chunks_mut().0.iter_mut().zip(block.as_chunks().0) {
        *sum = (u64::from_le_bytes(*sum) ^ u64::from_le_bytes(*word)).to_le_bytes();
    }
}

fn fill_frame<'a>(
    buffer: &mut [u8],
    owner: FrameOwner,
    kind: FrameKind,
    at: BlockIndex,
    sequence: u64,
    page: u32,
    parts: impl Iterator<Item = &'a [u8]>,
) {
    assert!(buffer.len() as u64 <= FRAME_BLOCKS_MAX.bytes(), "a frame of {} bytes", buffer.len());
    let mut end = FRAME_HEADER_BYTES;
    parts.for_each(|part| {
        buffer[end..end + part.len()].copy_from_slice(part);
        end += part.len();
    });
    buffer[end..].fill(0);
    let (body_bytes, body_crc) =
        (end - FRAME_HEADER_BYTES, body_crc(owner, &buffer[FRAME_HEADER_BYTES..end]));
    let head = &mut buffer[..FRAME_HEADER_BYTES];
    head[0..4].copy_from_slice(&(kind as u32).to_le_bytes());
    head[4..6].copy_from_slice(&VERSION.to_le_bytes());
    head[6..8].copy_from_slice(&(FRAME_HEADER_BYTES as u16).to_le_bytes());
    head[8..24].copy_from_slice(&owner.drive.0.to_le_bytes());
    head[24..32].copy_from_slice(&sequence.to_le_bytes());
    head[32..40].copy_from_slice(&at.0.to_le_bytes());
    head[40..44].copy_from_slice(&page.to_le_bytes());
    head[44..48].copy_from_slice(&u32::try_from(body_bytes).expect("below 2^32").to_le_bytes());
    head[48..56].fill(0);
    head[56..64].copy_from_slice(&body_crc.to_le_bytes());
    let head_crc = crc64(&head[..HEADER_CRC_AT]) ^ owner.salt;
    head[HEADER_CRC_AT..].copy_from_slice(&head_crc.to_le_bytes());
}

/// The head of a frame of `owner` that was written for `at`, if `block` starts with one.
pub fn decode_frame_header(
    owner: FrameOwner,
    kind: FrameKind,
    at: BlockIndex,
    block: &[u8],
) -> Option<FrameHeader> {
    if read_u32(block, 0) != kind as u32
        || read_u64(block, HEADER_CRC_AT) != crc64(&block[..HEADER_CRC_AT]) ^ owner.salt
        || read_u16(block, 4) != VERSION
        || usize::from(read_u16(block, 6)) != FRAME_HEADER_BYTES
        || read_u128(block, 8) != owner.drive.0
        || read_u64(block, 32) != at.0
    {
        return None;
    }
    let header = FrameHeader {
        sequence: read_u64(block, 24),
        page: read_u32(block, 40),
        body_bytes: read_u32(block, 44),
        body_crc: read_u64(block, 56),
    };
    (header.length_blocks() <= FRAME_BLOCKS_MAX).then_some(header)
}

/// The kind of frame that `block` seems to start, and the owner for which its checksum is right.
/// A corrupt header yields a wrong owner.
pub fn claimed_owner(block: &[u8]) -> Option<(FrameKind, FrameOwner)> {
    let kinds = [FrameKind::Batch, FrameKind::Runs, FrameKind::RunPage, FrameKind::Manifest];
    let kind = kinds.into_iter().find(|kind| *kind as u32 == read_u32(block, 0))?;
    let salt = read_u64(block, HEADER_CRC_AT) ^ crc64(&block[..HEADER_CRC_AT]);
    Some((kind, FrameOwner { drive: DriveId(read_u128(block, 8)), salt, has_parity: false }))
}

/// The body of the frame in `blocks`, if it is whole.
pub fn frame_body<'a>(
    owner: FrameOwner,
    header: &FrameHeader,
    blocks: &'a [u8],
) -> Option<&'a [u8]> {
    let end = FRAME_HEADER_BYTES + header.body_bytes as usize;
    let body = blocks.get(FRAME_HEADER_BYTES..end)?;
    (body_crc(owner, body) == header.body_crc).then_some(body)
}

/// The checksum of a frame's body.
pub fn body_crc(owner: FrameOwner, body: &[u8]) -> u64 {
    crc64(body) ^ owner.salt
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: FrameOwner = FrameOwner { drive: DriveId(7), salt: 0xfeed, has_parity: false };

    #[test]
    fn a_frame_decodes_only_unchanged_and_with_its_owner_kind_and_position() {
        let body = vec![0xa5; 5000];
        let at = BlockIndex(12);
        let parts = [&body[..10], &body[10..]];
        let frame = encode_frame(OWNER, FrameKind::Batch, at, 3, 1, parts.iter().copied());
        let header = decode_frame_header(OWNER, FrameKind::Batch, at, &frame).expect("valid");
        assert_eq!((header.sequence, header.page, header.length_blocks().0), (3, 1, 2));
        assert_eq!(frame_body(OWNER, &header, &frame), Some(&body[..]));
        let other = FrameOwner { drive: DriveId(8), ..OWNER };
        let salted = FrameOwner { salt: 1, ..OWNER };
        assert!(decode_frame_header(other, FrameKind::Batch, at, &frame).is_none());
        assert!(decode_frame_header(salted, FrameKind::Batch, at, &frame).is_none());
        assert!(decode_frame_header(OWNER, FrameKind::RunPage, at, &frame).is_none());
        assert!(decode_frame_header(OWNER, FrameKind::Batch, BlockIndex(13), &frame).is_none());
        let mut flipped = frame.to_vec();
        flipped[5071] ^= 1;
        assert!(frame_body(OWNER, &header, &flipped).is_none());
        for at_byte in 0..FRAME_HEADER_BYTES {
            let mut flipped = frame.to_vec();
            flipped[at_byte] ^= 1;
            assert!(decode_frame_header(OWNER, FrameKind::Batch, at, &flipped).is_none());
        }
    }
}
