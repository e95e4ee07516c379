//! Enforces connection timeouts, so that an idle, stalled or very slow client cannot hold a
//! connection indefinitely.
//!
//! Each wait records its start and ends on progress. One timer per connection checks the earliest
//! deadline. Time spent by the server does not count. Request and response bodies have a time
//! allowance that each byte replenishes at the minimum transfer rate, so a slower transfer times
//! out. Unsent response bytes occupy memory: a paused reader stays connected until other requests
//! need it.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_sets::error::SourceError;

use super::memory::MemoryAccount;
use crate::error::S3Error;

/// The shortest time between two looks at the deadlines.
const REST_MIN: Duration = Duration::from_millis(500);
/// What is left of an answer is kept again after this, while the peer pauses.
const KEEP_AGAIN: Duration = Duration::from_secs(5);
/// A body may not arrive, and an answer not be taken, more slowly than this for long.
const BYTES_PER_SECOND_MIN: u64 = 1024;

/// How long a connection may wait for its peer.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTimeouts {
    /// Between two requests.
    pub idle: Duration,
    /// From the first byte of a head to its last.
    pub head: Duration,
    /// For the next bytes of a body, after it came at the least rate so far.
    pub body: Duration,
    /// For the peer to take bytes of an answer, after it took them at the least rate so far.
    pub write: Duration,
    /// The same, while no other request needs the response's memory.
    pub pause: Duration,
    /// For the peer to close, after an answer that came before the end of its request.
    pub linger: Duration,
}

impl Default for ConnectionTimeouts {
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(90),
            head: Duration::from_secs(20),
            body: Duration::from_secs(60),
            write: Duration::from_secs(60),
            pause: Duration::from_secs(3600),
            linger: Duration::from_secs(10),
        }
    }
}

impl ConnectionTimeouts {
    /// Short timeouts for a connection that is only sent a rejection.
    pub fn for_rejected_connection() -> Self {
        let short = Duration::from_secs(5);
        Self { idle: short, head: short, body: short, write: short, pause: short, linger: short }
    }
}

/// What to do when a deadline has passed.
#[derive(Debug, PartialEq, Eq)]
pub enum TimeoutAction {
    /// Progress was made since; look again later.
    Wait,
    /// The body reports the timeout to the handler. The connection stays open for the response.
    BodyTimedOut,
    /// The peer has not taken its answer for long; what that holds is for others, if they need it.
    Paused,
    Close,
}

/// The state of a response that streams an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Download {
    /// The response is of another kind.
    None,
    Flowing,
    /// The client is slow. Until it has taken what was written, the body releases its memory and reads no more.
    Suspended {
        has_released: bool,
    },
}

pub struct ConnectionWatchdog {
    runtime: RuntimeHandle,
    timeouts: ConnectionTimeouts,
    /// `None` on a connection whose requests are not served.
    memory: Option<MemoryAccount>,
    idle_since: Cell<Option<Moment>>,
    has_served: Cell<bool>,
    head_since: Cell<Option<Moment>>,
    body_since: Cell<Option<Moment>>,
    /// The remaining timeout of this request body.
    body_allowance: Cell<Duration>,
    write_since: Cell<Option<Moment>>,
    /// The remaining timeout of this response.
    write_allowance: Cell<Duration>,
    /// Makes drives retain the rest of the response. The next field is the time of its last call.
    keep_alive: RefCell<Option<Box<dyn Fn()>>>,
    kept: Cell<Moment>,
    download: Cell<Download>,
    /// The peer may still be sending a body that will not be read.
    has_rest: Cell<bool>,
    linger_since: Cell<Option<Moment>>,
    /// The server stops: no answer goes on for ever.
    is_stopping: Cell<bool>,
    must_finish: Cell<bool>,
    body_waker: Cell<Option<Waker>>,
    body_timed_out: Cell<bool>,
}

