//! Authenticates signature version 2, which old clients use, as do some SDKs for presigned URLs.

use basalt_encoding::date;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::lookup::{TOKEN, session_token};
use super::mismatch::{expired, is_of_client, mismatch, skewed, with_string_to_sign};
use super::signature_fields::{NO_DATE, PRESIGN_PARAMETERS, hoisted_headers, single_header};
use super::users::ClaimedIdentity;
use super::{AuthHead, Authenticated, Authenticator, SKEW_MS_MAX, SignatureSource, denied};
use crate::error::{Code, S3Error};
use crate::protocol::context::Identity;
use crate::protocol::form::Form;
use crate::protocol::payload::Payload;
use crate::protocol::signature::sigv2::{self, SignedPartsV2};
use crate::protocol::signature::sigv4;
use crate::protocol::target::parse_decimal;

/// What a link of this version may say in place of headers, beside `x-amz-*`; all of it is signed as the
/// headers are.
const OF_BODY: [&str; 2] = ["content-md5", "content-type"];

impl Authenticator {
    /// `fields` is what follows the name of the algorithm.
    pub(super) fn header_2(
        &self,
        head: &AuthHead<'_>,
        fields: &str,
        now_ms: u64,
    ) -> Result<Authenticated, S3Error> {
        let (access_key, signature) = fields.rsplit_once(':').ok_or_else(|| {
            let text =
                "The authorization header must hold AWS, an access key, ':' and a signature.";
            S3Error::new(Code::InvalidArgument, text)
        })?;
        let own = single_header(head.headers, "x-amz-date")?;
        let common = single_header(head.headers, "date")?;
        let time = own.or(common).unwrap_or_default();
        let signed_at_ms = date::parse_signed(time).ok_or_else(|| denied(NO_DATE))?;
        if now_ms.abs_diff(signed_at_ms) > SKEW_MS_MAX {
            return Err(skewed(time, now_ms));
        }
        let date = if own.is_some() { "" } else { common.unwrap_or_default() };
        let signed =
            SignedPartsV2 { method: head.method, date, target: head.target, headers: head.headers };
        let identity = self.verify_2((access_key, head.claimant), &signed, signature)?;
        let proof = SignatureSource::Header { algorithm: sigv2::ALGORITHM };
        Ok(Authenticated { identity, proof, payload: payload(head.headers)?, hoisted: Vec::new() })
    }

    pub(super) fn presigned_2(
        &self,
        head: &AuthHead<'_>,
        now_ms: u64,
    ) -> Result<Authenticated, S3Error> {
        let parameter = |name: &str| {
            let value = head.target.query.filled(name);
            value.ok_or_else(|| denied(format!("The presigned URL lacks the parameter {name}.")))
        };
        let (access_key, signature) = (parameter("AWSAccessKeyId")?, parameter("Signature")?);
        let date = parameter("Expires")?;
        let expires = parse_decimal(date)
            .ok_or_else(|| denied("Expires must be a number of seconds since 1970."))?;
        let end_ms = expires.saturating_mul(1000);
        if now_ms > end_ms {
            return Err(expired(end_ms, now_ms));
        }
        let mut hoisted = hoisted_headers(&head.target.query);
        for parameter in head.target.query.iter() {
            let name = parameter.name.to_ascii_lowercase();
            if OF_BODY.contains(&name.as_str()) {
                hoisted.push((name, parameter.value.clone()));
            }
        }
        // Signed as a header, though it is none of the request's.
        let token = session_token(head).map(|token| (TOKEN.to_owned(), token.to_owned()));
        let covered: Vec<_> = hoisted.iter().cloned().chain(token).collect();
        let headers = with_hoisted(head.headers, &covered)?;
        let signed =
            SignedPartsV2 { method: head.method, date, target: head.target, headers: &headers };
        let identity = self.verify_2((access_key, head.claimant), &signed, signature)?;
        let proof = SignatureSource::Query { algorithm: sigv2::ALGORITHM, signed_at_ms: None };
        Ok(Authenticated { identity, proof, payload: payload(&headers)?, hoisted })
    }

