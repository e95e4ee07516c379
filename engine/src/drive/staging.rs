//! Stages payloads on a drive.
//!
//! A large shard takes three steps: open, write, and seal, which finalises it. Before the seal it
//! is not durable and only [`Staging`] tracks its extents, so a restart discards it. The seal
//! flushes the data and then journals its location. For a shard of one run, one request takes all
//! three steps ([`whole`]). A small shard is stored inline in the journal, unless
//! [`super::direct_shards`] applies.
//!
//! A segment write runs to completion in its own task even if its caller is gone, and the extent is
//! not freed earlier. A written run is readable before the seal, so the writer can use it to
//! reconstruct another drive's shard.
//!
//! Opening a shard that is already being staged restarts it: the first writer has abandoned this
//! drive, and its remaining writes may be lost.

mod shorten;
mod whole;

use std::rc::Rc;
use std::time::Duration;

use super::payload::place_of_run;
use super::verify::small_is_intact;
use super::{Drive, State};
use crate::buffer::SharedBuffer;
use crate::checksum::{RUN_BLOCKS, extent_blocks};
use crate::error::{Error, Result};
use crate::format::{Extent, Origin, StoredLocation};
use crate::index::memory::RequiredRows;
use crate::index::{PayloadLocation, StoredPayload};
use crate::journal::{Mutation, Reservation};
use crate::progress::Progress;
use crate::record::SMALL_SHARD_BYTES_MAX;
use crate::request::{Reply, SmallShard};
use crate::seam::{Moment, Runtime, Storage, WriteSync};
use crate::segment::{AllocationResult, Stream};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex, Key, Keyspace, OperationId, PayloadId};

/// The longest shard: a part of the maximum size, stored on a single data shard.
pub const SHARD_BLOCKS_MAX: u64 = (5 << 30) / BLOCK_BYTES as u64 + 1;

/// How long a stopping node waits for unsealed shards, the idle time after which one counts as
/// abandoned, and the polling interval.
const DRAIN_MAX: Duration = Duration::from_secs(10);
const DRAIN_IDLE: Duration = Duration::from_secs(3);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A writer that waits for its client renews its unsealed shards at this interval, with `Keep`.
pub const STAGING_RENEWAL: Duration = Duration::from_secs(60);
/// A writer opens a shard only once it has the first run, so one that stays empty for this long is abandoned.
const UNWRITTEN_AFTER: Duration = Duration::from_secs(30);

/// Compaction moves an unsealed shard only after this time without a write, because a write voids the copy.
const MOVABLE_AFTER: Duration = Duration::from_secs(1);

/// The name of the system key under which the buffered (spooled) chunks of slow uploads are staged.
/// No record is ever written under this key.
pub const SPOOL_KEY_NAME: &[u8] = b"spool";

/// The same for the writes by which a move measures latency.
pub const PROBE_KEY_NAME: &[u8] = b"probe";

pub(super) fn is_probe(key: &Key) -> bool {
    key.space() == Keyspace::System && key.name() == PROBE_KEY_NAME
}

fn is_spool(key: &Key) -> bool {
    key.space() == Keyspace::System && key.name() == SPOOL_KEY_NAME
}

/// What opening a shard does if it is already being staged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfStaged {
    Restart,
    /// Keeps the staging, unless one of its writes has failed.
    Join,
}

/// A shard that is being staged.
pub(super) struct Staging {
    pub(super) origin: Origin,
    data_blocks: u64,
    extents: Box<[Extent]>,
    /// Whether its writes go through the [`super::healing_queue`].
    is_healing: bool,
    /// For each run of the shard (up to 256 data blocks and their checksum block), whether its
    /// write has completed.
    written: Vec<bool>,
    /// One past the highest run number for which a write has begun. Only blocks from this run on
    /// may be freed when the shard is shortened.
    untouched_from: u64,
    pub(super) in_flight: u32,
    /// Whether a seal has begun, so that further writes are refused.
    sealing: bool,
    /// Distinguishes stagings with the same payload id.
    number: u64,
    failure: Option<Error>,
    /// When it was opened, or last written or renewed.
    pub(super) touched: Moment,
    /// Whether it was discarded. Its extents are released when the last write completes.
    pub(super) discarded: bool,
    /// Counts the completed writes.
    over: Rc<Progress>,
}

/// One extent of an unsealed shard, as it was when compaction began to copy it.
pub(super) struct UnsealedExtent {
    pub(super) extent: Extent,
    /// The extents of the shard before this one.
    pub(super) before: Vec<Extent>,
    /// Which runs of the whole shard are written.
    pub(super) written: Vec<bool>,
    /// The staging's number, and how many of its writes had ended.
    revision: (u64, u64),
}

