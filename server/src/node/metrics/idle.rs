//! What MinIO's dashboards ask for of replication and of the master key. Versions that were sent and tries that failed
//! are counted; the rest is zero. What would describe a target or a link to it is left out: zero would say that it is down.

use std::time::Duration;

use super::Text;
use crate::s3::Replicated;

const OF_NODE: [&str; 13] = [
    "average_active_workers",
    "average_queued_bytes",
    "average_queued_count",
    "average_transfer_rate",
    "current_active_workers",
    "current_transfer_rate",
    "last_minute_queued_bytes",
    "last_minute_queued_count",
    "max_active_workers",
    "max_queued_bytes",
    "max_queued_count",
    "max_transfer_rate",
    "recent_backlog_count",
];
const AMOUNTS: [(&str, &str); 3] =
    [("received", "counter"), ("last_hour_failed", "gauge"), ("last_minute_failed", "gauge")];
const PROXIED: [&str; 5] = ["get", "head", "get_tagging", "put_tagging", "delete_tagging"];
const NOT_COUNTED: &str = "0: it is not counted here.";

pub(super) fn replication_of_node(server: &str, text: &mut Text) {
    for figure in OF_NODE {
        text.single(&format!("minio_node_replication_{figure}"), NOT_COUNTED, "gauge", server, 0);
    }
}

pub(super) fn replication_of_cluster(server: &str, replicated: Replicated, text: &mut Text) {
    for (figure, help, amount) in [
        ("sent", "Of versions that this node has sent to targets.", replicated.sent),
        ("total_failed", "Of this node's tries that have failed.", replicated.failed),
    ] {
        for (unit, value) in [("bytes", amount.bytes), ("count", amount.count)] {
            text.single(
                &format!("minio_cluster_replication_{figure}_{unit}"),
                help,
                "counter",
                server,
                value,
            );
        }
    }
    let mut tell = |figure: String, kind| {
        text.single(&format!("minio_cluster_replication_{figure}"), NOT_COUNTED, kind, server, 0);
    };
    for (amount, kind) in AMOUNTS {
        tell(format!("{amount}_bytes"), kind);
        tell(format!("{amount}_count"), kind);
    }
    for request in PROXIED {
        tell(format!("proxied_{request}_requests_total"), "counter");
        tell(format!("proxied_{request}_requests_failures"), "counter");
    }
}

/// Of a node that has had one for so long.
pub(super) fn master_key(server: &str, held: Duration, text: &mut Text) {
    text.single("minio_cluster_kms_online", "1: the node has a master key.", "gauge", server, 1);
    text.single(
        "minio_cluster_kms_uptime",
        "For so many seconds.",
        "gauge",
        server,
        held.as_secs(),
    );
    for outcome in ["success", "error", "failure"] {
        let name = format!("minio_cluster_kms_request_{outcome}");
        text.single(&name, "0: the key is in the node's memory.", "counter", server, 0);
    }
}
