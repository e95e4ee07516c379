//! Browser sign-in with the authorization code flow (OpenID Connect Core 3.1, RFC 7636).
//!
//! The only state between redirect and callback is an [`Attempt`], which the browser carries. Its
//! state binds the callback to that browser, its verifier binds the code, and its nonce binds the
//! token. The provider must ensure that a code is used only once.

use std::time::Duration;

use basalt_encoding::percent::encoded;
use basalt_encoding::secret::{Secret, random_text};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use http::HeaderValue;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::issuer::Issuer;
use super::{PresentedToken, Provider, Verifier, tenant};
use crate::providers::{Error, FederatedUser};

/// The length of a random value, in characters of five bits each.
const RANDOM_CHARACTERS: usize = 52;

/// This server's OAuth client settings for a provider.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client {
    /// Whether browsers may sign in through this provider.
    pub is_offered: bool,
    /// The provider's name as browsers show it.
    pub title: String,
    /// The callback URL, if the operator has configured one.
    pub redirect_uri: Option<String>,
    /// Without a `redirect_uri`, browsers return to the host that they requested, not to the server's public address.
    pub follows_host: bool,
    pub secret: Option<Secret>,
    /// Separated by spaces.
    pub(super) scopes: String,
}

/// A sign-in in progress. It leaves the server only in encrypted form.
#[derive(Serialize, Deserialize)]
pub struct Attempt {
    /// The provider's fingerprint.
    provider: String,
    redirect_uri: String,
    state: String,
    nonce: String,
    verifier: String,
    ends_ms: u64,
}

/// The parameters of the provider's callback.
#[derive(Clone, Copy)]
pub struct CallbackParameters<'a> {
    pub code: &'a str,
    /// The provider that has sent the callback (RFC 9207).
    pub issuer: Option<&'a str>,
}

impl Attempt {
    pub const GOOD_FOR: Duration = Duration::from_secs(10 * 60);

    pub fn new(provider: &Provider, redirect_uri: String, now_ms: u64) -> Self {
        let [state, nonce, verifier] = [RANDOM_CHARACTERS; 3].map(random_text);
        let ends_ms = now_ms + Self::GOOD_FOR.as_secs() * 1000;
        Self { provider: provider.fingerprint(), redirect_uri, state, nonce, verifier, ends_ms }
    }

    /// Prefixes the state with `mark`, which identifies the attempt before it is decrypted.
    pub fn marked(self, mark: &str) -> Self {
        Self { state: format!("{mark}{}", self.state), ..self }
    }

    pub fn awaits(&self, state: &str, now_ms: u64) -> bool {
        now_ms < self.ends_ms && Secret::new(state) == Secret::new(self.state.as_str())
    }

    pub fn is_with(&self, provider: &Provider) -> bool {
        self.provider == provider.fingerprint()
    }
}

impl Verifier {
    /// The address at the provider that a browser is sent to.
    pub async fn authorization_url(
        &self,
        provider: &Provider,
        attempt: &Attempt,
    ) -> Result<String, Error> {
        let issuer = self.issuers.get(&provider.config_url).await.map_err(Error::Unanswered)?;
        let at = issuer.authorization.clone().map_err(Error::Unanswered)?;
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &provider.client_id),
            ("redirect_uri", &attempt.redirect_uri),
            ("scope", &provider.client.scopes),
            ("state", &attempt.state),
            ("nonce", &attempt.nonce),
            ("code_challenge", &BASE64.encode(Sha256::digest(&attempt.verifier))),
            ("code_challenge_method", "S256"),
        ]);
        Ok(format!("{at}{}{query}", if at.query().is_some() { '&' } else { '?' }))
    }

    /// As [`Self::authenticate`], for a browser that returns with an authorization code.
    pub async fn sign_in_by_code(
        &self,
        provider: &Provider,
        attempt: &Attempt,
        brought: CallbackParameters<'_>,
        now_ms: u64,
    ) -> Result<(FederatedUser, u64), Error> {
        let issuer = self.issuers.get(&provider.config_url).await.map_err(Error::Unanswered)?;
        // One provider's authorization code is never sent to another provider.
        if brought.issuer.map_or(issuer.names_itself, |name| !tenant::covers(&issuer.name, name)) {
            let text = "the response is not from the expected identity provider";
            return Err(Error::Refused(text.to_owned()));
        }
        let (form, authorization) = redemption(provider, &issuer, attempt, brought.code);
        let tokens = self.issuers.redeem(&issuer, form, authorization).await;
        let spent = || {
            Error::Refused("the identity provider rejected the authorization code: it is invalid or already used".to_owned())
        };
        let tokens = tokens.map_err(Error::Unanswered)?.ok_or_else(spent)?;
        let missing = || {
            Error::Unanswered(format!(
                "{}: the authorization code exchange returned no id_token",
                issuer.name
            ))
        };
        let shown = PresentedToken {
            token: tokens["id_token"].as_str().ok_or_else(missing)?,
            access_token: tokens["access_token"].as_str(),
            nonce: Some(&attempt.nonce),
        };
        self.authenticate(provider, shown, now_ms).await
    }
}

/// The form that exchanges a code for tokens, and the header that authenticates the client.
fn redemption(
    provider: &Provider,
    issuer: &Issuer,
    attempt: &Attempt,
    code: &str,
) -> (String, Option<HeaderValue>) {
    let mut fields = vec![
        ("grant_type", "authorization_code"),
        ("code", code),
        ("redirect_uri", &attempt.redirect_uri),
        ("code_verifier", &attempt.verifier),
    ];
    match provider.client.secret.as_ref().map(Secret::reveal) {
        Some(secret) if !issuer.takes_secret_in_form => {
            let pair =
                STANDARD.encode(format!("{}:{}", encoded(&provider.client_id), encoded(secret)));
            let mut basic =
                HeaderValue::from_bytes(format!("Basic {pair}").as_bytes()).expect("ASCII");
            basic.set_sensitive(true);
            (form(&fields), Some(basic))
        }
        secret => {
            fields.push(("client_id", &provider.client_id));
            fields.extend(secret.map(|secret| ("client_secret", secret)));
            (form(&fields), None)
        }
    }
}

fn form(fields: &[(&str, &str)]) -> String {
    let pairs = fields.iter().map(|(name, value)| format!("{name}={}", encoded(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// The scopes to request. They include `openid`, without which a provider returns no ID token.
pub(super) fn scopes(setting: Option<&str>) -> String {
    let named = setting.unwrap_or("profile,email").split([',', ' ']);
    let more = named.filter(|scope| !matches!(*scope, "" | "openid"));
    std::iter::once("openid").chain(more).collect::<Vec<_>>().join(" ")
}
