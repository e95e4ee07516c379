//! The console's share links.

use basalt_fixture::world::{Response, World, world};
use basalt_s3::testing::{ACCESS, SECRET, TestRequest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use serde_json::{Value, json};

/// The console's port, as a container publishes it.
const MAPPED: &str = "localhost:9091";
const PATH: &str = "/api/v1/download-shared-object/";

fn request(method: &'static str, target: &str) -> TestRequest {
    TestRequest::new(method, target, "").with("host", MAPPED)
}

/// The path of a link to the key.
fn share(world: &World, key: &str) -> String {
    let call = |target: &str| request("POST", target).with("x-console-token", &"a".repeat(64));
    let credentials = json!({ "name": ACCESS, "secret": SECRET }).to_string();
    let session = world.send_to_console(&call("/api/session"), credentials.as_bytes());
    let cookie = session.header("set-cookie").split(';').next().expect("a cookie");
    let link = call(&format!("/api/link?to=%2Fbucket%2F{key}&seconds=60")).with("cookie", cookie);
    let link: Value =
        serde_json::from_slice(&world.send_to_console(&link, b"").body).expect("JSON");
    let url = link["url"].as_str().expect("a URL");
    url.strip_prefix(&format!("http://{MAPPED}")).expect("the browser's address").to_owned()
}

fn open(world: &World, path: &str) -> Response {
    world.send_to_console(&request("GET", path), b"")
}

#[test]
fn a_link_uses_the_consoles_address_until_it_expires() {
    let world = world();
    world.ask("PUT", "/bucket/notes", &[("content-type", "text/plain")], b"shared");
    let link = share(&world, "notes");
    let whole = open(&world, &link);
    assert_eq!((whole.text(), whole.header("content-type")), ("shared", "text/plain"));
    let range = world.send_to_console(&request("GET", &link).with("range", "bytes=1-2"), b"");
    assert_eq!((range.status, range.text()), (206, "ha"));
    world.simulation.run_for(std::time::Duration::from_secs(61));
    assert_eq!(open(&world, &link).status, 403);
}

#[test]
fn a_shared_object_cannot_run_in_the_consoles_origin() {
    let world = world();
    for media_type in ["text/html", "text/javascript", "text/plain,text/html", "image/svg+xml"] {
        world.ask("PUT", "/bucket/page", &[("content-type", media_type)], b"<script></script>");
        let response = open(&world, &share(&world, "page"));
        assert!(response.header("content-security-policy").ends_with("; sandbox"));
        assert!(
            response.header("content-type").starts_with("image/")
                == media_type.starts_with("image/")
        );
        assert!(!response.header("content-type").starts_with("text/"), "{media_type}");
    }
}

#[test]
fn a_link_leads_only_to_a_presigned_object() {
    let world = world();
    for url in [
        "http://localhost/bucket/key",
        "http://localhost/bucket?X-Amz-Signature=0",
        "http://localhost/minio/v2/metrics/cluster?X-Amz-Signature=0",
        "no URL",
    ] {
        let response = open(&world, &format!("{PATH}{}", URL_SAFE.encode(url)));
        assert!(response.text().contains("The share link is incomplete"), "{url}");
    }
}
