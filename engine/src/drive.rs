//! One drive: serves every [`crate::request`] and makes its effects durable.
//!
//! Invariants:
//! - A change is applied in memory and appended to the journal with no `await` in between, so
//!   journal order equals memory order.
//! - A reply that depends on a key's state waits until the last change to that state is durable.
//!   Certificates are exempt: they stay true even if lost.
//! - Journal space is reserved before any change. A full journal blocks requests until a
//!   checkpoint, and never blocks the checkpoint.
//! - A failed journal write or flush fences the drive: all waiting and new requests fail, and its
//!   in-memory state is never exposed again. The drive may be reopened.
//! - A drive whose journal or checkpoint has lost data is damaged: it does not vote or write, but
//!   still serves reads of payloads and keys.
//! - An unreadable index page fails only the requests that need it, so the drive never votes on a
//!   key whose state it cannot read.

mod backpressure;
mod checkpointing;
mod compaction;
mod deferred_segments;
mod direct_shards;
mod dispatch;
mod fast_path;
mod format1;
mod free_space;
mod healing_queue;
pub mod inspect;
mod job;
mod merging;
mod mirror_writer;
mod opening;
mod page_loader;
mod pages;
mod panics;
mod payload;
mod protocol;
mod purge;
mod read_copies;
mod read_leases;
mod read_only;
mod rebuild;
pub mod rescue;
mod salvage;
mod scan;
mod scrub;
mod segment_drain;
mod segment_writer;
mod shard_check;
mod snapshot;
mod staging;
mod superblock_writer;
mod survey;
mod torn_copy;
mod truncation;
mod turns;
mod upgrade;
mod verify;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::flush::{Flushes, as_flush_failure};
use crate::format::Extent;
use crate::index::Index;
use crate::index::memory::RequiredRows;
use crate::journal::{Journal, Mutation, Reservation};
use crate::read_copy::table::ReadCopyTable;
use crate::request::{Digest, SetMap};
use crate::seam::{Runtime, Storage};
use crate::segment::Segments;
use crate::superblock::Superblock;
use crate::superseded::Superseded;
use crate::tree::piece::MissingPage;
use crate::tree::run::Runs;
use crate::units::{DriveId, DriveIndex, Incarnation, Key, OperationId, PayloadId};
use crate::yielding::ITEMS_PER_YIELD;
use checkpointing::Checkpointer;
use compaction::Compactor;
use direct_shards::DirectWriter;
use format1::Format1State;
use free_space::Space;
use job::Job;
use merging::Merger;
use mirror_writer::MirrorWriter;
use page_loader::Reader;
use read_copies::ReadCopier;
use read_leases::Readers;
use scrub::Scrubber;
use shard_check::ShardCheck;
use staging::Staging;
use superblock_writer::SuperblockWriter;

pub use fast_path::{FastPathResult, PendingReply};
pub use free_space::{RESERVE_SEGMENTS, SLACK_DIVISOR, SegmentSpace};
pub use opening::{
    FormatOptions, announced_bytes, announced_bytes_with, can_be_formatted, segment_length,
    segment_starts,
};
pub use read_leases::READ_GRACE_PERIOD;
pub use rebuild::{KeyRange, LostRanges, Peers, RebuildReport};
pub use salvage::SalvageProgress;
pub use scan::Selection;
pub use scrub::{CorruptShard, ScrubOutcome, ScrubRate};
pub use staging::{PROBE_KEY_NAME, SHARD_BLOCKS_MAX, SPOOL_KEY_NAME, STAGING_RENEWAL};

/// How often a closing drive checks whether its I/O and background jobs have finished.
const CLOSE_POLL: Duration = Duration::from_millis(5);
/// The delay before retrying a step that ran out of space.
const RETRY: Duration = Duration::from_secs(1);

/// An open drive. Request handlers are its methods, because each changes the index, the segments and
/// the journal in one step. Background jobs own their state, and are passed the drive for the rest.
pub struct Drive<R: Runtime, S: Storage> {
    runtime: R,
    storage: Rc<S>,
    journal: Rc<Journal<R, S>>,
    flushes: Rc<Flushes<R, S>>,
    state: RefCell<State>,
    /// The newest set map that is durable and whose members are also in the stored superblock.
    installed: RefCell<SetMap>,
    superblock_writer: SuperblockWriter<S>,
    direct_writer: DirectWriter,
    space: Space<R>,
    compactor: Compactor<R>,
    merger: Merger<R>,
    checkpointer: Checkpointer<R>,
    read_copier: ReadCopier<R>,
    mirror_writer: MirrorWriter<R>,
    /// The background jobs of `space` (two), `compactor`, `merger`, `checkpointer`, `read_copier`
    /// and `mirror_writer`. Fencing wakes their waiters, and closing waits for the jobs to end.
    jobs: [Rc<Job<R>>; 7],
    scrubber: Scrubber,
    shard_check: ShardCheck,
    snapshot: snapshot::Snapshot,
    turns: turns::Turns,
    healing_queue: healing_queue::HealingQueue,
}

