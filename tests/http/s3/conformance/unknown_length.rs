//! Tests uploads of unknown length, such as those from a pipe.

use basalt_engine::drive::READ_GRACE_PERIOD;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_fixture::requests::{begin, locked};
use basalt_fixture::world::{Response, World, crc32, etag, payloads, refused, world};
use basalt_s3::testing::{ALICE, Pipe, TestRequest, bytes};
use basalt_store::testing::{free_orphans, settle_all};
use http::HeaderMap;

use crate::lock::set_default;

const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
/// The number of bytes that the server buffers before it writes any.
const PIECE: usize = 8 << 20;

/// Sends the head of a request, and these bytes of its body.
pub(crate) fn stream(world: &World, request: TestRequest, data: &[u8]) -> Pipe {
    stream_signed(world, request.sign(), data)
}

fn stream_signed(world: &World, request: TestRequest, data: &[u8]) -> Pipe {
    let head = request.with("transfer-encoding", "chunked").wire(b"");
    let head = String::from_utf8(head).expect("text").replace("content-length: 0\r\n", "");
    let pipe = world.connect();
    pipe.send(head.as_bytes());
    for piece in data.chunks(1_000_003) {
        pipe.send(format!("{:x}\r\n", piece.len()).as_bytes());
        pipe.send(piece);
        pipe.send(b"\r\n");
    }
    pipe
}

pub(crate) fn put(world: &World, request: TestRequest, data: &[u8]) -> Response {
    let pipe = stream(world, request, data);
    pipe.send(b"0\r\n\r\n");
    world.end(pipe)
}

fn uploads(world: &World) -> usize {
    world.ask("GET", "/bucket?uploads", &[], b"").elements("Upload").len()
}

/// Frees unreferenced payloads, and returns how many payloads are left on the drives.
fn left(world: &World) -> usize {
    world.let_readers_go();
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move {
        settle_all(&store).await;
        let released =
            store.registers().release_relocated(SetIndex(0), DriveSet::all(4), None).await;
        released.expect("every drive answers");
        free_orphans(&store).await;
    });
    payloads(world)
}

/// The response headers that describe the object: all but the request id.
fn comparable_headers(answer: &Response) -> HeaderMap {
    let mut headers = answer.headers.clone();
    headers.remove("x-amz-request-id");
    headers
}

#[test]
fn an_object_of_unknown_length_is_like_any_other() {
    let world = world();
    let mode = ("x-amz-checksum-mode", "ENABLED");
    for length in [0, 5, PIECE + 70_000] {
        let data = bytes(length);
        let request = TestRequest::new("PUT", "/bucket/open", UNSIGNED);
        let answer = put(&world, request.with("x-amz-meta-a", "b"), &data);
        assert_eq!((answer.status, answer.header("etag")), (200, &*etag(&data)), "{answer:?}");
        assert_eq!(world.ask("PUT", "/bucket/told", &[("x-amz-meta-a", "b")], &data).status, 200);
        for target in ["/bucket/open", "/bucket/open?partNumber=1", "/bucket/open?attributes"] {
            let wanted = ("x-amz-object-attributes", "ETag,Checksum,ObjectParts,ObjectSize");
            let open = world.ask("GET", target, &[mode, wanted], b"");
            let other = world.ask("GET", &target.replace("open", "told"), &[mode, wanted], b"");
            assert_eq!(
                (open.status, comparable_headers(&open)),
                (other.status, comparable_headers(&other)),
                "{target}"
            );
            assert!(open.body == other.body, "{length} {target}");
        }
        assert_eq!(uploads(&world), 0);
    }
}

#[test]
fn nothing_becomes_visible_before_all_of_it_is_verified() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"before").status, 200);
    let before = left(&world);
    let data = bytes(PIECE + 1);
    let request = || TestRequest::new("PUT", "/bucket/key", UNSIGNED);
    let wrong = put(&world, request().with("x-amz-checksum-crc32", "AAAAAA=="), &data);
    refused(&wrong, 400, "BadDigest");
    refused(&put(&world, request().with("if-none-match", "*"), &data), 412, "PreconditionFailed");
    let broken_off = stream(&world, request(), &data);
    broken_off.close();
    world.simulation.run_for(READ_GRACE_PERIOD);
    assert_eq!(uploads(&world), 0, "what was written of them has gone");
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "before");
    assert_eq!(left(&world), before, "they leave nothing");

    let right = put(&world, request().with("x-amz-checksum-crc32", &crc32(&data)), &data);
    assert_eq!((right.status, right.header("x-amz-checksum-crc32")), (200, &*crc32(&data)));
}

