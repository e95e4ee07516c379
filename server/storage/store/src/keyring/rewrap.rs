//! Rewraps key-encryption keys after a rotation or a change of the master key or service.
//!
//! Invariant: a key leaves only a master key, service or default key that the operator has marked
//! as old. One node with a stale or wrong configuration therefore cannot take it from the others.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_sets::error::{EncryptionError, Error, Result};
use basalt_sets::key_service::{KeyService, KeyServiceError, KeyServiceErrorKind};
use basalt_sets::wrapping::{RewrapReminder, RewrapStep};
use futures_util::future::LocalBoxFuture;

use super::Keyring;
use super::cache::Purpose;
use super::wrapped::{self, KekName, NAMED_KEYS, ServiceWrapped, WrappedKek};

/// The interval between attempts, while drives or the service are offline or another node is rewrapping.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Between two checks for rotated keys: after a move was refused, and otherwise.
const REFUSED_INTERVAL: Duration = Duration::from_secs(60);
pub const ROTATION_INTERVAL: Duration = Duration::from_secs(3600);
/// The context of data keys that only test a key.
pub(super) const TEST_CONTEXT: &[u8] = br#"{"basalt":"test"}"#;

/// The result of a test of one of the service's keys.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct KeyTest {
    pub encryption_error: Option<String>,
    pub decryption_error: Option<String>,
}

/// What a node's passes over the keys have done since its start.
#[derive(Default)]
struct Passes {
    has_default_key: bool,
    /// Whether the log has said that no key needs to move.
    has_announced: bool,
    /// The last error that was logged for each key, and for the steps that concern all keys.
    logged: BTreeMap<Option<KekName>, String>,
    /// The last error of the current pass.
    failure: Option<String>,
}

/// Rewraps the keys in steps, and logs any action that the operator must take. Without a key service
/// it ends once the key-encryption key is under the current master key.
pub struct Rewrapper {
    keyring: Keyring,
    reminder: RewrapReminder,
    passes: Passes,
}

impl Rewrapper {
    pub fn step(&mut self) -> LocalBoxFuture<'_, RewrapStep> {
        Box::pin(async move {
            if self.keyring.service().is_none() {
                return self.rewrap_under_master_key().await;
            }
            let pause = Some(self.keyring.pass(&mut self.passes).await);
            RewrapStep { failure: self.passes.failure.take(), pause }
        })
    }

    async fn rewrap_under_master_key(&mut self) -> RewrapStep {
        let rewrap = async {
            self.keyring.move_keys(&KekName::Deployment).await?;
            self.keyring.create_key_for_auto_encryption().await
        };
        let failure = rewrap.await.err();
        let pause = match &failure {
            None => None,
            Some(Error::Encryption(fault)) => {
                tracing::error!("encrypted objects need their master key: {fault}");
                None
            }
            Some(error) => {
                if self.reminder.is_due(error) {
                    tracing::warn!(%error, "the key-encryption key cannot be checked or rewrapped yet; if the master key changed, keep BASALT_KMS_SECRET_KEY_OLD until the log says that it was rewrapped");
                }
                Some(RETRY_INTERVAL)
            }
        };
        RewrapStep { failure: failure.map(|error| error.to_string()), pause }
    }
}

impl Keyring {
    pub fn rewrapper(self) -> Rewrapper {
        let reminder = self.wrapping().map(|keys| keys.reminder()).unwrap_or_default();
        Rewrapper { keyring: self, reminder, passes: Passes::default() }
    }

    /// Every write will need the key, also while it cannot be created for lack of a set.
    async fn create_key_for_auto_encryption(&self) -> Result<()> {
        let Some(requested) = self.effective_encryption(None) else { return Ok(()) };
        let (_, name) = self.resolve(&requested)?;
        self.kek(&name, Purpose::Write).await.map(drop)
    }

