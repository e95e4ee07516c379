//! This node's side of peer connections: dialling other nodes and serving their calls.
//!
//! Peers connect to the S3 address unless a peer address is configured. The first byte
//! distinguishes a peer from a client ([`Caller`]).

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::TcpStream;
use basalt_engine::seam::Clock;
use basalt_engine::units::DeploymentId;
use basalt_net::link::Stream;
use basalt_net::node::NodeIndex;
use basalt_net::peers::{Dial, Peers};
use basalt_net::view::Views;
use basalt_net::wire::handshake::{Identity, MAGIC, Secret};
use basalt_transport::certificates::{Certificates, FileStamps};
use basalt_transport::resolver::Resolver;
use basalt_transport::stream::HttpStream;
use basalt_transport::tls::{SecurePeer, SecureStream};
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
    let lanes = 2 * cluster.nodes.len() as u64;
    let share = (arena_bytes / 4 / lanes).clamp(CREDIT_BYTES.0, CREDIT_BYTES.1);
    u32::try_from(share).expect("at most 32 MiB")
}

/// A plain TCP connection and the bytes already read to classify it.
pub struct PeerStream {
    stream: TcpStream,
    first: RefCell<Vec<u8>>,
    taken: Cell<usize>,
}

impl PeerStream {
    fn new(stream: TcpStream, first: Vec<u8>) -> Self {
        Self { stream, first: RefCell::new(first), taken: Cell::new(0) }
    }
}

impl Stream for PeerStream {
    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let taken = self.taken.get();
        let count = {
            let first = self.first.borrow();
            let count = (first.len() - taken).min(buffer.len());
            buffer[..count].copy_from_slice(&first[taken..taken + count]);
            count
        };
        if count > 0 {
            self.taken.set(taken + count);
            return Ok(count);
        }
        self.stream.read(buffer).await
    }

    async fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        std::future::poll_fn(|context| self.stream.poll_write_vectored(context, slices)).await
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
            Some(byte) if *byte == MAGIC[0] => Self::Peer(PeerStream::new(stream, first)),
            Some(_) => Self::Client(HttpStream::after(stream, first)),
        }
    }

    /// Of a connection to the address for peers.
    pub fn peer(stream: TcpStream) -> PeerStream {
        PeerStream::new(stream, Vec::new())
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
    type Stream = OutboundPeerStream;

    async fn dial(&self, to: NodeIndex) -> io::Result<OutboundPeerStream> {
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
                return Ok(OutboundPeerStream::Plain(Box::new(Caller::peer(stream))));
            };
            let config = self.client_config(certificates)?;
            let stream = SecureStream::connect(stream, config, &address.host).await?;
            return Ok(OutboundPeerStream::Secure(Box::new(stream.for_peer())));
        }
        Err(trouble)
    }

    fn name(&self, of: NodeIndex) -> String {
        self.cluster.nodes[usize::from(of.0)].to_string()
    }
}

/// A connection that this node made.
pub enum OutboundPeerStream {
    Plain(Box<PeerStream>),
    Secure(Box<SecurePeer>),
}

impl Stream for OutboundPeerStream {
    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(buffer).await,
            Self::Secure(stream) => stream.read(buffer).await,
        }
    }

    async fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(slices).await,
            Self::Secure(stream) => stream.write(slices).await,
        }
    }
}

#[cfg(test)]
mod fuzz;

pub type NodePeers = Peers<CoreRuntime, NodeDial>;
