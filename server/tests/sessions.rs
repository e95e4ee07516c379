//! Tests that every node lists and revokes the temporary credentials that any core has issued, also
//! after their node has restarted.

#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "the client does not run on a core")]

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use basalt_encoding::admin::encryption::{decrypt_admin_body, encrypt_admin_body_fast};
use basalt_harness::{Client, Cluster, SECRET, expect_ok, server_program};
use basalt_s3_client::text_of;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const VARIABLES: [(&str, &str); 2] = [("BASALT_CORES", "2"), ("MINIO_BROWSER", "off")];
const ALICE: (&str, &str) = ("alice", "the secret of alice");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A signed AssumeRole request. The harness signs only for S3.
fn assume_role_request() -> String {
    let body = "Action=AssumeRole&Version=2011-06-15";
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let time = format!("{}Z", &basalt_encoding::date::iso(now_ms).replace(['-', ':'], "")[..15]);
    let (scope, names) = (format!("{}/us-east-1/sts/aws4_request", &time[..8]), "host;x-amz-date");
    let digest = |text: &str| hex(&Sha256::digest(text));
    let request = format!("POST\n/\n\nhost:basalt\nx-amz-date:{time}\n\n{names}\n{}", digest(body));
    let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", digest(&request));
    let sign = |key: Vec<u8>, part: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    };
    let secret = format!("AWS4{}", ALICE.1).into_bytes();
    let signature = hex(&scope.split('/').chain([signed.as_str()]).fold(secret, sign));
    format!(
        "POST / HTTP/1.1\r\nhost: basalt\r\nx-amz-date: {time}\r\ncontent-length: {}\r\n\
         content-type: application/x-www-form-urlencoded\r\nauthorization: AWS4-HMAC-SHA256 \
         Credential={}/{scope}, SignedHeaders={names}, Signature={signature}\r\n\r\n{body}",
        body.len(),
        ALICE.0,
    )
}

/// Issues credentials on connections that are open together, and so spread over the cores.
fn assume_roles(node: &Client) -> Vec<String> {
    let mut connections = [(); 6].map(|()| node.connect(Duration::from_secs(120)));
    let issue = |connection: &mut basalt_s3_client::Client| {
        let answer = expect_ok(connection.call_raw(assume_role_request().as_bytes()).unwrap());
        text_of(&answer.body, "AccessKeyId").remove(0)
    };
    connections.iter_mut().map(issue).collect()
}

fn admin_report(root: &Client, call: &str) -> Value {
    let sealed = root.get(&format!("/minio/admin/v3/{call}"));
    serde_json::from_slice(&decrypt_admin_body(SECRET, sealed).unwrap()).unwrap()
}

fn listed(root: &Client) -> BTreeSet<String> {
    let report = admin_report(root, "list-access-keys-bulk?all=true&listType=sts-only");
    let keys = report["alice"]["stsKeys"].as_array().into_iter().flatten();
    keys.map(|key| key["accessKey"].as_str().unwrap().to_owned()).collect()
}

fn start(cluster: &mut Cluster, nodes: &[usize]) {
    cluster.start_nodes(nodes, &[]);
    let check = b"HEAD /minio/health/cluster HTTP/1.1\r\nhost: basalt\r\n\r\n";
    let is_healthy = |node| {
        let mut connection = cluster.client(node).connect(Duration::from_secs(120));
        connection.call_raw(check).unwrap().status == 200
    };
    cluster.wait_until("both nodes can write", || is_healthy(0) && is_healthy(1));
}

#[test]
fn sessions_are_listed_on_every_node_until_they_are_revoked() {
    let mut cluster = Cluster::new(server_program!(), 2)
        .with(&VARIABLES)
        .polling(Duration::from_millis(100), 1200);
    cluster.drives =
        (0..4).map(|drive| cluster.drive_url(drive % 2, &format!("d{drive}"))).collect();
    start(&mut cluster, &[0, 1]);
    let roots = [cluster.client(0), cluster.client(1)];
    let user = json!({"secretKey": ALICE.1, "status": "enabled"}).to_string();
    let user = encrypt_admin_body_fast(SECRET, user.as_bytes());
    roots[0].put("/minio/admin/v3/add-user?accessKey=alice", &user);

    let issued: BTreeSet<String> = roots.iter().flat_map(assume_roles).collect();
    cluster.wait_until("both nodes list all", || roots.iter().all(|root| listed(root) == issued));
    let call = format!("temporary-account-info?accessKey={}", issued.first().unwrap());
    assert!(roots.iter().all(|root| admin_report(root, &call)["parentUser"] == "alice"));

    cluster.stop(0);
    start(&mut cluster, &[0]);
    cluster.wait_until("both nodes list all", || roots.iter().all(|root| listed(root) == issued));
    let revoke = "/minio/admin/v3/revoke-tokens/builtin?fullRevoke=true&user=alice";
    roots[0].call("POST", revoke, &[]);
    assert!(roots.iter().all(|root| listed(root).is_empty()));
}
