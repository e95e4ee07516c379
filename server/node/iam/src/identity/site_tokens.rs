//! Session tokens that all sites of a site group accept, even while their issuer is offline.
//!
//! The issuer derives one token key for itself and one for each peer, which that peer fetches. A
//! token's header holds one *grant* per site: the credentials' secret, encrypted with a key that
//! follows from that site's token key, the claims and the holder's identity.
//!
//! Invariants: a peer knows only its own token key, so it cannot forge a token in the issuer's
//! name for any other site, before or after its removal. A token never applies to another identity
//! with its holder's name.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use aws_lc_rs::aead::LessSafeKey;
use aws_lc_rs::hmac;
use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Random};
use basalt_sets::wrapping::{cipher, open, seal};
use basalt_store::Feature;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::records::{IamRecord, User};
use super::sessions::RECORD_TIMEOUT;
use super::sites::Membership;
use super::temporary::{Claims, SESSION_TOKEN_BYTES_MAX, VerifiedToken};
use super::{Identities, IdentityUpdateError, Result};

/// The key for a peer's session tokens, stored under that peer's site ID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SiteTokenKey {
    #[serde(skip)]
    pub secret: Secret,
    /// The IDs of the sign-ins that the peer has revoked.
    pub revoked: BTreeSet<String>,
}

impl IamRecord for SiteTokenKey {
    const FOLDER: &'static str = "site-token-key/";
    fn secret(&self) -> Option<&Secret> {
        Some(&self.secret)
    }
    fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }
}

/// The sign-ins that this site has revoked, by ID, until their last token expires.
#[derive(Clone, Default, Serialize, Deserialize)]
struct RevokedSignIns {
    until_ms: BTreeMap<String, u64>,
}

impl IamRecord for RevokedSignIns {
    const FOLDER: &'static str = "revoked-sign-ins/";
}

#[derive(Deserialize)]
struct Header {
    /// The issuer's site ID.
    site: String,
    grants: Vec<String>,
}

/// A token before verification.
struct SiteToken<'a> {
    header: Header,
    claims: Claims,
    encoded_claims: &'a str,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> SiteToken<'a> {
    fn parse(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, encoded_claims) = signed.split_once('.')?;
        Some(Self {
            header: serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?,
            claims: serde_json::from_slice(&BASE64.decode(encoded_claims).ok()?).ok()?,
            encoded_claims,
            signed,
            signature: BASE64.decode(signature).ok()?,
        })
    }

    /// The credentials' secret, if the token is intact and has a grant for this key and identity.
    fn secret(&self, token_key: &Secret, identity: &str) -> Option<Secret> {
        let key = grant_key(token_key, self.encoded_claims, identity);
        let opened = self.header.grants.iter().find_map(|grant| open(&key, "grant", grant))?;
        let secret = Secret::new(String::from_utf8(opened).ok()?);
        hmac::verify(&signing_key(&secret), self.signed.as_bytes(), &self.signature).ok()?;
        Some(secret)
    }
}

fn grant_key(token_key: &Secret, encoded_claims: &str, identity: &str) -> LessSafeKey {
    let key = hmac::Key::new(hmac::HMAC_SHA256, token_key.reveal().as_bytes());
    let derived = hmac::sign(&key, format!("{encoded_claims} {identity}").as_bytes());
    cipher(derived.as_ref().try_into().expect("as long as a key"))
}

/// The holder knows this key too. The grants protect the claims, and the signature only makes every
/// site reject a damaged token.
fn signing_key(secret: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA512, secret.reveal().as_bytes())
}

impl Identities {
    /// The key with which the peer with this site ID verifies this site's tokens.
    pub async fn token_key_for(&self, site: &str) -> Result<Secret> {
        self.derive_token_key(&format!("token key of site {site}")).await
    }

    /// The IDs of the sign-ins whose tokens the peers must reject.
    pub async fn revoked_sign_ins(&self) -> Result<BTreeSet<String>> {
        let revoked = self.read::<RevokedSignIns>(Membership::OWN).await?;
        Ok(revoked.unwrap_or_default().until_ms.into_keys().collect())
    }

    pub(super) async fn revoke_at_peers(&self, sign_in: &str, until_ms: u64) -> Result<()> {
        if self.read::<Membership>(Membership::OWN).await?.is_none() {
            return Ok(());
        }
        let now_ms = self.store.runtime().confirmed_wall().0;
        let add = |revoked: Option<RevokedSignIns>| {
            let mut revoked = revoked.unwrap_or_default();
            revoked.until_ms.retain(|_, until_ms| now_ms < *until_ms);
            revoked.until_ms.insert(sign_in.to_owned(), until_ms);
            Ok::<_, Infallible>(Some(revoked))
        };
        match self.change(Membership::OWN, add).await {
            Err(IdentityUpdateError::Failed(error)) => Err(error),
            Ok(()) => Ok(()),
        }
    }

    async fn own_token_key(&self) -> Result<Secret> {
        self.derive_token_key("own token key").await
    }

