//! Keeps the signed parts of an admin request so that it can be authorized again.
//!
//! Invariant: a client cannot keep a revoked permission by prolonging a request body or a streamed
//! response.

use basalt_engine::seam::{Clock, WallMs};
use basalt_iam::policy::Action;
use basalt_s3::auth::{Administrator, Arrival, AuthHead};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Target;
use http::{HeaderMap, Method};

use super::AdminApi;

pub struct SignedAdminRequest {
    pub(super) method: Method,
    pub(super) target: Target,
    pub(super) headers: HeaderMap,
    pub(super) body_sha256: Option<String>,
    pub(super) arrival: Arrival,
}

impl AdminApi {
    /// Authenticates the request against the current keys and policies. Only the signature's age is
    /// measured at arrival.
    pub async fn administrator(
        &self,
        signed: &SignedAdminRequest,
    ) -> Result<Administrator, S3Error> {
        let mut head = AuthHead {
            method: signed.method.as_str(),
            target: &signed.target,
            headers: &signed.headers,
            body_sha256: signed.body_sha256.as_deref(),
            claimant: None,
        };
        let claimant = self.auth.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        let now = self.store.runtime().times().nearest(WallMs(signed.arrival.now_ms));
        self.auth.authenticator.administrator(&head, signed.arrival, now.0)
    }

    /// Fails unless the signer is currently allowed one of `actions`.
    pub(super) async fn reauthorize(
        &self,
        signed: &SignedAdminRequest,
        actions: &[Action],
    ) -> Result<(), S3Error> {
        let administrator = self.administrator(signed).await?;
        Ok(administrator.asking(|asking| asking.check(actions))?)
    }
}
