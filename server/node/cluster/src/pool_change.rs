//! Adds and drops pools while the node serves (docs/internals/cluster.md, "Changing pools").
//!
//! A node offers peers its command line without the pools that are pending or removed. Once all nodes list
//! a pending pool, the first node has it formatted as at a start. Each core then opens its new drives, stops
//! serving nodes that do not list them, and uses the sets.
//!
//! Invariant: a drive records the higher number of sets only after its node has withdrawn the views that
//! lack them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random, Runtime};
use basalt_engine::subset::DriveSet;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, ReshapePhase};
use basalt_net::node::NodeIndex;
use basalt_net::view::{View, Views};
use basalt_net::wire::message::PoolState;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_store::Store;
use futures_util::future::join_all;

use crate::format::command_line::{Planner, ShorterLine};
use crate::format::round::Rounds;
use crate::format::{BootstrapWait, Decision, FormatReason, Plan};
use crate::supervisor::{DriveLocation, DriveSupervisor};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Between two checks of a core, once it waits for other cores or for the new drives.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Between two log lines about the same obstacle.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The state that a node's cores share.
pub struct PoolChange {
    pub views: Views,
    /// The plan with which the node started.
    start: Plan,
    /// The plan for the pending sets, once they are formatted.
    formed: OnceLock<Plan>,
    /// The cores that have yet to open their pending drives.
    cores_left: AtomicU16,
    /// Why the pending sets were not formatted in the last round.
    obstacle: Mutex<Option<String>>,
}

impl PoolChange {
    /// For a node that starts by `plan`, and whose command line has the hash `topology`. `view` is as in
    /// [`Calls`](crate::format::round::Calls).
    pub fn new(
        plan: &Plan,
        topology: &[u8; 32],
        view: impl Fn(ShorterLine) -> View,
        cores: u16,
    ) -> Arc<Self> {
        let (views, cores_left) = (Views::of(topology), AtomicU16::new(cores));
        let lines = plan.paths.shorter_lines(plan.set_count());
        lines.into_iter().for_each(|line| views.add(view(line)));
        let (formed, obstacle) = Default::default();
        Arc::new(Self { views, start: plan.clone(), formed, cores_left, obstacle })
    }

    pub fn state(&self) -> PoolState {
        match self.start.pending_sets > 0 && self.formed.get().is_none() {
            true => PoolState::Pending,
            false => PoolState::Settled,
        }
    }

    /// What the pending sets are waiting for.
    pub fn obstacle(&self) -> Option<String> {
        self.obstacle.lock().expect("no core panicked here").clone()
    }

    /// The sets that this node knows to be formed.
    pub fn set_count(&self) -> SetCount {
        self.formed.get().unwrap_or(&self.start).set_count()
    }

    /// Whether every core has opened its drives of the pending sets.
    pub fn are_drives_open(&self) -> bool {
        self.cores_left.load(SeqCst) == 0
    }

    /// Runs on one core. It offers views as pools are removed, and has the pending sets formatted.
    /// `end_bootstrap` is called before those are opened. It makes this node refuse further commands for
    /// its pending drives, and returns false while one is running.
    pub async fn follow(
        self: Arc<Self>,
        rounds: Rounds,
        store: Store,
        end_bootstrap: impl AsyncFn() -> bool,
        log_formatted: impl Fn(&Plan),
    ) {
        let (mut planner, mut logged) = (Planner::default(), None::<(String, Moment)>);
        let mut offered = self.start.set_count();
        rounds.guess_removals(offered.formed);
        loop {
            rounds.runtime.sleep(ROUND_INTERVAL).await;
            if self.may_have_missed_removal(&rounds, &store)
                && let Err(error) = store.values().records().refresh_members().await
            {
                tracing::debug!(%error, "could not check for removed pools");
            }
            let known = SetCount { removed: store.sets().removed(), ..self.set_count() };
            if std::mem::replace(&mut offered, known) != known {
                rounds.offer_views(self.start.paths.shorter_lines(known));
                rounds.guess_removals(known.formed);
            }
            if self.state() == PoolState::Pending {
                let outcome = self.round(&rounds, &store, &mut planner).await;
                *self.obstacle.lock().expect("no core panicked here") =
                    outcome.as_ref().err().cloned();
                match outcome {
                    Ok(plan) if plan.forms.is_some() => log_formatted(&plan),
                    Ok(plan) => {
                        if end_bootstrap().await {
                            self.formed.get_or_init(|| plan);
                        }
                    }
                    Err(obstacle) => {
                        let now = rounds.runtime.now();
                        let is_due = |(before, at): &(String, Moment)| {
                            *before != obstacle || now.since(*at) >= LOG_INTERVAL
                        };
                        if logged.as_ref().is_none_or(is_due) {
                            tracing::info!("the new pool is not in use yet: {obstacle}");
                            logged = Some((obstacle, now));
                        }
                    }
                }
            }
        }
    }

    /// Whether a node with drives in use is disconnected. It may have been stopped or restarted because a pool
    /// was removed, which a core otherwise learns only if it happens to read a cluster record.
    fn may_have_missed_removal(&self, rounds: &Rounds, store: &Store) -> bool {
        if !store.sets().may_rebalance() || self.state() == PoolState::Pending {
            return false;
        }
        let by_set = self.start.paths.arrange(&rounds.nodes);
        let in_use =
            (0..).map(SetIndex).zip(by_set).filter(|(set, _)| store.sets().is_in_use(*set));
        in_use.flat_map(|(_, nodes)| nodes).any(|node| rounds.calls.connect_error(node).is_some())
    }

