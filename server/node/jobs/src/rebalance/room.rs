//! Limits the copies of a move to the free space of its destination (`docs/internals/rebalancing.md`,
//! "Space").
//!
//! In a reshape, one source has priority on each destination: the fullest of those that share its drives.
//! The others can then never take the space that it needs to free those drives.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::SetIndex;
use basalt_sets::error::Result;
use basalt_sets::staging::space::reserve_bytes;

use super::Rebalancer;
use super::reshape::ReshapeSide;
use crate::core_state;

/// The part of a drive that copies leave free for clients while they can, as a divisor.
const MARGIN_DIVISOR: u64 = 16;
/// The part that they always leave free.
const FLOOR_DIVISOR: u64 = 128;
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(1);
/// Between two measurements while a copy waits.
const RECHECK: Duration = Duration::from_millis(100);
/// After a copy, the drives may take this long to report the space that its source has freed.
const RELEASE_TIME: Duration = Duration::from_secs(3);

/// In a reshape, copies wait this long for the space that earlier ones have freed, before they take the clients'.
const RECLAIM_TIME: Duration = Duration::from_secs(10);

/// When a copy of this core last fitted into [`Limits::ample`] of each set.
#[derive(Default)]
pub(crate) struct AmpleRoom(RefCell<BTreeMap<SetIndex, Moment>>);

/// The room for one pass of one source.
pub(super) struct Room {
    /// The sets that receive the data of a reshape. Their drives do not report their final size.
    reshaped: Option<ReshapeSide>,
    /// The destinations on which another source has priority.
    yields_on: Vec<SetIndex>,
    is_unlimited: bool,
    sets: RefCell<BTreeMap<SetIndex, Measurement>>,
    /// The smallest shard that has waited in vain for each set. Others of that size do not wait again.
    refused: RefCell<BTreeMap<SetIndex, u64>>,
    copies: Rc<Copies>,
}

/// In bytes on the fullest drive of a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Limits {
    /// What copies can take while clients still have room beyond their reserve.
    ample: u64,
    /// For all copies together.
    shared: u64,
    /// For a copy that runs alone.
    alone: u64,
}

#[derive(Clone, Copy)]
struct Measurement {
    at: Moment,
    /// Less what was granted since.
    limits: Limits,
}

#[derive(Default)]
struct Copies {
    /// The bytes for each drive that were granted, and may not be written yet.
    running: RefCell<BTreeMap<SetIndex, u64>>,
    last_ended: Cell<Option<Moment>>,
}

/// Room for `bytes` of objects. Drop it when they are written.
pub(super) struct Grant {
    pub bytes: u64,
    taken: (SetIndex, u64),
    copies: Rc<Copies>,
    clock: RuntimeHandle,
}

impl Drop for Grant {
    fn drop(&mut self) {
        *self.copies.running.borrow_mut().entry(self.taken.0).or_default() -= self.taken.1;
        self.copies.last_ended.set(Some(self.clock.now()));
    }
}

impl Limits {
    /// Within the margin, copies take half of the clients' `reserve` at a time.
    fn of(free: u64, (drive_bytes, reserve): (u64, u64), yields: bool) -> Self {
        let (margin, floor) = (drive_bytes / MARGIN_DIVISOR, drive_bytes / FLOOR_DIVISOR);
        let (margin, floor) = if yields { (2 * margin, reserve / 2) } else { (margin, floor) };
        let alone = free.saturating_sub(floor);
        let ample = free.saturating_sub(margin.max(reserve + drive_bytes / MARGIN_DIVISOR / 2));
        Self { ample, shared: free.saturating_sub(margin).max(alone.min(reserve / 2)), alone }
    }

    fn less(self, bytes: u64) -> Self {
        let [ample, shared, alone] =
            [self.ample, self.shared, self.alone].map(|it| it.saturating_sub(bytes));
        Self { ample, shared, alone }
    }
}

impl Room {
    pub(super) fn new() -> Self {
        let (reshaped, yields_on, sets, refused, copies) = Default::default();
        Self { reshaped, yields_on, is_unlimited: false, sets, refused, copies }
    }

