//! The keys whose files conversion does not remove, with the reasons. Each is a cluster record, which
//! lasts as long as the files do.

use std::collections::BTreeSet;

use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_sets::error::{Error, Result};
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::{Minio, derived_id, from_json, is_too_long};

pub const FOLDER: &str = "minio/kept/";

#[derive(Serialize, Deserialize)]
pub struct Stored {
    pub bucket: String,
    pub key: Vec<u8>,
    pub reason: String,
    pub finding: Finding,
}

/// A later finding replaces an earlier one only if it is further down this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Finding {
    DoubtfulData,
    /// The import may have missed a version, so its absence from the log does not prove a delete.
    DoubtfulVersions,
    /// The key is converted, and only the removal of its files has failed.
    Unremovable,
}

pub fn name_of((bucket, key): (&str, &[u8])) -> String {
    format!("{FOLDER}{bucket}/{:032x}", derived_id(&[key]))
}

impl Minio {
    async fn kept_record(&self, at: (&str, &[u8])) -> Result<Option<Stored>> {
        let name = name_of(at);
        self.values().get(&name).await?.map(|bytes| from_json(&name, &bytes)).transpose()
    }

    pub async fn finding(&self, at: (&str, &[u8])) -> Result<Option<Finding>> {
        Ok(self.kept_record(at).await?.map(|kept| kept.finding))
    }

    pub fn keep<'a>(
        &'a self,
        at @ (bucket, key): (&'a str, &'a [u8]),
        error: &'a Error,
        finding: Finding,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let reason = error.to_string();
            let is_same = |kept: Stored| {
                kept.finding == Finding::Unremovable
                    || kept.reason == reason && kept.finding >= finding
            };
            if self.kept_record(at).await?.is_some_and(is_same) {
                return Ok(());
            }
            tracing::warn!(
                bucket, key = ?String::from_utf8_lossy(key), reason,
                "MinIO's files of this key are kept; see `basalt minio convert status`"
            );
            let store = |old: Option<Stored>| {
                let finding = old.map_or(finding, |old| old.finding.max(finding));
                let (bucket, key, reason) = (bucket.to_owned(), key.to_vec(), reason.clone());
                Ok(Stored { bucket, key, reason, finding })
            };
            self.update(&name_of(at), store).await
        })
    }

    /// The kept keys of a bucket.
    pub async fn kept_keys(&self, of: Incarnation) -> Result<BTreeSet<Key>> {
        let (values, mut keys) = (self.values(), BTreeSet::new());
        if !self.is_attached() {
            return Ok(keys);
        }
        let mut scan = values.scan(FOLDER);
        while let Some((name, bytes)) = scan.next(&values).await? {
            let Stored { bucket, key, .. } = from_json(&name, &bytes)?;
            if self.incarnation(&bucket) == of && !is_too_long(&key) {
                keys.insert(Key::new(Keyspace::Objects, of, &key));
            }
        }
        Ok(keys)
    }

    /// Whether any of MinIO's metadata may remain, which can name objects on tiers.
    pub async fn has_files(&self) -> Result<bool> {
        let values = self.values();
        Ok(self.is_unconverted().await?
            || self.is_attached() && values.scan(FOLDER).next(&values).await?.is_some())
    }
}
