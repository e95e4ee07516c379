//! Adds a pool and drops another by rolling restarts of real processes, under a client that never retries.

use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_harness::{Client, Cluster, server_program, text};
use basalt_s3_client::text_of;
use serde_json::Value;

const VARIABLES: [(&str, &str); 2] = [("MINIO_BROWSER", "off"), ("BASALT_CORES", "2")];
const NODES: usize = 6;
/// The directory and the nodes of each pool. Two nodes are in both, and get other numbers in the end.
const OLD: Pool = ("a", [0, 1, 2, 3]);
const NEW: Pool = ("b", [4, 2, 5, 3]);
const KEYS: usize = 40;

type Pool = (&'static str, [usize; 4]);

/// The nodes that get requests. The client holds the lock during a request, so a node is idle once it is removed.
type Balancer = Mutex<Vec<usize>>;

fn begin(cluster: &mut Cluster, node: usize, pools: &[Pool]) {
    let mut file = "version: v2\npools:\n".to_owned();
    for (directory, nodes) in pools {
        let url = |node| cluster.drive_url(node, &format!("node{node}/{directory}"));
        file += &format!("  - args: {:?}\n", nodes.map(url));
    }
    let path = cluster.path(&format!("pools{node}.yaml"));
    fs::write(&path, file).expect("the directory is writable");
    cluster.begin(node, &["--config", path.to_str().expect("the path is text")]);
}

fn stop(cluster: &mut Cluster, balancer: &Balancer, node: usize) {
    balancer.lock().expect("the client has not failed").retain(|other| *other != node);
    cluster.stop(node);
}

/// Waits until the node is ready and passes the maintenance check.
fn admit(cluster: &Cluster, balancer: &Balancer, node: usize) {
    cluster.await_serving(node);
    let is_healthy = || {
        let target = "/minio/health/cluster?maintenance=true";
        cluster.client(node).exchange("GET", target, &[], &[]).status == 200
    };
    cluster.wait_until("the node is healthy", is_healthy);
    balancer.lock().expect("the client has not failed").push(node);
}

fn restart(cluster: &mut Cluster, balancer: &Balancer, node: usize, pools: &[Pool]) {
    stop(cluster, balancer, node);
    begin(cluster, node, pools);
    admit(cluster, balancer, node);
}

fn admin(cluster: &Cluster, method: &str, call: &str) -> Value {
    let body = cluster.client(2).call(method, &format!("/minio/admin/v3/{call}"), &[]);
    serde_json::from_slice(&body).unwrap_or_default()
}

fn once(client: &Client, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    let answer = client.exchange(method, target, &[], body);
    assert!(answer.status < 300, "{method} {target}: {}", text(&answer.body));
    answer.body
}

/// The path and the contents of the client's write with this number.
fn object(number: usize) -> (String, Vec<u8>) {
    let bytes = if number.is_multiple_of(3) { 200_000 } else { 100 };
    (format!("/photos/{}", number % KEYS), vec![number as u8; bytes])
}

/// Writes, reads and lists through each node in turn.
fn work(clients: &[Client], balancer: &Balancer, is_over: &AtomicBool) {
    for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let nodes = balancer.lock().expect("the client has not failed");
        let client = |turn: usize| &clients[nodes[(number + turn) % nodes.len()]];
        let ((path, body), (old_path, old_body)) =
            (object(number), object(number.saturating_sub(KEYS - 1)));
        once(client(0), "PUT", &path, &body);
        assert!(once(client(1), "GET", &old_path, &[]) == old_body, "{old_path} has changed");
        let listed = text_of(&once(client(2), "GET", "/photos?list-type=2", &[]), "KeyCount");
        assert_eq!(listed, [KEYS.min(number + 1).to_string()]);
        drop(nodes);
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn add_pool(cluster: &mut Cluster, balancer: &Balancer) {
    begin(cluster, 4, &[OLD, NEW]);
    for node in [0, 2, 1] {
        restart(cluster, balancer, node, &[OLD, NEW]);
    }
    let last = format!("{} (restart it with the new command line)", cluster.url(3));
    cluster.await_line(0, &["the new pool is not in use yet", &last, &cluster.url(5)]);
    // A node's report is a periodic snapshot, so it can still show the restarted node as offline.
    cluster.wait_until("no drive counts as offline", || {
        let backend = admin(cluster, "GET", "info")["backend"].take();
        let count = |name: &str| backend[name].as_u64().expect("a number of drives");
        assert_eq!(count("onlineDisks") + count("offlineDisks"), 4, "only the old pool counts");
        count("offlineDisks") == 0
    });
    assert_eq!(admin(cluster, "GET", "pools/list").as_array().map(Vec::len), Some(2));
    begin(cluster, 5, &[OLD, NEW]);
    restart(cluster, balancer, 3, &[OLD, NEW]);
    OLD.1.into_iter().for_each(|node| cluster.await_line(node, &["the new pool is in use"]));
    [4, 5].into_iter().for_each(|node| admit(cluster, balancer, node));
    let first_pool = || admin(cluster, "GET", "rebalance/status")["pools"][0].take();
    cluster.wait_until("the new pool has its share", || first_pool()["status"] == "Completed");
    assert!(first_pool()["progress"]["objects"].as_u64() > Some(0));

    stop(cluster, balancer, 1);
    begin(cluster, 1, &[OLD]);
    cluster.await_line(1, &["A pool that is in use must be on every command line"]);
    assert_eq!(cluster.client(1).exchange("GET", "/photos/0", &[], &[]).status, 503);
    restart(cluster, balancer, 1, &[OLD, NEW]);
}

fn drop_pool(cluster: &mut Cluster, balancer: &Balancer) {
    admin(cluster, "POST", "pools/decommission?by-id=true&pool=0");
    let is_complete =
        || admin(cluster, "GET", "pools/list")[0]["decommissionInfo"]["complete"] == true;
    cluster.wait_until("the old pool is empty", is_complete);
    [0, 1].into_iter().for_each(|node| stop(cluster, balancer, node));
    restart(cluster, balancer, 2, &[NEW]);
    // A node with the longer command line also starts among shorter ones.
    restart(cluster, balancer, 3, &[OLD, NEW]);
    for node in [4, 3, 5] {
        restart(cluster, balancer, node, &[NEW]);
    }
    let is_whole = || admin(cluster, "GET", "info")["backend"]["onlineDisks"] == 4;
    cluster.wait_until("the remaining drives are online", is_whole);
}

#[test]
#[ignore = "slow"]
fn pools_are_added_and_dropped_by_rolling_restarts() {
    let mut cluster = Cluster::new(server_program!(), NODES)
        .with(&VARIABLES)
        .polling(Duration::from_millis(200), 1200);
    for (directory, nodes) in [OLD, NEW] {
        let create = |node| fs::create_dir_all(cluster.path(&format!("node{node}/{directory}")));
        nodes.into_iter().try_for_each(create).unwrap();
    }
    let (balancer, is_over) = (Balancer::default(), AtomicBool::new(false));
    OLD.1.into_iter().for_each(|node| begin(&mut cluster, node, &[OLD]));
    OLD.1.into_iter().for_each(|node| admit(&cluster, &balancer, node));
    cluster.client(0).put("/photos", &[]);
    let clients = Vec::from_iter((0..NODES).map(|node| cluster.client(node)));
    std::thread::scope(|scope| {
        scope.spawn(|| work(&clients, &balancer, &is_over));
        let _stop = AbortGuard::new(|| is_over.store(true, Ordering::Relaxed));
        add_pool(&mut cluster, &balancer);
        drop_pool(&mut cluster, &balancer);
    });
}
