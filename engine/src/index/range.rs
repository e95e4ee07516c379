//! Hashes of key ranges: summaries of a drive's settled keys, small enough for the drives of an
//! erasure set to compare regularly.

use std::cell::Cell;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::Index;
use crate::encoding::MalformedEntry;
use crate::request::RangeHash;
use crate::tree::Row;
use crate::tree::scan::Step;
use crate::units::{Key, OperationId, Slot};

/// Keys that one hash looks at for each that it may take in.
const LOOKED_AT_FACTOR: usize = 4;

/// Hashes the next range of settled keys. Unsettled keys are still being processed and do not count
/// as differences.
pub struct RangeHasher {
    hash: SipHasher13,
    wait_for: Cell<u64>,
    is_settled: bool,
    hashed: usize,
    looked_at: usize,
    limit: usize,
    /// The last key that was looked at.
    last: Option<Key>,
    /// Whether another key follows.
    is_more: bool,
}

impl RangeHasher {
    /// Over `limit` keys.
    pub fn new(limit: usize) -> Self {
        Self {
            hash: SipHasher13::new(),
            wait_for: Cell::new(0),
            is_settled: true,
            hashed: 0,
            looked_at: 0,
            limit,
            last: None,
            is_more: false,
        }
    }

    pub fn visit(&mut self, index: &Index, row: Row<'_>) -> Result<Step, MalformedEntry> {
        let Some((key, state)) = index.state_in(row)? else { return Ok(Step::Next) };
        if self.hashed == self.limit || self.looked_at == LOOKED_AT_FACTOR * self.limit {
            self.is_more = true;
            return Ok(Step::Stop);
        }
        self.looked_at += 1;
        self.wait_for.set(self.wait_for.get().max(index.mutation_of(&key)));
        let head = state.head().filter(|_| state.is_settled());
        match head.filter(|(_, record)| index.still_has_shards(record, &self.wait_for)) {
            Some((slot, record)) => {
                hash_head(&mut self.hash, &key, slot, record.operation());
                self.hashed += 1;
            }
            None => self.is_settled = false,
        }
        self.last = Some(key);
        Ok(Step::Next)
    }

    /// The hash, and the mutation that must be durable before it is sent.
    pub fn end(self) -> (RangeHash, u64) {
        let next = self.last.filter(|_| self.is_more);
        let hash = self.hash.finish();
        (RangeHash { hash, is_settled: self.is_settled, next }, self.wait_for.get())
    }
}

fn hash_head(hash: &mut SipHasher13, key: &Key, slot: Slot, operation: OperationId) {
    let mut fixed = [0; 32];
    fixed[..4].copy_from_slice(&(key.as_bytes().len() as u32).to_le_bytes());
    fixed[4..8].copy_from_slice(&slot.generation.to_le_bytes());
    fixed[8..12].copy_from_slice(&slot.sequence.to_le_bytes());
    fixed[16..].copy_from_slice(&operation.0.to_le_bytes());
    hash.write(&fixed);
    hash.write(key.as_bytes());
}
