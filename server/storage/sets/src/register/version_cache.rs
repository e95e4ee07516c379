//! A per-core cache for keys with many versions, so that an operation on one version does not scan
//! the others.
//!
//! Only immutable facts are cached: the id, position and slot of a version, and the ids that a
//! manifest lists. A version that is found here is read from the drives before it is used. The
//! absence of one is trusted only below a slot up to which all version keys were listed, because a
//! version is copied to its version key before the next one is proposed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::record::Record;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, PayloadId, SetIndex, Slot};
use basalt_net::reader::Head;

use super::Registers;
use super::position::Position;
use super::range::Range;
use crate::error::Result;
use crate::lru::Lru;
use crate::shared_memory::{Purpose, SharedMemory};
use crate::version::{VersionName, VersionSelector, archived_in, archives_of, generation_of};

/// The number of slots up to which a key is not cached: its version keys are listed each time.
const FEW: u32 = 8;
/// The limit where shared memory would allow more.
const BYTES_MAX: u64 = 20 << 20;
const BYTES_PER_VERSION: usize = 150;
/// The memory overhead of a key, excluding its name and its versions.
const BYTES_PER_KEY: usize = 512;
const MANIFESTS_MAX: usize = 1 << 15;
/// After this long the version keys are listed again, which drops the versions that other cores
/// have removed.
const LIFETIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct VersionCache {
    keys: RefCell<Lru<Key, SharedIndex, BYTES_MAX>>,
    /// For each manifest, the lowest and the highest payload id that it lists. Callers pass all
    /// manifests of a key in order, so evicting by last use would leave a large key without a hit.
    manifests: RefCell<BTreeMap<PayloadId, RangeInclusive<PayloadId>>>,
}

pub(crate) type SharedIndex = Rc<RefCell<Archived>>;

/// The noncurrent versions of one key. Some may have been removed since they were listed.
#[derive(Default)]
pub(crate) struct Archived {
    /// The index has every version that was first decided before this slot.
    complete_below: Slot,
    created: Moment,

    by_name: BTreeSet<(u64, Slot)>,
    by_slot: BTreeMap<Slot, Position>,
    by_position: BTreeMap<Position, VersionSelector>,
}

fn bytes_of(key: &Key, index: &SharedIndex) -> u64 {
    (BYTES_PER_KEY + key.name().len() + index.borrow().by_name.len() * BYTES_PER_VERSION) as u64
}

fn hash(name: VersionName) -> u64 {
    crc64(name.to_string().as_bytes())
}

impl Archived {
    /// The slots of the versions that may have this name.
    pub(crate) fn named(&self, name: VersionName) -> Vec<Slot> {
        let hash = hash(name);
        let from_hash = self.by_name.range((hash, Slot::default())..);
        from_hash.take_while(|(other, _)| *other == hash).map(|(_, slot)| *slot).collect()
    }

    fn empty(generation: u32, now: Moment) -> SharedIndex {
        Rc::new(RefCell::new(Self {
            complete_below: Slot::first(generation),
            created: now,
            ..Self::default()
        }))
    }

    fn highest(&self) -> Option<Position> {
        self.by_position.keys().next_back().copied()
    }

    /// The position of an indexed version, or of the one that follows them all.
    pub(super) fn position_of(&self, slot: Slot, record: &Record) -> Position {
        self.by_slot
            .get(&slot)
            .copied()
            .unwrap_or_else(|| Position::of(slot, record, self.highest()))
    }

    /// The versions below `bound`, highest first.
    pub(super) fn below(
        &self,
        bound: Option<Position>,
    ) -> impl Iterator<Item = (Position, VersionSelector)> {
        let range = (Bound::Unbounded, bound.map_or(Bound::Unbounded, Bound::Excluded));
        self.by_position.range(range).rev().map(|(position, which)| (*position, *which))
    }

    pub(super) fn note_removed(&mut self, position: Position) {
        self.by_position.remove(&position);
    }
}

impl VersionCache {
    pub(crate) fn ids_listed_by(&self, manifest: PayloadId) -> Option<RangeInclusive<PayloadId>> {
        self.manifests.borrow().get(&manifest).cloned()
    }

    pub(crate) fn note_manifest(&self, manifest: PayloadId, ids: RangeInclusive<PayloadId>) {
        let mut manifests = self.manifests.borrow_mut();
        if manifests.len() >= MANIFESTS_MAX {
            manifests.pop_last();
        }
        manifests.insert(manifest, ids);
    }

