//! One request to the bucket of a target or a tier: signed, sent, and its answer told apart into success and trouble.
//!
//! Invariant: a request whose body stands still ends, however long that body is.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use futures_util::future::{Either, select};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};

use crate::identity::RemoteTarget;
use crate::outgoing::{Errand, Flow, Response};
use crate::s3::sigv4::{ALGORITHM, Scope, Signed, SigningKey, UNSIGNED_PAYLOAD, hex_into};
use crate::s3::target::{Target, encode_into};
use crate::s3::{Server, date, xml};

/// For an answer, and for the next bytes of a body to be taken.
const PATIENCE: Duration = Duration::from_secs(30);
/// For an answer that a target may have to work for: after a long body, or to a completion or a copy.
const LONG_PATIENCE: Duration = Duration::from_secs(120);
const BODY_PATIENCE: Duration = Duration::from_secs(7 * 24 * 3600);
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// What says that every other request would fail too.
const CODES_OF_ALL: [&str; 5] = [
    "AuthorizationHeaderMalformed",
    "InvalidAccessKeyId",
    "NoSuchBucket",
    "RequestTimeTooSkewed",
    "SignatureDoesNotMatch",
];

pub(super) struct Call {
    method: Method,
    key: Bytes,
    query: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    pub(super) flow: Option<Flow>,
    pub(super) answer_bytes_max: usize,
}

impl Call {
    pub(super) fn of_bucket(method: Method, subresource: &str) -> Self {
        Self::of_object(method, &Bytes::new(), format!("{subresource}="))
    }

    pub(super) fn of_object(method: Method, key: &Bytes, query: String) -> Self {
        let (headers, body) = (HeaderMap::new(), Bytes::new());
        Self {
            method,
            key: key.clone(),
            query,
            headers,
            body,
            flow: None,
            answer_bytes_max: ANSWER_BYTES_MAX,
        }
    }

    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), Trouble> {
        let unfit = || Trouble::own(format!("no header can say what {name} is"));
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| unfit())?;
        self.headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| unfit())?);
        Ok(())
    }
}

/// Why something has not arrived.
#[derive(Clone, Default, Debug)]
pub(super) struct Trouble {
    /// Of the target's answer, if there was one.
    pub(super) status: Option<StatusCode>,
    pub(super) code: String,
    /// For which the target wants requests signed, where it says so.
    pub(super) region: String,
    /// It is not about what was sent: the target takes nothing now.
    pub(super) is_of_target: bool,
    reason: String,
}

impl Trouble {
    /// One that is not the target's.
    pub(super) fn own(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), ..Self::default() }
    }

    pub(super) fn of_target(reason: impl fmt::Display) -> Self {
        Self { is_of_target: true, ..Self::own(reason) }
    }

    fn of_answer(answer: &Response) -> Option<Self> {
        let error = xml::parse(&answer.body, "Error").ok();
        // S3 may say 200 before it knows.
        if answer.status.is_success() && error.is_none() {
            return None;
        }
        // Administration refuses in JSON.
        let json: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let text = |name: &str| {
            let said = error.as_ref().and_then(|error| error.child_text(name));
            said.or(json[name].as_str()).unwrap_or_default()
        };
        let (status, code) = (answer.status, text("Code"));
        let is_down = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        let reason = format!("it answers {} {code} {}", status.as_u16(), text("Message"));
        Some(Self {
            status: Some(status),
            code: code.to_owned(),
            region: text("Region").to_owned(),
            is_of_target: is_down || status.is_redirection() || CODES_OF_ALL.contains(&code),
            reason: reason.trim().chars().filter(|one| !one.is_control()).take(400).collect(),
        })
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

pub(super) struct Remote<'a, M: Mailbox, R: Runtime> {
    pub(super) server: &'a Server<M, R>,
    pub(super) target: &'a RemoteTarget,
}

impl<M: Mailbox, R: Runtime> Remote<'_, M, R> {
    pub(super) fn path(&self, key: &[u8]) -> String {
        let mut path = format!("/{}/", self.target.bucket).into_bytes();
        encode_into(key, true, &mut path);
        String::from_utf8(path).expect("ASCII")
    }

    pub(super) async fn ask(&self, call: Call) -> Result<Response, Trouble> {
        let errand = self.errand(call)?;
        let (flow, runtime) = (errand.flow.clone(), &self.server.inner.runtime);
        let stall = async {
            let Some(flow) = &flow else { return std::future::pending().await };
            loop {
                let before = flow.left();
                runtime.sleep(if before == 0 { LONG_PATIENCE } else { PATIENCE }).await;
                if flow.left() == before {
                    return;
                }
            }
        };
        let answer = match select((self.server.inner.errands)(errand), pin!(stall)).await {
            Either::Left((answer, _)) => answer.map_err(|unanswered| unanswered.reason),
            Either::Right(_) => Err("it takes no more of a body, or does not answer".to_owned()),
        };
        if let Some(fault) = flow.as_ref().and_then(Flow::fault) {
            return Err(Trouble::own(fault));
        }
        let answer = answer.map_err(Trouble::of_target)?;
        Trouble::of_answer(&answer).map_or(Ok(answer), Err)
    }

    fn errand(&self, mut call: Call) -> Result<Errand, Trouble> {
        let (target, path) = (self.target, self.path(&call.key));
        let scheme = if target.is_secure { "https" } else { "http" };
        let to = format!("{scheme}://{}{path}?{}", target.endpoint, call.query);
        let to: Uri = to.parse().map_err(Trouble::own)?;
        let region = if target.region.is_empty() { "us-east-1" } else { &target.region };
        let timestamp = date::compact(self.server.inner.runtime.wall().0);
        let scope = Scope { timestamp, region: region.to_owned(), service: "s3" };
        call.set(HOST.as_str(), &target.endpoint)?;
        call.set("x-amz-date", &scope.timestamp)?;
        call.set("x-amz-content-sha256", UNSIGNED_PAYLOAD)?;
        let mut names: Vec<&str> = call.headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let parsed = Target::parse(&path, Some(&call.query));
        let signed = Signed {
            method: call.method.as_str(),
            raw_path: &path,
            query: &parsed.map_err(|failure| Trouble::own(failure.message))?.query,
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
        let Call { method, mut headers, body, flow, answer_bytes_max, .. } = call;
        let writes = matches!(method, Method::PUT | Method::POST);
        if writes {
            headers
                .insert(CONTENT_LENGTH, flow.as_ref().map_or(body.len() as u64, Flow::left).into());
        }
        let patience = match flow {
            Some(_) => BODY_PATIENCE,
            None if writes || answer_bytes_max > ANSWER_BYTES_MAX => LONG_PATIENCE,
            None => PATIENCE,
        };
        Ok(Errand { method, to, headers, body, flow, answer_bytes_max, patience })
    }
}
