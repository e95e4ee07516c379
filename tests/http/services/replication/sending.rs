//! What arrives at targets, and when.

use basalt_engine::sim::WallSkew;
use basalt_fixture::requests::{begin, complete, put_part};
use basalt_fixture::world::etag;
use basalt_jobs::{Jobs, LifecyclePass};
use basalt_s3::protocol::virtual_hosts::Domains;
use basalt_s3::testing::bytes;
use basalt_store::testing::WALL_START_MS;
use basalt_store::{BytesSource, CustomerKey, DAY_MS, Put, RequestedEncryption};
use basalt_transport::outbound::testing::response;

use super::*;

/// Of each request.
const ATTEMPTS: usize = 5;
pub(super) const TAGS: &[u8] =
    b"<Tagging><TagSet><Tag><Key>c</Key><Value>d e</Value></Tag></TagSet></Tagging>";
pub(super) const LOCK: &[u8] = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";

pub(super) fn set_clock(world: &World, ahead_ms: i64) {
    let offset_ms = NOW_MS as i64 - WALL_START_MS + ahead_ms;
    world.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
}

fn metrics(world: &World) -> Value {
    let answer = world.ask("GET", "/bucket?replication-metrics=2", &[], b"");
    serde_json::from_slice::<Value>(&answer.body).expect("JSON")["currStats"].take()
}

pub(super) fn queued(world: &World) -> Value {
    metrics(world)["queued"]["curr"]["count"].take()
}

#[test]
fn large_puts_many_headers_and_utf_8_arrive() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    sites.worlds.iter().for_each(|world| world.store.uploads().limit_single_payloads(80_000));
    replicate(here, 1, "");
    let names = basalt_fixture::requests::shortest_metadata_names();
    let mut headers: Vec<(&str, &str)> = names.iter().map(|name| (&**name, "v")).collect();
    headers.push(("content-disposition", "attachment; filename=\"Grüße  à\u{a0}tous.pdf\""));
    for (key, size) in [("small", 4), ("large", 400_000)] {
        put(here, key, &headers, &bytes(size));
    }
    start_sender(here);
    sites.pass(4);
    sites.worlds.iter().for_each(tidy);
    assert_eq!(versions(there), versions(here));
    for (key, size) in [("small", 4), ("large", 400_000)] {
        let replica = there.ask("GET", &format!("/bucket/{key}"), &[], b"");
        assert!(replica.body == bytes(size) && replica.header(STATUS) == "REPLICA", "{key}");
        assert!(headers.iter().all(|(name, value)| replica.header(name) == *value), "{key}");
    }
}

#[test]
fn every_kind_of_write_is_replicated_unchanged() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, MARKERS);
    let described =
        [("x-amz-meta-a", "b  c"), ("content-type", "a/b"), ("x-amz-tagging", "e=f%20g")];
    put(here, "a%20b%2B%C3%A9", &described, b"data");
    put(here, "empty", &[], b"");
    let covered = format!("long?versionId={}", put(here, "long", &[], &bytes(200_000)));
    put(here, "long", &[], &bytes(300_000));
    put(here, "copy", &[("x-amz-copy-source", "bucket/long")], b"");
    let (id, parts) = (begin(here, "parts", &described), [bytes(70_000), bytes(9)]);
    put_part(here, "parts", &id, 2, &parts[0]);
    put_part(here, "parts", &id, 5, &parts[1]);
    assert_eq!(
        complete(here, "parts", &id, &[(2, &etag(&parts[0])), (5, &etag(&parts[1]))]).status,
        200
    );
    assert_eq!(here.ask("DELETE", "/bucket/empty", &[], b"").status, 204);
    assert_eq!(status(here, "parts"), "PENDING");
    start_sender(here);
    sites.pass(4);
    sites.worlds.iter().for_each(tidy);
    assert_eq!(versions(there), versions(here));
    for key in ["a%20b%2B%C3%A9", "long", &covered, "copy", "parts"] {
        let [own, replica] =
            [here, there].map(|world| world.ask("GET", &format!("/bucket/{key}"), &[], b""));
        assert!(own.body == replica.body, "{key}");
        assert_eq!((own.header(STATUS), replica.header(STATUS)), ("COMPLETED", "REPLICA"));
        for name in ["x-amz-meta-a", "content-type", "x-amz-tagging-count"] {
            assert_eq!(own.header(name), replica.header(name), "{key}");
        }
    }
    assert_eq!(there.ask("GET", "/bucket/parts?tagging", &[], b"").element("Value"), "f g");
    assert_eq!((metrics(here)["replicationCount"].take(), queued(here)), (json!(6), json!(0)));
    put(there, "own", &[("x-amz-copy-source", "bucket/long")], b"");
    assert_eq!(status(there, "own"), "", "the copy of a replica is none");
}

