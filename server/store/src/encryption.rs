//! Server-side encryption: selects which objects are encrypted and with which key. Each object has
//! its own key, stored in an envelope in its record and wrapped with either the SSE-C key or the
//! deployment's key-encryption key. Payloads are encrypted in chunks. See
//! `docs/operating/encryption.md` for the threat model.
//!
//! Invariants: if the request, the bucket or the operator requires encryption, the object is stored
//! encrypted or not at all. No byte is returned before its chunk's tag is verified.

pub(crate) mod envelope;
mod intake;
mod key_of_objects;
pub(crate) mod packages;

use std::fmt;

use basalt_engine::record::{RecordExtension, Transform};
use basalt_engine::units::SetIndex;

use crate::error::{Error, Result};
use crate::store::Store;
use crate::tier::stub::Stub;
use crate::wrapping::KEY_BYTES;
use envelope::{Encryption, Envelope, ObjectKey};

pub(super) use key_of_objects::KeyEncryptionKey;

/// The encryption that a request specifies.
#[derive(Clone, Debug)]
pub enum RequestedEncryption {
    /// S3's `AES256`.
    Server,
    /// S3's `aws:kms`, which may name the master key.
    Master {
        name: Option<String>,
        context: String,
    },
    Customer(CustomerKey),
}

/// An SSE-C key. It is sent with each request and never stored.
#[derive(Clone)]
pub struct CustomerKey(pub [u8; KEY_BYTES]);

impl fmt::Debug for CustomerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CustomerKey")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    #[error("the server has no master key; start all nodes with the same MINIO_KMS_SECRET_KEY")]
    NoMasterKey,
    #[error("there is no master key '{named}'; the server's master key is '{present}'")]
    OtherMasterKey { named: String, present: String },
    #[error(
        "the key-encryption key is wrapped with another master key; restart this node with that \
         master key in MINIO_KMS_SECRET_KEY, or in BASALT_KMS_SECRET_KEY_OLD to rotate it"
    )]
    WrappedOtherwise,
    #[error("the object is encrypted with SSE-C; the request must provide its key")]
    KeyLacks,
    #[error("the SSE-C key in the request does not match the object's key")]
    WrongKey,
    #[error("the request's encryption parameters do not apply to this object")]
    InVain,
    #[error(
        "the bucket blocks SSE-C writes; use another encryption, or change its BlockedEncryptionTypes"
    )]
    Blocked,
    /// All checksums hold, so no drive did that by accident.
    #[error("the encrypted object failed authentication: it was altered on the drives")]
    Altered,
}

impl Store {
    /// Fails unless the request's encryption parameters match the envelope of the object or upload.
    pub fn check_key(&self, envelope: Option<&Envelope>) -> Result<()> {
        match (envelope.filter(|envelope| envelope.is_of_customer()), self.asked()) {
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
        let wrapping = self.key_of_objects().wrapping();
        let present = wrapping.as_ref().and_then(|wrapping| wrapping.master_key());
        match (present.ok_or(EncryptionError::NoMasterKey)?.to_owned(), named) {
            (present, Some(named)) if named != present => {
                Err(EncryptionError::OtherMasterKey { named: named.to_owned(), present }.into())
            }
            (present, _) => Ok(present),
        }
    }

    /// How an object is to be encrypted that is written to a bucket with that `default`.
    pub(crate) fn wanted(
        &self,
        default: Option<RequestedEncryption>,
    ) -> Option<RequestedEncryption> {
        let of_all = || RequestedEncryption::Master { name: None, context: String::new() };
        let asked = self.asked().cloned().or(default);
        asked.or_else(|| self.key_of_objects().encrypts_all().then(of_all))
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
        self.require_upgraded(set, "encryption").await?;
        let wrapping = match wanted {
            Some(RequestedEncryption::Customer(key)) => key.0,
            _ => Box::pin(self.key_of_objects_to_write()).await?,
        };
        Ok(Some(ObjectKey::new(&encryption, &wrapping)))
    }

    /// The key of an object or upload that is there.
    pub(crate) async fn key_in(&self, envelope: &Envelope) -> Result<ObjectKey> {
        match (envelope.is_of_customer(), self.asked()) {
            (true, Some(RequestedEncryption::Customer(key))) => {
                envelope.open(&key.0).ok_or(EncryptionError::WrongKey.into())
            }
            (true, _) => Err(EncryptionError::KeyLacks.into()),
            (false, _) => {
                let wrapping = Box::pin(self.key_of_objects_to_read()).await?;
                envelope.open(&wrapping).ok_or(EncryptionError::Altered.into())
            }
        }
    }
}

/// The envelope of a version; `None` where its payloads are its bytes as they are.
pub(crate) fn envelope_of(extension: &RecordExtension) -> Result<Option<Envelope>> {
    let unknown = Error::Transformed { transform: extension.transform };
    match extension.transform {
        Transform::None => Ok(None),
        Transform::Encrypted => match Stub::of(extension) {
            Some((_, wrapped_key)) if wrapped_key.is_empty() => Ok(None),
            Some((_, wrapped_key)) => Envelope::decode(&wrapped_key).map(Some).ok_or(unknown),
            None => Envelope::decode(&extension.wrapped_key).map(Some).ok_or(unknown),
        },
        Transform::Compressed | Transform::Both => Err(unknown),
    }
}

/// `annex`, of a version that has that envelope.
pub(crate) fn enveloped(
    extension: RecordExtension,
    envelope: Option<&Envelope>,
) -> RecordExtension {
    let Some(envelope) = envelope else { return extension };
    RecordExtension {
        transform: Transform::Encrypted,
        wrapped_key: envelope.bytes().clone(),
        ..extension
    }
}
