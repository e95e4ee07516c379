//! Rebuilding the index of a drive that has lost pages of it. The drive is closed meanwhile.
//!
//! A new index is written beside the old one, from every key and payload row that is still known
//! and from the journal. All other tables and the counts follow from those. Keys that a lost page
//! may have held come from the other drives ([`Peers`]). Shards whose rows are lost count as
//! missing, and healing rebuilds them.
//!
//! Invariants:
//! - A lost key is restored only under a map that is newer than any under which this drive has
//!   voted, and the drive opens with that map. So every ballot that counted a lost promise or
//!   acceptance has ended, and the restored head includes whatever such a ballot may have decided.
//! - Where its set can decide no newer map without it, the drive takes a new id instead, and leaves
//!   the lost keys out. It then joins like a replacement, and votes only after it was healed.
//! - A shard is dropped only if the other drives can rebuild it, and its page is still unreadable
//!   at the end.
//! - Nothing that the old index knows of is overwritten before the new superblock is durable. A
//!   rebuild that fails or is interrupted leaves the drive as it was.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};

use super::checkpointing::Checkpoint;
use super::opening::LoadedDrive;
use super::page_loader::Reader;
use super::salvage::{DamagedIndex, NewIndex};
use super::{Drive, State};
use crate::acceptor::KeyState;
use crate::error::{Error, Result};
use crate::format::{Entry, FORMAT};
use crate::generation::is_left_behind;
use crate::index::Index;
use crate::index::counts::CounterKey;
use crate::index::journal_overlay::JournalOverlay;
use crate::index::memory::RequiredRows;
use crate::index::rows::payload_of;
use crate::journal::Boundary;
use crate::journal::replay::{ReplayReport, replay};
use crate::record::Record;
use crate::request::SetMap;
use crate::seam::{Runtime, Storage};
use crate::superblock::{self, Superblock};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::units::{BlockCount, DriveId, Incarnation, Key, PayloadId, Slot};
use crate::yielding::{ITEMS_PER_YIELD, Yielder};

const NOT_PRESENT_FORMAT: Error =
    Error::Unavailable { reason: "it has not been upgraded to the current format" };

/// The keys after `after`, up to and including `last`. `None` means unbounded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeyRange {
    pub after: Option<Key>,
    pub last: Option<Key>,
}

impl KeyRange {
    pub fn overlaps(&self, other: &Self) -> bool {
        let starts_within =
            |one: &Self, other: &Self| other.last.is_none() || one.after < other.last;
        starts_within(self, other) && starts_within(other, self)
    }

    /// Sorts the ranges, and joins those that touch or overlap.
    pub fn joined(ranges: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches = kept.last.is_none() || next.after <= kept.last;
            if touches {
                kept.last =
                    kept.last.take().zip(next.last.take()).map(|(one, other)| one.max(other));
            }
            touches
        });
        ranges
    }
}

/// What the lost pages of an index may have held, beyond what can be recomputed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostRanges {
    pub keys: Vec<KeyRange>,
    pub has_payloads: bool,
}

