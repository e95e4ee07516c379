//! The journal: a write-ahead ring of batches through which every change to a drive becomes
//! durable.
//!
//! Invariants:
//! - One write is in flight at a time. Mutations that arrive meanwhile share the next batch, so a
//!   valid batch proves that all earlier batches were durable.
//! - Batches are numbered without gaps. A number is reused only if its batch never became valid.
//!   Mutations are numbered too, and become durable in that order.
//! - A mutation never spans batches.
//! - Callers reserve space before appending. An appended mutation never waits for a checkpoint, so
//!   a checkpoint may wait for it.
//! - The bytes waiting for space never exceed the journal's size. Further requests are rejected
//!   immediately.
//! - Blocks from `tail` to `head` are not overwritten until a checkpoint frees them.
//! - The first failed write stops the journal, and nothing is acknowledged after it.

mod batch;
mod mutation;
pub(crate) mod replay;
pub(crate) mod window;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::abort_guard::AbortGuard;
use crate::buffer::Buffer;
use crate::error::{Error, Result};
use crate::flush::as_flush_failure;
use crate::format::{
    ENTRY_FIXED_BYTES_MAX, Entry, Extent, FRAME_HEADER_BYTES, FrameOwner, encode_batch,
    frame_blocks,
};
use crate::progress::Progress;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::units::{BlockCount, BlockIndex};
use mutation::SpareBuffers;

pub(crate) use mutation::Mutation;

/// Longest batch.
pub(crate) const BATCH_BLOCKS_MAX: BlockCount = BlockCount(256);
/// How long a certificate, or the mark that closes a burst, waits for company.
const IDLE: Duration = Duration::from_millis(500);

/// Room for a mutation. Dropping it gives the room back.
pub(crate) struct Reservation<R: Runtime, S: Storage> {
    journal: Rc<Journal<R, S>>,
    blocks: BlockCount,
}

impl<R: Runtime, S: Storage> Drop for Reservation<R, S> {
    fn drop(&mut self) {
        self.journal.ring.borrow_mut().reserved.0 -= self.blocks.0;
        self.journal.notify_space_freed();
    }
}

/// A position in the queue for journal space.
pub(crate) struct SpaceWaiter<'a> {
    waiting_bytes: &'a Cell<u64>,
    bytes: u64,
}

impl Drop for SpaceWaiter<'_> {
    fn drop(&mut self) {
        self.waiting_bytes.set(self.waiting_bytes.get() - self.bytes);
    }
}

/// A place between two batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Boundary {
    pub at: BlockIndex,
    pub sequence: u64,
}

struct QueuedMutation {
    number: u64,
    mutation: Mutation,
    bytes: usize,
    blocks: BlockCount,
}

struct Ring {
    /// Where the next batch goes, if it fits before the end of the region.
    head: BlockIndex,
    sequence: u64,
    tail: BlockIndex,
    /// Blocks reserved for mutations that are not in a batch yet.
    reserved: BlockCount,
    waiting: VecDeque<QueuedMutation>,
    /// Number of the last mutation appended.
    last: u64,
    writing: bool,
    /// No batch is composed meanwhile.
    is_paused: bool,
    /// Whether the last batch holds nothing that anyone would miss.
    marked: bool,
}

pub(crate) struct Journal<R: Runtime, S: Storage> {
    runtime: R,
    storage: Rc<S>,
    owner: FrameOwner,
    region: Extent,
    ring: RefCell<Ring>,
    /// Mutations that are durable.
    durable: Progress,
    /// Times that room became free.
    room: Progress,
    /// The total size of the mutations that are waiting for space.
    waiting_bytes: Cell<u64>,
    idle_timer: Cell<bool>,
    spares: RefCell<SpareBuffers>,
}

impl<R: Runtime, S: Storage> Journal<R, S> {
    /// Resumes a journal at `head`. Everything from `tail` on is still needed.
    pub(crate) fn resume(
        runtime: R,
        storage: Rc<S>,
        owner: FrameOwner,
        region: Extent,
        tail: BlockIndex,
        head: Boundary,
    ) -> Rc<Self> {
        let ring = Ring {
            head: head.at,
            sequence: head.sequence,
            tail,
            reserved: BlockCount(0),
            waiting: VecDeque::new(),
            last: 0,
            writing: false,
            is_paused: false,
            marked: true,
        };
        Rc::new(Self {
            runtime,
            storage,
            owner,
            region,
            ring: RefCell::new(ring),
            durable: Progress::default(),
            room: Progress::default(),
            waiting_bytes: Cell::new(0),
            idle_timer: Cell::new(false),
            spares: RefCell::default(),
        })
    }

