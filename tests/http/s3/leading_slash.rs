//! Keys that begin with a slash. With the setting, the keys are those that MinIO answers with.

use basalt_fixture::form::TestForm;
use basalt_fixture::world::{World, crc32, refused, world};

fn compatible() -> World {
    let world = world();
    world.adjust(&[("BASALT_COMPAT_DROP_LEADING_SLASH", "on")]);
    world
}

fn keys(world: &World) -> String {
    world.ask("GET", "/bucket", &[], b"").elements("Key").join(" ")
}

fn deletion(keys: &[&str]) -> String {
    let objects: String =
        keys.iter().map(|it| format!("<Object><Key>{it}</Key></Object>")).collect();
    format!("<Delete>{objects}</Delete>")
}

#[test]
fn the_slash_is_part_of_the_key_by_default() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket//a", &[], b"x").status, 200);
    assert_eq!(keys(&world), "/a");
}

#[test]
fn every_request_that_names_a_key_drops_its_leading_slash() {
    let world = compatible();
    for key in ["/a", "//b", "/c//d", "//e//", "%2Ff"] {
        assert_eq!(world.ask("PUT", &format!("/bucket/{key}"), &[], b"").status, 200, "{key}");
    }
    let source = [("x-amz-copy-source", "bucket///c//d")];
    assert_eq!(world.ask("PUT", "/bucket//copy", &source, b"").status, 200);
    let posted = TestForm::new("/form", b"x").sign().send(&world);
    assert_eq!(posted.header("location"), "http://localhost:9000/bucket/form");
    assert_eq!(keys(&world), "a b c/d copy e/ f form");
    assert_eq!(world.ask("GET", "/bucket///a", &[], b"").status, 200);
    assert_eq!(world.ask("GET", "/bucket//none", &[], b"").element("Key"), "none");
    assert_eq!(world.ask("POST", "/bucket//parts?uploads", &[], b"").element("Key"), "parts");
    assert!(world.ask("GET", "/bucket?prefix=/c", &[], b"").elements("Key").is_empty());

    assert_eq!(world.ask("DELETE", "/bucket//b", &[], b"").status, 204);
    let document = deletion(&["/a", "//c//d", "/"]);
    let checksum = crc32(document.as_bytes());
    let headers = [("x-amz-checksum-crc32", checksum.as_str())];
    let deleted = world.ask("POST", "/bucket?delete", &headers, document.as_bytes());
    assert_eq!(deleted.elements("Key"), ["a", "c/d", "/"]);
    assert_eq!(deleted.elements("Code"), ["InvalidArgument"]);
    assert_eq!(keys(&world), "copy e/ f form");
    for key in ["/", "//", "/e/../f", "/./f"] {
        refused(&world.ask("DELETE", &format!("/bucket/{key}"), &[], b""), 400, "InvalidArgument");
    }
}

#[test]
fn a_replica_with_a_slash_is_refused_and_replaces_no_other_object() {
    let world = compatible();
    assert_eq!(world.ask("PUT", "/bucket/a", &[], b"own").status, 200);
    let headers = [("x-minio-source-replication-request", "true")];
    for (method, query) in [("PUT", ""), ("POST", "?uploads"), ("DELETE", "")] {
        let response = world.ask(method, &format!("/bucket//a{query}"), &headers, b"");
        refused(&response, 400, "InvalidArgument");
        assert_eq!(response.element("ArgumentValue"), "/a");
    }
    assert_eq!(world.ask("GET", "/bucket/a", &[], b"").text(), "own");
}

#[test]
fn a_leading_slash_does_not_bypass_a_denial() {
    let world = compatible();
    let policy = r#"{"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*"},
        {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/p/k"}]}"#;
    for key in ["open", "p/k"] {
        assert_eq!(world.ask("PUT", &format!("/bucket/{key}"), &[], b"x").status, 200);
    }
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
    for (key, is_allowed) in [("/open", true), ("/p/k", false), ("//p//k", false)] {
        let (path, document) = (format!("/bucket/{key}"), deletion(&[key]));
        let checksum = crc32(document.as_bytes());
        let headers = [("x-amz-checksum-crc32", checksum.as_str())];
        for response in [
            world.ask_unsigned("GET", &path, &[], b""),
            world.ask_unsigned("PUT", "/bucket/copy", &[("x-amz-copy-source", &path)], b""),
            TestForm::new(key, b"y").send(&world),
            world.ask_unsigned("POST", "/bucket?delete", &headers, document.as_bytes()),
        ] {
            assert_eq!(response.text().contains("AccessDenied"), !is_allowed, "{response:?}");
        }
    }
    assert_eq!(keys(&world), "copy p/k");
}
