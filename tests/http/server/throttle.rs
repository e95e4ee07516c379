//! The limit on concurrent requests.

use std::num::NonZero;
use std::time::Duration;

use basalt_fixture::world::{refused, world};
use basalt_s3::testing::{ACCESS, SECRET, TestRequest};

#[test]
fn an_archive_download_from_the_console_waits_for_the_request_limit() {
    let world = world();
    world.ask("PUT", "/bucket/a", &[], b"content of a");
    let of_page =
        |path| TestRequest::new("POST", path, "").with("x-console-token", &"a".repeat(64));
    let shown = serde_json::json!({"name": ACCESS, "secret": SECRET}).to_string();
    let session = world.send_to_console(&of_page("/api/session"), shown.as_bytes());
    let cookie = session.header("set-cookie").split(';').next().expect("a cookie");
    world.adjust(&[("MINIO_API_REQUESTS_MAX", "1")]);
    let ticket = world.server().request_limit().throttle.ticket(NonZero::<usize>::MIN, false);
    let wanted = br#"wanted={"bucket":"bucket","prefix":"","names":["a"]}"#;
    let pipe = world.begin_at_console(&of_page("/api/archive").with("cookie", cookie), wanted);
    let has_arrived = || {
        world.simulation.run_for(Duration::from_secs(40));
        String::from_utf8_lossy(&pipe.receive_bytes()).contains("content of a")
    };
    assert!(!has_arrived());
    drop(ticket);
    assert!(has_arrived());
}

#[test]
fn requests_beyond_the_limit_are_refused() {
    let world = world();
    world.adjust(&[("MINIO_API_REQUESTS_MAX", "1")]);
    let wire = TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD").sign().wire(b"ab");
    let unfinished = || {
        let pipe = world.connect();
        pipe.send(&wire[..wire.len() - 1]);
        world.simulation.run_for(Duration::from_secs(1));
        pipe
    };
    let list = || world.ask("GET", "/bucket", &[], b"");

    let upload = unfinished();
    refused(&list(), 429, "TooManyRequests");
    assert_eq!(list().header("x-ratelimit-limit"), "1");
    assert_eq!(world.ask("GET", "/minio/admin/v3/info", &[], b"").status, 200);
    assert_eq!(world.ask_unsigned("GET", "/minio/health/live", &[], b"").status, 200);
    upload.send(b"b");
    assert_eq!(world.answer(&upload, false).status, 200);
    assert_eq!(list().status, 200, "an idle connection does not count");

    unfinished().close();
    world.simulation.run_for(Duration::from_secs(1));
    assert_eq!(list().status, 200, "nor does a request that was given up");

    for head in ["PUT /bucket/key", "POST /bucket"] {
        let (stranger, kind) = (world.connect(), "multipart/form-data; boundary=b");
        let fields = format!("host: h\r\ncontent-type: {kind}\r\ncontent-length: 99\r\n");
        stranger.send(format!("{head} HTTP/1.1\r\n{fields}\r\n").as_bytes());
        world.simulation.run_for(Duration::from_secs(1));
        assert_eq!(list().status, 200, "nor a stranger who stalls in a {head}");
    }

    let _upload = unfinished();
    world.adjust(&[("MINIO_API_REQUESTS_MAX", "0")]);
    assert_eq!(list().status, 200);
}
