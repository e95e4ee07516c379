//! The keyring that encrypts secrets at rest. It is stored too, wrapped with a key that is on no
//! drive: one derived from the root credentials, or the operator's `MINIO_KMS_SECRET_KEY`.
//!
//! A key that a node cannot unwrap is *locked*, and costs only the secrets under it. If all keys are
//! locked, the node adds one. [`super::key_renewal`] rotates the keys after a change of credentials.
//!
//! Invariants: a locked key that protects a secret is never changed or removed, so it works again if
//! its credentials are found. A node adds only a key that its peers can unwrap, unless the operator
//! has declared the master key lost: nodes prove their root credentials to each other, but not their
//! master keys.

use std::collections::BTreeMap;
use std::rc::Rc;

use aws_lc_rs::aead::LessSafeKey;
use aws_lc_rs::hmac;
use basalt_config::stored::SecretCipher;
use basalt_encoding::secret::Secret;
use basalt_engine::drive_key::KEYS_OF_SECRETS as KEYS;
use basalt_sets::wrapping::{KEY_BYTES, cipher, open, random, seal};
use basalt_store::Feature;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::{Error, Identities, Result};

/// So many keys fit a record. There are more than two only where credentials change again within
/// minutes, or were lost.
pub(super) const KEYS_MAX: usize = 16;

/// The keyring in stored form, newest key first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct WrappedKeyring {
    pub keys: Vec<WrappedKey>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WrappedKey {
    pub id: u32,
    wrapped: String,
    /// Whether drive keys were in use when this key was made. Drives may retain any other key in
    /// its old wrapping, so it is rotated once they have drive keys.
    #[serde(default)]
    pub is_veiled: bool,
    /// Earlier releases do not record it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub under_master_key: bool,
}

impl WrappedKeyring {
    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("texts and numbers").into()
    }

    pub(super) fn decode(bytes: Option<&Bytes>) -> Result<Self> {
        let Some(bytes) = bytes else { return Ok(Self::default()) };
        let unclear = |reason| Error::Unclear { what: KEYS.to_owned(), reason };
        match serde_json::from_slice::<Self>(bytes) {
            Ok(stored) if stored.keys.is_empty() => Err(unclear("the keyring is empty".to_owned())),
            decoded => decoded.map_err(|error| unclear(error.to_string())),
        }
    }
}

/// The keys that this node can unwrap, of which there is at least one. The newest key encrypts; older keys only decrypt.
pub struct Keys {
    ring: Vec<UnwrappedKey>,
    retired: BTreeMap<u32, LessSafeKey>,
    has_locked: bool,
}

struct UnwrappedKey {
    id: u32,
    seals: LessSafeKey,
    signs: hmac::Key,
}

impl Keys {
    pub(super) fn newest(&self) -> u32 {
        self.ring[0].id
    }

    /// Whether the keyring also has keys that this node cannot unwrap.
    pub(super) fn has_locked(&self) -> bool {
        self.has_locked
    }

    pub(super) fn is_in_ring(&self, id: u32) -> bool {
        self.ring.iter().any(|one| one.id == id)
    }

    pub(super) fn add_retired(&mut self, id: u32, key: &[u8; KEY_BYTES]) {
        self.retired.insert(id, cipher(key));
    }

    /// Decrypts what a client has sent back. A retired key may have leaked, so it does not count.
    pub fn open_from_client(&self, name: &str, sealed: &str) -> Option<Secret> {
        let (id, _) = split_id(sealed)?;
        self.open(name, sealed).filter(|_| !self.retired.contains_key(&id))
    }

    /// Signs `text` with the given key; `None` if that key no longer exists.
    pub fn sign(&self, key: u32, text: &str) -> Option<Vec<u8>> {
        let key = self.ring.iter().find(|one| one.id == key)?;
        Some(hmac::sign(&key.signs, text.as_bytes()).as_ref().to_vec())
    }

    pub(super) fn verifies(&self, key: u32, text: &str, signature: &[u8]) -> bool {
        let key = self.ring.iter().find(|one| one.id == key);
        key.is_some_and(|key| hmac::verify(&key.signs, text.as_bytes(), signature).is_ok())
    }
}

impl SecretCipher for Keys {
    fn seal(&self, name: &str, secret: &Secret) -> String {
        let UnwrappedKey { id, seals, .. } = &self.ring[0];
        format!("{id:08x}{}", seal(seals, name, secret.reveal().as_bytes()))
    }

    fn open(&self, name: &str, sealed: &str) -> Option<Secret> {
        let (id, sealed) = split_id(sealed)?;
        let in_ring = self.ring.iter().find(|one| one.id == id).map(|key| &key.seals);
        let key = in_ring.or_else(|| self.retired.get(&id))?;
        String::from_utf8(open(key, name, sealed)?).ok().map(Secret::new)
    }

    fn is_of_newest(&self, sealed: &str) -> bool {
        sealed.starts_with(&format!("{:08x}", self.newest()))
    }
}

impl Identities {
    /// The name of the operator's own key, where the keys are wrapped with one.
    pub fn master_key(&self) -> Option<&str> {
        self.wrapping.master_key()
    }

    /// A fingerprint of the credentials of root or of a user from the users file, which does not
    /// reveal them. These users have no stored record through which their tokens could be revoked.
    /// `None` for other users.
    pub(super) fn mark_of(&self, name: &str, keys: &Keys) -> Option<String> {
        let text = self.configured_credentials(name)?;
        Some(BASE64.encode(&keys.sign(keys.newest(), &text).expect("the newest is there")[..12]))
    }

