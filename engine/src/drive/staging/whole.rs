//! Stages a shard of one run in one request.
//!
//! The request takes the same three steps as a longer shard. Space is therefore counted in the same
//! way, concurrent shards share a flush, and the location is journalled only after that flush.
//!
//! A writer that has lost the reply repeats the request, possibly while the drive still serves the
//! first one. Both carry the same bytes, so the second joins the first instead of restarting it.

use std::rc::Rc;

use super::{Drive, IfStaged, State};
use crate::buffer::SharedBuffer;
use crate::checksum::RUN_BLOCKS;
use crate::error::{Error, Result};
use crate::request::Reply;
use crate::seam::{Runtime, Storage};
use crate::units::{Key, OperationId, PayloadId};

impl<R: Runtime, S: Storage> Drive<R, S> {
    pub(in crate::drive) async fn stage_whole(
        self: &Rc<Self>,
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        buffer: SharedBuffer,
    ) -> Result<Reply> {
        let data_blocks = buffer.length_blocks().0.saturating_sub(1);
        if !(1..=RUN_BLOCKS).contains(&data_blocks) {
            return Err(Error::Limit { what: "blocks of a run", limit: RUN_BLOCKS });
        }
        self.stage_open(payload, key, operation, data_blocks, IfStaged::Join).await?;
        // The drive may have been closed while the request waited for space.
        self.check_writable()?;
        match self.stage_write(payload, 0, buffer).await {
            // A shard that is being sealed takes no write. The seal checks that it is complete.
            Ok(_) | Err(Error::Unavailable { .. }) => {}
            Err(error) => return Err(error),
        }
        self.check_writable()?;
        self.stage_seal(payload).await
    }
}

impl State {
    /// Whether an earlier request is staging the shard, or has finished it.
    pub(super) fn can_join(&self, payload: PayloadId, data_blocks: u64) -> bool {
        let is_staged = self.staging.get(&payload).is_some_and(|staging| {
            staging.data_blocks == data_blocks && !staging.discarded && staging.failure.is_none()
        });
        is_staged || self.index.sound(payload).is_some()
    }
}
