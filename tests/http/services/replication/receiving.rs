//! Tests how a target handles MinIO's replication requests.

use basalt_fixture::requests::locked;
use basalt_fixture::world::{etag, payloads, world};
use basalt_s3::protocol::replication::{STAMPS, STATE, SourceState};
use basalt_s3::testing::ALICE;
use basalt_store::Stamps;

use super::*;

pub(super) const REQUEST: (&str, &str) = ("x-minio-source-replication-request", "true");
pub(super) const MARKER: (&str, &str) = ("x-minio-source-deletemarker", "true");

pub(super) fn id(number: u8) -> String {
    format!("00000000-0000-4000-8000-0000000000{number:02}")
}

/// Longer than what travels with a record.
fn body(number: u8) -> Vec<u8> {
    vec![number; 20_000]
}

/// Of the version of that number, which was written in that minute.
pub(super) fn send_as(
    world: &World,
    signer: (&'static str, &'static str),
    (method, number): (&'static str, u8),
    more: &[(&str, &str)],
) -> Response {
    let time = format!("2013-05-23T00:{number:02}:00.123456789Z");
    let headers = [&[REQUEST, (STATUS, "REPLICA"), ("x-minio-source-mtime", &time)], more].concat();
    let has_body = method == "PUT" && more.iter().all(|(name, _)| *name != "x-amz-copy-source");
    let target = format!(
        "/bucket/key?{}versionId={}",
        if method == "POST" { "uploads&" } else { "" },
        id(number)
    );
    world.ask_as(
        signer,
        method,
        &target,
        &headers,
        &if has_body { body(number) } else { Vec::new() },
    )
}

pub(super) fn send(world: &World, call: (&'static str, u8), more: &[(&str, &str)]) -> Response {
    send_as(world, ROOT, call, more)
}

pub(super) fn ids(world: &World) -> Vec<String> {
    let listed = world.ask("GET", "/bucket?versions", &[], b"");
    let mut ids: Vec<String> =
        listed.elements("VersionId").into_iter().map(str::to_owned).collect();
    ids.sort();
    ids
}

/// Completes an upload of one part with these headers.
fn finish(world: &World, begun: &Response, headers: &[(&str, &str)]) -> Response {
    let upload = format!("/bucket/key?uploadId={}", begun.element("UploadId"));
    assert_eq!(
        world.ask("PUT", &format!("{upload}&partNumber=1"), &[REQUEST], b"part").status,
        200
    );
    let document = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
        etag(b"part")
    );
    world.ask("POST", &upload, headers, document.as_bytes())
}

#[test]
fn a_replica_that_is_sent_twice_is_stored_once() {
    let world = versioned(1);
    let completing = [REQUEST, ("x-minio-source-mtime", "2013-05-23T00:02:00Z")];
    for _ in 0..2 {
        assert_eq!(send(&world, ("PUT", 1), &[]).header("x-amz-version-id"), id(1));
        let completed = finish(&world, &send(&world, ("POST", 2), &[]), &completing);
        assert_eq!(completed.header("x-amz-version-id"), id(2), "{completed:?}");
        assert_eq!(send(&world, ("DELETE", 3), &[MARKER]).header("x-amz-version-id"), id(3));
        assert_eq!(send(&world, ("DELETE", 4), &[]).status, 204);
    }
    assert_eq!(ids(&world), [1, 2, 3].map(id));
    assert!(versions(&world).contains("2013-05-23T00:01:00."));
    assert!(world.ask("GET", "/bucket?uploads", &[], b"").elements("UploadId").is_empty());
    refused(&send(&world, ("PUT", 3), &[]), 400, "InvalidRequest");
    refused(&send(&world, ("DELETE", 1), &[MARKER]), 400, "InvalidRequest");
    refused(&finish(&world, &send(&world, ("POST", 5), &[]), &[]), 400, "InvalidRequest");
}

#[test]
fn the_newest_replica_is_current_in_any_order_of_arrival() {
    let world = versioned(1);
    let current = || world.ask("GET", "/bucket/key", &[], b"").body[..1].to_vec();
    for number in [5, 2, 3] {
        assert_eq!(send(&world, ("PUT", number), &[]).status, 200);
        assert_eq!(current(), [5]);
    }
    send(&world, ("DELETE", 4), &[MARKER]);
    assert_eq!(current(), [5]);
    assert_eq!(world.ask("GET", "/bucket?list-type=2", &[], b"").elements("ETag").len(), 1);
    send(&world, ("DELETE", 5), &[]);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").status, 404);
    send(&world, ("PUT", 1), &[]);
    send(&world, ("DELETE", 4), &[]);
    assert_eq!(current(), [3]);
    assert_eq!(ids(&world), [1, 2, 3].map(id));
    for number in [3, 1, 2] {
        tidy(&world);
        let version = format!("/bucket/key?versionId={}", id(number));
        assert!(world.ask("GET", &version, &[], b"").body == body(number), "{number}");
        assert_eq!(world.ask("DELETE", &version, &[], b"").status, 204);
    }
    assert_eq!(world.ask("DELETE", "/bucket", &[], b"").status, 204);
    tidy(&world);
    assert_eq!(payloads(&world), 0);
}

#[test]
fn a_replica_needs_the_replicate_permission_as_well_as_the_ordinary_one() {
    let world = versioned(1);
    let allow = |actions: &[&str]| {
        let statement = json!({"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::bucket/*"});
        let policy = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
        assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
    };
    let itself = format!("bucket/key?versionId={}", id(1));
    let calls: [(_, &[_]); 5] = [
        (("PUT", 1), &[]),
        (("PUT", 1), &[("x-amz-copy-source", itself.as_str())]),
        (("POST", 2), &[]),
        (("DELETE", 3), &[MARKER]),
        (("DELETE", 1), &[]),
    ];
    let statuses = || calls.map(|(call, more)| send_as(&world, ALICE, call, more).status);
    let of_client = ["s3:PutObject", "s3:GetObject*", "s3:DeleteObject*"];
    allow(&of_client);
    assert_eq!(statuses(), [403; 5]);
    allow(&["s3:Replicate*"]);
    assert_eq!(statuses(), [403; 5]);
    allow(&[&of_client[..], &["s3:ReplicateObject"]].concat());
    assert_eq!(statuses(), [200, 200, 200, 403, 403]);
    allow(&[&of_client[..], &["s3:ReplicateDelete"]].concat());
    assert_eq!(statuses(), [403, 403, 403, 204, 204]);
}

#[test]
fn object_lock_holds_against_replication() {
    let world = locked();
    let retained = |until| {
        [("x-amz-object-lock-mode", "GOVERNANCE"), ("x-amz-object-lock-retain-until-date", until)]
    };
    let until = || {
        world.ask("GET", "/bucket/key?retention", &[], b"").element("RetainUntilDate").to_owned()
    };
    let bypass = ("x-amz-bypass-governance-retention", "true");
    assert_eq!(send(&world, ("PUT", 1), &retained("2013-06-03T00:00:00Z")).status, 200);
    let state = SourceState::default().encode();
    refused(&send(&world, ("DELETE", 1), &[bypass, (STATE, &state)]), 403, "AccessDenied");
    let shorter = [&retained("2013-06-01T00:00:00Z")[..], &[bypass]].concat();
    assert_eq!(send(&world, ("PUT", 1), &shorter).status, 200);
    let other_mode = [("x-amz-object-lock-mode", "COMPLIANCE"), shorter[1], bypass];
    assert_eq!(send(&world, ("PUT", 1), &other_mode).status, 200);
    assert_eq!(send(&world, ("PUT", 1), &[("x-amz-tagging", "a=b")]).status, 200);
    assert!(until().starts_with("2013-06-03"));
    assert_eq!(send(&world, ("PUT", 1), &retained("2013-06-09T00:00:00Z")).status, 200);
    assert!(until().starts_with("2013-06-09"));
    let [governed, date] = retained("2013-06-09T00:00:00Z");
    for mode in [other_mode[0], governed] {
        assert_eq!(send(&world, ("PUT", 1), &[mode, date]).status, 200);
        assert_eq!(
            world.ask("GET", "/bucket/key?retention", &[], b"").element("Mode"),
            "COMPLIANCE"
        );
    }
}

#[test]
fn a_replica_never_replaces_an_existing_version() {
    let world = world();
    put(&world, "key", &[], b"own");
    refused(&send(&world, ("PUT", 1), &[]), 400, "InvalidRequest");
    refused(&send(&world, ("DELETE", 1), &[MARKER]), 400, "InvalidRequest");
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], ENABLED).status, 200);
    let headers = |time| [REQUEST, (STATUS, "REPLICA"), ("x-minio-source-mtime", time)];
    let null = "/bucket/key?versionId=null";
    let source_etag = ("x-minio-source-etag", "d41d8cd98f00b204e9800998ecf8427e");
    for (method, count) in [("PUT", 2), ("PUT", 2), ("DELETE", 1)] {
        let headers = [&headers("2013-05-23T00:00:00Z")[..], &[source_etag]].concat();
        assert!(world.ask(method, null, &headers, b"").status < 300);
        assert_eq!((ids(&world).len(), world.ask("GET", null, &[], b"").text()), (count, "own"));
    }
    refused(&world.ask("PUT", null, &headers("2014-01-01T00:00:00Z"), b""), 400, "InvalidArgument");
    refused(&world.ask("DELETE", null, &[REQUEST], b""), 400, "InvalidRequest");
    let sealed = ("x-minio-replication-server-side-encryption-sealed-key", "a");
    refused(&send(&world, ("PUT", 1), &[sealed]), 501, "NotImplemented");
}

