//! This core's view of the free space of the erasure sets, and the part of it that clients must leave
//! to a decommission (`docs/internals/rebalancing.md`, "Space").

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::request::{DriveStatus, Reply, Request};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::SetIndex;
use futures_util::future::join_all;

use super::Stager;
use crate::api::StorageClass;
use crate::error::{Error, Result};

/// How full a decommission may make the sets that stay.
pub const FILL_PERCENT_MAX: u64 = 95;
/// A set overflows when less than this part of a drive is free. The rest is left for records, small
/// objects, moves and conversion, and for writes that a core's measurement does not include yet.
const MARGIN_DIVISOR: u64 = 32;
/// S3's largest part. On small drives, the reserve grows towards its shard, up to this part of the drive.
const PART_BYTES_MAX: u64 = 5 << 30;
const RESERVE_DIVISOR_MIN: u64 = 10;
/// Writes go on without a drive that has less than this part free, so nothing can be reserved on it.
const EXHAUSTED_DIVISOR: u64 = 256;
/// A measurement lasts until a drive that fills at this rate could have reached its margin.
const FILL_BYTES_PER_MS: u64 = 2 << 20;
const LIFETIME_MS: (u64, u64) = (100, 30_000);
/// The lifetime of the result that a set is full, or has no write quorum.
const RECHECK: Duration = Duration::from_secs(1);
const MEASUREMENT_DEADLINE: Duration = Duration::from_secs(1);
/// During a decommission, a measurement waits this long for the drives beyond a write quorum.
const LATE_DRIVES_WAIT: Duration = Duration::from_millis(20);

/// The bytes that clients leave free for a move on a drive of this `capacity`.
pub fn reserve_bytes(capacity: u64, data_drives: u64) -> u64 {
    (2 * PART_BYTES_MAX / data_drives)
        .clamp(capacity / MARGIN_DIVISOR, capacity / RESERVE_DIVISOR_MIN)
}

/// Whether the reserve has room to copy the largest part that S3 allows.
pub fn reserve_covers_any_part(capacity: u64, data_drives: u64) -> bool {
    reserve_bytes(capacity, data_drives) >= 2 * PART_BYTES_MAX / data_drives
}

/// In bytes on the fullest drive of a set.
#[derive(Clone, Copy)]
pub(super) struct Space {
    free: u64,
    margin: u64,
    /// What clients may take during a decommission. A few exhausted drives do not count.
    unreserved: u64,
    pub reserve: u64,
    /// Of the smallest drive that is not exhausted.
    capacity: u64,
    used: u64,
}

impl Space {
    /// `spare` drives may lack a shard. `capacity` is the least that a drive counts with.
    fn of(drives: &[DriveStatus], (data, spare): (u64, usize), capacity: u64) -> Self {
        let capacities = || drives.iter().map(|it| it.capacity_bytes);
        let smallest = capacities().min().unwrap_or(0).max(capacity);
        let mut free = Vec::from_iter(drives.iter().map(|it| it.free_bytes));
        free.sort_unstable();
        let reserve = reserve_bytes(smallest, data);
        let exhausted = free.partition_point(|free| *free < smallest / EXHAUSTED_DIVISOR);
        let usable = free.get(exhausted).filter(|_| exhausted <= spare);
        Self {
            free: free[0],
            margin: capacities().fold(capacity, u64::max) / MARGIN_DIVISOR,
            unreserved: usable.map_or(0, |free| free.saturating_sub(reserve)),
            reserve,
            capacity: drives
                .iter()
                .filter(|it| Some(&it.free_bytes) >= usable)
                .map(|it| it.capacity_bytes)
                .min()
                .unwrap_or(0),
            used: drives.iter().map(|it| it.payload_bytes).max().unwrap_or(0),
        }
    }

    pub(super) fn above(self, margins: u64) -> u64 {
        self.free.saturating_sub(margins * self.margin)
    }
}

fn lifetime(spare_bytes: u64) -> Duration {
    match spare_bytes {
        0 => RECHECK,
        _ => Duration::from_millis(
            (spare_bytes / FILL_BYTES_PER_MS).clamp(LIFETIME_MS.0, LIFETIME_MS.1),
        ),
    }
}

