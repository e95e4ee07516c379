//! The memory budget of the index, and the loading of the rows that a step needs.
//!
//! | use | share of the limit |
//! |---|---|
//! | changes since the last checkpoint, with small payloads | checkpoint at 1/4, writes wait at 5/8 |
//! | recently used keys and payloads | 1/8, and hardly more entries than the drive has |
//! | checksum blocks of recent ranges | 1/16 |
//! | table of read copies | 1/16 |
//! | pieces being built, borrowed pages | 1/8 |
//! | page cache | the remainder |

use super::counts::Totals;
use super::rows::{payload_name, payload_of};
use super::{Index, KeyEntry, Payload, PayloadLocation, StoredPayload};
use crate::changes::ChangeLog;
use crate::encoding::MalformedEntry;
use crate::record::Record;
use crate::tree::cache::PinnedPages;
use crate::tree::memtable::Memtable;
use crate::tree::page::BODY_BYTES;
use crate::tree::piece::PieceLimits;
use crate::tree::scan::ROWS_AT_ONCE;
use crate::tree::{Row, Table, TreeLookupError};
use crate::units::{BLOCK_BYTES, Key, PayloadId};

/// The cache limit for recent keys, and separately for payloads. Further memory is better spent on
/// pages, which hold ten times as many.
const RECENT_BYTES_MAX: u64 = 128 << 20;
/// The cache entries allowed beyond the drive's key or payload count, because absent ones are cached too.
const ABSENT_MAX: u64 = 256;
/// The limit on changed rows, however much memory there is: they are looked up again when the drive opens.
const MEMTABLE_BYTES_MAX: u64 = 12 << 20;
const PIECE_BYTES: (u64, u64) = (256 << 10, 8 << 20);
/// The memory of a piece with no cached pages, and the overhead of a small payload.
const BYTES_OF_PIECE: u64 = 256;
const BYTES_OF_SMALL: u64 = 160;
/// The memory overhead of a shared allocation.
const SHARED_BYTES: usize = 48;
/// The number of cache entries that one eviction pass examines.
const LOOKED_AT_ONCE: usize = 1024;
/// The limits are checked after one change of a cached entry for each so many bytes of memory,
const BYTES_PER_UNCHECKED: u64 = 1 << 20;
/// and after this many at the latest.
const UNCHECKED_MAX: u64 = 16;

fn memory_of_key(key: &Key, entry: &KeyEntry) -> usize {
    key.as_bytes().len() + entry.state.encoded_bytes() + 2 * SHARED_BYTES
}

fn memory_of_payload(entry: &Payload) -> usize {
    let keys = entry.names.iter().chain(entry.held.as_ref().map(|held| &held.origin.key));
    keys.map(|key| key.as_bytes().len() + SHARED_BYTES).sum()
}

/// The rows that must be cached for a step.
#[derive(Clone, Copy, Default, Debug)]
pub struct RequiredRows<'a> {
    /// These keys, and the payloads that their records reference.
    pub keys: &'a [Key],
    /// For [`Index::digest`]: a settled record counts as complete without loading its payload's row.
    pub digests: &'a [Key],
    pub record: Option<&'a Record>,
    pub payloads: &'a [PayloadId],
}

impl<'a> RequiredRows<'a> {
    pub fn key(key: &'a Key) -> Self {
        Self { keys: std::slice::from_ref(key), ..Self::default() }
    }
    pub fn digest(key: &'a Key) -> Self {
        Self { digests: std::slice::from_ref(key), ..Self::default() }
    }
    pub fn record(record: &'a Record) -> Self {
        Self { record: Some(record), ..Self::default() }
    }
    pub fn payload(payload: &'a PayloadId) -> Self {
        Self::payloads(std::slice::from_ref(payload))
    }
    pub fn payloads(payloads: &'a [PayloadId]) -> Self {
        Self { payloads, ..Self::default() }
    }
}

impl Index {
    /// Caches the rows in `needs` until the next eviction, or reports the page that must be read
    /// first.
    pub fn load_rows(
        &mut self,
        needs: &RequiredRows<'_>,
        lent: &PinnedPages,
    ) -> Vec<TreeLookupError> {
        let mut lacks = Vec::new();
        self.load_each_row(needs, lent, &mut |lack| lacks.push(lack));
        lacks
    }

    /// As [`Self::load_rows`], if no page has to be read. Returns whether all rows were loaded.
    pub fn load_cached_rows(&mut self, needs: &RequiredRows<'_>) -> bool {
        let mut is_complete = true;
        self.load_each_row(needs, &PinnedPages::default(), &mut |_| is_complete = false);
        is_complete
    }

