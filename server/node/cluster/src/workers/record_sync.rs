//! Keeps the cluster records on all erasure sets: after a first start, an upgrade from 0.1.0 or an
//! added pool, and after a set has missed changes.
//!
//! Invariant: the records leave the first set only after some node has been connected to all
//! others with a protocol version that supports this. A node that knows of it accepts no earlier
//! version.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Moment};
use basalt_net::cross_set::Members;
use basalt_net::reachability::Reachability;
use basalt_store::{Store, SyncCounts, SyncState};

use super::upgrade::{SupportedLevel, refuse_earlier_releases};
use crate::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker, WorkerTask,
};

/// Between two checks, until the records are on all sets.
const GROWTH_INTERVAL: Duration = Duration::from_millis(500);
/// For this long after the first attempt to copy the records, other nodes may still be opening their
/// drives, so a failure is retried quickly and not reported.
const START_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Between two passes: at least the interval, and this many times as long as a pass takes.
const INTERVAL: Duration = Duration::from_secs(60);
const REST_FACTOR: u32 = 50;
const RETRY: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

struct RecordSync {
    store: Store,
    reach: Reachability,
    supported_level: SupportedLevel,
    state: SyncState,
    is_replicated: bool,
    first_attempt: Option<Moment>,
    has_warned: bool,
    /// While a pool is pending, the records are only compared. The next pass is due then.
    next_comparison: Moment,
}

/// The worker's task, for one core of every node.
pub fn task(
    (runner, ownership): (&Runner, Ownership),
    store: &Store,
    reach: Reachability,
    supported_level: SupportedLevel,
) -> WorkerTask {
    let worker = RecordSync {
        store: store.clone(),
        reach,
        supported_level,
        state: SyncState::default(),
        is_replicated: false,
        first_attempt: None,
        has_warned: false,
        next_comparison: store.runtime().now().plus(INTERVAL),
    };
    runner.task(Scope::Deployment, ownership, move |_| worker)
}

impl RecordSync {
    /// Acts on the membership that this core has learned.
    fn follow_members(&mut self) {
        refuse_earlier_releases(&self.store, &self.reach);
        if !self.is_replicated && self.store.values().records().are_on_all_sets() {
            self.is_replicated = true;
            if let sets @ 2.. = self.store.sets().count() {
                tracing::info!(sets, "cluster records are replicated to all erasure sets");
            }
        }
    }
}

impl Worker for RecordSync {
    const NAME: &'static str = "record-sync";
    const UNIT: &'static str = "records";

    fn schedule(&self) -> Schedule {
        Schedule { retry: RETRY, ..Schedule::now_and_every(INTERVAL) }
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        if !self.is_replicated && self.store.values().records().refresh_members().await.is_ok() {
            self.follow_members();
        }
        let sets = self.store.sets();
        let has_work = match self.is_replicated {
            true => sets.count() > 1,
            false if sets.has_pending() => {
                self.store.runtime().now() >= self.next_comparison
                    && sets.record_members() > Members::LEGACY
            }
            false => {
                sets.record_members() > Members::LEGACY
                    || (self.supported_level)() >= FeatureLevel::ClusterRecords
            }
        };
        has_work && context.is_owner().await
    }

    async fn skip(&mut self) -> Next {
        if self.is_replicated { Next::Interval } else { Next::After(GROWTH_INTERVAL) }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (records, clock) = (self.store.values().records(), self.store.runtime().clone());
        let began = clock.now();
        let (reported, logged) = (Cell::new(0), Cell::new(began));
        let progress = |&SyncCounts { checked, repaired, .. }: &SyncCounts| {
            context.reporter().add_processed(checked.saturating_sub(reported.replace(checked)));
            if repaired > 0 && clock.now().since(logged.get()) >= PROGRESS_INTERVAL {
                logged.set(clock.now());
                let per_second = checked / clock.now().since(began).as_secs();
                tracing::info!(
                    checked,
                    repaired,
                    per_second,
                    "copying cluster records between erasure sets"
                );
            }
        };
        if self.store.sets().has_pending() {
            let counts = records.sync(&mut self.state, &progress).await;
            let pause = INTERVAL.max(clock.now().since(began) * REST_FACTOR);
            self.next_comparison = clock.now().plus(pause);
            return Ok(counts.map(|_| Next::After(GROWTH_INTERVAL))?);
        }
        let pass = if self.is_replicated {
            records.sync(&mut self.state, &progress)
        } else {
            records.grow(&progress)
        };
        let counts = pass.await;
        self.follow_members();
        let is_starting =
            began.since(*self.first_attempt.get_or_insert(began)) < START_GRACE_PERIOD;
        let is_complete = counts.as_ref().is_ok_and(|counts| counts.failed == 0);
        if is_starting && !is_complete && !self.is_replicated {
            return Ok(Next::After(GROWTH_INTERVAL));
        }
        if let Err(error) = &counts
            && !self.is_replicated
            && self.store.sets().count() > 1
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "buckets, users and keys are not on all erasure sets yet; they are copied once every set is writable");
        }
        let SyncCounts { failed, last_failure, .. } = counts?;
        if let Some((record, error)) = last_failure {
            tracing::warn!(failed, record, %error, "could not copy cluster records between erasure sets; will retry. If the record stays unreadable, set or delete it again");
            // A long pass rests before it is repeated.
            clock.sleep(clock.now().since(began)).await;
            return Err(error.into());
        }
        context.reporter().finish_pass();
        Ok(Next::After(INTERVAL.max(clock.now().since(began) * REST_FACTOR)))
    }
}
