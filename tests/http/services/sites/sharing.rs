//! Tests what is replicated to all sites, and that an item missing on one site is not lost.

use std::time::Duration;

use basalt_engine::seam::Clock;
use serde_json::json;

use super::{ANN, KEY, ROOTS, Sites};

const PUBLIC: &[u8] =
    br#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
    "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}]}"#;
const TAGS: &[u8] = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";

#[test]
fn buckets_their_settings_and_their_versions_replicate_from_any_site() {
    let sites = Sites::new(3);
    assert_eq!(sites.s3(1, "PUT", "/before", b"").status, 200);
    assert_eq!(sites.s3(1, "PUT", "/before/old", b"old").status, 200);
    sites.add(0, &[0, 1, 2]).is_done();
    let lock = [("x-amz-bucket-object-lock-enabled", "true")];
    assert_eq!(sites.worlds[2].ask_as(ROOTS[2], "PUT", "/bucket", &lock, b"").status, 200);
    let first = sites.s3(2, "PUT", "/bucket/key", b"first").header("x-amz-version-id").to_owned();
    sites.settle();
    assert_eq!(sites.s3(0, "PUT", "/bucket?policy", PUBLIC).status, 204);
    assert!(sites.s3(1, "PUT", "/bucket?tagging", TAGS).status < 300);
    let quota = br#"{"size": 5000000, "quotatype": "hard"}"#;
    sites.call_as(2, ROOTS[2], ("PUT", "set-bucket-quota?bucket=bucket"), quota).is_done();
    assert_eq!(sites.s3(0, "PUT", "/bucket/key", b"second").status, 200);
    assert_eq!(sites.s3(1, "DELETE", &format!("/bucket/key?versionId={first}"), b"").status, 204);
    assert_eq!(sites.s3(1, "DELETE", "/bucket/marked", b"").status, 204);
    sites.settle();
    let versions = sites.s3(0, "GET", "/bucket?versions", b"");
    assert_eq!(versions.elements("Key"), ["key", "marked"]);
    for (site, world) in sites.worlds.iter().enumerate() {
        assert_eq!(sites.s3(site, "GET", "/before/old", b"").text(), "old");
        assert_eq!(sites.s3(site, "GET", "/bucket?versions", b"").text(), versions.text());
        assert_eq!(world.ask_unsigned("GET", "/bucket/key", &[], b"").text(), "second");
        assert_eq!(sites.s3(site, "GET", "/bucket?tagging", b"").element("Value"), "b");
        assert_eq!(sites.s3(site, "GET", "/bucket?object-lock", b"").status, 200);
        let quota = sites.call(site, "GET", "get-bucket-quota?bucket=bucket");
        assert_eq!(quota.document["size"], 5_000_000);
    }
    sites.apart(|| {
        assert_eq!(sites.s3(2, "DELETE", "/bucket?policy", b"").status, 204);
        sites.settle();
        assert_eq!(sites.s3(1, "PUT", "/bucket?policy", &[PUBLIC, b" "].concat()).status, 204);
    });
    for world in &sites.worlds {
        assert_eq!(world.ask_unsigned("GET", "/bucket/key", &[], b"").status, 403);
    }
}

#[test]
fn identity_changes_replicate_from_any_site_and_idle_sites_send_only_summaries() {
    let sites = Sites::joined(3);
    sites.put_user(0, ANN);
    let policy = br#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}"#;
    sites.call_as(1, ROOTS[1], ("PUT", "add-canned-policy?name=all"), policy).is_done();
    sites.settle();
    let members = br#"{"group": "staff", "members": ["ann"]}"#;
    sites.call_as(2, ROOTS[2], ("PUT", "update-group-members"), members).is_done();
    let attach = json!({"policies": ["all"], "group": "staff"});
    sites.call_sealed(2, ("POST", "idp/builtin/policy/attach"), &attach).is_done();
    sites.put_key(1, "ann", KEY);
    sites.settle();
    assert_eq!([ANN, KEY].map(|who| sites.let_in(who)), [[true; 3]; 2]);
    sites.call(2, "DELETE", "delete-service-account?accessKey=key-of-ann").is_done();
    sites.settle();
    assert_eq!([ANN, KEY].map(|who| sites.let_in(who)), [[true; 3], [false; 3]]);
    sites.call(0, "PUT", "set-group-status?group=staff&status=disabled").is_done();
    sites.settle();
    assert_eq!(sites.let_in(ANN), [false; 3]);

    let revisions = || -> Vec<_> {
        let of = |world: &basalt_fixture::world::World| {
            let identities = world.server().identities().clone();
            world.simulation.block_on(&world.runtime, async move { identities.revision().await })
        };
        sites.worlds.iter().map(of).collect()
    };
    let before = revisions();
    sites.heard.take();
    sites.settle();
    let lengths = sites.heard.take().into_iter().map(|(asked, reply)| (asked.len(), reply.len()));
    assert_eq!(lengths.collect::<std::collections::BTreeSet<_>>().len(), 1);
    assert_eq!(revisions(), before);
}

