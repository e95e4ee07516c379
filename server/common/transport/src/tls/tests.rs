//! Runs sessions against rustls's own record layer, in memory.

mod arbitrary_peer;
mod other_libraries;

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};

use basalt_engine::runtime::{Options, start};
use basalt_engine::sim::Prng;
use futures_util::FutureExt;
use hyper::rt::ReadBuf;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{
    AlertDescription, ClientConnection, Connection, ContentType, Error, HandshakeKind,
    RootCertStore, ServerConnection, SignatureAlgorithm, SupportedCipherSuite,
};

use super::record::TrafficKey;
use super::*;

const TLS13: SupportedCipherSuite = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
const TLS12: SupportedCipherSuite =
    aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;

type Configs = (Arc<ClientConfig>, Arc<ServerConfig>);

fn configs(suite: SupportedCipherSuite) -> Configs {
    configs_with(suite, &rcgen::generate_simple_self_signed(["node.test".to_owned()]).unwrap())
}

fn configs_with(
    suite: SupportedCipherSuite,
    made: &rcgen::CertifiedKey<rcgen::KeyPair>,
) -> Configs {
    let provider =
        Arc::new(CryptoProvider { cipher_suites: vec![suite], ..aws_lc_rs::default_provider() });
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider.clone());
    let client = client.with_protocol_versions(&[suite.version()]).unwrap();
    let mut client = client.with_root_certificates(roots).with_no_client_auth();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(provider);
    let server = server.with_protocol_versions(&[suite.version()]).unwrap().with_no_client_auth();
    let mut server = server.with_single_cert(vec![made.cert.der().clone()], key.into()).unwrap();
    (client.enable_secret_extraction, server.enable_secret_extraction) = (true, true);
    // The certificate then spans several records.
    server.max_fragment_size = (suite == TLS12).then_some(200);
    (client.into(), server.into())
}

/// A socket that moves bytes in pieces of random lengths, and is often not ready.
struct Wire {
    prng: Prng,
    incoming: VecDeque<u8>,
    outgoing: Vec<u8>,
    is_closed: bool,
}

impl Wire {
    fn new(seed: u64) -> Self {
        Self { prng: Prng::new(seed), incoming: [].into(), outgoing: Vec::new(), is_closed: false }
    }

    fn some_of(&mut self, length: usize) -> usize {
        let limit = [0, 7, 20_000, usize::MAX][self.prng.index(4)];
        self.prng.index(length.min(limit) + 1)
    }
}

impl Socket for Wire {
    fn receive(&mut self, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self.some_of(buffer.len().min(self.incoming.len())) {
            0 if self.is_closed && self.incoming.is_empty() => Poll::Ready(Ok(0)),
            0 => Poll::Pending,
            count => Poll::Ready(self.incoming.read(&mut buffer[..count])),
        }
    }

    fn send(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.some_of(bytes.len()) {
            0 => Poll::Pending,
            count => Poll::Ready(self.outgoing.write(&bytes[..count])),
        }
    }
}

struct Pair {
    ours: Box<Session>,
    theirs: Connection,
    wire: Wire,
}

/// Gives `bytes` to rustls, and returns their plaintext.
fn deliver(theirs: &mut Connection, mut bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut plain = Vec::new();
    while !bytes.is_empty() {
        theirs.read_tls(&mut bytes).unwrap();
        theirs.process_new_packets()?;
        let _would_block = theirs.reader().read_to_end(&mut plain);
    }
    Ok(plain)
}

fn records_of(theirs: &mut Connection) -> Vec<u8> {
    let mut records = Vec::new();
    while theirs.wants_write() {
        theirs.write_tls(&mut records).unwrap();
    }
    records
}

impl Pair {
    /// The other side sends `early` as soon as it can, which may be with the end of its handshake.
    fn new((client, server): &Configs, is_client: bool, library: Library, early: &[u8]) -> Self {
        let name = ServerName::try_from("node.test").unwrap();
        let (ours, mut theirs): (_, Connection) = match is_client {
            true => (
                Handshake::client(client.clone(), name),
                ServerConnection::new(server.clone()).unwrap().into(),
            ),
            false => (
                Handshake::server(server.clone()),
                ClientConnection::new(client.clone(), name).unwrap().into(),
            ),
        };
        theirs.set_buffer_limit(None);
        theirs.writer().write_all(early).unwrap();
        let (mut ours, mut wire) = (ours.unwrap(), Wire::new(early.len() as u64));
        loop {
            let mut outgoing = Vec::new();
            let is_complete = ours.advance(&mut outgoing).unwrap();
            deliver(&mut theirs, &outgoing).unwrap();
            wire.incoming.extend(records_of(&mut theirs));
            if is_complete {
                return Self { ours: ours.into_session(library).unwrap(), theirs, wire };
            }
            let count = wire.some_of(wire.incoming.len());
            ours.receive(wire.incoming.drain(..count).collect());
        }
    }

