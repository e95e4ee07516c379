//! Delegated tokens: the Iceberg catalog's OAuth2 access tokens and its vended credentials for one table,
//! and the credentials that sign a share link.
//!
//! None holds any rights. Each names the credentials that obtained it, and these are looked up
//! at every use. A token thus ends when they expire, are revoked or get another secret, and it never
//! allows more than their policies do now. Nothing is stored.

use std::rc::Rc;

use basalt_encoding::secret::{ACCESS_KEY_CHARACTERS, SECRET_CHARACTERS, Secret, random_text};
use basalt_engine::seam::Clock;
use basalt_store::DAY_MS;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::keyring::Keys;
use super::records::{AccessKey, User};
use super::subject::{Owner, Rights, Subject, parse};
use super::{Identities, Result, TemporaryCredentials, temporary};
use crate::policy::DENIAL;

const CATALOG_LIFETIME_MS: u64 = 60 * 60 * 1000;
/// That of a presigned URL.
pub const LINK_LIFETIME_MS_MAX: u64 = 7 * DAY_MS;
/// Nodes with an earlier message version refuse the credentials of a link.
const VERSION_LINK_CREDENTIALS: u8 = 15;
/// The first fields of the kinds of token. The signature covers them.
const BEARER: &str = "bearer";
const VENDED: &str = "vended";
const LINK: &str = "link";

/// The verified credentials of the caller who obtains a token.
#[derive(Clone, Debug)]
pub struct Delegator {
    pub access_key: String,
    pub session_token: Option<String>,
}

/// The table that vended credentials are for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TableGrant {
    pub warehouse: String,
    /// The table as policies name it.
    pub path: String,
    /// The key prefixes of its files. They are compared as text, never as patterns.
    pub folders: Vec<String>,
    /// Prefixes, as `BUCKET/KEY`, of the files that it has adopted where they were.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<String>,
}

#[derive(Debug)]
pub struct VendedAccess {
    pub grant: TableGrant,
    /// The identity whose policies decide.
    pub caller: Rc<Subject>,
}

#[derive(Serialize, Deserialize)]
struct Claims {
    delegator: String,
    /// A fingerprint of the delegator's secret.
    mark: String,
    issued_ms: u64,
    expires_ms: u64,
    /// Only in vended credentials: their own access key, and their table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vended: Option<(String, TableGrant)>,
    /// Only in the credentials of a link: their own access key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    link: Option<String>,
}

/// Whether an OAuth2 access token claims to come from this server, and not from an identity provider.
pub fn is_own_access_token(token: &str) -> bool {
    token.split_once('.').is_some_and(|(kind, _)| [BEARER, VENDED].contains(&kind))
}

pub(super) fn is_vended(token: &str) -> bool {
    token.split_once('.').is_some_and(|(kind, _)| kind == VENDED)
}

pub(super) fn is_of_link(token: &str) -> bool {
    token.split_once('.').is_some_and(|(kind, _)| kind == LINK)
}

impl Identities {
    /// Issues an OAuth2 access token, and returns it with its expiry. `None` if the access key is
    /// no longer valid.
    pub fn issue_bearer_token<'a>(
        &'a self,
        access_key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<(String, u64)>>> {
        Box::pin(async move {
            let (keys, access_key) = (self.keys().await?, access_key.to_owned());
            let delegator = Delegator { access_key, session_token: None };
            let claims = self.claims_for(&delegator, CATALOG_LIFETIME_MS, &keys).await?;
            Ok(claims.map(|claims| (sign(&keys, BEARER, &claims, None), claims.expires_ms)))
        })
    }

    /// The access key that obtained an OAuth2 access token, if both are valid.
    pub fn verify_bearer_token<'a>(
        &'a self,
        token: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<String>>> {
        Box::pin(async move {
            Ok(self.verify_delegation(BEARER, token).await?.map(|(claims, _)| claims.delegator))
        })
    }

