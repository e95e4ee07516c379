//! Reads and frees the payloads stored on a drive.

use std::rc::Rc;

use super::verify::{read_either, read_packed, verify_small};
use super::{Drive, Selection, State};
use crate::acceptor::KeyState;
use crate::buffer::Buffer;
use crate::checksum::{RUN_BLOCKS, RunChecksums, checksum_block, split_by_run};
use crate::error::{Error, Result};
use crate::format::{Entry, Extent, StoredLocation, packed_bytes};
use crate::index::memory::RequiredRows;
use crate::index::{Index, PayloadLocation, StoredPayload, marks_relocated};
use crate::journal::Mutation;
use crate::request::{Reply, RunRead, SmallShard};
use crate::seam::{Runtime, Storage};
use crate::tree::Row;
use crate::tree::scan::{Scan, Step};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex, Key, PayloadId};
use crate::yielding::{self, ITEMS_PER_YIELD};

/// If the gap between the checksum block and the requested data is at most this, one read covers
/// both.
const READ_GAP_BLOCKS: u64 = 16;

/// Keeps a segment from being reused while it is read.
pub(super) struct Pin<R: Runtime, S: Storage> {
    drive: Rc<Drive<R, S>>,
    /// The pinned block. `None` if it lies in no segment, in which case reading it fails.
    at: Option<BlockIndex>,
}

impl<R: Runtime, S: Storage> Drop for Pin<R, S> {
    fn drop(&mut self) {
        // A second panic would abort the process. After the first the drive is fenced and reuses nothing.
        if let Some(at) = self.at.filter(|_| !std::thread::panicking()) {
            self.drive.state.borrow_mut().segments.unpin(at);
        }
    }
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Frees a payload unless a record references it, it was relocated to a record that this drive
    /// may not know, or it is being read.
    pub(super) async fn discard(self: &Rc<Self>, payload: PayloadId) -> Result<Reply> {
        let was_relocated = self.is_relocated(payload).await?;
        self.load_payload_row(payload).await?;
        {
            let mut state = self.state.borrow_mut();
            state.discard_staging(payload);
            if state.index.is_named(payload) {
                return Ok(Reply::Done);
            }
            if was_relocated || state.index.is_relocated(payload) {
                // The payload was relocated after it had been listed as an orphan.
                state.index.note_relocated(payload);
                return Ok(Reply::Done);
            }
        }
        self.free(payload, |state| !state.index.is_relocated(payload)).await
    }

