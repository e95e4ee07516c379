//! AWS signature version 4, for request headers, presigned URLs and forms.
//!
//! The key of a day is derived once and kept, so that a small request costs a few SHA-256 blocks.

use std::fmt::{self, Write as _};

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// A server without a configured region accepts any.
const DEFAULT_REGION: &str = "us-east-1";

#[derive(Clone)]
pub struct Credentials {
    pub access: String,
    pub secret: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials of {}", self.access)
    }
}

#[derive(Debug)]
pub(crate) struct Signer {
    credentials: Credentials,
    region: String,
    service: &'static str,
    day: String,
    day_key: [u8; 32],
}

/// What of a request is signed beside the method and the payload hash.
#[derive(Debug)]
pub(crate) struct Signed<'a> {
    pub(crate) method: &'a str,
    /// Encoded as on the wire.
    pub(crate) path: &'a str,
    /// Encoded and sorted by name.
    pub(crate) query: &'a str,
    pub(crate) host: &'a str,
    pub(crate) payload_hash: &'a str,
    /// Beside those that every request has; by names in lower case.
    pub(crate) headers: &'a [(&'a str, &'a str)],
}

/// The two headers that make a request signed; `x-amz-content-sha256` is the caller's.
#[derive(Debug)]
pub(crate) struct Signature {
    pub(crate) date: String,
    pub(crate) authorization: String,
}

/// The time of a signature, and the access key with its credential scope.
pub(crate) struct Scope {
    pub(crate) date: String,
    pub(crate) credential: String,
}

impl Signer {
    pub(crate) fn new(credentials: Credentials, region: Option<&str>) -> Self {
        let region = region.unwrap_or(DEFAULT_REGION).to_owned();
        Self { credentials, region, service: "s3", day: String::new(), day_key: [0; 32] }
    }

    pub(crate) fn set_service(&mut self, service: &'static str) {
        if std::mem::replace(&mut self.service, service) != service {
            self.day.clear();
        }
    }

    /// Selects the key for the signatures that follow.
    pub(crate) fn scope(&mut self, now: OffsetDateTime) -> Scope {
        let day = format!("{:04}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
        let date = format!("{day}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
        if self.day != day {
            self.day_key = derive_key(&self.credentials.secret, &day, &self.region, self.service);
            self.day.clone_from(&day);
        }
        Scope { date, credential: format!("{}/{}", self.credentials.access, self.scope_text()) }
    }

    fn scope_text(&self) -> String {
        format!("{}/{}/{}/aws4_request", self.day, self.region, self.service)
    }

    pub(crate) fn sign_text(&self, text: &str) -> String {
        hex(&hmac(&self.day_key, text.as_bytes()))
    }

    pub(crate) fn sign_canonical(&self, Scope { date, .. }: &Scope, request: &str) -> String {
        let digest = sha256_hex(request.as_bytes());
        self.sign_text(&format!("{ALGORITHM}\n{date}\n{}\n{digest}", self.scope_text()))
    }

    pub(crate) fn sign(&mut self, request: &Signed<'_>, now: OffsetDateTime) -> Signature {
        let scope = self.scope(now);
        let Signed { method, path, query, host, payload_hash, headers } = request;
        let always = [
            ("host", *host),
            ("x-amz-content-sha256", *payload_hash),
            ("x-amz-date", scope.date.as_str()),
        ];
        let mut headers = [&always[..], *headers].concat();
        headers.sort_unstable();
        let names: Vec<&str> = headers.iter().map(|(name, _)| *name).collect();
        let names = names.join(";");
        let mut canonical = format!("{method}\n{path}\n{query}\n");
        for (name, value) in headers {
            let _infallible = writeln!(canonical, "{name}:{value}");
        }
        let _infallible = write!(canonical, "\n{names}\n{payload_hash}");
        let signature = self.sign_canonical(&scope, &canonical);
        let Scope { date, credential } = scope;
        let authorization = format!(
            "{ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={signature}"
        );
        Signature { date, authorization }
    }
}

fn derive_key(secret: &str, day: &str, region: &str, service: &str) -> [u8; 32] {
    let mut key = hmac(format!("AWS4{secret}").as_bytes(), day.as_bytes());
    for part in [region, service, "aws4_request"] {
        key = hmac(&key, part.as_bytes());
    }
    key
}

fn hmac(key: &[u8], message: &[u8]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(message);
    mac.finalize().into_bytes().into()
}

pub fn sha256_hex(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut out = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        out.push(char::from(DIGITS[usize::from(byte >> 4)]));
        out.push(char::from(DIGITS[usize::from(byte & 15)]));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signing key of AWS's published example ("Deriving the signing key").
    #[test]
    fn signing_key_derivation_matches_the_aws_example() {
        let secret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
        let mut key = hmac(format!("AWS4{secret}").as_bytes(), b"20150830");
        for part in ["us-east-1", "iam", "aws4_request"] {
            key = hmac(&key, part.as_bytes());
        }
        assert_eq!(hex(&key), "c4afb1cc5771d871763a393e44b703571b55cc28424d1a5e86da6ed3c154a4b9");
        assert_ne!(
            derive_key(secret, "20150830", "r", "s3"),
            derive_key(secret, "20150831", "r", "s3")
        );
    }

    #[test]
    fn sha256_of_empty_input_has_the_standard_value() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(sha256_hex(b""), empty);
    }
}
