//! Replaces hyper's empty 431 response, for a head that is too large to parse, by one with an S3
//! error document.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use basalt_s3::error::Code;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_transport::outbound::FIELDS_MAX;
use basalt_wire::xml::Writer;
use bytes::{Buf, Bytes};
use hyper::rt::{Read, ReadBufCursor, Write};

use super::HEAD_BYTES_MAX;

pub(super) struct LargeHeadStream<S> {
    stream: S,
    watch: Rc<ConnectionWatchdog>,
    /// The unsent rest of the error response, once hyper has begun its own.
    refusal: Option<Bytes>,
    /// The next write begins a response, so it cannot be object data that looks like one.
    is_between_responses: bool,
}

impl<S> LargeHeadStream<S> {
    pub(super) fn new(stream: S, watch: Rc<ConnectionWatchdog>) -> Self {
        Self { stream, watch, refusal: None, is_between_responses: true }
    }
}

fn refusal() -> Bytes {
    let mut xml = Writer::document("Error", None);
    xml.text("Code", Code::HeadersTooLarge.name());
    let limits = format!("{FIELDS_MAX} header fields or {HEAD_BYTES_MAX} bytes");
    xml.text(
        "Message",
        &format!("The request head has more than {limits}, or an impossible Content-Length."),
    );
    let document = xml.finish();
    let response = format!(
        "HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\n\
         content-type: application/xml\r\ncontent-length: {}\r\n\r\n{document}",
        document.len()
    );
    response.into()
}

fn is_431(slices: &[IoSlice<'_>]) -> bool {
    let status = slices.first().and_then(|head| head.get("HTTP/1.1".len()..));
    status.is_some_and(|status| status.starts_with(b" 431"))
}

impl<S: Read + Unpin> Read for LargeHeadStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(task, buffer)
    }
}

impl<S: Write + Unpin> Write for LargeHeadStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(task, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.is_between_responses) && is_431(slices) {
            this.refusal = Some(refusal());
        }
        let Some(rest) = &mut this.refusal else {
            return Pin::new(&mut this.stream).poll_write_vectored(task, slices);
        };
        while !rest.is_empty() {
            match ready!(Pin::new(&mut this.stream).poll_write(task, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => rest.advance(bytes),
            }
        }
        Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper flushes only when it has written all that it holds.
    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_between_responses |= !self.watch.is_serving();
        Pin::new(&mut self.stream).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(task)
    }
}