/// SDKs send a stream with a trailing checksum this way.
#[test]
fn an_aws_chunked_upload_may_omit_its_length() {
    let world = world();
    let form = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
    let request = TestRequest::new("PUT", "/bucket/key", form);
    let request = request.with("x-amz-trailer", "x-amz-checksum-crc32");
    let body = |sum: &str| format!("4\r\ndata\r\n0\r\nx-amz-checksum-crc32:{sum}\r\n\r\n");
    refused(&put(&world, request.clone(), body("AAAAAA==").as_bytes()), 400, "BadDigest");
    assert_eq!(put(&world, request, body(&crc32(b"data")).as_bytes()).status, 200);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data");
}

#[test]
fn a_part_needs_a_content_length() {
    let world = world();
    let id = begin(&world, "key", &[]);
    let mut request = TestRequest::new("PUT", "/bucket/key", UNSIGNED);
    request.query = format!("partNumber=1&uploadId={id}");
    refused(&put(&world, request, b"data"), 411, "MissingContentLength");
}

#[test]
fn a_refusal_does_not_wait_for_the_body() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"before").status, 200);
    let (its, other) = (etag(b"before"), etag(b"other"));
    let chunk = format!("1;chunk-signature={}\r\na\r\n", "0".repeat(64));
    let to = |path| TestRequest::new("PUT", path, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD");
    for (request, sent, status, code) in [
        (to("/absent/key"), "", 404, "NoSuchBucket"),
        (to("/absent/key").with("x-amz-decoded-content-length", "9"), "", 404, "NoSuchBucket"),
        (to("/bucket/key").by(ALICE), "", 403, "AccessDenied"),
        (to("/bucket/key").with("if-none-match", "*"), "", 412, "PreconditionFailed"),
        (to("/bucket/key").with("if-none-match", &its), "", 412, "PreconditionFailed"),
        (to("/bucket/key").with("if-match", &other), "", 412, "PreconditionFailed"),
        (to("/bucket/absent").with("if-match", &its), "", 404, "NoSuchKey"),
        (to("/bucket/key"), &chunk, 403, "SignatureDoesNotMatch"),
    ] {
        let began = world.runtime.now();
        refused(&world.end(stream(&world, request, sent.as_bytes())), status, code);
        assert_eq!(world.runtime.now().since(began).as_secs(), 0, "{code}");
    }
    for (path, name, value) in
        [("/bucket/key", "if-match", &*its), ("/bucket/new", "if-none-match", "*")]
    {
        assert_eq!(
            put(&world, TestRequest::new("PUT", path, UNSIGNED).with(name, value), b"after").status,
            200
        );
    }
}

#[test]
fn a_precondition_is_checked_again_when_the_body_ends() {
    let world = world();
    let request = TestRequest::new("PUT", "/bucket/key", UNSIGNED).with("if-none-match", "*");
    let pipe = stream(&world, request, &bytes(PIECE + 1));
    assert!((0..100_000).any(|_| uploads(&world) == 1), "its first piece is written");
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"faster").status, 200);
    pipe.send(b"0\r\n\r\n");
    refused(&world.end(pipe), 412, "PreconditionFailed");
}

/// `curl -T -` before version 8. The bytes that the server reads to find the signed hash are part of the object.
#[test]
fn a_chunked_upload_from_curl_needs_neither_length_nor_payload_hash() {
    let (world, data) = (world(), bytes(200_000));
    let pipe =
        stream_signed(&world, TestRequest::new("PUT", "/bucket/key", "").sign_as_curl(), &data);
    pipe.send(b"0\r\n\r\n");
    assert_eq!(world.end(pipe).header("etag"), etag(&data));
}

#[test]
fn a_signed_hash_that_is_omitted_from_the_headers_covers_the_whole_stream() {
    let (world, data) = (world(), bytes(1_100_000));
    let request = TestRequest::new("PUT", "/bucket/key", "").sign_unsaid(&data);
    let pipe = stream_signed(&world, request, &data);
    pipe.send(b"0\r\n\r\n");
    assert_eq!(world.end(pipe).header("etag"), etag(&data));
}

#[test]
fn a_body_without_a_length_is_protected_like_any_other() {
    let world = locked();
    assert_eq!(set_default(&world, "<Days>1</Days>").status, 200);
    let hold = "x-amz-object-lock-legal-hold";
    for length in [5, PIECE + 1] {
        let request = TestRequest::new("PUT", "/bucket/key", UNSIGNED).with(hold, "ON");
        assert_eq!(put(&world, request, &vec![7; length]).status, 200);
        let head = world.ask("HEAD", "/bucket/key", &[], b"");
        assert_eq!(
            (head.header("x-amz-object-lock-mode"), head.header(hold)),
            ("GOVERNANCE", "ON")
        );
    }
}
