//! Table maintenance on a site that replicates its bucket one way to a standby.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::{Cluster, SECRET, USER, server_program, text};
use serde_json::{Value, json};

const FIRST: usize = 0;
const STANDBY: usize = 1;
const TABLE: &str = "namespaces/db/tables/t";

fn post(cluster: &Cluster, site: usize, path: &str, body: &Value) -> (u16, String) {
    let (path, body) = (format!("/_iceberg/v1/lake/{path}"), body.to_string());
    let answer = cluster.client(site).ask("POST", &path, &[], body.as_bytes());
    (answer.status, text(&answer.body))
}

fn keys(cluster: &Cluster, site: usize, prefix: &str) -> Vec<String> {
    let listing = text(&cluster.client(site).get(&format!("/lake?prefix={prefix}")));
    listing.split("<Key>").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
}

fn start() -> Cluster {
    let mut cluster = Cluster::new(server_program!(), 2).with(&[("BASALT_BROWSER", "off")]);
    let versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    for (site, drive) in [(FIRST, "first"), (STANDBY, "standby")] {
        cluster.start_nodes(&[site], &[drive]);
        cluster.client(site).put("/lake", b"");
        cluster.client(site).put("/lake?versioning=", versioning);
    }
    let target = json!({
        "endpoint": cluster.addresses[STANDBY].to_string(),
        "targetbucket": "lake",
        "type": "replication",
        "credentials": { "accessKey": USER, "secretKey": SECRET },
    });
    let target = encrypt_admin_body_fast(SECRET, target.to_string().as_bytes());
    let client = cluster.client(FIRST);
    let arn = client.ask("PUT", "/minio/admin/v3/set-remote-target?bucket=lake", &[], &target).body;
    let rules = format!(
        "<ReplicationConfiguration><Rule><Status>Enabled</Status><Priority>1</Priority>\
         <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
         <DeleteReplication><Status>Enabled</Status></DeleteReplication>\
         <Destination><Bucket>{}</Bucket></Destination></Rule></ReplicationConfiguration>",
        text(&arn).trim().trim_matches('"')
    );
    client.put("/lake?replication=", rules.as_bytes());
    cluster
}

#[test]
fn the_first_site_deletes_nothing_while_the_standby_is_silent_or_has_taken_over() {
    let mut cluster = start();
    let succeed = |cluster: &Cluster, site, path: &str, body: Value| {
        let (status, answer) = post(cluster, site, path, &body);
        assert_eq!(status, 200, "{path}: {answer}");
    };
    let commit = |cluster: &Cluster, site| {
        let update = json!({"action": "set-properties", "updates": {"site": format!("{site}")}});
        (0..3).for_each(|_| succeed(cluster, site, TABLE, json!({"updates": [update]})));
    };
    let maintain = |cluster: &Cluster| {
        let before = keys(cluster, FIRST, "db");
        let answer =
            post(cluster, FIRST, &format!("{TABLE}/maintenance"), &json!({"dry-run": false}));
        (keys(cluster, FIRST, "db") != before, answer.1)
    };
    let properties = json!({"basalt.maintenance.grace-period-ms": "0", "write.metadata.previous-versions-max": "1"});
    let table =
        json!({"name": "t", "schema": {"type": "struct", "fields": []}, "properties": properties});
    succeed(&cluster, FIRST, "namespaces", json!({"namespace": ["db"]}));
    succeed(&cluster, FIRST, "namespaces/db/tables", table);
    commit(&cluster, FIRST);
    assert!(maintain(&cluster).0);
    cluster.wait_until("the replicas", || {
        succeed(&cluster, FIRST, "export", json!({}));
        keys(&cluster, FIRST, "") == keys(&cluster, STANDBY, "")
    });
    succeed(&cluster, STANDBY, "import", json!({}));

    cluster.stop(STANDBY);
    commit(&cluster, FIRST);
    let (has_deleted, answer) = maintain(&cluster);
    assert!(!has_deleted && answer.contains("cannot be asked"), "{answer}");

    cluster.start_nodes(&[STANDBY], &["standby"]);
    commit(&cluster, STANDBY);
    succeed(&cluster, STANDBY, "export", json!({}));
    let (has_deleted, answer) = maintain(&cluster);
    assert!(!has_deleted && answer.contains("belongs to the catalog"), "{answer}");

    let (before, path) =
        (keys(&cluster, FIRST, "db"), format!("/_iceberg/v1/lake/{TABLE}?purgeRequested=true"));
    assert_eq!(cluster.client(FIRST).ask("DELETE", &path, &[], b"").status, 204);
    cluster.await_line(FIRST, &["the purge of an Iceberg table leaves files"]);
    assert_eq!(keys(&cluster, FIRST, "db"), before);
}
