//! Tests that exactly the keys of the other erasure sets are served while one set is down or lost,
//! before and after a restart of all nodes, and that the set serves again when it returns.
//!
//! Objects are versioned and encrypted. Their user has only a bucket policy, and never retries.

#![cfg(test)]

mod client;
#[expect(dead_code, reason = "no start is refused here")]
mod process;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use basalt_engine::units::DeploymentId;
use basalt_store::placement::{partition, set_of};
use basalt_wire::admin::encryption::encrypt_admin_body;
use serde_json::{Value, json};
use tempfile::TempDir;

use client::{Answer, Client, SECRET, USER};
use process::{Running, free_ports, text};

const VARIABLES: [(&str, &str); 5] = [
    ("BASALT_ROOT_USER", USER),
    ("BASALT_ROOT_PASSWORD", SECRET),
    ("BASALT_CORES", "2"),
    ("MINIO_BROWSER", "off"),
    ("MINIO_KMS_SECRET_KEY", "one:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="),
];
const ALICE: (&str, &str) = ("alice", "the secret of alice");
const ENCRYPTED: (&str, &str) = ("x-amz-server-side-encryption", "AES256");

/// Sets of two drives. Either one node has all sets, or each node has one.
struct Cluster {
    running: BTreeMap<usize, Running>,
    clients: Vec<Client>,
    sets: usize,
    /// The path and content of one object on each set.
    objects: Vec<(String, Vec<u8>)>,
    directory: TempDir,
}

impl Cluster {
    fn new(nodes: usize, sets: usize) -> Self {
        let client = |_| Client { address: format!("127.0.0.1:{}", free_ports::<1>()[0]) };
        let mut cluster = Self {
            running: BTreeMap::new(),
            clients: (0..nodes).map(client).collect(),
            sets,
            objects: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
        };
        cluster.start(&Vec::from_iter(0..nodes));
        cluster.await_health(200);
        cluster.create_bucket();
        cluster.create_objects();
        cluster.await_replicated_records();
        cluster
    }

    fn create_bucket(&self) {
        let root = &self.clients[0];
        let user = json!({"secretKey": ALICE.1, "status": "enabled"}).to_string();
        let user = encrypt_admin_body(SECRET, user.as_bytes());
        root.put("/minio/admin/v3/add-user?accessKey=alice", &user);
        root.put("/lake", &[]);
        let enabled =
            b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        root.put("/lake?versioning=", enabled);
        let statement = json!({
            "Effect": "Allow",
            "Principal": {"AWS": [ALICE.0]},
            "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": ["arn:aws:s3:::lake/*"],
        });
        let policy = json!({"Version": "2012-10-17", "Statement": [statement]});
        root.put("/lake?policy=", policy.to_string().as_bytes());
        let quota = br#"{"size":1000000000,"quotatype":"hard"}"#;
        root.put("/minio/admin/v3/set-bucket-quota?bucket=lake", quota);
    }

    fn create_objects(&mut self) {
        let root = &self.clients[0];
        let id = info(root)["deploymentID"].as_str().unwrap().replace('-', "");
        let id = DeploymentId(u128::from_str_radix(&id, 16).unwrap());
        for set in 0..self.sets {
            let is_on_set = |key: &String| {
                usize::from(set_of(partition(id, "lake", key.as_bytes()), self.sets).0) == set
            };
            let key = (0..1000).map(|number| number.to_string()).find(is_on_set).unwrap();
            let (path, content) = (format!("/lake/{key}"), vec![set as u8; 100]);
            expect_ok(root.ask("PUT", &path, &[ENCRYPTED], &content));
            self.objects.push((path, content));
        }
    }

    fn path(&self, name: &str, number: usize) -> PathBuf {
        self.directory.path().join(format!("{name}{number}"))
    }

    fn start(&mut self, nodes: &[usize]) {
        let pool = |set| {
            let drives = format!("{}/d{{1...2}}", self.path("set", set).display());
            match &self.clients[..] {
                [_] => drives,
                clients => format!("http://{}{drives}", clients[set].address),
            }
        };
        let pools: Vec<String> = (0..self.sets).map(pool).collect();
        for &node in nodes {
            let mut arguments =
                vec!["--address", &self.clients[node].address, "--confirm", "pools"];
            arguments.extend(pools.iter().map(String::as_str));
            let log = File::create(self.path("log", node)).unwrap();
            let running = Running::begin(self.directory.path(), &arguments, &VARIABLES, log);
            self.running.insert(node, running);
        }
        for node in nodes {
            self.running.get_mut(node).unwrap().await_serving();
            await_status(&self.clients[*node], "/minio/health/ready", 200);
        }
    }

    fn restart(&mut self) {
        let nodes: Vec<usize> = self.running.keys().copied().collect();
        std::mem::take(&mut self.running).into_values().for_each(Running::stop);
        self.start(&nodes);
    }

    fn await_health(&self, status: u16) {
        for node in self.running.keys() {
            await_status(&self.clients[*node], "/minio/health/cluster", status);
        }
    }

    fn await_replicated_records(&self) {
        const LINE: &str = "cluster records are replicated";
        for node in self.running.keys() {
            let log = self.path("log", *node);
            await_that(LINE, || fs::read_to_string(&log).unwrap().contains(LINE));
        }
    }

