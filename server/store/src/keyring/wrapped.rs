//! Key-encryption keys that a key service protects: their names and their stored form
//! (`docs/internals/object-format.md`, "Encryption").
//!
//! The service generates a data key, which encrypts the key-encryption key here. Basalt thus needs
//! no permission to encrypt, which in Vault would also create a key with a misspelt name.

use basalt_engine::drive_key::KEY_OF_OBJECTS;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{EncryptionError, Result};
use crate::key_service::{DataKey, KeyService};
use crate::wrapping::{KEY_BYTES, cipher, open, seal};

pub(super) const NAMED_KEYS: &str = "encryption/named/";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum KekName {
    /// For SSE-S3, and for SSE-KMS under the master key.
    Deployment,
    /// For SSE-KMS under the service's key of this name.
    Named(String),
}

impl KekName {
    /// The name of the system value.
    pub(super) fn value(&self) -> String {
        match self {
            Self::Deployment => KEY_OF_OBJECTS.to_owned(),
            Self::Named(name) => format!("{NAMED_KEYS}{name}"),
        }
    }

    /// Binds a data key to its purpose, and shows that in the service's audit log.
    pub(super) fn context(&self) -> Vec<u8> {
        serde_json::json!({ "basalt": self.value() }).to_string().into_bytes()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ServiceWrapped {
    pub service: String,
    pub key: String,
    pub version: Option<u64>,
    data_key: String,
    wrapped: String,
}

impl ServiceWrapped {
    /// `None` for a key that the master key has wrapped.
    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        serde_json::from_slice(stored).ok()
    }

    /// Returns the stored form, once the service has shown that it will also decrypt `data_key`.
    pub(super) async fn wrap(
        (service, key): (&dyn KeyService, &str),
        data_key: DataKey,
        (name, kek): (&KekName, &[u8; KEY_BYTES]),
    ) -> Result<Bytes> {
        let wrapped = Self {
            service: service.name().to_owned(),
            key: key.to_owned(),
            version: data_key.version,
            wrapped: seal(&cipher(&data_key.plaintext), &name.value(), kek),
            data_key: data_key.ciphertext,
        };
        wrapped.unwrap(service, name).await?;
        Ok(serde_json::to_vec(&wrapped).expect("texts and a number").into())
    }

    pub(super) async fn unwrap(
        &self,
        service: &dyn KeyService,
        name: &KekName,
    ) -> Result<[u8; KEY_BYTES]> {
        let data_key = service.decrypt(&self.key, &self.data_key, &name.context()).await?;
        let kek = open(&cipher(&data_key), &name.value(), &self.wrapped);
        kek.and_then(|kek| kek.try_into().ok()).ok_or(EncryptionError::Altered.into())
    }
}
