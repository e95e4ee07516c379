//! Operations that take longer than a client's read timeout.

use std::rc::Rc;
use std::time::Duration;

use basalt_admin::calls::archive;
use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_encoding::xml::DECLARATION;
use basalt_engine::seam::Clock;
use basalt_engine::sim::RunEnd;
use basalt_fixture::admin::{self, ROOT};
use basalt_fixture::requests::{begin, content_md5, keyed, put_part};
use basalt_fixture::world::{RequestSpec, World, etag, is_kept_alive, refused, world};
use basalt_s3::testing::{Pipe, bytes};
use serde_json::{Map, Value, json};

const SOURCE: (&str, &str) = ("x-amz-copy-source", "/bucket/source");
const ENCRYPTION: (&str, &str) = ("x-amz-server-side-encryption", "AES256");
const VERSION: &str = "x-amz-version-id";
const SIZE: usize = 1 << 20;

fn versioned() -> World {
    let world = keyed();
    let enable = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], enable).status, 200);
    assert_eq!(world.ask("PUT", "/bucket/source", &[], &bytes(SIZE)).status, 200);
    world
}

fn await_bytes(world: &World, pipe: &Pipe, seconds: u64) {
    let received = || pipe.peek(<[u8]>::len);
    let before = received();
    let ended = world.simulation.run_until(|| received() > before, Duration::from_secs(seconds));
    assert_eq!(ended, RunEnd::Reached);
}

/// Holds a request back, and then runs it on slow drives until its response begins.
fn begin_slowly(world: &World, (method, target, headers, body): RequestSpec<'_>) -> Pipe {
    world.freeze(true);
    let pipe = world.begin(method, target, headers, body);
    world.simulation.run_for(Duration::from_secs(25));
    world.delay_requests(Duration::from_millis(800));
    world.freeze(false);
    await_bytes(world, &pipe, 30);
    world.delay_requests(Duration::ZERO);
    pipe
}

#[test]
fn a_long_copy_gets_the_announced_version_id_although_another_write_overtakes_it() {
    overtake_a_long_copy(&versioned());
    let in_parts = versioned();
    in_parts.store.uploads().limit_single_payloads(SIZE as u64 - 1);
    overtake_a_long_copy(&in_parts);
}

fn overtake_a_long_copy(world: &World) {
    let pipe = begin_slowly(world, ("PUT", "/bucket/copy", &[SOURCE, ENCRYPTION], b""));
    let other = world.ask("PUT", "/bucket/copy", &[], b"other");
    let copied = world.end(pipe);
    assert!(is_kept_alive(&copied) && copied.status == 200, "{copied:?}");
    let result = copied.text().strip_prefix(DECLARATION).unwrap();
    assert!(result.trim_start().starts_with("<CopyObjectResult"), "{result}");
    assert_eq!(copied.header(ENCRYPTION.0), ENCRYPTION.1);
    assert_ne!(copied.header("x-amz-copy-source-version-id"), "");
    let last = world.ask("PUT", "/bucket/copy", &[], b"last");
    let listed = world.ask("GET", "/bucket?prefix=copy&versions", &[], b"");
    assert_eq!(listed.elements("VersionId"), [&last, &copied, &other].map(|it| it.header(VERSION)));
    let target = format!("/bucket/copy?versionId={}", copied.header(VERSION));
    assert!(world.ask("GET", &target, &[], b"").body == bytes(SIZE));
}

#[test]
fn a_late_error_does_not_parse_as_the_result_of_a_copy() {
    let world = versioned();
    let pipe = begin_slowly(&world, ("PUT", "/bucket/copy", &[SOURCE], b""));
    assert!(pipe.peek(|sent| sent.starts_with(b"HTTP/1.1 200 ")));
    (0..4).for_each(|drive| world.lose(drive));
    let failed = world.end(pipe);
    world.recover();
    refused(&failed, 500, "InternalError");
    assert!(failed.element("LastModified").starts_with("never"));
    assert_eq!(world.ask("GET", "/bucket/copy", &[], b"").status, 404);
}