    /// Whether the key under which `payload` was staged, or one of its version keys, marks it as
    /// relocated.
    pub(super) async fn is_relocated(&self, payload: PayloadId) -> Result<bool> {
        self.load_payload_row(payload).await?;
        let held = self.state.borrow().index.held(payload).map(|held| held.origin.clone());
        let Some(origin) = held else { return Ok(false) };
        self.load_rows(&RequiredRows::digest(&origin.key)).await?;
        let is_relocation = |state: &KeyState| marks_relocated(state, origin.operation);
        let mut is_marked_relocated =
            self.state.borrow().index.key(&origin.key).is_some_and(is_relocation);
        let prefix = self.state.borrow().index.noncurrent_key_prefix(&origin.key);
        let Some(prefix) = prefix.filter(|_| !is_marked_relocated) else {
            return Ok(is_marked_relocated);
        };
        let archives = Scan::of(Selection::All.tables(), prefix.as_bytes());
        let mut visit = |index: &Index, row: Row<'_>| {
            is_marked_relocated =
                index.state_in(row)?.is_some_and(|(_, state)| is_relocation(&state));
            Ok(if is_marked_relocated { Step::Stop } else { Step::Next })
        };
        self.reader().walk(&mut archives.within(prefix.as_bytes()), &mut visit).await?;
        Ok(is_marked_relocated)
    }

    /// Frees a payload if `allowed`, unless a record references it or it is being read.
    pub(super) async fn free(
        self: &Rc<Self>,
        payload: PayloadId,
        allowed: impl FnOnce(&State) -> bool,
    ) -> Result<Reply> {
        self.load_payload_row(payload).await?;
        let is_wanted = |state: &mut State| {
            let (held, now) = (state.index.held(payload), self.runtime.now());
            held.is_some_and(|held| state.readers.may_want_stored(payload, &held.place, now))
        };
        let in_use = Error::Unavailable { reason: "the payload is being read" };
        if is_wanted(&mut self.state.borrow_mut()) {
            return Err(in_use);
        }
        let mut is_kept = false;
        let free = |state: &mut State, number| {
            let mut mutation = Mutation::default();
            // A reader or writer may have asked for it while this waited for space in the journal.
            is_kept = is_wanted(state);
            if !is_kept && !state.index.is_named(payload) && allowed(state) {
                let freed = state.index.free(payload).map(|held| (payload, held));
                state.release(freed, &mut mutation, number);
            }
            mutation
        };
        let reply = self.change(&RequiredRows::payload(&payload), |_| (1, 0), free).await?;
        if is_kept { Err(in_use) } else { Ok(reply) }
    }

    /// Which of `payloads` are stored and intact, and the mutation that must be durable before
    /// replying. Lookups are sorted, so that an index page is rarely read twice.
    pub(super) async fn stored_payloads(&self, payloads: &[PayloadId]) -> Result<(Vec<bool>, u64)> {
        let mut order: Vec<usize> = (0..payloads.len()).collect();
        order.sort_unstable_by_key(|at| payloads[*at]);
        let (mut here, mut wait_for) = (vec![false; payloads.len()], 0);
        let mut turns = yielding::on(&self.runtime);
        for some in order.chunks(4 * ITEMS_PER_YIELD) {
            turns.more(some.len()).await;
            let asked: Vec<PayloadId> = some.iter().map(|at| payloads[*at]).collect();
            self.load_rows(&RequiredRows::payloads(&asked)).await?;
            let index = &self.state.borrow().index;
            for (at, held) in some.iter().filter_map(|at| Some(at).zip(index.sound(payloads[*at])))
            {
                (here[*at], wait_for) = (true, held.mutation.max(wait_for));
            }
        }
        Ok((here, wait_for))
    }

    /// Retains payloads that are about to be read or are still being written, and reports which are stored.
    pub(super) async fn keep(self: &Rc<Self>, payloads: &[PayloadId]) -> Result<Reply> {
        let now = self.runtime.now();
        for payload in payloads {
            let mut state = self.state.borrow_mut();
            state.readers.note(*payload, now);
            state.staging.entry(*payload).and_modify(|staging| staging.touched = now);
        }
        self.holds(payloads).await
    }

    /// Treats a payload as missing for every record that references it, so that healing replaces
    /// it.
    pub(super) async fn mark_shard_corrupt(
        self: &Rc<Self>,
        payload: PayloadId,
        key: Key,
    ) -> Result<Reply> {
        self.load_payload_row(payload).await?;
        let named_by = {
            let state = self.state.borrow();
            let names = state.index.payload(payload).names.iter();
            names.chain([&key]).cloned().collect::<Vec<Key>>()
        };
        let needs = RequiredRows { keys: &named_by, ..RequiredRows::payload(&payload) };
        let bound = |state: &State| state.mark_corrupt_bound(&named_by);
        self.change(&needs, bound, |state, number| state.mark_corrupt(payload, &named_by, number))
            .await
    }

    /// Applies a change that cannot be refused, and replies when it is durable.
    async fn change(
        self: &Rc<Self>,
        needs: &RequiredRows<'_>,
        bound: impl Fn(&State) -> (usize, usize),
        change: impl FnOnce(&mut State, u64) -> Mutation,
    ) -> Result<Reply> {
        let reservation = self.reserve(needs, bound).await?;
        let number = self.journal.last() + 1;
        let mutation = change(&mut self.state.borrow_mut(), number);
        if mutation.is_empty() {
            return Ok(Reply::Done);
        }
        self.append_if_any(reservation, mutation, number, true);
        self.durable(number).await?;
        Ok(Reply::Done)
    }

    pub(super) async fn read_small(self: &Rc<Self>, payload: PayloadId) -> Result<SmallShard> {
        self.load_payload_row(payload).await?;
        let (place, mutation, wants_mirror, _pin) = {
            let mut state = self.state.borrow_mut();
            let held = state.index.held(payload).ok_or(Error::PayloadMissing { payload })?;
            let (place, mutation) = (held.place.clone(), held.mutation);
            let pin = match &place {
                PayloadLocation::Stored(StoredLocation::Packed { at, .. }) => {
                    Some(self.pin(&mut state, *at))
                }
                _ => None,
            };
            (place, mutation, state.wants_mirror(payload), pin)
        };
        self.durable(mutation).await?;
        let stored = match place {
            PayloadLocation::Journal { checksum, bytes } => {
                return Ok(SmallShard { checksum, bytes });
            }
            PayloadLocation::Stored(stored) => stored,
        };
        if !wants_mirror {
            return read_packed(&*self.storage, payload, &stored, 0).await;
        }
        let (shard, intact) = Box::pin(read_either(&*self.storage, payload, &stored)).await?;
        if intact < 2 {
            self.mirror_writer.queue(self, payload);
        }
        Ok(shard)
    }

    /// Reads a small shard, and verifies its checksum.
    pub(super) async fn read_verified(self: &Rc<Self>, payload: PayloadId) -> Result<SmallShard> {
        let shard = self.read_small(payload).await?;
        verify_small(payload, &shard, BlockIndex(0)).map(|_| shard)
    }

    /// Reads blocks of one run, with their checksums. A read from the start of the run never uses
    /// cached checksums. Healing reads that way, so it sees what the device holds.
    pub(super) async fn read_run(
        self: &Rc<Self>,
        payload: PayloadId,
        first_block: u64,
        blocks: u64,
        keeps: bool,
    ) -> Result<Reply> {
        self.load_payload_row(payload).await?;
        let (run, from) = (first_block / RUN_BLOCKS, first_block % RUN_BLOCKS);
        let (start, run_blocks, cached, wait_for, _pin) = {
            let mut state = self.state.borrow_mut();
            let held = state.index.held(payload);
            let (data_blocks, extents) = match held.map(|held| &held.place) {
                Some(PayloadLocation::Stored(StoredLocation::Runs { data_blocks, extents })) => {
                    (data_blocks, &extents[..])
                }
                _ => state.staged_run(payload, run).ok_or(Error::PayloadMissing { payload })?,
            };
            let end = first_block.checked_add(blocks).filter(|end| end <= data_blocks);
            let one_run = end.is_some_and(|end| split_by_run(first_block..end).count() == 1);
            if !one_run {
                return Err(Error::Limit { what: "blocks of the run", limit: *data_blocks });
            }
            let is_last = end == Some(*data_blocks);
            let start = block_of(extents, checksum_block(run));
            let run_blocks = (data_blocks - run * RUN_BLOCKS).min(RUN_BLOCKS);
            let mutation = held.map_or(0, |held| held.mutation);
            if keeps && !is_last {
                state.readers.note(payload, self.runtime.now());
            }
            let cached = match from {
                0 => None,
                _ => state.index.cached_checksums(payload, run, from..from + blocks),
            };
            (start, run_blocks, cached, mutation, self.pin(&mut state, start))
        };
        self.durable(wait_for).await?;
        let location = RunLocation { payload, run, start, run_blocks };
        if let Some(checksums) = cached {
            let buffer = location.read(&*self.storage, 1 + from, blocks).await?;
            let read = RunRead { buffer, data_start_blocks: 0, checksums, crcs: None };
            return Ok(Reply::Run(read));
        }
        self.read_with_checksum_block(location, from, blocks).await.map(Reply::Run)
    }

    /// Reads the checksum block and `blocks` data blocks: in one read, or in two concurrent ones.
    async fn read_with_checksum_block(
        &self,
        location: RunLocation,
        from: u64,
        blocks: u64,
    ) -> Result<RunRead> {
        let read = |first, blocks| location.read(&*self.storage, first, blocks);
        let (head, buffer, data_start_blocks) = if from <= READ_GAP_BLOCKS {
            (None, read(0, 1 + from + blocks).await?, 1 + from)
        } else {
            let (head, data) = futures_util::join!(read(0, 1), read(1 + from, blocks));
            (Some(head?), data?, 0)
        };
        let block = location.parse(&head.as_ref().unwrap_or(&buffer)[..BLOCK_BYTES])?;
        // Cache the checksums only for partial reads. A whole run is read together with its
        // checksums anyway, and sequential reads would evict the entries that range reads need.
        if blocks < location.run_blocks {
            self.state.borrow_mut().index.cache_checksums(block, location.start);
        }
        let checksums = block.checksums(from..from + blocks);
        Ok(RunRead { buffer, data_start_blocks, checksums, crcs: None })
    }

    pub(super) fn pin(self: &Rc<Self>, state: &mut State, at: BlockIndex) -> Pin<R, S> {
        Pin { drive: Rc::clone(self), at: state.segments.pin(at).then_some(at) }
    }
}

