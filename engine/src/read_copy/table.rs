//! One drive's table of read copies, and the decisions to admit and to evict them.
//!
//! Copies are appended to segments that are on loan ([`crate::segment`]), and evicted by whole
//! segments. A full table admits nothing instead of evicting, because cyclic reads defeat LRU: only
//! a segment that has not been read for a long time, or is mostly outdated, makes room.

use std::collections::BTreeMap;
use std::time::Duration;

use super::directory::{self, Directory};
use super::history::ReadHistory;
use crate::format::Extent;
use crate::record::Record;
use crate::seam::Moment;
use crate::units::{BlockCount, BlockIndex, Key, PayloadId};

/// The table takes the index's memory limit divided by this, up to [`MEMORY_BYTES_MAX`].
const MEMORY_DIVISOR: u64 = 16;
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// The memory of an entry, in a B-tree whose nodes are partly filled and in its segment's list.
const ENTRY_BYTES: u64 = 104;
/// The table has this many entries even without memory.
const ENTRIES_MIN: u64 = 64;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// A segment that has not been read for this long is evicted,
const IDLE_MAX: Duration = DAY;
/// or after this long if new copies lack room.
const IDLE_MAX_IF_FULL: Duration = Duration::from_secs(3600);
/// A segment is not idle for this long after a copy in it was last declared training data. A worker
/// repeats that daily.
const TRAINING_LEASE: Duration = Duration::from_secs(3 * DAY.as_secs());
/// A directory is written again once its copies divided by this are outdated.
const OUTDATED_DIVISOR: usize = 8;

/// Two keys with one hash only displace each other's copies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyHash(pub(super) u64);

impl KeyHash {
    pub(crate) fn of(key: &Key) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(key.as_bytes()))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StoredCopy {
    pub(crate) payload: PayloadId,
    pub(crate) checksum: u64,
    pub(crate) at: BlockIndex,
    pub(crate) bytes: u32,
    /// It is known only from a directory, and has not been read since.
    pub(crate) is_unverified: bool,
}

impl StoredCopy {
    pub(crate) fn blocks(&self) -> BlockCount {
        directory::copy_blocks(self.bytes.into())
    }
}

/// The bounds that follow from the drive's capacity and free space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) segments: usize,
    pub(crate) segment_length: BlockCount,
    /// Also the size of a burst.
    pub(crate) written_bytes_per_day: u64,
}

#[derive(Default)]
struct CopySegment {
    /// See [`Directory::number`].
    number: u64,
    /// The keys of all copies that were written to it.
    keys: Vec<KeyHash>,
    /// How many of those are in the table, and their space.
    live: usize,
    live_blocks: u64,
    used_at: Moment,
    training_until: Moment,
    /// The number of copies in its stored directory, and whether that has the flag for training data.
    listed: (usize, bool),
    has_unlisted: bool,
    /// Its directory did not say how full it once was.
    is_restored: bool,
}

impl CopySegment {
    fn has_training_data(&self, now: Moment) -> bool {
        now < self.training_until
    }

    fn needs_saving(&self, now: Moment) -> bool {
        let (listed, has_training_data) = self.listed;
        self.has_unlisted
            || has_training_data != self.has_training_data(now)
            || listed.saturating_sub(self.live) > listed / OUTDATED_DIVISOR
    }
}

pub(crate) struct ReadCopyTable {
    copies: BTreeMap<KeyHash, StoredCopy>,
    /// By first block.
    segments: BTreeMap<BlockIndex, CopySegment>,
    /// The unwritten end of the newest segment.
    room: Option<Extent>,
    /// The highest number of a segment so far.
    number: u64,
    /// Allocated at the first read.
    history: Option<ReadHistory>,
    /// The length of all segments' key lists.
    entries: usize,
    entries_max: usize,
    /// A leaky bucket: the bytes written, less the daily allowance for the time until `written_at`.
    written_bytes: u64,
    written_at: Moment,
    /// Whether a copy was refused for lack of room since the last [`Self::evictions`].
    was_full: bool,
}

