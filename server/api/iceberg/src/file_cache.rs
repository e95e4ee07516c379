//! A core's cache of the latest metadata file of each table and view.
//!
//! A file is found by the checksum in its catalog entry, so it is never stale. Files expire only so
//! that a deleted file or a disabled encryption key is noticed.
//!
//! Responses share a file's bytes, also those of one that is too large to be cached.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_sets::lru::Lru;
use basalt_sets::shared_memory::{Charge, Purpose, SharedMemory};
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

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Form {
    Whole,
    /// Only with the snapshots of branches and tags.
    Refs,
}

/// The metadata of an entry.
#[derive(Clone)]
pub(crate) struct Document {
    pub(crate) text: Bytes,
    pub(crate) form: Form,
    expires: Moment,
}

pub(crate) struct FileCache {
    pool: SharedMemory,
    state: RefCell<State>,
}

struct State {
    /// By the entry's ID, with the checksum. Only shared memory limits them.
    files: Lru<(String, Form), (u64, Document), { u64::MAX }>,
    /// By the entry's ID and checksum.
    sending: BTreeMap<(String, u64, Form), Weak<Sending>>,
    last_sweep: Moment,
}

/// A document that responses are sending.
struct Sending {
    document: Document,
    _memory: Charge,
}

struct SendingText(Arc<Sending>);

impl AsRef<[u8]> for SendingText {
    fn as_ref(&self) -> &[u8] {
        &self.0.document.text
    }
}

impl Document {
    pub(crate) fn new(text: Bytes, encryption: Encryption, now: Moment) -> Self {
        let expires = now.plus(match encryption {
            Encryption::None => PLAIN_LIFETIME,
            Encryption::Possible => ENCRYPTED_LIFETIME,
        });
        Self { text, form: Form::Whole, expires }
    }

    /// Another form of the same file.
    pub(crate) fn derived(&self, form: Form, text: Bytes) -> Self {
        Self { text, form, expires: self.expires }
    }
}

impl FileCache {
    pub(crate) fn new(pool: &SharedMemory) -> Self {
        let files = Lru::charged(pool, Purpose::ManifestCaches);
        let state = State { files, sending: BTreeMap::new(), last_sweep: Moment::default() };
        Self { pool: pool.for_purpose(Purpose::SharedReads), state: RefCell::new(state) }
    }

    pub(crate) fn get(&self, entry: &Entry, form: Form, now: Moment) -> Option<Document> {
        let mut state = self.state.borrow_mut();
        if now.since(state.last_sweep) >= ENCRYPTED_LIFETIME {
            state.files.retain(|(_, document)| now < document.expires);
            state.sending.retain(|_, sending| sending.strong_count() > 0);
            state.last_sweep = now;
        }
        let document = match state.files.get(&(entry.id.clone(), form)) {
            Some((checksum, document)) if *checksum == entry.checksum => document.clone(),
            _ => {
                let sending = state.sending.get(&(entry.id.clone(), entry.checksum, form))?;
                sending.upgrade()?.document.clone()
            }
        };
        (now < document.expires).then_some(document)
    }

    pub(crate) fn insert(&self, entry: &Entry, document: &Document) {
        let (key, bytes) =
            ((entry.id.clone(), document.form), OVERHEAD_BYTES + document.text.len());
        let file = (entry.checksum, document.clone());
        self.state.borrow_mut().files.insert_if_fits(key, file, bytes as u64);
    }

    /// The text for a response. All that send it hold one copy, which counts against the node's
    /// shared memory. `None` if that has no room.
    pub(crate) fn share(&self, entry: &Entry, document: &Document) -> Option<Bytes> {
        let mut state = self.state.borrow_mut();
        let key = (entry.id.clone(), entry.checksum, document.form);
        let sending = match state.sending.get(&key).and_then(Weak::upgrade) {
            Some(sending) => sending,
            None => {
                let mut memory = self.pool.charge(0);
                memory.try_grow(document.text.len() as u64).then_some(())?;
                let sending = Arc::new(Sending { document: document.clone(), _memory: memory });
                state.sending.insert(key, Arc::downgrade(&sending));
                sending
            }
        };
        Some(Bytes::from_owner(SendingText(sending)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: &str, checksum: u64) -> Entry {
        Entry { id: id.to_owned(), checksum, ..Entry::default() }
    }

    fn at(seconds: u64) -> Moment {
        Moment::default().plus(Duration::from_secs(seconds))
    }

    #[test]
    fn encrypted_files_expire_sooner_than_plain_ones() {
        let (pool, text) = (SharedMemory::unlimited(), Bytes::from("{}"));
        let cache = FileCache::new(&pool);
        let entries = [entry("plain", 1), entry("encrypted", 1)];
        cache.insert(&entries[0], &Document::new(text.clone(), Encryption::None, at(5)));
        cache.insert(&entries[1], &Document::new(text, Encryption::Possible, at(5)));
        let cached = |seconds| {
            entries.each_ref().map(|it| cache.get(it, Form::Whole, at(seconds)).is_some())
        };
        assert_eq!(cached(14), [true, true]);
        assert!(cache.get(&entry("plain", 2), Form::Whole, at(14)).is_none());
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
            cache.insert(entry, &Document::new(text.clone(), Encryption::None, at(0)));
        }
        let cached = [idle, busy].map(|it| cache.get(&it, Form::Whole, at(1)).is_some());
        assert_eq!(cached, [false, true]);
    }

    #[test]
    fn responses_share_one_copy_of_a_file_that_the_cache_cannot_hold() {
        let pool = SharedMemory::new(16 << 20);
        let (cache, [first, next]) = (FileCache::new(&pool), [1, 2].map(|it| entry("t", it)));
        let document = Document::new(vec![b' '; 3 << 20].into(), Encryption::None, at(0));
        cache.insert(&first, &document);
        assert!(cache.get(&first, Form::Whole, at(1)).is_none());
        let responses = [(); 9].map(|()| cache.share(&first, &document).expect("it has room"));
        assert!(cache.get(&first, Form::Whole, at(1)).is_some());
        assert_eq!((pool.used_bytes(), cache.share(&next, &document)), (3 << 20, None));
        drop(responses);
        assert_eq!(pool.used_bytes(), 0);
    }
}
