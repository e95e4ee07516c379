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

/// The largest batch of one node. Older entries beyond it are dropped.
const BYTES_MAX: usize = 4 << 20;

#[derive(Clone)]
pub struct ActivityFeed {
    collector: CoreCollector,
    deployment: DeploymentId,
    places: Rc<DeploymentInventory>,
}

impl ActivityFeed {
    pub fn new(
        collector: CoreCollector,
        deployment: DeploymentId,
        places: Rc<DeploymentInventory>,
    ) -> Self {
        Self { collector, deployment, places }
    }

    /// This node's entries for `topic` after `after`.
    pub async fn poll(self, topic: Topic, after: u64) -> StreamBatch {
        let until = self.collector.runtime().now();
        let of_cores = async |question| match self.collector.lines(question).await {
            Some(lines) => StreamBatch { until: until.0, lines },
            None => StreamBatch { until: after, lines: String::new() },
        };
        let mut batch = match topic {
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
        if let Some(excess) = batch.lines.len().checked_sub(BYTES_MAX) {
            let end = batch.lines.as_bytes()[excess..].iter().position(|byte| *byte == b'\n');
            batch.lines.drain(..end.map_or(batch.lines.len(), |end| excess + end + 1));
        }
        batch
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
                let (feed, nodes) = (self.clone(), nodes.clone());
                let after = seen.get(index).copied().unwrap_or_default();
                async move {
                    if node == feed.places.this {
                        return feed.poll(topic, after).await;
                    }
                    let batch = nodes.poll_stream(node, topic, after).await;
                    batch.unwrap_or_else(|| StreamBatch { until: after, lines: String::new() })
                }
            });
            join_all(asked).await
        })
    }
}
