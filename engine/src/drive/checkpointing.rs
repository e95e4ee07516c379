//! Writes checkpoints. Other requests are served between the steps:
//!
//! 1. record the boundary in the journal;
//! 2. pack the small payloads that only the journal holds;
//! 3. freeze the index changes and write them as a run;
//! 4. wait until the journal holds every change in that run;
//! 5. write both manifest copies, flush, and write the superblock, which flushes too;
//! 6. free the journal up to the boundary, and the pieces that the manifest no longer lists.
//!
//! During a drive key rotation, the encrypted keys are rewritten first, and checkpoints repeat
//! until the rotation is complete.
//!
//! The previous checkpoint and the whole journal remain valid until step 5 completes. If an earlier
//! step fails, the next checkpoint resumes from there. If the superblock write fails, either
//! checkpoint may be current, so the drive is fenced.

use std::cell::Cell;
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use super::job::Job;
use super::segment_writer::{Packing, SegmentWriter};
use super::{Drive, State};
use crate::checkpoint::encode_manifest_link;
use crate::drive_key::{DriveKeys, encrypted_keys};
use crate::error::Result;
use crate::format::{
    Extent, FORMAT, FrameKind, StoredLocation, body_crc, encode_frame, frame_blocks,
};
use crate::index::memory::RequiredRows;
use crate::level::FeatureLevel;
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::superblock::{self, ManifestLocation, Root, Superblock};
use crate::tree::memtable::Memtable;
use crate::tree::piece::Piece;
use crate::tree::scan::ROWS_AT_ONCE;
use crate::units::{BlockCount, DriveId, PayloadId};
use crate::yielding::{self, ITEMS_PER_YIELD};

/// Limits the size of a manifest frame: this many bytes per block of the segment length, which
/// gives 256 KiB with default segments.
const MANIFEST_BYTES_PER_BLOCK: usize = 16;
/// The lowest frame size limit for the manifest's second copy. Its frames then fill a block, even
/// if short segments make the first copy's frames smaller.
const COPY_FRAME_BYTES_MIN: usize = 4000;
/// With this many segments free for objects, the manifest's copy may open a segment of its own.
const AMPLE_SEGMENTS: u64 = 32;
/// The most small payloads that are packed per batch. Each batch is taken from the journal's
/// current contents.
const PACK_AT_ONCE: usize = 1024;
/// The least garbage that triggers a checkpoint on an idle drive: (superseded rows, blocks of
/// retired index pieces, which only a checkpoint frees).
const GARBAGE_MIN: (u64, u64) = (256, 64);
/// The memtable size that triggers a checkpoint on an idle drive. Checkpointed rows are listed
/// faster and need no replay at startup.
const LOOSE_BYTES: u64 = 2 << 20;
const TIDY_AFTER: Duration = Duration::from_secs(10);

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Writes a checkpoint that covers everything durable at the time of the call.
    pub async fn checkpoint(self: &Rc<Self>) -> Result<()> {
        let job = &self.checkpointer.job;
        let wanted = job.progress().reached() + u64::from(job.is_running()) + 1;
        loop {
            self.journal.check()?;
            if job.progress().reached() >= wanted {
                return job.failure().map_or(Ok(()), Err);
            }
            self.checkpointer.start(self);
            job.next_step().await?;
        }
    }

    /// Starts the upgrade to the drive format of `level`. A running checkpoint may undo the request,
    /// so the caller repeats it.
    pub fn raise_level(self: &Rc<Self>, level: FeatureLevel) {
        let before = self.state.borrow().superblock.files;
        let files = before.raised_to(level);
        if files != before && !self.keeps_legacy_format() && self.check_writable().is_ok() {
            self.state.borrow_mut().superblock.files = files;
            self.checkpointer.start(self);
        }
    }

    /// The feature level that the drive stores, or is about to.
    pub fn level(&self) -> FeatureLevel {
        self.state.borrow().superblock.files.level
    }
}

/// Decides when checkpoints are written.
pub(super) struct Checkpointer<R> {
    job: Rc<Job<R>>,
    /// Whether a timer is set to start a checkpoint if none happens earlier.
    will_tidy: Cell<bool>,
}

impl<R: Runtime> Checkpointer<R> {
    pub(super) fn new(job: Rc<Job<R>>) -> Self {
        Self { job, will_tidy: Cell::default() }
    }

