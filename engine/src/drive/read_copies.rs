//! Reads, writes and evicts a drive's [read copies](crate::read_copy).
//!
//! One job does all writes and evictions, so at most one write is in flight. An offer that finds the
//! queue full is dropped, and the key's next read repeats it. An offer of training data waits briefly.

mod persistence;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::job::Job;
use super::opening::{SEGMENT_BLOCKS_MIN, SEGMENTS_MIN};
use super::{Drive, State};
use crate::buffer::Buffer;
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::read_copy::directory::{self, copy_blocks};
use crate::read_copy::table::{KeyHash, Limits, StoredCopy};
use crate::read_copy::{OfferReason, READ_COPY_BYTES_MAX, ReadCopy, ReadCopyState};
use crate::request::Reply;
use crate::seam::{Moment, Runtime, Storage, WriteSync};
use crate::units::{BlockCount, BlockIndex, Key, PayloadId};
use persistence::Persistence;

/// Read copies occupy at most `capacity / CAPACITY_DIVISOR`. The same amount limits the bytes
/// written per day.
const CAPACITY_DIVISOR: u64 = 4;
/// Read copies also occupy at most `headroom / HEADROOM_DIVISOR`, where the headroom is the empty
/// space available to new objects.
const HEADROOM_DIVISOR: u64 = 2;
/// The segments of the shortest length that read copies leave to the second drive of a reshape. Only a
/// file system below 2 GiB needs them: the spare of a larger one suffices.
const TWIN_SEGMENTS: u64 = SEGMENTS_MIN + 2;
/// The size limit of the queue, and therefore of one write.
const QUEUED_BLOCKS_MAX: BlockCount = BlockCount(256);
/// How long an offer of training data waits for room in the queue. It holds its connection's credit meanwhile.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(20);
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ReadCopier<R> {
    job: Rc<Job<R>>,
    queue: RefCell<VecDeque<Offer>>,
    evicted_at: Cell<Moment>,
    /// Whether writing a copy has failed. No further copies are written then, because each failed
    /// write makes a segment unusable until the drive is reopened.
    has_failed: Cell<bool>,
    persistence: Persistence,
}

struct Offer {
    key: KeyHash,
    copy: ReadCopy,
    is_training_data: bool,
}

impl Offer {
    fn blocks(&self) -> BlockCount {
        copy_blocks(self.copy.bytes.len() as u64)
    }

    /// Whether the drive has a copy that this one must not replace.
    fn is_redundant(&self, state: &State) -> bool {
        let stored = state.read_copy(self.key);
        stored.is_some_and(|stored| !self.is_training_data || stored.payload == self.copy.payload)
    }
}

impl<R: Runtime> ReadCopier<R> {
    pub(super) fn new(job: Rc<Job<R>>) -> Self {
        let (queue, evicted_at, has_failed, persistence) = Default::default();
        Self { job, queue, evicted_at, has_failed, persistence }
    }

    /// Answers a read. `None` if a copy has to be read from the storage.
    pub(super) fn try_read(
        &self,
        drive: &Drive<R, impl Storage>,
        key: &Key,
        bytes_max: u32,
    ) -> Option<Reply> {
        let (key, now) = (KeyHash::of(key), drive.runtime.now());
        let state = &mut *drive.state.borrow_mut();
        if let Some(copy) = state.read_copy(key) {
            state.read_copies.note_hit(copy, now);
            return (copy.bytes > bytes_max).then_some(Reply::ReadCopy(ReadCopyState::Present));
        }
        let is_wanted = state.read_copies.note_miss(key)
            && self.has_room(state)
            && state.read_copies.may_write(state.read_copy_limits(), now);
        state.index.set_read_copy_memory(state.read_copies.memory_bytes());
        Some(Reply::ReadCopy(if is_wanted { ReadCopyState::Wanted } else { ReadCopyState::Absent }))
    }

    /// Whether a copy of any length can be stored.
    fn has_room(&self, state: &mut State) -> bool {
        let limits = state.read_copy_limits();
        !self.has_failed.get()
            && state.read_copies.has_room(copy_blocks(READ_COPY_BYTES_MAX), limits)
    }

