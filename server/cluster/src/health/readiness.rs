//! Marks the sets from which this node is cut off, so that it fails the readiness check.

use basalt_engine::subset::DriveSet;

use super::SetState;
use crate::connectivity::{Connectivity, SetView};
use crate::layout::DeploymentInventory;

/// Consecutive polls that must agree, because nodes notice a peer's start or failure at different times.
const POLLS: u32 = 3;

pub(super) struct Readiness {
    connectivity: Connectivity,
    cut_off_polls: u32,
}

impl Readiness {
    pub(super) fn new(connectivity: Connectivity) -> Self {
        Self { connectivity, cut_off_polls: 0 }
    }

    pub(super) async fn update(&mut self, inventory: &DeploymentInventory, sets: &mut [SetState]) {
        let views = Vec::from_iter(sets.iter().map(|set| view(inventory, set)));
        let is_cut_off = self.connectivity.is_cut_off(&views).await;
        self.cut_off_polls = if is_cut_off { POLLS.min(self.cut_off_polls + 1) } else { 0 };
        for set in sets {
            set.is_cut_off = self.cut_off_polls == POLLS && !set.state().can_write();
        }
    }
}

fn view(inventory: &DeploymentInventory, set: &SetState) -> SetView {
    let nodes_where = |is_online| {
        let drives = DriveSet::all(set.quorums.drives).iter();
        let matching = drives.filter(|drive| set.drive_state(*drive).is_online() == is_online);
        matching.map(|drive| inventory.drive(set.set, drive).node).collect()
    };
    let (online, offline) = (nodes_where(true), nodes_where(false));
    SetView { here: inventory.this, online, offline, write_quorum: set.write_quorum() }
}
