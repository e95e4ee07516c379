//! Defines S3 error responses. This is the only place that maps object layer errors to S3 codes.
//!
//! If S3 has a fixed text for a code, Message holds that text, because clients and test suites
//! compare it, and Reason holds the specific cause. [`details`] adds S3's other fields.

mod details;
mod texts;

use std::borrow::Cow;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date;
use basalt_encoding::hex::hex_into;
use basalt_encoding::xml::Writer;
use basalt_iam::{identity, providers};
use basalt_sets::error::SourceError;
use basalt_store::VersionName;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{ALLOW, LAST_MODIFIED};
use http::{HeaderName, HeaderValue, StatusCode};

use crate::names::{self, CONTENT_MD5, DELETE_MARKER, VERSION_ID};
use crate::protocol::chunked::{LINE_TOO_LONG, TOO_MANY_TRAILERS};

/// The S3 error for a failed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Error {
    pub code: Code,
    /// The specific cause, in this server's own words.
    pub message: Cow<'static, str>,
    /// Fields of the document, by S3's names for them.
    details: Vec<(&'static str, String)>,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    is_about_limit: bool,
}

impl S3Error {
    /// Ends the message of a read that fails for lack of drives or shards.
    pub const RESCUE_ADVICE: &str = "If the drives cannot be brought back, `basalt server --rescue` serves what is left on them.";

    /// Logs that a thread for blocking work could not be started.
    pub fn no_thread(error: std::io::Error) -> Self {
        tracing::error!("cannot start a thread: {error}");
        let text = "The server cannot start a thread; check its resource limits.";
        Self::new(Code::ServiceUnavailable, text)
    }

    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        let (details, headers) = Default::default();
        Self { code, message: message.into(), details, headers, is_about_limit: false }
    }

    /// Creates an error with the code's fixed message.
    pub fn of(code: Code) -> Self {
        Self::new(code, code.text().expect("S3 has one text for the code"))
    }

    /// The text that clients display: S3's fixed text if there is one, or the message if a separate
    /// reason is set.
    pub fn text(&self) -> Cow<'_, str> {
        let (general, cause) = match (self.detail("Reason"), self.code.text()) {
            (Some(reason), _) => (&*self.message, reason),
            (None, Some(of_code)) => (of_code, &*self.message),
            (None, None) => return Cow::Borrowed(&self.message),
        };
        match self.is_about_limit {
            true => format!("{}. {cause}", general.trim_end_matches('.')).into(),
            false => general.into(),
        }
    }

    /// Appends the cause, which gives the limit, to the text. SDKs display no other field.
    #[must_use]
    pub fn about_limit(self) -> Self {
        Self { is_about_limit: true, ..self }
    }

    pub fn not_implemented(what: &str) -> Self {
        Self::new(Code::NotImplemented, format!("{what} is not implemented."))
    }

    /// Adds the headers that name the delete marker which caused the error.
    fn of_marker(mut self, marker: VersionName) -> Self {
        let version = HeaderValue::from_bytes(marker.to_string().as_bytes()).expect("ASCII");
        self.headers.push((DELETE_MARKER, HeaderValue::from_static("true")));
        self.headers.push((VERSION_ID, version));
        self
    }

    /// The JSON error document of the admin API.
    pub fn json(&self, resource: &str, request_id: &str, host_id: &str) -> String {
        let document = serde_json::json!({
            "Code": self.code.name(),
            "Message": self.message,
            "Resource": resource,
            "RequestId": request_id,
            "HostId": host_id,
        });
        document.to_string()
    }

    /// The XML document of the answer.
    pub fn document(&self, resource: &str, request_id: &str, host_id: &str) -> String {
        let mut xml = Writer::document("Error", None);
        xml.text("Code", self.code.name());
        let text = self.text();
        xml.text("Message", &text);
        if text != self.message && self.detail("Reason").is_none() {
            xml.text("Reason", &self.message);
        }
        for (name, value) in &self.details {
            xml.text(name, value);
        }
        xml.text("Resource", resource);
        xml.text("RequestId", request_id);
        xml.text("HostId", host_id);
        xml.finish()
    }
}

macro_rules! codes {
    ($($code:ident = $status:literal $name:literal,)*) => {
        /// S3's error codes, each with its HTTP status.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $($code,)*
            /// An error of the admin API, which has its own codes.
            Refused(Reason),
        }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$code,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                    Self::Refused(reason) => reason.code(),
                }
            }
            pub fn status(self) -> StatusCode {
                let status: u16 = match self {
                    $(Self::$code => $status,)*
                    Self::Refused(reason) => reason.status(),
                };
                StatusCode::from_u16(status).expect("a valid status")
            }
        }
    };
}

