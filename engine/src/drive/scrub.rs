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

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::deferred_segments::DeferredSegments;
use super::payload::{Pin, block_of};
use super::verify::{small_is_intact, verified_run};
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

/// Payloads that are looked up at once.
const AHEAD: usize = 256;
/// Corrupt shards that wait to be handed to healing. Later compactions and scrubs find further ones again.
const UNREPORTED_MAX: usize = 1024;
/// Longest rest: what is written meanwhile may change the pace.
const REST_MAX: Duration = Duration::from_secs(60);
/// How much longer than a read the rest after it is, at least.
const MAKE_WAY: u32 = 3;
/// How old the place in the superblock may be.
const PLACE_INTERVAL: Duration = Duration::from_secs(3600);

/// How fast a drive is scrubbed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubRate {
    /// What is read, at most.
    pub bytes_per_second: u64,
    /// A pass over everything takes no less.
    pub pass: Duration,
}

/// The result of one scrub step.
#[derive(Debug)]
pub struct ScrubOutcome {
    /// How long to wait before the next step.
    pub rest: Duration,
    pub corrupt: Option<CorruptShard>,
    /// Everything that stands here was looked at.
    pub is_end: bool,
}

/// A corrupt or unreadable shard.
#[derive(Debug)]
pub struct CorruptShard {
    pub payload: PayloadId,
    /// The key under which it was staged.
    pub key: Key,
    /// Whether a record that is here names it. Otherwise a manifest may list it.
    pub is_named: bool,
    pub error: Error,
    /// Shards that were found to be wrong since the drive was opened, this one included.
    pub count: u64,
}

/// How far the scrub of a drive is.
pub(super) struct Scrub {
    /// Next comes run `run` of this payload, or else the first payload behind it.
    payload: PayloadId,
    run: u64,
    /// What was read last and was wrong. Once may be the fault of the way to the drive.
    suspect: Option<(PayloadId, u64)>,
    pass: Pass,
    /// Shards that were found to be wrong since the drive was opened.
    corrupt: u64,
    /// Payloads that come next, as far as that was looked up.
    ahead: VecDeque<PayloadId>,
    /// The pieces of the index that this pass has not read, once all payloads are behind it.
    pieces: Option<Vec<Rc<Piece>>>,
    /// Corrupt shards that were not handed to healing yet.
    unreported: BTreeMap<PayloadId, CorruptShard>,
    pub(super) deferred: DeferredSegments,
}

/// The state of a scrub pass, with its start time. The current rate determines when the next
/// starts.
#[derive(Clone, Copy)]
enum Pass {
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
    /// Data blocks.
    blocks: u64,
    is_last: bool,
}

/// A scrub read in progress, with its location pinned.
struct ScrubRead<R: Runtime, S: Storage> {
    next: ScrubTarget,
    _pin: Option<Pin<R, S>>,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Verifies the next run or small shard. Fails where the drive itself does.
    pub(super) async fn scrub_uncontained(
        self: &Rc<Self>,
        pace: ScrubRate,
    ) -> Result<ScrubOutcome> {
        self.check_open()?;
        let now = self.runtime.now();
        let began = match self.state.borrow().scrub.pass {
            Pass::Ended(began) if now < began.plus(pace.pass) => {
                return Ok(ScrubOutcome::nothing(began.plus(pace.pass).since(now).min(REST_MAX)));
            }
            Pass::Due | Pass::Ended(_) => now,
            Pass::Begun(began) => began,
        };
        self.state.borrow_mut().scrub.pass = Pass::Begun(began);
        let Some(look) = self.next_read().await? else {
            if let Some(bytes) = self.verify_next_piece().await? {
                let took = self.runtime.now().since(now);
                let rest = self.state.borrow().rest(bytes, took, pace);
                return Ok(ScrubOutcome::nothing(rest));
            }
            return Ok(self.state.borrow_mut().end_pass(began));
        };
        let read = self.verify(&look.next).await;
        let took = self.runtime.now().since(now);
        let rest = self.state.borrow().rest(look.next.bytes, took, pace);
        self.load_payload_row(look.next.payload).await?;
        let corrupt = self.state.borrow_mut().note_verified(&look.next, read)?;
        self.keep_place();
        Ok(ScrubOutcome { rest, corrupt, is_end: false })
    }