impl ConnectionWatchdog {
    pub fn new(runtime: RuntimeHandle, timeouts: ConnectionTimeouts) -> Self {
        let idle_since = Cell::new(Some(runtime.now()));
        Self {
            timeouts,
            memory: None,
            idle_since,
            has_served: Cell::new(false),
            head_since: Cell::new(None),
            body_since: Cell::new(None),
            body_allowance: Cell::new(timeouts.body),
            write_since: Cell::new(None),
            write_allowance: Cell::new(timeouts.write),
            keep_alive: RefCell::new(None),
            kept: Cell::new(runtime.now()),
            download: Cell::new(Download::None),
            has_rest: Cell::new(false),
            linger_since: Cell::new(None),
            is_stopping: Cell::new(false),
            must_finish: Cell::new(false),
            body_waker: Cell::new(None),
            body_timed_out: Cell::new(false),
            runtime,
        }
    }

    /// The connection's requests count against `memory`.
    pub fn with_memory(self, memory: MemoryAccount) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// Waits until the current request may hold `bytes` in total.
    pub async fn reserve(&self, bytes: u64) -> Result<(), S3Error> {
        match &self.memory {
            Some(memory) => memory.reserve(bytes, &self.runtime).await,
            None => Ok(()),
        }
    }

    /// The request that begins counts for this address, until it is authenticated.
    pub fn comes_from(&self, address: IpAddr) {
        if let Some(memory) = &self.memory {
            memory.begin(address);
        }
    }

    /// The current request has a valid signature of `user`.
    pub fn authenticated(&self, user: &str) {
        if let Some(memory) = &self.memory {
            memory.authenticate(user);
        }
    }

    /// Whether the current request could reserve `bytes` at once, and leave half of what it may take to others.
    pub(crate) fn has_plenty(&self, bytes: u64) -> bool {
        self.memory.as_ref().is_none_or(|memory| memory.has_plenty(bytes))
    }

    pub fn memory(&self) -> Option<&MemoryAccount> {
        self.memory.as_ref()
    }

    /// All that was written has left the process.
    pub fn flushed(&self) {
        if let (Some(memory), Some(_)) = (&self.memory, self.idle_since.get()) {
            memory.release();
        }
    }

    /// Bytes arrived. Between two requests they begin a head.
    pub fn read_progress(&self) {
        if self.idle_since.take().is_some() {
            self.head_since.set(Some(self.runtime.now()));
        }
    }

    /// Since when the connection has waited for its next request, with nothing left to send.
    pub fn unused_since(&self) -> Option<Moment> {
        self.idle_since.get().filter(|_| self.has_served.get() && self.write_since.get().is_none())
    }

    /// Whether a request has begun and its response has not ended.
    pub fn is_serving(&self) -> bool {
        self.idle_since.get().is_none() && self.head_since.get().is_none()
    }

    pub fn request_begins(&self) {
        self.idle_since.set(None);
        self.head_since.set(None);
        self.body_allowance.set(self.timeouts.body);
        self.write_allowance.set(self.timeouts.write);
        self.must_finish.set(false);
    }

    /// From now on the current request continues if its client disconnects. This has an effect only on
    /// requests that the HTTP server runs in their own task.
    pub fn finish_despite_disconnect(&self) {
        self.must_finish.set(true);
    }

    pub fn must_finish(&self) -> bool {
        self.must_finish.get()
    }

    pub(crate) fn answer_begins(&self, keep_alive: Option<Box<dyn Fn()>>) {
        self.download.set(if keep_alive.is_some() { Download::Flowing } else { Download::None });
        self.keep_alive.replace(keep_alive);
    }

    /// The connection's stream and the response body both change the state.
    pub fn download(&self) -> &Cell<Download> {
        &self.download
    }

    /// How long the current write has waited for the client.
    pub fn write_wait(&self) -> Option<Duration> {
        self.write_since.get().map(|since| self.runtime.now().since(since))
    }

    /// Periodically renews the hold on the remaining response data while the client is not reading.
    pub fn keep_answer(&self) {
        let now = self.runtime.now();
        if self.write_since.get().is_some()
            && now.since(self.kept.get()) >= KEEP_AGAIN
            && let Some(keep) = &*self.keep_alive.borrow()
        {
            self.kept.set(now);
            keep();
        }
    }

    pub fn request_ends(&self) {
        self.keep_alive.replace(None);
        self.has_served.set(true);
        self.idle_since.set(Some(self.runtime.now()));
    }

    /// The request is answered before all of it came, and is the last of its connection.
    pub fn leaves_rest(&self) {
        self.has_rest.set(true);
    }

