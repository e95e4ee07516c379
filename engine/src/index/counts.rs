//! Index counters (overall, per bucket and per segment) and the set of closed buckets. They are
//! held in memory and updated with the keys and payloads. A checkpoint writes changed counters as
//! rows, and opening a drive loads those rows without scanning the rest of the index.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::rows::{Payload, segment_name};
use crate::acceptor::KeyState;
use crate::encoding::{Fields, MalformedEntry, put_number};
use crate::format::StoredLocation;
use crate::record::Kind;
use crate::superblock::Regions;
use crate::tree::{Row, Subject, Table, Tree};
use crate::units::{BlockCount, Incarnation, Key, Keyspace};
use crate::usage::Usage;

/// Memory of one thing that is counted.
const COUNT_BYTES: u64 = 80;

/// What is counted, in the order of rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CounterKey {
    /// [`Totals`].
    All,
    /// Its [`Usage`].
    Bucket(Incarnation),
    /// 1 if it is.
    Closed(Incarnation),
    /// Bytes of payload in it, and the block behind the last one that any took since there was none.
    Segment(u32),
}

/// Where all of them are 0, there is no row.
type CounterValues = [u64; 4];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Totals {
    pub keys: u64,
    pub unsettled: u64,
    /// Payloads that are here.
    pub held: u64,
    /// What is read to verify those that stand in segments.
    pub stored_bytes: u64,
}

#[derive(Default)]
pub struct Counts {
    /// [`CounterKey::All`] changes with every step, so it is copied to `numbers` only for a checkpoint.
    all: CounterValues,
    numbers: BTreeMap<CounterKey, CounterValues>,
    /// Since the last checkpoint, and whether there was a row then.
    changed: BTreeMap<CounterKey, bool>,
}

impl Counts {
    fn get(&self, counted: CounterKey) -> CounterValues {
        match counted {
            CounterKey::All => self.all,
            _ => self.numbers.get(&counted).copied().unwrap_or_default(),
        }
    }

    fn change(&mut self, counted: CounterKey, change: impl FnOnce(CounterValues) -> CounterValues) {
        let numbers = self.numbers.entry(counted).or_default();
        self.changed.entry(counted).or_insert(*numbers != CounterValues::default());
        *numbers = change(*numbers);
        if *numbers == CounterValues::default() {
            self.numbers.remove(&counted);
        }
    }

    /// Something that added `before` adds `now`. A damaged drive may not have read what it had counted.
    #[inline]
    fn exchange(&mut self, counted: CounterKey, before: CounterValues, now: CounterValues) {
        let exchanged = |sum: CounterValues| {
            std::array::from_fn(|at| (sum[at] + now[at]).saturating_sub(before[at]))
        };
        match counted {
            CounterKey::All => self.all = exchanged(self.all),
            _ if before != now => self.change(counted, exchanged),
            _ => {}
        }
    }

    pub(super) fn change_key(&mut self, key: &Key, before: &KeyState, now: &KeyState) {
        let all = |state: &KeyState| [!state.is_empty(), !state.is_settled(), false, false];
        self.exchange(CounterKey::All, all(before).map(u64::from), all(now).map(u64::from));
        let usage = |state| {
            let Usage { objects, versions, markers, bytes } = usage_of(key, state);
            [objects, versions, markers, bytes]
        };
        self.exchange(CounterKey::Bucket(key.bucket()), usage(before), usage(now));
    }

    pub(super) fn change_payload(&mut self, regions: &Regions, before: &Payload, now: &Payload) {
        let all = |entry: &Payload| {
            let stored = entry.held.as_ref().filter(|_| entry.stored().is_some());
            [0, 0, entry.held.is_some().into(), stored.map_or(0, |held| held.read_bytes())]
        };
        self.exchange(CounterKey::All, all(before), all(now));
        if before.stored() == now.stored() {
            return;
        }
        let segment = |span| CounterKey::Segment(regions.segment_of(span).expect("it was checked"));
        for span @ (from, bytes) in now.stored().into_iter().flat_map(StoredLocation::spans) {
            let behind = BlockCount::covering(from + bytes).0;
            self.change(segment(span), |[live, end, ..]| [live + bytes, end.max(behind), 0, 0]);
        }
        for span @ (_, bytes) in before.stored().into_iter().flat_map(StoredLocation::spans) {
            self.change(segment(span), |[live, end, ..]| match live.saturating_sub(bytes) {
                0 => CounterValues::default(),
                live => [live, end, 0, 0],
            });
        }
    }

    pub fn totals(&self) -> Totals {
        let [keys, unsettled, held, stored_bytes] = self.all;
        Totals { keys, unsettled, held, stored_bytes }
    }

