//! Limits a server in a rescue to root's S3 reads. The stored users and policies may be out of
//! date, and nothing can be written.

use basalt_s3::auth::AuthHead;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::target::Target;
use http::{HeaderMap, Method, Uri};

use super::Server;
use crate::sts;
use crate::sts::browser::Step;

impl Server {
    pub fn limit_to_rescue(&self) {
        self.inner.is_rescue.set(true);
    }

    /// The S3 API verifies the signature afterwards.
    pub(super) fn admit_to_rescue(
        &self,
        (method, uri, headers): (&Method, &Uri, &HeaderMap),
        hosted: Option<String>,
    ) -> Result<(), S3Error> {
        let is_other_api = self.is_administration(uri, headers)
            || hosted.is_none()
                && (sts::is_sts_request(method, uri, headers)
                    || Step::of(method, uri).is_some()
                    || basalt_iceberg::is_catalog_path(uri.path()));
        if is_other_api || !matches!(*method, Method::GET | Method::HEAD) {
            let text = "The server runs with --rescue, and serves only S3 reads.";
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        let (method, target) = (method.as_str(), &Target::of(hosted, uri)?);
        let head = AuthHead { method, target, headers, body_sha256: None, claimant: None };
        if head.access_key() != Some(self.inner.identities.root()) {
            let text = "The server runs with --rescue, and serves only the root user.";
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        Ok(())
    }

    /// Replaces advice about quorums and replaced drives, which does not apply to a rescue.
    pub(super) fn explain_rescue(&self, failure: S3Error) -> S3Error {
        if !self.inner.is_rescue.get() || !failure.message.contains(S3Error::RESCUE_ADVICE) {
            return failure;
        }
        let text = "The drives of this rescue have too few intact shards of the object, or are \
                    still being read; the server's report names what is lost.";
        S3Error::new(failure.code, text)
    }
}
