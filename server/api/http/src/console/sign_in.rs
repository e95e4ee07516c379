//! Creates, verifies and ends console sessions. A session's secret is looked up on every request,
//! in the same way as for a signed request.

use std::time::Duration;

use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_iam::identity::{TemporaryCredentials, User};
use basalt_notify::trace::Signer;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::target::Target;
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderValue, StatusCode, Uri};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};

use super::reply::{self, Reply};
use super::session::{PageToken, Session, UnverifiedSession};
use super::signing::ConsoleUser;
use super::{ConsoleRequest, unclear};
use crate::sts::browser::CALLBACK_PATH;

const SHOWN_BYTES_MAX: usize = 16 << 10;
/// The delay after a failed sign-in.
const REFUSAL_TAKES: Duration = Duration::from_millis(500);
/// Limits the lookup of identity providers, so that root can sign in while their drives do not answer.
const PROVIDERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The credentials presented at sign-in.
#[derive(Deserialize)]
#[serde(untagged)]
enum SignInCredentials {
    /// An access key, or a name that the directory knows.
    Secret { name: String, secret: String },
    /// The encrypted attempt, and the query of the provider's callback.
    Code { attempt: String, query: String },
}

impl ConsoleRequest {
    /// `None`: there is no session, or it has ended.
    pub(super) async fn console_user(
        &self,
        page: &PageToken,
    ) -> Result<Option<ConsoleUser>, S3Error> {
        let Some((console_user, user)) = self.verified(page).await? else { return Ok(None) };
        let has_ended = self.is_revoked(&console_user.session).await?
            || self.console.sign_outs.contains(&user, page, &console_user.session).await?;
        if has_ended {
            return Ok(None);
        }
        self.watch.authenticated(&user);
        Ok(Some(console_user))
    }

    /// Ends the session on the server and in the browser.
    pub(super) async fn sign_out(&self, page: &PageToken) -> Result<Reply, S3Error> {
        if let Some((console_user, user)) = self.verified(page).await? {
            self.console.sign_outs.add(&user, page, &console_user.session).await;
        }
        Ok(self.keep(page, ""))
    }

    /// The console user whose cookie is signed and has not expired, and the user whose key has signed it.
    async fn verified(&self, page: &PageToken) -> Result<Option<(ConsoleUser, String)>, S3Error> {
        let lines = self.head.headers.get_all(COOKIE).iter();
        let cookies: Vec<_> = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
        let Some(claimed) =
            UnverifiedSession::among(&cookies.join(";"), page, self.console.site.session_lifetime)
        else {
            return Ok(None);
        };
        let found = self.server.authorizer().secret_of(claimed.names()).await?;
        Ok(found.and_then(|found| {
            let session = claimed.verify(page, &found.secret, self.arrival.now_ms)?;
            Some((
                ConsoleUser { session, secret: found.secret, expires_ms: found.expires_ms },
                found.user,
            ))
        }))
    }

    /// Whether the user's tokens were revoked, or the user was recreated, since the session began.
    async fn is_revoked(&self, session: &Session) -> Result<bool, S3Error> {
        let server = &self.server;
        if session.session_token.is_some()
            || server.authorizer().authenticator.is_reserved(&session.access_key)
        {
            return Ok(false);
        }
        let began_ms = session.ends_ms.saturating_sub(session.lifetime.millis());
        let user = server.identities().read_even_if_locked::<User>(&session.access_key).await?;
        Ok(user.is_some_and(|user| began_ms <= user.revoked_ms))
    }

    /// Returns the signed-in user, or else the available sign-in methods.
    pub(super) async fn session_info(&self, page: &PageToken) -> Result<Reply, S3Error> {
        // If the lookup fails, the sign-in methods are returned, so that at least root can sign in.
        let Ok(Some(console_user)) = self.console_user(page).await else {
            let (providers, url) = (self.providers().await, self.console.site.public_url());
            return Ok(reply::json(&json!({ "providers": providers, "url": url })));
        };
        let mut session = self.describe_user(&console_user).await?;
        session["readToken"] = page.hash().into();
        session["endpoint"] = self.url_of_s3()?.into();
        session["version"] = env!("CARGO_PKG_VERSION").into();
        Ok(reply::json(&json!({ "session": session })))
    }

    async fn providers(&self) -> Vec<Value> {
        let server = &self.server;
        let Some(Ok(all)) =
            server.runtime().timeout(PROVIDERS_TIMEOUT, server.identities().providers()).await
        else {
            return Vec::new();
        };
        let offered = all.openid.iter().filter(|one| one.client.is_offered);
        offered.map(|one| json!({ "name": one.name, "title": one.client.title })).collect()
    }

    pub(super) async fn sign_in(
        self,
        page: &PageToken,
        body: &mut Incoming,
    ) -> Result<Reply, S3Error> {
        let shown = self.read(body, SHOWN_BYTES_MAX).await?;
        let shown = serde_json::from_slice(&shown).map_err(|_| unclear("body"))?;
        let (runtime, page) = (self.server.runtime().clone(), page.clone());
        let (telling, receiver) = futures_channel::oneshot::channel();
        // Spawned, so that disconnecting avoids neither the audit entry nor the delay after a wrong
        // password.
        runtime.spawn(async move { drop(telling.send(self.judge(&page, shown).await)) });
        receiver
            .await
            .map_err(|_| S3Error::new(Code::InternalError, "The sign-in was interrupted."))?
    }

