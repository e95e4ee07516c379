//! Writes checkpoints. Other requests are served between the steps:
//!
//! 1. record the boundary in the journal;
//! 2. pack the small payloads that only the journal holds ([`super::segment_writer`]);
//! 3. freeze the index changes and write them as a run ([`super::merging`]);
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

use std::rc::Rc;
use std::time::Duration;

use super::{Drive, State};
use crate::buffer::Buffer;
use crate::checkpoint::encode_manifest_link;
use crate::drive_key::{DriveKeys, encrypted_keys};
use crate::error::Result;
use crate::format::{Extent, FORMAT, FrameKind, body_crc, encode_frame, frame_blocks};
use crate::index::memory::RequiredRows;
use crate::level::FeatureLevel;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::segment::Stream;
use crate::superblock::{self, ManifestLocation, Root, Superblock};
use crate::units::{BlockCount, DriveId};

/// A frame has so much of a manifest, at most, for each block of a segment: 256 KiB as a rule.
const MANIFEST_BYTES_PER_BLOCK: usize = 16;
/// A frame of the copy fills its block, also where segments are so short that those of the manifest do not.
const COPY_FRAME_BYTES_MIN: usize = 4000;
/// With so many segments free for objects, one for the copy of the manifest does not matter.
const AMPLE_SEGMENTS: u64 = 32;
/// Garbage that is worth a checkpoint where none came for a while: rows, and blocks.
const GARBAGE_MIN: (u64, u64) = (256, 64);
/// So is this much memory of rows: in pages they are listed faster, and a start need not replay them.
const LOOSE_BYTES: u64 = 2 << 20;
const TIDY_AFTER: Duration = Duration::from_secs(10);

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Writes a checkpoint that covers everything durable at the time of the call.
    pub async fn checkpoint(self: &Rc<Self>) -> Result<()> {
        let running = u64::from(self.checkpoints.running.get());
        let wanted = self.checkpoints.finished.reached() + running + 1;
        loop {
            self.journal.check()?;
            let finished = self.checkpoints.finished.reached();
            if finished >= wanted {
                return self.checkpoints.failure().map_or(Ok(()), Err);
            }
            self.start_checkpoint();
            self.checkpoints.finished.wait(finished + 1).await?;
        }
    }

    pub(super) fn start_checkpoint(self: &Rc<Self>) {
        let drive = Rc::clone(self);
        self.run_once(|drive| &drive.checkpoints, async move {
            drive.damaged().map_or(Ok(()), Err)?;
            let mut result = drive.write_checkpoint(drive.id()).await;
            while result.is_ok() && drive.state.borrow().index.encryption.wants_checkpoint() {
                result = drive.write_checkpoint(drive.id()).await;
            }
            if let Err(error) = &result {
                tracing::warn!(%error, "a checkpoint failed");
                if drive.state.borrow().index.encryption.wants_checkpoint() {
                    drive.tidy_later();
                }
            }
            drive.merge_runs();
            drive.discard_emptied();
            result
        });
    }

    /// Starts the upgrade to the drive format of `level`. A running checkpoint may undo the request,
    /// so the caller repeats it.
    pub fn raise_level(self: &Rc<Self>, level: FeatureLevel) {
        let before = self.state.borrow().superblock.files;
        let files = before.raised_to(level);
        if files != before && !self.keeps_legacy_format() && self.check_writable().is_ok() {
            self.state.borrow_mut().superblock.files = files;
            self.start_checkpoint();
        }
    }

    /// The feature level that the drive stores, or is about to.
    pub fn level(&self) -> FeatureLevel {
        self.state.borrow().superblock.files.level
    }

    /// Begins a checkpoint, unless one has just failed.
    pub(super) fn try_checkpoint(self: &Rc<Self>) {
        if self.checkpoints.recent_failure(self.runtime.now()).is_none() {
            self.start_checkpoint();
        }
    }

    /// Schedules a checkpoint that reclaims space: immediately for much garbage or a drive key
    /// rotation, otherwise only if no other checkpoint happens soon.
    pub(super) fn tidy_up(self: &Rc<Self>) {
        let state = self.state.borrow();
        let tree = &state.index.tree;
        let retired = tree.retired_blocks().0;
        let is_much = retired >= state.segments.segment_length().0;
        let is_littered = tree.memtable().shadowing() >= GARBAGE_MIN.0
            || retired >= GARBAGE_MIN.1
            || tree.memtable().memory_bytes() >= LOOSE_BYTES;
        let needs_rotation = state.index.encryption.wants_checkpoint();
        drop(state);
        if is_much || needs_rotation {
            self.try_checkpoint();
        }
        if is_littered || (needs_rotation && self.checkpoints.failure().is_some()) {
            self.tidy_later();
        }
    }

    fn tidy_later(self: &Rc<Self>) {
        if self.will_tidy.replace(true) {
            return;
        }
        let (runtime, drive) = (self.runtime.clone(), Rc::downgrade(self));
        self.spawn_contained(async move {
            runtime.sleep(TIDY_AFTER).await;
            let Some(drive) = drive.upgrade() else { return };
            drive.will_tidy.set(false);
            match drive.checkpoints.since(runtime.now()) >= TIDY_AFTER {
                _ if drive.check_writable().is_err() => {}
                true => drive.try_checkpoint(),
                false => drive.tidy_up(),
            }
        });
    }

    /// The superblock that stands is that `of` this drive.
    pub(super) async fn write_checkpoint(self: &Rc<Self>, of: DriveId) -> Result<()> {
        self.retire_previous_key().await?;
        let boundary = self.journal.boundary();
        self.write_changes().await?;
        let mut superblock = self.state.borrow().superblock.clone();
        self.journal.durable(self.journal.last()).await?;
        // Of this moment, as the runs that the manifest lists.
        let retired = self.state.borrow().index.tree.retired().len();
        let mut frames = Vec::new();
        let (manifest, manifest_copy) =
            match self.write_manifest(&mut superblock, &mut frames).await {
                Ok((place, copy)) => (Some(place), copy),
                Err(error) => {
                    self.state.borrow_mut().release_frames(frames);
                    return Err(error);
                }
            };
        // One flush for both: nothing points to the manifest before the superblock does.
        self.flush().await?;
        let turn = self.superblock_lock.lock().await;
        self.journal.check()?;
        // Growth may have written a superblock since this one was copied.
        superblock.sequence = self.state.borrow().superblock.sequence + 1;
        superblock.files = self.state.borrow().superblock.files;
        superblock.sets = self.state.borrow().superblock.sets;
        superblock.drive_keys = self.next_drive_keys(superblock.format);
        superblock.files.length = self.storage.geometry().length;
        superblock.files.truncated_at = self.state.borrow_mut().truncated_at();
        superblock.root = Root {
            manifest,
            manifest_copy,
            journal_at: boundary.at,
            journal_sequence: boundary.sequence,
        };
        let switching = async {
            // A new superblock over a drive that somebody has overwritten would make it pass for whole.
            self.check_superblock(of).await?;
            superblock::write(&*self.storage, &superblock).await
        };
        switching.await.inspect_err(|error| self.fence(error.clone()))?;
        self.state.borrow_mut().switch_to(&superblock, frames, retired);
        drop(turn);
        self.state.borrow_mut().segments.collect(self.journal.durable_reached());
        self.journal.release(boundary);
        Ok(())
    }

    /// Ensures that a checkpoint starting now does not need the previous drive key.
    async fn retire_previous_key(&self) -> Result<()> {
        if self.state.borrow().superblock.drive_keys.previous.is_some() {
            // Entries that wait for their batch would stand behind the boundary.
            self.journal.durable(self.journal.last()).await?;
            let read = self
                .load_rows(&RequiredRows { digests: &encrypted_keys(), ..RequiredRows::default() })
                .await;
            read.map_err(|error| self.state.borrow_mut().note_checkpoint_blocked(error))?;
            self.state.borrow_mut().index.reencrypt_states();
        }
        Ok(())
    }

    /// Of a checkpoint in `format` whose rows are written.
    fn next_drive_keys(&self, format: u16) -> DriveKeys {
        let state = self.state.borrow();
        let drive_keys = DriveKeys { previous: None, ..state.superblock.drive_keys };
        let lacks_one = format == FORMAT && drive_keys.present.is_none();
        match lacks_one || state.index.encryption.needs_rotation() {
            true => drive_keys.rotated(self.runtime.random_secret()),
            false => drive_keys,
        }
    }

    /// Steps 2 and 3.
    pub(super) async fn write_changes(self: &Rc<Self>) -> Result<()> {
        self.write_frozen().await?;
        self.pack().await?;
        let frozen = self.state.borrow_mut().index.freeze();
        self.note_for_format1(&frozen).await;
        drop(frozen);
        self.write_frozen().await
    }

    /// Writes the manifest and its copy, and adds what they take to `frames`.
    async fn write_manifest(
        self: &Rc<Self>,
        superblock: &mut Superblock,
        frames: &mut Vec<Extent>,
    ) -> Result<(ManifestLocation, Option<ManifestLocation>)> {
        let checkpoint = self.state.borrow_mut().next_checkpoint();
        if self.stays_in_format1() {
            return Ok((self.write_format1(checkpoint, frames).await?, None));
        }
        superblock.format = FORMAT;
        let runs = self.state.borrow().index.tree.runs().encode();
        let [most, most_of_copy] = self.state.borrow().manifest_bytes_of_frames();
        let first = self.write_chain(Stream::Index, most, checkpoint, &runs, frames).await?;
        let stream = self.state.borrow().stream_of_manifest_copy();
        Ok((first, Some(self.write_chain(stream, most_of_copy, checkpoint, &runs, frames).await?)))
    }

    /// Writes one copy of a manifest, from its end to its beginning, with at `most` so many bytes in a frame.
    async fn write_chain(
        self: &Rc<Self>,
        stream: Stream,
        most: usize,
        checkpoint: u64,
        mut rest: &[u8],
        frames: &mut Vec<Extent>,
    ) -> Result<ManifestLocation> {
        let mut next = None;
        loop {
            let part;
            (rest, part) = rest.split_at(rest.len().saturating_sub(most));
            let body = encode_manifest_link(part, next);
            let place = self.write_body_in(stream, FrameKind::Runs, checkpoint, 0, &body).await?;
            frames.push(place.extent);
            if rest.is_empty() {
                return Ok(place);
            }
            next = Some(place);
        }
    }

    /// Writes a frame of a checkpoint.
    pub(super) async fn write_body(
        self: &Rc<Self>,
        kind: FrameKind,
        checkpoint: u64,
        page: u32,
        body: &[u8],
    ) -> Result<ManifestLocation> {
        self.write_body_in(Stream::Index, kind, checkpoint, page, body).await
    }

    async fn write_body_in(
        self: &Rc<Self>,
        stream: Stream,
        kind: FrameKind,
        checkpoint: u64,
        page: u32,
        body: &[u8],
    ) -> Result<ManifestLocation> {
        let extent = self.room_in(stream, frame_blocks(body.len()), |_| BlockCount(0)).await?;
        let owner = self.state.borrow().superblock.owner();
        let buffer = encode_frame(owner, kind, extent.start, checkpoint, page, [body].into_iter());
        self.write_frame(extent, buffer).await?;
        Ok(ManifestLocation { checkpoint, extent, body_crc: body_crc(owner, body) })
    }

    /// Writes to an extent that nobody knows of yet, and gives it up where that fails.
    pub(super) async fn write_frame(&self, extent: Extent, buffer: Buffer) -> Result<()> {
        assert_eq!(buffer.length_blocks(), extent.length, "what is written fills its extent");
        let written = self.storage.write(extent.start, buffer, WriteSync::Cached).await;
        written.inspect_err(|_| self.state.borrow_mut().spoil(extent))
    }
}