    /// Longest batch of a journal in `region`: a few must fit between two checkpoints.
    pub(crate) fn batch_blocks_max(region: Extent) -> BlockCount {
        BATCH_BLOCKS_MAX.min(BlockCount(region.length.0 / 6))
    }

    /// The parity blocks of each batch.
    fn parity(&self) -> BlockCount {
        BlockCount(self.owner.has_parity.into())
    }

    /// The blocks of a batch whose entries have `bytes` bytes.
    fn batch_blocks(&self, bytes: usize) -> BlockCount {
        BlockCount(frame_blocks(bytes).0 + self.parity().0)
    }

    /// Blocks between `tail` and `head`.
    pub(crate) fn used(&self) -> BlockCount {
        self.ring.borrow().used(self.region)
    }

    /// Whether a checkpoint should begin.
    pub(crate) fn is_half_full(&self) -> bool {
        let ring = self.ring.borrow();
        (ring.used(self.region).0 + ring.reserved.0) * 2 > self.region.length.0
    }

    /// Reserves room for a mutation whose entries have `bytes` bytes at most, not counting
    /// `entries` times [`ENTRY_FIXED_BYTES_MAX`]. `None`: not before a checkpoint.
    pub(crate) fn try_reserve(
        self: &Rc<Self>,
        entries: usize,
        bytes: usize,
    ) -> Result<Option<Reservation<R, S>>> {
        self.durable.check()?;
        let blocks = self.batch_blocks(entries * ENTRY_FIXED_BYTES_MAX + bytes);
        let batch_max = Self::batch_blocks_max(self.region);
        if blocks > batch_max {
            return Err(Error::Limit {
                what: "a journal entry, in bytes",
                limit: batch_max.bytes(),
            });
        }
        let mut ring = self.ring.borrow_mut();
        // A batch that does not fit before the end of the region leaves a gap there. The two
        // short batches more let a drive that was killed when full start again.
        let slack = batch_max.0 + 2 * self.batch_blocks(0).0;
        let taken = ring.used(self.region).0 + ring.reserved.0 + slack;
        if taken + blocks.0 > self.region.length.0 {
            return Ok(None);
        }
        ring.reserved.0 += blocks.0;
        Ok(Some(Reservation { journal: Rc::clone(self), blocks }))
    }

