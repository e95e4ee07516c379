//! A drive whose storage is shorter than it was: a data file was truncated, or one is missing.
//!
//! The drive stays in use and loses only the data beyond the new end:
//!
//! 1. When it opens, it records the first lost block in its superblock, and only then grows the
//!    storage back.
//! 2. The segments of lost shards stay allocated, so nothing new is written in their place. The
//!    shards fail their checksums.
//! 3. [`super::shard_check`] verifies every shard from that block on, and hands the corrupt ones to
//!    healing. Nothing is freed before a healed shard replaces it.
//! 4. The first checkpoint after all of them are healed clears the record. Until then every start
//!    repeats step 3.
//!
//! Lost pages of the index are damage like any other. A storage that ends within the journal is not
//! grown back: zeros would pass for the journal's end.

use crate::error::Result;
use crate::seam::Storage;
use crate::superblock::{self, Superblock};
use crate::units::{BlockCount, BlockIndex};

/// Records a truncation and grows the storage back, if it is shorter than its former `length`.
/// Returns whether the drive has to be read again.
pub(super) async fn restore_length<S: Storage>(
    storage: &S,
    superblock: &mut Superblock,
    length: BlockCount,
) -> Result<bool> {
    let present = storage.geometry().length;
    if present >= length || present.0 < superblock.regions.segments_start.0 {
        return Ok(false);
    }
    tracing::error!(
        set = superblock.set.0,
        position = superblock.position,
        length_bytes = present.bytes(),
        former_bytes = length.bytes(),
        "drive is shorter than it was: a data file is truncated or missing. Its lost shards are healed if \
         the set has other drives. Check its file system"
    );
    let (known, end) = (superblock.files, BlockIndex(present.0));
    superblock.files.truncated_at = Some(known.truncated_at.map_or(end, |known| known.min(end)));
    superblock.files.are_several |= length > storage.first_file_max();
    if superblock.files != known {
        superblock.sequence += 1;
        superblock::write(storage, superblock).await?;
    }
    // Without the space, the drive works with the segments that it has, and grows when it can.
    if storage.free().await.is_ok_and(|free| present.0 + free.0 >= length.0)
        && let Err(error) = storage.grow(length).await
    {
        tracing::warn!(%error, "the truncated drive cannot grow back to its former length yet");
    }
    Ok(true)
}
