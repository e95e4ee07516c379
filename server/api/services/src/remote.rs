//! Signs, sends and retries requests to a replication target or tier, and classifies the responses.
//! Redirects are not followed, because a signature is valid for one host.
//!
//! Invariant: a request times out when it stalls, and not because it is slow.

mod addressing;

use std::cell::Cell;
use std::fmt;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_encoding::date;
use basalt_encoding::hex::hex_into;
use basalt_encoding::percent::encode_into;
use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::seam::{Clock, Moment};
use basalt_iam::identity::RemoteTarget;
use basalt_s3::bucket::replication::config::RECREATIONS;
use basalt_s3::protocol::replication::REQUEST;
use basalt_s3::protocol::signature::sigv4::{
    ALGORITHM, Scope, SignedPartsV4, SigningKey, UNSIGNED_PAYLOAD,
};
use basalt_s3::protocol::target::Target;
use basalt_s3::xml;
use basalt_store::ErasureSets;
use basalt_transport::outbound::{
    self, Cause, Fault, OutboundRequest, Progress, Response, Retries, Route, StreamingBody,
    Transport, is_transient, within_limit,
};
use bytes::Bytes;
use futures_util::future::{Either, select};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};

use addressing::Address;

pub(super) use addressing::region_of_location;

/// The timeout for a response, and for the target to accept the next bytes of a body.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a response that may take the target long: after a long body, or to a completion or a copy.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds a transfer that never stops making progress.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// A body up to this length does not count as long.
const SHORT_BODY_BYTES: u64 = 64 << 10;
const ANSWER_BYTES_MAX: usize = 64 << 10;
const RETRIES: Retries = Retries::new(5, Duration::from_secs(20));
/// Errors that S3 asks clients to retry, also when their status is 200 or 400.
const TRANSIENT_CODES: [&str; 3] = ["InternalError", "RequestTimeout", "SlowDown"];
/// The error codes which mean that every other request would fail too.
const CODES_OF_ALL: [&str; 5] = [
    "AuthorizationHeaderMalformed",
    "InvalidAccessKeyId",
    "NoSuchBucket",
    "RequestTimeTooSkewed",
    "SignatureDoesNotMatch",
];

#[derive(Clone)]
pub(crate) struct RemoteCall {
    method: Method,
    key: Bytes,
    query: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) answer_bytes_max: usize,
    /// Whether the request may arrive twice.
    pub(crate) is_idempotent: bool,
    pub(crate) retries: Retries,
    /// Replaces the usual limit on the time without progress.
    pub(crate) stall_timeout: Option<Duration>,
}

impl RemoteCall {
    pub(crate) fn of_bucket(method: Method, subresource: &str) -> Self {
        Self::of_object(method, &Bytes::new(), format!("{subresource}="))
    }

    pub(crate) fn of_object(method: Method, key: &Bytes, query: String) -> Self {
        let (headers, body) = (HeaderMap::new(), Bytes::new());
        Self {
            is_idempotent: method.is_idempotent(),
            retries: RETRIES,
            stall_timeout: None,
            method,
            key: key.clone(),
            query,
            headers,
            body,
            answer_bytes_max: ANSWER_BYTES_MAX,
        }
    }

    fn writes(&self) -> bool {
        matches!(self.method, Method::PUT | Method::POST)
    }

    /// Whether a response has status 200 and no outcome. A completion or a copy sends that status before it has one.
    fn lacks_outcome(&self, status: StatusCode, body: &[u8]) -> bool {
        let result = match self.method {
            Method::POST if self.query.contains("uploadId=") => "CompleteMultipartUploadResult",
            Method::PUT if self.headers.contains_key("x-amz-copy-source") => "CopyObjectResult",
            _ => return false,
        };
        status.is_success() && [result, "Error"].iter().all(|root| xml::parse(body, root).is_err())
    }

    fn carries_data(&self) -> bool {
        self.writes() || self.answer_bytes_max > ANSWER_BYTES_MAX
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), RemoteError> {
        let unfit = || RemoteError::own(format!("{name} cannot be sent as an HTTP header"));
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| unfit())?;
        self.headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| unfit())?);
        Ok(())
    }
}

/// The reason why a remote request failed.
#[derive(Clone, Default, Debug)]
pub struct RemoteError {
    /// The status of the target's response, if there was one.
    pub(crate) status: Option<StatusCode>,
    pub(crate) code: String,
    /// The region that the target wants requests signed for, if it names one.
    pub(crate) region: String,
    /// The cause is not this request: the target accepts no requests now.
    pub(crate) is_of_target: bool,
    reason: String,
}

