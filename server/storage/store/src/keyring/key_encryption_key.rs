//! Loads and creates the key-encryption keys, which wrap the object keys of SSE-S3 and SSE-KMS. Each
//! is a system value, wrapped with the master key or by a key service, so a rotation rewraps one
//! value and no objects.
//!
//! Invariant: the first write that needs such a key creates it, and it is never overwritten or
//! removed. By then drives store the deployment's key under their drive keys, so they retain no copy
//! that a previous master key can decrypt.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive_key::KEY_OF_OBJECTS;
use basalt_engine::seam::{Clock, Spawn};
use basalt_sets::error::{EncryptionError, Error, Result};
use basalt_sets::key_service::KeyService;
use basalt_sets::sets::Feature;
use basalt_sets::wrapping::{KEY_BYTES, random};
use futures_util::FutureExt;

use super::Keyring;
use super::cache::{Load, Lookup, Purpose};
use super::lost_keys::is_lost;
use super::wrapped::{self, KekName, ServiceWrapped, WrappedKek};

/// How long a request waits for a load after the previous one has failed. Otherwise requests for
/// encrypted objects would fill the node while the service hangs.
const WAIT_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// Between two removals of expired keys from memory.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

impl Keyring {
    pub(super) async fn kek(&self, name: &KekName, purpose: Purpose) -> Result<[u8; KEY_BYTES]> {
        if let (KekName::Deployment, Some(key)) = (name, self.state.under_master_key.get()) {
            return Ok(key);
        }
        let cache_time = {
            let services = self.state.services.borrow();
            (!services.clients.is_empty()).then_some(services.cache_time)
        };
        let Some(cache_time) = cache_time else {
            return Box::pin(self.load(name, purpose)).await;
        };
        let (now, start) = (self.runtime().now(), || self.start_load(name.clone(), purpose));
        let found =
            self.state.cache.borrow_mut().look_up((name, purpose), (now, cache_time), start);
        match found {
            Lookup::Cached(key) => Ok(key),
            Lookup::Failed(error) => Err(error),
            Lookup::Loading(load, None) => load.await,
            Lookup::Loading(load, Some(error)) => {
                self.runtime().timeout(WAIT_AFTER_FAILURE, load).await.unwrap_or(Err(error))
            }
        }
    }

    /// The load runs in its own task, so it also ends if no request waits for it.
    fn start_load(&self, name: KekName, purpose: Purpose) -> Load {
        let this = self.detached();
        let load = async move {
            let began = this.runtime().now();
            let loaded = this.load(&name, purpose).await;
            let times = (began, this.runtime().now());
            this.state.cache.borrow_mut().finish((name, purpose), &loaded, times);
            loaded
        };
        let load = load.boxed_local().shared();
        self.runtime().spawn(load.clone().map(drop));
        if !self.state.is_expiring.replace(true) {
            self.runtime().spawn(self.detached().expire_until_empty());
        }
        load
    }

    async fn expire_until_empty(self) {
        loop {
            self.runtime().sleep(EXPIRY_INTERVAL).await;
            let cache_time = self.state.services.borrow().cache_time;
            if !self.state.cache.borrow_mut().expire(self.runtime().now(), cache_time) {
                return self.state.is_expiring.set(false);
            }
        }
    }

