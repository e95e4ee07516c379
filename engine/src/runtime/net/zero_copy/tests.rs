//! Zero-copy sends over loopback. The kernel reads a buffer there only when the receive window
//! opens, so a buffer that is reused too early reaches the reader with the wrong bytes.

use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join;
use socket2::{Domain, Type};

use super::*;
use crate::buffer::{Arena, Buffer};
use crate::runtime::net::TcpStream;
use crate::runtime::tests::{HANG_TIMEOUT, on_one_core};
use crate::seam::SpawnBlocking;
use crate::units::BlockCount;

const BLOCKS: BlockCount = BlockCount(64);
const BYTES: u64 = BLOCKS.bytes();
const NEVER: Duration = Duration::MAX;

/// A core with zero-copy sends, and the bytes charged to its budget.
struct Fixture {
    runtime: CoreRuntime,
    charged: Rc<Cell<u64>>,
}

struct Refund(Rc<Cell<u64>>, u64);

impl Drop for Refund {
    fn drop(&mut self) {
        self.0.update(|charged| charged - self.1);
    }
}

impl Fixture {
    fn new(runtime: CoreRuntime, budget_bytes: u64, linger: Duration) -> Self {
        let charged = Rc::new(Cell::new(0));
        let total = Rc::clone(&charged);
        let charge = Box::new(move |bytes| {
            total.update(|total| total + bytes);
            let refund: Charge = Box::new(Refund(Rc::clone(&total), bytes));
            (total.get() <= budget_bytes).then_some(refund)
        });
        enable(&runtime, Limits { charge, sockets_max: 1, linger });
        Self { runtime, charged }
    }

    /// A writer, and a reader with a small receive window.
    async fn connect(&self) -> (TcpStream, std::net::TcpStream) {
        let listener = socket2::Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        listener.set_recv_buffer_size(32 << 10).unwrap();
        listener.set_tcp_mss(8 << 10).unwrap();
        listener.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        listener.listen(1).unwrap();
        let address = listener.local_addr().unwrap().as_socket().unwrap();
        let mut writer = TcpStream::connect(address, HANG_TIMEOUT).await.unwrap();
        assert!(writer.zero_copy.is_none(), "loopback connections copy");
        writer.zero_copy = Sender::new(&writer.socket);
        writer.socket.set_send_buffer_size(1 << 20).unwrap();
        let (reader, _) = listener.accept().unwrap();
        reader.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        (writer, reader.into())
    }

    /// A connection that has sent a buffer of sevens, most of which is still queued.
    async fn stalled(&self) -> (TcpStream, std::net::TcpStream) {
        let (writer, reader) = self.connect().await;
        let bytes = filled(7);
        writer.write_all(&bytes[..]).now_or_never().expect("it fits the queue").unwrap();
        (writer, reader)
    }

    async fn read_to_end(&self, reader: std::net::TcpStream) -> io::Result<Vec<u8>> {
        self.runtime.spawn_blocking(|| read_to_end(reader)).await.unwrap()
    }

    /// Waits until no socket is busy, and checks that nothing is held then.
    async fn released(&self) {
        let deadline = self.runtime.now().plus(HANG_TIMEOUT);
        while !CORE.with_borrow(Weak::upgrade).unwrap().busy.borrow().is_empty() {
            assert!(self.runtime.now() < deadline, "{} bytes stay held", self.charged.get());
            self.runtime.sleep(SWEEP_INTERVAL).await;
        }
        assert_eq!((self.charged.get(), self.runtime.arena().lent()), (0, BlockCount(0)));
    }

    /// Sends headers and buffers from memory that is reused as early as possible, and checks what
    /// arrives. Returns the most bytes that were charged after a write.
    async fn transfer(&self) -> u64 {
        let (writer, reader) = self.connect().await;
        let (mut expected, mut charged_max) = (Vec::new(), 0);
        let writing = async {
            for number in 0..20 {
                let (head, one, two) = ([number; 100], filled(number), filled(!number));
                let parts = [&[], &head[..], &one[1..70_000], &two, &one[70_000..], &head];
                expected.extend(parts.concat());
                writer.write_all_vectored(&mut parts.map(IoSlice::new)).await.unwrap();
                charged_max = charged_max.max(self.charged.get());
            }
            drop(writer);
        };
        let ((), received) = join(writing, self.read_to_end(reader)).await;
        assert!(received.unwrap() == expected, "the reader got other bytes than were sent");
        self.released().await;
        charged_max
    }
}

fn filled(byte: u8) -> Bytes {
    let mut buffer = Buffer::unwritten(BLOCKS);
    buffer.fill(byte);
    SharedBuffer::from(buffer).bytes()
}

fn overwrite_free_buffers(arena: &Arena) {
    let mut free: Vec<Buffer> = std::iter::from_fn(|| arena.take(BLOCKS)).collect();
    free.iter_mut().for_each(|buffer| buffer.fill(0xee));
}

fn read_to_end(mut reader: std::net::TcpStream) -> io::Result<Vec<u8>> {
    let mut received = Vec::new();
    reader.read_to_end(&mut received).map(|_| received)
}

