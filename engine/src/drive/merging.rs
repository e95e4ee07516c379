//! Writes index runs piece by piece, yielding in between: a checkpoint's run, and the background
//! merges that [`crate::tree::run`] selects.
//!
//! Requests do not wait for a merge, except for its next step on a full drive. A merge that falls
//! behind yields less often. If that is not enough, checkpoints wait, which bounds the number of
//! runs.

use std::rc::Rc;

use super::{Drive, State};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::segment::Stream;
use crate::tree::memtable::Memtable;
use crate::tree::merge::MergeStep;
use crate::tree::piece::{BLOCKS_AT_ONCE, Builder, BuiltPiece, Pages, Piece};
use crate::tree::scan::{ROWS_AT_ONCE, Scan};
use crate::units::BlockCount;

/// Merges hurry where there are more runs than the first, and checkpoints wait where there are more than the second.
pub(super) const RUNS: (usize, usize) = (16, 48);

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Writes what is frozen, if anything is. After a failure it stays so.
    pub(super) async fn write_frozen(self: &Rc<Self>) -> Result<()> {
        let Some(frozen) = self.state.borrow().index.tree.frozen() else { return Ok(()) };
        while self.merges.running.get() && self.run_count() > RUNS.1 {
            self.merge_steps.wait(self.merge_steps.reached() + 1).await?;
        }
        let mut pieces = Vec::new();
        if let Err(error) = self.write_rows(&frozen, &mut pieces).await {
            let mut state = self.state.borrow_mut();
            pieces.iter().for_each(|piece| state.index.tree.cache_mut().forget(piece));
            state.release_frames(pieces.iter().map(|piece| piece.extent()));
            return Err(error);
        }
        self.state.borrow_mut().index.tree.thaw(pieces);
        let mut written = Rc::into_inner(frozen).expect("the tree has let go of it");
        while written.forget(8 * ROWS_AT_ONCE) {
            self.yield_now().await;
        }
        Ok(())
    }

    async fn write_rows(
        self: &Rc<Self>,
        frozen: &Memtable,
        pieces: &mut Vec<Rc<Piece>>,
    ) -> Result<()> {
        let mut rows = frozen.rows().zip(1..).peekable();
        while rows.peek().is_some() {
            let mut builder = self.builder();
            while let Some((_, count)) = rows.next_if(|(row, _)| builder.push(*row)) {
                if count % (4 * ROWS_AT_ONCE) == 0 {
                    self.yield_now().await;
                }
            }
            pieces.extend(self.place(builder.end(), Stream::Index, |_| BlockCount(0)).await?);
        }
        Ok(())
    }

    /// Begins to merge runs, where that is due.
    pub(super) fn merge_runs(self: &Rc<Self>) {
        if self.merges.recent_failure(self.runtime.now()).is_some()
            || self.check_writable().is_err()
        {
            return;
        }
        let drive = Rc::clone(self);
        self.run_once(|drive| &drive.merges, async move {
            let mut more = Ok(true);
            while more == Ok(true) && drive.check_writable().is_ok() {
                more = drive.merge_a_piece().await;
                drive.note_merge_step(more == Ok(true));
                drive.tidy_up();
            }
            drive.merge_steps.advance(drive.merge_steps.reached() + 1);
            let state = drive.state.borrow();
            let frees_room = state.lacks_merge_space() && !state.index.tree.retired().is_empty();
            drop(state);
            match more {
                // The checkpoint gives back what was merged, and has the merge go on.
                Ok(false) | Err(Error::Full { .. })
                    if frees_room && drive.check_writable().is_ok() =>
                {
                    drive.try_checkpoint();
                    Ok(())
                }
                more => more.map(drop),
            }
        });
    }

    /// One step of a merge. Says whether one was due and could be made.
    pub(super) async fn merge_a_piece(self: &Rc<Self>) -> Result<bool> {
        let is_full = self.state.borrow().is_full_with_index();
        let Some(number) = self.state.borrow_mut().index.tree.next_merge(is_full) else {
            return Ok(false);
        };
        let (mut scan, mut merging) = (Scan::of_merge(number), MergeStep::new(self.builder()));
        scan.at_once *= 2 + self.run_count().saturating_sub(RUNS.0) / 2;
        if self.state.borrow().lacks_merge_space() {
            // Changes are waiting for this step.
            Box::pin(self.reader().prefetch(&mut scan)).await;
        }
        let walked = self.reader().walk(&mut scan, &mut |_, row| Ok(merging.visit(row))).await;
        if let Err(error) = walked {
            let tree = &mut self.state.borrow_mut().index.tree;
            if !tree.losses.iter().any(|lost| lost.error == error) {
                return Err(error);
            }
            tree.note_stuck(number);
            return Ok(false);
        }
        let (rest, stream) = (scan.rest(), self.state.borrow().stream_of_merge(number));
        let piece = self.place(merging.end(), stream, State::merge_reserve).await?;
        self.state.borrow_mut().index.tree.note_merged(number, piece, rest);
        Ok(true)
    }

    fn run_count(&self) -> usize {
        self.state.borrow().index.tree.runs().count()
    }

    fn builder(&self) -> Builder {
        let State { index, superblock, .. } = &*self.state.borrow();
        // A start may draw what the one before it drew.
        let id = self.runtime.random_u64() ^ superblock.sequence << 16;
        Builder::new(id, index.tree.salt(), index.shape())
    }

    async fn place(
        self: &Rc<Self>,
        built: Option<BuiltPiece>,
        stream: Stream,
        reserve: fn(&State) -> BlockCount,
    ) -> Result<Option<Rc<Piece>>> {
        let Some(built) = built else { return Ok(None) };
        let extent = self.write_piece(&built.piece, &built.pages, stream, reserve).await?;
        Ok(Some(self.state.borrow_mut().index.tree.place(built, extent.start)))
    }

    /// Writes all pages of a piece to a new place, in short writes: those of the journal come in between.
    pub(super) async fn write_piece(
        self: &Rc<Self>,
        piece: &Piece,
        pages: &Pages,
        stream: Stream,
        reserve: fn(&State) -> BlockCount,
    ) -> Result<Extent> {
        let extent = self.room_in(stream, piece.extent().length, reserve).await?;
        let (salt, mut at) = (self.state.borrow().index.tree.salt(), extent.start);
        for some in pages.chunks(2 * BLOCKS_AT_ONCE as usize) {
            let buffer = piece.encode_pages(salt, some);
            let end = at.plus(buffer.length_blocks());
            assert!(end <= extent.end(), "a piece stays within {extent:?}");
            let written = self.storage.write(at, buffer, WriteSync::Cached).await;
            written.inspect_err(|_| self.state.borrow_mut().spoil(extent))?;
            at = end;
        }
        assert_eq!(at, extent.end(), "a piece is written whole");
        Ok(extent)
    }
}

impl State {
    fn stream_of_merge(&self, number: usize) -> Stream {
        let is_long =
            self.index.tree.runs().blocks_of_merge(number) > self.segments.segment_length();
        if is_long { Stream::Merged } else { Stream::Index }
    }
}
