//! Builds response headers and bodies. If an object cannot be read to its end, the connection is
//! aborted, so a truncated body never appears complete.

use std::collections::VecDeque;
use std::io::{Cursor, Write};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use basalt_engine::record::Etag;
use basalt_store::{Checksum, ObjectBody, Written};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::LocalBoxStream;
use http::header::{CONTENT_TYPE, ETAG, HeaderName};
use http::{HeaderValue, Response, StatusCode};
use http_body::{Frame, SizeHint};

use super::object_stream::ObjectStream;
use super::version_id::set_written_version;
use super::{checksum, response};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::names;
use crate::stats::InFlightRequest;

pub type S3Response = Response<S3ResponseBody<ObjectBody>>;

/// A response body. The request is in progress until the body is dropped.
pub struct S3ResponseBody<S> {
    content: Content<S>,
    /// The size of a document that was built for this response. Object data is not counted here.
    document_bytes: usize,
    /// For a peer that pauses.
    keep_alive: Option<Box<dyn Fn()>>,
    watch: Option<Rc<ConnectionWatchdog>>,
    flight: Option<InFlightRequest>,
}

enum Content<S> {
    /// `None` once it was taken.
    Whole(Option<Bytes>),
    /// The parts that were not taken yet. None is empty.
    Parts(VecDeque<Bytes>),
    Streamed {
        stream: ObjectStream<S>,
        remaining: u64,
    },
    /// What happens, as it does, until the client leaves or the server stops.
    Endless(LocalBoxStream<'static, Bytes>),
    /// The stream ended, well or not.
    Ended,
}

/// Why a body was cut off.
#[derive(Debug, thiserror::Error)]
pub enum ResponseBodyError {
    #[error("the object cannot be read: {0}")]
    Unreadable(basalt_store::Error),
    #[error("the length of the object's data differs from the size in its record")]
    Length,
}

impl<S: basalt_store::Body + 'static> S3ResponseBody<S> {
    pub fn empty() -> Self {
        Self::whole(Bytes::new())
    }

    pub fn whole(bytes: Bytes) -> Self {
        Self::of(Content::Whole((!bytes.is_empty()).then_some(bytes)))
    }

    fn document(bytes: Bytes) -> Self {
        let document_bytes = bytes.len();
        let mut body = Self::whole(bytes);
        body.document_bytes = document_bytes;
        body
    }

    fn of(content: Content<S>) -> Self {
        Self { content, document_bytes: 0, keep_alive: None, watch: None, flight: None }
    }

    pub fn document_bytes(&self) -> u64 {
        self.document_bytes as u64
    }

    /// `length` bytes of `source`. The first of them are read before this returns, so that a body
    /// that cannot be read at all is still an error with a status.
    pub async fn streamed(mut source: S, length: u64) -> basalt_store::Result<Self> {
        let first = source.next().await?.unwrap_or_default();
        if first.len() as u64 == length {
            return Ok(Self::whole(first));
        }
        let keep_alive = source.keep_alive();
        let content =
            Content::Streamed { stream: ObjectStream::new(source, first), remaining: length };
        Ok(Self { content, document_bytes: 0, keep_alive, watch: None, flight: None })
    }

    pub fn endless(news: LocalBoxStream<'static, Bytes>) -> Self {
        Self::of(Content::Endless(news))
    }

    /// The request ends, for `watch`, when this body is dropped.
    pub fn ends_request_of(&mut self, watch: Rc<ConnectionWatchdog>) {
        watch.answer_begins(self.keep_alive.take());
        self.watch = Some(watch);
    }

    /// The request is counted when this body is dropped.
    pub fn ends(&mut self, flight: InFlightRequest) {
        self.flight = Some(flight);
    }
}

impl<S> Drop for S3ResponseBody<S> {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.request_ends();
        }
        let has_ended = matches!(self.content, Content::Whole(None) | Content::Ended);
        if let (Some(flight), false) = (&self.flight, has_ended) {
            flight.is_cut_off();
        }
    }
}

