//! Authenticates and authorizes requests. No other module does either.
//!
//! A request has exactly one [`Kind`]. This module verifies its signature, and [`decision`]
//! evaluates the policies. Handlers require an [`Authorized`], which no other code can construct.

mod administrator;
mod authorizer;
mod bearer;
mod bucket_access;
mod bucket_controls;
mod catalog;
mod conditions;
pub(crate) mod decision;
mod effect;
mod lookup;
mod minio;
mod mismatch;
mod missing_hash;
pub(crate) mod permissions;
mod policy_cache;
mod possible;
pub(crate) mod post_policy;
mod replica;
mod signature_fields;
mod token;
mod untrusted_proxy;
pub mod users;
mod vended;
mod version_2;

use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;

use basalt_encoding::date;
use basalt_iam::identity::FileUsers;
use basalt_iam::users_file::User;
use http::HeaderMap;

use crate::error::{Code, S3Error};
use crate::protocol::context::Identity;
use crate::protocol::form::{self, Form};
use crate::protocol::headers::HeaderLookup;
use crate::protocol::payload::{Payload, SIGNED_CHUNKS};
use crate::protocol::request::HEALTH_BUCKET;
use crate::protocol::signature::sigv2;
use crate::protocol::signature::sigv4::{self, SignedPartsV4, SigningKey, SigningKeys};
use crate::protocol::target::{Target, parse_decimal};
use mismatch::{expired, mismatch, skewed, with_canonical_request, with_string_to_sign};
use post_policy::PostPolicy;
use signature_fields::{
    ClaimLocation, NO_DATE, PRESIGN_PARAMETERS, SignatureClaim, check_signed_headers,
    header_fields, hoisted_headers, query_error, single_header,
};
use users::Users;

pub(crate) use signature_fields::remove_unsigned_without_effect;

pub use administrator::Administrator;
pub use authorizer::Authorizer;
pub use catalog::{CatalogCaller, ProviderSignIn};
pub use conditions::Arrival;
pub use decision::{Authorized, PendingAuthorization, Requester, hide_absence};
pub(super) use effect::DECISIONS_AT_ONCE;
pub(super) use lookup::access_key_of_form;
pub(super) use permissions::{
    DELETE, GET, GET_TAGS, RequiredPermission, RequiredPermissions, of_copied_tags,
};
pub use policy_cache::PolicyCache;
pub use possible::Location;
pub use token::check_federated_user;
pub(super) use users::ClaimedIdentity;
pub use users::Credentials;

/// How far a client's clock may be off, in milliseconds.
pub(crate) const SKEW_MS_MAX: u64 = 15 * 60 * 1000;
/// Longest validity of a presigned URL, in seconds.
const EXPIRES_SECONDS_MAX: u64 = 7 * 24 * 60 * 60;

const ONE_ALGORITHM: &str = "X-Amz-Algorithm only supports \"AWS4-HMAC-SHA256\"";

/// The form fields that carry the version 2 signature of a POST policy.
const FORM_FIELDS_2: [&str; 2] = ["awsaccesskeyid", "signature"];

/// Authenticates the requests of one core.
pub struct Authenticator {
    users: Users,
    /// `None`: a client may sign for any region.
    region: RefCell<Option<Rc<str>>>,
    takes_version_2: bool,
    keys: SigningKeys,
}

/// The parts of a request that authentication uses.
pub struct AuthHead<'a> {
    pub method: &'a str,
    pub target: &'a Target,
    pub headers: &'a HeaderMap,
    /// The SHA-256 of its body, in hexadecimal, where that is known by now.
    pub body_sha256: Option<&'a str>,
    /// The identity that its access key belongs to, if that is in the IAM store.
    pub claimant: Option<&'a ClaimedIdentity>,
}

/// What a request is signed for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// In the server's region; in any where it has none.
    Objects,
    /// In any region: `mc admin` names none.
    Administration,
    /// To get temporary credentials, in any region.
    Tokens,
}

impl Purpose {
    fn service(self) -> &'static str {
        match self {
            Self::Objects | Self::Administration => "s3",
            Self::Tokens => "sts",
        }
    }
}

/// The part of the request that carried its signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SignatureSource {
    Nothing,
    Header {
        algorithm: &'static str,
    },
    /// A presigned URL of version 2 does not state when it was signed.
    Query {
        algorithm: &'static str,
        signed_at_ms: Option<u64>,
    },
    Form {
        algorithm: &'static str,
    },
}

