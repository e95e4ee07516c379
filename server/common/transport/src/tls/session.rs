//! An established TLS connection: application data, alerts, key updates and session tickets.
//!
//! Bytes are encrypted from the caller's buffers and decrypted into them. The ciphertext passes
//! through one buffer per core, which stays in the CPU cache. A connection keeps only what is left
//! over: at most two received records, and the records that its socket did not take.
//!
//! Invariant: only authenticated bytes are reported as read, and none after an error.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::mem::take;
use std::task::{Poll, ready};

use bytes::{Buf, Bytes};
use hyper::rt::ReadBufCursor;
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ContentType, Error, ExtractedSecrets, HandshakeType, InvalidMessage,
    PeerMisbehaved, SupportedCipherSuite,
};
use smallvec::SmallVec;

use super::invalid_data;
use super::record::{
    Library, PLAINTEXT_BYTES_MAX, Plaintext, RECORD_BYTES_MAX, TrafficKey, first_record_bytes,
};

/// The ciphertext of one system call, give or take a record.
const BATCH_BYTES: usize = 256 << 10;
/// More consecutive records without application data end the connection.
const EMPTY_RECORDS_MAX: u32 = 64;
/// Java asks for a new key with every record that it reads, until that key arrives behind the records in flight.
/// Each record that is sent therefore allows one more key update, up to this many.
const KEY_UPDATES_MAX: u32 = 1 << 14;
/// TLS 1.2 cannot change a key. It may exceed the limit by this factor, which lets the largest download end.
const OVERUSE_FACTOR: u64 = 256;
const HANDSHAKE_MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The levels of an alert.
const WARNING: u8 = 1;
const FATAL: u8 = 2;

thread_local! {
    static CIPHERTEXT: RefCell<Box<[u8]>> =
        RefCell::new(vec![0; BATCH_BYTES + 2 * RECORD_BYTES_MAX].into());
}

/// The connection below TLS.
pub(super) trait Socket {
    fn receive(&mut self, buffer: &mut [u8]) -> Poll<io::Result<usize>>;
    fn send(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>>;
}

/// The buffer of a read, which is filled from its front.
pub(super) trait Target {
    fn room(&self) -> usize;
    fn put(&mut self, bytes: &[u8]);
    /// The unfilled bytes, if they are initialised.
    fn unfilled(&mut self) -> &mut [u8];
    /// Counts bytes of [`Self::unfilled`] as filled.
    fn advance_by(&mut self, count: usize);
}

impl Target for &mut [u8] {
    fn room(&self) -> usize {
        self.len()
    }
    fn put(&mut self, bytes: &[u8]) {
        self[..bytes.len()].copy_from_slice(bytes);
        self.advance_by(bytes.len());
    }
    fn unfilled(&mut self) -> &mut [u8] {
        self
    }
    fn advance_by(&mut self, count: usize) {
        *self = &mut take(self)[count..];
    }
}

impl Target for ReadBufCursor<'_> {
    fn room(&self) -> usize {
        self.remaining()
    }
    fn put(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
    fn unfilled(&mut self) -> &mut [u8] {
        &mut []
    }
    fn advance_by(&mut self, count: usize) {
        assert_eq!(count, 0, "no bytes were offered");
    }
}

/// What rustls keeps after the handshake.
pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// Calls a method that both sides have.
macro_rules! on_either_side {
    ($schedule:expr, $method:ident) => {
        match $schedule {
            KeySchedule::Client(side) => side.$method(),
            KeySchedule::Server(side) => side.$method(),
        }
    };
}

/// The state of a TLS connection. Unlike its socket, it can move to another core.
pub struct Session {
    schedule: KeySchedule,
    library: Library,
    is_tls13: bool,
    protocol: Option<Box<[u8]>>,

    sending: TrafficKey,
    /// How many records one key may encrypt.
    pub(super) records_max: u64,
    /// The peer has asked for a new key, which precedes the next application data.
    owes_key_update: bool,
    unsent: Bytes,
    has_closed: bool,

