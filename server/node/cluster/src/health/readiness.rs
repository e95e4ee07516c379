//! Decides whether this node is cut off: it cannot use the drives of its peers, or they cannot use its own.
//! It then fails the readiness check.

use std::time::Duration;

use basalt_engine::subset::DriveSet;
use basalt_net::node::NodeIndex;
use futures_util::future::join_all;

use super::links::Links;
use super::maintenance::drives_here;
use super::peer_check::{AWAIT, is_yes, writes_call};
use super::{DriveState, SetState, State};
use crate::connectivity::{Connectivity, SetView};
use crate::layout::DeploymentInventory;

/// Consecutive polls that must agree, because nodes notice a peer's start or failure at different times.
const POLLS: u32 = 3;
/// A node that waits for its peers to connect polls sooner, so many times.
const EARLY_POLLS: u32 = 25;
const EARLY_PAUSE: Duration = Duration::from_millis(200);
/// It waits for uploads in flight for about ten minutes at most.
const CATCH_UP_POLLS: u32 = 600;

pub(super) struct Readiness {
    connectivity: Connectivity,
    cut_off_polls: u32,
    /// `None` once the node has been able to write, and its peers have been able to use its drives.
    joining_polls: Option<u32>,
    /// See [`Links::missing`].
    pub(super) missing_links: Vec<(NodeIndex, NodeIndex)>,
}

impl Readiness {
    pub(super) fn new(connectivity: Connectivity) -> Self {
        Self { connectivity, cut_off_polls: 0, joining_polls: Some(0), missing_links: Vec::new() }
    }

    pub(super) async fn update(&mut self, inventory: &DeploymentInventory, sets: &mut [SetState]) {
        let views = Vec::from_iter(sets.iter().map(|set| view(inventory, set)));
        let links = self.connectivity.links(inventory.this).await;
        let is_cut_off = links.is_unreached(&views) || self.connectivity.is_cut_off(&views).await;
        self.cut_off_polls = if is_cut_off { POLLS.min(self.cut_off_polls + 1) } else { 0 };
        let is_joining = match self.joining_polls {
            None => false,
            Some(_) if is_cut_off || links.is_joining(&views) => true,
            Some(polls) => {
                polls < CATCH_UP_POLLS
                    && links.is_dispensable(&views)
                    && self.is_awaited_by_writes(inventory, sets, &links).await
            }
        };
        let has_joined = !is_joining && State::of_all(sets).can_write();
        self.joining_polls =
            self.joining_polls.filter(|_| !has_joined).map(|it| it.saturating_add(1));
        self.missing_links = links.missing();
        for set in sets {
            set.is_cut_off = is_joining || self.cut_off_polls == POLLS;
        }
    }

    /// Whether an upload through a peer has yet to rebuild the shards that this node lost in its restart, or a
    /// download lacks them. The question also makes the peers announce their downloads to this node's drives.
    async fn is_awaited_by_writes(
        &self,
        inventory: &DeploymentInventory,
        sets: &[SetState],
        links: &Links,
    ) -> bool {
        let own = |set: &SetState| {
            (set.set, drives_here(inventory, set.set) - set.with(DriveState::Offline))
        };
        let peers = links.connections.keys().filter(|node| **node != links.here);
        let call = writes_call(AWAIT, sets.iter().map(own));
        let answers = join_all(peers.map(|peer| (self.connectivity.call)(*peer, call.clone())));
        answers.await.iter().flatten().any(is_yes)
    }

    /// Whether only a change on a drive or a connection can alter the verdict. No beacon announces that a
    /// transfer has caught up or ended, or that a further poll would confirm that the node is cut off.
    pub(super) fn is_at_rest(&self) -> bool {
        self.joining_polls.is_none() && self.cut_off_polls == 0
    }

    /// The pause before the next poll, if it should be shorter than usual.
    pub(super) fn early_pause(&self) -> Option<Duration> {
        self.joining_polls.filter(|polls| *polls < EARLY_POLLS).map(|_| EARLY_PAUSE)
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
