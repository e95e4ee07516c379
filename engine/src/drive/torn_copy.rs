//! Detects that a drive is a *torn copy*: one that `tar`, `cp` or `rsync` made while
//! the server ran.
//!
//! Such a program reads the superblock and the journal first. If the server reuses space before the
//! program reaches it, the copy's index refers to blocks that hold something else. A copy in which
//! that did not happen equals a drive after a power cut, and is sound.
//!
//! After each start that did not follow an orderly stop, shards in every segment are therefore
//! compared with the index: all of them on a small drive, and a sample on a large one. Compaction
//! frees whole segments, so a sample is enough to find the loss of objects that were not deleted.
//! A drive with peers does that only if its file is a copy, so that a crash costs a cluster no reads.

use std::rc::{Rc, Weak};

use super::Drive;
use super::shard_check::in_use;
use super::verify::read_either;
use crate::buffer::Buffer;
use crate::checksum::{RUN_BLOCKS, RunChecksums};
use crate::error::{Class, Error, Result};
use crate::format::{Extent, StoredLocation};
use crate::index::rows::{payload_of, segment_name};
use crate::seam::{Runtime, Storage};
use crate::superblock::Superblock;
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::units::{BlockCount, BlockIndex, PayloadId};

/// The shards that are compared, spread evenly over the segments.
const SAMPLE: usize = 1 << 16;
/// The minimum number of shards compared in each segment.
const SAMPLE_OF_SEGMENT_MIN: usize = 2;

/// How the last process that used the drive stopped, as far as the drive shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LastStop {
    Orderly,
    /// The process crashed, or its storage was copied in a way that leaves no trace.
    Abrupt,
    /// This storage is a copy of one that the process had not closed.
    Copied,
}

impl LastStop {
    /// `next_batch` is the sequence that follows the journal's last batch.
    pub(super) fn of(found: &Superblock, next_batch: u64, storage: &impl Storage) -> Self {
        let files = found.files;
        if files.was_closed && next_batch == found.root.journal_sequence {
            Self::Orderly
        } else if files.instance == 0
            || (files.instance == storage.instance() && !storage.may_be_overwritten())
        {
            Self::Abrupt
        } else {
            Self::Copied
        }
    }
}

/// Whether a shard in one of `segments` is not where the index has it. Blocks from `truncated_at`
/// on are known to be lost. `None` if the drive was closed meanwhile.
pub(super) async fn is_torn<R: Runtime, S: Storage>(
    drive: &Weak<Drive<R, S>>,
    segments: &[u32],
    truncated_at: Option<BlockIndex>,
) -> Option<bool> {
    let count = (SAMPLE / segments.len().max(1)).max(SAMPLE_OF_SEGMENT_MIN);
    for &segment in segments {
        let drive = in_use(drive)?;
        let (runtime, began) = (drive.runtime.clone(), drive.runtime.now());
        match find_mismatch(&drive, segment, count, truncated_at).await {
            Ok(None) => {}
            Ok(Some(error)) => {
                tracing::error!(
                    %error,
                    "the drive's data does not match its index: it is a torn copy, made while a server was \
                     running on it, or its device lost data. All its objects are being checked. If the \
                     original still exists, copy it again with `basalt backup`"
                );
                return Some(true);
            }
            Err(error) => {
                tracing::debug!(segment, %error, "a segment was not compared with the index")
            }
        }
        drop(drive);
        // Clients get at least half of the drive's time.
        runtime.sleep(runtime.now().since(began)).await;
    }
    Some(false)
}

async fn find_mismatch(
    drive: &Rc<Drive<impl Runtime, impl Storage>>,
    segment: u32,
    count: usize,
    truncated_at: Option<BlockIndex>,
) -> Result<Option<Error>> {
    let (name, regions) = (segment_name(segment), drive.state.borrow().superblock.regions);
    let mut places = Scan::of(&[Table::Places], &name).within(&name).skipping_deleted().lenient();
    let is_due = |(from, bytes)| {
        regions.segment_of((from, bytes)) == Some(segment)
            && truncated_at.is_none_or(|end| from + bytes <= end.offset_bytes())
    };
    for payload in drive.reader().next(&mut places, count, payload_of).await? {
        drive.check_writable()?;
        drive.load_payload_row(payload).await?;
        let Some(stored) = drive.state.borrow().stored(payload) else { continue };
        let compared = match &stored {
            StoredLocation::Runs { extents, .. } => {
                let Some(extent) = extents.iter().find(|it| is_due(it.span())) else { continue };
                compare_ends(&*drive.storage, payload, *extent).await
            }
            _ if !stored.spans().any(is_due) => continue,
            _ => read_either(&*drive.storage, payload, &stored).await.map(drop),
        };
        match compared {
            Err(error @ Error::Corrupt { .. }) => {
                // If the shard was freed or moved meanwhile, the read was of an outdated location.
                drive.load_payload_row(payload).await?;
                if drive.state.borrow().stored(payload) == Some(stored) {
                    return Ok(Some(error));
                }
            }
            // An unreadable block is a device fault, which the scrub handles.
            Err(error) if error.class() != Class::Drive => return Err(error),
            _ => {}
        }
    }
    Ok(None)
}

/// Checks that the first and the last checksum block in `extent` belong to `payload`.
async fn compare_ends(storage: &impl Storage, payload: PayloadId, extent: Extent) -> Result<()> {
    let last = (extent.length.0 - 1) / (RUN_BLOCKS + 1) * (RUN_BLOCKS + 1);
    for offset in std::iter::once(0).chain((last > 0).then_some(last)) {
        let at = extent.start.plus(BlockCount(offset));
        let (block, read) = storage.read(at, Buffer::unwritten(BlockCount(1))).await;
        read?;
        if !RunChecksums::parse(&block).is_ok_and(|parsed| parsed.payload() == payload) {
            return Err(Error::Corrupt { what: "checksum block", at });
        }
    }
    Ok(())
}
