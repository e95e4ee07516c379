//! Tests `mc admin replicate update`, `resync` and the figures of `status`.

use basalt_fixture::admin::{self, TestAdminResponse};
use basalt_s3::testing::TestRequest;
use basalt_store::{Deletion, VersionName};
use serde_json::{Value, json};

use super::{REFUSED, ROOTS, Sites};

fn deployment(sites: &Sites, site: usize) -> String {
    sites.worlds[site].store.sets().deployment().to_string()
}

fn with_bucket(count: usize) -> Sites {
    let sites = Sites::joined(count);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    sites.settle();
    sites
}

fn update(sites: &Sites, at: usize, of: usize, mut change: Value) -> TestAdminResponse {
    change["deploymentID"] = deployment(sites, of).into();
    sites.call_sealed(at, ("PUT", "site-replication/edit"), &change)
}

/// One member of what site `at` reports about site `of`.
fn info(sites: &Sites, at: usize, of: usize, member: &str) -> Value {
    let info = sites.call(at, "GET", "site-replication/info").document;
    let mut all = info["sites"].as_array().expect("a list").iter();
    all.find(|site| site["deploymentID"] == deployment(sites, of)).expect("a site")[member].clone()
}

#[test]
#[ignore = "slow"]
fn every_site_learns_a_new_endpoint_and_sends_its_backlog_there() {
    for asked in [0, 1] {
        let sites = with_bucket(3);
        sites.moved.replace([1].into());
        for wrong in ["http://0.test", "http://2.test", "http://1.test", "1.moved.test"] {
            update(&sites, asked, 1, json!({"endpoint": wrong})).is(400, REFUSED);
        }
        sites.cut_off.replace([2].into());
        assert_eq!(sites.s3(2, "PUT", "/bucket/key", b"data").status, 200);
        let response = update(&sites, asked, 1, json!({"endpoint": "http://1.moved.test"}));
        assert!(response.document["errorDetail"].to_string().contains("s2"), "{response:?}");
        sites.heal();
        (0..3).for_each(|_| sites.settle());
        assert!((0..3).all(|at| info(&sites, at, 1, "endpoint") == "http://1.moved.test"));
        assert_eq!(sites.s3(1, "GET", "/bucket/key", b"").text(), "data");

        sites.moved.take();
        sites.add(0, &[0, 1, 2]).is_done();
        sites.settle();
        assert!((0..3).all(|at| info(&sites, at, 1, "endpoint") == "http://1.test"));
    }
}

fn resync(sites: &Sites, operation: &str) -> TestAdminResponse {
    let path = format!("site-replication/resync/op?operation={operation}");
    let peer = json!({"deploymentID": deployment(sites, 1)}).to_string();
    sites.call_as(0, ROOTS[0], ("PUT", &path), peer.as_bytes())
}

fn resync_status(sites: &Sites) -> Value {
    let path = format!("metrics?by-depID={}&n=1&types=16", deployment(sites, 1));
    let (world, pipe) = (&sites.worlds[0], sites.worlds[0].connect());
    pipe.send(&admin::request(ROOTS[0], ("GET", &path), b"").wire(b""));
    world.simulation.run_for(super::STEP * 10);
    let response = pipe.peek(|bytes| String::from_utf8_lossy(bytes).into_owned());
    pipe.close();
    let report = response.lines().find(|line| line.starts_with('{')).expect("a report");
    let mut report: Value = serde_json::from_str(report).expect("JSON");
    assert_eq!(report["final"], true, "{response}");
    report["aggregated"]["siteResync"].take()
}

