//! A node's part in a reshape (docs/internals/rebalancing.md, "Reshaping").
//!
//! A start reads the node's [`copies`] of the plan, chooses its layout ([`choice`]) and puts the data files
//! where that has them ([`directories`]), unless they were [`restored`]. While the node serves, each core has
//! a [`Reshaper`]. It carries out the operator's commands ([`proposal`], [`status`]), follows the plan
//! ([`follow`]) and deletes the drives that it gives up ([`removal`]).

mod choice;
mod copies;
mod directories;
mod follow;
mod node_check;
mod proposal;
mod removal;
mod restored;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use basalt_config::error::CommandError;
use basalt_config::topology::Topology;
use basalt_config::topology::node_address::NodeAddress;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, Reshape};
use basalt_net::node::NodeIndex;
use basalt_store::Store;
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::format::command_line::ShorterLine;
use crate::health::Overview;
use crate::pool_change::PoolChange;
use choice::{Choice, CommandLine};
use copies::Copies;
pub use proposal::ReshapeRequest;

/// The names of the reports that nodes ask each other for begin with this.
pub const REPORTS: &str = "reshape/";
/// A node's [`NodeState`]. A starting node reports it too.
pub const STATE_REPORT: &str = "reshape/state";
/// The same, after the node has stored the latest plan.
const SYNC_REPORT: &str = "reshape/sync";
/// Followed by the layout change to check, and the sets that it replaces.
const CHECK_REPORT: &str = "reshape/check/";
/// How long a node may take for a report that needs its drives.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// What a reshape needs to know of a node's settings.
#[derive(Clone, Default, Debug)]
pub struct NodeSettings {
    pub port: u16,
    /// The set size and the memory budget, if the operator has chosen them.
    pub set_drives: Option<usize>,
    pub memory_bytes: Option<u64>,
    pub allow_buffered: bool,
    pub is_secure: bool,
    /// The file of generated root credentials, and the drives through which a start finds them.
    pub generated_credentials: Option<(PathBuf, Vec<PathBuf>)>,
}

/// The layout that a node runs with.
#[derive(Clone, Debug)]
pub struct Layout {
    given: CommandLine,
    choice: Choice,
    /// The plan that the node had at its start.
    plan: Option<Reshape>,
    /// The start found drives of a pool that the plan has removed.
    has_removed: bool,
    /// It names a shared directory twice.
    pub topology: Topology,
    pub this: NodeIndex,
}

impl Layout {
    /// The layout of the command line, whatever the drives say.
    pub fn given(topology: Topology, this: NodeIndex) -> Self {
        let given = CommandLine { topology: topology.clone(), this };
        Self { given, choice: Choice::Given, plan: None, has_removed: false, topology, this }
    }

    /// Chooses the layout by the newest plan in the `responding` directories, and arranges the data files
    /// for it. `probe` finds out which of some directories hang. This call blocks.
    pub fn prepare(
        self,
        responding: &[PathBuf],
        probe: impl Fn(&[PathBuf]) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        let copies = copies::read_all(responding);
        if copies.is_empty() {
            return Ok(self);
        }
        // A reused disk may bring a copy from another deployment.
        let deployments = directories::deployments_in(responding);
        let is_ours =
            |plan: &Reshape| deployments.is_empty() || deployments.contains(&plan.deployment);
        let newest = copies.into_iter().filter(is_ours).max_by_key(|plan| plan.revision);
        let Some(plan) = newest else { return Ok(self) };
        let layouts = plan.change.layouts()?;
        if self.given.is_foreign_to(&layouts) {
            return choice::choose(&plan, &layouts, &self.given, false).map(|_| self);
        }
        let own = self.given.directories_in(&layouts.combined);
        probe(&Vec::from_iter(BTreeSet::from_iter(own.iter().chain(responding).cloned())))?;
        let has_drives =
            !deployments.is_empty() || directories::deployments_in(&own).contains(&plan.deployment);
        if plan.phase.is_finished() && !has_drives {
            return Ok(self);
        }
        let given = self.given;
        restored::check(&plan, &layouts, &given)?;
        let choice =
            choice::choose(&plan, &layouts, &given, directories::has_new_drive(&plan, &own))?;
        directories::arrange(&plan, &layouts, &given, choice == Choice::Combined)?;
        let has_removed = removal::is_due(&plan, &own);
        let topology = match choice {
            Choice::Given => given.topology.clone(),
            Choice::Combined => layouts.combined,
            Choice::Final if plan.keeps_new_pool() => layouts.after,
            Choice::Final => layouts.before,
        };
        if choice == Choice::Final {
            let command_line = final_command_line(&plan);
            tracing::warn!(
                command_line,
                "a reshape has outdated this node's list of drives; change it"
            );
        }
        let is_obsolete = plan.phase.is_finished()
            && choice == Choice::Given
            && !has_removed
            && !directories::has_previous(&own);
        if is_obsolete {
            copies::remove(own.iter().chain(responding));
        }
        let this = given.index_in(&topology).expect("the choice includes this node");
        Ok(Self {
            given,
            choice,
            plan: (!is_obsolete).then_some(plan),
            has_removed,
            topology,
            this,
        })
    }

