//! Tests that a new deployment is fully usable as soon as it serves, as a set-up script expects. No
//! request is retried.

#[expect(dead_code, reason = "nothing is asked again here")]
mod client;
#[expect(dead_code, reason = "nothing is refused here")]
mod process;

use std::fs::{self, File};
use std::path::Path;
use std::thread;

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
