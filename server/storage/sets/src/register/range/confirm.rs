//! Turns the pages that drives return into confirmed entries.
//!
//! An entry is confirmed if R drives (a read quorum) list it with the same certified head, and is
//! absent if R drives omit it. Any R voting drives will do, so further drives outvote one that has
//! missed writes. Only the remaining keys are read individually. A common prefix carries a witness,
//! the first key under it that the drive considers live; if no witness is confirmed, the prefix is
//! scanned.

use std::collections::{BTreeMap, VecDeque};

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{ListAfter, ListEntry, ListPage};
use basalt_engine::units::{Key, Keyspace, Slot};
use basalt_net::reader::Head;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::pages::Pages;
use super::{ConfirmedEntry, LOOKUPS_IN_FLIGHT, Range, ShowForwarded};
use crate::error::Result;
use crate::register::Registers;
use crate::register::order::is_late;
use crate::register::skipped::or_skip;
use crate::version::Removal;

/// The most undecided keys that are read individually. For more, it is cheaper to fetch the pages
/// of further drives first.
const UNDECIDED_KEYS_MAX: usize = 4;

/// What the pages say about a key or common prefix that is not certainly absent.
pub(super) enum Finding {
    Confirmed(ConfirmedEntry),
    /// The head in `slot` names the version in the version key `archive` as current.
    Named {
        key: Key,
        slot: Slot,
        archive: Key,
    },
    /// A key that has to be read.
    Key(Key),
    /// A common prefix whose witnesses (the first live key under it on each drive) have to be read.
    Prefix {
        prefix: Key,
        witnesses: Vec<Key>,
    },
}

impl Finding {
    fn undecided(position: Key, entries: Vec<ListEntry>) -> Self {
        if entries.iter().all(|entry| entry.group_bytes.is_none()) {
            return Self::Key(position);
        }
        let mut witnesses = Vec::from_iter(entries.into_iter().map(|entry| entry.key));
        witnesses.sort();
        witnesses.dedup();
        Self::Prefix { prefix: position, witnesses }
    }
}

impl Range {
    pub(super) fn findings_of_agreed(&self, entries: Vec<ListEntry>) -> Vec<Finding> {
        entries.into_iter().filter_map(|entry| self.finding_of_agreed(entry)).collect()
    }

    /// The findings up to the end of the shortest page, and that end.
    pub(super) async fn compare(
        &self,
        registers: &Registers,
        mut pages: Pages,
    ) -> (Vec<Finding>, Option<ListAfter>) {
        let quorum = registers.sets().quorums(self.set).read;
        let (findings, end) = self.findings_of(&pages.pages, quorum);
        let is_undecided = |one: &&Finding| matches!(one, Finding::Key(_) | Finding::Prefix { .. });
        if findings.iter().filter(is_undecided).count() <= UNDECIDED_KEYS_MAX {
            return (findings, end);
        }
        pages.add_other_drives(registers, self.set).await;
        self.findings_of(&pages.pages, quorum)
    }

    fn findings_of(&self, pages: &[ListPage], quorum: usize) -> (Vec<Finding>, Option<ListAfter>) {
        let ends = pages.iter().filter_map(|page| page.fingerprint.next.clone());
        let end = ends.min_by(by_position);
        let finding = |(position, mut entries): (Key, Vec<ListEntry>)| {
            let is_agreed = |entry: &ListEntry| {
                entry.certified_alone().is_some()
                    && entries.iter().filter(|other| same(entry, other)).count() >= quorum
            };
            match entries.iter().position(is_agreed) {
                Some(agreed) => self.finding_of_agreed(entries.swap_remove(agreed)),
                None if pages.len() - entries.len() >= quorum => None,
                None => Some(Finding::undecided(position, entries)),
            }
        };
        (merge(pages, end.as_ref()).into_iter().filter_map(finding).collect(), end)
    }

