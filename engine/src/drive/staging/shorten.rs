//! Ends a shard before the length with which it was opened. A writer that compresses knows only an
//! upper bound until it has the last run.
//!
//! Invariant: only blocks to which no write was ever sent are freed.

use std::rc::Rc;

use crate::buffer::SharedBuffer;
use crate::checksum::{RUN_BLOCKS, extent_blocks};
use crate::drive::{Drive, State};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::request::Reply;
use crate::seam::{Runtime, Storage};
use crate::units::{BlockCount, PayloadId};

impl<R: Runtime, S: Storage> Drive<R, S> {
    pub(in crate::drive) async fn stage_last(
        self: &Rc<Self>,
        payload: PayloadId,
        run: u64,
        buffer: SharedBuffer,
    ) -> Result<Reply> {
        let blocks = buffer.length_blocks().0.saturating_sub(1);
        if !(1..=RUN_BLOCKS).contains(&blocks) {
            return Err(Error::Limit { what: "blocks of the run", limit: RUN_BLOCKS });
        }
        self.load_payload_row(payload).await?;
        if self.state.borrow().index.sound(payload).is_none() {
            self.state.borrow_mut().shorten_staging(payload, run, blocks)?;
        }
        self.stage_write(payload, run, buffer).await
    }
}

impl State {
    fn shorten_staging(&mut self, payload: PayloadId, last_run: u64, blocks: u64) -> Result<()> {
        let staging = self.staged(payload)?;
        let data_blocks = last_run.saturating_mul(RUN_BLOCKS).saturating_add(blocks);
        if data_blocks == staging.data_blocks {
            return Ok(());
        }
        if data_blocks > staging.data_blocks || staging.untouched_from > last_run {
            return Err(Error::Limit { what: "blocks of the shard", limit: staging.data_blocks });
        }
        let (kept, freed) = split(&staging.extents, extent_blocks(BlockCount(data_blocks)));
        (staging.data_blocks, staging.extents) = (data_blocks, kept.into());
        staging.written.truncate(last_run as usize + 1);
        // Change the staging's revision, so that compaction discards a copy that it has begun.
        staging.over.advance(staging.over.reached() + 1);
        self.release_unsealed(&freed);
        Ok(())
    }
}

/// The first `blocks` blocks of `extents`, and the rest.
fn split(extents: &[Extent], mut blocks: BlockCount) -> (Vec<Extent>, Vec<Extent>) {
    let (mut first, mut rest) = (Vec::new(), Vec::new());
    for Extent { start, length } in extents.iter().copied() {
        let kept = length.min(blocks);
        blocks.0 -= kept.0;
        if kept.0 > 0 {
            first.push(Extent { start, length: kept });
        }
        if kept < length {
            rest.push(Extent { start: start.plus(kept), length: BlockCount(length.0 - kept.0) });
        }
    }
    (first, rest)
}
