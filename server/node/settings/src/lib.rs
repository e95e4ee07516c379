//! Settings that operators change at run time. They are stored under MinIO's subsystem and key
//! names. Each has an environment variable, which overrides it on the node where it is set.
//!
//! Every core polls for changes twice a second ([`follow_forever`]), and a change is acknowledged
//! after that. [`DynamicConfig::decide`] interprets both stored settings and the environment. Identity
//! provider settings take effect like IAM changes: they are read on use
//! ([`Identities::providers`]).

mod compression;
pub mod dynamic;
mod usable;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_config::environment::Environment;
use basalt_config::stored::{SecretCipher, Stored, text};
use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_iam::identity::stored_settings::{
    CURRENT, Error, HISTORY, HistoryEntry, Result, decode, load_stored_settings, name_of,
};
use basalt_iam::identity::{self, Identities};
use basalt_notify::webhook::{Destination, Target};
use basalt_store::Store;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join};

pub use dynamic::{BaseConfig, Compat, DynamicConfig};

/// The interval between polls of the stored settings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval until a poll has succeeded, and how long a request waits for that.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(50);
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// From a core's start: by then it is connected to the nodes that are there.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// From a core's start: by then nodes that started together with it serve their drives.
const CLUSTER_START_TIMEOUT: Duration = Duration::from_secs(10);
/// By then every core that can reach the drives has polled.
const APPLIED_AFTER: Duration = Duration::from_millis(750);
/// Attempts of an update that conflicts with concurrent ones.
const RACES_MAX: usize = 16;

/// Reads and changes the stored settings.
#[derive(Clone)]
pub struct Settings {
    store: Store,
    /// Encrypts secrets, and depends on the identity provider settings.
    identities: Identities,
    base_config: Arc<BaseConfig>,
    /// Set from the core's start until it has applied the stored settings.
    unread_since: Rc<Cell<Option<Moment>>>,
    has_read_value: Rc<Cell<bool>>,
    are_undecodable: Rc<Cell<bool>>,
}

impl Settings {
    pub fn new(store: Store, identities: Identities, base_config: Arc<BaseConfig>) -> Self {
        Self {
            store,
            identities,
            base_config,
            unread_since: Rc::default(),
            has_read_value: Rc::default(),
            are_undecodable: Rc::default(),
        }
    }

    /// Whether this core has just started and has not yet applied the stored settings.
    pub fn are_unread(&self) -> bool {
        self.unread_since.get().is_some()
    }

    /// Whether this core has applied settings that were stored, rather than found that there are none.
    pub fn has_read_value(&self) -> bool {
        self.has_read_value.get()
    }

    /// Whether this core cannot decode the stored settings, which may then define any event target.
    pub fn are_undecodable(&self) -> bool {
        self.are_undecodable.get()
    }

    /// Waits until the stored settings are applied, or until a timeout.
    pub async fn await_first_load(&self) {
        let mut waited = Duration::ZERO;
        while self.are_unread() && waited < FIRST_POLL_TIMEOUT {
            self.store.runtime().sleep(FIRST_POLL_INTERVAL).await;
            waited += FIRST_POLL_INTERVAL;
        }
    }

    /// As [`Self::await_first_load`], for callers that can do without settings: waits only just
    /// after the core has started.
    pub async fn await_start(&self) {
        self.await_read_within(START_TIMEOUT).await;
    }

    /// As [`Self::await_start`], for callers that no client waits for.
    pub async fn await_cluster_start(&self) {
        self.await_read_within(CLUSTER_START_TIMEOUT).await;
    }

    async fn await_read_within(&self, timeout: Duration) {
        let runtime = self.store.runtime();
        let is_young = |since| runtime.now().since(since) < timeout;
        while self.unread_since.get().is_some_and(is_young) {
            runtime.sleep(FIRST_POLL_INTERVAL).await;
        }
    }

    /// This node's environment, which overrides stored settings.
    pub fn environment(&self) -> &Environment {
        &self.base_config.environment
    }

    pub async fn stored(&self) -> Result<Stored> {
        load_stored_settings(&self.store).await
    }

    /// The settings to display for the section `name`. If no REDUCED_REDUNDANCY parity is set, they
    /// include the effective one of the first pool in use. Do not export them: that value derives from the
    /// drives and from STANDARD, and an import would pin it.
    pub async fn shown(&self, name: &str) -> Result<Stored> {
        let stored = self.stored().await?;
        if !name.starts_with("storage_class") || stored.get("storage_class", "rrs").is_some() {
            return Ok(stored);
        }
        let Ok(DynamicConfig { parity, .. }) = self.base_config.consider(&stored) else {
            return Ok(stored);
        };
        let parity = parity[self.store.sets().first_listed_in_use()];
        let line = format!("storage_class rrs=EC:{}", parity.reduced_redundancy);
        stored.with(&line).map_err(Error::Refused)
    }