/// The queries that a rebuild sends to the other drives of the erasure set.
pub trait Peers {
    /// A decided map. Every drive that answers [`Self::keys`] and [`Self::head`] has installed it.
    fn map(&self) -> Option<SetMap>;
    /// The first keys of `range` that a read quorum knows, and the rest of the range, if there is one.
    fn keys(&self, range: &KeyRange) -> impl Future<Output = Result<(Vec<Key>, Option<KeyRange>)>>;
    /// The highest decided slot of `key`. Slots that may have been chosen are decided first.
    fn head(&self, key: &Key) -> impl Future<Output = Result<Option<(Slot, Record)>>>;
    /// Every record that may be the head of `key`, as a read quorum has them. Needs no write quorum.
    fn possible_heads(&self, key: &Key) -> impl Future<Output = Result<Vec<Record>>>;
    /// A new drive id under which the drive may rejoin its set as a learner. `None` if the set
    /// cannot spare its vote now.
    fn new_id(&self) -> impl Future<Output = Option<DriveId>>;
    /// Whether this drive's shard of `payload` is dispensable. `data_shards` is known where a record names the payload.
    fn can_do_without(
        &self,
        payload: PayloadId,
        data_shards: Option<usize>,
    ) -> impl Future<Output = bool>;
    /// The buckets that are closed on any drive.
    fn closed(&self) -> Vec<Incarnation>;
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RebuildReport {
    pub lost_pages: usize,
    /// Keys that came from the other drives.
    pub keys: u64,
    /// Shards that healing has to rebuild.
    pub shards: u64,
    /// Whether the drive got a new id. It then lacks its lost keys until it is healed.
    pub has_new_id: bool,
}

struct Rebuild<'a, R: Runtime, S: Storage, T, P> {
    new: &'a NewIndex<R, S>,
    /// The last checkpoint, without the journal.
    old: DamagedIndex<'a, S, T>,
    journaled: JournalOverlay,
    peers: &'a P,
    rebuilt: RebuildReport,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// What the pages that are known to be lost may have held.
    pub fn lost_ranges(&self) -> LostRanges {
        self.state.borrow().lost_ranges()
    }

    /// Rebuilds the index of the drive on `storage`, which must be closed. Fails if its journal or
    /// manifest is damaged.
    pub async fn rebuild_index(
        runtime: R,
        storage: S,
        memory_bytes: u64,
        peers: &impl Peers,
    ) -> Result<RebuildReport> {
        let superblock = superblock::open(&storage).await?.ok_or(NOT_PRESENT_FORMAT)?;
        let turn = async || runtime.sleep(Duration::ZERO).await;
        let (LoadedDrive { state: old, head }, journaled) =
            read_apart(&storage, superblock, memory_bytes / 2, turn).await?;
        let superblock = old.borrow().superblock.clone();
        let new = NewIndex::new(runtime.clone(), storage, superblock, head, memory_bytes / 2);
        let drive = new.drive();
        let reader = Reader { storage: &*drive.storage, state: &old, durable: 0, turn };
        let rebuilt = RebuildReport::default();
        let rebuild =
            Rebuild { new: &new, old: DamagedIndex::new(reader), journaled, peers, rebuilt };
        let rebuilt = rebuild.run().await;
        old.borrow_mut().forget_index(&runtime);
        drive.shut_down().await;
        rebuilt
    }
}

/// Reads the last checkpoint and the journal, without applying one to the other. Fails where more than index pages is lost.
pub(super) async fn read_apart<S: Storage>(
    storage: &S,
    mut superblock: Superblock,
    memory_bytes: u64,
    turn: impl AsyncFn() + Copy,
) -> Result<(LoadedDrive, JournalOverlay)> {
    if superblock.format != FORMAT {
        return Err(NOT_PRESENT_FORMAT);
    }
    let (entries, head) = read_journal(storage, &superblock, turn).await?;
    (superblock.root.journal_at, superblock.root.journal_sequence) = (head.at, head.sequence);
    let mut loaded = LoadedDrive::read(storage, superblock, memory_bytes, turn).await?;
    let State { damage, index, .. } = loaded.state.get_mut();
    let is_of_page = |error: &Error| index.tree.losses.iter().any(|it| it.error == *error);
    if let Some(damage) = damage.clone().filter(|damage| !is_of_page(damage)) {
        return Err(damage);
    }
    let journaled =
        JournalOverlay::of(index, entries).filter(|_| loaded.head.sequence == head.sequence);
    Ok((loaded, journaled.ok_or(Error::Corrupt { what: "journal", at: head.at })?))
}

