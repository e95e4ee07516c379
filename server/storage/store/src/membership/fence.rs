//! Fences slow writers before their orphaned shards are freed, by moving the set to a new epoch.
//!
//! Any epoch that was still undecided when the fence began will do, from any node. The nodes
//! of a set therefore share one, instead of each interrupting the set's writes with its own.

use std::time::Duration;

use basalt_engine::drive::READ_GRACE_PERIOD;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Epoch, SetIndex};
use basalt_sets::error::Result;
use futures_util::future::LocalBoxFuture;

use super::SetMembership;

/// Shards may be freed for this long after a fence began. Drives keep a shard longer than that once
/// a writer has checked it, so nothing is freed that was checked under the new map. The difference
/// is for the request to reach the drive.
const FENCE_LASTS: Duration = READ_GRACE_PERIOD.saturating_sub(Duration::from_secs(10));
/// An older fence is renewed, because the sweep has yet to read the keys of its orphans.
const FENCE_REUSED: Duration = Duration::from_secs(15);
const _: () = assert!(FENCE_REUSED.as_secs() < FENCE_LASTS.as_secs());
/// How long a node waits for another node's new epoch before it proposes one.
const SHARING_WAIT: Duration = Duration::from_secs(5);

/// When a sweep's last fence began.
#[derive(Default)]
pub struct MapRenewal(Option<Moment>);

impl SetMembership {
    /// Must be called before freeing a payload that a writer may still reference. Returns the
    /// deadline for freeing it.
    pub fn fence_writers<'a>(
        &'a self,
        set: SetIndex,
        renewal: &'a mut MapRenewal,
    ) -> LocalBoxFuture<'a, Result<Moment>> {
        Box::pin(async move {
            let began = self.runtime().now();
            if let Some(renewed) = renewal.0.filter(|at| began.since(*at) < FENCE_REUSED) {
                return Ok(renewed.plus(FENCE_LASTS));
            }
            let decided = self.decided_map(set).await?.map(|map| map.epoch);
            let before = self.sets().epoch(set).max(decided.unwrap_or_default());
            if self.has_remote_drives(set) {
                self.runtime().sleep(SHARING_WAIT).await;
            }
            if !self.install_map_after(set, before).await?
                && let Err(error) = self.renew_map(set).await
                && !self.install_map_after(set, before).await?
            {
                return Err(error);
            }
            renewal.0 = Some(began);
            Ok(began.plus(FENCE_LASTS))
        })
    }

    /// Makes the decided map durable if it is newer than `epoch`, and returns whether it is.
    async fn install_map_after(&self, set: SetIndex, epoch: Epoch) -> Result<bool> {
        match self.decided_map(set).await?.filter(|map| map.epoch > epoch) {
            Some(map) => self.sets().install(set, &map).await.map(|_| true),
            None => Ok(false),
        }
    }

    fn has_remote_drives(&self, set: SetIndex) -> bool {
        let mut drives = DriveSet::all(self.sets().drive_count(set)).iter();
        drives.any(|drive| self.sets().mailbox().remote_node(set, drive).is_some())
    }
}
