//! Copies a catalog into objects of its bucket, and creates a catalog from such a copy.
//!
//! Replication and backups carry objects, but not catalog records. Each namespace, table and view
//! therefore has a small object in the export folder. Only an explicit import reads these.
//!
//! Each catalog has its own subfolder, so it never changes a copy that came from another deployment.
//! A change gets a new key, because backup tools miss an overwrite that keeps the size and the second.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use basalt_store::catalog::EXPORT_FOLDER;
use basalt_store::{BodyDigests, Condition, Deletion};
use basalt_wire::date;
use basalt_wire::hex::hex_into;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::{ErrorKind, Result, invalid};
use crate::location::folder_of;
use crate::metadata::parse;
use crate::names::{Namespace, TableName};
use crate::records::{Entry, Kind, Properties, Read, Value};
use crate::tables::Registration;
use crate::warehouse::{Warehouse, require};

const IMPORTS_IN_FLIGHT: usize = 16;
/// A busy table changes during every write. The next pass exports it again.
const WRITES_MAX: usize = 3;
const NAMESPACE_FILES: &str = "namespaces/";
const TABLE_FILES: &str = "tables/";

#[derive(Serialize, Deserialize)]
struct ExportedNamespace {
    namespace: Namespace,
    properties: Properties,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ExportedTable {
    identifier: TableName,
    kind: Kind,
    metadata_location: String,
    folders: Vec<String>,
}

/// The MD5 of each exported object, by its key.
pub(crate) struct Exported(BTreeMap<String, [u8; 16]>);

impl Exported {
    fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a [u8; 16])> {
        self.0.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// The key of the newest copy of each record, newest first.
    fn newest<'a>(&'a self, prefix: &'a str) -> Vec<&'a String> {
        let record = |key: &'a String| key.rsplit_once('-').map_or(&key[..], |(record, _)| record);
        let newest = BTreeMap::from_iter(self.under(prefix).map(|(key, _)| (record(key), key)));
        let mut keys = Vec::from_iter(newest.into_values());
        keys.sort_by_key(|key| Reverse(written_ms(key)));
        keys
    }
}

fn written_ms(key: &str) -> u64 {
    let number = key.strip_suffix(".json").and_then(|key| key.rsplit('-').next());
    number.and_then(|number| number.parse().ok()).unwrap_or_default()
}

#[derive(Default, Serialize)]
pub(crate) struct ImportReport {
    imported: u64,
    existing: u64,
    /// Why an object could not be imported, by its key.
    failed: BTreeMap<String, String>,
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

    pub(crate) async fn exported(&self) -> Result<Exported> {
        self.files_in(&format!("{EXPORT_FOLDER}{}/", self.export_id())).await
    }

    async fn files_in(&self, folder: &str) -> Result<Exported> {
        let (mut files, mut after) = (BTreeMap::new(), None);
        loop {
            let (objects, next) = self.list_files(folder, after).await?;
            files.extend(
                objects
                    .iter()
                    .map(|it| (String::from_utf8_lossy(&it.key).into_owned(), it.etag.md5)),
            );
            if next.is_none() {
                return Ok(Exported(files));
            }
            after = next;
        }
    }

    /// Writes the copy of a namespace or entry, unless it is current.
    pub(crate) async fn export(&self, read: &Read, exported: &Exported) -> Result<()> {
        let Some(text) = export_of(read) else { return Ok(()) };
        let prefix = self.export_prefix(&read.key);
        if exported.under(&prefix).map(|(_, md5)| *md5).eq([BodyDigests::of(&text).md5]) {
            return Ok(());
        }
        self.refresh_export(&read.key).await
    }

