//! The keyring that encrypts secrets at rest. It is stored too, wrapped with a key that is on no
//! drive: one derived from the root credentials, or the operator's `MINIO_KMS_SECRET_KEY`.
//!
//! When a node starts with new credentials and is given the previous ones, it creates a new key,
//! re-encrypts every secret and later retires the old key ([`Identities::renew_keys_at_start`]). The
//! previous credentials then decrypt neither current records nor remnants on a drive: superseded
//! secrets remain there, but the previously wrapped keys are erased (`basalt_engine::drive_key`).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use aws_lc_rs::aead::LessSafeKey;
use aws_lc_rs::hmac;
use basalt_config::stored::SecretCipher;
use basalt_engine::drive_key::KEYS_OF_SECRETS as KEYS;
use basalt_engine::seam::Clock;
use basalt_store::wrapping::{KEY_BYTES, cipher, open, random, seal};
use basalt_wire::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::records::{AccessKey, IamRecord, User};
use super::tiers::OWN_KEY;
use super::{Error, Identities, IdentityUpdateError, Result, stored_settings};

/// Between two attempts at a start, while drives are missing or another node is at it.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// How long an old key stays in the keyring, where nodes of earlier releases look for it.
const SLOWEST_WRITE: Duration = Duration::from_secs(600);
/// So many keys fit a record. There are more than two only where credentials change again within minutes.
const KEYS_MAX: usize = 16;

/// The keyring in stored form, newest key first.
#[derive(Default, Serialize, Deserialize)]
struct WrappedKeyring {
    keys: Vec<WrappedKey>,
}

#[derive(Clone, Serialize, Deserialize)]
struct WrappedKey {
    id: u32,
    wrapped: String,
    /// Whether drive keys were in use when this key was made. Drives may retain any other key in
    /// its old wrapping, so it is rotated once they have drive keys.
    #[serde(default)]
    is_veiled: bool,
}

/// The unwrapped keyring. The newest key encrypts; older keys only decrypt.
pub struct Keys {
    ring: Vec<UnwrappedKey>,
    retired: BTreeMap<u32, LessSafeKey>,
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

