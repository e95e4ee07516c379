//! Compaction: what lives in mostly dead segments moves together, so that they become empty. The index says
//! what stands in each, and less than half of it lives: so it costs less than it frees, however large the drive is.
//! Only a drive that refuses new objects, or soon would, pays more for room: up to three times.
//!
//! Payload is copied with its checksums verified, flushed, and then journaled at its new place; the
//! old one is given up when that is durable. What changed hands meanwhile stays as it is. Payload
//! that cannot be read or is wrong stays where it is: scrub finds it, repair replaces it.

use std::rc::Rc;

use futures_util::future::join_all;

use super::payload::{block_of, place_of_run};
use super::verify::{small_is_sound, verified_run};
use super::{Drive, RETRY, State};
use crate::checksum::{RUN_BLOCKS, checksum_block};
use crate::error::Result;
use crate::format::{Extent, Stored};
use crate::index::memory::Needs;
use crate::index::rows::{payload_of, segment_name};
use crate::journal::Mutation;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::turns;
use crate::units::{BLOCK_BYTES, BlockCount, PayloadId};

/// Segments that one round empties, at most.
const SEGMENTS_AT_ONCE: usize = 4;
/// Payloads that are moved before others are looked for, and small ones that are read side by side.
const MOVED_AT_ONCE: usize = 512;
const SIDE_BY_SIDE: usize = 16;
/// Where there are more segments, sparse ones are not looked for with every allocation.
const SOON_LOOKED_AT: usize = 1024;
/// Bytes copied between two flushes, about.
const COPY_BYTES: u64 = 8 << 20;
/// Compaction begins when fewer than one segment of so many is empty.
const WANTED_EMPTY: usize = 4;
/// A drive is nearly full with less than this part of it left for new objects.
const NEARLY_FULL: u64 = 32;

/// A copy of a payload that nothing points to yet.
struct Copied {
    payload: PayloadId,
    from: Stored,
    to: Stored,
}

impl State {
    /// A segment of which so much is dead is emptied, though half of it lives.
    fn dead_enough(&self) -> BlockCount {
        let wanted = self.put_reserve().0 + self.segments.capacity().0 / NEARLY_FULL;
        let part = if self.segments.free().0 < wanted { 4 } else { 1 };
        BlockCount(self.segments.segment_length().0 / part)
    }
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Begins to compact where segments run short and there is something to gain.
    pub(super) fn compact_if_short(self: &Rc<Self>) {
        let is_due = self.compactions.since(self.runtime.now()) >= RETRY;
        if is_due && self.check_sound().is_ok() && self.is_short() {
            self.start_compaction();
        } else if is_due && self.state.borrow().segments.count() > SOON_LOOKED_AT {
            self.compactions.finished_at.set(self.runtime.now());
        }
    }

    /// Compacts until segments are not short any more, or nothing is to be gained.
    pub async fn compact(self: &Rc<Self>) -> Result<()> {
        self.check_sound()?;
        let finished = self.compactions.finished.reached();
        self.start_compaction();
        self.compactions.finished.wait(finished + 1).await?;
        self.compactions.failure().map_or(Ok(()), Err)
    }

    fn start_compaction(self: &Rc<Self>) {
        let drive = Rc::clone(self);
        self.run_once(|drive| &drive.compactions, async move {
            let mut result = drive.compact_round().await;
            while result.is_ok() && drive.is_short() && drive.check_sound().is_ok() {
                let before = drive.state.borrow().segments.empty_count();
                result = drive.compact_round().await;
                if drive.state.borrow().segments.empty_count() <= before {
                    break;
                }
            }
            if let Err(error) = &result {
                tracing::warn!(%error, "a compaction failed");
            }
            result
        });
    }

    fn is_short(&self) -> bool {
        let state = self.state.borrow();
        let segments = &state.segments;
        let total = (segments.capacity().0 / segments.segment_length().0) as usize;
        segments.empty_count() * WANTED_EMPTY < total && segments.has_sparse(state.dead_enough())
    }

    /// Empties the segments in which least is alive.
    async fn compact_round(self: &Rc<Self>) -> Result<()> {
        let draining = {
            let dead = self.state.borrow().dead_enough();
            let State { segments, former, .. } = &mut *self.state.borrow_mut();
            segments.drain_sparse(
                dead,
                SEGMENTS_AT_ONCE,
                former.iter().flat_map(|former| former.manifest.pages()),
            )
        };
        let result = self.drain(&draining).await;
        self.state.borrow_mut().segments.end_drain(&draining);
        self.state.borrow_mut().segments.collect(self.journal.durable_reached());
        result
    }