/// The location of one run of a shard: a checksum block followed by its data blocks.
#[derive(Clone, Copy)]
struct RunLocation {
    payload: PayloadId,
    run: u64,
    /// The address of the run's checksum block.
    start: BlockIndex,
    run_blocks: u64,
}

impl RunLocation {
    /// Reads `blocks` blocks from `first` on. Block 0 is the checksum block.
    async fn read(self, storage: &impl Storage, first: u64, blocks: u64) -> Result<Buffer> {
        let at = self.start.plus(BlockCount(first));
        let (buffer, result) = storage.read(at, Buffer::unwritten(BlockCount(blocks))).await;
        result.map(|()| buffer)
    }

    /// Fails unless `block` is the checksum block of this run.
    fn parse(self, block: &[u8]) -> Result<RunChecksums<'_>> {
        let parsed = RunChecksums::parse(block).ok().filter(|parsed| {
            parsed.payload() == self.payload
                && parsed.run() == self.run
                && parsed.blocks() == self.run_blocks
        });
        parsed.ok_or(Error::Corrupt { what: "checksum block", at: self.start })
    }
}

/// The address of `block` of a shard stored in `extents`, counting checksum blocks.
pub(super) fn block_of(extents: &[Extent], mut block: u64) -> BlockIndex {
    for extent in extents {
        if block < extent.length.0 {
            return extent.start.plus(BlockCount(block));
        }
        block -= extent.length.0;
    }
    unreachable!("the block lies within the shard");
}

