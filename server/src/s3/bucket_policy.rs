//! Handles bucket policy requests. A policy is stored and returned byte for byte, unless only its
//! compact form fits.
//!
//! Where S3 and MinIO respond differently to a PUT, MinIO's clients (`mc`, its consoles and SDKs)
//! get MinIO's response. Authorization and the meaning of a policy never depend on the client.

use crate::s3::bucket::BucketApi;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http_body::Body;

use super::Server;
use super::answer::{self, Answer};
use super::auth::Authorized;
use super::body::document_within;
use super::error::{Code, Failure};
use super::request::Request;
use super::watch::Watch;
use super::xml::Writer;
use crate::encoding;
use crate::policy::{Flaw, Home, Json, POLICY_BYTES_MAX, Policy, compact};

/// The setting of a bucket that holds its policy.
pub(super) const POLICY: &str = "policy";
/// Longest policy with its white space.
const BODY_BYTES_MAX: usize = 128 << 10;

impl BucketApi {
    pub(crate) async fn get_bucket_policy(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer, Failure> {
        let kept = self.store.bucket_setting(request.bucket(), POLICY).await?;
        let kept = kept.ok_or_else(|| Failure::of(Code::NoSuchBucketPolicy))?;
        let mut answer = answer::text(String::from_utf8_lossy(&kept).into_owned());
        answer::set(&mut answer, CONTENT_TYPE, "application/json");
        Ok(answer)
    }

    pub(crate) async fn put_bucket_policy<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &Watch,
    ) -> Result<Answer, Failure> {
        let bucket = request.bucket();
        let long = || too_large(BODY_BYTES_MAX, "with");
        let text = document_within(BODY_BYTES_MAX, long, request, authorized, body, watch).await?;
        match request.header("user-agent").is_some_and(|agent| agent.starts_with("MinIO ")) {
            true => self.set_policy_as_minio(bucket, text).await?,
            false => self.set_policy(bucket, text).await?,
        }
        Ok(answer::empty(StatusCode::NO_CONTENT))
    }

    /// Sets a policy as MinIO does. A document without statements deletes the policy, which is how
    /// consoles make a bucket private. Errors give their cause in Message, the only field that
    /// these clients show.
    pub(crate) async fn set_policy_as_minio(
        &self,
        bucket: &str,
        text: Bytes,
    ) -> Result<(), Failure> {
        if has_no_statements(&text) {
            return Ok(self.store.set_bucket_setting(bucket, POLICY, None).await?);
        }
        self.set_policy(bucket, text).await.map_err(|mut failure| {
            if let Some(reason) = failure.detail("Reason") {
                failure.message = reason.to_owned().into();
            }
            failure
        })
    }

    /// Puts a bucket under the policy that a document is.
    async fn set_policy(&self, bucket: &str, text: Bytes) -> Result<(), Failure> {
        self.store.bucket(bucket).await?;
        let malformed = |flaw: Flaw| {
            let reason = format!("The policy is not valid: {}.", flaw.reason);
            let text = flaw.summary.unwrap_or_else(|| reason.clone());
            Failure::told(Code::MalformedPolicy, text, reason)
        };
        // Kept as plain UTF-8, which clients and all releases read.
        let text = encoding::decode(&text).map_err(|error| malformed(error.to_string().into()))?;
        let text = Bytes::from(text);
        if compact(&text).count() > POLICY_BYTES_MAX {
            return Err(too_large(POLICY_BYTES_MAX, "without"));
        }
        let policy = Policy::accept(&text, Home::Bucket(bucket)).map_err(malformed)?;
        if policy.is_public() && self.auth.public_access(bucket).await?.blocks_policy {
            let text = "The bucket's public access block does not allow public policies.";
            return Err(Failure::new(Code::AccessDenied, text));
        }
        // Nodes of earlier releases count the white space.
        let text = if text.len() > POLICY_BYTES_MAX { compact(&text).collect() } else { text };
        Ok(self.store.set_bucket_setting(bucket, POLICY, Some(text)).await?)
    }

    pub(crate) async fn delete_bucket_policy(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer, Failure> {
        self.store.set_bucket_setting(request.bucket(), POLICY, None).await?;
        Ok(answer::empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn bucket_policy_status(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer, Failure> {
        let bucket = request.bucket();
        let is_public = match self.store.bucket_setting(bucket, POLICY).await? {
            None => false,
            // One that is not understood allows nothing.
            Some(text) => {
                Policy::parse(&text, Home::Bucket(bucket)).is_ok_and(|policy| policy.is_public())
            }
        };
        let mut xml = Writer::s3("PolicyStatus");
        xml.text("IsPublic", if is_public { "true" } else { "false" });
        Ok(answer::xml(xml.finish()))
    }
}

fn too_large(bytes_max: usize, with: &str) -> Failure {
    let text = format!("A policy may have at most {bytes_max} bytes {with} white space.");
    Failure::new(Code::EntityTooLarge, text).with("MaxSizeAllowed", bytes_max.to_string())
}

/// Whether a document says so, and nothing else: a misspelt element must not end a policy.
fn has_no_statements(text: &[u8]) -> bool {
    let Ok(Json::Object(mut members)) = Json::parse(text) else { return false };
    members.retain(|(name, _)| !matches!(name.as_str(), "Version" | "Id" | "ID"));
    let none = [Json::Null, Json::List(Vec::new())];
    matches!(&members[..], [(name, value)] if name == "Statement" && none.contains(value))
}

#[cfg(test)]
mod tests {
    use crate::s3::testing::world::{Response, World, refused, world};

    const MC: &str = "MinIO (linux; amd64) minio-go/v7.0.91 mc/RELEASE";
    const PUBLIC: &str = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
        "Action": ["s3:ListAllMyBuckets", "s3:ListBucket"], "Resource": "arn:aws:s3:::bucket"}]}"#;

    fn put(world: &World, agent: &str, policy: &str) -> Response {
        world.ask("PUT", "/bucket?policy", &[("user-agent", agent)], policy.as_bytes())
    }

    #[test]
    fn clients_that_show_the_message_alone_find_the_cause_there() {
        let (world, policy) = (world(), PUBLIC.replace("s3:ListBucket", "s3:Lost"));
        assert_eq!(put(&world, "Boto3", &policy).element("Message"), "Policy has invalid action");
        let told = put(&world, MC, &policy);
        refused(&told, 400, "MalformedPolicy");
        assert!(told.element("Message").contains("s3:Lost"), "{}", told.text());
    }

    #[test]
    fn tools_for_minio_make_a_bucket_public_and_private() {
        let world = world();
        let status = |path| world.ask_unsigned("GET", path, &[], b"").status;
        for none in ["[]", "null"] {
            let private = format!(r#"{{"Version": "2012-10-17", "Statement": {none}}}"#);
            assert_eq!(put(&world, MC, PUBLIC).status, 204);
            refused(&put(&world, "Boto3", &private), 400, "MalformedPolicy");
            refused(&put(&world, MC, &private.replace("ment", "ments")), 400, "MalformedPolicy");
            assert_eq!((status("/bucket"), status("/")), (200, 403));
            assert_eq!(put(&world, MC, &private).status, 204);
            assert_eq!(status("/bucket"), 403);
        }
    }
}
