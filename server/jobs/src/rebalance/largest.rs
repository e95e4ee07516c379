//! Finds the largest payload of a pool. It cannot be released in pieces, so the drives that two pools share
//! need room for both of its copies.

use std::ops::Range;
use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_store::error::Result;
use basalt_store::register::range::Range as KeyRange;
use basalt_store::register::skipped::SkippedItems;

use super::Rebalancer;
use super::payloads::JOB;

/// On drives with more keys than that, the reserve covers the largest part that S3 allows.
const SEARCH_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Default, Debug)]
pub struct LargestPayload {
    /// On each of its drives.
    pub shard_bytes: u64,
    /// `BUCKET/KEY`.
    pub object: String,
    /// Whether the search has run out of time.
    pub is_partial: bool,
}

impl Rebalancer {
    pub async fn largest_payload(&self, pool: Range<u16>) -> Result<LargestPayload> {
        let mut largest = None;
        let searching = async {
            for set in pool.clone().map(SetIndex) {
                for space in [Keyspace::Objects, Keyspace::Versions, Keyspace::Parts] {
                    self.find_larger((set, space), &pool, &mut largest).await?;
                }
            }
            Result::Ok(())
        };
        let ended = self.store.runtime().timeout(SEARCH_TIME, Box::pin(searching)).await;
        let mut found =
            LargestPayload { is_partial: ended.transpose()?.is_none(), ..Default::default() };
        if let Some((key, layout)) = largest {
            let (bucket, name) = self.store.registers().names_of(&key).await;
            found.object = format!("{bucket}/{}", String::from_utf8_lossy(&name));
            found.shard_bytes = layout.shard_bytes();
        }
        Ok(found)
    }

    async fn find_larger(
        &self,
        (set, space): (SetIndex, Keyspace),
        pool: &Range<u16>,
        largest: &mut Option<(Key, Layout)>,
    ) -> Result<()> {
        let (store, skipped) = (self.store.for_records(), SkippedItems::new(JOB));
        for bucket in store.sets().incarnations(set, &[space]).await? {
            let mut keys =
                KeyRange::all(set, Key::new(space, bucket, b"")).skipping_failures(Some(&skipped));
            while let Some((key, record)) = keys.next_here(&store.registers()).await? {
                let known = largest.as_ref().map_or(0, |(_, layout)| layout.bytes);
                if !record.needs_payload() || record.size() <= known {
                    continue;
                }
                // The move reports a manifest that cannot be read.
                let parts =
                    store.payload_io().parts_payloads(&key, &record).await.unwrap_or_default();
                let larger =
                    parts.into_iter().filter(|it| pool.contains(&it.set) && it.bytes > known);
                if let Some(layout) = larger.max_by_key(|it| it.bytes) {
                    *largest = Some((key, layout));
                }
            }
        }
        Ok(())
    }
}
