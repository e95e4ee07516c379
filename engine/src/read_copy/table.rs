//! One drive's table of read copies, and the decisions to admit and to evict them.
//!
//! Copies are appended to segments that are on loan ([`crate::segment`]), and evicted by whole
//! segments. A full table admits nothing instead of evicting, because cyclic reads defeat LRU: only
//! a segment that has not been read for a long time makes room.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::ReadHistory;
use crate::format::Extent;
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

/// Two keys with one hash only displace each other's copies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyHash(u64);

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
}

/// The bounds that follow from the drive's capacity and free space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) segments: usize,
    /// Also the size of a burst.
    pub(crate) written_bytes_per_day: u64,
}

struct CopySegment {
    /// The keys of all copies that were written to it.
    keys: Vec<KeyHash>,
    /// How many of those are in the table.
    live: usize,
    used_at: Moment,
}

pub(crate) struct ReadCopyTable {
    copies: BTreeMap<KeyHash, StoredCopy>,
    /// By first block.
    segments: BTreeMap<BlockIndex, CopySegment>,
    /// The unwritten end of the newest segment.
    room: Option<Extent>,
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

    /// Notes a read of a key without a copy, and returns whether there was an earlier one.
    pub(crate) fn note_miss(&mut self, key: KeyHash) -> bool {
        let history =
            self.history.get_or_insert_with(|| ReadHistory::with_capacity(self.entries_max));
        history.note(key.0)
    }

    /// Forgets the copy and the reads of a key that has changed.
    #[inline]
    pub(crate) fn forget_key(&mut self, key: &Key) {
        if self.history.is_some() || !self.copies.is_empty() {
            self.forget(KeyHash::of(key));
        }
    }

    pub(crate) fn forget(&mut self, key: KeyHash) {
        if let Some(history) = &mut self.history {
            history.forget(key.0);
        }
        if let Some(copy) = self.copies.remove(&key) {
            self.segment_of(copy.at).live -= 1;
        }
    }

    /// Whether a copy of `length` is within all bounds.
    pub(crate) fn admits(&mut self, length: BlockCount, limits: Limits, now: Moment) -> bool {
        let has_space = self.segments.len() < limits.segments
            || self.segments.len() == limits.segments
                && self.room.is_some_and(|room| room.length >= length);
        let has_room = has_space && self.entries < self.entries_max;
        self.was_full |= !has_room;
        has_room && self.written_bytes_at(limits, now) < limits.written_bytes_per_day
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
        let new = CopySegment { keys: Vec::new(), live: 0, used_at: now };
        let earlier = self.segments.insert(segment.start, new);
        assert!(earlier.is_none(), "the copies in {segment:?} were evicted before its next loan");
        self.room = Some(segment);
    }

    /// Takes the first `length` blocks of [`Self::room`] for a write.
    pub(crate) fn allocate(&mut self, length: BlockCount, limits: Limits, now: Moment) -> Extent {
        let room = self.room.filter(|room| room.length >= length).expect("the caller has checked");
        let rest = BlockCount(room.length.0 - length.0);
        self.room = (rest.0 > 0).then(|| Extent { start: room.start.plus(length), length: rest });
        self.written_bytes = self.written_bytes_at(limits, now) + length.bytes();
        self.written_at = now;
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
        segment.used_at = now;
    }

    /// The segments to evict: those that are no longer on loan, hold no copy or are idle, and the
    /// least recently used ones beyond the limit.
    pub(crate) fn evictions(
        &mut self,
        is_lent: impl Fn(BlockIndex) -> bool,
        limits: Limits,
        now: Moment,
    ) -> Vec<BlockIndex> {
        let idle_max = if std::mem::take(&mut self.was_full) { IDLE_MAX_IF_FULL } else { IDLE_MAX };
        let open = self.open_segment();
        let (mut kept, mut evicted): (Vec<_>, Vec<_>) =
            self.segments.iter().partition(|(start, segment)| {
                is_lent(**start)
                    && (segment.live > 0 || open == Some(**start))
                    && now.since(segment.used_at) < idle_max
            });
        kept.sort_by_key(|(_, segment)| segment.used_at);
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

    const SEGMENT: BlockCount = BlockCount(4);
    const COPY: BlockCount = BlockCount(2);
    const LIMITS: Limits = Limits { segments: 2, written_bytes_per_day: 1 << 30 };

    fn minutes(count: u64) -> Moment {
        Moment(0).plus(Duration::from_secs(60 * count))
    }

    fn segment(number: u64) -> BlockIndex {
        BlockIndex(number * SEGMENT.0)
    }

    /// Stores a copy if the table admits it. Segments are numbered as they are opened.
    fn store(table: &mut ReadCopyTable, key: u64, limits: Limits, now: Moment) -> bool {
        if !table.admits(COPY, limits, now) {
            return false;
        }
        if table.room().is_none() {
            let start = table.segments.keys().last().map_or(segment(0), |last| last.plus(SEGMENT));
            table.open(Extent { start, length: SEGMENT }, now);
        }
        let at = table.allocate(COPY, limits, now).start;
        table.insert(
            KeyHash(key),
            StoredCopy { payload: PayloadId(1), checksum: 0, at, bytes: 1 },
            now,
        );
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
        assert_eq!(table.get(KeyHash(0)).map(|copy| copy.at), Some(segment(1)));
        assert_eq!(table.memory_bytes(), ENTRY_BYTES);
    }

    #[test]
    fn writes_are_limited_to_a_burst_and_the_daily_allowance() {
        let limits = Limits { segments: 100, written_bytes_per_day: 8 * COPY.bytes() };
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
