//! MinIO's key hierarchy: a master key or KES opens a data key, and that or a customer's key opens an
//! object key.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, Nonce};
use serde_json::Value;

use crate::error::damaged;
use crate::metadata::Attributes;
use crate::text::from_base64;
use crate::{Error, Result, Sse, dare, path};

pub(crate) const SEAL_ALGORITHM: &str = "DAREv2-HMAC-SHA256";

/// The names and values that a data key is bound to.
pub(crate) type Context = BTreeMap<String, String>;

/// The secrets from MinIO's environment.
#[derive(Clone)]
pub struct Keys {
    root_user: Arc<str>,
    root_password: Arc<str>,
    pub(crate) master_keys: Arc<[(String, [u8; 32])]>,
    /// What KES has answered for the one data key that these keys are about to open.
    pub(crate) from_kes: Option<Result<[u8; 32]>>,
}

/// A data key as MinIO stores it.
pub(crate) struct SealedDataKey {
    pub key_id: String,
    pub ciphertext: Vec<u8>,
    /// It is bound to one of these.
    pub contexts: Vec<Context>,
}

impl Keys {
    pub fn new(
        root_user: impl AsRef<str>,
        root_password: impl AsRef<str>,
        master_keys: Vec<(String, [u8; 32])>,
    ) -> Self {
        Self {
            root_user: root_user.as_ref().into(),
            root_password: root_password.as_ref().into(),
            master_keys: master_keys.into(),
            from_kes: None,
        }
    }

    pub fn root_user(&self) -> &str {
        &self.root_user
    }

    pub fn root_password(&self) -> &str {
        &self.root_password
    }

    /// Tries every master key, since a key may have been renamed and only the right one verifies.
    pub(crate) fn open_data_key(&self, sealed: &SealedDataKey) -> Result<[u8; 32]> {
        if let Some(answer) = &self.from_kes {
            return answer.clone();
        }
        let SealedDataKey { key_id, ciphertext, contexts } = sealed;
        let open = |context: String| {
            self.master_keys.iter().find_map(|(_, key)| open_data_key(key, ciphertext, &context))
        };
        contexts.iter().map(context_json).find_map(open).ok_or_else(|| {
            let is_known = self.master_keys.iter().any(|(name, _)| name == key_id);
            let cause = if is_known { "does not open the data key" } else { "is not configured" };
            Error::Key(format!(
                "the master key `{key_id}` {cause}; set MINIO_KMS_SECRET_KEY or the \
                 MINIO_KMS_KES_ variables as they were for MinIO"
            ))
        })
    }
}

fn open_data_key(master: &[u8; 32], sealed: &[u8], context: &str) -> Option<[u8; 32]> {
    let (mut bytes, is_chacha) = match serde_json::from_slice::<Value>(sealed) {
        Ok(json) => {
            let member = |name| from_base64(json.get(name)?.as_str()?);
            let bytes = [member("bytes")?, member("iv")?, member("nonce")?].concat();
            (bytes, json["aead"] == "ChaCha20Poly1305")
        }
        Err(_) => (sealed.to_vec(), false),
    };
    let (rest, nonce) = bytes.split_last_chunk_mut::<12>()?;
    let (encrypted, iv) = rest.split_last_chunk_mut::<16>()?;
    let cipher = if is_chacha {
        let key = chacha20::hchacha::<chacha20::R20>(&(*master).into(), &(*iv).into());
        dare::cipher(&CHACHA20_POLY1305, &key.into())
    } else {
        dare::cipher(&AES_256_GCM, &hmac(master, iv))
    };
    let nonce = Nonce::assume_unique_for_key(*nonce);
    cipher.open_in_place(nonce, Aad::from(context), encrypted).ok()?.try_into().ok()
}

/// The exact spelling matters, because it is authenticated.
pub(crate) fn context_json(context: &Context) -> String {
    let quoted = |text: &str| {
        let mut out = String::from('"');
        for letter in text.chars() {
            match letter {
                '\n' | '\r' | '\t' | '"' | '\\' => out.extend(letter.escape_default()),
                '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    out += &format!("\\u{:04x}", u32::from(letter));
                }
                _ => out.push(letter),
            }
        }
        out + "\""
    };
    let members = context.iter().map(|(name, value)| quoted(name) + ":" + &quoted(value));
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

