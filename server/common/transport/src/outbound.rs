//! Outbound requests to webhooks, identity providers, tiers and replication targets.
//!
//! A [`Transport`] exchanges one request for one response. The logic above it (redirects, retries,
//! proxies, connection reuse) is in this module and touches no socket.

mod client;
mod pool;
mod progress;
mod proxy;
mod redirect;
mod retry;
pub mod testing;
mod url;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{LocalBoxStream, Stream, StreamExt};
use http::{HeaderMap, Method, StatusCode, Uri};

pub use client::{Service, client, within_limit};
pub use pool::Pool;
pub use progress::Progress;
pub use proxy::{Proxies, Proxy};
pub use redirect::Scope;
pub use retry::{Retries, is_transient, retry_after};
pub use url::{Origin, host_and_port, masked, redacted};

/// Header fields of one HTTP message, in either direction. 2 KiB of user metadata can have 1,050 names.
pub const FIELDS_MAX: usize = 1200;

/// One request.
#[derive(Clone, Debug)]
pub struct OutboundRequest {
    pub method: Method,
    /// With scheme and host.
    pub to: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// In the place of `body`, where that is too long to be at hand.
    pub flow: Option<StreamingBody>,
    /// Reading of the response stops beyond this length.
    pub answer_bytes_max: usize,
    /// The time-out of one attempt, from the look-up of the name to the end of the response.
    pub timeout: Duration,
    pub progress: Progress,
    /// Makes [`client()`] apply `timeout` only to a lack of progress: see [`Progress::too_slow`].
    pub may_be_slow: bool,
}

#[derive(Clone, Debug)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Why a request got no response, for the log. The text names the remote server.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{to}: {reason}")]
pub struct OutboundError {
    pub to: String,
    pub reason: String,
}

/// Sends requests on one core; [`client()`] makes one.
pub type OutboundClient =
    Rc<dyn Fn(OutboundRequest) -> LocalBoxFuture<'static, Result<Response, OutboundError>>>;

/// The HTTP connections of one core.
pub trait Transport {
    /// One exchange, without redirects. A body that is longer than `answer_bytes_max` is returned incomplete.
    fn send(
        &self,
        request: OutboundRequest,
        route: Route,
    ) -> LocalBoxFuture<'_, Result<Response, Fault>>;

    /// Connects as a request to this URL would, and sends no request. It has no time-out of its own.
    fn probe(&self, to: &Uri) -> LocalBoxFuture<'_, Result<(), Fault>>;
}

/// Which connections a request may use.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub scope: Scope,
    /// The request may arrive twice, so it can use a pooled connection and be repeated if that was stale.
    pub is_idempotent: bool,
}

/// Why one exchange has no response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    pub cause: Cause,
    pub reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// No connection was made.
    NotSent,
    /// The connection ended; the server may have acted on the request.
    Interrupted,
    /// A time-out, or a failure that an immediate retry would repeat.
    Final,
}

impl Fault {
    pub fn new(cause: Cause, reason: impl fmt::Display) -> Self {
        Self { cause, reason: reason.to_string() }
    }
}

/// A connection for a protocol other than HTTP.
pub trait RawConnection {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>>;

    /// What came next; nothing at the end.
    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>>;

    /// The same connection over TLS, from here on.
    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>>;
}

/// Where a [`RawConnection`] goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Destination {
    pub host: String,
    pub port: u16,
    /// Over TLS from the start.
    pub is_secure: bool,
    /// Skips the verification of the server's TLS certificate.
    pub trusts_anybody: bool,
}

/// Opens non-HTTP connections on one core.
pub type Dialer =
    Rc<dyn Fn(Destination) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>>>;

/// A body that is read as it is sent. Clones share it.
#[derive(Clone)]
pub struct StreamingBody(Rc<StreamingBodyState>);

struct StreamingBodyState {
    pieces: RefCell<LocalBoxStream<'static, Result<Bytes, String>>>,
    left: Cell<u64>,
    fault: OnceCell<String>,
}

impl StreamingBody {
    /// `bytes` is the total length of `pieces`.
    pub fn new(bytes: u64, pieces: impl Stream<Item = Result<Bytes, String>> + 'static) -> Self {
        let (pieces, left) = (RefCell::new(pieces.boxed_local()), Cell::new(bytes));
        Self(Rc::new(StreamingBodyState { pieces, left, fault: OnceCell::new() }))
    }

    /// The number of bytes not yet read.
    pub fn left(&self) -> u64 {
        self.0.left.get()
    }

    /// The error that ended the stream, if any.
    pub fn fault(&self) -> Option<&str> {
        self.0.fault.get().map(String::as_str)
    }

    pub(crate) fn poll_piece(&self, task: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let piece = std::task::ready!(self.0.pieces.borrow_mut().poll_next_unpin(task));
        Poll::Ready(piece.map(|piece| {
            piece
                .inspect(|bytes| self.0.left.update(|left| left.saturating_sub(bytes.len() as u64)))
                .map_err(|fault| io::Error::other(self.0.fault.get_or_init(|| fault).clone()))
        }))
    }
}

impl fmt::Debug for StreamingBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes to come", self.left())
    }
}
