//! Writes the longer small shards straight into a segment, so that they are written only once.
//!
//! The result is the packed shard that a checkpoint would have produced. The write is flushed before
//! its location is journalled, so a crash in between leaves only unused space.

use std::cell::Cell;
use std::rc::Rc;

use super::segment_writer::{Packing, SegmentWriter};
use super::verify::small_is_intact;
use super::{Drive, State};
use crate::abort_guard::AbortGuard;
use crate::error::{Error, Result};
use crate::format::{Origin, StoredLocation};
use crate::index::memory::RequiredRows;
use crate::index::{PayloadLocation, StoredPayload};
use crate::journal::Mutation;
use crate::record::SMALL_SHARD_BYTES_MAX;
use crate::request::{Reply, Request, SmallShard};
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::units::{BlockCount, Key, OperationId, PayloadId};

/// The smallest shard that bypasses the journal. For a shorter one, being written twice (journal,
/// then checkpoint) costs less than a write and a flush of its own.
const DIRECT_BYTES_MIN: u64 = 48 << 10;
/// The padding in a shard's last block may be at most the shard's length divided by this.
const PADDING_DIVISOR: u64 = 16;

/// Whether `shard` bypasses the journal.
pub(super) fn is_direct(shard: &SmallShard) -> bool {
    let bytes = shard.bytes.len() as u64;
    (DIRECT_BYTES_MIN..=SMALL_SHARD_BYTES_MAX).contains(&bytes)
        && BlockCount::covering(bytes).bytes() - bytes <= bytes / PADDING_DIVISOR
}

#[derive(Default)]
pub(super) struct DirectWriter {
    /// The number of writes that a closing drive must wait for.
    in_flight: Cell<u32>,
}

impl DirectWriter {
    pub(super) fn is_writing(&self) -> bool {
        self.in_flight.get() > 0
    }

    /// Stages a shard for which [`is_direct`] is true. If the shard is corrupt or the drive is
    /// full, it falls back to staging in the journal, which refuses the former and may still accept
    /// a shard for healing.
    pub(super) async fn stage(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        shard: SmallShard,
    ) -> Result<Reply> {
        drive.load_payload_row(payload).await?;
        let stored_by = drive.state.borrow().index.sound(payload).map(|held| held.mutation);
        if let Some(mutation) = stored_by {
            return drive.durable(mutation).await.map(|()| Reply::Done);
        }
        if drive.state.borrow().announced_free().0 > 0 && small_is_intact(payload, &shard) {
            self.in_flight.update(|count| count + 1);
            let in_flight = AbortGuard::new(|| self.in_flight.update(|count| count - 1));
            let is_mirrored = drive.state.borrow().index.mirrors_payloads_of(&key);
            let writer = SegmentWriter::new(drive, Stream::Packed).leaving(State::put_reserve);
            let written = writer
                .write_packs(vec![Packing {
                    payload,
                    token: (),
                    shard: shard.clone(),
                    is_mirrored,
                }])
                .await;
            drop(in_flight);
            match written.map(|mut written| written.pop().expect("one shard was written").2) {
                Ok(stored) => return Self::commit(drive, payload, key, operation, stored).await,
                Err(Error::Full { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        drive.reserve_and_apply(Request::StageSmall { payload, key, operation, shard }).await
    }

    async fn commit(
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        stored: StoredLocation,
    ) -> Result<Reply> {
        let release = |_: &Error| drive.state.borrow_mut().release_stored(&stored, 0);
        drive.flush().await.inspect_err(release)?;
        let bound = |_: &State| (1, key.as_bytes().len());
        let room =
            drive.reserve(&RequiredRows::payload(&payload), bound).await.inspect_err(release)?;
        let (number, mut mutation) = (drive.journal.last() + 1, Mutation::default());
        let wait_for = {
            let mut state = drive.state.borrow_mut();
            match state.index.sound(payload).map(|held| held.mutation) {
                // A repeated request has stored it meanwhile.
                Some(earlier) => {
                    state.release_stored(&stored, 0);
                    earlier
                }
                None => {
                    let origin = Origin { key, operation, life: state.superblock.life };
                    let place = PayloadLocation::Stored(stored);
                    let held = StoredPayload { origin, place, mutation: number };
                    state.hold(payload, held, &mut mutation);
                    number
                }
            }
        };
        drive.append_if_any(room, mutation, number, true);
        drive.durable(wait_for).await?;
        Ok(Reply::Done)
    }
}
