//! Handles bucket policy requests. A policy is stored and returned byte for byte, unless only its
//! compact form fits.
//!
//! Where S3 and MinIO respond differently to a PUT, MinIO's clients (`mc`, its consoles and SDKs)
//! get MinIO's response. Authorization and the meaning of a policy never depend on the client.

use basalt_encoding::text_encoding;
use basalt_encoding::xml::Writer;
use basalt_iam::policy::{
    AnonymousAccess, Grant, Json, POLICY_BYTES_MAX, Policy, PolicyError, PolicyOwner, compact,
};
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http_body::Body;
use serde_json::json;

use super::BucketApi;
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::document_within;
use crate::protocol::configuration::POLICY;
use crate::protocol::request::{Request, check_key};
use crate::protocol::response::{self, S3Response};

/// Longest policy with its white space.
const BODY_BYTES_MAX: usize = 128 << 10;
/// With this parameter, GetBucketPolicy returns what the policy leaves open below a prefix.
const ANONYMOUS_ACCESS: &str = "x-basalt-anonymous-access";

impl BucketApi {
    pub(crate) async fn get_bucket_policy(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let kept = self.store.buckets().setting(request.bucket(), POLICY).await?;
        let text = match (request.parameter(ANONYMOUS_ACCESS), kept) {
            (Some(prefix), kept) => self.anonymous_access(request.bucket(), prefix, kept).await?,
            (None, Some(kept)) => String::from_utf8_lossy(&kept).into_owned(),
            (None, None) => return Err(S3Error::of(Code::NoSuchBucketPolicy)),
        };
        let mut answer = response::text(text);
        response::set(&mut answer, CONTENT_TYPE, "application/json");
        Ok(answer)
    }

    /// The document from which the client and the console learn whether a prefix is public.
    async fn anonymous_access(
        &self,
        bucket: &str,
        prefix: &str,
        policy: Option<Bytes>,
    ) -> Result<String, S3Error> {
        check_key(prefix.as_bytes())?;
        // A policy that cannot be parsed allows nothing.
        let policy = policy.and_then(|text| self.auth.policies.read(bucket, text).ok());
        let is_blocked = policy.as_ref().is_some_and(|policy| policy.is_public())
            && self.auth.public_access(bucket).await?.restricts;
        let access = match policy.filter(|_| !is_blocked) {
            Some(policy) => policy.anonymous_access(bucket, prefix, self.auth.dialect()),
            None => AnonymousAccess::default(),
        };
        let describe = |grant: &Grant| {
            json!({
                "resource": grant.resource,
                "actions": Vec::from_iter(grant.actions.iter().map(ToString::to_string)),
                "reads": grant.reads(),
                "writes": grant.writes(),
                "isConditional": grant.is_conditional,
                "coversPrefix": grant.covers_prefix,
            })
        };
        let described = json!({
            "permission": access.permission(),
            "isBlocked": is_blocked,
            "isKeyReadable": access.is_key_readable,
            "grants": Vec::from_iter(access.grants.iter().map(describe)),
        });
        Ok(json!({ "anonymousAccess": described }).to_string())
    }

    pub(crate) async fn put_bucket_policy<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let bucket = request.bucket();
        let long = || too_large(BODY_BYTES_MAX, "with");
        let text = document_within(BODY_BYTES_MAX, long, request, authorized, body, watch).await?;
        match request.header("user-agent").is_some_and(|agent| agent.starts_with("MinIO ")) {
            true => self.set_policy_as_minio(bucket, text).await?,
            false => self.set_policy(bucket, text).await?,
        }
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    /// Sets a policy as MinIO does. A document without statements deletes the policy, which is how
    /// consoles make a bucket private. Errors give their cause in Message, the only field that
    /// these clients show.
    pub async fn set_policy_as_minio(&self, bucket: &str, text: Bytes) -> Result<(), S3Error> {
        if has_no_statements(&text) {
            return Ok(self.store.buckets().remove_policy(bucket).await?);
        }
        self.set_policy(bucket, text).await.map_err(|mut failure| {
            if let Some(reason) = failure.detail("Reason") {
                failure.message = reason.to_owned().into();
            }
            failure
        })
    }

    /// Validates a policy document and stores it as the bucket's policy.
    async fn set_policy(&self, bucket: &str, text: Bytes) -> Result<(), S3Error> {
        self.store.buckets().get(bucket).await?;
        let (policy, text) = validate(bucket, &text)?;
        if policy.is_public() && self.auth.public_access(bucket).await?.blocks_policy {
            let text = "The bucket's public access block does not allow public policies.";
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        Ok(self.store.buckets().set_setting(bucket, POLICY, Some(text)).await?)
    }

    pub(crate) async fn delete_bucket_policy(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.store.buckets().remove_policy(request.bucket()).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn bucket_policy_status(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let bucket = request.bucket();
        let is_public = match self.store.buckets().setting(bucket, POLICY).await? {
            None => false,
            // A policy that cannot be parsed allows nothing.
            Some(text) => Policy::parse(&text, PolicyOwner::Bucket(bucket))
                .is_ok_and(|policy| policy.is_public()),
        };
        let mut xml = Writer::s3("PolicyStatus");
        xml.text("IsPublic", if is_public { "true" } else { "false" });
        Ok(response::xml(xml.finish()))
    }
}

/// Returns the policy and its stored form.
pub(super) fn validate(bucket: &str, text: &[u8]) -> Result<(Policy, Bytes), S3Error> {
    let malformed = |flaw: PolicyError| {
        let reason = format!("The policy is not valid: {}.", flaw.reason);
        let text = flaw.summary.unwrap_or_else(|| reason.clone());
        S3Error::with_reason(Code::MalformedPolicy, text, reason)
    };
    // Kept as plain UTF-8, which clients and all releases read.
    let text = text_encoding::decode(text).map_err(|error| malformed(error.to_string().into()))?;
    let text = Bytes::from(text);
    if compact(&text).count() > POLICY_BYTES_MAX {
        return Err(too_large(POLICY_BYTES_MAX, "without"));
    }
    let policy = Policy::accept(&text, PolicyOwner::Bucket(bucket)).map_err(malformed)?;
    // Nodes of earlier releases count the white space.
    let text = if text.len() > POLICY_BYTES_MAX { compact(&text).collect() } else { text };
    Ok((policy, text))
}

fn too_large(bytes_max: usize, with: &str) -> S3Error {
    let text = format!("A policy may have at most {bytes_max} bytes {with} white space.");
    S3Error::new(Code::EntityTooLarge, text)
        .about_limit()
        .with("MaxSizeAllowed", bytes_max.to_string())
}

/// Whether a document has an empty `Statement` and no unknown element. A misspelt element must not delete a policy.
pub(super) fn has_no_statements(text: &[u8]) -> bool {
    let Ok(Json::Object(mut members)) = Json::parse(text) else { return false };
    members.retain(|(name, _)| !matches!(name.as_str(), "Version" | "Id" | "ID"));
    let none = [Json::Null, Json::List(Vec::new())];
    matches!(&members[..], [(name, value)] if name == "Statement" && none.contains(value))
}
