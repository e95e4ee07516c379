//! Object lock over HTTP. The clock begins on 24 May 2013.

use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{WITH_LOCK, begin, complete, content_md5, locked, put_part};
use basalt_fixture::world::{Response, World, etag, refused, world};
use basalt_s3::testing::tarballs::tar;
use basalt_s3::testing::{ALICE, NOW_MS};
use basalt_store::testing::TestStore;

const BYPASS: (&str, &str) = (basalt_s3::object::lock::BYPASS, "true");
const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: (&str, &str) = ("x-amz-object-lock-retain-until-date", "2013-06-03T00:00:00.000Z");
const HOLD: (&str, &str) = ("x-amz-object-lock-legal-hold", "ON");

pub(crate) fn set_default(world: &World, period: &str) -> Response {
    let document = format!(
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
         <Mode>GOVERNANCE</Mode>{period}</DefaultRetention></Rule></ObjectLockConfiguration>"
    );
    world.ask("PUT", "/bucket?object-lock", &[], document.as_bytes())
}

fn put(world: &World, headers: &[(&str, &str)]) -> String {
    world.ask("PUT", "/bucket/key", headers, b"data").header("x-amz-version-id").to_owned()
}

fn allow(world: &World, actions: &str, condition: &str) {
    let policy = format!(
        r#"{{"Version": "2012-10-17", "Statement": {{"Effect": "Allow", "Principal": "*",
        "Action": [{actions}], "Resource": "arn:aws:s3:::bucket/*"{condition}}}}}"#
    );
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
}

#[test]
fn every_kind_of_write_gets_the_requested_lock_or_the_default_retention() {
    let world = locked();
    put(&world, &[HOLD]);
    assert_eq!(set_default(&world, "<Years>1</Years>").status, 200);
    assert_eq!(world.ask("GET", "/bucket?object-lock", &[], b"").element("Years"), "1");
    for (headers, mode, day) in [
        (&[][..], "GOVERNANCE", "2014-05-25"),
        (&[HOLD], "GOVERNANCE", "2014-05-25"),
        (&[(MODE, "COMPLIANCE"), UNTIL], "COMPLIANCE", "2013-06-03"),
    ] {
        let with = |header| [headers, &[header]].concat();
        world.ask("PUT", "/bucket/put", headers, b"data");
        world.ask("PUT", "/bucket/copy", &with(("x-amz-copy-source", "bucket/key")), b"");
        let tarball = tar(&[(b'0', "small", b"data"), (b'0', "large", &[7; 130 << 10])]);
        world.ask("PUT", "/bucket/tar", &with(("x-amz-snowball-auto-extract", "true")), &tarball);
        let id = begin(&world, "parts", headers);
        put_part(&world, "parts", &id, 1, b"data");
        complete(&world, "parts", &id, &[(1, &etag(b"data"))]);
        let form = TestForm::new("form", b"data");
        headers.iter().fold(form, |form, (name, value)| form.with(name, value)).sign().send(&world);
        for key in ["put", "copy", "small", "large", "parts", "form"] {
            let head = world.ask("HEAD", &format!("/bucket/{key}"), &[], b"");
            assert_eq!((head.header(MODE), &head.header(UNTIL.0)[..10]), (mode, day), "{key}");
            assert_eq!(head.headers.contains_key(HOLD.0), headers.contains(&HOLD), "{key}");
        }
    }
}

#[test]
fn only_governance_mode_can_be_bypassed_and_only_with_header_and_permission() {
    let world = locked();
    for (protection, gives_way) in [
        (&[(MODE, "GOVERNANCE"), UNTIL][..], true),
        (&[(MODE, "GOVERNANCE"), UNTIL, HOLD], false),
        (&[(MODE, "COMPLIANCE"), UNTIL], false),
    ] {
        let (older, newer) = (put(&world, protection), put(&world, protection));
        let many = format!(
            "<Delete><Object><Key>key</Key><VersionId>{older}</VersionId></Object></Delete>"
        );
        let md5 = content_md5(many.as_bytes());
        let are_removed = |headers: &[(&str, &str)]| {
            let checked = [headers, &[("content-md5", &md5)]].concat();
            world.ask_as(ALICE, "POST", "/bucket?delete", &checked, many.as_bytes());
            let target = |id| format!("/bucket/key?versionId={id}");
            world.ask_as(ALICE, "DELETE", &target(&newer), headers, b"");
            [&older, &newer].map(|id| world.ask("HEAD", &target(id), &[], b"").status == 404)
        };
        allow(&world, r#""s3:DeleteObjectVersion""#, "");
        assert_eq!(are_removed(&[BYPASS]), [false; 2]);
        // A known class: a denial of the bypass that is passed over where everything is allowed.
        let denial = r#"{"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"},
            {"Effect": "Deny", "Principal": "*", "Action": "s3:BypassGovernanceRetention", "Resource": "*"}]}"#;
        assert_eq!(world.ask("PUT", "/bucket?policy", &[], denial.as_bytes()).status, 204);
        assert_eq!(are_removed(&[BYPASS]), [false; 2]);
        allow(&world, r#""s3:DeleteObjectVersion", "s3:BypassGovernanceRetention""#, "");
        assert_eq!(are_removed(&[]), [false; 2]);
        assert_eq!(are_removed(&[BYPASS]), [gives_way; 2]);
    }
}

