//! The transport against servers and proxies of the test's own, on loopback.
#![expect(clippy::disallowed_methods, reason = "each server runs on a thread of its own")]
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use basalt_engine::runtime::{Options, start};
use bytes::Bytes;
use http::Method;

use super::*;
use crate::outbound::StreamingBody;
use crate::outbound::testing::request;
use crate::testing::Stranger;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nwell";
const POOLED: Route = Route { scope: Scope::Any, is_idempotent: true };

/// Runs `test` with a transport on a core of its own.
fn run<T: Send + 'static>(
    authorities: TrustRoots,
    proxies: Proxies,
    test: impl AsyncFn(Connections) -> T + Clone + Send + 'static,
) -> T {
    let (sender, receiver) = mpsc::channel();
    let running = start(&Options::new(1, 1 << 20), move |runtime| {
        let transport = Connections::new(&runtime, authorities.clone(), proxies.clone());
        let (test, sender) = (test.clone(), sender.clone());
        async move { sender.send(test(transport).await).expect("the test waits") }
    });
    running.expect("a core").join().expect("it ends well");
    receiver.recv().expect("an outcome")
}

fn directly<T: Send + 'static>(test: impl AsyncFn(Connections) -> T + Clone + Send + 'static) -> T {
    run(TrustRoots::default(), Proxies::default(), test)
}

fn server<T: Send + 'static>(
    serve: impl FnOnce(TcpListener) -> T + Send + 'static,
) -> (SocketAddr, JoinHandle<T>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    (listener.local_addr().expect("bound"), thread::spawn(move || serve(listener)))
}

fn accept(listener: &TcpListener) -> std::net::TcpStream {
    listener.accept().expect("a connection").0
}

/// Reads one request, writes `response`, and returns the request.
fn serve(stream: &mut (impl Read + Write), response: &str) -> String {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("a head");
        request.push(byte[0].into());
    }
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().expect("a number"))];
    stream.read_exact(&mut body).expect("a body");
    stream.write_all(response.as_bytes()).expect("written");
    stream.flush().expect("written");
    request + std::str::from_utf8(&body).expect("text")
}

/// Returns when the client has closed the connection without sending more.
fn await_close(mut stream: std::net::TcpStream) {
    assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0, "the connection is not used again");
}

fn post(address: SocketAddr) -> OutboundRequest {
    request(Method::POST, &format!("http://{address}/hook?a=b"))
}

fn streamed(address: SocketAddr) -> OutboundRequest {
    let pieces = futures_util::stream::iter(["bo", "dy"].map(|piece| Ok(Bytes::from(piece))));
    OutboundRequest { flow: Some(StreamingBody::new(4, pieces)), ..post(address) }
}

async fn body(transport: &Connections, request: OutboundRequest) -> Bytes {
    transport.send(request, POOLED).await.expect("a response").body
}

fn trusting(stranger: &Stranger) -> (tempfile::TempDir, TrustRoots) {
    let place = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(place.path().join("CAs")).expect("made");
    std::fs::write(place.path().join("CAs/hook.crt"), &stranger.certificate).expect("written");
    let authorities = TrustRoots::of(place.path());
    (place, authorities)
}

fn proxy_at(address: SocketAddr) -> Proxies {
    let is_proxy = |name: &str| name.starts_with("HTTP");
    Proxies::read(|name| is_proxy(name).then(|| format!("http://u:secret@{address}"))).0
}

#[test]
fn requests_share_a_connection() {
    let (address, server) = server(|listener| {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nwell\r\n0\r\n\r\n";
        let mut stream = accept(&listener);
        [OK, chunked, "HTTP/1.1 204 No Content\r\n\r\n", OK].map(|one| serve(&mut stream, one))
    });
    let bodies = directly(async move |transport| {
        let mut bodies = Vec::new();
        for request in [post(address), streamed(address), post(address), post(address)] {
            bodies.push(body(&transport, request).await);
        }
        bodies
    });
    assert_eq!(bodies, ["well", "well", "", "well"]);
    let expected =
        format!("POST /hook?a=b HTTP/1.1\r\nhost: {address}\r\ncontent-length: 4\r\n\r\nbody");
    assert_eq!(server.join().expect("served"), [&*expected; 4]);
}

