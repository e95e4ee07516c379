//! Scrub: verifies every shard on the drive in the background, so that corruption is found while
//! the other drives can still heal it, even in data that is never read. Each pass ends by verifying
//! the index pages ([`super::pages`]).
//!
//! The scrub walks payloads by id, one run at a time. Ids are random, so the position in the id
//! space measures progress. Every checkpoint stores that position in the superblock, and an
//! otherwise idle drive writes one per hour. A restart therefore repeats at most an hour of a pass,
//! and resuming needs no clock.
//!
//! The scrub sleeps after each read: long enough to respect the byte rate and the pass duration,
//! and at least three times as long as the read took. A busy drive responds slowly and gets longer
//! pauses, which prioritises other I/O without counting it. The caller does the sleeping, and holds
//! no drive meanwhile.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::payload::{Pin, block_of};
use super::verify::verified_run;
use super::{Drive, State};
use crate::checksum::{RUN_BLOCKS, checksum_block};
use crate::error::{Error, Result};
use crate::format::StoredLocation;
use crate::index::PayloadLocation;
use crate::index::memory::RequiredRows;
use crate::index::rows::{payload_name, payload_of};
use crate::seam::{Moment, Runtime, Storage};
use crate::tree::Table;
use crate::tree::piece::Piece;
use crate::tree::scan::Scan;
use crate::units::{BlockCount, BlockIndex, Key, PayloadId};

/// The number of payload ids that are prefetched from the index at once.
const AHEAD: usize = 256;
/// The most corrupt shards queued for healing. Later compactions and scrubs find any others again.
const UNREPORTED_MAX: usize = 1024;
/// The longest pause, because new writes may change the required pace.
const REST_MAX: Duration = Duration::from_secs(60);
/// The pause after a read is at least this multiple of the read's duration.
const MAKE_WAY: u32 = 3;
/// The maximum age of the scrub position in the superblock.
const PLACE_INTERVAL: Duration = Duration::from_secs(3600);

/// How fast a drive is scrubbed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubRate {
    /// The maximum read rate.
    pub bytes_per_second: u64,
    /// The minimum duration of a full pass.
    pub pass: Duration,
}

/// The result of one scrub step.
#[derive(Debug)]
pub struct ScrubOutcome {
    /// How long to wait before the next step.
    pub rest: Duration,
    pub corrupt: Option<CorruptShard>,
    /// Whether this step completed a pass over the drive.
    pub is_end: bool,
}

/// A corrupt or unreadable shard.
#[derive(Debug)]
pub struct CorruptShard {
    pub payload: PayloadId,
    /// The key under which it was staged.
    pub key: Key,
    /// Whether a record on this drive references it. Otherwise an object's manifest may list it.
    pub is_named: bool,
    pub error: Error,
    /// The number of shards found corrupt since the drive was opened, including this one.
    pub count: u64,
}

#[derive(Default)]
pub(super) struct Scrubber {
    /// The next payload and run. If that payload is gone, the scrub continues after it.
    position: Cell<(PayloadId, u64)>,
    /// The payload and run whose read failed last. A shard counts as corrupt only on a second
    /// failure, because a single one may be the fault of a cable or a controller.
    suspect: Cell<Option<(PayloadId, u64)>>,
    pass: Cell<Pass>,
    /// The number of shards found corrupt since the drive was opened.
    corrupt: Cell<u64>,
    /// The next payload ids, prefetched from the index.
    ahead: RefCell<VecDeque<PayloadId>>,
    /// The index pieces that this pass has yet to verify. `None` until it has read all payloads.
    pieces: RefCell<Option<Vec<Rc<Piece>>>>,
    /// Corrupt shards that were not handed to healing yet.
    unreported: RefCell<BTreeMap<PayloadId, CorruptShard>>,
}

/// The state of a scrub pass, with its start time. The next pass is due `ScrubRate::pass` after
/// that time.
#[derive(Clone, Copy, Default)]
enum Pass {
    #[default]
    Due,
    Begun(Moment),
    Ended(Moment),
}

/// What is read next: a run, or a whole small shard.
struct ScrubTarget {
    payload: PayloadId,
    run: Option<Run>,
    bytes: u64,
}

#[derive(Clone, Copy)]
struct Run {
    number: u64,
    at: BlockIndex,
    /// The number of data blocks, excluding the checksum block.
    blocks: u64,
    is_last: bool,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// The shard bytes that the current pass has verified (an estimate), and all shard bytes.
    pub fn scrub_position(&self) -> (u64, u64) {
        let state = self.state.borrow();
        (self.scrubber.scrubbed_bytes(&state), state.index.payload_bytes())
    }

    /// Takes the corrupt shards that compaction found or that were deferred. The caller hands them to healing.
    pub fn take_corrupt_shards(&self) -> Vec<CorruptShard> {
        self.scrubber.unreported.take().into_values().collect()
    }

