//! A snapshot of the running drive, for a backup: the bytes that a power cut would have left at one
//! moment.
//!
//! The superblock and the journal are copied to memory. The segments are read in place, and none of
//! their blocks is reused until the backup has passed them. Clients come first: the journal pauses
//! for less than a second, and the snapshot ends if a write needs its space or the backup stops reading.

mod verification;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::{Drive, survey};
use crate::abort_guard::AbortGuard;
use crate::buffer::Buffer;
use crate::error::{Class, Error, Result};
use crate::format::{Extent, Span, StoredLocation};
use crate::index::memory::RequiredRows;
use crate::index::rows::payload_of;
use crate::journal::Boundary;
use crate::progress::Progress;
use crate::request::Reply;
use crate::seam::{Moment, Runtime, Storage};
use crate::snapshot::{Answer, LEASE, READ_BLOCKS_MAX, Step, Verification};
use crate::superblock::Copies;
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};
use crate::yielding::ITEMS_PER_YIELD;
pub(super) use verification::Departed;

/// The journal resumes by itself after this long.
const PAUSE_MAX: Duration = Duration::from_millis(700);
/// A reply to [`Step::Extents`] ends after this many segments, or the one that reaches this many extents.
const SEGMENTS_AT_ONCE: usize = 256;
const EXTENTS_AT_ONCE: usize = 4096;
/// Reads are this long at most, so that clients' reads get in between.
const READ_BLOCKS: u64 = 256;
const CONCURRENT_READS: usize = 4;

/// The stages of taking a snapshot.
const PAUSED: u64 = 1;
const RESUMED: u64 = 2;
const CAPTURED: u64 = 3;

const ENDED: Error = Error::Unavailable {
    reason: "its snapshot has ended, because the drive was reopened or the backup stalled",
};

#[derive(Default)]
pub(super) struct Snapshot {
    current: RefCell<Option<Taken>>,
}

struct Taken {
    id: u64,
    renewed: Moment,
    /// The current stage. Once the snapshot has ended, waits on it fail with the reason.
    stage: Rc<Progress>,
    length: BlockCount,
    /// The blocks of the superblock and the journal.
    head: BTreeMap<BlockIndex, Buffer>,
    /// `None` until a verification is requested.
    verification: Option<Verification>,
}

impl Snapshot {
    pub(super) async fn serve<R: Runtime, S: Storage>(
        &self,
        drive: &Rc<Drive<R, S>>,
        id: u64,
        step: Step,
    ) -> Result<Reply> {
        if matches!(step, Step::Pause) {
            self.begin(drive, id)?;
        }
        let stage = self.with(id, |it| {
            it.renewed = drive.runtime.now();
            Rc::clone(&it.stage)
        })?;
        let answer = match step {
            Step::Pause => return stage.wait(PAUSED).await.map(|()| Reply::Done),
            Step::Renew => return Ok(Reply::Done),
            Step::End => {
                self.end(drive, ENDED);
                return Ok(Reply::Done);
            }
            Step::Resume if stage.reached() == PAUSED => {
                stage.advance(RESUMED);
                stage.wait(CAPTURED).await?;
                self.with(id, |it| Answer::Taken { length: it.length, head: it.head_extents() })?
            }
            Step::Verify if stage.reached() == CAPTURED => self.verify(drive, id)?,
            Step::Extents(from) if stage.reached() == CAPTURED => {
                self.with(id, |it| it.head.clear())?;
                list_extents(drive, from).await?
            }
            Step::Read(extents) if stage.reached() == CAPTURED => {
                self.read(drive, id, &extents).await?
            }
            _ => {
                return Err(Error::Unavailable {
                    reason: "its snapshot is not ready for this step",
                });
            }
        };
        // The blocks were still held when the last of them was read.
        stage.check().map(|()| Reply::Snapshot(answer))
    }