    /// Joins the queue for journal space. The sizes are as in [`Self::try_reserve`].
    pub(crate) fn queue_for_space(&self, entries: usize, bytes: usize) -> Result<SpaceWaiter<'_>> {
        let bytes = (entries * ENTRY_FIXED_BYTES_MAX + bytes) as u64;
        let waiting = self.waiting_bytes.get() + bytes;
        if waiting > self.region.length.bytes() {
            return Err(Error::Unavailable { reason: "its journal write queue is full" });
        }
        self.waiting_bytes.set(waiting);
        Ok(SpaceWaiter { waiting_bytes: &self.waiting_bytes, bytes })
    }

    /// Resolves when room became free after `seen` was read from [`Self::room_seen`].
    pub(crate) async fn room_after(&self, seen: u64) -> Result<()> {
        self.room.wait(seen + 1).await
    }
    pub(crate) fn room_seen(&self) -> u64 {
        self.room.reached()
    }
    /// Wakes all tasks that wait for journal space.
    pub(crate) fn notify_space_freed(&self) {
        self.room.advance(self.room.reached() + 1);
    }

    /// An empty mutation that usually needs no allocation.
    pub(crate) fn new_mutation(&self) -> Mutation {
        self.spares.borrow_mut().new_mutation()
    }

    /// Appends a mutation and says its number. `urgent`: someone waits for it.
    pub(crate) fn append(
        self: &Rc<Self>,
        reservation: Reservation<R, S>,
        mutation: Mutation,
        urgent: bool,
    ) -> u64 {
        assert!(Rc::ptr_eq(self, &reservation.journal), "a reservation in this journal");
        let number = self.push(mutation, reservation.blocks);
        if urgent {
            self.start_writing();
        } else {
            self.start_idle_timer();
        }
        number
    }

    /// Appends the first entry of a new start, for which every reservation leaves room, unless
    /// former starts took it.
    pub(crate) fn append_start(self: &Rc<Self>, mutation: Mutation) {
        let blocks = self.batch_blocks(0);
        if self.used().0 + 2 * blocks.0 < self.region.length.0 {
            self.push(mutation, blocks);
            self.start_writing();
        }
    }

    fn push(&self, mutation: Mutation, allowed: BlockCount) -> u64 {
        assert!(!mutation.is_empty(), "a mutation has an entry");
        let bytes = mutation.bytes();
        let blocks = self.batch_blocks(bytes);
        assert!(blocks <= allowed, "a mutation of {blocks:?} was reserved {allowed:?}");
        let mut ring = self.ring.borrow_mut();
        ring.last += 1;
        ring.reserved.0 += blocks.0;
        let number = ring.last;
        ring.waiting.push_back(QueuedMutation { number, mutation, bytes, blocks });
        number
    }

    /// Number of the last mutation that was appended.
    pub(crate) fn last(&self) -> u64 {
        self.ring.borrow().last
    }

    /// Number of the last mutation that is durable.
    pub(crate) fn durable_reached(&self) -> u64 {
        self.durable.reached()
    }

    /// Resolves when mutation `number`, and with it every earlier one, is durable.
    pub(crate) async fn durable(self: &Rc<Self>, number: u64) -> Result<()> {
        if number > self.durable.reached() {
            self.start_writing();
        }
        self.durable.wait(number).await
    }

    /// Ends the journal: every wait, now and later, resolves with `error`.
    pub(crate) fn fail(&self, error: Error) {
        self.durable.fail(error.clone());
        self.room.fail(error);
        self.ring.borrow_mut().waiting.clear();
    }

    /// Whether a write failed, or [`Self::fail`] was called.
    pub(crate) fn check(&self) -> Result<()> {
        self.durable.check()
    }

    #[inline]
    pub(crate) fn has_failed(&self) -> bool {
        self.durable.has_failed()
    }

    /// Whether a write is in flight.
    pub(crate) fn is_writing(&self) -> bool {
        self.ring.borrow().writing
    }

    /// Where the batch after all that are composed will be stored. Every mutation in a batch before
    /// it has been applied in memory.
    pub(crate) fn boundary(&self) -> Boundary {
        let ring = self.ring.borrow();
        Boundary { at: ring.head, sequence: ring.sequence }
    }

    /// Keeps the journal at its [`Self::boundary`] until [`Self::resume_writing`]. Mutations are
    /// still appended, and wait.
    pub(crate) fn pause_writing(&self) {
        self.ring.borrow_mut().is_paused = true;
    }

    pub(crate) fn resume_writing(self: &Rc<Self>) {
        self.ring.borrow_mut().is_paused = false;
        self.start_writing();
    }

    /// Frees everything before `boundary`, which a durable checkpoint covers.
    pub(crate) fn release(&self, boundary: Boundary) {
        {
            let mut ring = self.ring.borrow_mut();
            let freed = distance(self.region, ring.tail, boundary.at);
            assert!(freed <= ring.used(self.region), "{boundary:?} lies within the {ring:?}");
            assert!(boundary.sequence <= ring.sequence, "a checkpoint covers no future batch");
            ring.tail = boundary.at;
        }
        self.notify_space_freed();
    }

    fn start_writing(self: &Rc<Self>) {
        let mut ring = self.ring.borrow_mut();
        if ring.writing || ring.is_paused || ring.waiting.is_empty() {
            return;
        }
        ring.writing = true;
        drop(ring);
        self.runtime.spawn(Rc::clone(self).write_batches());
    }

    async fn write_batches(self: Rc<Self>) {
        let unfinished = AbortGuard::new(|| {
            self.fail(Error::Unavailable { reason: "writing the journal failed" });
            self.ring.borrow_mut().writing = false;
        });
        while let Some((at, buffer, last)) = self.next_batch().await {
            let result = self.storage.write(at, buffer, WriteSync::Durable).await;
            if let Err(error) = result {
                self.fail(as_flush_failure(error));
                self.ring.borrow_mut().writing = false;
                break;
            }
            assert!(last > self.durable.reached(), "a batch becomes durable once");
            self.durable.advance(last);
            self.notify_space_freed();
        }
        unfinished.done();
        self.start_idle_timer();
    }

    /// Mutations from the core's remaining runnable work join the same write.
    async fn next_batch(&self) -> Option<(BlockIndex, Buffer, u64)> {
        if !self.ring.borrow().waiting.is_empty() {
            self.runtime.idle_point().await;
        }
        self.compose()
    }

    /// Takes as many waiting mutations as fit one batch.
    fn compose(&self) -> Option<(BlockIndex, Buffer, u64)> {
        let mut ring = self.ring.borrow_mut();
        assert!(ring.writing, "only the writer composes batches");
        if ring.waiting.is_empty() || ring.is_paused || self.durable.check().is_err() {
            ring.writing = false;
            return None;
        }
        let frame_max = BlockCount(Self::batch_blocks_max(self.region).0 - self.parity().0);
        let room = frame_max.bytes() as usize - FRAME_HEADER_BYTES;
        let mut bytes = 0;
        let taken = ring
            .waiting
            .iter()
            .take_while(|waiting| {
                bytes += waiting.bytes;
                bytes <= room
            })
            .count();
        let batch: Vec<QueuedMutation> = ring.waiting.drain(..taken).collect();
        let reserved: u64 = batch.iter().map(|waiting| waiting.blocks.0).sum();
        let bytes = batch.iter().map(|waiting| waiting.bytes).sum();
        let length = self.batch_blocks(bytes);
        assert!(length.0 <= reserved, "a batch fits the space reserved for its mutations");
        assert!(length <= BATCH_BLOCKS_MAX, "a batch is short enough for replay");
        let at = ring.place(self.region, length);
        let sequence = ring.sequence;
        ring.reserved.0 -= reserved;
        ring.head = at.plus(length);
        assert!(ring.head != ring.tail, "a ring that holds a batch does not look empty");
        ring.sequence += 1;
        ring.marked = batch.iter().all(|waiting| waiting.bytes <= MARK_BYTES);
        drop(ring);
        let last = batch.last().expect("a batch is not empty").number;
        let due = self.durable.reached() + 1;
        assert_eq!(batch[0].number, due, "mutations become durable one after the other");
        assert_eq!(last + 1 - due, taken as u64, "a batch skips no mutation");
        let parts = batch.iter().flat_map(|waiting| waiting.mutation.parts());
        let buffer = encode_batch(self.owner, at, sequence, self.parity(), parts);
        let mut spares = self.spares.borrow_mut();
        batch.into_iter().for_each(|written| spares.reuse(written.mutation));
        Some((at, buffer, last))
    }

    /// Ensures that certificates become durable and that a mark follows the last batch, although no
    /// request waits for either.
    fn start_idle_timer(self: &Rc<Self>) {
        let ring = self.ring.borrow();
        let idle = ring.waiting.is_empty() && ring.marked;
        if idle || self.idle_timer.get() || self.durable.check().is_err() {
            return;
        }
        self.idle_timer.set(true);
        let journal = Rc::downgrade(self);
        self.runtime.spawn(Self::idle(self.runtime.clone(), journal));
    }

    async fn idle(runtime: R, journal: Weak<Self>) {
        runtime.sleep(IDLE).await;
        let Some(journal) = journal.upgrade() else { return };
        journal.idle_timer.set(false);
        if journal.check().is_err() {
            return;
        }
        let unfinished = AbortGuard::new(|| {
            journal.fail(Error::Unavailable { reason: "writing the journal failed" });
        });
        let quiet = {
            let ring = journal.ring.borrow();
            ring.waiting.is_empty() && !ring.writing && !ring.marked
        };
        if quiet && let Ok(Some(reservation)) = journal.try_reserve(1, 0) {
            assert_eq!(journal.durable_reached(), journal.last(), "an idle journal is durable");
            let mut mutation = Mutation::default();
            mutation.push(&Entry::Mark);
            journal.append(reservation, mutation, true);
        }
        journal.start_writing();
        unfinished.done();
    }
}

/// Bytes of an encoded [`Entry::Mark`].
const MARK_BYTES: usize = 8;

impl Ring {
    fn used(&self, region: Extent) -> BlockCount {
        distance(region, self.tail, self.head)
    }

    /// Where a batch of `length` goes: at the head, or at the region's start where it does not fit.
    fn place(&self, region: Extent, length: BlockCount) -> BlockIndex {
        let at = if self.head.plus(length) > region.end() { region.start } else { self.head };
        let behind_tail = self.head < self.tail || at < self.head;
        let free_until = if behind_tail { self.tail } else { region.end() };
        assert!(at.plus(length) <= free_until, "{length:?} were reserved, {self:?}");
        at
    }
}

/// Blocks from one place in the ring on to another.
fn distance(region: Extent, from: BlockIndex, to: BlockIndex) -> BlockCount {
    match to >= from {
        true => BlockCount(to.0 - from.0),
        false => BlockCount(region.length.0 - (from.0 - to.0)),
    }
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ring tail {} head {} reserved {}", self.tail.0, self.head.0, self.reserved.0)
    }
}

#[cfg(test)]
mod tests;
