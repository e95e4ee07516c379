use basalt_cluster::health::testing::{drawn, set};
use basalt_cluster::layout::testing::places;
use basalt_engine::units::Incarnation;
use basalt_net::node::NodeIndex;
use basalt_notify::webhook::DeliveryStats;
use basalt_store::{Versioning, VersioningExclusions};

use super::*;
use super::{process, usage};

const NODE_0: NodeIndex = NodeIndex(0);
const NODE_1: NodeIndex = NodeIndex(1);

fn writer(places: &DeploymentInventory) -> NodeMetricsWriter<'_> {
    NodeMetricsWriter { places, server: places.endpoint(places.this) }
}

/// The value of one sample.
fn value<'a>(text: &'a Text, sample: &str) -> &'a str {
    let found = text.out.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("no {sample} in\n{}", text.out))
}

#[test]
fn the_cluster_is_described_by_minios_names() {
    let (mut text, places) = (Text::default(), places(3));
    let sets = [set(0, 4, &[0, 1, 3], &[1, 3]), set(1, 4, &[], &[]), set(2, 4, &[], &[])];
    writer(&places).cluster(&sets, 2, &mut text);
    for (sample, expected) in [
        ("minio_cluster_capacity_raw_total_bytes", "3000"),
        ("minio_cluster_capacity_raw_free_bytes", "1200"),
        ("minio_cluster_capacity_usable_total_bytes", "1500"),
        ("minio_cluster_capacity_usable_free_bytes", "600"),
        ("minio_cluster_drive_online_total", "3"),
        ("minio_cluster_drive_offline_total", "9"),
        ("minio_cluster_nodes_online_total", "2"),
        ("minio_cluster_nodes_offline_total", "1"),
        ("minio_cluster_health_status", "0"),
        ("minio_cluster_health_erasure_set_online_drives{pool=\"0\",set=\"0\"}", "3"),
        ("minio_cluster_health_erasure_set_healing_drives{pool=\"0\",set=\"0\"}", "2"),
        ("minio_cluster_health_erasure_set_status{pool=\"0\",set=\"0\"}", "0"),
        ("minio_cluster_health_erasure_set_write_quorum{pool=\"1\",set=\"2\"}", "3"),
        ("minio_cluster_health_erasure_set_read_quorum{pool=\"1\",set=\"2\"}", "2"),
    ] {
        assert_eq!(value(&text, sample), expected, "{sample}");
    }
}