    pub(super) fn job(&self) -> &Job<R> {
        &self.job
    }

    pub(super) fn start(&self, drive: &Rc<Drive<R, impl Storage>>) {
        self.job.start(drive, async |drive| {
            drive.damaged().map_or(Ok(()), Err)?;
            let mut result = Checkpoint::new(drive).write(drive.id()).await;
            while result.is_ok() && drive.state.borrow().index.encryption.wants_checkpoint() {
                result = Checkpoint::new(drive).write(drive.id()).await;
            }
            if let Err(error) = &result {
                tracing::warn!(%error, "a checkpoint failed");
                if drive.state.borrow().index.encryption.wants_checkpoint() {
                    drive.checkpointer.tidy_later(drive);
                }
            }
            drive.merger.start(drive);
            drive.space.discard_emptied(drive);
            result
        });
    }

    /// Begins a checkpoint, unless one has just failed.
    pub(super) fn try_start(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if self.job.recent_failure().is_none() {
            self.start(drive);
        }
    }

    /// Schedules a checkpoint that reclaims space: immediately for much garbage or a drive key
    /// rotation, otherwise only if no other checkpoint happens soon.
    pub(super) fn tidy_up(&self, drive: &Rc<Drive<R, impl Storage>>) {
        let state = drive.state.borrow();
        let tree = &state.index.tree;
        let retired = tree.retired_blocks().0;
        let is_much = retired >= state.segments.segment_length().0;
        let is_littered = tree.memtable().shadowing() >= GARBAGE_MIN.0
            || retired >= GARBAGE_MIN.1
            || tree.memtable().memory_bytes() >= LOOSE_BYTES;
        let needs_rotation = state.index.encryption.wants_checkpoint();
        drop(state);
        if is_much || needs_rotation {
            self.try_start(drive);
        }
        if is_littered || (needs_rotation && self.job.failure().is_some()) {
            self.tidy_later(drive);
        }
    }

    fn tidy_later(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if self.will_tidy.replace(true) {
            return;
        }
        let (runtime, weak) = (drive.runtime.clone(), Rc::downgrade(drive));
        drive.spawn_contained(async move {
            runtime.sleep(TIDY_AFTER).await;
            let Some(drive) = weak.upgrade() else { return };
            drive.checkpointer.will_tidy.set(false);
            match drive.checkpointer.job().idle_time() >= TIDY_AFTER {
                _ if drive.check_writable().is_err() => {}
                true => drive.checkpointer.try_start(&drive),
                false => drive.checkpointer.tidy_up(&drive),
            }
        });
    }
}

/// One checkpoint that is being written.
pub(super) struct Checkpoint<'a, R: Runtime, S: Storage> {
    drive: &'a Rc<Drive<R, S>>,
    number: u64,
    /// The frames written so far, which are released if the manifest fails.
    frames: Vec<Extent>,
}

impl<'a, R: Runtime, S: Storage> Checkpoint<'a, R, S> {
    pub(super) fn new(drive: &'a Rc<Drive<R, S>>) -> Self {
        Self { drive, number: drive.state.borrow().checkpoints + 1, frames: Vec::new() }
    }