#[test]
fn versions_wait_for_a_target_that_is_down_and_arrive_in_order() {
    let sites = Sites::new(3);
    let here = &sites.worlds[0];
    assert_eq!(set_rules(here, &[1, 2].map(|site| rule(here, site, MARKERS)).concat()).status, 200);
    sites.down.set(Some(1));
    let first = put(here, "key", &[], b"first");
    // A writer whose clock is behind.
    set_clock(here, -5000);
    here.ask("DELETE", "/bucket/key", &[], b"");
    put(here, "key", &[], b"last");
    start_sender(here);
    sites.pass(120);
    assert_eq!(versions(&sites.worlds[2]), versions(here), "one target does not wait for another");
    assert_eq!(sites.count("PUT http://2.test"), 2, "nor is it sent anything twice");
    assert_eq!(status(here, &format!("key?versionId={first}")), "FAILED");
    assert_eq!(status(here, "key"), "PENDING");
    let tries = sites.count("HEAD http://1.test").div_ceil(ATTEMPTS);
    assert!((3..12).contains(&tries), "{:?}", sites.heard);
    let listed = ask(here, ROOT, "GET", "list-remote-targets?bucket=bucket").document;
    let is_down = |target: &&Value| target["isOnline"] == false;
    let down: Vec<_> = listed
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_down)
        .map(|one| &one["endpoint"])
        .collect();
    assert_eq!(down, ["1.test"]);

    sites.down.set(None);
    sites.pass(130);
    assert_eq!(versions(&sites.worlds[1]), versions(here));
    assert_eq!((status(here, "key").as_str(), queued(here)), ("COMPLETED", json!(0)));
}

#[test]
#[ignore = "slow"]
fn a_backlog_of_several_pages_is_replicated_completely() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    for number in 0..300 {
        put(here, &number.to_string(), &[], b"");
    }
    sites.pass(1);
    assert_eq!(queued(here), 300);
    here.lose(0);
    start_sender(here);
    sites.pass(10);
    assert_eq!(versions(&sites.worlds[1]), versions(here));
}

#[test]
fn deletions_are_sent_only_where_the_rule_says_so() {
    let sites = Sites::new(3);
    let here = &sites.worlds[0];
    let rules = rule(here, 1, "") + &rule(here, 2, &[MARKERS, REMOVALS].concat());
    assert_eq!(set_rules(here, &rules).status, 200);
    start_sender(here);
    let ids = [put(here, "key", &[], b"first"), put(here, "key", &[], b"last")];
    sites.pass(3);
    let before = versions(here);
    sites.down.set(Some(2));
    here.ask("DELETE", "/bucket/key", &[], b"");
    assert_eq!(
        here.ask("DELETE", &format!("/bucket/key?versionId={}", ids[0]), &[], b"").status,
        204
    );
    sites.pass(3);
    sites.down.set(None);
    sites.pass(20);
    assert_eq!(versions(&sites.worlds[1]), before);
    assert_eq!(versions(&sites.worlds[2]), versions(here));
    assert_eq!(queued(here), 0);
}

#[test]
fn existing_objects_are_replicated_if_the_rule_enables_it_and_its_filter_matches() {
    let sites = Sites::new(3);
    let here = &sites.worlds[0];
    let tagged = [("x-amz-tagging", "a=b")];
    let ids = [put(here, "in/key", &tagged, b"first"), put(here, "in/key", &tagged, b"last")];
    put(here, "in/untagged", &[], b"data");
    put(here, "out", &tagged, b"data");
    let filter =
        "<Filter><And><Prefix>in/</Prefix><Tag><Key>a</Key><Value>b</Value></Tag></And></Filter>";
    let rules = rule(here, 1, "") + &rule(here, 2, &[filter, EXISTING].concat());
    start_sender(here);
    for _ in 0..2 {
        assert_eq!(set_rules(here, &rules).status, 200);
        sites.pass(5);
    }
    let listed = |site: usize| sites.worlds[site].ask("GET", "/bucket?versions", &[], b"");
    assert!(listed(1).elements("VersionId").is_empty());
    assert_eq!(listed(2).elements("VersionId"), [&ids[1], &ids[0]]);
    assert_eq!(sites.count("PUT"), 2);
    assert_eq!((status(here, "in/key"), status(here, "out")), ("COMPLETED".into(), String::new()));
}

