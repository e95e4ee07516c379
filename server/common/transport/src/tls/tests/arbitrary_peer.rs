//! A peer that has the keys and sends whatever a string of bytes prescribes. `cargo xtask fuzz --tls` chooses
//! those bytes with coverage guidance.

use std::sync::LazyLock;

use super::*;

const APPLICATION_DATA: u8 = 23;
/// The empty records that a session always tolerates.
const EMPTY_RECORDS: usize = 64;

static CONFIGS: LazyLock<[Configs; 3]> = LazyLock::new(|| {
    let chacha = aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
    [TLS13, TLS12, chacha].map(configs)
});

/// The session under test, and what it may read.
struct Receiver {
    session: Box<Session>,
    wire: Wire,
    /// The application data that was sent before the first forged byte.
    authentic: Vec<u8>,
    read_bytes: usize,
    has_ended: bool,
}

impl Receiver {
    fn read(&mut self, room: usize) {
        let mut buffer = vec![0; room];
        match self.session.read(&mut self.wire, &mut &mut buffer[..]) {
            Poll::Pending => {}
            Poll::Ready(Ok(0) | Err(_)) => self.has_ended = true,
            Poll::Ready(Ok(count)) => {
                assert!(!self.has_ended, "bytes are read after the end");
                let expected = self.authentic.get(self.read_bytes..self.read_bytes + count);
                assert!(expected == Some(&buffer[..count]), "the bytes are not authentic");
                self.read_bytes += count;
            }
        }
    }
}

fn take<'a>(input: &mut &'a [u8], count: usize) -> &'a [u8] {
    input.split_off(..count.min(input.len())).unwrap()
}

/// The application data in a record. In TLS 1.3, the type is the last byte that is not zero.
fn application_data(kind: u8, bytes: &[u8], is_tls13: bool) -> &[u8] {
    let padded = bytes.iter().rposition(|byte| *byte != 0).filter(|_| is_tls13 && kind == 0);
    let (kind, content) = padded.map_or((kind, bytes), |end| (bytes[end], &bytes[..end]));
    if kind == APPLICATION_DATA { content } else { &[] }
}

/// Returns the bytes that the session has read.
fn exercise(mut input: &[u8]) -> usize {
    let Some(&[suite, choices]) = input.split_off(..2) else { return 0 };
    let (suite, library) =
        (usize::from(suite) % 3, [Library::AwsLc, Library::Ring][usize::from(choices & 1)]);
    let mut sides = sessions(&CONFIGS[suite], library);
    sides.swap(0, usize::from(choices >> 1 & 1));
    let ([mut peer, session], wire) = (sides, Wire::new(choices.into()));
    let mut ours =
        Receiver { session, wire, authentic: Vec::new(), read_bytes: 0, has_ended: false };
    let (mut is_forged, mut is_irregular, mut empty_records) = (false, false, 0);
    while let Some(&[step, first, second]) = input.split_off(..3) {
        let (length, short) =
            (usize::from(u16::from_be_bytes([first, second])), usize::from(second));
        let mut send = |kind: u8, bytes: &[u8]| {
            ours.wire.incoming.extend(peer.record_of(kind, bytes));
            ours.authentic
                .extend(application_data(kind, bytes, suite == 0).iter().filter(|_| !is_forged));
        };
        match step % 8 {
            0 | 1 => send(APPLICATION_DATA, &body(1 + length % (16 << 10))),
            2 => {
                send(first, take(&mut input, short));
                is_irregular = true;
            }
            3 if suite == 0 => {
                ours.wire.incoming.extend(peer.key_update_request());
                empty_records += 1;
            }
            4 => {
                let forged = take(&mut input, short);
                ours.wire.incoming.extend(forged);
                is_forged |= !forged.is_empty();
            }
            5 => drop(ours.session.write(&mut ours.wire, &[IoSlice::new(&body(length))])),
            _ => ours.read(1 + length),
        }
    }
    ours.wire.is_closed = true;
    while !ours.has_ended {
        ours.read(50_000);
    }
    ours.read(1);
    if !is_irregular && empty_records <= EMPTY_RECORDS {
        assert_eq!(ours.read_bytes, ours.authentic.len(), "authentic bytes are lost");
    }
    ours.read_bytes
}

#[test]
fn only_authentic_bytes_are_read_whatever_a_peer_sends() {
    let mut prng = Prng::new(1);
    let inputs = (0..100).map(|_| Vec::from_iter((0..60).map(|_| prng.index(256) as u8)));
    assert!(inputs.filter(|input| exercise(input) > 0).count() > 20);
}

#[cfg(feature = "libfuzzer")]
libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    exercise(input);
});
