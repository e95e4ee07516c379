//! One outbound HTTP/1.1 connection. It has no task of its own: the request that uses it drives it, so dropping the
//! request closes the connection.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use basalt_engine::runtime::net::TrafficCounter;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{Either, Fuse, FusedFuture, LocalBoxFuture, select};
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use http_body::{Body, Frame, SizeHint};
use hyper::client::conn::http1;
use hyper::rt::{Read, Write};

use crate::outbound::{
    Cause, FIELDS_MAX, Fault, OutboundRequest, Proxy, Response, Scope, StreamingBody, host_and_port,
};

/// Bounds the head of a response, and the memory that an idle connection keeps.
const BUFFER_BYTES_MAX: usize = 128 << 10;

pub(super) struct Connection {
    sender: http1::SendRequest<RequestBody>,
    /// Moves the bytes, and ends with the connection. Its errors reach the request.
    driver: Fuse<LocalBoxFuture<'static, ()>>,
    /// The server's address; unknown behind a proxy.
    peer: Option<IpAddr>,
    /// The proxy that reads and forwards the requests; none for a tunnel.
    forwarder: Option<Proxy>,
    traffic: TrafficCounter,
    has_responded: bool,
}

impl Connection {
    pub(super) async fn new(
        stream: impl Read + Write + Unpin + 'static,
        traffic: TrafficCounter,
        peer: Option<IpAddr>,
        forwarder: Option<Proxy>,
    ) -> Result<Self, Fault> {
        let handshake = http1::Builder::new()
            .max_buf_size(BUFFER_BYTES_MAX)
            .max_headers(FIELDS_MAX)
            .handshake(stream);
        let (sender, driver) =
            handshake.await.map_err(|error| Fault::new(Cause::NotSent, reason(&error)))?;
        let driver = driver.map(drop).boxed_local().fuse();
        Ok(Self { sender, driver, peer, forwarder, traffic, has_responded: false })
    }

    pub(super) fn is_within(&self, scope: Scope) -> bool {
        self.peer.is_none_or(|peer| scope.permits(peer))
    }

    /// Whether the last exchange is complete in both directions, and the server has neither closed nor sent more.
    pub(super) fn is_reusable(&mut self) -> bool {
        (&mut self.driver).now_or_never();
        !self.driver.is_terminated() && self.sender.is_ready()
    }

    /// Whether the head of a response to the last request has arrived.
    pub(super) fn has_responded(&self) -> bool {
        self.has_responded
    }

    pub(super) async fn exchange(&mut self, request: &OutboundRequest) -> Result<Response, Fault> {
        let message = self.message(request).map_err(|error| Fault::new(Cause::Final, error))?;
        request.progress.attach(self.traffic.clone());
        let Self { sender, driver, has_responded, .. } = self;
        *has_responded = false;
        let response = async {
            let (head, mut body) = sender.send_request(message).await?.into_parts();
            *has_responded = true;
            let mut bytes = BytesMut::new();
            while bytes.len() <= request.answer_bytes_max
                && let Some(frame) = poll_fn(|task| Pin::new(&mut body).poll_frame(task)).await
            {
                bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            }
            Ok(Response { status: head.status, headers: head.headers, body: bytes.freeze() })
        };
        // The connection may end before the response was taken from it.
        let outcome = match select(pin!(response), driver).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right((_, response)) => response.await,
        };
        outcome.map_err(|error: hyper::Error| {
            let cause = if error.is_parse() { Cause::Final } else { Cause::Interrupted };
            Fault::new(cause, reason(&error))
        })
    }

    fn message(
        &self,
        request: &OutboundRequest,
    ) -> Result<http::Request<RequestBody>, http::Error> {
        let whole = || RequestBody::Whole(Some(request.body.clone()));
        let mut message =
            http::Request::new(request.flow.clone().map_or_else(whole, RequestBody::Streamed));
        *message.method_mut() = request.method.clone();
        *message.headers_mut() = request.headers.clone();
        let host = host_and_port(&request.to);
        message.headers_mut().insert(HOST, HeaderValue::from_bytes(host.as_bytes())?);
        let query = request.to.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut target = format!("{}{query}", request.to.path());
        if let Some(proxy) = &self.forwarder {
            target = format!("http://{host}{target}");
            let credentials = proxy.credentials.clone();
            message.headers_mut().extend(credentials.map(|value| (PROXY_AUTHORIZATION, value)));
        }
        *message.uri_mut() = target.parse()?;
        Ok(message)
    }
}

enum RequestBody {
    Whole(Option<Bytes>),
    Streamed(StreamingBody),
}

impl RequestBody {
    fn left(&self) -> u64 {
        match self {
            Self::Whole(bytes) => bytes.as_ref().map_or(0, |bytes| bytes.len() as u64),
            Self::Streamed(flow) => flow.left(),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let piece = match &mut *self {
            Self::Whole(bytes) => {
                Poll::Ready(bytes.take().filter(|bytes| !bytes.is_empty()).map(Ok))
            }
            Self::Streamed(flow) => flow.poll_piece(task),
        };
        piece.map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.left() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left())
    }
}

/// The error with its sources: hyper's own message alone says little.
pub(super) fn reason(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
