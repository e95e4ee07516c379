//! The storage as a rescue uses it: it refuses every change, and any failed read is a bad block.

use crate::buffer::{Buffer, SharedBuffer};
use crate::error::{Class, Error, Result};
use crate::seam::{Geometry, Storage, WriteSync};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

const REFUSED: Result<()> = Err(Error::Unavailable { reason: "it is open for a rescue" });

pub(super) struct ReadOnly<S>(S);

impl<S: Storage> ReadOnly<S> {
    pub(super) fn new(storage: S) -> Self {
        Self(storage)
    }

    /// The length up to the first gap.
    pub(super) fn stored_length(&self) -> BlockCount {
        self.0.geometry().length
    }

    /// Reads blocks that a checksum covers. Those that cannot be read are zeros.
    pub(super) async fn read_past_errors(&self, at: BlockIndex, length: BlockCount) -> Buffer {
        if let (buffer, Ok(())) = self.0.read(at, Buffer::unwritten(length)).await {
            return buffer;
        }
        let mut whole = Buffer::zeroed(length);
        for (block, number) in whole.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().zip(at.0..) {
            let read = self.0.read(BlockIndex(number), Buffer::unwritten(BlockCount(1))).await;
            if let (buffer, Ok(())) = read {
                block.copy_from_slice(&buffer);
            }
        }
        whole
    }
}

impl<S: Storage> Storage for ReadOnly<S> {
    /// The storage has no end. Readers then use the part of a structure that precedes a
    /// truncation, and the data files that follow a missing one.
    fn geometry(&self) -> Geometry {
        let length = BlockCount(1 << 50);
        Geometry { length, length_max: length, ..self.0.geometry() }
    }

    async fn read(&self, at: BlockIndex, buffer: Buffer) -> (Buffer, Result<()>) {
        let (buffer, result) = self.0.read(at, buffer).await;
        let as_bad_block = |error: Error| match error.class() {
            Class::Drive => error,
            Class::Caller | Class::Retryable => Error::Corrupt { what: "block", at },
        };
        (buffer, result.map_err(as_bad_block))
    }

    async fn write(&self, _: BlockIndex, _: impl Into<SharedBuffer>, _: WriteSync) -> Result<()> {
        REFUSED
    }

    async fn flush(&self) -> Result<()> {
        REFUSED
    }

    async fn grow(&self, _: BlockCount) -> Result<()> {
        REFUSED
    }

    async fn discard(&self, _: BlockIndex, _: BlockCount) -> Result<()> {
        REFUSED
    }

    async fn probe(&self) -> Result<()> {
        Ok(())
    }

    async fn free(&self) -> Result<BlockCount> {
        Ok(BlockCount(0))
    }
}
