//! `basalt admin reshape status` and `cancel`: the phase of the plan, and what the operator has to do for each node.

use basalt_config::topology::node_address::NodeAddress;
use basalt_config::topology::reshape::Layouts;
use basalt_jobs::{Jobs, PoolError, Reshape, ReshapePhase};
use basalt_store::{Error, Result};
use futures_util::future::{LocalBoxFuture, join_all};
use serde_json::{Value, json};

use super::proposal::refusal;
use super::{NodeState, Reshaper, STATE_REPORT, choice, final_command_line, name_of, nodes_of};

impl Reshaper {
    /// The state of the latest reshape; `null` if there has been none.
    pub fn status(&self) -> LocalBoxFuture<'_, Result<Value>> {
        Box::pin(async move {
            let Some(plan) = self.store.rebalancer().reshape().await? else {
                return Ok(Value::Null);
            };
            let layouts =
                plan.change.layouts().map_err(|error| Error::Reshape(error.one_line()))?;
            let nodes = nodes_of(&layouts.combined);
            // A node that is named by directories is the first, and cannot reach the others.
            let is_alone = self.node.layout.topology.nodes.is_empty();
            let ask = async |(number, node): (usize, &Option<&NodeAddress>)| match is_alone
                && number > 0
            {
                true => None,
                false => self.ask::<NodeState>(*node, STATE_REPORT).await.ok(),
            };
            let states = join_all(nodes.iter().enumerate().map(ask)).await;
            let obstacle =
                states.iter().flatten().find_map(|state| state.progress.obstacle.as_ref());
            let describe = |(number, (node, state)): (
                usize,
                (&Option<&NodeAddress>, &Option<NodeState>),
            )| {
                let role = Role::of(&plan, &layouts, number);
                Some(
                    json!({ "node": name_of(*node), "action": action(&plan, role, state.as_ref())? }),
                )
            };
            Ok(json!({
                "phase": plan.phase,
                "from": plan.change.before[plan.change.pool].argument,
                "to": plan.change.new.argument,
                "commandLine": final_command_line(&plan),
                "leavingSets": plan.direction().0.sets,
                "waitingFor": obstacle.filter(|_| !plan.phase.is_finished()),
                "nodes": Vec::from_iter(nodes.iter().zip(&states).enumerate().filter_map(describe)),
            }))
        })
    }

    /// Ends the plan, or has the data moved back. A node that misses this learns it at its next start.
    pub fn cancel(&self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // A node without peers may not have recorded yet that it has formed the new pool.
            if let Some(plan) = self.node.layout.reshape()
                && let Err(PoolError::Store(error)) =
                    self.store.rebalancer().advance_reshape(plan.id).await
                && self.pools.is_none()
            {
                return Err(error);
            }
            let plan = self.store.rebalancer().cancel_reshape().await.map_err(refusal)?;
            self.sync_nodes(&plan).await.map(drop)
        })
    }
}

#[derive(Clone, Copy)]
struct Role {
    /// The old layout lacks the node.
    is_new: bool,
    /// The layout that the plan ends with has the node.
    stays: bool,
}

impl Role {
    /// Of the node with this number in the combined layout.
    fn of(plan: &Reshape, layouts: &Layouts, number: usize) -> Self {
        let outcome = &choice::outcome(plan, layouts).nodes;
        let stays = if outcome.is_empty() {
            number == 0
        } else {
            outcome.contains(&layouts.combined.nodes[number])
        };
        Self { is_new: number >= layouts.before.nodes.len().max(1), stays }
    }
}

/// What is left to do for a node, which has no `state` if it does not answer.
fn action(
    plan: &Reshape,
    Role { is_new, stays }: Role,
    state: Option<&NodeState>,
) -> Option<&'static str> {
    use ReshapePhase::{Cancelled, Complete, Planned, Reverted, Reverting, Started};
    let Some(state) = state else {
        return match plan.phase {
            Planned if is_new => Some("start it with the new command line, unless it is running"),
            Planned | Started | Reverting => Some("it does not answer; bring it online"),
            Complete | Reverted | Cancelled => None,
        };
    };
    let has_both_pools = state.runs_plan == Some(plan.id);
    let is_deleting =
        has_both_pools && plan.phase != Cancelled && !state.progress.has_deleted_drives;
    Some(match plan.phase {
        Planned if !has_both_pools && stays => "restart it with the new command line",
        Planned if !has_both_pools => "restart it with its present command line",
        Planned | Started | Reverting => return None,
        _ if is_deleting => "wait until it has deleted the drives that are no longer in use",
        _ if !stays => "stop it",
        _ if has_both_pools && state.progress.deletion_failed => {
            "it could not delete a drive that is no longer in use; fix the cause in its log, and restart it"
        }
        Reverted | Cancelled if has_both_pools => "restart it with the former command line",
        _ if state.plan.is_some() && !state.has_final_line => {
            "change its command line before the next restart"
        }
        _ => return None,
    })
}
