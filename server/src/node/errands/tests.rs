//! Errands to servers of the test's own, on loopback.
#![expect(clippy::disallowed_methods, reason = "whoever is asked runs on a thread of its own")]
use std::io::{BufRead, BufReader, Read as _};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use basalt_engine::runtime::{Options, start};
use http::{HeaderMap, Method, StatusCode};

use super::*;
use crate::node::testing::Stranger;

fn errand(to: &str) -> Errand {
    Errand {
        method: Method::POST,
        to: to.parse().expect("an address"),
        headers: HeaderMap::new(),
        body: Bytes::from_static(b"a word"),
        flow: None,
        answer_bytes_max: 100,
        patience: Duration::from_secs(30),
    }
}

/// Runs one errand on a core of its own.
fn run(
    errand: impl Fn() -> Errand + Clone + Send + Sync + 'static,
    authorities: Authorities,
) -> Result<Response, Unanswered> {
    let (sender, receiver) = mpsc::channel();
    let running = start(&Options::new(1, 1 << 20), move |runtime| {
        let (errand, sender) = (errand(), sender.clone());
        let runner = runner(&runtime, authorities.clone());
        async move { sender.send(runner(errand).await).expect("the test waits") }
    });
    running.expect("a core").join().expect("it ends well");
    receiver.recv().expect("an answer")
}

/// Takes one request and gives this answer; tells the request's first line, host and body.
fn serve(
    mut stream: impl std::io::Read + std::io::Write,
    answer: &str,
) -> (String, String, String) {
    let mut reader = BufReader::new(&mut stream);
    let mut line = || {
        let mut line = String::new();
        reader.read_line(&mut line).expect("a line");
        line.trim_end().to_owned()
    };
    let first = line();
    let head: Vec<String> =
        std::iter::repeat_with(&mut line).take_while(|l| !l.is_empty()).collect();
    let field = |name: &str| {
        let found = head.iter().find_map(|line| line.strip_prefix(name));
        found.expect("a field").trim().to_owned()
    };
    let length: usize = field("content-length:").parse().expect("a number");
    let host = field("host:");
    let mut body = vec![0; length];
    reader.read_exact(&mut body).expect("a body");
    stream.write_all(answer.as_bytes()).expect("written");
    stream.flush().expect("written");
    (first, host, String::from_utf8(body).expect("text"))
}

#[test]
fn a_request_is_answered() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let server = thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a connection");
        serve(stream, "HTTP/1.1 202 Accepted\r\nContent-Length: 4\r\n\r\nwell")
    });
    let answer = run(move || errand(&format!("http://{address}/hook?a=b")), Authorities::default())
        .expect("an answer");
    assert_eq!((answer.status, &answer.body[..]), (StatusCode::ACCEPTED, &b"well"[..]));
    let (first, host, body) = server.join().expect("served");
    assert_eq!(first, "POST /hook?a=b HTTP/1.1");
    assert_eq!((host, body), (address.to_string(), "a word".to_owned()));
}

#[test]
fn answers_without_an_end_are_given_up() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let server = thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a connection");
        let long = format!("HTTP/1.1 200 OK\r\nContent-Length: 101\r\n\r\n{}", "a".repeat(101));
        serve(stream, &long);
        // Never answered: it is held until the other side gives up.
        let (mut silent, _) = listener.accept().expect("a connection");
        silent.read_to_end(&mut Vec::new()).expect("closed by the other side");
    });
    let to = move || format!("http://{address}/");
    let refused = run(move || errand(&to()), Authorities::default()).expect_err("it is too long");
    assert_eq!(refused, Unanswered { to: to(), reason: "the answer is too long".to_owned() });
    let impatient = move || Errand { patience: Duration::from_millis(200), ..errand(&to()) };
    let refused = run(impatient, Authorities::default()).expect_err("nobody answers");
    assert_eq!(refused.reason, "no answer in time");
    server.join().expect("served");
}

/// A certificate that signed itself is trusted where an operator put it among the authorities, and nowhere else.
#[test]
fn only_who_is_trusted_is_asked() {
    let place = tempfile::tempdir().expect("a directory");
    let stranger = Stranger::new();
    let authorities = place.path().join("CAs");
    std::fs::create_dir(&authorities).expect("made");
    std::fs::write(authorities.join("hook.crt"), &stranger.certificate).expect("written");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let server = thread::spawn(move || {
        let refused = stranger.accept(&listener).read(&mut [0; 1]);
        assert!(refused.is_err(), "the certificate is refused");
        let answer = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        serve(stranger.accept(&listener), answer)
    });
    let secure = move || errand(&format!("https://{address}/"));
    let refused = run(secure, Authorities::default()).expect_err("nobody vouches for it");
    assert!(refused.reason.contains("certificate"), "{refused}");
    let answer = run(secure, Authorities::of(place.path())).expect("it is trusted");
    assert_eq!(answer.status, StatusCode::OK);
    server.join().expect("served");
}