    receiving: TrafficKey,
    received: Vec<u8>,
    /// The rest of a record that did not fit into the last read.
    decrypted: Bytes,
    /// The start of a handshake message.
    message: Vec<u8>,
    empty_records: u32,
    /// The key updates that may arrive without counting as empty records.
    key_updates_allowed: u32,
    /// A second refusal could queue behind the first, without limit.
    has_refused_renegotiation: bool,
    /// Set when the peer has closed the connection, or has broken the protocol.
    end: Option<Result<(), Error>>,
}

impl Session {
    /// `received` is what has arrived after the handshake.
    pub(super) fn new(
        secrets: ExtractedSecrets,
        schedule: KeySchedule,
        library: Library,
        protocol: Option<Box<[u8]>>,
        received: Vec<u8>,
    ) -> Result<Self, Error> {
        let (is_tls13, suite) = match on_either_side!(&schedule, negotiated_cipher_suite) {
            SupportedCipherSuite::Tls13(suite) => (true, &suite.common),
            SupportedCipherSuite::Tls12(suite) => (false, &suite.common),
        };
        Ok(Self {
            schedule,
            library,
            is_tls13,
            protocol,
            sending: TrafficKey::new(secrets.tx, is_tls13, library)?,
            records_max: suite.confidentiality_limit,
            owes_key_update: false,
            unsent: Bytes::new(),
            has_closed: false,
            receiving: TrafficKey::new(secrets.rx, is_tls13, library)?,
            received,
            decrypted: Bytes::new(),
            message: Vec::new(),
            empty_records: 0,
            key_updates_allowed: 0,
            has_refused_renegotiation: false,
            end: None,
        })
    }

    /// The result of ALPN.
    pub(super) fn protocol(&self) -> Option<&[u8]> {
        self.protocol.as_deref()
    }

    pub(super) fn is_client(&self) -> bool {
        matches!(self.schedule, KeySchedule::Client(_))
    }

    /// Whether the sending key has reached its limit and cannot change, so that the connection should end.
    pub(super) fn is_key_exhausted(&self) -> bool {
        !self.is_tls13 && self.sending.records() >= self.records_max
    }

    /// Returns the number of bytes that were put into `target`; 0 after the peer's closing alert.
    pub(super) fn read(
        &mut self,
        socket: &mut impl Socket,
        target: &mut impl Target,
    ) -> Poll<io::Result<usize>> {
        let (room, unsent) = (target.room(), self.unsent.len());
        target.put(&self.decrypted.split_to(room.min(self.decrypted.len())));
        let mut received = take(&mut self.received);
        self.decrypt(&mut received, target);
        let mut arrived = Poll::Ready(Ok(()));
        while matches!(arrived, Poll::Ready(Ok(())))
            && room > 0
            && target.room() == room
            && self.end.is_none()
        {
            arrived = CIPHERTEXT.with_borrow_mut(|buffer| self.receive(socket, buffer, target));
        }
        if self.unsent.len() > unsent {
            // An alert was queued. If the socket does not take it, the next write finds out why.
            let _ = self.flush(socket);
        }
        match (room - target.room(), &self.end) {
            (0, Some(Err(error))) => Poll::Ready(Err(invalid_data(error.clone()))),
            (count, _) => arrived.map_ok(|()| count),
        }
    }

    /// Reads from the socket once, behind the incomplete record that has arrived before.
    fn receive(
        &mut self,
        socket: &mut impl Socket,
        buffer: &mut [u8],
        target: &mut impl Target,
    ) -> Poll<io::Result<()>> {
        let (start, wanted) = (self.received.len(), target.room().min(BATCH_BYTES));
        let count = ready!(socket.receive(&mut buffer[start..][..wanted + RECORD_BYTES_MAX]))?;
        if count == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        buffer[..start].copy_from_slice(&self.received);
        self.decrypt(&mut buffer[..start + count], target);
        Poll::Ready(Ok(()))
    }

    /// Decrypts whole records until `target` is full, and keeps the rest of `bytes`.
    fn decrypt(&mut self, mut bytes: &mut [u8], target: &mut impl Target) {
        while target.room() > 0
            && self.end.is_none()
            && let Some(length) = first_record_bytes(bytes)
        {
            let taken = match bytes.split_off_mut(..length) {
                _ if length > RECORD_BYTES_MAX => Err(Error::PeerSentOversizedRecord),
                Some(record) => self.take_record(record, target),
                None => break,
            };
            if let Err(error) = taken {
                self.fail(error);
            }
        }
        self.received = bytes.to_vec();
    }