    /// Reads and overwrites every object through every running node.
    fn check(&mut self, missing: Option<usize>) {
        for client in self.running.keys().map(|node| &self.clients[*node]) {
            for (set, (path, content)) in self.objects.iter_mut().enumerate() {
                let read = client.exchange_as(ALICE, "GET", path, &[], &[]);
                let written = client.exchange_as(ALICE, "PUT", path, &[ENCRYPTED], b"new");
                if missing == Some(set) {
                    for answer in [read, written] {
                        let message = text(&answer.body);
                        assert_eq!(answer.status, 503, "{message}");
                        assert!(message.contains(&format!("pool {}", set + 1)), "{message}");
                    }
                    continue;
                }
                let read = expect_ok(read);
                assert_eq!((&read.body, &*read.headers[ENCRYPTED.0]), (&*content, ENCRYPTED.1));
                assert!(expect_ok(written).headers.contains_key("x-amz-version-id"));
                assert_eq!(client.exchange_as(ALICE, "DELETE", path, &[], &[]).status, 403);
                content.push(0xff);
                upload(client, path, content);
            }
            assert_eq!(info(client)["servers"].as_array().unwrap().len(), self.clients.len());
        }
    }

    fn check_without(&mut self, victim: usize) {
        self.await_health(503);
        self.check(Some(victim));
        self.restart();
        self.check(Some(victim));
    }

    /// A drive is reported as online shortly before it has been checked, so the first write retries.
    fn check_return(&mut self, victim: usize) {
        self.await_health(200);
        let (path, content) = &self.objects[victim];
        for client in &self.clients {
            assert_eq!(client.get(path), *content);
            expect_ok(client.ask("PUT", path, &[ENCRYPTED], content));
        }
        self.check(None);
    }

    fn kill_node(&mut self, victim: usize) {
        self.running.remove(&victim);
        self.check_without(victim);
        self.start(&[victim]);
        self.check_return(victim);
    }

    fn lose_drives(&mut self, victim: usize) {
        let (home, away) = (self.path("set", victim), self.path("away", victim));
        fs::rename(&home, &away).unwrap();
        let drives = ["d1", "d2"].map(|drive| home.join(drive));
        // While the server still has one of the drives open, it could heal the other's replacement.
        await_status(&self.clients[0], "/minio/health/cluster/read", 503);
        drives.iter().for_each(|drive| fs::create_dir_all(drive).unwrap());
        self.check_without(victim);
        drives.iter().for_each(|drive| fs::remove_dir(drive).expect("the directory stays empty"));
        fs::rename(&away, &home).unwrap();
        self.check_return(victim);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in 0..self.clients.len() {
                let log = fs::read_to_string(self.path("log", node)).unwrap_or_default();
                eprintln!("log of node {node}:\n{log}");
            }
        }
    }
}

fn await_that(what: &str, is_so: impl Fn() -> bool) {
    let mut polls = (0..1200).map(|_| std::thread::sleep(Duration::from_millis(100)));
    assert!(polls.any(|()| is_so()), "timed out waiting for {what}");
}

fn await_status(client: &Client, path: &str, status: u16) {
    // Health checks are unsigned.
    let request = format!("HEAD {path} HTTP/1.1\r\nhost: basalt\r\nconnection: close\r\n\r\n");
    await_that(&format!("{status} from {path}"), || {
        client.send(request.as_bytes()).status == status
    });
}

#[track_caller]
fn expect_ok(answer: Answer) -> Answer {
    assert_eq!(answer.status, 200, "{}", String::from_utf8_lossy(&answer.body));
    answer
}

fn info(client: &Client) -> Value {
    let answer = expect_ok(client.exchange("GET", "/minio/admin/v3/info", &[], &[]));
    serde_json::from_slice(&answer.body).unwrap()
}

/// Writes `content` as a multipart upload.
fn upload(client: &Client, path: &str, content: &[u8]) {
    let send = |method, query: &str, headers: &[(&str, &str)], body: &[u8]| {
        expect_ok(client.exchange_as(ALICE, method, &format!("{path}?{query}"), headers, body))
    };
    let created = text(&send("POST", "uploads=", &[ENCRYPTED], &[]).body);
    let (_, rest) = created.split_once("<UploadId>").unwrap();
    let (id, _) = rest.split_once('<').unwrap();
    let part = send("PUT", &format!("partNumber=1&uploadId={id}"), &[], content);
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>\
         </CompleteMultipartUpload>",
        part.headers["etag"]
    );
    send("POST", &format!("uploadId={id}"), &[], parts.as_bytes());
}

#[test]
fn a_cluster_serves_without_the_last_of_four_sets() {
    let mut cluster = Cluster::new(4, 4);
    cluster.kill_node(3);
    cluster.lose_drives(3);
}

#[test]
fn a_cluster_serves_without_the_last_of_two_sets() {
    let mut cluster = Cluster::new(2, 2);
    cluster.kill_node(1);
    cluster.lose_drives(1);
}

#[test]
fn a_single_node_serves_without_its_last_set() {
    Cluster::new(1, 4).lose_drives(3);
}

#[test]
fn a_cluster_serves_without_the_first_of_four_sets() {
    let mut cluster = Cluster::new(4, 4);
    cluster.kill_node(0);
    cluster.lose_drives(0);
}

#[test]
fn a_cluster_serves_without_the_first_of_two_sets() {
    let mut cluster = Cluster::new(2, 2);
    cluster.kill_node(0);
    cluster.lose_drives(0);
}

#[test]
fn a_single_node_serves_without_its_first_set() {
    Cluster::new(1, 4).lose_drives(0);
}