    /// Returns the plan by which this node has just had the pending sets formatted, or one for opening
    /// them. Otherwise describes the obstacle.
    async fn round(
        &self,
        rounds: &Rounds,
        store: &Store,
        planner: &mut Planner,
    ) -> Result<Plan, String> {
        if let Some(id) = rounds.reshape {
            let plan = store.rebalancer().reshape().await.map_err(text)?;
            if plan.is_none_or(|plan| plan.id != id || plan.phase == ReshapePhase::Cancelled) {
                return Err(
                    "the reshape was cancelled; restart this node with its former command line"
                        .into(),
                );
            }
        }
        let states = rounds.pool_states().await;
        let missing = self.missing_nodes(rounds, store, &states);
        let may_be_formed = !store.sets().has_pending()
            || states.iter().any(|(_, state)| *state == Some(PoolState::Settled));
        if let (Some(missing), false) = (&missing, may_be_formed) {
            return Err(missing.clone());
        }
        let (runtime, ticket) = (&rounds.runtime, rounds.runtime.random_u128());
        let found = rounds.identify(ticket).await;
        let (reports, random) = (rounds.reports(&found, None), || runtime.random_u128());
        let paths = &self.start.paths;
        let decision =
            planner.decide_pending_sets(&reports, paths, rounds.this, runtime.now(), random);
        match (decision.map_err(text)?, missing) {
            (Decision::Start(plan), _) => Ok(plan),
            (_, Some(missing)) => Err(missing),
            (Decision::Form(plan), None) => {
                let consent = async || match rounds.reshape {
                    Some(id) => store.rebalancer().allow_reshaped_pool(id).await.map_err(text),
                    None => Ok(()),
                };
                rounds.form_if(ticket, &plan, consent).await.map(|()| plan)
            }
            // No node reports its drives while it runs a command.
            (
                Decision::Wait(BootstrapWait::Nodes { occasion: FormatReason::FirstStart, .. }),
                None,
            ) => Err("its drives are being formatted".to_owned()),
            (Decision::Wait(waiting), None) => {
                let names = waiting.nodes().into_iter().map(|node| rounds.calls.name(node));
                Err(format!("{waiting} ({})", Vec::from_iter(names).join(", ")))
            }
        }
    }

    /// Describes the nodes that are not ready for the formatting. A node with drives in use must be serving
    /// with the same pending sets, so that the rolling restart is over.
    fn missing_nodes(
        &self,
        rounds: &Rounds,
        store: &Store,
        states: &[(NodeIndex, Option<PoolState>)],
    ) -> Option<String> {
        let by_set = self.start.paths.arrange(&rounds.nodes);
        let nodes_where = |holds: &dyn Fn(SetIndex) -> bool| -> BTreeSet<&NodeIndex> {
            let sets = (0..).map(SetIndex).zip(&by_set).filter(|(set, _)| holds(*set));
            sets.flat_map(|(_, nodes)| nodes).collect()
        };
        let old = nodes_where(&|set| store.sets().is_in_use(set) && !self.start.is_pending(set));
        let new = nodes_where(&|set| self.start.is_pending(set));
        let describe = |(node, state): &(NodeIndex, Option<PoolState>)| {
            let reason = match state {
                _ if !old.contains(node) && !new.contains(node) => return None,
                Some(PoolState::Pending) => return None,
                Some(PoolState::Starting) if !old.contains(node) => return None,
                Some(PoolState::Starting) => "it is starting".to_owned(),
                Some(PoolState::OtherPools) => "restart it with the new command line".to_owned(),
                Some(PoolState::Settled) => {
                    "it already uses the pool, or takes it for a decommissioned one; \
                     restart it only if this lasts for a minute"
                        .to_owned()
                }
                None => rounds.calls.connect_error(*node).unwrap_or("it does not respond".into()),
            };
            Some(format!("{} ({reason})", rounds.calls.name(*node)))
        };
        let missing: Vec<String> = states.iter().filter_map(describe).collect();
        (!missing.is_empty()).then(|| format!("waiting for {}", missing.join(", ")))
    }

    /// Runs on each core of a node with pending sets, and returns once the core uses them. `supervisors` are
    /// all of the core's. `watch` starts to watch those of the pending sets, after their drives are opened.
    pub async fn add_to_core<B: DriveLocation, R: Runtime>(
        &self,
        store: &Store,
        supervisors: &[Rc<DriveSupervisor<B, R>>],
        watch: impl FnOnce(),
    ) {
        let plan = loop {
            match self.formed.get() {
                Some(plan) => break plan,
                None => store.runtime().sleep(POLL_INTERVAL).await,
            }
        };
        let (sets, count) = (store.sets(), plan.set_count().formed);
        self.views.raise_set_count(count);
        supervisors.iter().for_each(|supervisor| supervisor.raise_set_count(plan.set_count()));
        let pending = || (self.start.set_count().formed..count).map(SetIndex);
        pending().for_each(|set| sets.learn_map(set, plan.maps[usize::from(set.0)].clone()));
        let new = supervisors.iter().filter(|supervisor| self.start.is_pending(supervisor.set()));
        join_all(new.map(|supervisor| supervisor.start(plan))).await;
        self.cores_left.fetch_sub(1, SeqCst);
        watch();
        // Listings need every set in use, so they would fail until the other nodes have opened their drives.
        for set in pending() {
            while sets.has_pending() && !is_writable(store, set).await {
                store.runtime().sleep(POLL_INTERVAL).await;
            }
        }
        sets.learn_set_count(count.into());
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

async fn is_writable(store: &Store, set: SetIndex) -> bool {
    let drives = DriveSet::all(store.sets().drive_count(set));
    let replies = store.sets().poll(set, drives, STEP_DEADLINE, || Request::Status).await;
    let online = replies.iter().filter(|(_, reply)| matches!(reply, Reply::Status(_)));
    online.count() >= store.sets().quorums(set).accept
}
