//! Who comes in: listening on a core, telling peers from clients, limits on connections, and closing.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::runtime::GlommioRuntime;
use basalt_engine::runtime::net::{Listener, TcpStream};
use basalt_engine::runtime::post::Inlet;
use basalt_engine::runtime::spread::{Guest, Spread};
use basalt_engine::seam::{Clock, Spawn};
use basalt_net::link::Stream;
use basalt_net::reach::Reach;
use basalt_net::service;
use basalt_net::wire::handshake::Identity;
use futures_channel::oneshot::{self, Receiver, Sender};
use futures_util::future::{Either, FutureExt, Shared, select};

use super::memory::Allowance;
use super::peering::{Caller, Serving};
use super::secure::Acceptor;
use super::stream::HttpStream;
use super::{CoreServer, NodeConfig};
use crate::s3::Console;

/// Connections that one core serves at the same time, and how many more it tells to come later;
/// what comes on top of those is closed at once.
const CONNECTIONS_MAX: usize = 4096;
const TURNED_AWAY_MAX: usize = 256;
/// How long requests may take to finish when the node stops.
const DRAIN: Duration = Duration::from_secs(30);
/// Between two looks at whether all connections are closed.
const DRAIN_LOOK: Duration = Duration::from_millis(20);

/// What this core does for other nodes.
#[derive(Clone)]
pub(super) struct ForPeers {
    pub(super) identity: Identity,
    pub(super) reach: Reach,
    pub(super) credit_bytes: u32,
    pub(super) serving: Rc<Serving>,
}

/// Serves whoever comes in on one core.
#[derive(Clone)]
pub(super) struct Door<F> {
    runtime: GlommioRuntime,
    server: CoreServer,
    peers: Option<ForPeers>,
    acceptor: Option<Acceptor>,
    stopped: F,
    /// The connections of peers end when this sender is dropped.
    serves_peers: Rc<Cell<Option<Sender<()>>>>,
    peers_closed: Shared<Receiver<()>>,
    clients: Rc<Cell<usize>>,
    buffers: Allowance,
}