    /// Replaces the copies of a record with a current one, or with none if the record was removed.
    /// Repeats that if the record has changed meanwhile, since a slow writer could otherwise
    /// supersede a newer copy, or bring back that of a dropped table.
    pub(crate) fn refresh_export<'a>(&'a self, record: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let prefix = self.export_prefix(record);
            for _ in 0..WRITES_MAX {
                let Exported(mut outdated) = self.files_in(&prefix).await?;
                let has_written =
                    match (export_of(&self.read(record).await?), outdated.last_entry()) {
                        (None, _) => false,
                        (Some(text), Some(newest))
                            if *newest.get() == BodyDigests::of(&text).md5 =>
                        {
                            newest.remove();
                            false
                        }
                        (Some(text), newest) => {
                            let least =
                                newest.map_or(0, |it| written_ms(it.key()).saturating_add(1));
                            let number = self.runtime().wall().0.max(least);
                            self.write_file(&format!("{prefix}{number:020}.json"), text.into())
                                .await?;
                            true
                        }
                    };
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

    /// Creates what the copy `source` has and this catalog lacks. It can be repeated.
    pub(crate) async fn import(
        &self,
        caller: &CatalogCaller,
        source: Option<&str>,
    ) -> Result<ImportReport> {
        let files = self.files_in(EXPORT_FOLDER).await?;
        let folder = self.folder_to_import(&files, source)?;
        let prefixes = [NAMESPACE_FILES, TABLE_FILES].map(|kind| format!("{folder}{kind}"));
        let (mut report, mut namespaces) = (ImportReport::default(), Vec::new());
        for key in files.newest(&prefixes[0]) {
            match self.read_export::<ExportedNamespace>(key).await {
                Ok(exported) => namespaces.push((key, exported)),
                Err(error) => report.count(key, Err(error)),
            }
        }
        // Otherwise a child would create its parent without the properties.
        namespaces.sort_by_key(|(_, exported)| exported.namespace.levels().len());
        for (key, ExportedNamespace { namespace, properties }) in namespaces {
            report.count(key, self.create_namespace(caller, &namespace, &properties).await);
        }
        let reads = files.newest(&prefixes[1]).into_iter();
        let reads = reads.map(async |key| (key, self.read_export::<ExportedTable>(key).await));
        let mut reads = stream::iter(reads).buffered(IMPORTS_IN_FLIGHT);
        let (mut tables, mut folders) = (Vec::new(), BTreeSet::new());
        while let Some((key, read)) = reads.next().await {
            match read {
                // A later copy has its folder, so the table was renamed or replaced.
                Ok(table) if table.folders.iter().any(|folder| folders.contains(folder)) => {}
                Ok(table) => {
                    folders.extend(table.folders.iter().cloned());
                    tables.push((key, table));
                }
                Err(error) => report.count(key, Err(error)),
            }
        }
        let imports = tables
            .into_iter()
            .map(async |(key, table)| (key, self.import_table(caller, table).await));
        let mut imports = stream::iter(imports).buffer_unordered(IMPORTS_IN_FLIGHT);
        while let Some((key, outcome)) = imports.next().await {
            report.count(key, outcome);
        }
        Ok(report)
    }

    fn folder_to_import(&self, files: &Exported, source: Option<&str>) -> Result<String> {
        let ids =
            files.0.keys().filter_map(|key| Some(key[EXPORT_FOLDER.len()..].split_once('/')?.0));
        let (ids, own) = (BTreeSet::from_iter(ids), self.export_id());
        let foreign = Vec::from_iter(ids.iter().copied().filter(|id| *id != own));
        let id = match (source, &foreign[..]) {
            (Some(id), _) if ids.contains(id) => id,
            (None, [id]) => id,
            (None, []) if ids.contains(&own[..]) => &own,
            _ if ids.is_empty() => {
                let text = format!(
                    "The bucket has no objects in {EXPORT_FOLDER}; restore or replicate that folder too."
                );
                return Err(invalid(text));
            }
            _ => {
                let describe = |id| {
                    let folder = format!("{EXPORT_FOLDER}{id}/");
                    let last_ms = files.under(&folder).map(|(key, _)| written_ms(key)).max();
                    format!("{id} (last change {})", date::iso(last_ms.unwrap_or_default()))
                };
                let ids = Vec::from_iter(ids.into_iter().map(describe)).join(", ");
                return Err(invalid(format!(
                    "Choose one of the exports in {EXPORT_FOLDER} with the parameter `source`: {ids}."
                )));
            }
        };
        Ok(format!("{EXPORT_FOLDER}{id}/"))
    }

    async fn read_export<T: for<'a> Deserialize<'a>>(&self, key: &str) -> Result<T> {
        let file = self
            .read_file(key)
            .await?
            .ok_or_else(|| invalid("The object was deleted meanwhile."))?;
        parse(&file.text, "The object")
    }

    async fn import_table(&self, caller: &CatalogCaller, table: ExportedTable) -> Result<()> {
        let ExportedTable { identifier, kind, metadata_location, folders } = table;
        require(caller, Action::CreateTable, &identifier.path())?;
        let check =
            |folder: &String| folder_of(self.name(), &format!("s3://{}/{folder}", self.name()));
        let former_folders = &folders.iter().map(check).collect::<Result<Vec<_>>>()?;
        let registration = Registration {
            metadata_location: &metadata_location,
            overwrites: false,
            former_folders,
        };
        let registered = self.register(caller, (kind, &identifier), registration).await;
        registered
            .map(drop)
            .map_err(|error| error.kind.with(format!("{identifier}: {}", error.message)))
    }
}

/// `None` unless the record is a namespace or an entry.
fn export_of(read: &Read) -> Option<Vec<u8>> {
    let text = match read.value.clone()? {
        Value::Namespace(properties) => serde_json::to_vec(&ExportedNamespace {
            namespace: Namespace::from_key(&read.key)?,
            properties,
        }),
        Value::Entry(Entry { kind, metadata_location, folders, .. }) => {
            let identifier = TableName::from_key(&read.key)?;
            serde_json::to_vec(&ExportedTable { identifier, kind, metadata_location, folders })
        }
        _ => return None,
    };
    Some(text.expect("texts"))
}

impl ImportReport {
    fn count(&mut self, key: &str, outcome: Result<()>) {
        match outcome {
            Ok(()) => self.imported += 1,
            Err(error) if error.kind == ErrorKind::AlreadyExists => self.existing += 1,
            Err(error) => drop(self.failed.insert(key.to_owned(), error.message)),
        }
    }
}