/// The state of a staged shard when it is to be finalised.
enum StagingStatus {
    /// Already sealed, by the mutation with this number.
    Sealed(u64),
    /// Writes are in flight. Holds the counter of completed writes, and its current value.
    Writing(Rc<Progress>, u64),
    Written,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Waits a bounded time until the shards that are being written now are sealed. A node does so before it stops: their
    /// writers may have no shard to spare, because another node has just restarted.
    pub async fn drain_staging(self: Rc<Self>) {
        let (began, last) = (self.runtime.now(), self.state.borrow().stagings);
        loop {
            let now = self.runtime.now();
            let is_awaited = |staging: &Staging| {
                staging.number <= last
                    && !staging.discarded
                    && now.since(staging.touched) < DRAIN_IDLE
            };
            let is_drained = !self.state.borrow().staging.values().any(is_awaited);
            if is_drained || now.since(began) >= DRAIN_MAX {
                return;
            }
            self.runtime.sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    pub(super) async fn stage_open(
        self: &Rc<Self>,
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        length_blocks: u64,
        if_staged: IfStaged,
    ) -> Result<Reply> {
        if !(1..=SHARD_BLOCKS_MAX).contains(&length_blocks) {
            return Err(Error::Limit { what: "blocks of a shard", limit: SHARD_BLOCKS_MAX });
        }
        self.load_rows(&RequiredRows { payloads: &[payload], ..RequiredRows::key(&key) }).await?;
        let joins =
            |state: &State| if_staged == IfStaged::Join && state.can_join(payload, length_blocks);
        if self.state.borrow().index.sound(payload).is_some() || joins(&self.state.borrow()) {
            return Ok(Reply::Done);
        }
        let is_repair = self.state.borrow().is_repair(payload, &key, operation);
        let allocate = |state: &mut State, durable| {
            if !is_repair && state.announced_free() < extent_blocks(BlockCount(length_blocks)) {
                return Ok(AllocationResult::Full);
            }
            let reserve = if is_repair { state.checkpoint_reserve() } else { state.put_reserve() };
            if !is_spool(&key) {
                return state.segments.allocate_runs(length_blocks, reserve, durable);
            }
            let length = extent_blocks(BlockCount(length_blocks));
            Ok(match state.segments.allocate(Stream::Spool, length, reserve, durable)? {
                AllocationResult::Here(extent) => AllocationResult::Here([extent].into()),
                AllocationResult::Grow => AllocationResult::Grow,
                AllocationResult::Full => AllocationResult::Full,
            })
        };
        let extents = self.space.allocate(self, allocate).await?;
        let recalled = self.load_payload_row(payload).await;
        let mut state = self.state.borrow_mut();
        if recalled.is_err() || joins(&state) {
            state.release_unsealed(&extents);
            return recalled.map(|()| Reply::Done);
        }
        state.discard_staging(payload);
        let life = state.superblock.life;
        state.stagings += 1;
        if state.staging.contains_key(&payload) || state.index.sound(payload).is_some() {
            state.release_unsealed(&extents);
            return Err(Error::Unavailable { reason: "the payload is being staged" });
        }
        let staging = Staging {
            origin: Origin { key, operation, life },
            data_blocks: length_blocks,
            extents,
            is_healing: is_repair || self.is_learner(state.superblock.position),
            written: vec![false; length_blocks.div_ceil(RUN_BLOCKS) as usize],
            untouched_from: 0,
            in_flight: 0,
            sealing: false,
            number: state.stagings,
            failure: None,
            touched: self.runtime.now(),
            discarded: false,
            over: Rc::default(),
        };
        state.staging.insert(payload, staging);
        Ok(Reply::Done)
    }

    /// A learner gets a shard before its record, and so cannot tell healing from a client's upload.
    fn is_learner(&self, position: u8) -> bool {
        self.installed.borrow().drives.get(usize::from(position)).is_some_and(|it| !it.voting)
    }

    pub(super) async fn stage_write(
        self: &Rc<Self>,
        payload: PayloadId,
        run: u64,
        buffer: SharedBuffer,
    ) -> Result<Reply> {
        let mut queued = None;
        if self.state.borrow().staging.get(&payload).is_some_and(|staging| staging.is_healing) {
            queued = Some(self.healing_queue.admit(buffer.length_blocks(), &self.runtime).await);
            // The drive may have been closed meanwhile.
            self.check_writable()?;
        }
        self.load_payload_row(payload).await?;
        let (at, over, number) = {
            let mut state = self.state.borrow_mut();
            if state.index.sound(payload).is_some() {
                return Ok(Reply::Done);
            }
            let staging = state.staged(payload)?;
            let at = staging.place_of(run, &buffer)?;
            staging.in_flight += 1;
            staging.untouched_from = staging.untouched_from.max(run + 1);
            (at, Rc::clone(&staging.over), run)
        };
        let drive = Rc::clone(self);
        let done = Rc::new(Progress::default());
        let task_progress = Rc::clone(&done);
        self.runtime.spawn(async move {
            let write = async {
                let result = drive.storage.write(at, buffer, WriteSync::Cached).await;
                drop(queued);
                let now = drive.runtime.now();
                drive.state.borrow_mut().write_over(payload, number, at, &result, now);
                over.advance(over.reached() + 1);
                result
            };
            let panicked = |error: Error| {
                over.fail(error.clone());
                Err(error)
            };
            let result = drive.contain(write, panicked).await;
            match result {
                Ok(()) => task_progress.advance(1),
                Err(error) => task_progress.fail(error),
            }
        });
        done.wait(1).await?;
        Ok(Reply::Done)
    }

    pub(super) async fn stage_seal(self: &Rc<Self>, payload: PayloadId) -> Result<Reply> {
        loop {
            self.load_payload_row(payload).await?;
            let before = self.state.borrow_mut().before_seal(payload)?;
            match before {
                StagingStatus::Sealed(mutation) => {
                    self.durable(mutation).await?;
                    return Ok(Reply::Done);
                }
                StagingStatus::Writing(over, seen) => over.wait(seen + 1).await?,
                StagingStatus::Written => break,
            }
        }
        let staging = self.state.borrow_mut().begin_seal(payload)?;
        self.flush().await?;
        let bound = |state: &State| {
            let staging = state.staging.get(&payload);
            let extents = staging.map_or(0, |staging| staging.extents.len());
            (1, extents * 16 + staging.map_or(0, |staging| staging.origin.key.as_bytes().len()))
        };
        let reservation = self.reserve(&RequiredRows::payload(&payload), bound).await?;
        let number = self.journal.last() + 1;
        let mutation = {
            let mut state = self.state.borrow_mut();
            // Another seal may have come first, or the payload may be gone.
            match state.index.sound(payload) {
                Some(_) => Mutation::default(),
                None => state.seal(payload, staging, number)?,
            }
        };
        self.append_if_any(reservation, mutation, number, true);
        let wait_for = self.state.borrow().index.held(payload).map_or(number, |held| held.mutation);
        self.durable(wait_for).await?;
        Ok(Reply::Done)
    }

    /// Stages a small shard in the journal. Returns the mutation that must be durable before the
    /// reply.
    pub(super) fn stage_small(
        self: &Rc<Self>,
        room: Reservation<R, S>,
        payload: PayloadId,
        key: Key,
        operation: OperationId,
        shard: SmallShard,
    ) -> Result<u64> {
        if shard.bytes.len() as u64 > SMALL_SHARD_BYTES_MAX {
            return Err(Error::Limit {
                what: "bytes of a small shard",
                limit: SMALL_SHARD_BYTES_MAX,
            });
        }
        if !small_is_intact(payload, &shard) {
            return Err(Error::Unavailable { reason: "the received shard failed its checksum" });
        }
        let number = self.journal.last() + 1;
        let mut mutation = Mutation::default();
        let wait_for = {
            let mut state = self.state.borrow_mut();
            match state.index.sound(payload) {
                Some(held) => held.mutation,
                None => {
                    state.segments.collect(self.journal.durable_reached());
                    let has_room = match state.is_repair(payload, &key, operation) {
                        true => state.segments.free() >= state.checkpoint_reserve(),
                        false => state.takes_small_objects(),
                    };
                    if !has_room {
                        return Err(state.full());
                    }
                    let life = state.superblock.life;
                    let origin = Origin { key, operation, life };
                    let place =
                        PayloadLocation::Journal { checksum: shard.checksum, bytes: shard.bytes };
                    let held = StoredPayload { origin, place, mutation: number };
                    state.hold(payload, held, &mut mutation);
                    number
                }
            }
        };
        self.append_if_any(room, mutation, number, true);
        Ok(wait_for)
    }
}

impl Staging {
    /// The address for `run`, if `buffer` is valid for it.
    fn place_of(&self, run: u64, buffer: &SharedBuffer) -> Result<BlockIndex> {
        let runs = self.written.len() as u64;
        if run >= runs {
            return Err(Error::Limit { what: "runs of the shard", limit: runs });
        }
        let blocks = 1 + (self.data_blocks - run * RUN_BLOCKS).min(RUN_BLOCKS);
        if buffer.length_blocks().0 != blocks {
            return Err(Error::Limit { what: "blocks of the run", limit: blocks });
        }
        if self.sealing {
            return Err(Error::Unavailable { reason: "the payload is being finalised" });
        }
        Ok(place_of_run(&self.extents, run, BlockCount(blocks)))
    }

    /// A value that changes with every write, so that compaction can detect a stale copy. `None`
    /// while a write is in flight, or the shard is being sealed or discarded.
    fn revision(&self) -> Option<(u64, u64)> {
        let is_at_rest = self.in_flight == 0 && !self.sealing && !self.discarded;
        is_at_rest.then(|| (self.number, self.over.reached()))
    }

    /// Whether compaction may move the shard now. Spooled chunks are never moved: they have
    /// segments of their own, which become empty without compaction.
    fn is_movable(&self, now: Moment) -> bool {
        self.revision().is_some()
            && !is_spool(&self.origin.key)
            && now.since(self.touched) >= MOVABLE_AFTER
    }

    fn check_whole(&self) -> Result<()> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        if !self.written.iter().all(|&written| written) {
            return Err(Error::Unavailable { reason: "runs of the shard were not written" });
        }
        Ok(())
    }
}

impl State {
    /// The data blocks and extents of an unsealed shard, if run `run` of it is written.
    pub(super) fn staged_run(&self, payload: PayloadId, run: u64) -> Option<(&u64, &[Extent])> {
        let staging = self.staging.get(&payload).filter(|staging| !staging.discarded)?;
        let is_written = staging.written.get(usize::try_from(run).ok()?) == Some(&true);
        is_written.then_some((&staging.data_blocks, &staging.extents))
    }

