//! Keeps the signed parts of an admin request so that it can be authorized again.
//!
//! Invariant: a client cannot keep a revoked permission by prolonging a request body or a streamed
//! response.

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_iam::policy::Action;
use basalt_net::mailbox::Mailbox;
use basalt_s3::auth::{Administrator, Arrival, Head};
use basalt_s3::error::Failure;
use basalt_s3::protocol::target::Target;
use http::{HeaderMap, Method};

use super::AdminApi;

pub struct Signed {
    pub(super) method: Method,
    pub(super) target: Target,
    pub(super) headers: HeaderMap,
    pub(super) body_sha256: Option<String>,
    pub(super) arrival: Arrival,
}

impl AdminApi {
    /// Authenticates the request against the current keys and policies. Only the signature's age is
    /// measured at arrival.
    pub async fn administrator(&self, signed: &Signed) -> Result<Administrator, Failure> {
        let mut head = Head {
            method: signed.method.as_str(),
            target: &signed.target,
            headers: &signed.headers,
            body_sha256: signed.body_sha256.as_deref(),
            claimant: None,
        };
        let claimant = self.auth.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        self.auth.gate.administrator(&head, signed.arrival, self.store.runtime().wall().0)
    }

    /// Fails unless the signer is currently allowed one of `actions`.
    pub(super) async fn may_still(
        &self,
        signed: &Signed,
        actions: &[Action],
    ) -> Result<(), Failure> {
        let administrator = self.administrator(signed).await?;
        Ok(administrator.asking(|asking| asking.check(actions))?)
    }
}
