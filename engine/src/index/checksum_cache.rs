//! Caches the checksum blocks of runs that are read in ranges, so that a range takes one read
//! instead of two. The cache is part of the index's memory ([`super::memory`]).
//!
//! Invariant: an entry describes the sealed shard that the index has now. It is dropped when the
//! shard is freed, replaced, moved or marked corrupt.

use std::ops::Range;

use super::row_cache::RowCache;
use super::{Index, Payload};
use crate::checksum::{RUN_BLOCKS, RunChecksums};
use crate::format::StoredLocation;
use crate::units::{BlockIndex, PayloadId};

/// By payload and run. A dropped entry is `None` until it is evicted.
pub(super) type ChecksumCache = RowCache<(PayloadId, u64), Option<Box<[u64]>>>;

impl Index {
    /// The checksums of `blocks`, which are counted from the start of the run.
    pub fn cached_checksums(
        &self,
        payload: PayloadId,
        run: u64,
        blocks: Range<u64>,
    ) -> Option<Box<[u64]>> {
        self.checksums.renew(&(payload, run));
        let all = self.checksums.get(&(payload, run))?.as_ref()?;
        all.get(blocks.start as usize..blocks.end as usize).map(Box::from)
    }

    /// Caches the checksum block that was read from `at`, unless its shard has changed during the read.
    /// The caller must have pinned `at`, so that no newer shard can be there.
    pub fn cache_checksums(&mut self, block: RunChecksums<'_>, at: BlockIndex) {
        let payload = block.payload();
        let stored = self.payloads.get(&payload).and_then(Payload::stored);
        let is_current = matches!(stored, Some(StoredLocation::Runs { extents, .. })
            if extents.iter().any(|extent| extent.contains(at)));
        if is_current && !self.is_marked_corrupt(payload) {
            let all = block.checksums(0..block.blocks());
            let bytes = size_of_val(&*all);
            self.checksums.keep(&(payload, block.run()), Some(all), bytes);
            self.is_within_limit = false;
        }
    }
}

impl ChecksumCache {
    /// Drops the entries for all runs of a shard.
    pub(super) fn invalidate(&mut self, payload: PayloadId, stored: Option<&StoredLocation>) {
        let Some(StoredLocation::Runs { data_blocks, .. }) = stored else { return };
        for run in 0..data_blocks.div_ceil(RUN_BLOCKS) {
            if self.get(&(payload, run)).is_some() {
                self.keep(&(payload, run), None, 0);
            }
        }
    }
}