    fn server(suite: SupportedCipherSuite) -> Self {
        Self::new(&configs(suite), false, Library::AwsLc, &[])
    }

    fn they_send(&mut self, bytes: &[u8]) {
        self.theirs.writer().write_all(bytes).unwrap();
        self.wire.incoming.extend(records_of(&mut self.theirs));
    }

    /// Reads into both kinds of buffer, until there are `length` bytes or the session ends.
    fn read(&mut self, length: usize) -> (Vec<u8>, io::Result<()>) {
        let (mut all, mut memory) = (Vec::new(), vec![0; 300_000]);
        for _ in 0..100_000 {
            if all.len() >= length {
                return (all, Ok(()));
            }
            let room = 1 + self.wire.some_of(memory.len() - 1);
            let read = match self.wire.prng.coin() {
                true => self.ours.read(&mut self.wire, &mut &mut memory[..room]),
                false => {
                    let mut buffer = ReadBuf::new(&mut memory[..room]);
                    self.ours.read(&mut self.wire, &mut buffer.unfilled())
                }
            };
            match read {
                Poll::Ready(end @ (Ok(0) | Err(_))) => return (all, end.map(drop)),
                Poll::Ready(Ok(count)) => all.extend(&memory[..count]),
                Poll::Pending => {}
            }
        }
        panic!("the session still waits after {} bytes", all.len());
    }

    /// Writes in slices of random lengths.
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let mut rest = bytes;
            let cut = |_| IoSlice::new(rest.split_off(..self.wire.some_of(rest.len())).unwrap());
            let slices = Vec::from_iter((0..6).map(cut));
            if let Poll::Ready(taken) = self.ours.write(&mut self.wire, &slices) {
                bytes = &bytes[taken?..];
            }
        }
        Ok(())
    }

    fn they_receive(&mut self) -> Result<Vec<u8>, Error> {
        while self.ours.flush(&mut self.wire).is_pending() {}
        deliver(&mut self.theirs, &std::mem::take(&mut self.wire.outgoing))
    }

    fn exchange(&mut self, bytes: &[u8]) {
        self.they_send(bytes);
        assert!(self.read(bytes.len()).0 == bytes);
        self.write(bytes).unwrap();
        assert!(self.they_receive().unwrap() == bytes);
    }
}

fn body(length: usize) -> Vec<u8> {
    // Zeros at the end of a record must not be taken for padding.
    (0..length).map(|at| if at % 4096 > 4000 { 0 } else { (at * 7 + at / 251) as u8 }).collect()
}

#[test]
fn every_cipher_suite_works_with_rustls_on_both_sides() {
    let suites = aws_lc_rs::ALL_CIPHER_SUITES.iter();
    for suite in suites.filter(|it| it.usable_for_signature_algorithm(SignatureAlgorithm::ECDSA)) {
        for (is_client, library) in [(false, Library::AwsLc), (true, Library::Ring)] {
            let mut pair = Pair::new(&configs(*suite), is_client, library, b"early");
            assert_eq!(pair.read(5).0, b"early", "{suite:?}");
            for length in [1, 16_383, 16_384, 16_385, 600_000] {
                pair.exchange(&body(length));
            }
            pair.ours.close();
            pair.they_receive().unwrap();
            assert!(pair.theirs.process_new_packets().unwrap().peer_has_closed());
            pair.theirs.send_close_notify();
            pair.they_send(b"");
            assert!(matches!(pair.read(1), (bytes, Ok(())) if bytes.is_empty()));
        }
    }
}

#[test]
fn a_client_resumes_with_a_ticket_that_arrived_after_the_handshake() {
    let configs = configs(TLS13);
    for expected in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let mut pair = Pair::new(&configs, true, Library::AwsLc, &[]);
        pair.exchange(b"ping");
        assert_eq!(pair.theirs.handshake_kind(), Some(expected));
    }
}