    async fn derive_token_key(&self, purpose: &str) -> Result<Secret> {
        let keys = self.keys().await?;
        let key = keys.sign(keys.newest(), purpose).expect("the newest key exists");
        Ok(Secret::new(BASE64.encode(key)))
    }

    /// A value for [`User::birth`]. Later ones are greater.
    pub fn new_birth(&self) -> u64 {
        let runtime = self.store.runtime();
        runtime.wall().0 << 20 | runtime.random_u64() >> 44
    }

    /// Reads a user, and assigns its [`User::birth`] if it has none. A locked secret is left empty.
    pub async fn user_with_birth(&self, name: &str) -> Result<Option<User>> {
        let mut user = self.read_even_if_locked::<User>(name).await?;
        if user.as_ref().is_some_and(|user| user.birth.is_none()) {
            let birth = self.new_birth();
            let give = |held: Option<User>| {
                user = held.map(|held| User { birth: held.birth.or(Some(birth)), ..held });
                Ok::<_, Infallible>(user.clone())
            };
            if let Err(IdentityUpdateError::Failed(error)) = self.change(name, give).await {
                return Err(error);
            }
        }
        Ok(user)
    }

    /// A text that is equal at two sites only if the holder is the same identity at both.
    async fn identity_of(&self, claims: &Claims) -> Result<Option<String>> {
        if claims.federated_user.is_some() {
            // The claims name the provider.
            return Ok(Some("federated".to_owned()));
        }
        if let Some(credentials) = self.configured_credentials(&claims.parent) {
            return Ok(Some(credentials));
        }
        // The assignment of a user's `birth` is not published, so the cached record may lack it.
        let birth = |user: &Option<User>| user.as_ref()?.birth;
        let user = self.cached_if(&claims.parent, |user| birth(user).is_some()).await?;
        Ok(birth(&user).map(|birth| format!("user {birth}")))
    }

    /// Makes a token for all current sites; `None` if only a local token is possible.
    pub(super) async fn site_token(
        &self,
        claims: &Claims,
        secret: &Secret,
    ) -> Result<Option<String>> {
        // Nodes of release 0.1.0 would reject the token.
        if !self.store.sets().supports(Feature::SITE_TOKENS) {
            return Ok(None);
        }
        let own = self.cached::<Membership>(Membership::OWN).await?;
        let Some(own) = own.filter(|own| !own.has_left) else { return Ok(None) };
        let mut identity = self.identity_of(claims).await?;
        if identity.is_none() {
            // Site sync may not have seen an older user yet. Sign-in must work without write quorum.
            self.store
                .runtime()
                .timeout(RECORD_TIMEOUT, self.user_with_birth(&claims.parent))
                .await;
            identity = self.identity_of(claims).await?;
        }
        let Some(identity) = identity else { return Ok(None) };
        let mut token_keys = vec![self.own_token_key().await?];
        for site in self.site_ids().await?.iter() {
            token_keys.push(self.token_key_for(site).await?);
        }
        let claims = BASE64.encode(serde_json::to_vec(claims).expect("texts and numbers"));
        let grant =
            |key| seal(&grant_key(key, &claims, &identity), "grant", secret.reveal().as_bytes());
        let grants: Vec<String> = token_keys.iter().map(grant).collect();
        let header = json!({"alg": "HS512", "typ": "JWT", "site": own.ticket, "grants": grants});
        let signed = format!("{}.{claims}", BASE64.encode(header.to_string()));
        let signature = BASE64.encode(hmac::sign(&signing_key(secret), signed.as_bytes()));
        let token = format!("{signed}.{signature}");
        Ok((token.len() <= SESSION_TOKEN_BYTES_MAX).then_some(token))
    }

    /// Verifies a token that this site or a current peer made with [`Self::site_token`].
    pub(super) async fn verify_site_token(&self, token: &str) -> Result<Option<VerifiedToken>> {
        let Some(token) = SiteToken::parse(token) else { return Ok(None) };
        let Some(identity) = self.identity_of(&token.claims).await? else { return Ok(None) };
        if let Some(secret) = token.secret(&self.own_token_key().await?, &identity) {
            return Ok(Some(VerifiedToken { claims: token.claims, secret, is_from_peer: false }));
        }
        if !self.site_ids().await?.contains(&token.header.site) {
            return Ok(None);
        }
        let key = self.cached::<SiteTokenKey>(&token.header.site).await?;
        let key = key
            .filter(|key| token.claims.visit.as_ref().is_none_or(|id| !key.revoked.contains(id)));
        let secret = key.and_then(|key| token.secret(&key.secret, &identity));
        // The fingerprint in `mark` differs between sites. The grant has shown that the credentials are the same.
        let mut claims = token.claims;
        claims.mark = self.mark_of(&claims.parent, &*self.keys().await?);
        Ok(secret.map(|secret| VerifiedToken { claims, secret, is_from_peer: true }))
    }
}
