//! Freezes and unfreezes S3 requests at an administrator's request, on this node or on all nodes.

use std::rc::Rc;

use basalt_cluster::layout::Places;
use basalt_cluster::peers::nodes::Nodes;
use basalt_net::wire::message::Call;
use futures_util::future::join_all;

use crate::metrics::gather::{Gathering, Question};

#[derive(Clone)]
pub struct Frost {
    gathering: Gathering,
    nodes: Nodes,
    places: Rc<Places>,
}

impl Frost {
    pub fn new(gathering: Gathering, nodes: Nodes, places: Rc<Places>) -> Self {
        Self { gathering, nodes, places }
    }

    /// Freezes or unfreezes this node.
    pub async fn set(self, is_frozen: bool) -> Result<(), String> {
        tracing::info!("S3 requests are {}", if is_frozen { "frozen" } else { "unfrozen" });
        let known = self.gathering.ask_all(Question::Freeze(is_frozen)).await;
        known.map(drop).ok_or_else(|| "not all of the node's cores responded".to_owned())
    }

    /// Freezes or unfreezes every node, and returns each node's result.
    pub(crate) async fn set_all(self, is_frozen: bool) -> Vec<Result<(), String>> {
        let nodes = self.places.all_nodes().map(|node| {
            let frost = self.clone();
            async move {
                match node == frost.places.this {
                    true => frost.set(is_frozen).await,
                    false => frost.nodes.order(node, &Call::Freeze { is_frozen }).await,
                }
            }
        });
        join_all(nodes).await
    }
}
