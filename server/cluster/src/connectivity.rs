//! Decides whether this node owns an erasure set's background work, given which nodes can reach which.
//!
//! The owner is the first node that reaches a write quorum of the set's drives. A node that is partly cut off still
//! serves its own drives, so only its own list of connections shows that it cannot do the work.
//!
//! Invariant: if any node with an online drive reaches a write quorum, one such node is an owner. Nodes that reach
//! different quorums may both be owners.

use std::rc::Rc;

use basalt_net::node::NodeIndex;
use futures_util::future::LocalBoxFuture;

type Connections = Option<Vec<NodeIndex>>;

/// Asks a node, which may be this one, for the other nodes that it is connected to.
#[derive(Clone)]
pub struct Connectivity(Rc<dyn Fn(NodeIndex) -> LocalBoxFuture<'static, Connections>>);

impl Default for Connectivity {
    /// No node responds, so the first node with an online drive is the owner.
    fn default() -> Self {
        Self::new(|_| async { None })
    }
}

/// An erasure set as the node `here` sees it.
pub(crate) struct SetView {
    pub here: NodeIndex,
    /// The node of each online drive, in the order of preference.
    pub online: Vec<NodeIndex>,
    /// The node of each other drive.
    pub offline: Vec<NodeIndex>,
    pub write_quorum: usize,
}

impl Connectivity {
    /// `ask` returns `None` for a node that does not respond.
    pub fn new<F: Future<Output = Connections> + 'static>(
        ask: impl Fn(NodeIndex) -> F + 'static,
    ) -> Self {
        Self(Rc::new(move |node| Box::pin(ask(node))))
    }

    pub(crate) async fn is_owner(&self, set: &SetView) -> bool {
        let Some(rank) = set.online.iter().position(|node| *node == set.here) else { return false };
        if set.online.len() < set.write_quorum {
            return rank == 0 && !self.is_cut_off(set).await;
        }
        for node in distinct(&set.online[..rank]) {
            let reached = self.drives_reached(node, &set.online).await;
            if reached.is_none_or(|drives| drives >= set.write_quorum) {
                return false;
            }
        }
        true
    }

    /// Whether a peer reaches a write quorum through nodes that this one cannot reach.
    async fn is_cut_off(&self, set: &SetView) -> bool {
        let Some(own) = self.0(set.here).await else { return false };
        let unreached = set.offline.iter().filter(|node| **node != set.here && !own.contains(node));
        let drives = Vec::from_iter(set.online.iter().chain(unreached).copied());
        for node in distinct(&set.online).filter(|node| *node != set.here) {
            if self.drives_reached(node, &drives).await >= Some(set.write_quorum) {
                return true;
            }
        }
        false
    }

    async fn drives_reached(&self, from: NodeIndex, drives: &[NodeIndex]) -> Option<usize> {
        let connected = self.0(from).await?;
        Some(drives.iter().filter(|node| **node == from || connected.contains(node)).count())
    }
}

fn distinct(nodes: &[NodeIndex]) -> impl Iterator<Item = NodeIndex> {
    (0..nodes.len()).filter(|at| !nodes[..*at].contains(&nodes[*at])).map(|at| nodes[at])
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Four nodes have one drive each. Bit `4 * from + to` of `cuts` keeps `from` from connecting to `to`, and bit N of
    /// `failed` is the drive of node N. Returns the owners, and the nodes with a drive that reach a write quorum.
    fn owners_and_candidates(cuts: u16, failed: u16) -> [Vec<u16>; 2] {
        let nodes = || (0..4).map(NodeIndex);
        let reaches = move |from: NodeIndex, to: &NodeIndex| cuts >> (4 * from.0 + to.0) & 1 == 0;
        let connectivity = Connectivity::new(move |from| async move {
            Some(nodes().filter(|to| *to != from && reaches(from, to)).collect())
        });
        let view = |here| {
            let (online, offline) =
                nodes().partition(|to| reaches(here, to) && failed >> to.0 & 1 == 0);
            SetView { here, online, offline, write_quorum: 3 }
        };
        let select = |test: &dyn Fn(&SetView) -> bool| {
            nodes().map(view).filter(test).map(|set| set.here.0).collect()
        };
        [
            select(&|set| connectivity.is_owner(set).now_or_never().unwrap()),
            select(&|set| set.online.len() >= 3 && set.online.contains(&set.here)),
        ]
    }

    #[test]
    fn a_node_with_a_write_quorum_is_an_owner_under_every_partition() {
        const LOOPBACK: u16 = 0x8421;
        for cuts in (0..=u16::MAX).filter(|cuts| cuts & LOOPBACK == 0) {
            for failed in [0, 1, 2, 4, 8] {
                let [owners, candidates] = owners_and_candidates(cuts, failed);
                let is_live = candidates.first().is_none_or(|first| owners.contains(first));
                assert!(is_live, "cuts {cuts:#06x}, failed {failed}: owners {owners:?}");
            }
        }
    }

    #[test]
    fn without_a_partition_the_first_online_drive_decides() {
        for failed in 0..15 {
            assert_eq!(owners_and_candidates(0, failed)[0], [failed.trailing_ones() as u16]);
        }
    }

    #[test]
    fn a_first_node_that_reaches_only_the_second_leaves_the_work_to_it() {
        assert_eq!(owners_and_candidates(0x110c, 0)[0], [1]);
    }
}