#[test]
fn a_bucket_with_object_lock_refuses_to_suspend_versioning_or_force_delete() {
    let world = locked();
    put(&world, &[]);
    for inner in [
        "<Status>Suspended</Status>",
        "<Status>Enabled</Status><ExcludeFolders>true</ExcludeFolders>",
    ] {
        let document = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
        let answer = world.ask("PUT", "/bucket?versioning", &[], document.as_bytes());
        refused(&answer, 409, "InvalidBucketState");
    }
    let force = [("x-minio-force-delete", "true"), BYPASS];
    refused(&world.ask("DELETE", "/bucket", &force, b""), 405, "MethodNotAllowed");
    refused(&world.ask("DELETE", "/bucket/key", &force, b""), 400, "InvalidArgument");
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data");
}

#[test]
fn policies_can_limit_a_retention_and_hide_it() {
    let world = locked();
    let days = r#", "Condition": {"NumericLessThanEquals": {"s3:object-lock-remaining-retention-days": 10}}"#;
    allow(&world, r#""s3:PutObject", "s3:PutObjectRetention""#, days);
    for (until, status) in [(UNTIL.1, 200), ("2013-06-04T00:00:00Z", 403)] {
        let headers = [(MODE, "COMPLIANCE"), (UNTIL.0, until)];
        assert_eq!(world.ask_as(ALICE, "PUT", "/bucket/key", &headers, b"").status, status);
        let document = format!(
            "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let answer = world.ask_as(ALICE, "PUT", "/bucket/key?retention", &[], document.as_bytes());
        assert_eq!(answer.status, status);
    }
    for (actions, is_shown) in [(r#""s3:GetObject""#, false), (r#""s3:GetObject*""#, true)] {
        allow(&world, actions, "");
        let answer = world.ask_as(ALICE, "GET", "/bucket/key", &[], b"");
        assert_eq!((answer.status, answer.headers.contains_key(MODE)), (200, is_shown));
    }
}

#[test]
fn an_invalid_retention_or_legal_hold_fails_the_write() {
    refused(&world().ask("PUT", "/bucket/key", &[HOLD], b""), 400, "InvalidRequest");
    let world = locked();
    for (headers, status) in [
        (&[UNTIL][..], 400),
        (&[(MODE, "STRICT"), UNTIL], 400),
        (&[(MODE, "COMPLIANCE"), (UNTIL.0, "2013-05-23T00:00:00Z")], 400),
        (&[(HOLD.0, "yes")], 400),
        (&[("x-amz-object-lock-other", "ON")], 501),
    ] {
        assert_eq!(world.ask("PUT", "/bucket/key", headers, b"").status, status, "{headers:?}");
    }
    let mixed = World::over(TestStore::new(1, NOW_MS.cast_signed()), false, |_| {});
    refused(&mixed.ask("PUT", "/bucket", &[WITH_LOCK], b""), 503, "ServiceUnavailable");
}

#[test]
fn a_legal_hold_that_was_never_set_differs_from_one_that_is_off() {
    let world = locked();
    let get = |key: &str| world.ask("GET", &format!("/bucket/{key}?legal-hold"), &[], b"");
    let is_unset = |key| refused(&get(key), 404, "NoSuchObjectLockConfiguration");
    put(&world, &[]);
    is_unset("key");
    for status in ["OFF", "ON", "OFF"] {
        let document = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        world.ask("PUT", "/bucket/key?legal-hold", &[], document.as_bytes());
        assert_eq!(world.ask("DELETE", "/bucket/key?tagging", &[], b"").status, 204);
        assert_eq!(get("key").element("Status"), status);
        assert_eq!(world.ask("HEAD", "/bucket/key", &[], b"").header(HOLD.0), status);
    }
    let (source, off) = (("x-amz-copy-source", "bucket/key"), (HOLD.0, "OFF"));
    world.ask("PUT", "/bucket/copy", &[source], b"");
    is_unset("copy");
    world.ask("PUT", "/bucket/copy", &[source, off], b"");
    put(&world, &[off]);
    assert_eq!([get("copy").element("Status"), get("key").element("Status")], ["OFF"; 2]);
}

#[test]
fn a_version_from_before_versioning_can_be_locked() {
    let world = world();
    put(&world, &[]);
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    world.ask("PUT", "/bucket?versioning", &[], enabled);
    assert_eq!(set_default(&world, "<Days>1</Days>").status, 200);
    let hold = |status: &str| {
        let document = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        world.ask("PUT", "/bucket/key?legal-hold&versionId=null", &[], document.as_bytes()).status
    };
    let remove = || world.ask("DELETE", "/bucket/key?versionId=null", &[], b"").status;
    assert_eq!([hold("ON"), remove()], [200, 403]);
    put(&world, &[]);
    assert_eq!([remove(), hold("OFF"), remove()], [403, 200, 204]);
}