    /// Issues credentials for the files of one table. `None` if the delegator is no longer valid.
    pub fn vend<'a>(
        &'a self,
        delegator: &'a Delegator,
        grant: TableGrant,
    ) -> LocalBoxFuture<'a, Result<Option<TemporaryCredentials>>> {
        Box::pin(async move {
            let keys = self.keys().await?;
            let Some(mut claims) = self.claims_for(delegator, CATALOG_LIFETIME_MS, &keys).await?
            else {
                return Ok(None);
            };
            let access_key = random_text(ACCESS_KEY_CHARACTERS);
            claims.vended = Some((access_key.clone(), grant));
            Ok(Some(TemporaryCredentials {
                secret: secret_of(&keys, &access_key),
                access_key,
                token: sign(&keys, VENDED, &claims, delegator.session_token.as_deref()),
                expires_ms: claims.expires_ms,
                has_groups_in_token: false,
            }))
        })
    }

    pub fn all_nodes_accept_link_credentials(&self) -> bool {
        self.store.sets().connected_peers_support(VERSION_LINK_CREDENTIALS)
    }

    /// Issues credentials that act as `access_key`, but whose secret is random. A link that they sign
    /// cannot be used to test guesses of a password. `None` if the access key is no longer valid.
    pub fn issue_for_link<'a>(
        &'a self,
        access_key: &'a str,
        lifetime_ms: u64,
    ) -> LocalBoxFuture<'a, Result<Option<TemporaryCredentials>>> {
        assert!(lifetime_ms <= LINK_LIFETIME_MS_MAX);
        Box::pin(async move {
            let keys = self.keys().await?;
            let delegator = Delegator { access_key: access_key.to_owned(), session_token: None };
            let Some(claims) = self.claims_for(&delegator, lifetime_ms, &keys).await? else {
                return Ok(None);
            };
            let access_key = random_text(ACCESS_KEY_CHARACTERS);
            let issued_ms = claims.issued_ms.max(self.links_ended_ms(&claims.delegator).await? + 1);
            let claims = Claims { link: Some(access_key.clone()), issued_ms, ..claims };
            Ok(Some(TemporaryCredentials {
                secret: secret_of(&keys, &access_key),
                access_key,
                token: sign(&keys, LINK, &claims, None),
                expires_ms: claims.expires_ms,
                has_groups_in_token: false,
            }))
        })
    }

    pub(super) async fn look_up_link(
        &self,
        access_key: &str,
        token: &str,
    ) -> Result<Option<Subject>> {
        let found = self.verify_delegation(LINK, token).await?;
        let found = found.filter(|(claims, _)| claims.link.as_deref() == Some(access_key));
        let Some((claims, maker)) = found else { return Ok(None) };
        if claims.issued_ms <= self.links_ended_ms(&claims.delegator).await? {
            return Ok(None);
        }
        Ok(Some(Subject {
            secret: secret_of(&*self.keys().await?, access_key),
            expires_ms: Some(claims.expires_ms.min(maker.expires_ms.unwrap_or(u64::MAX))),
            ..Subject::clone(&maker)
        }))
    }

    /// The links that a user's access key made until then have ended: those of an earlier key of that name, and
    /// those from before a revocation of the user's sessions.
    async fn links_ended_ms(&self, maker: &str) -> Result<u64> {
        let Some(key) = self.cached::<AccessKey>(maker).await? else { return Ok(0) };
        let user = self.cached::<User>(&key.parent).await?;
        Ok(key.created_ms.max(user.map_or(0, |user| user.revoked_ms)))
    }

    /// A signature by which the catalog recognises a table that it has staged.
    pub fn sign_staged_table<'a>(&'a self, text: &'a str) -> LocalBoxFuture<'a, Result<Vec<u8>>> {
        Box::pin(async move {
            self.revalidate_cache().await?;
            let keys = self.keys().await?;
            Ok(keys.sign(keys.newest(), &format!("staged {text}")).expect("the newest is there"))
        })
    }

    /// Resolves vended credentials. Code that ignores [`Subject::vended`] sees a user who is denied everything.
    pub(super) async fn look_up_vended(
        &self,
        access_key: &str,
        token: &str,
    ) -> Result<Option<Subject>> {
        let Some((claims, caller)) = self.verify_delegation(VENDED, token).await? else {
            return Ok(None);
        };
        let Some((_, grant)) = claims.vended.filter(|(key, _)| key == access_key) else {
            return Ok(None);
        };
        let owner = Owner {
            name: caller.name.clone(),
            rights: Rights::Of(Vec::new()),
            federated_user: None,
        };
        let secret = secret_of(&*self.keys().await?, access_key);
        let bounds = Some(Rc::new(parse("of vended credentials", DENIAL)?));
        let expires_ms = claims.expires_ms.min(caller.expires_ms.unwrap_or(u64::MAX));
        let vended = Some(Rc::new(VendedAccess { grant, caller }));
        Ok(Some(Subject { vended, ..owner.by_derived_key(secret, bounds, Some(expires_ms)) }))
    }

    async fn claims_for(
        &self,
        delegator: &Delegator,
        lifetime_ms: u64,
        keys: &Keys,
    ) -> Result<Option<Claims>> {
        let Some(caller) = self.resolve(delegator, keys).await? else { return Ok(None) };
        let now_ms = self.store.runtime().wall().0;
        Ok(Some(Claims {
            delegator: delegator.access_key.clone(),
            mark: caller.mark,
            // The clock that revoked the user's tokens may be ahead of this one.
            issued_ms: now_ms.max(caller.revoked_ms + 1),
            expires_ms: (now_ms + lifetime_ms).min(caller.subject.expires_ms.unwrap_or(u64::MAX)),
            vended: None,
            link: None,
        }))
    }

    async fn verify_delegation(
        &self,
        kind: &str,
        token: &str,
    ) -> Result<Option<(Claims, Rc<Subject>)>> {
        self.revalidate_cache().await?;
        let keys = self.keys().await?;
        let Some((claims, session_token)) = verify(&keys, kind, token) else { return Ok(None) };
        let delegator = Delegator { access_key: claims.delegator.clone(), session_token };
        // A later end is from a clock that was far ahead.
        let left_ms = claims.expires_ms.saturating_sub(self.store.runtime().wall().0);
        let lifetime_ms = if kind == LINK { LINK_LIFETIME_MS_MAX } else { CATALOG_LIFETIME_MS };
        let is_valid = |caller: &ResolvedDelegator| {
            caller.mark == claims.mark
                && claims.issued_ms > caller.revoked_ms
                && (1..=lifetime_ms + DAY_MS).contains(&left_ms)
        };
        let caller = self.resolve(&delegator, &keys).await?.filter(is_valid);
        Ok(caller.map(|caller| (claims, caller.subject)))
    }

    async fn resolve(
        &self,
        delegator: &Delegator,
        keys: &Keys,
    ) -> Result<Option<ResolvedDelegator>> {
        let Delegator { access_key, session_token } = delegator;
        if let Some(mark) = self.mark_of(access_key, keys) {
            let subject = match self.is_root(access_key) {
                // Nothing is ever signed with this secret.
                true => {
                    Rc::new(self.root_as_owner().by(Secret::new(random_text(SECRET_CHARACTERS))))
                }
                false => Rc::clone(&self.declared[access_key]),
            };
            return Ok(Some(ResolvedDelegator { subject, mark, revoked_ms: 0 }));
        }
        let subject = match session_token {
            Some(token) if is_vended(token) => None,
            Some(token) => self.temporary(access_key, token).await?,
            None => self.subject(access_key).await?,
        };
        let Some(subject) = subject else { return Ok(None) };
        let user = match subject.name == *access_key {
            true => self.cached::<User>(access_key).await?,
            false => None,
        };
        let text = format!("delegator {access_key} {}", subject.secret.reveal());
        let mark =
            BASE64.encode(&keys.sign(keys.newest(), &text).expect("the newest is there")[..12]);
        Ok(Some(ResolvedDelegator {
            subject,
            mark,
            revoked_ms: user.map_or(0, |user| user.revoked_ms),
        }))
    }
}

