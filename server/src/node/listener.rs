//! The listener of one core: accepts connections, separates peers from clients, and closes them.
//! [`super::admission`] sets the limits.

use std::cell::Cell;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::peers::connection::{Caller, PeerStream, PeerStreamState};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::balancer::{ConnectionBalancer, ConnectionHandoff};
use basalt_engine::runtime::core_queue::CoreReceiver;
use basalt_engine::runtime::net::{Listener, TcpStream, zero_copy};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_http::console::Console;
use basalt_http::server::Server;
use basalt_net::node::NodeIndex;
use basalt_net::reachability::Reachability;
use basalt_net::service::{self, PeerServeError};
use basalt_net::wire::handshake::{ChannelKind, Identity};
use basalt_sets::shared_memory::SharedMemory;
use basalt_transport::stream::HttpStream;
use basalt_transport::tls::Acceptor;
use futures_channel::oneshot::{self, Receiver, Sender};
use futures_util::future::{Either, FutureExt, Shared, select};
use rustix::process::{Resource, getrlimit};

use super::NodeConfig;
use super::admission::{Admissions, CONNECTION_BYTES, Eviction, Limits, Slot};
use super::memory::Allowance;
use super::peer_service::RunningPeerService;

/// How long requests may take to finish when the node stops.
const DRAIN: Duration = Duration::from_secs(30);
/// The interval between checks of whether all connections are closed.
const DRAIN_LOOK: Duration = Duration::from_millis(20);

/// What is known of a connection when it is assigned to a core.
pub(super) enum Arrival {
    /// It came to the address of clients, and may yet turn out to be a peer.
    Client,
    /// It came to the address of peers.
    Peer,
    /// A peer has named its channel, and has yet to authenticate.
    Channel(ChannelKind, PeerStreamState),
}

impl Arrival {
    /// Clients and each kind of channel are balanced separately.
    pub(super) const CLASSES: usize = 2 + ChannelKind::ALL.len();

    fn class(&self) -> usize {
        match self {
            Self::Client => 0,
            Self::Peer => 1,
            Self::Channel(kind, _) => 2 + kind.index(),
        }
    }
}

/// The state with which this core serves peers.
#[derive(Clone)]
pub(super) struct PeerEndpoint {
    pub(super) identity: Identity,
    pub(super) reach: Reachability,
    pub(super) credit_bytes: u32,
    pub(super) serving: Rc<RunningPeerService>,
}

/// Accepts and serves the connections of one core.
#[derive(Clone)]
pub(super) struct CoreListener<F> {
    runtime: CoreRuntime,
    pub(super) server: Server,
    peers: Option<PeerEndpoint>,
    acceptor: Option<Acceptor>,
    stopped: F,
    /// Whether the drives are about to close, so that no new client is served.
    is_closed_to_clients: Rc<Cell<bool>>,
    /// The connections of peers end when this sender is dropped.
    serves_peers: Rc<Cell<Option<Sender<()>>>>,
    peers_closed: Shared<Receiver<()>>,
    balancer: Arc<ConnectionBalancer<Arrival>>,
    clients: Admissions,
    /// The peers that have not authenticated, apart from those that still count as clients.
    handshakes: Admissions,
    buffers: Allowance,
    shared_memory: SharedMemory,
}

