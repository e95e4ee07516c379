//! Relays requests from console pages to the S3 and admin APIs. Each is signed with the user's key
//! and enters the normal request path with the browser's address, so it is authenticated,
//! authorized, counted and audited like any other.
//!
//! The target is passed in the `to` parameter, because keys may contain `..`, which browsers would
//! resolve in a path. Only listed headers pass in either direction. An object's stored content type
//! never reaches the browser as Content-Type.

use basalt_admin::route::AdminRoute;
use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::{encryption, paths};
use basalt_engine::seam::SpawnBlocking;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::incoming::RawBody;
use basalt_s3::protocol::response::set;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderName, Method, Request, Uri};
use http_body::Body;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;

use super::reply::{self, Content, Reply};
use super::signing::ConsoleUser;
use super::{ConsoleRequest, DOCUMENT_BYTES_MAX, unclear};

/// Headers that pass beside S3's own `x-amz-*`.
const ASKED: [&str; 7] = [
    "content-length",
    "if-match",
    "if-none-match",
    "if-range",
    "range",
    "transfer-encoding",
    "x-minio-force-delete",
];
pub(super) const ANSWERED: [&str; 7] = [
    "accept-ranges",
    "connection",
    "content-length",
    "content-range",
    "date",
    "etag",
    "last-modified",
];

/// Headers that are stored with an object and that browsers would act on. Pages read and write them with the prefix.
const STORED: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
const STORED_PREFIX: &str = "x-stored-";

impl ConsoleRequest {
    pub(super) async fn relay(
        &self,
        console_user: &ConsoleUser,
        body: &mut Incoming,
    ) -> Result<Reply, S3Error> {
        let (method, uri) = (self.head.method.clone(), self.relayed_uri()?);
        let (carries, answers) = forms(&method, &uri);
        let mut headers =
            passed(&self.head.headers, |name| match name.strip_prefix(STORED_PREFIX) {
                Some(stored) => STORED.contains(&stored).then(|| stored.to_owned()),
                None => {
                    (ASKED.contains(&name) || name.starts_with("x-amz-")).then(|| name.to_owned())
                }
            });
        let mut reply = if matches!(carries, BodyFormat::Sealed) {
            let body = self.seal(console_user, self.read(body, DOCUMENT_BYTES_MAX).await?).await?;
            headers.insert(CONTENT_LENGTH, body.len().into());
            self.ask(console_user, (method, uri, headers), &mut whole_body(body)).await?
        } else {
            self.ask(console_user, (method, uri, headers), body).await?
        };
        if matches!(answers, BodyFormat::Sealed) && reply.status().is_success() {
            *reply.body_mut() = Content::whole(self.unseal(console_user, reply.body_mut()).await?);
            reply.headers_mut().remove(CONTENT_LENGTH);
        }
        *reply.headers_mut() = passed(reply.headers(), |name| match STORED.contains(&name) {
            true => Some(format!("{STORED_PREFIX}{name}")),
            false => {
                (ANSWERED.contains(&name) || name.starts_with("x-amz-")).then(|| name.to_owned())
            }
        });
        // Browsers detect other image, audio and video formats from the content. Neither type can
        // be a script or a style.
        let media_type = match self.query.get("as") {
            Some("svg") => "image/svg+xml",
            _ => "application/octet-stream",
        };
        set(&mut reply, CONTENT_TYPE, media_type);
        reply::attach(&mut reply, self.query.filled("name").unwrap_or("download"));
        Ok(reply)
    }

    pub(super) fn relayed_uri(&self) -> Result<Uri, S3Error> {
        let to = self.query.get("to").filter(|to| to.starts_with('/'));
        to.and_then(|to| to.parse().ok()).ok_or_else(|| unclear("target"))
    }

    /// Signs and serves a request.
    pub(super) async fn ask(
        &self,
        console_user: &ConsoleUser,
        head: (Method, Uri, HeaderMap),
        body: RawBody<'_>,
    ) -> Result<Reply, S3Error> {
        let mut request = Request::new(body);
        (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = head;
        self.identify_browser(&mut request);
        console_user.sign(&mut request, &self.server)?;
        Ok(self.serve(request).await)
    }

    pub(super) fn identify_browser<B>(&self, request: &mut Request<B>) {
        if let Some(agent) = self.head.headers.get(USER_AGENT) {
            request.headers_mut().insert(USER_AGENT, agent.clone());
        }
        request.extensions_mut().insert(self.arrival);
    }

    /// The console's only path to the store.
    pub(super) async fn serve(&self, request: Request<RawBody<'_>>) -> Reply {
        // The end of an earlier one, for the same archive, has made the connection seem idle.
        self.watch.request_begins();
        let (parts, body) = request.into_parts();
        let answer = self.server.respond(parts, body, self.arrival.peer, &self.watch).await;
        answer.map(Content::of)
    }

    async fn seal(&self, console_user: &ConsoleUser, plain: Bytes) -> Result<Vec<u8>, S3Error> {
        let secret = console_user.secret.clone();
        let permit = self.console.sealings.take()?;
        let work = move || {
            let _held = permit;
            encryption::encrypt_admin_body_fast(secret.reveal(), &plain)
        };
        self.server.runtime().spawn_blocking(work).await.map_err(fault)
    }

    async fn unseal(
        &self,
        console_user: &ConsoleUser,
        content: &mut Content,
    ) -> Result<Vec<u8>, S3Error> {
        let (secret, mut body) = (console_user.secret.clone(), Vec::new());
        while let Some(bytes) = content.next().await.map_err(fault)? {
            body.extend_from_slice(&bytes);
        }
        let work = move || encryption::decrypt_admin_body(secret.reveal(), body);
        self.server.runtime().spawn_blocking(work).await.map_err(fault)?.map_err(fault)
    }
}

/// What comes with a call, and what is answered. Pages have no secret to seal or open anything with.
fn forms(method: &Method, uri: &Uri) -> (BodyFormat, BodyFormat) {
    match paths::operation(uri.path()).map(|_| AdminRoute::of(method.as_str(), uri.path())) {
        Some(AdminRoute::OfIdentities(call)) => (call.carries(), call.answers()),
        Some(AdminRoute::OfSettings(call)) => (call.carries(), call.answers()),
        Some(AdminRoute::OfProviders(call)) => (call.carries(), call.answers()),
        Some(AdminRoute::OfTiers(call)) => (call.carries(), BodyFormat::Plain),
        Some(AdminRoute::OfTargets(call)) => (call.carries(), BodyFormat::Plain),
        Some(AdminRoute::OfSites(call)) => (call.line().2, BodyFormat::Plain),
        _ => (BodyFormat::Plain, BodyFormat::Plain),
    }
}

/// Those that `called` has a name for, by that name.
pub(super) fn passed(headers: &HeaderMap, called: impl Fn(&str) -> Option<String>) -> HeaderMap {
    let passed = headers.iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(called(name.as_str())?).ok()?, value.clone()))
    });
    passed.collect()
}

fn fault(error: impl std::fmt::Display) -> S3Error {
    S3Error::new(
        Code::InternalError,
        format!("An admin API body could not be encrypted or decrypted: {error}."),
    )
}

/// A request body that is in memory.
pub(super) fn whole_body(bytes: Vec<u8>) -> impl Body<Data = Bytes, Error = hyper::Error> + Unpin {
    Full::from(bytes).map_err(|never| match never {})
}
