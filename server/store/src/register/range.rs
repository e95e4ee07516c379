//! Scans a key range of one erasure set, page by page, under the same quorum rule as a single read.

use std::collections::{BTreeMap, VecDeque};

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{ListAfter, ListEntry, ListPage};
use basalt_engine::units::{Key, Keyspace, SetIndex, Slot};
use basalt_net::reader::Head;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::order::is_late;
use super::skipped::{SkippedItems, or_skip};
use crate::api::{Listed, ListedObject, StorageClass};
use crate::error::Result;
use crate::format::envelope::envelope_of;
use crate::format::metadata::decode_checksums;
use crate::format::minio_stub::MinioStub;
use crate::format::tier_stub::tier_of;

mod pages;
mod skipping;

/// Keys per request to a drive: one more than a client's page, to detect truncation.
pub(crate) const PAGE_KEYS: u32 = 1001;

/// A confirmed listing entry.
pub enum ConfirmedEntry {
    /// A key and its head, or what is current where the head is not.
    Live(Key, Slot, Record),
    /// A key whose log goes on in another set.
    Forwarded(Key),
    Group(Key),
}

impl ConfirmedEntry {
    /// The key, or the common prefix.
    pub fn key(&self) -> &Key {
        match self {
            Self::Live(key, ..) | Self::Forwarded(key) | Self::Group(key) => key,
        }
    }

    pub(crate) fn is_of_key(&self) -> bool {
        !matches!(self, Self::Group(_))
    }

    pub(crate) fn listed(self) -> Listed {
        match self {
            Self::Group(prefix) => Listed::CommonPrefix(prefix.name_bytes()),
            Self::Live(key, _, record) => Listed::Object(listed_object(key.name_bytes(), &record)),
            Self::Forwarded(_) => unreachable!("it was looked up"),
        }
    }
}

pub(crate) fn listed_object(key: Bytes, record: &Record) -> ListedObject {
    let extension = record.extension();
    let (minio_tier, encryption) = match MinioStub::of(&extension) {
        Some(stub) => (stub.tier, stub.encryption),
        None => {
            (None, envelope_of(&extension).unwrap_or_default().map(|it| it.encryption().clone()))
        }
    };
    ListedObject {
        key,
        tier: tier_of(&extension).or(minio_tier),
        encryption: encryption.map(Box::new),
        size: record.size(),
        etag: record.etag(),
        modified_ms: record.modified_ms(),
        class: StorageClass::from_stored(record.class()),
        checksums: decode_checksums(record.checksums()).unwrap_or_default(),
        kept: record.metadata(),
        operation: record.operation(),
        protection: extension.protection,
        is_lost: record.kind() == Kind::Lost,
        is_pending: record.is_pending(),
    }
}

/// When a listing includes keys with forwarding records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ShowForwarded {
    Always,
    /// While partitions move, or where the assignment is not the one of this number any more.
    Since(Option<u32>),
}

/// One set's keys under a prefix, page by page.
pub struct Range {
    set: SetIndex,
    prefix: Key,
    delimiter: Option<Bytes>,
    /// Whether to include delete markers, and heads that only point to the current version.
    markers: bool,
    seals: ShowForwarded,
    page_keys: u32,
    /// Of a background job, which skips keys that cannot be listed or read.
    skip_log: Option<SkippedItems>,
    /// Pages are shorter after one has failed.
    narrowed_to: u32,
    /// Where the next page begins; `None` at the end.
    next: Option<Option<ListAfter>>,
    pub(crate) found: VecDeque<ConfirmedEntry>,
}

impl Range {
    pub fn all(set: SetIndex, prefix: Key) -> Self {
        Self::from(set, prefix, None)
    }

    pub fn from(set: SetIndex, prefix: Key, after: Option<ListAfter>) -> Self {
        Self {
            set,
            prefix,
            delimiter: None,
            markers: false,
            seals: ShowForwarded::Since(None),
            page_keys: PAGE_KEYS,
            skip_log: None,
            narrowed_to: PAGE_KEYS,
            next: Some(after),
            found: VecDeque::new(),
        }
    }

    pub fn with_markers(self) -> Self {
        Self { markers: true, ..self }
    }

    /// Includes forwarding records: for scans of what this set holds, and for scans within one
    /// object, which may move at any moment.
    pub fn with_forwarded(self) -> Self {
        Self { seals: ShowForwarded::Always, ..self }
    }

    /// With the keys that have moved since `earlier` began, for what is listed after it and belongs to it.
    pub(crate) fn with_forwarded_of(self, earlier: &Self) -> Self {
        Self { seals: earlier.seals, ..self }
    }

