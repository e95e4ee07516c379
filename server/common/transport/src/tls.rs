//! TLS over the engine's TCP stream, for hyper and for peers.
//!
//! rustls runs the [`handshake`] and derives all keys. The [`session`] then encrypts and decrypts the
//! records itself. rustls would end a download after 32 key updates of a Java client, and copy each byte once more.
//!
//! [`Acceptor`] holds the TLS configuration for new connections and reloads changed certificates. A
//! plain HTTP client gets an HTTP error response.

mod handshake;
mod record;
mod session;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use basalt_engine::progress::Progress;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::TcpStream;
use basalt_engine::seam::{Clock, Spawn};
use basalt_net::link::Stream;
use hyper::rt::{Read, ReadBufCursor, Write};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};

use crate::certificates::{CertificateLoadError, Certificates, PEERS, Validity};
use handshake::Handshake;
use record::Library;
pub use session::Session;
use session::Socket;

/// The interval between two checks for changed certificate files.
const LOOK: Duration = Duration::from_secs(5);
/// How long a client may take until the connection is secure.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The length of a read during the handshake.
const HANDSHAKE_READ_BYTES: usize = 4 << 10;
/// What every TLS connection begins with: a handshake record.
const FIRST_BYTE: u8 = 0x16;

const NOT_SECURE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\nContent-Length: 71\r\n\r\n\
    This server speaks HTTPS: write https:// in the address instead of http";

/// The TLS configuration for one core's new connections.
#[derive(Clone)]
pub struct Acceptor {
    config: Rc<RefCell<(Arc<ServerConfig>, Vec<Validity>)>>,
    clock: CoreRuntime,
}

impl Acceptor {
    /// Loads the certificates, and again whenever they change.
    pub fn watch(
        runtime: &CoreRuntime,
        certificates: &Certificates,
    ) -> Result<Self, CertificateLoadError> {
        let mut stamp = certificates.stamp();
        let config = Rc::new(RefCell::new((certificates.load()?, certificates.validities())));
        let (current, clock, certificates) =
            (Rc::clone(&config), runtime.clone(), certificates.clone());
        runtime.spawn(async move {
            loop {
                clock.sleep(LOOK).await;
                let now = certificates.stamp();
                if now == stamp {
                    continue;
                }
                stamp = now;
                match certificates.load() {
                    Ok(loaded) => {
                        *current.borrow_mut() = (loaded, certificates.validities());
                        tracing::info!("certificates changed: new connections get the new ones");
                    }
                    Err(error) => {
                        tracing::error!(%error, "changed certificates cannot be used; keeping the previous ones");
                    }
                }
            }
        });
        Ok(Self { config, clock: runtime.clone() })
    }

    /// The validity periods of the certificates in use.
    pub fn validities(&self) -> Vec<Validity> {
        self.config.borrow().1.clone()
    }

    /// Performs the TLS handshake. On failure, notifies the client if possible and returns `None`.
    pub async fn accept(&self, stream: TcpStream) -> Option<SecureStream> {
        let config = self.config.borrow().0.clone();
        let outcome = self.clock.timeout(HANDSHAKE, SecureStream::accept(stream, config)).await;
        let outcome = outcome.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        outcome.inspect_err(|error| tracing::debug!(%error, "TLS handshake failed")).ok()
    }
}

pub struct SecureStream {
    stream: TcpStream,
    session: Box<Session>,
    /// Reaches 1 when the sending key is exhausted.
    exhaustion: Option<Rc<Progress>>,
}

impl SecureStream {
    /// Makes a connection secure, and checks that the server is the one called `name`.
    pub async fn connect(
        stream: TcpStream,
        config: Arc<ClientConfig>,
        name: &str,
    ) -> io::Result<Self> {
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        Self::establish(stream, Handshake::client(config, name).map_err(io::Error::other)?).await
    }

