//! The buckets that the built binary creates at its start, from empty folders and from
//! `MINIO_DEFAULT_BUCKETS`.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use basalt_harness::{Cluster, ROOT, server_program};
use basalt_s3_client::text_of;

const VARIABLE: &str = "MINIO_DEFAULT_BUCKETS";

fn new_cluster(nodes: usize) -> Cluster {
    Cluster::new(server_program!(), nodes).with(&[("BASALT_BROWSER", "off"), ("BASALT_CORES", "2")])
}

fn make_folders(cluster: &Cluster, names: &[&str]) {
    names
        .iter()
        .for_each(|name| fs::create_dir_all(cluster.path("data").join(name)).expect("a folder"));
}

/// The status of an unsigned request; `None` while the node does not respond.
fn anonymous(cluster: &Cluster, node: usize, request: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(cluster.addresses[node]).ok()?;
    let headers = "Host: test\r\nContent-Length: 0\r\nConnection: close";
    write!(stream, "{request} HTTP/1.1\r\n{headers}\r\n\r\n").ok()?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).ok()?;
    str::from_utf8(&start[9..]).ok()?.parse().ok()
}

/// Returns as soon as the node's health check passes.
fn await_health(cluster: &Cluster, node: usize, check: &str) {
    while anonymous(cluster, node, &format!("GET /minio/health/{check}")) != Some(200) {
        cluster.assert_alive();
        std::thread::yield_now();
    }
}

/// Lists the buckets without a retry.
fn buckets(cluster: &Cluster, node: usize) -> Vec<String> {
    let listing = cluster.client(node).exchange("GET", "/", &[], &[]).body;
    text_of(&listing, "Name")
}

fn restart(cluster: &mut Cluster) {
    cluster.kill(0);
    cluster.begin(0, &["data"]);
    await_health(cluster, 0, "live");
}

#[test]
fn an_empty_folder_is_a_bucket_once_the_node_is_live() {
    let mut cluster = new_cluster(1);
    make_folders(&cluster, &["events", "logs", "Not_Valid"]);
    restart(&mut cluster);
    assert_eq!(buckets(&cluster, 0), ["events", "logs"]);
    cluster.await_line(0, &["not a valid bucket name", "Not_Valid"]);
    cluster.client(0).put("/events/key", b"value");
    cluster.client(0).call("DELETE", "/logs", &[]);

    make_folders(&cluster, &["events", "later", "photos"]);
    fs::write(cluster.path("data/photos/holiday"), b"precious").unwrap();
    restart(&mut cluster);
    assert_eq!(buckets(&cluster, 0), ["events", "later"], "a deleted bucket stays deleted");
    assert_eq!(cluster.client(0).get("/events/key"), b"value");
    assert_eq!(fs::read(cluster.path("data/photos/holiday")).unwrap(), b"precious");
    assert!(cluster.path("data/Not_Valid").is_dir());
}

#[test]
fn a_folder_that_is_made_just_after_the_start_becomes_a_bucket() {
    let mut cluster = new_cluster(1);
    make_folders(&cluster, &["tracked"]);
    fs::write(cluster.path("data/tracked/.gitkeep"), b"").unwrap();
    restart(&mut cluster);
    cluster.client(0).call("DELETE", "/tracked", &[]);
    make_folders(&cluster, &["artifacts/of/builds"]);
    cluster.wait_until("the folder's removal", || !cluster.path("data/artifacts").exists());
    assert_eq!(buckets(&cluster, 0), ["artifacts"]);
    assert!(cluster.path("data/tracked/.gitkeep").exists());
}

#[test]
fn only_a_new_deployment_gets_the_compat_settings() {
    for (nodes, is_new) in [(1, true), (2, true), (1, false)] {
        let mut cluster = new_cluster(nodes);
        cluster.drives =
            Vec::from_iter((0..nodes).map(|node| cluster.drive_url(node, &format!("d{node}"))));
        if !is_new {
            cluster.start(&[]);
            cluster.stop_all();
        }
        cluster.set("BASALT_COMPAT_ON_FIRST_START", "on");
        (0..nodes).for_each(|node| cluster.begin(node, &[]));
        (0..nodes).for_each(|node| await_health(&cluster, node, "ready"));
        cluster.client(0).call("PUT", "/app", &[]);
        cluster.client(nodes - 1).put("/app//avatar", b"png");
        let listing = cluster.client(0).exchange("GET", "/app", &[], &[]).body;
        assert_eq!(text_of(&listing, "Key"), [if is_new { "avatar" } else { "/avatar" }]);
    }
}

#[test]
fn a_refused_start_keeps_the_folders() {
    let cluster = new_cluster(1);
    make_folders(&cluster, &["events", "photos/2020"]);
    fs::write(cluster.path("data/photos/2020/holiday"), b"precious").unwrap();
    let (_, error) = cluster.refused_start(&["data"], &ROOT);
    assert!(error.contains("\"photos\", which is not Basalt data"), "{error}");
    assert_eq!(fs::read_dir(cluster.path("data")).unwrap().count(), 2);
}

#[test]
fn default_buckets_have_their_policies_once_a_cluster_is_ready() {
    let list = "private, reads:download;writes:upload both:public";
    let mut cluster = new_cluster(2).with(&[(VARIABLE, list)]);
    cluster.drives =
        Vec::from_iter((0..2).map(|node| cluster.drive_url(node, &format!("d{node}"))));
    (0..2).for_each(|node| cluster.begin(node, &[]));
    for node in 0..2 {
        await_health(&cluster, node, "ready");
        assert_eq!(buckets(&cluster, node), ["both", "private", "reads", "writes"]);
        for (bucket, statuses) in [
            ("private", [403, 403]),
            ("reads", [200, 403]),
            ("writes", [403, 200]),
            ("both", [200; 2]),
        ] {
            let requests = [format!("GET /{bucket}"), format!("PUT /{bucket}/key")];
            let found = requests.map(|request| anonymous(&cluster, node, &request));
            assert_eq!(found, statuses.map(Some), "{bucket} on node {node}");
        }
    }

    cluster.client(0).call("DELETE", "/both?policy=", &[]);
    cluster.stop_all();
    cluster.start(&[]);
    assert_eq!(anonymous(&cluster, 0, "GET /both"), Some(403), "an existing bucket is not changed");
    assert!(!cluster.stop_all().contains("without effect"));
}

#[test]
fn a_wrong_entry_stops_only_a_first_start() {
    let mut cluster = new_cluster(1);
    for (list, cause) in
        [("good,Bad_Name", "not a valid bucket name"), ("logs:all", "policy \"all\"")]
    {
        let (code, error) = cluster.refused_start(&["data"], &[ROOT[0], ROOT[1], (VARIABLE, list)]);
        assert!(code == 2 && error.contains(VARIABLE) && error.contains(cause), "{error}");
        assert!(!cluster.path("data").exists());
    }
    restart(&mut cluster);
    cluster.set(VARIABLE, "logs:all,good");
    restart(&mut cluster);
    assert_eq!(buckets(&cluster, 0), ["good"]);
    cluster.await_line(0, &["ERROR", "is skipped", "policy \"all\""]);
}
