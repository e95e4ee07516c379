//! Tests that exactly the keys of the other erasure sets are served while one set is down or lost,
//! before and after a restart of all nodes, and that the set serves again when it returns.
//!
//! Objects are versioned and encrypted. Their user has only a bucket policy, and never retries.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]
#![cfg(test)]

use std::fs;
use std::process::Command;
use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body;
use basalt_engine::units::DeploymentId;
use basalt_harness::{Client, Cluster, SECRET, expect_ok, server_program, text};
use basalt_s3_client::text_of;
use basalt_sets::placement::{partition, set_of};
use serde_json::{Value, json};

const VARIABLES: [(&str, &str); 3] = [
    ("BASALT_CORES", "2"),
    ("MINIO_BROWSER", "off"),
    ("MINIO_KMS_SECRET_KEY", "one:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="),
];
const REPLICATED: &str = "cluster records are replicated";
const ALICE: (&str, &str) = ("alice", "the secret of alice");
const ENCRYPTED: (&str, &str) = ("x-amz-server-side-encryption", "AES256");

/// Sets of two drives. Either one node has all sets, or each node has one.
struct Deployment {
    cluster: Cluster,
    /// The path and content of one object on each set.
    objects: Vec<(String, Vec<u8>)>,
}

impl Deployment {
    fn new(nodes: usize, sets: usize) -> Self {
        let mut cluster = Cluster::new(server_program!(), nodes)
            .with(&VARIABLES)
            .polling(Duration::from_millis(100), 1200);
        for set in 0..sets {
            let drives = format!("set{set}/d{{1...2}}");
            cluster.drives.push(if nodes == 1 { drives } else { cluster.drive_url(set, &drives) });
        }
        let mut this = Self { cluster, objects: Vec::new() };
        this.start(&Vec::from_iter(0..nodes));
        this.await_health(200);
        this.create_bucket();
        this.create_objects(sets);
        for node in 0..nodes {
            let is_logged = || this.cluster.server(node).has_line(0, &[REPLICATED]);
            this.cluster.wait_until(REPLICATED, is_logged);
        }
        this
    }

