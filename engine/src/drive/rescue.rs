//! Opens a drive for a rescue: finds every key and shard that is still readable, and writes nothing.
//!
//! Unlike an open [`super::Drive`], it makes no claim to be current. It skips lost journal batches
//! and index pages, and searches the storage for its frames if the superblock or the manifest is
//! lost. A key may therefore have several states, and a shard several locations. The caller
//! chooses among the states, and checksums choose among the locations.

mod checkpoint;
mod journal;
mod search;
mod shards;
mod storage;

use std::cmp::Reverse;
use std::ops::Bound::{Included, Unbounded};

use super::KeyRange;
use super::opening::index_of;
use crate::acceptor::KeyState;
use crate::checkpoint::format1::Manifest;
use crate::error::{Error, Result};
use crate::format::{Entry, FrameKind, LEGACY_FORMAT};
use crate::index::journal_overlay::JournalOverlay;
use crate::request::SetMap;
use crate::seam::Storage;
use crate::superblock::{Copies, ManifestLocation, Superblock};
use crate::tree::Table;
use crate::tree::run::Runs;
use crate::units::{DriveId, Incarnation, Key, Keyspace};
use checkpoint::Checkpoint;
use search::Frames;
use storage::ReadOnly;

pub use search::SearchProgress;
pub use shards::RescuedRun;

/// The most checkpoints of one drive that are read together.
const CHECKPOINTS_MAX: usize = 4;
/// What a drive's page caches may take however much of its memory the journal needs.
const CACHE_BYTES_MIN: u64 = 2 << 20;
const KEY_TABLES: [Table; 2] = [Table::Keys, Table::Spent];

/// What was found lost when a drive was opened. Lost index pages are found later, when they are read.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Losses {
    pub superblock: bool,
    /// The manifest, or much of the index that it lists.
    pub checkpoint: bool,
    pub journal: bool,
}

/// Consecutive keys of a drive, in no order. A key appears once for each of its states.
#[derive(Default)]
pub struct KeyPage {
    pub states: Vec<(Key, KeyState)>,
    /// The page is complete only up to this key. `None` if it has all remaining keys.
    pub end: Option<Key>,
}

impl KeyPage {
    /// Adds up to `limit` states from one sorted source.
    fn add(&mut self, states: Vec<(Key, KeyState)>, limit: usize) {
        let end = states.last().filter(|_| states.len() == limit).map(|(key, _)| key.clone());
        self.end = self.end.take().into_iter().chain(end).min();
        self.states.extend(states);
    }
}

pub struct RescuedDrive<S> {
    storage: ReadOnly<S>,
    /// If the stored one is lost, this has only the drive's id and salt.
    superblock: Superblock,
    losses: Losses,
    /// In format 1 it also has the whole checkpoint.
    journal: JournalOverlay,
    next_batch: u64,
    /// The newest first. An undamaged drive has at most one.
    checkpoints: Vec<Checkpoint>,
}