impl<S: basalt_store::Body + 'static> http_body::Body for S3ResponseBody<S> {
    type Data = Bytes;
    type Error = ResponseBodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        let frame = ready!(self.poll_content(task));
        if let (Some(flight), Some(Ok(bytes))) = (&self.flight, &frame) {
            flight.sent(bytes.len());
        }
        Poll::Ready(frame.map(|bytes| bytes.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.content, Content::Whole(None) | Content::Ended)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(match &self.content {
            Content::Whole(bytes) => bytes.as_ref().map_or(0, |bytes| bytes.len() as u64),
            Content::Parts(parts) => parts.iter().map(|part| part.len() as u64).sum(),
            Content::Streamed { remaining, .. } => *remaining,
            Content::Endless(_) => return SizeHint::new(),
            Content::Ended => 0,
        })
    }
}

impl<S: basalt_store::Body + 'static> S3ResponseBody<S> {
    fn poll_content(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, ResponseBodyError>>> {
        let (stream, remaining) = match &mut self.content {
            Content::Whole(bytes) => return Poll::Ready(bytes.take().map(Ok)),
            Content::Parts(parts) => {
                let part = parts.pop_front();
                if parts.is_empty() {
                    self.content = Content::Ended;
                }
                return Poll::Ready(part.map(Ok));
            }
            Content::Ended => return Poll::Ready(None),
            Content::Endless(news) => {
                let stops = self.watch.as_ref().is_some_and(|watch| watch.is_stopping());
                let next = if stops { None } else { ready!(news.poll_next_unpin(task)) };
                if next.is_none() {
                    self.content = Content::Ended;
                }
                return Poll::Ready(next.map(Ok));
            }
            Content::Streamed { stream, remaining } => (stream, remaining),
        };
        let download = self.watch.as_deref().map(ConnectionWatchdog::download);
        let outcome = match ready!(stream.poll_next(task, download)) {
            Ok(Some(bytes)) => match remaining.checked_sub(bytes.len() as u64) {
                Some(left) => Ok((bytes, left)),
                None => Err(ResponseBodyError::Length),
            },
            Ok(None) => Err(ResponseBodyError::Length),
            Err(error) => Err(ResponseBodyError::Unreadable(error)),
        };
        match outcome {
            Ok((bytes, 0)) => {
                self.content = Content::Ended;
                Poll::Ready(Some(Ok(bytes)))
            }
            Ok((bytes, left)) => {
                *remaining = left;
                Poll::Ready(Some(Ok(bytes)))
            }
            Err(broken) => {
                tracing::error!(%broken, "response body aborted");
                self.content = Content::Ended;
                Poll::Ready(Some(Err(broken)))
            }
        }
    }
}

pub fn empty(status: StatusCode) -> S3Response {
    let mut answer = Response::new(S3ResponseBody::empty());
    *answer.status_mut() = status;
    answer
}

pub fn xml(document: String) -> S3Response {
    let mut answer = Response::new(S3ResponseBody::document(Bytes::from(document)));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    answer
}

