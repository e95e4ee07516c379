//! Server-side encryption: selects which objects are encrypted and with which key. Each object has
//! its own key, stored in an envelope in its record and wrapped with either the SSE-C key or a
//! key-encryption key. Payloads are encrypted in chunks. See
//! `docs/operating/encryption.md` for the threat model.
//!
//! Invariants: if the request, the bucket or the operator requires encryption, the object is stored
//! encrypted or not at all. No byte is returned before its chunk's tag is verified.

mod cache;
mod key_encryption_key;
mod lost_keys;
mod probe;
mod rewrap;
mod wrapped;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::SetIndex;
use basalt_sets::encryption::RequestedEncryption;
use basalt_sets::encryption::envelope::{Encryption, Envelope, ObjectKey};
use basalt_sets::error::{EncryptionError, Result};
use basalt_sets::key_service::{KeyService, KeyServiceCounters, KeyServiceError, KeyServices};
use basalt_sets::sets::{ErasureSets, Feature};
use basalt_sets::wrapping::{KEY_BYTES, WrappingKeys};

use crate::layer::Layer;
use crate::value::{SystemValues, ValuesState};
use cache::{KekCache, Purpose};
use wrapped::{KekName, WrappedKek};

pub use rewrap::{KeyTest, ROTATION_INTERVAL, Rewrapper};

/// For how long a core relies on having found no named key.
const ABSENCE_LASTS: Duration = Duration::from_secs(10);

/// Creates and unwraps the keys of encrypted objects.
pub type Keyring = Layer<KeyringState>;

/// The layers that [`Keyring`] uses, and its state on one core.
pub struct KeyringState {
    sets: ErasureSets,
    values: Rc<ValuesState>,

    wrapping: RefCell<Option<Rc<WrappingKeys>>>,
    /// The deployment's key-encryption key, once the master key has unwrapped it.
    under_master_key: Cell<Option<[u8; KEY_BYTES]>>,
    services: RefCell<KeyServices>,
    cache: RefCell<KekCache>,
    /// Whether the task runs that removes expired keys from `cache`.
    is_expiring: Cell<bool>,
    /// Whether the log has said that a replaced key is still lost.
    has_reported_loss: Cell<bool>,
    /// Names in bucket defaults that belong to no named key, and when that was read.
    former_names: RefCell<BTreeMap<String, Moment>>,
}

impl KeyringState {
    pub(crate) fn new(sets: &ErasureSets, values: &Rc<ValuesState>) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            values: values.clone(),
            wrapping: RefCell::default(),
            under_master_key: Cell::default(),
            services: RefCell::default(),
            cache: RefCell::default(),
            is_expiring: Cell::default(),
            has_reported_loss: Cell::default(),
            former_names: RefCell::default(),
        })
    }
}

impl Keyring {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    pub fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn values(&self) -> SystemValues {
        self.layer(&self.state.values)
    }

    fn wrapping(&self) -> Option<Rc<WrappingKeys>> {
        self.state.wrapping.borrow().clone()
    }

    /// Gives this core the operator's keys.
    pub fn wrap_with(&self, wrapping: WrappingKeys) {
        self.state.wrapping.replace(Some(Rc::new(wrapping)));
        self.state.under_master_key.set(None);
    }

    /// Gives this core its clients of the key services.
    pub fn use_services(&self, services: KeyServices) {
        self.state.services.replace(services);
        self.state.under_master_key.set(None);
        self.state.cache.take();
    }

    /// The service that holds the named keys.
    pub fn service(&self) -> Option<Rc<dyn KeyService>> {
        self.state.services.borrow().clients.first().cloned()
    }

    pub fn service_counters(&self) -> Arc<KeyServiceCounters> {
        Arc::clone(&self.state.services.borrow().counters)
    }

