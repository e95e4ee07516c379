//! Tells lifecycle rules and sweeps which files are in use outside the reserved folders: those that
//! tables have adopted, in any bucket, and those of the tables that another site has exported.
//!
//! Finding out reads the entries of all warehouses. A core reuses the result for a few times as long
//! as that took, which bounds the cost in a large catalog and leaves a small one exact.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::seam::{Clock, Moment};
use basalt_jobs::{TableFiles, TableUse, TableUses};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};

use crate::error::{Error, ErrorKind, Result, invalid, raced};
use crate::export::ExportedTable;
use crate::files::COPIES_TO_PARSE;
use crate::location::{has_table_extension, is_metadata_file, key_of};
use crate::metadata::Contents;
use crate::names::TableName;
use crate::prefixes::{covers, outermost, overlap};
use crate::records::{Entry, digest};
use crate::warehouse::{Catalog, Warehouse};

const REUSE_FACTOR: u32 = 4;
const READS_IN_FLIGHT: usize = 16;

#[derive(Default)]
pub(crate) struct InUseCache {
    adoptions: RefCell<Until<Rc<Adoptions>>>,
    /// By bucket. It has only those with an export of another catalog, or that could not be listed.
    exports: RefCell<BTreeMap<String, Until<Result<Rc<ForeignTables>>>>>,
}

/// A result, and when it must be read again.
type Until<T> = (Moment, T);

/// The tables of other catalogs, by the key of their export.
pub(crate) type ForeignTables = BTreeMap<String, Rc<ExportedTable>>;

#[derive(Default)]
struct Adoptions {
    /// Each `BUCKET/KEY` prefix, with the ID of the entry that has adopted it.
    prefixes: Vec<(String, String)>,
    /// The warehouse, name and entry ID of each table that may have adopted more.
    uninspected: Vec<(String, TableName, String)>,
    /// Why some entries were not read.
    error: Option<Error>,
}

impl InUseCache {
    pub(crate) fn forget_adoptions(&self) {
        self.adoptions.take();
    }
}

impl Catalog {
    fn reusable_until(&self, started: Moment) -> Moment {
        let now = self.store.runtime().now();
        now.plus(now.since(started) * REUSE_FACTOR)
    }

    async fn adoptions(&self) -> Rc<Adoptions> {
        let started = self.store.runtime().now();
        let (until, known) = self.in_use.adoptions.borrow().clone();
        if started < until {
            return known;
        }
        let warehouses = self.store.catalog_records().warehouses().await;
        let mut found =
            Adoptions { error: warehouses.clone().err().map(Error::from), ..Adoptions::default() };
        for (_, name) in warehouses.unwrap_or_default() {
            let listed = async {
                let warehouse = self.open(&name, "", None).await?;
                let listed = warehouse.for_each_table(|table, entry| {
                    if entry.summary.is_none() {
                        found.uninspected.push((name.clone(), table, entry.id.clone()));
                    }
                    let prefixes = entry.adopted.as_slice().iter();
                    found.prefixes.extend(prefixes.map(|it| (it.clone(), entry.id.clone())));
                });
                listed.await
            };
            let error = listed.await.err().filter(|it| it.kind != ErrorKind::NoSuchWarehouse);
            if error.is_some() && found.error.as_ref().is_none_or(Error::is_permanent) {
                found.error = error;
            }
        }
        let found = Rc::new(found);
        self.in_use.adoptions.replace((self.reusable_until(started), Rc::clone(&found)));
        found
    }
}

impl TableFiles for Catalog {
    fn uses_in(self: Rc<Self>, bucket: String) -> LocalBoxFuture<'static, TableUses> {
        Box::pin(async move {
            let foreign =
                async { self.open(&bucket, "", None).await?.foreign_tables().await }.await;
            let adoptions = self.adoptions().await;
            let mut prefixes = Vec::from_iter(adoptions.prefixes.iter().map(|it| it.0.clone()));
            for table in foreign.iter().flat_map(|tables| tables.values()) {
                prefixes.extend(table.folders.iter().map(|folder| format!("{bucket}/{folder}")));
                prefixes.extend(table.adopted.iter().flat_map(|it| it.as_slice()).cloned());
            }
            let prefixes = outermost(prefixes);
            // An outage or a damaged table must not stop the expiry of logs and backups.
            let is_incomplete = adoptions.error.is_some() || !adoptions.uninspected.is_empty();
            let is_unsure = is_incomplete || foreign.is_err();
            let uses = move |key: &[u8]| {
                // Hive's files have no extension.
                let is_bare =
                    || !key.iter().rev().take_while(|it| **it != b'/').any(|it| *it == b'.');
                if covers(&prefixes, &[bucket.as_bytes(), b"/", key].concat()) {
                    TableUse::Used
                } else if (is_unsure && (has_table_extension(key) || is_metadata_file(key)))
                    || (is_incomplete && is_bare())
                {
                    TableUse::Unknown
                } else {
                    TableUse::Unused
                }
            };
            Box::new(uses) as TableUses
        })
    }
}