    fn take_record(&mut self, record: &mut [u8], target: &mut impl Target) -> Result<(), Error> {
        let (kind, plain) = self.receiving.open(record, target.unfilled())?;
        if kind != ContentType::Handshake && !self.message.is_empty() {
            return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
        }
        let bytes = plain.bytes(target.unfilled());
        if kind != ContentType::ApplicationData || bytes.is_empty() {
            return self.take_control(kind, bytes);
        }
        self.empty_records = 0;
        match plain {
            Plaintext::InTarget(length) => target.advance_by(length),
            Plaintext::InRecord(bytes) => {
                let (fitting, rest) = bytes.split_at(bytes.len().min(target.room()));
                target.put(fitting);
                self.decrypted = Bytes::copy_from_slice(rest);
            }
        }
        Ok(())
    }

    fn take_control(&mut self, kind: ContentType, bytes: &[u8]) -> Result<(), Error> {
        self.empty_records += 1;
        match (kind, bytes) {
            _ if self.empty_records > EMPTY_RECORDS_MAX => {
                Err(PeerMisbehaved::TooManyEmptyFragments.into())
            }
            (ContentType::ApplicationData, _) => Ok(()),
            (ContentType::Alert, &[level, description]) => self.take_alert(level, description),
            (ContentType::Handshake, [_, ..]) if self.is_tls13 => self.take_handshake(bytes),
            (ContentType::Handshake, [_, ..]) if self.has_refused_renegotiation => {
                Err(PeerMisbehaved::TooManyRenegotiationRequests.into())
            }
            (ContentType::Handshake, [_, ..]) => {
                self.has_refused_renegotiation = true;
                self.queue_alert(WARNING, AlertDescription::NoRenegotiation);
                Ok(())
            }
            _ => Err(InvalidMessage::InvalidContentType.into()),
        }
    }

    fn take_alert(&mut self, level: u8, description: u8) -> Result<(), Error> {
        match (level, AlertDescription::from(description)) {
            (_, AlertDescription::CloseNotify) => self.end = Some(Ok(())),
            // Java sends this before it closes a connection.
            (WARNING, AlertDescription::UserCanceled) => {}
            (WARNING, _) if !self.is_tls13 => {}
            (_, description) => return Err(Error::AlertReceived(description)),
        }
        Ok(())
    }

    /// A message has a type, a length of three bytes and a body. It may span records.
    fn take_handshake(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let joined = [&take(&mut self.message), bytes].concat();
        let mut rest = &joined[..];
        while let Some((&[kind, high, middle, low], after)) = rest.split_first_chunk() {
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            if length > HANDSHAKE_MESSAGE_BYTES_MAX {
                return Err(InvalidMessage::HandshakePayloadTooLarge.into());
            }
            let Some((body, after)) = after.split_at_checked(length) else { break };
            match (HandshakeType::from(kind), body, &mut self.schedule) {
                (HandshakeType::NewSessionTicket, _, KeySchedule::Client(client)) => {
                    client.handle_new_session_ticket(body)?;
                }
                // The key changes only between records.
                (HandshakeType::KeyUpdate, &[is_requested @ (0 | 1)], schedule)
                    if after.is_empty() =>
                {
                    let secrets = on_either_side!(schedule, update_rx_secret)?;
                    self.receiving = TrafficKey::new(secrets, true, self.library)?;
                    self.owes_key_update |= is_requested == 1;
                    if self.key_updates_allowed > 0 {
                        self.key_updates_allowed -= 1;
                        self.empty_records -= 1;
                    }
                }
                _ => return Err(InvalidMessage::UnexpectedMessage("after the handshake").into()),
            }
            rest = after;
        }
        self.message = rest.to_vec();
        Ok(())
    }

    fn fail(&mut self, error: Error) {
        match error {
            Error::AlertReceived(_) => {}
            Error::DecryptError => self.queue_alert(FATAL, AlertDescription::BadRecordMac),
            Error::PeerSentOversizedRecord => {
                self.queue_alert(FATAL, AlertDescription::RecordOverflow);
            }
            _ => self.queue_alert(FATAL, AlertDescription::UnexpectedMessage),
        }
        (self.end, self.has_closed) = (Some(Err(error)), true);
    }

    /// Queues the closing alert, once.
    pub(super) fn close(&mut self) {
        self.queue_alert(WARNING, AlertDescription::CloseNotify);
        self.has_closed = true;
    }

    fn queue_alert(&mut self, level: u8, description: AlertDescription) {
        if !self.has_closed {
            let (alert, mut record) = ([level, description.into()], [0; 64]);
            let length = self.sending.seal(ContentType::Alert, &[&alert], &mut record);
            self.unsent = [&self.unsent, &record[..length]].concat().into();
        }
    }

