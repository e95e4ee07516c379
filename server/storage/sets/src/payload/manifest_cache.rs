//! One core's cache of decoded manifests, by payload id. It counts as shared memory.
//!
//! A manifest never changes, and is looked up only for a record that a quorum has just returned. An
//! entry therefore cannot be stale, and that of a deleted object is not used again. Entries expire, so
//! that such ones free their memory and clients' reads still reach the manifest's shards.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::seam::Moment;
use basalt_engine::units::PayloadId;
use bytes::Bytes;

use crate::format::manifest::Manifest;
use crate::lru::Lru;
use crate::shared_memory::{Purpose, SharedMemory};

const LIFETIME: Duration = Duration::from_secs(300);
/// The limit where shared memory would allow more.
const BYTES_MAX: u64 = 64 << 20;
/// The memory of an entry, without its layouts and its part table.
const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct ManifestCache {
    /// Each with the time when it was read.
    manifests: Lru<PayloadId, (Rc<Manifest>, Moment), BYTES_MAX>,
}

fn bytes_of(manifest: &Manifest) -> u64 {
    (ENTRY_BYTES + manifest.payloads.capacity() * size_of::<Layout>() + manifest.parts.len()) as u64
}

impl ManifestCache {
    pub(super) fn get(&mut self, id: PayloadId, now: Moment) -> Option<Rc<Manifest>> {
        let is_expired = |(_, read): &(_, Moment)| now.since(*read) >= LIFETIME;
        self.manifests.get_unexpired(&id, is_expired).map(|entry| Rc::clone(&entry.0))
    }

    /// Returns `manifest`, and caches it if evicting older ones makes enough room.
    pub(super) fn insert(
        &mut self,
        id: PayloadId,
        mut manifest: Manifest,
        now: Moment,
        pool: &SharedMemory,
    ) -> Rc<Manifest> {
        if let Some(cached) = self.get(id, now) {
            return cached;
        }
        // The table is a slice of the whole encoded manifest, and would keep that in memory.
        manifest.parts = Bytes::copy_from_slice(&manifest.parts);
        manifest.payloads.shrink_to_fit();
        let manifest = Rc::new(manifest);
        self.manifests.charge_to(pool, Purpose::ManifestCaches);
        self.manifests.insert_if_fits(id, (Rc::clone(&manifest), now), bytes_of(&manifest));
        manifest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Moment = Moment(0);

    fn manifest(table_bytes: usize) -> Manifest {
        Manifest { payloads: Vec::new(), parts: vec![0; table_bytes].into() }
    }

    #[test]
    fn the_oldest_entries_are_evicted_at_the_limit_of_shared_memory() {
        // A single core may take an eighth of the pool.
        let (pool, mut cache) = (SharedMemory::new(8 << 20), ManifestCache::default());
        for id in 0..20 {
            cache.insert(PayloadId(id), manifest(100_000), START, &pool);
        }
        let cached = (0..20).filter(|id| cache.get(PayloadId(*id), START).is_some());
        assert!(cached.eq(10..20));
        assert_eq!(pool.used_bytes(), 10 * bytes_of(&manifest(100_000)));

        let too_large = cache.insert(PayloadId(20), manifest(2 << 20), START, &pool);
        assert_eq!(too_large.parts.len(), 2 << 20);
        assert!(cache.get(PayloadId(20), START).is_none());
    }

    #[test]
    fn an_entry_is_charged_once_and_expires() {
        let (pool, mut cache) = (SharedMemory::unlimited(), ManifestCache::default());
        for _ in 0..2 {
            cache.insert(PayloadId(1), manifest(100), START, &pool);
        }
        assert!(cache.get(PayloadId(1), START.plus(LIFETIME / 2)).is_some());
        assert_eq!(pool.used_bytes(), bytes_of(&manifest(100)));
        assert!(cache.get(PayloadId(1), START.plus(LIFETIME)).is_none());
        assert_eq!(pool.used_bytes(), 0);
    }
}