    /// The plan, if the node runs with both its pools.
    pub fn reshape(&self) -> Option<&Reshape> {
        self.plan.as_ref().filter(|_| self.choice == Choice::Combined)
    }

    /// The command lines of starting nodes that lack the plan.
    pub fn introductions(&self) -> Vec<ShorterLine> {
        let Some(plan) = self.reshape() else { return Vec::new() };
        let pools = self.topology.pools.iter().enumerate();
        let pool_of_set =
            pools.flat_map(|(number, pool)| std::iter::repeat_n(number, pool.sets().len()));
        let without = |dropped: usize| {
            let sets = (0..).map(SetIndex).zip(pool_of_set.clone());
            let sets = sets.filter_map(|(set, pool)| (pool != dropped).then_some(set)).collect();
            ShorterLine { sets, set_count: 0 }
        };
        [plan.change.pool, plan.change.before.len()].map(without).into()
    }
}

fn final_command_line(plan: &Reshape) -> String {
    match plan.keeps_new_pool() {
        true => plan.change.command_line(),
        false => plan.change.former_command_line(),
    }
}

/// The state that a node's cores share.
#[derive(Debug)]
pub struct NodeReshape {
    pub layout: Layout,
    settings: NodeSettings,
    copies: Copies,
    /// The cores that have learned that the plan's pool is removed, and those that have closed its drives.
    informed_cores: AtomicU16,
    closed_cores: AtomicU16,
    progress: Mutex<Progress>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
struct Progress {
    /// Why the last step of the plan has failed.
    obstacle: Option<String>,
    /// A core of the node may still use the pool that the plan gives up.
    uses_both_pools: bool,
    /// It has tried to delete that pool's drives, and whether that failed for one of them.
    has_deleted_drives: bool,
    deletion_failed: bool,
}

/// What a node tells its peers.
#[derive(Serialize, Deserialize)]
struct NodeState {
    plan: Option<Reshape>,
    /// The plan with whose combined layout it runs.
    runs_plan: Option<u32>,
    /// Its command line is the one that the plan ends with.
    has_final_line: bool,
    progress: Progress,
}

impl NodeReshape {
    pub fn new(layout: Layout, settings: NodeSettings) -> Arc<Self> {
        let progress =
            Progress { uses_both_pools: layout.reshape().is_some(), ..Progress::default() };
        Arc::new(Self {
            copies: Copies::new(layout.plan.clone()),
            layout,
            settings,
            informed_cores: AtomicU16::new(0),
            closed_cores: AtomicU16::new(0),
            progress: Mutex::new(progress),
        })
    }

    /// The answer to [`STATE_REPORT`].
    pub fn state_report(&self) -> String {
        json!(self.state()).to_string()
    }

    fn state(&self) -> NodeState {
        let plan = self.copies.latest();
        let has_final_line = plan.as_ref().is_some_and(|plan| {
            let layouts = plan.change.layouts();
            layouts.is_ok_and(|it| {
                self.layout.given.topology.has_layout_of(choice::outcome(plan, &it))
            })
        });
        let runs_plan = self.layout.reshape().map(|plan| plan.id);
        NodeState { plan, runs_plan, has_final_line, progress: self.update(|it| it.clone()) }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Progress) -> T) -> T {
        change(&mut self.progress.lock().expect("no core panicked here"))
    }