    /// Keeps the copy of a payload of training data from becoming idle, or asks for one.
    pub(super) fn keep(
        &self,
        drive: &Drive<R, impl Storage>,
        key: &Key,
        payload: PayloadId,
    ) -> Result<ReadCopyState> {
        if self.is_restoring() {
            return Err(Error::Unavailable {
                reason: "the drive is still loading its read copies",
            });
        }
        let state = &mut *drive.state.borrow_mut();
        Ok(match state.read_copy(KeyHash::of(key)).filter(|copy| copy.payload == payload) {
            Some(copy) => {
                state.read_copies.note_training_data(copy, drive.runtime.now());
                ReadCopyState::Present
            }
            None if self.has_room(state) => ReadCopyState::Wanted,
            None => ReadCopyState::Absent,
        })
    }

    pub(super) async fn read(
        &self,
        drive: &Drive<R, impl Storage>,
        key: &Key,
        bytes_max: u32,
    ) -> Result<Reply> {
        if let Some(reply) = self.try_read(drive, key, bytes_max) {
            return Ok(reply);
        }
        let key = KeyHash::of(key);
        let copy = drive.state.borrow().read_copy(key).expect("it was just found");
        let length = BlockCount::covering(copy.bytes.into());
        let (buffer, result) = drive.storage.read(copy.at, Buffer::unwritten(length)).await;
        result.inspect_err(|_| drive.state.borrow_mut().read_copies.forget(key))?;
        let state = &mut *drive.state.borrow_mut();
        // A read does not pin its segment, which may hold other data by now.
        if state.read_copy(key).is_none_or(|now| (now.at, now.payload) != (copy.at, copy.payload)) {
            return Ok(Reply::ReadCopy(ReadCopyState::Absent));
        }
        let StoredCopy { payload, checksum, bytes, is_unverified, .. } = copy;
        let bytes = Bytes::from_owner(buffer).slice(..bytes as usize);
        let copy = ReadCopy { payload, checksum, bytes };
        if is_unverified && !copy.is_intact() {
            state.read_copies.forget(key);
            return Ok(Reply::ReadCopy(ReadCopyState::Wanted));
        }
        if is_unverified {
            state.read_copies.note_verified(key);
        }
        Ok(Reply::ReadCopy(ReadCopyState::Attached(copy)))
    }

    /// Queues `copy` for writing, unless it is corrupt or redundant, or the queue is full. Only an offer
    /// of training data learns of a full queue.
    pub(super) async fn offer(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
        key: &Key,
        copy: ReadCopy,
        reason: OfferReason,
    ) -> Reply {
        let is_training_data = reason == OfferReason::Training;
        let offer = Offer { key: KeyHash::of(key), copy, is_training_data };
        let fits_queue = || {
            let queued_blocks: u64 = self.queue.borrow().iter().map(|it| it.blocks().0).sum();
            queued_blocks + offer.blocks().0 <= QUEUED_BLOCKS_MAX.0
        };
        if is_training_data && !fits_queue() && !self.is_restoring() {
            let progress = async {
                while !fits_queue() && self.job.is_running() && self.job.next_step().await.is_ok() {
                }
            };
            drive.runtime.timeout(QUEUE_WAIT_MAX, progress).await;
        }
        let mut state = drive.state.borrow_mut();
        if reason == OfferReason::Replacement {
            state.read_copies.forget(offer.key);
        }
        let is_outdated = |it: &Offer| it.key == offer.key && is_training_data;
        self.queue.borrow_mut().retain(|queued| !is_outdated(queued));
        if !fits_queue() {
            return if is_training_data {
                Reply::ReadCopy(ReadCopyState::Wanted)
            } else {
                Reply::Done
            };
        }
        let segment = Extent { start: BlockIndex(0), length: state.segments.segment_length() };
        let is_accepted = (1..=READ_COPY_BYTES_MAX).contains(&(offer.copy.bytes.len() as u64))
            && offer.blocks() <= directory::room_in(segment).length
            && self.queue.borrow().iter().all(|queued| queued.key != offer.key)
            && !offer.is_redundant(&state)
            && !self.has_failed.get()
            && offer.copy.is_intact();
        if is_accepted {
            self.queue.borrow_mut().push_back(offer);
            self.start(drive);
        }
        Reply::Done
    }

