//! Salvage: converts a damaged drive in place into a new drive that keeps every key and payload
//! whose index rows are readable. Healing restores the rest, as for any learner.
//!
//! Invariants:
//! - The drive gets a new id, because it may have lost promises. No map contains that id, and the
//!   drive votes only after it has been compared with the others.
//! - No row that a lost page may supersede is kept, because older runs may be stale.
//! - If the journal could not be fully applied, payloads may have moved, so only those that pass
//!   verification are kept.
//! - No data that the damaged drive references is overwritten before the new superblock is durable.
//!   An interrupted or abandoned salvage leaves the drive as it was.

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::future::join_all;

use super::checkpointing::Checkpoint;
use super::merging::Merger;
use super::opening::{LoadedDrive, zero_journal};
use super::page_loader::Reader;
use super::verify::verify_payload;
use super::{Drive, State};
use crate::acceptor::KeyState;
use crate::encoding::MalformedEntry;
use crate::error::{Class, Error, Result};
use crate::format::{Entry, StoredLocation};
use crate::index::memory::RequiredRows;
use crate::index::{Index, Payload};
use crate::journal::Boundary;
use crate::seam::{Runtime, Storage};
use crate::superblock::{self, Superblock};
use crate::tree::scan::{Scan, Step};
use crate::tree::{Row, Subject, Table};
use crate::units::{DriveId, Key, PayloadId};
use crate::yielding::ITEMS_PER_YIELD;

/// Salvage progress, in keys and payloads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SalvageProgress {
    pub kept: u64,
    /// The total before the salvage, according to the damaged drive's counters.
    pub of: u64,
}

type Decode<V> = fn(&Index, Row<'_>) -> std::result::Result<Option<V>, MalformedEntry>;

/// The most payloads that are verified concurrently.
const CONCURRENT_READS: usize = 8;

/// The damaged drive.
pub(super) struct DamagedIndex<'a, S, T> {
    pub(super) reader: Reader<'a, S, T>,
    /// Whether damage was found on opening, so that payload locations may be stale.
    may_be_outdated: bool,
    /// Whether malformed rows are skipped. That is safe only for a drive that loses its vote.
    skips_malformed: bool,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Whether there is space for a second index beside the existing one.
    pub async fn has_room_for_salvage(&self) -> bool {
        self.space.measure(self).await;
        let state = self.state.borrow();
        state.segments.free().0 > state.index.tree.runs().blocks().0 + state.merge_reserve().0
    }
}

/// An index that is written beside a damaged one. Its drive takes no requests.
pub(super) struct NewIndex<R: Runtime, S: Storage> {
    drive: Rc<Drive<R, S>>,
}

impl<R: Runtime, S: Storage> NewIndex<R, S> {
    pub(super) fn new(
        runtime: R,
        storage: S,
        superblock: Superblock,
        head: Boundary,
        memory_bytes: u64,
    ) -> Self {
        let state = RefCell::new(State { closing: true, ..State::new(superblock, memory_bytes) });
        Self { drive: Drive::of(runtime, storage, LoadedDrive { state, head }) }
    }

    pub(super) fn drive(&self) -> &Rc<Drive<R, S>> {
        &self.drive
    }