pub fn json(document: impl Into<Bytes>) -> S3Response {
    let mut answer = Response::new(S3ResponseBody::document(document.into()));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// A document that is sent without joining its parts. `shared_bytes` of them are accounted for
/// elsewhere, and do not count against the request.
pub fn json_in_parts(parts: impl IntoIterator<Item = Bytes>, shared_bytes: usize) -> S3Response {
    let parts = VecDeque::from_iter(parts.into_iter().filter(|part| !part.is_empty()));
    let mut answer = json(Bytes::new());
    let body = answer.body_mut();
    body.document_bytes = parts.iter().map(Bytes::len).sum::<usize>() - shared_bytes;
    body.content = Content::Parts(parts);
    answer
}

pub fn text(text: String) -> S3Response {
    let mut answer = Response::new(S3ResponseBody::document(Bytes::from(text)));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    answer
}

/// Sets a header, or omits it if the value is invalid. Stored values may have been accepted by a
/// different server version.
pub fn set<B>(answer: &mut Response<B>, name: HeaderName, value: &str) {
    match HeaderValue::from_bytes(value.as_bytes()) {
        Ok(value) => {
            answer.headers_mut().insert(name, value);
        }
        Err(_) => tracing::warn!(%name, "response header omitted: its value is not valid in HTTP"),
    }
}

pub(crate) fn set_etag(answer: &mut S3Response, etag: Etag) {
    let mut quoted = Cursor::new([0; 48]);
    write!(quoted, "\"{etag}\"").expect("32 digits, a number of parts and two quotes fit");
    let value = HeaderValue::from_bytes(&quoted.get_ref()[..quoted.position() as usize]);
    answer.headers_mut().insert(ETAG, value.expect("it is ASCII"));
}

/// The answer to a PUT of an object or part.
pub(crate) fn write_response(written: &Written) -> S3Response {
    let mut answer = response::empty(StatusCode::OK);
    set_etag(&mut answer, written.etag);
    set_checksums(&mut answer, &written.checksums, written.etag.parts);
    set_written_version(&mut answer, written.name);
    answer
}

pub(crate) fn set_checksums(answer: &mut S3Response, checksums: &[Checksum], parts: u32) {
    for one in checksums {
        let name = HeaderName::from_static(checksum::header_name(one.algorithm));
        response::set(answer, name, &checksum::text(one, parts));
    }
}

pub(crate) fn set_checksum_type(answer: &mut S3Response, checksums: &[Checksum]) {
    if let Some(first) = checksums.first() {
        let name = HeaderName::from_static("x-amz-checksum-type");
        response::set(answer, name, names::checksum_type(first.composite));
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::SetIndex;
    use http_body::Body;

    use super::*;
    use crate::limits::timeouts::ConnectionTimeouts;
    use crate::testing::{TestRuntime, run};

    /// An object whose bytes are read in these pieces.
    struct Pieces(VecDeque<basalt_store::Result<Bytes>>);

    impl basalt_store::Body for Pieces {
        async fn next(&mut self) -> basalt_store::Result<Option<Bytes>> {
            self.0.pop_front().transpose()
        }
    }

    const UNREADABLE: basalt_store::Error =
        basalt_store::Error::Unreadable { set: SetIndex(0), short_by: 1 };

    /// What a client would see: the bytes, and whether the connection was aborted.
    fn send(
        pieces: impl IntoIterator<Item = basalt_store::Result<&'static [u8]>>,
        length: u64,
    ) -> basalt_store::Result<(Vec<u8>, bool)> {
        let pieces = pieces.into_iter().map(|piece| piece.map(Bytes::from_static)).collect();
        let body = run(S3ResponseBody::<Pieces>::streamed(Pieces(pieces), length))?;
        assert_eq!(body.size_hint().exact(), Some(length));
        let mut body = std::pin::pin!(body);
        let mut sent = Vec::new();
        while !body.is_end_stream() {
            let frame = std::future::poll_fn(|task| body.as_mut().poll_frame(task));
            match run(frame) {
                Some(Ok(frame)) => sent.extend_from_slice(frame.data_ref().expect("data")),
                Some(Err(_)) => return Ok((sent, true)),
                None => break,
            }
        }
        Ok((sent, false))
    }

    #[test]
    fn an_object_is_sent_whole() {
        let hello: &[u8] = b"hello";
        assert_eq!(send([Ok(hello)], 5), Ok((b"hello".to_vec(), false)));
        let pieces: [basalt_store::Result<&[u8]>; 3] = [Ok(b"he"), Ok(b"l"), Ok(b"lo")];
        assert_eq!(send(pieces, 5), Ok((b"hello".to_vec(), false)));
    }

    #[test]
    fn an_incomplete_body_aborts_the_connection() {
        let start: &[u8] = b"hel";
        assert_eq!(send([Ok(start)], 5), Ok((b"hel".to_vec(), true)));
        assert_eq!(send([Ok(start), Err(UNREADABLE)], 5), Ok((b"hel".to_vec(), true)));
        let long: &[u8] = b"lots";
        assert_eq!(send([Ok(start), Ok(long)], 5), Ok((b"hel".to_vec(), true)));
        assert_eq!(send([], 5), Ok((Vec::new(), true)));
    }

    #[test]
    fn an_endless_response_ends_when_the_server_stops() {
        let runtime = TestRuntime::default();
        let watch =
            Rc::new(ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default()));
        let news = futures_util::stream::repeat(Bytes::from_static(b"news")).boxed_local();
        let mut body = S3ResponseBody::<Pieces>::endless(news);
        body.ends_request_of(Rc::clone(&watch));
        assert_eq!(body.size_hint().exact(), None);
        let mut next = || run(std::future::poll_fn(|task| Pin::new(&mut body).poll_frame(task)));
        assert!(next().is_some() && next().is_some());
        watch.end_streaming_responses();
        assert!(next().is_none());
    }

    #[test]
    fn a_read_failure_before_the_first_byte_gives_an_error_response() {
        assert_eq!(send([Err(UNREADABLE)], 5), Err(UNREADABLE));
    }
}
