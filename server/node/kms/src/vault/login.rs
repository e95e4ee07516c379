//! Gets a Vault token and keeps it valid. All cores of a node share one, so a node logs in once.
//! Only calls to Vault take the lock, and never across a wait.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use basalt_encoding::secret::Secret;
use basalt_encoding::text_encoding;
use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_sets::key_service::KeyServiceError;
use serde_json::{Value, json};

use super::Vault;
use crate::endpoints::{Request, Result, unavailable};

/// Between a failed login or renewal and the next attempt.
const RETRY_MS: u64 = 2_000;
const RETRY_REFUSED_MS: u64 = 10_000;
/// Vault locks a role for all nodes after five wrong secret IDs, and forgets them after 15 quiet minutes. All nodes
/// therefore try a rejected one again only on the full hour, and not within the second time.
const RETRY_REJECTED_MS: (u64, u64) = (3_600_000, 1_200_000);
/// The end of a token is reported in the last quarter of its lease, but not earlier than this.
const NOTICE_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Others take over a login or renewal that has not ended after this time.
const ATTEMPT_MS_MAX: u64 = 15_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(crate) enum Login {
    Token(Secret),
    /// Read again at each renewal, and whenever Vault rejects the token.
    TokenFile(PathBuf),
    AppRole {
        mount: String,
        role_id: Secret,
        secret_id: Secret,
        /// Has the current secret ID, which is read for each login.
        secret_file: Option<PathBuf>,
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
    /// The longest lease that it has had. It is 0 if the token does not expire, or may not look itself up.
    lease_s: u64,
    /// It cannot be renewed, or has reached its maximum lifetime.
    is_final: bool,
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
    expires_ms: u64,
    /// A secret ID that Vault has rejected, the error, and until when it is not tried again.
    rejected: Option<(Secret, KeyServiceError, u64)>,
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
                self.expires_ms = now_ms.saturating_add(lease_s.saturating_mul(1000));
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
        if self.look_up(token).await?.is_ok() {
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

    /// The time until the token expires, if that is near and this node cannot get another.
    pub(super) fn time_left(&self) -> Option<Duration> {
        let state = self.session();
        let token = state.token.as_ref().filter(|token| token.lease_s > 0)?;
        let left_ms = state.expires_ms.saturating_sub(self.endpoints.runtime.wall().0);
        let is_near = left_ms <= token.lease_s.saturating_mul(250).min(NOTICE_MS_MAX);
        let is_ending = match self.config.login.gets_new_tokens() {
            true => state.rejected.is_some(),
            false => token.is_final && is_near,
        };
        is_ending.then(|| Duration::from_millis(left_ms))
    }

    async fn refresh(&self, old: Option<Token>) -> Refreshed {
        let login = &self.config.login;
        let given = match login {
            Login::Token(secret) => Some(secret.clone()),
            Login::TokenFile(file) => Some(self.read(file).await?),
            Login::AppRole { .. } | Login::Kubernetes { .. } => None,
        };
        let old = old.filter(|old| given.as_ref().is_none_or(|given| *given == old.secret));
        if let Some(old) = &old
            && let Some(lease_s) = self.renew(&old.secret).await.map_err(|error| (error, RETRY_MS))?
            // A lease gets shorter as the token nears its maximum lifetime.
            && (lease_s * 2 >= old.lease_s || given.is_some())
        {
            let (is_final, longest_s) = (lease_s + 1 < old.lease_s, lease_s.max(old.lease_s));
            return Ok((
                Token { secret: old.secret.clone(), lease_s: longest_s, is_final },
                lease_s,
            ));
        }
        match given {
            Some(secret) => self.adopt(secret, old.map_or(0, |old| old.lease_s)).await,
            None => self.log_in().await,
        }
    }

    async fn log_in(&self) -> Refreshed {
        let now_ms = self.endpoints.runtime.wall().0;
        let (mount, body, secret_id) = match &self.config.login {
            Login::AppRole { mount, role_id, secret_id, secret_file } => {
                let secret_id = match secret_file {
                    Some(file) => self.read(file).await?,
                    None => secret_id.clone(),
                };
                if let Some((rejected, error, until_ms)) = &self.session().rejected
                    && (*rejected == secret_id && now_ms < *until_ms)
                {
                    return Err((error.clone(), RETRY_MS));
                }
                (
                    mount,
                    json!({ "role_id": role_id.reveal(), "secret_id": secret_id.reveal() }),
                    Some(secret_id),
                )
            }
            Login::Kubernetes { mount, role, jwt_file } => {
                (mount, json!({ "role": role, "jwt": self.read(jwt_file).await?.reveal() }), None)
            }
            Login::Token(_) | Login::TokenFile(_) => unreachable!("a token needs no login"),
        };
        let mut request = Request::post(format!("/v1/auth/{mount}/login"), body);
        let reply = self.send_as(None, &mut request).await.map_err(|error| (error, RETRY_MS))?;
        let auth = &reply.json()["auth"];
        let Some(secret) = auth["client_token"].as_str().map(Secret::new) else {
            let mut error =
                self.rejection(&format!("the login at auth/{mount} ({})", reply.reason()));
            // Vault denies a locked role with another status, and does not count that.
            let Some(secret_id) = secret_id.filter(|_| reply.status == 400) else {
                return Err((error, RETRY_REFUSED_MS));
            };
            error.message +=
                ". The same secret ID is tried again only on the full hour, or after a restart";
            let until_ms = (now_ms + RETRY_REJECTED_MS.1).next_multiple_of(RETRY_REJECTED_MS.0);
            self.session().rejected = Some((secret_id, error.clone(), until_ms));
            return Err((error, RETRY_MS));
        };
        self.session().rejected = None;
        let lease_s = auth["lease_duration"].as_u64().unwrap_or_default();
        Ok((Token { secret, lease_s, is_final: false }, lease_s))
    }

    /// The new lease in seconds; `None` if Vault does not renew the token.
    async fn renew(&self, token: &Secret) -> Result<Option<u64>> {
        let mut request = Request::post("/v1/auth/token/renew-self".to_owned(), json!({}));
        let reply = self.send_as(Some(token), &mut request).await?;
        Ok(reply.json()["auth"]["lease_duration"].as_u64().filter(|lease_s| *lease_s > 0))
    }

    /// What Vault says of a valid token, or why it is not valid. A token without Vault's default policy may not
    /// look itself up, but any token may read the mounts that it can use.
    async fn look_up(&self, token: &Secret) -> Result<std::result::Result<Value, String>> {
        let mut lookup = Request::get("/v1/auth/token/lookup-self".to_owned());
        let reply = self.send_as(Some(token), &mut lookup).await?;
        if reply.json()["data"].is_object() {
            return Ok(Ok(reply.json()["data"].clone()));
        }
        let mut mount =
            Request::get(format!("/v1/sys/internal/ui/mounts/{}", self.config.transit_mount));
        let is_valid = self.send_as(Some(token), &mut mount).await?.json()["data"].is_object();
        Ok(if is_valid { Ok(Value::Null) } else { Err(reply.reason()) })
    }

    /// Checks a token that the operator has provided, and finds out when to renew it.
    async fn adopt(&self, secret: Secret, longest_s: u64) -> Refreshed {
        let found = self.look_up(&secret).await.map_err(|error| (error, RETRY_MS))?;
        let data =
            found.map_err(|reason| (self.rejection(&format!("the token ({reason})")), RETRY_MS))?;
        let seconds = |name| data[name].as_u64().unwrap_or_default();
        let (left_s, is_final) = (seconds("ttl"), data["renewable"] != true || longest_s > 0);
        let lease_s =
            if left_s == 0 { 0 } else { left_s.max(seconds("creation_ttl")).max(longest_s) };
        Ok((Token { secret, lease_s, is_final }, left_s))
    }

    fn rejection(&self, what: &str) -> KeyServiceError {
        unavailable(format!("Vault has rejected {what}; check {}", self.config.login.variables()))
    }

    async fn read(&self, file: &Path) -> std::result::Result<Secret, (KeyServiceError, u64)> {
        let path = file.to_owned();
        let read = self.endpoints.runtime.spawn_blocking(move || text_encoding::read_secret(&path));
        read.await.flatten().map(Secret::new).map_err(|error| {
            let message =
                format!("the credential for Vault cannot be read from {}: {error}", file.display());
            (unavailable(message), RETRY_MS)
        })
    }
}
