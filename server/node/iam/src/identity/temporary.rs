//! Temporary credentials. No core has to store them: the session token states their owner and expiry, and is signed
//! with the deployment's own key. The secret is derived from that key and the access key.
//!
//! They become invalid when their user is removed or its tokens are revoked. Those of a federated user become invalid
//! when its provider is removed or it leaves its directory ([`super::sign_ins`]), those of root and of file users when
//! their credentials change, and all when the key is rotated.
//!
//! A site of a site group issues [`super::site_tokens`] with the same claims.

use std::rc::Rc;
use std::time::Duration;

use basalt_encoding::secret::{ACCESS_KEY_CHARACTERS, SECRET_CHARACTERS, Secret, random_text};
use basalt_engine::seam::Clock;
use basalt_store::DAY_MS;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::keyring::Keys;
use super::records::User;
use super::session_table::Session;
use super::sign_ins::{UNRECORDED_LIFETIME_SECONDS, abridged};
use super::subject::{Owner, Subject, parse};
use super::{Error, Identities, Result, delegation};
use crate::providers::{FederatedUser, Source};

/// The longest token that clients are given. It comes back in a header, and all headers of a request have 8 KiB.
pub const SESSION_TOKEN_BYTES_MAX: usize = 6 << 10;
/// A token with more bytes than this is rejected without being parsed.
const TOKEN_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug)]
pub struct TemporaryCredentials {
    pub access_key: String,
    pub secret: Secret,
    pub token: String,
    pub expires_ms: u64,
    /// The token holds all groups and claims of a federated user, not a reference to a stored
    /// sign-in.
    pub has_groups_in_token: bool,
}

/// The claims of a session token. Names and meanings match MinIO's, because clients inspect them.
#[derive(Serialize, Deserialize)]
pub(super) struct Claims {
    #[serde(rename = "accessKey")]
    access_key: String,
    pub(super) parent: String,
    /// In seconds since 1970.
    exp: u64,
    iat_ms: u64,
    #[serde(rename = "sessionPolicy", skip_serializing_if = "Option::is_none")]
    policy: Option<String>,
    /// The parent, if it is a federated user: see [`pack`].
    #[serde(rename = "guest", default, skip_serializing_if = "Option::is_none")]
    pub(super) federated_user: Option<String>,
    /// Refers to a stored sign-in ([`super::sign_ins`]); `federated_user` is then [`abridged`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) visit: Option<String>,
    /// A fingerprint of the parent's credentials, if the parent is root or a file user.
    #[serde(default, rename = "root", skip_serializing_if = "Option::is_none")]
    pub(super) mark: Option<String>,
}

/// The content of an authentic token, which may still be expired or revoked.
pub(super) struct VerifiedToken {
    pub(super) claims: Claims,
    pub(super) secret: Secret,
    pub(super) is_from_peer: bool,
}

/// The identity that temporary credentials are issued to.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// A user of the store, or root.
    User(&'a str),
    Federated(&'a FederatedUser),
}

impl Holder<'_> {
    fn name(&self) -> &str {
        match self {
            Self::User(name) => name,
            Self::Federated(federated_user) => &federated_user.name,
        }
    }
}

