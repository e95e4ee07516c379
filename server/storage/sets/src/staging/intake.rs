//! Receives a request body window by window, and holds a window's memory only while the client is fast
//! or the memory is not needed.
//!
//! A slow client's wait is *interrupted*. The caller then puts the window's bytes back and frees its
//! memory, and the [`Spool`] collects the window, which is later processed at full speed.

use std::pin::{Pin, pin};
use std::time::Duration;

use basalt_engine::seam::Clock;
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{Stream, StreamExt, stream};

use super::Stager;
use super::spool::Spool;
use crate::api::Source;
use crate::error::{Result, SourceError};
use crate::payload::admission::{Admission, Permit};
use crate::payload::pace::Pace;

const QUEUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const INTERRUPTIONS_AHEAD_MAX: u64 = 4;

type Received = std::result::Result<Bytes, SourceError>;
type Incoming<'a> = Pin<&'a mut (dyn Stream<Item = Received> + 'a)>;

/// The bytes of `source`. Unlike [`Source::next`], a wait for the stream can be abandoned.
pub fn stream_of(source: &mut impl Source) -> impl Stream<Item = Received> {
    stream::unfold(source, |source| async move { Some((source.next().await.transpose()?, source)) })
}

/// The result of [`Intake::look_ahead`].
pub(crate) enum Lookahead {
    Interrupted,
    /// The body has this length.
    EndsAt(u64),
    Continues,
}

pub struct Intake<'a> {
    stager: &'a Stager,
    budget: &'a Admission,
    /// Limits the part of `budget` that spooled windows take, or queue for.
    replay_budget: Option<&'a Admission>,
    /// The rest of the body is `ahead`, `spool`, `received` and then `source`. The first two never
    /// reach beyond the current window.
    ahead: Bytes,
    spool: Option<Box<Spool>>,
    received: Bytes,
    source: Incoming<'a>,
    has_ended: bool,
    taken: u64,
    /// From the first reservation on: the client's pace, and the memory of a window.
    window: Option<(Pace, u64)>,
    /// Held while the spool is read.
    replay_turn: Option<Permit>,
    /// Takes the place of the next reservation.
    reserved: Option<Permit>,
}

impl<'a> Intake<'a> {
    /// For windows that are written to drives.
    pub(super) fn new(stager: &'a Stager, source: Incoming<'a>) -> Self {
        Self {
            replay_budget: Some(&stager.state.replay_budget),
            ..Self::within(stager, stager.write_budget(), source)
        }
    }

    /// For windows that are buffered within another budget.
    pub fn within(stager: &'a Stager, budget: &'a Admission, source: Incoming<'a>) -> Self {
        let (spool, received, has_ended, taken, window, replay_turn) = Default::default();
        Self {
            stager,
            budget,
            replay_budget: None,
            ahead: Bytes::new(),
            reserved: None,
            spool,
            received,
            source,
            has_ended,
            taken,
            window,
            replay_turn,
        }
    }

    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Whether the body is known to have no more bytes.
    pub fn is_drained(&self) -> bool {
        self.has_ended && self.spooled() == 0 && self.ahead.is_empty()
    }

    fn spooled(&self) -> u64 {
        self.spool.as_ref().map_or(0, |spool| spool.len())
    }

    fn spool(&mut self) -> &mut Spool {
        self.spool.get_or_insert_with(|| Box::new(Spool::new(self.stager)))
    }

    fn is_slow(&self) -> bool {
        self.window.as_ref().is_some_and(|(pace, _)| pace.is_slow())
    }

    /// The memory for a window with `body_bytes` of the body, if the client is fast and it is free.
    pub(crate) fn try_reserve(&mut self, memory_bytes: u64, body_bytes: u64) -> Option<Permit> {
        self.window.get_or_insert_with(|| (Pace::new(self.budget, body_bytes), memory_bytes));
        if self.is_slow() { None } else { self.budget.try_admit(memory_bytes) }
    }

