//! Decides when a cluster node stops waiting for erasure sets whose nodes do not answer.
//!
//! The node starts without them once the other sets have sufficed to read the cluster-wide records
//! for [`GRACE_PERIOD`]. Nodes that are started together thus serve every key from their first
//! request. The end of the grace period never leads to formatting or to a failed start.

use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_engine::units::SetIndex;
use basalt_net::cross_set::Members;

use super::{BootstrapWait, Decision, LocationContents, Plan, count_sets, deployment, resume};

pub const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The grace period of one start.
#[derive(Default, Debug)]
pub struct GracePeriod {
    /// Since when enough sets have had a read quorum.
    since: Option<Moment>,
}

impl GracePeriod {
    /// Returns `decision`, which [`super::decide`] made from `found`, or a start without some sets
    /// if the node has waited long enough.
    pub fn apply(
        &mut self,
        decision: Decision,
        found: &[Vec<LocationContents>],
        now: Moment,
    ) -> Decision {
        let plan = match decision {
            Decision::Wait(BootstrapWait::Identities { .. }) => partial_plan(found),
            _ => None,
        };
        let Some(plan) = plan else {
            self.since = None;
            return decision;
        };
        match now.since(*self.since.get_or_insert(now)) >= GRACE_PERIOD {
            true => Decision::Start(plan),
            false => decision,
        }
    }
}

/// How many of a deployment's `sets` are needed to read the cluster-wide records.
pub(super) fn sets_needed(sets: usize) -> usize {
    Members::stable(sets as u16).read_quorum()
}

/// A mismatch is not reported here, because the drives that have yet to report may resolve it.
fn partial_plan(found: &[Vec<LocationContents>]) -> Option<Plan> {
    let deployment = deployment(found).ok()?;
    let sets = count_sets(found, deployment).ok()?;
    // Only a read quorum of every existing set proves that further sets are new.
    if usize::from(sets.formed) < found.len() {
        return None;
    }
    let mut unlisted = (0..).map(SetIndex).zip(found).filter(|(_, drives)| drives.is_empty());
    if unlisted.any(|(set, _)| !sets.removed.contains(set)) {
        return None;
    }
    let plan = resume(found, deployment, sets).ok()?;
    let in_use = found.len().saturating_sub(sets.removed.set_count());
    let readable = in_use - plan.sets_without_quorum().count();
    (readable >= sets_needed(in_use)).then_some(plan)
}
