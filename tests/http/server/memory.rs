//! The limits on the memory that requests hold.

use std::net::IpAddr;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_fixture::world::{World, refused};
use basalt_s3::limits::memory::WAIT_MAX;
use basalt_s3::testing::tarballs::tar;
use basalt_s3::testing::{CAROL, Pipe, TestRequest, bytes};

const BUDGET: u64 = 16 << 20;

const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

fn small_world() -> World {
    let world = World::set_up(1, false, |settings| settings.request_bytes = BUDGET);
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    let public = r#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Principal": "*",
        "Action": "s3:*", "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]}}"#;
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], public.as_bytes()).status, 204);
    world
}

fn address(host: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, host])
}

/// Bytes in use: authenticated, anonymous.
fn used(world: &World) -> (u64, u64) {
    world.simulation.run_for(Duration::from_secs(1));
    let pools = &world.server().request_memory();
    (pools.authenticated.borrow().used, pools.anonymous.borrow().used)
}

/// Sends a head and the beginning of a body, without a signature.
fn begin_anonymous(world: &World, host: u8, head: &str, body: &[u8]) -> Pipe {
    world.peer.set(address(host));
    let pipe = world.connect();
    pipe.send(format!("{head}\r\nhost: h\r\n\r\n").as_bytes());
    pipe.send(body);
    pipe
}

fn unfinished_form(world: &World, host: u8) -> Pipe {
    let head = format!("POST / HTTP/1.1\r\n{}: {}\r\ncontent-length: 100000", FORM.0, FORM.1);
    begin_anonymous(world, host, &head, &[b'a'; 99_999])
}

#[test]
fn unfinished_anonymous_forms_take_only_their_pool_and_one_address_only_its_share() {
    let world = small_world();
    let mut pipes: Vec<Pipe> = (0..20).map(|_| unfinished_form(&world, 1)).collect();
    assert_eq!(used(&world), (0, 3 * 300_000), "three forms fit into a quarter of the pool");
    world.peer.set(address(2));
    let long_form = world.ask_unsigned("POST", "/", &[FORM], &[b'a'; 100_000]);
    assert_eq!(long_form.element("Code"), "InvalidParameterValue", "another address is served");

    pipes.extend((2..40).map(|host| unfinished_form(&world, host)));
    assert_eq!(used(&world), (0, 13 * 300_000), "thirteen fit into the pool");
    let short_form = world.ask_unsigned("POST", "/", &[FORM], b"Version=1");
    assert_eq!(short_form.element("Code"), "InvalidParameterValue");
    assert_eq!(world.ask("GET", "/bucket", &[], b"").status, 200);

    // The forms above arrived together, so any of them may be in the pool.
    let late = world.answer(&unfinished_form(&world, 40), false);
    assert_eq!((late.status, late.element("Code")), (503, "SlowDown"));
    assert!(late.element("Message").contains("BASALT_MEMORY"));
    pipes.iter().for_each(Pipe::close);
    assert_eq!(used(&world), (0, 0));
}

#[test]
fn one_user_takes_only_a_share_from_however_many_addresses() {
    let world = small_world();
    let mut request = TestRequest::new("PUT", "/bucket", "UNSIGNED-PAYLOAD").by(CAROL);
    request.query = "tagging=".to_owned();
    let wire = request.sign().wire(&[b' '; 100_000]);
    let unfinished = |host| {
        world.peer.set(address(host));
        let pipe = world.connect();
        pipe.send(&wire[..wire.len() - 1]);
        pipe
    };
    let _pipes: Vec<Pipe> = (1..=60).map(unfinished).collect();
    assert_eq!(used(&world), (20 * 300_000, 0), "twenty documents fit into half of the pool");
    assert_eq!(world.ask("GET", "/bucket", &[], b"").status, 200);
}

#[test]
fn listings_beyond_the_share_wait_and_all_succeed() {
    let world = small_world();
    let answers = world.ask_together(&vec![("GET", "/bucket", &[][..], &b""[..]); 100]);
    assert!(answers.iter().all(|answer| answer.status == 200));
    assert_eq!(used(&world), (0, 0));
}

#[test]
fn a_response_counts_until_the_client_has_taken_it() {
    let world = small_world();
    for number in 0..40 {
        world.ask("PUT", &format!("/bucket/{number:01000}"), &[], b"");
    }
    let pipe = world.connect();
    pipe.block();
    pipe.send(&TestRequest::new("GET", "/bucket", "UNSIGNED-PAYLOAD").sign().wire(b""));
    let held = used(&world);
    pipe.unblock();
    assert_eq!(held, (world.answer(&pipe, false).body.len() as u64, 0));
    assert_eq!(used(&world), (0, 0), "the connection is still open");
}

