//! Lists what clients have changed since the takeover, which a return to MinIO undoes. It visits only
//! the keys that have a log, and compares their versions with MinIO's.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_minio::Version;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::metadata::decode_metadata;
use basalt_sets::register::order::Descending;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_store::minio::{awaits_import, records};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::Converter;

const PAGE_KEYS: usize = 500;
const READS_IN_FLIGHT: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    pub key: String,
    pub version: String,
    pub kind: ChangeKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    Written,
    /// One of MinIO's versions was deleted, or a delete marker was created.
    Deleted,
    /// The tags, the retention or the legal hold differ.
    Updated,
}

impl Converter {
    /// A page of a bucket's changes, and the key after which the next page begins.
    pub fn changes<'a>(
        &'a self,
        bucket: &'a str,
        after: Option<Bytes>,
    ) -> LocalBoxFuture<'a, Result<(Vec<Change>, Option<Bytes>)>> {
        Box::pin(async move {
            let incarnation = self.store.buckets().get(bucket).await?.incarnation;
            let (keys, next) = self.keys_with_logs(incarnation, &after.unwrap_or_default()).await?;
            let changes = stream::iter(&keys).map(|key| self.changes_of(bucket, key));
            Ok((changes.buffered(READS_IN_FLIGHT).try_concat().await?, next))
        })
    }

    /// Unlike a listing, this includes deleted keys.
    async fn keys_with_logs(
        &self,
        bucket: Incarnation,
        after: &[u8],
    ) -> Result<(Vec<Key>, Option<Bytes>)> {
        let after = Key::new(Keyspace::Objects, bucket, after);
        let is_within = |key: &Key| {
            key.space() == Keyspace::Objects && key.bucket() == bucket && !key.is_catalog_record()
        };
        let (mut keys, mut ends) = (BTreeSet::new(), BTreeSet::new());
        for set in self.store.sets().indexes() {
            let request = || Request::Scan { after: Some(after.clone()), limit: PAGE_KEYS as u32 };
            let mut short_by = self.store.sets().quorums(set).read as u32;
            let drives = self.store.sets().voting_drives(set);
            for (_, reply) in self.store.sets().poll(set, drives, STEP_DEADLINE, request).await {
                let Reply::Scanned { entries, more } = reply else { continue };
                short_by = short_by.saturating_sub(1);
                ends.extend(entries.last().filter(|_| more).map(|last| last.key.clone()));
                keys.extend(entries.into_iter().map(|entry| entry.key).filter(is_within));
            }
            if short_by > 0 {
                return Err(Error::Unavailable { set, action: "list changed keys", short_by });
            }
        }
        let end = ends.pop_first().filter(is_within);
        keys.retain(|key| end.as_ref().is_none_or(|end| key <= end));
        Ok((keys.into_iter().collect(), end.map(|end| end.name_bytes())))
    }

    async fn changes_of(&self, bucket: &str, key: &Key) -> Result<Vec<Change>> {
        let (minio, home) =
            (self.store.minio(), self.store.objects().route(bucket, key.name()).await?);
        let (registers, set) = (home.registers(), home.place.set);
        let read = registers.read_key(set, key).await?;
        let Some(head) = read.head().filter(|_| !awaits_import(&read)) else {
            return Ok(Vec::new());
        };
        let mut old = BTreeMap::<String, Version>::new();
        if key.bucket() == minio.incarnation(bucket) {
            let found =
                match minio.deployment()?.lookup(bucket, key.name()).await.map_err(Error::from) {
                    Err(error) if error.is_of_minio_data() => Vec::new(),
                    found => found?.versions,
                };
            old.extend(found.into_iter().map(|one| (records::name_of(&one).to_string(), one)));
        }
        let change = |version, kind| Change {
            key: String::from_utf8_lossy(key.name()).into(),
            version,
            kind,
        };
        let (mut changes, mut versions) =
            (Vec::new(), Descending::new(&registers, set, key, head).await?);
        loop {
            let page = versions.next(&registers, READS_IN_FLIGHT).await?;
            if page.is_empty() {
                changes.extend(old.into_keys().map(|name| change(name, ChangeKind::Deleted)));
                return Ok(changes);
            }
            for (_, version) in page {
                let (name, record) = (version.name().to_string(), version.record);
                let is_same = |old: &Version| {
                    records::version_id((bucket, key.name()), old) == record.version()
                };
                let (_, tags) = decode_metadata(record.metadata()).unwrap_or_default();
                let kind = match old.remove(&name).filter(is_same) {
                    None if record.kind().is_live() => ChangeKind::Written,
                    None => ChangeKind::Deleted,
                    Some(old)
                        if (records::protection_of(&old), &old.tags)
                            == (record.extension().protection, &tags) =>
                    {
                        continue;
                    }
                    Some(_) => ChangeKind::Updated,
                };
                changes.push(change(name, kind));
            }
        }
    }
}