codes! {
    AccessControlListNotSupported = 400 "AccessControlListNotSupported",
    AccessDenied = 403 "AccessDenied",
    AccessForbidden = 403 "AccessForbidden",
    AdminVersionMismatch = 426 "XMinioAdminVersionMismatch",
    AuthorizationHeaderMalformed = 400 "AuthorizationHeaderMalformed",
    AuthorizationQueryParametersError = 400 "AuthorizationQueryParametersError",
    BadDigest = 400 "BadDigest",
    BadRequest = 400 "BadRequest",
    BucketAlreadyExists = 409 "BucketAlreadyExists",
    BucketAlreadyOwnedByYou = 409 "BucketAlreadyOwnedByYou",
    BucketNotEmpty = 409 "BucketNotEmpty",
    BucketQuotaExceeded = 400 "XMinioAdminBucketQuotaExceeded",
    EntityTooLarge = 400 "EntityTooLarge",
    EntityTooSmall = 400 "EntityTooSmall",
    ExpiredToken = 400 "ExpiredToken",
    FormTooLong = 400 "MaxPostPreDataLengthExceededError",
    HeadersTooLarge = 400 "RequestHeaderSectionTooLarge",
    IllegalVersioningConfiguration = 400 "IllegalVersioningConfigurationException",
    IncompleteBody = 400 "IncompleteBody",
    InternalError = 500 "InternalError",
    InvalidAccessKeyId = 403 "InvalidAccessKeyId",
    InvalidArgument = 400 "InvalidArgument",
    InvalidBucketAcl = 400 "InvalidBucketAclWithObjectOwnership",
    InvalidBucketName = 400 "InvalidBucketName",
    InvalidBucketState = 409 "InvalidBucketState",
    InvalidDigest = 400 "InvalidDigest",
    InvalidLocationConstraint = 400 "InvalidLocationConstraint",
    InvalidObjectState = 403 "InvalidObjectState",
    InvalidParameterValue = 400 "InvalidParameterValue",
    InvalidPart = 400 "InvalidPart",
    InvalidPartNumber = 416 "InvalidPartNumber",
    InvalidPartOrder = 400 "InvalidPartOrder",
    InvalidPolicyDocument = 400 "InvalidPolicyDocument",
    InvalidRedirectLocation = 400 "InvalidRedirectLocation",
    InvalidRange = 416 "InvalidRange",
    InvalidRequest = 400 "InvalidRequest",
    InvalidRetentionPeriod = 400 "InvalidRetentionPeriod",
    InvalidTag = 400 "InvalidTag",
    InvalidStorageClass = 400 "InvalidStorageClass",
    InvalidToken = 400 "InvalidToken",
    InvalidUri = 400 "InvalidURI",
    KeyTooLong = 400 "KeyTooLongError",
    KmsKeyDisabled = 400 "KMS.DisabledException",
    KmsKeyNotFound = 400 "KMS.NotFoundException",
    MalformedPolicy = 400 "MalformedPolicy",
    MalformedPost = 400 "MalformedPOSTRequest",
    MalformedTrailer = 400 "MalformedTrailerError",
    MalformedXml = 400 "MalformedXML",
    MaxMessageLengthExceeded = 400 "MaxMessageLengthExceeded",
    MetadataTooLarge = 400 "MetadataTooLarge",
    MethodNotAllowed = 405 "MethodNotAllowed",
    MissingContentLength = 411 "MissingContentLength",
    MissingParameter = 400 "MissingParameter",
    NoSuchBucket = 404 "NoSuchBucket",
    NoSuchBucketPolicy = 404 "NoSuchBucketPolicy",
    NoSuchConfiguration = 404 "NoSuchConfiguration",
    NoSuchCorsConfiguration = 404 "NoSuchCORSConfiguration",
    NoSuchKey = 404 "NoSuchKey",
    NoSuchLifecycleConfiguration = 404 "NoSuchLifecycleConfiguration",
    NoSuchObjectLockConfiguration = 404 "NoSuchObjectLockConfiguration",
    NoSuchObjectLockConfigurationInMinio = 400 "NoSuchObjectLockConfiguration",
    NoSuchPublicAccessBlock = 404 "NoSuchPublicAccessBlockConfiguration",
    NoSuchTagSet = 404 "NoSuchTagSet",
    NoSuchUpload = 404 "NoSuchUpload",
    NoSuchVersion = 404 "NoSuchVersion",
    NoSuchWebsiteConfiguration = 404 "NoSuchWebsiteConfiguration",
    NotImplemented = 501 "NotImplemented",
    ObjectLockConfigurationNotFound = 404 "ObjectLockConfigurationNotFoundError",
    OperationAborted = 409 "OperationAborted",
    RevocationPending = 409 "XBasaltRevocationPending",
    OwnershipControlsNotFound = 404 "OwnershipControlsNotFoundError",
    PayloadHashMismatch = 400 "XAmzContentSHA256Mismatch",
    PreconditionFailed = 412 "PreconditionFailed",
    ReplicationConfigurationNotFound = 404 "ReplicationConfigurationNotFoundError",
    RequestTimeout = 400 "RequestTimeout",
    RestoreAlreadyInProgress = 409 "RestoreAlreadyInProgress",
    RequestTimeTooSkewed = 403 "RequestTimeTooSkewed",
    ServerSideEncryptionConfigurationNotFound = 404 "ServerSideEncryptionConfigurationNotFoundError",
    ServiceUnavailable = 503 "ServiceUnavailable",
    SignatureDoesNotMatch = 403 "SignatureDoesNotMatch",
    SlowDown = 503 "SlowDown",
    StorageFull = 507 "XMinioStorageFull",
    TooManyRequests = 429 "TooManyRequests",
    UnsupportedNotification = 400 "UnsupportedNotification",
    UriTooLong = 414 "URITooLong",
}