impl<F: Future<Output = ()> + Clone + 'static> CoreListener<F> {
    pub(super) fn new(
        runtime: &CoreRuntime,
        config: &NodeConfig,
        server: Server,
        peers: Option<PeerEndpoint>,
        balancer: Arc<ConnectionBalancer<Arrival>>,
        stopped: F,
    ) -> std::io::Result<Self> {
        let certificates = config.certificates.as_ref();
        let acceptor = certificates.map(|found| Acceptor::watch(runtime, found)).transpose();
        let acceptor = acceptor.map_err(std::io::Error::other)?;
        if let Some(acceptor) = acceptor.clone().filter(|_| runtime.core().0 == 0) {
            runtime.spawn(super::certificate_expiry::watch(server.store().clone(), acceptor));
        }
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let limits = Limits::of_clients(config.connections_bytes, files / u64::from(config.cores));
        let (runtime, clients) = (runtime.clone(), Admissions::new(limits));
        let buffers = Allowance::of(config.connections_bytes);
        // Under a low limit, the sends could use up the locked memory that a new drive's ring needs.
        if zero_copy::may_lock(config.connections_bytes * u64::from(config.cores)) {
            zero_copy::enable(&runtime, buffers.zero_copy_limits(files / u64::from(config.cores)));
        } else if runtime.core().0 == 0 {
            tracing::info!(
                "zero-copy sending is off, because the limit of locked memory is low; LimitMEMLOCK=infinity or `ulimit -l unlimited` enables it"
            );
        }
        let (serves_peers, peers_closed) = oneshot::channel();
        let (serves_peers, peers_closed) =
            (Rc::new(Cell::new(Some(serves_peers))), peers_closed.shared());
        Ok(Self {
            runtime,
            server,
            peers,
            acceptor,
            stopped,
            is_closed_to_clients: Rc::default(),
            serves_peers,
            peers_closed,
            balancer,
            clients,
            handshakes: Admissions::new(Limits::of_peers(files / u64::from(config.cores))),
            buffers,
            shared_memory: config.shared_memory.clone(),
        })
    }

    /// Listens for clients and peers at `address`, and for peers alone at `peer_address`.
    pub(super) fn listen(
        &self,
        address: SocketAddr,
        peer_address: Option<SocketAddr>,
        inlet: CoreReceiver<ConnectionHandoff<Arrival>>,
    ) -> std::io::Result<()> {
        let bind = |address| Listener::bind(&self.runtime, address);
        let (clients, peers) = (bind(address)?, peer_address.map(bind).transpose()?);
        let door = self.clone();
        self.balancer
            .attach(&self.runtime, inlet, move |stream, as_what| door.admit(stream, as_what));
        let door = self.clone();
        clients.serve(&self.runtime, move |stream| door.assign(stream, Arrival::Client));
        if let Some(peers) = peers {
            let door = self.clone();
            peers.serve(&self.runtime, move |stream| door.assign(stream, Arrival::Peer));
        }
        Ok(())
    }

    fn assign(&self, stream: TcpStream, arrival: Arrival) {
        let (class, own) = (arrival.class(), self.runtime.core());
        if let Some((stream, arrival)) = self.balancer.assign(class, own, stream, arrival) {
            self.admit(stream, arrival);
        }
    }

    /// Starts to serve a connection that is assigned to this core.
    fn admit(&self, stream: TcpStream, arrival: Arrival) {
        let (door, from) = (self.clone(), stream.peer_address().ip());
        match arrival {
            Arrival::Client => {
                if let Some(slot) = self.clients.serve(from, self.server.is_trusted_proxy(from)) {
                    return self.runtime.spawn(door.enter(stream, slot));
                }
                let (slot, eviction) = self.clients.hold(from);
                self.runtime.spawn(until(eviction, door.enter(stream, slot)));
            }
            Arrival::Peer => {
                let (slot, eviction) = self.handshakes.hold(from);
                self.runtime.spawn(until(eviction, door.enter_as_peer(stream, slot)));
            }
            Arrival::Channel(_, state) => {
                let (slot, eviction) = self.handshakes.hold(from);
                let stream = PeerStream::from_parts(stream, state);
                self.runtime.spawn(until(eviction, door.serve_peer(stream, slot)));
            }
        }
    }

    /// Browsers count among the clients of this core.
    pub(super) fn serve_console(&self, listener: Listener, console: Rc<Console>) {
        let door = self.clone();
        listener.serve(&self.runtime, move |stream| {
            let from = stream.peer_address().ip();
            if !door.is_closed_to_clients.get()
                && let Some(slot) = door.clients.serve(from, door.server.is_trusted_proxy(from))
            {
                door.runtime.spawn(door.clone().enter_console(Rc::clone(&console), stream, slot));
            }
        });
    }

    async fn enter_console(self, console: Rc<Console>, stream: TcpStream, _slot: Slot) {
        let _memory = self.shared_memory.charge(CONNECTION_BYTES);
        let (from, grant) = (stream.peer_address().ip(), self.buffers.grant());
        let bytes = grant.buffer_bytes();
        let Some(acceptor) = &self.acceptor else {
            let stream = HttpStream::new(stream);
            return console.serve_connection(stream, from, bytes, self.stopped).await;
        };
        if let Some(stream) = acceptor.accept(stream).await {
            console.serve_connection(stream, from, bytes, self.stopped).await;
        }
    }

    /// `slot` counts the connection among the clients, until it has named its channel as a peer.
    async fn enter(self, stream: TcpStream, slot: Slot) {
        let _memory = self.shared_memory.charge(CONNECTION_BYTES);
        let from = stream.peer_address().ip();
        match (&self.acceptor, &self.peers) {
            (Some(acceptor), peers) => match acceptor.accept(stream).await {
                Some(stream) if peers.is_some() && stream.is_of_peer() => {
                    self.assign_channel(PeerStream::secure(stream)).await;
                }
                Some(mut stream) => {
                    let exhausted = stream.key_exhausted();
                    self.serve_client(stream, &slot, from, exhausted).await;
                }
                None => {}
            },
            (None, Some(_)) => match Caller::of(&self.runtime, stream).await {
                Caller::Peer(stream) => self.assign_channel(stream).await,
                Caller::Client(stream) => self.serve_client(stream, &slot, from, pending()).await,
                Caller::Nobody => {}
            },
            (None, None) => {
                self.serve_client(HttpStream::new(stream), &slot, from, pending()).await
            }
        }
    }

    async fn serve_client(
        &self,
        stream: impl hyper::rt::Read + hyper::rt::Write + Unpin + 'static,
        slot: &Slot,
        from: IpAddr,
        key_exhausted: impl Future<Output = ()>,
    ) {
        if self.is_closed_to_clients.get() {
            return;
        }
        let stopped = self.stopped.clone();
        if !slot.is_served() {
            return self.server.turn_away(stream, from, stopped).await;
        }
        let (grant, watch) = (self.buffers.grant(), self.server.watch_connection(from));
        let state = Rc::clone(&watch);
        let replaced = slot.yield_when_idle(move || state.unused_since());
        let stop = async {
            select(pin!(stopped), select(pin!(replaced.happens()), pin!(key_exhausted))).await;
        };
        self.server.serve_watched(stream, (from, watch), grant.buffer_bytes(), stop).await;
    }

    async fn enter_as_peer(self, stream: TcpStream, _slot: Slot) {
        let stream = match &self.acceptor {
            None => Some(PeerStream::plain(stream)),
            Some(acceptor) => acceptor.accept(stream).await.map(PeerStream::secure),
        };
        if let Some(stream) = stream {
            self.assign_channel(stream).await;
        }
    }

    /// Moves a peer's connection to a core that has few channels of its kind.
    async fn assign_channel(&self, stream: PeerStream) {
        let kind = self.runtime.timeout(service::HANDSHAKE, stream.peek_channel()).await;
        match kind.unwrap_or_else(|| Err(std::io::ErrorKind::TimedOut.into())) {
            // The handshake tells the peer what is wrong with its hello.
            Ok(kind) => {
                let (stream, state) = stream.into_parts();
                self.assign(stream, Arrival::Channel(kind.unwrap_or(ChannelKind::Steps), state));
            }
            Err(error) => log_peer_end(None, &PeerServeError::Handshake(error)),
        }
    }

    /// The slot is dropped when the handshake has succeeded.
    async fn serve_peer(self, stream: PeerStream, untrusted: Slot) {
        let Some(peers) = self.peers.clone() else { return };
        let PeerEndpoint { identity, reach, credit_bytes, serving } = peers;
        let identity = reach.narrow(identity);
        let runtime = self.runtime.clone();
        let served =
            pin!(service::serve(runtime, stream, identity, credit_bytes, serving, untrusted));
        if let Either::Right(((peer, ended), _)) = select(self.peers_closed.clone(), served).await {
            log_peer_end(peer, &ended);
        }
    }

    /// Ends the connections of peers, before the drives are closed. A peer waits for a node that is not connected, but
    /// takes the refusal of a closed drive as final.
    pub(super) fn close_to_peers(&self) {
        self.serves_peers.take();
    }

    /// Waits until the connections of clients are closed, for up to [`DRAIN`] after the stop `began`.
    pub(super) async fn drain(&self, began: Moment) {
        while self.clients.count() > 0 && self.runtime.now().since(began) < DRAIN {
            self.runtime.sleep(DRAIN_LOOK).await;
        }
    }

    /// As [`Self::drain`], but new clients get no response from now on.
    pub(super) async fn close_to_clients(&self, began: Moment) {
        self.is_closed_to_clients.set(true);
        self.drain(began).await;
        let open = self.clients.count();
        if open > 0 {
            tracing::warn!(open, "closed connections that did not finish in time");
        }
    }
}

fn log_peer_end(peer: Option<NodeIndex>, ended: &PeerServeError) {
    match (peer, ended) {
        (Some(peer), _) => tracing::debug!(?peer, %ended, "a peer's connection ended"),
        (None, _) if ended.is_routine() => tracing::debug!("{ended}"),
        (None, _) => tracing::warn!(%ended, "a node was refused as a peer"),
    }
}

/// Serves a pending connection, and closes it if it is evicted.
async fn until(eviction: Eviction, serving: impl Future<Output = ()>) {
    select(pin!(eviction.happens()), pin!(serving)).await;
}
