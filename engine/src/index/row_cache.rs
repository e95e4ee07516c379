//! A cache of recently used rows in decoded form. The tree also holds every row, so an entry may be
//! evicted at any time except between its load and its use.
//!
//! The cost of a lookup is the memory it touches. Entries are therefore stored in insertion order,
//! the hash table holds only their numbers, and repeated lookups of one entry search only once.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;

use ahash::RandomState;
use hashbrown::HashTable;

/// Things in one allocation.
const TOGETHER: usize = 32;

pub(super) struct RowCache<K, V> {
    hasher: RandomState,
    table: HashTable<RowHandle>,
    /// In this order they are looked at, whether they may go.
    queue: Queue<CachedRow<K, V>>,
    /// The number of what was found or kept last.
    last: Cell<u32>,
    bytes: u64,
}

/// An entry's number and hash, so that the table can grow without reading entries.
struct RowHandle {
    hash: u32,
    number: u32,
}

struct CachedRow<K, V> {
    key: K,
    value: V,
    hash: u32,
    bytes: u32,
    /// Whether it was recalled again since it was last looked at.
    used: Cell<bool>,
}

/// The table uses both ends of a hash.
fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl<K: Hash + Eq + Clone + Debug, V> RowCache<K, V> {
    /// A table in which things come and go is filled to a quarter at least.
    const PLACE_BYTES: usize = size_of::<CachedRow<K, V>>() + 4 * (size_of::<RowHandle>() + 1);

    pub(super) fn new(salt: u64) -> Self {
        let hasher = RandomState::with_seeds(salt, 1, !salt, !1);
        Self { hasher, table: HashTable::new(), queue: Queue::new(), last: Cell::new(0), bytes: 0 }
    }

    fn hash(&self, key: &K) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    #[inline]
    fn at(&self, key: &K, number: u32) -> Option<&CachedRow<K, V>> {
        self.queue.get(number).filter(|kept| kept.key == *key)
    }

    #[inline(never)]
    fn seek(&self, key: &K) -> Option<&CachedRow<K, V>> {
        let hash = self.hash(key);
        let mut alike = self.table.iter_hash(widened(hash)).filter(|handle| handle.hash == hash);
        alike.find_map(|handle| {
            self.at(key, handle.number).inspect(|_| self.last.set(handle.number))
        })
    }

    #[inline]
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.at(key, self.last.get()).or_else(|| self.seek(key)).map(|kept| &kept.value)
    }

    fn row_mut(&mut self, key: &K) -> Option<&mut CachedRow<K, V>> {
        self.get(key)?;
        self.queue.get_mut(self.last.get())
    }

    /// Whether it is here. Then it stays a while longer.
    #[inline]
    pub(super) fn renew(&self, key: &K) -> bool {
        let found = self.at(key, self.last.get()).or_else(|| self.seek(key));
        found.inspect(|kept| kept.used.set(true)).is_some()
    }

    #[inline]
    pub(super) fn recalled(&self, key: &K) -> &V {
        self.get(key).unwrap_or_else(|| panic!("{key:?} was not recalled"))
    }

    pub(super) fn recalled_mut(&mut self, key: &K) -> &mut V {
        &mut self.row_mut(key).expect("it was recalled").value
    }

    /// Keeps a value that points to `bytes` more.
    #[inline]
    pub(super) fn keep(&mut self, key: &K, value: V, bytes: usize) {
        let Some(kept) = self.row_mut(key) else { return self.add(key, value, bytes) };
        let bytes = (Self::PLACE_BYTES + bytes) as u32;
        kept.value = value;
        kept.used.set(false);
        let before = std::mem::replace(&mut kept.bytes, bytes);
        self.bytes = self.bytes + u64::from(bytes) - u64::from(before);
    }

    /// As [`Self::keep`], for a key that is not here.
    pub(super) fn add(&mut self, key: &K, value: V, bytes: usize) {
        let bytes = (Self::PLACE_BYTES + bytes) as u32;
        self.bytes += u64::from(bytes);
        let (hash, used) = (self.hash(key), Cell::new(false));
        let number = self.queue.push(CachedRow { key: key.clone(), value, hash, bytes, used });
        self.table.insert_unique(widened(hash), RowHandle { hash, number }, |it| widened(it.hash));
        self.last.set(number);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Lets go of what `may_go`, and looks at `count` at most. Says whether it still has more bytes or more
    /// things than its limit.
    pub(super) fn shrink_to(
        &mut self,
        (bytes, things): (u64, u64),
        count: usize,
        may_go: impl Fn(&V) -> bool,
    ) -> bool {
        let is_beyond = |it: &Self| it.bytes > bytes || it.table.len() as u64 > things;
        if !is_beyond(self) {
            return false;
        }
        for _ in 0..count.min(2 * self.table.len()) {
            if !is_beyond(self) {
                break;
            }
            let (number, kept) = self.queue.pop().expect("something takes these bytes");
            let found = self.table.find_entry(widened(kept.hash), |it| it.number == number);
            let Ok(mut ticket) = found else { unreachable!("{:?} has a ticket", kept.key) };
            if kept.used.take() || !may_go(&kept.value) {
                ticket.get_mut().number = self.queue.push(kept);
            } else {
                self.bytes -= u64::from(kept.bytes);
                ticket.remove();
            }
        }
        let wanted = 2 * self.table.len().max(TOGETHER);
        if self.table.num_buckets() > 8 * wanted {
            self.table.shrink_to(wanted, |it| widened(it.hash));
            self.queue.chunks.shrink_to_fit();
        }
        is_beyond(self)
    }
}

/// Entries addressed by wrapping numbers. Resizing moves no entry.
struct Queue<T> {
    chunks: VecDeque<Vec<Option<T>>>,
    /// The numbers of the oldest, and of the one to come.
    first: u32,
    next: u32,
}

impl<T> Queue<T> {
    fn new() -> Self {
        // So that numbers go round in every test, and not for the first time after months.
        let first = (4 * TOGETHER as u32).wrapping_neg();
        Self { chunks: VecDeque::new(), first, next: first }
    }

    fn place(&self, number: u32) -> (usize, usize) {
        let at = number.wrapping_sub(self.first - self.first % TOGETHER as u32) as usize;
        (at / TOGETHER, at % TOGETHER)
    }

    fn get(&self, number: u32) -> Option<&T> {
        let (chunk, at) = self.place(number);
        self.chunks.get(chunk)?.get(at)?.as_ref()
    }

    fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        let (chunk, at) = self.place(number);
        self.chunks.get_mut(chunk)?.get_mut(at)?.as_mut()
    }

    fn push(&mut self, thing: T) -> u32 {
        let (number, (chunk, at)) = (self.next, self.place(self.next));
        if at == 0 {
            self.chunks.push_back(Vec::with_capacity(TOGETHER));
        }
        self.chunks[chunk].push(Some(thing));
        self.next = number.wrapping_add(1);
        number
    }

    fn pop(&mut self) -> Option<(u32, T)> {
        let (number, (_, at)) = (self.first, self.place(self.first));
        let thing = self.chunks.front_mut()?.get_mut(at)?.take()?;
        if at + 1 == TOGETHER {
            self.chunks.pop_front();
        }
        self.first = number.wrapping_add(1);
        Some((number, thing))
    }
}
