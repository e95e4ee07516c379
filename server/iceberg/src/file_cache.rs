//! A core's cache of the latest metadata file of each table and view.
//!
//! A file is found by the checksum in its catalog entry, so it is never stale. Files expire only so
//! that a deleted file or a disabled encryption key is noticed.

use std::cell::RefCell;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_store::lru::Lru;
use basalt_store::shared_memory::{Purpose, SharedMemory};
use bytes::Bytes;

use crate::records::Entry;

/// Also the time between two removals of expired files.
const ENCRYPTED_LIFETIME: Duration = Duration::from_secs(10);
const PLAIN_LIFETIME: Duration = Duration::from_secs(5 * 60);
const OVERHEAD_BYTES: usize = 200;

#[derive(Clone, Copy)]
pub(crate) enum Encryption {
    None,
    Possible,
}

pub(crate) struct FileCache(RefCell<State>);

struct State {
    /// By the entry's ID. Only shared memory limits them.
    files: Lru<String, CachedFile, { u64::MAX }>,
    last_sweep: Moment,
}

struct CachedFile {
    checksum: u64,
    text: Bytes,
    expires: Moment,
}

impl FileCache {
    pub(crate) fn new(pool: &SharedMemory) -> Self {
        let files = Lru::charged(pool, Purpose::ManifestCaches);
        Self(RefCell::new(State { files, last_sweep: Moment::default() }))
    }

    pub(crate) fn get(&self, entry: &Entry, now: Moment) -> Option<Bytes> {
        let mut state = self.0.borrow_mut();
        if now.since(state.last_sweep) >= ENCRYPTED_LIFETIME {
            state.files.retain(|file| now < file.expires);
            state.last_sweep = now;
        }
        let file = state.files.get(&entry.id)?;
        (file.checksum == entry.checksum && now < file.expires).then(|| file.text.clone())
    }

    pub(crate) fn insert(&self, entry: &Entry, text: &Bytes, encryption: Encryption, now: Moment) {
        let expires = now.plus(match encryption {
            Encryption::None => PLAIN_LIFETIME,
            Encryption::Possible => ENCRYPTED_LIFETIME,
        });
        let file = CachedFile { checksum: entry.checksum, text: text.clone(), expires };
        let bytes = (OVERHEAD_BYTES + text.len()) as u64;
        self.0.borrow_mut().files.insert_if_fits(entry.id.clone(), file, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Kind;

    fn entry(id: &str, checksum: u64) -> Entry {
        let (metadata_location, folders) = Default::default();
        Entry { kind: Kind::Table, id: id.to_owned(), metadata_location, checksum, folders }
    }

    fn at(seconds: u64) -> Moment {
        Moment::default().plus(Duration::from_secs(seconds))
    }

    #[test]
    fn encrypted_files_expire_sooner_than_plain_ones() {
        let (pool, text) = (SharedMemory::unlimited(), Bytes::from("{}"));
        let cache = FileCache::new(&pool);
        let entries = [entry("plain", 1), entry("encrypted", 1)];
        cache.insert(&entries[0], &text, Encryption::None, at(5));
        cache.insert(&entries[1], &text, Encryption::Possible, at(5));
        let cached = |seconds| entries.each_ref().map(|it| cache.get(it, at(seconds)).is_some());
        assert_eq!(cached(14), [true, true]);
        assert_eq!(cache.get(&entry("plain", 2), at(14)), None);
        assert_eq!(cached(15), [true, false]);
        assert_eq!(cached(290), [true, false]);
        assert_eq!(cached(305), [false, false]);
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn idle_files_give_way_when_the_cache_is_full() {
        let cache = FileCache::new(&SharedMemory::new(16 << 20));
        let text = Bytes::from(vec![b' '; 3 << 19]);
        let (idle, busy) = (entry("idle", 1), entry("busy", 1));
        for entry in [&idle, &busy] {
            cache.insert(entry, &text, Encryption::None, at(0));
        }
        assert!(cache.get(&idle, at(1)).is_none() && cache.get(&busy, at(1)).is_some());
    }
}