#[test]
fn keys_change_on_request_and_before_their_limit() {
    let mut pair = Pair::server(TLS13);
    for _ in 0..100 {
        pair.theirs.refresh_traffic_keys().unwrap();
        pair.exchange(b"ping");
    }
    pair.ours.records_max = 4;
    pair.exchange(&body(200_000));
    let (records, _) = pair.theirs.dangerous_extract_secrets().unwrap().rx;
    assert!(records < 4, "the key has encrypted {records} records");
}

#[test]
fn a_response_of_tls_1_2_continues_past_the_limit_of_its_key_but_not_forever() {
    let mut pair = Pair::server(TLS12);
    pair.ours.records_max = 2;
    assert!(!pair.ours.is_key_exhausted());
    pair.exchange(&body(200_000));
    assert!(pair.ours.is_key_exhausted());
    assert!(pair.write(&body(10 << 20)).is_err());
    assert!(pair.write(b"more").is_err());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the server runs on a thread of its own")]
fn a_stream_signals_when_its_key_of_tls_1_2_is_exhausted() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (client, server)) = (listener.local_addr().unwrap(), configs(TLS12));
    std::thread::spawn(move || {
        let (socket, tls) = (listener.accept().unwrap().0, ServerConnection::new(server).unwrap());
        io::copy(&mut rustls::StreamOwned::new(tls, socket), &mut io::sink())
    });
    let (sender, receiver) = std::sync::mpsc::channel();
    let running = start(&Options::new(1, 1 << 20), move |_| {
        let (client, sender) = (client.clone(), sender.clone());
        async move {
            let socket = TcpStream::connect(address, HANDSHAKE).await.unwrap();
            let mut stream = SecureStream::connect(socket, client, "node.test").await.unwrap();
            // The handshake has used one record.
            stream.session.records_max = 3;
            let (mut exhausted, stream) = (Box::pin(stream.key_exhausted()), stream.for_peer());
            for _ in 0..3 {
                stream.write(&[IoSlice::new(b"x")]).await.unwrap();
                sender.send((&mut exhausted).now_or_never().is_some()).unwrap();
            }
        }
    });
    running.unwrap().join().unwrap();
    assert_eq!(Vec::from_iter(receiver.try_iter()), [false, false, true]);
}

/// The client's session and the server's.
fn sessions((client, server): &Configs, library: Library) -> [Box<Session>; 2] {
    let client = Handshake::client(client.clone(), ServerName::try_from("node.test").unwrap());
    let mut sides = [client, Handshake::server(server.clone())].map(Result::unwrap);
    let mut are_complete = [false; 2];
    for side in [0, 1].into_iter().cycle().take(6) {
        let mut outgoing = Vec::new();
        are_complete[side] = are_complete[side] || sides[side].advance(&mut outgoing).unwrap();
        sides[1 - side].receive(outgoing);
    }
    assert_eq!(are_complete, [true; 2]);
    sides.map(|side| side.into_session(library).unwrap())
}

#[test]
fn a_peer_may_ask_for_a_key_once_for_each_record_that_it_was_sent() {
    for (requests, is_tolerated) in [(300, true), (400, false)] {
        let [mut client, server] = sessions(&configs(TLS13), Library::AwsLc);
        let mut pair = Pair { ours: server, ..Pair::server(TLS13) };
        pair.wire.incoming.clear();
        (0..300).for_each(|_| pair.write(b"x").unwrap());
        (0..requests).for_each(|_| pair.wire.incoming.extend(client.key_update_request()));
        pair.wire.incoming.extend(client.record_of(23, b"data"));
        assert_eq!(pair.read(4).0 == b"data", is_tolerated, "{requests}");
    }
}

/// If this fails, rustls may be able to protect the records of Java clients.
#[test]
fn rustls_ends_a_connection_after_32_key_updates() {
    let mut pair = Pair::new(&configs(TLS13), true, Library::AwsLc, &[]);
    let mut ask = || deliver(&mut pair.theirs, &pair.ours.key_update_request());
    assert!((0..32).all(|_| ask().is_ok()));
    assert_eq!(ask(), Err(rustls::PeerMisbehaved::TooManyKeyUpdateRequests.into()));
}

#[test]
fn no_byte_is_read_from_an_altered_record_or_after_it() {
    for suite in [TLS13, TLS12] {
        let configs = configs(suite);
        for at in 0..25 {
            let mut pair = Pair::new(&configs, false, Library::AwsLc, &[]);
            pair.they_send(b"intact");
            let start = pair.wire.incoming.len();
            pair.they_send(b"altered");
            pair.they_send(&body(1_000));
            pair.wire.incoming[start + at] ^= 1;
            let (bytes, end) = pair.read(usize::MAX);
            assert_eq!(bytes, b"intact", "{suite:?}, byte {at}");
            assert_eq!(end.unwrap_err().kind(), io::ErrorKind::InvalidData);
            assert!(pair.read(1).1.is_err() && pair.write(b"more").is_err());
            assert_eq!(
                pair.they_receive(),
                Err(Error::AlertReceived(AlertDescription::BadRecordMac))
            );
        }
    }
}

