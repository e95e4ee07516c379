//! Scans a key range of one erasure set, page by page, under the same quorum rule as a single read.
//!
//! One drive returns a page in key order and the others of a read quorum return its fingerprint. If
//! they differ, all return pages, which [`confirm`] compares. A page that ends early (at its limit,
//! or after many tombstones) bounds the comparison. A short page never means the end.

use std::collections::VecDeque;

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::ListAfter;
use basalt_engine::units::{Key, SetIndex, Slot};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::skipped::{SkippedItems, or_skip};
use crate::api::{Listed, ListedObject, StorageClass};
use crate::error::Result;
use crate::format::envelope::envelope_of;
use crate::format::metadata::decode_checksums;
use crate::format::minio_stub::MinioStub;
use crate::format::tier_stub::tier_of;

mod confirm;
mod named_versions;
mod pages;
mod skipping;

/// Keys per request to a drive: one more than a client's page, to detect truncation.
pub(crate) const PAGE_KEYS: u32 = 1001;
/// The most concurrent reads of single keys, for keys on which the drives' pages disagree.
pub const LOOKUPS_IN_FLIGHT: usize = 32;

/// A confirmed listing entry.
pub enum ConfirmedEntry {
    /// A key with its head, or with its current version if the head only points to that.
    Live(Key, Slot, Record),
    /// A key whose log continues on another set, with its forwarding record.
    Forwarded(Key, Record),
    Group(Key),
}

impl ConfirmedEntry {
    /// The key, or the common prefix.
    pub fn key(&self) -> &Key {
        match self {
            Self::Live(key, ..) | Self::Forwarded(key, _) | Self::Group(key) => key,
        }
    }

    pub fn listed(self) -> Listed {
        match self {
            Self::Group(prefix) => Listed::CommonPrefix(prefix.name_bytes()),
            Self::Live(key, _, record) => Listed::Object(listed_object(key.name_bytes(), &record)),
            Self::Forwarded(..) => unreachable!("it was looked up"),
        }
    }
}

pub fn listed_object(key: Bytes, record: &Record) -> ListedObject {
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
    /// Only while partitions are moving, or once the assignment's number differs from this one,
    /// which is recorded at the first page.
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
    /// Set for a background job, which skips keys that cannot be listed or read.
    skip_log: Option<SkippedItems>,
    /// A temporary limit on the keys per page, which doubles with each page. It is lowered after a
    /// page has failed.
    narrowed_to: u32,
    /// Where the next page begins; `None` at the end.
    next: Option<Option<ListAfter>>,
    found: VecDeque<ConfirmedEntry>,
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

    /// Includes the keys that have moved since `earlier` began, for a follow-up scan of one
    /// listing.
    pub fn with_forwarded_of(self, earlier: &Self) -> Self {
        Self { seals: earlier.seals, ..self }
    }

    pub fn grouped_by(self, delimiter: Option<Bytes>) -> Self {
        Self { delimiter, ..self }
    }

    /// With `skip_log`, keys that cannot be listed or read are left out, and noted there.
    pub fn skipping_failures(self, skip_log: Option<&SkippedItems>) -> Self {
        Self { skip_log: skip_log.cloned(), ..self }
    }

    /// Marks the range as exhausted.
    pub fn ended(self) -> Self {
        Self { next: None, ..self }
    }

    pub fn set(&self) -> SetIndex {
        self.set
    }

    pub fn has_more(&self) -> bool {
        self.next.is_some()
    }

    pub fn in_pages_of(self, keys: u32) -> Self {
        Self { page_keys: keys.min(PAGE_KEYS), ..self }
    }

    /// The first page has the size given to [`Self::expect`], and later pages double it.
    pub fn starting_small(self) -> Self {
        Self { narrowed_to: 1, ..self }
    }

    /// Raises the temporary page limit to `count`, the number of entries that the caller still
    /// needs.
    pub fn expect(&mut self, count: usize) {
        self.narrowed_to = self.narrowed_to.max(count.min(PAGE_KEYS as usize) as u32);
    }

    /// The entries of the next non-empty page, with no gaps up to its last entry. Empty at the end.
    pub async fn next_page(&mut self, registers: &Registers) -> Result<VecDeque<ConfirmedEntry>> {
        self.fill(registers).await?;
        Ok(std::mem::take(&mut self.found))
    }

    /// The next live key and its record, for ranges without a delimiter.
    pub async fn next(&mut self, registers: &Registers) -> Result<Option<(Key, Record)>> {
        Ok(self.next_slot(registers).await?.map(|(key, _, record)| (key, record)))
    }

    /// Like [`Self::next`], but also returns the record's slot. Common prefixes are skipped.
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
                Some(ConfirmedEntry::Forwarded(key, _)) => {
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

    /// Like [`Self::next`], but stays on this set: a moved key is returned with its forwarding
    /// record.
    pub async fn next_here(&mut self, registers: &Registers) -> Result<Option<(Key, Record)>> {
        loop {
            self.fill(registers).await?;
            match self.found.pop_front() {
                Some(ConfirmedEntry::Live(key, _, record)) => return Ok(Some((key, record))),
                Some(ConfirmedEntry::Forwarded(key, _)) => {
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

    /// The next key that its page lists with a forwarding record. That may have been replaced since.
    pub async fn next_forwarded(&mut self, registers: &Registers) -> Result<Option<(Key, Record)>> {
        loop {
            self.fill(registers).await?;
            match self.found.pop_front() {
                Some(ConfirmedEntry::Forwarded(key, record)) => return Ok(Some((key, record))),
                Some(ConfirmedEntry::Live(..) | ConfirmedEntry::Group(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// Fetches pages until one has an entry or the range ends.
    fn fill<'a>(&'a mut self, registers: &'a Registers) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let registers = &registers.for_records();
            while self.found.is_empty() {
                let Some(after) = self.next.take() else { return Ok(()) };
                let (findings, end) = match self.agreed_page(registers, after.clone()).await? {
                    Some(page) => (self.findings_of_agreed(page.entries), page.fingerprint.next),
                    None => match self.pages(registers, after.clone()).await {
                        Ok(pages) => Box::pin(self.compare(registers, pages)).await,
                        Err(error) => {
                            Box::pin(self.skip_failure(registers, after, error)).await?;
                            continue;
                        }
                    },
                };
                self.found = self.confirm(registers, findings).await?;
                self.next = end.map(Some);
                self.narrowed_to = PAGE_KEYS.min(2 * self.narrowed_to);
            }
            Ok(())
        })
    }
}