/// The drive's in-memory state.
pub(crate) struct State {
    pub(crate) superblock: Superblock,
    pub(crate) index: Index,
    pub(crate) segments: Segments,
    /// The extents that store the last checkpoint's manifest.
    manifest: Vec<Extent>,
    /// The read error, if one of the manifest's two copies was unreadable.
    manifest_fault: Option<Error>,
    /// Whether replay needed the parity of a journal batch.
    has_journal_fault: bool,
    /// The sequence number of the last checkpoint.
    checkpoints: u64,
    /// `Some` while the drive is in format 1.
    format1: Option<Format1State>,
    /// The error that marked the drive as damaged, and the unreadable index page if one caused it.
    damage: Option<Error>,
    lost_page: Option<MissingPage>,
    /// Whether the drive is damaged but still serves key reads, because every key that it can read
    /// is up to date ([`read_only`]).
    is_read_only: bool,
    staging: BTreeMap<PayloadId, Staging>,
    /// The number of stagings started since the drive was opened.
    stagings: u64,
    superseded: Superseded,
    closing: bool,
    /// For each bucket that is closed to new writes, the operation that may reopen it. This is not
    /// persisted, so it is empty after a restart.
    claims: BTreeMap<Incarnation, OperationId>,
    readers: Readers,
    read_copies: ReadCopyTable,
    allows_read_copies: bool,
    /// `Some` while a snapshot can be verified.
    departed: Option<snapshot::Departed>,
}

impl State {
    fn claim_closing(&mut self, incarnation: Incarnation, by: OperationId) {
        if self.index.is_closed(incarnation) {
            self.claims.insert(incarnation, by);
        }
    }

    /// Drops the index in batches in the background, because freeing millions of entries at once
    /// would block the core.
    fn forget_index(&mut self, runtime: &impl Runtime) {
        let empty = opening::index_of(&self.superblock, Runs::default(), 0);
        let (mut index, clock) = (std::mem::replace(&mut self.index, empty), runtime.clone());
        runtime.spawn(async move {
            while index.forget(ITEMS_PER_YIELD) {
                clock.sleep(Duration::ZERO).await;
            }
        });
    }

    /// The digest (a summary of the consensus state) of `key`, and the number of the journal
    /// mutation that must be durable before the digest is sent.
    #[inline]
    fn digest(&self, key: &Key) -> (Digest, u64) {
        let (mut digest, wait_for) = self.index.digest(key);
        SetMap { epoch: digest.epoch, generation: digest.generation, .. } = self.superblock.map;
        (digest, wait_for)
    }
}

impl<R: Runtime, S: Storage> Drop for Drive<R, S> {
    fn drop(&mut self) {
        self.state.get_mut().forget_index(&self.runtime);
    }
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Checks that the drive is still at its path and that the superblock has its id. Fails once
    /// the drive is fenced.
    pub async fn probe(self: &Rc<Self>) -> Result<()> {
        self.journal.check()?;
        self.storage.probe().await?;
        self.superblock_writer.check(&self.state, self.id()).await?;
        self.snapshot.expire(self);
        self.space.maintain(self).await;
        self.read_copier.maintain(self);
        Ok(())
    }

    /// Whether the drive is in format 1 and no map has triggered its upgrade yet.
    pub fn keeps_legacy_format(&self) -> bool {
        self.state.borrow().superblock.format == crate::format::LEGACY_FORMAT
            && self.map().generation == 0
    }

    pub fn id(&self) -> DriveId {
        self.state.borrow().superblock.drive
    }

    /// The map of the set that this drive has installed.
    pub fn map(&self) -> SetMap {
        self.state.borrow().superblock.map.clone()
    }

    /// Whether the drive's installed set map lists it at `position`.
    pub fn is_in_its_map(&self, position: DriveIndex) -> bool {
        let superblock = &self.state.borrow().superblock;
        superblock.map.drives[usize::from(position.0)].drive == superblock.drive
    }

    /// The error, if the whole drive is damaged. [`Self::unreadable_pages`] reports partial damage.
    pub fn damaged(&self) -> Option<Error> {
        self.state.borrow().damage.clone()
    }

    /// Whether the drive is damaged, and still answers reads of the keys whose pages it can read.
    pub fn is_read_only(&self) -> bool {
        self.state.borrow().is_read_only
    }

