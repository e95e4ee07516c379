//! Decides from a plan and a node's command line which layout the node runs with.

use std::path::PathBuf;

use basalt_config::error::CommandError;
use basalt_config::topology::Topology;
use basalt_config::topology::reshape::Layouts;
use basalt_jobs::{Reshape, ReshapePhase};
use basalt_net::node::NodeIndex;

use super::index_of;
use crate::drives::RESHAPE_FILE;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Choice {
    /// That of the command line.
    Given,
    /// The old and the new pool.
    Combined,
    /// The outcome of a finished plan, in place of an outdated command line.
    Final,
}

#[derive(Clone, Debug)]
pub(super) struct CommandLine {
    pub(super) topology: Topology,
    pub(super) this: NodeIndex,
}

impl CommandLine {
    /// This node's number in another layout of the same plan. Only the first node can be named by directories.
    pub(super) fn index_in(&self, other: &Topology) -> Option<NodeIndex> {
        match self.topology.nodes.get(usize::from(self.this.0)) {
            Some(address) if !other.nodes.is_empty() => index_of(other, address),
            _ => Some(self.this).filter(|this| this.0 == 0),
        }
    }

    pub(super) fn directories(&self) -> Vec<PathBuf> {
        self.topology.directories_of(self.this)
    }

    pub(super) fn directories_in(&self, other: &Topology) -> Vec<PathBuf> {
        self.index_in(other).map(|node| other.directories_of(node)).unwrap_or_default()
    }

    /// Whether the plan has only other directories for this node. The drives were then copied or moved,
    /// and those directories may be the original's.
    pub(super) fn is_foreign_to(&self, layouts: &Layouts) -> bool {
        let (own, planned) = (self.directories(), self.directories_in(&layouts.combined));
        !planned.is_empty() && !planned.iter().any(|directory| own.contains(directory))
    }
}

/// The layout that the plan ends with.
pub(super) fn outcome<'a>(plan: &Reshape, layouts: &'a Layouts) -> &'a Topology {
    if plan.keeps_new_pool() { &layouts.after } else { &layouts.before }
}

/// `has_new_drive` says that the node has a formed drive of the new pool, so that its copy of the plan may be outdated.
pub(super) fn choose(
    plan: &Reshape,
    layouts: &Layouts,
    given: &CommandLine,
    has_new_drive: bool,
) -> Result<Choice, CommandError> {
    let [is_old, is_new] =
        [&layouts.before, &layouts.after].map(|it| given.topology.has_layout_of(it));
    let outcome = outcome(plan, layouts);
    let stays = given.index_in(outcome).is_some();
    if plan.phase.is_finished() {
        let is_outdated = (is_old || is_new) && !given.topology.has_layout_of(outcome);
        return Ok(if is_outdated && stays { Choice::Final } else { Choice::Given });
    }
    if !is_old && !is_new {
        let (old, new) = (plan.change.former_command_line(), plan.change.command_line());
        return Err(CommandError::usage(
            "the list of drives does not match the reshape that is in progress",
            format!(
                "the reshape leads from `{old}` to `{new}`, with erasure sets of {} drives",
                plan.change.new.set_drives
            ),
            format!(
                "start with one of these; `basalt admin reshape cancel` then ends the reshape. If the drives \
                 were erased for another deployment, also delete {RESHAPE_FILE} from them"
            ),
        ));
    }
    let may_wait = plan.phase == ReshapePhase::Planned && is_old && stays && !has_new_drive;
    Ok(if may_wait { Choice::Given } else { Choice::Combined })
}
