//! A drive whose storage is shorter than it was: a data file was truncated, or one is missing.
//!
//! The drive stays in use and loses only the data beyond the new end:
//!
//! 1. When it opens, it records the first lost block in its superblock, and only then grows the
//!    storage back.
//! 2. The segments of lost shards stay allocated, so nothing new is written in their place. The
//!    shards fail their checksums.
//! 3. A background task verifies every shard from that block on, and hands the corrupt ones to
//!    healing. Nothing is freed before a healed shard replaces it.
//! 4. The first checkpoint after all of them are healed clears the record. Until then every start
//!    repeats step 3.
//!
//! Lost pages of the index are damage like any other. A storage that ends within the journal is not
//! grown back: zeros would pass for the journal's end.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::verify::verify_payload;
use super::{CorruptShard, Drive, State};
use crate::error::{Class, Result};
use crate::index::rows::{payload_of, segment_name};
use crate::seam::{Runtime, Storage};
use crate::superblock::{self, Superblock};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::units::{BlockCount, BlockIndex, PayloadId};

/// The number of payloads that are looked up per batch.
const PAYLOADS_AT_ONCE: usize = 256;
/// Pause after a segment could not be checked.
const RETRY: Duration = Duration::from_secs(10);

/// The progress of verifying the shards of a truncated drive (step 3 in the module docs).
#[derive(Default)]
pub(super) struct TruncationCheck {
    is_checked: Cell<bool>,
    /// Corrupt shards that may not be healed yet.
    corrupt: RefCell<Vec<PayloadId>>,
    /// Corrupt shards that no local record references. They are reported as scrub results, and the
    /// scrub's caller finds the multipart object that lists them.
    parts: RefCell<VecDeque<CorruptShard>>,
}

/// Records a truncation and grows the storage back, if it is shorter than its former `length`.
/// Returns whether the drive has to be read again.
pub(super) async fn restore_length<S: Storage>(
    storage: &S,
    superblock: &mut Superblock,
    length: BlockCount,
) -> Result<bool> {
    let present = storage.geometry().length;
    if present >= length || present.0 < superblock.regions.segments_start.0 {
        return Ok(false);
    }
    tracing::error!(
        set = superblock.set.0,
        position = superblock.position,
        length_bytes = present.bytes(),
        former_bytes = length.bytes(),
        "drive is shorter than it was: a data file is truncated or missing. Its lost shards are healed from \
         the other drives. Check its file system"
    );
    let (known, end) = (superblock.files, BlockIndex(present.0));
    superblock.files.truncated_at = Some(known.truncated_at.map_or(end, |known| known.min(end)));
    superblock.files.are_several |= length > storage.first_file_max();
    if superblock.files != known {
        superblock.sequence += 1;
        superblock::write(storage, superblock).await?;
    }
    // Without the space, the drive works with the segments that it has, and grows when it can.
    if storage.free().await.is_ok_and(|free| present.0 + free.0 >= length.0)
        && let Err(error) = storage.grow(length).await
    {
        tracing::warn!(%error, "the truncated drive cannot grow back to its former length yet");
    }
    Ok(true)
}

impl TruncationCheck {
    /// Starts verifying the affected shards in the background, if the superblock records a
    /// truncation.
    pub(super) fn start(drive: &Rc<Drive<impl Runtime, impl Storage>>) {
        let state = drive.state.borrow();
        let Some(at) = state.superblock.files.truncated_at else { return };
        let length = state.segments.segment_length();
        let segments = (0..).zip(state.segments.each());
        let affected =
            segments.filter(|(_, (start, _, live))| *live > 0 && start.plus(length) > at);
        let affected = affected.map(|(number, _)| number).collect();
        drive.spawn_contained(Self::check_segments(Rc::downgrade(drive), affected));
    }

    async fn check_segments(
        drive: Weak<Drive<impl Runtime, impl Storage>>,
        mut segments: VecDeque<u32>,
    ) {
        let in_use = || drive.upgrade().filter(|drive| drive.check_writable().is_ok());
        if let Some(drive) = in_use()
            && let Err(error) = drive.verify_index().await
        {
            tracing::warn!(%error, "the index of a truncated drive cannot be read completely");
        }
        while let Some(segment) = segments.pop_front() {
            let Some(drive) = in_use() else { return };
            let (runtime, began) = (drive.runtime.clone(), drive.runtime.now());
            let pause = match drive.truncation.check_segment(&drive, segment).await {
                // Pause as long as the check took, so that clients get at least half of the drive's
                // time.
                Ok(()) => runtime.now().since(began),
                Err(error) => {
                    tracing::warn!(segment, %error, "a segment of a truncated drive is checked later");
                    segments.push_back(segment);
                    RETRY
                }
            };
            drop(drive);
            runtime.sleep(pause).await;
        }
        let Some(drive) = in_use() else { return };
        let state = drive.state.borrow();
        drive.truncation.is_checked.set(true);
        tracing::info!(
            set = state.superblock.set.0,
            position = state.superblock.position,
            shards = drive.truncation.corrupt.borrow().len(),
            "truncated drive was checked: its lost shards are queued for healing"
        );
    }

    async fn check_segment(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        segment: u32,
    ) -> Result<()> {
        let name = segment_name(segment);
        let mut places = Scan::of(&[Table::Places], &name).within(&name).skipping_deleted();
        while let payloads = drive.reader().next(&mut places, PAYLOADS_AT_ONCE, payload_of).await?
            && !payloads.is_empty()
        {
            for payload in payloads {
                self.check_shard(drive, payload).await?;
            }
        }
        Ok(())
    }

    async fn check_shard(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        payload: PayloadId,
    ) -> Result<()> {
        drive.check_writable()?;
        drive.load_payload_row(payload).await?;
        let Some(held) = drive.state.borrow().index.sound(payload).cloned() else { return Ok(()) };
        let error = match verify_payload(&*drive.storage, payload, &held.place).await {
            Err(error) if error.class() == Class::Drive => error,
            other => return other.map(drop),
        };
        drive.load_payload_row(payload).await?;
        let key = held.origin.key;
        {
            let index = &drive.state.borrow().index;
            // A shard that was freed or moved meanwhile was read at a place that is no longer its own.
            if index.sound(payload).is_none_or(|now| now.place != held.place) {
                return Ok(());
            }
            self.corrupt.borrow_mut().push(payload);
            if !index.is_named(payload) {
                let count = self.corrupt.borrow().len() as u64;
                let part = CorruptShard { payload, key, is_named: false, error, count };
                self.parts.borrow_mut().push_back(part);
                return Ok(());
            }
        }
        drive.mark_shard_corrupt(payload, key).await.map(drop)
    }

    /// The next lost shard that no local record references, for the scrub to report.
    pub(super) fn next_part(&self) -> Option<CorruptShard> {
        self.parts.borrow_mut().pop_front()
    }

    /// The block that the next superblock records: none, once every lost shard is healed.
    pub(super) fn first_lost_block(&self, state: &State) -> Option<BlockIndex> {
        if !self.is_checked.get() || !self.parts.borrow().is_empty() {
            return state.superblock.files.truncated_at;
        }
        let mut corrupt = self.corrupt.borrow_mut();
        while corrupt.pop_if(|payload| !state.index.is_marked_corrupt(*payload)).is_some() {}
        state.superblock.files.truncated_at.filter(|_| !corrupt.is_empty())
    }
}