    /// Fails unless the snapshot `id` exists.
    fn with<T>(&self, id: u64, work: impl FnOnce(&mut Taken) -> T) -> Result<T> {
        let mut current = self.current.borrow_mut();
        let taken = current.as_mut().filter(|it| it.id == id).ok_or(ENDED)?;
        taken.stage.check().map(|()| work(taken))
    }

    fn begin<R: Runtime, S: Storage>(&self, drive: &Rc<Drive<R, S>>, id: u64) -> Result<()> {
        self.expire(drive);
        if self.current.borrow().as_ref().is_some_and(|it| it.stage.check().is_ok()) {
            return Err(Error::Limit { what: "the number of backups that run at once", limit: 1 });
        }
        let (stage, renewed) = (Rc::new(Progress::default()), drive.runtime.now());
        let (length, head, verification) = Default::default();
        let taken = Taken { id, renewed, stage: Rc::clone(&stage), length, head, verification };
        self.current.replace(Some(taken));
        drive.state.borrow_mut().departed = Some(Departed::default());
        drive.state.borrow_mut().segments.prepare_snapshot();
        let owned = Rc::clone(drive);
        drive.spawn_contained(async move {
            let unfinished = AbortGuard::new(|| stage.fail(ENDED));
            match owned.snapshot.take(&owned, id, &stage).await {
                Ok(()) => stage.advance(CAPTURED),
                Err(error) if stage.check().is_ok() => {
                    // After a checkpoint, the next attempt needs no bad block of the journal.
                    if error.class() == Class::Drive {
                        owned.checkpointer.try_start(&owned);
                    }
                    owned.snapshot.end(&owned, error);
                }
                Err(_) => {}
            }
            unfinished.done();
        });
        Ok(())
    }

    async fn take<R: Runtime, S: Storage>(
        &self,
        drive: &Drive<R, S>,
        id: u64,
        stage: &Progress,
    ) -> Result<()> {
        // Every release that the snapshot's journal lacks is recorded from here on.
        drive.durable(drive.journal.last()).await?;
        // While this is held, the stored superblock stays, and so does the journal that follows it.
        let _turn = drive.superblock_writer.lock().await;
        stage.check()?;
        drive.journal.pause_writing();
        let (end, length) =
            (drive.journal.boundary(), drive.state.borrow_mut().segments.take_snapshot());
        if let Some(departed) = &mut drive.state.borrow_mut().departed {
            departed.forget_until(drive.journal.durable_reached());
        }
        stage.advance(PAUSED);
        let resumed = drive.runtime.timeout(PAUSE_MAX, stage.wait(RESUMED)).await;
        drive.journal.resume_writing();
        resumed
            .unwrap_or(Err(Error::Unavailable { reason: "another drive did not pause in time" }))?;
        drive.durable(drive.journal.last()).await?;
        let head = read_head(&*drive.storage, end, length).await?;
        self.with(id, |it| (it.length, it.head) = (length, head))
    }

    fn verify<R: Runtime, S: Storage>(&self, drive: &Rc<Drive<R, S>>, id: u64) -> Result<Answer> {
        if let Some(running) = self.with(id, |it| it.verification.clone())? {
            return Ok(Answer::Verifying(Box::new(running)));
        }
        self.with(id, |it| it.verification = Some(Verification::default()))?;
        let owned = Rc::clone(drive);
        drive.spawn_contained(async move {
            let snapshot = &owned.snapshot;
            let advance = |bytes| {
                snapshot.with(id, |it| it.verification.get_or_insert_default().bytes += bytes)
            };
            let outcome = Some(verification::run(&owned, advance).await);
            // If the snapshot has ended, the outcome is no longer needed.
            let _ =
                snapshot.with(id, |it| it.verification.get_or_insert_default().outcome = outcome);
        });
        Ok(Answer::Verifying(Box::default()))
    }

    /// Ends a snapshot whose lease has run out.
    pub(super) fn expire(&self, drive: &Drive<impl Runtime, impl Storage>) {
        let is_stale = |it: &Taken| drive.runtime.now().since(it.renewed) > LEASE;
        if self.current.borrow().as_ref().is_some_and(is_stale) {
            self.end(drive, ENDED);
        }
    }

