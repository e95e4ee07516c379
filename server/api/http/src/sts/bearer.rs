//! Lets clients of the Iceberg catalog present an OpenID provider's token as a Bearer token.
//!
//! The token is exchanged for temporary credentials, as by `AssumeRoleWithWebIdentity`. A core
//! remembers these, so that a request does not begin a session of its own.

use std::cell::RefCell;

use basalt_iam::identity::Delegator;
use basalt_iam::providers;
use basalt_iam::providers::openid::PresentedToken;
use basalt_s3::auth::{Arrival, ProviderSignIn};
use basalt_s3::error::{Code, S3Error};
use basalt_sets::lru::Lru;
use basalt_sets::shared_memory::{Purpose, SharedMemory};
use futures_util::future::LocalBoxFuture;
use sha2::{Digest, Sha256};

use super::{CredentialOptions, SECONDS_MAX, TokenService};

const OVERHEAD_BYTES: usize = 200;

/// The credentials and their expiry, by the SHA-256 of the provider's token.
pub(crate) struct BearerSessions(RefCell<Lru<[u8; 32], (Delegator, u64), { u64::MAX }>>);

impl BearerSessions {
    pub(crate) fn new(pool: &SharedMemory) -> Self {
        Self(RefCell::new(Lru::charged(pool, Purpose::Sessions)))
    }

    fn get(&self, token: &str, now_ms: u64) -> Option<Delegator> {
        let mut sessions = self.0.borrow_mut();
        let session = sessions.get_unexpired(&digest(token), |(_, ends_ms)| *ends_ms <= now_ms)?;
        Some(session.0.clone())
    }
}

impl ProviderSignIn for TokenService {
    fn sign_in<'a>(
        &'a self,
        token: &'a str,
        arrival: Arrival,
    ) -> LocalBoxFuture<'a, Result<Delegator, S3Error>> {
        Box::pin(async move {
            if let Some(delegator) = self.bearers.get(token, arrival.now_ms) {
                return Ok(delegator);
            }
            let (user, ends_ms) = self.verify_with_any_provider(token, arrival.now_ms).await?;
            let seconds = (ends_ms.saturating_sub(arrival.now_ms) / 1000).min(SECONDS_MAX);
            let options = CredentialOptions { seconds: None, policy: None };
            let made =
                self.make_for(&user, seconds, &options, arrival).await.map_err(
                    |error| match error.code.status().is_client_error() {
                        true => S3Error::new(Code::AccessDenied, error.message),
                        false => error,
                    },
                )?;
            let bytes = (OVERHEAD_BYTES + made.token.len()) as u64;
            let delegator =
                Delegator { access_key: made.access_key, session_token: Some(made.token) };
            let session = (delegator.clone(), made.expires_ms);
            self.bearers.0.borrow_mut().insert_if_fits(digest(token), session, bytes);
            Ok(delegator)
        })
    }

    fn forget(&self, token: &str) {
        self.bearers.0.borrow_mut().remove(&digest(token));
    }
}

impl TokenService {
    /// A request has no role to choose a provider by. The token's issuer and audience fit only its own.
    async fn verify_with_any_provider(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<(providers::FederatedUser, u64), S3Error> {
        let shown = PresentedToken { token, access_token: Some(token), nonce: None };
        let (mut reasons, mut outage) = (Vec::new(), None);
        for provider in &self.identities.providers().await?.openid {
            match self.verifier.authenticate(provider, shown, now_ms).await {
                Ok(verified) => return Ok(verified),
                Err(error @ providers::Error::Unanswered(_)) => outage = Some(error),
                Err(error) => reasons.push(error.to_string()),
            }
        }
        if let Some(outage) = outage {
            return Err(outage.into());
        }
        if reasons.is_empty() {
            reasons.push("no OpenID provider is configured".to_owned());
        }
        let text = format!(
            "The access token is not from this server, and {}. Request a new one.",
            reasons.join("; ")
        );
        Err(S3Error::new(Code::InvalidToken, text))
    }
}

fn digest(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}
