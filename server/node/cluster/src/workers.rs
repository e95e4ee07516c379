//! The background work of an erasure set. Each worker is a [`crate::runner::Worker`], and
//! [`SetWorkers`] creates their tasks for the server and for the simulation.

pub mod comparison;
mod conversion;
pub mod eviction;
pub mod healing;
pub mod map_refresh;
mod orphans;
pub mod purge;
pub mod rebalance;
pub mod record_sync;
mod relocation;
pub mod revocations;
mod training;
pub mod upgrade;
mod uploads;
pub mod widening;

use std::time::Duration;

use basalt_config::pacing::UploadExpiry;
use basalt_engine::seam::Clock;
use basalt_engine::seam::Spawn;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, SetConversion};
use basalt_net::reachability::Reachability;
use basalt_store::Store;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::connectivity::Need;
use crate::positions::SetPositions;
use crate::runner::{Ownership, Runner, Scope, Setting, Worker, WorkerTask};
use comparison::Comparison;
use eviction::Limits;
use healing::Healer;
use orphans::OrphanSweep;
use purge::Purger;
use relocation::RelocationSweep;
use uploads::UploadSweep;

/// The periods of a set's workers. Simulations shorten some of them.
pub struct Timers {
    pub purge_pause: Duration,
    pub eviction: Limits,
    pub comparison_interval: Duration,
    pub widening_interval: Duration,
    pub upload_expiry: Setting<UploadExpiry>,
}

impl Timers {
    /// Those of production.
    pub fn new(upload_expiry: Setting<UploadExpiry>) -> Self {
        Self {
            purge_pause: purge::PAUSE,
            eviction: Limits::default(),
            comparison_interval: comparison::INTERVAL,
            widening_interval: widening::INTERVAL,
            upload_expiry,
        }
    }
}

/// Starts the workers for the cluster records, on one core of every node.
pub fn start_for_records(
    (runner, ownership): (&Runner, Ownership),
    store: &Store,
    reach: Reachability,
    supported_level: upgrade::SupportedLevel,
) {
    store.runtime().spawn(revocations::task((runner, ownership.clone()), store));
    store.runtime().spawn(record_sync::task(
        (runner, ownership),
        &store.for_records(),
        reach,
        supported_level,
    ));
}

/// The workers of one erasure set on this node.
#[derive(Clone)]
pub struct SetWorkers {
    runner: Runner,
    store: Store,
    set: SetIndex,
    positions: SetPositions,
}

impl SetWorkers {
    pub fn new(runner: &Runner, store: &Store, set: SetIndex, positions: SetPositions) -> Self {
        Self { runner: runner.clone(), store: store.clone(), set, positions }
    }

    /// Starts all workers with their production schedules.
    pub fn start(&self, upload_expiry: Setting<UploadExpiry>) {
        for (_, task) in self.all(Timers::new(upload_expiry)) {
            self.store.runtime().spawn(task);
        }
    }

    /// The task of every worker, with its name.
    pub fn all(&self, timers: Timers) -> Vec<(&'static str, WorkerTask)> {
        let mut tasks = vec![
            (Healer::NAME, self.healing()),
            (Purger::NAME, self.purge(timers.purge_pause, timers.eviction)),
            (OrphanSweep::NAME, self.orphan_sweep()),
            (RelocationSweep::NAME, self.relocation_sweep()),
            (Comparison::NAME, self.comparison(timers.comparison_interval)),
            (widening::Widening::NAME, self.widening(timers.widening_interval)),
            (training::TrainingCopies::NAME, self.training()),
            (rebalance::SetRebalancer::NAME, self.rebalance()),
            (UploadSweep::NAME, self.upload_sweep(timers.upload_expiry)),
        ];
        tasks.extend(self.conversion().map(|task| (conversion::Conversion::NAME, task)));
        tasks
    }

    pub fn healing(&self) -> WorkerTask {
        let connectivity = self.runner.connectivity();
        self.task(Ownership::Local, |store, set, positions| {
            Healer::new(store, set, positions).with_connectivity(connectivity)
        })
    }

    /// `None` if the set was not taken over from MinIO.
    pub fn conversion(&self) -> Option<WorkerTask> {
        let conversion = SetConversion::new(self.store.converter(), self.set)?;
        Some(self.task(self.one_node(Need::AllDrives), |store, set, _| conversion::Conversion {
            logged: store.runtime().now(),
            store,
            set,
            conversion,
        }))
    }

    pub fn orphan_sweep(&self) -> WorkerTask {
        self.task(Ownership::Local, OrphanSweep::new)
    }

    pub fn relocation_sweep(&self) -> WorkerTask {
        self.task(Ownership::Local, |store, set, positions| {
            RelocationSweep::new(store, set, positions.drives())
        })
    }

    pub fn upload_sweep(&self, expiry: Setting<UploadExpiry>) -> WorkerTask {
        self.task(self.one_node(Need::Quorums), |store, set, _| UploadSweep { store, set, expiry })
    }

    pub fn purge(&self, pause: Duration, limits: Limits) -> WorkerTask {
        self.task(self.one_node(Need::AllDrives), move |store, set, positions| {
            Purger::new(store, set, positions.count(), pause, limits)
        })
    }

    pub fn comparison(&self, period: Duration) -> WorkerTask {
        self.task(self.one_node(Need::AllDrives), move |store, set, _| {
            Comparison::new(store, set, period)
        })
    }

    pub fn widening(&self, period: Duration) -> WorkerTask {
        self.task(self.one_node(Need::AllDrives), move |store, set, _| {
            widening::Widening::new(store, set, period)
        })
    }

    fn training(&self) -> WorkerTask {
        self.task(self.one_node(Need::Quorums), |store, set, _| {
            training::TrainingCopies::new(store, set)
        })
    }

    pub fn rebalance(&self) -> WorkerTask {
        rebalance::run(
            self.runner.clone(),
            self.store.clone(),
            self.set,
            self.one_node(Need::AllDrives),
        )
        .boxed_local()
    }

    /// Runs until the set has a generation, and returns whether it lacked one.
    pub fn finish_upgrade(
        &self,
        reach: Reachability,
        supported_level: upgrade::SupportedLevel,
    ) -> LocalBoxFuture<'static, bool> {
        upgrade::finish(
            self.store.clone(),
            self.set,
            self.one_node(Need::AllDrives),
            reach,
            supported_level,
        )
        .boxed_local()
    }

    fn one_node(&self, need: Need) -> Ownership {
        self.positions.ownership_for(need, &self.runner, &self.store, self.set)
    }

    fn task<W: Worker>(
        &self,
        ownership: Ownership,
        create: impl FnOnce(Store, SetIndex, SetPositions) -> W + 'static,
    ) -> WorkerTask {
        let Self { runner, store, set, positions } = self.clone();
        runner.task(Scope::Set(set), ownership, move |_| create(store, set, positions))
    }
}
