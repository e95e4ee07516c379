//! Finds drives that have moved between two other nodes since this node started.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_net::cores::CoreMailbox;
use futures_util::future::join_all;

use crate::health::Overview;

const INTERVAL: Duration = Duration::from_secs(1);
/// Health reflects only the first core's routes, so the others go on for this many intervals.
const POLLS_AFTER_RECOVERY: u32 = 10;

/// While any drive is offline, asks the other nodes which positions they serve. Runs on every core.
pub async fn follow(overview: Overview, mailbox: CoreMailbox) {
    let mut polls_left = POLLS_AFTER_RECOVERY;
    while overview.places.nodes.len() > 1 {
        overview.nodes.runtime().sleep(INTERVAL).await;
        if overview.look(|sets| sets.iter().any(|set| set.online() < set.quorums.drives)) {
            polls_left = POLLS_AFTER_RECOVERY;
        }
        if polls_left > 0 {
            polls_left -= 1;
            let ask = async |node| {
                for one in overview.nodes.positions_of(node).await {
                    mailbox.reroute(one.served, node);
                }
            };
            join_all(overview.places.all_nodes().map(ask)).await;
        }
    }
}