    fn staged(&mut self, payload: PayloadId) -> Result<&mut Staging> {
        self.staging
            .get_mut(&payload)
            .filter(|staging| !staging.discarded)
            .ok_or(Error::PayloadMissing { payload })
    }

    fn before_seal(&mut self, payload: PayloadId) -> Result<StagingStatus> {
        if let Some(held) = self.index.sound(payload) {
            return Ok(StagingStatus::Sealed(held.mutation));
        }
        let staging = self.staged(payload)?;
        if staging.in_flight == 0 {
            return Ok(StagingStatus::Written);
        }
        Ok(StagingStatus::Writing(Rc::clone(&staging.over), staging.over.reached()))
    }

    /// Whether the payload is being healed, and so may use the reserve: a record references it, or
    /// its operation's record is already stored, as for a part that a manifest lists.
    fn is_repair(&self, payload: PayloadId, key: &Key, operation: OperationId) -> bool {
        let mut records = self.index.key(key).into_iter().flat_map(|state| state.records());
        self.index.is_named(payload) || records.any(|record| record.operation() == operation)
    }

    pub(super) fn unsealed_extents(&self) -> impl Iterator<Item = Extent> {
        self.staging.values().flat_map(|staging| staging.extents.iter().copied())
    }

    /// The extents of the unsealed shards that compaction cannot move now.
    pub(super) fn busy_extents(&self, now: Moment) -> impl Iterator<Item = Extent> {
        let busy = self.staging.values().filter(move |staging| !staging.is_movable(now));
        busy.flat_map(|staging| staging.extents.iter().copied())
    }

