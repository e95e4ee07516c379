//! Moves the live data out of one segment, for compaction.
//!
//! A payload is verified, copied, flushed and then journaled at its new location. The old location
//! is freed once that entry is durable. A payload that changed in the meantime is left alone. A
//! corrupt or unreadable payload stays in place and is reported for healing
//! ([`Drive::take_corrupt_shards`]). The rest of its segment is moved, and the segment is deferred while
//! compaction continues with others. The shards of paused uploads are moved too, in memory only.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::join_all;

use super::payload::{block_of, place_of_run};
use super::segment_writer::{Packing, SegmentWriter};
use super::verify::verified_run;
use super::{Drive, State, survey};
use crate::buffer::Buffer;
use crate::checksum::{RUN_BLOCKS, checksum_block};
use crate::error::{Class, Error, Result};
use crate::format::{Extent, StoredLocation};
use crate::index::memory::RequiredRows;
use crate::index::rows::payload_of;
use crate::journal::Mutation;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::segment::{Stream, Victim};
use crate::units::PayloadId;
use crate::yielding;

/// The payloads moved per index scan, and the small payloads that are read concurrently.
const MOVED_AT_ONCE: usize = 512;
const CONCURRENT_READS: usize = 16;
/// The approximate number of bytes copied between two flushes.
const COPY_BYTES: u64 = 4 << 20;

/// A copy of a payload that nothing points to yet.
pub(super) struct PayloadCopy {
    pub(super) payload: PayloadId,
    pub(super) from: StoredLocation,
    pub(super) to: StoredLocation,
}

/// Moves everything out of `victim`, durably. Returns whether all of it could be read.
pub(super) async fn drain(
    drive: &Rc<Drive<impl Runtime, impl Storage>>,
    victim: Victim,
) -> Result<bool> {
    let drain = SegmentDrain { drive, segment: victim.extent, live_bytes: victim.live_bytes };
    // Unsealed shards go first, so that one that is sealed meanwhile is moved with the other
    // payloads.
    let payloads = drain.move_unsealed().await? & drain.move_payloads().await?;
    // Wait until the moves are durable and the old space is reusable: emptying the next segment may
    // need it.
    drive.durable(drive.journal.last()).await?;
    Ok(drain.move_pieces().await? && payloads)
}

struct SegmentDrain<'a, R: Runtime, S: Storage> {
    drive: &'a Rc<Drive<R, S>>,
    segment: Extent,
    live_bytes: u64,
}

