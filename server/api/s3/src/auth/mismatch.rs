//! Builds signature errors with S3's diagnostic fields, such as the string to sign and the server
//! time, so that clients can compare them with their own.
//!
//! The fields never include values that a proxy may have added: listing a header as signed must not
//! reveal its value.

use std::fmt::Write;

use basalt_encoding::date;

use super::SKEW_MS_MAX;
use crate::error::{Code, S3Error};
use crate::protocol::signature::sigv4::SignedPartsV4;

/// Headers that clients sign, but for those that begin with `x-amz-`.
const OF_CLIENTS: [&str; 20] = [
    "accept",
    "accept-encoding",
    "amz-sdk-invocation-id",
    "amz-sdk-request",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-md5",
    "content-type",
    "date",
    "expect",
    "expires",
    "host",
    "if-match",
    "if-none-match",
    "range",
    "transfer-encoding",
    "user-agent",
];
/// A key of the client's own, which no log is to hold.
const ENDS_OF_KEYS: [&str; 2] = ["customer-key", "security-token"];

pub(super) fn unknown_key(access_key: &str) -> S3Error {
    S3Error::of(Code::InvalidAccessKeyId).with("AWSAccessKeyId", access_key)
}

pub(super) fn mismatch(access_key: &str, provided: &str) -> S3Error {
    S3Error::of(Code::SignatureDoesNotMatch)
        .with("AWSAccessKeyId", access_key)
        .with("SignatureProvided", provided)
}

/// Adds the text whose signature was expected.
pub(super) fn with_string_to_sign(failure: S3Error, text: &[u8]) -> S3Error {
    failure
        .with("StringToSign", String::from_utf8_lossy(text))
        .with("StringToSignBytes", spaced_hex(text))
}

/// Adds the version 4 canonical request.
pub(super) fn with_canonical_request(failure: S3Error, signed: &SignedPartsV4<'_>) -> S3Error {
    let may_be_shown = signed.header_names.iter().all(|name| is_of_client(name));
    if failure.code != Code::SignatureDoesNotMatch || !may_be_shown {
        return failure;
    }
    let request = signed.canonical_request();
    failure
        .with("CanonicalRequest", String::from_utf8_lossy(&request))
        .with("CanonicalRequestBytes", spaced_hex(&request))
}

/// Whether a signed header's value can be returned without revealing anything new to the client.
pub(super) fn is_of_client(header: &str) -> bool {
    let is_key = ENDS_OF_KEYS.iter().any(|end| header.ends_with(end));
    (header.starts_with("x-amz-") && !is_key) || OF_CLIENTS.contains(&header)
}

/// The error for clock skew. `time` is the timestamp in the request.
pub(super) fn skewed(time: &str, now_ms: u64) -> S3Error {
    let text = format!("The clocks may differ by {} minutes.", SKEW_MS_MAX / 60_000);
    S3Error::new(Code::RequestTimeTooSkewed, text)
        .about_limit()
        .with("RequestTime", time)
        .with("ServerTime", date::iso(now_ms))
        .with("MaxAllowedSkewMilliseconds", SKEW_MS_MAX.to_string())
}

/// The error for an expired presigned URL.
pub(super) fn expired(end_ms: u64, now_ms: u64) -> S3Error {
    S3Error::new(Code::AccessDenied, "Request has expired.")
        .with("Expires", date::iso(end_ms))
        .with("ServerTime", date::iso(now_ms))
}

fn spaced_hex(bytes: &[u8]) -> String {
    let mut hex = String::with_capacity(3 * bytes.len());
    for byte in bytes {
        let blank = if hex.is_empty() { "" } else { " " };
        write!(hex, "{blank}{byte:02x}").expect("a string takes everything");
    }
    hex
}
