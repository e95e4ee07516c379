//! The operator's commands for pools. Each only changes the assignment, which the workers follow.

use std::ops::Range;

use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_sets::error::Error;
use basalt_sets::placement::assignment::Assignment;
use basalt_sets::placement::assignment::control::Phase;
use basalt_sets::register::routing::assignment_key;
use basalt_sets::set_name;
use basalt_store::Feature;
use futures_util::future::LocalBoxFuture;

use super::Rebalancer;
use super::largest::LargestPayload;
use super::space::{FILL_PERCENT_MAX, Space, share, shares, shortage, takes_last};
use crate::Jobs;

/// How often a command is retried because a worker has changed the assignment.
pub(super) const ATTEMPTS: usize = 32;

/// Why a command was not carried out.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PoolError {
    #[error("it is the only pool in use; add another pool first")]
    LastPool,
    #[error("a pool is being decommissioned; wait until that is complete, or cancel it")]
    InProgress,
    #[error("the pool is already decommissioned; remove it from the command line")]
    AlreadyRemoved,
    #[error("a new pool is not in use yet; restart the nodes that the log names")]
    PoolPending,
    #[error("the pool is not being decommissioned")]
    NotStarted,
    #[error("all objects have left the pool, and the last step cannot be cancelled")]
    TooLate,
    #[error(
        "a deployment can decommission at most {} pools; replace the drives one by one instead",
        RemovedPools::MAX
    )]
    TooMany,
    #[error("the other pools lack space: erasure {} would receive {} MiB, but can take only {} MiB before it is {FILL_PERCENT_MAX} % full; add a pool or delete objects", set_name::of(*set), needed.div_ceil(1 << 20), available >> 20)]
    NoSpace { set: SetIndex, needed: u64, available: u64 },
    #[error(
        "MinIO's objects are still being counted; try again when `basalt minio convert status` shows their total"
    )]
    NotSurveyed,
    #[error(
        "the pool has multipart uploads that began in MinIO and cannot be moved; they expire in {hours} h. Try again then, or discard them by deleting .minio.sys/multipart/* on the pool's drives"
    )]
    MinioUploads { hours: u64 },
    #[error("a reshape is in progress; see `basalt admin reshape status`")]
    Reshaping,
    #[error("no reshape is in progress")]
    NotReshaping,
    #[error(
        "MinIO's files are still in use; finish `basalt minio convert`, and resolve its skipped keys"
    )]
    Unconverted,
    #[error("the data does not fit: an erasure set would receive {} MiB, but can take only {} MiB before it is {percent} % full; add drives or delete objects", needed.div_ceil(1 << 20), available >> 20)]
    NoSpaceToReshape { needed: u64, available: u64, percent: u64 },
    #[error(
        "the drives are more than {percent} % full, and their file systems have no room to begin the move; enlarge them, free some space, or add a pool instead"
    )]
    NoRoomToReshape { percent: u64 },
    #[error("the data has outgrown the former layout: an erasure set would receive {} MiB, but can take only {} MiB; let the reshape finish. Data that has just moved may count twice for two minutes", needed.div_ceil(1 << 20), available >> 20)]
    NoSpaceToReturn { needed: u64, available: u64 },
    #[error(
        "the drives would have no room for two copies of {object}, which cannot return in pieces; let the reshape finish"
    )]
    NoRoomToReturn { object: String },
    #[error(
        "the drives would have no room for two copies of {object}, which cannot move in pieces; add more drives, add them as a pool instead, or upload it in smaller parts"
    )]
    NoRoomForObject { object: String },
    #[error(
        "the drives have no room for two copies of {object}, which cannot move in pieces; cancel the reshape, and plan one with more drives"
    )]
    NoRoomToStart { object: String },
    #[error(
        "no erasure set of the other pools would have room for {object}, which needs {} MiB at once; add a pool, or upload it in smaller parts",
        bytes.div_ceil(1 << 20)
    )]
    NoSetForObject { object: String, bytes: u64 },
    #[error("the data has outgrown the new layout: an erasure set would receive {} MiB, but can take only {} MiB; cancel the reshape, and plan one with more drives", needed.div_ceil(1 << 20), available >> 20)]
    NoSpaceToStart { needed: u64, available: u64 },
    #[error(
        "nothing was marked: each version of the object can be read, or is already marked as lost"
    )]
    Readable,
    #[error(
        "a drive of erasure {} is offline or healing, and may have the missing data; bring it back or replace it first",
        set_name::of(*set)
    )]
    MayBeReadable { set: SetIndex },
    #[error(transparent)]
    Store(#[from] Error),
}

type Outcome<'a> = LocalBoxFuture<'a, Result<(), PoolError>>;