    /// The stored settings with their secrets decrypted.
    pub async fn opened(&self) -> Result<Stored> {
        let mut stored = self.stored().await?;
        if stored.has_sealed() {
            stored.open(&*self.identities.existing_keys().await?);
        }
        // An export without its secrets would look complete.
        if stored.has_sealed() && self.identities.has_locked_keys().await? {
            return Err(identity::Error::Sealed.into());
        }
        Ok(stored)
    }

    /// Decrypts the secrets if possible. Settings without secrets apply in any case.
    async fn open(&self, mut stored: Stored) -> Result<Stored> {
        if stored.has_sealed() {
            let error = match self.identities.existing_keys().await {
                Ok(keys) => {
                    stored.open(&*keys);
                    stored.has_sealed().then_some(identity::Error::Sealed)
                }
                Err(identity::Error::Store(error)) => return Err(error.into()),
                Err(error) => Some(error),
            };
            if let Some(error) = error {
                tracing::warn!("settings are applied without their secrets: {error}");
            }
        }
        Ok(stored)
    }

    /// Applies lines of the form `subsystem key=value …`.
    pub fn set<'a>(&'a self, text: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.change(|stored| stored.with(text)).await?;
            self.remember(text, false).await
        })
    }

    /// Turns on MinIO's behaviour, unless any setting is stored. The error is the cause.
    pub fn behave_like_minio(&self) -> LocalBoxFuture<'_, std::result::Result<(), String>> {
        Box::pin(async move {
            let change = |stored: &Stored| match *stored == Stored::default() {
                true => stored.with(basalt_config::catalog::LIKE_MINIO),
                false => Ok(stored.clone()),
            };
            match self.change(change).await {
                Ok(()) => Ok(()),
                Err(Error::Store(error)) => Err(error.to_string()),
                Err(Error::Refused(cause)) => Err(cause),
                Err(Error::NoSuchPast | Error::NoSuchTarget(_)) => unreachable!("none is named"),
            }
        })
    }

    /// The event targets and brokers that these lines name and would leave enabled.
    pub async fn targets_to_probe(&self, text: &str) -> Result<Vec<Target>> {
        let held = self.stored().await?;
        let stored = held.with(text).map_err(Error::Refused)?;
        let config = self.base_config.check_change(&held, &stored).map_err(Error::Refused)?;
        let is_broker = |target: &Target| matches!(target.destination, Destination::Broker(_));
        let mut targets = config.events;
        targets.extend(config.audits.into_iter().filter(is_broker));
        targets.retain(|target| text::sections(text).any(|one| one.name() == target.name));
        Ok(targets)
    }

    /// Replaces the stored settings with these lines.
    pub fn replace<'a>(&'a self, text: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.change(|stored| stored.replaced_by(text)).await?;
            self.remember(text, true).await
        })
    }

    /// Replaces all stored settings, without a history entry.
    pub fn import<'a>(&'a self, stored: &'a Stored) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(self.change(|_| Ok(stored.clone())))
    }

    /// Resets a subsystem, or some of its keys, to the defaults: `subsystem key …`.
    pub fn reset<'a>(&'a self, text: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if let Some(name) = self.stored().await?.missing_target(text) {
                // An earlier removal of the provider may have failed before publishing its change.
                self.identities.publish().await?;
                return Err(Error::NoSuchTarget(name.to_owned()));
            }
            self.change(|stored| stored.without(text)).await
        })
    }

    /// The history entries, newest first.
    pub fn history(&self) -> LocalBoxFuture<'_, Result<Vec<HistoryEntry>>> {
        Box::pin(async move {
            let values = self.store.values().list(HISTORY).await?;
            let past =
                values.iter().rev().filter_map(|(_, value)| serde_json::from_slice(value).ok());
            Ok(past.collect())
        })
    }

    /// Applies a history entry again.
    pub fn restore<'a>(&'a self, id: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let past = self.past(id).await?;
            let text = match &past.sealed {
                None => Secret::new(past.text.as_str()),
                Some(sealed) => {
                    let opened =
                        self.identities.existing_keys().await?.open(&name_of(&past), sealed);
                    let lost = "the key that encrypted the secrets of this history entry no longer exists: set \
                 them again";
                    opened.ok_or_else(|| Error::Refused(lost.to_owned()))?
                }
            };
            let with = if past.is_export { Stored::with_exported } else { Stored::with };
            self.change(|stored| with(stored, text.reveal())).await?;
            self.forget(id).await
        })
    }

    pub fn forget<'a>(&'a self, id: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let past = self.past(id).await?;
            let before = self.store.values().get_for_update(&name_of(&past)).await?;
            Ok(self.store.values().update(before, None).await?)
        })
    }

    async fn past(&self, id: &str) -> Result<HistoryEntry> {
        let found = self.history().await?.into_iter().find(|past| past.id == id);
        found.ok_or(Error::NoSuchPast)
    }

    async fn remember(&self, whole: &str, is_export: bool) -> Result<()> {
        let runtime = self.store.runtime();
        let (id, at_ms) = (format!("{:032x}", runtime.random_u128()), runtime.wall().0);
        let text = text::without_secrets(whole).map_err(Error::Refused)?;
        let mut past = HistoryEntry { id, at_ms, text, sealed: None, is_export };
        if text::lines(whole).ne(text::lines(&past.text)) {
            let keys = self.identities.keys().await?;
            past.sealed = Some(keys.seal(&name_of(&past), &Secret::new(whole)));
        }
        let before = self.store.values().get_for_update(&name_of(&past)).await?;
        let value = serde_json::to_vec(&past).expect("texts and a number");
        Ok(self.store.values().update(before, Some(value.into())).await?)
    }

    /// Returns when the change is in force on every node.
    async fn change(
        &self,
        change: impl Fn(&Stored) -> std::result::Result<Stored, String>,
    ) -> Result<()> {
        for _ in 0..RACES_MAX {
            let before = self.store.values().get_for_update(CURRENT).await?;
            let held = decode(before.bytes.clone())?;
            let mut stored = change(&held).map_err(Error::Refused)?;
            self.base_config.check_change(&held, &stored).map_err(Error::Refused)?;
            if stored.has_open_secrets() {
                let keys = self.identities.keys().await?;
                stored.seal(&*keys);
            }
            let value = serde_json::to_vec(&stored).expect("texts");
            match self.store.values().update(before, Some(value.into())).await {
                Err(basalt_store::Error::Conflict) => {}
                Err(error) => return Err(error.into()),
                Ok(()) => {
                    // Publishes even if nothing differs: an earlier change of a provider may have
                    // failed before publishing.
                    let applied = self.store.runtime().sleep(APPLIED_AFTER);
                    return Ok(join(self.identities.publish(), applied).await.0?);
                }
            }
        }
        Err(basalt_store::Error::Conflict.into())
    }
}

