//! The IAM store: users, groups, policies and access keys, and the permissions of federated users.
//!
//! Each is stored as a system value (`server/storage/store/src/value.rs`) and updated by compare-and-swap.
//! Secrets are encrypted at rest ([`keyring`]). Every core caches its lookups until something
//! changes: [`cache`] says how a change takes effect everywhere before it is acknowledged.

mod cache;
mod delegation;
mod federated;
mod key_renewal;
mod keyring;
mod ldap_sync;
mod locked_secrets;
mod minio_sessions;
mod records;
mod retired_keys;
mod revocation;
mod scan;
mod session_table;
mod sessions;
mod sign_ins;
mod site_tokens;
mod sites;
pub mod stored_settings;
mod subject;
mod temporary;
mod tiers;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_config::environment::Environment;
use basalt_config::stored::SecretCipher;
use basalt_engine::units::Incarnation;
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::Store;
use bytes::Bytes;

use crate::providers::ldap;
use cache::IamCache;
use sessions::IssuedSessions;

pub use delegation::{
    Delegator, LINK_LIFETIME_MS_MAX, TableGrant, VendedAccess, is_own_access_token,
};
pub use key_renewal::KeyRenewal;
pub use keyring::Keys;
pub use ldap_sync::LdapSynced;
pub use locked_secrets::{LockedSecret, LockedSecrets};
pub use minio_sessions::MinioSession;
pub use records::{
    AccessKey, DirectoryEntry, Group, IamRecord, NamedPolicy, RemoteTarget, Tier, User,
};
pub use scan::Records;
pub use session_table::{Session, SessionFilter, SessionList, SessionTable, Sessions};
pub use sessions::GatherSessions;
pub use site_tokens::SiteTokenKey;
pub use sites::{Address, EncryptedSiteEntry, LinkOptions, Membership, Site};
pub use subject::{Rights, Subject};
pub use temporary::{Holder, SESSION_TOKEN_BYTES_MAX, TemporaryCredentials};
pub use tiers::StoredTier;

/// IAM records belong to no bucket.
const NO_BUCKET: Incarnation = Incarnation(0);
/// No record can have a longer name.
const NAME_BYTES_MAX: usize = 1000;
/// Attempts of an update that conflicts with concurrent ones.
const RACES_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] basalt_store::Error),
    #[error(
        "stored secrets are locked, because they were encrypted with another key: start once with \
         the previous root credentials in BASALT_ROOT_USER_OLD and BASALT_ROOT_PASSWORD_OLD, or the \
         previous MINIO_KMS_SECRET_KEY in BASALT_KMS_SECRET_KEY_OLD. If those are lost, set the \
         secrets again; with a master key, first start once with BASALT_KMS_SECRET_KEY_OLD=lost"
    )]
    Sealed,
    #[error(
        "no key for secrets can be added, because {} locked keys still protect secrets: start with \
         the credentials of one of them, or remove the locked secrets",
        keyring::KEYS_MAX
    )]
    KeyringFull,
    /// A later release may have written it.
    #[error("{what} cannot be read: {reason}")]
    Unclear { what: String, reason: String },
}

pub type Result<T> = std::result::Result<T, Error>;

/// Why an update was not applied.
#[derive(Debug, PartialEq, Eq)]
pub enum IdentityUpdateError<E> {
    /// The caller rejected the change after seeing the current record.
    Refused(E),
    Failed(Error),
}

impl<E, F: Into<Error>> From<F> for IdentityUpdateError<E> {
    fn from(error: F) -> Self {
        Self::Failed(error.into())
    }
}

/// One core's handle on the IAM store. Clones share the cache.
pub struct Identities {
    store: Store,
    /// Root's access key. Its service accounts have no parent user record.
    root: Rc<str>,
    declared: Rc<FileUsers>,
    wrapping: Rc<WrappingKeys>,
    /// Together with the stored settings, it defines the identity providers.
    environment: Arc<Environment>,
    known: Rc<IamCache>,
    issued: Rc<IssuedSessions>,
    gather_sessions: Option<GatherSessions>,
    ldap: Option<Rc<ldap::Client>>,
    /// Only after [`Self::for_revoking`].
    revoking: Option<Rc<revocation::RevokingCall>>,
}

