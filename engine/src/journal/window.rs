//! A read-ahead view of a region of the drive. Blocks that cannot be read are zero in it.

use super::BATCH_BLOCKS_MAX;
use crate::buffer::Buffer;
use crate::error::{Class, Error};
use crate::format::Extent;
use crate::seam::Storage;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

pub(crate) struct Window<'a, S> {
    storage: &'a S,
    pub(super) region: Extent,
    start: BlockIndex,
    buffer: Option<Buffer>,
    unreadable: Vec<BlockIndex>,
    /// Set if the storage could not be reached, which says nothing about its content.
    pub(crate) gone: Option<Error>,
}

impl<'a, S: Storage> Window<'a, S> {
    pub(crate) fn new(storage: &'a S, region: Extent) -> Self {
        Self {
            storage,
            region,
            start: region.start,
            buffer: None,
            unreadable: Vec::new(),
            gone: None,
        }
    }

    /// `None` if one of the blocks is unreadable.
    pub(crate) async fn try_blocks(&mut self, at: BlockIndex, count: BlockCount) -> Option<&[u8]> {
        self.load(at, count).await;
        let end = at.plus(count);
        if self.unreadable.iter().any(|&bad| bad >= at && bad < end) {
            return None;
        }
        Some(self.blocks(at, count).await)
    }

    pub(super) async fn blocks(&mut self, at: BlockIndex, count: BlockCount) -> &[u8] {
        self.load(at, count).await;
        let from = (at.0 - self.start.0) as usize * BLOCK_BYTES;
        let buffer = self.buffer.as_ref().expect("the window is loaded");
        &buffer[from..from + count.bytes() as usize]
    }

    async fn load(&mut self, at: BlockIndex, count: BlockCount) {
        assert!(at >= self.region.start && at.plus(count) <= self.region.end());
        let loaded = self.buffer.as_ref().is_some_and(|buffer| {
            at >= self.start && at.plus(count) <= self.start.plus(buffer.length_blocks())
        });
        if loaded {
            return;
        }
        let length = BATCH_BLOCKS_MAX.max(count).min(BlockCount(self.region.end().0 - at.0));
        self.start = at;
        self.unreadable.clear();
        let (buffer, result) = self.storage.read(at, Buffer::zeroed(length)).await;
        self.buffer = Some(if result.is_ok() { buffer } else { self.load_singly(length).await });
    }

    /// Reads block by block where a long read failed.
    async fn load_singly(&mut self, length: BlockCount) -> Buffer {
        let mut whole = Buffer::zeroed(length);
        for (index, block) in whole.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().enumerate() {
            let at = self.start.plus(BlockCount(index as u64));
            let (buffer, result) = self.storage.read(at, Buffer::zeroed(BlockCount(1))).await;
            match result {
                Ok(()) => block.copy_from_slice(&buffer),
                Err(error) => {
                    self.unreadable.push(at);
                    if error.class() == Class::Retryable {
                        self.gone.get_or_insert(error);
                    }
                }
            }
        }
        whole
    }
}
