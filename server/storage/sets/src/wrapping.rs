//! The keys that wrap the deployment's own keys at rest and are never stored on a drive: a key
//! derived from the root credentials, the operator's master key (`MINIO_KMS_SECRET_KEY`), and their
//! predecessors after a rotation.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use sha2::{Digest, Sha256};

pub const KEY_BYTES: usize = 32;

/// The first key wraps new values. The others unwrap values written before a rotation.
#[derive(Clone)]
pub struct WrappingKeys {
    keys: Vec<[u8; KEY_BYTES]>,
    /// The name of the first key, if that is the operator's master key.
    name: Option<String>,
    /// Whether objects are encrypted even if neither the request nor the bucket asks for it.
    encrypts_all: bool,
    /// The operator has declared that the previous master key is lost.
    has_lost_master_key: bool,
}

/// Decides when to tell the operator that previous keys are still needed.
#[derive(Default)]
pub struct RewrapReminder {
    is_pending: bool,
}

impl RewrapReminder {
    /// True once. A conflict means that another node has done the work.
    pub fn is_due(&mut self, error: &crate::Error) -> bool {
        *error != crate::Error::Conflict && std::mem::take(&mut self.is_pending)
    }
}

/// The result of one attempt to move keys or secrets under the current configuration.
pub struct RewrapStep {
    pub failure: Option<String>,
    /// The time until the next attempt. `None` if only another configuration can change the result.
    pub pause: Option<std::time::Duration>,
}

impl WrappingKeys {
    pub fn reminder(&self) -> RewrapReminder {
        RewrapReminder { is_pending: self.keys.len() > 1 }
    }

    pub fn new(first: [u8; KEY_BYTES], former: Vec<[u8; KEY_BYTES]>) -> Self {
        let keys = [vec![first], former].concat();
        Self { keys, name: None, encrypts_all: false, has_lost_master_key: false }
    }

    pub fn named(self, name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..self }
    }

    pub fn encrypting_all(self, encrypts_all: bool) -> Self {
        Self { encrypts_all, ..self }
    }

    pub fn with_lost_master_key(self, has_lost_master_key: bool) -> Self {
        Self { has_lost_master_key, ..self }
    }

    /// Whether a key that cannot be unwrapped may be replaced. Otherwise the master key may be mistyped.
    pub fn has_lost_master_key(&self) -> bool {
        self.has_lost_master_key
    }

    /// The name of the master key, if one is configured.
    pub fn master_key(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub fn encrypts_all(&self) -> bool {
        self.encrypts_all
    }

    /// The key derived from the current root credentials. It is first in the list, or follows the
    /// master key.
    pub fn of_root(&self) -> Option<&[u8; KEY_BYTES]> {
        self.keys.get(usize::from(self.name.is_some()))
    }

    pub fn opens(&self, key: &[u8; KEY_BYTES]) -> bool {
        self.keys.contains(key)
    }

    /// Derives a key from the root credentials with a slow KDF, so that stolen drives do not reveal
    /// them.
    pub fn derive(access_key: &str, secret_key: &str) -> [u8; KEY_BYTES] {
        slow_key("basalt identity key", access_key, secret_key)
    }

    /// Wraps a key and binds it to `context`, which names its purpose.
    pub fn wrap(&self, context: &str, key: &[u8; KEY_BYTES]) -> String {
        seal(&cipher(&self.keys[0]), context, key)
    }

    /// Returns the unwrapped key, and whether a previous wrapping key was needed.
    pub fn unwrap(&self, context: &str, wrapped: &str) -> Option<([u8; KEY_BYTES], bool)> {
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

pub fn cipher(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("it is as long as it has to be"))
}

/// Random bytes from the kernel rather than the runtime: control flow does not depend on them, and
/// a seed must not reveal them.
pub fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    rand::fill(&mut bytes).expect("the kernel provides random numbers");
    bytes
}

/// Encrypts to base64 of nonce, ciphertext and tag.
pub fn seal(key: &LessSafeKey, context: &str, plain: &[u8]) -> String {
    let nonce = random::<NONCE_LEN>();
    let mut sealed = plain.to_vec();
    let aad = Aad::from(context.as_bytes());
    let nonce_used = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(nonce_used, aad, &mut sealed).expect("it is short");
    BASE64.encode([&nonce[..], &sealed].concat())
}

pub fn open(key: &LessSafeKey, context: &str, sealed: &str) -> Option<Vec<u8>> {
    let mut bytes = BASE64.decode(sealed).ok()?;
    let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let plain = key.open_in_place(nonce, Aad::from(context.as_bytes()), sealed).ok()?;
    Some(plain.to_vec())
}

/// Derives a key for `purpose` from the credentials with a deliberately slow function.
pub fn slow_key(purpose: &str, access_key: &str, secret_key: &str) -> [u8; 32] {
    let salt = Sha256::new().chain_update(purpose).chain_update(access_key).finalize();
    let cost = argon2::Params::new(19 << 10, 2, 1, Some(32)).expect("within the function's limits");
    let function = argon2::Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, cost);
    let mut key = [0; 32];
    let derived = function.hash_password_into(secret_key.as_bytes(), &salt, &mut key);
    derived.expect("within the function's limits");
    key
}
