//! An index page, the unit of reading: checksum (8 bytes), body length (4), body, and zero padding
//! to whole blocks.
//!
//! The checksum is bound to the drive, the piece and the offset within the piece, but not to the
//! disk location. A piece can therefore be moved unchanged, and stale data at its location is
//! rejected.

use std::cell::{Cell, OnceCell};

use crate::checksum::crc64;
use crate::encoding::{read_u32, read_u64};
use crate::units::{BLOCK_BYTES, BlockCount};

const HEADER_BYTES: usize = 12;
/// The body of a page of one block.
pub const BODY_BYTES: usize = BLOCK_BYTES - HEADER_BYTES;

/// Blocks of a page with such a body.
pub fn blocks_of(body_bytes: usize) -> u32 {
    BlockCount::covering((HEADER_BYTES + body_bytes) as u64).0 as u32
}

/// Bytes by which such a body may grow within its last block.
pub fn room_behind(body_bytes: usize) -> usize {
    blocks_of(body_bytes) as usize * BLOCK_BYTES - HEADER_BYTES - body_bytes
}

/// What the checksum of the page at `block` of piece `piece` is XORed with.
pub fn binding(salt: u64, piece: u64, block: u32) -> u64 {
    salt ^ piece.wrapping_add(u64::from(block))
}

#[derive(Debug)]
pub struct Page {
    body: Box<[u8]>,
    /// Whether anybody asked for it since the cache last looked at it.
    pub(super) used: Cell<bool>,
    /// The balance of its rows, if computed when the page was built.
    pub(super) balance: Option<i16>,
    /// The sorted hashes of its subjects, if it is a leaf without a filter and has been searched.
    pub(super) hashes: OnceCell<Box<[u16]>>,
}

impl Page {
    pub fn of(body: &[u8]) -> Self {
        Self { body: body.into(), used: Cell::new(false), balance: None, hashes: OnceCell::new() }
    }

    /// The page at the front of `blocks`, if it is the one that belongs there, and whole.
    pub fn decode(blocks: &[u8], binding: u64) -> Option<Self> {
        let header = blocks.get(..HEADER_BYTES)?;
        let checked = blocks.get(8..HEADER_BYTES + read_u32(header, 8) as usize)?;
        (crc64(checked) ^ binding == read_u64(header, 0)).then(|| Self::of(&checked[4..]))
    }

    /// Fills `blocks`, which are as many as it has.
    pub fn encode(&self, blocks: &mut [u8], binding: u64) {
        assert_eq!(blocks.len(), self.blocks() as usize * BLOCK_BYTES, "a page fills its blocks");
        let end = HEADER_BYTES + self.body.len();
        blocks[8..HEADER_BYTES].copy_from_slice(&(self.body.len() as u32).to_le_bytes());
        blocks[HEADER_BYTES..end].copy_from_slice(&self.body);
        blocks[end..].fill(0);
        let checksum = crc64(&blocks[8..end]) ^ binding;
        blocks[..8].copy_from_slice(&checksum.to_le_bytes());
    }

    pub fn body(&self) -> &[u8] {
        &self.body
    }
    pub fn blocks(&self) -> u32 {
        blocks_of(self.body.len())
    }
}