    /// Encrypts the front of `slices`, and returns its length. [`Self::flush`] sends what the socket
    /// does not take at once.
    pub(super) fn write(
        &mut self,
        socket: &mut impl Socket,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.has_closed {
            let error = self.end.clone().and_then(Result::err).map(invalid_data);
            return Poll::Ready(Err(error.unwrap_or_else(|| io::ErrorKind::BrokenPipe.into())));
        }
        ready!(self.flush(socket))?;
        CIPHERTEXT.with_borrow_mut(|buffer| {
            let (taken, length) = self.encrypt(slices, buffer).map_err(|error| {
                self.has_closed = true;
                invalid_data(error)
            })?;
            let mut records = &buffer[..length];
            let sent = send_all(socket, &mut records);
            self.unsent = Bytes::copy_from_slice(records);
            Poll::Ready(match sent {
                Poll::Ready(Err(error)) => Err(error),
                _ => Ok(taken),
            })
        })
    }

    pub(super) fn flush(&mut self, socket: &mut impl Socket) -> Poll<io::Result<()>> {
        ready!(send_all(socket, &mut self.unsent))?;
        self.unsent = Bytes::new();
        Poll::Ready(Ok(()))
    }

    /// Returns the bytes that it took, and the length of their records in `out`.
    fn encrypt(&mut self, slices: &[IoSlice<'_>], out: &mut [u8]) -> Result<(usize, usize), Error> {
        let mut slices = slices.iter().map(|slice| &**slice).filter(|slice| !slice.is_empty());
        let (mut next, mut taken, mut length) = (slices.next(), 0, 0);
        let records_max = match self.is_tls13 {
            true => self.records_max,
            false => self.records_max.saturating_mul(OVERUSE_FACTOR),
        };
        while next.is_some() && length < BATCH_BYTES {
            if self.owes_key_update || self.sending.records() >= records_max - 1 {
                length += self.update_key(false, &mut out[length..])?;
            }
            self.key_updates_allowed = KEY_UPDATES_MAX.min(self.key_updates_allowed + 1);
            // Short slices share a record, which costs a copy. A long one begins its own.
            let (mut pieces, mut room) = (SmallVec::<&[u8], 8>::new(), PLAINTEXT_BYTES_MAX);
            while let Some(slice) = next
                && room > 0
                && (pieces.is_empty() || slice.len() < PLAINTEXT_BYTES_MAX)
            {
                let (piece, rest) = slice.split_at(room.min(slice.len()));
                pieces.push(piece);
                room -= piece.len();
                next = if rest.is_empty() { slices.next() } else { Some(rest) };
            }
            taken += PLAINTEXT_BYTES_MAX - room;
            length += self.sending.seal(ContentType::ApplicationData, &pieces, &mut out[length..]);
        }
        Ok((taken, length))
    }

    /// Writes the last record of the sending key to `out`, and returns its length. TLS 1.2 cannot
    /// change its keys, and fails.
    fn update_key(&mut self, is_request: bool, out: &mut [u8]) -> Result<usize, Error> {
        let secrets = on_either_side!(&mut self.schedule, update_tx_secret)?;
        let mut old =
            std::mem::replace(&mut self.sending, TrafficKey::new(secrets, true, self.library)?);
        self.owes_key_update = false;
        let message = [HandshakeType::KeyUpdate.into(), 0, 0, 1, is_request.into()];
        Ok(old.seal(ContentType::Handshake, &[&message], out))
    }
}

/// Records that only other implementations send.
#[cfg(test)]
impl Session {
    pub(super) fn record_of(&mut self, kind: u8, bytes: &[u8]) -> Vec<u8> {
        let mut record = vec![0; bytes.len() + 64];
        let length = self.sending.seal(kind.into(), &[bytes], &mut record);
        record[..length].to_vec()
    }

    pub(super) fn key_update_request(&mut self) -> Vec<u8> {
        let mut record = [0; 64];
        let length = self.update_key(true, &mut record).expect("TLS 1.3");
        record[..length].to_vec()
    }

    pub(super) fn owes_key_update(&self) -> bool {
        self.owes_key_update
    }
}

/// Advances `bytes` by what the socket takes.
fn send_all(socket: &mut impl Socket, bytes: &mut impl Buf) -> Poll<io::Result<()>> {
    while bytes.has_remaining() {
        match ready!(socket.send(bytes.chunk()))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            count => bytes.advance(count),
        }
    }
    Poll::Ready(Ok(()))
}
