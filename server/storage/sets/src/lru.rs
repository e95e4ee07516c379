//! The bounded cache of a core: `hashlink`'s map in order of use, with weights and shared memory.
//!
//! Its order does not depend on the hashes, so a seed replays every eviction.

use std::borrow::Borrow;
use std::hash::Hash;

use hashlink::LruCache;

use crate::shared_memory::{Charge, Purpose, SharedMemory};

/// Bounds the work of one insertion. The next one continues behind these entries.
const PINNED_SKIPS_MAX: usize = 16;

/// Evicts the least recently used entries when their weights add up to more than `CAPACITY`.
pub struct Lru<K, V, const CAPACITY: u64> {
    entries: LruCache<K, (V, u64), ahash::RandomState>,
    weight: u64,
    memory: Option<Charge>,
    is_pinned: fn(&V) -> bool,
}

impl<K, V, const CAPACITY: u64> Default for Lru<K, V, CAPACITY> {
    fn default() -> Self {
        let entries = LruCache::with_hasher(usize::MAX, ahash::RandomState::new());
        Self { entries, weight: 0, memory: None, is_pinned: |_| false }
    }
}

impl<K: Hash + Eq, V, const CAPACITY: u64> Lru<K, V, CAPACITY> {
    /// A cache whose weights are bytes of `pool`. It also stays within the limit of `purpose`.
    pub fn charged(pool: &SharedMemory, purpose: Purpose) -> Self {
        let mut cache = Self::default();
        cache.charge_to(pool, purpose);
        cache
    }

    /// As [`Self::charged`], for a cache that is older than the pool. Only the first call counts.
    pub(crate) fn charge_to(&mut self, pool: &SharedMemory, purpose: Purpose) {
        self.memory.get_or_insert_with(|| pool.for_purpose(purpose).charge(self.weight));
    }