    pub fn grouped_by(self, delimiter: Option<Bytes>) -> Self {
        Self { delimiter, ..self }
    }

    /// With `skip_log`, keys that cannot be listed or read are left out, and noted there.
    pub fn skipping_failures(self, skip_log: Option<&SkippedItems>) -> Self {
        Self { skip_log: skip_log.cloned(), ..self }
    }

    /// Nothing more of it.
    pub fn ended(self) -> Self {
        Self { next: None, ..self }
    }

    pub(crate) fn set(&self) -> SetIndex {
        self.set
    }

    pub fn has_more(&self) -> bool {
        self.next.is_some()
    }

    pub fn in_pages_of(self, keys: u32) -> Self {
        Self { page_keys: keys.min(PAGE_KEYS), ..self }
    }

    /// The entries of the next page that has any, which are all up to the last of them; none at the end.
    pub async fn next_page(&mut self, registers: &Registers) -> Result<VecDeque<ConfirmedEntry>> {
        self.fill(registers).await?;
        Ok(std::mem::take(&mut self.found))
    }

    /// The next live key and its record, for ranges without a delimiter.
    pub async fn next(&mut self, registers: &Registers) -> Result<Option<(Key, Record)>> {
        Ok(self.next_slot(registers).await?.map(|(key, _, record)| (key, record)))
    }

