//! Gets a Vault token and keeps it valid. All cores of a node share one, so a node logs in once.
//! Only calls to Vault take the lock, and never across a wait.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_store::key_service::KeyServiceError;
use basalt_wire::secret::Secret;
use serde_json::{Value, json};

use super::Vault;
use crate::endpoints::{Request, Result, unavailable};

/// Between a failed login or renewal and the next attempt.
const RETRY_MS: u64 = 2_000;
/// Vault locks a role out after a few rejected logins in quick succession, which this delays.
const RETRY_REJECTED_MS: u64 = 10_000;
/// Others take over a login or renewal that has not ended after this time.
const ATTEMPT_MS_MAX: u64 = 15_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(crate) enum Login {
    Token(Secret),
    /// Read again whenever Vault rejects the token, because an agent may have replaced it.
    TokenFile(PathBuf),
    AppRole {
        mount: String,
        role_id: Secret,
        secret_id: Secret,
    },
    Kubernetes {
        mount: String,
        role: String,
        jwt_file: PathBuf,
    },
}

impl Login {
    pub(super) fn variables(&self) -> &'static str {
        match self {
            Self::Token(_) => "BASALT_KMS_VAULT_TOKEN",
            Self::TokenFile(_) => "the file in BASALT_KMS_VAULT_TOKEN_FILE",
            Self::AppRole { .. } => "MINIO_KMS_VAULT_APPROLE_ID and MINIO_KMS_VAULT_APPROLE_SECRET",
            Self::Kubernetes { .. } => "BASALT_KMS_VAULT_KUBERNETES_ROLE and the service account",
        }
    }

    fn gets_new_tokens(&self) -> bool {
        matches!(self, Self::AppRole { .. } | Self::Kubernetes { .. })
    }
}

#[derive(Clone, Debug)]
struct Token {
    secret: Secret,
    /// The lease that it had at first. It is 0 if the token does not expire or cannot be renewed.
    lease_s: u64,
}

#[derive(Default, Debug)]
pub(crate) struct Session(Mutex<State>);

/// Times are those of the wall clock, which all cores share.
#[derive(Default, Debug)]
struct State {
    token: Option<Token>,
    failure: Option<KeyServiceError>,
    /// When to renew the token, or to repeat a failed login.
    due_ms: u64,
    /// When `due_ms` was set, to notice a clock that was set back.
    updated_ms: u64,
    attempt_began_ms: Option<u64>,
}

enum Step {
    Done(Result<Secret>),
    Wait,
    Refresh(Option<Token>),
}

impl State {
    fn next_step(&mut self, now_ms: u64) -> Step {
        let is_due = !(self.updated_ms..self.due_ms).contains(&now_ms);
        let is_busy =
            self.attempt_began_ms.is_some_and(|began| now_ms.abs_diff(began) < ATTEMPT_MS_MAX);
        if is_due && !is_busy {
            self.attempt_began_ms = Some(now_ms);
            return Step::Refresh(self.token.clone());
        }
        match (&self.token, &self.failure) {
            (Some(token), _) => Step::Done(Ok(token.secret.clone())),
            (None, Some(failure)) => Step::Done(Err(failure.clone())),
            (None, None) => Step::Wait,
        }
    }

    /// A failure keeps the old token, which may still be valid.
    fn finish(&mut self, refreshed: Refreshed, now_ms: u64) {
        (self.attempt_began_ms, self.updated_ms) = (None, now_ms);
        match refreshed {
            Ok((token, 0)) => {
                (self.token, self.failure, self.due_ms) = (Some(token), None, u64::MAX)
            }
            Ok((token, lease_s)) => {
                (self.token, self.failure) = (Some(token), None);
                self.due_ms = now_ms.saturating_add(lease_s.saturating_mul(500));
            }
            Err((error, retry_ms)) => {
                (self.failure, self.due_ms) = (Some(error), now_ms + retry_ms)
            }
        }
    }
}

/// A token and its remaining lease in seconds, or an error and the time until the next attempt.
type Refreshed = std::result::Result<(Token, u64), (KeyServiceError, u64)>;

impl Vault {
    fn session(&self) -> MutexGuard<'_, State> {
        self.config.session.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews the token at half its lease, and logs in if there is none.
    pub(super) async fn token(&self) -> Result<Secret> {
        let runtime = &self.endpoints.runtime;
        loop {
            let step = self.session().next_step(runtime.wall().0);
            match step {
                Step::Done(token) => return token,
                Step::Wait => runtime.sleep(POLL_INTERVAL).await,
                Step::Refresh(old) => {
                    let refreshed = self.refresh(old).await;
                    self.session().finish(refreshed, runtime.wall().0);
                }
            }
        }
    }