    /// For a starting node: stores the plan in a peer's state `report` if it calls for another layout, and
    /// returns whether it did. The start has `created` some directories. This call blocks.
    pub fn adopt(&self, report: &str, created: &[PathBuf]) -> Result<bool, CommandError> {
        let Ok(NodeState { plan: Some(plan), .. }) = serde_json::from_str(report) else {
            return Ok(false);
        };
        let known = self.layout.plan.as_ref();
        if known.is_some_and(|known| known.revision >= plan.revision) {
            return Ok(false);
        }
        let choice = choice::choose(&plan, &plan.change.layouts()?, &self.layout.given, false)?;
        if choice == self.layout.choice
            && (choice == Choice::Given || known.map(|it| it.id) == Some(plan.id))
        {
            return Ok(false);
        }
        if choice == Choice::Final && known.is_none() {
            let remedy = format!("start it with `{}`", final_command_line(&plan));
            let cause = "a reshape has ended while this node had no drives";
            return Err(CommandError::usage("the list of drives is outdated", cause, remedy));
        }
        copies::adopt(&plan, &self.layout.given.directories(), created)?;
        Ok(true)
    }

    /// Whether a copy of the drives could not be started without the plan.
    pub fn prevents_backup(&self) -> bool {
        let is_complete = |plan: Reshape| plan.phase.is_finished() && plan.keeps_new_pool();
        self.layout.reshape().is_some() && !self.copies.latest().is_some_and(is_complete)
    }

    fn count_core(counter: &AtomicU16) -> u16 {
        counter.fetch_add(1, SeqCst) + 1
    }
}

/// One core's access to the reshape.
#[derive(Clone)]
pub struct Reshaper {
    pub node: Arc<NodeReshape>,
    pub store: Store,
    pub overview: Overview,
    /// `None` for a node without peers.
    pub pools: Option<Arc<PoolChange>>,
}

impl Reshaper {
    /// Answers a report whose name begins with [`REPORTS`].
    pub fn report(self, name: String) -> LocalBoxFuture<'static, Result<String, String>> {
        Box::pin(async move {
            if let Some(change) = name.strip_prefix(CHECK_REPORT) {
                let (change, old_sets) =
                    serde_json::from_str(change).map_err(|error| error.to_string())?;
                return Ok(json!(self.check_node(change, old_sets).await?).to_string());
            } else if name == SYNC_REPORT {
                let plan = self.store.rebalancer().reshape().await.map_err(|it| it.to_string())?;
                self.store_copies(plan).await?;
            } else if name != STATE_REPORT {
                return Err(format!("its release has no report named {name}"));
            }
            let mut state = self.node.state();
            let pending = self.pools.as_ref().and_then(|pools| pools.obstacle());
            state.progress.obstacle = pending.or(state.progress.obstacle);
            Ok(json!(state).to_string())
        })
    }

    /// Asks a node for a report. `None` stands for a node that is named by directories.
    async fn ask<T: DeserializeOwned>(
        &self,
        address: Option<&NodeAddress>,
        name: &str,
    ) -> Result<T, String> {
        let Layout { topology, this, .. } = &self.node.layout;
        let node = match address.filter(|_| !topology.nodes.is_empty()) {
            None => *this,
            Some(address) => index_of(topology, address).ok_or("this node does not list it yet")?,
        };
        let report = match node == *this {
            true => self.clone().report(name.to_owned()).await?,
            false => self.overview.nodes.report_within(REPORT_TIMEOUT, node, name).await?,
        };
        serde_json::from_str(&report)
            .map_err(|error| format!("its report cannot be decoded: {error}"))
    }
}

fn index_of(topology: &Topology, address: &NodeAddress) -> Option<NodeIndex> {
    topology.nodes.iter().position(|other| other == address).map(|at| NodeIndex(at as u16))
}

/// The nodes of a topology. One that is named by directories has no address.
fn nodes_of(topology: &Topology) -> Vec<Option<&NodeAddress>> {
    match topology.nodes.is_empty() {
        true => vec![None],
        false => topology.nodes.iter().map(Some).collect(),
    }
}

fn name_of(node: Option<&NodeAddress>) -> String {
    node.map_or_else(|| "this node".to_owned(), NodeAddress::to_string)
}