#[test]
fn a_resync_restores_the_lost_versions_of_both_sites() {
    let sites = with_bucket(2);
    let deletions = [0, 1].map(|site| {
        let put = sites.s3(site, "PUT", &format!("/bucket/{site}"), b"data");
        let version = VersionName::parse(put.header("x-amz-version-id"));
        Deletion { version, ..Deletion::of(site.to_string().into()) }
    });
    sites.settle();
    // Site 1 loses the versions. Without rules it tells no site.
    sites.is_stopped[1].set(true);
    sites.settle();
    let (world, store) = (&sites.worlds[1], sites.worlds[1].store.clone());
    world.simulation.block_on(&world.runtime, async move {
        store.replication_queue().set_rules("bucket", None).await.expect("the drives respond");
        for deletion in &deletions {
            store
                .objects()
                .remove_replica("bucket", deletion, None)
                .await
                .expect("the version exists");
        }
    });
    sites.is_stopped[1].set(false);
    sites.settle();
    let versions = |site| sites.s3(site, "GET", "/bucket?versions", b"");

    resync(&sites, "cancel").is(400, REFUSED);
    let id = resync(&sites, "start").document["id"].clone();
    assert_eq!(resync(&sites, "cancel").document["id"], id);
    sites.settle();
    assert_eq!(resync_status(&sites)["resyncStatus"], "Canceled");
    assert_eq!(versions(1).elements("Key"), [""; 0]);

    sites.cut_off.replace([1].into());
    let id = resync(&sites, "start").document["id"].clone();
    sites.settle();
    assert_eq!(resync_status(&sites)["resyncStatus"], "Ongoing");
    sites.heal();
    (0..3).for_each(|_| sites.settle());
    let status = resync_status(&sites);
    let members = ["resyncID", "resyncStatus", "replicationCount", "completedReplicationSize"];
    assert_eq!(json!(members.map(|member| &status[member])), json!([id, "Completed", 2, 8]));
    assert_eq!(versions(1).elements("VersionId"), versions(0).elements("VersionId"));
}

#[test]
fn mode_and_bandwidth_reach_the_targets_and_outlast_another_add() {
    let sites = with_bucket(2);
    let bandwidth = json!({"bandwidthLimitPerBucket": 1_000_000, "set": true});
    update(&sites, 0, 0, json!({"sync": "enable"})).is(400, REFUSED);
    update(&sites, 0, 1, json!({"sync": "enable"})).is_done();
    update(&sites, 0, 1, json!({"defaultbandwidth": bandwidth})).is_done();
    sites.add(0, &[0, 1]).is_done();
    sites.settle();
    assert_eq!([info(&sites, 0, 1, "sync"), info(&sites, 1, 0, "sync")], ["enable", "disable"]);
    assert_eq!(info(&sites, 0, 1, "defaultbandwidth"), bandwidth);
    let targets = sites.call(0, "GET", "list-remote-targets?bucket=bucket").document;
    assert_eq!(targets[0]["bandwidthlimit"], 1_000_000);
    let put = TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD").by(ROOTS[0]).sign();
    assert_eq!(sites.send(0, &put, b"data").status, 200);
    assert_eq!(sites.s3(1, "GET", "/bucket/key", b"").text(), "data");
}

#[test]
fn the_status_adds_up_what_all_buckets_have_sent_received_and_queued() {
    let sites = with_bucket(2);
    assert_eq!(sites.s3(0, "PUT", "/other", b"").status, 200);
    sites.settle();
    for (site, key) in [(0, "/bucket/a"), (0, "/other/b"), (1, "/bucket/c")] {
        assert_eq!(sites.s3(site, "PUT", key, b"data").status, 200);
    }
    sites.settle();
    let metrics = || sites.call(0, "GET", "site-replication/status").document["Metrics"].take();
    let (online, peer) = (metrics(), deployment(&sites, 1));
    let link = &online["replMetrics"][&peer];
    assert_eq!([&link["replicatedCount"], &link["replicatedSize"]], [2, 8]);
    assert_eq!([&online["replicaCount"], &online["replicaSize"]], [1, 4]);
    assert_eq!(online["queued"]["curr"], json!({"count": 0, "bytes": 0}));
    assert!(link["latency"]["max"].as_u64() > Some(0), "{link}");

    sites.cut_off.replace([1].into());
    assert_eq!(sites.s3(0, "PUT", "/other/d", b"queued").status, 200);
    (0..2).for_each(|_| sites.settle());
    let offline = metrics();
    assert_eq!(offline["queued"]["curr"], json!({"count": 1, "bytes": 6}));
    assert!(offline["replMetrics"][&peer]["totalDowntime"].as_u64() > Some(0), "{offline}");
}