    /// The unsealed shards with an extent in `segment`.
    pub(super) fn unsealed_in(&self, segment: Extent) -> Vec<PayloadId> {
        let is_in = |it: &Staging| it.extents.iter().any(|extent| segment.contains(extent.start));
        self.staging.iter().filter(|(_, it)| is_in(it)).map(|(payload, _)| *payload).collect()
    }

    /// The first extent of an unsealed shard in `segment`, if it can be copied now.
    pub(super) fn begin_move(&self, payload: PayloadId, segment: Extent) -> Option<UnsealedExtent> {
        let staging = self.staging.get(&payload).filter(|it| !is_spool(&it.origin.key))?;
        let at = staging.extents.iter().position(|extent| segment.contains(extent.start))?;
        Some(UnsealedExtent {
            extent: staging.extents[at],
            before: staging.extents[..at].to_vec(),
            written: staging.written.clone(),
            revision: staging.revision()?,
        })
    }

    /// Whether the shard has not been written, sealed or discarded since [`Self::begin_move`].
    pub(super) fn is_unchanged(&self, payload: PayloadId, from: &UnsealedExtent) -> bool {
        self.staging.get(&payload).and_then(Staging::revision) == Some(from.revision)
    }

    /// Replaces an extent of an unchanged shard by its `copy`, which the seal makes durable.
    pub(super) fn end_move(&mut self, payload: PayloadId, from: &UnsealedExtent, copy: &[Extent]) {
        assert!(self.is_unchanged(payload, from), "payload {payload} changed while it was copied");
        let extents = &mut self.staging.get_mut(&payload).expect("it is unchanged").extents;
        let at = from.before.len();
        assert_eq!(extents[at], from.extent, "only compaction moves payload {payload}");
        *extents = [&extents[..at], copy, &extents[at + 1..]].concat().into();
        self.release_unsealed(&[from.extent]);
    }

