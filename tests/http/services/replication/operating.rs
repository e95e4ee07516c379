//! Resync, a change of address, the backlog, synchronous targets, statistics, and the checksums of replicas.

use basalt_engine::seam::Clock;
use basalt_fixture::requests::{begin, put_part};
use basalt_fixture::world::crc32;
use futures_util::StreamExt;

use super::scale::{ROUND_TRIP, delay};
use super::*;

fn document(world: &World, method: &'static str, query: &str) -> Value {
    let response = world.ask(method, &format!("/bucket?{query}"), &[], b"");
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_slice(&response.body).expect("JSON")
}

fn resync_status(world: &World) -> Value {
    let resync = &document(world, "GET", "replication-reset-status")["target"][0];
    json!([resync["resyncStatus"], resync["replicationCount"], resync["failedReplicationCount"]])
}

fn target(world: &World) -> Value {
    ask(world, ROOT, "GET", "list-remote-targets?bucket=bucket").document[0].take()
}

#[test]
fn a_resync_restores_versions_and_replicas_and_ends_when_they_have_arrived() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    for (world, site) in [(here, 1), (there, 0)] {
        replicate(world, site, &[MARKERS, EXISTING].concat());
        start_sender(world);
    }
    let lost = [("own", here), ("replica", there)]
        .map(|(key, world)| (key, put(world, key, &[], b"data")));
    put(here, "kept", &[], b"data");
    here.ask("DELETE", "/bucket/kept", &[], b"");
    sites.pass(10);
    for (key, id) in lost {
        assert_eq!(
            there.ask("DELETE", &format!("/bucket/{key}?versionId={id}"), &[], b"").status,
            204
        );
    }
    refused(&here.ask_as(CAROL, "PUT", "/bucket?replication-reset", &[], b""), 403, "AccessDenied");
    refused(
        &here.ask("PUT", "/bucket?replication-reset&arn=other", &[], b""),
        404,
        "XMinioAdminRemoteTargetNotFoundError",
    );
    refused(
        &here.ask("PUT", "/bucket?replication-reset&older-than=old", &[], b""),
        400,
        "InvalidArgument",
    );
    document(here, "PUT", "replication-reset&older-than=1ns");
    sites.pass(8);
    assert_eq!(resync_status(here), json!(["Completed", 0, 0]), "nothing is a day old");

    sites.down.set(Some(1));
    assert_eq!(document(here, "PUT", "replication-reset&reset-id=a")["target"][0]["resetid"], "a");
    sites.pass(15);
    assert_eq!(
        (resync_status(here)[0].as_str(), status(here, "own").as_str()),
        (Some("Ongoing"), "FAILED")
    );
    sites.down.set(None);
    sites.heard.take();
    sites.pass(30);
    assert_eq!(resync_status(here), json!(["Completed", 4, 0]));
    assert_eq!(versions(there), versions(here));
    assert_eq!(
        ["PUT", "DELETE"].map(|method| sites.count(&format!("{method} http://1.test/bucket/kept"))),
        [1, 1]
    );
}

#[test]
fn a_target_at_a_new_address_gets_completed_versions_and_those_in_flight() {
    let sites = Sites::new(3);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    put(here, "completed", &[], b"data");
    start_sender(here);
    sites.pass(2);
    delay(&sites, here, |request| {
        Duration::from_secs(if request.to.host() == Some("1.test") { 15 } else { 0 })
    });
    put(here, "in-flight", &[], b"data");
    sites.pass(2);
    let mut moved = target(here);
    (moved["endpoint"], moved["credentials"]["secretKey"]) = ("2.test".into(), SECRET.into());
    put_sealed(here, ROOT, ("PUT", "set-remote-target?bucket=bucket&update=true"), &moved)
        .is_done();
    sites.pass(20);
    assert_eq!(versions(&sites.worlds[2]), versions(here));
    assert_eq!(resync_status(here), json!(["Completed", 2, 0]));
}

#[test]
fn a_write_waits_for_a_synchronous_target_unless_it_is_offline() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, MARKERS);
    set_target(here, 1, &json!({ "replicationSync": true })).is_done();
    assert_eq!(target(here)["replicationSync"], true);
    delay(&sites, here, |_| ROUND_TRIP);
    start_sender(here);
    let write = |method| {
        let began = here.runtime.now();
        assert!(here.ask(method, "/bucket/key", &[], b"").status < 300);
        here.runtime.now().since(began)
    };
    write("PUT");
    assert_eq!(versions(there), versions(here));
    sites.pass(5);
    assert!(write("DELETE") < 2 * ROUND_TRIP);
    assert_eq!(versions(there), versions(here));
    sites.down.set(Some(1));
    assert!(write("PUT") < Duration::from_secs(5));
    sites.pass(4);
    assert!(write("PUT") < ROUND_TRIP);
}

