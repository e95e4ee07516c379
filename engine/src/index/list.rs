//! Builds one page of a listing. A page examines a bounded number of keys, and returns a
//! continuation point when it is full or reaches that bound. After one possibly live key, the rest
//! of a common prefix is skipped with one seek. Deleted keys are in a separate table.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::Index;
use super::rows::key_of;
use crate::acceptor::KeyState;
use crate::encoding::MalformedEntry;
use crate::record::Record;
use crate::request::{ListAfter, ListEntry, ListPage, ListRequest, ListedSlot, PageFingerprint};
use crate::tree::scan::{Scan, Step, successor_name};
use crate::tree::{Row, Subject, Table};
use crate::units::{
    Epoch, Incarnation, KEY_BYTES_MAX, KEY_PREFIX_BYTES, Key, Keyspace, OperationId, Slot,
};

/// Keys that are looked at, for a page of `limit` entries.
pub fn examined_keys_max(limit: u32) -> usize {
    8 * limit as usize + 1000
}

/// Rows of keys that went and were not merged away yet, which a page passes over.
const GONE_MAX: usize = 200_000;

const HASHED_AT_ONCE: usize = 4096;

/// Longest page, whatever was asked for.
pub const PAGE_ENTRIES_MAX: u32 = 2_000;

/// Builds a listing page. It yields between steps, so each key reflects the moment it was visited.
pub struct ListPageBuilder<'a> {
    request: &'a ListRequest,
    limit: u32,
    /// Whether the request names one key of every bucket.
    spans_buckets: bool,
    /// `None` where only the fingerprint is wanted.
    entries: Option<Vec<ListEntry>>,
    hash: SipHasher13,
    /// What is still to go into that.
    hashed: Vec<u8>,
    wait_for: u64,
    looked_at: usize,
    listed: u32,
    gone: usize,
    next: Option<ListAfter>,
}

impl<'a> ListPageBuilder<'a> {
    pub fn page(request: &'a ListRequest) -> Self {
        Self { entries: Some(Vec::new()), ..Self::fingerprint(request) }
    }

    pub fn fingerprint(request: &'a ListRequest) -> Self {
        Self {
            request,
            limit: request.limit.clamp(1, PAGE_ENTRIES_MAX),
            spans_buckets: request.prefix.bucket() == Incarnation::ANY,
            entries: None,
            hash: SipHasher13::new(),
            hashed: Vec::new(),
            wait_for: 0,
            looked_at: 0,
            listed: 0,
            gone: 0,
            next: None,
        }
    }

    /// The rows that it wants to see.
    pub fn scan(&self) -> Scan {
        let prefix = self.request.prefix.as_bytes();
        let from = self.request.after.as_ref().map(|after| match after {
            ListAfter::Key(key) => successor_name(key.as_bytes()),
            ListAfter::Prefix(group) => behind_all(group.as_bytes()),
        });
        if self.spans_buckets {
            let first = Subject::from(self.key_in(Incarnation(1)).as_bytes());
            let from = first.max(from.unwrap_or_default());
            return Scan::of(&[Table::Keys], &from).within(&prefix[..1]).skipping_deleted();
        }
        Scan::of(&[Table::Keys], prefix.max(&from.unwrap_or_default()))
            .within(prefix)
            .skipping_deleted()
    }

    pub fn visit(&mut self, index: &Index, row: Row<'_>) -> Result<Step, MalformedEntry> {
        let Some(value) = row.value else {
            self.gone += 1;
            if self.gone < GONE_MAX {
                return Ok(Step::Next);
            }
            self.next = Some(ListAfter::Key(key_of(row)?));
            return Ok(Step::Stop);
        };
        let request = self.request;
        self.looked_at += 1;
        if self.spans_buckets && row.name().get(KEY_PREFIX_BYTES..) != Some(request.prefix.name()) {
            return Ok(self.skip_other_name(key_of(row)?));
        }
        let mut group =
            group_bytes(row.name(), request.prefix.as_bytes().len(), request.delimiter.as_deref());
        if self.entries.is_none()
            && let Some(head) = KeyState::settled_object(value)
        {
            self.count(row.name(), group, [(head.slot, true, Some(head.operation))].into_iter());
        } else {
            let key = key_of(row)?;
            let state = index.encryption.decode(&key, value)?;
            // What is settled is durable on all drives.
            if !state.is_settled() {
                self.wait_for = self.wait_for.max(index.mutation_of(&key));
            }
            match state.may_be_live(request.markers, request.forwarded) {
                true => self.show(key, group, &state),
                false => group = None,
            }
        }
        if self.listed >= self.limit || self.looked_at >= examined_keys_max(self.limit) {
            self.next = Some(match group {
                Some(bytes) => ListAfter::Prefix(cut(&key_of(row)?, bytes)),
                None => ListAfter::Key(key_of(row)?),
            });
            return Ok(Step::Stop);
        }
        Ok(group.map_or(Step::Next, |bytes| Step::Seek(behind_all(&row.name()[..bytes]))))
    }

