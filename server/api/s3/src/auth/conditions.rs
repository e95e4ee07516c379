//! Collects the values of policy condition keys from the connection, the clock, the signature and
//! the request fields that the operation reads. A header or parameter never becomes a condition key
//! merely through its name.

use std::net::IpAddr;

use basalt_encoding::date;
use basalt_engine::node_clock::{Clients, Times};
use basalt_engine::seam::{Clock, WallMs};
use basalt_iam::policy::{Caller, ConditionValue, ConditionValues, Key, Name};
use basalt_store::{Condition, DAY_MS, Tags};
use http::HeaderMap;
use http::request::Parts;

use super::authorizer::Authorizer;
use super::{Authenticated, SignatureSource};
use crate::error::{Code, S3Error};
use crate::protocol::context::Identity;
use crate::protocol::lock::{RequestedLock, hold_name, mode_name};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::target::parse_decimal;
use crate::protocol::{attributes, tagging};

/// A request's origin and time of arrival.
#[derive(Clone, Copy)]
pub struct Arrival {
    /// The other end of the connection, or the client that a trusted proxy reports.
    pub peer: IpAddr,
    pub is_secure: bool,
    pub is_from_trusted_proxy: bool,
    pub now_ms: u64,
    /// After a step of the system clock, which of the two times the request states.
    pub client: Clients,
    /// Whether the request may change something and has just been signed, unlike a presigned URL.
    pub is_writer: bool,
}

impl Authorizer {
    /// A request that the console relays carries the [`Arrival`] of the browser's request.
    pub fn arrival(&self, head: &Parts, peer: IpAddr) -> Arrival {
        let (proxies, now) = (&self.trusted_proxies, self.store.runtime().times());
        let (WallMs(now_ms), client) = time_for(head, &now);
        let is_writer = client != Clients::Unknown
            && !head.method.is_safe()
            && head.headers.contains_key("authorization");
        if let Some(relayed) = head.extensions.get::<Arrival>() {
            // The console signs with this node's own time, which is no evidence.
            return Arrival { now_ms, client: Clients::Unknown, is_writer: false, ..*relayed };
        }
        let is_secure = proxies.is_secure(peer, &head.headers);
        // MinIO's policies see the protocol of the server's own connection.
        let is_secure = is_secure.filter(|_| !self.compat.get().has_minio_policies);
        Arrival {
            peer: proxies.client(peer, &head.headers),
            is_secure: is_secure.unwrap_or(self.scheme == "https"),
            is_from_trusted_proxy: proxies.contains(peer),
            now_ms,
            client,
            is_writer,
        }
    }

    /// Takes the time of a verified signature as a sign of whether a step of the clock is right.
    pub fn note_signed(&self, arrival: Arrival) {
        if arrival.client != Clients::Unknown
            && let Some(clock) = self.store.runtime().node_clock()
        {
            match arrival.is_writer {
                true => clock.note_writer(arrival.client),
                false => clock.note_client(arrival.client),
            }
        }
    }
}

/// The time against which a request is checked. After a step of the node's clock, the clients' clocks
/// may show the old time or the new one, and both keep working.
fn time_for(head: &Parts, now: &Times) -> (WallMs, Clients) {
    match now.alternative.and_then(|_| signing_time(head)).map(|signed| now.nearest(signed)) {
        None => (now.wall, Clients::Unknown),
        Some(time) if time == now.system => (time, Clients::FollowStep),
        Some(time) => (time, Clients::KeepExpected),
    }
}

/// The time that a request states for its signature, which is not verified yet.
fn signing_time(head: &Parts) -> Option<WallMs> {
    let header = |name| head.headers.get(name)?.to_str().ok();
    let parameter = || head.uri.query()?.split('&').find_map(|it| it.strip_prefix("X-Amz-Date="));
    let text = header("x-amz-date").or_else(parameter).or_else(|| header("date"))?;
    date::parse_signed(text).map(WallMs)
}

/// Keys whose values are headers of the request.
const HEADERS: [(Name, &str); 14] = [
    (Name::Acl, "x-amz-acl"),
    (Name::ContentSha256, "x-amz-content-sha256"),
    (Name::Encryption, "x-amz-server-side-encryption"),
    (Name::EncryptionCustomerAlgorithm, "x-amz-server-side-encryption-customer-algorithm"),
    (Name::EncryptionKeyId, "x-amz-server-side-encryption-aws-kms-key-id"),
    (Name::GrantFullControl, "x-amz-grant-full-control"),
    (Name::GrantRead, "x-amz-grant-read"),
    (Name::GrantReadAcp, "x-amz-grant-read-acp"),
    (Name::GrantWrite, "x-amz-grant-write"),
    (Name::GrantWriteAcp, "x-amz-grant-write-acp"),
    (Name::MetadataDirective, "x-amz-metadata-directive"),
    (Name::Referer, "referer"),
    (Name::StorageClass, "x-amz-storage-class"),
    (Name::UserAgent, "user-agent"),
];