    /// Converts the drive on `storage`, which must be closed, into drive `id`. Reports progress
    /// periodically. Before it commits, `can_be_spared` must confirm that the other drives can
    /// still restore the lost data.
    pub(super) async fn salvage(
        runtime: R,
        storage: S,
        id: DriveId,
        memory_bytes: u64,
        on_progress: &dyn Fn(SalvageProgress),
        can_be_spared: impl AsyncFnOnce() -> bool,
    ) -> Result<SalvageProgress> {
        let found = superblock::open(&storage).await?;
        let found = found.ok_or(Error::Unavailable { reason: "it is not formatted" })?;
        let turn = async || runtime.sleep(std::time::Duration::ZERO).await;
        let old = LoadedDrive::read(&storage, found, memory_bytes / 2, turn).await?.state;
        let was = old.borrow().superblock.clone();
        let head = Boundary { at: was.regions.journal.start, sequence: 1 };
        let mut superblock = Superblock { drive: id, scrub_at: 0, ..was.clone() };
        superblock.root.journal_at = head.at;
        let new = Self::new(runtime.clone(), storage, superblock, head, memory_bytes / 2);
        let drive = &new.drive;
        let may_be_outdated = old.borrow().damage.is_some();
        let reader = Reader { storage: &*drive.storage, state: &old, durable: 0, turn };
        let old =
            DamagedIndex { may_be_outdated, skips_malformed: true, ..DamagedIndex::new(reader) };
        new.keep_clear_of(&old).await?;
        let count = |state: &RefCell<State>| {
            let totals = state.borrow().index.counts.totals();
            totals.keys + totals.held
        };
        let salvaged =
            || SalvageProgress { kept: count(&drive.state), of: count(old.reader.state) };
        new.take_over(&old, &|| on_progress(salvaged())).await?;
        let salvaged = salvaged();
        old.check_still_lost().await?;
        old.reader.state.borrow_mut().forget_index(&runtime);
        if !can_be_spared().await {
            return Err(Error::Unavailable {
                reason: "the other drives of its erasure set cannot restore the data it lost",
            });
        }
        Checkpoint::new(drive).write(was.drive).await?;
        // The former drive's batches are ignored on replay, but an unreadable block would count as
        // damage.
        zero_journal(&*drive.storage, was.regions.journal).await?;
        Ok(salvaged)
    }

    /// Marks all data of the damaged drive as live, so that the new index does not overwrite it.
    pub(super) async fn keep_clear_of(
        &self,
        old: &DamagedIndex<'_, S, impl AsyncFn()>,
    ) -> Result<()> {
        let mut payloads = Scan::of(&[Table::Payloads], &[]).lenient();
        self.drive.space.measure(&self.drive).await;
        let mut spans: Vec<_> =
            old.reader.state.borrow().index_extents().map(|own| own.span()).collect();
        loop {
            for (from, bytes) in spans.drain(..) {
                self.drive.state.borrow_mut().segments.take_over(from + bytes, bytes)?;
            }
            let next = old.readable(&mut payloads, Index::payload_in).await?;
            if next.is_empty() {
                break;
            }
            let stored = next.iter().filter_map(|(_, entry)| entry.stored());
            spans.extend(stored.flat_map(StoredLocation::spans));
        }
        // Also protect the segment usage in its counters, in case the lost pages become readable
        // again.
        let segments = &mut self.drive.state.borrow_mut().segments;
        let counts = &old.reader.state.borrow().index.counts;
        counts.segments().try_for_each(|(end, _)| segments.take_over(end, 1))
    }

    async fn take_over(
        &self,
        old: &DamagedIndex<'_, S, impl AsyncFn()>,
        on_progress: &dyn Fn(),
    ) -> Result<()> {
        for bucket in old.reader.state.borrow().index.counts.closed() {
            self.drive.state.borrow_mut().index.set_closed(bucket, true);
        }
        let mut payloads = Scan::of(&[Table::Payloads], &[]).lenient();
        while let next = old.readable(&mut payloads, Index::payload_in).await?
            && !next.is_empty()
        {
            self.drive.reader().replay(old.entries_of(next).await?, Default::default()).await?;
            self.write_what_is_due(on_progress).await?;
        }
        for mut keys in [Table::Keys, Table::Spent].map(|table| Scan::of(&[table], &[]).lenient()) {
            while let next = old.readable(&mut keys, Index::state_in).await?
                && !next.is_empty()
            {
                self.take_keys(next, true).await?;
                self.write_what_is_due(on_progress).await?;
            }
        }
        Ok(())
    }

