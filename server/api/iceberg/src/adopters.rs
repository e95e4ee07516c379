//! Finds the files in a table's folders that other tables have adopted, or that other sites have.
//!
//! An entry's prefixes only select the tables to look at. Their manifests then name the files.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_store::catalog::EXPORT_FOLDER;

use crate::error::{Error, ErrorKind, Result, invalid, raced};
use crate::export::ExportedTable;
use crate::in_use::Adopter;
use crate::location::{bucket_and_key, is_inside, literal_key};
use crate::manifests::Status;
use crate::prefixes::{covers, outermost, overlap};
use crate::records::{Entry, Kind};
use crate::walk::{Collector, DIGEST_BYTES, OnDamage, Walk, path_digest};
use crate::warehouse::Warehouse;

/// The files that snapshots have in some folders.
#[derive(Default)]
struct FilesIn {
    /// As `BUCKET/FOLDER`.
    folders: Vec<String>,
    /// The digests of `BUCKET/KEY`.
    files: BTreeSet<u128>,
}

impl FilesIn {
    fn none(&self) -> Self {
        Self { folders: self.folders.clone(), files: BTreeSet::new() }
    }
}

impl Collector for FilesIn {
    fn add_file(&mut self, path: &str, status: Status) {
        let path = bucket_and_key(path).filter(|it| is_inside(&self.folders, it));
        let Some(path) = path.filter(|_| status != Status::Deleted) else { return };
        self.files.insert(path_digest(path.as_bytes()));
        if path.contains('%') {
            let decoded = basalt_encoding::percent::decode(path, false);
            self.files.extend(decoded.map(|it| path_digest(it.as_bytes())));
        }
    }

    fn add_manifest(&mut self, path: &str) {
        self.add_file(path, Status::Existing);
    }

    fn bytes(&self) -> u64 {
        self.files.len() as u64 * DIGEST_BYTES
    }
}

pub(crate) struct Adopters<'a> {
    /// The warehouse and name of a table that has adopted something here.
    pub(crate) example: Option<String>,
    warehouse: &'a Warehouse<'a>,
    own: String,
    found: FilesIn,
    /// The prefixes of the tables whose manifests cannot all be read, such as those of a clone, or
    /// that retain a former state.
    prefixes: Vec<String>,
    /// By entry ID: the metadata that was read last, and the manifests that were visited.
    seen: BTreeMap<String, (String, BTreeSet<u128>)>,
}

impl<'a> Adopters<'a> {
    /// It knows nothing before [`Self::refresh`].
    pub(crate) fn new(warehouse: &'a Warehouse<'a>, entry: &Entry) -> Self {
        let folders = entry.folders.iter().map(|it| format!("{}/{it}", warehouse.name())).collect();
        let (found, own) = (FilesIn { folders, files: BTreeSet::new() }, entry.id.clone());
        Self { example: None, warehouse, own, found, prefixes: Vec::new(), seen: BTreeMap::new() }
    }

    pub(crate) fn keep(&self, key: &[u8]) -> bool {
        let path = self.warehouse.path_of(key);
        self.found.files.contains(&path_digest(&path)) || covers(&self.prefixes, &path)
    }

    /// Adds what was adopted since the last call. Fails while any table may have adopted unknown files.
    pub(crate) async fn refresh(&mut self) -> Result<()> {
        let adoptions = self.warehouse.catalog.adoptions().await;
        adoptions.error.clone().map_or(Ok(()), Err)?;
        for table in &adoptions.tables {
            if table.id == self.own {
                continue;
            }
            match Box::pin(self.add(table)).await {
                // It was dropped or renamed.
                Err(Error {
                    kind: ErrorKind::NoSuchTable | ErrorKind::NoSuchWarehouse, ..
                }) => {
                    self.warehouse.catalog.in_use.forget_adoptions();
                    return Err(raced(None));
                }
                added => added?,
            }
        }
        Ok(())
    }

