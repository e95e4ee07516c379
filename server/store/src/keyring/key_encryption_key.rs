//! The deployment's key-encryption key, which wraps the object keys of SSE-S3 and SSE-KMS. It is
//! stored as a system value wrapped with the master key, so master key rotation rewraps one value
//! and no objects.
//!
//! Invariant: the first write that needs the key creates it, and it is never replaced or removed.
//! By then drives store it under their drive keys, so they retain no copy that a previous master
//! key can decrypt.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive_key::KEY_OF_OBJECTS as NAME;
use basalt_engine::seam::Clock;
use bytes::Bytes;

use super::Keyring;
use crate::error::{EncryptionError, Error, Result};
use crate::sets::Feature;
use crate::wrapping::{KEY_BYTES, WrappingKeys, random};

/// Between two attempts at a start, while drives are missing or another node is at it.
const WRAP_INTERVAL: Duration = Duration::from_secs(5);

/// One core's state for the key-encryption key.
#[derive(Default)]
pub(crate) struct KeyEncryptionKey {
    wrapping: RefCell<Option<Rc<WrappingKeys>>>,
    opened: Cell<Option<[u8; KEY_BYTES]>>,
}

impl KeyEncryptionKey {
    pub(super) fn wrapping(&self) -> Option<Rc<WrappingKeys>> {
        self.wrapping.borrow().clone()
    }

    pub(super) fn encrypts_all(&self) -> bool {
        self.wrapping.borrow().as_ref().is_some_and(|wrapping| wrapping.encrypts_all())
    }

    /// The key, and whether it is wrapped with a former one.
    fn open(&self, wrapped: &[u8]) -> Result<([u8; KEY_BYTES], bool)> {
        let wrapping = self.wrapping().ok_or(EncryptionError::NoMasterKey)?;
        let opened = wrapping.unwrap(NAME, &String::from_utf8_lossy(wrapped));
        let (key, is_former) = opened.ok_or(EncryptionError::WrappedOtherwise)?;
        self.opened.set(Some(key));
        Ok((key, is_former))
    }

    fn wrap(&self, key: &[u8; KEY_BYTES]) -> Result<Bytes> {
        Ok(self.wrapping().ok_or(EncryptionError::NoMasterKey)?.wrap(NAME, key).into())
    }
}

impl Keyring {
    /// Gives this core the operator's keys.
    pub fn wrap_with(&self, wrapping: WrappingKeys) {
        self.state.key_encryption_key.wrapping.replace(Some(Rc::new(wrapping)));
        self.state.key_encryption_key.opened.set(None);
    }

    pub(super) async fn kek_for_read(&self) -> Result<[u8; KEY_BYTES]> {
        let known = &self.state.key_encryption_key;
        match known.opened.get() {
            Some(key) => Ok(key),
            None => {
                Ok(known.open(&self.values().get(NAME).await?.ok_or(EncryptionError::Altered)?)?.0)
            }
        }
    }

    /// It is made where there is none yet.
    pub async fn kek_for_write(&self) -> Result<[u8; KEY_BYTES]> {
        let known = &self.state.key_encryption_key;
        loop {
            if let Some(key) = known.opened.get() {
                return Ok(key);
            }
            let before = self.values().get_for_update(NAME).await?;
            if let Some(wrapped) = &before.bytes {
                return Ok(known.open(wrapped)?.0);
            }
            self.sets().require(Feature::ENCRYPTION).await?;
            match self.values().update(before, Some(known.wrap(&random())?)).await {
                Ok(()) | Err(Error::Conflict) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Once the drives respond, rewraps the key-encryption key with the current master key if it is
    /// wrapped with a previous one. Logs any action that the operator must take.
    pub async fn rewrap_at_start(self) {
        let mut reminder = self
            .state
            .key_encryption_key
            .wrapping()
            .map(|keys| keys.reminder())
            .unwrap_or_default();
        loop {
            match self.rewrap().await {
                Ok(()) => return,
                Err(Error::Encryption(fault)) => {
                    return tracing::error!("encrypted objects need their master key: {fault}");
                }
                Err(error) => {
                    if reminder.is_due(&error) {
                        tracing::warn!(%error, "the key-encryption key cannot be checked or rewrapped yet; if the master key changed, keep BASALT_KMS_SECRET_KEY_OLD until the log says that it was rewrapped");
                    }
                    self.runtime().sleep(WRAP_INTERVAL).await;
                }
            }
        }
    }

    async fn rewrap(&self) -> Result<()> {
        let before = self.values().get_for_update(NAME).await?;
        let Some(wrapped) = &before.bytes else {
            // Every write will need the key, also while it cannot be created for lack of a set.
            return match self.state.key_encryption_key.encrypts_all() {
                true => self.kek_for_write().await.map(drop),
                false => Ok(()),
            };
        };
        if let (key, true) = self.state.key_encryption_key.open(wrapped)? {
            self.master_key(None)?;
            self.values().update(before, Some(self.state.key_encryption_key.wrap(&key)?)).await?;
            tracing::info!(
                "key-encryption key rewrapped; objects no longer need the previous master key"
            );
        }
        Ok(())
    }
}
