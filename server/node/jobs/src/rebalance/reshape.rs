//! The plan of a reshape, and the steps that follow from it (`docs/internals/rebalancing.md`). A reshape
//! adds a pool and decommissions another. Any node may run any step, concurrently or repeatedly.
//!
//! Invariants: the new pool of a cluster is formed only after the plan has left [`ReshapePhase::Planned`].
//! A plan is finished only after the decommission of the pool that it gives up is complete.

use std::ops::Range;

use basalt_config::topology::DriveEndpoint;
use basalt_config::topology::reshape::{LayoutChange, Layouts};
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_sets::error::Error;
use basalt_sets::placement::assignment::Assignment;
use basalt_sets::placement::assignment::control::Phase;
use basalt_sets::staging::space::reserve_bytes;
use basalt_store::Feature;
use basalt_store::minio::to_json;
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::Rebalancer;
use super::commands::{ATTEMPTS, PoolError};
use super::space::{FILL_PERCENT_MAX, Space, shares, shortage};

/// The cluster record that holds the plan.
pub const RESHAPE_RECORD: &str = "reshape/plan";
/// How full the old pool may be, and a plan may make the new one. Clients may add the rest to [`FILL_PERCENT_MAX`] before it starts.
const PLAN_PERCENT_MAX: u64 = 90;

type Outcome<'a, T> = LocalBoxFuture<'a, Result<T, PoolError>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReshapePhase {
    /// The nodes are being restarted.
    Planned,
    /// The old pool is being decommissioned.
    Started,
    /// The new pool is being decommissioned.
    Reverting,
    Complete,
    Reverted,
    /// The new pool was never formed, so a later pool may get its set numbers.
    Cancelled,
}

impl ReshapePhase {
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Complete | Self::Reverted | Self::Cancelled)
    }
}

/// The old or the new pool.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReshapeSide {
    pub sets: Range<u16>,
    /// The capacity of its smallest drive once that has its directory to itself.
    pub drive_bytes: u64,
    /// What the original of the largest payload takes of a shared drive while it is copied to this pool.
    #[serde(default)]
    pub original_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reshape {
    /// Grows with every change of the record, also from one plan to the next.
    pub revision: u32,
    /// The revision with which the plan began.
    pub id: u32,
    pub phase: ReshapePhase,
    pub deployment: String,
    pub old: ReshapeSide,
    pub new: ReshapeSide,
    pub change: LayoutChange,
}

impl Reshape {
    /// The pool that the data leaves, and the one that it moves to.
    pub fn direction(&self) -> (&ReshapeSide, &ReshapeSide) {
        match self.phase {
            ReshapePhase::Planned | ReshapePhase::Started | ReshapePhase::Complete => {
                (&self.old, &self.new)
            }
            _ => (&self.new, &self.old),
        }
    }

    /// Whether the nodes end up with the new command line.
    pub fn keeps_new_pool(&self) -> bool {
        self.direction().1 == &self.new
    }

    /// The sets that the reshape has removed for good.
    pub fn removed_sets(&self) -> Range<u16> {
        match self.phase {
            ReshapePhase::Complete | ReshapePhase::Reverted => self.direction().0.sets.clone(),
            _ => 0..0,
        }
    }

    /// The positions of one of its sets that are in a directory of the other pool.
    fn shared_positions(&self, set: SetIndex) -> DriveSet {
        let Ok(layouts) = self.change.layouts() else { return DriveSet::EMPTY };
        let shared = layouts.combined.shared_directories();
        let drives = (0..).map(basalt_engine::units::DriveIndex).zip(self.drives_of(&layouts, set));
        drives.filter(|(_, drive)| shared.contains(drive)).map(|(position, _)| position).collect()
    }

    /// The pairs of an old and a new set that have a directory in common.
    pub(super) fn neighbours(&self) -> Vec<[SetIndex; 2]> {
        let Ok(layouts) = self.change.layouts() else { return Vec::new() };
        let new = || self.new.sets.clone().map(SetIndex);
        let pairs =
            self.old.sets.clone().flat_map(|old| new().map(move |new| [SetIndex(old), new]));
        let share = |pair: &[SetIndex; 2]| {
            let [old, new] = pair.map(|set| self.drives_of(&layouts, set));
            old.iter().any(|drive| new.contains(drive))
        };
        pairs.filter(share).collect()
    }

