//! Merges the index runs that [`crate::tree::run`] selects, piece by piece in the background.
//!
//! Requests do not wait for a merge, except for its next step on a full drive. A merge that falls
//! behind yields less often. If that is not enough, checkpoints wait, which bounds the number of
//! runs.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::job::Job;
use super::segment_writer::SegmentWriter;
use super::{Drive, State};
use crate::error::{Error, Result};
use crate::index::memory::RequiredRows;
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::tree::merge::MergeStep;
use crate::tree::piece::Builder;
use crate::tree::run::GROWTH;
use crate::tree::scan::Scan;
use crate::units::{BlockCount, Keyspace};

/// Two thresholds for the number of index runs: merges speed up above the first, and checkpoints
/// wait above the second.
pub(super) const RUNS: (usize, usize) = (16, 48);
/// How many merge steps the changes to system keys may get ahead before they are throttled. That
/// many steps admit one piece's worth of changes.
const STEPS_OF_SYSTEM: u64 = GROWTH;

pub(super) struct Merger<R> {
    job: Rc<Job<R>>,
    /// The bytes of changes admitted on a full drive that merge steps have not made up for yet.
    ahead_bytes: Cell<u64>,
}

impl<R: Runtime> Merger<R> {
    pub(super) fn new(job: Rc<Job<R>>) -> Self {
        Self { job, ahead_bytes: Cell::default() }
    }

    pub(super) fn is_running(&self) -> bool {
        self.job.is_running()
    }

    /// Waits until a checkpoint may add a run.
    pub(super) async fn catch_up(&self, state: &RefCell<State>) -> Result<()> {
        while self.is_running() && state.borrow().index.tree.runs().count() > RUNS.1 {
            self.job.next_step().await?;
        }
        Ok(())
    }

    /// Starts merging runs, if a merge is due.
    pub(super) fn start(&self, drive: &Rc<Drive<R, impl Storage>>) {
        if self.job.recent_failure().is_some() || drive.check_writable().is_err() {
            return;
        }
        self.job.start(drive, async |drive| {
            let mut more = Ok(true);
            while more == Ok(true) && drive.check_writable().is_ok() {
                more = Self::merge_a_piece(drive).await;
                if more == Ok(true) {
                    let step = drive.state.borrow().bytes_of_step();
                    drive.merger.ahead_bytes.update(|ahead| ahead.saturating_sub(step));
                }
                drive.merger.job.report_step();
                drive.journal.notify_space_freed();
                drive.checkpointer.tidy_up(drive);
            }
            drive.merger.job.report_step();
            let state = drive.state.borrow();
            let frees_room = state.lacks_merge_space() && !state.index.tree.retired().is_empty();
            drop(state);
            match more {
                // The checkpoint frees the merged pieces and restarts the merge.
                Ok(false) | Err(Error::Full { .. })
                    if frees_room && drive.check_writable().is_ok() =>
                {
                    drive.checkpointer.try_start(drive);
                    Ok(())
                }
                more => more.map(drop),
            }
        });
    }

    /// Whether a change has to wait for the next step of a merge.
    pub(super) fn is_throttled(
        &self,
        drive: &Drive<R, impl Storage>,
        change: &RequiredRows<'_>,
    ) -> bool {
        let steps = match change.keys {
            // A set map or a bucket closure is never throttled.
            [] if change.payloads.is_empty() => return false,
            [key] if key.space() == Keyspace::System => STEPS_OF_SYSTEM,
            _ => 1,
        };
        Self::is_freeing_space(drive)
            && self.ahead_bytes.get() >= steps * drive.state.borrow().bytes_of_step()
    }

    /// Counts a change that will take `bytes` in the segments.
    pub(super) fn note_change(&self, drive: &Drive<R, impl Storage>, bytes: usize) {
        let ahead = Self::is_freeing_space(drive).then(|| self.ahead_bytes.get() + bytes as u64);
        self.ahead_bytes.set(ahead.unwrap_or(0));
    }

    /// Whether a checkpoint or merge is running while space for a full merge is lacking. Changes
    /// are throttled in that state.
    fn is_freeing_space(drive: &Drive<R, impl Storage>) -> bool {
        drive.is_writing_index() && drive.state.borrow().lacks_merge_space()
    }

    /// Runs one merge step. Returns whether a step was due and could be completed.
    pub(super) async fn merge_a_piece(drive: &Rc<Drive<R, impl Storage>>) -> Result<bool> {
        let is_full = drive.state.borrow().is_full_with_index();
        let Some(number) = drive.state.borrow_mut().index.tree.next_merge(is_full) else {
            return Ok(false);
        };
        let mut merging = MergeStep::new(drive.state.borrow().builder(&drive.runtime));
        let mut scan = Scan::of_merge(number);
        scan.at_once *=
            2 + drive.state.borrow().index.tree.runs().count().saturating_sub(RUNS.0) / 2;
        if drive.state.borrow().lacks_merge_space() {
            // Changes are waiting for this step.
            Box::pin(drive.reader().prefetch(&mut scan)).await;
        }
        let walked = drive.reader().walk(&mut scan, &mut |_, row| Ok(merging.visit(row))).await;
        if let Err(error) = walked {
            let tree = &mut drive.state.borrow_mut().index.tree;
            if !tree.losses.iter().any(|lost| lost.error == error) {
                return Err(error);
            }
            tree.note_stuck(number);
            return Ok(false);
        }
        let (rest, stream) = (scan.rest(), drive.state.borrow().stream_of_merge(number));
        let writer = SegmentWriter::new(drive, stream).leaving(State::merge_reserve);
        let piece = writer.place(merging.end()).await?;
        drive.state.borrow_mut().index.tree.note_merged(number, piece, rest);
        Ok(true)
    }
}

impl State {
    /// The bytes of changes that one merge step admits.
    fn bytes_of_step(&self) -> u64 {
        BlockCount(self.index.shape().piece_blocks.into()).bytes() / GROWTH
    }

    pub(super) fn builder(&self, runtime: &impl Runtime) -> Builder {
        // Mix in the superblock's sequence number, because a restart may repeat the previous
        // start's random numbers.
        let id = runtime.random_u64() ^ self.superblock.sequence << 16;
        Builder::new(id, self.index.tree.salt(), self.index.shape())
            .mirrored_if(self.index.has_mirrors())
    }

    fn stream_of_merge(&self, number: usize) -> Stream {
        let is_long =
            self.index.tree.runs().blocks_of_merge(number) > self.segments.segment_length();
        if is_long { Stream::Merged } else { Stream::Index }
    }
}
