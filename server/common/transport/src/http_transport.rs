//! The HTTP transport of one core: opens connections, directly or through a proxy, and keeps them for reuse.
//!
//! Invariant: a server may close an idle connection while a request is on its way, and the client cannot tell whether
//! the request had an effect. So only idempotent requests use the pool.

mod connection;

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::TcpStream;
use basalt_engine::seam::{Clock, Spawn};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http::Uri;
use rustls::ClientConfig;

use crate::certificates::TrustRoots;
use crate::outbound::{
    Cause, Fault, Origin, OutboundRequest, Pool, Progress, Proxies, Proxy, Response, Route, Scope,
    Transport,
};
use crate::resolver::Resolver;
use crate::stream::HttpStream;
use crate::tls::SecureStream;
use connection::Connection;

/// To one address; a name may have several.
const CONNECT: Duration = Duration::from_secs(5);
/// By ALPN.
const HTTP: &[u8] = b"http/1.1";
/// Of a proxy's response to CONNECT.
const TUNNEL_HEAD_BYTES_MAX: usize = 16 << 10;

/// Read once for all cores, so that each warning is logged once.
static PROXIES: LazyLock<Proxies> = LazyLock::new(|| {
    let (proxies, warnings) = Proxies::read(|name| std::env::var(name).ok());
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    proxies
});

/// The transport for one core, with the proxies that the environment of the process names.
pub fn transport(runtime: &CoreRuntime, authorities: TrustRoots) -> Rc<dyn Transport> {
    Rc::new(Connections::new(runtime, authorities, PROXIES.clone()))
}

struct Connections {
    runtime: CoreRuntime,
    authorities: TrustRoots,
    proxies: Proxies,
    resolver: Resolver,
    /// Read once: all that a machine trusts is much to read.
    trust: RefCell<Option<Arc<ClientConfig>>>,
    idle: Rc<Idle>,
}

#[derive(Default)]
struct Idle {
    pool: RefCell<Pool<Connection>>,
    /// Whether the task runs that closes expired connections.
    is_watched: Cell<bool>,
}

impl Transport for Connections {
    fn send(
        &self,
        request: OutboundRequest,
        route: Route,
    ) -> LocalBoxFuture<'_, Result<Response, Fault>> {
        async move {
            self.runtime
                .timeout(request.timeout, self.exchange(&request, route))
                .await
                .unwrap_or_else(|| Err(Fault::new(Cause::Final, "no answer in time")))
        }
        .boxed_local()
    }

    fn probe(&self, to: &Uri) -> LocalBoxFuture<'_, Result<(), Fault>> {
        let origin = origin(to);
        async move { self.dial(&origin?, Scope::Any).await.map(drop) }.boxed_local()
    }
}

impl Connections {
    fn new(runtime: &CoreRuntime, authorities: TrustRoots, proxies: Proxies) -> Self {
        let (trust, idle) = Default::default();
        let resolver = Resolver::new(runtime.clone().into());
        Self { runtime: runtime.clone(), authorities, proxies, resolver, trust, idle }
    }

    async fn exchange(&self, request: &OutboundRequest, route: Route) -> Result<Response, Fault> {
        let origin = origin(&request.to)?;
        if route.is_idempotent
            && let Some(mut connection) = self.take(&origin, route.scope)
        {
            match connection.exchange(request).await {
                Ok(response) => {
                    self.keep(origin, connection);
                    return Ok(response);
                }
                // The server has closed the connection. Only the caller can produce a streamed body again.
                Err(_) if !connection.has_responded() && request.flow.is_none() => {}
                Err(fault) => return Err(fault),
            }
        }
        let mut connection = self.open(&origin, route.scope, &request.progress).await?;
        let response = connection.exchange(request).await?;
        if route.is_idempotent {
            self.keep(origin, connection);
        }
        Ok(response)
    }

    fn take(&self, origin: &Origin, scope: Scope) -> Option<Connection> {
        loop {
            let mut connection = self.idle.pool.borrow_mut().take(origin)?;
            if connection.is_within(scope) && connection.is_reusable() {
                return Some(connection);
            }
        }
    }

    fn keep(&self, origin: Origin, mut connection: Connection) {
        if !connection.is_reusable() {
            return;
        }
        self.idle.pool.borrow_mut().put(origin, connection, self.runtime.now());
        if self.idle.is_watched.replace(true) {
            return;
        }
        let (idle, clock) = (Rc::clone(&self.idle), self.runtime.clone());
        self.runtime.spawn(async move {
            let expire = || idle.pool.borrow_mut().expire(clock.now());
            while let Some(pause) = expire() {
                clock.sleep(pause).await;
            }
            idle.is_watched.set(false);
        });
    }

