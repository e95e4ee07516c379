//! Retires hardware under real processes: decommissions pools while nodes are killed, renames a node,
//! and moves drives between nodes.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::sim::Prng;
use basalt_harness::{Client, Cluster, server_program, text};
use basalt_s3_client::text_of;
use serde_json::Value;

const VARIABLES: [(&str, &str); 2] = [("MINIO_BROWSER", "off"), ("BASALT_CORES", "2")];
const VERSIONING: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const NODES: usize = 5;
/// The drives of each node: a pool of their own, or one drive of a pool that spans all nodes.
const POOL: &str = "d{1...4}";
const ONE_DRIVE: &str = "a";

fn new_cluster(drives: &str, listed: &[usize]) -> Cluster {
    let mut cluster = Cluster::new(server_program!(), NODES)
        .with(&VARIABLES)
        .polling(Duration::from_millis(200), 1200);
    restart(&mut cluster, drives, listed);
    cluster.client(0).put("/photos", &[]);
    cluster
}

/// Kills these nodes if they run, and starts them.
fn start(cluster: &mut Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.kill(*node));
    cluster.start_nodes(nodes, &["--confirm", "pools"]);
    for node in cluster.running() {
        let is_online = || admin(cluster, node, "info")["backend"]["offlineDisks"] == 0;
        cluster.wait_until("all drives are online", is_online);
    }
}

/// Kills all nodes, and starts the `listed` ones with a command line that names only them.
fn restart(cluster: &mut Cluster, drives: &str, listed: &[usize]) {
    cluster.kill_all();
    let url = |&node: &usize| cluster.drive_url(node, &format!("node{node}/{drives}"));
    cluster.drives = listed.iter().map(url).collect();
    start(cluster, listed);
}

fn admin(cluster: &Cluster, node: usize, call: &str) -> Value {
    serde_json::from_slice(&cluster.client(node).get(&format!("/minio/admin/v3/{call}")))
        .expect("JSON")
}

fn command(cluster: &Cluster, call: &str) -> Result<(), String> {
    let answer = cluster.client(1).ask("POST", &format!("/minio/admin/v3/{call}"), &[], &[]);
    if answer.status == 200 { Ok(()) } else { Err(text(&answer.body)) }
}

fn status(cluster: &Cluster, pool: usize) -> Value {
    admin(cluster, 1, "pools/list")[pool]["decommissionInfo"].take()
}

fn drive_ids(cluster: &Cluster) -> Vec<String> {
    let drives = admin(cluster, 1, "storageinfo")["Disks"].take();
    drives.as_array().expect("a list").iter().map(|drive| drive["uuid"].to_string()).collect()
}

/// A request that is never retried.
fn once(client: &Client, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    let answer = client.exchange(method, target, &[], body);
    assert!(answer.status < 300, "{method} {target}: {}", text(&answer.body));
    answer.body
}

fn object(number: usize) -> (String, Vec<u8>) {
    (
        format!("/photos/{number:05}"),
        vec![number as u8; if number.is_multiple_of(4) { 200_000 } else { 100 }],
    )
}

fn check(client: &Client, count: usize) {
    for (path, body) in (0..count).map(object) {
        assert!(client.get(&path) == body, "{path} has changed");
    }
}

/// Writes, reads and lists from object `count` on. Returns how many there are then.
fn work(client: &Client, mut count: usize, is_over: &AtomicBool) -> usize {
    while !is_over.load(Ordering::Relaxed) {
        let ((path, body), (old_path, old_body)) = (object(count), object(count / 2));
        once(client, "PUT", &path, &body);
        count += 1;
        assert!(once(client, "GET", &old_path, &[]) == old_body, "{old_path} has changed");
        once(client, "PUT", &old_path, &old_body);
        let listed =
            text_of(&once(client, "GET", "/photos?list-type=2", &[]), "KeyCount").remove(0);
        assert_eq!(listed, count.min(1000).to_string());
        std::thread::sleep(Duration::from_millis(50));
    }
    count
}