    /// Evicts the copies that exceed their limits, unless that was done recently.
    pub(super) fn maintain(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if drive.state.borrow().read_copies.segment_count() > 0 && self.is_eviction_due(drive) {
            self.start(drive);
        }
    }

    fn is_eviction_due(&self, drive: &Drive<R, impl Storage>) -> bool {
        drive.runtime.now().since(self.evicted_at.get()) >= EVICTION_INTERVAL
    }

    fn start(&self, drive: &Rc<Drive<R, impl Storage>>) {
        self.job.start(drive, async |drive| {
            let result = drive.read_copier.run(drive).await;
            drive.read_copier.queue.borrow_mut().clear();
            result
        });
    }

    async fn run(&self, drive: &Rc<Drive<R, impl Storage>>) -> Result<()> {
        while self.persistence.is_restoring() {
            drive.check_writable()?;
            self.restore_some(drive).await;
        }
        loop {
            drive.check_writable()?;
            if self.is_eviction_due(drive) {
                self.evict(drive).await?;
            }
            self.save_if_due(drive).await?;
            let Some(length) = self.admit_next(drive) else {
                self.save_later(drive);
                return Ok(());
            };
            let room = drive.state.borrow().read_copy_room().filter(|room| room.length >= length);
            match room {
                Some(room) => self.write(drive, room.length).await?,
                None if self.borrow_segment(drive).await? => {}
                None => self.queue.borrow_mut().clear(),
            }
            self.job.report_step();
        }
    }

    /// Drops offers until the first is within the limits, and returns its length.
    fn admit_next(&self, drive: &Drive<R, impl Storage>) -> Option<BlockCount> {
        let (state, mut queue) = (&mut *drive.state.borrow_mut(), self.queue.borrow_mut());
        let limits = state.read_copy_limits();
        let may_write = state.read_copies.may_write(limits, drive.runtime.now());
        queue.retain(|offer| may_write || offer.is_training_data);
        queue.front().map(Offer::blocks).filter(|it| state.read_copies.has_room(*it, limits))
    }

    async fn evict(&self, drive: &Drive<R, impl Storage>) -> Result<()> {
        let now = drive.runtime.now();
        self.evicted_at.set(now);
        let evictions = {
            let state = &mut *drive.state.borrow_mut();
            let limits = state.read_copy_limits();
            state.read_copies.evictions(|at| state.segments.is_lent(at), limits, now)
        };
        for start in evictions {
            // Otherwise the copies would be back after a restart.
            if drive.state.borrow().segments.is_lent(start) && !self.has_failed.get() {
                drive.check_writable()?;
                self.write_blocks(drive, start, Buffer::zeroed(BlockCount(1))).await?;
            }
            {
                let state = &mut *drive.state.borrow_mut();
                state.read_copies.evict(start);
                state.segments.end_loan(start);
                state.index.set_read_copy_memory(state.read_copies.memory_bytes());
            }
            drive.yield_now().await;
        }
        Ok(())
    }

    /// Borrows an empty segment for read copies, until other data needs it. Returns whether one was
    /// available.
    async fn borrow_segment(&self, drive: &Rc<Drive<R, impl Storage>>) -> Result<bool> {
        drive.space.make_spare_segment(drive).await?;
        self.evict(drive).await?;
        let state = &mut *drive.state.borrow_mut();
        let (limits, kept) = (state.read_copy_limits(), state.reserve_segments());
        // The counts differ if a borrowed segment was reclaimed during the eviction and the table
        // still lists it.
        let is_table_current = state.read_copies.segment_count() == state.segments.lent_count();
        let is_allowed = is_table_current && state.segments.lent_count() < limits.segments;
        let Some(segment) = is_allowed.then(|| state.segments.lend(kept)).flatten() else {
            return Ok(false);
        };
        state.read_copies.open(segment, drive.runtime.now());
        Ok(true)
    }