impl From<AdminError> for S3Error {
    fn from(refusal: AdminError) -> Self {
        Self::new(Code::Refused(refusal.reason), refusal.message)
    }
}

impl From<basalt_store::Error> for S3Error {
    fn from(error: basalt_store::Error) -> Self {
        use basalt_store::Error as E;
        let with_text = |code| S3Error::new(code, sentence(&error.to_string()));
        match &error {
            E::NoSuchBucket => S3Error::of(Code::NoSuchBucket),
            E::BucketExists => S3Error::of(Code::BucketAlreadyOwnedByYou),
            E::QuotaExceeded { .. } | E::PartsExceedQuota { .. } => S3Error::with_reason(
                Code::BucketQuotaExceeded,
                "Bucket quota exceeded",
                sentence(&error.to_string()),
            )
            .about_limit(),
            E::BucketNotEmpty => S3Error::with_reason(
                Code::BucketNotEmpty,
                "The bucket you tried to delete is not empty.",
                "It holds objects, versions or delete markers; delete them first.",
            ),
            E::NoSuchKey => S3Error::of(Code::NoSuchKey),
            E::NoSuchVersion => S3Error::of(Code::NoSuchVersion),
            E::Deleted { marker } => S3Error::of(Code::NoSuchKey).of_marker(*marker),
            E::IsMarker { marker, modified_ms } => {
                let text = "The version is a delete marker: it can only be deleted.";
                let mut failure = S3Error::new(Code::MethodNotAllowed, text).of_marker(*marker);
                let modified =
                    HeaderValue::from_bytes(date::http(*modified_ms).as_bytes()).expect("ASCII");
                failure.headers.push((LAST_MODIFIED, modified));
                failure.headers.push((ALLOW, HeaderValue::from_static("DELETE")));
                failure
            }
            E::NoSuchUpload => S3Error::of(Code::NoSuchUpload),
            E::InvalidPart { number } => {
                with_text(Code::InvalidPart).with("PartNumber", number.to_string())
            }
            E::InvalidPartOrder => S3Error::of(Code::InvalidPartOrder),
            E::PartTooSmall { number, bytes, bytes_min } => with_text(Code::EntityTooSmall)
                .about_limit()
                .with("ProposedSize", bytes.to_string())
                .with("MinSizeAllowed", bytes_min.to_string())
                .with("PartNumber", number.to_string()),
            E::SizeDiffers { stated, found } => S3Error::new(
                Code::InvalidRequest,
                format!(
                    "The provided 'x-amz-mp-object-size' header value {stated} does not match what was \
                     computed: {found}"
                ),
            ),
            E::ChecksumTypeDiffers { composite } => S3Error::new(
                Code::InvalidRequest,
                format!(
                    "The upload was created using the {} checksum mode. The complete request must use the \
                     same checksum mode.",
                    names::checksum_type(*composite)
                ),
            ),
            E::PartWithoutChecksum { number, name } => {
                let name = name.to_ascii_lowercase();
                let text = format!(
                    "The {name} you specified for part {number} did not match what we received."
                );
                S3Error::with_reason(Code::BadDigest, text, sentence(&error.to_string()))
            }
            E::PreconditionFailed => S3Error::of(Code::PreconditionFailed),
            E::Conflict => S3Error::of(Code::OperationAborted),
            E::Unavailable { action: "read" | "list" | "read buckets and users", .. }
            | E::Unreadable { .. }
            | E::Lost { .. } => {
                let text = format!("{} {}", sentence(&error.to_string()), Self::RESCUE_ADVICE);
                Self::new(Code::ServiceUnavailable, text)
            }
            E::Unavailable { .. } => with_text(Code::ServiceUnavailable),
            E::NotUpgraded { .. } | E::NotLoaded { .. } => with_text(Code::ServiceUnavailable),
            // `mc` would retry a 503 for over a minute before it shows the message.
            E::RevocationPending => with_text(Code::RevocationPending),
            E::Decompression => with_text(Code::InternalError),
            E::Transformed { .. } => with_text(Code::NotImplemented),
            E::Minio(_) | E::TakeoverDelayed(_) => with_text(Code::ServiceUnavailable),
            E::Takeover(_)
            | E::Reshape(_)
            | E::DriveOrder(_)
            | E::InactiveCopy
            | E::Backup { is_temporary: false, .. } => with_text(Code::InvalidRequest),
            E::Backup { .. } => with_text(Code::ServiceUnavailable),
            E::Tier { tier, reason } => {
                tracing::warn!(tier, reason, "request to a remote tier failed");
                let text =
                    format!("A request to tier {tier} failed; see the server log for the cause.");
                S3Error::new(Code::ServiceUnavailable, text)
            }
            E::Encryption(fault) => fault.clone().into(),
            // `mc` knows it by this text.
            E::Protected { .. } => S3Error::with_reason(
                Code::AccessDenied,
                "Object is WORM protected and cannot be overwritten",
                sentence(&error.to_string()),
            ),
            E::LockNeedsVersions | E::ReplicationNeedsVersions => {
                with_text(Code::InvalidBucketState)
            }
            E::BucketUnreadable | E::RulesUnreadable | E::ReplicationUnreadable => {
                with_text(Code::InternalError)
            }
            E::TagsTooLarge { .. } => with_text(Code::InvalidTag),
            E::InvalidAnnex(_) => with_text(Code::InvalidRequest),
            E::Full { .. } => with_text(Code::StorageFull),
            E::Unknown { is_full, .. } => S3Error::new(
                if *is_full { Code::StorageFull } else { Code::ServiceUnavailable },
                format!(
                    "{} The operation may or may not have taken effect.",
                    sentence(&error.to_string())
                ),
            ),
            E::Body(source) => source.clone().into(),
            E::Overloaded | E::Busy | E::BucketClosing | E::Moved => with_text(Code::SlowDown),
        }
    }
}

