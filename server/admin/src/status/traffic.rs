//! The S3 request and byte counters of every node, for the console's graphs.

use basalt_cluster::health::Overview;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::metrics::gather::CoreCollector;

/// The name under which peers request this report.
pub const REPORT: &str = "traffic";

/// Counts from the start of a node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Traffic {
    pub requests: u64,
    pub failures: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Traffic {
    pub fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.failures += other.failures;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }

    /// `None` if a counter has fallen, which means that the node has restarted.
    pub fn since(self, earlier: Self) -> Option<Self> {
        Some(Self {
            requests: self.requests.checked_sub(earlier.requests)?,
            failures: self.failures.checked_sub(earlier.failures)?,
            received_bytes: self.received_bytes.checked_sub(earlier.received_bytes)?,
            sent_bytes: self.sent_bytes.checked_sub(earlier.sent_bytes)?,
        })
    }
}

pub async fn of_node(collector: &CoreCollector) -> Result<Traffic, String> {
    let counts = collector.sum().await.ok_or("not all of the node's cores responded")?;
    Ok(Traffic {
        requests: counts.apis.values().map(|api| api.requests).sum(),
        failures: counts.apis.values().map(|api| api.errors_5xx).sum(),
        received_bytes: counts.received_bytes,
        sent_bytes: counts.sent_bytes,
    })
}

/// By node; `None` for a node that is offline or runs a release without this report.
pub async fn of_cluster(overview: &Overview, collector: &CoreCollector) -> Vec<Option<Traffic>> {
    let all = overview.places.all_nodes().map(async |node| match node == overview.places.this {
        true => of_node(collector).await.ok(),
        false => serde_json::from_str(&overview.nodes.report(node, REPORT).await.ok()?).ok(),
    });
    join_all(all).await
}