    fn create_bucket(&self) {
        let root = &self.cluster.client(0);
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

    fn create_objects(&mut self, sets: usize) {
        let root = &self.cluster.client(0);
        let id = info(root)["deploymentID"].as_str().unwrap().replace('-', "");
        let id = DeploymentId(u128::from_str_radix(&id, 16).unwrap());
        for set in 0..sets {
            let is_on_set = |key: &String| {
                usize::from(set_of(partition(id, "lake", key.as_bytes()), sets).0) == set
            };
            let key = (0..1000).map(|number| number.to_string()).find(is_on_set).unwrap();
            let (path, content) = (format!("/lake/{key}"), vec![set as u8; 100]);
            expect_ok(root.ask("PUT", &path, &[ENCRYPTED], &content));
            self.objects.push((path, content));
        }
    }

    fn start(&mut self, nodes: &[usize]) {
        self.cluster.start_nodes(nodes, &["--confirm", "pools"]);
        nodes.iter().for_each(|node| self.await_status(*node, "/minio/health/ready", 200));
    }

    fn await_health(&self, status: u16) {
        for node in self.cluster.running() {
            self.await_status(node, "/minio/health/cluster", status);
        }
    }

    fn await_status(&self, node: usize, path: &str, status: u16) {
        // Health checks are unsigned.
        let request = format!("HEAD {path} HTTP/1.1\r\nhost: basalt\r\nconnection: close\r\n\r\n");
        self.cluster.wait_until(&format!("{status} from {path}"), || {
            let mut client = self.cluster.client(node).connect(Duration::from_secs(120));
            client.call_raw(request.as_bytes()).unwrap().status == status
        });
    }

    /// Reads and overwrites every object through every running node.
    fn check(&mut self, missing: Option<usize>) {
        for node in self.cluster.running() {
            let alice = self.cluster.client(node).signing_as(ALICE);
            for (set, (path, content)) in self.objects.iter_mut().enumerate() {
                let read = alice.exchange("GET", path, &[], &[]);
                let written = alice.exchange("PUT", path, &[ENCRYPTED], b"new");
                if missing == Some(set) {
                    for answer in [read, written] {
                        let message = text(&answer.body);
                        assert_eq!(answer.status, 503, "{message}");
                        assert!(message.contains(&format!("pool {}", set + 1)), "{message}");
                    }
                    continue;
                }
                let read = expect_ok(read);
                assert_eq!(
                    (&read.body, read.header(ENCRYPTED.0).unwrap()),
                    (&*content, ENCRYPTED.1)
                );
                assert!(expect_ok(written).header("x-amz-version-id").is_some());
                assert_eq!(alice.exchange("DELETE", path, &[], &[]).status, 403);
                content.push(0xff);
                upload(&alice, path, content);
            }
            let servers = &info(&self.cluster.client(node))["servers"];
            assert_eq!(servers.as_array().unwrap().len(), self.cluster.addresses.len());
        }
    }

    fn check_without(&mut self, victim: usize) {
        self.await_health(503);
        self.check(Some(victim));
        let nodes = self.cluster.running();
        self.cluster.stop_all();
        self.start(&nodes);
        self.check(Some(victim));
    }

    /// A drive is reported as online shortly before it has been checked, so the first write retries.
    fn check_return(&mut self, victim: usize) {
        self.await_health(200);
        let (path, content) = &self.objects[victim];
        for client in self.cluster.running().into_iter().map(|node| self.cluster.client(node)) {
            assert_eq!(client.get(path), *content);
            expect_ok(client.ask("PUT", path, &[ENCRYPTED], content));
        }
        self.check(None);
    }

    fn kill_node(&mut self, victim: usize) {
        self.cluster.kill(victim);
        self.check_without(victim);
        self.start(&[victim]);
        self.check_return(victim);
    }

    fn lose_drives(&mut self, victim: usize) {
        let [home, away] =
            ["set", "away"].map(|name| self.cluster.path(&format!("{name}{victim}")));
        fs::rename(&home, &away).unwrap();
        let drives = ["d1", "d2"].map(|drive| home.join(drive));
        // While the server still has one of the drives open, it could heal the other's replacement.
        self.await_status(0, "/minio/health/cluster/read", 503);
        drives.iter().for_each(|drive| fs::create_dir_all(drive).unwrap());
        self.check_without(victim);
        drives.iter().for_each(|drive| fs::remove_dir(drive).expect("the directory stays empty"));
        fs::rename(&away, &home).unwrap();
        self.check_return(victim);
    }
}

fn info(client: &Client) -> Value {
    let answer = expect_ok(client.exchange("GET", "/minio/admin/v3/info", &[], &[]));
    serde_json::from_slice(&answer.body).unwrap()
}

/// Writes `content` as a multipart upload.
fn upload(client: &Client, path: &str, content: &[u8]) {
    let send = |method, query: &str, headers: &[(&str, &str)], body: &[u8]| {
        expect_ok(client.exchange(method, &format!("{path}?{query}"), headers, body))
    };
    let id = text_of(&send("POST", "uploads=", &[ENCRYPTED], &[]).body, "UploadId").remove(0);
    let part = send("PUT", &format!("partNumber=1&uploadId={id}"), &[], content);
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>\
         </CompleteMultipartUpload>",
        part.etag
    );
    send("POST", &format!("uploadId={id}"), &[], parts.as_bytes());
}

#[test]
#[ignore = "slow"]
fn a_cluster_serves_without_the_last_of_four_sets() {
    let mut deployment = Deployment::new(4, 4);
    deployment.kill_node(3);
    deployment.lose_drives(3);
}

#[test]
#[ignore = "slow"]
fn a_cluster_serves_without_the_last_of_two_sets() {
    let mut deployment = Deployment::new(2, 2);
    deployment.kill_node(1);
    deployment.lose_drives(1);
}

#[test]
fn a_single_node_serves_without_its_last_set() {
    Deployment::new(1, 4).lose_drives(3);
}

#[test]
#[ignore = "slow"]
fn a_cluster_serves_without_the_first_of_four_sets() {
    let mut deployment = Deployment::new(4, 4);
    deployment.kill_node(0);
    deployment.lose_drives(0);
}

#[test]
fn a_cluster_serves_without_the_first_of_two_sets() {
    let mut deployment = Deployment::new(2, 2);
    deployment.kill_node(0);
    deployment.lose_drives(0);
}

#[test]
fn a_single_node_serves_without_its_first_set() {
    Deployment::new(1, 4).lose_drives(0);
}

#[test]
#[ignore = "slow"]
fn a_node_whose_drives_all_hang_starts_and_serves_the_other_sets() {
    let mut deployment = Deployment::new(2, 2);
    deployment.cluster.stop(1);
    // A named pipe blocks its reader until there is a writer.
    let pipes = [1, 2].map(|drive| deployment.cluster.path(&format!("set1/d{drive}/basalt.minio")));
    assert!(Command::new("mkfifo").args(&pipes).status().unwrap().success());
    deployment.start(&[1]);
    deployment.check(Some(1));
    for pipe in pipes {
        let _writer = fs::File::options().write(true).open(&pipe).unwrap();
        fs::remove_file(pipe).unwrap();
    }
    deployment.check_return(1);
}
