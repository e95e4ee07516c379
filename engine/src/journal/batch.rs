//! Finds and verifies one batch of the journal, and reconstructs a bad block of it from its parity
//! block.
//!
//! Nothing says which block is bad, so each is tried until the frame's checksums match. That also
//! completes a torn write that lacks one block, which is as safe as finding it whole.

use super::window::Window;
use super::{BATCH_BLOCKS_MAX, Boundary};
use crate::format::{
    Extent, FrameHeader, FrameKind, FrameOwner, add_block, decode_frame_header, frame_body,
};
use crate::seam::Storage;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

pub(super) struct Batch {
    /// Including the parity block.
    pub extent: Extent,
    pub body: Vec<u8>,
    /// The block that differs from what the other blocks give.
    pub bad_block: Option<BlockIndex>,
}

/// The batch numbered `next.sequence`: it stands at `next.at`, or, where it did not fit there, at
/// the start of the region.
pub(super) async fn find_batch<S: Storage>(
    window: &mut Window<'_, S>,
    owner: FrameOwner,
    next: Boundary,
) -> Option<Batch> {
    let region = window.region;
    for at in [next.at, region.start].into_iter().filter(|at| *at < region.end()) {
        let Some(header) = find_header(window, owner, Boundary { at, ..next }).await else {
            continue;
        };
        let length = BlockCount(header.length_blocks().0 + u64::from(header.page));
        let fitted = next.at.plus(length) <= region.end();
        if length > BATCH_BLOCKS_MAX || at.plus(length) > region.end() || (at != next.at && fitted)
        {
            continue;
        }
        let blocks = window.blocks(at, length).await;
        if let Some(batch) = decode(owner, &header, Extent { start: at, length }, blocks) {
            return Some(batch);
        }
    }
    None
}

/// The header of `batch`, from its first block or from the XOR of the blocks that follow it.
async fn find_header<S: Storage>(
    window: &mut Window<'_, S>,
    owner: FrameOwner,
    batch: Boundary,
) -> Option<FrameHeader> {
    let Boundary { at, sequence } = batch;
    let decode = |block: &[u8]| {
        let header = decode_frame_header(owner, FrameKind::Batch, at, block)?;
        (header.sequence == sequence && header.page <= 1).then_some(header)
    };
    let header = decode(window.blocks(at, BlockCount(1)).await);
    if header.is_some() || !owner.has_parity {
        return header;
    }
    let reach = BATCH_BLOCKS_MAX.min(BlockCount(window.region.end().0 - at.0));
    let mut sum = vec![0; BLOCK_BYTES];
    let mut following = window.blocks(at, reach).await.chunks(BLOCK_BYTES).zip(0..).skip(1);
    following.find_map(|(block, count)| {
        add_block(&mut sum, block);
        decode(&sum).filter(|header| header.page == 1 && header.length_blocks().0 == count)
    })
}

fn decode(owner: FrameOwner, header: &FrameHeader, extent: Extent, blocks: &[u8]) -> Option<Batch> {
    let verified = |blocks: &[u8], bad_block| {
        let is_meant = decode_frame_header(owner, FrameKind::Batch, extent.start, blocks);
        let body = frame_body(owner, header, blocks).filter(|_| is_meant == Some(*header))?;
        Some(Batch { extent, body: body.to_vec(), bad_block })
    };
    let mut difference = vec![0; BLOCK_BYTES];
    if header.page == 1 {
        blocks.chunks(BLOCK_BYTES).for_each(|block| add_block(&mut difference, block));
    }
    if difference.iter().all(|byte| *byte == 0) {
        return verified(blocks, None);
    }
    // The parity block is tried first: it is the bad one if the frame is valid as it is.
    let mut trial = blocks.to_vec();
    (0..extent.length.0).rev().find_map(|block| {
        let bytes = block as usize * BLOCK_BYTES..(block as usize + 1) * BLOCK_BYTES;
        add_block(&mut trial[bytes.clone()], &difference);
        let batch = verified(&trial, Some(extent.start.plus(BlockCount(block))));
        add_block(&mut trial[bytes], &difference);
        batch
    })
}