    pub(super) fn oldest(&self) -> u32 {
        self.ring[self.ring.len() - 1].id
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

    /// This deployment's keyring, created on first use.
    pub async fn keys(&self) -> Result<Rc<Keys>> {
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
            let mut has_waited = false;
            let mut keys = loop {
                let before = self.store.values().get_for_update(KEYS).await?;
                if let Some(bytes) = &before.bytes {
                    break self.unwrap(bytes)?.0;
                }
                if !self.store.values().uses_drive_keys() && !has_waited {
                    self.store.values().await_drive_keys().await;
                    has_waited = true;
                    continue;
                }
                let first = WrappedKeyring { keys: vec![self.make(0)] };
                match self.store.values().update(before, Some(encode(&first))).await {
                    Ok(()) | Err(basalt_store::Error::Conflict) => {}
                    Err(error) => return Err(error.into()),
                }
            };
            self.add_retired_keys(&mut keys).await?;
            let keys = Rc::new(keys);
            self.known.keep_keys(generation, &keys);
            Ok(keys)
        })
    }

    /// Rotates the keyring once the drives are online; a keyring not yet protected by drive keys is
    /// rotated when the upgrade ends. Returns when only the newest key remains, and logs any action
    /// required of the operator.
    pub async fn renew_keys_at_start(self) {
        let mut reminder = self.wrapping.reminder();
        loop {
            let is_upgraded = self.store.values().uses_drive_keys();
            let renewal = async {
                let Some(newest) = self.renew_keys().await? else { return Ok(is_upgraded) };
                self.store.runtime().sleep(SLOWEST_WRITE).await;
                self.retire_keys_before(newest).await.map(|()| false)
            };
            match renewal.await {
                Ok(true) => return,
                Err(Error::Store(error)) if reminder.is_due(&error) => {
                    tracing::warn!(%error, "user secrets cannot be checked or re-encrypted yet; if the root credentials or the master key changed, keep the _OLD variables until the log says that the secrets were re-encrypted");
                }
                Ok(false) | Err(Error::Store(_)) => {
                    self.store.runtime().sleep(RENEWAL_INTERVAL).await
                }
                Err(error) => return tracing::error!("users cannot sign in: {error}"),
            }
        }
    }

    /// Whether the newest key predates drive keys, which are now in use.
    fn has_outlived(&self, kept: &WrappedKeyring) -> bool {
        self.store.values().uses_drive_keys()
            && kept.keys.first().is_some_and(|newest| !newest.is_veiled)
    }

    /// Re-encrypts all secrets if the keyring is wrapped with previous credentials or was not
    /// protected by drive keys. Returns the newest key if older ones exist. Those are kept, because
    /// a slow writer may still store a secret encrypted with one.
    pub fn renew_keys(&self) -> LocalBoxFuture<'_, Result<Option<u32>>> {
        Box::pin(async move {
            let before = self.store.values().get_for_update(KEYS).await?;
            let Some(bytes) = &before.bytes else { return Ok(None) };
            self.rewrap_tiers().await?;
            let ((keys, is_former), kept) = (self.unwrap(bytes)?, decode(bytes)?);
            let is_due = is_former || self.has_outlived(&kept);
            if !is_due && keys.ring.len() == 1 {
                return Ok(None);
            }
            if is_due {
                // A full keyring is only rewrapped: no key may be dropped before all secrets use
                // the newest.
                let has_room = kept.keys.len() < KEYS_MAX;
                if !has_room {
                    tracing::warn!(
                        "credentials changed {KEYS_MAX} times in quick succession, so the key for \
                     secrets was not rotated; leave the nodes running for ten minutes, then \
                     change the credentials again"
                    );
                }
                let new = has_room.then(|| self.make(keys.newest().wrapping_add(1)));
                let mut renewed = Vec::from_iter(new);
                for old in kept.keys {
                    let (key, _) =
                        self.unwrap_key(old.id, &old.wrapped).expect("it was unwrapped just now");
                    renewed.push(WrappedKey { wrapped: self.wrap(old.id, &key), ..old });
                }
                self.store
                    .values()
                    .update(before, Some(encode(&WrappedKeyring { keys: renewed })))
                    .await?;
            }
            // Makes every core encrypt with the new key. Its writer may have failed before
            // publishing it.
            self.publish().await?;
            let newest = self.keys().await?.newest();
            let sealed = self.reencrypt_all().await?;
            if is_due || sealed > 0 {
                tracing::info!(
                    sealed,
                    "user secrets were re-encrypted with a key that only the current credentials can \
                 unlock"
                );
            }
            Ok(Some(newest))
        })
    }

    /// Retires older keys that have long been out of use. They stay if a secret that needs them is
    /// found.
    async fn retire_keys_before(&self, newest: u32) -> Result<()> {
        let sealed = self.reencrypt_all().await?;
        let before = self.store.values().get_for_update(KEYS).await?;
        let bytes = before.bytes.as_ref().expect("nobody removes it");
        let mut wrapped = decode(bytes)?;
        // Another node may have done it, or begun a renewal.
        if sealed > 0 || wrapped.keys.len() == 1 || wrapped.keys[0].id != newest {
            return Ok(());
        }
        let (keys, _) = self.unwrap(bytes)?;
        for old in wrapped.keys.split_off(1) {
            let (key, _) = self.unwrap_key(old.id, &old.wrapped).ok_or(Error::Sealed)?;
            self.retire_key(&keys, old.id, &key).await?;
        }
        self.store.values().update(before, Some(encode(&wrapped))).await?;
        self.publish().await
    }

    fn reencrypt_all(&self) -> LocalBoxFuture<'_, Result<usize>> {
        Box::pin(async move {
            Ok(self.reencrypt::<User>().await?
                + self.reencrypt::<AccessKey>().await?
                + self.reencrypt::<super::records::RemoteTarget>().await?
                + self.reencrypt::<super::records::Tier>().await?
                + self.reencrypt::<super::sites::Site>().await?
                + self.reencrypt::<super::sites::EncryptedSiteEntry>().await?
                + self.reencrypt::<super::site_tokens::SiteTokenKey>().await?
                + self.seal_settings_anew().await?)
        })
    }

    /// Seals what an older key has sealed, and says how many secrets that were.
    async fn reencrypt<T: IamRecord>(&self) -> Result<usize> {
        let keys = self.keys().await?;
        let mut count = 0;
        for (name, bytes) in self.store.values().list(T::FOLDER).await? {
            let is_current =
                |sealed: String| keys.is_of_newest(&sealed) || sealed.starts_with(OWN_KEY);
            if super::records::decode::<T>(&bytes)
                .is_ok_and(|(_, sealed)| sealed.is_none_or(is_current))
            {
                continue;
            }
            if let Err(error @ Error::Unclear { .. }) = self.open::<T>(&name, &bytes).await {
                tracing::warn!(%error, "a stored secret was not re-encrypted; set it again or remove its record");
                continue;
            }
            count += 1;
            match self.change::<T, std::convert::Infallible>(&name, Ok).await {
                Ok(()) => {}
                Err(IdentityUpdateError::Failed(error)) => return Err(error),
                Err(IdentityUpdateError::Refused(never)) => match never {},
            }
        }
        Ok(count)
    }

    async fn seal_settings_anew(&self) -> Result<usize> {
        let keys = self.keys().await?;
        let sealed = stored_settings::reencrypt_settings(&self.store, &keys).await;
        sealed.map_err(|error| match error {
            stored_settings::Error::Store(error) => error.into(),
            other => {
                Error::Unclear { what: "the settings".to_owned(), reason: format!("{other:?}") }
            }
        })
    }

    /// The keys, and whether any of them is wrapped with former credentials.
    fn unwrap(&self, bytes: &Bytes) -> Result<(Keys, bool)> {
        let wrapped: WrappedKeyring = decode(bytes)?;
        let (mut keys, mut is_former) = (Vec::new(), false);
        for WrappedKey { id, wrapped, .. } in &wrapped.keys {
            let Some((key, is_by_former)) = self.unwrap_key(*id, wrapped) else {
                return Err(Error::Sealed);
            };
            is_former |= is_by_former;
            // A derivation separates the two uses of one key.
            let signing = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &key), b"tokens");
            let signs = hmac::Key::new(hmac::HMAC_SHA512, signing.as_ref());
            keys.push(UnwrappedKey { id: *id, seals: cipher(&key), signs });
        }
        match keys.is_empty() {
            true => Err(Error::Unclear {
                what: KEYS.to_owned(),
                reason: "the keyring is empty".to_owned(),
            }),
            false => Ok((Keys { ring: keys, retired: BTreeMap::new() }, is_former)),
        }
    }

    fn make(&self, id: u32) -> WrappedKey {
        WrappedKey {
            id,
            wrapped: self.wrap(id, &random()),
            is_veiled: self.store.values().uses_drive_keys(),
        }
    }

    fn wrap(&self, id: u32, key: &[u8; KEY_BYTES]) -> String {
        self.wrapping.wrap(&format!("{KEYS} {id}"), key)
    }

    fn unwrap_key(&self, id: u32, wrapped: &str) -> Option<([u8; KEY_BYTES], bool)> {
        self.wrapping.unwrap(&format!("{KEYS} {id}"), wrapped)
    }
}

/// The id of the key that encrypted a secret, and the rest of it.
fn split_id(sealed: &str) -> Option<(u32, &str)> {
    let (id, rest) = sealed.split_at_checked(8)?;
    Some((u32::from_str_radix(id, 16).ok()?, rest))
}

fn encode(wrapped: &WrappedKeyring) -> Bytes {
    serde_json::to_vec(wrapped).expect("texts and numbers").into()
}

fn decode(bytes: &Bytes) -> Result<WrappedKeyring> {
    let unclear = |reason: serde_json::Error| Error::Unclear {
        what: KEYS.to_owned(),
        reason: reason.to_string(),
    };
    serde_json::from_slice(bytes).map_err(unclear)
}
