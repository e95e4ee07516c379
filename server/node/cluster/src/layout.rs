//! The deployment's nodes, pools and drives under the names that operators use. Only the parity for
//! new writes and the removed sets change while a node runs.

use std::cell::RefCell;
use std::net::SocketAddr;

use basalt_config::topology::node_address::NodeAddress;
use basalt_config::topology::storage_class::StorageClasses;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_store::ClassParity;

#[derive(Clone, Debug)]
pub struct DeploymentInventory {
    /// At least one.
    pub nodes: Vec<InventoryNode>,
    pub this: NodeIndex,
    /// By set, then by position.
    pub drives: Vec<Vec<InventoryDrive>>,
    pub pools: Vec<InventoryPool>,
    /// Of each pool, as the operator wrote it.
    pub arguments: Vec<String>,
    /// Of new writes, for each set on the command line.
    pub parity: RefCell<Vec<ClassParity>>,
    /// Sets that were decommissioned or are pending. Their drives are not reported, even if the command line has them.
    pub removed: RefCell<Vec<SetIndex>>,
}

#[derive(Clone, Debug)]
pub struct InventoryNode {
    /// Host and port.
    pub endpoint: String,
    pub scheme: &'static str,
}

#[derive(Clone, Debug)]
pub struct InventoryDrive {
    pub node: NodeIndex,
    /// A path; of several nodes a URL.
    pub name: String,
    pub path: String,
}

/// Consecutive sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InventoryPool {
    pub first_set: usize,
    pub sets: usize,
    /// Drives of each set.
    pub drives: usize,
}

impl InventoryPool {
    pub fn set_numbers(&self) -> std::ops::Range<u16> {
        self.first_set as u16..(self.first_set + self.sets) as u16
    }
}

impl DeploymentInventory {
    pub fn parity(&self, set: usize) -> ClassParity {
        let unlisted = self.drives[..set].iter().filter(|drives| drives.is_empty()).count();
        self.parity.borrow()[set - unlisted]
    }

    /// For responses that have room for only one parity.
    pub fn parity_of_first_pool_in_use(&self) -> ClassParity {
        let is_in_use = |set: &usize| !self.removed.borrow().contains(&SetIndex(*set as u16));
        let first = self.pools.iter().map(|pool| pool.first_set).find(is_in_use);
        self.parity(first.unwrap_or(self.pools[0].first_set))
    }

    pub fn set_parity(&self, parity: Vec<ClassParity>) {
        self.parity.replace(parity);
    }

    /// Whether every set has the parity that its size gives by default.
    pub(crate) fn has_default_classes(&self) -> bool {
        let by_default = |drives: usize| StorageClasses::default().on_set(drives).ok();
        let parity = self.parity.borrow();
        let mut sets = self.drives.iter().filter(|set_drives| !set_drives.is_empty()).zip(&*parity);
        sets.all(|(set_drives, parity)| by_default(set_drives.len()) == Some(*parity))
    }

    pub fn drive(&self, set: SetIndex, position: DriveIndex) -> &InventoryDrive {
        &self.drives[usize::from(set.0)][usize::from(position.0)]
    }

    /// The pool of a set, and the set's number there.
    pub fn pool_of(&self, set: SetIndex) -> (usize, usize) {
        let set = usize::from(set.0);
        let pool = self.pools.partition_point(|pool| pool.first_set <= set) - 1;
        (pool, set - self.pools[pool].first_set)
    }

    /// The number of drives of a node, or of the deployment.
    pub fn count(&self, of: Option<NodeIndex>) -> usize {
        let is_meant = |drive: &&InventoryDrive| of.is_none_or(|node| drive.node == node);
        self.sets_in_use().flat_map(|(_, drives)| drives).filter(is_meant).count()
    }

    pub fn sets_in_use(&self) -> impl Iterator<Item = (SetIndex, &Vec<InventoryDrive>)> {
        (0..)
            .map(SetIndex)
            .zip(&self.drives)
            .filter(|(set, _)| !self.removed.borrow().contains(set))
    }

    pub fn endpoint(&self, node: NodeIndex) -> &str {
        &self.nodes[usize::from(node.0)].endpoint
    }

    pub fn all_nodes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        let nodes = u16::try_from(self.nodes.len()).expect("fewer than 2^16 nodes");
        (0..nodes).map(NodeIndex)
    }
}

pub fn pools(pool_sets: &[usize], drives: &[Vec<InventoryDrive>]) -> Vec<InventoryPool> {
    let mut first_set = 0;
    let pool = |&sets: &usize| {
        first_set += drives[first_set..].iter().take_while(|drives| drives.is_empty()).count();
        let pool = InventoryPool { first_set, sets, drives: drives[first_set].len() };
        first_set += sets;
        pool
    };
    let pools = pool_sets.iter().map(pool).collect();
    assert!(drives[first_set..].iter().all(Vec::is_empty), "every set is in a pool");
    pools
}

impl InventoryNode {
    pub fn of(address: &NodeAddress) -> Self {
        let scheme = address.scheme.name();
        let url = address.to_string();
        let (_, endpoint) = url.split_once("://").expect("a URL");
        Self { endpoint: endpoint.to_owned(), scheme }
    }
}

/// An address to connect to, of one to listen at.
pub fn reachable(address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => format!("localhost:{}", address.port()),
        false => address.to_string(),
    }
}

pub mod testing {
    use super::{
        ClassParity, DeploymentInventory, InventoryDrive, InventoryNode, NodeIndex, RefCell, pools,
    };

    /// Two pools of one and two sets of four drives, spread over nodes in turn; here is node 0.
    pub fn places(nodes: u16) -> DeploymentInventory {
        let drive = |set: usize, position: u16| {
            let node = NodeIndex(position % nodes);
            let path = format!("/s{set}/d{position}");
            let name = match nodes {
                1 => path.clone(),
                _ => format!("http://n{}:9000{path}", node.0),
            };
            InventoryDrive { node, name, path }
        };
        let drives: Vec<Vec<InventoryDrive>> =
            (0..3).map(|set| (0..4).map(|position| drive(set, position)).collect()).collect();
        let node = |node| InventoryNode { endpoint: format!("n{node}:9000"), scheme: "http" };
        DeploymentInventory {
            nodes: (0..nodes).map(node).collect(),
            this: NodeIndex(0),
            pools: pools(&[1, 2], &drives),
            arguments: vec!["/s0/d{0...3}".to_owned(), "/s{1...2}/d{0...3}".to_owned()],
            drives,
            removed: RefCell::default(),
            parity: RefCell::new(vec![ClassParity { standard: 2, reduced_redundancy: 1 }; 3]),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::testing;
    use super::*;

    #[test]
    fn sets_are_found_in_their_pools() {
        let places = testing::places(2);
        let of = |set| places.pool_of(SetIndex(set));
        assert_eq!([of(0), of(1), of(2)], [(0, 0), (1, 0), (1, 1)]);
        assert_eq!(places.pools[1], InventoryPool { first_set: 1, sets: 2, drives: 4 });
        assert_eq!((places.count(None), places.count(Some(NodeIndex(1)))), (12, 6));
        assert_eq!(places.endpoint(NodeIndex(1)), "n1:9000");
    }

    #[test]
    fn a_wildcard_address_is_reported_as_a_connectable_one() {
        assert_eq!(reachable((Ipv4Addr::UNSPECIFIED, 9000).into()), "localhost:9000");
        assert_eq!(reachable((Ipv6Addr::UNSPECIFIED, 9000).into()), "localhost:9000");
        assert_eq!(reachable(([10, 0, 0, 1], 80).into()), "10.0.0.1:80");
    }
}