#[test]
fn tags_and_legal_holds_replicate_both_ways_without_a_loop() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let changes = "<SourceSelectionCriteria><ReplicaModifications><Status>Enabled</Status>\
        </ReplicaModifications></SourceSelectionCriteria>";
    for world in [here, there] {
        assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], LOCK).status, 200);
    }
    for (world, site) in [(here, 1), (there, 0)] {
        replicate(world, site, &[MARKERS, REMOVALS, EXISTING, changes].concat());
        start_sender(world);
    }
    let id = put(here, "key", &[("x-amz-object-lock-legal-hold", "ON")], b"data");
    sites.pass(10);
    assert_eq!(there.ask("GET", "/bucket/key?legal-hold", &[], b"").element("Status"), "ON");
    assert_eq!(there.ask("PUT", "/bucket/key?tagging", &[], TAGS).status, 200);
    sites.pass(10);
    assert_eq!(here.ask("GET", "/bucket/key?tagging", &[], b"").element("Value"), "d e");
    here.ask("PUT", "/bucket/key?legal-hold", &[], b"<LegalHold><Status>OFF</Status></LegalHold>");
    there.ask("DELETE", "/bucket/key", &[], b"");
    sites.pass(10);
    assert_eq!(versions(there), versions(here));
    let version = format!("key?versionId={id}");
    assert_eq!([here, there].map(|world| status(world, &version)), ["COMPLETED", "REPLICA"]);
    assert_eq!(there.ask("DELETE", &format!("/bucket/{version}"), &[], b"").status, 204);
    sites.pass(10);
    assert!(!versions(here).contains(&id));
    sites.heard.take();
    sites.pass(70);
    assert_eq!((sites.count(""), queued(here), queued(there)), (0, json!(0), json!(0)));
}

#[test]
fn a_target_keeps_a_legal_hold_of_its_own() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    for world in [here, there] {
        assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], LOCK).status, 200);
    }
    replicate(here, 1, REMOVALS);
    start_sender(here);
    let id = begin(here, "key", &[]);
    put_part(here, "key", &id, 1, b"data");
    let completed = complete(here, "key", &id, &[(1, &etag(b"data"))]);
    sites.pass(3);
    there.ask("PUT", "/bucket/key?legal-hold", &[], b"<LegalHold><Status>ON</Status></LegalHold>");
    here.ask("PUT", "/bucket/key?tagging", &[], TAGS);
    sites.pass(3);
    let version = format!("/bucket/key?versionId={}", completed.header("x-amz-version-id"));
    assert_eq!(here.ask("DELETE", &version, &[], b"").status, 204);
    sites.pass(3);
    assert_eq!(there.ask("GET", "/bucket/key?tagging", &[], b"").element("Value"), "d e");
    assert_eq!(queued(here), 1, "its removal is owed");
}

#[test]
fn a_change_made_while_a_version_is_sent_stays_pending() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    put(here, "key", &[], b"data");
    let store = here.store.clone();
    let left = here.simulation.block_on(&here.runtime, async move {
        let (bucket, key) = (store.buckets().get("bucket").await?, "key".into());
        let debt = store.replication().pending_versions(&bucket, &key).await?.remove(0);
        store
            .objects()
            .set_tags("bucket", &key, None, &vec![("a".to_owned(), "b".to_owned())])
            .await?;
        store
            .replication()
            .record_replication((&bucket, &key), &debt, (&debt.pending, &Default::default()), false)
            .await?;
        store.replication().pending_versions(&bucket, &key).await
    });
    assert_eq!(left.map(|debts| debts.len()), Ok(1));
}

#[test]
fn lifecycle_rules_skip_versions_pending_replication() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let rules = b"<LifecycleConfiguration><Rule><Status>Enabled</Status><NoncurrentVersionExpiration>\
        <NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    assert_eq!(here.ask("PUT", "/bucket?lifecycle", &[], rules).status, 200);
    let expire = || {
        let store = here.store.clone();
        set_clock(here, 3 * DAY_MS as i64);
        here.simulation.block_on(&here.runtime, async move {
            let mut pass = LifecyclePass::begin(&store.lifecycle(), "bucket")
                .await
                .expect("all is well")
                .expect("it has rules");
            while !pass.step(&async |_, _| {}).await.expect("all is well").is_last {}
        });
        set_clock(here, 0);
        here.ask("GET", "/bucket?versions", &[], b"").elements("VersionId").len()
    };
    put(here, "key", &[], b"before the rule");
    replicate(here, 1, &[EXISTING, REMOVALS].concat());
    put(here, "key", &[], b"owed");
    put(here, "key", &[], b"current");
    assert_eq!(expire(), 3);
    sites.down.set(Some(1));
    start_sender(here);
    sites.pass(3);
    assert_eq!(expire(), 3);
    sites.down.set(None);
    sites.pass(20);
    assert_eq!(here.ask("PUT", "/bucket?replication-reset", &[], b"").status, 200);
    assert_eq!(expire(), 3, "the resync has yet to mark them");
    sites.pass(20);
    assert_eq!(expire(), 1);
    sites.pass(3);
    assert_eq!(there.ask("GET", "/bucket?versions", &[], b"").elements("VersionId").len(), 3);
}