    /// Moves what stands in `draining`, durably.
    async fn drain(self: &Rc<Self>, draining: &[Extent]) -> Result<()> {
        for segment in draining {
            self.move_payloads(*segment).await?;
            // It is the room for what the next one has.
            self.durable(self.journal.last()).await?;
        }
        let is_drained = |extent: Extent| draining.iter().any(|it| it.contains(extent.start));
        let mut pieces = self.state.borrow().pieces();
        pieces.retain(|piece| is_drained(piece.extent()));
        for piece in &pieces {
            self.move_piece(piece).await?;
        }
        let is_named = {
            let state = self.state.borrow();
            state.index.tree.retired().iter().chain(&state.manifest).copied().any(is_drained)
        };
        if is_named { self.checkpoint().await } else { Ok(()) }
    }

    async fn move_payloads(self: &Rc<Self>, segment: Extent) -> Result<()> {
        let number = self.state.borrow().superblock.regions.segment_of(segment.span());
        let name = segment_name(number.expect("it is a segment"));
        let mut places = Scan::of(&[Table::Places], &name).within(&name).leaping();
        loop {
            self.check_sound()?;
            let payloads = self.reader().next(&mut places, MOVED_AT_ONCE, payload_of).await?;
            if payloads.is_empty() {
                return Ok(());
            }
            self.recall(&Needs::payloads(&payloads)).await?;
            let length = |payload| {
                let stored = self.state.borrow().stored(payload)?;
                Some((payload, bytes_in(&stored, segment)))
            };
            let lengths: Vec<_> = payloads.into_iter().filter_map(length).collect();
            self.move_all(&lengths, segment).await?;
        }
    }

    async fn move_all(
        self: &Rc<Self>,
        payloads: &[(PayloadId, u64)],
        segment: Extent,
    ) -> Result<()> {
        let mut rest = payloads;
        while !rest.is_empty() {
            let mut bytes = 0;
            let group = rest.iter().take_while(|(_, length)| {
                let fits = bytes < COPY_BYTES;
                bytes += length;
                fits
            });
            let (group, after) = rest.split_at(group.count());
            rest = after;
            self.move_group(group, segment).await?;
        }
        Ok(())
    }

    async fn move_group(
        self: &Rc<Self>,
        group: &[(PayloadId, u64)],
        segment: Extent,
    ) -> Result<()> {
        let mut copied = Vec::new();
        let result = self.copy_group(group, segment, &mut copied).await;
        if let Err(error) = result {
            let mut state = self.state.borrow_mut();
            copied.iter().for_each(|copy| state.release_beyond(&copy.to, &copy.from, 0));
            return Err(error);
        }
        let (mut copies, mut turns) = (copied.into_iter(), turns::on(&self.runtime));
        while let Some(copy) = copies.next() {
            turns.one_more().await;
            if let Err(error) = self.switch_place(copy).await {
                let mut state = self.state.borrow_mut();
                copies.for_each(|copy| state.release_beyond(&copy.to, &copy.from, 0));
                return Err(error);
            }
        }
        Ok(())
    }

    async fn copy_group(
        self: &Rc<Self>,
        group: &[(PayloadId, u64)],
        segment: Extent,
        copied: &mut Vec<Copied>,
    ) -> Result<()> {
        let (mut small, mut packing) = (Vec::new(), Vec::new());
        for (payload, _) in group {
            self.recall_payload(*payload).await?;
            let Some(from) = self.state.borrow().stored(*payload) else { continue };
            match &from {
                Stored::Runs { data_blocks, extents } => {
                    if let Some(to) =
                        self.copy_extent(*payload, *data_blocks, extents, segment).await?
                    {
                        copied.push(Copied { payload: *payload, from, to });
                    }
                }
                Stored::Packed { .. } => small.push((*payload, from)),
            }
        }
        for some in small.chunks(SIDE_BY_SIDE) {
            let shards = join_all(some.iter().map(|(payload, _)| self.read_small(*payload))).await;
            for ((payload, from), shard) in some.iter().zip(shards) {
                let sound = shard.ok().filter(|shard| small_is_sound(*payload, shard));
                packing.extend(sound.map(|shard| (*payload, from.clone(), shard)));
            }
        }
        for (payload, from, to) in self.write_packs(packing, State::room_to_grow).await? {
            copied.push(Copied { payload, from, to });
        }
        self.flush().await
    }

    /// Copies of a shard what stands in `segment`, and says where all of it stands then. `None`: a part of that is wrong
    /// or cannot be read.
    async fn copy_extent(
        self: &Rc<Self>,
        payload: PayloadId,
        data_blocks: u64,
        extents: &[Extent],
        segment: Extent,
    ) -> Result<Option<Stored>> {
        let Some(number) = extents.iter().position(|extent| segment.contains(extent.start)) else {
            return Ok(None);
        };
        let runs_before = extents[..number].iter().map(runs_in).sum();
        let copy = self.copy_runs(payload, runs_before, extents[number]).await?;
        let all = copy.map(|copy| [&extents[..number], &copy, &extents[number + 1..]].concat());
        Ok(all.map(|all| Stored::Runs { data_blocks, extents: all.into() }))
    }