    /// Runs all steps. The stored superblock must belong to drive `of`.
    pub(super) async fn write(mut self, of: DriveId) -> Result<()> {
        let drive = self.drive;
        self.retire_previous_key().await?;
        let boundary = drive.journal.boundary();
        self.write_changes().await?;
        let mut superblock = drive.state.borrow().superblock.clone();
        drive.journal.durable(drive.journal.last()).await?;
        // Count the retired pieces now, so that the count matches the runs that the manifest lists.
        let retired = drive.state.borrow().index.tree.retired().len();
        let written = self.write_manifest(&mut superblock).await;
        let release = |_: &_| drive.state.borrow_mut().release_frames(self.frames.drain(..));
        let (manifest, manifest_copy) = written.inspect_err(release)?;
        // One flush covers the runs and the manifest: nothing points to them until the superblock
        // is written.
        drive.flush().await?;
        let turn = drive.superblock_writer.lock().await;
        drive.journal.check()?;
        // Growing the storage may have rewritten the superblock since it was cloned above.
        superblock.sequence = drive.state.borrow().superblock.sequence + 1;
        superblock.files = drive.state.borrow().superblock.files;
        superblock.sets = drive.state.borrow().superblock.sets;
        superblock.provisional = drive.is_provisional();
        superblock.drive_keys =
            drive.state.borrow().next_drive_keys(superblock.format, &drive.runtime);
        let is_verified = drive.shard_check.is_resolved(&drive.state.borrow());
        superblock.files.length = drive.storage.geometry().length;
        superblock.files.truncated_at = superblock.files.truncated_at.filter(|_| !is_verified);
        let is_whole = is_verified && !drive.shard_check.awaits_verdict();
        superblock.files.was_closed = drive.state.borrow().closing && is_whole;
        if is_whole {
            superblock.files.instance = drive.storage.instance();
        } else if drive.shard_check.is_live_copy() {
            // A mismatched instance number makes the next start treat the drive as a copy again.
            superblock.files.instance = !drive.storage.instance();
        }
        superblock.root = Root {
            manifest: Some(manifest),
            manifest_copy,
            journal_at: boundary.at,
            journal_sequence: boundary.sequence,
        };
        let switching = async {
            // Writing a new superblock would make a drive that was overwritten externally look
            // healthy.
            drive.superblock_writer.check(&drive.state, of).await?;
            superblock::write(&*drive.storage, &superblock).await
        };
        switching.await.inspect_err(|error| drive.fence(error.clone()))?;
        drive.state.borrow_mut().switch_to(&superblock, self.frames, retired);
        drop(turn);
        drive.state.borrow_mut().segments.collect(drive.journal.durable_reached());
        drive.journal.release(boundary);
        Ok(())
    }

    /// Ensures that a checkpoint starting now does not need the previous drive key.
    async fn retire_previous_key(&self) -> Result<()> {
        if self.drive.state.borrow().superblock.drive_keys.previous.is_some() {
            // Entries that still wait for their batch would otherwise be written after the
            // boundary.
            self.drive.journal.durable(self.drive.journal.last()).await?;
            let needs = RequiredRows { digests: &encrypted_keys(), ..RequiredRows::default() };
            let read = self.drive.load_rows(&needs).await;
            read.map_err(|error| self.drive.state.borrow_mut().note_checkpoint_blocked(error))?;
            self.drive.state.borrow_mut().index.reencrypt_states();
        }
        Ok(())
    }

    /// Packs the journal's small payloads and writes the index changes as a run (steps 2 and 3 in
    /// the module docs).
    pub(super) async fn write_changes(&self) -> Result<()> {
        self.write_frozen().await?;
        self.pack().await?;
        let frozen = self.drive.state.borrow_mut().index.freeze();
        let mut turns = yielding::on(&self.drive.runtime);
        for row in frozen.rows() {
            if !self.drive.state.borrow_mut().note_for_format1(row) {
                break;
            }
            turns.tick().await;
        }
        drop(frozen);
        self.write_frozen().await
    }

    /// Moves the small payloads that the journal has now into segments.
    async fn pack(&self) -> Result<()> {
        let (until, mut from) = (self.drive.journal.last(), Bound::Unbounded);
        loop {
            let items: Vec<_> = {
                let state = self.drive.state.borrow();
                let all = state.index.in_journal().range((from, Bound::Unbounded));
                let due = all.filter(|(_, it)| it.mutation <= until).take(PACK_AT_ONCE);
                due.map(|(&payload, it)| Packing {
                    payload,
                    token: it.mutation,
                    shard: it.shard.clone(),
                    is_mirrored: it.is_mirrored,
                })
                .collect()
            };
            let Some(last) = items.last() else { return Ok(()) };
            from = Bound::Excluded(last.payload);
            let bytes = items.iter().map(|item| item.stored_bytes() as u64).sum();
            self.drive.compactor.note_written(bytes);
            let mut result = Ok(());
            let packed = SegmentWriter::new(self.drive, Stream::Packed).write_packs(items).await?;
            for some in packed.chunks(2 * ITEMS_PER_YIELD) {
                result = result.and(self.note_packed(some).await);
                self.drive.yield_now().await;
            }
            result?;
        }
    }