#[test]
fn a_restored_version_stays_though_its_removal_is_pending_for_a_third_site() {
    let sites = Sites::new(3);
    let (source, here) = (&sites.worlds[0], &sites.worlds[1]);
    refused(&set_rules(here, &rule(here, 2, "<ID>site-repl-own</ID>")), 400, "InvalidRequest");
    replicate(here, 2, REMOVALS);
    replicate(source, 1, EXISTING);
    sites.down.set(Some(2));
    put(source, "key", &[], b"data");
    sites.worlds[..2].iter().for_each(start_sender);
    sites.pass(5);
    let id = here.ask("HEAD", "/bucket/key", &[], b"").header("x-amz-version-id").to_owned();
    assert_eq!(here.ask("DELETE", &format!("/bucket/key?versionId={id}"), &[], b"").status, 204);
    assert_eq!(source.ask("DELETE", "/bucket?replication", &[], b"").status, 200);
    let arn = set_target(source, 1, &Value::Null).document;
    let removal =
        format!("remove-remote-target?bucket=bucket&arn={}", arn.as_str().expect("an ARN"));
    ask(source, ROOT, "DELETE", &removal).is_done();
    replicate(source, 1, EXISTING);
    sites.pass(130);
    assert_eq!(here.ask("GET", "/bucket/key", &[], b"").text(), "data");
}

#[test]
#[ignore = "slow"]
fn existing_objects_are_replicated_if_an_interrupted_request_has_stored_the_rule() {
    let mut outcomes = Vec::new();
    while outcomes.last().is_none_or(|(status, _)| *status != 200) {
        let sites = Sites::new(2);
        let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
        put(here, "key", &[], b"before the rule");
        let rules = rule(here, 1, EXISTING);
        let document = format!("<ReplicationConfiguration>{rules}</ReplicationConfiguration>");
        let after = Duration::from_micros(500) * outcomes.len() as u32;
        let answer = here.ask_and_lose("PUT", "/bucket?replication", document.as_bytes(), after);
        start_sender(here);
        sites.pass(3);
        let has_rules = here.ask("GET", "/bucket?replication", &[], b"").status == 200;
        sites.pass(10);
        assert_eq!(versions(there).contains("<Key>"), has_rules, "{after:?}");
        outcomes.push((answer.status, has_rules));
    }
    assert!(outcomes.contains(&(503, true)), "{outcomes:?}");
}

#[test]
fn pending_replication_waits_under_a_disabled_rule_and_ends_with_it() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    let rules = rule(here, 1, "");
    assert_eq!(set_rules(here, &rules).status, 200);
    put(here, "key", &[], b"data");
    assert_eq!(set_rules(here, &rules.replace("Enabled", "Disabled")).status, 200);
    start_sender(here);
    sites.pass(3);
    assert_eq!(status(here, "key"), "PENDING");
    assert_eq!(here.ask("DELETE", "/bucket?replication", &[], b"").status, 200);
    sites.pass(10);
    assert_eq!((status(here, "key").as_str(), sites.count("HEAD")), ("", 0));
}

#[test]
fn encrypted_objects_are_replicated_encrypted_or_not_at_all() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let master_key = |byte| WrappingKeys::new([byte; 32], Vec::new()).named("key");
    let (asked, body) = (("x-amz-server-side-encryption", "AES256"), bytes(70_000));
    here.store.keyring().wrap_with(master_key(1));
    replicate(here, 1, "");
    put(here, "whole", &[asked], &body);
    let id = begin(here, "parts", &[asked]);
    put_part(here, "parts", &id, 1, &body);
    assert_eq!(complete(here, "parts", &id, &[(1, &etag(&body))]).status, 200);
    let store = here
        .server()
        .store()
        .with_encryption(Some(RequestedEncryption::Customer(CustomerKey([3; 32]))));
    here.simulation.block_on(&here.runtime, async move {
        let (class, metadata, tags, condition) = Default::default();
        let (bucket, key) = ("bucket".to_owned(), "of a customer".into());
        let put = Put { bucket, key, size: 4, class, metadata, tags, condition };
        store.objects().put(put, &mut BytesSource::new("data".into())).await.expect("all is well");
    });
    start_sender(here);
    sites.pass(10);
    assert_eq!((status(here, "whole"), status(here, "parts")), ("FAILED".into(), "FAILED".into()));
    assert!(!versions(there).contains("<Key>"), "it has no master key");

    there.store.keyring().wrap_with(master_key(2));
    sites.pass(200);
    for key in ["whole", "parts"] {
        let replica = there.ask("GET", &format!("/bucket/{key}"), &[], b"");
        assert!(replica.header(asked.0) == asked.1 && replica.body == body, "{key}");
    }
    assert_eq!((queued(here), versions(there).matches("<Key>").count()), (json!(0), 2));
}