impl Arrival {
    /// The condition values that are known before the request itself is examined.
    pub(super) fn facts(self, caller: &Caller) -> ConditionValues {
        let mut facts = ConditionValues::for_request();
        let now = seconds(self.now_ms);
        facts.set(Key::Named(Name::CurrentTime), ConditionValue::Moment(now));
        facts.set(Key::Named(Name::EpochTime), ConditionValue::Moment(now));
        facts.set(Key::Named(Name::SecureTransport), ConditionValue::Flag(self.is_secure));
        facts.set(Key::Named(Name::SourceIp), ConditionValue::Address(self.peer.to_canonical()));
        match caller {
            Caller::Anonymous => facts.set_constant(Name::PrincipalType, "Anonymous"),
            Caller::User(name) => {
                facts.set_constant(Name::PrincipalType, "User");
                facts.set(Key::TypeOfCredentials, ConditionValue::Text("User".into()));
                facts.set_text(Name::PrincipalArn, caller.arn().expect("a user has one"));
                facts.set_text(Name::UserName, name.as_str());
                facts.set_text(Name::UserId, name.as_str());
            }
        }
        facts
    }
}

impl Authenticated {
    pub(super) fn caller(&self) -> Caller {
        match &self.identity {
            // Policies are never evaluated for root; if they were, it would count as anonymous.
            Identity::Root | Identity::Anonymous => Caller::Anonymous,
            Identity::User(user) => Caller::User(user.name.clone()),
        }
    }

    /// As [`Arrival::facts`], with what the signature says.
    pub(super) fn facts(&self, arrival: Arrival) -> ConditionValues {
        let mut facts = arrival.facts(&self.caller());
        if let Identity::User(subject) = &self.identity {
            facts.extend(&subject.facts);
        }
        let (auth_type, algorithm) = match self.proof {
            SignatureSource::Nothing => return facts,
            SignatureSource::Header { algorithm } => ("REST-HEADER", algorithm),
            SignatureSource::Form { algorithm } => ("POST", algorithm),
            SignatureSource::Query { algorithm, signed_at_ms } => {
                let age = signed_at_ms.map(|since| arrival.now_ms.saturating_sub(since));
                // A presigned URL of unknown age must not pass a policy that limits the age of
                // signatures.
                let age = age.and_then(|age| i64::try_from(age).ok()).unwrap_or(i64::MAX);
                facts.set(Key::Named(Name::SignatureAge), ConditionValue::Number(age));
                ("REST-QUERY-STRING", algorithm)
            }
        };
        facts.set_constant(Name::AuthType, auth_type);
        facts.set_constant(Name::SignatureVersion, algorithm);
        facts
    }
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1000).unwrap_or(i64::MAX)
}

/// Adds the condition values that come from the request.
pub(super) fn add_request(
    facts: &mut ConditionValues,
    request: &Request,
    now_ms: u64,
) -> Result<(), S3Error> {
    use Operation as O;
    add_headers(facts, &request.headers)?;
    let is_listing = matches!(
        request.operation,
        O::ListObjects | O::ListObjectsV2 | O::ListObjectVersions | O::ListUploads
    );
    if is_listing {
        let mut add = |name: Name, parameter: &str| {
            if let Some(value) = request.parameter(parameter) {
                facts.set_text(name, value);
            }
        };
        add(Name::Prefix, "prefix");
        add(Name::Delimiter, "delimiter");
        if let Some(value) = request.target.query.filled("max-keys") {
            // The listing would also reject a value that is not a number.
            let keys = parse_decimal(value).and_then(|keys| i64::try_from(keys).ok());
            let keys = keys.ok_or_else(|| {
                S3Error::new(Code::InvalidArgument, "max-keys must be a whole number.")
            })?;
            facts.set(Key::Named(Name::MaxKeys), ConditionValue::Number(keys));
        }
    }
    if let Some(origin) = &request.origin {
        let key = String::from_utf8_lossy(origin.key());
        facts.set_text(Name::CopySource, format!("{}/{key}", origin.bucket()));
    }
    if matches!(request.operation, O::PutObject | O::PutTarball | O::CreateUpload | O::CopyObject) {
        add_protection(facts, RequestedLock::of(&request.headers)?, now_ms);
    }
    match request.operation {
        O::PutObject | O::PutTarball | O::CopyObject | O::CompleteUpload => {
            add_creation(facts, true)
        }
        O::CreateUpload | O::PutPart | O::CopyPart => add_creation(facts, false),
        _ => {}
    }
    add_condition(facts, request);
    let sets_tags = match request.operation {
        O::PutObject | O::PutTarball | O::CreateUpload => true,
        O::CopyObject => tagging::are_replaced(&request.headers)?,
        _ => false,
    };
    if sets_tags {
        add_tags(facts, &tagging::of_headers(&request.headers)?);
    }
    Ok(())
}