    async fn judge(&self, page: &PageToken, shown: SignInCredentials) -> Result<Reply, S3Error> {
        let outcome = match shown {
            SignInCredentials::Secret { name, secret } => {
                self.by_secret(&name, Secret::new(secret)).await
            }
            SignInCredentials::Code { attempt, query } => {
                let (sealed, query) =
                    ((&*page.purpose(), &*attempt), Target::parse("/", Some(&query))?.query);
                let made =
                    self.server.token_service().end_for_console(sealed, &query, self.arrival).await;
                made.map(|made| self.temporary_user(made))
            }
        };
        self.account_for(&outcome).await;
        if outcome.is_err() {
            self.server.runtime().sleep(REFUSAL_TAKES).await;
        }
        let ConsoleUser { session, secret, .. } = outcome?;
        Ok(self.keep(page, &session.signed(page, &secret)))
    }

    /// A password that was meant as an IAM user's secret is never sent to the directory. A service account does not
    /// hide an LDAP user with the same name, because any user can choose a service account's name.
    async fn by_secret(&self, name: &str, shown: Secret) -> Result<ConsoleUser, S3Error> {
        let wrong = || S3Error::new(Code::AccessDenied, "The name or the secret is wrong.");
        match self.server.authorizer().secret_of((name, None)).await? {
            Some(found) if found.secret == shown => {
                let session = self.begin(name.to_owned(), None);
                Ok(ConsoleUser { session, secret: found.secret, expires_ms: found.expires_ms })
            }
            Some(found) if found.user == name => Err(wrong()),
            // Root, while its access is off.
            None if self.server.authorizer().authenticator.is_reserved(name) => Err(wrong()),
            Some(_) | None => {
                let shown = (name, shown.reveal());
                let tokens = self.server.token_service();
                let seconds = self.console.site.session_lifetime.seconds();
                let made = tokens.ldap_console_sign_in(shown, seconds, self.arrival);
                made.await?.map(|made| self.temporary_user(made)).ok_or_else(wrong)
            }
        }
    }

    pub(super) fn temporary_user(&self, made: TemporaryCredentials) -> ConsoleUser {
        let session = self.begin(made.access_key, Some(made.token));
        ConsoleUser { session, secret: made.secret, expires_ms: Some(made.expires_ms) }
    }

    fn begin(&self, access_key: String, session_token: Option<String>) -> Session {
        let lifetime = self.console.site.session_lifetime;
        Session {
            access_key,
            session_token,
            ends_ms: self.arrival.now_ms + lifetime.millis(),
            lifetime,
        }
    }

    /// Traces and audits a sign-in as an STS call.
    async fn account_for(&self, outcome: &Result<ConsoleUser, S3Error>) {
        let mut head = self.head.clone();
        head.uri = Uri::from_static("/?Action=ConsoleSignIn");
        let id = format!("{:016X}", self.server.runtime().random_u64());
        let Some(traced) = self.server.trace(&head, 0, self.arrival.peer, &id) else { return };
        traced.asks_for("ConsoleSignIn");
        let status = match outcome {
            Ok(console_user) => {
                let access_key = console_user.session.access_key.clone();
                let user = self.user_name(console_user).await.ok();
                traced.is_signed_by(user.map(|user| Signer { access_key, user }));
                StatusCode::OK
            }
            Err(failure) => {
                traced.fails(failure);
                failure.code.status()
            }
        };
        traced.is_answered(status, Vec::new());
        traced.ends(0, 0);
    }

    /// Redirects to an identity provider. Without a configured console URL, providers know only the
    /// S3 address, which forwards returning browsers.
    pub(super) async fn send_to_provider(&self, page: &PageToken) -> Result<Reply, S3Error> {
        let site = &self.console.site;
        let base = match (site.public_url(), site.named) {
            (Some(url), _) => url.to_owned(),
            (None, Some(_)) => self.server.endpoint().origin_asked(&self.head.headers),
            (None, None) => self.url_of_s3()?,
        };
        let name = self.query.get("name").unwrap_or_default();
        let (url, attempt) = self
            .server
            .token_service()
            .begin_for_console(name, base + CALLBACK_PATH, &page.purpose())
            .await?;
        Ok(reply::json(&json!({ "url": url, "attempt": attempt })))
    }

    /// A response that sets the session cookie, or clears it if `value` is empty.
    fn keep(&self, page: &PageToken, value: &str) -> Reply {
        let is_secure =
            self.server.endpoint().origin_asked(&self.head.headers).starts_with("https:");
        let mut reply = reply::json(&json!({}));
        for cookie in page.cookies(value, self.console.site.session_lifetime, is_secure) {
            reply
                .headers_mut()
                .append(SET_COOKIE, HeaderValue::try_from(cookie.into_bytes()).expect("ASCII"));
        }
        reply
    }
}