/// The users from the users file, by access key.
pub type FileUsers = BTreeMap<String, Rc<Subject>>;

impl Clone for Identities {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            root: Rc::clone(&self.root),
            declared: Rc::clone(&self.declared),
            wrapping: Rc::clone(&self.wrapping),
            environment: Arc::clone(&self.environment),
            known: Rc::clone(&self.known),
            issued: Rc::clone(&self.issued),
            gather_sessions: self.gather_sessions.clone(),
            ldap: self.ldap.clone(),
            revoking: self.revoking.clone(),
        }
    }
}

impl Identities {
    pub fn new(
        store: Store,
        root: &str,
        declared: Rc<FileUsers>,
        wrapping: WrappingKeys,
        environment: Arc<Environment>,
    ) -> Self {
        let (wrapping, known) = (Rc::new(wrapping), Rc::new(IamCache::new(&store.shared_memory())));
        let issued = Rc::new(IssuedSessions::new(&store.shared_memory()));
        Self {
            store,
            root: root.into(),
            declared,
            wrapping,
            environment,
            known,
            issued,
            gather_sessions: None,
            ldap: None,
            revoking: None,
        }
    }

    /// Sets the client that looks up LDAP users who have signed in at another site.
    pub fn with_ldap(self, client: ldap::Client) -> Self {
        Self { ldap: Some(Rc::new(client)), ..self }
    }

    pub fn root(&self) -> &str {
        &self.root
    }

    pub fn is_root(&self, name: &str) -> bool {
        *self.root == *name
    }

    pub async fn read<T: IamRecord>(&self, name: &str) -> Result<Option<T>> {
        self.open_if_present(name, self.restricted_bytes::<T>(name).await?).await
    }

    /// As [`Self::read`], but a secret that cannot be decrypted is left empty.
    pub async fn read_even_if_locked<T: IamRecord>(&self, name: &str) -> Result<Option<T>> {
        match self.restricted_bytes::<T>(name).await? {
            Some(bytes) => Ok(Some(self.open_to_change(name, &bytes).await?.0)),
            None => Ok(None),
        }
    }

    /// The stored record, with its pending restrictions applied.
    async fn restricted_bytes<T: IamRecord>(&self, name: &str) -> Result<Option<Bytes>> {
        if name.len() > NAME_BYTES_MAX {
            return Ok(None);
        }
        let (values, name) = (self.store.values(), name_of::<T>(name));
        let restrictions = values.records().restrictions().await?;
        if restrictions.cover(NO_BUCKET, &name) {
            self.note_restriction();
        }
        Ok(restrictions.apply(NO_BUCKET, &name, values.get(&name).await?))
    }

    /// Replaces a record with the result of `change`; `None` removes it. `change` runs again after
    /// a concurrent update.
    pub async fn change<T: IamRecord, E>(
        &self,
        name: &str,
        mut change: impl FnMut(Option<T>) -> std::result::Result<Option<T>, E>,
    ) -> std::result::Result<(), IdentityUpdateError<E>> {
        if name.len() > NAME_BYTES_MAX {
            let what = "a name".to_owned();
            let reason = format!("it has more than {NAME_BYTES_MAX} bytes");
            return match change(None).map_err(IdentityUpdateError::Refused)? {
                None => Ok(()),
                Some(_) => Err(Error::Unclear { what, reason }.into()),
            };
        }
        match self.swap(name, &mut change).await {
            Err(IdentityUpdateError::Failed(Error::Store(error)))
                if self.revoking.is_some() && error.lacks_write_quorum() =>
            {
                if Box::pin(self.restrict(name, change, &error)).await? {
                    Ok(())
                } else {
                    Err(error.into())
                }
            }
            outcome => outcome,
        }
    }