    /// Classifies an entry that a read quorum of voting drives agree on.
    fn finding_of_agreed(&self, entry: ListEntry) -> Option<Finding> {
        let (position, is_group) = (entry.position(), entry.group_bytes.is_some());
        let Some((slot, record)) = entry.certified_alone() else {
            return Some(Finding::undecided(position, vec![entry]));
        };
        let (is_moved, is_hidden) = (record.kind() == Kind::Moved, self.hides_current(record));
        if is_group && (is_moved || is_hidden || self.is_without_versions(record)) {
            return Some(Finding::undecided(position, vec![entry]));
        }
        if is_hidden {
            let Some(removal) = Removal::of(record) else { return Some(Finding::Key(position)) };
            let archive = removal.current?.archive(&position, slot.generation);
            return Some(Finding::Named { key: position, slot, archive });
        }
        Some(Finding::Confirmed(match is_group {
            _ if is_moved => ConfirmedEntry::Forwarded(position, record.clone()),
            _ if !self.shows(record) => return None,
            true => ConfirmedEntry::Group(position),
            false => ConfirmedEntry::Live(position, slot, record.clone()),
        }))
    }

    /// Resolves the findings that the pages did not confirm, by reading their keys.
    pub(super) async fn confirm(
        &self,
        registers: &Registers,
        findings: Vec<Finding>,
    ) -> Result<VecDeque<ConfirmedEntry>> {
        let mut looked_up = match findings.iter().all(|one| matches!(one, Finding::Confirmed(_))) {
            true => VecDeque::new(),
            false => Box::pin(self.look_up(registers, &findings)).await?,
        };
        let entry = |finding| match finding {
            Finding::Confirmed(entry) => Some(entry),
            _ => looked_up.pop_front().expect("every other finding was looked up"),
        };
        Ok(findings.into_iter().filter_map(entry).collect())
    }

    /// The entry, if any, of each finding that is not confirmed yet.
    async fn look_up(
        &self,
        registers: &Registers,
        findings: &[Finding],
    ) -> Result<VecDeque<Option<ConfirmedEntry>>> {
        let archives = findings.iter().filter_map(|finding| match finding {
            Finding::Named { slot, archive, .. } => Some((archive.clone(), slot.generation)),
            _ => None,
        });
        let named = &registers.named_versions(self.set, archives).await;
        let look_up = async |finding: &Finding| {
            let (position, entry) = match finding {
                Finding::Named { key, slot, archive } if named.contains_key(archive) => {
                    let record = Some(named[archive].clone()).filter(|one| one.kind().is_live());
                    (key, Ok(record.map(|one| ConfirmedEntry::Live(key.clone(), *slot, one))))
                }
                Finding::Named { key, .. } | Finding::Key(key) => {
                    (key, self.read_entry(registers, key).await)
                }
                Finding::Prefix { prefix, witnesses } => {
                    let is_live = self.group_is_live(registers, prefix, witnesses).await;
                    (prefix, is_live.map(|is| is.then(|| ConfirmedEntry::Group(prefix.clone()))))
                }
                Finding::Confirmed(_) => unreachable!("it needs no lookup"),
            };
            Ok(or_skip((registers, self.skip_log.as_ref()), position, entry).await?.flatten())
        };
        let open = findings.iter().filter(|finding| !matches!(finding, Finding::Confirmed(_)));
        stream::iter(open).map(look_up).buffered(LOOKUPS_IN_FLIGHT).try_collect().await
    }

    async fn read_entry(&self, registers: &Registers, key: &Key) -> Result<Option<ConfirmedEntry>> {
        if self.seals == ShowForwarded::Always {
            let read = registers.read_key_here(self.set, key).await?;
            if let Some((_, record)) = read.head().filter(|(_, it)| it.kind() == Kind::Moved) {
                return Ok(Some(ConfirmedEntry::Forwarded(key.clone(), record.clone())));
            }
        }
        let head = self.look_at(registers, key).await?;
        Ok(head.map(|(slot, record)| ConfirmedEntry::Live(key.clone(), slot, record)))
    }

    /// Whether the record removed an object's current version. Such a record means nothing in a
    /// version key, where earlier releases may have written it.
    fn is_without_versions(&self, record: &Record) -> bool {
        record.kind() == Kind::Removed && self.prefix.space() == Keyspace::Objects
    }

    /// Whether the listing wants the current version, and this head is another record.
    fn hides_current(&self, record: &Record) -> bool {
        !self.markers
            && self.prefix.space() == Keyspace::Objects
            && (record.kind() == Kind::Removed || is_late(record))
    }

