//! Reads a run of blocks from a version's shards: chooses the drives, verifies the hashes, and
//! rebuilds what is missing.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, Shared, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use crate::erasure::{self, HASH_BYTES};
use crate::error::damaged;
use crate::metadata::container::{Parser, find_inline};
use crate::metadata::{Coding, Record};
use crate::path::{self, XL_META};
use crate::quorum::{SetVotes, Vote};
use crate::{Deployment, DriveError, DriveId, Error, Result};

/// A range of one part's stored bytes.
pub(super) struct Batch {
    pub number: u32,
    pub part_size: u64,
    pub range: Range<u64>,
}

pub(super) struct Shards {
    deployment: Deployment,
    set: Arc<SetVotes>,
    record: Arc<Record>,
    directory: Bytes,
    inline_name: String,
    drives: Vec<DriveState>,
}

#[derive(Default)]
struct DriveState {
    /// The vote of a drive that had none when the version was looked up.
    late_vote: OnceCell<Shared<LocalBoxFuture<'static, Vote>>>,
    /// A read has failed, so that other drives are preferred.
    has_failed: Cell<bool>,
    /// Why a read found the drive offline.
    offline: RefCell<Option<String>>,
}

struct Block {
    /// The length of each shard.
    width: usize,
    /// The bytes that the batch wants.
    wanted: Range<usize>,
    /// The verified shards.
    shards: Vec<Option<Bytes>>,
}

impl Block {
    fn wanted_shards(&self) -> Range<usize> {
        self.wanted.start / self.width..self.wanted.end.div_ceil(self.width)
    }

    fn known(&self) -> Vec<(usize, &[u8])> {
        let shards = self.shards.iter().enumerate();
        shards.filter_map(|(index, shard)| Some((index, shard.as_deref()?))).collect()
    }

    /// How many more shards of any kind make the wanted bytes available.
    fn lacking(&self, data: usize) -> usize {
        if self.shards[self.wanted_shards()].iter().all(Option::is_some) {
            return 0;
        }
        data.saturating_sub(self.shards.iter().flatten().count())
    }
}

impl Shards {
    pub(super) fn new(
        deployment: &Deployment,
        set: &Arc<SetVotes>,
        record: &Arc<Record>,
    ) -> Rc<Self> {
        Rc::new(Self {
            deployment: deployment.clone(),
            set: set.clone(),
            record: record.clone(),
            directory: set.name.directory(),
            inline_name: record.name(),
            drives: set.votes.iter().map(|_| DriveState::default()).collect(),
        })
    }

    pub(super) async fn read(self: Rc<Self>, batch: Batch) -> Result<Vec<Bytes>> {
        let data = self.record.coding.data;
        let (mut blocks, range) = self.plan(&batch);
        let wanted = if let [only] = &blocks[..] { only.wanted_shards() } else { 0..data };
        let rank = |position: usize| {
            let shard = usize::from(self.record.distribution[position]) - 1;
            let is_wanted = wanted.contains(&shard);
            (!self.is_reliable(position, is_wanted), !is_wanted, shard, position)
        };
        let mut order: Vec<_> = (0..self.drives.len()).map(rank).collect();
        order.sort_unstable();
        let is_direct = matches!(order[wanted.len() - 1], (false, false, ..));
        let mut needed = if is_direct { wanted.len() } else { data };
        let (mut order, mut reading) = (order.into_iter(), FuturesUnordered::new());
        let (mut is_last_resort, mut has_gaps) = (false, !is_direct);
        while needed > 0 {
            // Any of the unreliable drives may hang, so they are all asked at once.
            while (reading.len() < needed || is_last_resort)
                && let Some((is_unreliable, _, _, position)) = order.next()
            {
                is_last_resort = is_unreliable;
                reading.push(self.fetch(position, &batch, range.clone()));
            }
            let Some(fetched) = reading.next().await else { return Err(self.too_few(&batch)) };
            has_gaps |= !fetched.is_some_and(|(shard, bytes)| verify(&mut blocks, shard, bytes));
            needed = if has_gaps || reading.is_empty() {
                blocks.iter().map(|block| block.lacking(data)).max().unwrap_or(0)
            } else {
                reading.len()
            };
        }
        let mut pieces = Vec::new();
        for block in &blocks {
            for index in block.wanted_shards() {
                let rebuild = || erasure::interpolate(&block.known()[..data], index).into();
                let shard = block.shards[index].clone().unwrap_or_else(rebuild);
                let offset = index * block.width;
                let end = block.width.min(block.wanted.end - offset);
                pieces.push(shard.slice(block.wanted.start.saturating_sub(offset)..end));
            }
        }
        Ok(pieces)
    }

