//! Takes one request from its head to its response. There is always a response: an error becomes an
//! XML document, and a panic is logged and becomes InternalError.

use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;

use basalt_admin::monitoring::MonitoringRequest;
use basalt_encoding::admin::paths;
use basalt_encoding::client_address::ClientAddress;
use basalt_encoding::date;
use basalt_engine::boxing::pin_in_place;
use basalt_engine::seam::{Clock, Random};
use basalt_notify::trace::redact;
use basalt_s3::auth::{self, Arrival, AuthHead};
use basalt_s3::error::{Code, S3Error};
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::attributes;
use basalt_s3::protocol::incoming::{Incoming, RawBody};
use basalt_s3::protocol::keep_alive::KeepAlive;
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use basalt_s3::protocol::target::Target;
use basalt_s3::stats::InFlightRequest;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_SECURITY_POLICY, DATE, EXPECT, HOST, HeaderName, SERVER,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Uri, Version};

use super::initial_buckets::hide_absence;
use super::{Server, browsers, cors};
use crate::sts::browser::Step;
use crate::sts::{self, pages};

/// S3's limit for names and values of headers together, in bytes.
const HEADERS_BYTES_MAX: usize = 8 << 10;
/// Enough for a presigned listing with a session token, whose prefix and marker are longest keys, percent-encoded.
const URI_BYTES_MAX: usize = 16 << 10;