    fn load_each_row(
        &mut self,
        needs: &RequiredRows<'_>,
        lent: &PinnedPages,
        lacks: &mut dyn FnMut(TreeLookupError),
    ) {
        for key in needs.keys {
            if self.keys.renew(key) || self.load_key_row(key, lent, lacks) {
                self.load_payloads_of(key, lent, lacks);
            }
        }
        for key in needs.digests {
            let is_loaded = self.keys.renew(key) || self.load_key_row(key, lent, lacks);
            if is_loaded && !self.keys.recalled(key).state.is_settled() {
                self.load_payloads_of(key, lent, lacks);
            }
        }
        if let Some(record) = needs.record {
            for payload in record.payloads_on(self.set, self.position) {
                self.load_payload_row(payload, lent, lacks);
            }
        }
        for payload in needs.payloads {
            self.load_payload_row(*payload, lent, lacks);
        }
    }

    /// Loads the payloads that the records of a cached key reference.
    fn load_payloads_of(
        &mut self,
        key: &Key,
        lent: &PinnedPages,
        lacks: &mut dyn FnMut(TreeLookupError),
    ) {
        let mut missing = Vec::new();
        for record in self.keys.recalled(key).state.records() {
            for payload in record.payloads_on(self.set, self.position) {
                if !self.payloads.renew(&payload) {
                    missing.push(payload);
                }
            }
        }
        for payload in missing {
            self.load_payload_row(payload, lent, lacks);
        }
    }

    /// Caches a key that is not cached. Returns whether it could.
    #[inline(never)]
    fn load_key_row(
        &mut self,
        key: &Key,
        lent: &PinnedPages,
        lacks: &mut dyn FnMut(TreeLookupError),
    ) -> bool {
        let decode = |value: &[u8]| self.encryption.decode(key, value);
        let mut subject = Table::Keys.subject(key.as_bytes());
        let mut found = self.tree.get(&subject, lent, decode);
        if matches!(found, Ok(None)) {
            subject[0] = Table::Spent as u8;
            found = self.tree.get(&subject, lent, decode);
        }
        let Ok(state) = found.map_err(lacks) else { return false };
        let entry = KeyEntry::stored(state.unwrap_or_default());
        self.changes_unchecked += 1;
        let bytes = memory_of_key(key, &entry);
        self.keys.add(key, entry, bytes);
        true
    }

    #[inline(never)]
    fn load_payload_row(
        &mut self,
        payload: PayloadId,
        lent: &PinnedPages,
        lacks: &mut dyn FnMut(TreeLookupError),
    ) {
        if self.payloads.renew(&payload) {
            return;
        }
        let subject = Table::Payloads.subject(&payload_name(payload));
        let found = self.tree.get(&subject, lent, |value| self.decode(payload, value));
        if let Ok(entry) = found.map(Option::unwrap_or_default).map_err(lacks) {
            self.changes_unchecked += 1;
            let bytes = memory_of_payload(&entry);
            self.payloads.add(&payload, entry, bytes);
        }
    }

    /// The payload in a row, or `None` if the row is deleted.
    pub fn payload_in(&self, row: Row<'_>) -> Result<Option<(PayloadId, Payload)>, MalformedEntry> {
        let payload = payload_of(row)?;
        row.value.map(|value| Ok((payload, self.decode(payload, value)?))).transpose()
    }

    /// While a drive opens, a payload in the journal has no bytes until its entry is replayed.
    fn decode(&self, payload: PayloadId, value: &[u8]) -> Result<Payload, MalformedEntry> {
        let mut entry = Payload::decode(payload, value)?;
        if let Some(StoredPayload {
            place: PayloadLocation::Journal { bytes, .. }, mutation, ..
        }) = &mut entry.held
            && let Some(super::JournaledShard { mutation: by, shard, .. }) =
                self.in_journal.get(&payload)
        {
            (*mutation, *bytes) = (*by, shard.bytes.clone());
        }
        let fits = entry.stored().is_none_or(|stored| self.regions.have(stored));
        fits.then_some(entry).ok_or(MalformedEntry("extent"))
    }

    #[inline]
    pub(super) fn keep_key(&mut self, key: &Key, entry: KeyEntry) {
        let bytes = memory_of_key(key, &entry);
        self.changes_unchecked += 1;
        self.keys.keep(key, entry, bytes);
    }

    pub(super) fn keep_payload(&mut self, payload: PayloadId, entry: Payload) {
        let bytes = memory_of_payload(&entry);
        self.changes_unchecked += 1;
        self.payloads.keep(&payload, entry, bytes);
    }