    /// Returns whether every block had a spare shard.
    pub(super) async fn check_parity(&self, batch: Batch) -> Result<bool> {
        let (mut blocks, range) = self.plan(&batch);
        let fetch = |position| self.fetch(position, &batch, range.clone());
        for (shard, bytes) in
            join_all((0..self.drives.len()).map(fetch)).await.into_iter().flatten()
        {
            verify(&mut blocks, shard, bytes);
        }
        let mut is_compared = true;
        for block in &blocks {
            let known = block.known();
            let split = known.split_at_checked(self.record.coding.data);
            let (basis, spare) = split.ok_or_else(|| self.too_few(&batch))?;
            if spare.iter().any(|(index, shard)| erasure::interpolate(basis, *index) != *shard) {
                let part = batch.number;
                return Err(damaged(format!("the parity of part {part} does not match its data")));
            }
            is_compared &= !spare.is_empty();
        }
        Ok(is_compared)
    }

    /// The blocks of a batch, and their range in each part file.
    fn plan(&self, batch: &Batch) -> (Vec<Block>, Range<u64>) {
        let Coding { data, parity, block_size } = self.record.coding;
        let (first, end) = (batch.range.start / block_size, batch.range.end.div_ceil(block_size));
        let block = |index: u64| {
            let start = index * block_size;
            let size = block_size.min(batch.part_size - start);
            let wanted_end = size.min(batch.range.end - start) as usize;
            Block {
                width: (size as usize).div_ceil(data),
                wanted: batch.range.start.saturating_sub(start) as usize..wanted_end,
                shards: vec![None; data + parity],
            }
        };
        let blocks: Vec<_> = (first..end).map(block).collect();
        let start = first * (HASH_BYTES as u64 + block_size.div_ceil(data as u64));
        let length: usize = blocks.iter().map(|block| HASH_BYTES + block.width).sum();
        (blocks, start..start + length as u64)
    }

    fn drive(&self, position: usize) -> DriveId {
        DriveId { set: self.set.set, position: position as u8 }
    }