impl<S: Storage> RescuedDrive<S> {
    /// Fails only if the storage has no trace of a drive, or has a later format.
    pub async fn open(
        storage: S,
        memory_bytes: u64,
        on_search: &dyn Fn(SearchProgress),
    ) -> Result<Self> {
        let copies = Copies::read(&storage).await?;
        let single_copy = copies.copies.iter().flatten().max_by_key(|copy| copy.sequence);
        let stored = copies.chosen().or(single_copy).cloned();
        let storage = ReadOnly::new(storage);
        let (superblock, frames) = match stored {
            Some(superblock) => (superblock, None),
            None => {
                let frames = Frames::search_all(&storage, on_search).await;
                let reason = "it has no superblock, journal or manifest of a drive";
                (frames.superblock().ok_or(Error::Unavailable { reason })?, Some(frames))
            }
        };
        let losses = Losses { superblock: frames.is_some(), ..Losses::default() };
        let (journal, checkpoints) = Default::default();
        let mut drive = Self { storage, superblock, losses, journal, next_batch: 0, checkpoints };

        let mut entries = Vec::new();
        let has_root = frames.is_none() && drive.read_root(memory_bytes, &mut entries).await;
        let read = journal::read(&drive.storage, &drive.superblock, has_root).await;
        drive.next_batch = read.next_batch;
        if frames.is_none() {
            drive.losses.checkpoint |= !has_root;
            drive.losses.journal = read.is_damaged;
        }
        if !has_root || read.is_overwritten {
            let frames = match frames {
                Some(frames) => frames,
                None => Frames::search_all(&drive.storage, on_search).await,
            };
            drive.read_found_checkpoints(&frames, memory_bytes, &mut entries).await;
        }

        entries.extend(read.entries);
        let entries = journal::usable(entries, &drive.superblock.drive_keys);
        let cache_bytes = memory_bytes.saturating_sub(entries.iter().map(memory_of).sum());
        let share = cache_bytes.max(CACHE_BYTES_MIN) / drive.checkpoints.len().max(1) as u64;
        drive.checkpoints.iter().for_each(|checkpoint| checkpoint.limit_cache(share));
        drive.journal =
            JournalOverlay::of(&index_of(&drive.superblock, Runs::default(), 0), entries)
                .expect("only entries that can be decoded are left");
        Ok(drive)
    }

    /// Reads the checkpoint that the superblock names. Returns whether most of it is there.
    async fn read_root(&mut self, memory_bytes: u64, entries: &mut Vec<Entry>) -> bool {
        let root = self.superblock.root;
        let Some(manifest) = root.manifest else { return true };
        if self.superblock.format == LEGACY_FORMAT {
            return self.read_format1(manifest, entries).await;
        }
        let copies = (manifest, root.manifest_copy);
        let read = Checkpoint::read(&self.storage, &self.superblock, copies, memory_bytes).await;
        let Some(checkpoint) = read else { return false };
        let is_present = checkpoint.is_mostly_present(&self.storage).await;
        self.checkpoints.push(checkpoint);
        is_present
    }

    /// Adds the newest checkpoints among `frames`, down to the first that is mostly there. A copy
    /// of a running drive has later checkpoints than its superblock, and later writes in between.
    async fn read_found_checkpoints(
        &mut self,
        frames: &Frames,
        memory_bytes: u64,
        entries: &mut Vec<Entry>,
    ) {
        let root = self.checkpoints.first().map(Checkpoint::number);
        let share = memory_bytes / CHECKPOINTS_MAX as u64;
        for (kind, manifest) in frames.manifests(&self.superblock) {
            let number = manifest.checkpoint;
            if Some(number) <= root || self.checkpoints.len() == CHECKPOINTS_MAX {
                break;
            }
            let is_present = if kind == FrameKind::Manifest {
                self.read_format1(manifest, entries).await
            } else if self.checkpoints.iter().all(|known| known.number() != number)
                && let Some(checkpoint) =
                    Checkpoint::read(&self.storage, &self.superblock, (manifest, None), share).await
            {
                let is_present = checkpoint.is_mostly_present(&self.storage).await;
                self.checkpoints.push(checkpoint);
                is_present
            } else {
                false
            };
            if is_present {
                break;
            }
        }
        self.checkpoints.sort_by_key(|checkpoint| Reverse(checkpoint.number()));
    }

    /// Appends the entries of a format 1 checkpoint. Returns whether its manifest is readable.
    async fn read_format1(&mut self, place: ManifestLocation, entries: &mut Vec<Entry>) -> bool {
        let owner = self.superblock.owner();
        let Ok(manifest) = Manifest::read(&self.storage, owner, place).await else { return false };
        for run in &manifest.runs {
            for page in 0..run.pages.len() {
                match run.read_page(&self.storage, owner, page).await {
                    Ok(read) => entries.extend(read),
                    Err(_) => self.losses.checkpoint = true,
                }
            }
        }
        true
    }

    pub fn id(&self) -> DriveId {
        self.superblock.drive
    }

    /// `None` if every copy is lost.
    pub fn superblock(&self) -> Option<&Superblock> {
        (!self.losses.superblock).then_some(&self.superblock)
    }

    pub fn losses(&self) -> Losses {
        self.losses
    }

