//! Remembers which files and objects are known to equal their copies, so that a mirror reads them only once.
//!
//! It also remembers the copies that lack an attribute which they need, so that the next run fails too.
//!
//! The record is a hash table in a file of the configuration directory. It holds no names. A slot that
//! is lost, torn or overwritten by another process costs only another comparison.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Mutex;
use std::time::SystemTime;

use crc_fast::crc64_nvme;

use crate::aliases::Aliases;
use crate::listing::Entry;
use crate::location::Location;
use crate::units::epoch_ms;

/// A slot has the hash of the two paths, and the hash of their states.
const SLOT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 32 * SLOT_BYTES;
/// Paths whose bucket is full go to the next table, which follows in the file and is four times as large.
const FIRST_TABLE_BUCKETS: u64 = 128;
const TABLES: u32 = 10;

/// A folder and one of its entries.
pub(crate) type Item<'a> = (&'a Location, &'a Entry);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Equal,
    Faulty,
}

pub(crate) struct Verified {
    file: File,
    writing: Mutex<()>,
    /// The further requirements for a copy to count as equal.
    demands: String,
}

impl Verified {
    /// `None` if the directory is not writable.
    pub(crate) fn open(aliases: &Aliases, demands: String) -> Option<Self> {
        let path = aliases.subdirectory("mirrors").ok()?.join("verified");
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).mode(0o600).open(path).ok()?;
        Some(Self { file, writing: Mutex::default(), demands })
    }

    pub(crate) fn get(&self, source: Item<'_>, target: Item<'_>) -> Option<Verdict> {
        let slot = slot(source, target, &self.demands)?;
        let (_, found) = self.find(&slot)?;
        [Verdict::Equal, Verdict::Faulty].into_iter().find(|it| with_verdict(slot, *it) == found)
    }

    /// The entries must be from before the contents were read.
    pub(crate) fn add(&self, source: Item<'_>, target: Item<'_>, verdict: Verdict) {
        let Some(slot) = slot(source, target, &self.demands).map(|it| with_verdict(it, verdict))
        else {
            return;
        };
        let _writing = self.writing.lock().expect("not poisoned");
        if let Some((offset, _)) = self.find(&slot) {
            // The next run compares the contents again.
            let _ = self.file.write_all_at(&slot, offset);
        }
    }

    /// The offset and the bytes of the slot that has the same paths, or else of the first free one.
    fn find(&self, slot: &[u8; SLOT_BYTES]) -> Option<(u64, [u8; SLOT_BYTES])> {
        let paths = &slot[..8];
        let hash = u64::from_le_bytes(paths.try_into().expect("eight bytes"));
        let mut first = 0;
        for buckets in (0..TABLES).map(|table| FIRST_TABLE_BUCKETS << (2 * table)) {
            let offset = (first + hash % buckets) * BUCKET_BYTES as u64;
            // Slots beyond the end of the file are free.
            let mut bucket = [0; BUCKET_BYTES];
            self.file.read_at(&mut bucket, offset).ok()?;
            let slots = bucket.as_chunks::<SLOT_BYTES>().0;
            if let Some(at) = slots.iter().position(|it| it.starts_with(paths) || it[..8] == [0; 8])
            {
                return Some((offset + (at * SLOT_BYTES) as u64, slots[at]));
            }
            first += buckets;
        }
        None
    }
}

/// Whether a further change of the file would give it another time. File systems advance their times in steps.
pub(crate) fn is_settled((folder, entry): Item<'_>) -> bool {
    let step_ms = if entry.changed_ms.is_multiple_of(1000) { 2000 } else { 20 };
    !folder.is_local() || entry.changed_ms + step_ms < epoch_ms(SystemTime::now())
}

fn with_verdict(mut slot: [u8; SLOT_BYTES], verdict: Verdict) -> [u8; SLOT_BYTES] {
    slot[SLOT_BYTES - 1] ^= verdict as u8;
    slot
}

/// `None` for an object without an ETag, whose change would not show.
fn slot(source: Item<'_>, target: Item<'_>, demands: &str) -> Option<[u8; SLOT_BYTES]> {
    if [source, target].iter().any(|(folder, it)| !folder.is_local() && it.etag.is_empty()) {
        return None;
    }
    let path = |(folder, entry): Item<'_>| format!("{folder}\0{}\0", entry.name);
    let paths = path(source) + &path(target);
    let state = |it: &Entry| {
        let Entry { size, etag, inode, changed_ms, modified_ms, modified_micros, .. } = it;
        format!("{size} {etag} {inode} {changed_ms} {modified_ms} {modified_micros}\0")
    };
    // The response to an upload has the ETag, but not the time.
    let copy = if target.0.is_local() { state(target.1) } else { target.1.etag.clone() };
    let states = [paths.as_str(), demands, &state(source.1), &copy].concat();
    let hashes = [paths, states].map(|it| crc64_nvme(it.as_bytes()).to_le_bytes());
    hashes.as_flattened().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_keeps_the_last_state_of_each_path_in_all_tables() {
        let directory = tempfile::tempdir().unwrap();
        let aliases = Aliases::new(Some(directory.path().into()));
        let [from, to] = ["from/", "to/"].map(|it| Location::Local(it.into()));
        let entry = |name: u32, changed_ms| Entry {
            name: name.to_string(),
            changed_ms,
            ..Entry::default()
        };
        let record = Verified::open(&aliases, String::new()).unwrap();
        for (changed_ms, name) in
            [1, 2].into_iter().flat_map(|it| (0..25_000).map(move |n| (it, n)))
        {
            record.add((&from, &entry(name, changed_ms)), (&to, &entry(name, 0)), Verdict::Equal);
        }
        let record = Verified::open(&aliases, String::new()).unwrap();
        for name in 0..25_000 {
            let has = |ms| record.get((&from, &entry(name, ms)), (&to, &entry(name, 0)));
            assert_eq!([1, 2].map(has), [None, Some(Verdict::Equal)], "{name}");
        }
        assert!(record.file.metadata().unwrap().len() < 2 << 20);
    }
}
