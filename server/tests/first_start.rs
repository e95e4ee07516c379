//! Tests that a new deployment is fully usable as soon as it serves, as a set-up script expects. No
//! request is retried.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

use basalt_engine::level::NEWEST_FORMAT;
use basalt_harness::{Client, Cluster, expect_ok, server_program, text};
use serde_json::Value;

const VARIABLES: [(&str, &str); 3] = [
    ("MINIO_KMS_SECRET_KEY", "first:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="),
    ("MINIO_ERASURE_SET_DRIVE_COUNT", "4"),
    ("MINIO_BROWSER", "off"),
];
/// The number of concurrent scripts for each node, so that every core gets some.
const SCRIPTS: usize = 8;

/// Uses features that only nodes of this release support.
fn set_up(client: &Client, bucket: &str) {
    let steps: [(String, &[(&str, &str)]); 2] = [
        (format!("/{bucket}"), &[("x-amz-bucket-object-lock-enabled", "true")]),
        (format!("/{bucket}/key"), &[("x-amz-server-side-encryption", "AES256")]),
    ];
    for (path, headers) in steps {
        expect_ok(client.exchange("PUT", &path, headers, &[]));
    }
}

fn start_and_set_up(mut cluster: Cluster, arguments: &[&str]) {
    cluster.start(arguments);
    for drive in 1..=8 {
        let data = File::open(cluster.path(&format!("d{drive}/basalt.data"))).expect("a drive");
        let mut format = [0; 2];
        data.read_exact_at(&mut format, 8).expect("a superblock");
        assert_eq!(u16::from_le_bytes(format), NEWEST_FORMAT, "drive {drive}");
    }
    let nodes = cluster.addresses.len();
    thread::scope(|scope| {
        for number in 0..SCRIPTS * nodes {
            let client = cluster.client(number % nodes);
            scope.spawn(move || set_up(&client, &format!("bucket-{number}")));
        }
    });
    let log = cluster.stop_all();
    assert!(log.contains("deployment formatted") && !log.contains("upgrade"), "{log}");
}

#[test]
fn a_new_node_of_two_sets_can_do_everything_at_once() {
    start_and_set_up(Cluster::new(server_program!(), 1).with(&VARIABLES), &["d{1...8}"]);
}

#[test]
fn a_new_cluster_can_do_everything_at_once() {
    let mut cluster = Cluster::new(server_program!(), 2).with(&VARIABLES);
    cluster.drives =
        (1..=8).map(|drive| cluster.drive_url(drive % 2, &format!("d{drive}"))).collect();
    start_and_set_up(cluster, &[]);
}

#[test]
fn a_new_node_reports_the_workers_of_all_its_cores() {
    let mut cluster = Cluster::new(server_program!(), 1).with(&VARIABLES);
    cluster.set("MINIO_PROMETHEUS_AUTH_TYPE", "public");
    cluster.start(&["d{1...8}"]);
    let get = |path: &str| text(&expect_ok(cluster.client(0).exchange("GET", path, &[], &[])).body);
    let named = |name: &str| -> Vec<Value> {
        let report: Value = serde_json::from_str(&get("/minio/admin/v3/workers")).unwrap();
        let workers = report["workers"].as_array().unwrap().iter();
        workers.filter(|worker| worker["name"] == name).cloned().collect()
    };
    for name in [
        "comparison",
        "events",
        "healing",
        "orphan-sweep",
        "purge",
        "relocation-sweep",
        "restore",
        "upload-sweep",
    ] {
        let sets: Vec<Value> = named(name).iter().map(|worker| worker["set"].clone()).collect();
        assert_eq!(sets, [0, 1], "{name}");
    }
    for (name, count) in [
        ("scrub", 8),
        ("lifecycle", 3),
        ("replication", 3),
        ("site-sync", 1),
        ("record-sync", 1),
        ("ldap-sync", 1),
        ("key-rewrap", 1),
        ("secret-rewrap", 1),
        ("usage-scanner", 1),
    ] {
        assert_eq!(named(name).len(), count, "{name}");
    }

    // Healing measures its backlog in its first step, a second after the start.
    let metrics = (0..600).find_map(|_| {
        thread::sleep(Duration::from_millis(100));
        let page = get("/minio/v2/metrics/node");
        let is_of_healing = |line: &&str| {
            line.starts_with("basalt_worker_backlog{") && line.contains(r#"worker="healing""#)
        };
        (page.lines().filter(is_of_healing).count() == 2).then_some(page)
    });
    let metrics = metrics.expect("both sets run healing within a minute");
    assert!(metrics.contains(r#"worker="comparison",set="1",state="sleeping"} 1"#), "{metrics}");
    assert!(!metrics.contains(r#"state="stopped"} 1"#), "{metrics}");
    for worker in named("healing") {
        assert!(worker["steps"].as_u64() > Some(0), "{worker}");
    }
    for worker in named("scrub") {
        assert!(worker["drive"].is_string() && worker["schedule"]["durable"] == true, "{worker}");
        assert_eq!(worker["budget"]["bytesPerSecond"], 512 << 20);
    }
    cluster.stop(0);
}
