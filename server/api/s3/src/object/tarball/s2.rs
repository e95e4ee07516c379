//! Decompresses S2 and Snappy streams, which Go programs use: a sequence of chunks, each with one
//! block of up to 4 MiB.

use basalt_sets::error::SourceError;
use basalt_store::{Algorithm, Hasher};
use bytes::{Buf, Bytes, BytesMut};

/// The chunk that every stream begins with, but for the name of the format in it.
pub(super) const MAGIC: &[u8] = &[IDENTIFIER, 6, 0, 0];
const HEAD_BYTES: usize = 4;
pub(super) const BLOCK_BYTES_MAX: usize = 4 << 20;
/// A block that could not be made smaller, with its checksum and its length.
const CHUNK_BYTES_MAX: usize = BLOCK_BYTES_MAX + BLOCK_BYTES_MAX / 64;
const SUM_BYTES: usize = 4;

const PACKED: u8 = 0x00;
const AS_IT_IS: u8 = 0x01;
const IDENTIFIER: u8 = 0xff;

/// An incremental stream decoder.
#[derive(Default)]
pub(super) struct S2Decoder {
    /// What is there of the chunk that comes.
    chunk: BytesMut,
    /// What is still to come of one that is passed over.
    passed_over: usize,
}

impl S2Decoder {
    /// Takes some of `packed`, at least a byte, and gives out the block that it completes.
    pub(super) fn unpack(&mut self, packed: &mut Bytes) -> Result<Bytes, SourceError> {
        let over = self.passed_over.min(packed.len());
        packed.advance(over);
        self.passed_over -= over;
        if !self.fill(HEAD_BYTES, packed) {
            return Ok(Bytes::new());
        }
        let kind = self.chunk[0];
        let length = usize::from(self.chunk[1])
            | usize::from(self.chunk[2]) << 8
            | usize::from(self.chunk[3]) << 16;
        match kind {
            PACKED | AS_IT_IS if (SUM_BYTES..=CHUNK_BYTES_MAX).contains(&length) => {
                if !self.fill(HEAD_BYTES + length, packed) {
                    return Ok(Bytes::new());
                }
                let mut chunk = self.chunk.split().freeze();
                chunk.advance(HEAD_BYTES);
                block(kind, chunk)
            }
            // Padding, an index, or the name of the format once more.
            0x80.. => {
                self.chunk.clear();
                self.passed_over = length;
                Ok(Bytes::new())
            }
            _ => Err(damaged()),
        }
    }

    pub(super) fn finish(&self) -> Result<(), SourceError> {
        let is_whole = self.chunk.is_empty() && self.passed_over == 0;
        if is_whole { Ok(()) } else { Err(damaged()) }
    }

    /// Whether the first `length` bytes of the chunk are there.
    fn fill(&mut self, length: usize, packed: &mut Bytes) -> bool {
        let lacking = length.saturating_sub(self.chunk.len()).min(packed.len());
        self.chunk.extend_from_slice(&packed.split_to(lacking));
        self.chunk.len() >= length
    }
}

/// What a chunk holds, behind its checksum.
fn block(kind: u8, mut chunk: Bytes) -> Result<Bytes, SourceError> {
    let stated = chunk.get_u32_le();
    let block = match kind {
        AS_IT_IS => chunk,
        _ => {
            let (length, _) = minlz::decode_len(&chunk).map_err(|_| damaged())?;
            if length > BLOCK_BYTES_MAX {
                return Err(damaged());
            }
            let mut block = vec![0; length];
            minlz::decode_into(&mut block, &chunk).map_err(|_| damaged())?;
            Bytes::from(block)
        }
    };
    if masked_sum(&block) == stated { Ok(block) } else { Err(damaged()) }
}

/// The CRC32C of a block, as the format disguises it.
fn masked_sum(block: &[u8]) -> u32 {
    let mut hasher = Hasher::new(Algorithm::Crc32c);
    hasher.update(block);
    let sum = hasher.finish().try_into().expect("four bytes");
    u32::from_be_bytes(sum).rotate_right(15).wrapping_add(0xa282_ead8)
}

fn damaged() -> SourceError {
    SourceError::Tarball("the S2 stream is corrupt or truncated")
}