    /// An insertion evicts no value that `is_pinned`.
    #[must_use]
    pub fn pinning(self, is_pinned: fn(&V) -> bool) -> Self {
        Self { is_pinned, ..self }
    }

    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Also marks the entry as used.
    pub fn get<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.entries.get_mut(key).map(|(value, _)| value)
    }

    /// A new entry has the weight 1.
    pub fn get_or_insert_with<Q>(&mut self, key: &Q, value: impl FnOnce() -> V) -> &mut V
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned = K> + ?Sized,
    {
        if self.get(key).is_none() {
            self.insert(key.to_owned(), value());
        }
        let (_, (value, _)) = self.entries.iter_mut().next_back().expect("it was used last");
        value
    }

    /// With the weight 1.
    pub fn insert(&mut self, key: K, value: V) {
        self.insert_weighted(key, value, 1);
    }

    /// Caches the value even if no eviction makes enough room for it.
    pub fn insert_weighted(&mut self, key: K, value: V, weight: u64) {
        self.remove(&key);
        self.make_room(weight);
        self.add(key, value, weight);
    }

    /// Removes the key's old value in any case. A value that exceeds the limit by itself evicts no others.
    pub fn insert_if_fits(&mut self, key: K, value: V, weight: u64) {
        self.remove(&key);
        if self.may_hold(weight) && self.make_room(weight) {
            self.add(key, value, weight);
        }
    }

    pub fn remove<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (value, weight) = self.entries.remove(key)?;
        self.set_weight(self.weight - weight);
        Some(value)
    }

    /// As [`Self::get`], but removes the entry if it has expired. It also removes the least recently
    /// used ones, up to the first that is still valid.
    pub fn get_unexpired(&mut self, key: &K, is_expired: impl Fn(&V) -> bool) -> Option<&mut V> {
        while self.entries.iter().next().is_some_and(|(_, (value, _))| is_expired(value)) {
            self.pop();
        }
        if is_expired(&self.entries.peek(key)?.0) {
            self.remove(key);
        }
        self.get(key)
    }

    pub fn retain(&mut self, keeps: impl Fn(&V) -> bool) {
        self.entries.retain(|_, (value, _)| keeps(value));
        self.set_weight(self.entries.iter().map(|(_, (_, weight))| weight).sum());
    }

    /// Also frees the table, which is no longer charged.
    pub fn clear(&mut self) {
        self.entries = Self::default().entries;
        self.set_weight(0);
    }

    /// Returns whether `weight` fits afterwards.
    fn make_room(&mut self, weight: u64) -> bool {
        let mut pinned = 0;
        while !self.may_hold(self.weight + weight) {
            if pinned == self.count().min(PINNED_SKIPS_MAX) {
                return false;
            }
            let (key, value, weight) = self.pop();
            if (self.is_pinned)(&value) {
                pinned += 1;
                self.add(key, value, weight);
            }
        }
        true
    }

    fn may_hold(&self, weight: u64) -> bool {
        weight <= CAPACITY && self.memory.as_ref().is_none_or(|memory| memory.may_hold(weight))
    }

    fn add(&mut self, key: K, value: V, weight: u64) {
        self.entries.insert(key, (value, weight));
        self.set_weight(self.weight + weight);
    }

    fn pop(&mut self) -> (K, V, u64) {
        let (key, (value, weight)) = self.entries.remove_lru().expect("the cache has an entry");
        self.set_weight(self.weight - weight);
        (key, value, weight)
    }

    fn set_weight(&mut self, weight: u64) {
        self.weight = weight;
        if let Some(memory) = &mut self.memory {
            memory.resize(weight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys<V, const CAPACITY: u64>(cache: &Lru<u8, V, CAPACITY>) -> Vec<u8> {
        cache.entries.iter().map(|(key, _)| *key).collect()
    }

    #[test]
    fn a_full_cache_evicts_only_its_least_recently_used_entry() {
        let mut cache = Lru::<u8, u8, 3>::default();
        (1..=3).for_each(|key| cache.insert(key, key));
        assert_eq!(*cache.get_or_insert_with(&1, || 9), 1);
        assert_eq!(*cache.get_or_insert_with(&4, || 9), 9);
        assert_eq!(keys(&cache), [3, 1, 4]);
        cache.insert(1, 0);
        assert_eq!(keys(&cache), [3, 4, 1]);
    }

    #[test]
    fn an_expired_entry_is_removed_even_if_it_is_in_use() {
        let mut cache = Lru::<u8, bool, 3>::default();
        (1..=3).for_each(|key| cache.insert(key, key != 2));
        assert_eq!(cache.get_unexpired(&3, |is_expired| *is_expired), None);
        assert_eq!(keys(&cache), [2]);
    }

    #[test]
    fn pinned_entries_stay() {
        let mut cache = Lru::<u8, bool, 2>::default().pinning(|is_pinned| *is_pinned);
        (1..=3).for_each(|key| cache.insert(key, key != 2));
        cache.insert_if_fits(4, false, 1);
        assert_eq!(keys(&cache), [1, 3]);
    }

    #[test]
    fn an_oversized_value_removes_only_its_predecessor() {
        let mut cache = Lru::<u8, (), 10>::default();
        (1..=2).for_each(|key| cache.insert_if_fits(key, (), 5));
        cache.insert_if_fits(2, (), 11);
        assert_eq!(keys(&cache), [1]);
    }

    #[test]
    fn busy_caches_share_the_memory_of_their_purpose_evenly() {
        let pool = SharedMemory::new(12 << 20);
        let mut caches =
            [(); 2].map(|()| Lru::<u8, (), { u64::MAX }>::charged(&pool, Purpose::Events));
        for turn in 0..10 {
            (0..200).for_each(|key| caches[turn % 2].insert_weighted(key, (), 100_000));
        }
        assert_eq!(caches.each_ref().map(Lru::count), [10, 10]);
        assert_eq!(pool.used_bytes(), 20 * 100_000);
        caches[0].clear();
        caches[1].retain(|()| false);
        assert_eq!(pool.used_bytes(), 0);
    }
}