impl RemoteError {
    /// Creates an error that does not indicate an unavailable target.
    pub(crate) fn own(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), ..Self::default() }
    }

    pub(crate) fn of_target(reason: impl fmt::Display) -> Self {
        Self { is_of_target: true, ..Self::own(reason) }
    }

    /// Says what was attempted, before the target's answer.
    pub(crate) fn during(self, attempt: &str) -> Self {
        Self { reason: format!("{attempt}: {}", self.reason), ..self }
    }

    /// Whether the target has refused this request for a reason that will not pass.
    pub(crate) fn is_rejection(&self) -> bool {
        let is_final =
            |status| !matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
        self.status.is_some_and(is_final)
            && !self.is_of_target
            && !TRANSIENT_CODES.contains(&self.code.as_str())
    }

    fn of_answer(answer: &Response) -> Option<Self> {
        // A longer body is no error document, and parsing it would take many times its length.
        let body = if answer.body.len() <= ANSWER_BYTES_MAX { &answer.body[..] } else { &[] };
        let error = xml::parse(body, "Error").ok();
        // S3 may send status 200 before it knows the outcome, and then an error document.
        if answer.status.is_success() && error.is_none() {
            return None;
        }
        // The admin API returns its errors as JSON.
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |name: &str| {
            let said = error.as_ref().and_then(|error| error.child_text(name));
            said.or(json[name].as_str()).unwrap_or_default()
        };
        let (status, code) = (answer.status, text("Code"));
        let is_down = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        let reason =
            format!("the remote server returned {} {code} {}", status.as_u16(), text("Message"));
        let header =
            answer.headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region =
            header.into_iter().chain([text("Region")]).find(|it| addressing::is_region(it));
        let reason = match region {
            Some(region) if status.is_redirection() => {
                format!("{} (the bucket is in the region {region})", reason.trim())
            }
            _ => reason,
        };
        Some(Self {
            status: Some(status),
            code: code.to_owned(),
            region: region.unwrap_or_default().to_owned(),
            is_of_target: is_down || status.is_redirection() || CODES_OF_ALL.contains(&code),
            reason: reason.trim().chars().filter(|one| !one.is_control()).take(400).collect(),
        })
    }
}

impl fmt::Display for RemoteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

/// The means by which a core sends requests to other S3 stores.
#[derive(Clone)]
pub struct RemoteClient {
    pub sets: ErasureSets,
    pub transport: Rc<dyn Transport>,
    /// When a replication write last ended with an unknown outcome. It may still take effect.
    pub unknown_outcome_at: Rc<Cell<Moment>>,
}

pub(crate) struct Remote<'a> {
    pub(crate) client: &'a RemoteClient,
    pub(crate) target: &'a RemoteTarget,
}

