//! Verifies stored payloads against their checksums.

use bytes::Bytes;

use crate::buffer::Buffer;
use crate::checksum::{RUN_BLOCKS, RunChecksums, checksum_block, is_small_shard};
use crate::error::{Class, Error, Result};
use crate::format::{StoredLocation, byte_position};
use crate::index::PayloadLocation;
use crate::record::COPY_BYTES_MAX;
use crate::request::SmallShard;
use crate::seam::Storage;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex, PayloadId};

use super::payload::block_of;

/// Reads a payload and verifies its checksums. Returns the number of data bytes.
pub(super) async fn verify_payload<S: Storage>(
    storage: &S,
    payload: PayloadId,
    place: &PayloadLocation,
) -> Result<u64> {
    match place {
        PayloadLocation::Journal { checksum, bytes } => {
            let shard = SmallShard { checksum: *checksum, bytes: bytes.clone() };
            verify_small(payload, &shard, BlockIndex(0))
        }
        PayloadLocation::Stored(stored @ StoredLocation::Packed { .. }) => {
            Ok(read_either(storage, payload, stored).await?.0.bytes.len() as u64)
        }
        PayloadLocation::Stored(StoredLocation::Runs { data_blocks, extents }) => {
            for run in 0..data_blocks.div_ceil(RUN_BLOCKS) {
                let at = block_of(extents, checksum_block(run));
                let blocks = (data_blocks - run * RUN_BLOCKS).min(RUN_BLOCKS);
                verified_run(storage, payload, run, at, blocks).await?;
            }
            Ok(data_blocks * BLOCK_BYTES as u64)
        }
    }
}

/// Reads one copy of a packed shard, without verifying it.
pub(super) async fn read_packed<S: Storage>(
    storage: &S,
    payload: PayloadId,
    stored: &StoredLocation,
    copy: u64,
) -> Result<SmallShard> {
    let &StoredLocation::Packed { checksum, at, offset, bytes, .. } = stored else {
        return Err(Error::PayloadMissing { payload });
    };
    let skipped = copy * (u64::from(bytes) + BLOCK_BYTES as u64);
    let (at, offset) = byte_position(at, u64::from(offset) + skipped);
    let range = usize::from(offset)..usize::from(offset) + bytes as usize;
    let length = BlockCount::covering(range.end.max(1) as u64);
    let (buffer, result) = storage.read(at, Buffer::unwritten(length)).await;
    result?;
    // A short shard is copied: it may be cached, and would keep a much longer buffer alive.
    let bytes = match u64::from(bytes) <= COPY_BYTES_MAX {
        true => Bytes::copy_from_slice(&buffer[range]),
        false => Bytes::from_owner(buffer).slice(range),
    };
    Ok(SmallShard { checksum, bytes })
}

/// Reads and verifies each copy of a packed shard. Returns the shard, and how many copies are intact.
pub(super) async fn read_either<S: Storage>(
    storage: &S,
    payload: PayloadId,
    stored: &StoredLocation,
) -> Result<(SmallShard, usize)> {
    let &StoredLocation::Packed { at, is_mirrored, .. } = stored else {
        return Err(Error::PayloadMissing { payload });
    };
    let read = async |copy| {
        let shard = read_packed(storage, payload, stored, copy).await?;
        verify_small(payload, &shard, at).map(|_| shard)
    };
    let first = read(0).await;
    if !is_mirrored {
        return first.map(|shard| (shard, 1));
    }
    match (first, read(1).await) {
        (Ok(shard), Ok(_)) => Ok((shard, 2)),
        (Ok(shard), Err(_)) | (Err(_), Ok(shard)) => Ok((shard, 1)),
        (Err(error), Err(other)) => Err(if error.class() == Class::Drive { other } else { error }),
    }
}

pub(super) fn verify_small(payload: PayloadId, shard: &SmallShard, at: BlockIndex) -> Result<u64> {
    match small_is_intact(payload, shard) {
        true => Ok(shard.bytes.len() as u64),
        false => Err(Error::Corrupt { what: "small payload", at }),
    }
}

/// Whether a small shard matches its checksum. The drive does not store the shard's number, so a
/// checksum that is valid for any shard of the payload passes.
pub(super) fn small_is_intact(payload: PayloadId, shard: &SmallShard) -> bool {
    is_small_shard(payload, &shard.bytes, shard.checksum)
}

/// Reads and verifies a run, and returns it with its checksum block.
pub(super) async fn verified_run<S: Storage>(
    storage: &S,
    payload: PayloadId,
    run: u64,
    at: BlockIndex,
    blocks: u64,
) -> Result<Buffer> {
    let (buffer, result) = storage.read(at, Buffer::unwritten(BlockCount(1 + blocks))).await;
    result?;
    let (head, data) = buffer.split_at(BLOCK_BYTES);
    let parsed = RunChecksums::parse(head).ok().filter(|parsed| {
        parsed.payload() == payload && parsed.run() == run && parsed.blocks() == blocks
    });
    let parsed = parsed.ok_or(Error::Corrupt { what: "checksum block", at })?;
    parsed.verify(data).map_err(|block| Error::Corrupt {
        what: "payload",
        at: at.plus(BlockCount(1 + block as u64)),
    })?;
    Ok(buffer)
}
