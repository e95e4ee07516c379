//! Remembers which keys were read, so that only a second read leads to a read copy.
//!
//! It is a set-associative table of fingerprints, at four bytes a key. A full bucket replaces an
//! arbitrary entry: with LRU, a cyclic scan of more keys than fit would never find one again.

const WAYS: usize = 8;
/// Marks an unused entry.
const NONE: u32 = 0;

pub(super) struct ReadHistory {
    buckets: Vec<[u32; WAYS]>,
    replacements: usize,
}

impl ReadHistory {
    /// The memory for each key of a history's capacity. The table is half full at that capacity.
    pub(super) const BYTES_PER_KEY: u64 = 2 * size_of::<u32>() as u64;

    pub(super) fn with_capacity(keys: usize) -> Self {
        Self { buckets: vec![[NONE; WAYS]; (2 * keys).div_ceil(WAYS)], replacements: 0 }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        size_of_val(&self.buckets[..]) as u64
    }

    /// Notes a read, and returns whether there was an earlier one.
    pub(super) fn note(&mut self, key_hash: u64) -> bool {
        let (index, fingerprint) = self.locate(key_hash);
        let bucket = &mut self.buckets[index];
        if bucket.contains(&fingerprint) {
            return true;
        }
        let way = bucket.iter().position(|entry| *entry == NONE).unwrap_or_else(|| {
            self.replacements = self.replacements.wrapping_add(1);
            self.replacements % WAYS
        });
        bucket[way] = fingerprint;
        false
    }

    pub(super) fn forget(&mut self, key_hash: u64) {
        let (index, fingerprint) = self.locate(key_hash);
        if let Some(entry) = self.buckets[index].iter_mut().find(|entry| **entry == fingerprint) {
            *entry = NONE;
        }
    }

    fn locate(&self, key_hash: u64) -> (usize, u32) {
        (key_hash as u32 as usize % self.buckets.len(), ((key_hash >> 32) as u32).max(NONE + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `keys` keys a scan finds in the history.
    fn scan(history: &mut ReadHistory, keys: u64) -> usize {
        let hash = |key: u64| xxhash_rust::xxh3::xxh3_64(&key.to_le_bytes());
        (0..keys).filter(|key| history.note(hash(*key))).count()
    }

    #[test]
    fn a_second_scan_finds_the_keys_of_the_first() {
        let mut history = ReadHistory::with_capacity(100_000);
        assert_eq!(scan(&mut history, 20_000), 0);
        assert_eq!(scan(&mut history, 20_000), 20_000);
    }

    #[test]
    fn a_cyclic_scan_beyond_the_capacity_still_finds_some_keys() {
        let mut history = ReadHistory::with_capacity(1000);
        assert_eq!(scan(&mut history, 4000), 0);
        let found = scan(&mut history, 4000);
        assert!((400..2000).contains(&found), "{found}");
    }
}
