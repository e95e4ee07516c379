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

use crate::error::{Error, ErrorKind, Result};
use crate::export::ExportedTable;
use crate::files::COPIES_TO_PARSE;
use crate::location::{has_table_extension, is_metadata_file, key_of};
use crate::names::TableName;
use crate::prefixes::{Prefixes, covers, outermost};
use crate::warehouse::{Catalog, Warehouse};

const REUSE_FACTOR: u32 = 4;
const READS_IN_FLIGHT: usize = 16;

#[derive(Default)]
pub(crate) struct InUseCache {
    adoptions: RefCell<Until<Rc<Adoptions>>>,
    /// By bucket. It has only those with an export of another catalog, or that could not be listed.
    exports: RefCell<BTreeMap<String, Until<Result<Rc<ForeignTables>>>>>,
    /// What was last read at each replication target, by its ARN.
    pub(crate) at_targets: RefCell<BTreeMap<String, Rc<ForeignTables>>>,
}

/// A result, and when it must be read again.
type Until<T> = (Moment, T);

/// The tables of other catalogs, by the key of their export.
pub(crate) type ForeignTables = BTreeMap<String, Rc<ExportedTable>>;

#[derive(Default)]
pub(crate) struct Adoptions {
    pub(crate) tables: Vec<Adopter>,
    /// Why some entries were not read.
    pub(crate) error: Option<Error>,
}

/// A table that has adopted files, or may have.
pub(crate) struct Adopter {
    pub(crate) warehouse: String,
    pub(crate) name: TableName,
    pub(crate) id: String,
    pub(crate) prefixes: Prefixes,
    /// A table that was not inspected may have adopted more files.
    pub(crate) is_inspected: bool,
    /// Its prefixes also cover a state that its manifests no longer show.
    pub(crate) retains_former_state: bool,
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

    pub(crate) async fn adoptions(&self) -> Rc<Adoptions> {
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
                    if entry.summary.is_none() || !entry.adopted.is_empty() {
                        found.tables.push(Adopter {
                            warehouse: name.clone(),
                            name: table,
                            id: entry.id.clone(),
                            prefixes: entry.adopted.clone(),
                            is_inspected: entry.summary.is_some(),
                            retains_former_state: entry.retains_former_state(warehouse.now_ms()),
                        });
                    }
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
            let prefixes = adoptions.tables.iter().flat_map(|it| it.prefixes.as_slice());
            let (mut prefixes, mut is_unsure) =
                (Vec::from_iter(prefixes.cloned()), foreign.is_err());
            for table in foreign.iter().flat_map(|tables| tables.values()) {
                is_unsure |= table.adopted.is_none();
                prefixes.extend(table.folders.iter().map(|folder| format!("{bucket}/{folder}")));
                prefixes.extend(table.adopted.iter().flat_map(|it| it.as_slice()).cloned());
            }
            let prefixes = outermost(prefixes);
            // An outage or a damaged table must not stop the expiry of logs and backups.
            let is_incomplete =
                adoptions.error.is_some() || adoptions.tables.iter().any(|it| !it.is_inspected);
            is_unsure |= is_incomplete;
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
        let read = async |key: String| match known.get(&key).filter(|it| it.adopted.is_some()) {
            Some(table) => Ok((key, Rc::clone(table))),
            None => self.read_foreign_table(&key).await.map(|table| (key, Rc::new(table))),
        };
        let keys = self.foreign_table_keys().await?;
        let (mut reads, mut tables) =
            (stream::iter(keys).map(read).buffered(READS_IN_FLIGHT), ForeignTables::new());
        while let Some(read) = reads.next().await {
            match read {
                Ok(table) => tables.extend([table]),
                // The object is not a valid export, so no import could use it.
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
            table.adopted = match self.adopted_by(&table.folders, &contents).await {
                Err(error) if error.is_permanent() => None,
                adopted => Some(adopted?),
            };
        }
        Ok(table)
    }
}
