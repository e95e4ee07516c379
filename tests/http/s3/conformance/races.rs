//! Tests concurrent requests on one multipart upload. Each reports the upload's outcome, never a
//! conflict.

use std::time::Duration;

use basalt_fixture::requests::begin;
use basalt_fixture::world::{World, refused};

/// An upload of one part, and the document that completes it.
fn ready(world: &World) -> (String, String) {
    let id = begin(world, "key", &[]);
    let target = format!("/bucket/key?uploadId={id}");
    let part = world.ask("PUT", &format!("{target}&partNumber=1"), &[], b"data");
    let part = format!("<PartNumber>1</PartNumber><ETag>{}</ETag>", part.header("etag"));
    (target, format!("<CompleteMultipartUpload><Part>{part}</Part></CompleteMultipartUpload>"))
}

#[test]
fn concurrent_completions_get_the_same_response() {
    for seed in 0..12 {
        let world = World::new(seed);
        assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
        let (target, document) = ready(&world);
        world.delay_requests(Duration::from_millis(seed * 2));
        let complete = ("POST", &*target, &[][..], document.as_bytes());
        let answers = world.ask_together(&[complete; 4]);
        for answer in &answers {
            assert_eq!(answer.status, 200, "seed {seed}: {answer:?}");
            assert_eq!(answer.element("ETag"), answers[0].element("ETag"), "seed {seed}");
        }
        assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data", "seed {seed}");
    }
}

#[test]
fn the_loser_of_a_race_between_completion_and_abort_gets_no_such_upload() {
    let mut completed = 0;
    for seed in 0..24 {
        let world = World::new(seed);
        assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
        let (target, document) = ready(&world);
        world.delay_requests(Duration::from_millis(1 + seed));
        let complete = world.begin("POST", &target, &[], document.as_bytes());
        world.simulation.run_for(Duration::from_millis(seed * 3));
        let abort = world.end(world.begin("DELETE", &target, &[], b""));
        let complete = world.end(complete);
        let get = world.ask("GET", "/bucket/key", &[], b"");
        match complete.status {
            200 => {
                completed += 1;
                refused(&abort, 404, "NoSuchUpload");
                assert_eq!(get.text(), "data", "seed {seed}");
            }
            _ => {
                refused(&complete, 404, "NoSuchUpload");
                assert_eq!(abort.status, 204, "seed {seed}: {abort:?}");
                assert_eq!(get.status, 404, "seed {seed}");
            }
        }
    }
    assert!((1..24).contains(&completed), "each of them wins: {completed}");
}

#[test]
fn either_the_upload_or_its_object_is_visible_during_a_completion() {
    let mut listed = 0;
    for seed in 0..24 {
        let world = World::new(seed);
        assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
        let (target, document) = ready(&world);
        world.delay_requests(Duration::from_millis(2));
        let complete = world.begin("POST", &target, &[], document.as_bytes());
        world.simulation.run_for(Duration::from_millis(seed * 2));
        let uploads = world.ask("GET", "/bucket?uploads", &[], b"");
        if uploads.text().contains("<UploadId>") {
            listed += 1;
        } else {
            assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data", "seed {seed}");
        }
        let abort = world.ask("DELETE", &target, &[], b"");
        let there = if abort.status == 204 { 404 } else { 200 };
        assert_eq!(
            world.ask("GET", "/bucket/key", &[], b"").status,
            there,
            "seed {seed}: {abort:?}"
        );
        world.end(complete);
    }
    assert!((1..24).contains(&listed), "some look while it is completed: {listed}");
}