    /// Makes the next call of [`Self::reserve`] return `room`.
    pub(crate) fn use_reservation(&mut self, room: Permit) {
        self.reserved = Some(room);
    }

    /// Waits for that memory. The caller must hold none.
    pub async fn reserve(&mut self, memory_bytes: u64, body_bytes: u64) -> Result<Permit> {
        if let Some(room) = self.reserved.take() {
            return Ok(room);
        }
        let is_spare = !self.budget.is_waited_for()
            && (self.budget.has_plenty(memory_bytes) || self.budget.admitted_bytes() == 0);
        let permit = self.try_reserve(memory_bytes, body_bytes);
        if let Some(permit) =
            permit.or_else(|| is_spare.then(|| self.budget.try_admit(memory_bytes))?)
        {
            return Ok(permit);
        }
        Box::pin(self.collect(body_bytes)).await?;
        if self.taken == 0 && !self.is_slow() {
            if let Some(permit) = Box::pin(self.queue_as_fast(memory_bytes)).await? {
                return Ok(permit);
            }
            self.window.iter_mut().for_each(|(pace, _)| pace.record(2 * Pace::GRACE, 0));
            Box::pin(self.collect(body_bytes)).await?;
        }
        if let Some(budget) = self.replay_budget
            && self.spool.as_ref().is_some_and(|spool| spool.is_on_drives())
        {
            self.replay_turn = Some(budget.admit_at_last(memory_bytes).await);
        }
        Ok(self.budget.admit_at_last(memory_bytes).await)
    }

    /// Waits for the memory of a new upload, which an overloaded core rejects. Gives up if several
    /// uploads ahead turn out to be slow: this one, too, may only have had a backlog in its socket.
    async fn queue_as_fast(&self, memory_bytes: u64) -> Result<Option<Permit>> {
        let (clock, interruptions) = (self.stager.runtime(), &self.stager.state.interruptions);
        let limit = interruptions.get() + INTERRUPTIONS_AHEAD_MAX;
        let doubt = pin!(async {
            while interruptions.get() < limit {
                clock.sleep(QUEUE_CHECK_INTERVAL).await;
            }
        });
        match select(pin!(self.budget.admit(memory_bytes, clock)), doubt).await {
            Either::Left((permit, _)) => permit.map(Some),
            Either::Right(_) => Ok(None),
        }
    }

    /// Spools up to `body_bytes` while the client is slow. A new client must first fill the spool's
    /// memory to show that it is not, so slow clients do not queue for memory that they would not use.
    async fn collect(&mut self, body_bytes: u64) -> Result<()> {
        while self.is_slow() || self.taken == 0 {
            self.receive().await?;
            let mut length = (body_bytes - self.spooled()).min(self.received.len() as u64) as usize;
            if !self.is_slow() {
                length = length.min(self.spool().room_in_memory());
            }
            if length == 0 {
                break;
            }
            self.spool().stagger(length).await;
            let bytes = self.received.split_to(length);
            self.spool().push(&bytes).await?;
        }
        Ok(())
    }