    /// Ends the snapshot, if there is one, because a write lacks space. Returns whether it did.
    pub(super) fn give_way(&self, drive: &Drive<impl Runtime, impl Storage>) -> bool {
        let is_held = self.current.borrow().as_ref().is_some_and(|it| it.stage.check().is_ok());
        let reason = "clients needed the space of deleted data that its snapshot held. Free some \
                      space, or back up while less is written";
        self.end(drive, Error::Unavailable { reason });
        is_held
    }

    fn end(&self, drive: &Drive<impl Runtime, impl Storage>, reason: Error) {
        if let Some(taken) =
            self.current.borrow_mut().as_mut().filter(|it| it.stage.check().is_ok())
        {
            taken.stage.fail(reason);
            taken.head.clear();
            taken.verification = None;
            drive.state.borrow_mut().departed = None;
            let segments = &mut drive.state.borrow_mut().segments;
            segments.end_snapshot();
            segments.collect(drive.journal.durable_reached());
        }
    }

    async fn read(
        &self,
        drive: &Drive<impl Runtime, impl Storage>,
        id: u64,
        extents: &[Extent],
    ) -> Result<Answer> {
        let length = self.with(id, |it| it.length)?;
        let blocks = extents.iter().fold(0, |sum: u64, it| sum.saturating_add(it.length.0));
        let is_within = |it: &Extent| it.start.0.saturating_add(it.length.0) <= length.0;
        if blocks > READ_BLOCKS_MAX.0 || !extents.iter().all(is_within) {
            return Err(Error::Limit {
                what: "a read of a snapshot, in blocks",
                limit: READ_BLOCKS_MAX.0,
            });
        }
        let mut bytes = Vec::with_capacity(blocks as usize * BLOCK_BYTES);
        let first = extents.first().map_or(BlockIndex(0), |first| first.start);
        if first < drive.state.borrow().superblock.regions.segments_start {
            for extent in extents {
                self.with(id, |it| {
                    it.head_bytes(*extent).map(|part| bytes.extend_from_slice(part))
                })?
                .ok_or(ENDED)?;
            }
            return Ok(Answer::Blocks { bytes, unreadable: 0 });
        }
        drive.state.borrow_mut().departed = None;
        drive.state.borrow_mut().segments.release_snapshot_before(first);
        let reads =
            extents.iter().flat_map(|it| split(*it)).map(|it| read_blocks(&*drive.storage, it));
        let (mut reads, mut unreadable) = (stream::iter(reads).buffered(CONCURRENT_READS), 0);
        while let Some(read) = reads.next().await {
            let (buffer, bad) = read?;
            bytes.extend_from_slice(&buffer);
            unreadable += bad;
        }
        Ok(Answer::Blocks { bytes, unreadable })
    }
}

impl Taken {
    fn head_extents(&self) -> Vec<Extent> {
        self.head.iter().map(|(&start, it)| Extent { start, length: it.length_blocks() }).collect()
    }

    /// `None` unless `extent` is part of one of [`Self::head_extents`].
    fn head_bytes(&self, extent: Extent) -> Option<&[u8]> {
        let (start, buffer) = self.head.range(..=extent.start).next_back()?;
        let from = (extent.start.0 - start.0) as usize * BLOCK_BYTES;
        buffer.get(from..from + extent.length.bytes() as usize)
    }
}

