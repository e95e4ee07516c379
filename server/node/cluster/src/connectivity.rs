//! Decides from the connections between nodes which node owns an erasure set's background work, and
//! whether this node is cut off.
//!
//! The owner is the first of the nodes that reach most of what the work needs. A node that is partly cut off still
//! serves its own drives, so only its own list of connections shows that it cannot do the work.
//!
//! Invariant: a node leaves work only to one that is certain to be no worse. So if any node with an online drive
//! reaches a write quorum, the best such node is an owner. During a partition there may be a second owner.

use std::rc::Rc;

use basalt_net::node::NodeIndex;
use basalt_net::quorum::Quorums;
use basalt_net::wire::message::{Call, CallAnswer};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::health::links::Links;

type Connections = Option<Vec<NodeIndex>>;

/// Asks a node, which may be this one, for the other nodes that it is connected to.
#[derive(Clone)]
pub struct Connectivity {
    ask: Rc<dyn Fn(NodeIndex) -> LocalBoxFuture<'static, Connections>>,
    /// For the other questions of the readiness check.
    pub(crate) call: Rc<dyn Fn(NodeIndex, Call) -> LocalBoxFuture<'static, Option<CallAnswer>>>,
}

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
    /// The drives needed to write object data as well as metadata.
    pub write_quorum: usize,
}

impl SetView {
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeIndex> {
        self.online.iter().chain(&self.offline)
    }

    fn metadata_quorums(&self) -> Quorums {
        Quorums::of(self.nodes().count())
    }
}

/// What a worker must reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// A write quorum of each set: cluster records and moved object data are on other sets.
    Quorums,
    AllDrives,
}

/// The node of each drive of an erasure set.
pub(crate) struct SetLayout {
    pub nodes: Vec<NodeIndex>,
    pub write_quorum: usize,
}

/// A kind of work in a deployment of `sets`.
pub(crate) struct Work {
    pub need: Need,
    pub sets: Vec<SetLayout>,
}

/// How well a node can do some work. Earlier fields matter more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fitness {
    writes_metadata: bool,
    writes_data: bool,
    writable_sets: usize,
    /// The drives that it reaches in the worker's set and in all sets, if the work needs all.
    drives: Option<(usize, usize)>,
}

/// The nodes that one node reaches, including itself.
enum Reach {
    All,
    Only(Vec<NodeIndex>),
}

impl Reach {
    fn has(&self, node: NodeIndex) -> bool {
        match self {
            Self::All => true,
            Self::Only(nodes) => nodes.contains(&node),
        }
    }

    fn count<'a>(&self, drives: impl IntoIterator<Item = &'a NodeIndex>) -> usize {
        drives.into_iter().filter(|node| self.has(**node)).count()
    }

    fn writable_sets(&self, work: &Work) -> usize {
        work.sets.iter().filter(|set| self.count(&set.nodes) >= set.write_quorum).count()
    }

    /// A lower bound, because only drives that are online here count towards the quorums of `set`.
    fn fitness(&self, set: &SetView, work: &Work) -> Fitness {
        let (online, all) = (self.count(&set.online), work.sets.iter().flat_map(|set| &set.nodes));
        Fitness {
            writes_metadata: online >= set.metadata_quorums().accept,
            writes_data: online >= set.write_quorum,
            writable_sets: self.writable_sets(work),
            drives: (work.need == Need::AllDrives)
                .then(|| (self.count(set.nodes()), self.count(all))),
        }
    }

    /// The drives of `set` that this node may be able to use, given what the viewer of the set reaches.
    fn usable_drives(&self, set: &SetView, viewer: &Self) -> usize {
        self.count(&set.online) + self.count(set.offline.iter().filter(|node| !viewer.has(**node)))
    }
}

