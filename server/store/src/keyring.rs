//! Server-side encryption: selects which objects are encrypted and with which key. Each object has
//! its own key, stored in an envelope in its record and wrapped with either the SSE-C key or the
//! deployment's key-encryption key. Payloads are encrypted in chunks. See
//! `docs/operating/encryption.md` for the threat model.
//!
//! Invariants: if the request, the bucket or the operator requires encryption, the object is stored
//! encrypted or not at all. No byte is returned before its chunk's tag is verified.

mod key_encryption_key;

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::units::SetIndex;

use crate::encryption::RequestedEncryption;
use crate::encryption::envelope::{Encryption, Envelope, ObjectKey};
use crate::error::{EncryptionError, Result};
use crate::handle::Handle;
use crate::sets::{ErasureSets, Feature};
use crate::value::{SystemValues, ValuesState};

pub(super) use key_encryption_key::KeyEncryptionKey;

/// Creates and unwraps the keys of encrypted objects.
pub type Keyring = Handle<KeyringState>;

/// The layers that [`Keyring`] uses, and its state on one core.
pub struct KeyringState {
    sets: ErasureSets,
    values: Rc<ValuesState>,

    key_encryption_key: KeyEncryptionKey,
}

impl KeyringState {
    pub(crate) fn new(sets: &ErasureSets, values: &Rc<ValuesState>) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            values: values.clone(),
            key_encryption_key: KeyEncryptionKey::default(),
        })
    }
}

impl Keyring {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn values(&self) -> SystemValues {
        self.layer(&self.state.values)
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

    /// The name of the master key, if that is the one that is `named`.
    pub(crate) fn master_key(&self, named: Option<&str>) -> Result<String> {
        let wrapping = self.state.key_encryption_key.wrapping();
        let present = wrapping.as_ref().and_then(|wrapping| wrapping.master_key());
        match (present.ok_or(EncryptionError::NoMasterKey)?.to_owned(), named) {
            (present, Some(named)) if named != present => {
                Err(EncryptionError::OtherMasterKey { named: named.to_owned(), present }.into())
            }
            (present, _) => Ok(present),
        }
    }

    /// How an object is to be encrypted that is written to a bucket with that `default`.
    pub(crate) fn effective_encryption(
        &self,
        default: Option<RequestedEncryption>,
    ) -> Option<RequestedEncryption> {
        let of_all = || RequestedEncryption::Master { name: None, context: String::new() };
        let asked = self.requested_encryption().cloned().or(default);
        asked.or_else(|| self.state.key_encryption_key.encrypts_all().then(of_all))
    }

    /// The key of an object that is about to be written to `set`.
    pub(crate) async fn new_key(
        &self,
        set: SetIndex,
        wanted: Option<RequestedEncryption>,
    ) -> Result<Option<ObjectKey>> {
        let encryption = match &wanted {
            None => return Ok(None),
            Some(RequestedEncryption::Server) => {
                self.master_key(None).map(|_| Encryption::Server)?
            }
            Some(RequestedEncryption::Master { name, context }) => {
                let name = self.master_key(name.as_deref())?;
                Encryption::Master { name, context: context.clone() }
            }
            Some(RequestedEncryption::Customer(_)) => Encryption::Customer,
        };
        self.sets().require_on(set, Feature::ENCRYPTION).await?;
        let wrapping = match wanted {
            Some(RequestedEncryption::Customer(key)) => key.0,
            _ => Box::pin(self.kek_for_write()).await?,
        };
        Ok(Some(ObjectKey::new(&encryption, &wrapping)))
    }

    /// The key of an object or upload that is there.
    pub(crate) async fn unwrap_key(&self, envelope: &Envelope) -> Result<ObjectKey> {
        match (envelope.is_of_customer(), self.requested_encryption()) {
            (true, Some(RequestedEncryption::Customer(key))) => {
                envelope.open(&key.0).ok_or(EncryptionError::WrongKey.into())
            }
            (true, _) => Err(EncryptionError::KeyLacks.into()),
            (false, _) => {
                let wrapping = Box::pin(self.kek_for_read()).await?;
                envelope.open(&wrapping).ok_or(EncryptionError::Altered.into())
            }
        }
    }
}
