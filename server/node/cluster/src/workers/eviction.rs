//! Removes drives that stay offline from their set's map, so that tombstones can be purged without them.
//!
//! A removed drive that returns has to forget its keys and get all of them again. It is therefore removed only when
//! tombstones are more than half of all keys: healing it would then take about as long anyway.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::request::{DriveStatus, Reply, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::Store;

const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
/// Buckets that one request asks a drive for.
const PAGE_BUCKETS: u32 = 1_000;

/// No drive is removed before all of these limits are reached.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub offline_for: Duration,
    pub tombstones: u64,
    /// Tombstones as a share of all keys.
    pub percent: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { offline_for: Duration::from_secs(600), tombstones: 20_000, percent: 50 }
    }
}

impl Limits {
    /// `versions` are the live versions and delete markers among the `keys` of a drive. Drives do not count
    /// tombstones, but those that wait for an offline drive are unsettled and are no versions.
    fn has_too_many_tombstones(self, keys: u64, unsettled: u64, versions: u64) -> bool {
        let tombstones = unsettled.min(keys.saturating_sub(versions));
        tombstones >= self.tombstones && 100 * tombstones >= self.percent * keys
    }
}

/// The offline drives of one set.
pub(crate) struct Eviction {
    set: SetIndex,
    limits: Limits,
    offline_since: BTreeMap<DriveIndex, Moment>,
}

impl Eviction {
    pub(crate) fn new(set: SetIndex, limits: Limits) -> Self {
        Self { set, limits, offline_since: BTreeMap::new() }
    }

    /// All drives are online, or another node is in charge.
    pub(crate) fn reset(&mut self) {
        self.offline_since.clear();
    }

    /// Notes which drives are offline, and removes them if that is due.
    pub(crate) async fn check(&mut self, store: &Store) {
        let (set, occupied) = (self.set, store.sets().occupied(self.set));
        let replies = store.sets().poll(set, occupied, ANSWER_DEADLINE, || Request::Status).await;
        let status = |(drive, reply)| match reply {
            Reply::Status(status) => Some((drive, *status)),
            _ => None,
        };
        let online: BTreeMap<DriveIndex, DriveStatus> =
            replies.into_iter().filter_map(status).collect();
        let (offline, now) = (occupied - online.keys().copied().collect(), store.runtime().now());
        self.offline_since.retain(|drive, _| offline.contains(*drive));
        for drive in offline.iter() {
            self.offline_since.entry(drive).or_insert(now);
        }
        // The purge needs every drive that stays in the map: removing only some would gain nothing.
        let latest = self.offline_since.values().max();
        if latest.is_none_or(|since| now.since(*since) < self.limits.offline_for) {
            return;
        }
        let Some((drive, status)) = online.iter().max_by_key(|(_, status)| status.keys) else {
            return;
        };
        let Some(versions) = versions_on(store, set, *drive).await else { return };
        if !self.limits.has_too_many_tombstones(status.keys, status.unsettled, versions) {
            return;
        }
        match store.membership().vacate(set, offline).await {
            Ok(()) => tracing::warn!(
                set = set.0,
                positions = ?offline,
                "offline drive removed from its erasure set, so that deleted keys can be purged. Replace \
                 the drive; if it returns instead, it is healed automatically"
            ),
            Err(error) => tracing::info!(set = set.0, %error, "offline drive not removed yet"),
        }
    }
}

/// The versions and delete markers that a drive has in all buckets.
async fn versions_on(store: &Store, set: SetIndex, drive: DriveIndex) -> Option<u64> {
    let (mut after, mut versions) = (None, 0);
    loop {
        let request = || Request::Usage { after, limit: PAGE_BUCKETS };
        let reply =
            store.sets().poll(set, DriveSet::one(drive), ANSWER_DEADLINE, request).await.pop()?;
        let (_, Reply::Usage { buckets, more }) = reply else { return None };
        versions += buckets.iter().map(|(_, usage)| usage.versions + usage.markers).sum::<u64>();
        if !more {
            return Some(versions);
        }
        after = Some(buckets.last()?.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tombstones_that_outnumber_all_other_keys_remove_a_drive() {
        let is_due = |keys, unsettled, versions| {
            Limits::default().has_too_many_tombstones(keys, unsettled, versions)
        };
        assert!(is_due(30_000, 25_000, 5_000));
        assert!(!is_due(19_000, 19_000, 0), "few tombstones");
        assert!(!is_due(1_000_000, 900_000, 990_000), "new objects, not tombstones");
        assert!(!is_due(1_000_000, 100_000, 900_000), "few for a drive of that size");
        assert!(!is_due(1_000_000, 30_000, 10_000), "settled keys of parts");
    }
}
