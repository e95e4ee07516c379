//! Reads the manifest lists and manifests of snapshots, each once, and collects the files that they name.
//!
//! Only files in the table's folders are read: the caller who committed a path may have no right to it.

use std::collections::BTreeSet;

use basalt_engine::seam::Clock;
use basalt_sets::shared_memory::Charge;
use futures_util::future::{LocalBoxFuture, join_all};
use sha2::{Digest, Sha256};

use crate::avro::Damage;
use crate::error::{Error, Result, invalid};
use crate::files::read_body;
use crate::location::{is_inside, literal_key};
use crate::manifests::{self, Manifest, Status};
use crate::metadata::Snapshot;
use crate::warehouse::Warehouse;

const FILES_IN_FLIGHT: usize = 16;
/// The manifests that are in memory together, unless one is larger. Writers aim at this size.
const BATCH_BYTES: u64 = 8 << 20;
const CHUNKS_PER_TURN: u32 = 64;
/// For the manifests that a chunk of lists adds. That is about 100,000 of them.
const LISTED_BYTES_MAX: usize = 24 << 20;
const FILE_BYTES_MAX: u64 = 128 << 20;
/// Of a manifest list, this holds the header and the first entries.
const START_BYTES: u64 = 32 << 10;
const MISSING: &str = "it does not exist";
const OUTSIDE: &str = "it is outside the table's location";
/// The memory of one entry in a set of digests.
pub(crate) const DIGEST_BYTES: u64 = 28;

/// Gathers what a walk finds. It moves to the thread that parses the manifests.
pub(crate) trait Collector: Default + Send + 'static {
    /// A data or delete file.
    fn add_file(&mut self, path: &str, status: Status);
    /// A manifest list or manifest.
    fn add_manifest(&mut self, _path: &str) {}
    fn bytes(&self) -> u64;
}

/// What to do with a file that is missing or cannot be understood.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    Fail,
    /// Fails for a file that exists, since an engine may be able to read it.
    SkipMissing,
    Skip,
}

impl OnDamage {
    pub(crate) fn for_adoption(skips_unreadable: bool) -> Self {
        if skips_unreadable { Self::Skip } else { Self::SkipMissing }
    }
}

/// After an error, it has not collected everything and must be dropped.
pub(crate) struct Walk<'a, C> {
    pub(crate) collector: C,
    pub(crate) folders: Vec<String>,
    /// The digests of the lists and manifests that were read.
    pub(crate) visited: BTreeSet<u128>,
    /// If set, only the manifests that this snapshot has added are read.
    pub(crate) added_by: Option<i64>,
    pub(crate) on_damage: OnDamage,
    pub(crate) has_skipped: bool,
    warehouse: &'a Warehouse<'a>,
    memory: Charge,
}

/// A path with the content of its file.
type Fetched = (String, std::result::Result<Vec<u8>, Damage>);

pub(crate) fn path_digest(path: &[u8]) -> u128 {
    u128::from_le_bytes(*Sha256::digest(path).first_chunk().expect("it has 32 bytes"))
}

impl<'a, C: Collector> Walk<'a, C> {
    pub(crate) fn new(
        warehouse: &'a Warehouse<'a>,
        folders: &[String],
        collector: C,
        on_damage: OnDamage,
    ) -> Self {
        let (folders, memory) = (folders.to_vec(), warehouse.store().shared_memory().charge(0));
        let (visited, added_by, has_skipped) = Default::default();
        Self { collector, folders, visited, added_by, has_skipped, warehouse, on_damage, memory }
    }

    pub(crate) async fn add_snapshots(
        &mut self,
        snapshots: impl IntoIterator<Item = &Snapshot>,
    ) -> Result<()> {
        let mut lists = Vec::new();
        for Snapshot { snapshot_id, manifest_list, .. } in snapshots {
            match manifest_list {
                Some(list) => lists.push(&list[..]),
                None => {
                    self.damaged(&format!("snapshot {snapshot_id}"), "it has no manifest list")?
                }
            }
        }
        self.add_lists(&lists).await
    }

