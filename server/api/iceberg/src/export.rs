//! Copies a catalog into objects of its bucket.
//!
//! Replication and backups carry objects, but not catalog records. Each namespace, table and view
//! therefore has a small object in the export folder. Only an explicit import changes a catalog by them.
//!
//! Each catalog has its own subfolder, so it never changes a copy that came from another deployment.
//! A change gets a new key, because backup tools miss an overwrite that keeps the size and the second.
//! In a versioned bucket each change thus leaves a delete marker, which listings skip with a cursor.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basalt_encoding::hex::hex_into;
use basalt_store::catalog::EXPORT_FOLDER;
use basalt_store::{BodyDigests, Condition, Deletion, List, ListFrom, Listed, Versioning};
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::{ErrorKind, Result, invalid};
use crate::files::{COPIES_TO_PARSE, Quota};
use crate::metadata::parse;
use crate::names::{Namespace, TableName};
use crate::prefixes::Prefixes;
use crate::records::{Entry, Kind, Properties, Read, Value, digest};
use crate::warehouse::Warehouse;

const EXPORT_BYTES_MAX: usize = 64 << 10;
/// A busy table changes during every write. The next pass exports it again.
const WRITES_MAX: usize = 3;
pub(crate) const NAMESPACE_FILES: &str = "namespaces/";
pub(crate) const TABLE_FILES: &str = "tables/";

#[derive(Serialize, Deserialize)]
pub(crate) struct ExportedNamespace {
    pub(crate) namespace: Namespace,
    pub(crate) properties: Properties,
}

/// The fields are those of an [`Entry`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ExportedTable {
    pub(crate) identifier: TableName,
    pub(crate) kind: Kind,
    pub(crate) metadata_location: String,
    pub(crate) folders: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) exclusive: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) base: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported_base: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keeps_orphans_until_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registered_ms: Option<u64>,
    /// `None` if they are not known completely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) adopted: Option<Prefixes>,
}

impl ExportedTable {
    /// Whether its catalog has imported it, and has had no commit since.
    pub(crate) fn is_standby(&self) -> bool {
        self.imported == Some(digest(&self.metadata_location))
    }

    /// See [`Entry::base`].
    pub(crate) fn base(&self) -> u64 {
        self.base.unwrap_or_else(|| digest(&self.metadata_location))
    }
}

/// The exported objects, by their keys.
pub(crate) struct Exported(pub(crate) BTreeMap<String, ExportFile>);

pub(crate) struct ExportFile {
    md5: [u8; 16],
    /// Replication has yet to send it.
    is_pending: bool,
}

impl Exported {
    pub(crate) fn under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a ExportFile)> {
        self.0.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix))
    }

    pub(crate) fn newest<'a>(&'a self, prefix: &'a str) -> Vec<&'a String> {
        newest(self.under(prefix).map(|(key, _)| key))
    }
}

/// Of sorted keys, that of the newest copy of each record, newest first.
pub(crate) fn newest<'a>(keys: impl IntoIterator<Item = &'a String>) -> Vec<&'a String> {
    let record = |key: &'a String| key.rsplit_once('-').map_or(&key[..], |(record, _)| record);
    let newest = BTreeMap::from_iter(keys.into_iter().map(|key| (record(key), key)));
    let mut keys = Vec::from_iter(newest.into_values());
    keys.sort_by_key(|key| Reverse(written_ms(key)));
    keys
}

pub(crate) fn written_ms(key: &str) -> u64 {
    let number = key.strip_suffix(".json").and_then(|key| key.rsplit('-').next());
    number.and_then(|number| number.parse().ok()).unwrap_or_default()
}

