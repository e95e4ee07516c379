//! Drives rustls through a handshake, without I/O, and hands its keys to a [`Session`].
//!
//! Invariant: rustls sees one record at a time, and so none that follows the handshake.

use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, Error, InvalidMessage, ServerConfig};

use super::record::{Library, first_record_bytes};
use super::session::{KeySchedule, Session};

/// The longest handshake message, with the headers of its records and what was read beyond it.
const INCOMING_BYTES_MAX: usize = 96 << 10;

pub(super) struct Handshake {
    side: Side,
    incoming: Vec<u8>,
    /// The length of the whole records at the start of `incoming` that rustls has seen.
    whole: usize,
    /// What rustls has seen. It includes an incomplete record, whose header may be invalid.
    offered: usize,
}

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

impl Handshake {
    pub(super) fn client(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Box<Self>, Error> {
        UnbufferedClientConnection::new(config, name).map(Side::Client).map(Self::new)
    }

    pub(super) fn server(config: Arc<ServerConfig>) -> Result<Box<Self>, Error> {
        UnbufferedServerConnection::new(config).map(Side::Server).map(Self::new)
    }

    fn new(side: Side) -> Box<Self> {
        Box::new(Self { side, incoming: Vec::new(), whole: 0, offered: 0 })
    }

    pub(super) fn receive(&mut self, bytes: Vec<u8>) {
        self.incoming.extend(bytes);
    }

    /// Processes what was received, and appends what is to be sent to `outgoing`, also if it fails.
    /// Returns whether the handshake is complete.
    pub(super) fn advance(&mut self, outgoing: &mut Vec<u8>) -> Result<bool, Error> {
        loop {
            match self.step(outgoing) {
                Ok(true) => {}
                Ok(false) if !self.state().is_handshaking() => return Ok(true),
                Ok(false) if self.offer_more() => {}
                Ok(false) if self.incoming.len() <= INCOMING_BYTES_MAX => return Ok(false),
                Ok(false) => return Err(InvalidMessage::HandshakePayloadTooLarge.into()),
                Err(error) => {
                    while self.state().wants_write() && self.step(outgoing).is_ok() {}
                    return Err(error);
                }
            }
        }
    }

    /// Returns false if rustls waits for input.
    fn step(&mut self, outgoing: &mut Vec<u8>) -> Result<bool, Error> {
        let offered = &mut self.incoming[..self.offered];
        let (discard, result) = match &mut self.side {
            Side::Client(tls) => follow(tls.process_tls_records(offered), outgoing),
            Side::Server(tls) => follow(tls.process_tls_records(offered), outgoing),
        };
        self.incoming.drain(..discard);
        (self.whole, self.offered) = (self.whole.saturating_sub(discard), self.offered - discard);
        result
    }

    fn offer_more(&mut self) -> bool {
        let (before, rest) = (self.offered, &self.incoming[self.whole..]);
        let record = first_record_bytes(rest).filter(|bytes| *bytes <= rest.len());
        self.offered = self.whole + record.unwrap_or(rest.len());
        self.whole += record.unwrap_or(0);
        self.offered > before
    }

    fn state(&self) -> &CommonState {
        match &self.side {
            Side::Client(tls) => tls,
            Side::Server(tls) => tls,
        }
    }

    pub(super) fn into_session(self, library: Library) -> Result<Box<Session>, Error> {
        let protocol = self.state().alpn_protocol().map(Box::from);
        let (secrets, schedule) = match self.side {
            Side::Client(tls) => {
                let (secrets, schedule) = tls.dangerous_into_kernel_connection()?;
                (secrets, KeySchedule::Client(schedule))
            }
            Side::Server(tls) => {
                let (secrets, schedule) = tls.dangerous_into_kernel_connection()?;
                (secrets, KeySchedule::Server(schedule))
            }
        };
        Session::new(secrets, schedule, library, protocol, self.incoming).map(Box::new)
    }
}

/// Does what `status` asks for. Returns the bytes to discard, and whether rustls can go on.
fn follow<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    outgoing: &mut Vec<u8>,
) -> (usize, Result<bool, Error>) {
    let result = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut record) => {
            let start = outgoing.len();
            while let Err(EncodeError::InsufficientSize(size)) =
                record.encode(&mut outgoing[start..])
            {
                outgoing.resize(start + size.required_size, 0);
            }
            Ok(true)
        }
        ConnectionState::TransmitTlsData(records) => {
            records.done();
            Ok(true)
        }
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
        _ => Err(Error::HandshakeNotComplete),
    });
    (status.discard, result)
}