#[test]
fn every_request_of_an_upload_survives_a_slow_down() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, "");
    let (others, is_slow) = (Rc::downgrade(&sites), Cell::new(false));
    here.connect_to(move |errand| match !is_slow.replace(!is_slow.get()) {
        true => Some(response(503, &[], "<Error><Code>SlowDown</Code></Error>")),
        false => others.upgrade()?.answer(errand),
    });
    let body = bytes(200_000);
    put(here, "key", &[], &body);
    let id = begin(here, "key", &[]);
    put_part(here, "key", &id, 1, &body);
    assert_eq!(complete(here, "key", &id, &[(1, &etag(&body))]).status, 200);
    start_sender(here);
    sites.pass(6);
    assert_eq!(versions(there), versions(here));
    assert_eq!(sites.count("PUT http://1.test"), 2);
}

#[test]
fn a_target_with_path_off_is_addressed_and_signed_in_virtual_host_style() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let hosting =
        there.beside_with(|settings| settings.domains = Domains::parse("1.test").unwrap());
    here.connect_to(move |errand| {
        assert_eq!(errand.to.host(), Some("bucket.1.test"));
        deliver(&hosting, errand)
    });
    let response = set_target(here, 1, &json!({"path": "off"}));
    let arn = response.document.as_str().unwrap_or_else(|| panic!("{response:?}"));
    let rule = format!(
        "<Rule><Status>Enabled</Status><Destination><Bucket>{arn}</Bucket></Destination></Rule>"
    );
    assert_eq!(set_rules(here, &rule).status, 200);
    put(here, "a%20b/c", &[], b"data");
    start_sender(here);
    sites.pass(4);
    assert_eq!(versions(there), versions(here));
    let listed = ask(here, ROOT, "GET", "list-remote-targets?bucket=bucket").document;
    assert_eq!(listed[0]["path"], "off");
    for unusable in [json!({"path": "maybe"}), json!({"path": "off", "endpoint": "192.0.2.1:9000"})]
    {
        set_target(here, 1, &unusable).is(400, "XMinioAdminInvalidArgument");
    }
}

#[test]
fn the_region_of_a_target_is_learned() {
    let location_reply = |location: &str| {
        response(200, &[], &format!("<LocationConstraint>{location}</LocationConstraint>"))
    };
    for (location, region) in [
        (location_reply("EU"), "eu-west-1"),
        (location_reply("EU"), "EU"),
        (response(403, &[], ""), "ap-south-1"),
    ] {
        let here = versioned(1);
        here.connect_to(move |errand| {
            let signature = errand.headers["authorization"].to_str().unwrap();
            Some(match errand.to.query() {
                Some("location=") => location.clone(),
                _ if signature.contains(&format!("/{region}/s3/")) => {
                    response(200, &[], std::str::from_utf8(ENABLED).unwrap())
                }
                _ if region == "eu-west-1" => response(400, &[], ""),
                _ => response(400, &[("x-amz-bucket-region", region)], ""),
            })
        });
        set_target(&here, 1, &Value::Null);
        let listed = ask(&here, ROOT, "GET", "list-remote-targets?bucket=bucket").document;
        assert_eq!(listed[0]["region"], region);
    }
}

#[test]
fn a_target_that_rejects_transfers_reports_the_error_until_one_succeeds() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    here.connect_to(|_| {
        let (status, headers) = (http::StatusCode::FORBIDDEN, http::HeaderMap::new());
        Some(basalt_transport::outbound::Response { status, headers, body: Vec::new().into() })
    });
    put(here, "key", &[], b"data");
    start_sender(here);
    sites.pass(10);
    let listed = || ask(here, ROOT, "GET", "list-remote-targets?bucket=bucket").document;
    assert!(listed()[0]["lastError"].as_str().unwrap().contains("403"));
    sites.connect(here);
    sites.pass(130);
    assert_eq!(listed()[0]["lastError"], Value::Null);
}