#[test]
fn a_repeated_record_or_a_missing_closing_alert_is_an_error() {
    for (repeats, kind) in [(2, io::ErrorKind::InvalidData), (1, io::ErrorKind::UnexpectedEof)] {
        let mut pair = Pair::server(TLS13);
        pair.they_send(b"once");
        pair.wire.incoming = Vec::from(pair.wire.incoming).repeat(repeats).into();
        pair.wire.is_closed = true;
        let (bytes, end) = pair.read(usize::MAX);
        assert_eq!((&bytes[..], end.unwrap_err().kind()), (&b"once"[..], kind));
    }
}

/// Sends records that rustls would not, and then application data. Returns whether that is read.
fn survives(suite: SupportedCipherSuite, records: &[(u8, &[u8])]) -> bool {
    let mut pair = Pair::server(suite);
    let name = ServerName::try_from("node.test").unwrap();
    let spare = ClientConnection::new(configs(suite).0, name).unwrap().into();
    let secrets = std::mem::replace(&mut pair.theirs, spare).dangerous_extract_secrets().unwrap();
    let mut key = TrafficKey::new(secrets.tx, suite == TLS13, Library::AwsLc).unwrap();
    for (kind, bytes) in records.iter().chain([&(23, &b"data"[..])]) {
        let mut record = [0; 100];
        let length = key.seal(ContentType::from(*kind), &[bytes], &mut record);
        pair.wire.incoming.extend(&record[..length]);
    }
    pair.read(4).0 == b"data"
}

#[test]
fn only_harmless_control_records_are_tolerated() {
    let (change_cipher, alert, handshake, data) = (20, 21, 22, 23);
    assert!(survives(TLS13, &[(data, b""), (alert, &[1, 90])]), "user_canceled");
    assert!(survives(TLS13, &[(0, &[data, 0, 0])]), "padding");
    assert!(survives(TLS12, &[(handshake, &[1, 0, 0, 0]), (alert, &[1, 100])]), "renegotiation");
    let renegotiation = (handshake, &[1, 0, 0, 0][..]);
    let repeated = [renegotiation, (data, b"dat"), renegotiation, (data, b"a")];
    assert!(!survives(TLS12, &repeated), "each refusal takes memory until the peer reads it");
    let refused: [&[(u8, &[u8])]; 10] = [
        &[(data, &[][..]); 65],
        &[(0, &[0, 0])],
        &[(change_cipher, &[1])],
        &[(alert, &[2, 40])],
        &[(alert, &[1, 40])],
        &[(alert, &[1])],
        &[(handshake, b"")],
        // A ticket from a client, an incomplete message, and one that is too long.
        &[(handshake, &[4, 0, 0, 0])],
        &[(handshake, &[24, 0])],
        &[(handshake, &[24, 2, 0, 0])],
    ];
    for records in refused {
        assert!(!survives(TLS13, records), "{records:?}");
    }
}

#[test]
fn a_failed_handshake_sends_its_alert_and_garbage_fails_at_once() {
    let (client, _) = configs(TLS13);
    let name = ServerName::try_from("node.test").unwrap();
    let mut theirs = ClientConnection::new(client.clone(), name.clone()).unwrap().into();
    let (mut ours, mut outgoing) = (Handshake::server(configs(TLS12).1).unwrap(), Vec::new());
    ours.receive(records_of(&mut theirs));
    assert!(ours.advance(&mut outgoing).is_err());
    assert!(matches!(deliver(&mut theirs, &outgoing), Err(Error::AlertReceived(_))));

    let mut ours = Handshake::client(client, name).unwrap();
    ours.receive(b"HTTP/1.1 400 Bad Request".to_vec());
    assert!(matches!(ours.advance(&mut outgoing), Err(Error::InvalidMessage(_))));
}

#[test]
fn the_response_to_plain_http_has_the_right_content_length() {
    let text = std::str::from_utf8(NOT_SECURE).expect("text");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    assert!(head.ends_with(&format!("Content-Length: {}", body.len())), "{}", body.len());
}