impl Rebalancer {
    /// Starts to decommission the pool that has these `sets`, unless that is in progress already.
    pub fn start_decommission(&self, sets: Range<u16>) -> Outcome<'_> {
        Box::pin(async move {
            self.require(Feature::DECOMMISSION).await?;
            if self.store.sets().has_pending() {
                return Err(PoolError::PoolPending);
            }
            if !Box::pin(self.store.converter().has_counted_all()).await? {
                return Err(PoolError::NotSurveyed);
            }
            let spaces = self.spaces().await?;
            let pool = &spaces[sets.start.into()..sets.end.into()];
            let size =
                (pool.iter().map(|set| set.capacity).sum(), pool.iter().map(|set| set.free).sum());
            let decide = |now: &Assignment| {
                if let Some(current) = now.decommission() {
                    return if current.sets == sets {
                        Ok(None)
                    } else {
                        Err(PoolError::InProgress)
                    };
                }
                if sets.clone().any(|set| now.is_leaving(SetIndex(set))) {
                    return Err(PoolError::AlreadyRemoved);
                }
                let next = now.decommissioning(
                    sets.clone(),
                    shares(&spaces),
                    self.store.runtime().wall().0,
                    size,
                );
                if self.store.sets().indexes().all(|set| next.is_leaving(set)) {
                    return Err(PoolError::LastPool);
                }
                next.removed_pools().ok_or(PoolError::TooMany)?;
                match shortage(&next, &spaces) {
                    Some((set, needed, available)) => {
                        Err(PoolError::NoSpace { set, needed, available })
                    }
                    None => Ok(Some(next)),
                }
            };
            let now = self.store.registers().current_assignment().await?;
            let next = decide(&now)?;
            if let Some(next) = &next {
                Box::pin(self.check_minio_uploads(sets.clone())).await?;
                Box::pin(self.check_largest_payload(sets.clone(), next, &spaces)).await?;
            }
            if next.is_some() && self.store.minio().has_files().await? {
                let what = "decommissioning before the conversion from MinIO has finished";
                self.store.registers().exclude_older_releases(what).await?;
            }
            self.command(&decide).await
        })
    }

    /// Checks that the largest payload of the leaving `sets` finds room, even if it moves last.
    async fn check_largest_payload(
        &self,
        sets: Range<u16>,
        next: &Assignment,
        spaces: &[Space],
    ) -> Result<(), PoolError> {
        let used = spaces[sets.start.into()..sets.end.into()].iter().map(|set| set.used).max();
        if takes_last(next, spaces, used.unwrap_or(0)) {
            return Ok(());
        }
        let LargestPayload { object, bytes, .. } = self.largest_payload(sets).await?;
        match takes_last(next, spaces, bytes) {
            true => Ok(()),
            false => Err(PoolError::NoSetForObject { object, bytes }),
        }
    }

    /// MinIO stores neither the bucket nor the key of an upload, so only its client can find it.
    async fn check_minio_uploads(&self, sets: Range<u16>) -> Result<(), PoolError> {
        let minio = self.store.minio();
        let Ok(deployment) = minio.deployment() else { return Ok(()) };
        let Some(takeover) = minio.state().await? else { return Ok(()) };
        let left_ms =
            takeover.uploads_expire_ms().saturating_sub(self.store.runtime().confirmed_wall().0);
        for set in sets.filter(|set| left_ms > 0 && *set < deployment.set_count()) {
            if deployment.has_uploads(set).await.map_err(Error::from)? {
                return Err(PoolError::MinioUploads { hours: left_ms.div_ceil(3_600_000) });
            }
        }
        Ok(())
    }

    /// Cancels the decommission of the pool that has `set`.
    pub fn cancel_decommission(&self, set: SetIndex) -> Outcome<'_> {
        Box::pin(async move {
            self.command(
                &|now| match now.decommission_of(set).ok_or(PoolError::NotStarted)?.phase {
                    Phase::Draining | Phase::Canceled => {
                        Ok(now.canceled().filter(|_| now.is_leaving(set)))
                    }
                    Phase::Closing => Err(PoolError::TooLate),
                    Phase::Complete => Err(PoolError::AlreadyRemoved),
                },
            )
            .await
        })
    }

    pub fn pause(&self) -> Outcome<'_> {
        Box::pin(async move {
            self.require(Feature::REBALANCE_STOP).await?;
            // Entering a new pool later would restart the rebalance.
            self.enter_added_sets().await?;
            self.command(&|now| {
                now.decommission().map_or_else(|| Ok(now.paused()), |_| Err(PoolError::InProgress))
            })
            .await
        })
    }

    /// Moves partitions until every set has its share.
    pub fn resume(&self) -> Outcome<'_> {
        Box::pin(async move {
            self.command(&|now| {
                now.decommission().map_or_else(|| Ok(now.resumed()), |_| Err(PoolError::InProgress))
            })
            .await
        })
    }

    /// Divides the partitions by the usable capacity of each set, without moving anything. It must return
    /// before the first object is written. It changes nothing for a single pool, or a second time.
    pub fn assign_by_capacity<'a>(
        &'a self,
        capacities: &'a [u64],
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if !self.store.sets().may_rebalance() || self.store.sets().has_grown() {
                return Ok(());
            }
            assert_eq!(
                capacities.len(),
                usize::from(self.store.sets().count()),
                "every set has a capacity"
            );
            let weighted = Assignment::weighted(capacities.iter().copied().map(share).collect());
            self.store
                .registers()
                .change_assignment(|now| (now.number == 0).then(|| weighted.clone()))
                .await?;
            self.announce_assignment(self.store.sets().indexes()).await
        })
    }

    /// Makes every core reread the assignment before it uses one of `sets` again.
    pub(super) async fn announce_assignment(
        &self,
        sets: impl Iterator<Item = SetIndex>,
    ) -> Result<(), Error> {
        self.store.registers().cluster_records().complete(&assignment_key()).await?;
        for set in sets {
            self.store.membership().renew_map(set).await?;
        }
        Ok(())
    }

    pub(super) async fn require(&self, feature: Feature) -> Result<(), Error> {
        self.store.registers().cluster_records().refresh_members().await?;
        self.store.sets().require(feature).await
    }

    /// `decide` returns the next assignment, or `None` if there is nothing to do.
    pub(super) async fn command(
        &self,
        decide: &dyn Fn(&Assignment) -> Result<Option<Assignment>, PoolError>,
    ) -> Result<(), PoolError> {
        for _ in 0..ATTEMPTS {
            let seen = self.store.registers().current_assignment().await?;
            if decide(&seen)?.is_none()
                || self
                    .store
                    .registers()
                    .change_assignment(|now| decide(now).ok().flatten())
                    .await?
            {
                return Ok(());
            }
        }
        Err(Error::Conflict.into())
    }
}