    async fn swap<T: IamRecord, E>(
        &self,
        name: &str,
        change: &mut impl FnMut(Option<T>) -> std::result::Result<Option<T>, E>,
    ) -> std::result::Result<(), IdentityUpdateError<E>> {
        self.store
            .values()
            .records()
            .finish_restrictions_of(NO_BUCKET, &name_of::<T>(name))
            .await?;
        for _ in 0..RACES_MAX {
            let before = self.store.values().get_for_update(&name_of::<T>(name)).await?;
            let (held, lost) = match &before.bytes {
                Some(bytes) => Some(self.open_to_change(name, bytes).await?),
                None => None,
            }
            .unzip();
            let lacks_secret =
                |value: &T| value.secret().is_some_and(|secret| secret.reveal().is_empty());
            let bytes = match (change(held).map_err(IdentityUpdateError::Refused)?, lost.flatten())
            {
                // A lost secret must not become an empty one, with which anybody could sign.
                (Some(value), Some(lost)) if lacks_secret(&value) => {
                    Some(records::encode(&value, Some(lost)))
                }
                (Some(value), _) => Some(self.close(name, value).await?),
                (None, _) => None,
            };
            match self.store.values().update(before, bytes).await {
                Err(basalt_store::Error::Conflict) => {}
                outcome => return Ok(outcome?),
            }
        }
        Err(basalt_store::Error::Conflict.into())
    }

    async fn open_if_present<T: IamRecord>(
        &self,
        name: &str,
        bytes: Option<Bytes>,
    ) -> Result<Option<T>> {
        match bytes {
            Some(bytes) => self.open(name, &bytes).await.map(Some),
            None => Ok(None),
        }
    }

    async fn open<T: IamRecord>(&self, name: &str, bytes: &Bytes) -> Result<T> {
        let (mut value, sealed) = decode::<T>(name, bytes, &self.root)?;
        if let Some(sealed) = sealed {
            let what = name_of::<T>(name);
            let secret = match self.open_with_own_key(&what, &sealed) {
                Some((secret, _)) => secret,
                None => {
                    let keys = self.existing_keys().await?;
                    let reason = "its secret cannot be decrypted".to_owned();
                    keys.open(&what, &sealed).ok_or(match keys.has_locked() {
                        true => Error::Sealed,
                        false => Error::Unclear { what, reason },
                    })?
                }
            };
            value.set_secret(secret);
        }
        Ok(value)
    }

    /// If the secret cannot be decrypted, it is left empty, and its encrypted form is returned too.
    async fn open_to_change<T: IamRecord>(
        &self,
        name: &str,
        bytes: &Bytes,
    ) -> Result<(T, Option<String>)> {
        match self.open(name, bytes).await {
            Err(Error::Sealed | Error::Unclear { .. }) => decode(name, bytes, &self.root),
            opened => Ok((opened?, None)),
        }
    }

    async fn close<T: IamRecord>(&self, name: &str, value: T) -> Result<Bytes> {
        let sealed = match value.secret() {
            Some(secret) => Some(self.keys().await?.seal(&name_of::<T>(name), secret)),
            None => None,
        };
        Ok(records::encode(&value, sealed))
    }
}

/// Decodes a record. Also returns its encrypted secret, if it has one.
fn decode<T: IamRecord>(name: &str, bytes: &Bytes, root: &str) -> Result<(T, Option<String>)> {
    let unclear = |reason| Error::Unclear { what: name_of::<T>(name), reason };
    let (mut value, sealed) = records::decode::<T>(bytes).map_err(unclear)?;
    value.name_root(root);
    Ok((value, sealed))
}

/// The name of the stored value that holds the record.
fn name_of<T: IamRecord>(name: &str) -> String {
    format!("{}{name}", T::FOLDER)
}

#[cfg(test)]
mod tests;
