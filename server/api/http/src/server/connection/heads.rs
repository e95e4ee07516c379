//! Corrects the response heads that hyper writes. It spells their field names as S3 does, because some
//! clients compare them exactly, and replaces hyper's empty 431 response, for a request head that is too
//! large to parse, by one with an S3 error document.
//!
//! Invariant: body bytes are never changed. hyper encodes a head only when no body bytes are queued, into
//! a buffer that holds only heads, and passes that buffer as the first slice until it is written.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use basalt_encoding::xml::Writer;
use basalt_s3::error::Code;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_transport::outbound::FIELDS_MAX;
use bytes::{Buf, Bytes};
use hyper::rt::{Read, ReadBufCursor, Write};
use smallvec::SmallVec;

use super::HEAD_BYTES_MAX;

pub(super) struct HeadStream<'a, S> {
    stream: S,
    watch: Rc<ConnectionWatchdog>,
    /// The unsent rest of the error response, once hyper has begun its own.
    refusal: Option<Bytes>,
    /// The next write begins a response, so it cannot be object data that looks like one.
    is_between_responses: bool,
    /// Set when the service has returned a response, which hyper encodes at once.
    has_new_head: &'a Cell<bool>,
    /// The unwritten start of hyper's buffer of heads, as it is to be sent.
    spelled: Vec<u8>,
}

impl<'a, S: Write + Unpin> HeadStream<'a, S> {
    pub(super) fn new(
        stream: S,
        watch: Rc<ConnectionWatchdog>,
        has_new_head: &'a Cell<bool>,
    ) -> Self {
        Self {
            stream,
            watch,
            refusal: None,
            is_between_responses: true,
            has_new_head,
            spelled: Vec::new(),
        }
    }

    fn poll_write_spelled(
        &mut self,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.has_new_head.take() {
            let known = self.spelled.len();
            self.spelled.extend_from_slice(&slices[0][known..]);
            spell_names(&mut self.spelled[known..]);
        }
        if self.spelled.is_empty() {
            return Pin::new(&mut self.stream).poll_write_vectored(task, slices);
        }
        let mut all = SmallVec::<IoSlice<'_>, 4>::from(slices);
        // hyper may have added a head of its own, for an error.
        all.truncate(if slices[0].len() == self.spelled.len() { slices.len() } else { 1 });
        all[0] = IoSlice::new(&self.spelled);
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(task, &all))?;
        drop(all);
        self.spelled.drain(..written.min(self.spelled.len()));
        Poll::Ready(Ok(written))
    }
}

/// Capitalises the words of each field name, except in those that begin with `x-`.
fn spell_names(heads: &mut [u8]) {
    let mut start = 0;
    while let Some(length) = memchr::memchr(b'\n', &heads[start..]) {
        start += length + 1;
        match &mut heads[start..] {
            [b'x', b'-', ..] => {}
            [e @ b'e', t @ b't', b'a', b'g', b':', ..] => (*e, *t) = (b'E', b'T'),
            line @ [b'a'..=b'z', ..] => {
                let mut begins_word = true;
                for byte in line.iter_mut().take_while(|byte| **byte != b':') {
                    if std::mem::replace(&mut begins_word, *byte == b'-') {
                        byte.make_ascii_uppercase();
                    }
                }
            }
            _ => {}
        }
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
        "HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\n\
         Content-Type: application/xml\r\nContent-Length: {}\r\n\r\n{document}",
        document.len()
    );
    response.into()
}

fn is_431(slices: &[IoSlice<'_>]) -> bool {
    let status = slices.first().and_then(|head| head.get("HTTP/1.1".len()..));
    status.is_some_and(|status| status.starts_with(b" 431"))
}

impl<S: Read + Unpin> Read for HeadStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(task, buffer)
    }
}

impl<S: Write + Unpin> Write for HeadStream<'_, S> {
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
            return this.poll_write_spelled(task, slices);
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