#[test]
fn a_request_on_a_stale_connection_is_repeated_unless_its_body_was_streamed() {
    let (address, server) = server(|listener| {
        for _ in 0..2 {
            let mut stream = accept(&listener);
            serve(&mut stream, OK);
            serve(&mut stream, "");
        }
    });
    let outcome = directly(async move |transport| {
        assert_eq!(body(&transport, post(address)).await, "well");
        assert_eq!(body(&transport, post(address)).await, "well");
        transport.send(streamed(address), POOLED).await
    });
    assert_eq!(outcome.expect_err("it is closed").cause, Cause::Interrupted);
    server.join().expect("served");
}

#[test]
fn a_request_that_is_not_idempotent_gets_a_new_connection_and_is_sent_once() {
    let (address, server) = server(|listener| {
        let mut pooled = accept(&listener);
        serve(&mut pooled, OK);
        serve(&mut accept(&listener), "");
        await_close(pooled);
    });
    let outcome = directly(async move |transport| {
        body(&transport, post(address)).await;
        transport.send(post(address), Route { is_idempotent: false, ..POOLED }).await
    });
    assert_eq!(outcome.expect_err("it is closed").cause, Cause::Interrupted);
    server.join().expect("served");
}

#[test]
fn a_connection_is_closed_after_a_long_response_a_time_out_or_connection_close() {
    let (address, server) = server(|listener| {
        let long = format!("HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n{}", "a".repeat(101));
        let closing = OK.replace("OK", "OK\r\nConnection: close");
        for response in [&long, &closing] {
            let mut stream = accept(&listener);
            serve(&mut stream, response);
            await_close(stream);
        }
        accept(&listener).read_to_end(&mut Vec::new()).expect("closed by the client");
    });
    let outcome = directly(async move |transport| {
        assert_eq!(body(&transport, post(address)).await.len(), 101);
        assert_eq!(body(&transport, post(address)).await, "well");
        let impatient = OutboundRequest { timeout: Duration::from_millis(200), ..post(address) };
        transport.send(impatient, POOLED).await
    });
    assert_eq!(outcome.expect_err("no response"), Fault::new(Cause::Final, "no answer in time"));
    server.join().expect("served");
}

#[test]
fn the_scope_applies_to_resolved_names_and_to_pooled_connections() {
    let (address, server) = server(|listener| {
        let mut stream = accept(&listener);
        serve(&mut stream, OK);
        await_close(stream);
    });
    let outcome = directly(async move |transport| {
        let request = request(Method::GET, &format!("http://localhost:{}/", address.port()));
        body(&transport, request.clone()).await;
        transport.send(request, Route { scope: Scope::Remote, ..POOLED }).await
    });
    let fault = outcome.expect_err("it is loopback");
    assert!(fault.cause == Cause::Final && fault.reason.contains("loopback"), "{fault:?}");
    server.join().expect("served");
}

/// A self-signed certificate is trusted if the operator has put it among the authorities, and not otherwise.
#[test]
fn only_a_trusted_server_gets_requests() {
    let stranger = Stranger::new();
    let (_place, authorities) = trusting(&stranger);
    let (address, server) = server(move |listener| {
        let refused = stranger.accept(&listener).read(&mut [0; 1]);
        assert!(refused.is_err(), "the certificate is refused");
        serve(&mut stranger.accept(&listener), OK)
    });
    let send = async move |transport: Connections| {
        transport.send(request(Method::POST, &format!("https://{address}/")), POOLED).await
    };
    let fault = directly(send).expect_err("it is not trusted");
    assert!(fault.cause == Cause::Final && fault.reason.contains("certificate"), "{fault:?}");
    assert_eq!(run(authorities, Proxies::default(), send).expect("it is trusted").status, 200);
    server.join().expect("served");
}

