//! Wraps the raw request body and tracks how much of it has been read.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use basalt_encoding::client_address::ClientAddress;
use basalt_encoding::hex::hex_into;
use basalt_engine::handle::RuntimeHandle;
use basalt_sets::error::SourceError;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use http_body::{Body, Frame};
use sha2::{Digest, Sha256};

use super::body::check_size;
use super::keep_alive::KeepAlive;
use crate::error::S3Error;
use crate::limits::memory::UNRESERVED_BYTES;
use crate::limits::spool::{PIECE_BYTES, Spool};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::stats::InFlightRequest;

/// An unread rest of a body that is read before the request is answered.
const DRAIN_BYTES_MAX: usize = 256 << 10;
/// The longest body that waits in memory until it is known whose it is.
const HELD_BYTES_MAX: usize = 64 << 10;

/// The body of a request from a connection or from the console. One type for both, so that handlers are compiled once.
pub type RawBody<'a> = &'a mut (dyn Body<Data = Bytes, Error = hyper::Error> + Unpin);

/// The body of a request, which knows whether it was read to its end.
pub struct Incoming<'a> {
    body: RawBody<'a>,
    pub flight: &'a InFlightRequest,
    pub keep_alive: KeepAlive,
    /// What was taken already, and is still to be given out.
    held: Option<LocalBoxStream<'static, Bytes>>,
    pub began_ended: bool,
    /// The connection has no more of it.
    pub ended: bool,
}

impl<'a> Incoming<'a> {
    pub fn new(body: RawBody<'a>, flight: &'a InFlightRequest) -> Self {
        let ended = body.is_end_stream();
        Self {
            body,
            flight,
            keep_alive: KeepAlive::default(),
            held: None,
            began_ended: ended,
            ended,
        }
    }

    /// Buffers the whole body for later reading and returns its SHA-256 in hexadecimal, or `None`
    /// if it is too long.
    pub async fn hold(&mut self, watch: &ConnectionWatchdog) -> Result<Option<String>, S3Error> {
        if self.body.size_hint().lower() > HELD_BYTES_MAX as u64 {
            return Ok(None);
        }
        let mut whole = BytesMut::new();
        while !self.ended {
            match self.next(watch).await? {
                Some(Ok(bytes)) => whole.extend_from_slice(&bytes),
                Some(Err(_)) => return Err(SourceError::Incomplete.into()),
                None => break,
            }
            if whole.len() as u64 > UNRESERVED_BYTES {
                watch.reserve(HELD_BYTES_MAX as u64).await?;
            }
            if whole.len() > HELD_BYTES_MAX {
                self.held = Some(stream::iter([whole.freeze()]).boxed_local());
                return Ok(None);
            }
        }
        let mut hash = String::new();
        hex_into(&Sha256::digest(&whole), &mut hash);
        self.held = (!whole.is_empty()).then(|| stream::iter([whole.freeze()]).boxed_local());
        Ok(Some(hash))
    }

    /// Like [`Self::hold`], but buffers a longer body in a temporary file.
    pub async fn spool(
        &mut self,
        (spool, client): (&Spool, ClientAddress),
        runtime: &RuntimeHandle,
        watch: &ConnectionWatchdog,
    ) -> Result<String, S3Error> {
        check_size(self.body.size_hint().lower())?;
        watch.reserve(PIECE_BYTES as u64).await?;
        let mut spooled = spool.begin(client, runtime).await?;
        let (mut piece, mut sha256, mut size) = (BytesMut::new(), Sha256::new(), 0);
        while let Some(bytes) = self.next(watch).await? {
            let bytes = bytes.map_err(|_| SourceError::Incomplete)?;
            size += bytes.len() as u64;
            check_size(size)?;
            sha256.update(&bytes);
            piece.extend_from_slice(&bytes);
            if piece.len() >= PIECE_BYTES {
                spooled.append(piece.split().freeze()).await?;
            }
        }
        spooled.append(piece.freeze()).await?;
        self.held = Some(spooled.replay());
        let mut hash = String::new();
        hex_into(&sha256.finalize(), &mut hash);
        Ok(hash)
    }

    /// Whether the remaining length is unknown.
    pub fn is_open(&self) -> bool {
        self.body.size_hint().upper().is_none()
    }

    /// Discards a short unread remainder so that the connection can be reused.
    pub async fn drain(&mut self, watch: &ConnectionWatchdog) {
        if self.body.size_hint().lower() > DRAIN_BYTES_MAX as u64 {
            return;
        }
        let mut drained = 0;
        while drained < DRAIN_BYTES_MAX {
            match self.next(watch).await {
                Ok(Some(Ok(bytes))) => drained += bytes.len(),
                Ok(Some(Err(_)) | None) | Err(_) => return,
            }
        }
    }

    /// The next bytes from the connection.
    async fn next(
        &mut self,
        watch: &ConnectionWatchdog,
    ) -> Result<Option<Result<Bytes, hyper::Error>>, SourceError> {
        let frame =
            poll_fn(|task| watch.poll_body(task, |task| Pin::new(&mut *self).poll_frame(task)));
        Ok(match frame.await? {
            None => None,
            Some(Err(error)) => Some(Err(error)),
            Some(Ok(frame)) => {
                let bytes = frame.into_data().unwrap_or_default();
                watch.body_progress(bytes.len());
                Some(Ok(bytes))
            }
        })
    }
}

impl Body for Incoming<'_> {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if let Some(held) = &mut self.held {
            match ready!(held.poll_next_unpin(task)) {
                Some(bytes) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
                None => self.held = None,
            }
        }
        let frame = Pin::new(&mut self.body).poll_frame(task);
        if let Poll::Ready(Some(Ok(frame))) = &frame {
            self.flight.received(frame.data_ref().map_or(0, Bytes::len));
        }
        if matches!(frame, Poll::Ready(None)) || self.body.is_end_stream() {
            self.ended = true;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.ended && self.held.is_none()
    }
}