    async fn load(&self, name: &KekName, purpose: Purpose) -> Result<[u8; KEY_BYTES]> {
        loop {
            let before = self.values().get_for_update(&name.value()).await?;
            let keks = wrapped::decode(before.bytes.as_deref());
            if let KekName::DeploymentAt(position) = name {
                let kek = keks.get(*position).ok_or(EncryptionError::Altered)?;
                return Ok(self.unwrap_kek(name, kek).await?.0);
            }
            if !keks.is_empty() {
                return self.unwrap_newest(name, &keks).await;
            }
            if purpose == Purpose::Read {
                return Err(EncryptionError::Altered.into());
            }
            self.sets().require(Feature::ENCRYPTION).await?;
            let stored = wrapped::encode(vec![self.wrap_kek(name, &random()).await?]);
            match self.values().update(before, Some(stored)).await {
                Ok(()) | Err(Error::Conflict) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The key for new objects: the newest one that is not lost.
    pub(super) async fn unwrap_newest(
        &self,
        name: &KekName,
        keks: &[WrappedKek],
    ) -> Result<[u8; KEY_BYTES]> {
        let mut newest_error = None;
        for kek in keks.iter().rev() {
            match self.unwrap_kek(name, kek).await {
                Err(error) if is_lost(&error) => newest_error = newest_error.or(Some(error)),
                Err(error) => return Err(error),
                Ok((key, _)) => {
                    // A key that is about to move to a service must not outlast the cache time.
                    if matches!(kek, WrappedKek::Master(_)) && self.protector_of(name).is_none() {
                        self.state.under_master_key.set(Some(key));
                    }
                    return Ok(key);
                }
            }
        }
        Err(newest_error.unwrap_or(EncryptionError::Altered.into()))
    }

    /// The key, and whether it is wrapped with a former master key.
    pub(super) async fn unwrap_kek(
        &self,
        name: &KekName,
        kek: &WrappedKek,
    ) -> Result<([u8; KEY_BYTES], bool)> {
        match (kek, name) {
            (WrappedKek::Service(wrapped), _) => {
                Ok((wrapped.unwrap(&*self.service_of(wrapped)?, name).await?, false))
            }
            (WrappedKek::Master(_), KekName::Named(_)) => Err(EncryptionError::Altered.into()),
            (WrappedKek::Master(wrapped), _) => {
                let wrapping = self.wrapping().ok_or(EncryptionError::NoMasterKey)?;
                Ok(wrapping
                    .unwrap(KEY_OF_OBJECTS, wrapped)
                    .ok_or(EncryptionError::WrappedOtherwise)?)
            }
        }
    }

    pub(super) fn service_of(&self, wrapped: &ServiceWrapped) -> Result<Rc<dyn KeyService>> {
        let services = self.state.services.borrow();
        let service = services.clients.iter().find(|one| one.name() == wrapped.service).cloned();
        Ok(service
            .ok_or_else(|| EncryptionError::NeedsService { service: wrapped.service.clone() })?)
    }

    /// The stored form of a key, under the master key or service that should protect it now.
    pub(super) async fn wrap_kek(
        &self,
        name: &KekName,
        kek: &[u8; KEY_BYTES],
    ) -> Result<WrappedKek> {
        if let Some((service, key)) = self.protector_of(name) {
            self.require_upgraded_peers()?;
            let data_key = service.generate(&key, &name.context()).await?;
            let wrapped = ServiceWrapped::wrap((&*service, &key), data_key, (name, kek)).await?;
            return Ok(WrappedKek::Service(wrapped));
        }
        let has_master_key = *name == KekName::Deployment && self.master_key().is_some();
        let wrapping = self.wrapping().filter(|_| has_master_key);
        Ok(WrappedKek::Master(
            wrapping.ok_or(EncryptionError::NoMasterKey)?.wrap(KEY_OF_OBJECTS, kek),
        ))
    }

    /// The service and its key that should protect a key-encryption key, unless the master key should.
    pub(super) fn protector_of(&self, name: &KekName) -> Option<(Rc<dyn KeyService>, String)> {
        let service = self.service()?;
        let key = match name {
            KekName::Named(name) => name.clone(),
            _ if self.master_key().is_some() => return None,
            _ => service.default_key().to_owned(),
        };
        Some((service, key))
    }

    pub(super) fn require_upgraded_peers(&self) -> Result<()> {
        match self.sets().supports(Feature::KEY_SERVICES) {
            true => Ok(()),
            false => Err(Error::NotUpgraded { what: Feature::KEY_SERVICES.name }),
        }
    }
}
