//! A drive's index of keys and payloads, stored as [`rows`] of a [`crate::tree`]. The caller loads
//! the rows that a call needs beforehand, with no `await` in between ([`memory`]).
//!
//! The index is synchronous state. The drive makes its changes durable and delays replies until
//! then. Keys and payloads change only through [`Index::update`] and the methods below, which
//! update all derived data in the same step. No operation needs a full scan, except [`audit`],
//! which verifies the derived data:
//! - the unsettled keys, and the keys with pending work;
//! - the records that reference each payload, across all keys. A record references the payloads of
//!   which this drive holds a shard. A `Relocated` record references none: its payloads belong to
//!   another key's records;
//! - the orphans, which are stored payloads that no record references. Relocated payloads are
//!   tracked separately: those whose key assigns them to another key, which references them
//!   elsewhere or through a manifest, and those that a manifest of their own key lists. If that key
//!   is not cached, they count as orphans until the orphans are requested;
//! - the payloads in each segment;
//! - the totals ([`counts`]).
//!
//! When a payload's last referencing record is dropped, the payload is freed if that record was
//! decided and is superseded by a settled or trimmed one. Otherwise (its operation lost the slot or
//! may still be decided in another, or the payload was relocated) it becomes an orphan, which the
//! layer above frees after proving it unused. It also becomes an orphan if the record may be a
//! noncurrent version under a separate key that this drive has not learned.

pub mod audit;
mod checksum_cache;
pub mod counts;
pub mod journal_overlay;
mod key_rows;
pub mod list;
pub mod memory;
pub mod range;
mod references;
mod replay;
mod row_cache;
pub mod rows;
mod state_encryption;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use smallvec::SmallVec;

use crate::acceptor::KeyState;
use crate::changes::ChangeLog;
use crate::format::StoredLocation;
use crate::record::Record;
use crate::request::{Digest, SmallShard};
use crate::superblock::Regions;
use crate::tree::memtable::Memtable;
use crate::tree::{Table, Tree};
use crate::units::{BLOCK_BYTES, Incarnation, Key, Keyspace, PayloadId, SetIndex};
use checksum_cache::ChecksumCache;
use counts::Counts;
use key_rows::{DeferredKeys, KeyRows};
use references::{may_be_kept, names, superseding};
use row_cache::RowCache;
use rows::{SecondaryRows, payload_name};
use state_encryption::StateEncryption;

pub use references::marks_relocated;
pub use rows::{Payload, PayloadLocation, StoredPayload};

struct KeyEntry {
    /// Empty if the key is absent.
    state: KeyState,
    /// The last mutation of the state that a reply has to wait for.
    mutation: u64,
    /// The rows that the tree has, while those of `state` are deferred ([`key_rows`]).
    outdated_rows: Option<KeyRows>,
}

impl KeyEntry {
    /// An entry for a durable state that was loaded from the tree.
    fn stored(state: KeyState) -> Self {
        Self { state, mutation: 0, outdated_rows: None }
    }
}

/// Payloads that a change removed from the index and whose space must be freed.
pub type FreedPayloads = Vec<(PayloadId, StoredPayload)>;

/// The result of changing a key.
pub struct KeyUpdate<T> {
    pub result: T,
    pub changed: bool,
    pub freed: FreedPayloads,
}

/// A small shard that only the journal holds.
pub struct JournaledShard {
    pub mutation: u64,
    pub shard: SmallShard,
    /// Whether it is to be packed twice.
    pub is_mirrored: bool,
}

impl JournaledShard {
    fn packed_bytes(&self) -> u64 {
        crate::format::packed_bytes(self.shard.bytes.len() as u64, self.is_mirrored)
    }
}