impl Identities {
    /// Issues credentials with the holder's permissions, restricted by the session policy.
    pub fn make_temporary<'a>(
        &'a self,
        holder: Holder<'a>,
        lasting: Duration,
        policy: Option<&'a str>,
    ) -> LocalBoxFuture<'a, Result<TemporaryCredentials>> {
        Box::pin(async move {
            let keys = self.keys().await?;
            let ends = self.store.runtime().wall().0 / 1000 + lasting.as_secs();
            let access_key = random_text(ACCESS_KEY_CHARACTERS);
            let claims = self.new_claims(access_key, holder, ends, policy, &keys).await;
            if let Holder::User(name) = holder {
                let session = Session {
                    access_key: claims.access_key.clone(),
                    expires_ms: claims.exp * 1000,
                    policy: policy.map(str::to_owned),
                    made_ms: claims.iat_ms,
                    key: keys.newest(),
                    mark: claims.mark.clone(),
                };
                self.record_session(name, session).await;
            }
            let secret =
                secret(&keys, keys.newest(), &claims.access_key).expect("the newest is there");
            let token = Box::pin(self.site_token(&claims, &secret)).await?;
            Ok(TemporaryCredentials {
                secret,
                token: token.unwrap_or_else(|| signed(&keys, &claims)),
                expires_ms: claims.exp * 1000,
                has_groups_in_token: claims.federated_user.is_some() && claims.visit.is_none(),
                access_key: claims.access_key,
            })
        })
    }

    /// `ends` is in seconds since 1970.
    pub(super) async fn new_claims(
        &self,
        access_key: String,
        holder: Holder<'_>,
        ends: u64,
        policy: Option<&str>,
        keys: &Keys,
    ) -> Claims {
        let mut claims = Claims {
            access_key,
            parent: holder.name().to_owned(),
            exp: ends,
            iat_ms: self.store.runtime().wall().0,
            policy: policy.map(|policy| BASE64.encode(policy)),
            federated_user: None,
            visit: None,
            mark: None,
        };
        match holder {
            Holder::Federated(federated_user) => {
                self.add_federated_user(&mut claims, federated_user, keys).await
            }
            Holder::User(name) => {
                claims.mark = self.mark_of(name, keys);
                // The clock that created the user or revoked its credentials may be ahead of this one.
                if claims.mark.is_none()
                    && let Ok(Some(user)) = self.cached_if::<User>(name, Option::is_some).await
                {
                    claims.iat_ms = claims.iat_ms.max(user.revoked_ms + 1);
                }
            }
        }
        claims
    }

    /// Puts the federated user into the claims: whole, or as a reference to a stored sign-in.
    async fn add_federated_user(
        &self,
        claims: &mut Claims,
        federated_user: &FederatedUser,
        keys: &Keys,
    ) {
        claims.federated_user = Some(pack(federated_user));
        let is_of_directory = matches!(federated_user.source, Source::Ldap { .. });
        // An OpenID sign-in that fits needs no write, and nodes of the previous release accept its token.
        if !is_of_directory && signed(keys, claims).len() <= SESSION_TOKEN_BYTES_MAX {
            return;
        }
        claims.visit = self.record_sign_in(federated_user, claims.exp * 1000).await;
        match claims.visit {
            Some(_) => claims.federated_user = Some(pack(&abridged(federated_user))),
            None => claims.exp = claims.exp.min(claims.iat_ms / 1000 + UNRECORDED_LIFETIME_SECONDS),
        }
    }

    /// Resolves a session token; `None` if it is invalid, expired or revoked.
    pub(super) fn look_up_temporary<'a>(
        &'a self,
        access_key: &'a str,
        token: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<Subject>>> {
        Box::pin(async move {
            if token.len() > TOKEN_BYTES_MAX {
                return Ok(None);
            }
            if delegation::is_vended(token) {
                return self.look_up_vended(access_key, token).await;
            }
            if delegation::is_of_link(token) {
                return self.look_up_link(access_key, token).await;
            }
            let keys = self.keys().await?;
            let token = match verified(&keys, token) {
                None => match Box::pin(self.verify_site_token(token)).await? {
                    None => Box::pin(self.verify_minio_token(&keys, access_key, token)).await?,
                    of_site => of_site,
                },
                local => local,
            };
            let token = token.filter(|token| token.claims.access_key == access_key);
            let Some(VerifiedToken { claims, secret, is_from_peer }) = token else {
                return Ok(None);
            };
            if self.is_from_the_future(&claims).await? {
                return Ok(None);
            }
            let owner = match (&claims.federated_user, &claims.visit) {
                (Some(federated_user), None) => {
                    self.federated_owner(&unpack(federated_user)?).await?
                }
                (Some(federated_user), Some(visit)) => {
                    let (federated_user, expires_ms) =
                        (unpack(federated_user)?, claims.exp.saturating_mul(1000));
                    let current = match is_from_peer
                        && matches!(federated_user.source, Source::Ldap { .. })
                    {
                        true => {
                            Box::pin(self.signed_in_at_peer(&federated_user, expires_ms)).await?
                        }
                        false => self.signed_in_user(&federated_user, visit).await?,
                    };
                    match current {
                        Some(federated_user) => self.federated_owner(&federated_user).await?,
                        None => None,
                    }
                }
                (None, _) => {
                    self.holder(&claims.parent, claims.mark.as_deref(), claims.iat_ms).await?
                }
            };
            let Some(owner) = owner else { return Ok(None) };
            let bounds = match &claims.policy {
                None => None,
                Some(policy) => {
                    let unclear = |reason: &str| Error::Unclear {
                        what: "the session policy".to_owned(),
                        reason: reason.to_owned(),
                    };
                    let text =
                        BASE64.decode(policy).map_err(|_| unclear("it is not valid base64"))?;
                    let text =
                        String::from_utf8(text).map_err(|_| unclear("it is not valid UTF-8"))?;
                    Some(Rc::new(parse("of a session", &text)?))
                }
            };
            Ok(Some(owner.by_derived_key(secret, bounds, Some(claims.exp.saturating_mul(1000)))))
        })
    }

    /// Whether a clock that was far ahead issued the credentials. They would outlast their duration
    /// by as much.
    async fn is_from_the_future(&self, claims: &Claims) -> Result<bool> {
        if claims.iat_ms <= self.store.runtime().wall().0 + DAY_MS {
            return Ok(false);
        }
        // A right clock also dates credentials just after a misdated revocation.
        let user = Box::pin(self.cached_if::<User>(&claims.parent, Option::is_some)).await?;
        Ok(user.is_none_or(|user| claims.iat_ms != user.revoked_ms + 1))
    }

    /// The user or root, if credentials issued at that time and with that fingerprint are still
    /// valid.
    pub fn holder<'a>(
        &'a self,
        name: &'a str,
        mark: Option<&'a str>,
        made_ms: u64,
    ) -> LocalBoxFuture<'a, Result<Option<Owner>>> {
        Box::pin(async move {
            if mark != self.mark_of(name, &*self.keys().await?).as_deref() {
                return Ok(None);
            }
            match self.is_root(name) {
                true => Ok(Some(self.root_as_owner())),
                false => self.parent(name, made_ms).await,
            }
        })
    }

    /// Revokes all temporary credentials issued to a user so far.
    pub fn revoke_temporary<'a>(
        &'a self,
        user: &'a str,
    ) -> LocalBoxFuture<'a, std::result::Result<(), super::IdentityUpdateError<()>>> {
        Box::pin(async move {
            let now_ms = self.store.runtime().wall().0;
            self.change(user, |before: Option<User>| {
                let before = before.ok_or(())?;
                Ok(Some(User { revoked_ms: now_ms.max(before.revoked_ms + 1), ..before }))
            })
            .await
        })
    }
}

