//! Reads the unsettled keys of a set page by page, and works out how much redundancy each has left.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::{PayloadForm, Record};
use basalt_engine::request::{Reply, Request, ScanEntry};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex, Slot};
use basalt_store::repair::settle::LARGE_BYTES;
use basalt_store::{StorageClass, Store};
use futures_util::stream::{self, StreamExt};

use crate::connectivity::Connectivity;
use crate::positions::SetPositions;

/// Keys that one page asks of a drive.
const PAGE_KEYS: u32 = 2_000;
/// A drive that takes longer to answer counts as offline.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Records that are read at the same time, for each key that may be healed at the same time.
const READS_PER_JOB: usize = 8;
const PARTITION_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The drives of a set, as a page found them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Drives {
    pub online: DriveSet,
    /// The positions that are not vacant.
    pub occupied: DriveSet,
}

/// The keys of one range that this node's drives list.
pub(super) struct Page {
    pub entries: BTreeMap<Key, Entry>,
    /// The next page begins after this key; `None` at the end.
    pub next: Option<Key>,
    pub drives: Drives,
}

/// What the drives report of one key.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Entry {
    /// The newest slot on any drive.
    pub slot: Slot,
    /// The drives that list the key as unsettled.
    pub listed: DriveSet,
    /// Of these, the drives that have that slot with its shards.
    pub holders: DriveSet,
    /// Of these, the drives that know that slot to be decided.
    pub certified: DriveSet,
}

impl Entry {
    fn add(&mut self, drive: DriveIndex, reported: &ScanEntry) {
        self.listed.insert(drive);
        if reported.slot > self.slot {
            *self = Self { slot: reported.slot, listed: self.listed, ..Self::default() };
        }
        if reported.slot == self.slot && reported.has_shards {
            self.holders.insert(drive);
        }
        if reported.slot == self.slot && reported.certified {
            self.certified.insert(drive);
        }
    }

    /// The drives that have their shards. A drive with a corrupt shard lists the key alone: the others have it settled.
    fn sound(&self, online: DriveSet) -> DriveSet {
        if self.holders.is_empty() { online - self.listed } else { self.holders }
    }
}

/// A key that is due for healing.
pub(super) struct Candidate {
    pub key: Key,
    pub slot: Slot,
    /// How many more drives it can lose and still be read.
    pub margin: i32,
    pub is_large: bool,
}

pub(super) struct Scanner {
    store: Store,
    set: SetIndex,
    positions: SetPositions,
    /// The drives whose keys this node heals: its own, and those of worse connected nodes.
    covered: DriveSet,
    covered_at: Moment,
    /// The drives of other nodes that answered when they were last asked.
    remote_online: DriveSet,
}

impl Scanner {
    pub(super) fn new(store: Store, set: SetIndex, positions: SetPositions) -> Self {
        let (covered, covered_at) = (positions.drives(), store.runtime().now());
        Self { store, set, positions, covered, covered_at, remote_online: DriveSet::EMPTY }
    }

    pub(super) async fn follow_partitions(&mut self, connectivity: &Connectivity) {
        let now = self.store.runtime().now();
        if now.since(self.covered_at) >= PARTITION_CHECK_INTERVAL {
            let others = self.positions.worse_connected_drives(connectivity).await;
            (self.covered, self.covered_at) = (self.positions.drives() | others, now);
        }
    }

    /// Other drives are asked only if the covered ones list anything.
    pub(super) async fn page(&mut self, after: Option<&Key>) -> Page {
        let here = self.covered;
        let mut page = Page { entries: BTreeMap::new(), next: None, drives: Drives::default() };
        let local_online = self.ask(here, after, &mut page).await;
        if !page.entries.is_empty() {
            let remote = DriveSet::all(self.store.sets().mailbox().drive_count(self.set)) - here;
            self.remote_online = self.ask(remote, after, &mut page).await;
        }
        let is_on_page = |key: &Key| page.next.as_ref().is_none_or(|next| key <= next);
        page.entries.retain(|key, entry| is_on_page(key) && !entry.listed.is_disjoint(here));
        let occupied = self.store.sets().occupied(self.set);
        Page { drives: Drives { online: local_online | self.remote_online, occupied }, ..page }
    }

    /// Adds what `drives` list to the page. Returns those that answered.
    async fn ask(&self, drives: DriveSet, after: Option<&Key>, page: &mut Page) -> DriveSet {
        let request = || Request::Unsettled { after: after.cloned(), limit: PAGE_KEYS };
        let mut online = DriveSet::EMPTY;
        for (drive, reply) in
            self.store.sets().poll(self.set, drives, ANSWER_DEADLINE, request).await
        {
            let Reply::Scanned { entries, more } = reply else { continue };
            online.insert(drive);
            let end = entries.last().filter(|_| more).map(|last| last.key.clone());
            page.next = page.next.take().into_iter().chain(end).min();
            for reported in entries {
                page.entries.entry(reported.key.clone()).or_default().add(drive, &reported);
            }
        }
        online
    }

    /// Reads the record of each key from a covered drive, for its size and its number of data shards.
    pub(super) async fn assess(
        &self,
        due: Vec<(&Key, &Entry)>,
        online: DriveSet,
    ) -> Vec<Candidate> {
        let assessed = due.into_iter().map(|(key, entry)| async move {
            let record = self.record(key, entry).await;
            let sound = entry.sound(online);
            Candidate {
                key: key.clone(),
                slot: entry.slot,
                margin: record.as_ref().map_or(0, |record| self.margin(record, sound)),
                is_large: record.is_none_or(|record| record.size() > LARGE_BYTES),
            }
        });
        let in_flight = READS_PER_JOB * self.store.repair().healing_limits(self.set).small;
        stream::iter(assessed).buffered(in_flight).collect().await
    }

    async fn record(&self, key: &Key, entry: &Entry) -> Option<Record> {
        let local = entry.listed & self.covered;
        let drive = DriveSet::one((local & entry.holders).iter().chain(local.iter()).next()?);
        let request = || Request::Digest { key: key.clone(), payload: false };
        match self.store.sets().poll(self.set, drive, ANSWER_DEADLINE, request).await.pop()? {
            (_, Reply::Digest(digest)) => {
                digest.slots.into_iter().rev().find_map(|slot| Some(slot.accepted?.1))
            }
            _ => None,
        }
    }

    fn margin(&self, record: &Record, sound: DriveSet) -> i32 {
        let of_payloads = record.payloads().map(|layout| {
            let shards = sound.iter().filter(|drive| layout.shard_of(drive.0).is_some());
            shards.count() as i32 - i32::from(layout.data_shards)
        });
        // The parts that a manifest lists are not read for this: they are assumed to have the standard parity.
        let missing = self.store.sets().mailbox().drive_count(self.set) - sound.len();
        let of_parts = (record.form() == PayloadForm::Manifest).then(|| {
            i32::from(self.store.sets().parity(self.set, StorageClass::Standard)) - missing as i32
        });
        of_payloads.chain(of_parts).min().unwrap_or(sound.len() as i32 - 1)
    }
}