pub struct Index {
    set: SetIndex,
    position: u8,
    regions: Regions,
    /// Only the index sets rows. Other modules write and merge the tree's runs, and read its pages.
    pub tree: Tree,
    pub counts: Counts,
    /// `None` until the first request for changes.
    pub changes: Option<ChangeLog>,
    pub encryption: StateEncryption,
    keys: RowCache<Key, KeyEntry>,
    deferred: DeferredKeys,
    payloads: RowCache<PayloadId, Payload>,
    checksums: ChecksumCache,
    /// Payloads whose only place is the journal, with the mutations that put them there; and their bytes.
    in_journal: BTreeMap<PayloadId, JournaledShard>,
    in_journal_bytes: u64,
    /// Stored payloads that were found corrupt. They are kept, but treated as missing. A restart
    /// clears this set.
    marked_corrupt: BTreeSet<PayloadId>,
    memory_limit: u64,
    /// The part of `memory_limit` that the table of read copies uses.
    read_copy_memory: u64,
    /// Whether the last eviction got within `memory_limit`, and how many entries were cached since.
    is_within_limit: bool,
    changes_unchecked: u64,
    /// A scratch buffer for the value of a row.
    value: Vec<u8>,
}

impl Index {
    /// The index in `tree` of the drive at `position` of set `set`, whose counts are still to be read back.
    pub fn new(
        set: SetIndex,
        position: u8,
        regions: Regions,
        tree: Tree,
        memory_limit: u64,
    ) -> Self {
        Self {
            set,
            position,
            regions,
            counts: Counts::default(),
            changes: None,
            encryption: StateEncryption::default(),
            keys: RowCache::new(tree.salt()),
            deferred: DeferredKeys::default(),
            payloads: RowCache::new(tree.salt()),
            checksums: RowCache::new(tree.salt()),
            read_copy_memory: 0,
            tree,
            in_journal: BTreeMap::new(),
            in_journal_bytes: 0,
            marked_corrupt: BTreeSet::new(),
            memory_limit,
            is_within_limit: false,
            changes_unchecked: 0,
            value: Vec::new(),
        }
    }

    #[inline]
    pub fn key(&self, key: &Key) -> Option<&KeyState> {
        Some(&self.keys.recalled(key).state).filter(|state| !state.is_empty())
    }

    /// The mutation that a reply about `key` waits for. Uncached keys are durable.
    pub fn mutation_of(&self, key: &Key) -> u64 {
        self.keys.get(key).map_or(0, |entry| entry.mutation)
    }

    /// A reply about `key` waits for `mutation` from now on.
    pub fn set_mutation(&mut self, key: &Key, mutation: u64) {
        let entry = self.keys.recalled_mut(key);
        entry.mutation = entry.mutation.max(mutation);
    }

    /// Changes the state of `key` and updates all derived data.
    pub fn update<T>(
        &mut self,
        key: &Key,
        change: impl FnOnce(&mut KeyState) -> T,
    ) -> KeyUpdate<T> {
        let before = &self.keys.recalled(key).state;
        let mut state = before.clone();
        let result = change(&mut state);
        if *before == state {
            return KeyUpdate { result, changed: false, freed: FreedPayloads::new() };
        }
        if let Some(rule) = state.violated_invariant(before) {
            panic!("{rule}: {key:?} would become {state:?} after {before:?}");
        }
        KeyUpdate { result, changed: true, freed: self.replace(key, state) }
    }

    /// Removes the key. Its payloads become orphans.
    pub fn purge(&mut self, key: &Key) -> FreedPayloads {
        self.replace(key, KeyState::default())
    }