    /// Keeps a corrupt shard that cannot be handed to healing yet for the next [`Self::take_corrupt_shards`].
    pub fn defer_corrupt_shard(&self, corrupt: CorruptShard) {
        let mut queue = self.scrubber.unreported.borrow_mut();
        if queue.len() < UNREPORTED_MAX {
            queue.insert(corrupt.payload, corrupt);
        }
    }
}

fn behind(payload: PayloadId) -> PayloadId {
    PayloadId(payload.0.saturating_add(1))
}

impl ScrubOutcome {
    fn nothing(rest: Duration) -> Self {
        Self { rest, corrupt: None, is_end: false }
    }
}

impl Scrubber {
    /// Resumes at the position that the superblock stores.
    pub(super) fn resume(at: u64) -> Self {
        Self { position: Cell::new((PayloadId(u128::from(at) << 64), 0)), ..Self::default() }
    }

    pub(super) fn corrupt(&self) -> u64 {
        self.corrupt.get()
    }

    /// Verifies the next run or small shard. A corrupt shard is reported in the outcome, not as an
    /// error.
    pub(super) async fn step(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        pace: ScrubRate,
    ) -> Result<ScrubOutcome> {
        if let corrupt @ Some(_) = drive.shard_check.next_part() {
            return Ok(ScrubOutcome { rest: Duration::ZERO, corrupt, is_end: false });
        }
        drive.check_open()?;
        let now = drive.runtime.now();
        let began = match self.pass.get() {
            Pass::Ended(began) if now < began.plus(pace.pass) => {
                return Ok(ScrubOutcome::nothing(began.plus(pace.pass).since(now).min(REST_MAX)));
            }
            Pass::Due | Pass::Ended(_) => now,
            Pass::Begun(began) => began,
        };
        self.pass.set(Pass::Begun(began));
        let Some((next, _pin)) = self.next_read(drive).await? else {
            if let Some(bytes) = self.verify_next_piece(drive).await? {
                let took = drive.runtime.now().since(now);
                let rest = pace.rest(bytes, took, drive.state.borrow().index.payload_bytes());
                return Ok(ScrubOutcome::nothing(rest));
            }
            return Ok(self.end_pass(&mut drive.state.borrow_mut(), began));
        };
        let read = next.verify(drive).await;
        let took = drive.runtime.now().since(now);
        let rest = pace.rest(next.bytes, took, drive.state.borrow().index.payload_bytes());
        drive.load_payload_row(next.payload).await?;
        let corrupt = self.note_verified(&mut drive.state.borrow_mut(), &next, read)?;
        // Only a checkpoint stores the position, and an idle drive writes none by itself.
        if drive.checkpointer.job().idle_time() >= PLACE_INTERVAL {
            drive.checkpointer.try_start(drive);
        }
        Ok(ScrubOutcome { rest, corrupt, is_end: false })
    }

    async fn verify_next_piece(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
    ) -> Result<Option<u64>> {
        let all = || drive.state.borrow().pieces();
        let next = self.pieces.borrow_mut().get_or_insert_with(all).pop();
        let Some(next) = next else { return Ok(None) };
        drive.verify_piece(&next).await.map(|()| Some(next.extent().length.bytes()))
    }

    /// The next target, with its location pinned.
    async fn next_read<R: Runtime, S: Storage>(
        &self,
        drive: &Rc<Drive<R, S>>,
    ) -> Result<Option<(ScrubTarget, Option<Pin<R, S>>)>> {
        let mut turns = crate::yielding::on(&drive.runtime);
        loop {
            turns.tick().await;
            let Some(payload) = self.next_payload(drive).await? else { return Ok(None) };
            let is_known = drive.reader().try_load_rows(&RequiredRows::payload(&payload)).await?;
            let mut state = drive.state.borrow_mut();
            let Some(next) = is_known.then(|| self.target(&state, payload)).flatten() else {
                // The payload is deleted, known to be corrupt, or in a lost index page.
                self.go_on_with(&mut state, behind(payload), 0);
                continue;
            };
            let pin = next.run.map(|run| drive.pin(&mut state, run.at));
            return Ok(Some((next, pin)));
        }
    }

    /// The first payload at or after the scrub's position.
    async fn next_payload(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
    ) -> Result<Option<PayloadId>> {
        let (from, _) = self.position.get();
        while self.ahead.borrow_mut().pop_front_if(|next| *next < from).is_some() {}
        if let Some(next) = self.ahead.borrow().front() {
            return Ok(Some(*next));
        }
        let mut scan =
            Scan::of(&[Table::Payloads], &payload_name(from)).skipping_deleted().lenient();
        let ahead = drive.reader().next(&mut scan, AHEAD, payload_of).await?;
        let next = ahead.first().copied();
        self.ahead.replace(ahead.into());
        Ok(next)
    }