#[test]
fn a_slow_reader_gets_exact_bytes_with_any_budget() {
    for budget in [0, BYTES, u64::MAX] {
        let charged = on_one_core(move |runtime| async move {
            Fixture::new(runtime, budget, NEVER).transfer().await
        });
        assert_eq!(charged > 0, budget > 0);
    }
}

#[test]
fn a_dropped_connection_holds_its_buffer_until_the_reader_has_it() {
    on_one_core(|runtime| async move {
        let fixture = Fixture::new(runtime.clone(), u64::MAX, NEVER);
        let (writer, reader) = fixture.stalled().await;
        drop(writer);
        let core = CORE.with_borrow(Weak::upgrade).unwrap();
        core.busy.borrow_mut().retain(|socket| socket.sweep(runtime.now()));
        overwrite_free_buffers(runtime.arena());
        let charged = fixture.charged.get();
        assert!(fixture.read_to_end(reader).await.unwrap() == [7; BYTES as usize]);
        assert_eq!(charged, BYTES);
        fixture.released().await;
    });
}

#[test]
fn a_reader_that_vanishes_releases_the_buffer() {
    on_one_core(|runtime| async move {
        let fixture = Fixture::new(runtime, u64::MAX, NEVER);
        let (writer, reader) = fixture.stalled().await;
        assert_eq!(fixture.charged.get(), BYTES);
        drop(reader);
        fixture.released().await;
        assert!(writer.write_all(&filled(8)).await.is_err());
        fixture.released().await;
    });
}

#[test]
fn a_dropped_connection_that_stays_stalled_is_reset() {
    on_one_core(|runtime| async move {
        let fixture = Fixture::new(runtime, u64::MAX, Duration::ZERO);
        let (writer, reader) = fixture.stalled().await;
        drop(writer);
        fixture.released().await;
        let error = fixture.read_to_end(reader).await.map(drop).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn sockets_beyond_the_limit_copy() {
    on_one_core(|runtime| async move {
        let fixture = Fixture::new(runtime, u64::MAX, NEVER);
        let _both = (fixture.stalled().await, fixture.stalled().await);
        assert_eq!(fixture.charged.get(), BYTES);
    });
}

#[test]
fn a_pending_read_collects_send_completions() {
    on_one_core(|runtime| async move {
        let fixture = Fixture::new(runtime.clone(), u64::MAX, NEVER);
        let (writer, mut reader) = fixture.stalled().await;
        reader.read_exact(&mut vec![0; BYTES as usize]).unwrap();
        // This task never yields, so no sweep can release the buffer.
        let deadline = runtime.now().plus(HANG_TIMEOUT);
        while fixture.charged.get() > 0 {
            assert!(writer.read(&mut [0]).now_or_never().is_none() && runtime.now() < deadline);
        }
    });
}

#[test]
fn a_core_that_stops_does_not_free_a_buffer_in_flight() {
    let arena = Arena::map(1, || {}).unwrap();
    let mut buffer = arena.take(BLOCKS).unwrap();
    buffer.fill(7);
    let buffer = SharedBuffer::from(buffer);
    let reader = on_one_core(move |runtime| {
        let bytes = buffer.bytes();
        async move {
            let (writer, reader) = Fixture::new(runtime, u64::MAX, NEVER).connect().await;
            writer.write_all(&bytes).await.unwrap();
            reader
        }
    });
    overwrite_free_buffers(&arena);
    assert!(read_to_end(reader).unwrap() == [7; BYTES as usize]);
}

/// The limit applies to a whole process, so the test runs itself in a child without privileges.
#[test]
fn sends_are_copied_if_the_kernel_refuses_to_lock_memory() {
    const CHILD: &str = "BASALT_TEST_ZERO_COPY_CHILD";
    const NOBODY: u32 = 65534;
    if std::env::var_os(CHILD).is_some() {
        return on_one_core(|runtime| async move {
            let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
            // SAFETY: `none` is valid.
            assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const none) }, 0);
            assert!(!may_lock(1));
            assert_eq!(Fixture::new(runtime, u64::MAX, NEVER).transfer().await, 0);
        });
    }
    let mut command = Command::new("/proc/self/exe");
    command.arg("sends_are_copied_if_the_kernel_refuses_to_lock_memory").env(CHILD, "1");
    // SAFETY: plain system call.
    if unsafe { libc::geteuid() } == 0 {
        command.uid(NOBODY).gid(NOBODY);
    }
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(output.contains("ok. 1 passed"), "{output}");
}

#[test]
fn completions_may_be_reordered_and_wrap_around() {
    let mut in_flight = InFlight { sends: Vec::new(), next_number: u32::MAX - 1 };
    (0..5).for_each(|_| in_flight.push(Vec::new()));
    in_flight.complete(u32::MAX, 1);
    let left: Vec<u32> = in_flight.sends.iter().map(|(number, _)| *number).collect();
    assert_eq!(left, [u32::MAX - 1, 2]);
}
