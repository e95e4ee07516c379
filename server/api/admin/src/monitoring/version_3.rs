//! Serves `/minio/metrics/v3`: the version 2 metrics under MinIO's version 3 groups and names. A
//! path selects all groups below it, and a group's metric names begin with its path.

use std::fmt::Write;

use basalt_s3::error::S3Error;

use super::Monitoring;
use crate::metrics::MetricsPage;
use crate::metrics::MetricsPage::{Bucket, Cluster, Node, Resource};
use crate::status::StatusQuery;

/// Maps a version 2 name (after `minio_`) to its name after the group's path. A name that ends in
/// `_` matches as a prefix. The first match applies.
type Renaming = (&'static str, &'static str);

const GROUPS: [(&str, MetricsPage, &[Renaming]); 16] = [
    ("/api/requests", Node, &[("s3_requests_", ""), ("s3_traffic_", "traffic_")]),
    ("/audit", Node, &[("audit_", "")]),
    ("/bucket/api", Bucket, &[("bucket_requests_", ""), ("bucket_traffic_", "traffic_")]),
    (
        "/cluster/erasure-set",
        Cluster,
        &[
            ("cluster_health_erasure_set_online_drives", "online_drives_count"),
            ("cluster_health_erasure_set_healing_drives", "healing_drives_count"),
            ("cluster_health_erasure_set_status", "health"),
            ("cluster_health_erasure_set_", ""),
            ("cluster_health_status", "overall_health"),
            ("cluster_write_quorum", "overall_write_quorum"),
        ],
    ),
    (
        "/cluster/health",
        Cluster,
        &[
            ("cluster_capacity_", "capacity_"),
            ("cluster_drive_online_total", "drives_online_count"),
            ("cluster_drive_offline_total", "drives_offline_count"),
            ("cluster_drive_total", "drives_count"),
            ("cluster_nodes_online_total", "nodes_online_count"),
            ("cluster_nodes_offline_total", "nodes_offline_count"),
        ],
    ),
    (
        "/cluster/usage/buckets",
        Bucket,
        &[
            ("bucket_usage_total_bytes", "total_bytes"),
            ("bucket_usage_object_total", "objects_count"),
            ("bucket_usage_version_total", "versions_count"),
            ("bucket_usage_deletemarker_total", "delete_markers_count"),
            ("bucket_quota_total_bytes", "quota_total_bytes"),
        ],
    ),
    (
        "/cluster/usage/objects",
        Cluster,
        &[
            ("cluster_usage_total_bytes", "total_bytes"),
            ("cluster_usage_object_total", "count"),
            ("cluster_usage_version_total", "versions_count"),
            ("cluster_usage_deletemarker_total", "delete_markers_count"),
            ("cluster_bucket_total", "buckets_count"),
        ],
    ),
    ("/logger/webhook", Node, &[("cluster_webhook_", "")]),
    ("/notification", Node, &[("notify_", "")]),
    ("/ilm", Node, &[("node_ilm_", "")]),
    ("/scanner", Cluster, &[("node_scanner_", "")]),
    ("/system/cpu", Resource, &[("node_cpu_avg_load1", "load")]),
    (
        "/system/drive",
        Node,
        &[
            ("node_drive_online_total", "online_count"),
            ("node_drive_offline_total", "offline_count"),
            ("node_drive_total", "count"),
            ("node_drive_errors_availability", "availability_errors_total"),
            ("node_drive_errors_timeout", "timeout_errors_total"),
            ("node_drive_io_waiting", "waiting_io"),
            ("node_drive_latency_us", "api_latency_micros"),
            ("node_drive_", ""),
        ],
    ),
    ("/system/memory", Resource, &[("node_mem_", "")]),
    (
        "/system/network/internode",
        Node,
        &[
            ("inter_node_traffic_sent_bytes", "sent_bytes_total"),
            ("inter_node_traffic_received_bytes", "recv_bytes_total"),
        ],
    ),
    (
        "/system/process",
        Node,
        &[
            ("node_process_starttime_seconds", "start_time_seconds"),
            ("node_process_", ""),
            ("node_file_", "file_"),
            ("node_io_", "io_"),
            ("node_syscall_", "syscall_"),
        ],
    ),
];
/// Parity, which no page of version 2 has.
const CONFIG: &str = "/cluster/config";
/// Groups of which nothing is counted here. They are empty, so that a scrape of them is no alarm.
const EMPTY: [&str; 4] = ["/bucket/replication", "/cluster/iam", "/debug/go", "/replication"];

/// The metric groups under a path, limited to one bucket if the path ends in a bucket name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Groups<'a> {
    path: &'a str,
    bucket: Option<&'a str>,
}