    async fn copy_runs(
        self: &Rc<Self>,
        payload: PayloadId,
        runs_before: u64,
        from: Extent,
    ) -> Result<Option<Box<[Extent]>>> {
        let _pin = self.pin(&mut self.state.borrow_mut(), from.start);
        let data_blocks = from.length.0 - runs_in(&from);
        let to = self
            .room(|state, durable| {
                let reserve = state.room_to_grow();
                state.segments.allocate_runs(data_blocks, reserve, durable)
            })
            .await?;
        for run in 0..data_blocks.div_ceil(RUN_BLOCKS) {
            let blocks = (data_blocks - run * RUN_BLOCKS).min(RUN_BLOCKS);
            let at = block_of(&[from], checksum_block(run));
            let written = match verified_run(&*self.storage, payload, runs_before + run, at, blocks)
                .await
            {
                Ok(buffer) => {
                    let at = place_of_run(&to, run, buffer.length_blocks());
                    let result = self.storage.write(at, buffer, WriteSync::Cached).await;
                    result.map(|()| true).map_err(|error| (at, error))
                }
                Err(error) => {
                    tracing::warn!(%payload, %error, "a payload is wrong and stays where it is");
                    Ok(false)
                }
            };
            if !matches!(written, Ok(true)) {
                let mut state = self.state.borrow_mut();
                written.as_ref().err().iter().for_each(|(at, _)| state.segments.spoil(*at));
                to.iter().for_each(|extent| state.segments.release_extent(*extent, 0));
                return written.map(|_| None).map_err(|(_, error)| error);
            }
        }
        Ok(Some(to))
    }

    /// Points to the copy, if the payload is still what was copied.
    async fn switch_place(self: &Rc<Self>, copy: Copied) -> Result<()> {
        let Copied { payload, from, to } = copy;
        let bound = |state: &State| state.placed_bound(payload, &to);
        let reservation = match self.reserve(&Needs::payload(&payload), bound).await {
            Ok(reservation) => reservation,
            Err(error) => {
                self.state.borrow_mut().release_beyond(&to, &from, 0);
                return Err(error);
            }
        };
        let number = self.journal.last() + 1;
        let mut mutation = Mutation::default();
        {
            let mut state = self.state.borrow_mut();
            match state.index.move_to(payload, &from, to.clone()) {
                false => state.release_beyond(&to, &from, 0),
                true => {
                    let held = state.index.held(payload).expect("it was moved");
                    mutation.push(&held.place.entry(payload, held.origin.clone()));
                    state.release_beyond(&from, &to, number);
                }
            }
        }
        if !mutation.is_empty() {
            let appended = self.append(reservation, mutation, false);
            assert_eq!(appended, number, "nothing came between");
        }
        Ok(())
    }
}

impl State {
    /// Where a payload stands in segments.
    fn stored(&self, payload: PayloadId) -> Option<Stored> {
        self.index.payload(payload).stored().cloned()
    }

    /// Gives up what `stored` takes and `kept` does not, once mutation `freed_by` is durable.
    fn release_beyond(&mut self, stored: &Stored, kept: &Stored, freed_by: u64) {
        let (Stored::Runs { extents, .. }, Stored::Runs { extents: kept, .. }) = (stored, kept)
        else {
            return self.release_stored(stored, freed_by);
        };
        for extent in &extents[differing(extents, kept)] {
            self.segments.release_extent(*extent, freed_by);
        }
    }

    fn placed_bound(&self, payload: PayloadId, stored: &Stored) -> (usize, usize) {
        let key = self.index.held(payload).map_or(0, |held| held.origin.key.as_bytes().len());
        let extents = match stored {
            Stored::Runs { extents, .. } => extents.len(),
            Stored::Packed { .. } => 0,
        };
        (1, key + 16 * extents)
    }
}

fn runs_in(extent: &Extent) -> u64 {
    extent.length.0.div_ceil(RUN_BLOCKS + 1)
}

/// The extents between those with which both begin and those with which both end.
fn differing(extents: &[Extent], others: &[Extent]) -> std::ops::Range<usize> {
    let start = extents.iter().zip(others).take_while(|(one, other)| one == other).count();
    let ends = extents[start..].iter().rev().zip(others[start..].iter().rev());
    start..extents.len() - ends.take_while(|(one, other)| one == other).count()
}

/// What is copied of a payload; for a small one at least what it takes to find it.
fn bytes_in(stored: &Stored, segment: Extent) -> u64 {
    let (start, length) = segment.span();
    let within = stored.spans().filter(|(from, _)| (start..start + length).contains(from));
    within.map(|(_, bytes)| bytes).sum::<u64>().max(BLOCK_BYTES as u64 / 8)
}
