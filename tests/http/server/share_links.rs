//! The console's share links.

use basalt_fixture::admin::{ROOT, answer, put_sealed};
use basalt_fixture::world::{Response, World, world};
use basalt_s3::testing::{ACCESS, SECRET, TestRequest};
use base64::Engine;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

/// The console's port, as a container publishes it.
const MAPPED: &str = "localhost:9091";
const PATH: &str = "/api/v1/download-shared-object/";

fn request(method: &'static str, target: &str) -> TestRequest {
    TestRequest::new(method, target, "").with("host", MAPPED)
}

/// The path of a link to the key.
fn share(world: &World, key: &str) -> String {
    share_as(world, (ACCESS, SECRET), key)
}

fn share_as(world: &World, (name, secret): (&str, &str), key: &str) -> String {
    let call = |target: &str| request("POST", target).with("x-console-token", &"a".repeat(64));
    let credentials = json!({ "name": name, "secret": secret }).to_string();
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

/// The presigned URL that a link wraps.
fn unwrapped(link: &str) -> String {
    let encoded = link.strip_prefix(PATH).expect("the console's link");
    String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).unwrap()).unwrap()
}

#[test]
fn a_link_is_signed_with_a_key_of_its_own_once_all_nodes_accept_that() {
    let world = world();
    world.ask("PUT", "/bucket/notes", &[], b"shared");
    for (peer_version, is_signed_by_root) in [(None, false), (Some(14), true)] {
        world.store.sets().watch_peer_versions(move || peer_version);
        let link = share(&world, "notes");
        let by_root = format!("X-Amz-Credential={ACCESS}%2F");
        assert_eq!(unwrapped(&link).contains(&by_root), is_signed_by_root);
        assert_eq!(open(&world, &link).text(), "shared");
    }
}

#[test]
fn a_link_ends_with_the_access_of_its_maker() {
    const ANN: (&str, &str) = ("ann", "ann-secret");
    let set_user = |world: &World, secret: &str| {
        let user = json!({ "secretKey": secret, "status": "enabled" });
        assert_eq!(put_sealed(world, ROOT, ("PUT", "add-user?accessKey=ann"), &user).status, 200);
    };
    let attach = |world: &World, policy: &str| {
        let call =
            format!("set-user-or-group-policy?policyName={policy}&userOrGroup=ann&isGroup=false");
        assert_eq!(answer(world, ROOT, ("PUT", &call), b"").status, 200);
    };
    let revoke = |world: &World| {
        let call = "revoke-tokens/builtin?user=ann&fullRevoke=true";
        assert!(answer(world, ROOT, ("POST", call), b"").status < 300);
    };
    let changes: [&dyn Fn(&World); 3] =
        [&revoke, &|world| set_user(world, "another-secret"), &|world| attach(world, "writeonly")];
    for change in changes {
        let world = world().at_newest_level();
        world.ask("PUT", "/bucket/notes", &[], b"shared");
        set_user(&world, ANN.1);
        attach(&world, "readonly");
        let link = share_as(&world, ANN, "notes");
        assert_eq!(open(&world, &link).text(), "shared");
        change(&world);
        assert!((400..404).contains(&open(&world, &link).status));
    }
}

#[test]
fn the_link_of_an_access_key_ends_with_that_key_or_with_its_users_sessions() {
    const KEY: (&str, &str) = ("anns-key", "anns-key-secret");
    let add_key = |world: &World| {
        let key = json!({ "targetUser": "ann", "accessKey": KEY.0, "secretKey": KEY.1 });
        assert_eq!(put_sealed(world, ROOT, ("PUT", "add-service-account"), &key).status, 200);
    };
    let call = |world: &World, call| assert!(answer(world, ROOT, call, b"").status < 300);
    let recreate = |world: &World| {
        call(world, ("DELETE", "delete-service-account?accessKey=anns-key"));
        add_key(world);
    };
    let revoke =
        |world: &World| call(world, ("POST", "revoke-tokens/builtin?user=ann&fullRevoke=true"));
    for change in [&recreate as &dyn Fn(&World), &revoke] {
        let world = world().at_newest_level();
        world.ask("PUT", "/bucket/notes", &[], b"shared");
        let user = json!({ "secretKey": "ann-secret", "status": "enabled" });
        assert_eq!(put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=ann"), &user).status, 200);
        call(
            &world,
            ("PUT", "set-user-or-group-policy?policyName=readonly&userOrGroup=ann&isGroup=false"),
        );
        add_key(&world);
        let link = share_as(&world, KEY, "notes");
        assert_eq!(open(&world, &link).text(), "shared");
        change(&world);
        assert!((400..404).contains(&open(&world, &link).status));
        assert_eq!(open(&world, &share_as(&world, KEY, "notes")).text(), "shared");
    }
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
