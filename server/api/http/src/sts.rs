//! Implements the STS API, which issues temporary credentials for a form sent to `/`. A signed
//! request gets credentials for its signer. Federated users authenticate through an identity
//! provider, and browsers are redirected to one.

pub(crate) mod bearer;
pub(crate) mod browser;
mod federated;
pub(crate) mod pages;

use std::rc::Rc;
use std::time::Duration;

use basalt_encoding::date::iso;
use basalt_encoding::text_encoding::BYTE_ORDER_MARK;
use basalt_encoding::xml::Writer;
use basalt_engine::handle::RuntimeHandle;
use basalt_iam::identity::{Holder, Identities, TemporaryCredentials};
use basalt_iam::policy::{ACCOUNT, Policy, PolicyError, PolicyOwner, compact};
use basalt_iam::providers::{ldap, openid};
use basalt_notify::trace::Signer;
use basalt_s3::auth::{self, Arrival, AuthHead, Authorizer};
use basalt_s3::error::{Code, S3Error};
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::body::{BodyExpectations, ChecksumScope, RequestBody};
use basalt_s3::protocol::endpoint::Endpoint;
use basalt_s3::protocol::incoming::Incoming;
use basalt_s3::protocol::payload::Payload;
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::{Query, Target, parse_decimal};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, Uri};
use http_body::Body;

const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
const VERSION: &str = "2011-06-15";
/// The limits on the lifetime of credentials, in seconds.
const SECONDS_MIN: u64 = 15 * 60;
const SECONDS_MAX: u64 = 365 * 24 * 3600;
const SECONDS: u64 = 3600;
const POLICY_CHARACTERS_MAX: usize = 2048;

/// Whether this is an STS request. Old clients put the form fields in the query string.
pub(crate) fn is_sts_request(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    let form = |value: &http::HeaderValue| {
        value.as_bytes().starts_with(b"application/x-www-form-urlencoded")
    };
    let is_form = headers.get(CONTENT_TYPE).is_some_and(form);
    *method == Method::POST && uri.path() == "/" && (is_form || names_action(uri))
}

fn names_action(uri: &Uri) -> bool {
    uri.query().unwrap_or_default().split('&').any(|pair| pair.starts_with("Action="))
}

/// The security token service (STS).
pub struct TokenService {
    pub(crate) runtime: RuntimeHandle,
    pub(crate) identities: Identities,
    pub(crate) auth: Rc<Authorizer>,
    pub(crate) endpoint: Rc<Endpoint>,
    pub(crate) verifier: openid::Verifier,
    pub(crate) bearers: bearer::BearerSessions,
    pub(crate) directories: Rc<ldap::Client>,
}

impl TokenService {
    pub(crate) async fn make_token(
        &self,
        uri: &Uri,
        (headers, body_sha256): (&HeaderMap, Option<&str>),
        arrival: Arrival,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let target = Target::parse(uri.path(), uri.query())?;
        let head =
            AuthHead { method: "POST", target: &target, headers, body_sha256, claimant: None };
        if auth::is_unsigned(&head) {
            let form = match names_action(uri) {
                true => target.query,
                false => read(Payload::Unsigned, headers, body, watch).await?,
            };
            if let (Some(traced), Ok(action)) = (body.flight.traced(), action(&form))
                && action.starts_with("AssumeRoleWith")
            {
                traced.asks_for(action);
            }
            return self.let_in(&form, arrival).await;
        }
        let signer = async || {
            let claimant = self.auth.claimant(&head).await?;
            let head = AuthHead { claimant: claimant.as_ref(), ..head };
            self.auth.authenticator.owner_of_token(&head, arrival.now_ms)
        };
        let (owner, payload) = signer().await?;
        self.auth.note_signed(arrival);
        watch.authenticated(&owner.name);
        if let Some(traced) = body.flight.traced() {
            let access_key = head.access_key().unwrap_or_default().to_owned();
            traced.is_signed_by(Some(Signer { access_key, user: owner.name.clone() }));
        }
        let form = read(payload, headers, body, watch).await?;
        // Authenticate again: a client can prolong its body until after its secret is changed and
        // its tokens are revoked.
        signer().await?;
        match action(&form)? {
            "AssumeRole" => owner.check_may_assume_role()?,
            "GetCallerIdentity" => {
                if let Some(traced) = body.flight.traced() {
                    traced.asks_for("GetCallerIdentity");
                }
                return Ok(response::xml(caller_identity(&owner.name, owner.is_root)));
            }
            other => return Err(unsupported(other)),
        }
        let wanted = CredentialOptions::read(&form)?;
        let lasting = Duration::from_secs(wanted.seconds.unwrap_or(SECONDS));
        let (identities, holder) = (&self.identities, Holder::User(&owner.name));
        let made = identities.make_temporary(holder, lasting, wanted.policy.as_deref()).await?;
        let response = document("AssumeRoleResponse", "AssumeRoleResult", &made, assumed_user);
        Ok(response::xml(response))
    }
}