impl<'a> Groups<'a> {
    pub(super) fn of(path: &'a str) -> Option<Self> {
        let path = path.trim_end_matches('/');
        let groups = match path.rsplit_once('/') {
            Some((path, bucket)) if path.starts_with("/bucket/") => {
                Self { path, bucket: Some(bucket) }
            }
            _ => Self { path, bucket: None },
        };
        let mut all = GROUPS.iter().map(|(path, ..)| *path).chain(EMPTY).chain([CONFIG]);
        all.any(|group| groups.include(group)).then_some(groups)
    }

    fn include(self, group: &str) -> bool {
        group.strip_prefix(self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// A line of `page` as it stands here, if it does.
    fn line(self, page: MetricsPage, line: &str) -> Option<String> {
        let (remark, rest) = line.split_once("minio_")?;
        let (name, rest) = rest.split_at(rest.find([' ', '{'])?);
        let mut groups = GROUPS.iter().filter(|(path, of, _)| *of == page && self.include(path));
        let (group, end) =
            groups.find_map(|(path, _, names)| Some((*path, renamed(name, names)?)))?;
        let name = format!("minio{}_{end}", group.replace(['/', '-'], "_"));
        match remark {
            "# HELP " | "# TYPE " => Some(format!("{remark}{name}{rest}\n")),
            "" if self.bucket.is_none_or(|one| rest.contains(&format!("bucket=\"{one}\""))) => {
                Some(format!("{name}{}\n", relabelled(group, rest)))
            }
            _ => None,
        }
    }
}

fn renamed(name: &str, names: &[Renaming]) -> Option<String> {
    names.iter().find_map(|(old, new)| {
        let rest = name.strip_prefix(old).filter(|rest| rest.is_empty() || old.ends_with('_'))?;
        Some(format!("{new}{rest}"))
    })
}

fn relabelled(group: &str, sample: &str) -> String {
    match group {
        "/cluster/erasure-set" => {
            sample.replace("{pool=\"", "{pool_id=\"").replace("\",set=\"", "\",set_id=\"")
        }
        "/system/drive" => sample
            .replace("\",set=\"", "\",set_index=\"")
            .replace("\",position=\"", "\",drive_index=\""),
        _ => sample.replace("\",api=\"", "\",type=\"s3\",name=\""),
    }
}

impl Monitoring {
    pub(super) async fn metrics_of(&self, groups: Groups<'_>) -> Result<String, S3Error> {
        let mut text = String::new();
        if groups.include(CONFIG) {
            let storage_info = (self.admin)(StatusQuery::StorageInfo).await?;
            let storage_info: serde_json::Value =
                serde_json::from_str(&storage_info).expect("it was written here");
            for (class, member) in [("rrs", "RRSCParity"), ("standard", "StandardSCParity")] {
                let Some(parity) = storage_info["Backend"][member].as_u64() else { continue };
                let name = format!("minio_cluster_config_{class}_parity");
                let _ = writeln!(
                    text,
                    "# HELP {name} Parity in the first pool in use.\n# TYPE {name} gauge\n{name} {parity}"
                );
            }
        }
        for page in [Cluster, Node, Bucket, Resource] {
            if GROUPS.iter().any(|(path, of, _)| *of == page && groups.include(path)) {
                let older = (self.metrics.page)(page).await;
                text.extend(older.lines().filter_map(|line| groups.line(page, line)));
            }
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_asks_for_the_groups_below_it() {
        let line = |path, page, line| {
            Groups::of(path).expect("a group").line(page, line).unwrap_or_default()
        };
        let drives = "# TYPE minio_cluster_drive_total gauge";
        for path in ["", "/", "/cluster", "/cluster/health"] {
            assert_eq!(
                line(path, Cluster, drives),
                "# TYPE minio_cluster_health_drives_count gauge\n"
            );
        }
        assert_eq!(line("/system", Cluster, drives), "");
        assert_eq!(
            line("", Node, "minio_node_drive_total_bytes 7"),
            "minio_system_drive_total_bytes 7\n"
        );
        assert_eq!(line("", Cluster, "minio_node_drive_total_bytes 7"), "", "none comes twice");
        assert_eq!(line("", Node, r#"basalt_drive_keys{drive="/minio_node_drive_a b"} 7"#), "");
        let requests = r#"minio_bucket_requests_total{bucket="lake",api="getobject"} 2"#;
        let metrics = "minio_bucket_api_total{bucket=\"lake\",type=\"s3\",name=\"getobject\"} 2\n";
        assert_eq!(line("/bucket/api/lake", Bucket, requests), metrics);
        assert_eq!(line("/bucket/api/lak", Bucket, requests), "");
        assert_eq!(["/clu", "x", "/cluster/health/x"].map(Groups::of), [None; 3]);
    }
}