    /// The next run of `payload`, or all of a small one. `None` if it is deleted or known to be
    /// corrupt.
    fn target(&self, state: &State, payload: PayloadId) -> Option<ScrubTarget> {
        let (from, number) = self.position.get();
        let held = state.index.sound(payload)?;
        let PayloadLocation::Stored(StoredLocation::Runs { data_blocks, extents }) = &held.place
        else {
            return Some(ScrubTarget { payload, run: None, bytes: held.read_bytes() });
        };
        let runs = data_blocks.div_ceil(RUN_BLOCKS);
        // Start at run 0 for a new payload, or if a shorter shard has replaced it under the same
        // id.
        let number = if payload == from && number < runs { number } else { 0 };
        let at = block_of(extents, checksum_block(number));
        let blocks = (data_blocks - number * RUN_BLOCKS).min(RUN_BLOCKS);
        let run = Run { number, at, blocks, is_last: number + 1 == runs };
        Some(ScrubTarget { payload, run: Some(run), bytes: BlockCount(1 + blocks).bytes() })
    }

    fn end_pass(&self, state: &mut State, began: Moment) -> ScrubOutcome {
        let is_end = self.position.get().0 > PayloadId::default();
        // An empty drive is checked again soon.
        self.pass.set(if is_end { Pass::Ended(began) } else { Pass::Due });
        self.go_on_with(state, PayloadId::default(), 0);
        self.ahead.borrow_mut().clear();
        self.pieces.take();
        let rest = if is_end { Duration::ZERO } else { REST_MAX };
        ScrubOutcome { is_end, ..ScrubOutcome::nothing(rest) }
    }

    fn go_on_with(&self, state: &mut State, payload: PayloadId, run: u64) {
        self.position.set((payload, run));
        state.superblock.scrub_at = (payload.0 >> 64) as u64;
    }

    /// Advances past a read that was intact or failed twice, and reports the latter.
    fn note_verified(
        &self,
        state: &mut State,
        read: &ScrubTarget,
        result: Result<()>,
    ) -> Result<Option<CorruptShard>> {
        let payload = read.payload;
        let behind = behind(payload);
        let error = match result {
            Ok(()) => {
                match read.run.filter(|run| !run.is_last) {
                    Some(run) => self.go_on_with(state, payload, run.number + 1),
                    None => self.go_on_with(state, behind, 0),
                }
                return Ok(None);
            }
            Err(error @ (Error::Corrupt { .. } | Error::Io { .. })) => error,
            Err(error) => return Err(error),
        };
        let place = Some((payload, read.run.map_or(0, |run| run.number)));
        if self.suspect.replace(place) != place {
            return Ok(None);
        }
        self.go_on_with(state, behind, 0);
        Ok(self.count_corrupt(state, payload, error))
    }

    /// Counts a payload as corrupt, unless it is deleted or already marked. Its row must be cached.
    fn count_corrupt(
        &self,
        state: &State,
        payload: PayloadId,
        error: Error,
    ) -> Option<CorruptShard> {
        let key = state.index.sound(payload)?.origin.key.clone();
        let is_named = state.index.is_named(payload);
        self.corrupt.update(|count| count + 1);
        Some(CorruptShard { payload, key, is_named, error, count: self.corrupt.get() })
    }

    /// Queues a payload that failed verification for [`Drive::take_corrupt_shards`]. Its row must
    /// be cached.
    pub(super) fn report_corrupt(&self, state: &State, payload: PayloadId, error: Error) {
        let mut queue = self.unreported.borrow_mut();
        if queue.len() < UNREPORTED_MAX
            && !queue.contains_key(&payload)
            && let Some(corrupt) = self.count_corrupt(state, payload, error)
        {
            let CorruptShard { key, error, .. } = &corrupt;
            let (set, position) = (state.superblock.set.0, state.superblock.position);
            tracing::warn!(set, position, ?key, %payload, %error, "compaction found a corrupt shard; it is handed to healing");
            queue.insert(payload, corrupt);
        }
    }

    /// An estimate of the bytes that the current pass has verified.
    pub(super) fn scrubbed_bytes(&self, state: &State) -> u64 {
        let share = (self.position.get().0.0 >> 64) as f64 / 2f64.powi(64);
        (state.index.payload_bytes() as f64 * share) as u64
    }
}

impl ScrubTarget {
    async fn verify(&self, drive: &Rc<Drive<impl Runtime, impl Storage>>) -> Result<()> {
        let payload = self.payload;
        if let Some(Run { number, at, blocks, .. }) = self.run {
            return verified_run(&*drive.storage, payload, number, at, blocks).await.map(drop);
        }
        match drive.read_verified(payload).await {
            Err(Error::PayloadMissing { .. }) => Ok(()),
            read => read.map(drop),
        }
    }
}

impl ScrubRate {
    /// How long to sleep after reading `bytes` in the time `took`, on a drive with `stored_bytes`.
    pub fn rest(self, bytes: u64, took: Duration, stored_bytes: u64) -> Duration {
        let evenly = self.pass.mul_f64(bytes as f64 / stored_bytes.max(bytes) as f64);
        let within = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        evenly.saturating_sub(took).min(REST_MAX).max(within).max(took * MAKE_WAY)
    }
}