#[test]
#[ignore = "slow"]
fn pools_are_decommissioned_while_nodes_are_killed() {
    let mut cluster = new_cluster(POOL, &[0, 1, 2]);
    let (client, mut prng, mut count) =
        (cluster.client(1), Prng::new(std::process::id().into()), 40);
    client.put("/photos?versioning=", VERSIONING);
    (0..count).map(object).for_each(|(path, body)| client.put(&path, &body));
    client.put("/uploads", &[]);
    let begin = |number| {
        let id =
            text_of(&client.call("POST", &format!("/uploads/{number}?uploads="), &[]), "UploadId")
                .remove(0);
        let part = client.ask(
            "PUT",
            &format!("/uploads/{number}?partNumber=1&uploadId={id}"),
            &[],
            &object(number).1,
        );
        (id, part.etag)
    };
    let uploads: Vec<_> = (0..12).map(begin).collect();

    // The first pool, and then its node, go away under a client that never retries.
    let is_over = AtomicBool::new(false);
    count = std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(&client, count, &is_over));
        let stop = AbortGuard::new(|| is_over.store(true, Ordering::Relaxed));
        command(&cluster, "pools/decommission?by-id=true&pool=0").unwrap();
        assert!(
            command(&cluster, "pools/decommission?by-id=true&pool=1")
                .unwrap_err()
                .contains("wait until")
        );

        cluster.wait_until("the first pool is empty", || status(&cluster, 0)["complete"] == true);
        cluster.kill(0);
        once(&cluster.client(2), "PUT", "/later", &[]);
        for (path, body) in (0..count).map(object) {
            assert!(once(&cluster.client(2), "GET", &path, &[]) == body);
        }
        drop(stop);
        worker.join().unwrap()
    });
    start(&mut cluster, &[1, 2]);
    assert_eq!(status(&cluster, 0)["complete"], true);
    restart(&mut cluster, POOL, &[1, 2]);
    check(&client, count);

    // The last pool, while nodes are killed at random points.
    command(&cluster, "pools/decommission?by-id=true&pool=1").unwrap();
    command(&cluster, "pools/cancel?by-id=true&pool=1").unwrap();
    assert_eq!(status(&cluster, 1)["canceled"], true);
    command(&cluster, "pools/decommission?by-id=true&pool=1").unwrap();
    for _ in 0..8 {
        (count..count + 5).map(object).for_each(|(path, body)| client.put(&path, &body));
        count += 5;
        std::thread::sleep(prng.duration(Duration::ZERO..Duration::from_secs(1)));
        start(&mut cluster, [&[1][..], &[2], &[1, 2]][prng.index(3)]);
    }
    cluster.wait_until("the last pool is empty", || status(&cluster, 1)["complete"] == true);
    restart(&mut cluster, POOL, &[1]);
    assert!(
        command(&cluster, "pools/decommission?by-id=true&pool=0")
            .unwrap_err()
            .contains("only pool")
    );
    check(&client, count);
    for (number, (id, etag)) in uploads.iter().enumerate() {
        let parts = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
        );
        client.call("POST", &format!("/uploads/{number}?uploadId={id}"), parts.as_bytes());
        assert!(client.get(&format!("/uploads/{number}")) == object(number).1);
    }

    restart(&mut cluster, POOL, &[1, 3]);
    let rebalance = || admin(&cluster, 1, "rebalance/status")["pools"][0].take();
    command(&cluster, "rebalance/stop").unwrap();
    assert_eq!(rebalance()["status"], "Stopped");
    command(&cluster, "rebalance/start").unwrap();
    cluster.wait_until("the new pool has its share", || rebalance()["status"] == "Completed");
    assert!(rebalance()["progress"]["bytes"].as_u64() > Some(0));
    check(&client, count);
}

#[test]
#[ignore = "slow"]
fn nodes_are_renamed_and_drives_change_nodes_without_healing() {
    let mut cluster = new_cluster(ONE_DRIVE, &[0, 1, 2, 3]);
    (0..20).map(object).for_each(|(path, body)| cluster.client(0).put(&path, &body));
    let ids = drive_ids(&cluster);

    // The first node gets the name after the last one, which shifts every drive on the command line.
    cluster.kill_all();
    fs::rename(cluster.path("node0"), cluster.path("node4")).unwrap();

    restart(&mut cluster, ONE_DRIVE, &[1, 2, 3, 4]);
    check(&cluster.client(3), 20);

    // Two nodes swap their drives while the others keep running.
    cluster.kill(1);
    cluster.kill(2);
    let [one, other, spare] = ["node1/a", "node2/a", "node2/spare"].map(|name| cluster.path(name));
    for (from, to) in [(&one, &spare), (&other, &one), (&spare, &other)] {
        fs::rename(from, to).unwrap();
    }
    start(&mut cluster, &[1, 2]);
    assert_eq!(drive_ids(&cluster), ids);
    cluster.kill(3);
    (20..30).map(object).for_each(|(path, body)| cluster.client(4).put(&path, &body));
    [1, 2, 4].into_iter().for_each(|node| check(&cluster.client(node), 30));
    cluster.kill_all();
    assert!(!cluster.logs().contains("membership changed"));
}