    /// After a denial: returns `None` if the token is valid, so that the denial is one of policy.
    pub(super) async fn replace_if_invalid(&self, token: &Secret) -> Result<Option<Secret>> {
        let mut lookup = Request::get("/v1/auth/token/lookup-self".to_owned());
        if self.send_as(Some(token), &mut lookup).await?.is_success() {
            return Ok(None);
        }
        {
            let mut state = self.session();
            if state.token.take_if(|current| current.secret == *token).is_some() {
                (state.failure, state.due_ms) = (None, 0);
            }
        }
        self.token().await.map(Some)
    }

    async fn refresh(&self, old: Option<Token>) -> Refreshed {
        let login = &self.config.login;
        if let Some(old) = old {
            let lease_s = self.renew(&old.secret).await.map_err(|error| (error, RETRY_MS))?;
            // A lease gets shorter as the token nears its maximum lifetime.
            let is_enough = |lease_s: &u64| lease_s * 2 >= old.lease_s || !login.gets_new_tokens();
            if let Some(lease_s) = lease_s.filter(is_enough) {
                return Ok((old, lease_s));
            }
        }
        let (mount, body) = match login {
            Login::Token(secret) => return self.adopt(secret.clone()).await,
            Login::TokenFile(file) => return self.adopt(self.read(file).await?).await,
            Login::AppRole { mount, role_id, secret_id } => {
                (mount, json!({ "role_id": role_id.reveal(), "secret_id": secret_id.reveal() }))
            }
            Login::Kubernetes { mount, role, jwt_file } => {
                (mount, json!({ "role": role, "jwt": self.read(jwt_file).await?.reveal() }))
            }
        };
        let mut request = Request::post(format!("/v1/auth/{mount}/login"), body);
        let reply = self.send_as(None, &mut request).await.map_err(|error| (error, RETRY_MS))?;
        let auth = &reply.json()["auth"];
        let Some(secret) = auth["client_token"].as_str().map(Secret::new) else {
            return Err(self.rejected(&format!("the login at auth/{mount} ({})", reply.reason())));
        };
        let lease_s = auth["lease_duration"].as_u64().unwrap_or_default();
        Ok((Token { secret, lease_s }, lease_s))
    }

    /// The new lease in seconds; `None` if Vault does not renew the token.
    async fn renew(&self, token: &Secret) -> Result<Option<u64>> {
        let mut request = Request::post("/v1/auth/token/renew-self".to_owned(), json!({}));
        let reply = self.send_as(Some(token), &mut request).await?;
        Ok(reply.json()["auth"]["lease_duration"].as_u64().filter(|lease_s| *lease_s > 0))
    }

    /// Checks a token that the operator has provided, and finds out when to renew it.
    async fn adopt(&self, secret: Secret) -> Refreshed {
        let mut lookup = Request::get("/v1/auth/token/lookup-self".to_owned());
        let reply =
            self.send_as(Some(&secret), &mut lookup).await.map_err(|error| (error, RETRY_MS))?;
        let data: &Value = &reply.json()["data"];
        if !data.is_object() {
            return Err(self.rejected(&format!("the token ({})", reply.reason())));
        }
        let lease_s =
            data["ttl"].as_u64().filter(|_| data["renewable"] == true).unwrap_or_default();
        Ok((Token { secret, lease_s }, lease_s))
    }

    fn rejected(&self, what: &str) -> (KeyServiceError, u64) {
        let login = &self.config.login;
        let error = unavailable(format!("Vault has rejected {what}; check {}", login.variables()));
        (error, if login.gets_new_tokens() { RETRY_REJECTED_MS } else { RETRY_MS })
    }

    async fn read(&self, file: &Path) -> std::result::Result<Secret, (KeyServiceError, u64)> {
        let path = file.to_owned();
        let read =
            self.endpoints.runtime.spawn_blocking(move || std::fs::read_to_string(path)).await;
        read.flatten().map(|text| Secret::new(text.trim_start_matches('\u{feff}').trim())).map_err(
            |error| {
                (
                    unavailable(format!(
                        "the token for Vault cannot be read from {}: {error}",
                        file.display()
                    )),
                    RETRY_MS,
                )
            },
        )
    }
}
