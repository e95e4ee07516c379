//! The client of KES, which identifies it by its TLS certificate.

pub(crate) mod takeover;

use std::collections::BTreeSet;

use basalt_sets::key_service::{DataKey, EndpointStatus, KeyService, KeyServiceError, ServiceCall};
use basalt_transport::certificates::ClientCertificate;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::{LocalBoxFuture, join_all};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, PKCS_ED25519};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};

use crate::endpoints::{Endpoints, Reply, Request, Result};

/// What precedes an Ed25519 seed in PKCS #8 (RFC 8410).
const PKCS8_HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

pub(crate) struct Kes {
    endpoints: Endpoints,
}

/// A self-signed certificate for an API key: `kes:v1:`, and in base64 a zero and an Ed25519 seed.
pub(crate) fn identity_of(api_key: &str) -> Option<ClientCertificate> {
    let bytes = BASE64.decode(api_key.strip_prefix("kes:v1:")?).ok()?;
    let seed = bytes.strip_prefix(&[0]).filter(|seed| seed.len() == 32)?;
    let key = PrivatePkcs8KeyDer::from([PKCS8_HEAD, seed].concat());
    let pair = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519).ok()?;
    let mut parameters = CertificateParams::default();
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    ClientCertificate::of_der(parameters.self_signed(&pair).ok()?.der().clone(), key.into()).ok()
}

impl Kes {
    pub(crate) fn new(endpoints: Endpoints) -> Self {
        Self { endpoints }
    }

    async fn use_key(
        &self,
        (operation, key): (&str, &str),
        action: &str,
        body: Option<Value>,
    ) -> Result<Reply> {
        KeyServiceError::check_name(key)?;
        let request =
            Request { body, ..Request::post(format!("/v1/key/{operation}/{key}"), Value::Null) };
        let reply = self.endpoints.send(&request).await?;
        let says = |text| reply.reason().contains(text);
        match reply.status {
            200..300 => Ok(reply),
            _ if says("key does not exist") => Err(self.endpoints.no_such_key(key)),
            _ if says("key already exists") => Err(self.endpoints.key_exists(key)),
            _ if reply.json()["message"].is_string() => {
                Err(self.endpoints.refused(&format!("{action} '{key}'"), &reply))
            }
            _ => Err(self.endpoints.unexpected_response()),
        }
    }
}

impl KeyService for Kes {
    fn name(&self) -> &'static str {
        self.endpoints.server.name
    }

    fn default_key(&self) -> &str {
        &self.endpoints.server.default_key
    }

    /// As MinIO does.
    fn creates_default_key(&self) -> bool {
        true
    }

    fn generate<'a>(&'a self, key: &'a str, context: &'a [u8]) -> ServiceCall<'a, DataKey> {
        Box::pin(async move {
            let body = json!({ "context": BASE64.encode(context) });
            let reply =
                self.use_key(("generate", key), "generate a data key with key", Some(body)).await?;
            let plaintext = self.endpoints.key(&reply.json()["plaintext"])?;
            let ciphertext = self.endpoints.text(&reply.json()["ciphertext"])?.to_owned();
            Ok(DataKey { plaintext, ciphertext, version: None })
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
            let reply = self.use_key(("decrypt", key), "decrypt with key", Some(body)).await?;
            self.endpoints.key(&reply.json()["plaintext"])
        })
    }

    fn create_key<'a>(&'a self, key: &'a str) -> ServiceCall<'a, ()> {
        Box::pin(async move { self.use_key(("create", key), "create key", None).await.map(drop) })
    }

    /// KES ends a page with the next name, but filters by a prefix. The rest of a long list is therefore read
    /// by one longer prefix after another.
    fn list_keys(&self) -> ServiceCall<'_, Vec<String>> {
        Box::pin(async move {
            let (mut names, mut prefixes) = (BTreeSet::new(), vec![String::new()]);
            while let Some(prefix) = prefixes.pop() {
                let path =
                    format!("/v1/key/list/{}", if prefix.is_empty() { "*" } else { &prefix });
                let reply = self.endpoints.send(&Request::get(path)).await?;
                if !reply.is_success() {
                    return Err(self.endpoints.refused("list its keys", &reply));
                }
                let page = reply.values.iter().flat_map(|value| {
                    value["names"].as_array().into_iter().flatten().chain([&value["name"]])
                });
                names.extend(page.filter_map(Value::as_str).map(str::to_owned));
                let rest =
                    reply.json()["continue_at"].as_str().and_then(|it| it.strip_prefix(&prefix));
                if let Some(next) = rest.and_then(|rest| rest.chars().next()) {
                    let letters =
                        (next..='z').filter(|it| it.is_ascii_alphanumeric() || "-_".contains(*it));
                    prefixes.extend(letters.map(|letter| format!("{prefix}{letter}")));
                }
            }
            Ok(names.into_iter().collect())
        })
    }

    fn probe(&self) -> LocalBoxFuture<'_, Vec<EndpointStatus>> {
        let probe = async |url: &String| {
            let reply = self.endpoints.send_to(url, &Request::get("/v1/status".to_owned())).await;
            let version = reply.and_then(|reply| match reply.json()["version"].as_str() {
                Some(version) => Ok(version.to_owned()),
                // A policy need not allow this call.
                None if reply.status == 403 => Ok(String::new()),
                None => Err(reply.reason()),
            });
            EndpointStatus {
                endpoint: url.clone(),
                version: version.map_err(|reason| format!("{url}: {reason}")),
            }
        };
        Box::pin(async move { join_all(self.endpoints.server.urls.iter().map(probe)).await })
    }
}