#[test]
fn the_newest_remaining_replica_is_current_after_a_client_deletes_one() {
    let world = versioned(1);
    for number in [2, 1, 3] {
        assert_eq!(send(&world, ("PUT", number), &[]).status, 200);
    }
    assert_eq!(
        world.ask("DELETE", &format!("/bucket/key?versionId={}", id(3)), &[], b"").status,
        204
    );
    assert!(world.ask("GET", "/bucket/key", &[], b"").body == body(2));
}

#[test]
#[ignore = "slow"]
fn the_newest_version_stays_current_when_an_older_replica_is_interrupted() {
    let mut were_halfway = 0;
    for (step, is_marker) in (0..40).flat_map(|step| [(step, false), (step, true)]) {
        let world = versioned(1);
        world.delay_requests(Duration::from_millis(2));
        assert_eq!(send(&world, ("PUT", 2), &[]).status, 200);
        let late = format!("/bucket/key?versionId={}", id(1));
        let headers =
            [REQUEST, (STATUS, "REPLICA"), ("x-minio-source-mtime", "2013-05-23T00:01:00Z")];
        let pipe = match is_marker {
            true => world.begin("DELETE", &late, &[&headers[..], &[MARKER]].concat(), b""),
            false => world.begin("PUT", &late, &headers, &body(1)),
        };
        world.simulation.run_for(Duration::from_millis(2 * step));
        (0..3).for_each(|drive| world.lose(drive));
        world.end(pipe);
        world.recover();
        let current = || world.ask("GET", "/bucket/key", &[], b"").body;
        let is_listed = || {
            world.ask("GET", "/bucket", &[], b"").text().contains(etag(&body(2)).trim_matches('"'))
        };
        assert!(current() == body(2) && (is_marker || is_listed()), "after {step} steps");
        were_halfway += u32::from(!is_listed());
        world.ask("HEAD", &late, &[("x-minio-source-proxy-request", "false")], b"");
        assert!(current() == body(2) && is_listed(), "after {step} steps");
    }
    assert!(were_halfway > 0);
}