    /// The shard bytes that the current pass has verified (an estimate), and all shard bytes.
    pub fn scrub_position(&self) -> (u64, u64) {
        let state = self.state.borrow();
        (state.scrubbed_bytes(), state.index.payload_bytes())
    }

    /// Takes the corrupt shards that compaction found or that were deferred. The caller hands them to healing.
    pub fn take_corrupt_shards(&self) -> Vec<CorruptShard> {
        std::mem::take(&mut self.state.borrow_mut().scrub.unreported).into_values().collect()
    }

    /// Keeps a corrupt shard that cannot be handed to healing yet for the next [`Self::take_corrupt_shards`].
    pub fn defer_corrupt_shard(&self, corrupt: CorruptShard) {
        let queue = &mut self.state.borrow_mut().scrub.unreported;
        if queue.len() < UNREPORTED_MAX {
            queue.insert(corrupt.payload, corrupt);
        }
    }

    async fn verify_next_piece(self: &Rc<Self>) -> Result<Option<u64>> {
        let next = {
            let state = &mut *self.state.borrow_mut();
            let unread = state.scrub.pieces.take().unwrap_or_else(|| state.pieces());
            state.scrub.pieces.insert(unread).pop()
        };
        let Some(next) = next else { return Ok(None) };
        self.verify_piece(&next).await.map(|()| Some(next.extent().length.bytes()))
    }

    async fn next_read(self: &Rc<Self>) -> Result<Option<ScrubRead<R, S>>> {
        let mut turns = crate::yielding::on(&self.runtime);
        loop {
            turns.tick().await;
            let Some(payload) = self.next_payload().await? else { return Ok(None) };
            let is_known = self.reader().try_load_rows(&RequiredRows::payload(&payload)).await?;
            let mut state = self.state.borrow_mut();
            let Some(next) = is_known.then(|| state.to_verify(payload)).flatten() else {
                // It is gone, known to be wrong, or in a lost page.
                state.go_on_with(behind(payload), 0);
                continue;
            };
            let pin = next.run.map(|run| self.pin(&mut state, run.at));
            return Ok(Some(ScrubRead { next, _pin: pin }));
        }
    }

    /// The payload that the scrub is at, or the first behind that place.
    async fn next_payload(self: &Rc<Self>) -> Result<Option<PayloadId>> {
        let from = {
            let scrub = &mut self.state.borrow_mut().scrub;
            while scrub.ahead.pop_front_if(|next| *next < scrub.payload).is_some() {}
            if let Some(next) = scrub.ahead.front() {
                return Ok(Some(*next));
            }
            scrub.payload
        };
        let mut scan =
            Scan::of(&[Table::Payloads], &payload_name(from)).skipping_deleted().lenient();
        let ahead = self.reader().next(&mut scan, AHEAD, payload_of).await?;
        let next = ahead.first().copied();
        self.state.borrow_mut().scrub.ahead = ahead.into();
        Ok(next)
    }