    /// Writes the first queued copies, as far as they fit `room`.
    async fn write(&self, drive: &Drive<R, impl Storage>, room: BlockCount) -> Result<()> {
        let (offers, buffer) = self.take_batch(room);
        let mut at = drive.state.borrow_mut().read_copies.allocate(buffer.length_blocks()).start;
        self.write_blocks(drive, at, buffer).await?;
        let (state, now) = (&mut *drive.state.borrow_mut(), drive.runtime.now());
        let limits = state.read_copy_limits();
        for Offer { key, copy: ReadCopy { payload, checksum, bytes }, is_training_data } in offers {
            let bytes = bytes.len() as u32;
            let copy = StoredCopy { payload, checksum, at, bytes, is_unverified: false };
            at = at.plus(copy.blocks());
            state.read_copies.insert(key, copy, now);
            match is_training_data {
                true => state.read_copies.note_training_data(copy, now),
                false => state.read_copies.charge(copy.blocks(), limits, now),
            }
        }
        // Other readers may have offered the same keys during the write.
        self.queue.borrow_mut().retain(|offer| !offer.is_redundant(state));
        state.index.set_read_copy_memory(state.read_copies.memory_bytes());
        Ok(())
    }

    /// Writes into a lent segment.
    async fn write_blocks(
        &self,
        drive: &Drive<R, impl Storage>,
        start: BlockIndex,
        buffer: Buffer,
    ) -> Result<()> {
        let extent = Extent { start, length: buffer.length_blocks() };
        drive.state.borrow_mut().segments.begin_lent_write(extent);
        let written = drive.storage.write(start, buffer, WriteSync::Cached).await;
        let state = &mut *drive.state.borrow_mut();
        state.segments.end_lent_write(written.is_ok());
        drive.journal.check()?;
        written.inspect_err(|error| {
            self.has_failed.set(true);
            tracing::warn!(
                set = state.superblock.set.0,
                position = state.superblock.position,
                %error,
                "could not write a read copy; the drive stores no more of them until it is reopened"
            );
        })
    }

    /// Takes the first queued offers, as far as they fit `room`, and lays their copies out one after another.
    fn take_batch(&self, room: BlockCount) -> (Vec<Offer>, Buffer) {
        let mut queue = self.queue.borrow_mut();
        let (mut offers, mut length) = (Vec::new(), BlockCount(0));
        while let Some(offer) = queue.pop_front_if(|it| length.0 + it.blocks().0 <= room.0) {
            length.0 += offer.blocks().0;
            offers.push(offer);
        }
        let mut buffer = Buffer::unwritten(length);
        let mut rest = &mut buffer[..];
        for offer in &offers {
            let blocks =
                rest.split_off_mut(..offer.blocks().bytes() as usize).expect("it was counted");
            let (bytes, padding) = blocks.split_at_mut(offer.copy.bytes.len());
            bytes.copy_from_slice(&offer.copy.bytes);
            padding.fill(0);
        }
        (offers, buffer)
    }
}

impl State {
    /// The copy of `key`, unless its segment has been reclaimed for other data.
    fn read_copy(&self, key: KeyHash) -> Option<StoredCopy> {
        self.read_copies.get(key).filter(|copy| self.segments.is_lent(copy.at))
    }

    fn read_copy_room(&self) -> Option<Extent> {
        self.read_copies.room().filter(|room| self.segments.is_lent(room.start))
    }

    fn read_copy_limits(&self) -> Limits {
        let share = BlockCount(self.segments.capacity().0 / CAPACITY_DIVISOR);
        // A twin cannot take a lent segment back.
        let is_allowed = self.allows_read_copies && !self.segments.is_shared();
        let headroom = if is_allowed { self.headroom().0 } else { 0 };
        let segment_length = self.segments.segment_length();
        // The file system gets no space back that the drive has preallocated.
        let for_twin = TWIN_SEGMENTS * segment_length.min(SEGMENT_BLOCKS_MIN).0
            + self.growth_segments() as u64 * segment_length.0;
        let blocks =
            share.0.min(headroom / HEADROOM_DIVISOR).min(headroom.saturating_sub(for_twin));
        Limits {
            segments: (blocks / segment_length.0) as usize,
            segment_length,
            written_bytes_per_day: share.bytes(),
        }
    }
}