    fn drives_of<'a>(&self, layouts: &'a Layouts, set: SetIndex) -> &'a [DriveEndpoint] {
        let (pool, first) = match self.old.sets.contains(&set.0) {
            true => (self.change.pool, self.old.sets.start),
            false => (self.change.before.len(), self.new.sets.start),
        };
        let pool = layouts.combined.pools.get(pool);
        pool.and_then(|pool| pool.sets().nth((set.0 - first).into())).unwrap_or_default()
    }

    /// The phase that follows from the assignment, and from whether the new pool is formed.
    fn next_phase(&self, now: &Assignment, is_formed: bool) -> ReshapePhase {
        let phase_of = |side: &ReshapeSide| {
            now.decommission_of(SetIndex(side.sets.start)).map(|one| one.phase)
        };
        match (self.phase, phase_of(&self.old), phase_of(&self.new)) {
            // A node without peers formats the pool before it can read the plan.
            (ReshapePhase::Planned, ..) if is_formed => ReshapePhase::Started,
            (ReshapePhase::Cancelled, ..) if is_formed => ReshapePhase::Reverting,
            (ReshapePhase::Started | ReshapePhase::Reverting, Some(Phase::Complete), _) => {
                ReshapePhase::Complete
            }
            // The cancellation came too late.
            (ReshapePhase::Reverting, Some(Phase::Closing), _) => ReshapePhase::Started,
            (ReshapePhase::Reverting, _, Some(Phase::Complete)) => ReshapePhase::Reverted,
            (phase, ..) => phase,
        }
    }

    /// Whether the decommission that the phase calls for has yet to start. Once the new pool leaves, a node
    /// with an outdated plan starts none.
    fn awaits_decommission(&self, now: &Assignment) -> bool {
        let (old, new) = (SetIndex(self.old.sets.start), SetIndex(self.new.sets.start));
        match self.phase {
            ReshapePhase::Started => !now.is_leaving(old) && !now.is_leaving(new),
            ReshapePhase::Reverting => !now.is_closed(old) && !now.is_leaving(new),
            _ => false,
        }
    }
}

fn decode(bytes: &[u8]) -> Result<Reshape, Error> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::Reshape(format!("the plan of the reshape cannot be decoded: {error}"))
    })
}

