//! Encryption of objects: which are encrypted, and under which key. Each has a key of its own, which stands in its record
//! in an [`envelope`]: wrapped with the key of its writer, or with the deployment's [`key_of_objects`]. Its payloads are
//! [`packages`]. `docs/operating/encryption.md` says what that keeps secret.
//!
//! Invariants: what a writer, its bucket or the operator wants encrypted is stored so or not at all. No byte of such an
//! object is given out before the tag of its package was verified.

pub(super) mod envelope;
mod intake;
mod key_of_objects;
pub(super) mod packages;

use std::fmt;

use basalt_engine::record::{Annex, Transform};
use basalt_engine::seam::Runtime;
use basalt_engine::units::SetIndex;
use basalt_net::mailbox::Mailbox;

use super::error::{Error, Result};
use super::store::Store;
use super::tier::stub::Stub;
use crate::wrapping::KEY_BYTES;
use envelope::{Encryption, Envelope, ObjectKey};
pub(super) use key_of_objects::KeyOfObjects;

/// What a request says about encryption.
#[derive(Clone, Debug)]
pub enum Asked {
    /// S3's `AES256`.
    Server,
    /// S3's `aws:kms`, which may name the master key.
    Master {
        name: Option<String>,
        context: String,
    },
    Customer(CustomerKey),
}

/// A key that comes with each request, and is never stored.
#[derive(Clone)]
pub struct CustomerKey(pub [u8; KEY_BYTES]);

impl fmt::Debug for CustomerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CustomerKey")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("the server has no master key; start all nodes with the same MINIO_KMS_SECRET_KEY")]
    NoMasterKey,
    #[error("there is no master key '{named}'; that of the server is '{present}'")]
    OtherMasterKey { named: String, present: String },
    #[error(
        "the key of encrypted objects is wrapped with another master key than this node has; start it with that one in \
         MINIO_KMS_SECRET_KEY, or in BASALT_KMS_SECRET_KEY_OLD where it is to change"
    )]
    WrappedOtherwise,
    #[error("the object is encrypted with a key of its writer's, which the request has to bring")]
    KeyLacks,
    #[error("the object is encrypted with another key than the request has brought")]
    WrongKey,
    #[error("the object is not encrypted in the way that the request says")]
    InVain,
    #[error(
        "the bucket blocks SSE-C writes; use another encryption, or change its BlockedEncryptionTypes"
    )]
    Blocked,
    /// All checksums hold, so no drive did that by accident.
    #[error("the encrypted object is not what was written: somebody has altered it on the drives")]
    Altered,
}

impl<M: Mailbox, R: Runtime> Store<M, R> {
    /// Fails unless what the request says fits an object or upload with that envelope.
    pub fn check_key(&self, envelope: Option<&Envelope>) -> Result<()> {
        match (envelope.filter(|envelope| envelope.is_of_customer()), self.asked()) {
            (Some(envelope), Some(Asked::Customer(key))) => {
                envelope.open(&key.0).map(drop).ok_or(Fault::WrongKey.into())
            }
            (Some(_), _) => Err(Fault::KeyLacks.into()),
            (None, Some(Asked::Customer(_))) => Err(Fault::InVain.into()),
            (None, Some(_)) if envelope.is_none() => Err(Fault::InVain.into()),
            (None, _) => Ok(()),
        }
    }

    /// The name of the master key, if that is the one that is `named`.
    pub(super) fn master_key(&self, named: Option<&str>) -> Result<String> {
        let wrapping = self.key_of_objects().wrapping();
        let present = wrapping.as_ref().and_then(|wrapping| wrapping.master_key());
        match (present.ok_or(Fault::NoMasterKey)?.to_owned(), named) {
            (present, Some(named)) if named != present => {
                Err(Fault::OtherMasterKey { named: named.to_owned(), present }.into())
            }
            (present, _) => Ok(present),
        }
    }

    /// How an object is to be encrypted that is written to a bucket with that `default`.
    pub(super) fn wanted(&self, default: Option<Asked>) -> Option<Asked> {
        let of_all = || Asked::Master { name: None, context: String::new() };
        let asked = self.asked().cloned().or(default);
        asked.or_else(|| self.key_of_objects().encrypts_all().then(of_all))
    }

    /// The key of an object that is about to be written to `set`.
    pub(super) async fn new_key(
        &self,
        set: SetIndex,
        wanted: Option<Asked>,
    ) -> Result<Option<ObjectKey>> {
        let encryption = match &wanted {
            None => return Ok(None),
            Some(Asked::Server) => self.master_key(None).map(|_| Encryption::Server)?,
            Some(Asked::Master { name, context }) => {
                let name = self.master_key(name.as_deref())?;
                Encryption::Master { name, context: context.clone() }
            }
            Some(Asked::Customer(_)) => Encryption::Customer,
        };
        self.require_upgraded(set, "encryption").await?;
        let wrapping = match wanted {
            Some(Asked::Customer(key)) => key.0,
            _ => Box::pin(self.key_of_objects_to_write()).await?,
        };
        Ok(Some(ObjectKey::new(&encryption, &wrapping)))
    }

    /// The key of an object or upload that is there.
    pub(super) async fn key_in(&self, envelope: &Envelope) -> Result<ObjectKey> {
        match (envelope.is_of_customer(), self.asked()) {
            (true, Some(Asked::Customer(key))) => {
                envelope.open(&key.0).ok_or(Fault::WrongKey.into())
            }
            (true, _) => Err(Fault::KeyLacks.into()),
            (false, _) => {
                let wrapping = Box::pin(self.key_of_objects_to_read()).await?;
                envelope.open(&wrapping).ok_or(Fault::Altered.into())
            }
        }
    }
}

/// The envelope of a version; `None` where its payloads are its bytes as they are.
pub(super) fn envelope_of(annex: &Annex) -> Result<Option<Envelope>> {
    let unknown = Error::Transformed { transform: annex.transform };
    match annex.transform {
        Transform::None => Ok(None),
        Transform::Encrypted => match Stub::of(annex) {
            Some((_, wrapped_key)) if wrapped_key.is_empty() => Ok(None),
            Some((_, wrapped_key)) => Envelope::decode(&wrapped_key).map(Some).ok_or(unknown),
            None => Envelope::decode(&annex.wrapped_key).map(Some).ok_or(unknown),
        },
        Transform::Compressed | Transform::Both => Err(unknown),
    }
}

/// `annex`, of a version that has that envelope.
pub(super) fn enveloped(annex: Annex, envelope: Option<&Envelope>) -> Annex {
    let Some(envelope) = envelope else { return annex };
    Annex { transform: Transform::Encrypted, wrapped_key: envelope.bytes().clone(), ..annex }
}
