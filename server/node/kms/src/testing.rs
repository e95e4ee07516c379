//! A key service in memory, with the APIs of Vault and KES. The server's tests run the same client
//! against the real Vault, and the real MinIO against this KES.

use std::collections::BTreeMap;

use basalt_sets::wrapping::{cipher, open, random, seal};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

pub const SECRET_ID: &str = "secret-id";
/// Of a token, and the time after which it cannot be renewed further.
pub const LEASE_S: u64 = 60;
pub const LIFETIME_S: u64 = 300;
const KES_PAGE_NAMES: usize = 1024;

#[derive(Default)]
pub struct MockService {
    pub keys: BTreeMap<String, MockKey>,
    pub is_sealed: bool,
    /// Vault's tokens may neither look themselves up nor renew themselves.
    pub lacks_default_policy: bool,
    /// The method and path of each request.
    pub requests: Vec<String>,
    /// When each token was issued and when it expires, in seconds.
    pub tokens: BTreeMap<String, (u64, u64)>,
}

#[derive(Clone)]
pub struct MockKey {
    pub is_disabled: bool,
    /// Counts from 1, as the versions do.
    pub min_version: usize,
    versions: Vec<[u8; 32]>,
}

impl MockKey {
    /// Returns the new version.
    pub fn rotate(&mut self) -> usize {
        self.versions.push(random());
        self.versions.len()
    }

    fn generate(&self, context: &Value) -> (String, String) {
        let (plaintext, version) = (random::<32>(), self.versions.len());
        let sealed = seal(&cipher(&self.versions[version - 1]), &context.to_string(), &plaintext);
        (BASE64.encode(plaintext), format!("vault:v{version}:{sealed}"))
    }

    fn decrypt(&self, ciphertext: &str, context: &Value) -> Option<String> {
        let (version, sealed) = ciphertext.strip_prefix("vault:v")?.split_once(':')?;
        let version =
            version.parse::<usize>().ok().filter(|version| *version >= self.min_version)?;
        let key = cipher(self.versions.get(version - 1)?);
        Some(BASE64.encode(open(&key, &context.to_string(), sealed)?))
    }
}

impl MockService {
    pub fn with_keys(names: &[&str]) -> Self {
        let mut service = Self::default();
        names.iter().for_each(|name| service.create(name));
        service
    }

    pub fn create(&mut self, name: &str) {
        let key = MockKey { is_disabled: false, min_version: 1, versions: vec![random()] };
        self.keys.insert(name.to_owned(), key);
    }

    pub fn key(&mut self, name: &str) -> &mut MockKey {
        self.keys.get_mut(name).expect("the key exists")
    }

    /// The requests whose paths contain `part`.
    pub fn count(&self, part: &str) -> usize {
        self.requests.iter().filter(|request| request.contains(part)).count()
    }

    pub fn serve_kes(&mut self, method: &str, path: &str, body: &[u8]) -> (u16, Value) {
        self.requests.push(format!("{method} {path}"));
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let error = |status, message: &str| (status, json!({ "message": message }));
        let (operation, name) = path
            .strip_prefix("/v1/key/")
            .and_then(|rest| rest.split_once('/'))
            .unwrap_or((path, ""));
        match (method, operation, self.keys.get(name)) {
            _ if self.is_sealed => error(502, "keystore is not reachable"),
            ("GET", "/v1/status" | "/version", _) => (200, json!({ "version": "mock" })),
            ("GET", "list" | "/v1/key/list" | "/v1/key/list/", _) => {
                let mut names =
                    self.keys.keys().filter(|it| it.starts_with(name.trim_end_matches('*')));
                let page = Vec::from_iter(names.by_ref().take(KES_PAGE_NAMES));
                (
                    200,
                    json!({ "names": page, "continue_at": names.next().map_or("", String::as_str) }),
                )
            }
            ("POST", "create", Some(_)) => error(400, "key already exists"),
            ("POST", "create", None) => {
                self.create(name);
                (200, Value::Null)
            }
            ("POST", "generate" | "decrypt", None) => error(404, "key does not exist"),
            ("POST", _, Some(key)) if key.is_disabled => {
                error(403, "not authorized: insufficient permissions")
            }
            ("POST", "generate", Some(key)) => {
                let (plaintext, ciphertext) = key.generate(&body["context"]);
                (200, json!({ "plaintext": plaintext, "ciphertext": BASE64.encode(ciphertext) }))
            }
            ("POST", "decrypt", Some(key)) => {
                let ciphertext = BASE64.decode(body["ciphertext"].as_str().unwrap_or_default());
                match key.decrypt(
                    &String::from_utf8_lossy(&ciphertext.unwrap_or_default()),
                    &body["context"],
                ) {
                    Some(plaintext) => (200, json!({ "plaintext": plaintext })),
                    None => error(400, "decryption failed: ciphertext is not authentic"),
                }
            }
            _ => error(501, "not implemented"),
        }
    }