impl State {
    /// For the manifest, and for its copy.
    fn manifest_bytes_of_frames(&self) -> [usize; 2] {
        let most = MANIFEST_BYTES_PER_BLOCK * self.segments.segment_length().0 as usize;
        [most, most.max(COPY_FRAME_BYTES_MIN)]
    }

    /// The copy goes into another segment than the manifest, so that one bad region does not take both. A drive that is
    /// nearly full opens no segment for that.
    fn stream_of_manifest_copy(&self) -> Stream {
        let ample = self.put_reserve().0 + AMPLE_SEGMENTS * self.segments.segment_length().0;
        let has_room = self.segments.free().0 >= ample;
        if has_room { Stream::Merged } else { Stream::Index }
    }

    /// Of both copies of the next manifest, less one frame of each.
    pub(super) fn manifest_blocks(&self) -> BlockCount {
        let bytes = self.index.tree.runs().encoded_bytes();
        let blocks = |most| (bytes / most) as u64 * frame_blocks(most).0;
        BlockCount(self.manifest_bytes_of_frames().map(blocks).iter().sum())
    }

    fn next_checkpoint(&mut self) -> u64 {
        self.checkpoints += 1;
        self.checkpoints
    }

    /// `written` is durable, with the manifest in `frames`, which was made when so many pieces were `retired`.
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

    /// Gives up an extent into which a write has failed.
    pub(super) fn spoil(&mut self, extent: Extent) {
        self.segments.spoil(extent.start);
        self.segments.release_extent(extent, 0);
    }

    /// Where the index stands, and its manifest.
    pub(super) fn index_extents(&self) -> impl Iterator<Item = Extent> {
        let pieces = self.index.tree.runs().pieces().map(|piece| piece.extent());
        let format1 = self.format1.iter().flat_map(|format1| format1.manifest.pages());
        pieces.chain(format1).chain(self.manifest.iter().copied())
    }
}
