//! Finds the largest payload of a pool. It cannot be moved in pieces, so one set needs room for all of it,
//! and the drives that two pools share need room for both of its copies.

use std::ops::Range;
use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::format::overflow::{self, Overflow};
use basalt_sets::register::range::Range as KeyRange;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::staging::space::reserve_covers_any_part;

use super::Rebalancer;
use super::payloads::JOB;

/// The search is cut short only on drives whose reserve covers the largest part that S3 allows.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// The second drive in a directory takes at most this part of it for its journal and index, as a divisor.
const OVERHEAD_DIVISOR: u64 = 16;

#[derive(Clone, Default, Debug)]
pub struct LargestPayload {
    pub bytes: u64,
    /// On each of its drives.
    pub(super) shard_bytes: u64,
    /// `BUCKET/KEY`.
    pub object: String,
    /// Whether the search has run out of time.
    pub is_partial: bool,
}

impl LargestPayload {
    /// What its drive still takes of a shared directory of `drive_bytes` while the payload is copied.
    pub fn original_bytes(&self, drive_bytes: u64) -> u64 {
        self.shard_bytes + self.shard_bytes.min(drive_bytes / OVERHEAD_DIVISOR)
    }
}

impl Rebalancer {
    pub async fn largest_payload(&self, pool: Range<u16>) -> Result<LargestPayload> {
        let mut largest = None;
        let searching = async {
            for set in pool.clone().map(SetIndex) {
                for space in [Keyspace::Objects, Keyspace::Versions, Keyspace::Parts] {
                    for bucket in self.store.sets().incarnations(set, &[space]).await? {
                        let prefix = Key::new(space, bucket, b"");
                        self.find_larger((set, prefix), &pool, &mut largest).await?;
                    }
                }
                self.find_larger((set, overflow::prefix()), &pool, &mut largest).await?;
            }
            Result::Ok(())
        };
        let ended = match self.reserves_cover_any_part().await {
            true => self.store.runtime().timeout(SEARCH_TIME, Box::pin(searching)).await,
            false => Some(Box::pin(searching).await),
        };
        let mut found =
            LargestPayload { is_partial: ended.transpose()?.is_none(), ..Default::default() };
        if let Some((key, layout)) = largest {
            let (bucket, name) = self.store.registers().names_of(&key).await;
            found.object = format!("{bucket}/{}", String::from_utf8_lossy(&name));
            (found.bytes, found.shard_bytes) = (layout.bytes, layout.shard_bytes());
        }
        Ok(found)
    }

    async fn reserves_cover_any_part(&self) -> bool {
        for set in self.store.sets().indexes() {
            let capacity = self.smallest_drive_bytes(set.0..set.0 + 1).await;
            if !reserve_covers_any_part(capacity, self.data_drives(set)) {
                return false;
            }
        }
        true
    }

    async fn find_larger(
        &self,
        (set, prefix): (SetIndex, Key),
        pool: &Range<u16>,
        largest: &mut Option<(Key, Layout)>,
    ) -> Result<()> {
        let (store, skipped) = (self.store.for_records(), SkippedItems::new(JOB));
        let mut keys = KeyRange::all(set, prefix).skipping_failures(Some(&skipped));
        while let Some((key, record)) = keys.next_here(&store.registers()).await? {
            let known = largest.as_ref().map_or(0, |(_, layout)| layout.bytes);
            if !record.needs_payload() || record.size() <= known {
                continue;
            }
            // The move reports a manifest that cannot be read.
            let parts = store.payload_io().parts_payloads(&key, &record).await.unwrap_or_default();
            let larger = parts.into_iter().filter(|it| pool.contains(&it.set) && it.bytes > known);
            if let Some(layout) = larger.max_by_key(|it| it.bytes) {
                let overflow = (key.space() == Keyspace::System).then(|| key.clone());
                let overflow = overflow.and_then(|key| Overflow::decode(key, record));
                *largest = Some((overflow.map_or(key, |it| it.owner), layout));
            }
        }
        Ok(())
    }
}
