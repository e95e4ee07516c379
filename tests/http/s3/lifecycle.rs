//! Lifecycle rules over HTTP. The clock begins on 24 May 2013.

use basalt_fixture::requests::{begin, complete, locked, put_part};
use basalt_fixture::world::{Response, World, etag, refused, world};
use basalt_s3::testing::NOW_MS;
use basalt_store::testing::TestStore;

const DAY: &str = "<Expiration><Days>1</Days></Expiration>";
const TAG: &str = "<Tag><Key>a</Key><Value>b</Value></Tag>";
const SIZE: &str = "<ObjectSizeGreaterThan>3</ObjectSizeGreaterThan>";
const DELETED: &str = "<DelMarkerExpiration><Days>2</Days></DelMarkerExpiration>";

fn document(rule: &str) -> Vec<u8> {
    let rule = format!("<Rule><ID>one</ID><Status>Enabled</Status>{rule}</Rule>");
    format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>").into_bytes()
}

fn set(world: &World, rule: &str) -> Response {
    world.ask("PUT", "/bucket?lifecycle", &[], &document(rule))
}

#[test]
fn rules_that_would_not_be_honoured_are_refused() {
    let transition = "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition>";
    let world = locked();
    refused(&set(&world, &format!("{DAY}{transition}")), 400, "InvalidStorageClass");
    refused(&set(&world, DELETED), 400, "InvalidArgument");
    let mixed = World::over(TestStore::new(1, NOW_MS.cast_signed()), false, |_| {});
    assert_eq!(mixed.ask("PUT", "/bucket", &[], b"").status, 200);
    refused(&set(&mixed, DAY), 503, "ServiceUnavailable");
    assert_eq!(mixed.ask("DELETE", "/bucket?lifecycle", &[], b"").status, 204);
}

#[test]
fn a_rule_that_expires_all_versions_prevents_enabling_object_lock() {
    let world = world();
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let lock = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    world.ask("PUT", "/bucket?versioning", &[], enabled);
    for (rule, status) in [(DELETED, 409), (DAY, 200)] {
        assert_eq!(set(&world, rule).status, 200);
        assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], lock).status, status);
    }
}

#[test]
fn responses_report_when_an_object_expires() {
    let (world, tagged) = (world(), [("x-amz-tagging", "a=b")]);
    assert_eq!(set(&world, &format!("<Filter>{TAG}</Filter>{DAY}")).status, 200);
    let id = begin(&world, "parts", &tagged);
    put_part(&world, "parts", &id, 1, b"data");
    for answer in [
        complete(&world, "parts", &id, &[(1, &etag(b"data"))]),
        world.ask("PUT", "/bucket/key", &tagged, b"data"),
        world.ask("PUT", "/bucket/copy", &[("x-amz-copy-source", "bucket/key")], b""),
        world.ask("GET", "/bucket/key", &[], b""),
        world.ask("HEAD", "/bucket/key", &[], b""),
    ] {
        let expected = r#"expiry-date="Sun, 26 May 2013 00:00:00 GMT", rule-id="one""#;
        assert_eq!(answer.header("x-amz-expiration"), expected);
    }
    let tells = |method, target| {
        world
            .ask(method, target, &[], b"")
            .headers
            .contains_key(basalt_s3::object::expiration::EXPIRATION)
    };
    assert!(!tells("PUT", "/bucket/untagged"));
    assert_eq!(world.ask("DELETE", "/bucket?lifecycle", &[], b"").status, 204);
    assert!(!tells("HEAD", "/bucket/key"));
}

#[test]
fn concurrently_set_bucket_configurations_are_all_kept() {
    let (world, rules) = (world(), document(DAY));
    let versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let mut requests = vec![("PUT", "/bucket?lifecycle", &[][..], &rules[..]); 2];
    requests.push(("PUT", "/bucket?versioning", &[], versioning));
    for answer in world.ask_together(&requests) {
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    for (_, target, ..) in requests {
        assert_eq!(world.ask("GET", target, &[], b"").element("Status"), "Enabled");
    }
}

#[test]
fn filters_come_back_as_they_were_spelled() {
    let world = world();
    for filter in [
        "",
        "<Prefix></Prefix>",
        "<Filter></Filter>",
        "<Filter><Prefix></Prefix></Filter>",
        "<Filter><And><Prefix>a</Prefix></And></Filter>",
        &format!("<Filter>{SIZE}</Filter>"),
        &format!("<Filter><And>{TAG}</And></Filter>"),
        &format!("<Filter><And><Prefix></Prefix>{SIZE}</And></Filter>"),
    ] {
        assert_eq!(set(&world, &format!("{filter}{DAY}")).status, 200);
        let answer = world.ask("GET", "/bucket?lifecycle", &[], b"");
        assert!(answer.text().contains(&format!("</Status>{filter}{DAY}")), "{}", answer.text());
    }
}

#[test]
fn the_minimum_size_for_transitions_comes_back() {
    let (world, name) = (world(), "x-amz-transition-default-minimum-object-size");
    let put =
        |headers: &[(&str, &str)]| world.ask("PUT", "/bucket?lifecycle", headers, &document(DAY));
    let get = || world.ask("GET", "/bucket?lifecycle", &[], b"");
    for value in ["varies_by_storage_class", "all_storage_classes_128K"] {
        assert_eq!(put(&[(name, value)]).header(name), value);
        assert_eq!(get().header(name), value);
    }
    refused(&put(&[(name, "other")]), 400, "InvalidArgument");
    put(&[]);
    assert_eq!(get().header(name), "varies_by_storage_class");
}