    async fn note_packed(&self, packed: &[(PayloadId, u64, StoredLocation)]) -> Result<()> {
        let payloads: Vec<PayloadId> = packed.iter().map(|(payload, ..)| *payload).collect();
        let recalled = self.drive.load_rows(&RequiredRows::payloads(&payloads)).await;
        let mut state = self.drive.state.borrow_mut();
        for (payload, mutation, stored) in packed {
            // The payload may have been freed or stored again meanwhile.
            if recalled.is_err() || !state.index.repack(*payload, *mutation, stored.clone()) {
                state.release_stored(stored, 0);
            }
        }
        recalled.map_err(|error| state.note_checkpoint_blocked(error))
    }

    /// Writes the frozen memtable as a run, if there is one. After a failure it stays frozen.
    async fn write_frozen(&self) -> Result<()> {
        let Some(frozen) = self.drive.state.borrow().index.tree.frozen() else { return Ok(()) };
        self.drive.merger.catch_up(&self.drive.state).await?;
        let mut pieces = Vec::new();
        if let Err(error) = self.write_rows(&frozen, &mut pieces).await {
            let mut state = self.drive.state.borrow_mut();
            pieces.iter().for_each(|piece| state.index.tree.cache_mut().forget(piece));
            state.release_frames(pieces.iter().map(|piece| piece.extent()));
            return Err(error);
        }
        self.drive.state.borrow_mut().index.tree.thaw(pieces);
        let mut written = Rc::into_inner(frozen).expect("the tree has let go of it");
        while written.forget(8 * ROWS_AT_ONCE) {
            self.drive.yield_now().await;
        }
        Ok(())
    }

    async fn write_rows(&self, frozen: &Memtable, pieces: &mut Vec<Rc<Piece>>) -> Result<()> {
        let writer = SegmentWriter::new(self.drive, Stream::Index);
        let mut rows = frozen.rows().zip(1..).peekable();
        while rows.peek().is_some() {
            let mut builder = self.drive.state.borrow().builder(&self.drive.runtime);
            while let Some((_, count)) = rows.next_if(|(row, _)| builder.push(*row)) {
                if count % (4 * ROWS_AT_ONCE) == 0 {
                    self.drive.yield_now().await;
                }
            }
            pieces.extend(writer.place(builder.end()).await?);
        }
        Ok(())
    }

    /// Writes the manifest and its copy.
    async fn write_manifest(
        &mut self,
        superblock: &mut Superblock,
    ) -> Result<(ManifestLocation, Option<ManifestLocation>)> {
        let state = &self.drive.state;
        state.borrow_mut().checkpoints = self.number;
        if state.borrow().stays_in_format1(self.drive.space.growth_just_failed()) {
            return Ok((self.write_format1().await?, None));
        }
        superblock.format = FORMAT;
        let runs = state.borrow().index.tree.runs().encode();
        let [most, most_of_copy] = state.borrow().manifest_bytes_of_frames();
        let first = self.write_chain(Stream::Index, most, &runs).await?;
        let stream = state.borrow().stream_of_manifest_copy();
        Ok((first, Some(self.write_chain(stream, most_of_copy, &runs).await?)))
    }

    /// Writes a run and the manifest in format 1.
    async fn write_format1(&mut self) -> Result<ManifestLocation> {
        let bodies = self.drive.state.borrow().format1_pages();
        for (body, page) in bodies.iter().zip(0..) {
            self.write_frame(Stream::Index, FrameKind::RunPage, page, body).await?;
        }
        let pages = std::mem::take(&mut self.frames);
        let body = self.drive.state.borrow_mut().add_format1_run(self.number, pages).encode()?;
        self.write_frame(Stream::Index, FrameKind::Manifest, 0, &body).await
    }

    /// Writes one copy of a manifest, last frame first, with up to `most` bytes in a frame.
    async fn write_chain(
        &mut self,
        stream: Stream,
        most: usize,
        mut rest: &[u8],
    ) -> Result<ManifestLocation> {
        let mut next = None;
        loop {
            let part;
            (rest, part) = rest.split_at(rest.len().saturating_sub(most));
            let body = encode_manifest_link(part, next);
            let place = self.write_frame(stream, FrameKind::Runs, 0, &body).await?;
            if rest.is_empty() {
                return Ok(place);
            }
            next = Some(place);
        }
    }

