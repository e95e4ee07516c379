//! Builds console responses and their browser security headers. Every response passes through
//! [`finish`].

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use basalt_encoding::percent::encoded;
use basalt_s3::error::S3Error;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::response::{ResponseBodyError, set};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    ETAG, LOCATION, VARY,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use serde_json::{Value, json};

use super::assets::Asset;
use crate::headers::text;

/// Nothing inline, nothing from elsewhere, and no text ever becomes markup.
const OF_ASSETS: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    media-src 'self'; frame-src 'self' blob:; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types s3-xml pdf-worker";

/// A browser's own player loads the file again, from a document that has no origin.
const OF_SHARED_MEDIA: &str =
    "default-src 'none'; media-src *; img-src data:; style-src 'unsafe-inline'; sandbox";

/// What holds of an answer that says nothing else.
const USUAL: [(&str, &str); 7] = [
    ("content-security-policy", "default-src 'none'; frame-ancestors 'self'; sandbox"),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    // Or nginx holds a live trace back.
    ("x-accel-buffering", "no"),
    ("server", "Basalt"),
];

pub(super) type Reply = Response<Content>;

/// A body. An error in it aborts the connection.
pub(crate) struct Content {
    pieces: LocalBoxStream<'static, io::Result<Bytes>>,
    /// Bytes that are left, where that is known.
    left: Option<u64>,
    ended: Option<Box<dyn FnOnce()>>,
}

impl Content {
    pub(super) fn whole(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        Self::streamed(Some(bytes.len() as u64), stream::iter([Ok(bytes)]))
    }

    pub(super) fn streamed(
        left: Option<u64>,
        pieces: impl Stream<Item = io::Result<Bytes>> + 'static,
    ) -> Self {
        Self { pieces: pieces.boxed_local(), left, ended: None }
    }

    /// Wraps the body of an S3 response.
    pub(super) fn of(body: impl Body<Data = Bytes, Error = ResponseBodyError> + 'static) -> Self {
        let (left, mut body) = (body.size_hint().exact(), Box::pin(body));
        let frames = stream::poll_fn(move |task| body.as_mut().poll_frame(task));
        let pieces = frames.map_ok(|frame| frame.into_data().unwrap_or_default());
        Self::streamed(left, pieces.map_err(io::Error::other))
    }

    pub(super) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.pieces.try_next().await
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.pieces.poll_next_unpin(task).map_ok(|bytes| {
            self.left = self.left.map(|left| left.saturating_sub(bytes.len() as u64));
            Frame::data(bytes)
        })
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        if let Some(ended) = self.ended.take() {
            ended();
        }
    }
}

/// The request ends, for `watch`, when the body is dropped.
pub(super) fn finish(mut reply: Reply, watch: Rc<ConnectionWatchdog>) -> Reply {
    for (name, value) in USUAL {
        reply.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    reply.body_mut().ended = Some(Box::new(move || watch.request_ends()));
    reply
}

fn whole(status: StatusCode, media_type: &str, bytes: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Content::whole(bytes));
    *reply.status_mut() = status;
    set(&mut reply, CONTENT_TYPE, media_type);
    reply
}

pub(super) fn asset(asset: &'static Asset, asked: &HeaderMap) -> Reply {
    let etag = asset.etag();
    let mut reply = if text(asked, "if-none-match") == Some(&etag) {
        whole(StatusCode::NOT_MODIFIED, asset.media_type, "")
    } else if text(asked, "accept-encoding").is_some_and(|taken| taken.contains("gzip")) {
        let mut reply = whole(StatusCode::OK, asset.media_type, asset.gzipped);
        set(&mut reply, CONTENT_ENCODING, "gzip");
        reply
    } else {
        whole(StatusCode::OK, asset.media_type, asset.plain())
    };
    set(&mut reply, ETAG, &etag);
    set(&mut reply, VARY, "Accept-Encoding");
    set(&mut reply, CACHE_CONTROL, "no-cache");
    set(&mut reply, CONTENT_SECURITY_POLICY, OF_ASSETS);
    reply
}

pub(super) fn json(document: &Value) -> Reply {
    whole(StatusCode::OK, "application/json", document.to_string())
}

pub(super) fn redirect(to: &str) -> Reply {
    let mut reply = whole(StatusCode::SEE_OTHER, "text/plain", "");
    set(&mut reply, LOCATION, to);
    reply
}

pub(super) fn refusal(failure: &S3Error) -> Reply {
    let document = json!({ "Code": failure.code.name(), "Message": failure.message });
    whole(failure.code.status(), "application/json", document.to_string())
}

/// For a client of S3 that was given the wrong port.
pub(super) fn refusal_of_s3(failure: &S3Error, path: &str) -> Reply {
    whole(failure.code.status(), "application/xml", failure.document(path, "", ""))
}

/// The response for a missing session. S3 never uses its status, so pages can distinguish it from a
/// denied permission.
pub(super) fn no_session() -> Reply {
    let document = json!({ "Code": "NoSession", "Message": "The session has ended." });
    whole(StatusCode::UNAUTHORIZED, "application/json", document.to_string())
}

/// Marks the response as a download.
pub(super) fn attach(reply: &mut Reply, name: &str) {
    set(reply, CONTENT_DISPOSITION, &format!("attachment; filename*=UTF-8''{}", encoded(name)));
}

/// Names a response that the browser displays, in case the user saves it.
pub(super) fn display(reply: &mut Reply, name: &str) {
    set(reply, CONTENT_DISPOSITION, &format!("inline; filename*=UTF-8''{}", encoded(name)));
    set(reply, CONTENT_SECURITY_POLICY, OF_SHARED_MEDIA);
}