#[derive(Clone, Copy)]
struct Measurement {
    at: Moment,
    /// `None` without a write quorum.
    space: Option<Space>,
}

/// The bytes of objects that clients may add under one plan of the assignment.
#[derive(Clone, Copy)]
struct Headroom {
    plan: u32,
    /// Before the data no longer fits into the sets that stay.
    total: u64,
    /// To the sets that leave in a reshape, because they share their drives with the others.
    leaving: u64,
}

#[derive(Default)]
pub(super) struct SpaceCache {
    sets: RefCell<BTreeMap<SetIndex, Measurement>>,
    headroom: Cell<Option<Headroom>>,
    headroom_expires: Cell<Moment>,
    is_measuring_headroom: Cell<bool>,
    /// The old sets of the reshape with which the node has started.
    reshaped: RefCell<Option<Range<u16>>>,
}

impl SpaceCache {
    /// `None` if the caller has to measure. Other requests use a slightly expired result meanwhile.
    fn get(&self, set: SetIndex, now: Moment) -> Option<Measurement> {
        let mut all = self.sets.borrow_mut();
        let known = all.get_mut(&set)?;
        let (age, lifetime) =
            (now.since(known.at), lifetime(known.space.map_or(0, |it| it.above(1))));
        if (lifetime..2 * lifetime).contains(&age) {
            known.at = now;
        }
        (age < lifetime).then_some(*known)
    }

    fn subtract(&self, layout: &Layout) {
        let mut all = self.sets.borrow_mut();
        if let Some(space) = all.get_mut(&SetIndex(layout.set)).and_then(|it| it.space.as_mut()) {
            space.free = space.free.saturating_sub(layout.shard_bytes());
            space.unreserved = space.unreserved.saturating_sub(layout.shard_bytes());
        }
        let less = |bytes: u64| bytes.saturating_sub(layout.bytes);
        let less =
            |it: Headroom| Headroom { total: less(it.total), leaving: less(it.leaving), ..it };
        self.headroom.update(|known| known.map(less));
    }
}

impl Stager {
    /// Reserves space before the decommission of a reshape's `old` sets has begun.
    pub fn expect_reshape(&self, old: Range<u16>) {
        self.state.spaces.reshaped.replace(Some(old));
    }

    pub fn expects_reshape(&self) -> bool {
        self.state.spaces.reshaped.borrow().is_some()
    }

    /// The sets that are being decommissioned, or are about to be.
    pub(super) fn leaving_sets(&self) -> Option<Range<u16>> {
        let assignment = self.registers().assignment_cache().known();
        match assignment.decommission() {
            Some(current) => Some(current.sets.clone()),
            None if assignment.sets() < self.sets().count().into() => {
                self.state.spaces.reshaped.borrow().clone()
            }
            None => None,
        }
    }

    /// Counts a client's payload as written, unless a decommission needs that space.
    pub(super) async fn take_space(&self, layout: &Layout) -> Result<()> {
        let set = SetIndex(layout.set);
        if let Some(leaving) = self.leaving_sets() {
            let is_leaving = leaving.contains(&set.0);
            let exceeds =
                |it: Headroom| it.total < layout.bytes || is_leaving && it.leaving < layout.bytes;
            // Small objects cannot overflow, and a set that leaves receives no copies.
            let is_exempt = layout.is_co_staged() && is_leaving;
            if self.headroom(leaving).is_some_and(exceeds)
                || !is_exempt
                    && self.space(set).await.is_some_and(|it| it.unreserved < layout.shard_bytes())
            {
                return Err(Error::Full { set });
            }
        }
        self.state.spaces.subtract(layout);
        Ok(())
    }

