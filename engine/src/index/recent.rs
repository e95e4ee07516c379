//! What was asked for lately, decoded. The tree has all of it as well, so any of it may be let go at any time but
//! between being recalled and being used.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;

use ahash::{AHashMap, RandomState};

/// So that none of them takes long to grow.
const TABLES: usize = 64;

pub(super) struct Recent<K, V> {
    hasher: RandomState,
    tables: Vec<AHashMap<K, Kept<V>>>,
    /// In which they are looked at, whether they may go.
    order: VecDeque<K>,
    bytes: u64,
}

struct Kept<V> {
    value: V,
    bytes: u32,
    /// Whether it was recalled again since it was last looked at.
    used: Cell<bool>,
}

impl<K: Hash + Eq + Clone + Debug, V> Recent<K, V> {
    /// Tables in which things come and go are filled to a third.
    const PLACE_BYTES: usize = 3 * size_of::<(K, Kept<V>)>() + 2 * size_of::<K>();

    pub(super) fn new(salt: u64) -> Self {
        let hasher = |seed| RandomState::with_seeds(salt, seed, !salt, !seed);
        let tables = (0..TABLES).map(|_| AHashMap::with_hasher(hasher(1))).collect();
        Self { hasher: hasher(2), tables, order: VecDeque::new(), bytes: 0 }
    }

    fn table_of(&self, key: &K) -> usize {
        self.hasher.hash_one(key) as usize % TABLES
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.tables[self.table_of(key)].get(key).map(|kept| &kept.value)
    }

    /// Whether it is here. Then it stays a while longer.
    pub(super) fn renew(&self, key: &K) -> bool {
        self.tables[self.table_of(key)].get(key).map(|kept| kept.used.set(true)).is_some()
    }

    pub(super) fn recalled(&self, key: &K) -> &V {
        self.get(key).unwrap_or_else(|| panic!("{key:?} was not recalled"))
    }

    pub(super) fn recalled_mut(&mut self, key: &K) -> &mut V {
        let table = self.table_of(key);
        &mut self.tables[table].get_mut(key).expect("it was recalled").value
    }

    /// Keeps a value that points to `bytes` more.
    pub(super) fn keep(&mut self, key: &K, value: V, bytes: usize) {
        let (table, bytes) = (self.table_of(key), (Self::PLACE_BYTES + bytes) as u32);
        let kept = Kept { value, bytes, used: Cell::new(false) };
        self.bytes += u64::from(bytes);
        match self.tables[table].get_mut(key) {
            Some(place) => self.bytes -= u64::from(std::mem::replace(place, kept).bytes),
            None => {
                self.tables[table].insert(key.clone(), kept);
                self.order.push_back(key.clone());
            }
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Lets go of what `may_go`, and looks at `count` at most. Says whether it still takes more than `limit`.
    pub(super) fn shrink_to(
        &mut self,
        limit: u64,
        count: usize,
        may_go: impl Fn(&V) -> bool,
    ) -> bool {
        for _ in 0..count.min(2 * self.order.len()) {
            let Some(key) = self.order.pop_front_if(|_| self.bytes > limit) else { break };
            let table = self.table_of(&key);
            let kept = &self.tables[table][&key];
            if kept.used.take() || !may_go(&kept.value) {
                self.order.push_back(key);
            } else {
                self.bytes -= u64::from(kept.bytes);
                self.tables[table].remove(&key);
            }
        }
        self.bytes > limit
    }
}