    /// The next bytes, up to `bytes_max`; empty at the end of the body. `None` if interrupted.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>> {
        let bytes = match self.spool.as_mut().filter(|spool| spool.len() > 0) {
            _ if !self.ahead.is_empty() => self.ahead.split_to(bytes_max.min(self.ahead.len())),
            Some(spool) => Box::pin(spool.pop(bytes_max)).await?,
            None => {
                if !self.receive_in_time().await? {
                    return Ok(None);
                }
                self.received.split_to(bytes_max.min(self.received.len()))
            }
        };
        if self.spooled() == 0 {
            (self.spool, self.replay_turn) = (None, None);
        }
        self.taken += bytes.len() as u64;
        Ok(Some(bytes))
    }

    /// Takes the next `length` bytes, or fewer at the end, and finds out whether the body ends with
    /// them. `None` if interrupted; the bytes are then put back.
    pub async fn take(&mut self, length: usize) -> Result<Option<Bytes>> {
        let mut buffer = Vec::new();
        while buffer.len() < length && !self.is_drained() {
            let Some(bytes) = self.next(length - buffer.len()).await? else {
                return self.put_back(&buffer).await.map(|()| None);
            };
            if buffer.capacity() - buffer.len() < bytes.len() {
                buffer.reserve_exact((2 * (buffer.len() + bytes.len())).min(length) - buffer.len());
            }
            buffer.extend_from_slice(&bytes);
        }
        match self.receive_in_time().await? {
            true => Ok(Some(buffer.into())),
            false => self.put_back(&buffer).await.map(|()| None),
        }
    }

    /// Buffers the next `length` bytes, so that taking them is never interrupted.
    pub(crate) async fn look_ahead(&mut self, length: usize) -> Result<Lookahead> {
        let Some(bytes) = self.take(length).await? else { return Ok(Lookahead::Interrupted) };
        let result =
            if self.is_drained() { Lookahead::EndsAt(self.taken) } else { Lookahead::Continues };
        self.taken -= bytes.len() as u64;
        self.ahead = bytes;
        Ok(result)
    }

    /// Fills `out`. Returns false if interrupted.
    pub(crate) async fn fill(&mut self, mut out: &mut [u8]) -> Result<bool> {
        while !out.is_empty() {
            let Some(bytes) = self.next(out.len()).await? else { return Ok(false) };
            if bytes.is_empty() {
                return Err(SourceError::Incomplete.into());
            }
            let (now, later) = out.split_at_mut(bytes.len());
            now.copy_from_slice(&bytes);
            out = later;
        }
        Ok(true)
    }

    /// After an interruption, takes back the bytes of the window, in their order.
    pub(crate) async fn put_back(&mut self, bytes: &[u8]) -> Result<()> {
        assert!(self.received.is_empty(), "only a wait for the client is interrupted");
        self.taken -= bytes.len() as u64;
        Box::pin(self.spool().push(bytes)).await
    }

    /// Waits until the client has sent bytes that were not taken, or has ended the body.
    pub async fn receive(&mut self) -> Result<()> {
        if self.awaits_client() {
            let began = self.stager.runtime().now();
            let next = self.source.next().await;
            self.accept(next, self.stager.runtime().now().since(began))?;
        }
        Ok(())
    }

    /// Like [`Self::receive`], for a caller that holds memory. Returns false if interrupted.
    pub(crate) async fn receive_in_time(&mut self) -> Result<bool> {
        let awaits_client = self.awaits_client();
        let Some((pace, held_bytes)) = self.window.as_mut().filter(|_| awaits_client) else {
            return self.receive().await.map(|()| true);
        };
        let clock = self.stager.runtime();
        let began = clock.now();
        let next = {
            let interruption = pin!(async {
                while !pace.must_yield(clock.now().since(began), *held_bytes) {
                    clock.sleep(Pace::GRACE).await;
                }
            });
            match select(self.source.next(), interruption).await {
                Either::Left((next, _)) => Some(next),
                Either::Right(_) => None,
            }
        };
        let waited = clock.now().since(began);
        let Some(next) = next else {
            // The added lag keeps a client near the minimum rate from being interrupted again at once.
            pace.record(waited + Pace::GRACE, 0);
            self.stager.state.interruptions.update(|count| count + 1);
            return Ok(false);
        };
        self.accept(next, waited).map(|()| true)
    }

    /// Checks that nothing follows the bytes that were taken.
    pub(crate) async fn end(&mut self) -> Result<()> {
        self.receive().await?;
        if self.is_drained() { Ok(()) } else { Err(SourceError::TooLong.into()) }
    }

    fn awaits_client(&self) -> bool {
        self.received.is_empty() && !self.has_ended
    }

    fn accept(&mut self, next: Option<Received>, waited: Duration) -> Result<()> {
        self.has_ended = next.is_none();
        self.received = next.transpose()?.unwrap_or_default();
        if let Some((pace, _)) = &mut self.window {
            pace.record(waited, self.received.len());
        }
        Ok(())
    }
}