    /// The drive's own record of the version, if it has shards of it.
    fn member<'a>(&self, vote: &'a Vote) -> Option<&'a Record> {
        let mut records = vote.records().iter();
        let own =
            records.find(|it| Arc::ptr_eq(it, &self.record) || it.is_same_write(&self.record));
        own.map(Arc::as_ref).filter(|record| record.has_local_data())
    }

    /// Whether the drive is known to have the version and has not failed. A wanted drive that was
    /// merely late for the lookup is asked again, without waiting, for the sake of later batches.
    fn is_reliable(&self, position: usize, is_wanted: bool) -> bool {
        let is_member = match &self.set.votes[position] {
            Vote::Pending
                if is_wanted && self.record.stored_size > self.record.coding.block_size =>
            {
                let vote = self.late_vote(position).now_or_never();
                vote.is_some_and(|vote| self.member(&vote).is_some())
            }
            vote => self.member(vote).is_some(),
        };
        is_member && !self.drives[position].has_failed.get()
    }

    fn late_vote(&self, position: usize) -> Shared<LocalBoxFuture<'static, Vote>> {
        let ask = || {
            let (deployment, name) = (self.deployment.clone(), self.set.name.clone());
            let (drive, width) = (self.drive(position), self.drives.len());
            let vote = async move {
                match deployment.ask_key(drive, &name).await {
                    Ok((found, healing)) => {
                        Vote::new(&found, healing, width, &mut Parser::default())
                    }
                    Err(error) => Vote::failed(&error),
                }
            };
            vote.boxed_local().shared()
        };
        self.drives[position].late_vote.get_or_init(ask).clone()
    }

    /// The number of the drive's shard, from 0, and the unverified bytes of its file.
    async fn fetch(
        &self,
        position: usize,
        batch: &Batch,
        range: Range<u64>,
    ) -> Option<(usize, Bytes)> {
        let fetched = self.try_fetch(position, batch.number, range).await;
        let state = &self.drives[position];
        state.has_failed.set(!matches!(fetched, Ok(Some(_))));
        if let Err(DriveError::Offline(cause)) = &fetched {
            state.offline.replace(Some(cause.clone()));
        }
        fetched.ok().flatten()
    }

    async fn try_fetch(
        &self,
        position: usize,
        number: u32,
        range: Range<u64>,
    ) -> Result<Option<(usize, Bytes)>, DriveError> {
        let vote = &self.set.votes[position];
        let vote = if vote.is_open() { &self.late_vote(position).await } else { vote };
        let (file, record) = match (vote, self.member(vote)) {
            (Vote::Present(metadata), Some(record)) => (&metadata.file, record),
            (Vote::Offline(cause), _) => return Err(DriveError::Offline(cause.clone())),
            _ => return Ok(None),
        };
        let shard = usize::from(record.distribution[position]) - 1;
        let ask = |path, inline| {
            self.deployment.ask_range(self.drive(position), path, inline, range.clone())
        };
        let in_files = async || {
            for path in record.part_paths(&self.directory, number) {
                if let Some(bytes) = ask(path, None).await? {
                    return Ok(Some((shard, bytes)));
                }
            }
            Ok(None)
        };
        if !record.is_inline()
            && let Some(found) = in_files().await?
        {
            return Ok(Some(found));
        }
        // The first releases with inline data did not mark it, so it is tried without a mark too.
        let bytes = match file {
            _ if record.parts.len() > 1 => None,
            Some(file) => {
                let rest = |at| Some(file.slice(at as usize..));
                find_inline(&self.inline_name, file.len() as u64, rest).map(|inline| {
                    let at = |offset: u64| inline.end.min(inline.start + offset) as usize;
                    file.slice(at(range.start)..at(range.end))
                })
            }
            None => {
                ask(path::join(&self.directory, XL_META), Some(self.inline_name.clone())).await?
            }
        };
        match bytes {
            None if record.is_inline() => in_files().await,
            bytes => Ok(bytes.map(|bytes| (shard, bytes))),
        }
    }

    fn too_few(&self, batch: &Batch) -> Error {
        let problem = format!(
            "part {} has fewer than {} readable shards in erasure set {}",
            batch.number,
            self.record.coding.data,
            self.set.set + 1
        );
        match self.drives.iter().find_map(|drive| drive.offline.borrow().clone()) {
            Some(cause) => Error::Unavailable(format!("{problem} ({cause})")),
            None => Error::Damaged(problem),
        }
    }
}

/// Adds a drive's shard to each block in which its hash is right. Returns whether all were.
fn verify(blocks: &mut [Block], shard: usize, mut bytes: Bytes) -> bool {
    let mut is_intact = true;
    for block in blocks {
        if bytes.len() < HASH_BYTES + block.width {
            return false;
        }
        let (hash, content) = (bytes.split_to(HASH_BYTES), bytes.split_to(block.width));
        if erasure::hash(&content) == hash[..] {
            block.shards[shard] = Some(content);
        } else {
            is_intact = false;
        }
    }
    is_intact
}
