//! The keys that no drive has, with which the deployment's own keys are wrapped at rest: one that is derived from the root
//! credentials, or the operator's master key (`MINIO_KMS_SECRET_KEY`), and those that were used before a change.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

pub const KEY_BYTES: usize = 32;

/// The first is used for what is written; others may open what former starts left.
#[derive(Clone)]
pub struct WrappingKeys {
    keys: Vec<[u8; KEY_BYTES]>,
    /// Of the first, where it is the operator's own: its master key.
    name: Option<String>,
    /// Objects are encrypted though neither their writers nor their buckets ask for it.
    encrypts_all: bool,
}

impl WrappingKeys {
    pub fn new(first: [u8; KEY_BYTES], former: Vec<[u8; KEY_BYTES]>) -> Self {
        Self { keys: [vec![first], former].concat(), name: None, encrypts_all: false }
    }

    pub fn named(self, name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..self }
    }

    pub fn encrypting_all(self, encrypts_all: bool) -> Self {
        Self { encrypts_all, ..self }
    }

    /// Its name, where the operator has one.
    pub fn master_key(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub fn encrypts_all(&self) -> bool {
        self.encrypts_all
    }

    /// The one that is derived from the present root credentials: it stands first, or behind the master key.
    pub(crate) fn of_root(&self) -> Option<&[u8; KEY_BYTES]> {
        self.keys.get(usize::from(self.name.is_some()))
    }

    #[cfg(test)]
    pub(crate) fn opens(&self, key: &[u8; KEY_BYTES]) -> bool {
        self.keys.contains(key)
    }

    /// One that is derived from the root user's credentials, slowly: drives that were stolen tell nothing of them.
    pub fn derive(access_key: &str, secret_key: &str) -> [u8; KEY_BYTES] {
        crate::cluster::slow_key("basalt identity key", access_key, secret_key)
    }

    /// `context` says what the key is for: it is good for nothing else.
    pub(crate) fn wrap(&self, context: &str, key: &[u8; KEY_BYTES]) -> String {
        seal(&cipher(&self.keys[0]), context, key)
    }

    /// A key, and whether it took a former one to open it.
    pub(crate) fn unwrap(&self, context: &str, wrapped: &str) -> Option<([u8; KEY_BYTES], bool)> {
        self.keys.iter().enumerate().find_map(|(by, wrapping)| {
            let key = open(&cipher(wrapping), context, wrapped)?;
            Some((key.try_into().ok()?, by > 0))
        })
    }
}

impl fmt::Debug for WrappingKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} wrapping keys", self.keys.len())
    }
}

pub(crate) fn cipher(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("it is as long as it has to be"))
}

/// From the machine, not from the seam: nothing that happens depends on it, and a seed must not tell it.
pub(crate) fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    rand::fill(&mut bytes).expect("the kernel has random numbers");
    bytes
}

/// In base64: nonce, ciphertext and tag.
pub(crate) fn seal(key: &LessSafeKey, context: &str, plain: &[u8]) -> String {
    let nonce = random::<NONCE_LEN>();
    let mut sealed = plain.to_vec();
    let aad = Aad::from(context.as_bytes());
    let nonce_used = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(nonce_used, aad, &mut sealed).expect("it is short");
    BASE64.encode([&nonce[..], &sealed].concat())
}

pub(crate) fn open(key: &LessSafeKey, context: &str, sealed: &str) -> Option<Vec<u8>> {
    let mut bytes = BASE64.decode(sealed).ok()?;
    let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let plain = key.open_in_place(nonce, Aad::from(context.as_bytes()), sealed).ok()?;
    Some(plain.to_vec())
}