/// Whether a write makes an object, or only prepares one.
pub(super) fn add_creation(facts: &mut ConditionValues, creates: bool) {
    facts.set(Key::Named(Name::ObjectCreation), ConditionValue::Flag(creates));
}

/// Sets a key only for a condition that the operation enforces. `If-None-Match` with an ETag does not prevent an
/// overwrite, so it sets none. The operation itself refuses a condition that is not valid.
fn add_condition(facts: &mut ConditionValues, request: &Request) {
    let condition = match request.operation {
        Operation::PutObject | Operation::CopyObject | Operation::CompleteUpload => {
            attributes::write_condition(&request.headers)
        }
        Operation::DeleteObject if request.headers.contains_key("if-match") => {
            attributes::delete_condition(&request.headers)
        }
        _ => return,
    };
    match condition {
        Ok(Condition::Absent) => facts.set_text(Name::IfNoneMatch, "*"),
        Ok(Condition::Present) => facts.set_text(Name::IfMatch, "*"),
        Ok(Condition::Matches(etag)) => facts.set_text(Name::IfMatch, etag),
        _ => {}
    }
}

/// Adds condition values from headers. Repeated headers are rejected, because other code might read
/// the other value.
pub(super) fn add_headers(facts: &mut ConditionValues, headers: &HeaderMap) -> Result<(), S3Error> {
    // A lookup by text validates and hashes the name, and most of these headers are absent.
    let mut is_present = [false; HEADERS.len()];
    for sent in headers.keys().map(http::HeaderName::as_str) {
        if let Some(index) = HEADERS.iter().position(|(_, header)| *header == sent) {
            is_present[index] = true;
        }
    }
    for ((name, header), _) in HEADERS.into_iter().zip(is_present).filter(|(_, is)| *is) {
        let mut values = headers.get_all(header).iter();
        let Some(value) = values.next() else { continue };
        if values.next().is_some() {
            let text = format!("The header {header} occurs more than once.");
            return Err(S3Error::new(Code::InvalidArgument, text));
        }
        facts.set_text(name, String::from_utf8_lossy(value.as_bytes()));
    }
    Ok(())
}

pub(super) fn add_tags(facts: &mut ConditionValues, tags: &Tags) {
    for (key, value) in tags {
        facts.set(Key::RequestObjectTag(key.clone()), ConditionValue::Text(value.clone().into()));
    }
    let keys: Vec<String> = tags.iter().map(|(key, _)| key.clone()).collect();
    if !keys.is_empty() {
        facts.set(Key::Named(Name::RequestObjectTagKeys), ConditionValue::Texts(keys));
    }
}

pub(super) fn add_protection(facts: &mut ConditionValues, asked: RequestedLock, now_ms: u64) {
    if let Some(retention) = asked.retention {
        let days = retention.until_ms.saturating_sub(now_ms).div_ceil(DAY_MS);
        facts.set_text(Name::LockMode, mode_name(retention.mode));
        facts.set(Key::Named(Name::LockUntil), ConditionValue::Moment(seconds(retention.until_ms)));
        facts.set(Key::Named(Name::LockDaysLeft), ConditionValue::Number(days.cast_signed()));
    }
    if let Some(is_held) = asked.is_held {
        facts.set_text(Name::LockLegalHold, hold_name(is_held));
    }
}

pub(super) fn add_existing_tags(facts: &mut ConditionValues, tags: &Tags) {
    for (key, value) in tags {
        facts.set(Key::ExistingObjectTag(key.clone()), ConditionValue::Text(value.clone().into()));
    }
}