    /// The usage of the non-empty buckets after `after`.
    pub fn usages_after(
        &self,
        after: Option<Incarnation>,
    ) -> impl Iterator<Item = (Incarnation, Usage)> {
        let from = Bound::Excluded(after.map_or(CounterKey::All, CounterKey::Bucket));
        self.numbers.range((from, Bound::Unbounded)).map_while(|(counted, numbers)| {
            let CounterKey::Bucket(bucket) = counted else { return None };
            let [objects, versions, markers, bytes] = *numbers;
            Some((*bucket, Usage { objects, versions, markers, bytes }))
        })
    }

    pub(super) fn is_closed(&self, bucket: Incarnation) -> bool {
        self.numbers.contains_key(&CounterKey::Closed(bucket))
    }
    pub(super) fn set_closed(&mut self, bucket: Incarnation, closed: bool) {
        self.change(CounterKey::Closed(bucket), |_| [closed.into(), 0, 0, 0]);
    }
    pub fn closed(&self) -> impl Iterator<Item = Incarnation> {
        self.numbers.range(CounterKey::Closed(Incarnation(0))..).map_while(|(counted, _)| {
            if let CounterKey::Closed(bucket) = counted { Some(*bucket) } else { None }
        })
    }

    /// For each segment with payload: the drive offset at which the payload ends, and its size.
    pub fn segments(&self) -> impl Iterator<Item = (u64, u64)> {
        let segments = self.numbers.range(CounterKey::Segment(0)..);
        segments.map(|(_, [live, end, ..])| (BlockCount(*end).bytes(), *live))
    }

    /// Something of which `recounted`, which has seen all keys and payloads, says otherwise.
    pub(super) fn differs_from(&self, recounted: &Self) -> Option<CounterKey> {
        let others = self.numbers.keys().chain(recounted.numbers.keys()).copied();
        let mut all = std::iter::once(CounterKey::All).chain(others);
        all.find(|counted| match (counted, self.get(*counted), recounted.get(*counted)) {
            (CounterKey::Closed(_), ..) => false,
            (CounterKey::Segment(_), kept, found) => kept[0] != found[0] || kept[1] < found[1],
            (_, kept, found) => kept != found,
        })
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.numbers.len() as u64 * COUNT_BYTES
    }

    pub(super) fn write_to(&mut self, tree: &mut Tree) {
        let all = self.all;
        if all != self.numbers.get(&CounterKey::All).copied().unwrap_or_default() {
            self.change(CounterKey::All, |_| all);
        }
        for (counted, had) in std::mem::take(&mut self.changed) {
            let mut value = Vec::new();
            let numbers = self.numbers.get(&counted);
            numbers.into_iter().flatten().for_each(|number| put_number(&mut value, *number));
            tree.set(&counted.subject(), had, numbers.map(|_| &value[..]));
        }
    }

    pub fn read_back(&mut self, row: Row<'_>) -> Result<(), MalformedEntry> {
        let Some(mut fields) = row.value.map(Fields::of) else { return Ok(()) };
        let numbers = [fields.number()?, fields.number()?, fields.number()?, fields.number()?];
        let counted = CounterKey::of(row)?;
        if counted == CounterKey::All {
            self.all = numbers;
        }
        self.numbers.insert(counted, numbers);
        Ok(())
    }
}

impl CounterKey {
    fn subject(self) -> Subject {
        let name = |kind: u8, of: &[u8]| Table::Counts.subject(&[&[kind], of].concat());
        match self {
            Self::All => name(0, &[]),
            Self::Bucket(bucket) => name(1, &bucket.0.to_be_bytes()),
            Self::Closed(bucket) => name(2, &bucket.0.to_be_bytes()),
            Self::Segment(segment) => name(3, &segment_name(segment)),
        }
    }

    /// What a row of [`Table::Counts`] is about.
    pub fn of(row: Row<'_>) -> Result<Self, MalformedEntry> {
        let bucket = |name: &[u8]| Some(Incarnation(u64::from_be_bytes(name.try_into().ok()?)));
        let counted = match row.name() {
            [0] => Some(Self::All),
            [1, name @ ..] => bucket(name).map(Self::Bucket),
            [2, name @ ..] => bucket(name).map(Self::Closed),
            [3, name @ ..] => name.try_into().ok().map(u32::from_be_bytes).map(Self::Segment),
            _ => None,
        };
        counted.ok_or(MalformedEntry("counter kind"))
    }
}

/// What one key adds to its bucket.
fn usage_of(key: &Key, state: &KeyState) -> Usage {
    let is_object = match key.space() {
        Keyspace::Objects if key.is_catalog_record() => return Usage::default(),
        Keyspace::Objects => true,
        Keyspace::Versions => false,
        Keyspace::System | Keyspace::Uploads | Keyspace::Parts => return Usage::default(),
    };
    let Some((_, record)) = state.head() else { return Usage::default() };
    let is_live = record.kind().is_live();
    Usage {
        objects: u64::from(is_object && (is_live || record.kind() == Kind::Removed)),
        versions: u64::from(is_live),
        markers: u64::from(record.kind() == Kind::Marker),
        bytes: if is_live { record.size() } else { 0 },
    }
}