    /// Adds keys to the new index. With `may_lack_shards`, a key stays settled only if all of its
    /// shards are known to be on this drive.
    pub(super) async fn take_keys(
        &self,
        states: Vec<(Key, KeyState)>,
        may_lack_shards: bool,
    ) -> Result<()> {
        let keys: Vec<Key> = states.iter().map(|(key, _)| key.clone()).collect();
        let named: Vec<_> = {
            let index = &self.drive.state.borrow().index;
            states.iter().flat_map(|(_, state)| index.named_by(state)).collect()
        };
        self.drive
            .load_rows(&RequiredRows { keys: &keys, ..RequiredRows::payloads(&named) })
            .await?;
        let index = &mut self.drive.state.borrow_mut().index;
        states
            .into_iter()
            .for_each(|(key, state)| index.take_salvaged(&key, state, may_lack_shards));
        Ok(())
    }

    /// Writes and merges runs when they are due, as checkpoints and merges do, but writes no
    /// manifest.
    pub(super) async fn write_what_is_due(&self, on_progress: &dyn Fn()) -> Result<()> {
        self.drive.yield_now().await;
        if self.drive.state.borrow().index.wants_checkpoint() {
            Checkpoint::new(&self.drive).write_changes().await?;
            while Merger::merge_a_piece(&self.drive).await? {
                let mut state = self.drive.state.borrow_mut();
                let retired = state.index.tree.retired().len();
                state.release_retired(retired);
            }
            on_progress();
        }
        Ok(())
    }
}

impl<'a, S: Storage, T: AsyncFn()> DamagedIndex<'a, S, T> {
    pub(super) fn new(reader: Reader<'a, S, T>) -> Self {
        reader.state.borrow_mut().index.tree.losses.make_final();
        Self { reader, may_be_outdated: false, skips_malformed: false }
    }

    /// Fails if a page that was skipped as lost has become readable.
    pub(super) async fn check_still_lost(&self) -> Result<()> {
        let lost = self.reader.state.borrow().lost_pages();
        for page in lost {
            match self.reader.read(&page).await {
                Err(error) if error.class() == Class::Drive => {}
                Err(error) => return Err(error),
                Ok(_) => {
                    return Err(Error::Unavailable {
                        reason: "its lost index pages are readable again",
                    });
                }
            }
        }
        Ok(())
    }

    /// The journal entries that record the payloads' locations. If those may be stale, payloads
    /// that fail verification are omitted.
    async fn entries_of(&self, payloads: Vec<(PayloadId, Payload)>) -> Result<Vec<Entry>> {
        let entry_of = async |(payload, entry): &(PayloadId, Payload)| {
            let held = entry.held.as_ref()?;
            if self.may_be_outdated
                && let Err(error) = verify_payload(self.reader.storage, *payload, &held.place).await
            {
                return (error.class() != Class::Drive).then_some(Err(error));
            }
            Some(Ok(held.place.entry(*payload, held.origin.clone())))
        };
        let mut entries = Vec::new();
        for some in payloads.chunks(CONCURRENT_READS) {
            entries.extend(join_all(some.iter().map(entry_of)).await.into_iter().flatten());
        }
        entries.into_iter().collect()
    }

    /// The next few rows of `scan`, which skips lost pages. Omits rows that a lost page may
    /// supersede. Empty at the end of the scan.
    pub(super) async fn readable<V>(&self, scan: &mut Scan, decode: Decode<V>) -> Result<Vec<V>> {
        let mut certain = Vec::new();
        while certain.is_empty() && scan.rest().is_some() {
            let mut found: Vec<(Subject, V)> = Vec::new();
            let mut visit = |index: &Index, row: Row<'_>| {
                if found.len() == ITEMS_PER_YIELD {
                    return Ok(Step::Stop);
                }
                match decode(index, row) {
                    Ok(value) => found.extend(value.map(|value| (row.subject.into(), value))),
                    Err(_) if self.skips_malformed => {}
                    Err(malformed) => return Err(malformed),
                }
                Ok(Step::Next)
            };
            self.reader.walk(scan, &mut visit).await?;
            for (subject, value) in found {
                if scan.lost_until() < Some(&subject) || self.reader.knows(&subject).await? {
                    certain.push(value);
                }
            }
        }
        Ok(certain)
    }
}
