//! This node's side of peer connections: dialling other nodes and serving their calls.
//!
//! Peers connect to the S3 address unless a peer address is configured. The first byte
//! distinguishes a peer from a client ([`Caller`]).

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::TcpStream;
use basalt_engine::seam::Clock;
use basalt_engine::units::DeploymentId;
use basalt_net::link::{Stream, read_exact};
use basalt_net::node::NodeIndex;
use basalt_net::peers::{Dial, Peers};
use basalt_net::view::Views;
use basalt_net::wire::handshake::{ChannelKind, HELLO_BYTES, Identity, MAGIC, Secret};
use basalt_transport::certificates::{Certificates, FileStamps};
use basalt_transport::resolver::Resolver;
use basalt_transport::stream::HttpStream;
use basalt_transport::tls::{SecurePeer, SecureStream, Session};
use bytes::{Buf, Bytes};
use rustls::ClientConfig;

use super::config::Cluster;

/// How long one address of a node may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(1);
/// How long a connection may stay without a byte until it is known whose it is.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);
/// Taken off a connection to find that out.
const FIRST_BYTES: usize = 4096;
/// Unanswered bytes that a peer may have in flight on one connection.
const CREDIT_BYTES: (u64, u64) = (4 << 20, 32 << 20);

/// This node's identity for the peer handshake.
pub fn identity(cluster: &Cluster, deployment: Option<DeploymentId>) -> Identity {
    Identity {
        this: cluster.this,
        versions: cluster.versions,
        topology: cluster.topology_hash,
        deployment,
        secret: Secret::new(cluster.peer_key),
        views: Views::default(),
    }
}

/// The flow-control credit of each peer connection, taken from a core's payload memory.
pub fn credit_bytes(cluster: &Cluster, arena_bytes: u64) -> u32 {
    let lanes = (ChannelKind::ALL.len() * cluster.nodes.len()) as u64;
    let share = (arena_bytes / 4 / lanes).clamp(CREDIT_BYTES.0, CREDIT_BYTES.1);
    u32::try_from(share).expect("at most 32 MiB")
}

/// A connection between nodes, and the bytes already read to classify it.
pub struct PeerStream {
    transport: Transport,
    first: RefCell<Bytes>,
}

enum Transport {
    Plain(TcpStream),
    Secure(SecurePeer),
}

/// What moves to another core with the socket of a [`PeerStream`].
pub struct PeerStreamState {
    session: Option<Box<Session>>,
    first: Bytes,
}

impl PeerStream {
    pub fn plain(stream: TcpStream) -> Self {
        Self { transport: Transport::Plain(stream), first: RefCell::default() }
    }

    pub fn secure(stream: SecureStream) -> Self {
        Self { transport: Transport::Secure(stream.for_peer()), first: RefCell::default() }
    }

    /// Waits for the peer's hello, which is read again afterwards. Returns the kind that it names.
    pub async fn peek_channel(&self) -> io::Result<Option<ChannelKind>> {
        let mut hello = [0; HELLO_BYTES];
        read_exact(self, &mut hello).await?;
        self.first.replace_with(|rest| [&hello[..], rest].concat().into());
        Ok(ChannelKind::of_hello(&hello))
    }

    pub fn into_parts(self) -> (TcpStream, PeerStreamState) {
        let (stream, session) = match self.transport {
            Transport::Plain(stream) => (stream, None),
            Transport::Secure(secure) => {
                let (stream, session) = secure.into_parts();
                (stream, Some(session))
            }
        };
        (stream, PeerStreamState { session, first: self.first.into_inner() })
    }

    pub fn from_parts(
        stream: TcpStream,
        PeerStreamState { session, first }: PeerStreamState,
    ) -> Self {
        let fresh = match session {
            None => Self::plain(stream),
            Some(session) => Self::secure(SecureStream::from_parts(stream, session)),
        };
        Self { first: first.into(), ..fresh }
    }
}

impl Stream for PeerStream {
    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.first.borrow().len().min(buffer.len());
        if count > 0 {
            self.first.borrow_mut().copy_to_slice(&mut buffer[..count]);
            return Ok(count);
        }
        match &self.transport {
            Transport::Plain(stream) => stream.read(buffer).await,
            Transport::Secure(stream) => stream.read(buffer).await,
        }
    }

    async fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &self.transport {
            Transport::Plain(stream) => {
                std::future::poll_fn(|context| stream.poll_write_vectored(context, slices)).await
            }
            Transport::Secure(stream) => stream.write(slices).await,
        }
    }
}

/// The kind of a connection, by its first byte.
pub enum Caller {
    Peer(PeerStream),
    Client(HttpStream),
    /// It said nothing.
    Nobody,
}

impl Caller {
    pub async fn of(runtime: &CoreRuntime, stream: TcpStream) -> Self {
        let mut first = vec![0; FIRST_BYTES];
        let count = {
            let reading = stream.read(&mut first);
            match runtime.timeout(FIRST_BYTE_TIMEOUT, reading).await {
                Some(Ok(count)) => count,
                Some(Err(_)) | None => 0,
            }
        };
        first.truncate(count);
        match first.first() {
            None => Self::Nobody,
            Some(byte) if *byte == MAGIC[0] => Self::Peer(PeerStream {
                first: RefCell::new(first.into()),
                ..PeerStream::plain(stream)
            }),
            Some(_) => Self::Client(HttpStream::after(stream, first)),
        }
    }
}

/// Reaches the other nodes.
pub struct NodeDial {
    cluster: Rc<Cluster>,
    resolver: Resolver,
    certificates: Option<Certificates>,
    /// What was made of the certificates, and of which files: reading all that a machine trusts takes
    /// long.
    loaded: RefCell<Option<(FileStamps, Arc<ClientConfig>)>>,
}

impl NodeDial {
    pub fn new(
        runtime: &CoreRuntime,
        cluster: Rc<Cluster>,
        certificates: Option<Certificates>,
    ) -> Self {
        let resolver = Resolver::new(runtime.clone().into());
        Self { cluster, resolver, certificates, loaded: RefCell::default() }
    }

    fn client_config(&self, certificates: &Certificates) -> io::Result<Arc<ClientConfig>> {
        let now = certificates.stamp();
        let mut loaded = self.loaded.borrow_mut();
        if let Some((stamp, config)) = &*loaded
            && *stamp == now
        {
            return Ok(Arc::clone(config));
        }
        let config = certificates.load_for_peers().map_err(io::Error::other)?;
        *loaded = Some((now, Arc::clone(&config)));
        Ok(config)
    }
}

impl Dial for NodeDial {
    type Stream = PeerStream;

    async fn dial(&self, to: NodeIndex) -> io::Result<PeerStream> {
        let address = self.cluster.peer(to);
        let mut trouble = io::Error::from(io::ErrorKind::NotFound);
        for found in self.resolver.resolve_peer(&address.host, address.port).await? {
            let stream = match TcpStream::connect(found, CONNECT).await {
                Ok(stream) => stream,
                Err(error) => {
                    trouble = error;
                    continue;
                }
            };
            let Some(certificates) = &self.certificates else {
                return Ok(PeerStream::plain(stream));
            };
            let config = self.client_config(certificates)?;
            let stream = SecureStream::connect(stream, config, &address.host).await?;
            return Ok(PeerStream::secure(stream));
        }
        Err(trouble)
    }

    fn name(&self, of: NodeIndex) -> String {
        self.cluster.nodes[usize::from(of.0)].to_string()
    }
}

#[cfg(test)]
mod fuzz;

pub type NodePeers = Peers<CoreRuntime, NodeDial>;
