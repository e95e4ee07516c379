//! Follows the plan while the node serves: takes its steps, keeps the node's copies current, and closes the
//! drives of the pool that it removes, for their [`super::removal`].
//!
//! Invariant: those drives are closed only after every core of every node that answers has stopped using their
//! pool, and no download can still need them.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use basalt_engine::runtime::CoreId;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, Reshape, ReshapePhase};
use futures_util::future::join_all;

use super::{NodeReshape, NodeState, Reshaper, STATE_REPORT, final_command_line, nodes_of};
use crate::local_drives::CoreSupervisors;
use crate::runner::Runner;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// After this many steps the copies are stored again, for the sake of replaced drives.
const STEPS_PER_STORE: u32 = 30;
/// How long a request may go on using a pool after its core has learned of the removal.
const REQUEST_GRACE_PERIOD: Duration = Duration::from_secs(5);

impl Reshaper {
    /// Starts this core's part. The node has so many `cores`.
    pub fn follow(&self, runner: &Runner, supervisors: &CoreSupervisors, cores: u16) {
        let (runtime, plan) = (self.overview.nodes.runtime(), self.node.layout.reshape());
        if runtime.core() == CoreId(0) {
            match plan {
                Some(plan) => runtime.spawn(self.clone().advance(plan.id)),
                None => runtime.spawn(self.clone().catch_up(self.store.sets().is_copy())),
            }
        }
        if let Some(plan) = plan {
            self.store.stager().expect_reshape(plan.old.sets.clone());
            runtime.spawn(self.clone().release(
                plan.id,
                runner.clone(),
                supervisors.clone(),
                cores,
            ));
        }
    }

    async fn pause(&self) {
        self.store.runtime().sleep(STEP_INTERVAL).await;
    }

    /// Waits until the cluster record can be read.
    async fn committed_plan(&self) -> Option<Reshape> {
        loop {
            match self.store.rebalancer().reshape().await {
                Ok(plan) => return plan,
                Err(_) => self.pause().await,
            }
        }
    }

    /// A node that was offline or replaced may have missed a command, or the deletion of drives.
    async fn catch_up(self, started_as_copy: bool) {
        // The directories of a restored plan may hold the original's later drives, whose records would
        // have the restored ones deleted.
        while started_as_copy
            && self.committed_plan().await.is_some_and(|it| it.phase == ReshapePhase::Planned)
        {
            match self.store.rebalancer().cancel_reshape().await {
                Ok(_) => tracing::warn!(
                    "the reshape that was planned when this backup was taken is cancelled; start it \
                     again if you need it"
                ),
                Err(_) => self.pause().await,
            }
        }
        self.pause().await;
        let committed = self.committed_plan().await;
        self.note_obstacle(self.store_copies(committed.clone()).await.err());
        if let Some(plan) = self.node.layout.plan.as_ref().filter(|_| self.node.layout.has_removed)
        {
            self.delete_drives(plan, committed.as_ref()).await;
        }
    }

    async fn advance(self, id: u32) {
        let rebalancer = self.store.rebalancer();
        for step in (0..STEPS_PER_STORE).cycle() {
            self.pause().await;
            let (plan, mut obstacle) = match rebalancer.advance_reshape(id).await {
                Ok(plan) => (Some(plan), None),
                Err(error) => (rebalancer.reshape().await.ok().flatten(), Some(error.to_string())),
            };
            let known = self.node.copies.latest();
            if step == 0 || plan != known {
                obstacle = obstacle.or(self.store_copies(plan).await.err());
            }
            self.note_obstacle(obstacle);
            let latest = self.node.copies.latest().expect("the node has started with a plan");
            if known.is_none_or(|known| known.phase != latest.phase) {
                log_phase(&latest);
            }
            if latest.id != id || latest.phase.is_finished() {
                return;
            }
        }
    }

    fn note_obstacle(&self, obstacle: Option<String>) {
        let before = self.node.update(|it| std::mem::replace(&mut it.obstacle, obstacle.clone()));
        if let Some(obstacle) = obstacle.filter(|it| before.as_ref() != Some(it)) {
            tracing::info!("the reshape is waiting: {obstacle}");
        }
    }

    /// Closes this core's drives of the removed pool. The last core deletes the node's.
    async fn release(self, id: u32, runner: Runner, supervisors: CoreSupervisors, cores: u16) {
        let plan = loop {
            self.pause().await;
            match self.node.copies.latest() {
                Some(plan) if plan.id != id || plan.phase == ReshapePhase::Cancelled => return,
                Some(plan) if plan.phase.is_finished() => break plan,
                _ => {}
            }
        };
        let sets = plan.removed_sets();
        while !self.store.sets().removed().contains(SetIndex(sets.start)) {
            if let Err(error) = self.store.values().records().refresh_members().await {
                tracing::debug!(%error, "could not check for removed pools");
            }
            self.pause().await;
        }
        runner.retire(&sets);
        if NodeReshape::count_core(&self.node.informed_cores) == cores {
            self.node.update(|it| it.uses_both_pools = false);
        }
        while self.node.informed_cores.load(SeqCst) < cores || self.is_pool_used(id).await {
            self.pause().await;
        }
        self.store.runtime().sleep(REQUEST_GRACE_PERIOD).await;
        for supervisor in supervisors.values().filter(|it| sets.contains(&it.set().0)) {
            while supervisor.drive().is_some_and(|drive| drive.may_have_readers()) {
                self.pause().await;
            }
            supervisor.remove();
        }
        if NodeReshape::count_core(&self.node.closed_cores) == cores {
            // The node started with an unfinished plan, so this one has come from the cluster record.
            self.delete_drives(&plan, Some(&plan)).await;
        }
    }

    async fn is_pool_used(&self, id: u32) -> bool {
        let nodes = nodes_of(&self.node.layout.topology).into_iter();
        let states = join_all(nodes.map(|node| self.ask::<NodeState>(node, STATE_REPORT))).await;
        states
            .into_iter()
            .flatten()
            .any(|it| it.runs_plan == Some(id) && it.progress.uses_both_pools)
    }
}

fn log_phase(plan: &Reshape) {
    let command_line = final_command_line(plan);
    match plan.phase {
        ReshapePhase::Planned => {}
        ReshapePhase::Started => {
            tracing::info!("reshape started: data is moving to the new layout")
        }
        ReshapePhase::Reverting => tracing::info!("reshape cancelled: data is moving back"),
        ReshapePhase::Complete => tracing::info!(command_line, "reshape complete"),
        ReshapePhase::Reverted | ReshapePhase::Cancelled => {
            tracing::info!(
                command_line,
                "reshape cancelled: restart this node with the former command line"
            );
        }
    }
}
