//! Collects the files that a table needs, and follows the table's commits.

use std::collections::BTreeSet;

use basalt_engine::checksum::crc64;

use crate::error::{ErrorKind, Result, invalid};
use crate::manifests::Status;
use crate::metadata::{Contents, Mode};
use crate::names::TableName;
use crate::records::{Entry, Kind};
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;

/// The memory of one entry in a set of name digests.
const NAME_BYTES: u64 = 16;

/// Files by the last segment of their paths. However an engine spells the rest of a path, the file is
/// kept. So is another with the same name.
#[derive(Default)]
struct Names(BTreeSet<u64>);

impl Collector for Names {
    fn add_file(&mut self, path: &str, status: Status) {
        let Some(name) = path.rsplit('/').next().filter(|_| status != Status::Deleted) else {
            return;
        };
        self.0.insert(crc64(name.as_bytes()));
        if name.contains('%') {
            self.0.extend(
                basalt_encoding::percent::decode(name, false).map(|it| crc64(it.as_bytes())),
            );
        }
    }

    fn add_manifest(&mut self, path: &str) {
        self.add_file(path, Status::Existing);
    }

    fn bytes(&self) -> u64 {
        self.0.len() as u64 * NAME_BYTES
    }
}

pub(super) struct LiveFiles<'a> {
    /// The entry as it was last read.
    pub(super) entry: Entry,
    pub(super) mode: Option<Mode>,
    warehouse: &'a Warehouse<'a>,
    name: &'a TableName,
    uuid: String,
    walk: Walk<'a, Names>,
}

impl<'a> LiveFiles<'a> {
    /// Reads all manifests, except those that only the `expiring` snapshots have.
    pub(super) async fn read(
        (warehouse, name): (&'a Warehouse<'a>, &'a TableName),
        (entry, contents): (&Entry, &Contents),
        expiring: &BTreeSet<i64>,
    ) -> Result<Self> {
        let walk = Walk::new(warehouse, &entry.folders, Names::default(), OnDamage::Fail);
        let (uuid, mode) = (contents.uuid.clone(), contents.mode());
        let mut live = Self { entry: entry.clone(), mode, warehouse, name, uuid, walk };
        live.add(contents, expiring).await.map(|()| live)
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        self.walk.collector.0.contains(&crc64(name))
    }

    /// The digests of the lists and manifests that were read.
    pub(super) fn visited(&self) -> &BTreeSet<u128> {
        &self.walk.visited
    }

    /// Adds the files of the current metadata, if it is new or if `always`.
    pub(super) async fn follow(&mut self, always: bool) -> Result<()> {
        let (warehouse, name, seen) = (self.warehouse, self.name, &self.entry);
        let read = async || {
            let entry = warehouse.entry(Kind::Table, name).await?;
            let contents = match always || entry.metadata_location != seen.metadata_location {
                true => Some(warehouse.current_contents(name, &entry).await?),
                false => None,
            };
            Ok((entry, contents))
        };
        let (entry, contents) = warehouse.retry(read).await?;
        if entry.id != seen.id || contents.as_ref().is_some_and(|it| it.uuid != self.uuid) {
            return Err(ErrorKind::CommitFailed.with("The table was replaced meanwhile."));
        }
        self.entry = entry;
        match contents {
            Some(contents) => self.add(&contents, &BTreeSet::new()).await,
            None => Ok(()),
        }
    }

    async fn add(&mut self, contents: &Contents, expiring: &BTreeSet<i64>) -> Result<()> {
        check_gc(contents)?;
        let is_live = |id: &i64| !expiring.contains(id);
        self.walk.folders.clone_from(&self.entry.folders);
        self.walk
            .add_snapshots(contents.snapshots.iter().filter(|it| is_live(&it.snapshot_id)))
            .await?;
        let statistics = contents.statistics.iter().filter(|it| is_live(&it.snapshot_id));
        let statistics = statistics.map(|it| &it.statistics_path);
        for path in statistics.chain(&contents.log).chain([&self.entry.metadata_location]) {
            self.walk.collector.add_file(path, Status::Existing);
        }
        self.mode = contents.mode();
        Ok(())
    }
}

pub(super) fn check_gc(contents: &Contents) -> Result<()> {
    match contents.allows_deletes() {
        true => Ok(()),
        false => Err(invalid(
            "The property gc.enabled is not true, so another table may use these files. Leave table maintenance off for this table, unless you know that none does.",
        )),
    }
}