#[test]
fn idle_anonymous_uploads_leave_room_for_signed_ones() {
    let world = small_world();
    let unpack = ("x-amz-meta-snowball-auto-extract", "true");
    let tarball = tar(&[(b'0', "a", b"content")]);
    let head = format!("PUT /bucket/t HTTP/1.1\r\n{}: true\r\ncontent-length: 99999", unpack.0);
    let chunked = "PUT /bucket/k HTTP/1.1\r\ntransfer-encoding: chunked";
    let _idle: Vec<[Pipe; 2]> = (1..=40)
        .map(|host| {
            [(head.as_str(), &tarball[..100]), (chunked, b"1\r\na\r\n")]
                .map(|(head, body)| begin_anonymous(&world, host, head, body))
        })
        .collect();
    assert_eq!(used(&world).0, 0);

    let began = world.runtime.now();
    assert_eq!(world.ask("PUT", "/bucket/t", &[unpack], &tarball).status, 200);
    let open = TestRequest::new("PUT", "/bucket/k", "UNSIGNED-PAYLOAD").sign().wire(b"");
    let open = String::from_utf8(open).expect("text");
    let pipe = world.connect();
    pipe.send(open.replace("content-length: 0", "transfer-encoding: chunked").as_bytes());
    pipe.send(b"1\r\na\r\n0\r\n\r\n");
    assert_eq!(world.end(pipe).status, 200);
    assert!(world.runtime.now().since(began) < WAIT_MAX / 2, "they waited for no idle upload");
}

#[test]
fn stalled_anonymous_transfers_leave_memory_for_the_object_data_of_signed_ones() {
    let world = small_world();
    let content = bytes(6 << 20);
    assert_eq!(world.ask("PUT", "/bucket/large", &[], &content).status, 200);
    let stall = |_| {
        let download = begin_anonymous(&world, 1, "GET /bucket/large HTTP/1.1", b"");
        download.block();
        let head = format!("PUT /bucket/k HTTP/1.1\r\ncontent-length: {}", content.len());
        [download, begin_anonymous(&world, 1, &head, &content[..1 << 10])]
    };
    let _stalled: Vec<[Pipe; 2]> = (0..40).map(stall).collect();
    world.simulation.run_for(Duration::from_secs(1));

    let began = world.runtime.now();
    assert_eq!(world.ask("PUT", "/bucket/signed", &[], &content).status, 200);
    assert!(world.ask("GET", "/bucket/signed", &[], b"").body == content);
    assert!(world.runtime.now().since(began) < WAIT_MAX / 2, "they waited for no stalled transfer");
}

#[test]
fn slow_forms_wait_in_files_and_all_succeed() {
    let world = small_world();
    let head = |name| format!("--B\r\nContent-Disposition: form-data; name={name}\r\n\r\n");
    let content = "c".repeat(400 << 10);
    let form = format!(
        "{}key\r\n{}{content}\r\n{}\r\n--B--\r\n",
        head("key"),
        head("file"),
        "--B\r\n\r\n"
    );
    let head = format!(
        "POST /bucket HTTP/1.1\r\ncontent-type: multipart/form-data; boundary=B\r\ncontent-length: {}",
        form.len()
    );
    let (beginning, end) = form.as_bytes().split_at(form.len() - 1);
    // The address's share holds two of these forms.
    let pipes: Vec<Pipe> = (0..3).map(|_| begin_anonymous(&world, 1, &head, beginning)).collect();
    world.simulation.run_for(2 * WAIT_MAX);
    pipes.iter().for_each(|pipe| pipe.send(end));
    assert_eq!(pipes.into_iter().map(|pipe| world.end(pipe).status).collect::<Vec<_>>(), [204; 3]);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), content);
}

#[test]
fn anonymous_uploads_take_half_of_requests_max() {
    let world = small_world();
    world.adjust(&[("MINIO_API_REQUESTS_MAX", "4")]);
    let head = "PUT /bucket/k HTTP/1.1\r\ncontent-length: 9";
    let _idle: Vec<Pipe> = (1..=8).map(|host| begin_anonymous(&world, host, head, b"")).collect();
    world.simulation.run_for(Duration::from_secs(1));
    refused(&world.ask_unsigned("PUT", "/bucket/k", &[], b"content"), 429, "TooManyRequests");
    assert_eq!(world.ask("PUT", "/bucket/k", &[], b"content").status, 200);
    assert_eq!(world.ask_unsigned("GET", "/bucket/k", &[], b"").status, 200);
}
