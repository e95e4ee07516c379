//! Reads, writes and evicts a drive's [read copies](crate::read_copy).
//!
//! One job does all writes and evictions, so at most one write is in flight, and no request waits
//! for it. An offer that finds the queue full is dropped; the key's next read repeats it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::job::Job;
use super::{Drive, State};
use crate::buffer::Buffer;
use crate::error::Result;
use crate::format::Extent;
use crate::read_copy::table::{KeyHash, Limits, StoredCopy};
use crate::read_copy::{READ_COPY_BYTES_MAX, ReadCopy, ReadCopyState};
use crate::request::Reply;
use crate::seam::{Moment, Runtime, Storage, WriteSync};
use crate::units::{BlockCount, BlockIndex, Key};

/// Read copies occupy at most `capacity / CAPACITY_DIVISOR`. The same amount limits the bytes
/// written per day.
const CAPACITY_DIVISOR: u64 = 4;
/// Read copies also occupy at most `headroom / HEADROOM_DIVISOR`, where the headroom is the empty
/// space available to new objects.
const HEADROOM_DIVISOR: u64 = 2;
/// The size limit of the queue, and therefore of one write.
const QUEUED_BLOCKS_MAX: BlockCount = BlockCount(256);
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ReadCopier<R> {
    job: Rc<Job<R>>,
    queue: RefCell<VecDeque<(KeyHash, ReadCopy)>>,
    evicted_at: Cell<Moment>,
    /// Whether writing a copy has failed. No further copies are written then, because each failed
    /// write makes a segment unusable until the drive is reopened.
    has_failed: Cell<bool>,
}

fn blocks_of(copy: &ReadCopy) -> BlockCount {
    BlockCount::covering(copy.bytes.len() as u64)
}

impl<R: Runtime> ReadCopier<R> {
    pub(super) fn new(job: Rc<Job<R>>) -> Self {
        let (queue, evicted_at, has_failed) = Default::default();
        Self { job, queue, evicted_at, has_failed }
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
        let is_wanted = state.read_copies.note_miss(key) && !self.has_failed.get() && {
            let limits = state.read_copy_limits();
            state.read_copies.admits(BlockCount::covering(READ_COPY_BYTES_MAX), limits, now)
        };
        state.index.set_read_copy_memory(state.read_copies.memory_bytes());
        Some(Reply::ReadCopy(if is_wanted { ReadCopyState::Wanted } else { ReadCopyState::Absent }))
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
        // A read does not pin its segment, which may hold other data by now.
        if drive.state.borrow().read_copy(key) != Some(copy) {
            return Ok(Reply::ReadCopy(ReadCopyState::Absent));
        }
        let StoredCopy { payload, checksum, bytes, .. } = copy;
        let bytes = Bytes::from_owner(buffer).slice(..bytes as usize);
        Ok(Reply::ReadCopy(ReadCopyState::Attached(ReadCopy { payload, checksum, bytes })))
    }

    /// Queues `copy` for writing, unless it is corrupt or redundant, or the queue is full.
    pub(super) fn offer(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
        key: &Key,
        copy: ReadCopy,
        replaces: bool,
    ) {
        let key = KeyHash::of(key);
        let mut state = drive.state.borrow_mut();
        if replaces {
            state.read_copies.forget(key);
        }
        let mut queue = self.queue.borrow_mut();
        let queued_blocks: u64 = queue.iter().map(|(_, copy)| blocks_of(copy).0).sum();
        let is_accepted = (1..=READ_COPY_BYTES_MAX).contains(&(copy.bytes.len() as u64))
            && blocks_of(&copy) <= state.segments.segment_length()
            && queued_blocks + blocks_of(&copy).0 <= QUEUED_BLOCKS_MAX.0
            && queue.iter().all(|(queued, _)| *queued != key)
            && state.read_copy(key).is_none()
            && !self.has_failed.get()
            && copy.is_intact();
        if is_accepted {
            queue.push_back((key, copy));
            self.start(drive);
        }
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
        loop {
            if self.is_eviction_due(drive) {
                self.evict(drive).await;
            }
            drive.check_writable()?;
            let Some(length) = self.queue.borrow().front().map(|(_, copy)| blocks_of(copy)) else {
                return Ok(());
            };
            let (limits, now) = (drive.state.borrow().read_copy_limits(), drive.runtime.now());
            if !drive.state.borrow_mut().read_copies.admits(length, limits, now) {
                return Ok(());
            }
            let room = drive.state.borrow().read_copy_room().filter(|room| room.length >= length);
            match room {
                Some(room) => self.write(drive, room.length).await?,
                None if self.borrow_segment(drive).await? => {}
                None => return Ok(()),
            }
        }
    }