pub(super) fn signed(keys: &Keys, claims: &Claims) -> String {
    let header = json!({"alg": "HS512", "typ": "JWT", "kid": keys.newest()}).to_string();
    let claims = serde_json::to_string(claims).expect("texts and numbers");
    let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signature = keys.sign(keys.newest(), &signed).expect("the newest is there");
    format!("{signed}.{}", BASE64.encode(signature))
}

/// Verifies a token that this deployment signed with its newest key.
pub(super) fn verified(keys: &Keys, token: &str) -> Option<VerifiedToken> {
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;
    let header: serde_json::Value = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
    let key = header["kid"].as_u64().and_then(|key| u32::try_from(key).ok())?;
    let signature = BASE64.decode(signature).ok()?;
    if header["alg"] != "HS512" || key != keys.newest() || !keys.verifies(key, signed, &signature) {
        return None;
    }
    let claims: Claims = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
    let secret = secret(keys, key, &claims.access_key)?;
    Some(VerifiedToken { claims, secret, is_from_peer: false })
}

pub(super) fn secret(keys: &Keys, key: u32, access_key: &str) -> Option<Secret> {
    let mut text = BASE64.encode(keys.sign(key, &format!("secret of {access_key}"))?);
    text.truncate(SECRET_CHARACTERS);
    Some(Secret::new(text))
}

/// Groups have long names that are much alike, and headers are short.
fn pack(federated_user: &FederatedUser) -> String {
    let mut packed = DeflateEncoder::new(Vec::new(), Compression::best());
    serde_json::to_writer(&mut packed, federated_user).expect("texts, in memory");
    BASE64.encode(packed.finish().expect("in memory"))
}

/// The input is trusted, because the token was verified.
fn unpack(packed: &str) -> Result<FederatedUser> {
    let packed = BASE64.decode(packed).unwrap_or_default();
    serde_json::from_reader(DeflateDecoder::new(&packed[..])).map_err(|error| Error::Unclear {
        what: "the identity in the session token".to_owned(),
        reason: error.to_string(),
    })
}
