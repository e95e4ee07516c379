//! The documents of Veeam's Smart Object Storage API.

use basalt_fixture::world::{etag, refused, world};
use basalt_s3::object::get::veeam::FOLDER;
use basalt_s3::testing::ALICE;

fn target(file: &str) -> String {
    format!("/bucket/{}{file}", FOLDER.escape_ascii())
}

#[test]
fn the_documents_are_generated_unless_an_object_is_stored() {
    let (world, system) = (world(), target("system.xml"));
    let get = world.ask("GET", &system, &[], b"");
    assert_eq!((get.element("CapacityInfo"), get.header("etag")), ("true", &*etag(&get.body)));
    let head = world.ask("HEAD", &system, &[], b"");
    assert_eq!(head.header("content-length"), get.body.len().to_string());
    assert_eq!(world.ask("GET", &system, &[("range", "bytes=2-4")], b"").text(), "xml");
    refused(&world.ask("GET", &target("other.xml"), &[], b""), 404, "NoSuchKey");
    refused(&world.ask_as(ALICE, "GET", &system, &[], b""), 403, "AccessDenied");
    let public = br#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}}"#;
    world.ask("PUT", "/bucket?policy", &[], public);
    refused(&world.ask_unsigned("GET", &system, &[], b""), 404, "NoSuchKey");
    world.ask("PUT", &system, &[], b"own");
    assert_eq!(world.ask("GET", &system, &[], b"").text(), "own");
}

#[test]
fn a_quota_is_the_capacity() {
    let world = world();
    let store = world.store.clone();
    let set = async move { store.buckets().set_quota("bucket", Some(1000)).await };
    world.simulation.block_on(&world.runtime, set).unwrap();
    world.ask("PUT", "/bucket/key", &[], b"data");
    world.let_readers_go();
    let answer = world.ask("GET", &target("capacity.xml"), &[], b"");
    assert_eq!(
        ["Capacity", "Available", "Used"].map(|name| answer.element(name)),
        ["1000", "996", "4"]
    );
}