    fn replace(&mut self, key: &Key, state: KeyState) -> FreedPayloads {
        let old = &self.keys.recalled(key).state;
        if old.records().eq(state.records()) {
            self.set_key(key, state);
            return FreedPayloads::new();
        }
        self.encryption.note_other_records(key);
        if self.named_by(old).next().is_none() {
            // The change drops no references.
            let added: SmallVec<PayloadId, 2> = self.named_by(&state).collect();
            self.set_key(key, state);
            self.add_references(key, &added);
            return FreedPayloads::new();
        }
        let before = names(old, self.set, self.position);
        let after = names(&state, self.set, self.position);
        // A multipart completion may have chosen a part that was overwritten afterwards, so the
        // layer above decides whether the part's payload is still needed.
        let superseding = superseding(old, &state).filter(|_| key.space() != Keyspace::Parts);
        self.set_key(key, state);
        let mut added: SmallVec<PayloadId, 2> =
            after.iter().flat_map(|named| named.payloads.iter().copied()).collect();
        let mut freed = FreedPayloads::new();
        for named in &before {
            let superseded = superseding.is_some_and(|slot| named.slot < slot);
            let decided =
                named.certified && superseded && !may_be_kept(key, named, &before, &after);
            for &payload in &named.payloads {
                match added.iter().position(|other| *other == payload) {
                    Some(stays) => drop(added.swap_remove(stays)),
                    None => freed.extend(Some(payload).zip(self.unname(payload, key, decided))),
                }
            }
        }
        self.add_references(key, &added);
        freed
    }

    fn add_references(&mut self, key: &Key, payloads: &[PayloadId]) {
        for payload in payloads {
            self.change_payload(*payload, |entry| entry.names.push(key.clone()));
        }
    }

    /// Changes the entry of `payload` and updates all derived data.
    fn change_payload<T>(
        &mut self,
        payload: PayloadId,
        change: impl FnOnce(&mut Payload) -> T,
    ) -> T {
        let mut entry = self.payload(payload).clone();
        let result = change(&mut entry);
        self.set_payload(payload, entry);
        result
    }

    fn set_payload(&mut self, payload: PayloadId, mut entry: Payload) {
        let unnamed = entry.held.as_ref().filter(|_| entry.names.is_empty());
        entry.is_relocated =
            unnamed.is_some_and(|held| entry.is_relocated || self.is_marked_relocated(held));
        let old = self.payloads.recalled(&payload);
        self.value.clear();
        entry.encode(payload, &mut self.value);
        let value = (!entry.is_empty()).then_some(&self.value[..]);
        self.tree.set(&Table::Payloads.subject(&payload_name(payload)), !old.is_empty(), value);
        let marks = |entry: &Payload| entry.marks(payload, &self.regions);
        set_marks(&mut self.tree, &marks(old), &marks(&entry));
        self.counts.change_payload(&self.regions, old, &entry);
        if old.stored() != entry.stored() {
            self.checksums.invalidate(payload, old.stored());
        }
        if old.held.is_some()
            && old.stored().is_none()
            && let Some(journaled) = self.in_journal.remove(&payload)
        {
            self.in_journal_bytes -= journaled.packed_bytes();
        }
        match &entry.held {
            Some(StoredPayload {
                place: PayloadLocation::Journal { checksum, bytes },
                mutation,
                origin,
            }) => {
                let shard = SmallShard { checksum: *checksum, bytes: bytes.clone() };
                let is_mirrored = self.mirrors_payloads_of(&origin.key);
                let journaled = JournaledShard { mutation: *mutation, shard, is_mirrored };
                self.in_journal_bytes += journaled.packed_bytes();
                self.in_journal.insert(payload, journaled);
            }
            Some(_) => {}
            None => drop(self.marked_corrupt.remove(&payload)),
        }
        self.keep_payload(payload, entry);
    }

    /// Removes one of `key`'s references to `payload`. Returns the stored payload if that frees it.
    fn unname(&mut self, payload: PayloadId, key: &Key, decided: bool) -> Option<StoredPayload> {
        self.change_payload(payload, |entry| {
            let name = entry.names.iter().position(|name| name == key).expect("it was named");
            entry.names.remove(name);
            entry.held.take_if(|_| decided && entry.names.is_empty())
        })
    }

    /// Whether the key under which `payload` was staged is cached and shows that the payload
    /// belongs to another key or may be in a manifest. Its noncurrent versions may show this too.
    pub fn is_relocated(&self, payload: PayloadId) -> bool {
        self.held(payload).is_some_and(|held| self.is_marked_relocated(held))
    }