    /// The approximate memory use of the index.
    pub fn index_memory_bytes(&self) -> u64 {
        self.state.borrow().index.memory_bytes()
    }

    /// Applies the setting `read_copies enable`. While it is off, [`Self::probe`] evicts all copies.
    pub fn allow_read_copies(&self, is_allowed: bool) {
        self.state.borrow_mut().allows_read_copies = is_allowed;
    }

    /// The free space that holds read copies, in whole segments.
    pub fn read_copy_bytes(&self) -> u64 {
        let segments = &self.state.borrow().segments;
        segments.lent_count() as u64 * segments.segment_length().bytes()
    }

    /// The total and empty space in whole segments. Unlike the drive status, this shows how much
    /// compaction has actually reclaimed.
    pub fn segment_space(&self) -> SegmentSpace {
        let mut state = self.state.borrow_mut();
        state.segments.collect(self.journal.durable_reached());
        SegmentSpace {
            total_bytes: state.segments.capacity().bytes(),
            empty_bytes: state.headroom().bytes(),
        }
    }

    /// Whether a checkpoint or a merge is under way.
    pub fn is_writing_index(&self) -> bool {
        self.checkpointer.job().is_running() || self.merger.is_running()
    }

    /// The number of stored shards, referenced or not.
    pub fn payload_count(&self) -> usize {
        self.state.borrow().index.counts.totals().held as usize
    }

    /// For a drive that returns to a set: keeps replaced payloads until the downloads that other nodes
    /// serve have announced them again. Their successors need space too, so the fuller the drive is, the
    /// smaller is the share of its empty space that they get.
    pub fn expect_readers(&self) {
        let space = self.segment_space();
        let share = space.empty_bytes as f64 / space.total_bytes as f64;
        let spare_bytes = (space.empty_bytes as f64 * share) as u64;
        self.state.borrow_mut().readers.expect_announcements(spare_bytes, self.runtime.now());
    }

    /// Whether a download may still need one of the drive's shards.
    pub fn may_have_readers(&self) -> bool {
        self.payload_count() > 0 && self.state.borrow_mut().readers.may_want_any(self.runtime.now())
    }

    /// Whether a local record references the payload and the payload is missing or not yet durable.
    pub fn lacks(&self, payload: PayloadId) -> bool {
        let mut state = self.state.borrow_mut();
        if !state.index.load_cached_rows(&RequiredRows::payload(&payload)) {
            // A row that exists only in runs is durable.
            return false;
        }
        let held = state.index.sound(payload).map(|held| held.mutation);
        let is_durable = held.is_some_and(|mutation| mutation <= self.journal.durable_reached());
        state.index.is_named(payload) && !is_durable
    }

    /// Whether this drive's shard of the payload was found corrupt.
    pub fn is_marked_corrupt(&self, payload: PayloadId) -> bool {
        self.state.borrow().index.is_marked_corrupt(payload)
    }

    /// Why the drive is fenced, if it is.
    pub fn fenced(&self) -> Option<Error> {
        self.journal.check().err()
    }

    /// Fences the drive (takes it offline): it acknowledges no further request, including those in
    /// progress.
    pub fn fence(&self, error: Error) {
        let error = as_flush_failure(error);
        self.journal.fail(error.clone());
        self.flushes.fail(error.clone());
        self.jobs.iter().for_each(|job| job.progress().fail(error.clone()));
        self.storage.give_up();
    }

    #[inline]
    fn check_open(&self) -> Result<()> {
        self.journal.check()?;
        if self.state.borrow().closing {
            return Err(Error::Unavailable { reason: "the drive is closing" });
        }
        Ok(())
    }

    /// Fails if the drive is fenced, closing or damaged.
    #[inline]
    fn check_writable(&self) -> Result<()> {
        self.check_open()?;
        self.state.borrow().damage.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }

    #[inline]
    fn is_writable(&self) -> bool {
        let state = self.state.borrow();
        !self.journal.has_failed() && !state.closing && state.damage.is_none()
    }

