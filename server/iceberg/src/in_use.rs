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

use crate::error::{ErrorKind, Result};
use crate::export::ExportedTable;
use crate::files::COPIES_TO_PARSE;
use crate::location::{has_table_extension, is_metadata_file, key_of};
use crate::prefixes::{covers, outermost, overlap};
use crate::warehouse::{Catalog, Warehouse};

const REUSE_FACTOR: u32 = 4;
const READS_IN_FLIGHT: usize = 16;

#[derive(Default)]
pub(crate) struct InUseCache {
    adoptions: RefCell<(Moment, Rc<Adoptions>)>,
    /// By bucket. It has only those with an export of another catalog, or that could not be listed.
    exports: RefCell<BTreeMap<String, (Moment, Result<Rc<ForeignTables>>)>>,
}

/// The tables of other catalogs, by the key of their export.
pub(crate) type ForeignTables = BTreeMap<String, Rc<ExportedTable>>;

#[derive(Default)]
struct Adoptions {
    /// Each `BUCKET/KEY` prefix, with the ID of the entry that has adopted it.
    prefixes: Vec<(String, String)>,
    /// Whether some table may have adopted more.
    is_incomplete: bool,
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
        let mut found = Adoptions { is_incomplete: warehouses.is_err(), ..Adoptions::default() };
        for (_, name) in warehouses.unwrap_or_default() {
            let listed = async {
                let warehouse = self.open(&name, "", None).await?;
                let listed = warehouse.for_each_table(|_, entry| {
                    found.is_incomplete |= entry.summary.is_none();
                    let prefixes = entry.adopted.as_slice().iter();
                    found.prefixes.extend(prefixes.map(|it| (it.clone(), entry.id.clone())));
                });
                listed.await
            };
            let has_failed = listed.await.is_err_and(|it| it.kind != ErrorKind::NoSuchWarehouse);
            found.is_incomplete |= has_failed;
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
            let is_unsure = foreign.is_err() || adoptions.is_incomplete;
            let uses = move |key: &[u8]| {
                if covers(&prefixes, &[bucket.as_bytes(), b"/", key].concat()) {
                    TableUse::Used
                } else if is_unsure && (has_table_extension(key) || is_metadata_file(key)) {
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
    pub(crate) async fn adopted_by_others(&self, folders: &[String], own: &str) -> Vec<String> {
        let folders = Vec::from_iter(folders.iter().map(|it| format!("{}/{it}", self.name())));
        let adoptions = self.catalog.adoptions().await;
        let theirs = adoptions.prefixes.iter().filter(|(prefix, entry)| {
            entry != own && folders.iter().any(|folder| overlap(folder, prefix))
        });
        outermost(theirs.map(|(prefix, _)| prefix.clone()))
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
                Err(error) if error.kind == ErrorKind::BadRequest => {}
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