    /// Fails unless the request's encryption parameters match the envelope of the object or upload.
    pub fn check_key(&self, envelope: Option<&Envelope>) -> Result<()> {
        match (envelope.filter(|envelope| envelope.is_of_customer()), self.requested_encryption()) {
            (Some(envelope), Some(RequestedEncryption::Customer(key))) => {
                envelope.open(&key.0).map(drop).ok_or(EncryptionError::WrongKey.into())
            }
            (Some(_), _) => Err(EncryptionError::KeyLacks.into()),
            (None, Some(RequestedEncryption::Customer(_))) => Err(EncryptionError::InVain.into()),
            (None, Some(_)) if envelope.is_none() => Err(EncryptionError::InVain.into()),
            (None, _) => Ok(()),
        }
    }

    fn master_key(&self) -> Option<String> {
        Some(self.wrapping()?.master_key()?.to_owned())
    }

    /// The encryption of an object that is written to a bucket with this `default`.
    pub(crate) fn effective_encryption(
        &self,
        default: Option<RequestedEncryption>,
    ) -> Option<RequestedEncryption> {
        let of_all = || RequestedEncryption::Master { name: None, context: String::new() };
        let encrypts_all =
            || self.state.wrapping.borrow().as_ref().is_some_and(|it| it.encrypts_all());
        match (self.requested_encryption().cloned(), default) {
            // Replicas name no key, and must not escape that of their bucket.
            (
                Some(RequestedEncryption::Master { name: None, context }),
                Some(RequestedEncryption::BucketKey(name)),
            ) if self.service().is_some() => {
                Some(RequestedEncryption::Master { name: Some(name), context })
            }
            (requested, default) => requested.or(default).or_else(|| encrypts_all().then(of_all)),
        }
    }

    /// The encryption that a request gets, and the key that wraps its object key unless it is SSE-C.
    fn resolve(&self, requested: &RequestedEncryption) -> Result<(Encryption, KekName)> {
        let (master_key, service) = (self.master_key(), self.service());
        let default = || {
            let of_service = || Some(service.as_ref()?.default_key().to_owned());
            master_key.clone().or_else(of_service).ok_or(EncryptionError::NoMasterKey)
        };
        let (name, context) = match requested {
            RequestedEncryption::Customer(_) => {
                return Ok((Encryption::Customer, KekName::Deployment));
            }
            RequestedEncryption::Server => {
                return Ok(default().map(|_| (Encryption::Server, KekName::Deployment))?);
            }
            RequestedEncryption::Master { name, context } => {
                (name.clone().map_or_else(default, Ok)?, context.clone())
            }
            // Without a service, a bucket's default stays in force when the master key is renamed.
            RequestedEncryption::BucketKey(_) if service.is_none() => (default()?, String::new()),
            RequestedEncryption::BucketKey(name) => (name.clone(), String::new()),
        };
        let kek = match (&master_key, &service) {
            (Some(master_key), _) if *master_key == name => KekName::Deployment,
            (_, Some(_)) => {
                KeyServiceError::check_name(&name).map(|()| KekName::Named(name.clone()))?
            }
            (_, None) => {
                return Err(
                    EncryptionError::OtherMasterKey { named: name, present: default()? }.into()
                );
            }
        };
        Ok((Encryption::Master { name, context }, kek))
    }

    /// Whether a new object with this encryption would get an envelope like `envelope`.
    pub(crate) fn is_encrypted_as(
        &self,
        requested: &RequestedEncryption,
        envelope: &Envelope,
    ) -> bool {
        self.resolve(requested).is_ok_and(|(encryption, kek)| {
            encryption == *envelope.encryption()
                && envelope.has_named_key() == (kek != KekName::Deployment)
        })
    }

    /// Creates the key-encryption key that writes with this encryption will need.
    pub(crate) async fn prepare_for(&self, requested: &RequestedEncryption) -> Result<()> {
        let (_, kek) = self.resolve(requested)?;
        self.sets().require(Feature::DEFAULT_ENCRYPTION).await?;
        self.kek(&kek, Purpose::Write).await.map(drop)
    }

