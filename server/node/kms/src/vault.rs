//! The client of the transit secrets engine of Vault and OpenBao.

pub(crate) mod login;

use std::time::Duration;

use basalt_encoding::secret::Secret;
use basalt_sets::key_service::{DataKey, EndpointStatus, KeyService, KeyServiceError, ServiceCall};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::{LocalBoxFuture, join_all};
use http::HeaderValue;
use serde_json::{Value, json};

use crate::config::VaultConfig;
use crate::endpoints::{Endpoints, Reply, Request, Result, unavailable};

const HEALTH: &str = "/v1/sys/health?standbyok=true&perfstandbyok=true";

pub(crate) struct Vault {
    config: VaultConfig,
    endpoints: Endpoints,
}

impl Vault {
    pub(crate) fn new(config: VaultConfig, endpoints: Endpoints) -> Self {
        Self { config, endpoints }
    }

    async fn send_as(&self, token: Option<&Secret>, request: &mut Request) -> Result<Reply> {
        if let Some(namespace) = &self.config.namespace {
            request.headers.insert("x-vault-namespace", namespace.clone());
        }
        if let Some(token) = token {
            let malformed = |_| {
                unavailable(format!(
                    "the Vault token has control characters; check {}",
                    self.config.login.variables()
                ))
            };
            let mut value =
                HeaderValue::from_bytes(token.reveal().as_bytes()).map_err(malformed)?;
            value.set_sensitive(true);
            request.headers.insert("x-vault-token", value);
        }
        self.endpoints.send(request).await
    }

    /// Vault gives the same status for an expired token and for a denial by policy.
    async fn send(&self, mut request: Request) -> Result<Reply> {
        let token = self.token().await?;
        let mut reply = self.send_as(Some(&token), &mut request).await?;
        if reply.status == 403
            && let Some(token) = self.replace_if_invalid(&token).await?
        {
            reply = self.send_as(Some(&token), &mut request).await?;
        }
        if reply.status == 404 && reply.reason().contains("no handler for route") {
            return Err(unavailable(format!(
                "Vault has no secrets engine at '{}'; enable transit there, or correct BASALT_KMS_VAULT_TRANSIT_MOUNT",
                self.config.transit_mount
            )));
        }
        match reply.is_success() || reply.json()["errors"].is_array() {
            true => Ok(reply),
            false => Err(self.endpoints.unexpected_response()),
        }
    }

    fn path(&self, operation: &str, key: &str) -> Result<String> {
        KeyServiceError::check_name(key)?;
        Ok(format!("/v1/{}/{operation}/{key}", self.config.transit_mount))
    }

    async fn use_key(
        &self,
        (operation, key): (&str, &str),
        action: &str,
        body: Value,
    ) -> Result<Reply> {
        let reply = self.send(Request::post(self.path(operation, key)?, body)).await?;
        match reply.status {
            200..300 => Ok(reply),
            _ if reply.reason().contains("key not found") => Err(self.endpoints.no_such_key(key)),
            // Vault also denies a path at which nothing is mounted.
            _ => {
                let path = format!("{}/{operation}/{key}", self.config.transit_mount);
                Err(self.endpoints.refused(&format!("{action} '{key}' at {path}"), &reply))
            }
        }
    }
}

impl KeyService for Vault {
    fn name(&self) -> &'static str {
        self.endpoints.server.name
    }

    fn default_key(&self) -> &str {
        &self.endpoints.server.default_key
    }

    fn creates_default_key(&self) -> bool {
        false
    }

    fn generate<'a>(&'a self, key: &'a str, context: &'a [u8]) -> ServiceCall<'a, DataKey> {
        Box::pin(async move {
            let body = json!({ "context": BASE64.encode(context), "bits": 256 });
            let reply = self
                .use_key(("datakey/plaintext", key), "generate a data key with key", body)
                .await?;
            let data = &reply.json()["data"];
            let ciphertext = self.endpoints.text(&data["ciphertext"])?.to_owned();
            let plaintext = self.endpoints.key(&data["plaintext"])?;
            Ok(DataKey { plaintext, ciphertext, version: data["key_version"].as_u64() })
        })
    }

    fn decrypt<'a>(
        &'a self,
        key: &'a str,
        ciphertext: &'a str,
        context: &'a [u8],
    ) -> ServiceCall<'a, [u8; 32]> {
        Box::pin(async move {
            let body = json!({ "ciphertext": ciphertext, "context": BASE64.encode(context) });
            let reply = self.use_key(("decrypt", key), "decrypt with key", body).await?;
            self.endpoints.key(&reply.json()["data"]["plaintext"])
        })
    }

    /// Vault itself reports success for a key that exists.
    fn create_key<'a>(&'a self, key: &'a str) -> ServiceCall<'a, ()> {
        Box::pin(async move {
            if self.send(Request::get(self.path("keys", key)?)).await?.is_success() {
                return Err(self.endpoints.key_exists(key));
            }
            self.use_key(("keys", key), "create key", json!({ "type": "aes256-gcm96" }))
                .await
                .map(drop)
        })
    }

    fn list_keys(&self) -> ServiceCall<'_, Vec<String>> {
        Box::pin(async move {
            let path = format!("/v1/{}/keys?list=true", self.config.transit_mount);
            let reply = self.send(Request::get(path)).await?;
            if !reply.is_success() && reply.status != 404 {
                return Err(self.endpoints.refused("list its keys", &reply));
            }
            let names = reply.json()["data"]["keys"].as_array().into_iter().flatten();
            Ok(names.filter_map(Value::as_str).map(str::to_owned).collect())
        })
    }

    fn login_ends_in(&self) -> Option<Duration> {
        self.time_left()
    }

    fn probe(&self) -> LocalBoxFuture<'_, Vec<EndpointStatus>> {
        Box::pin(async move {
            let probe = async |url: &String| {
                let reply = self.endpoints.send_to(url, &Request::get(HEALTH.to_owned())).await;
                let version = reply.and_then(|reply| match reply.json()["version"].as_str() {
                    _ if reply.json()["sealed"] == true => Err("it is sealed".to_owned()),
                    Some(version) if reply.is_success() => Ok(version.to_owned()),
                    _ => Err(reply.reason()),
                });
                EndpointStatus {
                    endpoint: url.clone(),
                    version: version.map_err(|reason| format!("{url}: {reason}")),
                }
            };
            let mut statuses = join_all(self.endpoints.server.urls.iter().map(probe)).await;
            if statuses.iter().any(|status| status.version.is_ok())
                && let Err(error) = self.token().await
            {
                statuses.iter_mut().for_each(|status| status.version = Err(error.message.clone()));
            }
            statuses
        })
    }
}
