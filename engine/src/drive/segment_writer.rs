//! Packs small payloads contiguously into segments, from the journal or from a segment under
//! compaction.

use std::ops::Bound;
use std::rc::Rc;

use super::{Drive, State};
use crate::buffer::Buffer;
use crate::error::Result;
use crate::format::{StoredLocation, byte_position};
use crate::index::memory::RequiredRows;
use crate::request::SmallShard;
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::units::{BlockCount, PayloadId};
use crate::yielding::ITEMS_PER_YIELD;

/// Small payloads are packed into writes of about this length.
const PACK_BYTES: usize = 1 << 20;
/// Small payloads packed between two looks at which are still there.
const PACK_AT_ONCE: usize = 1024;

/// A small payload being packed, with a token that detects concurrent changes: its journal mutation
/// or its source location.
type Packing<T> = (PayloadId, T, SmallShard);

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Moves the small payloads that the journal has now into segments.
    pub(super) async fn pack(self: &Rc<Self>) -> Result<()> {
        let (until, mut from) = (self.journal.last(), Bound::Unbounded);
        loop {
            let items: Vec<Packing<u64>> = {
                let state = self.state.borrow();
                let all = state.index.in_journal().range((from, Bound::Unbounded));
                let due = all.filter(|(_, (by, _))| *by <= until).take(PACK_AT_ONCE);
                due.map(|(payload, (by, shard))| (*payload, *by, shard.clone())).collect()
            };
            let Some((last, ..)) = items.last() else { return Ok(()) };
            from = Bound::Excluded(*last);
            let mut result = Ok(());
            for some in
                self.write_packs(items, |_| BlockCount(0)).await?.chunks(2 * ITEMS_PER_YIELD)
            {
                result = result.and(self.note_packed(some).await);
                self.yield_now().await;
            }
            result?;
        }
    }

    async fn note_packed(&self, packed: &[(PayloadId, u64, StoredLocation)]) -> Result<()> {
        let payloads: Vec<PayloadId> = packed.iter().map(|(payload, ..)| *payload).collect();
        let recalled = self.load_rows(&RequiredRows::payloads(&payloads)).await;
        let mut state = self.state.borrow_mut();
        for (payload, mutation, stored) in packed {
            // It may have been freed meanwhile, or have come again.
            if recalled.is_err() || !state.index.repack(*payload, *mutation, stored.clone()) {
                state.release_stored(stored, 0);
            }
        }
        recalled.map_err(|error| state.note_checkpoint_blocked(error))
    }

    /// Writes small payloads one behind the other, leaving the reserve free. Says where each
    /// stands; nothing points there yet.
    pub(super) async fn write_packs<T: Clone>(
        self: &Rc<Self>,
        items: Vec<Packing<T>>,
        reserve: fn(&State) -> BlockCount,
    ) -> Result<Vec<(PayloadId, T, StoredLocation)>> {
        let segment_bytes = self.state.borrow().segments.segment_length().bytes() as usize;
        let most = PACK_BYTES.min(segment_bytes / 2);
        let mut packed: Vec<(PayloadId, T, StoredLocation)> = Vec::with_capacity(items.len());
        let mut rest = &items[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|(_, _, shard)| {
                let first = bytes == 0;
                bytes += shard.bytes.len();
                first || bytes <= most
            });
            let (group, after) = rest.split_at(fitting.count());
            rest = after;
            match self.write_pack(group, reserve).await {
                Ok(places) => packed.extend(places),
                Err(error) => {
                    let mut state = self.state.borrow_mut();
                    packed.iter().for_each(|(_, _, stored)| state.release_stored(stored, 0));
                    return Err(error);
                }
            }
        }
        Ok(packed)
    }

    async fn write_pack<T: Clone>(
        self: &Rc<Self>,
        group: &[Packing<T>],
        reserve: fn(&State) -> BlockCount,
    ) -> Result<Vec<(PayloadId, T, StoredLocation)>> {
        let bytes: usize = group.iter().map(|(_, _, shard)| shard.bytes.len()).sum();
        let length = BlockCount::covering(bytes.max(1) as u64);
        let extent = self.room_in(Stream::Packed, length, reserve).await?;
        let mut buffer = Buffer::unwritten(length);
        let mut end = 0;
        let mut places = Vec::with_capacity(group.len());
        for (payload, from, shard) in group {
            buffer[end..end + shard.bytes.len()].copy_from_slice(&shard.bytes);
            let (at, offset) = byte_position(extent.start, end as u64);
            end += shard.bytes.len();
            let bytes = u32::try_from(shard.bytes.len()).expect("a small payload");
            let stored = StoredLocation::Packed { checksum: shard.checksum, at, offset, bytes };
            places.push((*payload, from.clone(), stored));
        }
        buffer[end..].fill(0);
        self.write_frame(extent, buffer).await?;
        let unused = extent.length.bytes() - bytes as u64;
        self.state.borrow_mut().segments.release(extent.start, unused, 0);
        Ok(places)
    }
}
