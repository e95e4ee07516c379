//! Replaces the deployment's key-encryption key after the master key or default key that wrapped it
//! is lost, and finds the key of an object among the replaced ones.
//!
//! Invariants: a key is replaced only if the operator has marked what wraps it as old or lost. The
//! replaced key stays in the record, so its objects are readable again if the lost key is found.

use basalt_sets::encryption::envelope::{Envelope, ObjectKey};
use basalt_sets::error::{EncryptionError, Error, Result};
use basalt_sets::key_service::KeyServiceErrorKind;
use basalt_sets::sets::Feature;
use basalt_sets::wrapping::random;

use super::Keyring;
use super::cache::Purpose;
use super::wrapped::{self, KekName, WrappedKek};

/// So many keys fit a record.
const KEKS_MAX: usize = 6;

/// Whether unwrapping failed because this node lacks the wrapping key. A key that is disabled, or
/// whose service is offline, is not lost.
pub(super) fn is_lost(error: &Error) -> bool {
    match error {
        Error::Encryption(EncryptionError::Service(error)) => {
            matches!(error.kind, KeyServiceErrorKind::NoSuchKey | KeyServiceErrorKind::Mismatch)
        }
        Error::Encryption(error) => {
            matches!(
                error,
                EncryptionError::WrappedOtherwise | EncryptionError::NeedsService { .. }
            )
        }
        _ => false,
    }
}

impl Keyring {
    pub(super) async fn stored_keks(&self, name: &KekName) -> Result<Vec<WrappedKek>> {
        Ok(wrapped::decode(self.values().get(&name.value()).await?.as_deref()))
    }

    /// Adds a key for new objects if all of the deployment's keys are lost.
    pub(super) async fn replace_lost_key(&self) -> Result<()> {
        let name = KekName::Deployment;
        let before = self.values().get_for_update(&name.value()).await?;
        let mut keks = wrapped::decode(before.bytes.as_deref());
        if !keks.last().is_some_and(|newest| self.may_replace(newest)) {
            return Ok(());
        }
        match self.unwrap_newest(&name, &keks).await {
            Err(error) if is_lost(&error) => {}
            unwrapped => return unwrapped.map(drop),
        }
        if keks.len() >= KEKS_MAX {
            return Err(EncryptionError::TooManyLostKeys { count: keks.len() }.into());
        }
        self.sets().require(Feature::KEY_REPLACEMENT).await?;
        keks.push(self.wrap_kek(&name, &random()).await?);
        self.values().update(before, Some(wrapped::encode(keks))).await?;
        tracing::info!("the lost key-encryption key was replaced; new objects can be encrypted");
        Ok(())
    }

    fn may_replace(&self, kek: &WrappedKek) -> bool {
        match kek {
            WrappedKek::Master(_) => self.wrapping().is_some_and(|keys| keys.has_lost_master_key()),
            WrappedKek::Service(wrapped) => {
                self.state.services.borrow().old_default_key.as_ref() == Some(&wrapped.key)
            }
        }
    }

    /// The positions of the keys to rewrap and to test. Lost keys are left out, unless all are lost.
    pub(super) async fn positions_in_use(&self, name: &KekName) -> Result<Vec<usize>> {
        let keks = self.stored_keks(name).await?;
        if keks.len() <= 1 {
            return Ok((0..keks.len()).collect());
        }
        let (mut positions, mut lost) = (Vec::new(), None);
        for (position, kek) in keks.iter().enumerate().rev() {
            match self.unwrap_kek(name, kek).await {
                Err(error) if is_lost(&error) => lost = lost.or(Some(error)),
                _ => positions.push(position),
            }
        }
        match lost {
            Some(error) if positions.is_empty() => return Err(error),
            Some(error) if !self.state.has_reported_loss.replace(true) => {
                tracing::warn!(%error, "objects under a lost key stay unreadable; other objects are not affected");
            }
            _ => {}
        }
        Ok(positions)
    }

    /// Opens an envelope that the key for new objects does not open. Envelopes do not say which of
    /// the deployment's keys they are under.
    pub(super) async fn open_with_any_key(&self, envelope: &Envelope) -> Result<ObjectKey> {
        let mut failure = None;
        for position in (0..self.stored_keks(&KekName::Deployment).await?.len()).rev() {
            match self.kek(&KekName::DeploymentAt(position), Purpose::Read).await {
                Ok(kek) => {
                    if let Some(key) = envelope.open(&kek) {
                        return Ok(key);
                    }
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or(EncryptionError::Altered.into()))
    }
}
