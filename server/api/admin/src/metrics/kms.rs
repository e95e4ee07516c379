//! The metrics of the master key and of the key service.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basalt_sets::key_service::KeyServiceCounters;

use super::Text;

/// Without a `service`, the node has a master key, which needs no requests.
pub(super) fn write(
    server: &str,
    uptime: Duration,
    service: Option<&KeyServiceCounters>,
    text: &mut Text,
) {
    let is_online = service.is_none_or(|service| service.is_online.load(Relaxed));
    let help = "1 if the node has a master key, or can use the default key of its key service.";
    text.single("minio_cluster_kms_online", help, "gauge", server, u64::from(is_online));
    let help = "Seconds since the node loaded its master key or the settings of its key service.";
    text.single("minio_cluster_kms_uptime", help, "gauge", server, uptime.as_secs());
    let none = KeyServiceCounters::default();
    let service = service.unwrap_or(&none);
    let help = "1 if the token for the key service expires soon, and the node cannot get another.";
    let is_ending = u64::from(service.is_login_ending.load(Relaxed));
    text.single("basalt_kms_token_expiring", help, "gauge", server, is_ending);
    for (outcome, help, counter) in [
        ("success", "Requests to the key service that succeeded.", &service.succeeded),
        ("error", "Requests that the key service refused.", &service.rejected),
        ("failure", "Requests to the key service that timed out or failed there.", &service.failed),
    ] {
        let name = format!("minio_cluster_kms_request_{outcome}");
        text.single(&name, help, "counter", server, counter.load(Relaxed));
    }
}
