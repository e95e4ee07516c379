//! Scans the versions on one erasure set. It lists a page of heads, then the noncurrent versions of those
//! keys. A version only moves from the head to its archive key, so this order cannot miss it.
//!
//! Archive keys whose object key is not in the first listing are dead. Within a key the head comes
//! first, then noncurrent versions, newest first. The null version has a fixed archive key and is
//! sorted in by its slot. A key with external ids is listed [`by_position`].

mod by_position;

use std::collections::{BTreeMap, VecDeque};

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::ListAfter;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex, Slot};
use basalt_net::reader::Head;
use basalt_sets::api::{ListVersions, ListedVersion, VersionsFrom};
use basalt_sets::error::Result;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::position::Position;
use basalt_sets::register::range::{ConfirmedEntry, LOOKUPS_IN_FLIGHT, Range, listed_object};
use basalt_sets::register::skipped::{SkippedItems, or_skip};
use basalt_sets::version::{
    Removal, VersionName, VersionSelector, archive_slot, archived_in, archives_of, generation_of,
    has_external_ids, is_null,
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use self::by_position::IndexedKey;
use crate::list::Lister;
use crate::list::merge::Source;

/// An entry that a scan yields.
pub(super) enum Entry {
    Version {
        key: Key,
        which: VersionSelector,
        slot: Slot,
        /// Only in a key with external ids.
        position: Option<Position>,
        record: Record,
        is_latest: bool,
    },
    /// A key whose versions another set has.
    Forwarded(Key),
    Group(Key),
}

impl Entry {
    /// Where the next page begins if this entry is the last of its page.
    pub(super) fn position(&self) -> VersionsFrom {
        match self {
            Self::Group(prefix) => VersionsFrom::Prefix(prefix.name_bytes()),
            Self::Forwarded(_) => unreachable!("it is looked up before"),
            Self::Version { key, position: Some(position), .. } => {
                VersionsFrom::Version(key.name_bytes(), position.marker())
            }
            // Also for the null version: the marker carries its slot, since it may be deleted
            // before the next page.
            Self::Version { key, slot, record, .. } => {
                let name = match record.lineage() {
                    // The key has no other version.
                    None => VersionName::Null,
                    Some(_) => VersionName::Id { slot: *slot, version: record.version() },
                };
                VersionsFrom::Version(key.name_bytes(), name)
            }
        }
    }

    pub(super) fn listed(self) -> ListedVersion {
        match self {
            Self::Group(prefix) => ListedVersion::CommonPrefix(prefix.name_bytes()),
            Self::Forwarded(_) => unreachable!("it is looked up before"),
            Self::Version { key, which, record, is_latest, .. } => ListedVersion::Version {
                object: listed_object(key.name_bytes(), &record),
                name: which.name(&record),
                is_latest,
                is_marker: record.kind() == Kind::Marker,
            },
        }
    }
}

/// The versions of one set under a prefix.
pub(super) struct Walk {
    pub(super) set: SetIndex,
    /// In the keyspace of objects.
    prefix: Key,
    page_keys: u32,
    /// How many entries the caller wants next.
    expected: usize,
    delimiter: Option<Bytes>,
    heads: Range,
    /// Heads whose versions are not listed yet.
    batch: VecDeque<ConfirmedEntry>,
    /// The existing versions that heads in the batch name as current, by archive key.
    named: BTreeMap<Key, Record>,
    /// The version keys of the keys in the batch.
    archives: Option<Archives>,
    /// The position after which the version keys of the next batch begin.
    passed: Option<ListAfter>,
    open: Option<OpenKey>,
    indexed: Option<IndexedKey>,
    ready: VecDeque<Entry>,
    skip_log: Option<SkippedItems>,
}

/// A peekable iterator over archive keys.
struct Archives {
    range: Range,
    /// The next version, with its object key and generation.
    next: Option<(Key, u32, VersionSelector, Slot, Record)>,
}

/// The key whose versions are being listed.
struct OpenKey {
    key: Key,
    /// The version that is the head, or was removed. Its version key is ignored.
    passed_over: VersionSelector,
    latest: Option<VersionSelector>,
    /// Only older versions are listed: older than the listed head, or than the start of the page.
    below: Slot,
    /// The null version, until its place is reached.
    null: Option<(Slot, Record)>,
}

impl Walk {
    pub(super) fn over(
        set: SetIndex,
        prefix: Key,
        after: Option<ListAfter>,
        page_keys: u32,
    ) -> Self {
        let heads = Range::from(set, prefix.clone(), after.clone()).with_markers();
        Self {
            set,
            prefix,
            page_keys,
            expected: page_keys as usize,
            delimiter: None,
            heads: heads.in_pages_of(page_keys + 1),
            batch: VecDeque::new(),
            named: BTreeMap::new(),
            archives: None,
            passed: after.map(|after| match after {
                ListAfter::Key(key) => ListAfter::Prefix(archives_of(&key)),
                ListAfter::Prefix(key) => ListAfter::Prefix(in_archives(&key)),
            }),
            open: None,
            indexed: None,
            ready: VecDeque::new(),
            skip_log: None,
        }
    }

    /// For a caller that probably needs only the first entries.
    pub(super) fn starting_small(self) -> Self {
        Self { heads: self.heads.starting_small(), expected: 8, ..self }
    }

    pub(super) async fn begin(
        lister: &Lister,
        set: SetIndex,
        incarnation: Incarnation,
        list: &ListVersions,
        skip_log: Option<&SkippedItems>,
    ) -> Result<Self> {
        let key = |name: &[u8]| Key::new(Keyspace::Objects, incarnation, name);
        let after = list.after.as_ref().map(|from| match from {
            VersionsFrom::Key(name) | VersionsFrom::Version(name, _) => ListAfter::Key(key(name)),
            VersionsFrom::Prefix(name) => ListAfter::Prefix(key(name)),
        });
        let mut walk = Self::over(set, key(&list.prefix), after, list.limit).starting_small();
        walk.delimiter = list.delimiter.clone();
        walk.heads = walk.heads.grouped_by(list.delimiter.clone()).skipping_failures(skip_log);
        walk.skip_log = skip_log.cloned();
        if let Some(VersionsFrom::Version(name, version)) = &list.after
            && lister.registers().place(&list.bucket, name).set == set
            && name.starts_with(&list.prefix)
        {
            let begun = walk.go_on_within(lister, key(name), *version).await;
            if or_skip((&lister.registers(), skip_log), &key(name), begun).await?.is_none() {
                (walk.open, walk.ready) = (None, VecDeque::new());
            }
        }
        Ok(walk)
    }

    /// The versions of a key with a forwarding record on `set`, read from the set where its log continues.
    pub(super) async fn of_key(
        lister: &Lister,
        set: SetIndex,
        key: Key,
        page_keys: u32,
        skip_log: Option<&SkippedItems>,
    ) -> Result<Self> {
        let (home, read) = lister.registers().read_following_moves(set, &key).await?;
        let mut walk = Self::over(home, key.clone(), None, page_keys);
        walk.heads = walk.heads.ended();
        if let Some(head) = read.head().filter(|(_, record)| is_entry(record)) {
            walk.open_key(lister, key.clone(), head, None).await?;
            if head.1.kind().is_version() {
                walk.emit_head(&key, head);
            }
            lister.registers().take_over_all(home, &archives_of(&key)).await?;
            let range = Range::all(home, archives_of(&key)).with_markers().with_forwarded();
            walk.archives = Some(Archives { range: range.skipping_failures(skip_log), next: None });
            if has_external_ids(&head.1) {
                Box::pin(walk.sort_open_key(lister, &key, head)).await?;
            }
        }
        Ok(walk)
    }

    /// Continues after a version of `key`. The version and the key may be gone, as when a client
    /// deletes what it lists. The position of a deleted null version is unknown, so
    /// then the whole key is listed.
    async fn go_on_within(
        &mut self,
        lister: &Lister,
        key: Key,
        version: VersionName,
    ) -> Result<()> {
        let read = lister.registers().read_key(self.set, &key).await?;
        let Some(head) = read.head().filter(|(_, record)| is_entry(record)) else { return Ok(()) };
        if has_external_ids(&head.1) {
            return Box::pin(self.open_indexed(lister, &key, head, Some(version))).await;
        }
        let null = match head.1.lineage() {
            Some(_) => {
                lister
                    .registers()
                    .noncurrent_version(
                        self.set,
                        &key,
                        head.0.generation,
                        VersionSelector::Null,
                        false,
                    )
                    .await?
            }
            None => None,
        };
        let null = null.and_then(|null| Some((null.archived?.slot(), null.record)));
        let below = match version {
            VersionName::Id { slot, .. } => Some(slot),
            VersionName::Foreign(_) => Some(Slot::default()),
            VersionName::Null if head.1.kind().is_version() && is_null(&head.1) => Some(head.0),
            VersionName::Null => null
                .as_ref()
                .map(|(slot, _)| Slot { generation: head.0.generation, sequence: slot.generation }),
        };
        // All that the key has now is newer than a version of an earlier generation.
        if below.is_some_and(|below| below.generation < head.0.generation) {
            return Ok(());
        }
        self.open_key(lister, key.clone(), head, below).await?;
        match below {
            Some(_) => {
                if let (Some(open), Some((slot, record))) = (&mut self.open, null) {
                    open.expect_null(slot, record);
                }
            }
            None if head.1.kind().is_version() => self.emit_head(&key, head),
            None => {}
        }
        lister.registers().take_over_all(self.set, &archives_of(&key)).await?;
        let after = below.map(|below| {
            ListAfter::Key(VersionSelector::Of(below).archive(&key, below.generation))
        });
        let range = Range::from(self.set, archives_of(&key), after).with_markers().with_forwarded();
        let range = range.in_pages_of(self.page_keys + 2).skipping_failures(self.skip_log.as_ref());
        self.archives = Some(Archives { range, next: None });
        Ok(())
    }

    pub(super) async fn next(&mut self, lister: &Lister) -> Result<Option<Entry>> {
        self.fill(lister).await?;
        Ok(self.ready.pop_front())
    }

    /// Continues until there is an entry or the scan has ended.
    async fn fill(&mut self, lister: &Lister) -> Result<()> {
        while self.ready.is_empty() {
            if self.indexed.is_some() {
                Box::pin(self.take_indexed(lister)).await?;
                continue;
            }
            if self.open.is_some() {
                self.take_archive(lister).await?;
                continue;
            }
            match self.batch.pop_front() {
                Some(ConfirmedEntry::Group(prefix)) => self.ready.push_back(Entry::Group(prefix)),
                Some(ConfirmedEntry::Forwarded(key, _)) => {
                    self.ready.push_back(Entry::Forwarded(key))
                }
                Some(ConfirmedEntry::Live(key, slot, record)) => {
                    let head = (slot, record);
                    let opened = self.open_key(lister, key.clone(), &head, None).await;
                    let opened =
                        or_skip((&lister.registers(), self.skip_log.as_ref()), &key, opened)
                            .await?;
                    if opened.is_some() && head.1.kind().is_version() {
                        self.emit_head(&key, &head);
                    }
                    if opened.is_some() && has_external_ids(&head.1) {
                        Box::pin(self.sort_open_key(lister, &key, &head)).await?;
                    }
                }
                None if !self.take_batch(lister).await? => return Ok(()),
                None => {}
            }
        }
        Ok(())
    }

    /// Fetches the next page of heads, and prepares the scan of their version keys.
    async fn take_batch(&mut self, lister: &Lister) -> Result<bool> {
        let registers = &lister.registers();
        self.heads.expect(self.expected);
        self.batch = self.heads.next_page(registers).await?;
        let Some(last) = self.batch.back() else { return Ok(false) };
        let passed = match last {
            ConfirmedEntry::Live(key, ..) | ConfirmedEntry::Forwarded(key, _) => archives_of(key),
            ConfirmedEntry::Group(prefix) => in_archives(prefix),
        };
        let after = self.passed.replace(ListAfter::Prefix(passed));
        let has_archives = |found: &ConfirmedEntry| match found {
            ConfirmedEntry::Live(_, _, record) => record.lineage().is_some(),
            ConfirmedEntry::Forwarded(..) | ConfirmedEntry::Group(_) => false,
        };
        if registers.assignment().await?.move_to(self.set).is_some() {
            let take_over = async |found: &ConfirmedEntry| {
                let taken = registers.take_over_all(self.set, &archives_of(found.key())).await;
                or_skip((registers, self.skip_log.as_ref()), found.key(), taken).await.map(drop)
            };
            let keys = stream::iter(self.batch.iter().filter(|found| has_archives(found)));
            keys.map(take_over).buffered(LOOKUPS_IN_FLIGHT).try_collect::<()>().await?;
        }
        let named = self.batch.iter().filter_map(|found| {
            let ConfirmedEntry::Live(key, slot, record) = found else { return None };
            Some((Removal::of(record)?.current?.archive(key, slot.generation), slot.generation))
        });
        self.named = registers.named_versions(self.set, named).await;
        let range = || {
            let range = Range::from(self.set, in_archives(&self.prefix), after);
            // Version keys may have moved since their heads were listed.
            let range = range.with_markers().with_forwarded_of(&self.heads);
            let range = range.grouped_by(self.delimiter.clone()).in_pages_of(self.page_keys + 2);
            let mut range = range.skipping_failures(self.skip_log.as_ref()).starting_small();
            range.expect(self.expected + 2);
            range
        };
        let wanted = self.batch.iter().any(has_archives);
        self.archives = wanted.then(|| Archives { range: range(), next: None });
        Ok(true)
    }

    async fn open_key(
        &mut self,
        lister: &Lister,
        key: Key,
        head: &Head,
        below: Option<Slot>,
    ) -> Result<()> {
        let (slot, record) = head;
        let mut open = OpenKey {
            key,
            passed_over: VersionSelector::of(*slot, record),
            latest: Some(VersionSelector::of(*slot, record)),
            below: below.map_or(slot.next(), |below| below.min(slot.next())),
            null: None,
        };
        if let Some(removal) = Removal::of(record) {
            open.passed_over = removal.which;
            let is_found = |named: &VersionSelector| {
                self.named.contains_key(&named.archive(&open.key, slot.generation))
            };
            open.latest = removal.current.filter(is_found);
            if open.latest.is_none() {
                let read = KeyRead::of_head(head.clone());
                let current =
                    lister.registers().version_to_read(self.set, &open.key, &read, false).await?;
                open.latest = current.map(|version| version.which);
            }
        }
        self.open = Some(open);
        Ok(())
    }

    fn emit_head(&mut self, key: &Key, (slot, record): &Head) {
        let which = VersionSelector::of(*slot, record);
        let slot = match which {
            VersionSelector::Of(slot) => slot,
            VersionSelector::Null => *slot,
        };
        let (key, record) = (key.clone(), record.clone());
        self.ready.push_back(Entry::Version {
            key,
            which,
            slot,
            position: None,
            record,
            is_latest: true,
        });
    }

    /// Takes the next version key of the open key, or closes that key.
    async fn take_archive(&mut self, lister: &Lister) -> Result<()> {
        let open = self.open.as_mut().expect("a key is open");
        let next = match &mut self.archives {
            Some(archives) => archives.next_of(lister, &open.key, open.below.generation).await?,
            None => None,
        };
        match next {
            Some((which, ..)) if open.passed_over == which => {}
            Some((VersionSelector::Null, slot, record)) => open.expect_null(slot, record),
            Some((VersionSelector::Of(of), _, record)) => {
                if open.null.as_ref().is_some_and(|(slot, _)| *slot > archive_slot(of)) {
                    self.ready.extend(open.emit_null());
                }
                if of < open.below {
                    self.ready.push_back(open.archived(VersionSelector::Of(of), of, record));
                }
            }
            None => {
                self.ready.extend(open.emit_null());
                self.open = None;
            }
        }
        Ok(())
    }
}

impl Source for Walk {
    type Entry = Entry;
    type Layer = Lister;

    fn set(&self) -> SetIndex {
        self.set
    }

    fn position(entry: &Entry) -> (&Key, bool) {
        match entry {
            Entry::Version { key, .. } | Entry::Forwarded(key) => (key, false),
            Entry::Group(prefix) => (prefix, true),
        }
    }

    async fn read(
        &mut self,
        lister: &Lister,
        count: usize,
        entries: &mut VecDeque<Entry>,
    ) -> Result<bool> {
        let wanted = entries.len() + count;
        self.expected = count;
        if let Some(archives) = &mut self.archives {
            archives.range.expect(count + 2);
        }
        while entries.len() < wanted {
            self.fill(lister).await?;
            if self.ready.is_empty() {
                return Ok(false);
            }
            entries.append(&mut self.ready);
        }
        Ok(true)
    }
}

impl OpenKey {
    fn archived(&self, which: VersionSelector, slot: Slot, record: Record) -> Entry {
        let (key, is_latest) = (self.key.clone(), self.latest == Some(which));
        Entry::Version { key, which, slot, position: None, record, is_latest }
    }

    /// Lists the noncurrent null version at its position.
    fn expect_null(&mut self, slot: Slot, record: Record) {
        if self.passed_over != VersionSelector::Null && slot < archive_slot(self.below) {
            self.null = Some((slot, record));
        }
    }

    fn emit_null(&mut self) -> Option<Entry> {
        let (slot, record) = self.null.take()?;
        // The slots of a version key begin with the slot of the object's key.
        let position = Slot { generation: self.below.generation, sequence: slot.generation };
        Some(self.archived(VersionSelector::Null, position, record))
    }
}

impl Archives {
    /// The next version key, if it belongs to `object`. Those of earlier keys and of other generations are skipped.
    async fn next_of(
        &mut self,
        lister: &Lister,
        object: &Key,
        generation: u32,
    ) -> Result<Option<(VersionSelector, Slot, Record)>> {
        loop {
            if self.next.is_none() {
                let Some((key, slot, record)) = self.range.next_slot(&lister.registers()).await?
                else {
                    return Ok(None);
                };
                let Some((of, which)) = archived_in(&key) else { continue };
                self.next = Some((of, generation_of(&key), which, slot, record));
            }
            match self.next.as_ref().map(|(of, ..)| of.cmp(object)) {
                Some(std::cmp::Ordering::Greater) => return Ok(None),
                Some(std::cmp::Ordering::Equal) => {
                    if let Some((_, of, which, slot, record)) = self.next.take()
                        && of == generation
                    {
                        return Ok(Some((which, slot, record)));
                    }
                }
                _ => self.next = None,
            }
        }
    }
}

/// Whether a key with that head has versions to report.
fn is_entry(record: &Record) -> bool {
    record.kind().is_version() || record.kind() == Kind::Removed
}

/// The same prefix in the keyspace of version keys.
fn in_archives(objects: &Key) -> Key {
    Key::new(Keyspace::Versions, objects.bucket(), objects.name())
}
