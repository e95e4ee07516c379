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

use smallvec::SmallVec;

use super::counts::Totals;
use super::rows::{payload_name, payload_of};
use super::{Index, KeyEntry, Payload, PayloadLocation, StoredPayload};
use crate::acceptor::KeyState;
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
        let (set, position, mut lacks) = (self.set, self.position, Vec::new());
        let mut named: SmallVec<PayloadId, 4> = SmallVec::new();
        let mut name =
            |record: &Record| record.payloads_on(set, position).for_each(|it| named.push(it));
        needs.record.into_iter().for_each(&mut name);
        for (keys, is_digest) in [(needs.keys, false), (needs.digests, true)] {
            for key in keys {
                match self.load_key_row(key, lent) {
                    Ok(state) if is_digest && state.is_settled() => {}
                    Ok(state) => state.records().for_each(&mut name),
                    Err(lack) => lacks.push(lack),
                }
            }
        }
        for payload in named.iter().chain(needs.payloads) {
            if let Err(lack) = self.load_payload_row(*payload, lent) {
                lacks.push(lack);
            }
        }
        lacks
    }

    /// As [`Self::load_rows`], if no page has to be read. Returns whether all rows were loaded.
    pub fn load_cached_rows(&mut self, needs: &RequiredRows<'_>) -> bool {
        self.load_rows(needs, &PinnedPages::default()).is_empty()
    }

    fn load_key_row(
        &mut self,
        key: &Key,
        lent: &PinnedPages,
    ) -> Result<&KeyState, TreeLookupError> {
        if !self.keys.renew(key) {
            let decode = |value: &[u8]| self.encryption.decode(key, value);
            let get = |table: Table| self.tree.get(&table.subject(key.as_bytes()), lent, decode);
            let state = match get(Table::Keys)? {
                Some(state) => state,
                None => get(Table::Spent)?.unwrap_or_default(),
            };
            self.keep_key(key, KeyEntry::stored(state));
        }
        Ok(&self.keys.recalled(key).state)
    }

    fn load_payload_row(
        &mut self,
        payload: PayloadId,
        lent: &PinnedPages,
    ) -> Result<(), TreeLookupError> {
        if !self.payloads.renew(&payload) {
            let subject = Table::Payloads.subject(&payload_name(payload));
            let found = self.tree.get(&subject, lent, |value| self.decode(payload, value))?;
            self.keep_payload(payload, found.unwrap_or_default());
        }
        Ok(())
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

    pub(super) fn keep_key(&mut self, key: &Key, entry: KeyEntry) {
        let bytes = key.as_bytes().len() + entry.state.encoded_bytes() + 2 * SHARED_BYTES;
        self.is_within_limit = false;
        self.keys.keep(key, entry, bytes);
    }

    pub(super) fn keep_payload(&mut self, payload: PayloadId, entry: Payload) {
        let keys = entry.names.iter().chain(entry.held.as_ref().map(|held| &held.origin.key));
        let bytes = keys.map(|key| key.as_bytes().len() + SHARED_BYTES).sum();
        self.is_within_limit = false;
        self.payloads.keep(&payload, entry, bytes);
    }

    /// Evicts entries beyond the limit. Only cached entries track their mutation, so it must be
    /// `durable` before eviction.
    pub fn make_room(&mut self, durable: u64) {
        if self.is_within_limit {
            return;
        }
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
