//! TCP: a listening socket per core and streams that stay on their core.
//!
//! Every core listens on the same address (SO_REUSEPORT) and asks for the connections whose packets
//! its processor handles (SO_INCOMING_CPU); the connection balancer evens out the load. One accept
//! task per listener runs for ever: an `accept` of glommio that is dropped loses a connection.
//!
//! glommio is used to wait for readiness. Writing is `sendmsg` on the descriptor itself, because
//! glommio's stream cannot write several slices at once. Large buffers go to other hosts without a
//! copy ([`zero_copy`]).

mod syscalls;
pub mod zero_copy;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::io::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream as GlommioStream;
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::GlommioRuntime;
use crate::seam::{Clock, Spawn};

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
    socket: glommio::net::TcpListener,
    /// By a descriptor that shows itself.
    same_socket: Socket,
    address: SocketAddr,
}

impl Listener {
    /// Binds on the core of `runtime`. Every core binds the same address for itself.
    pub fn bind(runtime: &GlommioRuntime, address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        prefer_processor(&socket, runtime.core.cpu);
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let address = socket.local_addr()?.as_socket().expect("a TCP address");
        let same_socket = socket.try_clone()?;
        // SAFETY: the descriptor is a listening socket, given away here.
        let socket = unsafe { glommio::net::TcpListener::from_raw_fd(socket.into_raw_fd()) };
        Ok(Self { socket, same_socket, address })
    }

    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Calls `serve` with each connection until the listener or the core stops. `serve` must spawn
    /// rather than block.
    pub fn serve(
        self,
        runtime: &GlommioRuntime,
        mut serve: impl FnMut(TcpStream) + 'static,
    ) -> ListenerHandle {
        let clock = runtime.clone();
        let (ending, ended) = oneshot::channel::<()>();
        let is_stopping = Rc::new(Cell::new(false));
        let stopping = Rc::clone(&is_stopping);
        let Self { socket, same_socket, address } = self;
        runtime.spawn(async move {
            // Dropped at the end of the task, which is what `ended` tells.
            let _ending = ending;
            for count in 1u64.. {
                if count.is_multiple_of(ACCEPTS_AT_ONCE) {
                    clock.sleep(Duration::ZERO).await; // Lets others in while many connect.
                }
                let accepted = socket.accept().await.map_err(io::Error::from);
                match accepted.and_then(TcpStream::new) {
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
        ListenerHandle { same_socket, is_stopping, ended }
    }
}

/// A socket that is being served.
pub struct ListenerHandle {
    same_socket: Socket,
    is_stopping: Rc<Cell<bool>>,
    ended: oneshot::Receiver<()>,
}

impl ListenerHandle {
    /// Stops accepting: the kernel refuses queued and new connections. Await this before stopping a
    /// core whose address stays in use, or a connection accepted during shutdown is never served
    /// and its client hangs.
    pub async fn end(self) -> io::Result<()> {
        self.is_stopping.set(true);
        self.same_socket.shutdown(Shutdown::Both)?;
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
    stream: Rc<RefCell<GlommioStream>>,
    /// `None` on loopback, where the kernel copies anyway.
    zero_copy: Option<zero_copy::Sender>,
    peer: SocketAddr,
    /// Only held: it counts the stream for its core.
    _count_guard: Option<ConnectionCountGuard>,
}

impl TcpStream {
    /// Connects from this core, giving up after `timeout`.
    pub async fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = GlommioStream::connect_timeout(address, timeout).await?;
        Self::new(stream)
    }

    fn new(stream: GlommioStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr()?;
        let is_loopback =
            peer.ip().to_canonical().is_loopback() || peer.ip() == stream.local_addr()?.ip();
        let stream = Rc::new(RefCell::new(stream));
        let zero_copy = if is_loopback { None } else { zero_copy::Sender::new(&stream) };
        let stream = Self { stream, zero_copy, peer, _count_guard: None };
        stream.borrowed(|socket| SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX))?;
        Ok(stream)
    }

    /// The connection on another core, which goes on with it; nothing was read or written yet.
    pub(super) fn socket(&self) -> io::Result<OwnedFd> {
        self.borrowed(|socket| socket.try_clone_to_owned())
    }

    /// A connection that another core accepted.
    pub(super) fn from_handoff(socket: OwnedFd, place: ConnectionCountGuard) -> io::Result<Self> {
        // SAFETY: the descriptor is a connected socket, given away here.
        let stream = unsafe { GlommioStream::from_raw_fd(socket.into_raw_fd()) };
        Ok(Self { _count_guard: Some(place), ..Self::new(stream)? })
    }

    /// The CPU that processed the connection's latest packet.
    pub(super) fn incoming_cpu(&self) -> io::Result<usize> {
        self.borrowed(|socket| SockRef::from(&socket).cpu_affinity())
    }

    /// From now on it counts for its core.
    pub(super) fn count(&mut self, place: ConnectionCountGuard) {
        self._count_guard = Some(place);
    }

    fn borrowed<T>(&self, use_it: impl FnOnce(BorrowedFd<'_>) -> T) -> T {
        let stream = self.stream.borrow();
        // SAFETY: the descriptor is open for as long as the stream is borrowed.
        use_it(unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) })
    }

    pub fn peer_address(&self) -> SocketAddr {
        self.peer
    }

    /// Returns a counter of the bytes that have arrived in either direction. Unlike completed writes, it also
    /// advances while the kernel drains its buffer. It returns `None` once the stream is closed.
    pub fn traffic_counter(&self) -> TrafficCounter {
        let stream = Rc::downgrade(&self.stream);
        Rc::new(move || syscalls::transferred_bytes(stream.upgrade()?.borrow().as_raw_fd()).ok())
    }

    /// Lets the kernel find out that the peer is gone although nothing is sent.
    pub fn set_keepalive(&self, idle: Duration, interval: Duration) -> io::Result<()> {
        let keepalive = socket2::TcpKeepalive::new().with_time(idle).with_interval(interval);
        self.borrowed(|socket| SockRef::from(&socket).set_tcp_keepalive(&keepalive))
    }

    /// Fills the front of `buffer` and says how much; 0 is the end of the stream.
    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut stream = self.stream.borrow_mut();
        self.release_if_pending(Pin::new(&mut *stream).poll_read(context, buffer))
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
        let (start, length) = (buffer.as_mut_ptr().cast::<u8>(), buffer.len());
        // SAFETY: the memory is valid for writing, and nothing reads through this slice: glommio
        // 0.9.0 (the version is fixed) hands its pointer and length to recv(2) and looks at
        // nothing itself; the kernel writes the bytes that it counts.
        let bytes = unsafe { std::slice::from_raw_parts_mut(start, length) };
        self.poll_read(context, bytes)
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
        let mut stream = self.stream.borrow_mut();
        let sent = match &self.zero_copy {
            Some(sender) => sender.send(slices),
            None => syscalls::send(stream.as_raw_fd(), slices, 0),
        };
        match sent {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            done => return Poll::Ready(done),
        }
        // There was no room. glommio tries once more to send, and waits for room if that fails too.
        let Some(first) = slices.iter().find(|slice| !slice.is_empty()) else {
            return Poll::Ready(Ok(0));
        };
        self.release_if_pending(Pin::new(&mut *stream).poll_write(context, first))
    }

    /// Ends the writing half: the peer reads the end of the stream.
    pub fn poll_shutdown(&self) -> Poll<io::Result<()>> {
        let ended = self.borrowed(|socket| SockRef::from(&socket).shutdown(Shutdown::Write));
        Poll::Ready(match ended {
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
    pub(super) fn take(open: &Arc<[AtomicU32]>, core: usize) -> Self {
        open[core].fetch_add(1, Ordering::Relaxed);
        Self { open: Arc::clone(open), core }
    }
}

impl Drop for ConnectionCountGuard {
    fn drop(&mut self) {
        self.open[self.core].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::{Either, join, join_all, select};

    use super::super::tests::{HANG_TIMEOUT, on_one_core, reserve_port};
    use super::*;

    fn any_port() -> SocketAddr {
        "127.0.0.1:0".parse().expect("an address")
    }

    /// A stream to itself through the loopback: the accepted and the connecting end.
    async fn pair(runtime: &GlommioRuntime) -> (TcpStream, TcpStream) {
        let listener = Listener::bind(runtime, any_port()).expect("bound");
        let address = listener.local_address();
        let (sender, accepted) = futures_channel::oneshot::channel();
        let mut sender = Some(sender);
        listener.serve(runtime, move |stream| {
            let _ = sender.take().expect("one connection").send(stream);
        });
        let connected = TcpStream::connect(address, HANG_TIMEOUT).await.expect("connected");
        (accepted.await.expect("accepted"), connected)
    }

    #[test]
    fn megabytes_pass_in_slices_and_the_end_is_seen() {
        on_one_core(|runtime| async move {
            let (server, client) = pair(&runtime).await;
            assert_eq!(client.peer_address().ip(), server.peer_address().ip());
            let body: Vec<u8> = (0..9_000_001u32).map(|index| (index % 251) as u8).collect();
            let writing = async {
                // Far more than the socket holds: the writer must wait for room many times.
                let (head, rest) = body.split_at(1);
                let (middle, tail) = rest.split_at(5_000_000);
                let slices = &mut [head, &[], middle, tail].map(IoSlice::new);
                server.write_all_vectored(slices).await.expect("written");
                poll_fn(|_| server.poll_shutdown()).await.expect("shut down");
            };
            let reading = async {
                let mut received = Vec::new();
                let mut chunk = vec![MaybeUninit::uninit(); 300_000];
                loop {
                    let read = poll_fn(|context| client.poll_read_uninit(context, &mut chunk));
                    match read.await.expect("read") {
                        0 => break received,
                        count => received.extend(chunk[..count].iter().map(|byte| {
                            // SAFETY: the bytes that the read counted are initialised.
                            unsafe { byte.assume_init() }
                        })),
                    }
                }
            };
            let ((), received) = join(writing, reading).await;
            assert!(received == body);
        });
    }

    #[test]
    fn reading_and_writing_wait_independently() {
        on_one_core(|runtime| async move {
            let (server, client) = pair(&runtime).await;
            let (server, echoes) = (Rc::new(server), Rc::new(Cell::new(0)));
            let (reader, counter) = (Rc::clone(&server), Rc::clone(&echoes));
            runtime.spawn(async move {
                let mut bytes = [0; 4];
                while reader.read_exact(&mut bytes).await.is_ok() {
                    counter.set(counter.get() + 1);
                    reader.write_all(&bytes).await.expect("echoed");
                }
            });
            for number in 0..1000u32 {
                client.write_all(&number.to_le_bytes()).await.expect("written");
                let mut answer = [0; 4];
                client.read_exact(&mut answer).await.expect("answered");
                assert_eq!(u32::from_le_bytes(answer), number);
            }
            assert_eq!(echoes.get(), 1000);
            let mut rest = [0];
            let read = client.read(&mut rest);
            assert!(read.now_or_never().is_none(), "nothing more came");
        });
    }

    #[test]
    fn little_is_taken_for_a_peer_that_does_not_read() {
        on_one_core(|runtime| async move {
            let (server, client) = pair(&runtime).await;
            let small =
                |socket: BorrowedFd<'_>| SockRef::from(&socket).set_recv_buffer_size(64 << 10);
            client.borrowed(small).expect("set");
            let (body, mut taken) = (vec![1; 64 << 10], 0);
            while let Some(written) =
                poll_fn(|context| server.poll_write(context, &body)).now_or_never()
            {
                taken += written.expect("written");
            }
            assert!((1..2 * UNSENT_BYTES_MAX as usize).contains(&taken), "{taken} bytes");
        });
    }

    #[test]
    fn a_lost_peer_is_an_error_and_no_signal() {
        on_one_core(|runtime| async move {
            let (server, client) = pair(&runtime).await;
            drop(client);
            let body = vec![1; 1 << 20];
            let mut outcome = Ok(());
            for _ in 0..10 {
                outcome = outcome.and(server.write_all(&body).await);
            }
            let error = outcome.expect_err("nobody reads");
            let expected = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
            assert!(expected.contains(&error.kind()), "{error}");
        });
    }

    #[test]
    fn the_end_of_listening_leaves_nobody_waiting() {
        on_one_core(|runtime| async move {
            let waits = Rc::new(Cell::new(0));
            for _ in 0..20 {
                let (_reserved, address) = reserve_port();
                let listener = Listener::bind(&runtime, address).expect("bound");
                let listening = listener.serve(&runtime, drop);
                let clients = (0..40).map(|_| async {
                    let Ok(stream) = TcpStream::connect(address, HANG_TIMEOUT).await else {
                        return;
                    };
                    let mut byte = [0];
                    let reading = std::pin::pin!(stream.read(&mut byte));
                    let limit = std::pin::pin!(runtime.sleep(HANG_TIMEOUT));
                    if matches!(select(reading, limit).await, Either::Right(_)) {
                        waits.set(waits.get() + 1);
                    }
                });
                let (_, ended) = join(join_all(clients), listening.end()).await;
                ended.expect("it listened");
                let refused = TcpStream::connect(address, HANG_TIMEOUT).await.map(drop);
                assert_eq!(refused.expect_err("refused").kind(), io::ErrorKind::ConnectionRefused);
            }
            assert_eq!(waits.get(), 0, "connections were accepted and never closed");
        });
    }

    #[test]
    fn nobody_listening_is_refused() {
        on_one_core(|_| async move {
            let (_reserved, address) = reserve_port();
            let refused = TcpStream::connect(address, HANG_TIMEOUT).await.map(drop);
            assert_eq!(refused.expect_err("refused").kind(), io::ErrorKind::ConnectionRefused);
        });
    }
}