#[test]
fn damaged_drives_count_as_offline_and_set_the_state() {
    let (mut text, places, sets) = (Text::default(), places(1), [drawn("vvdd")]);
    writer(&places).cluster(&sets, 1, &mut text);
    writer(&places).drives(&[NODE_0], &sets, &mut text);
    for (sample, expected) in [
        ("minio_cluster_health_status", "0"),
        ("minio_cluster_drive_online_total", "2"),
        (r#"minio_node_drive_online_total{server="n0:9000"}"#, "2"),
        (r#"minio_cluster_health_erasure_set_online_drives{pool="0",set="0"}"#, "2"),
        (r#"basalt_erasure_set_state{pool="0",set="0",state="read-only"}"#, "1"),
        (r#"basalt_erasure_set_state{pool="0",set="0",state="healthy"}"#, "0"),
    ] {
        assert_eq!(value(&text, sample), expected, "{sample}");
    }
}

#[test]
fn drive_metrics_cover_only_the_reported_nodes() {
    let mut places = places(2);
    places.drives[0][3].path = "/d\"3".to_owned();
    let sets = [set(0, 4, &[0, 1, 3], &[]), set(1, 4, &[0, 1], &[]), set(2, 4, &[1], &[])];
    let metrics_of = |nodes: &[NodeIndex]| {
        let mut text = Text::default();
        writer(&places).drives(nodes, &sets, &mut text);
        text
    };
    let both = metrics_of(&[NODE_0, NODE_1]);
    let labels = r#"{server="n1:9000",drive="/d\"3",set="0",position="3"}"#;
    assert_eq!(value(&both, &format!("minio_node_drive_used_bytes{labels}")), "600");
    assert_eq!(value(&both, &format!("basalt_unsettled_records{labels}")), "2");
    assert_eq!(value(&both, r#"minio_node_drive_online_total{server="n1:9000"}"#), "4");
    assert_eq!(value(&both, &format!("basalt_drive_scrubbed_bytes{labels}")), "120");
    assert!(!both.out.contains("basalt_drive_fill_missing_bytes{"), "every drive votes");
    let own = metrics_of(&[NODE_0]);
    for (figure, expected) in [("total", "6"), ("online_total", "2"), ("offline_total", "4")] {
        let sample = format!(r#"minio_node_drive_{figure}{{server="n0:9000"}}"#);
        assert_eq!(value(&own, &sample), expected, "{figure}");
    }
    assert!(!own.out.contains("n1:9000") && !own.out.contains("position=\"2\""));
}

#[test]
fn a_healing_drive_reports_its_missing_bytes() {
    let (mut text, places) = (Text::default(), places(1));
    writer(&places).drives(&[NODE_0], &[set(0, 4, &[0, 1, 2, 3], &[3])], &mut text);
    let labels = r#"{server="n0:9000",drive="/s0/d3",set="0",position="3"}"#;
    assert_eq!(value(&text, &format!("basalt_drive_fill_missing_bytes{labels}")), "450");
    let left = "basalt_drive_fill_left_seconds{";
    assert!(!text.out.contains(left), "after one look nobody knows how fast it is");
}

#[test]
fn requests_are_counted_by_operation_and_bucket() {
    let rejected = [1, 2, 3, 4];
    let mut counts = Counts {
        received_bytes: 5,
        rejected,
        index_bytes: 6,
        index_bytes_max: 7,
        read_copy_bytes: 8,
        ..Counts::default()
    };
    let mut api = ApiCounts { requests: 9, errors_4xx: 2, errors_5xx: 1, ..ApiCounts::default() };
    api.first_byte = [4, 2, 0, 0, 0, 0, 0, 0, 3];
    counts.apis.insert("GetObject", api.clone());
    let bucket =
        BucketCounts { sent_bytes: 8, apis: [("GetObject", api)].into(), ..Default::default() };
    counts.buckets.insert("bucket".to_owned(), bucket);
    let sent = DeliveryStats {
        documents: 12,
        delivered: 9,
        failures: 5,
        waiting: 1,
        skipped: 2,
        set_aside: 3,
        sending: 0,
    };
    counts.events.insert("notify_webhook".to_owned(), sent);
    counts.reports.insert("logger_webhook".to_owned(), sent);
    counts.endpoints.insert("logger_webhook".to_owned(), "http://logs".to_owned());
    counts.audits.insert("audit_webhook:hook".to_owned(), sent);
    let (mut text, places) = (Text::default(), places(1));
    writer(&places).requests(Some(&counts), &mut text);
    writer(&places).buckets(Some(&counts), &mut text);
    let server = "server=\"n0:9000\"";
    let first_byte =
        format!("minio_s3_requests_ttfb_seconds_distribution{{{server},api=\"getobject\"");
    let hook =
        format!("{{{server},target_id=\"audit_http_0\",target_name=\"audit_webhook:hook\"}}");
    let events = format!("{{{server},target_id=\"_\",target_name=\"webhook\"}}");
    let logs = format!("{{{server},endpoint=\"http://logs\",name=\"logger_webhook\"}}");
    for (sample, expected) in [
        (format!("basalt_index_memory_bytes{{{server}}}"), "6"),
        (format!("basalt_index_memory_limit_bytes{{{server}}}"), "7"),
        (format!("basalt_read_copy_bytes{{{server}}}"), "8"),
        (format!("minio_notify_target_total_events{events}"), "12"),
        (format!("minio_notify_events_skipped_total{{{server}}}"), "2"),
        (format!("minio_cluster_webhook_failed_messages{logs}"), "5"),
        (format!("basalt_webhook_skipped_total{logs}"), "2"),
        (format!("minio_audit_total_messages{hook}"), "12"),
        (format!("minio_audit_failed_messages{hook}"), "5"),
        (format!("minio_audit_target_queue_length{hook}"), "1"),
        (format!("minio_s3_requests_total{{{server},api=\"getobject\"}}"), "9"),
        (format!("minio_s3_requests_errors_total{{{server},api=\"getobject\"}}"), "3"),
        (format!("{first_byte},le=\"0.05\"}}"), "4"),
        (format!("{first_byte},le=\"10\"}}"), "6"),
        (format!("{first_byte},le=\"+Inf\"}}"), "9"),
        (format!("minio_s3_requests_rejected_timestamp_total{{{server}}}"), "2"),
        (format!("minio_s3_traffic_received_bytes{{{server}}}"), "5"),
        (
            format!("minio_bucket_requests_total{{{server},bucket=\"bucket\",api=\"getobject\"}}"),
            "9",
        ),
        (format!("minio_bucket_traffic_sent_bytes{{{server},bucket=\"bucket\"}}"), "8"),
    ] {
        assert_eq!(value(&text, &sample), expected, "{sample}");
    }
}

#[test]
fn every_metric_family_appears_once() {
    let mut text = Text::default();
    let (places, sets, counts) = (places(2), [set(0, 4, &[0], &[])], Counts::default());
    let writer = writer(&places);
    writer.cluster(&sets, 2, &mut text);
    writer.drives(&[NODE_0, NODE_1], &sets, &mut text);
    writer.requests(Some(&counts), &mut text);
    writer.readings(&process::process(1 << 30), &mut text);
    let mut families: Vec<&str> =
        text.out.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    let count = families.len();
    families.sort_unstable();
    families.dedup();
    assert_eq!(families.len(), count);
}

#[test]
fn bucket_metrics_follow_what_each_bucket_has() {
    let bucket = Bucket {
        name: "lake".to_owned(),
        created_ms: 0,
        incarnation: Incarnation(1),
        versioning: Versioning::Enabled,
        exempt: VersioningExclusions::default(),
        quota_bytes: Some(9),
        lock: None,
        rules: None,
        replication: None,
        encryption: None,
        training: None,
    };
    let used = [(bucket, Usage { objects: 3, versions: 5, markers: 2, bytes: 7 })];
    let mut text = Text::default();
    usage::cluster(Some(&used), &mut text);
    usage::buckets(Some(&used), "n0:9000", &mut text);
    let labels = r#"{bucket="lake",server="n0:9000"}"#;
    for (figure, expected) in [
        ("usage_total_bytes", "7"),
        ("usage_object_total", "3"),
        ("usage_version_total", "7"),
        ("usage_deletemarker_total", "2"),
    ] {
        assert_eq!(value(&text, &format!("minio_cluster_{figure}")), expected);
        assert_eq!(value(&text, &format!("minio_bucket_{figure}{labels}")), expected);
    }
    assert_eq!(value(&text, "minio_cluster_bucket_total"), "1");
    assert_eq!(value(&text, &format!("minio_bucket_quota_total_bytes{labels}")), "9");
    let mut silent = Text::default();
    usage::cluster(None, &mut silent);
    usage::buckets(None, "n0:9000", &mut silent);
    assert_eq!(silent.out, "", "what is not known is not zero");
}
