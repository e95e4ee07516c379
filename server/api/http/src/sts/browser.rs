//! Handles the two requests of a browser's OpenID Connect sign-in, which yields temporary
//! credentials.
//!
//! Any node can serve either request, because the state between them is in a cookie encrypted with
//! the deployment's key. The cookie grants no access by itself, and no other request uses it. The
//! console follows the same steps and keeps the encrypted state in its page.

use basalt_config::stored::SecretCipher;
use basalt_encoding::secret::Secret;
use basalt_engine::seam::Clock;
use basalt_iam::identity::{Keys, TemporaryCredentials};
use basalt_iam::providers::FederatedUser;
use basalt_iam::providers::openid::{Attempt, CallbackParameters, Client, Provider};
use basalt_s3::auth::Arrival;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::{Query, Target};
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, Method, Uri};

use super::{CredentialOptions, SECONDS_MAX, TokenService, invalid, pages};

pub(super) const SIGN_IN_PATH: &str = "/minio/sign-in";
/// The callback path, as in MinIO. It is not a valid bucket name.
pub(crate) const CALLBACK_PATH: &str = "/oauth_callback";
/// Of the cookie, and what its value is sealed for.
const NAME: &str = "basalt-sign-in";
/// What the state of a sign-in begins with that the console began.
const OF_CONSOLE: &str = "console-";

/// Whether a callback's query belongs to a console sign-in. A provider may know the address of only
/// one of the two ports.
pub(crate) fn is_console_callback(query: &str) -> bool {
    let mut states = query.split('&').filter_map(|pair| pair.strip_prefix("state="));
    states.any(|state| state.starts_with(OF_CONSOLE))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Beginning,
    Return,
}

impl Step {
    pub(crate) fn of(method: &Method, uri: &Uri) -> Option<Self> {
        match (method, uri.path()) {
            (&Method::GET, SIGN_IN_PATH) => Some(Self::Beginning),
            (&Method::GET, CALLBACK_PATH) => Some(Self::Return),
            _ => None,
        }
    }
}