/// The stored superblock, adapted to a drive of this `length`, and its journal up to `end`.
async fn read_head(
    storage: &impl Storage,
    end: Boundary,
    length: BlockCount,
) -> Result<BTreeMap<BlockIndex, Buffer>> {
    let copies = Copies::read_first_four(storage).await?;
    let mut superblock = copies.chosen().cloned().ok_or_else(|| copies.fault())?;
    superblock.files.length = length;
    // The checkpoint may be of an orderly stop, but a server should check the copy all the same.
    superblock.files.was_closed = false;
    // The snapshots of a set's drives are of one moment, unlike other copies of running drives.
    superblock.files.instance = 0;
    let mut head: BTreeMap<_, _> = superblock.encode_copies().collect();
    let (ring, tail) = (superblock.regions.journal, superblock.root.journal_at);
    let ranges = match tail <= end.at {
        true => vec![(tail, end.at)],
        false => vec![(tail, ring.end()), (ring.start, end.at)],
    };
    for (start, end) in ranges {
        for extent in split(Extent { start, length: BlockCount(end.0 - start.0) }) {
            let (buffer, unreadable) = read_blocks(storage, extent).await?;
            // Zeros could pass for the journal's end.
            if unreadable > 0 {
                return Err(Error::Corrupt { what: "journal", at: extent.start });
            }
            head.insert(extent.start, buffer);
        }
    }
    Ok(head)
}

fn split(extent: Extent) -> impl Iterator<Item = Extent> {
    (extent.start.0..extent.end().0).step_by(READ_BLOCKS as usize).map(move |start| Extent {
        start: BlockIndex(start),
        length: BlockCount(READ_BLOCKS.min(extent.end().0 - start)),
    })
}

/// Also returns the number of unreadable blocks, which are zeros in the buffer.
async fn read_blocks(storage: &impl Storage, extent: Extent) -> Result<(Buffer, u64)> {
    let (mut buffer, read) = storage.read(extent.start, Buffer::unwritten(extent.length)).await;
    let mut unreadable = 0;
    if read.is_err() {
        for (at, block) in (extent.start.0..).zip(buffer.chunks_mut(BLOCK_BYTES)) {
            match storage.read(BlockIndex(at), Buffer::unwritten(BlockCount(1))).await {
                (read, Ok(())) => block.copy_from_slice(&read),
                (_, Err(error)) if error.class() != Class::Drive => return Err(error),
                _ => {
                    block.fill(0);
                    unreadable += 1;
                }
            }
        }
    }
    Ok((buffer, unreadable))
}

async fn list_extents(
    drive: &Drive<impl Runtime, impl Storage>,
    mut from: BlockIndex,
) -> Result<Answer> {
    let mut extents = Vec::new();
    for _ in 0..SEGMENTS_AT_ONCE {
        let next = drive.state.borrow().segments.next_held(from);
        let Some((segment, is_sparse)) = next else {
            return Ok(Answer::Extents { extents, next: None });
        };
        let live = if is_sparse { live_spans(drive, segment).await? } else { None };
        extents.extend(drive.state.borrow().segments.snapshot_extents(segment, live));
        from = segment.end();
        if extents.len() >= EXTENTS_AT_ONCE {
            break;
        }
    }
    Ok(Answer::Extents { extents, next: Some(from) })
}

/// The spans in `segment` that the index lists as in use. `None` if a lost page may hide some.
async fn live_spans(
    drive: &Drive<impl Runtime, impl Storage>,
    segment: Extent,
) -> Result<Option<Vec<Span>>> {
    let (mut places, mut spans) = (survey::contents(drive, segment), Vec::new());
    while let some = drive.reader().next(&mut places, ITEMS_PER_YIELD, payload_of).await?
        && !some.is_empty()
    {
        drive.yield_now().await;
        if !drive.reader().try_load_rows(&RequiredRows::payloads(&some)).await? {
            return Ok(None);
        }
        let index = &drive.state.borrow().index;
        let stored = some.iter().filter_map(|payload| index.payload(*payload).stored());
        spans.extend(stored.flat_map(StoredLocation::spans));
    }
    let state = drive.state.borrow();
    let index = state.index_extents().chain(state.index.tree.retired().iter().copied());
    spans.extend(index.filter(|it| segment.contains(it.start)).map(|it| it.span()));
    Ok(places.lost_until().is_none().then_some(spans))
}
