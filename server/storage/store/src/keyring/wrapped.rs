//! The names and the stored form of key-encryption keys (`docs/internals/object-format.md`,
//! "Encryption").
//!
//! A key service generates a data key, which encrypts the key-encryption key here. Basalt thus needs
//! no permission to encrypt, which in Vault would also create a key with a misspelt name.
//!
//! A service that is restored from a backup lacks the newer versions of its key. The wraps under
//! earlier versions are therefore kept, until the service retires those versions.

use std::cmp::Reverse;

use basalt_engine::drive_key::KEY_OF_OBJECTS;
use basalt_sets::error::{EncryptionError, Error, Result};
use basalt_sets::key_service::{DataKey, KeyService, KeyServiceErrorKind};
use basalt_sets::register::cluster::IN_RECORD_BYTES_MAX;
use basalt_sets::wrapping::{KEY_BYTES, cipher, open, seal};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The earlier wraps that one key keeps.
const EARLIER_WRAPS_MAX: usize = 7;
pub(super) const NAMED_KEYS: &str = "encryption/named/";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum KekName {
    /// For SSE-S3, and for SSE-KMS under the master key.
    Deployment,
    /// The deployment's key at this position in its record, which has several after a loss.
    DeploymentAt(usize),
    /// For SSE-KMS under the service's key of this name.
    Named(String),
}

impl KekName {
    /// The name of the system value.
    pub(super) fn value(&self) -> String {
        match self {
            Self::Deployment | Self::DeploymentAt(_) => KEY_OF_OBJECTS.to_owned(),
            Self::Named(name) => format!("{NAMED_KEYS}{name}"),
        }
    }