impl Warehouse<'_> {
    /// The `BUCKET/KEY` prefixes in these folders that entries other than `own` have adopted.
    /// A damaged table does not count: no engine can read it either.
    pub(crate) async fn adopted_by_others(
        &self,
        folders: &[String],
        own: &str,
    ) -> Result<Vec<String>> {
        let adoptions = self.catalog.adoptions().await;
        if let Some(error) = adoptions.error.clone().filter(|error| !error.is_permanent()) {
            return Err(error);
        }
        let theirs = adoptions.prefixes.iter().filter(|(_, entry)| entry != own);
        let mut prefixes = Vec::from_iter(theirs.map(|(prefix, _)| prefix.clone()));
        for (warehouse, table, _) in adoptions.uninspected.iter().filter(|it| it.2 != own) {
            match async { self.catalog.open(warehouse, "", None).await?.inspect(table).await }.await
            {
                Ok(adopted) => prefixes.extend_from_slice(adopted.as_slice()),
                Err(error) if error.is_permanent() => {}
                // It was dropped or renamed.
                Err(Error { kind: ErrorKind::NoSuchTable, .. }) => return Err(raced(None)),
                Err(error) => return Err(error),
            }
        }
        let folders = Vec::from_iter(folders.iter().map(|it| format!("{}/{it}", self.name())));
        prefixes.retain(|prefix| folders.iter().any(|folder| overlap(folder, prefix)));
        Ok(outermost(prefixes))
    }

    /// The newer files of another site would look like orphans here, and replication may carry a
    /// deletion back. Only the site that has all commits deletes a table's files.
    pub(crate) async fn check_other_sites(&self, entry: &Entry, contents: &Contents) -> Result<()> {
        for (key, table) in &*self.foreign_tables().await? {
            let shares = |theirs: &String| entry.folders.iter().any(|ours| overlap(ours, theirs));
            let file = &table.metadata_location;
            let has_their_commits = table.is_standby()
                || entry.imported == Some(digest(file))
                || contents.log.contains(file);
            if table.folders.iter().any(shares) && (entry.is_standby() || !has_their_commits) {
                let export = key.split_inclusive('/').take(2).collect::<String>();
                return Err(invalid(format!(
                    "The table belongs to the catalog that writes {export}. Commit to it on one site only, and import on the other. If that catalog is gone, delete the folder."
                )));
            }
        }
        Ok(())
    }

    /// The tables in the exports that have come into this bucket from other catalogs.
    pub(crate) async fn foreign_tables(&self) -> Result<Rc<ForeignTables>> {
        let (cache, started) = (&self.catalog.in_use.exports, self.runtime().now());
        let known = cache.borrow().get(self.name()).cloned();
        let known = match known {
            Some((until, known)) if started < until => return known,
            known => known.and_then(|(_, known)| known.ok()).unwrap_or_default(),
        };
        let found = self.read_foreign_tables(&known).await.map(Rc::new);
        let mut cache = cache.borrow_mut();
        cache.remove(self.name());
        if !found.as_ref().is_ok_and(|tables| tables.is_empty()) {
            cache.insert(self.name().into(), (self.catalog.reusable_until(started), found.clone()));
        }
        found
    }

    async fn read_foreign_tables(&self, known: &ForeignTables) -> Result<ForeignTables> {
        let read = async |key: String| match known.get(&key) {
            Some(table) => Ok((key, Rc::clone(table))),
            None => self.read_foreign_table(&key).await.map(|table| (key, Rc::new(table))),
        };
        let keys = self.foreign_table_keys().await?;
        let (mut reads, mut tables) =
            (stream::iter(keys).map(read).buffered(READS_IN_FLIGHT), ForeignTables::new());
        while let Some(read) = reads.next().await {
            match read {
                Ok(table) => tables.extend([table]),
                // It is no export, and no import could use it.
                Err(error) if error.is_invalid() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(tables)
    }

    /// The export of 0.3.0, and that of a table which was not inspected yet, lack the adopted files.
    async fn read_foreign_table(&self, key: &str) -> Result<ExportedTable> {
        let mut table: ExportedTable = self.read_export(key).await?;
        if table.adopted.is_none()
            && let Some(file) = self
                .read_file(key_of(self.name(), &table.metadata_location)?, COPIES_TO_PARSE)
                .await?
            && let Ok(contents) = self.contents_of(file.text).await
        {
            table.adopted = Some(self.adopted_by(&table.folders, &contents).await?);
        }
        Ok(table)
    }
}