    /// Authenticates the signer of a POST policy.
    pub(super) fn form_2(
        &self,
        form: &Form,
        policy: &str,
        claimant: Option<&ClaimedIdentity>,
    ) -> Result<Identity, S3Error> {
        if form.fields.iter().any(|(name, _)| PRESIGN_PARAMETERS.contains(&name.as_str())) {
            return Err(S3Error::new(
                Code::InvalidArgument,
                "The form mixes fields of signature versions 2 and 4; use only one version.",
            ));
        }
        let (Some(access_key), Some(signature)) =
            (form.get("awsaccesskeyid"), form.get("signature"))
        else {
            let text = "A signed form needs both of the fields AWSAccessKeyId and signature.";
            return Err(S3Error::new(Code::InvalidArgument, text));
        };
        let has_token = form.get("x-amz-security-token").is_some();
        let (identity, secret) = self.users.find(access_key, claimant, has_token)?;
        match sigv2::verifies(secret, policy.as_bytes(), signature) {
            true => Ok(identity),
            false => Err(with_string_to_sign(mismatch(access_key, signature), policy.as_bytes())),
        }
    }

    fn verify_2(
        &self,
        (access_key, claimant): (&str, Option<&ClaimedIdentity>),
        signed: &SignedPartsV2<'_>,
        signature: &str,
    ) -> Result<Identity, S3Error> {
        let has_token = signed.headers.contains_key("x-amz-security-token");
        let (identity, secret) = self.users.find(access_key, claimant, has_token)?;
        // This header is signed, and no other operation has it: it stands for its subresource, both ways.
        let is_for_attributes = signed.headers.contains_key("x-amz-object-attributes");
        if is_for_attributes && !signed.target.query.has("attributes") {
            return Err(denied(
                "A signature that covers x-amz-object-attributes is valid only with \
                 ?attributes; add that parameter, or sign without the header.",
            ));
        }
        if signed.verifies(secret, signature) {
            return Ok(identity);
        }
        match signed.left_out(secret, signature) {
            Some("attributes") if is_for_attributes => return Ok(identity),
            Some(subresource) => return Err(uncovered(subresource)),
            None => {}
        }
        let failure = mismatch(access_key, signature);
        let names = signed.headers.keys().map(HeaderName::as_str);
        let may_be_shown = names.filter(|name| name.starts_with("x-amz-")).all(is_of_client);
        Err(match may_be_shown {
            true => with_string_to_sign(failure, &signed.string_to_sign("")),
            false => failure,
        })
    }
}

/// Were it taken, a link that lists a bucket, or makes one, would read or change what the bucket is set to.
fn uncovered(subresource: &str) -> S3Error {
    denied(format!(
        "The version 2 signature does not cover ?{subresource}, so it is not valid for this \
         request. Use version 4; in boto3: Config(signature_version='s3v4')."
    ))
}

/// The headers as they were signed. Where a link and a header speak of the same, the header counts here;
/// that they differ is refused when they are merged.
fn with_hoisted(headers: &HeaderMap, hoisted: &[(String, String)]) -> Result<HeaderMap, S3Error> {
    let mut all = headers.clone();
    for (name, value) in hoisted {
        let parsed = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes()));
        let (Ok(header), Ok(value)) = parsed else {
            let text = format!("The parameter {name} is not a valid header.");
            return Err(S3Error::new(Code::InvalidArgument, text));
        };
        all.entry(header).or_insert(value);
    }
    Ok(all)
}

/// This version covers no hash of the body, but a header that states one.
fn payload(headers: &HeaderMap) -> Result<Payload, S3Error> {
    let content = single_header(headers, "x-amz-content-sha256")?;
    Payload::without_key(content.unwrap_or(sigv4::UNSIGNED_PAYLOAD))
}

#[cfg(test)]
mod tests;