impl Warehouse<'_> {
    /// The name of this catalog's subfolder.
    pub(crate) fn export_id(&self) -> String {
        format!("{:016x}", self.bucket.incarnation.0)
    }

    /// Starts the keys of all copies of a record.
    fn export_prefix(&self, record: &str) -> String {
        let kind =
            if Namespace::from_key(record).is_some() { NAMESPACE_FILES } else { TABLE_FILES };
        let mut key = format!("{EXPORT_FOLDER}{}/{kind}", self.export_id());
        hex_into(&Sha256::digest(record)[..16], &mut key);
        key + "-"
    }

    /// All copies; `None` where delete markers would make that listing slow.
    pub(crate) async fn exported(&self) -> Result<Option<Exported>> {
        if self.bucket.versioning != Versioning::Unset {
            return Ok(None);
        }
        self.files_in(&format!("{EXPORT_FOLDER}{}/", self.export_id())).await.map(Some)
    }

    /// The copies of a record. Their keys ascend, so the listing starts at the oldest that this core saw last.
    async fn copies(&self, prefix: &str) -> Result<Exported> {
        let cursors = &self.catalog.export_cursors;
        let cursor = cursors.borrow().get(prefix).cloned();
        let mut copies = self.files_from(prefix, cursor.clone().map(ListFrom::Key)).await?;
        if copies.0.is_empty() && cursor.is_some() {
            copies = self.files_in(prefix).await?;
        }
        let oldest = copies.0.keys().next().and_then(|key| key.strip_suffix(".json"));
        match oldest.filter(|_| self.bucket.versioning != Versioning::Unset) {
            Some(oldest) => {
                cursors.borrow_mut().insert(prefix.to_owned(), oldest.to_owned().into())
            }
            None => cursors.borrow_mut().remove(prefix),
        };
        Ok(copies)
    }

    pub(crate) async fn files_in(&self, folder: &str) -> Result<Exported> {
        self.files_from(folder, None).await
    }

    async fn files_from(&self, folder: &str, mut after: Option<ListFrom>) -> Result<Exported> {
        let mut files = BTreeMap::new();
        loop {
            let (objects, next) = self.list_files(folder, after).await?;
            files.extend(objects.iter().map(|it| {
                let file = ExportFile { md5: it.etag.md5, is_pending: it.is_pending };
                (String::from_utf8_lossy(&it.key).into_owned(), file)
            }));
            if next.is_none() {
                return Ok(Exported(files));
            }
            after = next;
        }
    }

    /// Writes the copy of a namespace or entry, unless it is current.
    pub(crate) async fn export(&self, read: &Read, exported: Option<&Exported>) -> Result<()> {
        let Some(text) = export_of(read) else { return Ok(()) };
        let prefix = self.export_prefix(&read.key);
        let is_current = |it: &Exported| {
            it.under(&prefix).map(|(_, file)| file.md5).eq([BodyDigests::of(&text).md5])
        };
        if exported.is_some_and(is_current) {
            return Ok(());
        }
        self.refresh_export(&read.key).await
    }

    /// Replaces the copies of a record with a current one, or with none if the record was removed.
    /// Repeats that if the record has changed meanwhile, since a slow writer could otherwise
    /// supersede a newer copy, or bring back that of a dropped table.
    ///
    /// The last copy that was replicated stays until a newer one is, because the deletion could overtake
    /// that. The lifecycle rules of the other site would then see no table.
    pub(crate) fn refresh_export<'a>(&'a self, record: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let prefix = self.export_prefix(record);
            for _ in 0..WRITES_MAX {
                let Exported(mut outdated) = self.copies(&prefix).await?;
                let (text, mut has_written) = (export_of(&self.read(record).await?), false);
                // A slow writer may have put a copy before the cursor, and that would bring the table back.
                if text.is_none()
                    && self.catalog.export_cursors.borrow_mut().remove(&prefix).is_some()
                {
                    outdated = self.files_in(&prefix).await?.0;
                    if self.read(record).await?.value.is_some() {
                        continue;
                    }
                }
                if let Some(text) = text {
                    let newest = outdated.pop_last();
                    if newest.as_ref().is_some_and(|(_, file)| file.is_pending) {
                        let replicated = outdated.iter().rfind(|(_, file)| !file.is_pending);
                        let replicated = replicated.map(|(key, _)| key.clone());
                        outdated.retain(|key, _| Some(key) != replicated.as_ref());
                    }
                    has_written =
                        newest.as_ref().is_none_or(|(_, it)| it.md5 != BodyDigests::of(&text).md5);
                    if has_written {
                        let least = newest.map_or(0, |(key, _)| written_ms(&key).saturating_add(1));
                        let key = format!("{prefix}{:020}.json", self.now_ms().max(least));
                        // It replaces another, and old metadata is deleted only after it.
                        self.write_file(&key, text.into(), Quota::Waived).await?;
                    }
                }
                // In a versioned bucket, the condition avoids a second delete marker.
                let deletion = |key: String| Deletion {
                    condition: Condition::Present,
                    ..Deletion::of(key.into())
                };
                self.delete_files(&Vec::from_iter(outdated.into_keys().map(deletion))).await?;
                if !has_written {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Whether a record's copy has been replicated, or the record is gone.
    pub(crate) async fn has_replicated_export(&self, record: &str) -> Result<bool> {
        let Exported(files) = self.copies(&self.export_prefix(record)).await?;
        Ok(files.values().any(|file| !file.is_pending) || self.read(record).await?.value.is_none())
    }

    /// The newest copy of each table in the exports of other catalogs.
    pub(crate) async fn foreign_table_keys(&self) -> Result<Vec<String>> {
        let (mut keys, mut after) = (Vec::new(), None);
        loop {
            let (bucket, prefix) = (self.name().to_owned(), EXPORT_FOLDER.into());
            let list = List { bucket, prefix, delimiter: Some("/".into()), after, limit: 100 };
            let listing = self.store().lister().list(list).await?;
            for entry in listing.entries {
                let Listed::CommonPrefix(folder) = entry else { continue };
                let folder = String::from_utf8_lossy(&folder);
                if folder != format!("{EXPORT_FOLDER}{}/", self.export_id()) {
                    let prefix = format!("{folder}{TABLE_FILES}");
                    keys.extend(self.files_in(&prefix).await?.newest(&prefix).into_iter().cloned());
                }
            }
            if listing.next.is_none() {
                return Ok(keys);
            }
            after = listing.next;
        }
    }

    pub(crate) async fn read_export<T: for<'a> Deserialize<'a>>(&self, key: &str) -> Result<T> {
        let replaced = || ErrorKind::Unavailable.with("The object was deleted meanwhile.");
        let text = self.read_file(key, COPIES_TO_PARSE).await?.ok_or_else(replaced)?.text;
        if text.len() > EXPORT_BYTES_MAX {
            return Err(invalid(format!(
                "The object is no export: it has more than {EXPORT_BYTES_MAX} bytes."
            )));
        }
        parse(&text, "The object")
    }
}

/// `None` unless the record is a namespace or an entry.
fn export_of(read: &Read) -> Option<Vec<u8>> {
    let text = match read.value.clone()? {
        Value::Namespace(properties) => serde_json::to_vec(&ExportedNamespace {
            namespace: Namespace::from_key(&read.key)?,
            properties,
        }),
        Value::Entry(entry) => {
            let Entry { kind, metadata_location, folders, exclusive, imported, .. } = entry;
            serde_json::to_vec(&ExportedTable {
                identifier: TableName::from_key(&read.key)?,
                adopted: entry.summary.map(|_| entry.adopted),
                base: entry.base,
                imported_base: entry.imported_base,
                keeps_orphans_until_ms: entry.keeps_orphans_until_ms,
                registered_ms: entry.registered_ms,
                kind,
                metadata_location,
                folders,
                exclusive,
                imported,
            })
        }
        _ => return None,
    };
    Some(text.expect("texts"))
}
