//! A per-core cache for keys with many versions, so that an operation on one version does not scan
//! the others.
//!
//! Only what never changes is cached: the id, time and slot of a version, and the ids that a manifest lists. A version that
//! is found here is read from the drives before it is used. The absence of one is trusted only below a slot up to which all
//! archives were listed: a version is archived before the next one is proposed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, PayloadId, SetIndex, Slot};
use basalt_net::reader::Head;

use super::Registers;
use super::range::Range;
use crate::error::Result;
use crate::version::{VersionName, VersionSelector, archived_in, archives_of, generation_of};

/// The archives of a key with no more slots than this are simply listed.
const FEW: u32 = 8;
/// Of all keys together. Each takes about 60 bytes.
const VERSIONS_MAX: usize = 1 << 17;
const KEYS_MAX: usize = 1024;
const MANIFESTS_MAX: usize = 1 << 15;
/// After this the archives are listed again, which drops the versions that other cores have removed.
const LIFETIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct VersionCache {
    keys: RefCell<BTreeMap<Key, Rc<RefCell<Archived>>>>,
    /// By the id of a manifest, the least and the greatest id that it lists.
    manifests: RefCell<BTreeMap<PayloadId, RangeInclusive<PayloadId>>>,
}

/// The archived versions of one key, but for the null version. Some may have been removed since.
pub(crate) struct Archived {
    /// No version that was first decided before this slot is missing.
    complete_below: Slot,
    created: Moment,
    is_too_large: bool,
    by_name: BTreeSet<(u64, Slot)>,
    by_time: BTreeSet<(u64, Slot)>,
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

    /// The time and slot of the latest version that comes before `bound` in that order.
    pub(crate) fn latest_before(&self, bound: Option<(u64, Slot)>) -> Option<(u64, Slot)> {
        bound.map_or(self.by_time.last(), |bound| self.by_time.range(..bound).next_back()).copied()
    }

    pub(crate) fn note_removed(&mut self, version: (u64, Slot)) {
        self.by_time.remove(&version);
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

    fn of_key(&self, key: &Key, generation: u32, now: Moment) -> Rc<RefCell<Archived>> {
        let mut keys = self.keys.borrow_mut();
        if let Some(cached) = keys.get(key)
            && cached.borrow().complete_below.generation == generation
            && now.since(cached.borrow().created) < LIFETIME
        {
            return Rc::clone(cached);
        }
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        let empty = Rc::new(RefCell::new(Archived {
            complete_below: Slot::first(generation),
            created: now,
            is_too_large: false,
            by_name: BTreeSet::new(),
            by_time: BTreeSet::new(),
        }));
        keys.insert(key.clone(), Rc::clone(&empty));
        empty
    }

    /// Drops the other keys if `grown` has taken the cache beyond its limit.
    fn make_room(&self, grown: &Key) {
        let mut keys = self.keys.borrow_mut();
        if keys.values().map(|one| one.borrow().by_name.len()).sum::<usize>() > VERSIONS_MAX {
            keys.retain(|key, _| key == grown);
        }
    }
}

impl Registers {
    /// All versions of `key` that are older than its `head`. Only the archives that have come since the last call are listed.
    /// `None` for a key with too few or too many versions to be cached.
    pub(crate) async fn cached_noncurrent(
        &self,
        set: SetIndex,
        key: &Key,
        (slot, record): &Head,
    ) -> Result<Option<Rc<RefCell<Archived>>>> {
        if slot.sequence <= FEW {
            return Ok(None);
        }
        // The version at the head may not be archived yet, however early its first slot is.
        let below = match VersionSelector::of(*slot, record) {
            VersionSelector::Of(origin) if record.kind().is_version() => origin,
            _ => *slot,
        };
        let cached = self.state.version_cache.of_key(key, slot.generation, self.runtime().now());
        let known_below = cached.borrow().complete_below;
        if cached.borrow().is_too_large {
            return Ok(None);
        }
        if known_below >= below {
            return Ok(Some(cached));
        }
        self.take_over_all(set, &archives_of(key)).await?;
        let archives = Range::all(set, archives_of(key)).with_markers().with_forwarded();
        let mut archives = archives.in_pages_of(below.sequence - known_below.sequence + 3);
        while let Some((archive, _, record)) = archives.next_slot(self).await? {
            let Some((_, which @ VersionSelector::Of(of))) = archived_in(&archive) else {
                continue;
            };
            if of < known_below {
                break;
            }
            let cached = &mut *cached.borrow_mut();
            cached.is_too_large |= cached.by_name.len() >= VERSIONS_MAX;
            if cached.is_too_large {
                return Ok(None);
            }
            if generation_of(&archive) == slot.generation {
                cached.by_name.insert((hash(which.name(&record)), of));
                cached.by_time.insert((record.modified_ms(), of));
            }
        }
        let complete_below = cached.borrow().complete_below.max(below);
        cached.borrow_mut().complete_below = complete_below;
        self.state.version_cache.make_room(key);
        Ok(Some(cached))
    }
}