    pub(crate) fn add_lists<'b>(&'b mut self, lists: &'b [&str]) -> LocalBoxFuture<'b, Result<()>> {
        Box::pin(async move {
            for (number, lists) in (1..).zip(lists.chunks(FILES_IN_FLIGHT)) {
                // Yield here, because nothing else suspends this task if all lists were visited before.
                if number % CHUNKS_PER_TURN == 0 {
                    self.warehouse.runtime().idle_point().await;
                }
                let new =
                    lists.iter().filter(|list| self.visited.insert(path_digest(list.as_bytes())));
                let new = Vec::from_iter(new.map(|list| (*list, 0)));
                let manifests = self.read_lists(&new).await?;
                self.add_manifests(&manifests).await?;
            }
            Ok(())
        })
    }

    /// Reads only the manifests in which a snapshot has added its `files`, if its list begins with them.
    /// That takes the same time however long the list is. Returns whether it does.
    pub(crate) async fn add_additions(
        &mut self,
        list: &str,
        snapshot: i64,
        files: u64,
    ) -> Result<bool> {
        let key =
            literal_key(self.warehouse.name(), list).filter(|it| is_inside(&self.folders, it));
        let Some(key) = key else { return Ok(false) };
        let Some((info, body)) = self.warehouse.open_file(key, START_BYTES).await? else {
            return Ok(false);
        };
        let start = read_body(body, info.size.min(START_BYTES)).await?;
        let parse = move || Ok(manifests::read_additions(&start, snapshot, files));
        match self.warehouse.catalog.compute(usize::MAX, parse).await? {
            Some(manifests) => Box::pin(self.add_manifests(&manifests)).await.map(|()| true),
            None => Ok(false),
        }
    }

    async fn add_manifests(&mut self, mut manifests: &[Manifest]) -> Result<()> {
        while !manifests.is_empty() {
            let (batch, rest) = manifests.split_at(batch_length(manifests));
            self.read_manifests(batch).await?;
            manifests = rest;
        }
        Ok(())
    }

    /// Returns the manifests that were not visited before.
    async fn read_lists(&mut self, lists: &[(&str, u64)]) -> Result<Vec<Manifest>> {
        if lists.is_empty() {
            return Ok(Vec::new());
        }
        let files = self.fetch_all(lists).await?;
        let (mut visited, added_by) = (std::mem::take(&mut self.visited), self.added_by);
        let parse = move || {
            let (mut manifests, mut damages) = (Vec::new(), Vec::new());
            let is_wanted =
                |it: &Manifest| added_by.zip(it.added_by).is_none_or(|(wanted, id)| wanted == id);
            let mut bytes = 0;
            for (path, file) in files {
                let add = |it: Manifest| {
                    if is_wanted(&it) && visited.insert(path_digest(it.path.as_bytes())) {
                        bytes += size_of::<Manifest>() + DIGEST_BYTES as usize + it.path.len();
                        manifests.push(it);
                    }
                    let fits = bytes <= LISTED_BYTES_MAX;
                    if fits { Ok(()) } else { Err("it names too many manifests".into()) }
                };
                let read = file.and_then(|file| manifests::read_list(&file, add));
                // The lists are intact, so they must not be skipped as damaged.
                if bytes > LISTED_BYTES_MAX {
                    return Err(invalid(format!(
                        "The manifest list {path} names too many manifests: their entries may have {LISTED_BYTES_MAX} bytes. Rewrite them with a query engine."
                    )));
                }
                damages.extend(read.err().map(|damage| (path, damage)));
            }
            Ok((visited, manifests, damages))
        };
        // A small file may expand a thousandfold, so its size says nothing about the time.
        let (visited, manifests, damages) =
            self.warehouse.catalog.compute(usize::MAX, parse).await?;
        self.visited = visited;
        damages.iter().try_for_each(|(path, damage)| self.damaged(path, damage))?;
        Ok(manifests)
    }

