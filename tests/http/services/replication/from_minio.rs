//! The requests in which MinIO differs from Basalt as a sender. Their headers were recorded from
//! MinIO 2025-01.

use basalt_fixture::requests::locked;
use basalt_fixture::world::{crc32, etag};
use basalt_s3::protocol::replication::{ETAG, MODIFIED, STAMPS};
use basalt_s3::testing::ALICE;

use super::receiving::{MARKER, REQUEST, id, ids, send, send_as};
use super::*;

const NULL: &str = "/bucket/key?versionId=null";
const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const GOVERNED: [(&str, &str); 2] = [(MODE, "GOVERNANCE"), (UNTIL, "2030-01-01T00:00:00Z")];

fn ask_at(
    world: &World,
    (method, target): (&'static str, &str),
    minute: u8,
    more: &[(&str, &str)],
    body: &[u8],
) -> Response {
    let time = format!("2013-05-23T00:{minute:02}:00.1234567Z");
    let headers = [&[REQUEST, (STATUS, "REPLICA"), (MODIFIED, &time)], more].concat();
    world.ask(method, target, &headers, body)
}

fn put_null(world: &World, minute: u8, more: &[(&str, &str)], body: &[u8]) {
    let etag = etag(body);
    let headers = [&[(ETAG, etag.trim_matches('"'))], more].concat();
    assert_eq!(ask_at(world, ("PUT", NULL), minute, &headers, body).status, 200);
}

fn update(world: &World, signer: (&'static str, &'static str), more: &[(&str, &str)]) -> Response {
    let source = format!("bucket/key?versionId={}", id(1));
    let copy = [("x-amz-copy-source", source.as_str()), ("x-amz-tagging-directive", "REPLACE")];
    send_as(world, signer, ("PUT", 1), &[&copy, more].concat())
}

fn allow_all_but_bypass(world: &World) {
    let actions = ["s3:GetObject*", "s3:PutObject*", "s3:DeleteObject*", "s3:Replicate*"];
    allow(world, &actions);
}

fn allow(world: &World, actions: &[&str]) {
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::bucket/*"});
    let policy = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
}

fn tag_count(world: &World) -> usize {
    world.ask("GET", "/bucket/key?tagging", &[], b"").elements("Key").len()
}

#[test]
fn the_delete_of_a_null_version_removes_its_replicas_and_nothing_else() {
    let world = versioned(1);
    put_null(&world, 1, &[], b"first");
    // An ETag of SSE-KMS is not the MD5.
    let random = [(ETAG, "7e0f30621a159547000fa5e61e2123c6")];
    assert_eq!(ask_at(&world, ("PUT", NULL), 2, &random, b"second").status, 200);
    // A compressed and encrypted version has its ETag in encrypted form.
    world.store.keyring().wrap_with(WrappingKeys::new([1; 32], Vec::new()).named("key"));
    for (minute, algorithm) in [(1, "AES256"), (2, "aws:kms")] {
        let sealed = format!("20000f00{}", minute.to_string().repeat(88));
        let headers = [(ETAG, sealed.as_str()), ("x-amz-server-side-encryption", algorithm)];
        assert_eq!(ask_at(&world, ("PUT", NULL), minute, &headers, b"third").status, 200);
    }
    assert!(versions(&world).contains(&"2".repeat(32)));
    send(&world, ("PUT", 3), &[]);
    put_null(&world, 9, &[], b"written after the delete");
    put(&world, "key2", &[], b"first");
    assert_eq!(ask_at(&world, ("DELETE", NULL), 5, &[], b"").status, 204);
    assert_eq!(ids(&world).len(), 3);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "written after the delete");
    // A delete of several objects has no time.
    assert_eq!(world.ask("DELETE", NULL, &[REQUEST, (STATUS, "REPLICA")], b"").status, 204);
    assert_eq!(ids(&world).len(), 2);
    assert_eq!(world.ask("HEAD", "/bucket/key", &[], b"").header("x-amz-version-id"), id(3));
}

#[test]
fn the_request_for_a_delete_marker_removes_it_if_it_has_a_later_time() {
    for target in [format!("/bucket/key?versionId={}", id(1)), NULL.to_owned()] {
        let world = versioned(1);
        let probe =
            || world.ask("HEAD", &target, &[("x-minio-source-proxy-request", "false")], b"");
        for _ in 0..2 {
            assert_eq!(ask_at(&world, ("DELETE", &target), 1, &[MARKER], b"").status, 204);
        }
        assert_eq!((ids(&world).len(), probe().status), (1, 405), "{target}");
        assert_eq!(ask_at(&world, ("DELETE", &target), 2, &[MARKER], b"").status, 204);
        assert_eq!((ids(&world).len(), probe().status), (0, 404), "{target}");
    }
}

#[test]
fn removing_a_delete_marker_needs_the_permission_to_delete_versions() {
    let world = versioned(1);
    allow(&world, &["s3:DeleteObject", "s3:ReplicateDelete"]);
    assert_eq!(send_as(&world, ALICE, ("DELETE", 1), &[MARKER]).status, 204);
    let headers = [REQUEST, (STATUS, "REPLICA"), MARKER, (MODIFIED, "2013-05-23T00:09:00Z")];
    let target = format!("/bucket/key?versionId={}", id(1));
    refused(&world.ask_as(ALICE, "DELETE", &target, &headers, b""), 403, "AccessDenied");
}

#[test]
fn a_delete_bypasses_governance_with_the_permission_and_no_other_protection() {
    for (protection, by_root) in [
        (&GOVERNED[..], 204),
        (&[(MODE, "COMPLIANCE"), GOVERNED[1]], 403),
        (&[("x-amz-object-lock-legal-hold", "ON")], 403),
    ] {
        let world = locked();
        allow_all_but_bypass(&world);
        assert_eq!(send(&world, ("PUT", 1), protection).status, 200);
        put_null(&world, 1, protection, b"data");
        refused(&send_as(&world, ALICE, ("DELETE", 1), &[]), 403, "AccessDenied");
        assert_eq!(send(&world, ("DELETE", 1), &[]).status, by_root);
        assert_eq!(ask_at(&world, ("DELETE", NULL), 2, &[], b"").status, by_root);
        assert_eq!(ids(&world).len(), if by_root == 204 { 0 } else { 2 });
    }
}

#[test]
fn a_shortened_or_cleared_retention_arrives_or_is_refused() {
    for (mode, until) in [("GOVERNANCE", "2020-01-01T00:00:00.000Z"), ("", "")] {
        let world = locked();
        allow_all_but_bypass(&world);
        assert_eq!(send(&world, ("PUT", 1), &GOVERNED).status, 200);
        let change = [(MODE, mode), (UNTIL, until), (STAMPS[1], "2013-05-23T00:30:00.5Z")];
        refused(&update(&world, ALICE, &change), 403, "AccessDenied");
        assert_eq!(update(&world, ROOT, &change).status, 200);
        let head = world.ask("HEAD", "/bucket/key", &[], b"");
        assert_eq!((head.header(MODE), head.header(UNTIL).get(..4)), (mode, until.get(..4)));
    }
}

#[test]
fn removed_tags_arrive_without_a_new_stamp_unless_the_target_has_set_its_own() {
    let world = versioned(1);
    let stamp = (STAMPS[0], "2013-05-23T00:30:00.5Z");
    send(&world, ("PUT", 1), &[("x-amz-tagging", "a=b"), stamp]);
    assert_eq!(update(&world, ROOT, &[("x-amz-tagging", ""), stamp]).status, 200);
    assert_eq!(tag_count(&world), 0);
    world.ask("PUT", "/bucket/key?tagging", &[], super::sending::TAGS);
    assert_eq!(update(&world, ROOT, &[("x-amz-tagging", ""), stamp]).status, 200);
    assert_eq!(tag_count(&world), 1);

    put_null(&world, 5, &[("x-amz-tagging", "a=b"), stamp], b"data");
    put_null(&world, 5, &[], b"data");
    assert_eq!(tag_count(&world), 0);
}

#[test]
fn a_multipart_replica_keeps_its_checksum_and_etag() {
    let source_etag = (ETAG, "fdf0b03e95ed689d5af4f01bf41a0ac5-1");
    let sha256 = "T4tCwi3TcptRm6b2jS2nzFstYG0F2u1a1RKMwD5sY1g=-1";
    for (name, value, said_type, real_type) in [
        ("x-amz-checksum-crc32", "Rf3kaw==-1", "COMPOSITE", "COMPOSITE"),
        ("x-amz-checksum-crc32", "NSRBwg==", "COMPOSITE", "FULL_OBJECT"),
        ("x-amz-checksum-sha256", sha256, "COMPOSITE", "COMPOSITE"),
        ("x-amz-checksum-crc64nvme", "BeXKuz/B+us=", "FULL_OBJECT", "FULL_OBJECT"),
    ] {
        for (data, status) in [(b"abd", 400), (b"abc", 200)] {
            let world = versioned(1);
            let headers = [(name, value), ("x-amz-checksum-type", said_type), source_etag];
            let begun = send(&world, ("POST", 1), &headers);
            let upload = format!("/bucket/key?uploadId={}", begun.element("UploadId"));
            world.ask("PUT", &format!("{upload}&partNumber=1"), &[REQUEST], data);
            let document = format!(
                "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
                etag(data)
            );
            let completed = ask_at(&world, ("POST", &upload), 1, &headers, document.as_bytes());
            assert_eq!(completed.status, status, "{value}: {completed:?}");
            let head = world.ask("HEAD", "/bucket/key", &[("x-amz-checksum-mode", "ENABLED")], b"");
            if status == 200 {
                assert_eq!(
                    [name, "x-amz-checksum-type"].map(|it| head.header(it)),
                    [value, real_type]
                );
                assert_eq!(head.header("etag").trim_matches('"'), source_etag.1);
            }
        }
    }
}

#[test]
fn a_copy_arrives_without_the_composite_checksum_of_its_source() {
    let world = versioned(1);
    put_null(&world, 1, &[("x-amz-checksum-crc32", "Rf3kaw==-1")], b"abc");
    let wrong =
        ask_at(&world, ("PUT", NULL), 2, &[("x-amz-checksum-crc32", &crc32(b"abd"))], b"abc");
    refused(&wrong, 400, "BadDigest");
}

#[test]
fn a_version_whose_etag_is_not_its_md5_is_sent_on() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    send(here, ("PUT", 1), &[(ETAG, "7e0f30621a159547000fa5e61e2123c6")]);
    replicate(here, 1, EXISTING);
    assert_eq!(here.ask("PUT", "/bucket?replication-reset", &[], b"").status, 200);
    start_sender(here);
    sites.pass(20);
    assert!(versions(there).contains("7e0f30621a159547000fa5e61e2123c6"));
    assert_eq!(versions(there), versions(here));
}