impl Rebalancer {
    /// The latest plan.
    pub fn reshape(&self) -> LocalBoxFuture<'_, Result<Option<Reshape>, Error>> {
        Box::pin(async move {
            let bytes = self.store.values().get(RESHAPE_RECORD).await?;
            bytes.as_deref().map(decode).transpose()
        })
    }

    /// Checks that the pool of `old` sets can be reshaped now, and that its data fits into new sets of
    /// these usable `capacities`. `needs_free_space`: new drives share a directory with old ones, and could not
    /// begin in the space that those leave to the file system.
    pub fn check_reshape<'a>(
        &'a self,
        old: Range<u16>,
        capacities: &'a [u64],
        needs_free_space: bool,
    ) -> Outcome<'a, ()> {
        Box::pin(async move {
            self.require(Feature::RESHAPE).await?;
            let now = self.store.registers().current_assignment().await?;
            if self.store.sets().has_pending() || now.sets() < self.store.sets().count().into() {
                return Err(PoolError::PoolPending);
            } else if now.decommission().is_some() {
                return Err(PoolError::InProgress);
            } else if now.removed_pools().is_none_or(|it| it.len() == RemovedPools::MAX) {
                return Err(PoolError::TooMany);
            } else if self.store.minio().has_files().await? {
                return Err(PoolError::Unconverted);
            }
            let mut spaces = self.spaces().await?;
            let reserved = FILL_PERCENT_MAX - PLAN_PERCENT_MAX;
            let is_full = |set: u16| {
                let Space { capacity, free, .. } = spaces[usize::from(set)];
                free < capacity / 100 * (100 - PLAN_PERCENT_MAX)
            };
            if needs_free_space && old.clone().any(is_full) {
                return Err(PoolError::NoRoomToReshape { percent: PLAN_PERCENT_MAX });
            }
            spaces.extend(capacities.iter().map(|&capacity| Space {
                capacity,
                used: 0,
                free: capacity - capacity / 100 * reserved,
            }));
            self.decommissioning(&now, old, &spaces, PLAN_PERCENT_MAX).map(drop)
        })
    }

    /// The bytes and the keys that these sets hold.
    pub async fn reshape_size(&self, sets: Range<u16>) -> Result<(u64, u64), Error> {
        let (mut bytes, mut keys) = (0, 0);
        for set in sets.map(SetIndex) {
            bytes += Box::pin(self.space(set)).await?.used;
            keys += self.keys_on(set).await;
        }
        Ok((bytes, keys))
    }

    /// The capacity of the smallest drive of these sets.
    pub async fn smallest_drive_bytes(&self, sets: Range<u16>) -> u64 {
        let mut capacities = Vec::new();
        for set in sets {
            let statuses = self.statuses(SetIndex(set)).await;
            capacities.extend(statuses.iter().map(|status| status.capacity_bytes));
        }
        capacities.into_iter().min().unwrap_or(0)
    }

    /// Stores a plan that has passed [`Self::check_reshape`], and gives it its id.
    pub fn begin_reshape(&self, plan: Reshape) -> Outcome<'_, Reshape> {
        Box::pin(async move {
            self.change_reshape(&|before| match before {
                Some(before) if before.phase.is_finished() => {
                    Ok(Reshape { id: before.revision + 1, ..plan.clone() })
                }
                Some(before) if before.change == plan.change => Ok(before.clone()),
                Some(_) => Err(PoolError::Reshaping),
                None => Ok(Reshape { id: 1, ..plan.clone() }),
            })
            .await
        })
    }

    /// Lets the new pool of plan `id` be formed, unless the plan has ended.
    pub fn allow_reshaped_pool(&self, id: u32) -> Outcome<'_, ()> {
        Box::pin(async move {
            let start = |plan: Option<&Reshape>| {
                let plan = plan.filter(|plan| plan.id == id && !plan.phase.is_finished());
                let plan = plan.ok_or(PoolError::NotReshaping)?.clone();
                Ok(match plan.phase {
                    ReshapePhase::Planned => Reshape { phase: ReshapePhase::Started, ..plan },
                    _ => plan,
                })
            };
            self.change_reshape(&start).await.map(drop)
        })
    }

    /// Ends a plan whose pool is not formed. Otherwise has the data moved back.
    pub fn cancel_reshape(&self) -> Outcome<'_, Reshape> {
        Box::pin(async move {
            let (now, mut original_bytes) =
                (self.store.registers().current_assignment().await?, None);
            if let Some(mut plan) = self.reshape().await?
                && plan.phase == ReshapePhase::Started
                && !self.store.sets().has_pending()
            {
                if now.is_closed(SetIndex(plan.old.sets.start)) {
                    return Err(PoolError::TooLate);
                }
                plan.phase = ReshapePhase::Reverting;
                let mut refusal =
                    self.reshaping(&plan, &now, &self.spaces_after(&plan).await?).err();
                if refusal.is_none() && now.sets() >= plan.new.sets.end.into() {
                    let largest = Box::pin(self.largest_payload(plan.new.sets.clone())).await?;
                    plan.old.original_bytes =
                        *original_bytes.insert(largest.original_bytes(plan.old.drive_bytes));
                    let checked = self.reshaping(&plan, &now, &self.spaces_after(&plan).await?);
                    refusal =
                        checked.err().map(|_| PoolError::NoRoomToReturn { object: largest.object });
                }
                refusal.map_or(Ok(()), Err)?;
            }
            let plan = self
                .change_reshape(&|plan| {
                    let mut plan = plan.ok_or(PoolError::NotReshaping)?.clone();
                    plan.old.original_bytes = original_bytes.unwrap_or(plan.old.original_bytes);
                    let phase = match plan.phase {
                        ReshapePhase::Planned | ReshapePhase::Cancelled => ReshapePhase::Cancelled,
                        ReshapePhase::Started | ReshapePhase::Reverting => ReshapePhase::Reverting,
                        _ => return Err(PoolError::NotReshaping),
                    };
                    Ok(Reshape { phase, ..plan })
                })
                .await?;
            if plan.phase == ReshapePhase::Reverting
                && self.store.sets().formed_count() >= plan.new.sets.end
            {
                // The old pool may close until the assignment has changed too.
                let advanced = self.advance_reshape(plan.id).await;
                let now = self.store.registers().current_assignment().await?;
                if now.is_closed(SetIndex(plan.old.sets.start)) {
                    self.advance_reshape(plan.id).await?;
                    return Err(PoolError::TooLate);
                }
                advanced?;
            }
            Ok(plan)
        })
    }

    /// Takes the next step of plan `id`, on a node that lists both its pools. Returns the latest plan.
    pub fn advance_reshape(&self, id: u32) -> Outcome<'_, Reshape> {
        Box::pin(async move {
            let now = self.store.registers().current_assignment().await?;
            let is_formed = !self.store.sets().has_pending();
            let advance = |plan: Option<&Reshape>| {
                let plan = plan.ok_or(PoolError::NotReshaping)?.clone();
                let phase =
                    if plan.id == id { plan.next_phase(&now, is_formed) } else { plan.phase };
                Ok(Reshape { phase, ..plan })
            };
            let plan = self.change_reshape(&advance).await?;
            if plan.id == id && is_formed && plan.awaits_decommission(&now) {
                let spaces = Box::pin(self.spaces_at_start(plan.clone(), &now)).await?;
                self.command(&|now| self.reshaping(&plan, now, &spaces)).await?;
            }
            Ok(plan)
        })
    }

    /// As [`Self::spaces_after`], with room for the largest payload that clients have written since the plan was made.
    async fn spaces_at_start(
        &self,
        mut plan: Reshape,
        now: &Assignment,
    ) -> Result<Vec<Space>, PoolError> {
        let spaces = self.spaces_after(&plan).await?;
        if !plan.keeps_new_pool() || plan.neighbours().is_empty() {
            return Ok(spaces);
        }
        self.reshaping(&plan, now, &spaces)?;
        let largest = self.largest_payload(plan.old.sets.clone()).await?;
        // What clients leave free suffices for a smaller one.
        let data = self.data_drives(SetIndex(plan.new.sets.start));
        let shard_bytes = largest.shard_bytes.max(largest.bytes.div_ceil(data));
        if shard_bytes <= reserve_bytes(plan.new.drive_bytes, data) {
            return Ok(spaces);
        }
        let original_bytes = largest.original_bytes(plan.new.drive_bytes);
        plan.new.original_bytes = plan.new.original_bytes.max(original_bytes);
        let spaces = self.spaces_after(&plan).await?;
        match self.reshaping(&plan, now, &spaces) {
            Ok(_) => Ok(spaces),
            Err(_) => Err(PoolError::NoRoomToStart { object: largest.object }),
        }
    }

    /// The assignment that starts the decommission of the plan's phase, and cancels the opposite one.
    fn reshaping(
        &self,
        plan: &Reshape,
        now: &Assignment,
        spaces: &[Space],
    ) -> Result<Option<Assignment>, PoolError> {
        if !plan.awaits_decommission(now) {
            return Ok(None);
        }
        let (from, to) = plan.direction();
        let now = match now.decommission() {
            None => now.clone(),
            Some(current) if current.sets == to.sets => now.canceled().ok_or(PoolError::TooLate)?,
            Some(_) => return Err(PoolError::InProgress),
        };
        match self.decommissioning(&now, from.sets.clone(), spaces, FILL_PERCENT_MAX) {
            Err(PoolError::NoSpaceToReshape { needed, available, .. }) => {
                Err(match plan.keeps_new_pool() {
                    true => PoolError::NoSpaceToStart { needed, available },
                    false => PoolError::NoSpaceToReturn { needed, available },
                })
            }
            next => next.map(Some),
        }
    }

    fn decommissioning(
        &self,
        now: &Assignment,
        sets: Range<u16>,
        spaces: &[Space],
        percent: u64,
    ) -> Result<Assignment, PoolError> {
        let pool = &spaces[sets.start.into()..sets.end.into()];
        let size =
            (pool.iter().map(|set| set.capacity).sum(), pool.iter().map(|set| set.free).sum());
        let next = now.decommissioning(sets, shares(spaces), self.store.runtime().wall().0, size);
        match shortage(&next, spaces) {
            Some((_, needed, available)) => {
                Err(PoolError::NoSpaceToReshape { needed, available, percent })
            }
            None => Ok(next),
        }
    }

    /// The spaces of all sets, in which those that receive the data have their directories to themselves.
    async fn spaces_after(&self, plan: &Reshape) -> Result<Vec<Space>, Error> {
        let (mut spaces, (_, to)) = (self.spaces().await?, plan.direction());
        for set in to.sets.clone().map(SetIndex) {
            let (shared, drives) = (plan.shared_positions(set), self.statuses(set).await);
            let capacities = drives.iter().map(|drive| {
                let position = drive.map.drives.iter().position(|it| it.drive == drive.drive);
                let is_shared =
                    position.is_none_or(|at| shared.iter().any(|it| at == usize::from(it.0)));
                if is_shared {
                    to.drive_bytes.saturating_sub(to.original_bytes)
                } else {
                    drive.capacity_bytes
                }
            });
            let data = self.data_drives(set);
            let space = &mut spaces[usize::from(set.0)];
            space.capacity = data * capacities.min().unwrap_or(to.drive_bytes);
            space.free = space.capacity.saturating_sub(space.used);
        }
        Ok(spaces)
    }

    /// Replaces the plan by the result of `decide`, if that differs, and returns the plan that stands.
    async fn change_reshape(
        &self,
        decide: &dyn Fn(Option<&Reshape>) -> Result<Reshape, PoolError>,
    ) -> Result<Reshape, PoolError> {
        let values = self.store.values();
        for _ in 0..ATTEMPTS {
            let read = values.get_for_update(RESHAPE_RECORD).await?;
            let before = read.bytes.as_deref().map(decode).transpose()?;
            let mut next = decide(before.as_ref())?;
            if before.as_ref() == Some(&next) {
                return Ok(next);
            }
            next.revision = before.map_or(0, |before| before.revision) + 1;
            match values.update(read, Some(to_json(&next))).await {
                Err(Error::Conflict) => {}
                written => return Ok(written.map(|()| next)?),
            }
        }
        Err(Error::Conflict.into())
    }
}