impl<R: Runtime, S: Storage> SegmentDrain<'_, R, S> {
    /// Returns whether all pieces of the index in the segment could be read.
    async fn move_pieces(&self) -> Result<bool> {
        let (mut pieces, mut all) = (self.drive.state.borrow().pieces(), true);
        pieces.retain(|piece| self.segment.contains(piece.extent().start));
        for piece in &pieces {
            match self.drive.reader().read_piece(piece).await {
                Ok(Some(pages)) => pages.relocate(self.drive).await?,
                Ok(None) => {}
                Err(error) if error.class() == Class::Drive => all = false,
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Returns whether all unsealed shards in the segment could be read.
    async fn move_unsealed(&self) -> Result<bool> {
        let (state, mut all) = (&self.drive.state, true);
        let payloads = state.borrow().unsealed_in(self.segment);
        for payload in payloads {
            while let Some(from) = { state.borrow().begin_move(payload, self.segment) } {
                self.drive.check_writable()?;
                let runs_before = from.before.iter().map(runs_in).sum();
                let is_written = |run: u64| from.written[run as usize];
                let copy = self.copy_runs(payload, runs_before, from.extent, is_written).await?;
                let mut state = state.borrow_mut();
                if !state.is_unchanged(payload, &from) {
                    copy.iter().for_each(|copy| state.release_unsealed(copy));
                    break;
                }
                let Ok(copy) = copy else {
                    all = false;
                    break;
                };
                state.end_move(payload, &from, &copy);
                drop(state);
                self.note_moved(from.extent.length.bytes());
            }
        }
        Ok(all)
    }

    fn note_moved(&self, bytes: u64) {
        let gain = self.segment.length.bytes().saturating_sub(self.live_bytes);
        self.drive.compactor.note_freed(gain * bytes.min(self.live_bytes) / self.live_bytes);
    }

    /// Returns whether all payloads in the segment, and their rows, could be read.
    async fn move_payloads(&self) -> Result<bool> {
        let mut places = survey::contents(self.drive, self.segment);
        let mut all = true;
        loop {
            self.drive.check_writable()?;
            let payloads = self.drive.reader().next(&mut places, MOVED_AT_ONCE, payload_of).await?;
            if payloads.is_empty() {
                return Ok(all && places.lost_until().is_none());
            }
            // Load all rows concurrently first. If that fails, load them singly, so that a lost
            // page affects only its own payloads.
            let are_recalled =
                self.drive.reader().try_load_rows(&RequiredRows::payloads(&payloads)).await?;
            // Group the work into passes. Each pass moves at most one extent of each payload.
            let mut passes = BTreeMap::<usize, Vec<_>>::new();
            for payload in payloads {
                if are_recalled
                    || self.drive.reader().try_load_rows(&RequiredRows::payload(&payload)).await?
                {
                    let stored = self.drive.state.borrow().stored(payload);
                    for (pass, bytes) in
                        stored.iter().flat_map(|it| lengths_in(it, self.segment)).enumerate()
                    {
                        passes.entry(pass).or_default().push((payload, bytes));
                    }
                } else {
                    all = false;
                }
            }
            for lengths in passes.values() {
                all &= self.move_all(lengths).await?;
            }
        }
    }

    async fn move_all(&self, payloads: &[(PayloadId, u64)]) -> Result<bool> {
        let (mut rest, mut all) = (payloads, true);
        while !rest.is_empty() {
            let mut bytes = 0;
            let group = rest.iter().take_while(|(_, length)| {
                let fits = bytes < COPY_BYTES;
                bytes += length;
                fits
            });
            let (group, after) = rest.split_at(group.count());
            rest = after;
            all &= self.move_group(group).await?;
            self.note_moved(group.iter().map(|(_, length)| length).sum());
        }
        Ok(all)
    }

    async fn move_group(&self, group: &[(PayloadId, u64)]) -> Result<bool> {
        let mut copied = Vec::new();
        let all = self.copy_group(group, &mut copied).await.inspect_err(|_| {
            let mut state = self.drive.state.borrow_mut();
            copied.iter().for_each(|copy| state.release_beyond(&copy.to, &copy.from, 0));
        })?;
        let (mut copies, mut turns) = (copied.into_iter(), yielding::on(&self.drive.runtime));
        while let Some(copy) = copies.next() {
            turns.tick().await;
            if let Err(error) = switch_place(self.drive, copy).await {
                let mut state = self.drive.state.borrow_mut();
                copies.for_each(|copy| state.release_beyond(&copy.to, &copy.from, 0));
                return Err(error);
            }
        }
        Ok(all)
    }

    /// Returns whether every payload of the group could be read.
    async fn copy_group(
        &self,
        group: &[(PayloadId, u64)],
        copied: &mut Vec<PayloadCopy>,
    ) -> Result<bool> {
        let (mut small, mut packing, mut corrupt) = (Vec::new(), Vec::new(), Vec::new());
        let mut all = true;
        for (payload, _) in group {
            if !self.drive.reader().try_load_rows(&RequiredRows::payload(payload)).await? {
                all = false;
                continue;
            }
            let Some(from) = self.drive.state.borrow().stored(*payload) else { continue };
            let StoredLocation::Runs { data_blocks, extents } = &from else {
                small.push((*payload, from, self.drive.state.borrow().wants_mirror(*payload)));
                continue;
            };
            let Some(number) = extents.iter().position(|it| self.segment.contains(it.start)) else {
                continue;
            };
            let runs_before = extents[..number].iter().map(runs_in).sum();
            match self.copy_runs(*payload, runs_before, extents[number], |_| true).await? {
                Ok(copy) => {
                    let extents = [&extents[..number], &copy, &extents[number + 1..]].concat();
                    let to =
                        StoredLocation::Runs { data_blocks: *data_blocks, extents: extents.into() };
                    copied.push(PayloadCopy { payload: *payload, from, to });
                }
                Err(error) => corrupt.push((*payload, from, error)),
            }
        }
        for some in small.chunks(CONCURRENT_READS) {
            let read = |payload| read_twice(async move || self.drive.read_verified(payload).await);
            let shards = join_all(some.iter().map(|(payload, ..)| read(*payload))).await;
            for ((payload, from, is_mirrored), shard) in some.iter().zip(shards) {
                match shard {
                    Ok(shard) => packing.push(Packing {
                        payload: *payload,
                        token: from.clone(),
                        shard,
                        is_mirrored: *is_mirrored,
                    }),
                    Err(Error::PayloadMissing { .. }) => {}
                    Err(error) if error.class() != Class::Drive => return Err(error),
                    Err(error) => corrupt.push((*payload, from.clone(), error)),
                }
            }
        }
        all &= corrupt.is_empty();
        for (payload, from, error) in corrupt {
            self.drive.load_payload_row(payload).await?;
            let state = self.drive.state.borrow();
            // Healing may have replaced it meanwhile.
            if state.stored(payload) == Some(from) {
                self.drive.scrubber.report_corrupt(&state, payload, error);
            }
        }
        let writer = SegmentWriter::new(self.drive, Stream::Packed).leaving(State::room_to_grow);
        for (payload, from, to) in writer.write_packs(packing).await? {
            copied.push(PayloadCopy { payload, from, to });
        }
        self.drive.flush().await.map(|()| all)
    }

    /// Copies one extent of a shard, and returns the copy's extents. The inner error means that the
    /// source is corrupt.
    async fn copy_runs(
        &self,
        payload: PayloadId,
        runs_before: u64,
        from: Extent,
        is_written: impl Fn(u64) -> bool,
    ) -> Result<Result<Box<[Extent]>>> {
        let _pin = self.drive.pin(&mut self.drive.state.borrow_mut(), from.start);
        let data_blocks = from.length.0 - runs_in(&from);
        let allocate = |state: &mut State, durable| {
            let reserve = state.room_to_grow();
            state.segments.allocate_runs(data_blocks, reserve, durable)
        };
        let to = self.drive.space.allocate(self.drive, allocate).await?;
        for run in (0..runs_in(&from)).filter(|run| is_written(runs_before + run)) {
            let blocks = (data_blocks - run * RUN_BLOCKS).min(RUN_BLOCKS);
            let at = block_of(&[from], checksum_block(run));
            let read = async || {
                verified_run(&*self.drive.storage, payload, runs_before + run, at, blocks).await
            };
            let failed = match read_twice(read).await {
                Ok(buffer) => match self.write_run(&to, run, buffer).await {
                    Ok(()) => continue,
                    Err(error) => Err(error),
                },
                Err(error) if error.class() == Class::Drive => Ok(Err(error)),
                Err(error) => Err(error),
            };
            self.drive.state.borrow_mut().release_unsealed(&to);
            return failed;
        }
        Ok(Ok(to))
    }

    async fn write_run(&self, to: &[Extent], run: u64, buffer: Buffer) -> Result<()> {
        let at = place_of_run(to, run, buffer.length_blocks());
        let written = self.drive.storage.write(at, buffer, WriteSync::Cached).await;
        written.inspect_err(|_| self.drive.state.borrow_mut().segments.spoil(at))
    }
}

/// Switches the index to the copy, unless the payload changed while it was copied.
pub(super) async fn switch_place(
    drive: &Rc<Drive<impl Runtime, impl Storage>>,
    copy: PayloadCopy,
) -> Result<()> {
    let PayloadCopy { payload, from, to } = copy;
    let bound = |state: &State| state.placed_bound(payload, &to);
    let release = |_: &Error| drive.state.borrow_mut().release_beyond(&to, &from, 0);
    let needs = RequiredRows::payload(&payload);
    let reservation = drive.reserve(&needs, bound).await.inspect_err(release)?;
    let number = drive.journal.last() + 1;
    let mut mutation = Mutation::default();
    {
        let mut state = drive.state.borrow_mut();
        match state.index.move_to(payload, &from, to.clone()) {
            false => state.release_beyond(&to, &from, 0),
            true => {
                let held = state.index.held(payload).expect("it was moved");
                mutation.push(&held.place.entry(payload, held.origin.clone()));
                let key = held.origin.key.clone();
                state.note_departure((payload, &key), &from, number);
                state.release_beyond(&from, &to, number);
            }
        }
    }
    drive.append_if_any(reservation, mutation, number, false);
    Ok(())
}

impl State {
    /// The payload's location, if it is stored in segments.
    pub(super) fn stored(&self, payload: PayloadId) -> Option<StoredLocation> {
        self.index.payload(payload).stored().cloned()
    }

    /// Frees the extents of `stored` that `kept` does not share, once mutation `freed_by` is
    /// durable.
    fn release_beyond(&mut self, stored: &StoredLocation, kept: &StoredLocation, freed_by: u64) {
        let (StoredLocation::Runs { extents, .. }, StoredLocation::Runs { extents: kept, .. }) =
            (stored, kept)
        else {
            return self.release_stored(stored, freed_by);
        };
        for extent in &extents[differing(extents, kept)] {
            self.segments.release_runs(*extent, freed_by);
        }
    }

    fn placed_bound(&self, payload: PayloadId, stored: &StoredLocation) -> (usize, usize) {
        let key = self.index.held(payload).map_or(0, |held| held.origin.key.as_bytes().len());
        let extents = match stored {
            StoredLocation::Runs { extents, .. } => extents.len(),
            StoredLocation::Packed { .. } => 0,
        };
        (1, key + 16 * extents)
    }
}

/// Retries a failed read once, because a cable or a controller may have caused the failure.
async fn read_twice<T>(read: impl AsyncFn() -> Result<T>) -> Result<T> {
    match read().await {
        Err(error) if error.class() == Class::Drive => read().await,
        read => read,
    }
}

fn runs_in(extent: &Extent) -> u64 {
    extent.length.0.div_ceil(RUN_BLOCKS + 1)
}

/// The range of `extents` that remains without the prefix and suffix that it shares with `others`.
fn differing(extents: &[Extent], others: &[Extent]) -> std::ops::Range<usize> {
    let start = extents.iter().zip(others).take_while(|(one, other)| one == other).count();
    let ends = extents[start..].iter().rev().zip(others[start..].iter().rev());
    start..extents.len() - ends.take_while(|(one, other)| one == other).count()
}

/// The lengths of a payload's extents in `segment`.
fn lengths_in(stored: &StoredLocation, segment: Extent) -> impl Iterator<Item = u64> {
    let (start, length) = segment.span();
    let within = stored.spans().filter(move |(from, _)| (start..start + length).contains(from));
    within.map(|(_, bytes)| bytes)
}
