//! A call of administration as it was signed, kept so that it can be decided anew.
//!
//! Invariant: what the client can make last, a body or an answer that goes on, gives it no right that it has lost
//! meanwhile.

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use http::{HeaderMap, Method};

use crate::policy::Action;
use crate::s3::Server;
use crate::s3::auth::{Administrator, Arrival, Head};
use crate::s3::error::Failure;
use crate::s3::target::Target;

pub(super) struct Signed {
    pub(super) method: Method,
    pub(super) target: Target,
    pub(super) headers: HeaderMap,
    pub(super) body_sha256: Option<String>,
    pub(super) arrival: Arrival,
}

impl<M: Mailbox, R: Runtime> Server<M, R> {
    /// Who has signed it, by the keys and policies of now. Only the age of the signature is that of its arrival.
    pub(super) async fn administrator(&self, signed: &Signed) -> Result<Administrator, Failure> {
        let mut head = Head {
            method: signed.method.as_str(),
            target: &signed.target,
            headers: &signed.headers,
            body_sha256: signed.body_sha256.as_deref(),
            claimant: None,
        };
        let claimant = self.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        self.inner.gate.administrator(&head, signed.arrival, self.inner.runtime.wall().0)
    }

    /// Fails unless whoever has signed it may do one of `actions` now.
    pub(super) async fn may_still(
        &self,
        signed: &Signed,
        actions: &[Action],
    ) -> Result<(), Failure> {
        let administrator = self.administrator(signed).await?;
        Ok(administrator.asking(|asking| asking.check(actions))?)
    }
}