    async fn evict(&self, drive: &Drive<R, impl Storage>) {
        let now = drive.runtime.now();
        self.evicted_at.set(now);
        let evictions = {
            let state = &mut *drive.state.borrow_mut();
            let limits = state.read_copy_limits();
            state.read_copies.evictions(|at| state.segments.is_lent(at), limits, now)
        };
        for start in evictions {
            {
                let state = &mut *drive.state.borrow_mut();
                state.read_copies.evict(start);
                state.segments.end_loan(start);
                state.index.set_read_copy_memory(state.read_copies.memory_bytes());
            }
            drive.yield_now().await;
        }
    }

    /// Borrows an empty segment for read copies, until other data needs it. Returns whether one was
    /// available.
    async fn borrow_segment(&self, drive: &Rc<Drive<R, impl Storage>>) -> Result<bool> {
        drive.space.make_spare_segment(drive).await?;
        self.evict(drive).await;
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
        let (copies, buffer) = self.take_batch(room);
        let extent = {
            let state = &mut *drive.state.borrow_mut();
            let (limits, now) = (state.read_copy_limits(), drive.runtime.now());
            let extent = state.read_copies.allocate(buffer.length_blocks(), limits, now);
            state.segments.begin_lent_write(extent);
            extent
        };
        let written = drive.storage.write(extent.start, buffer, WriteSync::Cached).await;
        let state = &mut *drive.state.borrow_mut();
        state.segments.end_lent_write(written.is_ok());
        drive.journal.check()?;
        if let Err(error) = &written {
            self.has_failed.set(true);
            tracing::warn!(
                set = state.superblock.set.0,
                position = state.superblock.position,
                %error,
                "could not write a read copy; the drive stores no more of them until it is reopened"
            );
            return written;
        }
        for (key, copy) in copies {
            let at = extent.start.plus(BlockCount(copy.at.0));
            state.read_copies.insert(key, StoredCopy { at, ..copy }, drive.runtime.now());
        }
        // Other readers may have offered the same keys during the write.
        self.queue.borrow_mut().retain(|(key, _)| state.read_copy(*key).is_none());
        state.index.set_read_copy_memory(state.read_copies.memory_bytes());
        Ok(())
    }

    /// Moves queued copies into one buffer. Their locations count from its start.
    fn take_batch(&self, room: BlockCount) -> (Vec<(KeyHash, StoredCopy)>, Buffer) {
        let mut queue = self.queue.borrow_mut();
        let (mut count, mut length) = (0, BlockCount(0));
        while let Some((_, copy)) = queue.get(count)
            && length.0 + blocks_of(copy).0 <= room.0
        {
            (count, length) = (count + 1, BlockCount(length.0 + blocks_of(copy).0));
        }
        let (mut buffer, mut next) = (Buffer::zeroed(length), BlockIndex(0));
        let place = |(key, copy): (KeyHash, ReadCopy)| {
            let at = next;
            next = at.plus(blocks_of(&copy));
            buffer[at.offset_bytes() as usize..][..copy.bytes.len()].copy_from_slice(&copy.bytes);
            let (payload, checksum, bytes) = (copy.payload, copy.checksum, copy.bytes.len() as u32);
            (key, StoredCopy { payload, checksum, at, bytes })
        };
        (queue.drain(..count).map(place).collect(), buffer)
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
        let headroom = if self.segments.is_shared() { 0 } else { self.headroom().0 };
        let blocks = share.0.min(headroom / HEADROOM_DIVISOR);
        Limits {
            segments: (blocks / self.segments.segment_length().0) as usize,
            written_bytes_per_day: share.bytes(),
        }
    }
}