impl<F: Future<Output = ()> + Clone + 'static> Door<F> {
    pub(super) fn new(
        runtime: &GlommioRuntime,
        config: &NodeConfig,
        server: CoreServer,
        peers: Option<ForPeers>,
        stopped: F,
    ) -> std::io::Result<Self> {
        let certificates = config.certificates.as_ref();
        let acceptor = certificates.map(|found| Acceptor::watch(runtime, found)).transpose();
        let acceptor = acceptor.map_err(std::io::Error::other)?;
        let (runtime, clients) = (runtime.clone(), Rc::default());
        let buffers = Allowance::of(config.connections_bytes);
        let (serves_peers, peers_closed) = oneshot::channel();
        let (serves_peers, peers_closed) =
            (Rc::new(Cell::new(Some(serves_peers))), peers_closed.shared());
        Ok(Self {
            runtime,
            server,
            peers,
            acceptor,
            stopped,
            serves_peers,
            peers_closed,
            clients,
            buffers,
        })
    }

    /// Listens for clients, and for peers unless they have an address of their own.
    pub(super) fn listen(
        &self,
        address: SocketAddr,
        spread: &Spread,
        inlet: Inlet<Guest>,
    ) -> std::io::Result<()> {
        let (door, spawner) = (self.clone(), self.runtime.clone());
        spread.listen(&self.runtime, address, inlet, move |stream| {
            let client = Counted::of(&door.clients);
            let admission = Admission::of(door.clients.get());
            if admission != Admission::Closed {
                let door = door.clone();
                let entering = async move { door.enter(stream, admission, client).await };
                spawner.spawn(entering);
            }
        })?;
        Ok(())
    }

    /// Listens for peers alone.
    pub(super) fn listen_for_peers(
        &self,
        address: SocketAddr,
        spread: &Spread,
        inlet: Inlet<Guest>,
    ) -> std::io::Result<()> {
        let door = self.clone();
        spread.listen(&self.runtime, address, inlet, move |stream| {
            let door = door.clone();
            door.runtime.clone().spawn(async move {
                match &door.acceptor {
                    None => door.serve_peer(Caller::peer(stream), ()).await,
                    Some(acceptor) => {
                        if let Some(stream) = acceptor.accept(stream).await {
                            door.serve_peer(stream.for_peer(), ()).await;
                        }
                    }
                }
            });
        })?;
        Ok(())
    }

    /// Browsers count among the clients of this core.
    pub(super) fn serve_console(&self, listener: Listener, console: Rc<Console>) {
        let door = self.clone();
        listener.serve(&self.runtime, move |stream| {
            let client = Counted::of(&door.clients);
            if Admission::of(door.clients.get()) == Admission::Served {
                door.runtime.spawn(door.clone().enter_console(Rc::clone(&console), stream, client));
            }
        });
    }

    async fn enter_console(self, console: Rc<Console>, stream: TcpStream, _client: Counted) {
        let (from, grant) = (stream.peer_address().ip(), self.buffers.grant());
        let (server, bytes) = (&self.server, grant.buffer_bytes());
        let Some(acceptor) = &self.acceptor else {
            let stream = HttpStream::new(stream);
            return server.serve_console(&console, (stream, from), bytes, self.stopped).await;
        };
        if let Some(stream) = acceptor.accept(stream).await {
            server.serve_console(&console, (stream, from), bytes, self.stopped).await;
        }
    }

    /// `client` counts it among the clients, until it has proved to be a peer.
    async fn enter(self, stream: TcpStream, admission: Admission, client: Counted) {
        let from = stream.peer_address().ip();
        match (&self.acceptor, &self.peers) {
            (Some(acceptor), peers) => match acceptor.accept(stream).await {
                Some(stream) if peers.is_some() && stream.is_of_peer() => {
                    self.serve_peer(stream.for_peer(), client).await;
                }
                Some(stream) => self.serve_client(stream, admission, from).await,
                None => {}
            },
            (None, Some(_)) => match Caller::of(&self.runtime, stream).await {
                Caller::Peer(stream) => self.serve_peer(stream, client).await,
                Caller::Client(stream) => self.serve_client(stream, admission, from).await,
                Caller::Nobody => {}
            },
            (None, None) => self.serve_client(HttpStream::new(stream), admission, from).await,
        }
    }

    async fn serve_client(
        &self,
        stream: impl hyper::rt::Read + hyper::rt::Write + Unpin + 'static,
        admission: Admission,
        from: IpAddr,
    ) {
        let stopped = self.stopped.clone();
        match admission {
            Admission::Served => {
                let grant = self.buffers.grant();
                self.server.serve_connection(stream, from, grant.buffer_bytes(), stopped).await;
            }
            Admission::TurnedAway | Admission::Closed => {
                self.server.turn_away(stream, from, stopped).await;
            }
        }
    }

    /// Until it is trusted, it counts as what `untrusted` counts.
    async fn serve_peer(&self, stream: impl Stream, untrusted: impl Sized) {
        let Some(peers) = self.peers.clone() else { return };
        let ForPeers { identity, reach, credit_bytes, serving } = peers;
        let identity = reach.narrow(identity);
        let runtime = self.runtime.clone();
        let served =
            pin!(service::serve(runtime, stream, identity, credit_bytes, serving, untrusted));
        let Either::Right(((peer, ended), _)) = select(self.peers_closed.clone(), served).await
        else {
            return;
        };
        match (peer, ended) {
            (Some(peer), ended) => tracing::debug!(?peer, %ended, "a peer's connection ended"),
            (None, ended) => tracing::warn!(%ended, "a node was refused as a peer"),
        }
    }

    /// Ends the connections of peers, before the drives are closed. A peer waits for a node that is not connected, but
    /// takes the refusal of a closed drive as final.
    pub(super) fn close_to_peers(&self) {
        self.serves_peers.take();
    }

    /// Waits until the connections of clients are closed, but not for ever.
    pub(super) async fn drain(&self) {
        let deadline = self.runtime.now().plus(DRAIN);
        while self.clients.get() > 0 {
            if self.runtime.now() >= deadline {
                let open = self.clients.get();
                tracing::warn!(open, "connections cut off: they did not finish in time");
                return;
            }
            self.runtime.sleep(DRAIN_LOOK).await;
        }
    }
}

/// One of what is counted, for as long as it is held.
struct Counted(Rc<Cell<usize>>);

impl Counted {
    fn of(count: &Rc<Cell<usize>>) -> Self {
        count.set(count.get() + 1);
        Self(count.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// What becomes of a new connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Admission {
    Served,
    TurnedAway,
    Closed,
}

impl Admission {
    /// `open` counts the connections of the core, the new one included.
    fn of(open: usize) -> Self {
        match open {
            _ if open <= CONNECTIONS_MAX => Self::Served,
            _ if open <= CONNECTIONS_MAX + TURNED_AWAY_MAX => Self::TurnedAway,
            _ => Self::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_beyond_the_limit_are_told_and_then_closed() {
        assert_eq!(Admission::of(CONNECTIONS_MAX), Admission::Served);
        assert_eq!(Admission::of(CONNECTIONS_MAX + 1), Admission::TurnedAway);
        assert_eq!(Admission::of(CONNECTIONS_MAX + TURNED_AWAY_MAX), Admission::TurnedAway);
        assert_eq!(Admission::of(CONNECTIONS_MAX + TURNED_AWAY_MAX + 1), Admission::Closed);
    }
}