pub(crate) fn hmac(key: &[u8; 32], message: &[u8]) -> [u8; 32] {
    use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
    sign(&Key::new(HMAC_SHA256, key), message).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// An encrypted object key: the IV (32 bytes), then a DARE package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedKey(pub [u8; 96]);

impl SealedKey {
    /// The object key of an SSE-C object, or `None` if the customer's key is wrong.
    pub fn open(&self, customer_key: &[u8; 32], bucket: &str, key: &[u8]) -> Option<[u8; 32]> {
        self.unseal(customer_key, "SSE-C", &path::join(bucket, path::without_slash(key)))
    }

    fn unseal(&self, outer: &[u8; 32], domain: &str, path: &[u8]) -> Option<[u8; 32]> {
        let (iv, package) = self.0.split_at(32);
        let message = [iv, domain.as_bytes(), SEAL_ALGORITHM.as_bytes(), path].concat();
        dare::decrypt(&hmac(outer, &message), package)?.try_into().ok()
    }
}

/// The encryption metadata of an object.
pub(crate) struct Envelope {
    pub sse: Sse,
    sealed: SealedKey,
    key_id: String,
    data_key: Vec<u8>,
}

impl Envelope {
    /// `None` if the object is not encrypted.
    pub(crate) fn parse(attributes: &Attributes) -> Result<Option<Self>> {
        const PREFIX: &str = "server-side-encryption-";
        let mut names = attributes.internal.keys().filter_map(|name| name.strip_prefix(PREFIX));
        // MinIO leaves the context on an unencrypted copy of an SSE-KMS object.
        if names.all(|name| name == "context") {
            return Ok(None);
        }
        let text = |name: &str| attributes.internal_text(&format!("{PREFIX}{name}"));
        let bytes = |name: &str| from_base64(text(name)?);
        let sealed = |name| Some(SealedKey([bytes("iv")?, bytes(name)?].concat().try_into().ok()?));
        let algorithm = text("seal-algorithm").unwrap_or_default();
        if algorithm != SEAL_ALGORITHM {
            return Err(Error::Unsupported(format!(
                "the object key is sealed with `{algorithm}`; upload the object to MinIO again"
            )));
        }
        let key_id = text("s3-kms-key-id").unwrap_or_default().to_owned();
        let (sse, sealed) = if let Some(sealed) = sealed("s3-sealed-key") {
            (Sse::S3, sealed)
        } else if let Some(sealed) = sealed("kms-sealed-key") {
            let context = text("context").unwrap_or_default().to_owned();
            (Sse::Kms { key_id: key_id.clone(), context }, sealed)
        } else if let Some(sealed) = sealed("sealed-key") {
            (Sse::Customer(sealed.clone()), sealed)
        } else {
            return Err(damaged("an encrypted object has no valid sealed key"));
        };
        let data_key = bytes("s3-kms-sealed-key").unwrap_or_default();
        Ok(Some(Self { sse, sealed, key_id, data_key }))
    }

    /// A stored context overrides members of `context`.
    pub(crate) fn data_key(&self, context: Context) -> SealedDataKey {
        let mut extended = context.clone();
        if let Sse::Kms { context: stored, .. } = &self.sse {
            let stored = from_base64(stored).and_then(|json| serde_json::from_slice(&json).ok());
            extended.extend::<Context>(stored.unwrap_or_default());
        }
        // A copy without a context of its own inherits that of its source, to which its key is not bound.
        let mut contexts = vec![extended, context];
        contexts.dedup();
        SealedDataKey { key_id: self.key_id.clone(), ciphertext: self.data_key.clone(), contexts }
    }

    /// The object key for SSE-S3 and SSE-KMS.
    pub(crate) fn open(&self, keys: &Keys, path: &[u8], context: Context) -> Result<[u8; 32]> {
        let outer = keys.open_data_key(&self.data_key(context))?;
        let domain = if self.sse == Sse::S3 { "SSE-S3" } else { "SSE-KMS" };
        let key = self.sealed.unseal(&outer, domain, path);
        key.ok_or_else(|| damaged("the data key does not open the object key"))
    }
}
