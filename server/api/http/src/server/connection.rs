//! Serves HTTP/1.1 on one stream with hyper, and enforces this server's timeouts.
//!
//! If the client is still sending, the connection closes in two steps (RFC 9112, 9.6): the server
//! stops sending, then discards input until the client closes or a timeout passes. An immediate
//! close would reset the connection, and the client might miss the response.
//!
//! Against request smuggling, hyper closes a connection after a request with both Content-Length
//! and Transfer-Encoding, and rejects obsolete line folding, conflicting lengths and malformed
//! chunks.

mod heads;
mod suspension;

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_s3::limits::memory::MemoryAccount;
use basalt_s3::limits::timeouts::{
    ConnectionTimeouts, ConnectionWatchdog, Download, TimeoutAction,
};
use basalt_s3::stats::RequestCounters;
use basalt_sets::payload::pace::Pace;
use basalt_transport::outbound::FIELDS_MAX;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::body::{Body, Incoming};
use hyper::rt::{Read, ReadBuf, ReadBufCursor, Write};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};

use super::Server;
use heads::HeadStream;
use suspension::SuspendingStream;

/// A longer head is not read to its end. The router enforces S3's own limits, which are lower.
const HEAD_BYTES_MAX: usize = 30 << 10;
/// Discarded input is read in pieces of this size, and the task yields after this many pieces.
const DROPPED_BYTES: usize = 16 << 10;
const DROPPED_AT_ONCE: usize = 16;

impl Server {
    /// Serves requests of `peer` on `stream` until either side closes it. Once `stop` resolves, the request
    /// in progress is finished and no other is taken. Up to `buffer_bytes` are read ahead.
    pub async fn serve_connection<S>(
        &self,
        stream: S,
        peer: IpAddr,
        buffer_bytes: usize,
        stop: impl Future<Output = ()>,
    ) where
        S: Read + Write + Unpin + 'static,
    {
        self.serve_watched(stream, (peer, self.watch_connection(peer)), buffer_bytes, stop).await;
    }

    /// As [`Self::serve_connection`], for a caller that follows the connection's state through `watch`.
    pub async fn serve_watched<S>(
        &self,
        stream: S,
        (peer, watch): (IpAddr, Rc<ConnectionWatchdog>),
        buffer_bytes: usize,
        stop: impl Future<Output = ()>,
    ) where
        S: Read + Write + Unpin + 'static,
    {
        let service = service_fn(|request: http::Request<Incoming>| {
            // Now, and not when the future is first polled: hyper may read on before that.
            watch.request_begins();
            let watch = &watch;
            async move { Ok::<_, Infallible>(self.respond_to_client(request, peer, watch).await) }
        });
        let observers = self.stream_observers(&watch);
        serve(stream, &self.inner.runtime, observers, buffer_bytes, service, stop).await;
    }

    pub(crate) fn stream_observers(&self, watch: &Rc<ConnectionWatchdog>) -> StreamObservers {
        let store = self.store().clone();
        StreamObservers {
            watch: Rc::clone(watch),
            counters: Rc::clone(&self.inner.counters),
            pace: self.store().payload_io().download_pace(),
            lacks_room: Box::new(move || store.payload_io().is_read_budget_exhausted()),
        }
    }

    pub fn watch_connection(&self, peer: IpAddr) -> Rc<ConnectionWatchdog> {
        let memory = self.inner.request_memory.account(peer);
        Rc::new(
            ConnectionWatchdog::new(self.inner.runtime.clone(), self.inner.timeouts)
                .with_memory(memory),
        )
    }

    /// Responds to one request on `stream` with a too-many-connections error, then closes it.
    pub async fn turn_away<S>(&self, stream: S, peer: IpAddr, stop: impl Future<Output = ()>)
    where
        S: Read + Write + Unpin + 'static,
    {
        let watch = Rc::new(ConnectionWatchdog::new(
            self.inner.runtime.clone(),
            ConnectionTimeouts::for_rejected_connection(),
        ));
        let service = service_fn(|request: http::Request<Incoming>| {
            watch.request_begins();
            if !request.body().is_end_stream() {
                watch.leaves_rest();
            }
            let mut answer = self.turned_away(&request.into_parts().0, peer);
            answer.body_mut().ends_request_of(Rc::clone(&watch));
            async move { Ok::<_, Infallible>(answer) }
        });
        let observers = StreamObservers {
            watch: Rc::clone(&watch),
            counters: Rc::clone(&self.inner.counters),
            pace: self.store().payload_io().download_pace(),
            lacks_room: Box::new(|| true),
        };
        serve(stream, &self.inner.runtime, observers, 2 * HEAD_BYTES_MAX, service, stop).await;
    }
}