impl Server {
    pub(crate) fn respond<'a>(
        &'a self,
        parts: Parts,
        body: RawBody<'a>,
        peer: IpAddr,
        watch: &'a Rc<ConnectionWatchdog>,
    ) -> LocalBoxFuture<'a, S3Response> {
        let id = self.inner.runtime.random_u64();
        self.respond_as((id, KeepAlive::default()), parts, body, peer, watch)
    }

    /// As [`Self::respond`], with a request ID and a way to send the headers early.
    pub(super) fn respond_as<'a>(
        &'a self,
        exchange: (u64, KeepAlive),
        parts: Parts,
        body: RawBody<'a>,
        peer: IpAddr,
        watch: &'a Rc<ConnectionWatchdog>,
    ) -> LocalBoxFuture<'a, S3Response> {
        // Boxed, so that the request path is compiled once and an idle connection does not hold its state.
        pin_in_place(|| self.handle(exchange, parts, body, peer, watch))
    }

    async fn handle(
        &self,
        (id, keep_alive): (u64, KeepAlive),
        mut parts: Parts,
        body: RawBody<'_>,
        peer: IpAddr,
        watch: &Rc<ConnectionWatchdog>,
    ) -> S3Response {
        // Audit targets, the region and allowed origins depend on the stored settings.
        if self.inner.settings.are_unread()
            && MonitoringRequest::of(&parts.method, &parts.uri).is_none()
        {
            Box::pin(self.inner.settings.await_start()).await;
        }
        let request_id = format!("{id:016X}");
        let began = self.inner.runtime.now();
        let head_bytes = head_bytes(&parts);
        self.inner.counters.received(head_bytes);
        let addressed = normalize_host(parts.version, &parts.uri, &mut parts.headers);
        let arrival = self.inner.auth.arrival(&parts, peer);
        watch.comes_from(arrival.peer);
        let traced = self.trace(&parts, head_bytes, arrival.peer, &request_id);
        let flight = InFlightRequest::new(&self.inner.counters, traced);
        let (method, uri) = (parts.method, parts.uri);
        let mut body = Incoming::new(body, &flight);
        body.keep_alive = keep_alive;
        let expects_continue = parts.headers.contains_key(EXPECT);
        let page =
            cors::CorsRequest::of(&method, &uri, &parts.headers, &self.inner.endpoint.domains);
        let condition = attributes::failing_condition(&parts.headers);
        let hosted = self.inner.endpoint.domains.bucket(&parts.headers);
        let is_administration = self.is_administration(&uri, &parts.headers);
        let is_for_token = hosted.is_none() && sts::is_sts_request(&method, &uri, &parts.headers);
        let is_sign_in = hosted.is_none() && Step::of(&method, &uri).is_some();
        let is_for_catalog = hosted.is_none() && basalt_iceberg::is_catalog_path(uri.path());
        let is_beside_console = self.is_at_origin_of_console(&parts.headers);
        let (bucket, drops_slash) =
            (hosted.clone(), self.inner.auth.drops_leading_slash(&parts.headers));
        let outcome = {
            // Pinned in place, because the future is large and would otherwise be copied.
            let work = pin!(async {
                addressed?;
                self.route((&method, &uri, parts.headers), bucket, (id, arrival), &mut body, watch)
                    .await
            });
            AssertUnwindSafe(work).catch_unwind().await
        };
        let outcome = outcome.unwrap_or_else(|_| {
            tracing::error!(%method, path = uri.path(), request_id, "a request panicked");
            Err(S3Error::new(
                Code::InternalError,
                "The request failed because of an internal server error.",
            ))
        });
        let outcome = hold_response(outcome, watch, &method);
        // A client that uploads from a pipe may be silent for long, so it gets an error without a
        // wait for its body.
        let is_urgent = outcome.is_err() && body.is_open() && !is_administration;
        if !body.ended && !expects_continue && !is_urgent {
            flight.release_throttle_permit();
            body.drain(watch).await;
        }
        let mut answer = outcome.unwrap_or_else(|mut failure| {
            flight.fails(failure.code);
            if let Some(traced) = flight.traced() {
                traced.fails(&failure);
            }
            if let Some(condition) = condition.filter(|_| failure.code == Code::PreconditionFailed)
            {
                failure = failure.with("Condition", condition);
            }
            if let Ok(mut target) = Target::of(hosted, &uri) {
                if drops_slash {
                    let _ = target.drop_leading_slash();
                }
                failure = target.annotate(failure, &method);
            }
            match is_administration {
                true => self.inner.administration.error_response(&failure, uri.path(), &request_id),
                false if is_for_catalog => basalt_iceberg::error_response(failure),
                false if is_sign_in => pages::refusal(&failure),
                false if is_for_token => sts::refusal(&failure, &request_id),
                false => self.refusal(&failure, uri.path(), &request_id),
            }
        });
        if method == Method::HEAD {
            *answer.body_mut() = S3ResponseBody::empty();
        }
        // A client that waits for a 100 and gets a final response instead may not know whether to send its body. If
        // the body is empty, some clients mistake the next response for this one.
        let ended = body.ended;
        if !ended || (expects_continue && body.began_ended) {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if !ended {
            watch.leaves_rest();
        }
        self.complete_headers(&mut answer, &request_id);
        // Responses that depend on a cookie are never shared with other origins.
        let page = page.filter(|_| !is_sign_in);
        self.add_browser_headers(&mut answer, is_beside_console, page).await;
        answer.body_mut().ends_request_of(Rc::clone(watch));
        flight.is_answered(answer.status(), self.inner.runtime.now().since(began));
        if let Some(traced) = flight.traced() {
            traced.is_answered(answer.status(), redact::headers(answer.headers()));
        }
        answer.body_mut().ends(flight);
        answer
    }

    /// The response for a client that exceeds the connection limit.
    pub(super) fn turned_away(&self, head: &Parts, peer: IpAddr) -> S3Response {
        let request_id = format!("{:016X}", self.inner.runtime.random_u64());
        let text = "Too many connections are open; use fewer, or try again later.";
        let failure = S3Error::new(Code::SlowDown, text);
        let mut answer = self.refusal(&failure, head.uri.path(), &request_id);
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        self.complete_headers(&mut answer, &request_id);
        if let Some(traced) = self.trace(head, head_bytes(head), peer, &request_id) {
            traced.fails(&failure);
            traced.is_answered(answer.status(), redact::headers(answer.headers()));
            answer.body_mut().ends(InFlightRequest::new(&self.inner.counters, Some(traced)));
        }
        answer
    }

    pub(super) async fn add_browser_headers(
        &self,
        answer: &mut S3Response,
        is_beside_console: bool,
        page: Option<cors::CorsRequest>,
    ) {
        if is_beside_console {
            let apart = HeaderValue::from_static(browsers::SANDBOX_POLICY);
            answer.headers_mut().append(CONTENT_SECURITY_POLICY, apart);
        }
        if let Some(page) = page {
            self.add_cors_headers(answer, &page).await;
        }
    }

    pub(super) fn complete_headers(&self, answer: &mut S3Response, request_id: &str) {
        response::set(answer, const { HeaderName::from_static("x-amz-request-id") }, request_id);
        response::set(
            answer,
            const { HeaderName::from_static("x-amz-id-2") },
            &self.inner.endpoint.host_id,
        );
        answer.headers_mut().insert(SERVER, HeaderValue::from_static("Basalt"));
        if !answer.headers().contains_key(DATE) {
            response::set(answer, DATE, &date::http(self.inner.runtime.wall().0));
        }
    }

    fn refusal(&self, failure: &S3Error, path: &str, request_id: &str) -> S3Response {
        tracing::debug!(path, request_id, code = failure.code.name(), message = %failure.message);
        let document = failure.document(path, request_id, &self.inner.endpoint.host_id);
        let mut answer = response::xml(document);
        *answer.status_mut() = failure.code.status();
        for (name, value) in &failure.headers {
            answer.headers_mut().insert(name, value.clone());
        }
        answer
    }

    /// Checks the raw request head and routes the request to its operation.
    async fn route(
        &self,
        (method, uri, headers): (&Method, &Uri, HeaderMap),
        hosted: Option<String>,
        (id, arrival): (u64, Arrival),
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        check_limits(uri, &headers)?;
        if hosted.is_none()
            && let Some(question) = MonitoringRequest::of(method, uri)
        {
            return self.inner.monitoring.serve(question, &headers, arrival).await;
        }
        if self.inner.is_rescue.get() {
            self.admit_to_rescue((method, uri, &headers), hosted.clone())?;
        }
        if hosted.is_none()
            && let Some(answer) = self.redirect_to_console(method, uri, &headers)
        {
            return Ok(answer);
        }
        let _write_permit = match self.inner.takeover.get() {
            Some(gate) => Box::pin(self.pass_takeover_gate(gate, (method, uri, &headers))).await?,
            None => None,
        };
        if let Some(step) = Step::of(method, uri).filter(|_| hosted.is_none()) {
            return self.inner.tokens.sign_in_browser(step, uri, &headers, arrival).await;
        }
        if *method == Method::OPTIONS {
            let page = cors::CorsRequest::of(method, uri, &headers, &self.inner.endpoint.domains);
            return self.preflight(page.as_ref()).await;
        }
        if hosted.is_none() && basalt_iceberg::is_catalog_path(uri.path()) {
            self.inner.freeze.passes().await;
            return Ok(self
                .inner
                .iceberg
                .serve((method, uri, &headers), arrival, body, watch)
                .await);
        }
        let held = match auth::leaves_out_hash(&headers) {
            true => {
                // Boxed, so that other requests do not carry its state.
                Box::pin(self.compute_body_hash((method, uri, &headers), arrival, body, watch))
                    .await?
            }
            false => None,
        };
        let body_sha256 = held.as_deref();
        if sts::is_sts_request(method, uri, &headers) && hosted.is_none() {
            let head = (&headers, body_sha256);
            return self.inner.tokens.make_token(uri, head, arrival, body, watch).await;
        }
        if self.is_administration(uri, &headers) {
            let head = (&headers, body_sha256);
            return self
                .inner
                .administration
                .administer((method, uri), head, arrival, body, watch)
                .await;
        }
        self.inner.freeze.passes().await;
        let target = Target::of(hosted, uri)?;
        if *method == Method::PUT && target.key.is_none() {
            Box::pin(self.await_compat()).await?;
        }
        if self.awaits_bucket(target.bucket.as_deref()) {
            Box::pin(self.await_buckets()).await;
        }
        let is_pending = self.awaits_bucket(target.bucket.as_deref());
        self.inner
            .api
            .serve((method, target, headers), body_sha256, (id, arrival), body, watch)
            .await
            .map_err(
                |failure| {
                    if is_pending { hide_absence(failure) } else { self.explain_rescue(failure) }
                },
            )
    }

    /// Computes the body hash that a signature covers but does not state. The body is buffered; a long
    /// one only if the request passes every other authentication check.
    async fn compute_body_hash(
        &self,
        (method, uri, headers): (&Method, &Uri, &HeaderMap),
        arrival: Arrival,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<Option<String>, S3Error> {
        let held = body.hold(watch).await?;
        let hosted = self.inner.endpoint.domains.bucket(headers);
        if held.is_some() || (hosted.is_none() && sts::is_sts_request(method, uri, headers)) {
            return Ok(held);
        }
        let (method, target) = (method.as_str(), &Target::of(hosted, uri)?);
        let mut head = AuthHead { method, target, headers, body_sha256: None, claimant: None };
        let claimant = self.inner.auth.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        let is_administration = self.is_administration(uri, headers);
        let takes_body = matches!(method, "PUT" | "POST");
        match takes_body
            && self.inner.auth.authenticator.awaits_hash(
                &head,
                arrival.now_ms,
                is_administration,
            )? {
            true => {
                let spool = (&self.inner.spool, ClientAddress::of(arrival.peer));
                body.spool(spool, &self.inner.runtime, watch).await.map(Some)
            }
            false => Ok(None),
        }
    }

    /// Whether the request is for the admin API. In a virtual-host request the path is always an
    /// object key.
    pub(crate) fn is_administration(&self, uri: &Uri, headers: &HeaderMap) -> bool {
        paths::operation(uri.path()).is_some()
            && self.inner.endpoint.domains.bucket(headers).is_none()
    }
}

/// Replaces what a request has reserved by the size of its response. Only a read is refused for lack of memory here: any
/// other request has had its effect.
fn hold_response(
    outcome: Result<S3Response, S3Error>,
    watch: &ConnectionWatchdog,
    method: &Method,
) -> Result<S3Response, S3Error> {
    if let Some(memory) = watch.memory() {
        let bytes = outcome.as_ref().map_or(0, |answer| answer.body().document_bytes());
        memory.hold_response(bytes, method == Method::GET)?;
    }
    outcome
}

/// Requires an unambiguous host. A host in the request target overrides the Host header.
fn normalize_host(version: Version, uri: &Uri, headers: &mut HeaderMap) -> Result<(), S3Error> {
    let wrong = |text| Err(S3Error::new(Code::BadRequest, text));
    match headers.get_all(HOST).iter().count() {
        0 if version == Version::HTTP_11 => return wrong("The request lacks the header Host."),
        0 | 1 => {}
        // A proxy in front may have used a different one of the Host headers.
        _ => return wrong("The request has more than one host header."),
    }
    if let Some(authority) = uri.authority() {
        let host = authority.as_str().rsplit('@').next().unwrap_or_default();
        headers
            .insert(HOST, HeaderValue::from_bytes(host.as_bytes()).expect("an authority is ASCII"));
    }
    Ok(())
}

fn check_limits(uri: &Uri, headers: &HeaderMap) -> Result<(), S3Error> {
    let uri_bytes = uri.path().len() + uri.query().map_or(0, str::len);
    if uri_bytes > URI_BYTES_MAX {
        let text = format!("The URI has {uri_bytes} bytes; {URI_BYTES_MAX} are allowed.");
        return Err(S3Error::new(Code::UriTooLong, text));
    }
    // The client does not choose the length of its session token.
    let counted = headers.iter().filter(|(name, _)| *name != "x-amz-security-token");
    let bytes: usize = counted.map(|(name, value)| name.as_str().len() + value.len()).sum();
    if bytes <= HEADERS_BYTES_MAX {
        return Ok(());
    }
    // User metadata counts as in its own limit: without the prefix, and not again in the signature's list.
    let names = headers.keys().map(HeaderName::as_str);
    let of_user = names.filter(|name| name.starts_with(attributes::USER_PREFIX));
    let is_listed = headers.contains_key(AUTHORIZATION);
    let overhead =
        |name: &str| attributes::USER_PREFIX.len() + usize::from(is_listed) * (name.len() + 1);
    let bytes = bytes.saturating_sub(of_user.map(overhead).sum());
    if bytes > HEADERS_BYTES_MAX {
        let text = format!("The headers have {bytes} bytes; {HEADERS_BYTES_MAX} are allowed.");
        let failure = S3Error::new(Code::HeadersTooLarge, text).about_limit();
        return Err(failure.with("MaxSizeAllowed", HEADERS_BYTES_MAX.to_string()));
    }
    Ok(())
}

/// The size of the request head on the wire.
fn head_bytes(head: &Parts) -> usize {
    let target = head.uri.path().len() + head.uri.query().map_or(0, |query| query.len() + 1);
    let lines: usize = head
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len())
        .sum();
    head.method.as_str().len() + target + "  HTTP/1.1\r\n\r\n".len() + lines
}
