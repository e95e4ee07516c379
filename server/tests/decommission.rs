//! Retires hardware under real processes: decommissions pools while nodes are killed, renames a node,
//! and moves drives between nodes.

mod client;
#[expect(dead_code, reason = "nodes are killed, not stopped")]
mod process;

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::sim::Prng;
use client::{Client, SECRET, USER};
use process::{Running, free_ports, text};
use serde_json::Value;

const VARIABLES: [(&str, &str); 4] = [
    ("BASALT_ROOT_USER", USER),
    ("BASALT_ROOT_PASSWORD", SECRET),
    ("MINIO_BROWSER", "off"),
    ("BASALT_CORES", "2"),
];
const VERSIONING: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const NODES: usize = 5;

struct Cluster {
    directory: tempfile::TempDir,
    ports: [u16; NODES],
    /// Of each node. With a pattern, each node is a pool; otherwise they form one together.
    drives: &'static str,
    /// The nodes on the command line.
    listed: Vec<usize>,
    nodes: [Option<Running>; NODES],
}

impl Cluster {
    fn new(drives: &'static str, listed: &[usize]) -> Self {
        let mut cluster = Self {
            directory: tempfile::tempdir().expect("a directory"),
            ports: free_ports(),
            drives,
            listed: Vec::new(),
            nodes: Default::default(),
        };
        cluster.restart(listed);
        cluster.client(0).put("/photos", &[]);
        cluster
    }

    fn home(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node{node}"))
    }

    fn client(&self, node: usize) -> Client {
        Client { address: format!("127.0.0.1:{}", self.ports[node]) }
    }

    /// Kills these nodes if they run, and starts them.
    fn start(&mut self, nodes: &[usize]) {
        let url = |&node: &usize| {
            format!(
                "http://{}{}/{}",
                self.client(node).address,
                self.home(node).display(),
                self.drives
            )
        };
        let urls: Vec<String> = self.listed.iter().map(url).collect();
        nodes.iter().for_each(|node| self.nodes[*node] = None);
        for &node in nodes {
            let address = self.client(node).address;
            let mut arguments = vec!["--address", &address, "--confirm", "pools"];
            arguments.extend(urls.iter().map(String::as_str));
            let log =
                File::options().append(true).create(true).open(self.directory.path().join("log"));
            self.nodes[node] = Some(Running::begin(
                self.directory.path(),
                &arguments,
                &VARIABLES,
                log.expect("a log"),
            ));
        }
        for &node in nodes {
            self.nodes[node].as_mut().expect("it was started").await_serving();
        }
        for node in (0..NODES).filter(|node| self.nodes[*node].is_some()) {
            wait_until("all drives are online", || {
                self.admin(node, "info")["backend"]["offlineDisks"] == 0
            });
        }
    }

    /// Kills all nodes, and starts with a new command line.
    fn restart(&mut self, listed: &[usize]) {
        (self.nodes, self.listed) = (Default::default(), listed.to_vec());
        self.start(listed);
    }

    fn admin(&self, node: usize, call: &str) -> Value {
        serde_json::from_slice(&self.client(node).get(&format!("/minio/admin/v3/{call}")))
            .expect("JSON")
    }

    fn command(&self, call: &str) -> Result<(), String> {
        let answer = self.client(1).ask("POST", &format!("/minio/admin/v3/{call}"), &[], &[]);
        if answer.status == 200 { Ok(()) } else { Err(text(&answer.body)) }
    }

    fn status(&self, pool: usize) -> Value {
        self.admin(1, "pools/list")[pool]["decommissionInfo"].take()
    }

    fn drive_ids(&self) -> Vec<String> {
        let drives = self.admin(1, "storageinfo")["Disks"].take();
        drives.as_array().expect("a list").iter().map(|drive| drive["uuid"].to_string()).collect()
    }
}

impl Drop for Cluster {
    #[expect(clippy::print_stderr, reason = "a failed test shows the log")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}",
                fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
            );
        }
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut looks = (0..1200).map(|_| std::thread::sleep(Duration::from_millis(200)));
    assert!(looks.any(|()| holds()), "timed out waiting until {what}");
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

fn element(document: &[u8], name: &str) -> String {
    let document = text(document);
    let (_, rest) = document.split_once(&format!("<{name}>")).expect("the element");
    rest.split('<').next().unwrap_or_default().to_owned()
}

/// Writes, reads and lists from object `count` on. Returns how many there are then.
fn work(client: &Client, mut count: usize, is_over: &AtomicBool) -> usize {
    while !is_over.load(Ordering::Relaxed) {
        let ((path, body), (old_path, old_body)) = (object(count), object(count / 2));
        once(client, "PUT", &path, &body);
        count += 1;
        assert!(once(client, "GET", &old_path, &[]) == old_body, "{old_path} has changed");
        once(client, "PUT", &old_path, &old_body);
        let listed = element(&once(client, "GET", "/photos?list-type=2", &[]), "KeyCount");
        assert_eq!(listed, count.min(1000).to_string());
        std::thread::sleep(Duration::from_millis(50));
    }
    count
}

