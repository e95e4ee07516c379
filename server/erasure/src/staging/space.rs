//! This core's view of the free space of the erasure sets, and the part of it that clients must leave
//! to a decommission (`docs/internals/rebalancing.md`, "Space").

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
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
/// A drive with less than this part of its margin has nothing left to reserve, and writes go on without it.
const EXHAUSTED_DIVISOR: u64 = 8;
/// A measurement lasts until a drive that fills at this rate could have reached its margin.
const FILL_BYTES_PER_MS: u64 = 2 << 20;
const LIFETIME_MS: (u64, u64) = (100, 30_000);
/// The lifetime of the result that a set is full, or has no write quorum.
const RECHECK: Duration = Duration::from_secs(1);
const MEASUREMENT_DEADLINE: Duration = Duration::from_secs(1);
/// During a decommission, a measurement waits this long for the drives beyond a write quorum.
const LATE_DRIVES_WAIT: Duration = Duration::from_millis(20);

/// In bytes on the fullest drive of a set.
#[derive(Clone, Copy)]
pub(super) struct Space {
    free: u64,
    margin: u64,
    /// As `free`, without a few exhausted drives.
    reservable: u64,
    capacity: u64,
    used: u64,
}

impl Space {
    /// `spare` drives may lack a shard. `capacity` is the least that a drive counts with.
    fn of(drives: &[DriveStatus], spare: usize, capacity: u64) -> Self {
        let capacity = drives.iter().map(|it| it.capacity_bytes).fold(capacity, u64::max);
        let (margin, mut free) =
            (capacity / MARGIN_DIVISOR, Vec::from_iter(drives.iter().map(|it| it.free_bytes)));
        free.sort_unstable();
        let exhausted = free.partition_point(|free| *free < margin / EXHAUSTED_DIVISOR);
        Self {
            free: free[0],
            margin,
            reservable: *free.get(exhausted).filter(|_| exhausted <= spare).unwrap_or(&0),
            capacity,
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

#[derive(Default)]
pub(super) struct SpaceCache {
    sets: RefCell<BTreeMap<SetIndex, Measurement>>,
    /// The bytes that clients may add before the data no longer fits into the sets that stay, and the plan of
    /// the assignment for which that holds.
    headroom: Cell<Option<(u32, u64)>>,
    headroom_expires: Cell<Moment>,
    is_measuring_headroom: Cell<bool>,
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
            space.reservable = space.reservable.saturating_sub(layout.shard_bytes());
        }
        self.headroom
            .update(|it| it.map(|(plan, bytes)| (plan, bytes.saturating_sub(layout.bytes))));
    }
}

impl Stager {
    pub(super) fn is_decommissioning(&self) -> bool {
        self.registers().assignment_cache().known().decommission().is_some()
    }

    /// Counts a client's payload as written, unless a decommission needs that space.
    pub(super) async fn take_space(&self, layout: &Layout) -> Result<()> {
        let (set, assignment) = (SetIndex(layout.set), self.registers().assignment_cache().known());
        if assignment.decommission().is_some() {
            let is_in_margin = |it: Space| it.reservable < it.margin + layout.shard_bytes();
            // Small objects cannot overflow, and a set that leaves receives no copies.
            let is_exempt = layout.is_co_staged() && assignment.is_leaving(set);
            if self.headroom(assignment.plan()).is_some_and(|bytes| bytes < layout.bytes)
                || !is_exempt && self.space(set).await.is_some_and(is_in_margin)
            {
                return Err(Error::Full { set });
            }
        }
        self.state.spaces.subtract(layout);
        Ok(())
    }

    /// It is measured in the background, so that no write waits for another set.
    fn headroom(&self, plan: u32) -> Option<u64> {
        let (cache, now) = (&self.state.spaces, self.runtime().now());
        let known = cache.headroom.get().filter(|(of, _)| *of == plan).map(|(_, bytes)| bytes);
        let is_due = known.is_none() || now >= cache.headroom_expires.get();
        if is_due && !cache.is_measuring_headroom.replace(true) {
            let this = self.for_records();
            self.runtime().spawn(async move { this.measure_headroom().await });
        }
        known
    }

    async fn measure_headroom(&self) {
        let assignment = self.registers().assignment_cache().known();
        let measure = async |set| {
            let (space, data) =
                (self.measure(set).await, self.data_drives(set, StorageClass::Standard));
            let capacity = space.map_or(assignment.share_bytes(set), |it| it.capacity * data);
            (
                capacity * u64::from(!assignment.is_leaving(set)),
                space.map_or(0, |it| it.used * data),
            )
        };
        let sets = join_all(self.sets().indexes().map(measure)).await;
        let (capacity, used) = sets.iter().fold((0, 0), |all, set| (all.0 + set.0, all.1 + set.1));
        let bytes = (capacity / 100 * FILL_PERCENT_MAX).saturating_sub(used);
        let cache = &self.state.spaces;
        cache.headroom.set(Some((assignment.plan(), bytes)));
        cache.headroom_expires.set(self.runtime().now().plus(lifetime(bytes / sets.len() as u64)));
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
                if !self.is_decommissioning() {
                    break;
                }
                deadline = self.runtime().now().plus(LATE_DRIVES_WAIT);
            }
        }
        // A drive's capacity leaves out MinIO's files, but the set's share includes them.
        let share = self.registers().assignment_cache().known().share_bytes(set);
        let capacity = share / self.data_drives(set, StorageClass::Standard);
        let spare = sets.drive_count(set) - quorum;
        (drives.len() >= quorum).then(|| Space::of(&drives, spare, capacity))
    }
}
