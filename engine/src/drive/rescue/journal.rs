//! Reads a journal past its lost batches.

use super::search::Frames;
use super::storage::ReadOnly;
use crate::acceptor::KeyState;
use crate::drive_key::DriveKeys;
use crate::format::Entry;
use crate::journal::Boundary;
use crate::journal::replay::{ReplayReport, replay};
use crate::seam::Storage;
use crate::superblock::Superblock;
use crate::yielding::Yielder;

#[derive(Default)]
pub(super) struct JournalRead {
    pub(super) entries: Vec<Entry>,
    pub(super) next_batch: u64,
    /// Whether a batch after the superblock's checkpoint is lost.
    pub(super) is_damaged: bool,
    /// Whether later batches have taken the place of the first one after that checkpoint. The
    /// drive has then written later checkpoints, as in a copy of a running drive.
    pub(super) is_overwritten: bool,
}

/// Reads all readable batches, in order. Unless the superblock's checkpoint is there (`has_root`),
/// they include those that it covered.
pub(super) async fn read<S: Storage>(
    storage: &ReadOnly<S>,
    superblock: &Superblock,
    has_root: bool,
) -> JournalRead {
    let root =
        Boundary { at: superblock.root.journal_at, sequence: superblock.root.journal_sequence };
    let mut read = JournalRead::default();
    let report = replay_from(storage, superblock, root, &mut read.entries).await;
    (read.next_batch, read.is_damaged) = (report.head.sequence, report.damage.is_some());
    if has_root && !read.is_damaged {
        return read;
    }

    let frames = Frames::search(storage, superblock.regions.journal, &|_| ()).await;
    let mut starts = Vec::from_iter(frames.batches(superblock));
    let in_place = starts.iter().rfind(|start| start.at <= root.at);
    read.is_overwritten =
        report.batches == 0 && in_place.is_some_and(|start| start.sequence > root.sequence);
    starts.push(root);
    starts.sort_by_key(|start| start.sequence);
    read.entries.clear();
    read.next_batch = if has_root { root.sequence } else { 0 };
    for start in starts {
        if start.sequence >= read.next_batch {
            let report = replay_from(storage, superblock, start, &mut read.entries).await;
            read.next_batch = report.head.sequence;
        }
    }
    read
}

async fn replay_from<S: Storage>(
    storage: &ReadOnly<S>,
    superblock: &Superblock,
    start: Boundary,
    entries: &mut Vec<Entry>,
) -> ReplayReport {
    let keep = async |_, entry| {
        entries.push(entry);
        true
    };
    let (owner, region) = (superblock.owner(), superblock.regions.journal);
    replay(storage, owner, region, start, &mut Yielder::new(async || ()), keep).await
}

/// Decrypts the states of keys, and drops those that cannot be decoded. It also drops purges: the
/// tombstone that a purge removes still hides the key on an older drive.
pub(super) fn usable(entries: Vec<Entry>, drive_keys: &DriveKeys) -> Vec<Entry> {
    let usable = |entry| {
        let (key, state) = match entry {
            Entry::KeySet { key, state } => (key, state),
            Entry::KeyVeiled { key, covered } => {
                let state = drive_keys.decrypt(&key, &covered).ok()?;
                (key, state.into())
            }
            other => return Some(other),
        };
        let has_slots = KeyState::decode(&state).is_ok_and(|state| !state.is_empty());
        has_slots.then_some(Entry::KeySet { key, state })
    };
    entries.into_iter().filter_map(usable).collect()
}