    /// Whether a key with this head appears in the listing.
    fn shows(&self, record: &Record) -> bool {
        match record.kind() {
            Kind::Data | Kind::Lost => true,
            Kind::Marker => self.markers,
            Kind::Removed => self.markers && self.is_without_versions(record),
            Kind::Tombstone | Kind::Relocated | Kind::Moved => false,
        }
    }

    /// Reads the entry for one key: its head, or its current version if the listing wants only
    /// that.
    pub async fn look_at(&self, registers: &Registers, key: &Key) -> Result<Option<Head>> {
        let registers = &registers.for_records();
        let (set, read) = registers.read_following_moves(self.set, key).await?;
        let Some((slot, record)) = read.head().cloned() else { return Ok(None) };
        if self.hides_current(&record) {
            let current = registers.version_to_read(set, key, &read, false).await?;
            let current = current.map(|version| (slot, version.record));
            return Ok(current.filter(|(_, record)| record.kind().is_live()));
        }
        Ok(Some((slot, record)).filter(|(_, record)| self.shows(record)))
    }

    /// Whether a key with this head keeps its common prefix listed. A key with no versions does
    /// not.
    async fn counts(&self, registers: &Registers, key: &Key, record: &Record) -> Result<bool> {
        if record.kind() != Kind::Removed {
            return Ok(true);
        }
        if !self.is_without_versions(record) {
            return Ok(false);
        }
        let (set, read) = registers.read_following_moves(self.set, key).await?;
        Ok(registers.version_to_read(set, key, &read, false).await?.is_some())
    }

    /// Whether any key under the common prefix is live. Tries the witnesses first, then scans.
    async fn group_is_live(
        &self,
        registers: &Registers,
        prefix: &Key,
        witnesses: &[Key],
    ) -> Result<bool> {
        for witness in witnesses {
            if let Some((_, record)) = self.look_at(registers, witness).await?
                && self.counts(registers, witness, &record).await?
            {
                return Ok(true);
            }
        }
        let (markers, seals) = (self.markers, self.seals);
        let mut within = Self { markers, seals, ..Self::all(self.set, prefix.clone()) };
        while let Some((key, record)) = Box::pin(within.next(registers)).await? {
            if self.counts(registers, &key, &record).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether two drives returned the same entry.
fn same(one: &ListEntry, other: &ListEntry) -> bool {
    one.key == other.key
        && one.group_bytes == other.group_bytes
        && one.slots.len() == other.slots.len()
        && one.slots.iter().zip(&other.slots).all(|(one, other)| {
            one.slot == other.slot
                && one.certified == other.certified
                && one.accepted.as_ref().map(Record::operation)
                    == other.accepted.as_ref().map(Record::operation)
        })
}

/// Entries of all pages by position, up to `bound` (inclusive).
fn merge(pages: &[ListPage], bound: Option<&ListAfter>) -> BTreeMap<Key, Vec<ListEntry>> {
    let mut merged: BTreeMap<Key, Vec<ListEntry>> = BTreeMap::new();
    for entry in pages.iter().flat_map(|page| &page.entries) {
        let position = entry.position();
        let certain = bound.is_none_or(|bound| position.as_bytes() <= after_bytes(bound));
        if certain {
            merged.entry(position).or_default().push(entry.clone());
        }
    }
    merged
}

fn after_bytes(after: &ListAfter) -> &[u8] {
    match after {
        ListAfter::Key(key) | ListAfter::Prefix(key) => key.as_bytes(),
    }
}

/// The order of page ends: a prefix ends after every key that starts with it.
fn by_position(one: &ListAfter, other: &ListAfter) -> std::cmp::Ordering {
    let starts = |prefix: &Key, key: &Key| key.as_bytes().starts_with(prefix.as_bytes());
    match (one, other) {
        (ListAfter::Prefix(prefix), ListAfter::Key(key)) if starts(prefix, key) => {
            std::cmp::Ordering::Greater
        }
        (ListAfter::Key(key), ListAfter::Prefix(prefix)) if starts(prefix, key) => {
            std::cmp::Ordering::Less
        }
        _ => after_bytes(one).cmp(after_bytes(other)),
    }
}
