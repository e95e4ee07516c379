//! Collects the temporary credentials that the cores of all nodes remember, for listings.

use basalt_cluster::health::Overview;
use basalt_iam::identity::{SessionFilter, SessionList, SessionTable};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::metrics::gather::{CoreCollector, CoreQuery, CoreReport};

/// Peers request this report under this name, followed by a [`SessionFilter`] in JSON.
pub const REPORT: &str = "sessions ";

pub async fn of_node(
    collector: &CoreCollector,
    filter: SessionFilter,
) -> Result<SessionList, String> {
    let cores = collector.ask_all(CoreQuery::Sessions(filter)).await;
    let cores = cores.ok_or("not all of the node's cores responded")?;
    Ok(SessionTable::report(cores.into_iter().filter_map(|report| match report {
        CoreReport::Sessions(sessions) => Some(sessions),
        _ => None,
    })))
}

/// Answers a peer's request for the report of this `name`, which starts with [`REPORT`].
pub async fn for_peer(collector: &CoreCollector, name: &str) -> Result<SessionList, String> {
    let filter = serde_json::from_str(name.trim_start_matches(REPORT));
    of_node(collector, filter.map_err(|error| format!("invalid filter: {error}"))?).await
}

/// Leaves out the nodes that are offline. A release without this report stores its sessions.
pub async fn of_cluster(
    overview: Overview,
    collector: CoreCollector,
    filter: SessionFilter,
) -> SessionList {
    let name = format!("{REPORT}{}", serde_json::to_string(&filter).expect("strings"));
    let reports = overview.places.all_nodes().map(async |node| {
        let report = match node == overview.places.this {
            true => of_node(&collector, filter.clone()).await.ok(),
            false => {
                let text = overview.nodes.report(node, &name).await.ok();
                text.and_then(|text| serde_json::from_str(&text).ok())
            }
        };
        if report.is_none() {
            tracing::warn!(
                node = overview.places.nodes[usize::from(node.0)].endpoint,
                "a node did not report its temporary credentials: the listing may omit them"
            );
        }
        report
    });
    let (mut reports, mut all) = (FuturesUnordered::from_iter(reports), SessionTable::default());
    while let Some(report) = reports.next().await {
        all.extend(report.unwrap_or_default());
    }
    all.into_list()
}