impl ReadCopyTable {
    pub(crate) fn new(index_memory_bytes: u64) -> Self {
        let memory_bytes = (index_memory_bytes / MEMORY_DIVISOR).min(MEMORY_BYTES_MAX);
        let entries_max = memory_bytes / (ENTRY_BYTES + ReadHistory::BYTES_PER_KEY);
        Self {
            copies: BTreeMap::new(),
            segments: BTreeMap::new(),
            room: None,
            number: 0,
            history: None,
            entries: 0,
            entries_max: entries_max.max(ENTRIES_MIN) as usize,
            written_bytes: 0,
            written_at: Moment::default(),
            was_full: false,
        }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.entries as u64 * ENTRY_BYTES
            + self.history.as_ref().map_or(0, ReadHistory::memory_bytes)
    }

    pub(crate) fn segment_count(&self) -> usize {
        self.segments.len()
    }

    pub(crate) fn get(&self, key: KeyHash) -> Option<StoredCopy> {
        self.copies.get(&key).copied()
    }

    pub(crate) fn note_hit(&mut self, copy: StoredCopy, now: Moment) {
        self.segment_of(copy.at).used_at = now;
    }

    pub(crate) fn note_training_data(&mut self, copy: StoredCopy, now: Moment) {
        self.segment_of(copy.at).training_until = now.plus(TRAINING_LEASE);
    }

    pub(crate) fn note_verified(&mut self, key: KeyHash) {
        self.copies.entry(key).and_modify(|copy| copy.is_unverified = false);
    }

    /// Notes a read of a key without a copy, and returns whether there was an earlier one.
    pub(crate) fn note_miss(&mut self, key: KeyHash) -> bool {
        let history =
            self.history.get_or_insert_with(|| ReadHistory::with_capacity(self.entries_max));
        history.note(key.0)
    }

    /// Whether a change of a key may need [`Self::note_record`].
    #[inline]
    pub(crate) fn is_in_use(&self) -> bool {
        self.history.is_some() || !self.copies.is_empty()
    }

    /// Notes a key's new record. Its reads are forgotten, and so is its copy, unless the record has that payload.
    pub(crate) fn note_record(&mut self, key: &Key, record: Option<&Record>) {
        let key = KeyHash::of(key);
        let payload = || record?.small_shard_layout().map(|layout| layout.payload);
        if self.get(key).is_none_or(|copy| payload() != Some(copy.payload)) {
            self.forget(key);
        }
    }

    pub(crate) fn forget(&mut self, key: KeyHash) {
        if let Some(history) = &mut self.history {
            history.forget(key.0);
        }
        if let Some(copy) = self.copies.remove(&key) {
            let segment = self.segment_of(copy.at);
            segment.live -= 1;
            segment.live_blocks -= copy.blocks().0;
        }
    }

    /// Whether the limits on space and memory allow a copy of `length`.
    pub(crate) fn has_room(&mut self, length: BlockCount, limits: Limits) -> bool {
        let has_space = self.segments.len() < limits.segments
            || self.segments.len() == limits.segments
                && self.room.is_some_and(|room| room.length >= length);
        let has_room = has_space && self.entries < self.entries_max;
        self.was_full |= !has_room;
        has_room
    }

    /// Whether the daily allowance permits another copy. Training data needs none.
    pub(crate) fn may_write(&self, limits: Limits, now: Moment) -> bool {
        self.written_bytes_at(limits, now) < limits.written_bytes_per_day
    }

    /// Takes `length` from the daily allowance.
    pub(crate) fn charge(&mut self, length: BlockCount, limits: Limits, now: Moment) {
        self.written_bytes = self.written_bytes_at(limits, now) + length.bytes();
        self.written_at = now;
    }

    fn written_bytes_at(&self, limits: Limits, now: Moment) -> u64 {
        let elapsed = now.since(self.written_at).min(2 * DAY);
        let allowance =
            u128::from(limits.written_bytes_per_day) * elapsed.as_nanos() / DAY.as_nanos();
        self.written_bytes.saturating_sub(allowance as u64)
    }

    /// The blocks where the next copy goes.
    pub(crate) fn room(&self) -> Option<Extent> {
        self.room
    }

    /// Appends to `segment` from now on.
    pub(crate) fn open(&mut self, segment: Extent, now: Moment) {
        self.add_segment(segment.start, self.number + 1, now);
        self.room = Some(directory::room_in(segment));
    }

