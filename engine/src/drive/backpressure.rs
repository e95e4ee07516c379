//! Makes writes wait for compaction. A drive reports that it is full only if live data fills its
//! announced capacity, or compaction has nothing left to gain.

use std::rc::Rc;
use std::time::Duration;

use super::staging::is_probe;
use super::{Drive, State};
use crate::checksum::extent_blocks;
use crate::error::{Error, Result};
use crate::record::Kind;
use crate::request::{Refusal, Reply, Request};
use crate::seam::{Runtime, Storage};
use crate::units::{BlockCount, Keyspace};

/// The longest that compaction may throttle a write. It is well within the sender's timeout.
const PACING_MAX: Duration = Duration::from_secs(2);
/// The longest wait for space. By then the sender has timed out.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The space that a request adds to the drive.
#[derive(Clone, Copy)]
pub(super) enum Demand {
    Runs { data_blocks: u64 },
    Small { bytes: u64 },
}

pub(super) fn is_full(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Failed(Error::Full { .. }) | Reply::Refused { refusal: Refusal::Full, .. }
    )
}

impl Demand {
    /// The space that `request` needs. `None` for a request that never waits for space.
    pub(super) fn of(request: &Request) -> Option<Self> {
        let bytes = match request {
            Request::StageOpen { length_blocks, .. } => {
                return Some(Self::Runs {
                    data_blocks: u32::try_from(*length_blocks).ok()?.into(),
                });
            }
            Request::StageWhole { buffer, .. } => {
                let data_blocks = buffer.length_blocks().0.saturating_sub(1);
                return Some(Self::Runs { data_blocks });
            }
            // A probe is not worth a compaction, or the snapshot of a backup.
            Request::StageSmall { key, .. } if is_probe(key) => return None,
            Request::StageSmall { shard, .. } => shard.bytes.len(),
            Request::Accept { key, record, copy, fresh: true, .. }
                if record.kind() == Kind::Data && key.space() != Keyspace::System =>
            {
                copy.as_ref().map_or(0, |copy| copy.bytes.len())
            }
            _ => return None,
        };
        Some(Self::Small { bytes: bytes as u64 })
    }

    fn bytes(self) -> u64 {
        match self {
            Self::Runs { data_blocks } => extent_blocks(BlockCount(data_blocks)).bytes(),
            Self::Small { bytes } => bytes,
        }
    }

    fn free(self, state: &State) -> BlockCount {
        match self {
            Self::Runs { .. } => state.announced_free(),
            Self::Small { .. } => state.free_for_small_writes(state.put_reserve()),
        }
    }

    /// Serves the request once there is space. An attempt that finds none has no effect.
    pub(super) async fn serve(
        self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        request: Request,
    ) -> Result<Reply> {
        let began = drive.runtime.now();
        if let Request::StageOpen { payload, .. } = &request {
            // A restarted staging may need the space of its previous attempt.
            drive.state.borrow_mut().discard_staging(*payload);
        }
        let needs_segments = match self {
            Self::Runs { data_blocks } => !drive.state.borrow().segments.has_holes_for(data_blocks),
            Self::Small { bytes } => bytes > 0,
        };
        if needs_segments {
            drive.compactor.pace(drive, self.bytes(), began.plus(PACING_MAX)).await?;
        }
        let (blocks, mut is_last) = (BlockCount::covering(self.bytes().max(1)), false);
        loop {
            drive.check_writable()?;
            let reply = drive.dispatch(request.clone()).await.unwrap_or_else(Reply::Failed);
            if !is_full(&reply) {
                drive.compactor.note_written(self.bytes());
                return Ok(reply);
            }
            if is_last || self.free(&drive.state.borrow()) < blocks {
                drive.space.note_full(drive.runtime.now());
                return Ok(reply);
            }
            if drive.runtime.now().since(began) >= WAIT_MAX {
                return Err(Error::Unavailable {
                    reason: "compaction has not freed enough space yet",
                });
            }
            // Deleted space becomes reusable when its deletion is durable.
            drive.durable(drive.journal.last()).await?;
            is_last = !drive.compactor.make_room(drive, blocks).await?;
        }
    }
}