#[test]
fn pools_are_decommissioned_while_nodes_are_killed() {
    let mut cluster = Cluster::new("d{1...4}", &[0, 1, 2]);
    let (client, mut prng, mut count) =
        (cluster.client(1), Prng::new(std::process::id().into()), 40);
    client.put("/photos?versioning=", VERSIONING);
    (0..count).map(object).for_each(|(path, body)| client.put(&path, &body));
    client.put("/uploads", &[]);
    let begin = |number| {
        let id =
            element(&client.call("POST", &format!("/uploads/{number}?uploads="), &[]), "UploadId");
        let part = client.ask(
            "PUT",
            &format!("/uploads/{number}?partNumber=1&uploadId={id}"),
            &[],
            &object(number).1,
        );
        (id, part.headers["etag"].clone())
    };
    let uploads: Vec<_> = (0..12).map(begin).collect();

    // The first pool, and then its node, go away under a client that never retries.
    let is_over = AtomicBool::new(false);
    count = std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(&client, count, &is_over));
        let stop = AbortGuard::new(|| is_over.store(true, Ordering::Relaxed));
        cluster.command("pools/decommission?by-id=true&pool=0").unwrap();
        assert!(
            cluster
                .command("pools/decommission?by-id=true&pool=1")
                .unwrap_err()
                .contains("wait until")
        );

        wait_until("the first pool is empty", || cluster.status(0)["complete"] == true);
        cluster.nodes[0] = None;
        once(&cluster.client(2), "PUT", "/later", &[]);
        for (path, body) in (0..count).map(object) {
            assert!(once(&cluster.client(2), "GET", &path, &[]) == body);
        }
        drop(stop);
        worker.join().unwrap()
    });
    cluster.start(&[1, 2]);
    assert_eq!(cluster.status(0)["complete"], true);
    cluster.restart(&[1, 2]);
    check(&client, count);

    // The last pool, while nodes are killed at random points.
    cluster.command("pools/decommission?by-id=true&pool=1").unwrap();
    cluster.command("pools/cancel?by-id=true&pool=1").unwrap();
    assert_eq!(cluster.status(1)["canceled"], true);
    cluster.command("pools/decommission?by-id=true&pool=1").unwrap();
    for _ in 0..8 {
        (count..count + 5).map(object).for_each(|(path, body)| client.put(&path, &body));
        count += 5;
        std::thread::sleep(prng.duration(Duration::ZERO..Duration::from_secs(1)));
        cluster.start([&[1][..], &[2], &[1, 2]][prng.index(3)]);
    }
    wait_until("the last pool is empty", || cluster.status(1)["complete"] == true);
    cluster.restart(&[1]);
    assert!(
        cluster.command("pools/decommission?by-id=true&pool=0").unwrap_err().contains("only pool")
    );
    check(&client, count);
    for (number, (id, etag)) in uploads.iter().enumerate() {
        let parts = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
        );
        client.call("POST", &format!("/uploads/{number}?uploadId={id}"), parts.as_bytes());
        assert!(client.get(&format!("/uploads/{number}")) == object(number).1);
    }

    cluster.restart(&[1, 3]);
    let rebalance = || cluster.admin(1, "rebalance/status")["pools"][0].take();
    cluster.command("rebalance/stop").unwrap();
    assert_eq!(rebalance()["status"], "Stopped");
    cluster.command("rebalance/start").unwrap();
    wait_until("the new pool has its share", || rebalance()["status"] == "Completed");
    assert!(rebalance()["progress"]["bytes"].as_u64() > Some(0));
    check(&client, count);
}

#[test]
fn nodes_are_renamed_and_drives_change_nodes_without_healing() {
    let mut cluster = Cluster::new("a", &[0, 1, 2, 3]);
    (0..20).map(object).for_each(|(path, body)| cluster.client(0).put(&path, &body));
    let ids = cluster.drive_ids();

    // The first node gets the name after the last one, which shifts every drive on the command line.
    cluster.nodes = Default::default();
    fs::rename(cluster.home(0), cluster.home(4)).unwrap();

    cluster.restart(&[1, 2, 3, 4]);
    check(&cluster.client(3), 20);

    // Two nodes swap their drives while the others keep running.
    (cluster.nodes[1], cluster.nodes[2]) = (None, None);
    let [one, other, spare] =
        [cluster.home(1).join("a"), cluster.home(2).join("a"), cluster.home(2).join("spare")];
    for (from, to) in [(&one, &spare), (&other, &one), (&spare, &other)] {
        fs::rename(from, to).unwrap();
    }
    cluster.start(&[1, 2]);
    assert_eq!(cluster.drive_ids(), ids);
    cluster.nodes[3] = None;
    (20..30).map(object).for_each(|(path, body)| cluster.client(4).put(&path, &body));
    [1, 2, 4].into_iter().for_each(|node| check(&cluster.client(node), 30));
    let log = fs::read_to_string(cluster.directory.path().join("log")).unwrap();
    assert!(!log.contains("membership changed"));
}