impl From<basalt_store::EncryptionError> for S3Error {
    fn from(fault: basalt_store::EncryptionError) -> Self {
        use basalt_store::EncryptionError as F;
        let reason = sentence(&fault.to_string());
        let (code, text) = match fault {
            F::NoMasterKey => {
                (Code::NotImplemented, "Server side encryption specified but KMS is not configured")
            }
            F::KeyLacks => (
                Code::InvalidRequest,
                "The object was stored using a form of Server Side Encryption. The correct parameters must be \
                 provided to retrieve the object.",
            ),
            F::InVain => (
                Code::InvalidRequest,
                "The encryption parameters are not applicable to this object.",
            ),
            F::WrongKey => (Code::AccessDenied, "Access Denied."),
            F::OtherMasterKey { .. } => return Self::new(Code::KmsKeyNotFound, reason),
            F::Blocked => return Self::new(Code::AccessDenied, reason),
            F::WrappedOtherwise
            | F::NeedsService { .. }
            | F::OtherDefaultKey { .. }
            | F::TooManyLostKeys { .. } => {
                return Self::new(Code::ServiceUnavailable, reason);
            }
            F::Service(error) => {
                use basalt_sets::key_service::KeyServiceErrorKind as K;
                let code = match error.kind {
                    K::NoSuchKey => Code::KmsKeyNotFound,
                    K::Refused | K::Mismatch | K::KeyExists => Code::KmsKeyDisabled,
                    K::Unavailable => Code::ServiceUnavailable,
                };
                return Self::new(code, reason);
            }
            F::Altered => return Self::new(Code::InternalError, reason),
        };
        Self::with_reason(code, text, reason)
    }
}