    async fn open(
        &self,
        origin: &Origin,
        scope: Scope,
        progress: &Progress,
    ) -> Result<Connection, Fault> {
        let (stream, proxy) = self.dial(origin, scope).await?;
        let peer = proxy.is_none().then(|| stream.peer_address().ip());
        let traffic = stream.traffic_counter();
        // The TLS handshake counts as progress.
        progress.attach(traffic.clone());
        if !origin.is_secure {
            return Connection::new(HttpStream::new(stream), traffic, peer, proxy.cloned()).await;
        }
        let secured = async { SecureStream::connect(stream, self.trust()?, &origin.host).await };
        Connection::new(secured.await.map_err(not_connected)?, traffic, peer, None).await
    }

    /// A stream to the origin, or to the proxy that forwards plain HTTP to it.
    async fn dial(
        &self,
        origin: &Origin,
        scope: Scope,
    ) -> Result<(TcpStream, Option<&Proxy>), Fault> {
        let Some(proxy) = self.proxies.choose(origin) else {
            let stream = connect_within(&self.resolver, &origin.host, origin.port, scope).await;
            return Ok((stream.map_err(not_connected)?, None));
        };
        let through = async {
            let stream = connect(&self.resolver, &proxy.origin.host, proxy.origin.port).await?;
            if origin.is_secure {
                tunnel(&stream, proxy, origin).await?;
            }
            Ok((stream, Some(proxy)))
        };
        through.await.map_err(not_connected).map_err(|fault| {
            Fault::new(fault.cause, format!("proxy {}: {}", proxy.origin, fault.reason))
        })
    }

    fn trust(&self) -> io::Result<Arc<ClientConfig>> {
        let mut trust = self.trust.borrow_mut();
        if let Some(config) = &*trust {
            return Ok(Arc::clone(config));
        }
        let config = self.authorities.load(HTTP).map_err(io::Error::other)?;
        Ok(Arc::clone(trust.insert(config)))
    }
}

fn origin(url: &Uri) -> Result<Origin, Fault> {
    Origin::of(url).ok_or_else(|| Fault::new(Cause::Final, "the address is not a valid HTTP URL"))
}

/// A time-out, a bad certificate and a refusal by policy would only happen again.
fn not_connected(error: io::Error) -> Fault {
    use io::ErrorKind::{InvalidData, PermissionDenied, TimedOut};
    let is_final = matches!(error.kind(), InvalidData | PermissionDenied | TimedOut);
    Fault::new(if is_final { Cause::Final } else { Cause::NotSent }, connection::reason(&error))
}

pub(crate) async fn connect(resolver: &Resolver, host: &str, port: u16) -> io::Result<TcpStream> {
    connect_within(resolver, host, port, Scope::Any).await
}

async fn connect_within(
    resolver: &Resolver,
    host: &str,
    port: u16,
    scope: Scope,
) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!("it redirects to {host}, a loopback or link-local address, which is not followed"),
    );
    let is_permitted = |address: &SocketAddr| scope.permits(address.ip());
    for address in resolver.resolve(host, port).await?.into_iter().filter(is_permitted) {
        match TcpStream::connect(address, CONNECT).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Asks the proxy at the other end of `stream` to connect it to `origin`.
async fn tunnel(stream: &TcpStream, proxy: &Proxy, origin: &Origin) -> io::Result<()> {
    let mut request = format!("CONNECT {origin} HTTP/1.1\r\nHost: {origin}\r\n").into_bytes();
    if let Some(credentials) = &proxy.credentials {
        request.extend([b"Proxy-Authorization: ", credentials.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await?;
    // Byte by byte, because all that follows the head belongs to TLS.
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == TUNNEL_HEAD_BYTES_MAX {
            let reason = format!("its response is longer than {TUNNEL_HEAD_BYTES_MAX} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        let mut byte = [0];
        stream.read_exact(&mut byte).await?;
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head);
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1));
    match status.and_then(|status| status.parse::<u16>().ok()) {
        Some(200..300) => Ok(()),
        Some(status) => {
            let kind = match status {
                500.. => io::ErrorKind::Other,
                _ => io::ErrorKind::PermissionDenied,
            };
            Err(io::Error::new(kind, format!("it returned {status} to CONNECT {origin}")))
        }
        None => Err(io::Error::new(io::ErrorKind::InvalidData, "its response is not HTTP")),
    }
}

#[cfg(test)]
mod tests;
