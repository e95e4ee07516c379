//! Adds to `GET info` why each offline drive is offline, which only the drive's own node knows.

use basalt_admin_types::drives::Drive;
use basalt_admin_types::info::{Server, ServerInfo};
use basalt_cluster::health::Overview;
use basalt_cluster::supervisor::replacement::split_command;
use basalt_net::node::NodeIndex;
use futures_util::future::join_all;
use serde_json::Value;

use super::activity::ActivityReporter;

/// The name under which peers request this report.
pub const REPORT: &str = "offline-drives";

/// The reasons for this node's drives, by path.
pub async fn of_node(reporter: &ActivityReporter) -> Result<Value, String> {
    let background = reporter.collector.background(false).await;
    let reasons = background.ok_or("not all of the node's cores responded")?.offline_reasons;
    let path = |(set, position)| reporter.inventory.drive(set, position).path.clone();
    Ok(reasons.into_iter().map(|(drive, reason)| (path(drive), reason)).collect())
}

/// Asks only the online nodes that have an offline drive.
pub(super) async fn explain(
    info: &mut ServerInfo,
    overview: &Overview,
    reporter: &ActivityReporter,
) {
    let report = async |node: NodeIndex| match node == overview.places.this {
        true => of_node(reporter).await.ok(),
        false => serde_json::from_str(&overview.nodes.report(node, REPORT).await.ok()?).ok(),
    };
    let servers = overview.places.all_nodes().zip(&mut info.servers);
    join_all(servers.map(async |(node, server): (NodeIndex, &mut Server)| {
        let state = &server.state;
        let mut offline =
            server.drives.iter_mut().filter(|it| it.condition == "offline").peekable();
        if state != "online" {
            offline.for_each(|drive| add_reason(drive, &format!("its node is {state}")));
        } else if offline.peek().is_some() {
            let reasons: Value = report(node).await.unwrap_or_default();
            for drive in offline {
                if let Some(reason) = reasons[&drive.path].as_str() {
                    add_reason(drive, reason);
                }
            }
        }
    }))
    .await;
}

fn add_reason(drive: &mut Drive, reason: &str) {
    let (cause, command) = split_command(reason);
    drive.offline_reason = Some(cause.to_owned());
    drive.replace_command = command.map(str::to_owned);
}