    /// Returns the time until the next pass.
    async fn pass(&self, passes: &mut Passes) -> Duration {
        let mut pause = ROTATION_INTERVAL;
        let mut names = vec![KekName::Deployment];
        let prepared = async {
            let named = self.values().list(NAMED_KEYS).await?;
            let is_new = named.is_empty();
            names.extend(named.into_iter().map(|(name, _)| KekName::Named(name)));
            if !passes.has_default_key {
                self.prepare_default_key(is_new).await?;
                passes.has_default_key = true;
            }
            Ok(())
        };
        let prepared = prepared.await;
        let mut are_all_moved = prepared.is_ok();
        pause = pause.min(passes.report(None, prepared));
        for name in &names {
            let moved = self.move_keys(name).await;
            are_all_moved &= moved.is_ok();
            pause = pause.min(match moved {
                Err(error) => passes.report(Some(name), Err(error)),
                // A key may stay disabled for good, so a refusal is not retried early.
                Ok(()) => match passes.report(Some(name), self.follow_rotations(name).await) {
                    REFUSED_INTERVAL => ROTATION_INTERVAL,
                    pause => pause,
                },
            });
        }
        // While the master key is current, the deployment's key stays under it.
        if are_all_moved
            && self.master_key().is_none()
            && !std::mem::replace(&mut passes.has_announced, true)
        {
            let named_keys = names.len() - 1;
            tracing::info!(
                named_keys,
                "all key-encryption keys are wrapped as this node is configured"
            );
        }
        pause
    }

    async fn prepare_default_key(&self, has_no_named_key: bool) -> Result<()> {
        let service = self.service().expect("passes run only with a service");
        let key = service.default_key();
        let mut data_key = service.generate(key, TEST_CONTEXT).await;
        if data_key.as_ref().is_err_and(|error| error.kind == KeyServiceErrorKind::NoSuchKey)
            && service.creates_default_key()
            && has_no_named_key
            && !self.sets().is_copy()
            && self.values().get(&KekName::Deployment.value()).await?.is_none()
        {
            match service.create_key(key).await {
                Ok(()) => tracing::info!(service = service.name(), key, "created the default key"),
                Err(error) if error.kind == KeyServiceErrorKind::KeyExists => {}
                Err(error) => return Err(error.into()),
            }
            data_key = service.generate(key, TEST_CONTEXT).await;
        }
        service.decrypt(key, &data_key?.ciphertext, TEST_CONTEXT).await?;
        self.replace_lost_key().await?;
        self.create_key_for_auto_encryption().await
    }

    /// Rewraps the keys whose master key, service or default key is marked as old, or replaces them
    /// if it is lost.
    async fn move_keys(&self, name: &KekName) -> Result<()> {
        if *name == KekName::Deployment {
            self.replace_lost_key().await?;
        }
        for position in self.positions_in_use(name).await? {
            self.move_key(name, position).await?;
        }
        Ok(())
    }

    async fn move_key(&self, name: &KekName, position: usize) -> Result<()> {
        let before = self.values().get_for_update(&name.value()).await?;
        let (mut keks, protector) =
            (wrapped::decode(before.bytes.as_deref()), self.protector_of(name));
        let Some(stored) = keks.get_mut(position) else { return Ok(()) };
        if let WrappedKek::Service(wrapped) = stored
            && !self.must_leave(wrapped, protector.as_ref())?
        {
            return Ok(());
        }
        let (kek, is_former) = self.unwrap_kek(name, stored).await?;
        if !is_former && protector.is_none() {
            return Ok(());
        }
        *stored = self.wrap_kek(name, &kek).await?;
        self.values().update(before, Some(wrapped::encode(keks))).await?;
        match protector {
            None => tracing::info!(
                "key-encryption key rewrapped; objects no longer need the previous master key"
            ),
            Some((service, key)) => {
                tracing::info!(
                    service = service.name(),
                    key,
                    "key-encryption key moved to the key service"
                );
            }
        }
        Ok(())
    }