#[test]
fn a_conditional_request_gets_no_early_response() {
    let (world, etag) = (versioned(), etag(&bytes(SIZE)));
    let absent = ("if-none-match", "*");
    for (condition, status) in [(absent, 200), (("if-match", etag.as_str()), 200), (absent, 412)] {
        let pipe = begin_slowly(&world, ("PUT", "/bucket/copy", &[SOURCE, condition], b""));
        let response = world.end(pipe);
        assert!(!is_kept_alive(&response) && response.status == status, "{response:?}");
    }
}

#[test]
fn an_invalid_request_keeps_its_status() {
    let world = world();
    let pipe = begin_slowly(&world, ("PUT", "/bucket/copy", &[SOURCE], b""));
    refused(&world.end(pipe), 404, "NoSuchKey");
}

#[test]
fn part_copies_and_completions_are_kept_alive() {
    let world = versioned();
    let id = begin(&world, "key", &[]);
    assert_eq!(put_part(&world, "key", &id, 2, b"unused").status, 200);
    let target = format!("/bucket/key?partNumber=1&uploadId={id}");
    let part = world.end(begin_slowly(&world, ("PUT", &target, &[SOURCE], b"")));
    assert!(is_kept_alive(&part) && part.status == 200, "{part:?}");
    let parts = format!(
        "<Complete><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></Complete>",
        etag(&bytes(SIZE))
    );
    let target = format!("/bucket/key?uploadId={id}");
    let completed = world.end(begin_slowly(&world, ("POST", &target, &[], parts.as_bytes())));
    assert!(is_kept_alive(&completed) && completed.status == 200, "{completed:?}");
    assert_eq!(
        completed.header(VERSION),
        world.ask("HEAD", "/bucket/key", &[], b"").header(VERSION)
    );
}