    async fn read_manifests(&mut self, batch: &[Manifest]) -> Result<()> {
        let wanted = Vec::from_iter(batch.iter().map(|it| (&it.path[..], it.bytes)));
        let (files, mut collector) =
            (self.fetch_all(&wanted).await?, std::mem::take(&mut self.collector));
        let parse = move || {
            let mut damages = Vec::new();
            for (path, file) in files {
                let add = |path: &str, status| collector.add_file(path, status);
                let read = file.and_then(|file| manifests::read_manifest(&file, add));
                damages.extend(read.err().map(|damage| (path, damage)));
            }
            Ok((collector, damages))
        };
        let (collector, damages) = self.warehouse.catalog.compute(usize::MAX, parse).await?;
        self.collector = collector;
        damages.iter().try_for_each(|(path, damage)| self.damaged(path, damage))?;
        self.account_for(0)
    }

    /// Reads files, given with their least length.
    async fn fetch_all(&mut self, files: &[(&str, u64)]) -> Result<Vec<Fetched>> {
        files.iter().for_each(|(path, _)| self.collector.add_manifest(path));
        let fetch = async |(path, bytes): &(&str, u64)| match self.fetch(path, *bytes).await {
            Ok(file) => Ok(((*path).to_owned(), Ok(file))),
            Err(error) if error.is_permanent() => Ok(((*path).to_owned(), Err(error.message))),
            Err(error) => Err(error),
        };
        let fetched: Result<Vec<Fetched>> =
            join_all(files.iter().map(fetch)).await.into_iter().collect();
        let fetched = fetched?;
        self.account_for(fetched.iter().flat_map(|it| &it.1).map(|it| it.len() as u64).sum())?;
        Ok(fetched)
    }

    async fn fetch(&self, path: &str, bytes_min: u64) -> Result<Vec<u8>> {
        let key = literal_key(self.warehouse.name(), path);
        let key = key.filter(|key| is_inside(&self.folders, key));
        let key = key.ok_or_else(|| invalid(OUTSIDE))?;
        let file = self.warehouse.open_file(key, FILE_BYTES_MAX).await?;
        match file.ok_or_else(|| invalid(MISSING))? {
            (info, _) if info.size > FILE_BYTES_MAX => {
                Err(invalid(format!("it has more than {FILE_BYTES_MAX} bytes")))
            }
            // An Avro file that ends after any of its blocks looks complete.
            (info, _) if info.size < bytes_min => Err(invalid("it is truncated")),
            (info, body) => read_body(body, info.size).await,
        }
    }

    fn account_for(&mut self, file_bytes: u64) -> Result<()> {
        let collected = self.collector.bytes() + self.visited.len() as u64 * DIGEST_BYTES;
        self.memory.resize(collected + file_bytes);
        match collected > self.warehouse.store().shared_memory().capacity_bytes() / 2 {
            true => Err(too_many_files()),
            false => Ok(()),
        }
    }

    fn damaged(&mut self, what: &str, damage: &str) -> Result<()> {
        self.has_skipped = true;
        match self.on_damage {
            OnDamage::Skip => Ok(()),
            OnDamage::SkipMissing if [MISSING, OUTSIDE].contains(&damage) => Ok(()),
            OnDamage::Fail | OnDamage::SkipMissing => Err(invalid(format!(
                "Cannot read {what}: {}. Restore it. Otherwise use a query engine to roll back the branches that need it, and to expire the snapshots that do.",
                damage.trim_end_matches('.')
            ))),
        }
    }
}

fn batch_length(manifests: &[Manifest]) -> usize {
    let mut bytes = 0u64;
    let fits = |manifest: &&Manifest| {
        bytes = bytes.saturating_add(manifest.bytes);
        bytes <= BATCH_BYTES
    };
    manifests.iter().take(FILES_IN_FLIGHT).take_while(fits).count().max(1)
}

fn too_many_files() -> Error {
    invalid("The list of the table's files does not fit into memory; raise BASALT_MEMORY.")
}
