//! Decrypts the server settings and IAM documents. Each is plain, encrypted under the KMS key, or
//! encrypted with the root credentials; only its content says which.

use aws_lc_rs::aead::{AES_256_GCM, CHACHA20_POLY1305};
use basalt_encoding::admin::encryption::{decrypt_admin_body, decrypt_fragments};
use serde::Deserialize;

use crate::error::damaged;
use crate::keys::{Context, SealedDataKey};
use crate::text::from_base64;
use crate::{Deployment, Error, Keys, Result, SYSTEM_BUCKET};

#[derive(Deserialize)]
struct KmsHeader {
    keyid: String,
    kmskey: String,
    algorithm: String,
    nonce: String,
}

fn split_header(stored: &[u8]) -> Option<(KmsHeader, &[u8])> {
    let (length, rest) = stored.strip_prefix(&[1])?.split_first_chunk()?;
    let (header, fragments) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((serde_json::from_slice(header).ok()?, fragments))
}

/// Whether [`decrypt`] runs Argon2, which takes too long for a thread that serves requests.
pub fn needs_key_derivation(stored: &[u8]) -> bool {
    split_header(stored).is_none() && str::from_utf8(stored).is_err()
}

fn data_key(header: &KmsHeader, name: &str) -> Option<SealedDataKey> {
    // Some releases bound the key to the name alone.
    let paths = [format!("{SYSTEM_BUCKET}/{name}"), name.to_owned()];
    let contexts = paths.map(|path| Context::from([(SYSTEM_BUCKET.to_owned(), path)])).into();
    let ciphertext = from_base64(&header.kmskey)?;
    Some(SealedDataKey { key_id: header.keyid.clone(), ciphertext, contexts })
}

/// The keys with which to [`decrypt`] this document.
pub async fn keys_for(minio: &Deployment, name: &str, stored: &[u8]) -> Result<Keys> {
    minio.keys_for(split_header(stored).and_then(|(header, _)| data_key(&header, name))).await
}

/// `name` is the document's key in `.minio.sys`.
pub fn decrypt(keys: &Keys, name: &str, stored: &[u8]) -> Result<Vec<u8>> {
    if needs_key_derivation(stored) {
        let password = format!("{}:{}", keys.root_user(), keys.root_password());
        let wrong = |_| Error::Key("the root credentials do not decrypt it".to_owned());
        return decrypt_admin_body(&password, stored.to_vec()).map_err(wrong);
    }
    let Some((header, fragments)) = split_header(stored) else { return Ok(stored.to_vec()) };
    let algorithm = match header.algorithm.as_str() {
        "AES-256-GCM" => &AES_256_GCM,
        "ChaCha20-Poly1305" => &CHACHA20_POLY1305,
        other => return Err(Error::Unsupported(format!("the cipher `{other}` is unknown"))),
    };
    let nonce = from_base64(&header.nonce).and_then(|nonce| nonce.try_into().ok());
    let (sealed, nonce) = data_key(&header, name)
        .zip(nonce)
        .ok_or_else(|| damaged("the encryption header is malformed"))?;
    let key = keys.open_data_key(&sealed)?;
    decrypt_fragments(algorithm, &key, nonce, fragments.to_vec())
        .map_err(|_| damaged("the encrypted content failed authentication"))
}