#[test]
fn a_response_without_a_length_is_whole_only_with_the_closing_alert() {
    for (response, has_alert, is_whole) in [
        ("HTTP/1.1 200 OK\r\n\r\nwell", true, true),
        ("HTTP/1.1 200 OK\r\n\r\nwe", false, false),
        (OK, false, true),
    ] {
        let stranger = Stranger::new();
        let (_place, authorities) = trusting(&stranger);
        let (address, server) = server(move |listener| {
            let mut stream = stranger.accept(&listener);
            serve(&mut stream, response);
            if has_alert {
                stream.conn.send_close_notify();
            }
            stream.flush().expect("sent");
        });
        let body = run(authorities, Proxies::default(), async move |transport| {
            let request = request(Method::POST, &format!("https://{address}/"));
            transport.send(request, POOLED).await.ok().map(|response| response.body)
        });
        assert_eq!(body, is_whole.then(|| Bytes::from("well")), "{response:?}");
        server.join().expect("served");
    }
}

#[test]
fn plain_http_is_forwarded_by_the_proxy() {
    let (address, proxy) = server(|listener| serve(&mut accept(&listener), OK));
    run(TrustRoots::default(), proxy_at(address), async |transport| {
        body(&transport, request(Method::POST, "http://hook.test:81?a=b")).await
    });
    let seen = proxy.join().expect("served");
    assert!(seen.starts_with("POST http://hook.test:81/?a=b HTTP/1.1\r\nhost: hook.test:81\r\n"));
    assert!(seen.contains("proxy-authorization: Basic dTpzZWNyZXQ=\r\n"), "{seen}");
}

#[test]
fn https_goes_through_a_tunnel_that_is_reused() {
    let stranger = Stranger::new();
    let (_place, authorities) = trusting(&stranger);
    let (address, proxy) = server(move |listener| {
        let mut stream = accept(&listener);
        let connect = serve(&mut stream, "HTTP/1.0 200 Connection established\r\n\r\n");
        let mut stream = stranger.secure(stream);
        (connect, [OK; 2].map(|response| serve(&mut stream, response)))
    });
    run(authorities, proxy_at(address), async |transport| {
        for _ in 0..2 {
            body(&transport, request(Method::POST, "https://hook.test/a")).await;
        }
    });
    let (connect, requests) = proxy.join().expect("served");
    let expected = "CONNECT hook.test:443 HTTP/1.1\r\nHost: hook.test:443\r\n\
        Proxy-Authorization: Basic dTpzZWNyZXQ=\r\n\r\n";
    assert_eq!(connect, expected);
    assert_eq!(
        requests,
        ["POST /a HTTP/1.1\r\nhost: hook.test\r\ncontent-length: 4\r\n\r\nbody"; 2]
    );
}

#[test]
fn a_probe_goes_through_the_proxy_and_reports_its_refusal() {
    let (address, proxy) = server(|listener| {
        let padded = |length: usize| format!("HTTP/1.1 200 {}\r\n\r\n", "a".repeat(length - 17));
        let refusal = "HTTP/1.1 407 Proxy Authentication Required\r\n\r\n".to_owned();
        for response in [refusal, padded(16 << 10), padded((16 << 10) + 1)] {
            serve(&mut accept(&listener), &response);
        }
    });
    let outcomes = run(TrustRoots::default(), proxy_at(address), async |transport| {
        let url = "https://hook.test/".parse().expect("a URL");
        [transport.probe(&url).await, transport.probe(&url).await, transport.probe(&url).await]
    });
    let fault = |reason| Err(Fault::new(Cause::Final, format!("proxy {address}: {reason}")));
    let too_long = fault("its response is longer than 16384 bytes");
    assert_eq!(outcomes, [fault("it returned 407 to CONNECT hook.test:443"), Ok(()), too_long]);
    proxy.join().expect("served");
}

#[test]
fn progress_counts_both_directions_on_new_and_pooled_connections() {
    let (address, server) = server(|listener| {
        let mut stream = accept(&listener);
        let [_, second] = [OK; 2].map(|response| serve(&mut stream, response));
        await_close(stream);
        (second.len() + OK.len()) as u64
    });
    let counted = directly(async move |transport| {
        let exchange = async |request: OutboundRequest| {
            body(&transport, request.clone()).await;
            request.progress.bytes().expect("the connection is in the pool")
        };
        let before = exchange(post(address)).await;
        exchange(post(address)).await - before
    });
    assert_eq!(counted, server.join().expect("served"));
}
