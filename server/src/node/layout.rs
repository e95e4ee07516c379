//! Builds the layout of nodes, pools and drives from a node's configuration.

use std::cell::RefCell;

use basalt_cluster::layout::{
    DeploymentInventory, InventoryDrive, InventoryNode, pools, reachable,
};
use basalt_config::topology::node_address::NodeAddress;
use basalt_net::node::NodeIndex;

use super::NodeConfig;
use super::bootstrap::distributed;

pub(super) fn of(config: &NodeConfig) -> DeploymentInventory {
    let this = config.this();
    let (nodes, urls) = match &config.cluster {
        None => (
            vec![InventoryNode {
                endpoint: reachable(config.address),
                scheme: config.settings.scheme,
            }],
            Vec::new(),
        ),
        Some(cluster) => {
            let nodes = cluster.nodes.iter().map(InventoryNode::of).collect();
            (nodes, cluster.nodes.iter().map(NodeAddress::to_string).collect())
        }
    };
    let drive = |(node, name): (NodeIndex, &String)| {
        let url: Option<&String> = urls.get(usize::from(node.0));
        let path = url.and_then(|url| name.strip_prefix(url.as_str())).unwrap_or(name);
        InventoryDrive { node, name: name.clone(), path: path.to_owned() }
    };
    let owners = distributed::nodes(config, this).into_iter().zip(&config.names);
    let drives: Vec<Vec<InventoryDrive>> =
        owners.map(|(nodes, names)| nodes.into_iter().zip(names).map(drive).collect()).collect();
    DeploymentInventory {
        nodes,
        this,
        pools: pools(&config.pool_sets, &drives),
        arguments: config.pool_arguments.clone(),
        drives,
        removed: RefCell::default(),
        parity: RefCell::new(config.adjustable.parity.clone()),
    }
}
