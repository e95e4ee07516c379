//! Freezes and unfreezes S3 requests at an administrator's request, on this node or on all nodes.

use std::rc::Rc;

use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::Nodes;
use basalt_net::wire::message::Call;
use futures_util::future::join_all;

use crate::metrics::gather::{CoreCollector, CoreQuery};

#[derive(Clone)]
pub struct FreezeControl {
    collector: CoreCollector,
    nodes: Nodes,
    places: Rc<DeploymentInventory>,
}

impl FreezeControl {
    pub fn new(collector: CoreCollector, nodes: Nodes, places: Rc<DeploymentInventory>) -> Self {
        Self { collector, nodes, places }
    }

    /// Freezes or unfreezes this node.
    pub async fn set(self, is_frozen: bool) -> Result<(), String> {
        tracing::info!("S3 requests are {}", if is_frozen { "frozen" } else { "unfrozen" });
        let known = self.collector.ask_all(CoreQuery::Freeze(is_frozen)).await;
        known.map(drop).ok_or_else(|| "not all of the node's cores responded".to_owned())
    }

    /// Freezes or unfreezes every node, and returns each node's result.
    pub(crate) async fn set_all(self, is_frozen: bool) -> Vec<Result<(), String>> {
        let nodes = self.places.all_nodes().map(|node| {
            let freeze = self.clone();
            async move {
                match node == freeze.places.this {
                    true => freeze.set(is_frozen).await,
                    false => freeze.nodes.order(node, &Call::Freeze { is_frozen }).await,
                }
            }
        });
        join_all(nodes).await
    }
}