    fn of_key(&self, key: &Key, generation: u32, now: Moment) -> SharedIndex {
        let mut keys = self.keys.borrow_mut();
        if let Some(cached) = keys.get(key)
            && cached.borrow().complete_below.generation == generation
            && now.since(cached.borrow().created) < LIFETIME
        {
            return Rc::clone(cached);
        }
        let empty = Archived::empty(generation, now);
        keys.insert_weighted(key.clone(), Rc::clone(&empty), bytes_of(key, &empty));
        empty
    }

    /// Charges for the new size of the index of `grown`, which may evict other keys.
    fn make_room(&self, grown: &Key, pool: &SharedMemory) {
        let mut keys = self.keys.borrow_mut();
        keys.charge_to(pool, Purpose::VersionCaches);
        if let Some(index) = keys.remove(grown) {
            let bytes = bytes_of(grown, &index);
            keys.insert_weighted(grown.clone(), index, bytes);
        }
    }
}

/// The slot below which every version has its version key. The version at the head may have none,
/// however early its first slot is.
pub(super) fn archived_below((slot, record): &Head) -> Slot {
    match VersionSelector::of(*slot, record) {
        VersionSelector::Of(origin) if record.kind().is_version() => origin,
        _ => *slot,
    }
}

impl Registers {
    /// All versions of `key` that are older than its `head`. For a cached key, only the version
    /// keys added since the last call are listed.
    pub(crate) async fn version_index(
        &self,
        set: SetIndex,
        key: &Key,
        head: &Head,
    ) -> Result<SharedIndex> {
        let (below, generation, now) =
            (archived_below(head), head.0.generation, self.runtime().now());
        let index = match below.sequence <= FEW || self.is_tentative(key) {
            true => Archived::empty(generation, now),
            false => self.state.version_cache.of_key(key, generation, now),
        };
        let known_below = index.borrow().complete_below;
        if known_below >= below || head.1.lineage().is_none() {
            return Ok(index);
        }
        self.take_over_all(set, &archives_of(key)).await?;
        let archives = Range::all(set, archives_of(key)).with_markers().with_forwarded();
        let mut archives = archives.in_pages_of(below.sequence - known_below.sequence + 3);
        let mut found = BTreeMap::new();
        while let Some((archive, at, record)) = Box::pin(archives.next_slot(self)).await? {
            let Some((_, which)) = archived_in(&archive) else { continue };
            let slot = match which {
                VersionSelector::Of(slot) if slot < known_below => break,
                VersionSelector::Of(slot) => slot,
                VersionSelector::Null => Slot { generation, sequence: at.generation },
            };
            if generation_of(&archive) == generation && slot < below {
                found.insert(
                    slot,
                    (which, hash(which.name(&record)), Position::claimed(slot, &record)),
                );
            }
        }
        {
            // Another task may have added some of them meanwhile.
            let index = &mut *index.borrow_mut();
            for (slot, (which, name, claimed)) in found.split_off(&index.complete_below) {
                let position = Position::resolve(claimed, index.highest());
                index.by_name.insert((name, slot));
                index.by_slot.insert(slot, position);
                index.by_position.insert(position, which);
            }
            index.complete_below = index.complete_below.max(below);
        }
        if below.sequence > FEW && !self.is_tentative(key) {
            self.state.version_cache.make_room(key, &self.state.payload_io.shared_memory.borrow());
        }
        Ok(index)
    }

    /// Drops the index of a key in which a position has changed.
    pub fn forget_versions(&self, key: &Key) {
        self.state.version_cache.keys.borrow_mut().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{Incarnation, Keyspace};

    use super::*;

    #[test]
    fn the_cache_stays_within_its_part_of_shared_memory() {
        let (cache, pool) = (VersionCache::default(), SharedMemory::new(8 << 20));
        for number in 0..50 {
            let key = Key::new(Keyspace::Objects, Incarnation(1), &[number]);
            let index = cache.of_key(&key, 0, Moment::default());
            index.borrow_mut().by_name.extend((0..1000).map(|name| (name, Slot::default())));
            cache.make_room(&key, &pool);
            assert!(cache.keys.borrow_mut().get(&key).is_some());
            assert_eq!(cache.keys.borrow().count(), usize::from(number + 1).min(6));
            assert!((150_000..=1 << 20).contains(&pool.used_bytes()));
        }
    }
}
