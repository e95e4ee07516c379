//! Finds the stored secrets that are *locked*: this node cannot decrypt them, because the root
//! credentials or the master key that protect them are lost or mistyped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basalt_config::stored::SecretCipher;
use basalt_engine::drive_key::KEYS_OF_SECRETS;
use basalt_engine::seam::Clock;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::keyring::split_id;
use super::records::{AccessKey, IamRecord, RemoteTarget, Tier, User};
use super::retired_keys::RETIRED;
use super::sites::{EncryptedSiteEntry, Site};
use super::stored_settings::{CURRENT, HISTORY};
use super::{Error, Identities, Result, SiteTokenKey, stored_settings};

/// The folders whose secrets an operator must set again, and what reports call them.
const REPORTED: [(&str, &str); 5] = [
    (User::FOLDER, "user"),
    (AccessKey::FOLDER, "service-account"),
    (Tier::FOLDER, "tier"),
    (RemoteTarget::FOLDER, "replication-target"),
    (Site::FOLDER, "site"),
];
const UNREPORTED: [&str; 3] = [EncryptedSiteEntry::FOLDER, SiteTokenKey::FOLDER, HISTORY];
/// The names in a report, and in a log line.
const NAMES_MAX: usize = 1000;
const LOGGED_MAX: usize = 20;
/// Between two checks, while secrets are locked or the drives are offline.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default, PartialEq, Eq, Debug, Serialize)]
pub struct LockedSecrets {
    pub count: usize,
    /// The first of them.
    pub secrets: Vec<LockedSecret>,
}

#[derive(PartialEq, Eq, Debug, Serialize)]
pub struct LockedSecret {
    pub kind: &'static str,
    pub name: String,
}

impl LockedSecrets {
    fn add(&mut self, kind: &'static str, name: String) {
        self.count += 1;
        if self.secrets.len() < NAMES_MAX {
            self.secrets.push(LockedSecret { kind, name });
        }
    }
}

/// What all records with a secret have in common.
#[derive(Deserialize)]
struct Encrypted {
    sealed: String,
}

impl Identities {
    /// Whether the keyring has a key that this node cannot unwrap.
    pub async fn has_locked_keys(&self) -> Result<bool> {
        match self.existing_keys().await {
            Err(Error::Sealed) => Ok(self.store.values().get(KEYS_OF_SECRETS).await?.is_some()),
            keys => Ok(keys?.has_locked()),
        }
    }

    /// The secrets that an operator must set again, unless their credentials are found.
    pub fn locked_secrets(&self) -> LocalBoxFuture<'_, Result<LockedSecrets>> {
        Box::pin(async move {
            let mut locked = LockedSecrets::default();
            // Locked keys stay for good, so a scan that has found nothing is not repeated at once.
            if !self.has_locked_keys().await? || self.known.has_no_locked_secrets() {
                return Ok(locked);
            }
            let generation = self.known.generation();
            let keys = match self.existing_keys().await {
                Err(Error::Sealed) => None,
                keys => Some(keys?),
            };
            for (folder, kind) in REPORTED {
                let check = |name: String, sealed: &str| {
                    let context = format!("{folder}{name}");
                    let opened = keys.as_ref().and_then(|keys| keys.open(&context, sealed));
                    if opened.is_none() && self.open_with_own_key(&context, sealed).is_none() {
                        locked.add(kind, name);
                    }
                };
                self.for_each_sealed(folder, check).await?;
            }
            let mut settings = self.current_settings().await?;
            if let Some(keys) = &keys {
                settings.open(&**keys);
            }
            for (section, key, _) in settings.sealed() {
                locked.add("setting", format!("{section} {key}"));
            }
            if locked.count == 0 {
                self.known.keep_no_locked_secrets(generation);
            }
            Ok(locked)
        })
    }

    /// Runs on one core of each node until no secret is locked. Logs them, and keeps `count` current.
    pub async fn report_locked_secrets(self, count: Arc<AtomicUsize>) {
        loop {
            if let Ok(locked) = self.locked_secrets().await {
                let was_reported = count.swap(locked.count, Relaxed) > 0;
                if locked.count == 0 {
                    if was_reported {
                        tracing::info!("no secret is locked any more");
                    }
                    return;
                }
                if !was_reported {
                    let first = locked.secrets.iter().take(LOGGED_MAX);
                    let first = Vec::from_iter(first.map(|it| format!("{} {}", it.kind, it.name)));
                    tracing::warn!(
                        count = locked.count,
                        first = first.join(", "),
                        "secrets are locked, because other root credentials or another master key protect them; restart with those values in the _OLD variables, or set the secrets again"
                    );
                }
            }
            self.store.runtime().sleep(CHECK_INTERVAL).await;
        }
    }

    /// The ids of the keys that encrypt a stored secret or a retired key.
    pub(super) async fn keys_in_use(&self) -> Result<BTreeSet<u32>> {
        let mut ids = BTreeSet::new();
        let mut note = |sealed: &str| ids.extend(split_id(sealed).map(|(id, _)| id));
        for folder in REPORTED.map(|(folder, _)| folder).into_iter().chain(UNREPORTED) {
            self.for_each_sealed(folder, |_, sealed| note(sealed)).await?;
        }
        self.current_settings().await?.sealed().for_each(|(.., sealed)| note(sealed));
        for (_, sealed) in self.store.values().list(RETIRED).await? {
            note(&String::from_utf8_lossy(&sealed));
        }
        Ok(ids)
    }

    async fn for_each_sealed(
        &self,
        folder: &str,
        mut visit: impl FnMut(String, &str),
    ) -> Result<()> {
        let mut records = self.store.values().scan(folder);
        while let Some((name, bytes)) = records.next(&self.store.values()).await? {
            if let Ok(Encrypted { sealed }) = serde_json::from_slice(&bytes) {
                visit(name, &sealed);
            }
        }
        Ok(())
    }

    async fn current_settings(&self) -> Result<basalt_config::stored::Stored> {
        let unclear =
            |error| Error::Unclear { what: CURRENT.to_owned(), reason: format!("{error:?}") };
        stored_settings::decode(self.store.values().get(CURRENT).await?).map_err(unclear)
    }
}
