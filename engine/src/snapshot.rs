//! The requests with which a backup takes and reads a drive's snapshot, and their replies. They
//! never leave the node. [`crate::drive`] serves them.

use std::time::Duration;

use crate::error::Result;
use crate::format::Extent;
use crate::units::{BlockCount, BlockIndex, Key, PayloadId};

/// A drive ends a snapshot that has had no request for this long.
pub const LEASE: Duration = Duration::from_secs(20);
/// The most that one [`Step::Read`] may ask for.
pub const READ_BLOCKS_MAX: BlockCount = BlockCount(8 << 20 >> 12);

/// The steps in their order. Each renews the lease.
#[derive(Clone, Debug)]
pub enum Step {
    /// Stops the journal, and fixes the snapshot at its end. Drives that are all paused at once have
    /// the snapshots that a power cut would leave.
    Pause,
    /// Lets the journal continue. Fails if the pause has ended by itself.
    Resume,
    /// Starts to verify the snapshot's shards, or asks how far that is. The verification must have
    /// ended before the first segment is read.
    Verify,
    /// The extents in use from this block on. It frees the blocks that [`Answer::Taken`] listed.
    Extents(BlockIndex),
    /// Reads ascending extents. It frees the segments before the first of them.
    Read(Vec<Extent>),
    Renew,
    End,
}

#[derive(Debug)]
pub enum Answer {
    /// The length of the drive's copy, and the extents of its superblock and journal.
    Taken {
        length: BlockCount,
        head: Vec<Extent>,
    },
    Verifying(Box<Verification>),
    Extents {
        extents: Vec<Extent>,
        next: Option<BlockIndex>,
    },
    /// Unreadable blocks are zeros.
    Blocks {
        bytes: Vec<u8>,
        unreadable: u64,
    },
}

#[derive(Clone, Default, Debug)]
pub struct Verification {
    /// The bytes of the intact shards verified so far.
    pub bytes: u64,
    /// Once it has ended: the damaged shards, each with the key under which it was staged.
    pub outcome: Option<Result<Vec<(PayloadId, Key)>>>,
}
