//! Tests outbound connections against loopback servers.

#![expect(clippy::disallowed_methods, reason = "the other side is a thread of the test's own")]

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;
use std::thread;

use basalt_engine::runtime::{Options, start};

use super::*;
use crate::testing::Stranger;

/// What comes back for a word over a line that becomes secure where it is to.
fn say(to: SocketAddr, is_secure: bool, trusts_anybody: bool) -> io::Result<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    let to = Destination { host: to.ip().to_string(), port: to.port(), is_secure, trusts_anybody };
    let running = start(&Options::new(1, 1 << 20), move |runtime| {
        let (to, sender) = (to.clone(), sender.clone());
        let dial = dialer(&runtime, TrustRoots::default());
        async move {
            let talk = async {
                let mut line = dial(to).await?;
                line.send(b"a word").await?;
                let mut answer = Vec::new();
                loop {
                    match line.receive().await? {
                        more if more.is_empty() => break Ok(answer),
                        more => answer.extend_from_slice(&more),
                    }
                }
            };
            sender.send(talk.await).expect("the test waits");
        }
    });
    running.expect("a core").join().expect("it ends well");
    receiver.recv().expect("an outcome")
}

/// Answers with what it heard, twice.
fn echo(mut stream: impl io::Read + io::Write) {
    let mut heard = [0; 6];
    stream.read_exact(&mut heard).expect("a word");
    stream.write_all(&[heard, heard].concat()).expect("written");
    stream.flush().expect("written");
}

#[test]
fn a_plain_connection_sends_and_receives() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let server = thread::spawn(move || echo(listener.accept().expect("a connection").0));
    assert_eq!(say(address, false, false).expect("an answer"), b"a worda word");
    server.join().expect("served");
}

/// A certificate that nobody vouches for is good only where an operator says so.
#[test]
fn an_untrusted_certificate_is_accepted_only_if_verification_is_skipped() {
    let stranger = Stranger::new();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let server = thread::spawn(move || {
        let refused = stranger.accept(&listener).read(&mut [0; 1]);
        assert!(refused.is_err(), "the certificate is refused");
        let mut stream = stranger.accept(&listener);
        echo(&mut stream);
        stream.conn.send_close_notify();
        stream.flush().expect("written");
    });
    assert!(say(address, true, false).is_err());
    assert_eq!(say(address, true, true).expect("an answer"), b"a worda word");
    server.join().expect("served");
}