    fn add_segment(&mut self, start: BlockIndex, number: u64, now: Moment) {
        let new = CopySegment { number, used_at: now, ..CopySegment::default() };
        let earlier = self.segments.insert(start, new);
        assert!(earlier.is_none(), "the copies at {start:?} were evicted before the next loan");
        self.number = self.number.max(number);
    }

    /// Whether the limits allow [`Self::restore`].
    pub(crate) fn may_restore(&self, directory: &Directory, limits: Limits) -> bool {
        self.segments.len() < limits.segments
            && self.entries + directory.copies.len() <= self.entries_max
    }

    /// Adds the copies of a segment that was filled before the drive opened. Nothing is appended to it.
    pub(crate) fn restore(&mut self, start: BlockIndex, directory: Directory, now: Moment) {
        let Directory { number, has_training_data, copies } = directory;
        self.add_segment(start, number, now);
        let listed = (copies.len(), has_training_data);
        for (key, copy) in copies {
            if self.get(key).is_none_or(|other| self.segment_of(other.at).number < number) {
                self.insert(key, copy, now);
            }
        }
        let segment = self.segment_of(start);
        (segment.listed, segment.has_unlisted, segment.is_restored) = (listed, false, true);
        if has_training_data {
            segment.training_until = now.plus(TRAINING_LEASE);
        }
    }

    /// The segments whose stored directories are outdated.
    pub(crate) fn unsaved(&self, now: Moment) -> impl Iterator<Item = BlockIndex> {
        self.segments.iter().filter(move |(_, it)| it.needs_saving(now)).map(|(start, _)| *start)
    }

    /// Whether the newest copies are in no stored directory yet.
    pub(crate) fn has_unlisted(&self) -> bool {
        self.segments.values().any(|segment| segment.has_unlisted)
    }

    /// The directory of the segment at `start`, which counts as stored from now on.
    pub(crate) fn save(&mut self, start: BlockIndex, now: Moment) -> Directory {
        let segment = &self.segments[&start];
        let is_here = |copy: &StoredCopy| self.start_of(copy.at) == start;
        let copy_of = |key: &KeyHash| Some((*key, self.get(*key).filter(is_here)?));
        let mut copies = Vec::from_iter(segment.keys.iter().filter_map(copy_of));
        // A key that was overwritten may have been written to this segment twice.
        copies.sort_unstable_by_key(|(_, copy)| copy.at);
        copies.dedup();
        assert_eq!(copies.len(), segment.live, "the segment at {start:?} counts its copies");
        let (number, has_training_data) = (segment.number, segment.has_training_data(now));
        let segment = self.segment_of(start);
        (segment.listed, segment.has_unlisted) = ((copies.len(), has_training_data), false);
        Directory { number, has_training_data, copies }
    }

    /// Takes the first `length` blocks of [`Self::room`] for a write.
    pub(crate) fn allocate(&mut self, length: BlockCount) -> Extent {
        let room = self.room.filter(|room| room.length >= length).expect("the caller has checked");
        let rest = BlockCount(room.length.0 - length.0);
        self.room = (rest.0 > 0).then(|| Extent { start: room.start.plus(length), length: rest });
        Extent { start: room.start, length }
    }

    /// Adds a copy that has been written.
    pub(crate) fn insert(&mut self, key: KeyHash, copy: StoredCopy, now: Moment) {
        self.forget(key);
        self.copies.insert(key, copy);
        self.entries += 1;
        let segment = self.segment_of(copy.at);
        segment.keys.push(key);
        segment.live += 1;
        segment.live_blocks += copy.blocks().0;
        (segment.used_at, segment.has_unlisted) = (now, true);
    }