impl Remote<'_> {
    /// Bucket and key, as `x-amz-copy-source` has them.
    pub(crate) fn path(&self, key: &[u8]) -> String {
        format!("/{}/{}", self.target.bucket, encoded_key(key))
    }

    pub(crate) async fn ask(&self, call: RemoteCall) -> Result<Response, RemoteError> {
        self.upload(call, async || Ok(None)).await
    }

    /// As [`Self::ask`] with a streamed body, which `open` produces for each attempt.
    pub(crate) async fn upload(
        &self,
        call: RemoteCall,
        open: impl AsyncFn() -> Result<Option<StreamingBody>, RemoteError>,
    ) -> Result<Response, RemoteError> {
        // Every request to a tier, a replication target or a site passes here.
        if !call.method.is_safe() && self.client.sets.is_copy() {
            return Err(RemoteError::of_target(basalt_store::Error::InactiveCopy));
        }
        let (mut retries, is_idempotent) = (call.retries, call.is_idempotent);
        loop {
            let flow = open().await?;
            let unknown_outcome = AbortGuard::new(|| {
                if call.headers.contains_key(REQUEST) {
                    self.client.unknown_outcome_at.set(self.client.sets.runtime().now());
                }
            });
            let outcome =
                self.send(self.outbound_request(call.clone(), flow.clone())?, &call).await;
            if outcome.as_ref().is_ok_and(|answer| !answer.status.is_server_error()) {
                unknown_outcome.done();
            }
            if let Some(fault) = flow.and_then(|flow| flow.fault().map(RemoteError::own)) {
                return Err(fault);
            }
            let remote_error = match &outcome {
                Ok(answer) => match RemoteError::of_answer(answer) {
                    Some(remote_error) => remote_error,
                    None => return Ok(answer.clone()),
                },
                Err(fault) => RemoteError::of_target(&fault.reason),
            };
            let may_retry = is_transient(&outcome, is_idempotent)
                || (is_idempotent && TRANSIENT_CODES.contains(&remote_error.code.as_str()));
            let runtime = self.client.sets.runtime();
            if !may_retry || !retries.wait(runtime, outcome.as_ref().ok()).await {
                return Err(remote_error);
            }
        }
    }

    /// One attempt.
    async fn send(
        &self,
        outbound_request: OutboundRequest,
        call: &RemoteCall,
    ) -> Result<Response, Fault> {
        let (flow, progress) = (outbound_request.flow.clone(), outbound_request.progress.clone());
        let is_short = flow.as_ref().is_some_and(|flow| flow.left() <= SHORT_BODY_BYTES);
        let usual_timeout = || match &flow {
            Some(flow) if flow.left() > 0 => TIMEOUT,
            _ if is_short => 2 * TIMEOUT,
            _ if call.carries_data() => LONG_TIMEOUT,
            _ => TIMEOUT,
        };
        let timeout = || call.stall_timeout.unwrap_or_else(usual_timeout);
        let stalled = pin!(progress.stalled(self.client.sets.runtime(), flow.as_ref(), timeout));
        let route = Route { scope: outbound::Scope::Any, is_idempotent: call.is_idempotent };
        match select(self.client.transport.send(outbound_request, route), stalled).await {
            Either::Left((answer, _)) => {
                let answer = within_limit(answer?, call.answer_bytes_max)?;
                match call.lacks_outcome(answer.status, &answer.body) {
                    true => {
                        Err(Fault::new(Cause::Interrupted, "the response ended before its result"))
                    }
                    false => Ok(answer),
                }
            }
            Either::Right((idle, _)) => Err(Fault::new(
                Cause::Final,
                format!(
                    "the request timed out: no data was sent or received for {} s",
                    idle.as_secs()
                ),
            )),
        }
    }

    fn outbound_request(
        &self,
        mut call: RemoteCall,
        flow: Option<StreamingBody>,
    ) -> Result<OutboundRequest, RemoteError> {
        let target = self.target;
        let Address { host, bucket_path, region } = Address::of(target);
        let path = format!("{bucket_path}/{}", encoded_key(&call.key));
        let scheme = if target.is_secure { "https" } else { "http" };
        let to = format!("{scheme}://{host}{path}?{}", call.query);
        let to: Uri = to.parse().map_err(RemoteError::own)?;
        let timestamp = date::compact(self.client.sets.runtime().wall().0);
        let scope = Scope { timestamp, region: region.to_owned(), service: "s3" };
        call.set(HOST.as_str(), &host)?;
        if let Some(recreations) = target.recreations {
            call.set(RECREATIONS, &recreations.to_string())?;
        }
        call.set("x-amz-date", &scope.timestamp)?;
        call.set("x-amz-content-sha256", UNSIGNED_PAYLOAD)?;
        let mut names: Vec<&str> = call.headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let parsed = Target::parse("/", Some(&call.query));
        let signed = SignedPartsV4 {
            method: call.method.as_str(),
            raw_path: &path,
            query: &parsed.map_err(|failure| RemoteError::own(failure.message))?.query,
            headers: &call.headers,
            header_names: &names,
            payload: UNSIGNED_PAYLOAD,
        };
        let mut authorization = format!(
            "{ALGORITHM} Credential={}/{}/{region}/s3/aws4_request, SignedHeaders={}, Signature=",
            target.access_key,
            scope.day(),
            names.join(";"),
        );
        let key = SigningKey::derive(target.secret.reveal(), &scope);
        hex_into(&key.sign(&signed.string_to_sign(&scope)), &mut authorization);
        call.set(AUTHORIZATION.as_str(), &authorization)?;
        let (writes, timeout, progress) = (call.writes(), TOTAL_TIMEOUT, Progress::default());
        let RemoteCall { method, mut headers, body, answer_bytes_max, .. } = call;
        if writes {
            headers.insert(
                CONTENT_LENGTH,
                flow.as_ref().map_or(body.len() as u64, StreamingBody::left).into(),
            );
        }
        Ok(OutboundRequest {
            method,
            to,
            headers,
            body,
            flow,
            answer_bytes_max,
            timeout,
            progress,
            may_be_slow: false,
        })
    }
}

fn encoded_key(key: &[u8]) -> String {
    let mut encoded = Vec::new();
    encode_into(key, true, &mut encoded);
    String::from_utf8(encoded).expect("ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_200_alone_is_no_success_of_a_completion_or_copy() {
        let call = |method, query: &str| RemoteCall::of_object(method, &Bytes::new(), query.into());
        let (completion, mut copy) = (call(Method::POST, "uploadId=u"), call(Method::PUT, ""));
        assert!(!copy.lacks_outcome(StatusCode::OK, b""), "a PUT has no body");
        copy.set("x-amz-copy-source", "/b/k").unwrap();
        for (call, root) in
            [(completion, "CompleteMultipartUploadResult"), (copy, "CopyObjectResult")]
        {
            let lacks = |body: &str| call.lacks_outcome(StatusCode::OK, body.as_bytes());
            assert!(["", "<?xml version=\"1.0\"?>\n ", "<Error><Co"].into_iter().all(lacks));
            assert!(!lacks(&format!("<?xml version=\"1.0\"?>\n  <{root}><ETag>e</ETag></{root}>")));
            assert!(!lacks(&format!("  <?xml version=\"1.0\"?><{root}/>")));
            assert!(!lacks("<Error><Code>InternalError</Code></Error>"));
        }
    }
}