struct ResolvedDelegator {
    subject: Rc<Subject>,
    mark: String,
    /// Tokens that were issued until then are revoked.
    revoked_ms: u64,
}

fn secret_of(keys: &Keys, access_key: &str) -> Secret {
    temporary::secret(keys, keys.newest(), access_key).expect("the newest is there")
}

/// A token is `KIND.SIGNATURE.CLAIMS`, followed by a dot and the delegator's session token if it has one.
fn sign(keys: &Keys, kind: &str, claims: &Claims, session_token: Option<&str>) -> String {
    let mut content = BASE64.encode(serde_json::to_vec(claims).expect("texts and numbers"));
    content.extend(session_token.into_iter().flat_map(|token| [".", token]));
    let signature = keys.sign(keys.newest(), &format!("{kind} {content}"));
    format!("{kind}.{}.{content}", BASE64.encode(signature.expect("the newest is there")))
}

fn verify(keys: &Keys, kind: &str, token: &str) -> Option<(Claims, Option<String>)> {
    let (signature, content) = token.strip_prefix(kind)?.strip_prefix('.')?.split_once('.')?;
    let signature = BASE64.decode(signature).ok()?;
    keys.verifies(keys.newest(), &format!("{kind} {content}"), &signature).then_some(())?;
    let (claims, session_token) = match content.split_once('.') {
        Some((claims, session_token)) => (claims, Some(session_token.to_owned())),
        None => (content, None),
    };
    Some((serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?, session_token))
}