    /// The segments to evict: those that are no longer on loan, hold no copy or are idle, and the
    /// least recently used ones beyond the limit. If copies lack room, half-empty ones go too.
    pub(crate) fn evictions(
        &mut self,
        is_lent: impl Fn(BlockIndex) -> bool,
        limits: Limits,
        now: Moment,
    ) -> Vec<BlockIndex> {
        let (idle_max, live_blocks_min) = match std::mem::take(&mut self.was_full) {
            true => (IDLE_MAX_IF_FULL, limits.segment_length.0 / 2),
            false => (IDLE_MAX, 1),
        };
        let open = self.open_segment();
        let (mut kept, mut evicted): (Vec<_>, Vec<_>) =
            self.segments.iter().partition(|(start, segment)| {
                // Without outdated copies, it would only be filled again as it is.
                let is_intact =
                    !segment.is_restored && segment.live > 0 && segment.live == segment.keys.len();
                is_lent(**start)
                    && (segment.live_blocks >= live_blocks_min
                        || is_intact
                        || open == Some(**start))
                    && (now.since(segment.used_at) < idle_max || segment.has_training_data(now))
            });
        kept.sort_by_key(|(_, segment)| (segment.has_training_data(now), segment.used_at));
        evicted.extend(kept.drain(..kept.len().saturating_sub(limits.segments)));
        evicted.into_iter().map(|(start, _)| *start).collect()
    }

    /// Removes the segment that begins at `start`, with its copies.
    pub(crate) fn evict(&mut self, start: BlockIndex) {
        if self.open_segment() == Some(start) {
            self.room = None;
        }
        let keys = std::mem::take(&mut self.segment_of(start).keys);
        self.entries -= keys.len();
        for key in keys {
            // The key may have a newer copy in another segment.
            if self.get(key).is_some_and(|copy| self.start_of(copy.at) == start) {
                self.copies.remove(&key);
            }
        }
        self.segments.remove(&start);
    }

    fn open_segment(&self) -> Option<BlockIndex> {
        self.room.map(|room| self.start_of(room.start))
    }

    fn start_of(&self, at: BlockIndex) -> BlockIndex {
        *self.segments.range(..=at).next_back().expect("a copy lies in a listed segment").0
    }