    pub(super) fn unlimited() -> Self {
        Self { is_unlimited: true, ..Self::new() }
    }

    pub(super) async fn for_source(rebalancer: &Rebalancer, source: SetIndex) -> Result<Self> {
        if rebalancer.store.registers().assignment_cache().known().decommission().is_none() {
            return Ok(Self::new());
        }
        let Some(plan) = rebalancer.reshape().await?.filter(|plan| !plan.phase.is_finished())
        else {
            return Ok(Self::new());
        };
        // While a reshape is reverted, the old pool still copies the data of the keys that have left it.
        let (from, to) = match plan.new.sets.contains(&source.0) {
            true => (&plan.new, &plan.old),
            false => (&plan.old, &plan.new),
        };
        if !from.sets.contains(&source.0) {
            return Ok(Self::new());
        }
        let (mut held, mut yields_on) = (Vec::new(), Vec::new());
        for set in from.sets.clone().map(SetIndex).filter(|_| from.sets.len() > 1) {
            let bytes = rebalancer
                .held_bytes(set)
                .await
                .filter(|bytes| *bytes > to.drive_bytes / FLOOR_DIVISOR);
            held.extend(bytes.map(|bytes| (bytes, set)));
        }
        let neighbours = if held.is_empty() { Vec::new() } else { plan.neighbours() };
        for home in to.sets.clone().map(SetIndex) {
            let is_neighbour =
                |set| neighbours.iter().any(|it| it.contains(&set) && it.contains(&home));
            let first = held.iter().filter(|(_, set)| is_neighbour(*set)).max();
            yields_on.extend(first.filter(|(_, set)| *set != source).map(|_| home));
        }
        Ok(Self { reshaped: Some(to.clone()), yields_on, ..Self::new() })
    }

    /// Whether another source has priority on `set`.
    pub(super) fn yields_on(&self, set: SetIndex) -> bool {
        self.yields_on.contains(&set)
    }

    /// Whether anything may be copied to `set`.
    pub(super) async fn has_any(&self, rebalancer: &Rebalancer, set: SetIndex) -> bool {
        self.limits(rebalancer, set, MEASUREMENT_LIFETIME).await.alone > 0
    }

    /// Whether a payload of `bytes` may exceed what clients leave free on a reshaped `set`.
    pub(super) fn is_large(&self, rebalancer: &Rebalancer, set: SetIndex, bytes: u64) -> bool {
        let data = rebalancer.data_drives(set);
        self.reshaped
            .as_ref()
            .is_some_and(|it| bytes / data > reserve_bytes(it.drive_bytes, data) / 2)
    }

    /// Whether `bytes` may be copied to `set` now, beside other copies.
    pub(super) async fn is_ample(
        &self,
        rebalancer: &Rebalancer,
        set: SetIndex,
        bytes: u64,
    ) -> bool {
        let limits = self.limits(rebalancer, set, MEASUREMENT_LIFETIME).await;
        bytes.div_ceil(rebalancer.data_drives(set)) <= limits.shared
    }