/// The address of a shard's `run`, whose `length` includes its checksum block. A run never spans
/// extents.
pub(super) fn place_of_run(extents: &[Extent], run: u64, length: BlockCount) -> BlockIndex {
    let at = block_of(extents, checksum_block(run));
    let fits = |extent: &Extent| extent.contains(at) && at.plus(length) <= extent.end();
    assert!(extents.iter().any(fits), "run {run} of {length:?} would leave its place: {extents:?}");
    at
}

impl State {
    /// Adds the freed payloads to mutation `number`. Their space is reusable once that is durable.
    pub(super) fn release(
        &mut self,
        freed: impl IntoIterator<Item = (PayloadId, StoredPayload)>,
        mutation: &mut Mutation,
        number: u64,
    ) {
        for (payload, held) in freed {
            mutation.push(&Entry::Freed { payload });
            if let PayloadLocation::Stored(stored) = held.place {
                self.note_departure((payload, &held.origin.key), &stored, number);
                self.release_stored(&stored, number);
            }
        }
    }

    fn mark_corrupt_bound(&self, needed_by: &[Key]) -> (usize, usize) {
        let keys = needed_by.iter().map(|key| {
            key.as_bytes().len() + self.index.key(key).map_or(0, |state| state.encoded_bytes())
        });
        (keys.clone().count(), keys.sum())
    }

    /// Treats the payload as missing, and marks the keys that need it as unsettled. Does nothing if
    /// the payload is already marked or is not stored here.
    fn mark_corrupt(&mut self, payload: PayloadId, needed_by: &[Key], number: u64) -> Mutation {
        let mut mutation = Mutation::default();
        if !self.index.mark_corrupt(payload) {
            return mutation;
        }
        let (set, position) = (self.superblock.set.0, self.superblock.position);
        tracing::warn!(set, position, %payload, "shard is corrupt; it is healed if the object has parity");
        for key in needed_by {
            let updated = self.index.update(key, |state| state.unsettle());
            if updated.changed {
                self.index.push_key_entry(key, &mut mutation);
                self.index.set_mutation(key, number);
            }
        }
        mutation
    }

    /// Frees a payload's space. It becomes reusable once mutation `freed_by` is durable.
    pub(super) fn release_stored(&mut self, stored: &StoredLocation, freed_by: u64) {
        match stored {
            StoredLocation::Runs { extents, .. } => {
                for extent in extents {
                    self.segments.release_runs(*extent, freed_by);
                }
            }
            StoredLocation::Packed { at, bytes, is_mirrored, .. } => {
                self.segments.release(*at, packed_bytes(u64::from(*bytes), *is_mirrored), freed_by);
            }
        }
    }
}
