//! Replication metrics that MinIO's dashboards query. Each node reports the erasure sets
//! for which it sends.

use std::collections::BTreeMap;

use basalt_s3::stats::replication::{TargetMetrics, TargetStatistics};
use basalt_s3::stats::{Amount, Counts};

use super::{MetricSpec, Text};

const OF_NODE: [MetricSpec<TargetStatistics>; 13] = [
    ("average_active_workers", "Mean concurrent transfers.", |all| all.workers.mean()),
    ("average_queued_bytes", "Mean pending bytes.", |all| all.queued_bytes.mean()),
    ("average_queued_count", "Mean pending changes.", |all| all.queued_count.mean()),
    ("average_transfer_rate", "Mean bytes sent per second.", |all| all.bytes_per_second.mean()),
    ("current_active_workers", "Concurrent transfers.", |all| all.workers.current),
    ("current_transfer_rate", "Bytes sent per second.", |all| all.bytes_per_second.current),
    ("last_minute_queued_bytes", "Pending bytes.", |all| all.queued_bytes.current),
    ("last_minute_queued_count", "Pending changes.", |all| all.queued_count.current),
    ("max_active_workers", "Peak concurrent transfers.", |all| all.workers.max),
    ("max_queued_bytes", "Peak pending bytes.", |all| all.queued_bytes.max),
    ("max_queued_count", "Peak pending changes.", |all| all.queued_count.max),
    ("max_transfer_rate", "Peak bytes sent per second.", |all| all.bytes_per_second.max),
    ("recent_backlog_count", "Failed attempts in the last minute.", |all| {
        all.failed_in_minute.amount.count
    }),
];
/// These also take the current time.
type LinkMetric = (&'static str, &'static str, fn(&TargetStatistics, u64) -> u64);
const OF_LINK: [LinkMetric; 6] = [
    ("average_link_latency_ms", "Mean round trip.", |link, _| {
        link.latency_us.mean().div_ceil(1000)
    }),
    ("current_link_latency_ms", "Latest round trip.", |link, _| {
        link.latency_us.current.div_ceil(1000)
    }),
    ("max_link_latency_ms", "Longest round trip.", |link, _| link.latency_us.max.div_ceil(1000)),
    ("link_online", "1 if the last attempt reached the target.", |link, _| {
        link.down_since_ms.is_none().into()
    }),
    ("link_offline_duration_seconds", "Length of the current outage.", |link, now_ms| {
        link.down_since_ms.map_or(0, |since| now_ms.saturating_sub(since) / 1000)
    }),
    ("link_downtime_duration_seconds", "Length of all outages.", |link, now_ms| {
        link.down_ms(now_ms) / 1000
    }),
];
/// Each has its metric type, and is reported in all [`UNITS`].
const AMOUNTS: [(&str, MetricSpec<TargetStatistics, Amount>); 4] = [
    ("counter", ("sent", "Total for versions that this node has replicated.", |all| all.sent)),
    (
        "counter",
        ("total_failed", "Total for this node's failed replication attempts.", |all| all.failed),
    ),
    (
        "gauge",
        ("last_hour_failed", "Failed attempts in the last hour.", |all| all.failed_in_hour.amount),
    ),
    (
        "gauge",
        ("last_minute_failed", "Failed attempts in the last minute.", |all| {
            all.failed_in_minute.amount
        }),
    ),
];
type Unit = (&'static str, fn(&Amount) -> u64);
const UNITS: [Unit; 2] = [("bytes", |amount| amount.bytes), ("count", |amount| amount.count)];
const RECEIVED: &str = "Total for replicas that this node has received.";
const PROXIED: [&str; 5] = ["get", "head", "get_tagging", "put_tagging", "delete_tagging"];

fn sum_by<'a, K: Ord>(
    counts: &'a Counts,
    key: impl Fn(&'a TargetMetrics) -> K,
) -> BTreeMap<K, TargetStatistics> {
    let mut sums = BTreeMap::<K, TargetStatistics>::new();
    for target in &counts.replication_targets {
        sums.entry(key(target)).or_default().add(&target.statistics);
    }
    sums
}

fn total(counts: &Counts) -> TargetStatistics {
    let mut buckets = BTreeMap::<_, TargetStatistics>::new();
    for ((bucket, _), target) in sum_by(counts, |target| (&target.bucket, &target.arn)) {
        buckets.entry(bucket).or_default().add_target(&target);
    }
    let mut total = TargetStatistics::default();
    buckets.values().for_each(|bucket| total.add(bucket));
    // These counters include targets that were removed.
    (total.sent, total.failed) = (counts.replicated.sent, counts.replicated.failed);
    total
}

pub(super) fn replication_of_node(server: &str, counts: &Counts, now_ms: u64, text: &mut Text) {
    let total = total(counts);
    for (figure, help, read) in OF_NODE {
        text.single(
            &format!("minio_node_replication_{figure}"),
            help,
            "gauge",
            server,
            read(&total),
        );
    }
    let links = sum_by(counts, |target| &target.endpoint);
    if links.is_empty() {
        return;
    }
    for (figure, help, read) in OF_LINK {
        let name = format!("minio_node_replication_{figure}");
        text.family(&name, help, "gauge");
        for (endpoint, link) in &links {
            text.sample(&name, &[("endpoint", endpoint), ("server", &server)], read(link, now_ms));
        }
    }
}

pub(super) fn replication_of_cluster(server: &str, counts: &Counts, text: &mut Text) {
    let total = total(counts);
    let mut emit = |figure: String, help, kind, value: u64| {
        text.single(&format!("minio_cluster_replication_{figure}"), help, kind, server, value);
    };
    for (unit, value) in UNITS {
        for (kind, (figure, help, read)) in AMOUNTS {
            emit(format!("{figure}_{unit}"), help, kind, value(&read(&total)));
        }
        emit(
            format!("received_{unit}"),
            RECEIVED,
            "counter",
            counts.received_replicas.values().map(value).sum(),
        );
    }
    let help = "Always 0: requests are never proxied to a target.";
    for request in PROXIED {
        emit(format!("proxied_{request}_requests_total"), help, "counter", 0);
        emit(format!("proxied_{request}_requests_failures"), help, "counter", 0);
    }
}

pub(super) fn replication_of_buckets(server: &str, counts: &Counts, text: &mut Text) {
    if !counts.received_replicas.is_empty() {
        for (unit, value) in UNITS {
            let name = format!("minio_bucket_replication_received_{unit}");
            text.family(&name, RECEIVED, "counter");
            for (bucket, amount) in &counts.received_replicas {
                text.sample(&name, &[("bucket", bucket), ("server", &server)], value(amount));
            }
        }
    }
    let targets = sum_by(counts, |target| (&target.bucket, &target.arn));
    if targets.is_empty() {
        return;
    }
    let mut emit = |figure: &str, help, kind, read: &dyn Fn(&TargetStatistics) -> u64| {
        let name = format!("minio_bucket_replication_{figure}");
        text.family(&name, help, kind);
        for ((bucket, arn), target) in &targets {
            text.sample(
                &name,
                &[("bucket", bucket), ("server", &server), ("targetArn", arn)],
                read(target),
            );
        }
    };
    emit("latency_ms", "Latest round trip.", "gauge", &|target| {
        target.latency_us.current.div_ceil(1000)
    });
    for (unit, value) in UNITS {
        for (kind, (figure, help, read)) in AMOUNTS {
            emit(&format!("{figure}_{unit}"), help, kind, &|target| value(&read(target)));
        }
    }
}