    async fn accept(stream: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        let first = receive(&stream).await?;
        if first[0] != FIRST_BYTE {
            stream.write_all(NOT_SECURE).await?;
            return Err(io::Error::other("it is not TLS"));
        }
        let mut handshake = Handshake::server(config).map_err(io::Error::other)?;
        handshake.receive(first);
        Self::establish(stream, handshake).await
    }

    async fn establish(stream: TcpStream, mut handshake: Box<Handshake>) -> io::Result<Self> {
        loop {
            let mut outgoing = Vec::new();
            let is_complete = handshake.advance(&mut outgoing);
            // After an error, this is the alert.
            let sent = stream.write_all(&outgoing).await;
            let is_complete = is_complete.map_err(invalid_data)?;
            sent?;
            if is_complete {
                let session = handshake.into_session(Library::fastest()).map_err(invalid_data)?;
                return Ok(Self::from_parts(stream, session));
            }
            handshake.receive(receive(&stream).await?);
        }
    }

    /// Continues a session on another core.
    pub fn from_parts(stream: TcpStream, session: Box<Session>) -> Self {
        Self { stream, session, exhaustion: None }
    }

    /// Completes when the connection should end after the current response, because TLS 1.2 cannot change its key.
    pub fn key_exhausted(&mut self) -> impl Future<Output = ()> + use<> {
        let exhaustion = Rc::clone(self.exhaustion.get_or_insert_default());
        async move { exhaustion.wait(1).await.expect("it never fails") }
    }

    /// Whether the connection has negotiated the peer protocol by ALPN.
    pub fn is_of_peer(&self) -> bool {
        self.session.protocol() == Some(PEERS)
    }

    pub fn for_peer(self) -> SecurePeer {
        SecurePeer(RefCell::new(self))
    }

    /// Fills the front of `buffer` with what was decrypted; 0 at the end.
    fn poll_plain(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.session.read(&mut (&self.stream, context), &mut &mut *buffer)
    }
}

/// The next bytes of a handshake; at least one.
async fn receive(stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; HANDSHAKE_READ_BYTES];
    let count = stream.read(&mut bytes).await?;
    bytes.truncate(count);
    if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
}

fn invalid_data(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Socket for (&TcpStream, &mut Context<'_>) {
    fn receive(&mut self, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.0.poll_read(self.1, buffer)
    }

    fn send(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.poll_write(self.1, bytes)
    }
}

/// A secure connection between nodes. Both directions are moved by one task.
pub struct SecurePeer(RefCell<SecureStream>);

impl SecurePeer {
    pub fn into_parts(self) -> (TcpStream, Box<Session>) {
        let SecureStream { stream, session, .. } = self.0.into_inner();
        (stream, session)
    }
}

impl Stream for SecurePeer {
    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| self.0.borrow_mut().poll_plain(context, buffer)).await
    }

    async fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let write = |context: &mut Context<'_>| {
            Pin::new(&mut *self.0.borrow_mut()).poll_write_vectored(context, slices)
        };
        let taken = poll_fn(write).await?;
        // Flush, so that no encrypted bytes stay buffered if no further write follows.
        poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_flush(context)).await?;
        Ok(taken)
    }
}

impl Read for SecureStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, session, .. } = self.get_mut();
        Poll::Ready(match ready!(session.read(&mut (&*stream, context), &mut cursor)) {
            // Many clients close without an alert, and a request that is cut off is noticed by its length.
            // A response need not have one.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !session.is_client() => {
                Ok(())
            }
            read => read.map(drop),
        })
    }
}

impl Write for SecureStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, session, exhaustion } = self.get_mut();
        if session.is_key_exhausted() {
            exhaustion.take().inspect(|it| it.advance(1));
        }
        session.write(&mut (&*stream, context), slices)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, session, .. } = self.get_mut();
        session.flush(&mut (&*stream, context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.close();
        ready!(self.as_mut().poll_flush(context))?;
        self.stream.poll_shutdown()
    }
}

#[cfg(test)]
mod tests;