/// All journal entries after the last checkpoint, and the position for the next batch.
async fn read_journal<S: Storage>(
    storage: &S,
    superblock: &Superblock,
    turn: impl AsyncFn(),
) -> Result<(Vec<Entry>, Boundary)> {
    let (root, region, mut entries) = (superblock.root, superblock.regions.journal, Vec::new());
    let start = Boundary { at: root.journal_at, sequence: root.journal_sequence };
    let keep = async |_, entry| {
        entries.push(entry);
        true
    };
    let ReplayReport { head, damage, gone, .. } =
        replay(storage, superblock.owner(), region, start, &mut Yielder::new(turn), keep).await;
    let damage = damage.map(|at| Error::Corrupt { what: "journal", at });
    gone.or(damage).map_or(Ok((entries, head)), Err)
}

impl<R: Runtime, S: Storage, T: AsyncFn(), P: Peers> Rebuild<'_, R, S, T, P> {
    async fn run(mut self) -> Result<RebuildReport> {
        self.protect_old_data().await?;
        self.take_buckets_and_map().await?;
        self.take_payloads().await?;
        self.take_keys().await?;
        self.check_unnamed_payloads().await?;
        let has_newer_map = self.take_newer_map();
        let (former_id, lost_keys) = (self.new.drive().id(), self.lost().keys);
        if has_newer_map || lost_keys.is_empty() {
            for range in lost_keys {
                self.restore(range).await?;
            }
        } else {
            self.give_up_vote(lost_keys).await?;
        }
        self.old.check_still_lost().await?;
        Checkpoint::new(self.new.drive()).write(former_id).await?;
        let lost_pages = self.old.reader.state.borrow().index.tree.losses.count();
        Ok(RebuildReport { lost_pages, ..self.rebuilt })
    }

    fn lost(&self) -> LostRanges {
        self.old.reader.state.borrow().lost_ranges()
    }

    fn has_lost_counts(&self) -> bool {
        self.old.reader.state.borrow().damage.is_some()
    }

    /// Keeps the new index out of every segment that may hold data of the old one.
    async fn protect_old_data(&self) -> Result<()> {
        self.new.keep_clear_of(&self.old).await?;
        let is_unknown = self.has_lost_counts() && self.lost().has_payloads;
        let segments = &mut self.new.drive().state.borrow_mut().segments;
        for entry in self.journaled.payloads.values() {
            if let Entry::Placed { stored, .. } = entry {
                stored.spans().try_for_each(|(at, bytes)| segments.take_over(at + bytes, bytes))?;
            }
        }
        if is_unknown {
            let starts: Vec<_> = segments.each().map(|(start, ..)| start).collect();
            let mut ends = starts.iter().map(|start| start.plus(BlockCount(1)).offset_bytes());
            ends.try_for_each(|end| segments.take_over(end, 1))?;
        }
        Ok(())
    }

    async fn take_buckets_and_map(&mut self) -> Result<()> {
        let mut closed: Vec<_> = self.old.reader.state.borrow().index.counts.closed().collect();
        if self.has_lost_counts() {
            // Wrongly marking a bucket as closed is harmless: the first refused write has it
            // reopened.
            let mut counts = Scan::of(&[Table::Counts], &[]).lenient();
            for counted in self.old.reader.next(&mut counts, usize::MAX, CounterKey::of).await? {
                if let CounterKey::Closed(bucket) = counted {
                    closed.push(bucket);
                }
            }
            closed.extend(self.peers.closed());
        }
        let closed = closed.into_iter().map(|incarnation| Entry::BucketClosed { incarnation });
        self.apply(closed.chain(self.journaled.others.iter().cloned()).collect()).await
    }

    async fn apply(&self, entries: Vec<Entry>) -> Result<()> {
        self.new.drive().reader().replay(entries, Default::default()).await?;
        self.new.write_what_is_due(&|| {}).await
    }

    async fn take_payloads(&self) -> Result<()> {
        let mut payloads = Scan::of(&[Table::Payloads], &[]).lenient();
        while let next = self.old.readable(&mut payloads, Index::payload_in).await?
            && !next.is_empty()
        {
            let entries = next.into_iter().filter_map(|(payload, row)| {
                // The bytes of a payload that is not in a segment are in the journal.
                let is_taken =
                    row.stored().is_some() && !self.journaled.payloads.contains_key(&payload);
                row.held.filter(|_| is_taken).map(|held| held.place.entry(payload, held.origin))
            });
            self.apply(entries.collect()).await?;
        }
        let journaled: Vec<&Entry> = self.journaled.payloads.values().collect();
        for some in journaled.chunks(ITEMS_PER_YIELD) {
            self.apply(some.iter().copied().cloned().collect()).await?;
        }
        Ok(())
    }

    async fn take_keys(&mut self) -> Result<()> {
        for mut keys in [Table::Keys, Table::Spent].map(|table| Scan::of(&[table], &[]).lenient()) {
            while let next = self.old.readable(&mut keys, Index::state_in).await?
                && !next.is_empty()
            {
                let next = next.into_iter().filter_map(|(key, it)| self.journaled.update(key, it));
                self.take(next.collect()).await?;
            }
        }
        let journaled: Vec<_> = self.journaled.keys.clone().into_iter().collect();
        for some in journaled.chunks(ITEMS_PER_YIELD) {
            self.take(some.to_vec()).await?;
        }
        Ok(())
    }

    /// Adds keys to the new index, which has all payloads already.
    async fn take(&mut self, states: Vec<(Key, KeyState)>) -> Result<()> {
        let may_lack_shards = self.lost().has_payloads;
        if may_lack_shards {
            self.check_shards_of(states.iter().flat_map(|(_, state)| state.records())).await?;
        }
        self.new.take_keys(states, may_lack_shards).await?;
        self.new.write_what_is_due(&|| {}).await
    }

    async fn check_shards_of(&mut self, records: impl Iterator<Item = &Record>) -> Result<()> {
        let (set, position) = {
            let superblock = &self.new.drive().state.borrow().superblock;
            (superblock.set, superblock.position)
        };
        let named = records.filter(|record| record.needs_payload()).flat_map(|record| {
            let here = Vec::from_iter(record.payloads_on(set, position));
            let layouts = record.payloads().filter(move |it| here.contains(&it.payload));
            layouts.map(|layout| (layout.payload, Some(usize::from(layout.data_shards))))
        });
        self.check_dispensable(named.collect()).await
    }

    /// Checks the lost shards that no local record references: the parts of objects with a
    /// manifest.
    async fn check_unnamed_payloads(&mut self) -> Result<()> {
        if !self.lost().has_payloads {
            return Ok(());
        }
        for table in [Table::Orphans, Table::Relocated] {
            let mut marks = Scan::of(&[table], &[]).lenient();
            while let next = self.old.reader.next(&mut marks, ITEMS_PER_YIELD, payload_of).await?
                && !next.is_empty()
            {
                self.check_dispensable(next.into_iter().map(|it| (it, None)).collect()).await?;
            }
        }
        Ok(())
    }

    /// Fails if the row of one of `payloads` is lost, and the other drives cannot rebuild its
    /// shard.
    async fn check_dispensable(&mut self, payloads: Vec<(PayloadId, Option<usize>)>) -> Result<()> {
        let mut lost = Vec::new();
        for (payload, data_shards) in payloads {
            let needs = RequiredRows::payload(&payload);
            self.new.drive().load_rows(&needs).await?;
            let is_here = self.new.drive().state.borrow().index.held(payload).is_some();
            if is_here || self.journaled.payloads.contains_key(&payload) {
                continue;
            }
            let was_absent = self.old.reader.try_load_rows(&needs).await?
                && self.old.reader.state.borrow().index.held(payload).is_none();
            lost.extend((!was_absent).then_some((payload, data_shards)));
        }
        let asked = lost.iter().map(|(payload, data)| self.peers.can_do_without(*payload, *data));
        if let Some(at) = join_all(asked).await.iter().position(|is_dispensable| !is_dispensable) {
            return Err(Error::PayloadMissing { payload: lost[at].0 });
        }
        self.rebuilt.shards += lost.len() as u64;
        Ok(())
    }

    /// Adopts the peers' map if it is newer and still valid for this drive. Returns whether it did.
    fn take_newer_map(&self) -> bool {
        let superblock = &mut self.new.drive().state.borrow_mut().superblock;
        let newer = self.peers.map().filter(|map| {
            let member = map.drives.get(usize::from(superblock.position));
            map.epoch > superblock.map.epoch
                && member.is_some_and(|member| member.drive == superblock.drive)
                && !is_left_behind(superblock.drive, superblock.map.generation, map)
        });
        newer.map(|map| superblock.map = map).is_some()
    }

    /// Restores the lost keys in `range` from the peers. They are not settled, so healing checks
    /// their shards.
    async fn restore(&mut self, range: KeyRange) -> Result<()> {
        let mut rest = Some(range);
        while let Some(keys) = self.next_lost_keys(&mut rest).await? {
            for lost in keys.chunks(ITEMS_PER_YIELD) {
                let heads = try_join_all(lost.iter().map(|key| self.peers.head(key))).await?;
                let states = lost.iter().zip(heads).filter_map(|(key, head)| {
                    let ((slot, record), mut state) = (head?, KeyState::default());
                    state.learn(slot, &record).expect("an empty state refuses nothing");
                    Some((key.clone(), state))
                });
                let states: Vec<_> = states.collect();
                self.rebuilt.keys += states.len() as u64;
                self.take(states).await?;
            }
        }
        Ok(())
    }

    /// Gives the drive a new id, if the peers allow that and can do without the lost shards of the keys in `ranges`.
    async fn give_up_vote(&mut self, ranges: Vec<KeyRange>) -> Result<()> {
        let refusal =
            Error::Unavailable { reason: "its erasure set has not decided a newer drive map" };
        self.peers.new_id().await.ok_or(refusal.clone())?;
        for range in ranges {
            let mut rest = Some(range);
            while let Some(keys) = self.next_lost_keys(&mut rest).await? {
                for lost in keys.chunks(ITEMS_PER_YIELD) {
                    let heads = lost.iter().map(|key| self.peers.possible_heads(key));
                    let heads = try_join_all(heads).await?;
                    self.check_shards_of(heads.iter().flatten()).await?;
                }
            }
        }
        let id = self.peers.new_id().await.ok_or(refusal)?;
        self.new.drive().state.borrow_mut().superblock.drive = id;
        self.rebuilt.has_new_id = true;
        Ok(())
    }

    /// The lost keys in the peers' next page of keys. Advances `rest` past that page.
    async fn next_lost_keys(&self, rest: &mut Option<KeyRange>) -> Result<Option<Vec<Key>>> {
        let Some(range) = rest.take() else { return Ok(None) };
        let (keys, further) = self.peers.keys(&range).await?;
        *rest = further;
        let mut lost = Vec::new();
        for key in keys {
            if self.is_lost(&key).await? {
                lost.push(key);
            }
        }
        Ok(Some(lost))
    }

    /// Whether the new index lacks `key`, and neither the journal nor the old index proves that it was absent.
    async fn is_lost(&self, key: &Key) -> Result<bool> {
        let needs = RequiredRows::digest(key);
        self.new.drive().load_rows(&needs).await?;
        if self.new.drive().state.borrow().index.key(key).is_some()
            || self.journaled.keys.contains_key(key)
        {
            return Ok(false);
        }
        let is_known = self.old.reader.try_load_rows(&needs).await?;
        Ok(!is_known || self.old.reader.state.borrow().index.key(key).is_some())
    }
}

impl State {
    fn lost_ranges(&self) -> LostRanges {
        let key = |name: Option<&[u8]>| Key::from_stored(name?);
        let losses = &self.index.tree.losses;
        let of = |table| losses.iter().filter_map(move |lost| lost.names_in(table));
        let ranges = of(Table::Keys).chain(of(Table::Spent));
        let mut keys: Vec<_> =
            ranges.map(|[after, last]| KeyRange { after: key(after), last: key(last) }).collect();
        keys.sort();
        keys.dedup();
        LostRanges { keys, has_payloads: of(Table::Payloads).next().is_some() }
    }
}