    /// Ends open-ended streaming responses.
    pub fn end_streaming_responses(&self) {
        self.is_stopping.set(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Marks the end of output. Returns whether the client may still be sending, in which case the
    /// server waits for it to close.
    pub fn lingers(&self) -> bool {
        let lingers = self.has_rest.get() || self.head_since.get().is_some();
        if lingers && self.linger_since.get().is_none() {
            self.linger_since.set(Some(self.runtime.now()));
        }
        lingers
    }

    pub fn write_waits(&self) {
        if self.write_since.get().is_none() {
            self.write_since.set(Some(self.runtime.now()));
        }
    }

    /// The peer took bytes, or nothing is left that it could take.
    pub fn write_progress(&self, bytes: usize) {
        let waited = self.write_since.take().map(|since| self.runtime.now().since(since));
        let left = self.write_allowance.get().saturating_sub(waited.unwrap_or_default());
        self.write_allowance.set(restored(left, bytes).min(self.timeouts.write));
        if waited.is_some() && self.idle_since.get().is_some() {
            self.idle_since.set(Some(self.runtime.now()));
        }
    }

    /// Polls for bytes of the body, and fails once they did not come in time.
    pub fn poll_body<T>(
        &self,
        task: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<Result<T, SourceError>> {
        match poll(task) {
            Poll::Ready(value) => {
                if let Some(since) = self.body_since.take() {
                    let waited = self.runtime.now().since(since);
                    self.body_allowance.set(self.body_allowance.get().saturating_sub(waited));
                }
                Poll::Ready(Ok(value))
            }
            Poll::Pending if self.body_timed_out.get() => Poll::Ready(Err(SourceError::TimedOut)),
            Poll::Pending => {
                if self.body_since.get().is_none() {
                    self.body_since.set(Some(self.runtime.now()));
                }
                self.body_waker.set(Some(task.waker().clone()));
                Poll::Pending
            }
        }
    }

    /// Bytes of the body arrived.
    pub fn body_progress(&self, bytes: usize) {
        let timeouts = restored(self.body_allowance.get(), bytes);
        self.body_allowance.set(timeouts.min(self.timeouts.body));
    }

    /// How long until the earliest deadline could pass.
    pub fn rest(&self) -> Duration {
        let now = self.runtime.now();
        let rests = self.waits().map(|(since, timeouts)| {
            since.map_or(timeouts, |since| timeouts.saturating_sub(now.since(since)))
        });
        // Never much less than a second: a deadline that passes a little late costs nothing.
        rests.into_iter().min().expect("there are five").max(REST_MIN)
    }

    pub fn verdict(&self) -> TimeoutAction {
        let now = self.runtime.now();
        let [idle, head, body, write, linger] = self
            .waits()
            .map(|(since, timeouts)| since.is_some_and(|since| now.since(since) >= timeouts));
        let takes_nothing = self.write_since.get().map(|since| now.since(since));
        let is_gone = takes_nothing.is_some_and(|pause| pause >= self.timeouts.pause);
        // A client that is still receiving the last response is not idle.
        if (idle && takes_nothing.is_none()) || head || linger || is_gone {
            return TimeoutAction::Close;
        }
        if body {
            self.body_since.set(None);
            self.body_timed_out.set(true);
            if let Some(waker) = self.body_waker.take() {
                waker.wake();
            }
            return TimeoutAction::BodyTimedOut;
        }
        if write { TimeoutAction::Paused } else { TimeoutAction::Wait }
    }

    fn waits(&self) -> [(Option<Moment>, Duration); 5] {
        [
            (self.idle_since.get(), self.timeouts.idle),
            (self.head_since.get(), self.timeouts.head),
            (self.body_since.get(), self.body_allowance.get()),
            (self.write_since.get(), self.write_allowance.get()),
            (self.linger_since.get(), self.timeouts.linger),
        ]
    }
}

/// The remaining timeout after `bytes` were transferred.
fn restored(left: Duration, bytes: usize) -> Duration {
    let micros = (bytes as u64).saturating_mul(1_000_000) / BYTES_PER_SECOND_MIN;
    left.saturating_add(Duration::from_micros(micros))
}