#[test]
fn a_replica_has_its_own_protection_and_only_a_permitted_sender_weakens_it() {
    let world = locked();
    let default = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
        <Mode>COMPLIANCE</Mode><Days>9</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], default).status, 200);
    let actions = ["s3:PutObject", "s3:PutObjectRetention", "s3:DeleteObject*", "s3:Replicate*"];
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::bucket/*"});
    let policy = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
    let stamps = Stamps { retention_ms: 5, bypass_ms: 5, hold_ms: 5, ..Stamps::default() };
    let lifted = SourceState { stamps, ..SourceState::default() }.encode();
    let until = ("x-amz-object-lock-retain-until-date", "2030-01-01T00:00:00Z");
    for (protection, by_root) in [
        (&[("x-amz-object-lock-legal-hold", "ON")][..], 204),
        (&[("x-amz-object-lock-mode", "GOVERNANCE"), until], 204),
        (&[("x-amz-object-lock-mode", "COMPLIANCE"), until], 403),
    ] {
        assert_eq!(send(&world, ("PUT", 1), protection).status, 200);
        send_as(&world, ALICE, ("PUT", 1), &[(STATE, &lifted)]);
        refused(&send_as(&world, ALICE, ("DELETE", 1), &[(STATE, &lifted)]), 403, "AccessDenied");
        assert_eq!(send(&world, ("DELETE", 1), &[(STATE, &lifted)]).status, by_root);
    }
}

#[test]
fn a_hold_that_an_earlier_release_set_arrives_after_the_upgrade() {
    let world = locked();
    let sent_at = STAMPS.map(|name| (name, "2013-05-23T01:00:00Z"));
    assert_eq!(send(&world, ("PUT", 1), &sent_at).status, 200);
    let unstamped = SourceState::default().encode();
    send(&world, ("PUT", 1), &[(STATE, &unstamped), ("x-amz-object-lock-legal-hold", "ON")]);
    assert_eq!(world.ask("GET", "/bucket/key?legal-hold", &[], b"").element("Status"), "ON");
}

#[test]
fn a_change_whose_stamps_an_earlier_release_has_dropped_arrives() {
    let world = locked();
    let stamped = Stamps { hold_ms: 5, ..Stamps::default() };
    let dropped = Stamps { are_dropped: true, ..Stamps::default() };
    for (stamps, hold) in [(stamped, "OFF"), (dropped, "ON")] {
        let state = SourceState { stamps, ..SourceState::default() }.encode();
        send(&world, ("PUT", 1), &[(STATE, &state), ("x-amz-object-lock-legal-hold", hold)]);
        assert_eq!(world.ask("GET", "/bucket/key?legal-hold", &[], b"").element("Status"), hold);
    }
}

#[test]
fn an_update_with_an_empty_tagging_header_removes_the_tags() {
    let world = versioned(1);
    assert_eq!(send(&world, ("PUT", 1), &[("x-amz-tagging", "a=b")]).status, 200);
    let version = format!("/bucket/key?versionId={}", id(1));
    let headers = [
        REQUEST,
        (STATUS, "REPLICA"),
        ("x-amz-copy-source", &version),
        ("x-amz-tagging-directive", "REPLACE"),
        ("x-amz-tagging", ""),
    ];
    assert_eq!(world.ask("PUT", &version, &headers, b"").status, 200);
    assert!(world.ask("GET", "/bucket/key?tagging", &[], b"").elements("Key").is_empty());
}

#[test]
fn an_interrupted_delete_leaves_no_version_without_its_protection() {
    let released = Stamps { hold_ms: 5, ..Stamps::default() };
    let state = SourceState { stamps: released, ..SourceState::default() }.encode();
    let (hold, version) =
        ("x-amz-object-lock-legal-hold", format!("/bucket/key?versionId={}", id(1)));
    for step in 0..20 {
        let world = locked();
        assert_eq!(send(&world, ("PUT", 1), &[(hold, "ON")]).status, 200);
        world.delay_requests(Duration::from_millis(2));
        let pipe =
            world.begin("DELETE", &version, &[REQUEST, (STATUS, "REPLICA"), (STATE, &state)], b"");
        world.simulation.run_for(Duration::from_millis(2 * step));
        (0..3).for_each(|drive| world.lose(drive));
        world.end(pipe);
        world.recover();
        let head = world.ask("HEAD", &version, &[], b"");
        assert!(head.status == 404 || head.header(hold) == "ON", "after {step} steps: {head:?}");
    }
}
