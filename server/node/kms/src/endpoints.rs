//! Sends JSON requests to the first of a service's endpoints that answers, and counts them.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_sets::key_service::{KeyServiceCounters, KeyServiceError, KeyServiceErrorKind};
use basalt_transport::outbound::{OutboundRequest, Route, Scope, Transport};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Uri};
use serde_json::Value;

use crate::Connect;
use crate::config::Server;

/// Of one request to one endpoint.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a list of 50,000 keys.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const REASON_CHARACTERS_MAX: usize = 200;

pub(crate) type Result<T> = std::result::Result<T, KeyServiceError>;

pub(crate) struct Request {
    pub method: Method,
    pub path: String,
    pub headers: HeaderMap,
    pub body: Option<Value>,
}

impl Request {
    pub(crate) fn get(path: String) -> Self {
        Self { method: Method::GET, path, headers: HeaderMap::new(), body: None }
    }

    pub(crate) fn post(path: String, body: Value) -> Self {
        Self { method: Method::POST, body: Some(body), ..Self::get(path) }
    }
}

pub(crate) struct Reply {
    pub status: u16,
    /// Usually one. Older releases of KES list keys as one value per line.
    pub values: Vec<Value>,
    /// The scheme and host to which a standby redirects.
    redirect: Option<String>,
}

impl Reply {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub(crate) fn json(&self) -> &Value {
        self.values.first().unwrap_or(&Value::Null)
    }

    /// The status and the error text of Vault or KES, on one line.
    pub(crate) fn reason(&self) -> String {
        let json = self.json();
        let errors = json["errors"].as_array().into_iter().flatten().chain([&json["message"]]);
        let words = errors.filter_map(Value::as_str).flat_map(str::split_whitespace);
        let text = Vec::from_iter(words).join(" ").replace("1 error occurred: * ", "");
        let text: String = text.chars().take(REASON_CHARACTERS_MAX).collect();
        if text.is_empty() {
            format!("status {}", self.status)
        } else {
            format!("status {}, {text}", self.status)
        }
    }
}

pub(crate) struct Endpoints {
    pub runtime: RuntimeHandle,
    pub server: Server,
    transport: Rc<dyn Transport>,
    counters: Arc<KeyServiceCounters>,
    /// The endpoint that answered last.
    preferred: Cell<usize>,
}

impl Endpoints {
    pub(crate) fn new(
        runtime: &RuntimeHandle,
        server: &Server,
        connect: Connect<'_>,
        counters: Arc<KeyServiceCounters>,
    ) -> Self {
        let transport = connect(server.trust.clone());
        Self {
            runtime: runtime.clone(),
            server: server.clone(),
            transport,
            counters,
            preferred: Cell::new(0),
        }
    }

    /// Returns a success, or a refusal that the other endpoints would repeat.
    pub(crate) async fn send(&self, request: &Request) -> Result<Reply> {
        let (urls, first, mut reasons) = (&self.server.urls, self.preferred.get(), Vec::new());
        for at in (first..urls.len()).chain(0..first) {
            let began = self.runtime.now();
            let mut reply = self.send_to(&urls[at], request).await;
            if let Ok(Reply { redirect: Some(active), .. }) = &reply {
                let at_active = |reason| format!("its active node {active}: {reason}");
                reply = self.send_to(active, request).await.map_err(at_active);
            }
            self.counters
                .count(reply.as_ref().ok().map(|it| it.status), self.runtime.now().since(began));
            match reply {
                Ok(reply) if reply.is_success() || matches!(reply.status, 400..=405 | 409) => {
                    self.preferred.set(at);
                    return Ok(reply);
                }
                Ok(reply) => reasons.push(format!("{}: {}", urls[at], reply.reason())),
                Err(reason) => reasons.push(format!("{}: {reason}", urls[at])),
            }
        }
        let Server { name, variable, .. } = &self.server;
        let reasons = reasons.join("; ");
        Err(unavailable(format!("{name} is unavailable ({reasons}); check it, and {variable}")))
    }

    pub(crate) async fn send_to(
        &self,
        url: &str,
        request: &Request,
    ) -> std::result::Result<Reply, String> {
        let (path, mut headers) = (&request.path, request.headers.clone());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let request = OutboundRequest {
            method: request.method.clone(),
            to: format!("{url}{}", request.path).parse().map_err(|error| format!("{error}"))?,
            headers,
            body: request.body.as_ref().map(Value::to_string).unwrap_or_default().into(),
            flow: None,
            answer_bytes_max: RESPONSE_BYTES_MAX,
            timeout: TIMEOUT,
            progress: Default::default(),
            may_be_slow: false,
        };
        let route = Route { scope: Scope::Any, is_idempotent: true };
        let response = self.transport.send(request, route).await.map_err(|fault| fault.reason)?;
        if response.body.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response is longer than {RESPONSE_BYTES_MAX} bytes"));
        }
        let values = serde_json::Deserializer::from_slice(&response.body).into_iter();
        let values = values.map_while(std::result::Result::ok).collect();
        let (status, location) = (response.status.as_u16(), response.headers.get(LOCATION));
        let redirect = location.filter(|_| status == 307).and_then(|to| active_node(url, path, to));
        Ok(Reply { status, values, redirect })
    }

    pub(crate) fn text<'a>(&self, member: &'a Value) -> Result<&'a str> {
        member.as_str().ok_or_else(|| self.unexpected_response())
    }

    /// A key of 32 bytes in base64.
    pub(crate) fn key(&self, member: &Value) -> Result<[u8; 32]> {
        let bytes = BASE64.decode(self.text(member)?).ok();
        bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| self.unexpected_response())
    }

    pub(crate) fn unexpected_response(&self) -> KeyServiceError {
        let Server { name, variable, .. } = &self.server;
        unavailable(format!("the response is not that of {name}; check {variable}"))
    }

    pub(crate) fn no_such_key(&self, key: &str) -> KeyServiceError {
        let message = format!(
            "{} has no key '{key}'; check the name, restore the key if it was deleted, or create it with `mc admin kms key create`",
            self.server.name
        );
        KeyServiceError { kind: KeyServiceErrorKind::NoSuchKey, message }
    }

    pub(crate) fn key_exists(&self, key: &str) -> KeyServiceError {
        let message = format!("{} already has a key '{key}'", self.server.name);
        KeyServiceError { kind: KeyServiceErrorKind::KeyExists, message }
    }

    pub(crate) fn refused(&self, action: &str, reply: &Reply) -> KeyServiceError {
        let (name, reason) = (self.server.name, reply.reason());
        let message = format!(
            "{name} refuses to {action} ({reason}); check the key and this client's policy there"
        );
        let kind = match reply.status {
            400 => KeyServiceErrorKind::Mismatch,
            _ => KeyServiceErrorKind::Refused,
        };
        KeyServiceError { kind, message }
    }
}

/// A standby sends the same request to another server. Any other redirect, and one that leaves TLS, must not
/// get the credentials.
fn active_node(standby: &str, path: &str, location: &HeaderValue) -> Option<String> {
    let to: Uri = location.to_str().ok()?.parse().ok()?;
    let is_safe = to.scheme_str()? == "https" || !standby.starts_with("https:");
    let prefix = to.path().strip_suffix(path.split('?').next()?).filter(|_| is_safe)?;
    Some(format!("{}://{}{prefix}", to.scheme_str()?, to.authority()?))
}

pub(crate) fn unavailable(message: String) -> KeyServiceError {
    KeyServiceError { kind: KeyServiceErrorKind::Unavailable, message }
}