    /// As [`Self::next`], with the slot of the record. Common prefixes are passed over.
    pub async fn next_slot(
        &mut self,
        registers: &Registers,
    ) -> Result<Option<(Key, Slot, Record)>> {
        loop {
            self.fill(registers).await?;
            match self.found.pop_front() {
                Some(ConfirmedEntry::Live(key, slot, record)) => {
                    return Ok(Some((key, slot, record)));
                }
                Some(ConfirmedEntry::Forwarded(key)) => {
                    let head = self.look_at(registers, &key).await;
                    let head = or_skip((registers, self.skip_log.as_ref()), &key, head).await?;
                    if let Some((slot, record)) = head.flatten() {
                        return Ok(Some((key, slot, record)));
                    }
                }
                Some(ConfirmedEntry::Group(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// As [`Self::next`], of what this set has: what is sealed comes as its seal.
    pub async fn next_here(&mut self, registers: &Registers) -> Result<Option<(Key, Record)>> {
        loop {
            self.fill(registers).await?;
            match self.found.pop_front() {
                Some(ConfirmedEntry::Live(key, _, record)) => return Ok(Some((key, record))),
                Some(ConfirmedEntry::Forwarded(key)) => {
                    let read = registers.for_records().read_key_here(self.set, &key).await;
                    let read = or_skip((registers, self.skip_log.as_ref()), &key, read).await?;
                    if let Some((_, record)) = read.as_ref().and_then(|read| read.head()) {
                        return Ok(Some((key, record.clone())));
                    }
                }
                Some(ConfirmedEntry::Group(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// Whether the current version of an object was removed. In an archive that says nothing: earlier releases may
    /// have put such a record there.
    fn is_without_versions(&self, record: &Record) -> bool {
        record.kind() == Kind::Removed && self.prefix.space() == Keyspace::Objects
    }

    /// Whether the listing wants the current version, and this head is another record.
    fn hides_current(&self, record: &Record) -> bool {
        !self.markers
            && self.prefix.space() == Keyspace::Objects
            && (record.kind() == Kind::Removed || is_late(record))
    }

    /// Whether a key with such a head is an entry.
    fn shows(&self, record: &Record) -> bool {
        match record.kind() {
            Kind::Data | Kind::Lost => true,
            Kind::Marker => self.markers,
            Kind::Removed => self.markers && self.is_without_versions(record),
            Kind::Tombstone | Kind::Relocated | Kind::Moved => false,
        }
    }

    /// Takes pages until there is an entry, or no more pages.
    pub(crate) fn fill<'a>(
        &'a mut self,
        registers: &'a Registers,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let registers = &registers.for_records();
            while self.found.is_empty() {
                let Some(after) = self.next.take() else { return Ok(()) };
                if let Some(page) = self.agreed_page(registers, after.clone()).await? {
                    self.next = page.fingerprint.next.map(Some);
                    for entry in page.entries {
                        let key = entry.key.clone();
                        let taken = self.take_agreed(registers, entry).await;
                        or_skip((registers, self.skip_log.as_ref()), &key, taken).await?;
                    }
                    self.narrowed_to = PAGE_KEYS.min(2 * self.narrowed_to);
                    continue;
                }
                let pages = match self.pages(registers, after.clone()).await {
                    Ok(pages) => pages,
                    Err(error) => {
                        Box::pin(self.skip_failure(registers, after, error)).await?;
                        continue;
                    }
                };
                self.narrowed_to = PAGE_KEYS.min(2 * self.narrowed_to);
                // What is certain ends where the shortest page does.
                let ends = pages.iter().filter_map(|page| page.fingerprint.next.clone());
                let bound = ends.min_by(by_position);
                let merged = merge(pages, bound.as_ref());
                for (position, entries) in merged {
                    let settled = self.settle_entry(registers, position.clone(), entries).await;
                    or_skip((registers, self.skip_log.as_ref()), &position, settled).await?;
                }
                self.next = bound.map(Some);
            }
            Ok(())
        })
    }

    /// Takes an entry that R voting drives agree on.
    async fn take_agreed(&mut self, registers: &Registers, entry: ListEntry) -> Result<()> {
        let position = entry.position();
        let Some((slot, record)) = entry.certified_alone() else {
            return self.look_into(registers, position, vec![entry]).await;
        };
        let is_group = entry.group_bytes.is_some();
        if self.is_without_versions(record) && is_group || self.hides_current(record) {
            return self.look_into(registers, position, vec![entry]).await;
        }
        if record.kind() == Kind::Moved {
            return match is_group {
                true => self.look_into(registers, position, vec![entry]).await,
                false => {
                    self.found.push_back(ConfirmedEntry::Forwarded(position));
                    Ok(())
                }
            };
        }
        if self.shows(record) {
            self.found.push_back(match is_group {
                true => ConfirmedEntry::Group(position),
                false => ConfirmedEntry::Live(position, slot, record.clone()),
            });
        }
        Ok(())
    }

    /// Decides what one position of the merged pages is.
    async fn settle_entry(
        &mut self,
        registers: &Registers,
        position: Key,
        entries: Vec<ListEntry>,
    ) -> Result<()> {
        let needed = registers.sets().quorums(self.set).read;
        let agreed =
            entries.len() >= needed && entries.windows(2).all(|two| same(&two[0], &two[1]));
        match entries.first() {
            Some(first) if agreed => self.take_agreed(registers, first.clone()).await,
            _ => self.look_into(registers, position, entries).await,
        }
    }

    /// Finds out what a position is that the pages leave open.
    async fn look_into(
        &mut self,
        registers: &Registers,
        position: Key,
        entries: Vec<ListEntry>,
    ) -> Result<()> {
        if entries.iter().any(|entry| entry.group_bytes.is_some()) {
            if self.group_is_live(registers, &position, &entries).await? {
                self.found.push_back(ConfirmedEntry::Group(position));
            }
            return Ok(());
        }
        if self.seals == ShowForwarded::Always {
            let read = registers.read_key_here(self.set, &position).await?;
            if read.head().is_some_and(|(_, record)| record.kind() == Kind::Moved) {
                self.found.push_back(ConfirmedEntry::Forwarded(position));
                return Ok(());
            }
        }
        if let Some((slot, record)) = self.look_at(registers, &position).await? {
            self.found.push_back(ConfirmedEntry::Live(position, slot, record));
        }
        Ok(())
    }

    /// The key's head if it is an entry, or what is current where only that is asked for.
    pub(crate) async fn look_at(&self, registers: &Registers, key: &Key) -> Result<Option<Head>> {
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

    /// Whether the key with that head is anything to a group: one without versions is not.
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

    /// Whether any key under the common prefix is live: a witness, or else whatever is there.
    async fn group_is_live(
        &self,
        registers: &Registers,
        prefix: &Key,
        entries: &[ListEntry],
    ) -> Result<bool> {
        for entry in entries {
            if let Some((_, record)) = self.look_at(registers, &entry.key).await?
                && self.counts(registers, &entry.key, &record).await?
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

/// Whether two drives say the same of an entry.
pub(crate) fn same(one: &ListEntry, other: &ListEntry) -> bool {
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
fn merge(pages: Vec<ListPage>, bound: Option<&ListAfter>) -> BTreeMap<Key, Vec<ListEntry>> {
    let mut merged: BTreeMap<Key, Vec<ListEntry>> = BTreeMap::new();
    for entry in pages.into_iter().flat_map(|page| page.entries) {
        let position = entry.position();
        let certain = bound.is_none_or(|bound| position.as_bytes() <= after_bytes(bound));
        if certain {
            merged.entry(position).or_default().push(entry);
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
