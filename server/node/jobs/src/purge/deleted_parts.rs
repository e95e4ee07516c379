//! Finds the parts of deleted objects, versions and uploads by their names. In a large store, the
//! scan of all parts takes many rounds to reach them, because most parts are still in use.
//!
//! This only chooses where to look. Each key passes the same checks as in the scan.

use std::collections::BTreeSet;

use basalt_engine::units::{Key, Keyspace};
use basalt_sets::error::Result;
use basalt_sets::format::upload::object_key;

use super::scan::PurgeableKey;
use super::{Purge, PurgeCandidates};
use crate::rebalance::payloads::object_of;

/// Pages are short, because most of their keys may belong to other objects.
const PAGE_KEYS: u32 = 128;
/// Beyond this many ranges, the last one grows.
const RANGES_MAX: usize = 256;

/// The parts that one round has found for the deleted keys of one keyspace.
pub(super) struct DeletedParts {
    generation: u32,
    ranges: Vec<PurgeCandidates>,
}

impl DeletedParts {
    pub(super) fn new(generation: u32) -> Self {
        Self { generation, ranges: Vec::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.ranges.iter().map(|range| range.hashes.len()).sum()
    }

    pub(super) fn into_ranges(self) -> impl Iterator<Item = PurgeCandidates> {
        self.ranges.into_iter()
    }

    /// Adds the purgeable parts of the objects that `deleted` belong to. The keys ascend from call to call.
    pub(super) async fn find(&mut self, purge: &Purge, deleted: &[PurgeableKey]) -> Result<()> {
        let objects = deleted.iter().filter_map(|spent| object_of(&spent.key));
        let objects: BTreeSet<Key> =
            objects.filter(|object| object.space() == Keyspace::Objects).collect();
        let (purger, set) = (&purge.purger, purge.set);
        let mut reached = self.ranges.last().map(|range| range.last.clone());
        for object in &objects {
            // The name of a part is that of its object, a zero byte, and more.
            let bound = |byte| {
                Key::new(Keyspace::Parts, object.bucket(), &[object.name(), &[byte]].concat())
            };
            let mut after = reached.map_or_else(|| bound(0), |reached| reached.max(bound(0)));
            while after < bound(1) && self.count() < purge.notes_max {
                let mut page =
                    purger.purgeable_page(set, self.generation, &after, PAGE_KEYS).await?;
                page.keys
                    .retain(|part| object_key(&part.key).is_some_and(|of| objects.contains(&of)));
                purge.drop_noted(&mut page.keys);
                self.add(purge, after, &purger.without_exempt(set, page.keys).await);
                let Some(next) = page.next else { return Ok(()) };
                after = next;
            }
            reached = Some(after);
        }
        Ok(())
    }

    fn add(&mut self, purge: &Purge, after: Key, parts: &[PurgeableKey]) {
        let Some(last) = parts.last().map(|part| part.key.clone()) else { return };
        let hashes = parts.iter().map(|part| purge.hash(part));
        let is_full = self.ranges.len() == RANGES_MAX;
        match self.ranges.last_mut().filter(|range| is_full || range.last == after) {
            Some(range) => {
                range.last = last;
                range.hashes.extend(hashes);
            }
            None => self.ranges.push(PurgeCandidates {
                generation: self.generation,
                is_of_scan: false,
                after,
                last,
                hashes: hashes.collect(),
            }),
        }
    }
}
