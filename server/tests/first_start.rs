//! Tests that a new deployment is fully usable as soon as it serves, as a set-up script expects. No
//! request is retried.

#[expect(dead_code, reason = "nothing is asked again here")]
mod client;
#[expect(dead_code, reason = "nothing is refused here")]
mod process;

use std::fs::{self, File};
use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use client::{Client, SECRET, USER};
use process::{Running, free_ports};

const VARIABLES: [(&str, &str); 5] = [
    ("BASALT_ROOT_USER", USER),
    ("BASALT_ROOT_PASSWORD", SECRET),
    ("MINIO_KMS_SECRET_KEY", "first:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="),
    ("MINIO_ERASURE_SET_DRIVE_COUNT", "4"),
    ("MINIO_BROWSER", "off"),
];
/// At each node, side by side: some come to every core.
const SCRIPTS: usize = 8;

/// Does what only nodes of this release know.
fn set_up(client: &Client, bucket: &str) -> Result<(), String> {
    let steps: [(String, &[(&str, &str)]); 2] = [
        (format!("/{bucket}"), &[("x-amz-bucket-object-lock-enabled", "true")]),
        (format!("/{bucket}/key"), &[("x-amz-server-side-encryption", "AES256")]),
    ];
    for (path, headers) in steps {
        let answer = client.exchange("PUT", &path, headers, &[]);
        if answer.status != 200 {
            return Err(format!("PUT {path}: {}", String::from_utf8_lossy(&answer.body)));
        }
    }
    Ok(())
}

fn start_and_set_up(place: &Path, addresses: &[String], drives: &[&str]) {
    let log = place.join("log");
    let file = File::create(&log).expect("a log");
    let begin = |address: &String| {
        let arguments = [&["--address", address], drives].concat();
        Running::begin(place, &arguments, &VARIABLES, file.try_clone().expect("a log"))
    };
    let mut nodes: Vec<Running> = addresses.iter().map(begin).collect();
    nodes.iter_mut().for_each(|node| drop(node.await_serving()));
    let failures: Vec<String> = thread::scope(|scope| {
        let script = |number: usize| {
            let client = Client { address: addresses[number % addresses.len()].clone() };
            scope.spawn(move || set_up(&client, &format!("bucket-{number}")))
        };
        let scripts: Vec<_> = (0..SCRIPTS * addresses.len()).map(script).collect();
        scripts.into_iter().filter_map(|script| script.join().expect("it ends").err()).collect()
    });
    assert!(failures.is_empty(), "{failures:#?}\n{}", fs::read_to_string(&log).expect("a log"));
    nodes.into_iter().for_each(Running::stop);
    // The requests above needed the first generation, which is also the last step of an upgrade.
    let log = fs::read_to_string(log).expect("a log");
    assert!(log.contains("deployment formatted") && !log.contains("upgrade"), "{log}");
}

#[test]
fn a_new_node_of_two_sets_can_do_everything_at_once() {
    let place = tempfile::tempdir().unwrap();
    let addresses = free_ports::<1>().map(|port| format!("127.0.0.1:{port}"));
    start_and_set_up(place.path(), &addresses, &["d{1...8}"]);
}

#[test]
fn a_new_cluster_can_do_everything_at_once() {
    let place = tempfile::tempdir().unwrap();
    let addresses = free_ports::<2>().map(|port| format!("127.0.0.1:{port}"));
    let url = |node: usize, drive: usize| {
        format!("http://{}{}/n{node}/d{drive}", addresses[node], place.path().display())
    };
    let drives: Vec<String> = (0..8).map(|number| url(number % 2, number / 2)).collect();
    let drives: Vec<&str> = drives.iter().map(String::as_str).collect();
    start_and_set_up(place.path(), &addresses, &drives);
}

#[test]
fn a_new_node_reports_the_workers_of_all_its_cores() {
    let place = tempfile::tempdir().unwrap();
    let [address] = free_ports().map(|port| format!("127.0.0.1:{port}"));
    let variables = [&VARIABLES[..], &[("MINIO_PROMETHEUS_AUTH_TYPE", "public")]].concat();
    let log = File::create(place.path().join("log")).unwrap();
    let mut node =
        Running::begin(place.path(), &["--address", &address, "d{1...8}"], &variables, log);
    node.await_serving();
    let client = Client { address };
    let get = |path: &str| {
        let response = client.exchange("GET", path, &[], &[]);
        let body = String::from_utf8(response.body).unwrap();
        assert_eq!(response.status, 200, "{path}: {body}");
        body
    };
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
    for (name, count) in
        [("scrub", 8), ("lifecycle", 3), ("replication", 3), ("site-sync", 1), ("record-sync", 1)]
    {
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
        assert_eq!(worker["budget"]["bytesPerSecond"], 16 << 20);
    }
    node.stop();
}