    /// Grants between `least` and `most` bytes on `set`. It waits for the space that other copies free.
    pub(super) async fn take(
        &self,
        rebalancer: &Rebalancer,
        set: SetIndex,
        (least, most): (u64, u64),
    ) -> Option<Grant> {
        let (data, clock) = (rebalancer.data_drives(set), rebalancer.store.runtime());
        let (least, mut lifetime) = (least.div_ceil(data).max(1), MEASUREMENT_LIFETIME);
        let began = clock.now();
        loop {
            let limits = self.limits(rebalancer, set, lifetime).await;
            let was_refused = || self.refused.borrow().get(&set).is_some_and(|it| *it <= least);
            let mut shared = limits.shared;
            if self.reshaped.is_some() {
                let ample_at = &core_state(&rebalancer.store).ample_room.0;
                let last = ample_at.borrow().get(&set).copied();
                if least <= limits.ample {
                    ample_at.borrow_mut().insert(set, clock.now());
                    shared = limits.ample;
                } else if last.is_some_and(|at| clock.now().since(at.min(began)) < RECLAIM_TIME)
                    && !was_refused()
                {
                    clock.sleep(RECHECK).await;
                    lifetime = RECHECK;
                    continue;
                }
            }
            let is_alone = self.copies.running.borrow().values().all(|bytes| *bytes == 0);
            if least <= shared || is_alone && least <= limits.alone {
                let shard = most.div_ceil(data).min(shared).max(least);
                self.sets.borrow_mut().entry(set).and_modify(|it| it.limits = limits.less(shard));
                *self.copies.running.borrow_mut().entry(set).or_default() += shard;
                self.refused.borrow_mut().retain(|of, refused| *of != set || *refused > shard);
                let (copies, clock) = (Rc::clone(&self.copies), clock.clone());
                return Some(Grant { bytes: shard * data, taken: (set, shard), copies, clock });
            }
            let is_recent = |ended: Moment| clock.now().since(ended) < RELEASE_TIME;
            if is_alone && !self.copies.last_ended.get().is_some_and(is_recent) || was_refused() {
                self.refused
                    .borrow_mut()
                    .entry(set)
                    .and_modify(|it| *it = least.min(*it))
                    .or_insert(least);
                return None;
            }
            clock.sleep(RECHECK).await;
            lifetime = RECHECK;
        }
    }

    async fn limits(&self, rebalancer: &Rebalancer, set: SetIndex, lifetime: Duration) -> Limits {
        let (sets, clock) = (rebalancer.store.sets(), rebalancer.store.runtime());
        if self.is_unlimited {
            return Limits { ample: u64::MAX, shared: u64::MAX, alone: u64::MAX };
        }
        let began = clock.now();
        let current =
            || self.sets.borrow().get(&set).copied().filter(|it| began.since(it.at) < lifetime);
        if let Some(known) = current() {
            return known.limits;
        }
        // Other objects go on with the last measurement meanwhile.
        self.sets.borrow_mut().entry(set).and_modify(|it| it.at = began);
        let running = || self.copies.running.borrow().get(&set).copied().unwrap_or(0);
        let (is_first, before) = (current().is_none(), running());
        let drives = rebalancer.statuses(set).await;
        if let Some(known) = current().filter(|_| is_first) {
            return known.limits;
        }
        let planned = self.reshaped.as_ref().filter(|it| it.sets.contains(&set.0));
        let reported = drives.iter().map(|drive| drive.capacity_bytes).min().unwrap_or(0);
        let limits = match drives.iter().map(|drive| drive.free_bytes).min() {
            Some(free) if drives.len() >= sets.quorums(set).accept => {
                let drive_bytes = planned.map_or(reported, |it| it.drive_bytes);
                let reserve = reserve_bytes(drive_bytes, rebalancer.data_drives(set));
                Limits::of(free, (drive_bytes, reserve), self.yields_on(set))
                    .less(before.max(running()))
            }
            // The copy fails, and names the drives.
            _ => Limits { ample: 0, shared: 0, alone: u64::MAX },
        };
        self.sets.borrow_mut().insert(set, Measurement { at: clock.now(), limits });
        limits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_leave_the_margin_to_clients_and_take_the_reserve_in_small_steps() {
        let limits = |free, yields| {
            let Limits { shared, alone, .. } = Limits::of(free, (1280, 40), yields);
            (shared, alone)
        };
        assert_eq!(
            [500, 90, 40, 25, 10].map(|free| limits(free, false)),
            [(420, 490), (20, 80), (20, 30), (15, 15), (0, 0)]
        );
        assert_eq!(limits(20, true), (0, 0));
    }

    #[test]
    fn ample_room_ends_above_the_reserve_of_a_small_drive() {
        assert_eq!(
            [40, 128].map(|reserve| Limits::of(500, (1280, reserve), false).ample),
            [420, 332]
        );
    }
}