    fn is_marked_relocated(&self, StoredPayload { origin, .. }: &StoredPayload) -> bool {
        self.keys
            .get(&origin.key)
            .is_some_and(|entry| marks_relocated(&entry.state, origin.operation))
    }

    /// Records that `payload` was relocated, so that the key which shows this need not stay cached.
    pub fn note_relocated(&mut self, payload: PayloadId) {
        if !self.payload(payload).is_relocated {
            self.change_payload(payload, |entry| entry.is_relocated = true);
        }
    }

    /// The key prefix of the noncurrent versions of `key`, if it can have any.
    pub fn noncurrent_key_prefix(&self, key: &Key) -> Option<Key> {
        let has_some = |state: &KeyState| state.records().any(|record| record.lineage().is_some());
        let wanted = key.space() == Keyspace::Objects && self.key(key).is_some_and(has_some);
        let prefix = || Key::new(Keyspace::Versions, key.bucket(), &[key.name(), &[0]].concat());
        wanted.then(prefix)
    }

    pub fn payload(&self, payload: PayloadId) -> &Payload {
        self.payloads.recalled(&payload)
    }
    pub fn held(&self, payload: PayloadId) -> Option<&StoredPayload> {
        self.payload(payload).held.as_ref()
    }
    /// The payload, if stored and not marked corrupt.
    pub fn sound(&self, payload: PayloadId) -> Option<&StoredPayload> {
        self.held(payload).filter(|_| !self.is_marked_corrupt(payload))
    }
    pub fn is_marked_corrupt(&self, payload: PayloadId) -> bool {
        self.marked_corrupt.contains(&payload)
    }
    /// Marks the payload corrupt. Returns whether it is stored and was not marked before.
    pub fn mark_corrupt(&mut self, payload: PayloadId) -> bool {
        self.checksums.invalidate(payload, self.payloads.recalled(&payload).stored());
        self.held(payload).is_some() && self.marked_corrupt.insert(payload)
    }
    pub fn is_named(&self, payload: PayloadId) -> bool {
        !self.payload(payload).names.is_empty()
    }

    /// Records `payload` as stored and returns the entry it replaces.
    pub fn hold(&mut self, payload: PayloadId, held: StoredPayload) -> Option<StoredPayload> {
        self.marked_corrupt.remove(&payload);
        self.change_payload(payload, |entry| entry.held.replace(held))
    }

    /// Frees `payload`, which no record may reference (I13).
    pub fn free(&mut self, payload: PayloadId) -> Option<StoredPayload> {
        assert!(!self.is_named(payload), "payload {payload} is to be freed, and a record names it");
        self.change_payload(payload, |entry| entry.held.take())
    }

    /// The payload that mutation `mutation` put into the journal now is stored at `stored`. Returns
    /// whether it was still there.
    pub fn repack(&mut self, payload: PayloadId, mutation: u64, stored: StoredLocation) -> bool {
        let found = self.in_journal.get(&payload).filter(|it| it.mutation == mutation);
        let Some(JournaledShard { shard, .. }) = found else { return false };
        let is_same = matches!(stored, StoredLocation::Packed { checksum, bytes, .. }
            if checksum == shard.checksum && bytes as usize == shard.bytes.len());
        assert!(is_same, "payload {payload} was packed as something else: {stored:?}");
        self.set_place(payload, stored);
        true
    }

    /// The payload that was at `before` now is stored at `stored`. Returns whether it still was
    /// there.
    pub fn move_to(
        &mut self,
        payload: PayloadId,
        before: &StoredLocation,
        stored: StoredLocation,
    ) -> bool {
        if self.payload(payload).stored() != Some(before) {
            return false;
        }
        let is_copy = stored.may_be_copy_of(before);
        assert!(
            is_copy,
            "payload {payload} was copied as something else: {stored:?} of {before:?}"
        );
        self.set_place(payload, stored);
        true
    }

    fn set_place(&mut self, payload: PayloadId, stored: StoredLocation) {
        self.change_payload(payload, |entry| {
            entry.held.as_mut().expect("it is here").place = PayloadLocation::Stored(stored);
        });
    }