    fn segment_of(&mut self, at: BlockIndex) -> &mut CopySegment {
        self.segments.range_mut(..=at).next_back().expect("a copy lies in a listed segment").1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: BlockCount = BlockCount(9);
    const COPY: BlockCount = BlockCount(4);
    const LIMITS: Limits =
        Limits { segments: 2, segment_length: SEGMENT, written_bytes_per_day: 1 << 30 };

    fn minutes(count: u64) -> Moment {
        Moment(0).plus(Duration::from_secs(60 * count))
    }

    fn segment(number: u64) -> BlockIndex {
        BlockIndex(number * SEGMENT.0)
    }

    /// Stores a copy if the table admits it. Segments are numbered as they are opened.
    fn store(table: &mut ReadCopyTable, key: u64, limits: Limits, now: Moment) -> bool {
        if !table.has_room(COPY, limits) || !table.may_write(limits, now) {
            return false;
        }
        if table.room().is_none() {
            let start = table.segments.keys().last().map_or(segment(0), |last| last.plus(SEGMENT));
            table.open(Extent { start, length: SEGMENT }, now);
        }
        table.charge(COPY, limits, now);
        let (at, bytes) = (table.allocate(COPY).start, COPY.bytes() as u32);
        let copy =
            StoredCopy { payload: PayloadId(1), checksum: 0, at, bytes, is_unverified: false };
        table.insert(KeyHash(key), copy, now);
        true
    }

    /// Keys 0 and 1 are in segment 0, and keys 2 and 3 in segment 1.
    fn full_table() -> ReadCopyTable {
        let mut table = ReadCopyTable::new(0);
        assert!((0..4).all(|key| store(&mut table, key, LIMITS, minutes(0))));
        table
    }

    fn read(table: &mut ReadCopyTable, key: u64, now: Moment) {
        table.note_hit(table.get(KeyHash(key)).expect("it has a copy"), now);
    }

    #[test]
    fn a_full_table_keeps_its_copies_until_a_segment_has_been_idle_for_an_hour() {
        let mut table = full_table();
        read(&mut table, 0, minutes(30));
        for (now, evicted) in [(minutes(59), vec![]), (minutes(60), vec![segment(1)])] {
            assert!(!store(&mut table, 4, LIMITS, now));
            assert_eq!(table.evictions(|_| true, LIMITS, now), evicted);
        }
    }

    #[test]
    fn without_demand_a_segment_is_evicted_after_a_day() {
        let mut table = full_table();
        read(&mut table, 3, minutes(1));
        assert_eq!(table.evictions(|_| true, LIMITS, minutes(24 * 60 - 1)), []);
        assert_eq!(table.evictions(|_| true, LIMITS, minutes(24 * 60)), [segment(0)]);
    }

    #[test]
    fn a_lower_limit_evicts_the_least_recently_read_segment() {
        let mut table = full_table();
        read(&mut table, 0, minutes(1));
        let limits = Limits { segments: 1, ..LIMITS };
        assert_eq!(table.evictions(|_| true, limits, minutes(2)), [segment(1)]);
    }

    #[test]
    fn eviction_keeps_a_newer_copy_of_the_same_key() {
        let mut table = ReadCopyTable::new(0);
        assert!([0, 1, 0].into_iter().all(|key| store(&mut table, key, LIMITS, minutes(0))));
        table.forget(KeyHash(1));
        assert_eq!(table.evictions(|_| true, LIMITS, minutes(0)), [segment(0)]);
        table.evict(segment(0));
        assert_eq!(table.get(KeyHash(0)).map(|copy| table.start_of(copy.at)), Some(segment(1)));
        assert_eq!(table.memory_bytes(), ENTRY_BYTES);
    }

    #[test]
    fn training_data_stays_unread_for_three_days_although_the_table_is_full() {
        let mut table = full_table();
        table.note_training_data(table.get(KeyHash(0)).expect("it has a copy"), minutes(0));
        assert!(!store(&mut table, 4, LIMITS, minutes(0)));
        assert_eq!(table.evictions(|_| true, LIMITS, minutes(72 * 60 - 1)), [segment(1)]);
        assert_eq!(table.evictions(|_| true, LIMITS, minutes(72 * 60)), [segment(0), segment(1)]);
    }

    #[test]
    fn a_segment_that_is_mostly_outdated_makes_room_only_in_a_full_table() {
        let (mut table, limits) =
            (full_table(), Limits { segment_length: BlockCount(10), ..LIMITS });
        table.forget(KeyHash(1));
        assert_eq!(table.evictions(|_| true, limits, minutes(0)), []);
        assert!(!store(&mut table, 4, limits, minutes(0)));
        assert_eq!(table.evictions(|_| true, limits, minutes(0)), [segment(0)]);
        let mut restored = ReadCopyTable::new(0);
        for start in [0, 1].map(segment) {
            restored.restore(start, table.save(start, minutes(0)), minutes(0));
        }
        assert!(!store(&mut restored, 4, limits, minutes(0)));
        assert_eq!(restored.evictions(|_| true, limits, minutes(0)), [segment(0)]);
    }

    #[test]
    fn the_newer_of_two_restored_copies_wins_in_either_order() {
        for order in [[0, 1], [1, 0]] {
            let (mut table, mut restored) = (ReadCopyTable::new(0), ReadCopyTable::new(0));
            let mut directories = [0, 1].map(|number| {
                assert!([0, number + 1].into_iter().all(|it| store(
                    &mut table,
                    it,
                    LIMITS,
                    minutes(0)
                )));
                Some(table.save(segment(number), minutes(0)))
            });
            for number in order {
                let directory = directories[number as usize].take().expect("one each");
                restored.restore(segment(number), directory, minutes(0));
            }
            assert_eq!(restored.copies, table.copies);
            assert_eq!(Vec::from_iter(restored.unsaved(minutes(0))), [segment(0)]);
        }
    }

    #[test]
    fn writes_are_limited_to_a_burst_and_the_daily_allowance() {
        let limits = Limits { segments: 100, written_bytes_per_day: 8 * COPY.bytes(), ..LIMITS };
        let mut table = ReadCopyTable::new(0);
        let mut burst = |now| (0..20).filter(|key| store(&mut table, *key, limits, now)).count();
        let hours = [0, 0, 6, 24, 240];
        assert_eq!(hours.map(|hour| burst(minutes(60 * hour))), [8, 0, 2, 6, 8]);
    }

    #[test]
    fn the_entries_are_limited_by_memory() {
        let limits = Limits { segments: 1000, ..LIMITS };
        let mut table = ReadCopyTable::new(256 << 10);
        table.note_miss(KeyHash(0));
        let stored = (0..1000).filter(|key| store(&mut table, *key, limits, minutes(0))).count();
        assert_eq!(stored, 146);
        assert!(table.memory_bytes() <= 16 << 10, "{}", table.memory_bytes());
    }
}