    fn reader(&self) -> Reader<'_, S, impl AsyncFn()> {
        let (durable, turn) = (self.journal.durable_reached(), async || self.yield_now().await);
        Reader { storage: &*self.storage, state: &self.state, durable, turn }
    }

    /// Loads the index rows in `needs`. They stay cached until the caller's next `await`.
    async fn load_rows(&self, needs: &RequiredRows<'_>) -> Result<()> {
        self.reader().load_rows(needs).await
    }

    async fn load_payload_row(&self, payload: PayloadId) -> Result<()> {
        self.load_rows(&RequiredRows::payload(&payload)).await
    }

    /// Whether the drive was formatted but [`Self::mark_formed`] has not been called yet.
    pub fn is_forming(&self) -> bool {
        self.state.borrow().superblock.forming
    }

    /// Whether the drive's set was added, and the earlier sets may not have recorded that yet.
    pub fn is_provisional(&self) -> bool {
        self.state.borrow().superblock.provisional
    }

    /// Durably marks the drive as an initialised member of its deployment.
    pub async fn mark_formed(self: &Rc<Self>) -> Result<()> {
        self.state.borrow_mut().superblock.forming = false;
        self.checkpoint().await
    }

    /// Stops accepting requests, writes a last checkpoint, and waits until no I/O is in flight. A
    /// fenced drive must be closed too, so that its in-flight writes cannot land after it is
    /// reopened.
    pub async fn close(self: &Rc<Self>) -> Result<()> {
        self.state.borrow_mut().closing = true;
        let closed = match self.damaged() {
            Some(_) => Ok(()),
            None => {
                self.read_copier.save_at_close(self).await;
                self.checkpoint().await
            }
        };
        self.shut_down().await;
        closed
    }

    /// Fences the drive, and waits until nothing is in flight on the storage.
    async fn shut_down(&self) {
        self.fence(Error::Unavailable { reason: "the drive is closed" });
        while self.journal.is_writing()
            || self.jobs.iter().any(|job| job.is_running())
            || self.direct_writer.is_writing()
            || self.state.borrow().staging.values().any(|staging| staging.in_flight > 0)
        {
            self.runtime.sleep(CLOSE_POLL).await;
        }
    }

    /// Flushes the storage. A failed flush fences the drive.
    pub(crate) async fn flush(&self) -> Result<()> {
        let flushed = self.flushes.flush().await;
        if let Err(error) = &flushed {
            self.fence(error.clone());
        }
        flushed
    }

    /// Waits until mutation `number` is durable.
    async fn durable(&self, number: u64) -> Result<()> {
        self.journal.durable(number).await
    }

    /// Reserves journal space for a mutation. `bound` returns its maximum size (entries, and bytes
    /// beyond their fixed part), and is called again after each wait. The rows in `needs` stay
    /// cached until the caller's next `await`.
    async fn reserve(
        self: &Rc<Self>,
        needs: &RequiredRows<'_>,
        bound: impl Fn(&State) -> (usize, usize),
    ) -> Result<Reservation<R, S>> {
        let mut in_line = None;
        loop {
            self.load_rows(needs).await?;
            let seen = self.journal.room_seen();
            let (entries, bytes) = bound(&self.state.borrow());
            if let Some(reservation) = self.try_reserve(needs, entries, bytes)? {
                return Ok(reservation);
            }
            if in_line.is_none() {
                in_line = Some(self.journal.queue_for_space(entries, bytes)?);
            }
            if let Some(error) = self.checkpointer.job().recent_failure() {
                return Err(error);
            }
            if !self.merger.is_throttled(self, needs) {
                self.checkpointer.start(self);
            }
            self.journal.room_after(seen).await?;
        }
    }

    /// Reserves journal space without waiting. Returns `None` if the caller must wait for a
    /// checkpoint or a merge step. While checkpoints fail, only journal space limits changes,
    /// because deletes may free space.
    fn try_reserve(
        &self,
        needs: &RequiredRows<'_>,
        entries: usize,
        bytes: usize,
    ) -> Result<Option<Reservation<R, S>>> {
        let waits =
            self.state.borrow().index.is_overfull() || self.merger.is_throttled(self, needs);
        match waits && self.checkpointer.job().failure().is_none() {
            true => Ok(None),
            false => self.journal.try_reserve(entries, bytes),
        }
    }

    /// Yields to other tasks during long work.
    async fn yield_now(&self) {
        self.runtime.sleep(Duration::ZERO).await;
    }

    /// Appends `mutation`, and starts a checkpoint if one is due.
    fn append(
        self: &Rc<Self>,
        reservation: Reservation<R, S>,
        mutation: Mutation,
        urgent: bool,
    ) -> u64 {
        self.merger.note_change(self, mutation.bytes());
        let number = self.journal.append(reservation, mutation, urgent);
        if self.journal.is_half_full() || self.state.borrow().index.wants_checkpoint() {
            self.checkpointer.try_start(self);
        }
        self.checkpointer.tidy_up(self);
        number
    }

    /// Appends `mutation` unless it is empty. The caller has already applied it in memory, under
    /// the mutation number `number`.
    fn append_if_any(
        self: &Rc<Self>,
        reservation: Reservation<R, S>,
        mutation: Mutation,
        number: u64,
        urgent: bool,
    ) {
        if !mutation.is_empty() {
            let appended = self.append(reservation, mutation, urgent);
            assert_eq!(appended, number, "nothing came between");
        }
    }
}