#[test]
#[ignore = "slow"]
fn long_deletes_and_imports_send_white_space_until_they_end() {
    let keys = format!("<Delete>{}</Delete>", "<Object><Key>source</Key></Object>".repeat(100));
    let md5 = content_md5(keys.as_bytes());
    let files = (0..40).map(|number| (format!("bucket{number}/quota.json"), b"{}".to_vec()));
    let requests: [(RequestSpec<'_>, _); 2] = [
        (("POST", "/bucket?delete", &[("content-md5", &md5)], keys.as_bytes()), "  <DeleteResult"),
        (("PUT", "/minio/admin/v3/import-bucket-metadata", &[], &archive::write(files)), "  {"),
    ];
    for ((method, target, headers, body), result) in requests {
        let world = versioned();
        world.delay_requests(Duration::from_millis(800));
        let pipe = world.begin(method, target, headers, body);
        for seconds in [26, 6, 6] {
            await_bytes(&world, &pipe, seconds);
        }
        let response = world.end(pipe);
        assert!(response.status == 200 && response.text().contains(result), "{response:?}");
    }
}

#[test]
fn every_late_error_of_a_copy_asks_for_a_retry() {
    let world = versioned();
    let id = begin(&world, "key", &[]);
    let target = format!("/bucket/key?partNumber=1&uploadId={id}");
    let pipe = begin_slowly(&world, ("PUT", &target, &[SOURCE], b""));
    assert_eq!(world.ask("DELETE", &format!("/bucket/key?uploadId={id}"), &[], b"").status, 204);
    let late = world.end(pipe);
    assert!(is_kept_alive(&late) && late.element("Code") == "InternalError", "{late:?}");
    refused(&world.ask("PUT", &target, &[SOURCE], b""), 404, "NoSuchUpload");
}

#[test]
fn a_conditional_completion_is_kept_alive_only_after_its_commit() {
    let parts = format!(
        "<Complete><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></Complete>",
        etag(b"part")
    );
    for world in [keyed(), versioned()] {
        for (status, is_early) in [(200, true), (412, false)] {
            let id = begin(&world, "key", &[]);
            assert_eq!(put_part(&world, "key", &id, 1, b"part").status, 200);
            let (target, absent) = (format!("/bucket/key?uploadId={id}"), [("if-none-match", "*")]);
            let pipe = begin_slowly(&world, ("POST", &target, &absent, parts.as_bytes()));
            assert_eq!(world.ask("HEAD", "/bucket/key", &[], b"").status, 200);
            let response = world.end(pipe);
            assert_eq!((response.status, is_kept_alive(&response)), (status, is_early));
        }
    }
}

#[test]
#[ignore = "slow"]
fn plain_listings_are_kept_alive_and_encrypted_ones_are_not() {
    for (call, is_plain) in
        [("groups", true), ("list-canned-policies", true), ("list-users", false)]
    {
        let world = world();
        world.delay_requests(Duration::from_millis(800));
        // Listings wait for each other.
        let target = format!("/minio/admin/v3/{call}");
        let pipes: Vec<_> = (0..40).map(|_| world.begin("GET", &target, &[], b"")).collect();
        let responses: Vec<_> = pipes.into_iter().map(|pipe| world.end(pipe)).collect();
        assert_eq!(responses.iter().any(is_kept_alive), is_plain, "{call}");
        let expected = admin::document(&responses[0], ROOT.1);
        for response in &responses {
            assert_eq!((response.status, &admin::document(response, ROOT.1)), (200, &expected));
        }
    }
}

#[test]
fn adding_a_slow_site_is_kept_alive_and_its_late_error_is_not_a_result() {
    let world = keyed();
    let runtime = world.runtime.clone();
    world.connect_to_slow(move |request| {
        let (clock, runtime) = (runtime.clone(), runtime.clone());
        request.progress.attach(Rc::new(move || Some(clock.wall().0)));
        Box::pin(async move {
            runtime.sleep(Duration::from_secs(90)).await;
            None
        })
    });
    let sites =
        json!([{"name": "a", "endpoints": "http://a.test", "accessKey": "k", "secretKey": "s"}]);
    let body = encrypt_admin_body_fast(ROOT.1, sites.to_string().as_bytes());
    let pipe = world.begin("PUT", "/minio/admin/v3/site-replication/add", &[], &body);
    for seconds in [26, 6, 6] {
        await_bytes(&world, &pipe, seconds);
    }
    let late: Value = serde_json::from_slice(&world.end(pipe).body).unwrap();
    assert!(late[0]["Code"].is_string(), "{late}");
}

/// Disconnects from a request that has run on slow drives for 20 s, and lets the server go on.
fn abandon(world: &World, (method, target, headers, body): RequestSpec<'_>) {
    world.delay_requests(Duration::from_millis(800));
    let pipe = world.begin(method, target, headers, body);
    world.simulation.run_for(Duration::from_secs(20));
    assert!(pipe.peek(<[u8]>::is_empty));
    pipe.close();
    world.delay_requests(Duration::ZERO);
    world.simulation.run_for(Duration::from_secs(60));
}

#[test]
fn an_import_that_cannot_be_kept_alive_finishes_without_its_client() {
    let world = world();
    let count = || {
        admin::ask(&world, ROOT, "GET", "list-canned-policies").document.as_object().unwrap().len()
    };
    let policy =
        json!({"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}});
    let policies: Map<_, _> =
        (0..300).map(|number| (format!("p{number}"), policy.clone())).collect();
    let file = ("iam-assets/policies.json".to_owned(), serde_json::to_vec(&policies).unwrap());
    let before = count();
    abandon(&world, ("PUT", "/minio/admin/v3/import-iam", &[], &archive::write([file])));
    assert_eq!(count(), before + policies.len());
}

/// A force delete that continued could remove what the client writes after its retry has succeeded.
#[test]
fn a_force_delete_stops_with_its_client_and_a_retry_resumes_it() {
    let world = versioned();
    for _ in 0..40 {
        assert_eq!(world.ask("PUT", "/bucket/key", &[], b"").status, 200);
    }
    let force = [("x-minio-force-delete", "true")];
    abandon(&world, ("DELETE", "/bucket", &force, b""));
    let left =
        world.ask("GET", "/bucket?prefix=key&versions", &[], b"").elements("VersionId").len();
    assert!((1..40).contains(&left), "{left}");
    assert_eq!(world.ask("DELETE", "/bucket", &force, b"").status, 204);
}