    pub(super) fn release_unsealed(&mut self, extents: &[Extent]) {
        extents.iter().for_each(|extent| self.segments.release_runs(*extent, 0));
    }

    /// Discards the shards that were opened and never written. Others wait for the orphan sweep,
    /// because writers of earlier releases do not renew them.
    pub(super) fn discard_abandoned(&mut self, now: Moment) {
        let abandoned = self.staging.iter().filter(|(_, it)| {
            now.since(it.touched) >= UNWRITTEN_AFTER && !it.written.contains(&true)
        });
        for payload in abandoned.map(|(payload, _)| *payload).collect::<Vec<_>>() {
            self.discard_staging(payload);
        }
    }

    fn write_over(
        &mut self,
        payload: PayloadId,
        run: u64,
        at: BlockIndex,
        result: &Result<()>,
        now: Moment,
    ) {
        if result.is_err() {
            self.segments.spoil(at);
        }
        let staging = self.staging.get_mut(&payload).expect("it stays while a write is in flight");
        staging.in_flight -= 1;
        staging.touched = now;
        match result {
            Ok(()) => staging.written[run as usize] = true,
            Err(error) => staging.failure = Some(error.clone()),
        }
        if staging.discarded && staging.in_flight == 0 {
            self.release_staging(payload);
        }
    }

    /// Discards a staged shard. Its space is released once no write is in flight.
    pub(super) fn discard_staging(&mut self, payload: PayloadId) {
        let Some(staging) = self.staging.get_mut(&payload) else { return };
        staging.discarded = true;
        if staging.in_flight == 0 {
            self.release_staging(payload);
        }
    }

    fn release_staging(&mut self, payload: PayloadId) {
        let staging = self.staging.remove(&payload).expect("it is there");
        match is_spool(&staging.origin.key) {
            // Do not offer a spooled chunk's space as a reusable hole: a shard placed there would
            // keep the segment from becoming empty.
            true => self.release_frames(staging.extents),
            false => self.release_unsealed(&staging.extents),
        }
    }

    /// Stops accepting writes to a complete shard, and returns its staging number.
    fn begin_seal(&mut self, payload: PayloadId) -> Result<u64> {
        let staging = self.staged(payload)?;
        assert_eq!(staging.in_flight, 0, "a seal waits for the writes before it");
        staging.check_whole()?;
        staging.sealing = true;
        Ok(staging.number)
    }

    /// Adds a payload to the index and to `mutation`. It may replace a corrupt one.
    pub(super) fn hold(
        &mut self,
        payload: PayloadId,
        held: StoredPayload,
        mutation: &mut Mutation,
    ) {
        mutation.push(&held.place.entry(payload, held.origin.clone()));
        let number = held.mutation;
        if let Some(StoredPayload { place: PayloadLocation::Stored(stored), origin, .. }) =
            self.index.hold(payload, held)
        {
            self.note_departure((payload, &origin.key), &stored, number);
            self.release_stored(&stored, number);
        }
    }

    /// Adds a staged shard to the index as mutation `number`. Fails unless its staging number is
    /// `flushed`, since a restarted staging has not been flushed.
    fn seal(&mut self, payload: PayloadId, flushed: u64, number: u64) -> Result<Mutation> {
        if self.staged(payload)?.number != flushed {
            return Err(Error::PayloadMissing { payload });
        }
        let staging = self.staging.remove(&payload).expect("found above");
        assert_eq!(staging.in_flight, 0, "payload {payload} is sealed while it is written");
        let stored =
            StoredLocation::Runs { data_blocks: staging.data_blocks, extents: staging.extents };
        let place = PayloadLocation::Stored(stored);
        let mut mutation = Mutation::default();
        let held = StoredPayload { origin: staging.origin, place, mutation: number };
        self.hold(payload, held, &mut mutation);
        Ok(mutation)
    }
}