    /// The requested name in `bucket`.
    fn key_in(&self, bucket: Incarnation) -> Key {
        Key::new(self.request.prefix.space(), bucket, self.request.prefix.name())
    }

    /// Seeks from `key` to the next key that can have the requested name.
    fn skip_other_name(&mut self, key: Key) -> Step {
        if key.bucket() >= Incarnation::ANY {
            return Step::Stop;
        }
        if self.looked_at >= examined_keys_max(self.limit) {
            self.next = Some(ListAfter::Key(key));
            return Step::Stop;
        }
        let is_past = key.name() > self.request.prefix.name();
        Step::Seek(self.key_in(Incarnation(key.bucket().0 + u64::from(is_past))).as_bytes().into())
    }

    /// Takes an entry into the fingerprint: of each slot its number, whether it is certified, and its operation.
    fn count(
        &mut self,
        key: &[u8],
        group: Option<usize>,
        slots: impl Iterator<Item = (Slot, bool, Option<OperationId>)>,
    ) {
        self.listed += 1;
        self.hashed.extend((key.len() as u32).to_le_bytes());
        self.hashed.extend(group.map_or(u32::MAX, |bytes| bytes as u32).to_le_bytes());
        self.hashed.extend_from_slice(key);
        for (slot, certified, operation) in slots {
            let mut fixed = [0; 32];
            fixed[..4].copy_from_slice(&slot.generation.to_le_bytes());
            fixed[4..8].copy_from_slice(&slot.sequence.to_le_bytes());
            fixed[8] = u8::from(certified) | u8::from(operation.is_some()) << 1;
            fixed[16..].copy_from_slice(&operation.unwrap_or_default().0.to_le_bytes());
            self.hashed.extend_from_slice(&fixed);
        }
        if self.hashed.len() >= HASHED_AT_ONCE {
            self.hash.write(&self.hashed);
            self.hashed.clear();
        }
    }

    fn show(&mut self, key: Key, group: Option<usize>, state: &KeyState) {
        let slots = state
            .listed()
            .map(|(slot, certified, record)| (slot, certified, record.map(Record::operation)));
        self.count(key.as_bytes(), group, slots);
        let group_bytes = group.map(|bytes| bytes as u32);
        if let Some(entries) = &mut self.entries {
            let slots = state.listed().map(|(slot, certified, record)| ListedSlot {
                slot,
                certified,
                accepted: record.cloned(),
            });
            entries.push(ListEntry { key, group_bytes, slots: slots.collect() });
        }
    }

    /// The page, and the mutation that has to be durable before it is shown.
    pub fn end(mut self) -> (ListPage, u64) {
        self.hash.write(&self.hashed);
        let (epoch, hash) = (Epoch::default(), self.hash.finish());
        let fingerprint = PageFingerprint { epoch, hash, next: self.next };
        (ListPage { entries: self.entries.unwrap_or_default(), fingerprint }, self.wait_for)
    }
}

/// The least name behind all that begin with `prefix`, which is a key.
pub fn behind_all(prefix: &[u8]) -> Subject {
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX).expect("no keyspace is the last");
    let mut next = Subject::from(&prefix[..=last]);
    next[last] += 1;
    next
}

/// Length of the common prefix that `key` belongs to, in stored bytes.
pub fn group_bytes(key: &[u8], prefix_bytes: usize, delimiter: Option<&[u8]>) -> Option<usize> {
    let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty())?;
    let mut rest = &key[prefix_bytes..];
    if key[0] == Keyspace::Versions as u8 {
        // What follows the object's name is no text.
        rest = &rest[..rest.iter().position(|byte| *byte == 0)?];
    }
    let at = if let [single] = delimiter {
        rest.iter().position(|byte| byte == single)?
    } else {
        rest.windows(delimiter.len()).position(|window| window == delimiter)?
    };
    Some(prefix_bytes + at + delimiter.len())
}

fn cut(key: &Key, bytes: usize) -> Key {
    assert!(bytes <= KEY_BYTES_MAX);
    Key::from_stored(&key.as_bytes()[..bytes]).expect("cut behind the name")
}
