//! Which running nodes can use each other's drives, as far as this node can ask them. Nothing here waits.

use std::collections::{BTreeMap, BTreeSet};

use basalt_net::node::NodeIndex;

use crate::connectivity::SetView;

pub(crate) struct Links {
    pub here: NodeIndex,
    /// This node and the peers that have answered it, each with the other nodes that it reaches.
    pub connections: BTreeMap<NodeIndex, Vec<NodeIndex>>,
}

impl Links {
    /// The pairs of running nodes of which the first cannot reach the second.
    pub(super) fn missing(&self) -> Vec<(NodeIndex, NodeIndex)> {
        let running = self.running();
        let pairs = self.connections.keys().flat_map(|from| running.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| !self.reaches(*from, *to)).collect()
    }

    /// Whether this node alone lacks connections, and the others can serve without it. At most two
    /// nodes find that at once, however the network is divided.
    pub(super) fn is_joining(&self, sets: &[SetView]) -> bool {
        let (own, others): (Vec<_>, Vec<_>) =
            self.missing().into_iter().partition(|link| self.here == link.0 || self.here == link.1);
        !own.is_empty()
            && others.iter().all(|(_, to)| !self.connections.contains_key(to))
            && self.is_dispensable(sets)
    }

    /// Whether the other running nodes have a write quorum of each set.
    pub(super) fn is_dispensable(&self, sets: &[SetView]) -> bool {
        let running = self.running();
        can_write(sets, |node| node != self.here && running.contains(&node))
    }

    /// Whether most peers serve without this node's drives, because they cannot reach them.
    pub(super) fn is_unreached(&self, sets: &[SetView]) -> bool {
        let serves_without = |peer: &&NodeIndex| {
            !self.reaches(**peer, self.here) && can_write(sets, |node| self.reaches(**peer, node))
        };
        let peers = self.connections.len().saturating_sub(1);
        2 * self.connections.keys().filter(serves_without).count() > peers
    }

    fn running(&self) -> BTreeSet<NodeIndex> {
        self.connections.values().flatten().chain(self.connections.keys()).copied().collect()
    }

    fn reaches(&self, from: NodeIndex, to: NodeIndex) -> bool {
        from == to || self.connections[&from].contains(&to)
    }
}

fn can_write(sets: &[SetView], has_node: impl Fn(NodeIndex) -> bool) -> bool {
    sets.iter().all(|set| set.nodes().filter(|node| has_node(**node)).count() >= set.write_quorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: u16 = 4;

    /// Whether each node is joining, and whether it is unreached, if just these links are `broken`.
    fn verdicts(broken: impl Fn(u16, u16) -> bool) -> Vec<(bool, bool)> {
        let all = || (0..NODES).map(NodeIndex);
        let reached = |from: NodeIndex| {
            Vec::from_iter(all().filter(|to| *to != from && !broken(from.0, to.0)))
        };
        let verdict = |here| {
            let asked = reached(here).into_iter().chain([here]);
            let links = Links { here, connections: asked.map(|it| (it, reached(it))).collect() };
            let sets =
                [SetView { here, online: all().collect(), offline: vec![], write_quorum: 3 }];
            (links.is_joining(&sets), links.is_unreached(&sets))
        };
        all().map(verdict).collect()
    }

    #[test]
    fn only_the_node_that_others_cannot_reach_is_blamed() {
        let (fine, joining) = ((false, false), (true, false));
        assert_eq!(verdicts(|_, _| false), [fine; 4]);
        assert_eq!(verdicts(|_, to| to == 3), [fine, fine, fine, (true, true)]);
        assert_eq!(verdicts(|from, _| from == 3)[..3], [fine; 3]);
        assert_eq!(verdicts(|from, to| (from, to) == (0, 3)), [joining, fine, fine, joining]);
    }

    #[test]
    fn no_division_of_the_network_leaves_every_node_that_can_write_unready() {
        for pattern in 0..1u32 << (NODES * NODES) {
            let broken = |from: u16, to: u16| from != to && pattern >> (from * NODES + to) & 1 == 1;
            let can_write = |from: &u16| (0..NODES).filter(|to| broken(*from, *to)).count() <= 1;
            let (writers, verdicts) =
                (Vec::from_iter((0..NODES).filter(can_write)), verdicts(broken));
            let is_ready = |node: &u16| verdicts[usize::from(*node)] == (false, false);
            assert!(writers.is_empty() || writers.iter().any(is_ready), "{pattern:016b}");
        }
    }
}