async fn read<B: Body<Data = Bytes> + Unpin>(
    payload: Payload,
    headers: &HeaderMap,
    body: &mut B,
    watch: &ConnectionWatchdog,
) -> Result<Query, S3Error> {
    let expected = BodyExpectations::new(payload, headers, ChecksumScope::BODY)?;
    let form = RequestBody::new(body, watch, expected).document().await?;
    let form =
        std::str::from_utf8(&form).map_err(|_| invalid("The request body is not valid UTF-8."))?;
    Ok(Target::parse("/", Some(form.trim_end()))?.query)
}

fn action(form: &Query) -> Result<&str, S3Error> {
    if form.get("Version") != Some(VERSION) {
        return Err(invalid("The Version must be 2011-06-15."));
    }
    form.get("Action").ok_or_else(|| invalid("The Action parameter is missing."))
}

fn unsupported(action: &str) -> S3Error {
    S3Error::not_implemented(&format!("The action {action}"))
}

/// The duration and session policy requested for temporary credentials.
struct CredentialOptions {
    seconds: Option<u64>,
    /// The session policy, which must also allow each request.
    policy: Option<String>,
}

impl CredentialOptions {
    fn read(form: &Query) -> Result<Self, S3Error> {
        let seconds = |text| {
            parse_decimal(text)
                .filter(|seconds| (SECONDS_MIN..=SECONDS_MAX).contains(seconds))
                .ok_or_else(|| invalid("DurationSeconds must be a number from 900 to 31536000."))
        };
        let seconds = form.filled("DurationSeconds").map(seconds).transpose()?;
        Ok(Self { seconds, policy: form.filled("Policy").map(session_policy).transpose()? })
    }
}

/// Checks a session policy, and removes its white space, which would only lengthen the token.
fn session_policy(text: &str) -> Result<String, S3Error> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK).as_bytes();
    let packed = String::from_utf8(compact(text).collect()).expect("only ASCII was removed");
    if packed.chars().count() > POLICY_CHARACTERS_MAX {
        return Err(invalid("The Policy has more than 2048 characters without white space."));
    }
    Policy::accept(text, PolicyOwner::User).map_err(|PolicyError { reason, .. }| {
        S3Error::new(Code::MalformedPolicy, format!("The Policy is not valid: {reason}."))
    })?;
    Ok(packed)
}

/// The response that carries credentials; `more` precedes them.
fn document(
    root: &'static str,
    result: &str,
    made: &TemporaryCredentials,
    more: impl FnOnce(&mut Writer),
) -> String {
    let mut xml = Writer::document(root, Some(NAMESPACE));
    xml.element(result, |xml| {
        more(xml);
        xml.element("Credentials", |xml| {
            xml.text("AccessKeyId", &made.access_key);
            xml.text("SecretAccessKey", made.secret.reveal());
            xml.text("SessionToken", &made.token);
            xml.text("Expiration", &iso(made.expires_ms));
        });
    });
    xml.finish()
}

/// The answer to GetCallerIdentity. A user's ARN is one that bucket policies accept as a principal.
fn caller_identity(name: &str, is_root: bool) -> String {
    let resource = if is_root { "root".to_owned() } else { format!("user/{name}") };
    let mut xml = Writer::document("GetCallerIdentityResponse", Some(NAMESPACE));
    xml.element("GetCallerIdentityResult", |xml| {
        xml.text("Arn", &format!("arn:aws:iam::{ACCOUNT}:{resource}"));
        xml.text("UserId", name);
        xml.text("Account", ACCOUNT);
    });
    xml.finish()
}

fn assumed_user(xml: &mut Writer) {
    xml.element("AssumedRoleUser", |xml| {
        xml.text("Arn", "");
        xml.text("AssumeRoleId", "");
    });
}

/// Builds an error response in the STS format, which differs from S3's.
pub(crate) fn refusal(failure: &S3Error, request_id: &str) -> S3Response {
    let mut xml = Writer::document("ErrorResponse", Some(NAMESPACE));
    xml.element("Error", |xml| {
        xml.text(
            "Type",
            if failure.code.status().is_server_error() { "Receiver" } else { "Sender" },
        );
        xml.text("Code", failure.code.name());
        xml.text("Message", &failure.message);
    });
    xml.text("RequestId", request_id);
    let mut answer = response::xml(xml.finish());
    *answer.status_mut() = failure.code.status();
    answer
}

fn invalid(text: impl Into<std::borrow::Cow<'static, str>>) -> S3Error {
    S3Error::new(Code::InvalidParameterValue, text)
}
