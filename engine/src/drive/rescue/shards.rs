//! Reads the shards of a rescued drive from any location that it knows for them.

use super::RescuedDrive;
use crate::buffer::Buffer;
use crate::checksum::{RUN_BLOCKS, RunChecksums, checksum_block, small_shard, verify_blocks};
use crate::drive::payload::block_of;
use crate::drive::verify::read_either;
use crate::error::{Error, Result};
use crate::format::{Entry, StoredLocation};
use crate::index::PayloadLocation;
use crate::request::{RunRead, SmallShard};
use crate::seam::Storage;
use crate::units::{BlockCount, BlockIndex, PayloadId, SET_DRIVES_MAX};

/// Blocks of a run with their checksums.
pub struct RescuedRun {
    pub read: RunRead,
    /// The shard that the blocks belong to.
    pub shard: usize,
    /// Whether every block matches its checksum. If not, the others are still of use.
    pub is_intact: bool,
}

impl<S: Storage> RescuedDrive<S> {
    /// The newest first.
    async fn locations(&self, payload: PayloadId) -> Vec<PayloadLocation> {
        let entry = self.journal.payloads.get(&payload);
        let mut locations = Vec::from_iter(match entry {
            Some(Entry::Placed { stored, .. }) if self.superblock.regions.have(stored) => {
                Some(PayloadLocation::Stored(stored.clone()))
            }
            Some(Entry::Small { checksum, bytes, .. }) => {
                Some(PayloadLocation::Journal { checksum: *checksum, bytes: bytes.clone() })
            }
            _ => None,
        });
        if entry.is_none() || !self.is_consistent() {
            for checkpoint in &self.checkpoints {
                let location = checkpoint.location(&self.storage, payload).await;
                locations.extend(location.filter(|it| !locations.contains(it)));
            }
        }
        locations
    }

    /// Whether the drive knows a location of the shard. Its bytes are not read.
    pub async fn holds(&self, payload: PayloadId) -> bool {
        !self.locations(payload).await.is_empty()
    }

    /// A small shard that matches its checksum.
    pub async fn read_small(&self, payload: PayloadId) -> Result<SmallShard> {
        let mut outcome = Err(Error::PayloadMissing { payload });
        for location in self.locations(payload).await {
            outcome = match location {
                PayloadLocation::Journal { checksum, bytes } => Ok(SmallShard { checksum, bytes }),
                PayloadLocation::Stored(stored) => {
                    read_either(&self.storage, payload, &stored).await.map(|(shard, _)| shard)
                }
            };
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// `blocks` data blocks of one run, from a location at which they are intact if there is one.
    pub async fn read_run(
        &self,
        payload: PayloadId,
        first_block: u64,
        blocks: u64,
    ) -> Result<RescuedRun> {
        let (run, from) = (first_block / RUN_BLOCKS, first_block % RUN_BLOCKS);
        let mut outcome = Err(Error::PayloadMissing { payload });
        for location in self.locations(payload).await {
            if let PayloadLocation::Stored(StoredLocation::Runs { data_blocks, extents }) = location
                && first_block + blocks <= data_blocks
            {
                let at = block_of(&extents, checksum_block(run));
                outcome = match self.read_run_at(at, (payload, run), from, blocks).await {
                    Ok(read) if read.is_intact => return Ok(read),
                    read => outcome.or(read),
                };
            }
        }
        outcome
    }

    async fn read_run_at(
        &self,
        at: BlockIndex,
        (payload, run): (PayloadId, u64),
        from: u64,
        blocks: u64,
    ) -> Result<RescuedRun> {
        let (head, result) = self.storage.read(at, Buffer::unwritten(BlockCount(1))).await;
        result?;
        let is_meant = |parsed: &RunChecksums<'_>| {
            (parsed.payload(), parsed.run()) == (payload, run) && from + blocks <= parsed.blocks()
        };
        let parsed = RunChecksums::parse(&head).ok().filter(is_meant);
        let parsed = parsed.ok_or(Error::Corrupt { what: "checksum block", at })?;
        let (shard, checksums) = (parsed.shard(), parsed.checksums(from..from + blocks));
        let data_at = at.plus(BlockCount(1 + from));
        let buffer = self.storage.read_past_errors(data_at, BlockCount(blocks)).await;
        let first = run * RUN_BLOCKS + from;
        let is_intact = verify_blocks(payload, shard, first, &buffer, &checksums).is_ok();
        let read = RunRead { buffer, data_start_blocks: 0, checksums, crcs: None };
        Ok(RescuedRun { read, shard, is_intact })
    }

    /// Which shard of an erasure-coded payload the drive has, if it can read it.
    pub async fn shard_number(&self, payload: PayloadId) -> Option<usize> {
        match self.read_small(payload).await {
            Ok(SmallShard { checksum, bytes }) => {
                (0..SET_DRIVES_MAX).find(|shard| small_shard(payload, *shard, &bytes) == checksum)
            }
            Err(_) => self.read_run(payload, 0, 1).await.ok().map(|read| read.shard),
        }
    }
}
