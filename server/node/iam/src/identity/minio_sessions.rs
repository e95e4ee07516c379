//! Temporary credentials that MinIO issued before a takeover. Each is stored with a session token
//! of this deployment, which stands in for MinIO's. They therefore expire and are revoked exactly
//! like other [temporary credentials](super::temporary).

use basalt_encoding::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::keyring::Keys;
use super::temporary::{VerifiedToken, signed, verified};
use super::{AccessKey, Holder, IamRecord, Identities, Result};

/// Stored under its access key. It is not re-encrypted, because a new key ends every session.
#[derive(Clone, Serialize, Deserialize)]
pub struct MinioSession {
    #[serde(skip)]
    secret: Secret,
    /// Of MinIO's session token, which the client sends.
    digest: String,
    token: String,
}

impl IamRecord for MinioSession {
    const FOLDER: &'static str = "minio-session/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

impl Identities {
    /// The record for credentials with the parent, secret, policy and expiry of `key`.
    pub fn minio_session<'a>(
        &'a self,
        access_key: &'a str,
        key: &'a AccessKey,
        minio_token: &'a str,
    ) -> LocalBoxFuture<'a, Result<MinioSession>> {
        Box::pin(async move {
            let keys = self.keys().await?;
            let holder =
                key.federated_user.as_ref().map_or(Holder::User(&key.parent), Holder::Federated);
            let (ends, policy) = (key.expires_ms.unwrap_or(0) / 1000, key.policy.as_deref());
            let claims = self.new_claims(access_key.to_owned(), holder, ends, policy, &keys).await;
            let token = signed(&keys, &claims);
            Ok(MinioSession { secret: key.secret.clone(), digest: digest(minio_token), token })
        })
    }

    pub(super) async fn verify_minio_token(
        &self,
        keys: &Keys,
        access_key: &str,
        token: &str,
    ) -> Result<Option<VerifiedToken>> {
        let session = self.read::<MinioSession>(access_key).await?;
        Ok(session.filter(|session| session.digest == digest(token)).and_then(|session| {
            Some(VerifiedToken { secret: session.secret, ..verified(keys, &session.token)? })
        }))
    }
}

fn digest(token: &str) -> String {
    BASE64.encode(Sha256::digest(token))
}