    /// The sequence number after the last journal batch. A later copy of a drive has a higher one.
    pub fn next_batch(&self) -> u64 {
        self.next_batch
    }

    /// The newest map of its set that the drive still has.
    pub fn map(&self) -> Option<&SetMap> {
        let journaled = self.journal.others.iter().filter_map(|entry| match entry {
            Entry::Map(map) => Some(map),
            _ => None,
        });
        journaled.chain(self.superblock().map(|it| &it.map)).max_by_key(|map| map.epoch)
    }

    /// Whether the journal is known to be newer than the only checkpoint, so that it replaces rows.
    fn is_consistent(&self) -> bool {
        self.losses == Losses::default()
    }

    /// The state of a row with the journal's certificates, unless the journal replaces it.
    fn updated(&self, (key, state): (Key, KeyState)) -> Option<(Key, KeyState)> {
        match self.journal.keys.contains_key(&key) && !self.is_consistent() {
            true => Some((key, state)),
            false => self.journal.update(key, state),
        }
    }

    /// Every state of `key` that the drive has.
    pub async fn states(&self, key: &Key) -> Vec<KeyState> {
        let mut states = Vec::from_iter(self.journal.keys.get(key).cloned());
        for checkpoint in &self.checkpoints {
            for table in KEY_TABLES {
                let row = checkpoint.state(&self.storage, table, key).await;
                states.extend(row.and_then(|row| self.updated(row)).map(|(_, state)| state));
            }
        }
        states
    }

    /// The first keys from the stored form `from` on that begin with `prefix`: at least `limit`, if
    /// there are that many.
    pub async fn page(&self, from: &[u8], prefix: &[u8], limit: usize) -> KeyPage {
        let mut page = KeyPage::default();
        for checkpoint in &self.checkpoints {
            for table in KEY_TABLES {
                page.add(checkpoint.states(&self.storage, table, from, prefix, limit).await, limit);
            }
        }
        page.states = page.states.into_iter().filter_map(|row| self.updated(row)).collect();
        let journaled = self.journal.keys.range((Included(key_before(from)), Unbounded));
        let journaled = journaled
            .skip_while(|(key, _)| key.as_bytes() < from)
            .take_while(|(key, _)| key.as_bytes().starts_with(prefix))
            .take(limit);
        page.add(journaled.map(|(key, state)| (key.clone(), state.clone())).collect(), limit);
        page
    }

    /// Whether an index page has turned out to be unreadable so far.
    pub fn has_lost_pages(&self) -> bool {
        self.checkpoints.iter().any(Checkpoint::has_lost_pages)
    }

    /// Whether no lost index page may have a newer state of `key`.
    pub async fn is_certain_of(&self, key: &Key) -> bool {
        match self.checkpoints.first().filter(|_| !self.journal.keys.contains_key(key)) {
            Some(checkpoint) => checkpoint.is_certain_of(&self.storage, key).await,
            None => true,
        }
    }

    /// The ranges in which the pages that were found lost so far may have had live keys.
    pub fn lost_ranges(&self) -> Vec<KeyRange> {
        self.checkpoints.first().map(Checkpoint::lost_ranges).unwrap_or_default()
    }
}

/// An upper bound of what the entry takes in a [`JournalOverlay`], whose maps may be half empty.
fn memory_of(entry: &Entry) -> u64 {
    let bytes = match entry {
        Entry::KeySet { key, state } => key.as_bytes().len() + state.len(),
        Entry::Small { bytes, .. } => bytes.len(),
        _ => 0,
    };
    (2 * size_of::<Entry>() + bytes) as u64
}

/// A key that is not after the position `from`, which need not be a valid key.
fn key_before(from: &[u8]) -> Key {
    let mut stored = from[..from.len().min(crate::units::KEY_BYTES_MAX)].to_vec();
    stored.resize(stored.len().max(crate::units::KEY_PREFIX_BYTES), 0);
    Key::from_stored(&stored)
        .unwrap_or_else(|| Key::new(Keyspace::Versions, Incarnation(u64::MAX), b""))
}
