//! Keeps a drive's read copies across a restart: writes the [directories](crate::read_copy::directory)
//! of their segments, and looks for them in the unused segments when the drive opens.
//!
//! Loans begin at the end of the drive, so the search does too, and it ends after a long gap.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;

use super::ReadCopier;
use crate::buffer::Buffer;
use crate::drive::Drive;
use crate::error::Result;
use crate::format::Extent;
use crate::read_copy::READ_COPY_DATA_SHARDS_MIN;
use crate::read_copy::directory::{self, Directory};
use crate::seam::{Moment, Runtime, Storage};
use crate::units::{BlockCount, BlockIndex};

/// A crash loses the copies of about this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The segments that are searched concurrently. Opening waits only for the first of these batches.
const SEGMENTS_AT_ONCE: usize = 64;
/// The search ends after this many consecutive segments without a directory.
const GAP_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Persistence {
    /// The first blocks of the segments that remain to be searched, in ascending order.
    unsearched: RefCell<Vec<BlockIndex>>,
    gap: Cell<usize>,
    saved_at: Cell<Moment>,
    has_timer: Cell<bool>,
}

impl Persistence {
    pub(super) fn is_restoring(&self) -> bool {
        !self.unsearched.borrow().is_empty()
    }
}

impl<R: Runtime> ReadCopier<R> {
    /// Whether unused segments may still hold copies, so that their space must not be freed yet.
    pub(in crate::drive) fn is_restoring(&self) -> bool {
        self.persistence.is_restoring() && self.job.is_running()
    }

    /// Begins the search for copies. `unwritten` are the holes of the storage, in ascending order.
    pub(in crate::drive) async fn restore(
        &self,
        drive: &Rc<Drive<R, impl Storage>>,
        unwritten: &[Extent],
    ) {
        if drive.map().drive_count() <= READ_COPY_DATA_SHARDS_MIN.into() {
            return;
        }
        // A file system that cannot tell where its holes are reports one from the first block on.
        let is_known = unwritten.first().is_some_and(|hole| hole.start > BlockIndex(0));
        let unwritten = if is_known { unwritten } else { &[] };
        let is_written = |start: &BlockIndex| {
            let next = unwritten.partition_point(|hole| hole.end() <= *start);
            unwritten.get(next).is_none_or(|hole| *start < hole.start)
        };
        let starts = Vec::from_iter(
            drive.state.borrow().segments.unused().map(|segment| segment.start).filter(is_written),
        );
        self.persistence.unsearched.replace(starts);
        self.restore_some(drive).await;
        if self.persistence.is_restoring() {
            self.start(drive);
        }
    }

    pub(super) async fn restore_some(&self, drive: &Drive<R, impl Storage>) {
        let Persistence { unsearched, gap, .. } = &self.persistence;
        let batch =
            Vec::from_iter(unsearched.borrow().iter().rev().take(SEGMENTS_AT_ONCE).copied());
        let found = join_all(batch.iter().map(|start| read_directory(drive, *start))).await;
        for (start, directory) in batch.into_iter().zip(found) {
            gap.update(|gap| if directory.is_some() { 0 } else { gap + 1 });
            if let Some(directory) = directory {
                drive.restore_read_copies(start, directory);
                drive.yield_now().await;
            }
            unsearched.borrow_mut().pop();
        }
        if gap.get() >= GAP_MAX || !self.persistence.is_restoring() {
            unsearched.take();
        }
    }

    pub(super) async fn save_if_due(&self, drive: &Drive<R, impl Storage>) -> Result<()> {
        match drive.runtime.now().since(self.persistence.saved_at.get()) >= SAVE_INTERVAL {
            true => self.save(drive).await,
            false => Ok(()),
        }
    }

    /// Runs the job again when the newest copies may be saved.
    pub(super) fn save_later(&self, drive: &Rc<Drive<R, impl Storage>>) {
        let is_needed = !self.has_failed.get() && drive.state.borrow().read_copies.has_unlisted();
        if !is_needed || self.persistence.has_timer.replace(true) {
            return;
        }
        let (runtime, weak) = (drive.runtime.clone(), Rc::downgrade(drive));
        drive.spawn_contained(async move {
            runtime.sleep(SAVE_INTERVAL).await;
            if let Some(drive) = weak.upgrade().filter(|drive| drive.is_writable()) {
                drive.read_copier.persistence.has_timer.set(false);
                drive.read_copier.start(&drive);
            }
        });
    }

    /// Saves the directories of a drive that is closing. A failure loses only copies.
    pub(in crate::drive) async fn save_at_close(&self, drive: &Rc<Drive<R, impl Storage>>) {
        let wait_for_job =
            async || while self.job.is_running() && self.job.next_step().await.is_ok() {};
        wait_for_job().await;
        if drive.state.borrow().read_copies.unsaved(drive.runtime.now()).next().is_some() {
            self.job.start(drive, async |drive| drive.read_copier.save(drive).await);
            wait_for_job().await;
        }
    }

    async fn save(&self, drive: &Drive<R, impl Storage>) -> Result<()> {
        let now = drive.runtime.now();
        self.persistence.saved_at.set(now);
        let unsaved = Vec::from_iter(drive.state.borrow().read_copies.unsaved(now));
        for start in unsaved.into_iter().take_while(|_| !self.has_failed.get()) {
            drive.journal.check()?;
            let frame = {
                let state = &mut *drive.state.borrow_mut();
                let directory = state.read_copies.save(start, now);
                state
                    .segments
                    .is_lent(start)
                    .then(|| directory.encode(state.superblock.owner(), start))
            };
            if let Some(frame) = frame {
                self.write_blocks(drive, start, frame).await?;
            }
        }
        Ok(())
    }
}

/// `None` also if the segment cannot be read.
async fn read_directory(
    drive: &Drive<impl Runtime, impl Storage>,
    start: BlockIndex,
) -> Option<Directory> {
    let (owner, length) = {
        let state = drive.state.borrow();
        (state.superblock.owner(), state.segments.segment_length())
    };
    let read = async |length| {
        let (buffer, result) = drive.storage.read(start, Buffer::unwritten(length)).await;
        result.ok().map(|()| buffer)
    };
    let (segment, mut blocks) = (Extent { start, length }, read(BlockCount(1)).await?);
    let header = directory::header(owner, segment, &blocks)?;
    if header.length_blocks() > blocks.length_blocks() {
        blocks = read(header.length_blocks()).await?;
    }
    Directory::decode(owner, segment, &header, &blocks)
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    fn restore_read_copies(&self, start: BlockIndex, directory: Directory) {
        let state = &mut *self.state.borrow_mut();
        if state.read_copies.may_restore(&directory, state.read_copy_limits())
            && state.segments.lend_again(start)
        {
            state.read_copies.restore(start, directory, self.runtime.now());
            state.index.set_read_copy_memory(state.read_copies.memory_bytes());
        }
    }
}
