//! Limits the copies of a reshape to the free space of the drives that the two pools share.
//!
//! The source that holds the most data needs the smaller margin. The others can then never take the
//! space that it needs to free its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::SetIndex;
use basalt_store::api::StorageClass;
use basalt_store::error::Result;

use super::Rebalancer;
use super::reshape::ReshapeSide;

/// The part of a drive that copies leave free for clients, as a divisor.
const MARGIN_DIVISOR: u64 = 16;
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(1);

/// The room for one pass of one source. It is unlimited unless the source is part of a reshape.
#[derive(Default)]
pub(super) struct Room {
    /// The sets that receive the data, and the bytes that must stay free on their drives.
    limit: Option<(ReshapeSide, u64)>,
    /// The free bytes of each set's fullest drive, less what was admitted since they were measured.
    free: RefCell<BTreeMap<SetIndex, (Moment, u64)>>,
}

impl Room {
    pub(super) async fn for_source(rebalancer: &Rebalancer, source: SetIndex) -> Result<Self> {
        if rebalancer.store.registers().assignment_cache().known().decommission().is_none() {
            return Ok(Self::default());
        }
        let plan = rebalancer.reshape().await?.filter(|plan| !plan.phase.is_finished());
        let Some((from, to)) = plan.as_ref().map(|plan| plan.direction()) else {
            return Ok(Self::default());
        };
        // While a reshape is reverted, the old pool still copies the data of the keys that have left it.
        let (from, to) = if to.sets.contains(&source.0) { (to, from) } else { (from, to) };
        if !from.sets.contains(&source.0) {
            return Ok(Self::default());
        }
        let mut held = BTreeMap::new();
        for set in from.sets.clone().map(SetIndex).filter(|_| from.sets.len() > 1) {
            let drives = rebalancer.statuses(set).await;
            held.insert(set, drives.iter().map(|drive| drive.payload_bytes).max());
        }
        let margins = if held.get(&source) == held.values().max() { 1 } else { 2 };
        let margin = margins * (to.drive_bytes / MARGIN_DIVISOR);
        Ok(Self { limit: Some((to.clone(), margin)), free: RefCell::default() })
    }

    /// Whether an object of `bytes` may lack room although the others have some.
    pub(super) fn is_large(&self, bytes: u64) -> bool {
        self.limit.as_ref().is_some_and(|(_, margin)| bytes > *margin)
    }

    pub(super) fn limits(&self, set: SetIndex) -> bool {
        self.limit.as_ref().is_some_and(|(to, _)| to.sets.contains(&set.0))
    }

    /// Whether `bytes` that cannot be divided may be copied to `set` now. They may use half of the margin.
    pub(super) async fn take(&self, rebalancer: &Rebalancer, set: SetIndex, bytes: u64) -> bool {
        self.take_leaving(rebalancer, set, bytes, |margin| margin / 2).await
    }

    /// The same, without using any of the margin.
    pub(super) async fn take_beside_margin(
        &self,
        rebalancer: &Rebalancer,
        set: SetIndex,
        bytes: u64,
    ) -> bool {
        self.take_leaving(rebalancer, set, bytes, |margin| margin).await
    }

    async fn take_leaving(
        &self,
        rebalancer: &Rebalancer,
        set: SetIndex,
        bytes: u64,
        left: fn(u64) -> u64,
    ) -> bool {
        let Some((_, margin)) = self.limit.as_ref().filter(|_| self.limits(set)) else {
            return true;
        };
        let (sets, now) = (rebalancer.store.sets(), rebalancer.store.runtime().now());
        let is_current = |(at, _): &(Moment, u64)| now.since(*at) < MEASUREMENT_LIFETIME;
        if !self.free.borrow().get(&set).is_some_and(is_current) {
            let drives = rebalancer.statuses(set).await;
            let free = drives.iter().map(|drive| drive.free_bytes).min().unwrap_or(0);
            let mut all = self.free.borrow_mut();
            // Another object may have measured meanwhile, and taken its part.
            if !all.get(&set).is_some_and(is_current) {
                all.insert(set, (rebalancer.store.runtime().now(), free));
            }
        }
        let data =
            sets.drive_count(set) as u64 - u64::from(sets.parity(set, StorageClass::Standard));
        let (mut all, shard) = (self.free.borrow_mut(), bytes.div_ceil(data));
        let (_, free) = all.get_mut(&set).expect("it was measured");
        let fits = *free > *margin && *free - left(*margin) >= shard;
        *free -= if fits { shard } else { 0 };
        fits
    }
}