    async fn verify(self: &Rc<Self>, next: &ScrubTarget) -> Result<()> {
        let payload = next.payload;
        if let Some(Run { number, at, blocks, .. }) = next.run {
            return verified_run(&*self.storage, payload, number, at, blocks).await.map(drop);
        }
        match self.read_small(payload).await {
            Ok(shard) if small_is_intact(payload, &shard) => Ok(()),
            Ok(_) => Err(Error::Corrupt { what: "small payload", at: BlockIndex(0) }),
            Err(Error::PayloadMissing { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// A drive that writes no checkpoint of its own accord writes one for the scrub from time to time.
    fn keep_place(self: &Rc<Self>) {
        if self.checkpoints.since(self.runtime.now()) >= PLACE_INTERVAL {
            self.try_checkpoint();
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

impl Scrub {
    /// Goes on where the superblock says.
    pub(super) fn resume(at: u64) -> Self {
        let payload = PayloadId(u128::from(at) << 64);
        Self {
            payload,
            run: 0,
            suspect: None,
            pass: Pass::Due,
            corrupt: 0,
            ahead: VecDeque::new(),
            pieces: None,
            unreported: BTreeMap::new(),
            deferred: DeferredSegments::default(),
        }
    }

    pub(super) fn corrupt(&self) -> u64 {
        self.corrupt
    }
}

impl State {
    /// The next run of `payload`, or all of it where it is small; `None` where it is gone or known to be wrong.
    fn to_verify(&self, payload: PayloadId) -> Option<ScrubTarget> {
        let Scrub { payload: from, run: number, .. } = self.scrub;
        let held = self.index.sound(payload)?;
        let PayloadLocation::Stored(StoredLocation::Runs { data_blocks, extents }) = &held.place
        else {
            return Some(ScrubTarget { payload, run: None, bytes: held.read_bytes() });
        };
        let runs = data_blocks.div_ceil(RUN_BLOCKS);
        // It may be another shard under the same id by now.
        let number = if payload == from && number < runs { number } else { 0 };
        let at = block_of(extents, checksum_block(number));
        let blocks = (data_blocks - number * RUN_BLOCKS).min(RUN_BLOCKS);
        let run = Run { number, at, blocks, is_last: number + 1 == runs };
        Some(ScrubTarget { payload, run: Some(run), bytes: BlockCount(1 + blocks).bytes() })
    }

    fn end_pass(&mut self, began: Moment) -> ScrubOutcome {
        let is_end = self.scrub.payload > PayloadId::default();
        // A drive that was empty is looked at again soon.
        self.scrub.pass = if is_end { Pass::Ended(began) } else { Pass::Due };
        self.go_on_with(PayloadId::default(), 0);
        self.scrub.ahead.clear();
        self.scrub.pieces = None;
        let rest = if is_end { Duration::ZERO } else { REST_MAX };
        ScrubOutcome { is_end, ..ScrubOutcome::nothing(rest) }
    }

    fn go_on_with(&mut self, payload: PayloadId, run: u64) {
        (self.scrub.payload, self.scrub.run) = (payload, run);
        self.superblock.scrub_at = (payload.0 >> 64) as u64;
    }

    /// How long to rest after `bytes` were read in `took`.
    fn rest(&self, bytes: u64, took: Duration, pace: ScrubRate) -> Duration {
        let all = self.index.payload_bytes().max(bytes) as f64;
        let evenly = pace.pass.mul_f64(bytes as f64 / all).min(REST_MAX);
        let within = Duration::from_secs_f64(bytes as f64 / pace.bytes_per_second as f64);
        evenly.max(within).max(took * MAKE_WAY)
    }

    /// Advances past a read that was intact or failed twice, and reports the latter.
    fn note_verified(
        &mut self,
        read: &ScrubTarget,
        result: Result<()>,
    ) -> Result<Option<CorruptShard>> {
        let payload = read.payload;
        let behind = behind(payload);
        let error = match result {
            Ok(()) => {
                match read.run.filter(|run| !run.is_last) {
                    Some(run) => self.go_on_with(payload, run.number + 1),
                    None => self.go_on_with(behind, 0),
                }
                return Ok(None);
            }
            Err(error @ (Error::Corrupt { .. } | Error::Io { .. })) => error,
            Err(error) => return Err(error),
        };
        let place = Some((payload, read.run.map_or(0, |run| run.number)));
        if std::mem::replace(&mut self.scrub.suspect, place) != place {
            return Ok(None);
        }
        self.go_on_with(behind, 0);
        Ok(self.count_corrupt(payload, error))
    }

    /// Counts a recalled payload as corrupt, unless it is gone or already known to be corrupt.
    fn count_corrupt(&mut self, payload: PayloadId, error: Error) -> Option<CorruptShard> {
        let key = self.index.sound(payload)?.origin.key.clone();
        let is_named = self.index.is_named(payload);
        self.scrub.corrupt += 1;
        Some(CorruptShard { payload, key, is_named, error, count: self.scrub.corrupt })
    }

    /// Queues a recalled payload that failed verification for [`Drive::take_corrupt_shards`].
    pub(super) fn report_corrupt(&mut self, payload: PayloadId, error: Error) {
        let queue = &self.scrub.unreported;
        if queue.len() < UNREPORTED_MAX
            && !queue.contains_key(&payload)
            && let Some(corrupt) = self.count_corrupt(payload, error)
        {
            let CorruptShard { key, error, .. } = &corrupt;
            let (set, position) = (self.superblock.set.0, self.superblock.position);
            tracing::warn!(set, position, ?key, %payload, %error, "compaction found a corrupt shard; it is handed to healing");
            self.scrub.unreported.insert(payload, corrupt);
        }
    }

    /// Bytes of the present pass that are done.
    pub(super) fn scrubbed_bytes(&self) -> u64 {
        let share = (self.scrub.payload.0 >> 64) as f64 / 2f64.powi(64);
        (self.index.payload_bytes() as f64 * share) as u64
    }
}
