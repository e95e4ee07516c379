//! Replication and KMS metrics that MinIO's dashboards query. Replicated versions and failed
//! attempts are counted; the rest are zero. Target and link metrics are omitted, because zero would
//! mean offline.

use std::time::Duration;

use basalt_s3::stats::ReplicationCounts;

use super::Text;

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
const NOT_COUNTED: &str = "Always 0: not measured by Basalt.";

pub(super) fn replication_of_node(server: &str, text: &mut Text) {
    for figure in OF_NODE {
        text.single(&format!("minio_node_replication_{figure}"), NOT_COUNTED, "gauge", server, 0);
    }
}

pub(super) fn replication_of_cluster(server: &str, replicated: ReplicationCounts, text: &mut Text) {
    for (figure, help, amount) in [
        ("sent", "Total for versions that this node has replicated.", replicated.sent),
        ("total_failed", "Total for this node's failed replication attempts.", replicated.failed),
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
    let mut emit = |figure: String, kind| {
        text.single(&format!("minio_cluster_replication_{figure}"), NOT_COUNTED, kind, server, 0);
    };
    for (amount, kind) in AMOUNTS {
        emit(format!("{amount}_bytes"), kind);
        emit(format!("{amount}_count"), kind);
    }
    for request in PROXIED {
        emit(format!("proxied_{request}_requests_total"), "counter");
        emit(format!("proxied_{request}_requests_failures"), "counter");
    }
}

/// Writes the KMS metrics of a node that has had a master key for `held`.
pub(super) fn master_key(server: &str, held: Duration, text: &mut Text) {
    text.single("minio_cluster_kms_online", "1 if the node has a master key.", "gauge", server, 1);
    text.single(
        "minio_cluster_kms_uptime",
        "Seconds since the master key was loaded.",
        "gauge",
        server,
        held.as_secs(),
    );
    for outcome in ["success", "error", "failure"] {
        let name = format!("minio_cluster_kms_request_{outcome}");
        text.single(&name, "Always 0: the master key is held in memory.", "counter", server, 0);
    }
}
