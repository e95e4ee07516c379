//! Adds to a drive of an earlier release what a new drive has, when it opens: the superblock's far
//! copy and, on a drive without peers, redundant metadata.
//!
//! One superblock write does both. Merges then mirror the index, and [`super::mirror_writer`] the
//! settings. A drive that cannot be upgraded now works as before, and tries again at its next start.

use super::State;
use super::opening::LoadedDrive;
use crate::error::Result;
use crate::format::FORMAT;
use crate::journal::Boundary;
use crate::seam::Storage;
use crate::superblock::{self, Superblock};

/// Upgrades the stored `superblock`, from which the drive was `loaded`. Returns whether it did, in
/// which case the drive has to be read again.
pub(super) async fn upgrade_layout(
    storage: &impl Storage,
    superblock: &mut Superblock,
    loaded: &LoadedDrive,
) -> Result<bool> {
    if superblock.format != FORMAT || loaded.state.borrow().damage.is_some() {
        return Ok(false);
    }
    let lacks_redundancy =
        superblock.map.drive_count() == 1 && !superblock.files.has_redundant_metadata;
    let Some(mut next) = with_far_copy(superblock, loaded.head) else {
        if lacks_redundancy {
            tracing::warn!(
                "the drive was not stopped in order, and gets the second copy of its index at the next start. Until \
                 then one bad block can make many objects unreadable. Restart the server"
            );
        }
        return Ok(false);
    };
    if lacks_redundancy {
        let free = storage.free().await.unwrap_or_default();
        let geometry = storage.geometry();
        let reachable =
            (geometry.length.0 - geometry.unreserved.0 + free.0).min(geometry.length_max.0);
        next.files.has_redundant_metadata =
            reachable >= loaded.state.borrow().length_with_mirrors();
        match next.files.has_redundant_metadata {
            true => tracing::info!(
                "drive upgraded to format {}, which survives a bad block: releases before 0.4.0 can no longer open it",
                next.stored_format()
            ),
            false => tracing::warn!(
                "the drive is too full for a second copy of its index, so one bad block can still make many objects \
                 unreadable. Free some space and restart the server"
            ),
        }
    }
    if next == *superblock {
        return Ok(false);
    }
    next.sequence += 1;
    superblock::write(storage, &next).await?;
    *superblock = next;
    Ok(true)
}

/// The superblock with a block for the far copy, which the journal gives up. `None` while the
/// journal, which ends at `head`, is half full or needs that block to be replayed.
fn with_far_copy(superblock: &Superblock, head: Boundary) -> Option<Superblock> {
    let (mut next, tail) = (superblock.clone(), superblock.root.journal_at);
    if next.regions.far_copy().is_none() {
        next.regions.journal.length.0 -= 1;
    }
    let journal = next.regions.journal;
    if head.sequence == next.root.journal_sequence && tail > journal.end() {
        next.root.journal_at = journal.start;
        return Some(next);
    }
    let is_unaffected = tail <= head.at && head.at <= journal.end();
    (is_unaffected && 2 * (head.at.0 - tail.0) <= journal.length.0).then_some(next)
}

impl State {
    /// The blocks that the storage needs for its data, a mirror of the index and the reserves for both.
    fn length_with_mirrors(&self) -> u64 {
        let used = self.segments.consumed().0 + self.superblock.regions.segments_start.0;
        used + self.put_reserve().0 + 2 * self.index.tree.runs().blocks().0
    }
}