impl From<identity::Error> for S3Error {
    fn from(error: identity::Error) -> Self {
        match error {
            identity::Error::Store(error) => error.into(),
            other => {
                tracing::error!("identity lookup failed: {other}");
                let text = "The identity lookup failed; see the server log for the cause.";
                Self::new(Code::InternalError, text)
            }
        }
    }
}

impl From<providers::Error> for S3Error {
    fn from(error: providers::Error) -> Self {
        match error {
            providers::Error::Expired => {
                Self::new(Code::ExpiredToken, sentence(&error.to_string()))
            }
            providers::Error::Refused(text) => {
                Self::new(Code::InvalidParameterValue, sentence(&text))
            }
            providers::Error::Unanswered(reason) => {
                tracing::error!(%reason, "sign-in through an identity provider is unavailable");
                let text = "The identity provider did not return a valid response; see the \
                    server log for the cause.";
                Self::new(Code::ServiceUnavailable, text)
            }
        }
    }
}

impl From<SourceError> for S3Error {
    fn from(error: SourceError) -> Self {
        use SourceError as E;
        let reason = || sentence(&error.to_string());
        let with_text = |code| Self::new(code, reason());
        match &error {
            E::Malformed(LINE_TOO_LONG) => with_text(Code::IncompleteBody),
            E::Trailers(TOO_MANY_TRAILERS) => with_text(Code::MalformedTrailer).about_limit(),
            E::Incomplete | E::Malformed(_) => {
                let text = "The request body terminated unexpectedly";
                Self::with_reason(Code::IncompleteBody, text, reason())
            }
            E::TooLong | E::TooShort => {
                let text = "You did not provide the number of bytes specified by the Content-Length HTTP \
                            header";
                Self::with_reason(Code::IncompleteBody, text, reason())
            }
            E::TooLarge { bytes_max } => with_text(Code::EntityTooLarge)
                .about_limit()
                .with("MaxSizeAllowed", bytes_max.to_string()),
            E::BadDigest { name, stated, found } => {
                // S3 writes this one in two ways.
                let stated = if *name == CONTENT_MD5 { hex(stated) } else { BASE64.encode(stated) };
                Self::new(Code::BadDigest, bad_digest(name))
                    .with("ExpectedDigest", stated)
                    .with("CalculatedDigest", BASE64.encode(found))
            }
            E::PayloadHashMismatch { signed, found } => Self::of(Code::PayloadHashMismatch)
                .with("ClientComputedContentSHA256", hex(signed))
                .with("S3ComputedContentSHA256", hex(found)),
            E::ChunkSignatureMismatch => with_text(Code::SignatureDoesNotMatch),
            E::Trailer(_) | E::Trailers(_) => with_text(Code::MalformedTrailer),
            E::TrailerValue(name) => {
                let text = format!("Value for {name} trailing header is invalid.");
                Self::new(Code::InvalidRequest, text)
            }
            E::Tarball(_) => with_text(Code::BadRequest),
            E::TimedOut => with_text(Code::RequestTimeout),
        }
    }
}

