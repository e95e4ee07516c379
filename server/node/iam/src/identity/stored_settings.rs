//! The records that hold the server's settings. They belong to IAM because its keys encrypt their secrets, and because
//! identity providers are configured in them.

use basalt_config::stored::{SecretCipher, Stored};
use basalt_store::Store;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::keyring::Keys;
use crate::identity;

pub const CURRENT: &str = "settings/current";

pub const HISTORY: &str = "settings/history/";

/// A history entry that can be restored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub id: String,
    pub at_ms: u64,
    /// As it was asked for, without secrets.
    pub text: String,
    /// The same with its secrets, where it had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed: Option<String>,
    /// It was an import, which names every setting.
    #[serde(default)]
    pub is_export: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    /// Nothing was changed, for this reason.
    Refused(String),
    NoSuchPast,
    /// Nothing is set of the target of this name.
    NoSuchTarget(String),
    Store(basalt_store::Error),
}

impl From<basalt_store::Error> for Error {
    fn from(error: basalt_store::Error) -> Self {
        Self::Store(error)
    }
}

impl From<identity::Error> for Error {
    fn from(error: identity::Error) -> Self {
        match error {
            identity::Error::Store(error) => Self::Store(error),
            other => Self::Refused(other.to_string()),
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Loads the stored settings without decrypting their secrets.
pub fn load_stored_settings(store: &Store) -> LocalBoxFuture<'_, Result<Stored>> {
    Box::pin(async move { decode(store.values().get(CURRENT).await?) })
}

/// Re-encrypts the secrets that use an older key and returns their number.
pub(crate) async fn reencrypt_settings(store: &Store, keys: &Keys) -> Result<usize> {
    let mut count = reencrypt_current(store, keys).await?;
    for (name, value) in store.values().list(HISTORY).await? {
        let Ok(past) = serde_json::from_slice::<HistoryEntry>(&value) else { continue };
        let name = format!("{HISTORY}{name}");
        let older = past.sealed.as_ref().filter(|sealed| !keys.is_of_newest(sealed));
        let Some(text) = older.and_then(|sealed| keys.open(&name, sealed)) else { continue };
        let before = store.values().get_for_update(&name).await?;
        // What was forgotten meanwhile does not come back.
        if before.bytes.is_some() {
            let past = HistoryEntry { sealed: Some(keys.seal(&name, &text)), ..past };
            let value = serde_json::to_vec(&past).expect("texts and a number");
            store.values().update(before, Some(value.into())).await?;
            count += 1;
        }
    }
    Ok(count)
}

async fn reencrypt_current(store: &Store, keys: &Keys) -> Result<usize> {
    loop {
        let before = store.values().get_for_update(CURRENT).await?;
        let mut stored = decode(before.bytes.clone())?;
        let count = stored.reencrypt(keys);
        if count == 0 {
            return Ok(0);
        }
        let value = serde_json::to_vec(&stored).expect("texts");
        match store.values().update(before, Some(value.into())).await {
            Err(basalt_store::Error::Conflict) => {}
            outcome => return Ok(outcome.map(|()| count)?),
        }
    }
}

pub fn decode(value: Option<Bytes>) -> Result<Stored> {
    let Some(value) = value else { return Ok(Stored::default()) };
    let unclear = |error| Error::Refused(format!("the settings cannot be parsed: {error}"));
    serde_json::from_slice(&value).map_err(unclear)
}

/// In the order in which they were made.
pub fn name_of(past: &HistoryEntry) -> String {
    format!("{HISTORY}{:016x}-{}", past.at_ms, past.id)
}
