//! Creates the namespaces, tables and views of an export, and advances those that are behind it.
//!
//! An import never discards a client's commit. A table that both catalogs have changed is only reported.

use std::collections::{BTreeMap, BTreeSet};

use basalt_encoding::date;
use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use basalt_store::catalog::EXPORT_FOLDER;
use futures_util::{StreamExt, stream};
use serde::Serialize;

use crate::access::require;
use crate::error::{Error, ErrorKind, Result, invalid};
use crate::export::{
    Exported, ExportedNamespace, ExportedTable, NAMESPACE_FILES, TABLE_FILES, written_ms,
};
use crate::files::COPIES_TO_PARSE;
use crate::location::{file_number, folder_of, key_of};
use crate::names::TableName;
use crate::plan::Origin;
use crate::records::{Entry, digest};
use crate::tables::{Overwrite, Registration};
use crate::warehouse::Warehouse;

const IMPORTS_IN_FLIGHT: usize = 16;

#[derive(Default, Serialize)]
pub(crate) struct ImportReport {
    imported: u64,
    /// The count includes those in `advanced` and `diverged`.
    existing: u64,
    advanced: Vec<String>,
    diverged: Vec<String>,
    /// Why an object could not be imported, by its key.
    failed: BTreeMap<String, String>,
}

type Renamed = BTreeMap<String, (TableName, Entry)>;

enum Outcome {
    Imported,
    /// The table has all commits of the export.
    Current,
    Advanced(String),
    Diverged(String),
}

/// How a table compares with its export.
enum Standing {
    Equal,
    Ahead,
    Behind,
    Diverged,
}

