//! What this server asks of others over HTTP: of those alone that an operator named, as webhooks, targets of
//! replication and providers of identities. No redirect is followed, so nobody else is reached by their word, and no
//! answer is read beyond what its asker takes.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{LocalBoxStream, Stream, StreamExt};
use http::{HeaderMap, Method, StatusCode, Uri};

/// One request.
#[derive(Clone, Debug)]
pub struct Errand {
    pub method: Method,
    /// With scheme and host.
    pub to: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// In the place of `body`, where that is too long to be at hand.
    pub flow: Option<Flow>,
    /// A longer answer is a fault.
    pub answer_bytes_max: usize,
    /// For everything, from the look-up of the name to the end of the answer.
    pub patience: Duration,
}

#[derive(Clone, Debug)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Why there is no answer, for the log: it names whom it was asked of.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{to}: {reason}")]
pub struct Unanswered {
    pub to: String,
    pub reason: String,
}

/// Runs errands on one core.
pub type Runner = Rc<dyn Fn(Errand) -> LocalBoxFuture<'static, Result<Response, Unanswered>>>;

/// A connection that speaks another protocol than HTTP.
pub trait Line {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>>;

    /// What came next; nothing at the end.
    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>>;

    /// The same connection over TLS, from here on.
    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn Line>>>;
}

/// Where a [`Line`] goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Destination {
    pub host: String,
    pub port: u16,
    /// Over TLS from the start.
    pub is_secure: bool,
    /// Over TLS it is believed to be who it says, whoever vouches for it.
    pub trusts_anybody: bool,
}

/// Makes lines on one core.
pub type Dialer = Rc<dyn Fn(Destination) -> LocalBoxFuture<'static, io::Result<Box<dyn Line>>>>;

/// A body that is read as it is sent. Clones share it.
#[derive(Clone)]
pub struct Flow(Rc<Flowing>);

struct Flowing {
    pieces: RefCell<LocalBoxStream<'static, Result<Bytes, String>>>,
    left: Cell<u64>,
    fault: OnceCell<String>,
}

impl Flow {
    /// `pieces` have so many `bytes` together.
    pub fn new(bytes: u64, pieces: impl Stream<Item = Result<Bytes, String>> + 'static) -> Self {
        let (pieces, left) = (RefCell::new(pieces.boxed_local()), Cell::new(bytes));
        Self(Rc::new(Flowing { pieces, left, fault: OnceCell::new() }))
    }

    /// Bytes that were not taken yet.
    pub fn left(&self) -> u64 {
        self.0.left.get()
    }

    /// Why it broke off, if it has.
    pub fn fault(&self) -> Option<&str> {
        self.0.fault.get().map(String::as_str)
    }

    pub fn poll_piece(&self, task: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let piece = std::task::ready!(self.0.pieces.borrow_mut().poll_next_unpin(task));
        Poll::Ready(piece.map(|piece| {
            piece
                .inspect(|bytes| self.0.left.update(|left| left.saturating_sub(bytes.len() as u64)))
                .map_err(|fault| io::Error::other(self.0.fault.get_or_init(|| fault).clone()))
        }))
    }
}

impl fmt::Debug for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes to come", self.left())
    }
}