    /// Evicts entries beyond the limit. Only cached entries track their mutation, so it must be
    /// `durable` before eviction.
    #[inline]
    pub fn make_room(&mut self, durable: u64) {
        let tolerated = (self.memory_limit / BYTES_PER_UNCHECKED).min(UNCHECKED_MAX);
        if !self.is_within_limit || self.changes_unchecked > tolerated {
            self.evict(durable);
        }
    }

    fn evict(&mut self, durable: u64) {
        self.changes_unchecked = 0;
        let Totals { keys, held, .. } = self.counts.totals();
        let recent = ((self.memory_limit / 16).min(RECENT_BYTES_MAX), keys.max(held) + ABSENT_MAX);
        let mut is_beyond = self.keys.shrink_to(recent, LOOKED_AT_ONCE, |entry| {
            entry.mutation <= durable && entry.outdated_rows.is_none()
        });
        if is_beyond {
            // The next call can then evict these keys.
            self.write_deferred_rows();
        }
        is_beyond |= self.payloads.shrink_to(recent, LOOKED_AT_ONCE, |entry| {
            entry.held.as_ref().is_none_or(|held| held.mutation <= durable)
        });
        is_beyond |= self.checksums.shrink_to((recent.0, u64::MAX), LOOKED_AT_ONCE, |_| true);
        let usable = self.memory_limit - self.memory_limit / 8;
        let for_pages = usable.saturating_sub(self.bytes_beside_pages());
        is_beyond |= self.tree.cache_mut().shrink_to(for_pages, LOOKED_AT_ONCE);
        // The page cache can grow once a frozen memtable is released, so the limits must be recomputed.
        self.is_within_limit = !is_beyond && self.tree.frozen().is_none();
    }

    /// Bytes of memory that the index may take.
    pub fn memory_limit(&self) -> u64 {
        self.memory_limit
    }

    /// The approximate memory use of the index, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes_beside_pages() + self.tree.cache().bytes()
    }

    /// Counts the table of read copies, so that the page cache leaves room for it.
    pub(crate) fn set_read_copy_memory(&mut self, bytes: u64) {
        self.is_within_limit &= bytes <= self.read_copy_memory;
        self.read_copy_memory = bytes;
    }

    fn bytes_beside_pages(&self) -> u64 {
        let pieces = self.tree.runs().piece_count() as u64 * BYTES_OF_PIECE;
        let recent = self.keys.bytes() + self.payloads.bytes() + self.checksums.bytes();
        let tracked =
            self.counts.memory_bytes() + self.changes.as_ref().map_or(0, ChangeLog::memory_bytes);
        self.changed_bytes() + recent + pieces + tracked + self.read_copy_memory
    }

    /// The memory of the changes that a checkpoint has yet to write. They take no more space on the
    /// drive, except for mirrors.
    #[inline]
    pub fn changed_bytes(&self) -> u64 {
        let small = self.in_journal_bytes + self.in_journal.len() as u64 * BYTES_OF_SMALL;
        small
            + self.deferred.bytes()
            + self.tree.memtables().map(Memtable::memory_bytes).sum::<u64>()
    }

    /// The most that the next checkpoint writes.
    #[inline]
    pub fn checkpoint_bytes(&self) -> u64 {
        let changed = self.changed_bytes();
        changed + u64::from(self.has_mirrors()) * (changed - self.in_journal_bytes)
    }

    #[inline]
    fn changed_bytes_due(&self) -> u64 {
        (self.memory_limit / 4).max(self.regions.journal.length.bytes() / 8)
    }

    #[inline]
    pub fn wants_checkpoint(&self) -> bool {
        self.changed_bytes() > self.changed_bytes_due()
            || self.tree.memtable().memory_bytes() > MEMTABLE_BYTES_MAX
    }

    /// Whether further changes should wait for a checkpoint.
    #[inline]
    pub fn is_overfull(&self) -> bool {
        self.changed_bytes() > self.changed_bytes_due() / 2 * 5
    }

    /// Rows per scan batch. With very little memory, a few deleted rows are enough for a gap and a
    /// skip.
    pub fn rows_at_once(&self) -> usize {
        (self.memory_limit / BLOCK_BYTES as u64).clamp(2, ROWS_AT_ONCE as u64) as usize
    }

    /// The size limits of a piece, which is built in memory. With very little memory, a few keys
    /// exercise every tree structure.
    pub fn shape(&self) -> PieceLimits {
        let (limit, (least, most)) = (self.memory_limit, PIECE_BYTES);
        let bytes = (limit / 32).clamp(least.min(limit), most);
        let blocks = (bytes / BLOCK_BYTES as u64).min(self.regions.segment_length.0 / 4);
        let leaf_bytes = (limit / 4).clamp(512, BODY_BYTES as u64) as usize;
        PieceLimits { leaf_bytes, piece_blocks: blocks.max(5) as u32 }
    }
}