/// Calls `apply` with the effective settings after each change, for the lifetime of the core.
/// Unrecognised settings from a later release have no effect.
pub fn follow_forever<'a>(
    settings: Settings,
    apply: impl Fn(DynamicConfig) + 'a,
) -> LocalBoxFuture<'a, ()> {
    follow(settings, Box::new(apply))
}

fn follow<'a>(
    settings: Settings,
    apply: Box<dyn Fn(DynamicConfig) + 'a>,
) -> LocalBoxFuture<'a, ()> {
    settings.unread_since.set(Some(settings.store.runtime().now()));
    Box::pin(async move {
        let Settings { store, base_config, unread_since, .. } = &settings;
        let mut seen: Option<Bytes> = None;
        let mut applied = Stored::default();
        loop {
            let began = store.runtime().now();
            let value = store.values().get(CURRENT).await;
            let is_current = value.as_ref().is_ok_and(|value| *value == seen);
            if matches!(value, Ok(None)) {
                unread_since.set(None);
            }
            if let Ok(value) = value
                && value != seen
            {
                let opened = match decode(value.clone()) {
                    Ok(stored) => settings.open(stored).await,
                    Err(error) => Err(error),
                };
                // If the keyring could not be read, the next poll tries again.
                if !matches!(opened, Err(Error::Store(_))) {
                    let opened = opened.map_err(|error| format!("{error:?}"));
                    let usable = opened.and_then(|stored| base_config.effective(&stored, &applied));
                    settings.are_undecodable.set(usable.is_err());
                    match usable {
                        Ok(usable) => {
                            for (item, reason) in usable.rejected {
                                tracing::warn!("a stored setting has no effect: {item}: {reason}");
                            }
                            applied = usable.stored;
                            apply(usable.config);
                        }
                        Err(reason) => {
                            tracing::warn!("the stored settings have no effect: {reason}");
                        }
                    }
                    settings.has_read_value.set(true);
                    seen = value;
                    unread_since.set(None);
                }
            }
            let interval = if settings.are_unread() { FIRST_POLL_INTERVAL } else { POLL_INTERVAL };
            store.runtime().clone().sleep(interval).await;
            if is_current {
                store.sets().await_change_since(began).await;
            }
        }
    })
}

#[cfg(test)]
mod tests;