/// A request whose caller has been identified.
pub struct Authenticated {
    identity: Identity,
    proof: SignatureSource,
    payload: Payload,
    /// The `x-amz-*` parameters of a presigned URL that stand for headers, and the headers that a signature implies.
    pub(crate) hoisted: Vec<(String, String)>,
}

impl Authenticated {
    #[cfg(test)]
    pub(crate) fn into_payload(self) -> Payload {
        self.payload
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.clone()
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.identity, Identity::Anonymous)
    }

    /// The user name, or `None` for root and anonymous callers.
    pub(crate) fn user(&self) -> Option<&str> {
        match &self.identity {
            Identity::User(subject) => Some(&subject.name),
            Identity::Root | Identity::Anonymous => None,
        }
    }
}

/// The authentication method of a request.
#[derive(Debug, PartialEq, Eq)]
enum Kind<'a> {
    /// Nothing in it looks like a signature.
    Anonymous,
    HeaderV4(&'a str),
    QueryV4,
    HeaderV2(&'a str),
    QueryV2,
    PostForm,
    /// An `Authorization` header with an unknown scheme, and its value.
    Unknown(&'a str),
    /// More than one authentication method at once.
    Conflicting,
}

impl<'a> Kind<'a> {
    fn of(head: &AuthHead<'a>) -> Self {
        let mut headers = head.headers.get_all(http::header::AUTHORIZATION).iter();
        let header =
            headers.next().map(|value| std::str::from_utf8(value.as_bytes()).unwrap_or_default());
        // Case is ignored, so that an oddly spelled signature is not mistaken for an anonymous request.
        let query_has = |names: &[&str]| {
            let is_one = |name: &str| names.iter().any(|one| one.eq_ignore_ascii_case(name));
            head.target.query.iter().any(|parameter| is_one(&parameter.name))
        };
        let query_v2 = query_has(&["AWSAccessKeyId", "Signature"]);
        // The last parameter is the session token, which both signature versions use.
        let of_4 = PRESIGN_PARAMETERS.len() - usize::from(query_v2);
        let query_v4 = query_has(&PRESIGN_PARAMETERS[..of_4]);
        match (header, query_v4, query_v2) {
            _ if headers.next().is_some() => Self::Conflicting,
            (Some(_), true, _) | (Some(_), _, true) | (None, true, true) => Self::Conflicting,
            (None, true, false) => Self::QueryV4,
            (None, false, true) => Self::QueryV2,
            (Some(value), false, false) => Self::of_header(value),
            (None, false, false) if is_post_form(head) => Self::PostForm,
            (None, false, false) => Self::Anonymous,
        }
    }

    fn of_header(value: &'a str) -> Self {
        match value.split_once(' ') {
            Some((sigv4::ALGORITHM, rest)) => Self::HeaderV4(rest),
            Some((sigv2::ALGORITHM, rest)) => Self::HeaderV2(rest),
            _ => Self::Unknown(value),
        }
    }
}

fn is_post_form(head: &AuthHead<'_>) -> bool {
    let form = |value: &http::HeaderValue| value.as_bytes().starts_with(b"multipart/form-data");
    head.method == "POST" && head.headers.get(http::header::CONTENT_TYPE).is_some_and(form)
}

impl Authenticator {
    pub fn new(
        root: Credentials,
        users: Vec<User>,
        region: Option<String>,
        takes_version_2: bool,
    ) -> Self {
        let users = Users::new(root, users);
        let region = RefCell::new(region.map(Rc::from));
        Self { users, region, takes_version_2, keys: SigningKeys::default() }
    }

    /// The users from the users file.
    pub fn declared(&self) -> Rc<FileUsers> {
        Rc::clone(&self.users.declared)
    }

    pub fn region(&self) -> Option<Rc<str>> {
        self.region.borrow().clone()
    }

    pub fn set_region(&self, region: Option<&str>) {
        self.region.replace(region.map(Rc::from));
    }

    pub fn set_root_access(&self, is_permitted: bool) {
        self.users.permits_root.set(is_permitted);
    }

    pub fn permits_root(&self) -> bool {
        self.users.permits_root.get()
    }

    /// Verifies the signature and identifies the caller.
    pub fn authenticate(&self, head: &AuthHead<'_>, now_ms: u64) -> Result<Authenticated, S3Error> {
        match Kind::of(head) {
            Kind::HeaderV4(fields) => self.header(head, fields, now_ms, Purpose::Objects),
            Kind::QueryV4 => self.presigned(head, now_ms),
            Kind::Anonymous => anonymous(head),
            Kind::HeaderV2(_) | Kind::QueryV2 if !self.takes_version_2 => Err(version_2()),
            Kind::HeaderV2(fields) => self.header_2(head, fields, now_ms),
            Kind::QueryV2 if head.headers.contains_key(crate::protocol::extensions::FORCE) => {
                Err(denied(
                    "A presigned URL with signature version 2 cannot sign \
                    x-minio-force-delete; use version 4.",
                ))
            }
            Kind::QueryV2 => self.presigned_2(head, now_ms),
            Kind::PostForm => {
                Err(denied("A POST upload must be authenticated by its form fields only."))
            }
            Kind::Unknown(value) => Err(unknown_kind(value)),
            Kind::Conflicting => Err(S3Error::new(
                Code::InvalidArgument,
                "The request carries more than one authorization; exactly one is allowed.",
            )),
        }
    }

    /// Verifies the signature and policy of a POST upload. A form without signature fields is
    /// anonymous and has no POST policy.
    pub(crate) fn authenticate_form(
        &self,
        form: &Form,
        claimant: Option<&ClaimedIdentity>,
    ) -> Result<(Authenticated, Option<PostPolicy>), S3Error> {
        let is_version_2 = FORM_FIELDS_2.iter().any(|name| form.get(name).is_some());
        if is_version_2 && !self.takes_version_2 {
            return Err(version_2());
        }
        let authenticated = |identity, proof| {
            let (payload, hoisted) = (Payload::Unsigned, Vec::new());
            Authenticated { identity, proof, payload, hoisted }
        };
        let Some(policy) = form.get("policy") else {
            let is_version_4 = |(name, _): &(String, String)| PRESIGN_PARAMETERS.contains(&&**name);
            if is_version_2 || form.fields.iter().any(is_version_4) {
                return Err(form::missing_form_field("policy"));
            }
            return Ok((authenticated(Identity::Anonymous, SignatureSource::Nothing), None));
        };
        if is_version_2 {
            let proof = SignatureSource::Form { algorithm: sigv2::ALGORITHM };
            let identity = self.form_2(form, policy, claimant)?;
            return Ok((authenticated(identity, proof), Some(PostPolicy::parse(policy)?)));
        }
        let field = |name| form.get(name).ok_or_else(|| form::missing_form_field(name));
        let algorithm = field("x-amz-algorithm")?;
        if algorithm != sigv4::ALGORITHM {
            let text = "Only AWS4-HMAC-SHA256 is supported";
            return Err(S3Error::argument("X-Amz-Algorithm", algorithm, text));
        }
        let claim = SignatureClaim::new(
            field("x-amz-credential")?,
            field("x-amz-date")?,
            "",
            field("x-amz-signature")?,
            ClaimLocation::Form,
        )?;
        let has_token = form.get("x-amz-security-token").is_some();
        let region = (Purpose::Objects, ClaimLocation::Form);
        let (identity, secret) = self.check_claim(&claim, (claimant, has_token), region)?;
        self.verify_text(&claim, secret, policy)?;
        let proof = SignatureSource::Form { algorithm: sigv4::ALGORITHM };
        Ok((authenticated(identity, proof), Some(PostPolicy::parse(policy)?)))
    }

    fn header(
        &self,
        head: &AuthHead<'_>,
        fields: &str,
        now_ms: u64,
        purpose: Purpose,
    ) -> Result<Authenticated, S3Error> {
        match single_header(head.headers, "x-amz-content-sha256")? {
            Some(content) => self.header_over(content, head, fields, now_ms, purpose),
            None => self.header_without_hash(head, fields, now_ms, purpose),
        }
    }

    /// `content` is what the signature says of the body.
    fn header_over(
        &self,
        content: &str,
        head: &AuthHead<'_>,
        fields: &str,
        now_ms: u64,
        purpose: Purpose,
    ) -> Result<Authenticated, S3Error> {
        let [credential, header_names, signature] = header_fields(fields)?;
        let timestamp = timestamp(head.headers)?;
        let claim = SignatureClaim::new(
            credential,
            &timestamp,
            header_names,
            signature,
            ClaimLocation::Header,
        )?;
        if now_ms.abs_diff(claim.signed_at_ms) > SKEW_MS_MAX {
            return Err(skewed(&timestamp, now_ms));
        }
        let proof = SignatureSource::Header { algorithm: sigv4::ALGORITHM };
        self.verify(head, claim, content, (purpose, ClaimLocation::Header), (proof, Vec::new()))
    }

    fn presigned(&self, head: &AuthHead<'_>, now_ms: u64) -> Result<Authenticated, S3Error> {
        let query = &head.target.query;
        let parameter = |name: &str| {
            query.filled(name).ok_or_else(|| {
                query_error(
                    "Query-string authentication version 4 requires the X-Amz-Algorithm, \
                     X-Amz-Credential, X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, and \
                     X-Amz-Expires parameters.",
                )
            })
        };
        if parameter("X-Amz-Algorithm")? != sigv4::ALGORITHM {
            return Err(query_error(ONE_ALGORITHM));
        }
        let claim = SignatureClaim::new(
            parameter("X-Amz-Credential")?,
            parameter("X-Amz-Date")?,
            parameter("X-Amz-SignedHeaders")?,
            parameter("X-Amz-Signature")?,
            ClaimLocation::Query,
        )?;
        let expires = validity(parameter("X-Amz-Expires")?)?;
        if claim.signed_at_ms > now_ms + SKEW_MS_MAX {
            return Err(denied("Request is not valid yet."));
        }
        let end_ms = claim.signed_at_ms + expires * 1000;
        if now_ms > end_ms {
            return Err(expired(end_ms, now_ms).with("X-Amz-Expires", expires.to_string()));
        }
        let in_query = query.get("X-Amz-Content-Sha256");
        let in_header = single_header(head.headers, "x-amz-content-sha256")?;
        let content = match (in_query, in_header) {
            (Some(one), Some(other)) if one != other => {
                return Err(query_error("x-amz-content-sha256 is given twice and differs."));
            }
            (Some(content), _) | (None, Some(content)) => content,
            (None, None) => sigv4::UNSIGNED_PAYLOAD,
        };
        let signed_at_ms = Some(claim.signed_at_ms);
        let proof = SignatureSource::Query { algorithm: sigv4::ALGORITHM, signed_at_ms };
        let region = (Purpose::Objects, ClaimLocation::Query);
        self.verify(head, claim, content, region, (proof, hoisted_headers(query)))
    }

    fn verify(
        &self,
        head: &AuthHead<'_>,
        claim: SignatureClaim<'_>,
        content: &str,
        region: (Purpose, ClaimLocation),
        (proof, hoisted): (SignatureSource, Vec<(String, String)>),
    ) -> Result<Authenticated, S3Error> {
        check_signed_headers(head.headers, &claim.header_names, region.1)?;
        Payload::check_form(content)?;
        let has_token = lookup::session_token(head).is_some();
        let claimant = (head.claimant, has_token);
        let (identity, secret) = self.check_claim(&claim, claimant, region)?;
        let signed = SignedPartsV4 {
            method: head.method,
            raw_path: &head.target.raw_path,
            query: &head.target.query,
            headers: head.headers,
            header_names: &claim.header_names,
            payload: content,
        };
        let key = self
            .verify_text(&claim, secret, &signed.string_to_sign(&claim.scope))
            .map_err(|failure| with_canonical_request(failure, &signed))?;
        let payload = Payload::new(content, key, claim.scope, claim.signature)?;
        Ok(Authenticated { identity, proof, payload, hoisted })
    }

    /// Checks a claim before its signature is verified. Returns the claimed identity and its secret.
    fn check_claim<'a>(
        &'a self,
        claim: &SignatureClaim<'_>,
        (claimant, has_token): (Option<&'a ClaimedIdentity>, bool),
        (purpose, stands): (Purpose, ClaimLocation),
    ) -> Result<(Identity, &'a str), S3Error> {
        if claim.scope.service != purpose.service() {
            let (stated, service) = (claim.scope.service, purpose.service());
            let text =
                format!("incorrect service \"{stated}\". This endpoint belongs to \"{service}\".");
            return Err(stands.malformed(claim.credential, text));
        }
        if purpose != Purpose::Objects && claimant.is_some_and(|one| one.subject.vended.is_some()) {
            return Err(denied(vended::ONLY_FOR_FILES));
        }
        if let Some(region) = self.region()
            && purpose == Purpose::Objects
            && *region != *claim.scope.region
        {
            let stated = &claim.scope.region;
            let text = format!("the region '{stated}' is wrong; expecting '{region}'");
            return Err(stands.malformed(claim.credential, text).with("Region", &*region));
        }
        self.users.find(claim.access_key, claimant, has_token)
    }

    /// Fails unless the claim's signature matches `text`. Returns the key that verified it.
    fn verify_text(
        &self,
        claim: &SignatureClaim<'_>,
        secret: &str,
        text: &str,
    ) -> Result<SigningKey, S3Error> {
        let cached = self.keys.get((claim.access_key, secret), &claim.scope);
        let key = match &cached {
            Some(key) => key.clone(),
            None => SigningKey::derive(secret, &claim.scope),
        };
        let signature = sigv4::parse_sha256(claim.signature.as_bytes());
        if !signature.is_some_and(|signature| key.verifies(text, &signature)) {
            let failure = mismatch(claim.access_key, claim.signature);
            return Err(with_string_to_sign(failure, text.as_bytes()));
        }
        if cached.is_none() {
            self.keys.keep((claim.access_key, secret), &claim.scope, &key);
        }
        Ok(key)
    }
}

/// An anonymous request may state a hash of its body, but cannot have signed chunks.
fn anonymous(head: &AuthHead<'_>) -> Result<Authenticated, S3Error> {
    // The public endpoints under the reserved name were handled before authentication.
    if head.target.bucket.as_deref() == Some(HEALTH_BUCKET) {
        return Err(denied("The request is not signed."));
    }
    if head.headers.has("x-amz-security-token") {
        return Err(S3Error::new(Code::InvalidToken, "The session token is not valid."));
    }
    let content = single_header(head.headers, "x-amz-content-sha256")?;
    if content.is_some_and(|content| SIGNED_CHUNKS.contains(&content)) {
        let text = "Anonymous requests don't support this x-amz-content-sha256 value. Please use \
                    UNSIGNED-PAYLOAD or STREAMING-UNSIGNED-PAYLOAD-TRAILER.";
        return Err(S3Error::new(Code::InvalidRequest, text));
    }
    let payload = Payload::without_key(content.unwrap_or(sigv4::UNSIGNED_PAYLOAD))?;
    let (identity, proof) = (Identity::Anonymous, SignatureSource::Nothing);
    Ok(Authenticated { identity, proof, payload, hoisted: Vec::new() })
}

/// Whether a request is authorized by the fields of its body.
pub fn is_form(head: &AuthHead<'_>) -> bool {
    Kind::of(head) == Kind::PostForm
}

/// Whether the request has no signature.
pub fn is_unsigned(head: &AuthHead<'_>) -> bool {
    Kind::of(head) == Kind::Anonymous
}

/// Whether the head is signed by version 4 and leaves out the hash of the body, which its signature
/// covers all the same.
pub fn leaves_out_hash(headers: &HeaderMap) -> bool {
    let signed = headers.get(http::header::AUTHORIZATION);
    let signed = signed.is_some_and(|one| one.as_bytes().starts_with(sigv4::ALGORITHM.as_bytes()));
    signed && !headers.has("x-amz-content-sha256")
}

/// Parses the validity of a presigned URL, in seconds. A value below 1 or above the maximum is
/// denied like an expired URL.
fn validity(text: &str) -> Result<u64, S3Error> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let never = match text.strip_prefix('-') {
        Some(number) if is_number(number) => "X-Amz-Expires must be non-negative",
        _ if !is_number(text) => return Err(query_error("X-Amz-Expires should be a number")),
        _ => match parse_decimal(text) {
            Some(seconds @ 1..=EXPIRES_SECONDS_MAX) => return Ok(seconds),
            Some(0) => "X-Amz-Expires must be at least 1 second",
            _ => {
                "X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must \
                 be less than 604800 seconds"
            }
        },
    };
    Err(denied(never))
}

/// The time at which the request was signed, in the format of version 4.
fn timestamp(headers: &HeaderMap) -> Result<Cow<'_, str>, S3Error> {
    if let Some(own) = single_header(headers, "x-amz-date")? {
        return Ok(Cow::Borrowed(own));
    }
    let common = single_header(headers, "date")?.and_then(date::parse_signed);
    common.map(|ms| Cow::Owned(date::compact(ms))).ok_or_else(|| denied(NO_DATE))
}

/// Echoes only the scheme's name: a proxy may have put a secret into the header.
fn unknown_kind(authorization: &str) -> S3Error {
    let name = "Authorization";
    match authorization.split_once(' ') {
        Some((scheme, _)) => S3Error::argument(name, scheme, "Unsupported Authorization Type"),
        None => {
            let text = "Authorization header is invalid -- one and only one ' ' (space) required.";
            S3Error::argument(name, "", text)
        }
    }
}

fn version_2() -> S3Error {
    S3Error::new(
        Code::InvalidRequest,
        "The request is signed with signature version 2, which this server is set to refuse: use version 4 \
         (AWS4-HMAC-SHA256). In boto3: Config(signature_version='s3v4'); in the aws CLI: aws \
         configure set default.s3.signature_version s3v4.",
    )
}

fn denied(text: impl Into<Cow<'static, str>>) -> S3Error {
    S3Error::new(Code::AccessDenied, text)
}

#[cfg(test)]
mod tests;
