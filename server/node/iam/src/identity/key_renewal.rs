//! Rotates the keyring. When a node starts with new credentials and is given the previous ones, it
//! creates a new key, re-encrypts every secret and later retires the old key. The previous
//! credentials then decrypt neither current records nor remnants on a drive: superseded secrets
//! remain there, but the previously wrapped keys are erased (`basalt_engine::drive_key`).
//!
//! Invariant: locked keys and their secrets are left as they are.

use std::time::Duration;

use basalt_config::stored::SecretCipher;
use basalt_engine::drive_key::KEYS_OF_SECRETS as KEYS;
use basalt_engine::seam::Clock;
use basalt_sets::wrapping::{RewrapReminder, RewrapStep};
use futures_util::future::LocalBoxFuture;

use super::keyring::{KEYS_MAX, WrappedKeyring};
use super::records::{AccessKey, IamRecord, User};
use super::tiers::OWN_KEY;
use super::{Error, Identities, IdentityUpdateError, Result, stored_settings};

/// The delay between two attempts at startup, while drives are offline or another node is rotating the keyring.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// How long an old key stays in the keyring, where nodes of earlier releases look for it.
const SLOWEST_WRITE: Duration = Duration::from_secs(600);

/// Rotates the keyring once the drives are online; a keyring not yet protected by drive keys is
/// rotated when the upgrade ends. It ends when only the newest key remains.
pub struct KeyRenewal {
    identities: Identities,
    reminder: RewrapReminder,
    /// The key whose predecessors the next step retires.
    newest: Option<u32>,
}

impl KeyRenewal {
    /// Logs any action required of the operator.
    pub fn step(&mut self) -> LocalBoxFuture<'_, RewrapStep> {
        Box::pin(async move {
            let (failure, pause) = match self.advance().await {
                Ok(pause) => (None, pause),
                Err(Error::Store(error)) => {
                    if self.reminder.is_due(&error) {
                        tracing::warn!(%error, "user secrets cannot be checked or re-encrypted yet; if the root credentials or the master key changed, keep the _OLD variables until the log says that the secrets were re-encrypted");
                    }
                    (Some(error.to_string()), Some(RENEWAL_INTERVAL))
                }
                Err(error) => {
                    tracing::error!("users cannot sign in: {error}");
                    (Some(error.to_string()), None)
                }
            };
            RewrapStep { failure, pause }
        })
    }

    async fn advance(&mut self) -> Result<Option<Duration>> {
        if let Some(newest) = self.newest.take() {
            return self
                .identities
                .retire_keys_before(newest)
                .await
                .map(|()| Some(RENEWAL_INTERVAL));
        }
        let is_upgraded = self.identities.store.values().uses_drive_keys();
        self.newest = self.identities.renew_keys().await?;
        Ok(self.newest.map(|_| SLOWEST_WRITE).or((!is_upgraded).then_some(RENEWAL_INTERVAL)))
    }
}

impl Identities {
    pub fn key_renewal(self) -> KeyRenewal {
        KeyRenewal { reminder: self.wrapping.reminder(), identities: self, newest: None }
    }

    /// Runs a [`KeyRenewal`] to its end, for callers without a worker.
    pub async fn renew_keys_at_start(self) {
        let (clock, mut renewal) = (self.store.runtime().clone(), self.key_renewal());
        while let Some(pause) = renewal.step().await.pause {
            clock.sleep(pause).await;
        }
    }

    /// Re-encrypts all secrets if the keyring is wrapped with previous credentials or was not
    /// protected by drive keys. Returns the newest key if older ones exist. Those are kept, because
    /// a slow writer may still store a secret encrypted with one.
    pub fn renew_keys(&self) -> LocalBoxFuture<'_, Result<Option<u32>>> {
        Box::pin(async move {
            let values = self.store.values();
            if values.get(KEYS).await?.is_none() {
                return Ok(None);
            }
            // A master key is declared lost for one start only, so the new key cannot wait for its first use.
            if self.wrapping.has_lost_master_key() {
                self.keys().await?;
            }
            self.rewrap_tiers().await?;
            let before = values.get_for_update(KEYS).await?;
            let mut stored = WrappedKeyring::decode(before.bytes.as_ref())?;
            let unlocked =
                stored.keys.iter().filter_map(|key| Some((key, self.unwrap_key(key)?.1)));
            let unlocked: Vec<_> = unlocked.collect();
            let (newest, _) = unlocked.first().ok_or(Error::Sealed)?;
            let is_due = unlocked.iter().any(|(_, is_former)| *is_former)
                || values.uses_drive_keys() && !newest.is_veiled;
            let is_mislabelled = newest.under_master_key != self.master_key().is_some();
            let has_older_keys = unlocked.len() > 1;
            if is_due || is_mislabelled {
                for wrapped in &mut stored.keys {
                    if let Some((key, _)) = self.unwrap_key(wrapped) {
                        *wrapped = self.wrap_key(wrapped.id, &key, wrapped.is_veiled);
                    }
                }
                // A full keyring is only rewrapped: no key may be dropped before all secrets use
                // the newest.
                if is_due && !self.push_new_key(&mut stored).await? {
                    tracing::warn!(
                        "credentials changed {KEYS_MAX} times in quick succession, so the key for \
                         secrets was not rotated; leave the nodes running for ten minutes, then \
                         change the credentials again"
                    );
                }
                values.update(before, Some(stored.encode())).await?;
            }
            if !is_due && !has_older_keys {
                return Ok(None);
            }
            // Makes every core encrypt with the new key. Its writer may have failed before
            // publishing it.
            self.publish().await?;
            let newest = self.existing_keys().await?.newest();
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
        let mut stored = WrappedKeyring::decode(before.bytes.as_ref())?;
        let keys = self.unwrap(&stored).ok_or(Error::Sealed)?;
        let older = stored.keys.iter().filter(|key| key.id != newest);
        let older: Vec<_> =
            older.filter_map(|key| Some((key.id, self.unwrap_key(key)?.0))).collect();
        // Another node may have done it, or begun a renewal.
        if sealed > 0 || older.is_empty() || keys.newest() != newest {
            return Ok(());
        }
        for (id, key) in &older {
            self.retire_key(&keys, *id, key).await?;
        }
        stored.keys.retain(|key| older.iter().all(|(id, _)| *id != key.id));
        self.store.values().update(before, Some(stored.encode())).await?;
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

    /// Re-encrypts the secrets that an older key has encrypted, and returns their number.
    async fn reencrypt<T: IamRecord>(&self) -> Result<usize> {
        let keys = self.existing_keys().await?;
        let mut count = 0;
        for (name, bytes) in self.store.values().list(T::FOLDER).await? {
            let is_current =
                |sealed: String| keys.is_of_newest(&sealed) || sealed.starts_with(OWN_KEY);
            if super::records::decode::<T>(&bytes)
                .is_ok_and(|(_, sealed)| sealed.is_none_or(is_current))
            {
                continue;
            }
            match self.open::<T>(&name, &bytes).await {
                Err(Error::Sealed) => continue,
                Err(error @ Error::Unclear { .. }) => {
                    tracing::warn!(%error, "a stored secret was not re-encrypted; set it again or remove its record");
                    continue;
                }
                _ => {}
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
        let keys = self.existing_keys().await?;
        let sealed = stored_settings::reencrypt_settings(&self.store, &keys).await;
        sealed.map_err(|error| match error {
            stored_settings::Error::Store(error) => error.into(),
            other => {
                Error::Unclear { what: "the settings".to_owned(), reason: format!("{other:?}") }
            }
        })
    }
}