    /// Adds the files that the tables of other sites have adopted. Fails while one of them may have
    /// adopted unknown files.
    pub(crate) fn add_adopted_elsewhere(
        &mut self,
        entry: &Entry,
        exports: &[Rc<ExportedTable>],
    ) -> Result<()> {
        let others =
            exports.iter().filter(|it| it.kind == Kind::Table && it.folders != entry.folders);
        for table in others {
            let full_name = format!("{} of another site", table.identifier);
            let Some(adopted) = &table.adopted else {
                return Err(invalid(format!(
                    "No file is deleted until the manifests of table {full_name} have been read there, because it may have adopted some. Follow its warning on that site. If that catalog is gone, delete its folder in {EXPORT_FOLDER}."
                )));
            };
            let overlaps =
                |it: &&String| self.found.folders.iter().any(|folder| overlap(folder, it));
            let adopted = Vec::from_iter(adopted.as_slice().iter().filter(overlaps).cloned());
            if !adopted.is_empty() {
                self.example = Some(full_name);
                self.prefixes = outermost(self.prefixes.drain(..).chain(adopted));
            }
        }
        Ok(())
    }

    /// Adds what remains of the states of the table that other sites have.
    pub(crate) async fn add_states(
        &mut self,
        entry: &Entry,
        exports: &[Rc<ExportedTable>],
    ) -> Result<()> {
        let (warehouse, found) = (self.warehouse, self.found.none());
        let mut walk = Walk::new(warehouse, &entry.folders, found, OnDamage::SkipMissing);
        for file in exports.iter().map(|table| &table.metadata_location) {
            let key =
                literal_key(warehouse.name(), file).filter(|it| is_inside(&entry.folders, it));
            let Some(key) = key else { continue };
            let Some(contents) = warehouse.contents_in(key).await? else { continue };
            walk.add_snapshots(&contents.snapshots).await?;
            for path in contents.statistics.iter().map(|it| &it.statistics_path).chain([file]) {
                walk.collector.add_file(path, Status::Existing);
            }
        }
        self.found.files.append(&mut walk.collector.files);
        Ok(())
    }

    async fn add(&mut self, table: &Adopter) -> Result<()> {
        let overlaps = |it: &String| self.found.folders.iter().any(|folder| overlap(folder, it));
        if table.is_inspected && !table.prefixes.as_slice().iter().any(overlaps) {
            return Ok(());
        }
        let (name, full_name) = (&table.name, format!("{} in {}", table.name, table.warehouse));
        let theirs = self.warehouse.catalog.open(&table.warehouse, "", None).await?;
        let prefixes = match theirs.inspect(name).await {
            Err(error) if error.is_invalid() => {
                return Err(invalid(format!(
                    "No file is deleted until the manifests of table {full_name} can be read, because it may have adopted some. Its own warning has the remedy."
                )));
            }
            // Its metadata file is gone.
            Err(error) if error.is_permanent() => table.prefixes.clone(),
            prefixes => prefixes?,
        };
        let prefixes =
            Vec::from_iter(prefixes.as_slice().iter().filter(|it| overlaps(it)).cloned());
        if prefixes.is_empty() {
            return Ok(());
        }
        self.example = Some(full_name);
        if !table.retains_former_state {
            match self.add_files(&theirs, table).await {
                Err(error) if error.is_permanent() => {}
                added => return added,
            }
        }
        self.prefixes = outermost(self.prefixes.drain(..).chain(prefixes));
        Ok(())
    }

    async fn add_files(&mut self, theirs: &Warehouse<'_>, table: &Adopter) -> Result<()> {
        let entry = theirs.entry(Kind::Table, &table.name).await?;
        let (file, visited) = self.seen.remove(&entry.id).unwrap_or_default();
        let mut walk = Walk::new(theirs, &entry.folders, self.found.none(), OnDamage::Fail);
        walk.visited = visited;
        if file != entry.metadata_location {
            walk.add_snapshots(&theirs.current_contents(&table.name, &entry).await?.snapshots)
                .await?;
            theirs.add_restorable(&mut walk, &entry).await?;
        }
        self.found.files.append(&mut walk.collector.files);
        self.seen.insert(entry.id.clone(), (entry.metadata_location.clone(), walk.visited));
        Ok(())
    }
}
