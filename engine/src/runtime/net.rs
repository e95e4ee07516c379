//! TCP: a listening socket per core and streams that stay on their core.
//!
//! Every core listens on the same address (SO_REUSEPORT) and asks for the connections whose packets
//! its processor handles (SO_INCOMING_CPU); the connection balancer evens out the load.
//!
//! Sockets are read and written by non-blocking system calls, and the [reactor](super::reactor)
//! waits for readiness. Large buffers go to other hosts without a copy ([`zero_copy`]).

mod syscalls;
pub mod zero_copy;

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_channel::oneshot;
use socket2::{Domain, Protocol, Socket, Type};

use super::CoreRuntime;
use super::reactor::{Interest, Reactor, Readiness};
use crate::seam::{Clock, Spawn};
use crate::timeout::Timeout;

/// Connections that may wait to be accepted, per core. The kernel lowers it to its own limit.
const BACKLOG: i32 = 4096;
/// What the kernel takes of a connection beyond what it has sent. It would take megabytes, which have left every cache when their turn comes, and so have
/// the pages that it takes for the next ones.
const UNSENT_BYTES_MAX: u32 = 512 << 10;
/// Accepts after which other tasks and I/O get their turn.
const ACCEPTS_AT_ONCE: u64 = 32;
/// The pause after an accept ran out of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A bound socket that listens on one core.
pub struct Listener {
    socket: Rc<Socket>,
    address: SocketAddr,
}

impl Listener {
    /// Binds on the core of `runtime`. Every core binds the same address for itself.
    pub fn bind(runtime: &CoreRuntime, address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        prefer_processor(&socket, runtime.core.cpu);
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let address = socket.local_addr()?.as_socket().expect("a TCP address");
        Ok(Self { socket: Rc::new(socket), address })
    }

    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Calls `serve` with each connection until the listener or the core stops. `serve` must spawn
    /// rather than block.
    pub fn serve(
        self,
        runtime: &CoreRuntime,
        mut serve: impl FnMut(TcpStream) + 'static,
    ) -> ListenerHandle {
        let clock = runtime.clone();
        let (ending, ended) = oneshot::channel::<()>();
        let is_stopping = Rc::new(Cell::new(false));
        let stopping = Rc::clone(&is_stopping);
        let (socket, address) = (Rc::clone(&self.socket), self.address);
        runtime.spawn(async move {
            // Dropped at the end of the task, which is what `ended` tells.
            let _ending = ending;
            let readable = Readiness::new(&*socket, Interest::Read);
            for count in 1u64.. {
                if count.is_multiple_of(ACCEPTS_AT_ONCE) {
                    clock.sleep(Duration::ZERO).await; // Lets others in while many connect.
                }
                let accepted = poll_fn(|context| readable.or_wait(context, socket.accept())).await;
                match accepted.and_then(|(socket, _)| TcpStream::new(socket)) {
                    Ok(stream) => serve(stream),
                    Err(error) if lost_before_accept(&error) => {}
                    // EINVAL is expected after shutdown, and logged at any other time.
                    Err(error) if stopping.get() && error.raw_os_error() == Some(libc::EINVAL) => {
                        return;
                    }
                    Err(error) => {
                        tracing::warn!(%error, %address, "accept failed");
                        clock.sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        });
        ListenerHandle { socket: self.socket, is_stopping, ended }
    }
}

/// A socket that is being served.
pub struct ListenerHandle {
    socket: Rc<Socket>,
    is_stopping: Rc<Cell<bool>>,
    ended: oneshot::Receiver<()>,
}

impl ListenerHandle {
    /// Stops accepting: the kernel refuses queued and new connections. Await this before stopping a
    /// core whose address stays in use, or a connection accepted during shutdown is never served
    /// and its client hangs.
    pub async fn end(self) -> io::Result<()> {
        self.is_stopping.set(true);
        self.socket.shutdown(Shutdown::Both)?;
        let Err(oneshot::Canceled) = self.ended.await else { unreachable!("nothing is sent") };
        Ok(())
    }
}

/// Best effort: otherwise the kernel distributes connections by hash.
fn prefer_processor(socket: &Socket, cpu: usize) {
    let Ok(cpu) = libc::c_int::try_from(cpu) else { return };
    let length = libc::socklen_t::try_from(size_of_val(&cpu)).expect("four");
    // SAFETY: `cpu` is valid for its size.
    let code = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_INCOMING_CPU,
            (&raw const cpu).cast(),
            length,
        )
    };
    if code != 0 {
        let error = io::Error::last_os_error();
        tracing::debug!(%error, "setting SO_INCOMING_CPU failed; connections are not steered to the CPU that receives their packets");
    }
}

/// Faults of one connection only: the next accept is as good as ever.
fn lost_before_accept(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ECONNABORTED | libc::ECONNRESET | libc::ENOTCONN | libc::EINTR | libc::EPROTO)
    )
}

/// See [`TcpStream::traffic_counter`].
pub type TrafficCounter = Rc<dyn Fn() -> Option<u64>>;

/// A connection. Reading and writing take `&self`, so that one task reads while another writes;
/// at most one task may wait in each direction.
pub struct TcpStream {
    socket: Rc<Socket>,
    readable: Readiness,
    writable: Readiness,
    /// `None` on loopback, where the kernel copies anyway.
    zero_copy: Option<zero_copy::Sender>,
    peer: SocketAddr,
    /// Only held: it counts the stream for its core.
    _count_guard: Option<ConnectionCountGuard>,
}