    /// Binds a data key to its purpose, and shows that in the service's audit log.
    pub(super) fn context(&self) -> Vec<u8> {
        serde_json::json!({ "basalt": self.value() }).to_string().into_bytes()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum WrappedKek {
    Master(String),
    Service(ServiceWrapped),
}

/// The keys in a record, oldest first. A key never changes its position.
pub(super) fn decode(stored: Option<&[u8]>) -> Vec<WrappedKek> {
    let Some(stored) = stored else { return Vec::new() };
    serde_json::from_slice(stored).unwrap_or_else(|_| {
        let under_master_key = |_| WrappedKek::Master(String::from_utf8_lossy(stored).into_owned());
        vec![serde_json::from_slice(stored).map_or_else(under_master_key, WrappedKek::Service)]
    })
}

/// Leaves out earlier wraps if the value would become a payload, which no drive key covers.
pub(super) fn encode(mut keks: Vec<WrappedKek>) -> Bytes {
    loop {
        let bytes = match &keks[..] {
            [WrappedKek::Master(wrapped)] => return wrapped.clone().into(),
            [only] => serde_json::to_vec(only),
            several => serde_json::to_vec(several),
        };
        let bytes = bytes.expect("texts and numbers");
        let of_services = keks.iter_mut().filter_map(|kek| match kek {
            WrappedKek::Service(wrapped) if !wrapped.earlier.is_empty() => Some(wrapped),
            _ => None,
        });
        match of_services.max_by_key(|wrapped| wrapped.earlier.len()) {
            Some(longest) if bytes.len() > IN_RECORD_BYTES_MAX => longest.drop_one_wrap(),
            _ => return bytes.into(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ServiceWrapped {
    pub service: String,
    pub key: String,
    /// The newest wrap that the service decrypted when it was last checked.
    #[serde(flatten)]
    pub current: Wrap,
    /// The other wraps, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Wrap>,
}

/// A key-encryption key under one version of the service's key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wrap {
    pub version: Option<u64>,
    data_key: String,
    wrapped: String,
}

impl ServiceWrapped {
    /// Returns once the service has shown that it will also decrypt `data_key`.
    pub(super) async fn wrap(
        (service, key): (&dyn KeyService, &str),
        data_key: DataKey,
        (name, kek): (&KekName, &[u8; KEY_BYTES]),
    ) -> Result<Self> {
        let current = Wrap {
            version: data_key.version,
            wrapped: seal(&cipher(&data_key.plaintext), &name.value(), kek),
            data_key: data_key.ciphertext,
        };
        current.unwrap((service, key), name).await?;
        let (service, key) = (service.name().to_owned(), key.to_owned());
        Ok(Self { service, key, current, earlier: Vec::new() })
    }

    pub(super) async fn unwrap(
        &self,
        service: &dyn KeyService,
        name: &KekName,
    ) -> Result<[u8; KEY_BYTES]> {
        let mut unwrapped = self.current.unwrap((service, &self.key), name).await;
        for wrap in &self.earlier {
            if unwrapped.as_ref().is_err_and(is_mismatch) {
                unwrapped = wrap.unwrap((service, &self.key), name).await;
            }
        }
        unwrapped
    }

    /// The wraps that suit the versions which the service has now, if they differ from these.
    pub(super) async fn refreshed(
        &self,
        service: &dyn KeyService,
        name: &KekName,
    ) -> Result<Option<Self>> {
        let protector = (service, self.key.as_str());
        let data_key = service.generate(&self.key, &name.context()).await?;
        if self.earlier.is_empty() && data_key.version <= self.current.version {
            return Ok(None);
        }
        let (mut accepted, mut rejected) = (Vec::new(), Vec::new());
        for wrap in [&self.current].into_iter().chain(&self.earlier) {
            match wrap.unwrap(protector, name).await {
                Ok(_) => accepted.push(wrap.clone()),
                Err(error) if is_mismatch(&error) => rejected.push(wrap.clone()),
                Err(error) => return Err(error),
            }
        }
        if accepted.iter().all(|wrap| wrap.version < data_key.version) {
            let kek = self.unwrap(service, name).await?;
            accepted.push(Self::wrap(protector, data_key, (name, &kek)).await?.current);
        }
        Ok(Some(self.keeping(accepted, rejected)).filter(|kept| kept != self))
    }

    /// A rejected wrap that is older than all accepted ones has a retired version, which may have
    /// leaked. Any other one stays, because the service may be restored again from a later backup.
    fn keeping(&self, mut accepted: Vec<Wrap>, rejected: Vec<Wrap>) -> Self {
        accepted.sort_by_key(|wrap| wrap.version);
        let oldest = accepted[0].version;
        let current = accepted.pop().expect("the service accepts a wrap");
        let mut earlier = accepted;
        earlier.extend(rejected.into_iter().filter(|wrap| wrap.version >= oldest));
        earlier.sort_by_key(|wrap| Reverse(wrap.version));
        let mut kept = Self { current, earlier, ..self.clone() };
        while kept.earlier.len() > EARLIER_WRAPS_MAX {
            kept.drop_one_wrap();
        }
        kept
    }

    /// The oldest wrap goes last, because every later backup of the service has its version.
    fn drop_one_wrap(&mut self) {
        self.earlier.remove(self.earlier.len().saturating_sub(2));
    }
}

impl Wrap {
    async fn unwrap(
        &self,
        (service, key): (&dyn KeyService, &str),
        name: &KekName,
    ) -> Result<[u8; KEY_BYTES]> {
        let data_key = service.decrypt(key, &self.data_key, &name.context()).await?;
        let kek = open(&cipher(&data_key), &name.value(), &self.wrapped);
        kek.and_then(|kek| kek.try_into().ok()).ok_or(EncryptionError::Altered.into())
    }
}

fn is_mismatch(error: &Error) -> bool {
    matches!(error, Error::Encryption(EncryptionError::Service(error)) if error.kind == KeyServiceErrorKind::Mismatch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_wrapped_keys_are_dropped_so_that_the_value_fits_in_its_record() {
        let wrap = |version| Wrap {
            version: Some(version),
            data_key: "d".repeat(700),
            wrapped: "w".repeat(80),
        };
        let (service, key) = ("Vault".to_owned(), "rsa".to_owned());
        let earlier = (1..8).rev().map(wrap).collect();
        let kek = WrappedKek::Service(ServiceWrapped { service, key, current: wrap(8), earlier });
        let stored = encode(vec![WrappedKek::Master("lost".to_owned()), kek]);
        assert!(stored.len() <= IN_RECORD_BYTES_MAX);
        let [WrappedKek::Master(_), WrappedKek::Service(kept)] = &decode(Some(&stored))[..] else {
            panic!("the keys changed their positions");
        };
        assert_eq!(Vec::from_iter(kept.earlier.iter().filter_map(|wrap| wrap.version)), [7, 6, 1]);
    }
}