    /// The credentials of root or of a user from the users file, as input for a keyed hash.
    pub(super) fn configured_credentials(&self, name: &str) -> Option<String> {
        Some(match self.is_root(name) {
            true => format!("root {name} {:?}", self.wrapping.of_root()),
            false => format!("declared {name} {}", self.declared.get(name)?.secret.reveal()),
        })
    }

    /// The keys, for encrypting and signing. Creates one if this node has none.
    pub async fn keys(&self) -> Result<Rc<Keys>> {
        loop {
            match self.existing_keys().await {
                Err(Error::Sealed) => self.add_key().await?,
                keys => return keys,
            }
        }
    }

    /// The keys, for decrypting. Writes nothing, and fails with [`Error::Sealed`] if this node has none.
    pub async fn existing_keys(&self) -> Result<Rc<Keys>> {
        // A secret that is sealed with a key that others have forgotten is lost.
        self.revalidate_cache().await?;
        if let Some(keys) = self.known.keys() {
            return Ok(keys);
        }
        self.load_keys().await
    }

    fn load_keys(&self) -> LocalBoxFuture<'_, Result<Rc<Keys>>> {
        Box::pin(async move {
            let generation = self.known.generation();
            let stored = WrappedKeyring::decode(self.store.values().get(KEYS).await?.as_ref())?;
            let mut keys = self.unwrap(&stored).ok_or(Error::Sealed)?;
            self.add_retired_keys(&mut keys).await?;
            let keys = Rc::new(keys);
            self.known.keep_keys(generation, &keys);
            Ok(keys)
        })
    }

    /// Adds the first key, or one in place of locked keys, unless another core does so first.
    fn add_key(&self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let values = self.store.values();
            if !values.uses_drive_keys() && values.get(KEYS).await?.is_none() {
                values.await_drive_keys().await;
            }
            let before = values.get_for_update(KEYS).await?;
            let mut stored = WrappedKeyring::decode(before.bytes.as_ref())?;
            if self.unwrap(&stored).is_some() {
                return Ok(());
            }
            if let Some(locked) = stored.keys.first() {
                let involves_master_key = locked.under_master_key || self.master_key().is_some();
                if involves_master_key && !self.wrapping.has_lost_master_key() {
                    return Err(Error::Sealed);
                }
                // Nodes of earlier releases must be able to unwrap every key.
                self.store.sets().require(Feature::KEY_REPLACEMENT).await?;
            }
            if !self.push_new_key(&mut stored).await? {
                return Err(Error::KeyringFull);
            }
            match values.update(before, Some(stored.encode())).await {
                Err(basalt_store::Error::Conflict) => {}
                Ok(()) if stored.keys.len() > 1 => {
                    tracing::info!("a new key for secrets was added; the locked keys are kept");
                    self.publish().await?;
                }
                written => written?,
            }
            Ok(())
        })
    }

    /// Returns whether there was room. A full keyring drops a locked key that protects no secret.
    pub(super) async fn push_new_key(&self, stored: &mut WrappedKeyring) -> Result<bool> {
        let id = stored.keys.first().map_or(0, |newest| newest.id.wrapping_add(1));
        if stored.keys.len() >= KEYS_MAX {
            let in_use = self.keys_in_use().await?;
            let is_unused =
                |key: &WrappedKey| self.unwrap_key(key).is_none() && !in_use.contains(&key.id);
            let Some(unused) = stored.keys.iter().position(is_unused) else { return Ok(false) };
            stored.keys.remove(unused);
        }
        stored.keys.insert(0, self.wrap_key(id, &random(), self.store.values().uses_drive_keys()));
        Ok(true)
    }

    /// `None` if all keys are locked.
    pub(super) fn unwrap(&self, stored: &WrappedKeyring) -> Option<Keys> {
        let unwrap = |wrapped: &WrappedKey| {
            let (key, _) = self.unwrap_key(wrapped)?;
            // A derivation separates the two uses of one key.
            let signing = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &key), b"tokens");
            let signs = hmac::Key::new(hmac::HMAC_SHA512, signing.as_ref());
            Some(UnwrappedKey { id: wrapped.id, seals: cipher(&key), signs })
        };
        let ring: Vec<_> = stored.keys.iter().filter_map(unwrap).collect();
        let has_locked = ring.len() < stored.keys.len();
        (!ring.is_empty()).then(|| Keys { ring, retired: BTreeMap::new(), has_locked })
    }

    pub(super) fn wrap_key(&self, id: u32, key: &[u8; KEY_BYTES], is_veiled: bool) -> WrappedKey {
        let wrapped = self.wrapping.wrap(&format!("{KEYS} {id}"), key);
        WrappedKey { id, wrapped, is_veiled, under_master_key: self.master_key().is_some() }
    }

    /// The key, and whether it is wrapped with former credentials.
    pub(super) fn unwrap_key(&self, key: &WrappedKey) -> Option<([u8; KEY_BYTES], bool)> {
        self.wrapping.unwrap(&format!("{KEYS} {}", key.id), &key.wrapped)
    }
}

/// The id of the key that encrypted a secret, and the rest of it.
pub(super) fn split_id(sealed: &str) -> Option<(u32, &str)> {
    let (id, rest) = sealed.split_at_checked(8)?;
    Some((u32::from_str_radix(id, 16).ok()?, rest))
}