impl Warehouse<'_> {
    /// Imports an export. It is safe to repeat.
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
            let created = self.create_namespace(caller, &namespace, &properties).await;
            report.count(key, created.map(|()| Outcome::Imported));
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
        let renamed = &self.renamed_tables(&tables).await?;
        let is_own = folder == format!("{EXPORT_FOLDER}{}/", self.export_id());
        let imports = tables.into_iter().map(async |(key, table)| {
            (key, self.import_table(caller, table, renamed, is_own).await)
        });
        let mut imports = stream::iter(imports).buffer_unordered(IMPORTS_IN_FLIGHT);
        while let Some((key, outcome)) = imports.next().await {
            report.count(key, outcome);
        }
        report.advanced.sort_unstable();
        report.diverged.sort_unstable();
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

    /// The imported tables whose names the export no longer has, by their folders.
    async fn renamed_tables(&self, exported: &[(&String, ExportedTable)]) -> Result<Renamed> {
        let names = BTreeSet::from_iter(exported.iter().map(|(_, table)| table.identifier.key()));
        let mut renamed = Renamed::new();
        let listed = self.for_each_table(|name, entry| {
            if entry.is_standby() && !names.contains(&name.key()) {
                renamed.extend(entry.folders.last().map(|it| (it.clone(), (name, entry.clone()))));
            }
        });
        listed.await.or_else(|error| if error.is_permanent() { Ok(()) } else { Err(error) })?;
        Ok(renamed)
    }

    /// This catalog's own export is never ahead of it.
    async fn import_table(
        &self,
        caller: &CatalogCaller,
        table: ExportedTable,
        renamed: &Renamed,
        is_own: bool,
    ) -> Result<Outcome> {
        let ExportedTable { identifier: name, kind, metadata_location, exclusive, .. } = &table;
        let import = async {
            require(caller, Action::CreateTable, &name.path())?;
            let check =
                |folder: &String| folder_of(self.name(), &format!("s3://{}/{folder}", self.name()));
            let folders = &table.folders.iter().map(check).collect::<Result<Vec<_>>>()?;
            let origin = Origin::Imported {
                folders,
                exclusive,
                adopted: table.adopted.as_ref(),
                base: table.base,
                keeps_orphans_until_ms: table.keeps_orphans_until_ms,
                registered_ms: table.registered_ms,
            };
            let register = async |overwrites| {
                let registration = Registration { metadata_location, overwrites, origin };
                self.register(caller, (*kind, name), registration).await.map(drop)
            };
            let mut read = self.read(&name.key()).await?;
            if let Some((former, entry)) = folders.iter().find_map(|folder| renamed.get(folder))
                && !is_own
                && read.entry().is_none()
                && matches!(self.standing(entry, &table).await?, Standing::Equal | Standing::Behind)
            {
                require(caller, Action::RenameTable, &former.path())?;
                self.rename(caller, *kind, (former, name)).await?;
                read = self.read(&name.key()).await?;
            }
            let Some(entry) = read.entry() else {
                return register(Overwrite::Never).await.map(|()| Outcome::Imported);
            };
            match if is_own { Standing::Ahead } else { self.standing(entry, &table).await? } {
                Standing::Equal if !table.is_standby() && !entry.is_standby() => {
                    let (imported, imported_base) =
                        (Some(digest(metadata_location)), Some(entry.base()));
                    let mark = |it: &Entry| {
                        (it == entry).then(|| Entry { imported, imported_base, ..it.clone() })
                    };
                    self.amend(name, mark).await.map(|_| Outcome::Current)
                }
                Standing::Equal | Standing::Ahead => Ok(Outcome::Current),
                Standing::Diverged => Ok(Outcome::Diverged(name.to_string())),
                Standing::Behind => {
                    require(caller, Action::UpdateTable, &name.path())?;
                    // A failover must not wait for this. An unmarked file can only stop maintenance.
                    if let Err(error) = Box::pin(self.mark_metadata_file(entry)).await {
                        tracing::debug!(%name, %error, "the replaced metadata file is not marked");
                    }
                    register(Overwrite::Unchanged(&entry.metadata_location)).await?;
                    Ok(Outcome::Advanced(name.to_string()))
                }
            }
        };
        import.await.map_err(|error| Error { message: format!("{name}: {error}"), ..error })
    }

    async fn standing(&self, entry: &Entry, table: &ExportedTable) -> Result<Standing> {
        let (ours, theirs) = (&entry.metadata_location[..], &table.metadata_location[..]);
        if ours == theirs {
            return Ok(Standing::Equal);
        }
        if entry.imported == Some(digest(theirs)) {
            return Ok(Standing::Ahead);
        }
        // A registration can lead to any file, also to an earlier one.
        if entry.is_standby()
            && !table.is_standby()
            && table.registered_ms > entry.registered_ms
            && entry.folders.last().is_some_and(|folder| table.folders.contains(folder))
        {
            return Ok(Standing::Behind);
        }
        let missing = || invalid(format!("The metadata file {theirs} does not exist."));
        let is_newer = file_number(theirs) > file_number(ours);
        // Commits that only expire snapshots do not count, so the table maintenance of one site cannot
        // make it diverge from the other.
        if entry.base() == table.base() {
            let follows = entry.is_standby() && !table.is_standby() && is_newer;
            return Ok(if follows { Standing::Behind } else { Standing::Ahead });
        }
        if entry.imported_base.or(entry.imported) == Some(table.base()) {
            return Ok(Standing::Ahead);
        }
        if table.imported_base.or(table.imported) == Some(entry.base()) {
            return Ok(Standing::Behind);
        }
        let their_uuid = self.uuid_in(key_of(self.name(), theirs)?).await?;
        if their_uuid.is_none() {
            // Table maintenance deletes a file that a stale export names.
            return if is_newer { Err(missing()) } else { Ok(Standing::Ahead) };
        }
        let our_uuid = self.uuid_in(key_of(self.name(), ours)?).await?;
        Ok(if entry.kind != table.kind || our_uuid.is_some_and(|it| Some(it) != their_uuid) {
            Standing::Diverged
        } else if is_newer {
            let is_behind = entry.is_standby()
                || table.imported == Some(digest(ours))
                || self.descends(theirs, ours).await?;
            if is_behind { Standing::Behind } else { Standing::Diverged }
        } else if table.is_standby() || self.descends(ours, theirs).await? {
            Standing::Ahead
        } else {
            Standing::Diverged
        })
    }

    /// Whether `ancestor` is in the metadata log of `file`, or in that of a file in it.
    async fn descends(&self, file: &str, ancestor: &str) -> Result<bool> {
        let mut file = file.to_owned();
        while let Some(read) = self.read_file(key_of(self.name(), &file)?, COPIES_TO_PARSE).await? {
            let log = self.contents_of(read.text).await?.log;
            if log.iter().any(|earlier| earlier == ancestor) {
                return Ok(true);
            }
            let is_between = |it: &String| {
                file_number(ancestor) < file_number(it) && file_number(it) < file_number(&file)
            };
            let Some(oldest) = log.into_iter().next().filter(is_between) else { break };
            file = oldest;
        }
        Ok(false)
    }
}

impl ImportReport {
    fn count(&mut self, key: &str, outcome: Result<Outcome>) {
        match outcome {
            Ok(Outcome::Imported) => return self.imported += 1,
            Ok(Outcome::Current) => {}
            Ok(Outcome::Advanced(name)) => self.advanced.push(name),
            Ok(Outcome::Diverged(name)) => self.diverged.push(name),
            Err(error) if error.kind == ErrorKind::AlreadyExists => {}
            Err(error) => return drop(self.failed.insert(key.to_owned(), error.message)),
        }
        self.existing += 1;
    }
}
