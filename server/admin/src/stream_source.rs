//! Collects recent traces, log lines and events from this node and its peers for subscribers.

use std::rc::Rc;

use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::Nodes;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::DeploymentId;
use basalt_net::wire::message::{StreamBatch, Topic};
use basalt_notify::logging;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::metrics::gather::{CoreCollector, CoreQuery};

/// What a node tells at once. More than that is what happened too long ago.
const BYTES_MAX: usize = 4 << 20;

#[derive(Clone)]
pub struct ActivityFeed {
    gathering: CoreCollector,
    deployment: DeploymentId,
    places: Rc<DeploymentInventory>,
}

impl ActivityFeed {
    pub fn new(
        gathering: CoreCollector,
        deployment: DeploymentId,
        places: Rc<DeploymentInventory>,
    ) -> Self {
        Self { gathering, deployment, places }
    }

    /// This node's entries for `topic` after `after`.
    pub async fn tell(self, topic: Topic, after: u64) -> StreamBatch {
        let until = self.gathering.runtime().now();
        let of_cores = async |question| match self.gathering.lines(question).await {
            Some(lines) => StreamBatch { until: until.0, lines },
            None => StreamBatch { until: after, lines: String::new() },
        };
        let mut told = match topic {
            Topic::Log => {
                let node = self.places.endpoint(self.places.this);
                logging::since(after, self.deployment, node)
            }
            Topic::Traces(wanted) => {
                of_cores(CoreQuery::Traces { wanted, after: Moment(after), until }).await
            }
            Topic::Events(awaited) => {
                of_cores(CoreQuery::Events { awaited, after: Moment(after), until }).await
            }
        };
        if let Some(excess) = told.lines.len().checked_sub(BYTES_MAX) {
            let end = told.lines.as_bytes()[excess..].iter().position(|byte| *byte == b'\n');
            told.lines.drain(..end.map_or(told.lines.len(), |end| excess + end + 1));
        }
        told
    }

    /// Every node's entries after its position in `seen`. A node that does not respond delivers
    /// them in the next call.
    pub fn ask_all(
        self,
        nodes: Nodes,
        topic: Topic,
        seen: Vec<u64>,
    ) -> LocalBoxFuture<'static, Vec<StreamBatch>> {
        Box::pin(async move {
            let asked = self.places.all_nodes().enumerate().map(|(index, node)| {
                let (witness, nodes) = (self.clone(), nodes.clone());
                let after = seen.get(index).copied().unwrap_or_default();
                async move {
                    if node == witness.places.this {
                        return witness.tell(topic, after).await;
                    }
                    let told = nodes.told_by(node, topic, after).await;
                    told.unwrap_or_else(|| StreamBatch { until: after, lines: String::new() })
                }
            });
            join_all(asked).await
        })
    }
}