impl Connectivity {
    /// `ask` returns `None` for a node that does not respond.
    pub fn new<F: Future<Output = Connections> + 'static>(
        ask: impl Fn(NodeIndex) -> F + 'static,
    ) -> Self {
        let call = Rc::new(|_, _| std::future::ready(None).boxed_local());
        Self { ask: Rc::new(move |node| Box::pin(ask(node))), call }
    }

    #[must_use]
    pub fn with_calls(
        self,
        call: impl Fn(NodeIndex, Call) -> LocalBoxFuture<'static, Option<CallAnswer>> + 'static,
    ) -> Self {
        Self { call: Rc::new(call), ..self }
    }

    pub(crate) async fn is_owner(&self, set: &SetView, work: &Work) -> bool {
        let Some(rank) = set.online.iter().position(|node| *node == set.here) else { return false };
        let (own, quorum) = (self.own_reach(set.here).await, set.metadata_quorums().accept);
        if set.online.len() < quorum {
            let can_write = |peer: &Reach| peer.usable_drives(set, &own) >= quorum;
            return rank == 0 && !self.any(&set.online, can_write).await;
        }
        let fitness = own.fitness(set, work);
        for node in distinct(&set.online[..rank]) {
            if self.reach(node).await.is_none_or(|peer| peer.fitness(set, work) >= fitness) {
                return false;
            }
        }
        fitness == Reach::All.fitness(set, work)
            || !self.any(&set.online[rank..], |peer| peer.fitness(set, work) > fitness).await
    }

    /// Whether a node with an online drive of `set` can write to as many sets as this one.
    pub(crate) async fn has_candidate(&self, set: &SetView, work: &Work) -> bool {
        let own = self.own_reach(set.here).await.writable_sets(work);
        for node in distinct(&set.online) {
            if self.reach(node).await.is_none_or(|peer| peer.writable_sets(work) >= own) {
                return true;
            }
        }
        false
    }

    /// Whether the nodes of `set` may disagree about its owner. A node that seems offline may still be working.
    pub(crate) async fn may_be_partitioned(&self, set: &SetView) -> bool {
        set.offline.iter().any(|node| !set.online.contains(node))
            || self.any(&set.online, |peer| peer.count(&set.online) < set.online.len()).await
    }

    /// The peers that reach fewer of the `drives` than the node `here` does.
    pub(crate) async fn worse_connected(
        &self,
        here: NodeIndex,
        drives: &[NodeIndex],
    ) -> Vec<NodeIndex> {
        let own = self.own_reach(here).await;
        let if_worse = async |node| {
            (self.reach(node).await?.count(drives) < own.count(drives)).then_some(node)
        };
        let peers = distinct(drives).filter(|node| own.has(*node));
        join_all(peers.map(&if_worse)).await.into_iter().flatten().collect()
    }

    /// Whether clients should use another node: this one reaches no read quorum at all, or a better connected peer
    /// can write to a set and this one cannot. The best connected node that can read is therefore never cut off.
    pub(crate) async fn is_cut_off(&self, sets: &[SetView]) -> bool {
        let unwritable = || sets.iter().filter(|set| set.online.len() < set.write_quorum);
        let Some(first) = unwritable().next() else { return false };
        let own = self.own_reach(first.here).await;
        if sets.iter().all(|set| own.count(set.nodes()) < set.metadata_quorums().read) {
            return true;
        }
        let drives = |reach: &Reach| reach.count(sets.iter().flat_map(SetView::nodes));
        let is_better = |peer: &Reach| {
            drives(peer) > drives(&own)
                && unwritable().any(|set| peer.usable_drives(set, &own) >= set.write_quorum)
        };
        let peers = Vec::from_iter(sets.iter().flat_map(|set| &set.online).copied());
        is_better(&Reach::All) && self.any(&peers, is_better).await
    }

    /// The connections of the node `here`, and of each peer that it reaches.
    pub(crate) async fn links(&self, here: NodeIndex) -> Links {
        let own = (self.ask)(here).await;
        let ask = async |node: &NodeIndex| Some((*node, (self.ask)(*node).await?));
        let peers = join_all(own.iter().flatten().map(&ask)).await;
        let own = own.map(|nodes| (here, nodes));
        Links { here, connections: peers.into_iter().flatten().chain(own).collect() }
    }

    /// Whether one of the `nodes` responds and passes the `test`.
    async fn any(&self, nodes: &[NodeIndex], test: impl Fn(&Reach) -> bool) -> bool {
        join_all(distinct(nodes).map(|node| self.reach(node))).await.iter().flatten().any(test)
    }

    async fn own_reach(&self, here: NodeIndex) -> Reach {
        self.reach(here).await.unwrap_or(Reach::All)
    }

    async fn reach(&self, from: NodeIndex) -> Option<Reach> {
        let mut nodes = (self.ask)(from).await?;
        nodes.push(from);
        Some(Reach::Only(nodes))
    }
}

fn distinct(nodes: &[NodeIndex]) -> impl Iterator<Item = NodeIndex> {
    (0..nodes.len()).filter(|at| !nodes[..*at].contains(&nodes[*at])).map(|at| nodes[at])
}

#[cfg(test)]
mod tests;