pub(crate) async fn serve<S, F, B>(
    stream: S,
    runtime: &RuntimeHandle,
    observers: StreamObservers,
    buffer_bytes: usize,
    service: F,
    stop: impl Future<Output = ()>,
) where
    S: Read + Write + Unpin,
    F: Service<http::Request<Incoming>, Response = http::Response<B>, Error = Infallible>,
    B: Body + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let StreamObservers { watch, counters, pace, lacks_room } = observers;
    let stream = MonitoredStream { stream, watch: Rc::clone(&watch), counters, is_shut: false };
    let stream = SuspendingStream::new(stream, Rc::clone(&watch), runtime.clone(), pace);
    let has_new_head = &Cell::new(false);
    let stream = HeadStream::new(stream, Rc::clone(&watch), has_new_head);
    let service = service_fn(|request| service.call(request).inspect(|_| has_new_head.set(true)));
    // With more than 100 fields, hyper allocates two tables for each request, but touches only the entries in use.
    let mut connection = pin!(
        http1::Builder::new()
            .max_buf_size(buffer_bytes)
            .max_header_size(HEAD_BYTES_MAX)
            .max_headers(FIELDS_MAX)
            .auto_date_header(false)
            .writev(true)
            .serve_connection(stream, service)
    );
    let mut stop = pin!(stop);
    let mut stopping = false;
    loop {
        let mut timer = pin!(runtime.sleep(watch.rest()));
        let rare = poll_fn(|task| {
            if !stopping && stop.as_mut().poll(task).is_ready() {
                return Poll::Ready(Event::Stop);
            }
            timer.as_mut().poll(task).map(|()| Event::Timer)
        });
        // So it is polled when it was woken, and not with each step of each request.
        let mut rare = FuturesUnordered::from_iter([rare]);
        let event = poll_fn(|task| match connection.as_mut().poll(task) {
            Poll::Ready(outcome) => Poll::Ready(Event::Closed(outcome)),
            Poll::Pending => rare.poll_next_unpin(task).map(|event| event.expect("there is one")),
        });
        let event = event.await;
        drop(rare);
        match event {
            Event::Closed(Ok(())) => return,
            Event::Closed(Err(error)) => {
                tracing::debug!(%error, "a connection ended");
                return;
            }
            Event::Stop => {
                stopping = true;
                watch.end_streaming_responses();
                connection.as_mut().graceful_shutdown();
            }
            Event::Timer => {
                let closes = match watch.verdict() {
                    TimeoutAction::Close => true,
                    TimeoutAction::Paused => {
                        let holds_data =
                            watch.download().get() != Download::Suspended { has_released: true };
                        (holds_data && lacks_room())
                            || watch.memory().is_some_and(MemoryAccount::is_in_the_way)
                    }
                    TimeoutAction::Wait | TimeoutAction::BodyTimedOut => false,
                };
                if closes {
                    tracing::debug!("connection closed: the client timed out");
                    return;
                }
                watch.keep_answer();
            }
        }
    }
}

enum Event {
    Closed(hyper::Result<()>),
    Stop,
    Timer,
}

/// The timeout state and counters that track a stream's progress.
pub(crate) struct StreamObservers {
    watch: Rc<ConnectionWatchdog>,
    counters: Rc<RequestCounters>,
    pace: Pace,
    /// Whether other requests need the memory that a paused response holds.
    lacks_room: Box<dyn Fn() -> bool>,
}

/// A stream that reports its progress to the timeout state and counters.
struct MonitoredStream<S> {
    stream: S,
    watch: Rc<ConnectionWatchdog>,
    counters: Rc<RequestCounters>,
    /// Nothing more is sent.
    is_shut: bool,
}

impl<S: Read + Unpin> MonitoredStream<S> {
    /// Reads and drops what comes until the peer closes.
    fn poll_end(&mut self, task: &mut Context<'_>) -> Poll<()> {
        let mut memory = [0; DROPPED_BYTES];
        for _ in 0..DROPPED_AT_ONCE {
            let mut buffer = ReadBuf::new(&mut memory);
            let read = ready!(Pin::new(&mut self.stream).poll_read(task, buffer.unfilled()));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(());
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S: Read + Unpin> Read for MonitoredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(task, buffer);
        if read.is_ready() {
            self.watch.read_progress();
        }
        read
    }
}

impl<S: Write + Unpin> MonitoredStream<S> {
    fn note<T>(
        &self,
        progress: Poll<io::Result<T>>,
        bytes: impl Fn(&T) -> usize,
    ) -> Poll<io::Result<T>> {
        match &progress {
            Poll::Ready(outcome) => {
                let bytes = outcome.as_ref().map_or(0, bytes);
                self.watch.write_progress(bytes);
                self.counters.sent(bytes);
            }
            Poll::Pending => self.watch.write_waits(),
        }
        progress
    }
}

impl<S: Read + Write + Unpin> Write for MonitoredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(task, bytes);
        self.note(written, |bytes| *bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(task, slices);
        self.note(written, |bytes| *bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(task);
        if flushed.is_ready() {
            self.watch.flushed();
        }
        self.note(flushed, |()| 0)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut {
            let shut = Pin::new(&mut self.stream).poll_shutdown(task);
            ready!(self.note(shut, |()| 0))?;
            self.is_shut = true;
        }
        match self.watch.lingers() {
            true => self.poll_end(task).map(Ok),
            false => Poll::Ready(Ok(())),
        }
    }
}

#[cfg(test)]
mod tests;