    /// Whether the drive stores its index and its system keys' small payloads twice.
    pub fn has_mirrors(&self) -> bool {
        self.tree.runs().wants_mirrors
    }

    /// Many objects may depend on the value of a system key, but none on a queued event.
    pub fn mirrors_payloads_of(&self, key: &Key) -> bool {
        self.has_mirrors() && key.space() == Keyspace::System && key.bucket() != Incarnation::EVENTS
    }

    pub fn is_closed(&self, bucket: Incarnation) -> bool {
        self.counts.is_closed(bucket)
    }
    pub fn set_closed(&mut self, bucket: Incarnation, closed: bool) {
        self.counts.set_closed(bucket, closed);
    }

    /// The digest of `key` without the map's fields, and the mutation that must be durable before
    /// it is sent.
    #[inline]
    pub fn digest(&self, key: &Key) -> (Digest, u64) {
        let KeyEntry { state, mutation, .. } = self.keys.recalled(key);
        let wait_for = Cell::new(*mutation);
        let digest = state.digest(0, |record| match state.is_settled() {
            true => self.still_has_shards(record, &wait_for),
            false => self.has_shards(record, &wait_for),
        });
        (digest, wait_for.get())
    }

    /// Whether this drive stores every shard that `record` assigns to it. Raises `wait_for` to the
    /// mutations that stored them.
    pub fn has_shards(&self, record: &Record, wait_for: &Cell<u64>) -> bool {
        self.has_each_payload(record, |payload| self.has_shard(payload, wait_for))
    }

    /// Like [`Self::has_shards`] for a settled record, whose uncached payloads are unchanged since
    /// it settled.
    fn still_has_shards(&self, record: &Record, wait_for: &Cell<u64>) -> bool {
        self.has_each_payload(record, |payload| match self.payloads.get(&payload) {
            Some(_) => self.has_shard(payload, wait_for),
            None => !self.is_marked_corrupt(payload),
        })
    }

    fn has_each_payload(&self, record: &Record, has: impl Fn(PayloadId) -> bool) -> bool {
        !record.needs_payload() || record.payloads_on(self.set, self.position).all(has)
    }

    fn has_shard(&self, payload: PayloadId, wait_for: &Cell<u64>) -> bool {
        let held = self.sound(payload);
        wait_for.set(wait_for.get().max(held.map_or(0, |held| held.mutation)));
        held.is_some()
    }

    /// Payloads whose only place is the journal, with the mutations that put them there.
    pub fn in_journal(&self) -> &BTreeMap<PayloadId, JournaledShard> {
        &self.in_journal
    }
    /// The approximate number of bytes read to verify every stored payload.
    pub fn payload_bytes(&self) -> u64 {
        let in_journal = self.in_journal_bytes.max((self.in_journal.len() * BLOCK_BYTES) as u64);
        self.counts.totals().stored_bytes + in_journal
    }

    /// Freezes all changes for a checkpoint. Together with the runs, they are the index as of this call.
    pub fn freeze(&mut self) -> Rc<Memtable> {
        self.is_within_limit = false;
        self.write_deferred_rows();
        self.counts.write_to(&mut self.tree);
        self.tree.freeze()
    }

    /// Drops `count` entries of each kind and returns whether more remain. The index is unusable
    /// afterwards.
    pub fn forget(&mut self, count: usize) -> bool {
        self.keys.shrink_to((0, 0), count, |_| true)
            | self.payloads.shrink_to((0, 0), count, |_| true)
            | self.checksums.shrink_to((0, 0), count, |_| true)
            | self.tree.forget(count)
    }
}

fn set_marks(tree: &mut Tree, before: &SecondaryRows, after: &SecondaryRows) {
    for mark in before.iter().filter(|mark| !after.contains(mark)) {
        tree.set(mark, true, None);
    }
    for mark in after.iter().filter(|mark| !before.contains(mark)) {
        tree.set(mark, false, Some(&[]));
    }
}

#[cfg(test)]
mod tests;
