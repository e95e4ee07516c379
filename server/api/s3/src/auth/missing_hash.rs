//! Handles version 4 signatures without `x-amz-content-sha256`, as curl before version 8 sends
//! them.
//!
//! These signatures cover the body's hash, except that `curl -T` always signs the hash of an empty
//! body. Such an upload is treated as `UNSIGNED-PAYLOAD`, by policies too. It is accepted only if
//! it looks exactly like that curl's request, because a signature intended for an empty body is
//! identical.

use http::header::USER_AGENT;

use super::signature_fields::header_fields;
use super::{AuthHead, Authenticated, Authenticator, Kind, Purpose};
use crate::error::{Code, S3Error};
use crate::protocol::operation::Operation;
use crate::protocol::payload::Payload;
use crate::protocol::signature::sigv4::UNSIGNED_PAYLOAD;

const OF_NO_BODY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
const MISMATCH: &str = "Without a header x-amz-content-sha256 the signature has to cover the hash of the body that \
    was sent. Check the secret key; with curl send a document by --data-binary, or add -H \
    'x-amz-content-sha256: UNSIGNED-PAYLOAD'.";
const TOO_LONG: &str =
    "Without x-amz-content-sha256, the body of this kind of request may have at most 64 KiB.";

impl Authenticator {
    /// Whether verification must wait for the hash of a non-empty body. Fails for any other fault
    /// in the head: syntax, time, region or access key.
    pub fn awaits_hash(
        &self,
        head: &AuthHead<'_>,
        now_ms: u64,
        is_administration: bool,
    ) -> Result<bool, S3Error> {
        let Kind::HeaderV4(fields) = Kind::of(head) else { return Ok(false) };
        let purpose = if is_administration { Purpose::Administration } else { Purpose::Objects };
        match self.header_over(OF_NO_BODY, head, fields, now_ms, purpose) {
            Ok(_) if purpose == Purpose::Objects && is_file_of_curl(head, fields) => Ok(false),
            Ok(_) => Err(S3Error::new(Code::SignatureDoesNotMatch, MISMATCH)),
            Err(failure) if failure.code == Code::SignatureDoesNotMatch => Ok(true),
            Err(failure) => Err(failure),
        }
    }

    pub(super) fn header_without_hash(
        &self,
        head: &AuthHead<'_>,
        fields: &str,
        now_ms: u64,
        purpose: Purpose,
    ) -> Result<Authenticated, S3Error> {
        let over = |content| self.header_over(content, head, fields, now_ms, purpose);
        let refusal = match head.body_sha256.map(over) {
            Some(Err(mut failure)) if failure.code == Code::SignatureDoesNotMatch => {
                failure.message = MISMATCH.into();
                failure
            }
            Some(outcome) => return outcome,
            None => S3Error::new(Code::InvalidRequest, TOO_LONG),
        };
        if purpose != Purpose::Objects || !is_file_of_curl(head, fields) {
            return Err(refusal);
        }
        match over(OF_NO_BODY) {
            Ok(signed) => {
                let hoisted =
                    vec![("x-amz-content-sha256".to_owned(), UNSIGNED_PAYLOAD.to_owned())];
                Ok(Authenticated { payload: Payload::Unsigned, hoisted, ..signed })
            }
            Err(failure) if failure.code == Code::SignatureDoesNotMatch => Err(refusal),
            Err(failure) => Err(failure),
        }
    }
}

/// One whole object: no part, tarball or document, and no folder, behind whose name curl would put that of its file.
fn is_file_of_curl(head: &AuthHead<'_>, fields: &str) -> bool {
    // The user agent is no security check. It only keeps bugs of other clients from going
    // unnoticed.
    let is_curl =
        head.headers.get(USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(b"curl/7."));
    // curl signs the first two, and those that its user gives. Any other may say that there is no body.
    let is_plain = |name: &str| {
        matches!(name, "host" | "x-amz-date" | "content-type" | "x-amz-security-token")
            || name.starts_with("x-amz-meta-")
    };
    is_curl
        && head.method == "PUT"
        && head.target.query.iter().next().is_none()
        && head.target.key.as_ref().is_some_and(|key| !key.ends_with(b"/"))
        && header_fields(fields).is_ok_and(|[_, names, _]| names.split(';').all(is_plain))
        && matches!(
            Operation::of(&http::Method::PUT, head.target, head.headers),
            Ok(Operation::PutObject)
        )
}