#[test]
fn a_bucket_is_deleted_on_all_sites_if_empty_and_recreated_if_one_has_objects() {
    let sites = Sites::joined(2);
    for bucket in ["/emptied", "/filled"] {
        assert_eq!(sites.s3(0, "PUT", bucket, b"").status, 200);
    }
    let id = sites.s3(0, "PUT", "/emptied/key", b"").header("x-amz-version-id").to_owned();
    assert!(!id.is_empty(), "a new bucket keeps versions at once");
    sites.settle();
    sites.apart(|| {
        assert_eq!(sites.s3(0, "DELETE", &format!("/emptied/key?versionId={id}"), b"").status, 204);
        assert_eq!(sites.s3(0, "DELETE", "/emptied", b"").status, 409);
        assert_eq!(sites.s3(0, "DELETE", "/filled", b"").status, 204);
        assert_eq!(sites.s3(1, "PUT", "/filled/key", b"data").status, 200);
    });
    sites.settle();
    assert_eq!(sites.s3(0, "DELETE", "/emptied", b"").status, 204);
    sites.settle();
    for site in 0..2 {
        assert_eq!(sites.s3(site, "GET", "/", b"").elements("Name"), ["filled"]);
        assert_eq!(sites.s3(site, "GET", "/filled/key", b"").text(), "data");
    }
}

#[test]
fn an_empty_or_new_site_deletes_nothing_from_the_others() {
    let mut sites = Sites::joined(3);
    sites.put_writer(0, ANN);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    sites.settle();
    assert_eq!(sites.s3(2, "PUT", "/bucket/key", b"data").status, 200);
    sites.settle();
    sites.worlds[2] = sites.start(2, 77);
    // Its clock catches up.
    let behind_ms = sites.worlds[0].runtime.wall().0 - sites.worlds[2].runtime.wall().0;
    sites.worlds[2].simulation.run_for(Duration::from_millis(behind_ms));
    let namesake = ("ann", "of-the-newcomer");
    sites.put_user(2, namesake);
    sites.put_key(2, "ann", KEY);
    sites.settle();
    assert_eq!(sites.let_in(ANN), [true, true, false]);
    assert_eq!(sites.remove(0, &json!({"sites": ["s2"]})).document["status"], "Partial");
    sites.add(2, &[2, 1, 0]).is_done();
    sites.settle();
    sites.settle();
    let let_in = [ANN, namesake, KEY].map(|who| sites.let_in(who));
    assert_eq!(let_in, [[true; 3], [false; 3], [false; 3]]);
    assert!((0..3).all(|site| sites.s3(site, "GET", "/bucket/key", b"").text() == "data"));
}

#[test]
fn a_site_restored_from_a_backup_catches_up_and_revives_no_removed_user() {
    let sites = Sites::joined(2);
    let bob = ("bob", "secret-of-bob");
    sites.put_writer(0, ANN);
    sites.settle();
    let world = &sites.worlds[1];
    let folders = ["user/", "site-ledger/", "site-summary/"];
    let store = world.store.clone();
    let backup = world.simulation.block_on(&world.runtime, async move {
        let mut backup = Vec::new();
        for folder in folders {
            backup.push(store.values().list(folder).await.expect("all is well"));
        }
        backup
    });
    sites.call(1, "DELETE", "remove-user?accessKey=ann").is_done();
    sites.put_writer(1, bob);
    sites.settle();
    // Its keeper begins anew, as after a start.
    sites.is_stopped[1].set(true);
    sites.settle();
    let (store, identities) = (world.store.clone(), world.server().identities().clone());
    world.simulation.block_on(&world.runtime, async move {
        for (folder, kept) in folders.into_iter().zip(backup) {
            let present = store.values().list(folder).await.expect("all is well");
            let gone = present.into_iter().map(|(name, _)| (name, None));
            for (name, bytes) in gone.chain(kept.into_iter().map(|(name, one)| (name, Some(one)))) {
                let before =
                    store.values().get_for_update(&format!("{folder}{name}")).await.expect("read");
                store.values().update(before, bytes).await.expect("nobody else");
            }
        }
        identities.publish().await.expect("all is well");
    });
    assert_eq!([ANN, bob].map(|who| sites.let_in(who)), [[false, true], [true, false]]);
    sites.is_stopped[1].set(false);
    sites.settle();
    assert_eq!([ANN, bob].map(|who| sites.let_in(who)), [[false; 2], [true; 2]]);
}

#[test]
fn a_public_bucket_that_another_site_restores_is_no_longer_public() {
    let sites = Sites::joined(2);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    assert_eq!(sites.s3(0, "PUT", "/bucket?policy", PUBLIC).status, 204);
    sites.settle();
    sites.apart(|| {
        assert_eq!(sites.s3(0, "DELETE", "/bucket", b"").status, 204);
        assert_eq!(sites.s3(1, "PUT", "/bucket/key", b"data").status, 200);
    });
    sites.settle();
    for (site, world) in sites.worlds.iter().enumerate() {
        assert_eq!(sites.s3(site, "GET", "/bucket/key", b"").text(), "data");
        assert_eq!(world.ask_unsigned("GET", "/bucket/key", &[], b"").status, 403);
    }
    let target = json!({"endpoint": "other.test", "targetbucket": "bucket", "type": "replication"});
    let set = ("PUT", "set-remote-target?bucket=bucket&update=true");
    sites.call_sealed(0, set, &target).is(400, "InvalidRequest");
}