#[test]
fn the_backlog_and_the_statistics_show_what_is_pending_and_what_was_sent() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, REMOVALS);
    let ids = ["a/key", "a/key", "a/removed", "b"].map(|key| put(here, key, &[], &[0; 10_000]));
    here.ask("DELETE", &format!("/bucket/a/removed?versionId={}", ids[2]), &[], b"");
    sites.pass(1);
    let replicator = here.server().replicator();
    let pages: Vec<_> = here.simulation.block_on(&here.runtime, async move {
        let bucket = replicator.store.buckets().get("bucket").await.unwrap();
        replicator.list_backlog(bucket, "a/", None).await.unwrap().collect().await
    });
    let lines = String::from_utf8(pages.concat()).unwrap();
    let listed =
        lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["versionId"].take());
    assert_eq!(listed.collect::<Vec<_>>(), ids[..3]);
    ask(here, CAROL, "GET", "replication/mrf?bucket=bucket").is(403, "AccessDenied");
    ask(here, ROOT, "POST", "replication/diff?bucket=absent").is(404, "NoSuchBucket");

    let node = || document(here, "GET", "replication-metrics=2")["queueStats"]["nodes"][0].take();
    assert_eq!(node()["queueStats"]["curr"], json!({ "count": 4, "bytes": 30_000 }));
    set_target(here, 1, &json!({ "bandwidthlimit": 5000 })).is_done();
    delay(&sites, here, |_| ROUND_TRIP);
    start_sender(here);
    sites.pass(3);
    let rate = node()["transferSummary"]["Total"]["currRate"].as_u64().unwrap();
    assert!((4800..5200).contains(&rate), "{rate}");
    assert_eq!(node()["transferSummary"]["Small"]["currRate"], rate);
    assert_eq!(node()["activeWorkers"]["curr"], 2);
    assert_eq!(target(here)["latency"]["curr"].as_u64().unwrap() / 1_000_000, 80);
    sites.pass(8);
    assert_eq!(node()["transferSummary"]["Total"]["currRate"], 0);
    assert_eq!(
        here.counts().replication_targets[0].statistics.sent,
        there.counts().received_replicas["bucket"]
    );
    assert_eq!(document(here, "GET", "replication-metrics")["completedReplicationSize"], 30_000);
    replicate(there, 0, "");
    let metrics = document(there, "GET", "replication-metrics");
    assert_eq!([&metrics["replicaCount"], &metrics["replicaSize"]], [3, 30_000]);
}

#[test]
fn a_replica_has_the_checksum_and_the_kind_of_encryption_of_its_original() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    for (world, name) in [(here, "one"), (there, "other")] {
        world.store.keyring().wrap_with(WrappingKeys::new([1; 32], Vec::new()).named(name));
    }
    replicate(here, 1, "");
    let (kms, sum) = (("x-amz-server-side-encryption", "aws:kms"), crc32(b"data"));
    let context = ("x-amz-server-side-encryption-context", "eyJhIjoiYiJ9");
    put(here, "whole", &[kms, context, ("x-amz-checksum-crc32", &sum)], b"data");
    for kind in ["COMPOSITE", "FULL_OBJECT"] {
        let id = begin(
            here,
            kind,
            &[kms, context, ("x-amz-checksum-algorithm", "CRC32"), ("x-amz-checksum-type", kind)],
        );
        let etag = put_part(here, kind, &id, 1, b"data").header("etag").to_owned();
        let parts = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag>\
             <ChecksumCRC32>{sum}</ChecksumCRC32></Part></CompleteMultipartUpload>"
        );
        assert_eq!(
            here.ask("POST", &format!("/bucket/{kind}?uploadId={id}"), &[], parts.as_bytes())
                .status,
            200
        );
    }
    start_sender(here);
    sites.pass(3);
    for key in ["whole", "COMPOSITE", "FULL_OBJECT"] {
        let [original, replica] = [here, there].map(|world| {
            world.ask("HEAD", &format!("/bucket/{key}"), &[("x-amz-checksum-mode", "ENABLED")], b"")
        });
        for name in [kms.0, context.0, "x-amz-checksum-crc32", "x-amz-checksum-type"] {
            assert_ne!(original.header(name), "", "{key} {name}");
            assert_eq!(original.header(name), replica.header(name), "{key} {name}");
        }
    }
}

#[test]
fn a_changed_replica_returns_to_a_target_that_lacks_it_only_if_it_is_protected() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let lock = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    let changes = "<SourceSelectionCriteria><ReplicaModifications><Status>Enabled</Status>\
        </ReplicaModifications></SourceSelectionCriteria>";
    for world in [here, there] {
        assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], lock).status, 200);
    }
    replicate(here, 1, "");
    replicate(there, 0, changes);
    sites.worlds.iter().for_each(start_sender);
    for (hold, expected) in [("OFF", ""), ("ON", "REPLICA")] {
        let id = put(here, hold, &[], b"data");
        sites.pass(3);
        assert_eq!(
            here.ask("DELETE", &format!("/bucket/{hold}?versionId={id}"), &[], b"").status,
            204
        );
        let document = format!("<LegalHold><Status>{hold}</Status></LegalHold>");
        assert_eq!(
            there
                .ask("PUT", &format!("/bucket/{hold}?legal-hold"), &[], document.as_bytes())
                .status,
            200
        );
        sites.pass(3);
        assert_eq!(status(here, hold), expected);
    }
}