/// Each of S3's two texts, for a Content-MD5 and for an x-amz-checksum.
fn bad_digest(name: &str) -> String {
    match name {
        CONTENT_MD5 => format!("The {name} you specified did not match what we received."),
        _ => format!("The {name} you specified did not match the calculated checksum."),
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut hex = String::with_capacity(2 * bytes.len());
    hex_into(bytes, &mut hex);
    hex
}

/// Error texts are phrases; S3's messages are sentences.
fn sentence(phrase: &str) -> String {
    let mut sentence = String::with_capacity(phrase.len() + 1);
    let mut characters = phrase.chars();
    sentence.extend(characters.next().map(|first| first.to_ascii_uppercase()));
    sentence.push_str(characters.as_str());
    sentence.push('.');
    sentence
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{SetIndex, VersionId};

    use super::*;

    #[test]
    fn quorum_loss_names_the_set_and_what_is_missing() {
        let error =
            basalt_store::Error::Unavailable { set: SetIndex(3), action: "write", short_by: 2 };
        let failure = S3Error::from(error);
        assert_eq!(failure.code.status().as_u16(), 503);
        assert_eq!(
            failure.message,
            "Erasure set 4 cannot write: no quorum, 2 more drive(s) must be online."
        );
        assert_eq!(failure.code.name(), "ServiceUnavailable");
    }

    #[test]
    fn every_error_of_the_object_layer_has_its_code() {
        use basalt_store::Error as E;
        let set = SetIndex(0);
        let bad_digest = SourceError::BadDigest { name: "CRC32", stated: vec![1], found: vec![2] };
        let payload_hash = SourceError::PayloadHashMismatch { signed: [1; 32], found: [2; 32] };
        let expected = [
            (E::NoSuchBucket, 404, "NoSuchBucket"),
            (E::BucketExists, 409, "BucketAlreadyOwnedByYou"),
            (E::BucketNotEmpty, 409, "BucketNotEmpty"),
            (E::NoSuchKey, 404, "NoSuchKey"),
            (E::NoSuchVersion, 404, "NoSuchVersion"),
            (E::Deleted { marker: VersionName::Null }, 404, "NoSuchKey"),
            (E::IsMarker { marker: VersionName::Null, modified_ms: 0 }, 405, "MethodNotAllowed"),
            (E::NoSuchUpload, 404, "NoSuchUpload"),
            (E::InvalidPart { number: 1 }, 400, "InvalidPart"),
            (E::InvalidPartOrder, 400, "InvalidPartOrder"),
            (E::PartTooSmall { number: 1, bytes: 1, bytes_min: 2 }, 400, "EntityTooSmall"),
            (E::SizeDiffers { stated: 1, found: 2 }, 400, "InvalidRequest"),
            (E::ChecksumTypeDiffers { composite: true }, 400, "InvalidRequest"),
            (E::PartWithoutChecksum { number: 1, name: "SHA1" }, 400, "BadDigest"),
            (E::PreconditionFailed, 412, "PreconditionFailed"),
            (E::Conflict, 409, "OperationAborted"),
            (E::RevocationPending, 409, "XBasaltRevocationPending"),
            (E::Full { set }, 507, "XMinioStorageFull"),
            (E::QuotaExceeded { bytes_max: 1 }, 400, "XMinioAdminBucketQuotaExceeded"),
            (E::unknown(set), 503, "ServiceUnavailable"),
            (E::Unreadable { set, short_by: 1 }, 503, "ServiceUnavailable"),
            (E::Lost { set, version: VersionId(1) }, 503, "ServiceUnavailable"),
            (E::Overloaded, 503, "SlowDown"),
            (E::Busy, 503, "SlowDown"),
            (E::Moved, 503, "SlowDown"),
            (E::BucketClosing, 503, "SlowDown"),
            (E::Body(SourceError::Incomplete), 400, "IncompleteBody"),
            (E::Body(SourceError::TooLong), 400, "IncompleteBody"),
            (E::Body(SourceError::TooShort), 400, "IncompleteBody"),
            (E::Body(SourceError::TooLarge { bytes_max: 1 }), 400, "EntityTooLarge"),
            (E::Body(SourceError::Malformed("it is")), 400, "IncompleteBody"),
            (E::Body(SourceError::Trailers("they are")), 400, "MalformedTrailerError"),
            (E::Body(SourceError::TrailerValue("x-amz-checksum-md5")), 400, "InvalidRequest"),
            (E::Body(bad_digest), 400, "BadDigest"),
            (E::Body(payload_hash), 400, "XAmzContentSHA256Mismatch"),
            (E::Body(SourceError::ChunkSignatureMismatch), 403, "SignatureDoesNotMatch"),
            (E::Body(SourceError::Tarball("it is empty")), 400, "BadRequest"),
            (E::Body(SourceError::TimedOut), 400, "RequestTimeout"),
        ];
        for (error, status, name) in expected {
            let failure = S3Error::from(error);
            assert_eq!((failure.code.status().as_u16(), failure.code.name()), (status, name));
            assert!(!failure.message.is_empty(), "{name}");
        }
    }

    #[test]
    fn the_document_escapes_what_the_client_sent() {
        let failure = S3Error::new(Code::NoSuchKey, "No <such> key.");
        let xml = failure.document("/b/<k>&\u{1}", "ID", "HOST");
        assert!(xml.contains("<Message>The specified key does not exist.</Message>"), "{xml}");
        assert!(xml.contains("<Reason>No &lt;such&gt; key.</Reason>"), "{xml}");
        assert!(xml.contains("<Resource>/b/&lt;k&gt;&amp;&#x1;</Resource>"), "{xml}");
    }
}