impl TokenService {
    pub(crate) async fn sign_in_browser(
        &self,
        step: Step,
        uri: &Uri,
        headers: &HeaderMap,
        arrival: Arrival,
    ) -> Result<S3Response, S3Error> {
        // Objects may be pages of this very origin, whose scripts could read what they fetch.
        if headers.get("sec-fetch-dest").is_some_and(|to| to != "document") {
            let text =
                "Open this address in a window of its own; scripts and frames cannot sign in.";
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        let query = Target::parse("/", uri.query())?.query;
        let providers = self.identities.providers().await?;
        let offered: Vec<&Provider> =
            providers.openid.iter().filter(|one| one.client.is_offered).collect();
        match (step, query.get("provider"), &offered[..]) {
            (_, _, []) => Err(invalid("No identity provider is set up for browsers here.")),
            (Step::Return, _, _) => self.take_back(&offered, &query, headers, arrival).await,
            (Step::Beginning, None, [only]) => self.send_to(only, headers, arrival.now_ms).await,
            (Step::Beginning, None, _) => Ok(pages::choice(&offered)),
            (Step::Beginning, Some(name), _) => {
                let named = offered.iter().find(|one| one.name == name);
                let named = named.ok_or_else(|| invalid("No identity provider has this name."))?;
                self.send_to(named, headers, arrival.now_ms).await
            }
        }
    }

    async fn send_to(
        &self,
        provider: &Provider,
        headers: &HeaderMap,
        now_ms: u64,
    ) -> Result<S3Response, S3Error> {
        let back = self.way_back(&provider.client, headers);
        let secure = if back.starts_with("https:") { "; Secure" } else { "" };
        let attempt = Attempt::new(provider, back, now_ms);
        let mut answer =
            pages::redirect(&self.verifier.authorization_url(provider, &attempt).await?);
        let attempt = Secret::new(serde_json::to_string(&attempt).expect("texts and a number"));
        let sealed = self.identities.keys().await?.seal(NAME, &attempt);
        response::set(
            &mut answer,
            SET_COOKIE,
            &(cookie(&sealed, Attempt::GOOD_FOR.as_secs()) + secure),
        );
        Ok(answer)
    }

    /// A provider redirects only to registered URIs, whichever host a request names.
    fn way_back(&self, client: &Client, headers: &HeaderMap) -> String {
        match (&client.redirect_uri, self.endpoint.public_url()) {
            (Some(uri), _) => uri.clone(),
            (None, Some(url)) if !client.follows_host => format!("{url}{CALLBACK_PATH}"),
            (None, _) => self.endpoint.origin_asked(headers) + CALLBACK_PATH,
        }
    }

    async fn take_back(
        &self,
        offered: &[&Provider],
        query: &Query,
        headers: &HeaderMap,
        arrival: Arrival,
    ) -> Result<S3Response, S3Error> {
        let keys = self.identities.keys().await?;
        let (federated_user, made) =
            self.redeem(offered, attempts(headers, &keys), query, arrival).await?;
        let mut answer = pages::credentials(&federated_user, &made);
        response::set(&mut answer, SET_COOKIE, &cookie("", 0));
        Ok(answer)
    }

    /// Returns the provider URL for a console sign-in, and the sign-in state encrypted for this
    /// purpose.
    pub(crate) async fn begin_for_console(
        &self,
        name: &str,
        back: String,
        purpose: &str,
    ) -> Result<(String, String), S3Error> {
        let providers = self.identities.providers().await?;
        let named = providers.openid.iter().find(|one| one.client.is_offered && one.name == name);
        let provider = named.ok_or_else(|| invalid("No identity provider has this name."))?;
        let back = provider.client.redirect_uri.clone().unwrap_or(back);
        let attempt = Attempt::new(provider, back, self.runtime.wall().0).marked(OF_CONSOLE);
        let url = self.verifier.authorization_url(provider, &attempt).await?;
        let attempt = Secret::new(serde_json::to_string(&attempt).expect("texts and a number"));
        Ok((url, self.identities.keys().await?.seal(purpose, &attempt)))
    }

    pub(crate) async fn end_for_console(
        &self,
        (purpose, sealed): (&str, &str),
        query: &Query,
        arrival: Arrival,
    ) -> Result<TemporaryCredentials, S3Error> {
        let providers = self.identities.providers().await?;
        let offered: Vec<&Provider> =
            providers.openid.iter().filter(|one| one.client.is_offered).collect();
        let opened = self.identities.keys().await?.open_from_client(purpose, sealed);
        let attempt = opened.and_then(|opened| serde_json::from_str(opened.reveal()).ok());
        Ok(self.redeem(&offered, attempt.into_iter(), query, arrival).await?.1)
    }

    /// Credentials for the code in `query`, if one of the attempts awaits it.
    async fn redeem(
        &self,
        offered: &[&Provider],
        mut attempts: impl Iterator<Item = Attempt>,
        query: &Query,
        arrival: Arrival,
    ) -> Result<(FederatedUser, TemporaryCredentials), S3Error> {
        let now_ms = arrival.now_ms;
        let state = query.get("state").unwrap_or_default();
        let attempt = attempts.find(|one| one.awaits(state, now_ms)).ok_or_else(|| {
            let text = "This sign-in has expired, or was started in another browser or at a \
                different address.";
            S3Error::new(Code::AccessDenied, text)
        })?;
        let provider = offered.iter().find(|one| attempt.is_with(one));
        let provider =
            provider.ok_or_else(|| invalid("The identity provider is not set up any more."))?;
        if let Some(error) = query.get("error") {
            let text = format!("The identity provider has refused the sign-in: {error:.64}.");
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        let code = query
            .filled("code")
            .ok_or_else(|| invalid("The identity provider has sent no code."))?;
        let brought = CallbackParameters { code, issuer: query.get("iss") };
        let (federated_user, ends_ms) =
            self.verifier.sign_in_by_code(provider, &attempt, brought, now_ms).await?;
        // The provider has taken its time.
        let seconds = ends_ms.saturating_sub(self.runtime.wall().0) / 1000;
        let wanted = CredentialOptions { seconds: None, policy: None };
        let made =
            self.make_for(&federated_user, seconds.min(SECONDS_MAX), &wanted, arrival).await?;
        Ok((federated_user, made))
    }
}

/// Not `Strict`: the browser comes back from another site.
fn cookie(value: &str, seconds: u64) -> String {
    format!("{NAME}={value}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Lax")
}

/// Those among the cookies, of which others may be no text.
fn attempts(headers: &HeaderMap, keys: &Keys) -> impl Iterator<Item = Attempt> {
    let lines = headers.get_all(COOKIE).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).filter_map(|pair| {
        let sealed =
            std::str::from_utf8(pair).ok()?.trim().strip_prefix(NAME)?.strip_prefix('=')?;
        serde_json::from_str(keys.open_from_client(NAME, sealed)?.reveal()).ok()
    })
}
