//! Finds the keys whose data would be lost if a damaged drive dropped the shards that it cannot read.
//!
//! It goes by each payload's own layout, and counts only shards that it has read and verified. It
//! changes nothing, and needs no write quorum.

use std::time::Duration;

use basalt_engine::checksum::RUN_BLOCKS;
use basalt_engine::drive::{KeyRange, Peers};
use basalt_engine::record::{Layout, Record};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use basalt_sets::error::{Error, Result};
use basalt_sets::payload::window::Window;
use basalt_store::membership::other_drives::OtherDrives;
use futures_util::stream::{self, StreamExt};

use super::Inspector;

/// The search ends when it has found this many keys.
const FOUND_MAX: usize = 20;
/// Each key has at most one run of every shard in memory.
const IN_FLIGHT: usize = 8;
const READ_DEADLINE: Duration = Duration::from_secs(20);

type Position = (SetIndex, DriveIndex);

impl Inspector {
    /// The first keys that need a shard which the drive cannot read. It looks at the `suspects`
    /// first, and at the whole set only if none of them does.
    pub async fn keys_needing(&self, at: Position, suspects: Vec<Key>) -> Result<Vec<Key>> {
        let mut found = self.needing_among(at, suspects).await?;
        let others = OtherDrives::of(&self.store.membership(), at.0, at.1);
        let mut rest = found.is_empty().then_some(KeyRange { after: None, last: None });
        while let Some(range) = rest.take().filter(|_| found.len() < FOUND_MAX) {
            let (keys, next) = others.keys(&range).await.map_err(|_| too_few(at.0))?;
            found.extend(self.needing_among(at, keys).await?);
            rest = next;
        }
        found.truncate(FOUND_MAX);
        Ok(found)
    }

    async fn needing_among(&self, at: Position, keys: Vec<Key>) -> Result<Vec<Key>> {
        // The second check distinguishes a missing shard from one that an overwrite has just freed.
        let check = async |key: Key| {
            Ok((self.needs(at, &key).await? && self.needs(at, &key).await?).then_some(key))
        };
        let checked: Vec<_> = stream::iter(keys).map(check).buffered(IN_FLIGHT).collect().await;
        checked.into_iter().filter_map(Result::transpose).collect()
    }

    async fn needs(&self, (set, position): Position, key: &Key) -> Result<bool> {
        for record in self.possibly_decided(set, key).await? {
            let Ok(layouts) = self.store.payload_io().payloads_of(key, &record).await else {
                return Ok(true);
            };
            let is_here = |it: &&Layout| it.set == set.0 && it.shard_of(position.0).is_some();
            for layout in layouts.iter().filter(is_here) {
                let own = DriveSet::one(position);
                if !self.has_intact(layout, own, 1).await
                    && !self.has_intact(layout, layout.drives() - own, layout.data_shards).await
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The newest record that is known to be decided, and the later ones that may be.
    async fn possibly_decided(&self, set: SetIndex, key: &Key) -> Result<Vec<Record>> {
        let sets = self.store.sets();
        let (digests, quorums) = (sets.digests(set, key).await, sets.quorums(set));
        if digests.len() < quorums.read {
            return Err(too_few(set));
        }
        let silent = sets.drive_count(set) - digests.len();
        let slots = || digests.values().flat_map(|digest| &digest.slots);
        let decided = slots().filter(|it| it.certified).map(|it| it.slot).max();
        let newest = slots().filter(|it| Some(it.slot) >= decided);
        let accepted = newest.filter_map(|it| Some((it.certified, &it.accepted.as_ref()?.1)));
        let (accepted, mut records) = (Vec::from_iter(accepted), Vec::<Record>::new());
        for (is_certified, record) in &accepted {
            let is_same = |other: &Record| other.operation() == record.operation();
            let votes = accepted.iter().filter(|(_, other)| is_same(other)).count();
            if (*is_certified || votes + silent >= quorums.accept) && !records.iter().any(is_same) {
                records.push((*record).clone());
            }
        }
        Ok(records)
    }

    /// Whether `needed` of `drives` have an intact shard in every range of the payload.
    async fn has_intact(&self, layout: &Layout, drives: DriveSet, needed: u8) -> bool {
        let runs = if layout.is_small() { 1 } else { layout.shard_blocks().0.div_ceil(RUN_BLOCKS) };
        for run in 0..runs {
            let window = match layout.is_small() {
                true => Window::whole_shard(layout),
                false => Window::run(layout, run),
            };
            let (set, request) = (SetIndex(layout.set), || window.request(layout));
            let replies = self.store.sets().poll(set, drives, READ_DEADLINE, request).await;
            let intact = replies.into_iter().filter_map(|(drive, reply)| {
                window.verify(layout, layout.shard_of(drive.0)?, reply).ok()
            });
            if intact.count() < needed.into() {
                return false;
            }
        }
        true
    }
}

fn too_few(set: SetIndex) -> Error {
    Error::Unavailable { set, action: "check what a damaged drive holds", short_by: 1 }
}