    pub fn serve_vault(
        &mut self,
        (method, path): (&str, &str),
        token: &str,
        body: &[u8],
        now_s: u64,
    ) -> (u16, Value) {
        self.requests.push(format!("{method} {path}"));
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let times = self.tokens.get(token).copied().filter(|(_, expires)| now_s < *expires);
        match (path, times) {
            ("/v1/sys/health", _) => (
                if self.is_sealed { 503 } else { 200 },
                json!({ "sealed": self.is_sealed, "version": "mock" }),
            ),
            _ if self.is_sealed => vault_error(503, "Vault is sealed"),
            ("/v1/auth/approle/login", _) if body["secret_id"] == SECRET_ID => {
                let token = format!("token-{}", self.requests.len());
                self.tokens.insert(token.clone(), (now_s, now_s + LEASE_S));
                (200, json!({ "auth": { "client_token": token, "lease_duration": LEASE_S } }))
            }
            ("/v1/auth/approle/login", _) => vault_error(400, "invalid role or secret ID"),
            (_, None) => vault_error(403, "permission denied"),
            (_, Some(_)) if self.lacks_default_policy && path.starts_with("/v1/auth/token/") => {
                vault_error(403, "permission denied")
            }
            ("/v1/sys/internal/ui/mounts/transit", _) => (200, json!({ "data": {} })),
            ("/v1/auth/token/lookup-self", Some((_, expires))) => {
                (200, json!({ "data": { "ttl": expires - now_s, "renewable": true } }))
            }
            ("/v1/auth/token/renew-self", Some((issued, _))) => {
                let expires = (now_s + LEASE_S).min(issued + LIFETIME_S);
                self.tokens.insert(token.to_owned(), (issued, expires));
                (200, json!({ "auth": { "lease_duration": expires - now_s } }))
            }
            _ => self.serve_transit(method, path, &body),
        }
    }

    fn serve_transit(&mut self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let Some(path) = path.strip_prefix("/v1/transit/") else {
            return vault_error(404, "no handler for route");
        };
        let (operation, name) = path.rsplit_once('/').unwrap_or(("list", ""));
        match (method, operation, self.keys.get(name)) {
            ("GET", "list", _) => {
                (200, json!({ "data": { "keys": Vec::from_iter(self.keys.keys()) } }))
            }
            ("GET", "keys", None) => (404, json!({ "errors": [] })),
            ("POST", "keys", None) => {
                self.create(name);
                (200, json!({}))
            }
            (_, "keys", Some(_)) => (200, json!({})),
            (.., None) => vault_error(400, "encryption key not found"),
            (.., Some(key)) if key.is_disabled => vault_error(403, "permission denied"),
            (_, "datakey/plaintext", Some(key)) => {
                let ((plaintext, ciphertext), version) =
                    (key.generate(&body["context"]), key.versions.len());
                (
                    200,
                    json!({ "data": { "plaintext": plaintext, "ciphertext": ciphertext, "key_version": version } }),
                )
            }
            (.., Some(key)) => match key
                .decrypt(body["ciphertext"].as_str().unwrap_or_default(), &body["context"])
            {
                Some(plaintext) => (200, json!({ "data": { "plaintext": plaintext } })),
                None => vault_error(400, "cipher: message authentication failed"),
            },
        }
    }
}

fn vault_error(status: u16, message: &str) -> (u16, Value) {
    (status, json!({ "errors": [message] }))
}