    /// Fails if this node cannot use the key where it is, or expects it under another default key.
    fn must_leave(
        &self,
        wrapped: &ServiceWrapped,
        protector: Option<&(Rc<dyn KeyService>, String)>,
    ) -> Result<bool> {
        let current = self.service_of(wrapped)?;
        let (Some((service, key)), services) = (protector, self.state.services.borrow()) else {
            return Ok(false);
        };
        if current.name() != service.name() {
            return Ok(services.old_service == Some(current.name()));
        }
        if wrapped.key != *key && services.old_default_key.as_ref() != Some(&wrapped.key) {
            let (stored, default) = (wrapped.key.clone(), key.clone());
            return Err(EncryptionError::OtherDefaultKey { stored, default }.into());
        }
        Ok(wrapped.key != *key)
    }

    async fn follow_rotations(&self, name: &KekName) -> Result<()> {
        for position in self.positions_in_use(name).await? {
            self.follow_rotation(name, position).await?;
        }
        Ok(())
    }

    /// Wraps a key under a new version of the service's key, and drops its wraps under retired ones.
    async fn follow_rotation(&self, name: &KekName, position: usize) -> Result<()> {
        let before = self.values().get_for_update(&name.value()).await?;
        let mut keks = wrapped::decode(before.bytes.as_deref());
        let stored = match keks.get_mut(position) {
            Some(WrappedKek::Service(stored)) if stored.current.version.is_some() => stored,
            _ => return Ok(()),
        };
        let service = self.service_of(stored)?;
        let Some(refreshed) = stored.refreshed(&*service, name).await? else { return Ok(()) };
        let (service, key, version) =
            (service.name(), stored.key.clone(), refreshed.current.version);
        let is_rotated = version > stored.current.version;
        *stored = refreshed;
        self.values().update(before, Some(wrapped::encode(keks))).await?;
        match is_rotated {
            true => tracing::info!(
                service,
                key,
                version,
                "key-encryption key rewrapped after a rotation"
            ),
            false => tracing::info!(
                service,
                key,
                version,
                "key-encryption key updated after the service retired or lost key versions"
            ),
        }
        Ok(())
    }

    /// Tests a key of the service, and rewraps what it protects if it has been rotated.
    pub async fn test_key(&self, service: &dyn KeyService, key: &str) -> Result<KeyTest> {
        let generate = async {
            KeyServiceError::check_name(key)?;
            service.generate(key, TEST_CONTEXT).await
        };
        let data_key = match generate.await {
            Ok(data_key) => data_key,
            Err(error) => {
                return Ok(KeyTest { encryption_error: Some(error.message), ..KeyTest::default() });
            }
        };
        let decrypt = async {
            service.decrypt(key, &data_key.ciphertext, TEST_CONTEXT).await?;
            let default = (key == service.default_key()).then_some(KekName::Deployment);
            for name in default.into_iter().chain([KekName::Named(key.to_owned())]) {
                self.move_keys(&name).await?;
                self.follow_rotations(&name).await?;
                let keks = self.stored_keks(&name).await?;
                if !keks.is_empty() {
                    self.unwrap_newest(&name, &keks).await?;
                }
            }
            Ok(())
        };
        match decrypt.await {
            Ok(()) => Ok(KeyTest::default()),
            Err(Error::Encryption(error)) => {
                Ok(KeyTest { decryption_error: Some(error.to_string()), ..KeyTest::default() })
            }
            Err(error) => Err(error),
        }
    }
}

impl Passes {
    /// Logs an error that is new, and returns when to try again.
    fn report(&mut self, name: Option<&KekName>, result: Result<()>) -> Duration {
        let Err(error) = result else {
            self.logged.remove(&name.cloned());
            return ROTATION_INTERVAL;
        };
        self.failure = Some(error.to_string());
        let Error::Encryption(error) = error else {
            tracing::debug!(?name, %error, "key-encryption key not checked yet");
            return RETRY_INTERVAL;
        };
        let message = error.to_string();
        if self.logged.insert(name.cloned(), message.clone()).as_ref() != Some(&message) {
            tracing::error!("an encryption key cannot be used: {message}");
        }
        match error {
            EncryptionError::Service(error) if error.kind == KeyServiceErrorKind::Unavailable => {
                RETRY_INTERVAL
            }
            _ => REFUSED_INTERVAL,
        }
    }
}