impl TcpStream {
    /// Connects from this core, giving up after `timeout`.
    pub async fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
            _ => {}
        }
        let (reactor, writable) = (Reactor::current(), Readiness::new(&socket, Interest::Write));
        writable.clear();
        let ended = poll_fn(|context| writable.poll_ready(context));
        if (Timeout { work: ended, sleep: reactor.timers.sleep(timeout) }).await.is_none() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out"));
        }
        socket.take_error()?.map_or_else(|| Self::new(socket), Err)
    }

    fn new(socket: Socket) -> io::Result<Self> {
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
        let peer = socket.peer_addr()?.as_socket().expect("a TCP address");
        let local = socket.local_addr()?.as_socket().expect("a TCP address");
        let is_loopback = peer.ip().to_canonical().is_loopback() || peer.ip() == local.ip();
        let socket = Rc::new(socket);
        Ok(Self {
            readable: Readiness::new(&*socket, Interest::Read),
            writable: Readiness::new(&*socket, Interest::Write),
            zero_copy: if is_loopback { None } else { zero_copy::Sender::new(&socket) },
            socket,
            peer,
            _count_guard: None,
        })
    }

    /// The connection for another core, which goes on with it. No task may be waiting for it.
    pub(super) fn socket(&self) -> io::Result<OwnedFd> {
        self.readable.deregister();
        self.socket.try_clone().map(OwnedFd::from)
    }

    /// A connection that another core accepted.
    pub(super) fn from_handoff(socket: OwnedFd, place: ConnectionCountGuard) -> io::Result<Self> {
        Ok(Self { _count_guard: Some(place), ..Self::new(socket.into())? })
    }

    /// The CPU that processed the connection's latest packet.
    pub(super) fn incoming_cpu(&self) -> io::Result<usize> {
        self.socket.cpu_affinity()
    }

    /// From now on it counts for its core.
    pub(super) fn count(&mut self, place: ConnectionCountGuard) {
        self._count_guard = Some(place);
    }

    pub fn peer_address(&self) -> SocketAddr {
        self.peer
    }

    /// Returns a counter of the bytes that have arrived in either direction. Unlike completed writes, it also
    /// advances while the kernel drains its buffer. It returns `None` once the stream is closed.
    pub fn traffic_counter(&self) -> TrafficCounter {
        let socket = Rc::downgrade(&self.socket);
        Rc::new(move || syscalls::transferred_bytes(socket.upgrade()?.as_raw_fd()).ok())
    }

    /// Lets the kernel find out that the peer is gone although nothing is sent.
    pub fn set_keepalive(&self, idle: Duration, interval: Duration) -> io::Result<()> {
        let keepalive = socket2::TcpKeepalive::new().with_time(idle).with_interval(interval);
        self.socket.set_tcp_keepalive(&keepalive)
    }

    /// Fills the front of `buffer` and says how much; 0 is the end of the stream.
    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let (start, length) = (buffer.as_mut_ptr().cast(), buffer.len());
        // SAFETY: it is the same memory, and only the kernel writes to it, so it stays initialised.
        self.poll_read_uninit(context, unsafe { std::slice::from_raw_parts_mut(start, length) })
    }

    fn release_if_pending<T>(&self, poll: Poll<T>) -> Poll<T> {
        if let (Poll::Pending, Some(sender)) = (&poll, &self.zero_copy) {
            sender.release_completed();
        }
        poll
    }

    /// As [`Self::poll_read`] for memory that need not be initialised; the bytes that the answer
    /// counts are.
    pub fn poll_read_uninit(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
    ) -> Poll<io::Result<usize>> {
        if self.readable.poll_ready(context).is_pending() {
            return self.release_if_pending(Poll::Pending);
        }
        let received = self.socket.recv_with_flags(buffer, libc::MSG_DONTWAIT);
        // A short read has emptied the socket, so the next call would only fail.
        if received.as_ref().is_ok_and(|count| (1..buffer.len()).contains(count)) {
            self.readable.clear();
        }
        self.release_if_pending(self.readable.or_wait(context, received))
    }

    pub fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    /// Writes the front of the slices and says how much of them.
    pub fn poll_write_vectored(
        &self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sent = match &self.zero_copy {
            Some(sender) => sender.send(slices),
            None => syscalls::send(self.socket.as_raw_fd(), slices),
        };
        self.release_if_pending(self.writable.or_wait(context, sent))
    }

    /// Ends the writing half: the peer reads the end of the stream.
    pub fn poll_shutdown(&self) -> Poll<io::Result<()>> {
        Poll::Ready(match self.socket.shutdown(Shutdown::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            done => done,
        })
    }

    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| self.poll_read(context, buffer)).await
    }

    /// Fills `buffer`; the end of the stream before that is an error.
    pub async fn read_exact(&self, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        poll_fn(|context| {
            while filled < buffer.len() {
                match ready!(self.poll_read(context, &mut buffer[filled..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    count => filled += count,
                }
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    pub async fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_all_vectored(&mut [IoSlice::new(bytes)]).await
    }

    /// Writes all of the slices, which are used up.
    pub async fn write_all_vectored(&self, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let written = poll_fn(|context| self.poll_write_vectored(context, slices)).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut slices, written);
        }
        Ok(())
    }
}

/// Counts a connection for its core, for as long as it is held.
pub(super) struct ConnectionCountGuard {
    open: Arc<[AtomicU32]>,
    core: usize,
}

impl ConnectionCountGuard {
    /// Also returns the earlier count.
    pub(super) fn take(open: &Arc<[AtomicU32]>, core: usize) -> (Self, u32) {
        (Self { open: Arc::clone(open), core }, open[core].fetch_add(1, Ordering::Relaxed))
    }
}

impl Drop for ConnectionCountGuard {
    fn drop(&mut self) {
        self.open[self.core].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