    async fn write_frame(
        &mut self,
        stream: Stream,
        kind: FrameKind,
        page: u32,
        body: &[u8],
    ) -> Result<ManifestLocation> {
        let writer = SegmentWriter::new(self.drive, stream);
        let extent = writer.allocate(frame_blocks(body.len())).await?;
        let owner = self.drive.state.borrow().superblock.owner();
        let buffer = encode_frame(owner, kind, extent.start, self.number, page, [body].into_iter());
        writer.write_frame(extent, buffer).await?;
        self.frames.push(extent);
        Ok(ManifestLocation { checkpoint: self.number, extent, body_crc: body_crc(owner, body) })
    }
}

impl State {
    /// The drive keys for a checkpoint in `format`. Its rows must already be written.
    fn next_drive_keys(&self, format: u16, runtime: &impl Runtime) -> DriveKeys {
        let drive_keys = DriveKeys { previous: None, ..self.superblock.drive_keys };
        let lacks_one = format == FORMAT && drive_keys.present.is_none();
        match lacks_one || self.index.encryption.needs_rotation() {
            true => drive_keys.rotated(runtime.random_secret()),
            false => drive_keys,
        }
    }

    /// The maximum bytes per frame, for the manifest and for its copy.
    fn manifest_bytes_of_frames(&self) -> [usize; 2] {
        let most = MANIFEST_BYTES_PER_BLOCK * self.segments.segment_length().0 as usize;
        [most, most.max(COPY_FRAME_BYTES_MIN)]
    }

    /// The copy goes into a different segment from the manifest, so that one bad region cannot
    /// destroy both. A nearly full drive does not open a segment for that.
    fn stream_of_manifest_copy(&self) -> Stream {
        let ample = self.put_reserve().0 + AMPLE_SEGMENTS * self.segments.segment_length().0;
        let has_room = self.segments.free().0 >= ample;
        if has_room { Stream::Merged } else { Stream::Index }
    }

    /// The blocks needed for both copies of the next manifest, minus one frame of each.
    pub(super) fn manifest_blocks(&self) -> BlockCount {
        let bytes = self.index.tree.runs().encoded_bytes();
        let blocks = |most| (bytes / most) as u64 * frame_blocks(most).0;
        BlockCount(self.manifest_bytes_of_frames().map(blocks).iter().sum())
    }

    /// Switches to the durable superblock `written`, whose manifest is in `frames`. Frees the
    /// previous manifest, and the `retired` pieces that the new one no longer lists.
    fn switch_to(&mut self, written: &Superblock, frames: Vec<Extent>, retired: usize) {
        let before = std::mem::replace(&mut self.manifest, frames);
        self.release_frames(before);
        self.manifest_fault = None;
        self.release_retired(retired);
        if let Some(format1) = self.format1.take_if(|_| written.format == FORMAT) {
            self.release_frames(format1.manifest.pages());
            tracing::info!(
                set = written.set.0,
                position = written.position,
                "drive upgraded to format {FORMAT}: builds that support only older formats can no longer open it"
            );
        }
        self.superblock.format = written.format;
        self.superblock.sequence = written.sequence;
        self.superblock.root = written.root;
        self.superblock.drive_keys = written.drive_keys;
        self.superblock.files = written.files;
        self.index.encryption.switch_to(written.drive_keys);
    }

    pub(super) fn release_retired(&mut self, count: usize) {
        let retired = self.index.tree.take_retired(count);
        self.release_frames(retired);
    }

    pub(super) fn release_frames(&mut self, frames: impl IntoIterator<Item = Extent>) {
        frames.into_iter().for_each(|frame| self.segments.release_extent(frame, 0));
    }

    /// Releases an extent after a failed write, and marks its segment as faulty.
    pub(super) fn spoil(&mut self, extent: Extent) {
        self.segments.spoil(extent.start);
        self.segments.release_extent(extent, 0);
    }

    /// The extents of the index and its manifest.
    pub(super) fn index_extents(&self) -> impl Iterator<Item = Extent> {
        let pieces = self.index.tree.runs().pieces().map(|piece| piece.extent());
        let format1 = self.format1.iter().flat_map(|format1| format1.manifest.pages());
        pieces.chain(format1).chain(self.manifest.iter().copied())
    }
}
