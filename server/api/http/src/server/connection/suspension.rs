//! Suspends a download whose client is slow, so that it holds no drive buffers while it waits.
//!
//! hyper queues slices of those buffers, and a short slice keeps a whole buffer alive. A suspended
//! stream therefore copies the queue and reports it as written.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_s3::limits::timeouts::{ConnectionWatchdog, Download};
use basalt_sets::payload::pace::{Pace, jitter};
use futures_util::future::LocalBoxFuture;
use hyper::rt::{Read, ReadBufCursor, Write};

/// A client that takes nothing for this long is suspended even if memory is plentiful.
const PAUSE: Duration = Duration::from_secs(1);
/// Bounds the copy for a body that does not stop when it is suspended.
const UNSENT_BYTES_MAX: usize = 2 << 20;
/// A client that takes less between two suspensions reads steadily. One that takes more reads in bursts, and would
/// notice a delay.
const STEADY_BYTES_MAX: usize = 1 << 20;

pub(super) struct SuspendingStream<S> {
    /// Reports its waits to `watch`.
    stream: S,
    watch: Rc<ConnectionWatchdog>,
    runtime: RuntimeHandle,
    pace: Pace,
    /// The duration of the last wait for the client.
    last_wait: Duration,
    /// Wakes the task for the next check of a write that waits.
    timer: Option<LocalBoxFuture<'static, ()>>,
    unsent: Vec<u8>,
    /// The bytes sent since the last suspension ended.
    cycle_bytes: usize,
    /// Ends the suspension of a steady client.
    delay: Option<LocalBoxFuture<'static, ()>>,
}

impl<S: Write + Unpin> SuspendingStream<S> {
    pub(super) fn new(
        stream: S,
        watch: Rc<ConnectionWatchdog>,
        runtime: RuntimeHandle,
        pace: Pace,
    ) -> Self {
        Self {
            stream,
            watch,
            runtime,
            pace,
            last_wait: Duration::ZERO,
            timer: None,
            unsent: Vec::new(),
            cycle_bytes: usize::MAX,
            delay: None,
        }
    }

    fn poll_send(
        &mut self,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let waited = self.watch.write_wait();
        let bytes = ready!(Pin::new(&mut self.stream).poll_write_vectored(task, slices))?;
        self.pace.record(waited.unwrap_or_default(), bytes);
        self.last_wait = waited.unwrap_or(self.last_wait);
        self.cycle_bytes = self.cycle_bytes.saturating_add(bytes);
        Poll::Ready(Ok(bytes))
    }

    /// Sends the copy, and then ends the suspension.
    fn poll_unsent(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let unsent = std::mem::take(&mut self.unsent);
            let sent = self.poll_send(task, &[IoSlice::new(&unsent)]);
            self.unsent = unsent;
            match ready!(sent)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.unsent = self.unsent[bytes..].to_vec(),
            }
        }
        if let Download::Suspended { .. } = self.watch.download().get()
            && self.poll_delay(task).is_ready()
        {
            (self.delay, self.cycle_bytes) = (None, 0);
            self.watch.download().set(Download::Flowing);
            task.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    /// The kernel reports a socket as writable when half of its unsent bytes are gone, so the rest lasts as long again.
    fn poll_delay(&mut self, task: &mut Context<'_>) -> Poll<()> {
        if self.delay.is_none() && self.cycle_bytes < STEADY_BYTES_MAX {
            self.delay = jitter(&self.runtime, self.last_wait / 2).map(|delay| self.sleep(delay));
        }
        self.delay.as_mut().map_or(Poll::Ready(()), |delay| delay.as_mut().poll(task))
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        let runtime = self.runtime.clone();
        Box::pin(async move { runtime.sleep(duration).await })
    }

    /// Resolves when the download of a write that waits is to be suspended.
    fn poll_too_slow(&mut self, task: &mut Context<'_>) -> Poll<()> {
        let waiting = self.watch.write_wait().unwrap_or_default();
        while waiting.max(self.last_wait) < PAUSE && !self.pace.must_yield(waiting, 0) {
            let timer = self.timer.take().unwrap_or_else(|| self.sleep(Pace::GRACE));
            ready!(self.timer.insert(timer).as_mut().poll(task));
            self.timer = None;
        }
        Poll::Ready(())
    }
}

impl<S: Read + Unpin> Read for SuspendingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(task, buffer)
    }
}

impl<S: Write + Unpin> Write for SuspendingStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(task, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.poll_unsent(task)?.is_ready()
            && let Poll::Ready(sent) = self.poll_send(task, slices)
        {
            return Poll::Ready(sent);
        }
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let download = self.watch.download().get();
        if download == Download::None || self.unsent.len() + bytes > UNSENT_BYTES_MAX {
            return Poll::Pending;
        }
        if download == Download::Flowing {
            ready!(self.poll_too_slow(task));
            self.watch.download().set(Download::Suspended { has_released: false });
        }
        self.unsent.reserve_exact(bytes);
        slices.iter().for_each(|slice| self.unsent.extend_from_slice(slice));
        // With an empty queue, hyper polls the body again, which then releases its memory.
        task.waker().wake_by_ref();
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(task))?;
        Pin::new(&mut self.stream).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(task))?;
        Pin::new(&mut self.stream).poll_shutdown(task)
    }
}