    /// It is measured in the background, so that no write waits for another set.
    fn headroom(&self, leaving: Range<u16>) -> Option<Headroom> {
        let (cache, plan) =
            (&self.state.spaces, self.registers().assignment_cache().known().plan());
        let known = cache.headroom.get().filter(|it| it.plan == plan);
        let is_due = known.is_none() || self.runtime().now() >= cache.headroom_expires.get();
        if is_due && !cache.is_measuring_headroom.replace(true) {
            let this = self.for_records();
            self.runtime().spawn(async move { this.measure_headroom(leaving).await });
        }
        known
    }

    async fn measure_headroom(&self, leaving: Range<u16>) {
        let assignment = self.registers().assignment_cache().known();
        let measure = async |set| (set, self.measure(set).await);
        let sets = join_all(self.sets().indexes().map(measure)).await;
        let (mut capacity, mut used, mut unreserved) = (0, 0, None::<u64>);
        let of_leaving = sets.iter().filter(|(set, _)| leaving.contains(&set.0));
        let freed =
            of_leaving.filter_map(|(_, space)| Some(space.as_ref()?.used)).max().unwrap_or(0);
        for &(set, space) in &sets {
            let data = self.data_drives(set, StorageClass::Standard);
            used += space.map_or(0, |it| it.used * data);
            if !leaving.contains(&set.0) {
                // A shared drive gains what its twin frees, but not the space that the twin needs for itself.
                let share = assignment.share_bytes(set);
                let all = space.map_or(share, |it| {
                    share.clamp(it.capacity * data, (it.capacity + freed) * data)
                });
                let kept = space
                    .map_or(0, |it| it.reserve * data)
                    .max(all / 100 * (100 - FILL_PERCENT_MAX));
                capacity += all.saturating_sub(kept);
                unreserved =
                    space.map(|it| it.unreserved * data).into_iter().chain(unreserved).min();
            }
        }
        // Before a reshape starts, its new sets have no share, and their drives report too little.
        let total = match assignment.decommission() {
            Some(_) => u64::saturating_sub(capacity, used),
            None => u64::MAX,
        };
        let cache = &self.state.spaces;
        let leaving = unreserved.filter(|_| self.expects_reshape()).unwrap_or(u64::MAX);
        cache.headroom.set(Some(Headroom { plan: assignment.plan(), total, leaving }));
        let lifetime = lifetime(total.min(leaving) / sets.len() as u64).min(RECHECK);
        cache.headroom_expires.set(self.runtime().now().plus(lifetime));
        cache.is_measuring_headroom.set(false);
    }

    pub(super) fn data_drives(&self, set: SetIndex, class: StorageClass) -> u64 {
        self.sets().drive_count(set) as u64 - u64::from(self.sets().parity(set, class))
    }

    pub(super) async fn space(&self, set: SetIndex) -> Option<Space> {
        if let Some(known) = self.state.spaces.get(set, self.runtime().now()) {
            return known.space;
        }
        let space = self.measure(set).await;
        let measurement = Measurement { at: self.runtime().now(), space };
        self.state.spaces.sets.borrow_mut().insert(set, measurement);
        space
    }

    /// Waits only for a write quorum, so that a slow drive delays no request.
    async fn measure(&self, set: SetIndex) -> Option<Space> {
        let (sets, quorum) = (self.sets(), self.sets().quorums(set).accept);
        let requests = sets.occupied(set).iter().map(|drive| (drive, Request::Status)).collect();
        let (mut replies, mut drives) = (sets.mailbox().send(set, requests), Vec::new());
        let mut deadline = self.runtime().now().plus(MEASUREMENT_DEADLINE);
        while let Some((_, reply)) = sets.next_before(&mut replies, deadline).await {
            let Reply::Status(status) = reply else { continue };
            drives.push(*status);
            if drives.len() == quorum {
                if self.leaving_sets().is_none() {
                    break;
                }
                deadline = self.runtime().now().plus(LATE_DRIVES_WAIT);
            }
        }
        // A drive's capacity leaves out MinIO's files, but the set's share includes them.
        let share = self.registers().assignment_cache().known().share_bytes(set);
        let data = self.data_drives(set, StorageClass::Standard);
        let spare = sets.drive_count(set) - quorum;
        (drives.len() >= quorum).then(|| Space::of(&drives, (data, spare), share / data))
    }
}
