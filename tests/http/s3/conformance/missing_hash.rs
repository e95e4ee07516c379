//! Long bodies whose hash is signed and not sent, as by `curl --data-binary` before version 8.

use std::time::Duration;

use basalt_fixture::requests::begin;
use basalt_fixture::world::{World, etag, payloads, refused};
use basalt_s3::limits::spool::{PIECE_BYTES, Spool};
use basalt_s3::testing::{ACCESS, ALICE, Pipe, TestRequest, bytes};
use basalt_sets::shared_memory::SharedMemory;

const TOTAL: u64 = 4 * PIECE_BYTES as u64;
/// One client's share of [`TOTAL`].
const ROOM: usize = 3 * PIECE_BYTES;
const LONG: usize = (64 << 10) + 1;

fn world() -> World {
    let spool = Spool::new(std::env::temp_dir(), TOTAL, SharedMemory::unlimited());
    let world = World::set_up(1, false, |settings| settings.spool = spool);
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    world
}

fn put(path: &str) -> TestRequest {
    TestRequest::new("PUT", path, "")
}

/// Sends all but the `last` bytes.
fn send_but(last: usize, world: &World, request: &TestRequest, data: &[u8]) -> Pipe {
    let (pipe, wire) = (world.connect(), request.wire(data));
    pipe.send(&wire[..wire.len() - last]);
    world.simulation.run_for(Duration::from_millis(100));
    pipe
}

#[test]
fn objects_parts_and_documents_are_accepted_without_a_hash_header() {
    let world = world();
    for data in [LONG, PIECE_BYTES, PIECE_BYTES + 1, ROOM].map(bytes) {
        assert_eq!(world.send(&put("/bucket/key").sign_unsaid(&data), &data).status, 200);
        assert!(world.ask("GET", "/bucket/key", &[], b"").body == data);
    }
    let (mut part, data) = (put("/bucket/key"), bytes(LONG));
    part.query = format!("partNumber=1&uploadId={}", begin(&world, "key", &[]));
    assert_eq!(world.send(&part.sign_unsaid(&data), &data).header("etag"), etag(&data));

    let mut tagging = put("/bucket/key");
    tagging.query = "tagging".to_owned();
    let tags = format!("<Tagging>{}<TagSet/></Tagging>", " ".repeat(LONG)).into_bytes();
    assert_eq!(world.send(&tagging.sign_unsaid(&tags), &tags).status, 200);
    let by_alice = put("/bucket/key").by(ALICE).sign_unsaid(&data);
    refused(&world.send(&by_alice, &data), 403, "AccessDenied");
}

#[test]
fn nothing_is_stored_or_revealed_before_the_signature_is_verified() {
    let (world, data) = (world(), bytes(ROOM));
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    let before = payloads(&world);
    for request in [
        put("/bucket/key"),
        put("/missing/key"),
        put("/bucket/key").with("if-none-match", "*"),
        put("/bucket/key").by(ALICE),
    ] {
        let pipe = send_but(1, &world, &request.sign_unsaid(&data), &data);
        assert!(pipe.peek(|answer| answer.is_empty()));
        assert_eq!(payloads(&world), before);
        pipe.send(&[!data[ROOM - 1]]);
        refused(&world.end(pipe), 403, "SignatureDoesNotMatch");
    }
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data");
}

#[test]
fn an_unknown_access_key_is_refused_before_the_body_arrives() {
    let (world, data) = (world(), bytes(ROOM));
    let request = put("/bucket/key").by(("nobody", "wrong")).sign_unsaid(&data);
    refused(&world.end(send_but(ROOM, &world, &request, &data)), 403, "InvalidAccessKeyId");
}

#[test]
fn unverified_uploads_use_bounded_space_and_block_no_other_kind_of_upload() {
    let (world, data) = (world(), bytes(ROOM));
    let stranger = put("/bucket/key").by((ACCESS, "wrong")).sign_unsaid(&data);
    let own = put("/bucket/key").sign_unsaid(&data);
    // By their bytes, and by their number.
    for (count, unsent) in [(1, 1), (64, ROOM)] {
        let waiting: Vec<Pipe> =
            (0..count).map(|_| send_but(unsent, &world, &stranger, &data)).collect();
        refused(&world.send(&own, &data), 503, "SlowDown");
        assert_eq!(world.ask("PUT", "/bucket/key", &[], &data).status, 200);
        assert_eq!(world.send(&put("/bucket/key").sign_as_curl(), &data).status, 200);
        waiting.iter().for_each(Pipe::close);
        world.simulation.run_for(Duration::from_secs(1));
        assert_eq!(world.send(&own, &data).status, 200, "their room is free again");
    }
}

#[test]
fn one_client_leaves_temporary_space_for_the_others() {
    let world = world();
    let come_from = |host: u8| world.peer.set([192, 0, 2, host].into());
    // Without its last byte, this body holds exactly one piece.
    let (unfinished, data) = (bytes(PIECE_BYTES + 1), bytes(LONG));
    let stranger = put("/bucket/key").by((ACCESS, "wrong")).sign_unsaid(&unfinished);
    let own = put("/bucket/key").sign_unsaid(&data);

    come_from(1);
    let mut waiting: Vec<Pipe> =
        (0..4).map(|_| send_but(1, &world, &stranger, &unfinished)).collect();
    refused(&world.send(&own, &data), 503, "SlowDown");
    come_from(2);
    assert_eq!(world.send(&own, &data).status, 200);
    world.simulation.run_for(Duration::from_secs(1));

    // The node's total still applies.
    waiting.push(send_but(1, &world, &stranger, &unfinished));
    come_from(3);
    refused(&world.send(&own, &data), 503, "SlowDown");
    waiting.iter().for_each(Pipe::close);
    world.simulation.run_for(Duration::from_secs(1));
    come_from(1);
    assert_eq!(world.send(&own, &data).status, 200, "the client's share is free again");
}