    /// The key of an object that is about to be written to `set`.
    pub(crate) async fn new_key(
        &self,
        set: SetIndex,
        wanted: Option<RequestedEncryption>,
    ) -> Result<Option<ObjectKey>> {
        let Some(wanted) = wanted else { return Ok(None) };
        let (encryption, kek) = self.resolve(&wanted)?;
        self.sets().require_on(set, Feature::ENCRYPTION).await?;
        if let (RequestedEncryption::BucketKey(name), KekName::Deployment) = (&wanted, &kek)
            && self.master_key().as_ref() != Some(name)
        {
            Box::pin(self.require_no_named_key(name)).await?;
        }
        let wrapping = match wanted {
            RequestedEncryption::Customer(key) => key.0,
            _ => Box::pin(self.kek(&kek, Purpose::Write)).await?,
        };
        Ok(Some(match kek {
            KekName::Named(_) => {
                self.require_upgraded_peers()?;
                ObjectKey::wrap_under_named_key(
                    basalt_sets::wrapping::random(),
                    &encryption,
                    &wrapping,
                )
            }
            _ => ObjectKey::new(&encryption, &wrapping),
        }))
    }

    /// Keeps a node without the service from using its master key in place of a named key.
    async fn require_no_named_key(&self, name: &str) -> Result<()> {
        let (now, former_names) = (self.runtime().now(), &self.state.former_names);
        if former_names.borrow().get(name).is_some_and(|read| now.since(*read) < ABSENCE_LASTS) {
            return Ok(());
        }
        let mut keks = self.stored_keks(&KekName::Named(name.to_owned())).await?;
        if let Some(WrappedKek::Service(wrapped)) = keks.pop() {
            return Err(EncryptionError::NeedsService { service: wrapped.service }.into());
        }
        former_names.borrow_mut().insert(name.to_owned(), now);
        Ok(())
    }

    /// Wraps the object key of a version that MinIO encrypted, under the named key `name` or the
    /// deployment's. The envelope omits the name, which the version's stub has.
    pub async fn wrap_converted(
        &self,
        key: [u8; KEY_BYTES],
        name: Option<&str>,
    ) -> Result<Envelope> {
        let Some(name) = name else {
            let wrapping = self.kek(&KekName::Deployment, Purpose::Write).await?;
            return Ok(ObjectKey::wrap(key, &Encryption::Server, &wrapping).envelope);
        };
        KeyServiceError::check_name(name)?;
        let wrapping = self.kek(&KekName::Named(name.to_owned()), Purpose::Write).await?;
        let unnamed = Encryption::Master { name: String::new(), context: String::new() };
        Ok(ObjectKey::wrap_under_named_key(key, &unnamed, &wrapping).envelope)
    }

    /// The key of an existing object or upload.
    pub(crate) async fn unwrap_key(&self, envelope: &Envelope) -> Result<ObjectKey> {
        self.unwrap_key_of(envelope, envelope.encryption()).await
    }

    /// As [`Self::unwrap_key`], with the name of the key from `encryption`.
    pub(crate) async fn unwrap_key_of(
        &self,
        envelope: &Envelope,
        encryption: &Encryption,
    ) -> Result<ObjectKey> {
        let kek = match (encryption, self.requested_encryption()) {
            (Encryption::Customer, Some(RequestedEncryption::Customer(key))) => {
                return envelope.open(&key.0).ok_or(EncryptionError::WrongKey.into());
            }
            (Encryption::Customer, _) => return Err(EncryptionError::KeyLacks.into()),
            (Encryption::Master { name, .. }, _) if envelope.has_named_key() => {
                KekName::Named(name.clone())
            }
            _ => KekName::Deployment,
        };
        let wrapping = Box::pin(self.kek(&kek, Purpose::Read)).await?;
        match envelope.open(&wrapping) {
            None if kek == KekName::Deployment => Box::pin(self.open_with_any_key(envelope)).await,
            opened => opened.ok_or(EncryptionError::Altered.into()),
        }
    }
}
