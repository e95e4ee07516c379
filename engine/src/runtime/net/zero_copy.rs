//! Sends large [`SharedBuffer`]s with `MSG_ZEROCOPY`, and owns them while the kernel reads them.
//!
//! The kernel numbers a socket's zero-copy sends, and reports on the socket's error queue when it
//! is done with them. That is normally when the peer has acknowledged their bytes.
//!
//! Invariants:
//! - A buffer is released only after all of its sends have completed. A dropped connection
//!   therefore stays open until then, and a core that stops earlier leaks the buffers.
//! - The whole of a held buffer is charged to the memory budget. A send never waits for the budget:
//!   it is copied if the budget or the kernel refuses.
//! - A dropped connection is reset after [`Limits::linger`], which completes its sends. The owner
//!   of an open connection enforces its own timeouts.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;

use super::syscalls;
use crate::buffer::SharedBuffer;
use crate::runtime::CoreRuntime;
use crate::seam::{Clock, Moment, Spawn};

/// Below this length, a copy costs less than pinning pages and reading a completion.
const SEND_BYTES_MIN: usize = 64 << 10;
/// The interval at which completions are read from sockets that no task polls.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The bit of this capability in a capability set.
const CAP_IPC_LOCK: u32 = 14;

thread_local! {
    static CORE: RefCell<Weak<CoreState>> = const { RefCell::new(Weak::new()) };
}

/// A part of a memory budget, which is returned on drop.
pub type Charge = Box<dyn Any>;

/// The resources that the zero-copy sends of one core may hold.
pub struct Limits {
    /// Charges a number of bytes to the memory budget, or refuses.
    pub charge: Box<dyn Fn(u64) -> Option<Charge>>,
    /// Sockets with sends in flight. Each may keep its descriptor after its connection is dropped.
    pub sockets_max: usize,
    /// How long the peer of a dropped connection has to receive the remaining bytes.
    pub linger: Duration,
}

/// Whether the kernel lets this process lock `bytes` of memory. Zero-copy sends count against that
/// limit.
pub fn may_lock(bytes: u64) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let capabilities = capabilities.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    capabilities.is_some_and(|set| set & (1 << CAP_IPC_LOCK) != 0)
        || syscalls::locked_bytes_max() >= bytes
}

/// Turns on zero-copy sends for this core's connections to other hosts.
pub fn enable(runtime: &CoreRuntime, limits: Limits) {
    let core = Rc::new(CoreState {
        runtime: runtime.clone(),
        limits,
        busy: RefCell::default(),
        sweeper: AtomicWaker::new(),
    });
    CORE.set(Rc::downgrade(&core));
    runtime.spawn(async move { core.sweep_forever().await });
}

struct CoreState {
    runtime: CoreRuntime,
    limits: Limits,
    /// Includes every socket with sends in flight, and keeps it open.
    busy: RefCell<Vec<Rc<Socket>>>,
    sweeper: AtomicWaker,
}

impl CoreState {
    /// Adds `socket` to the busy ones. Returns false if there are too many.
    fn admit(&self, socket: &Rc<Socket>) -> bool {
        let mut busy = self.busy.borrow_mut();
        if !socket.is_busy.get() && busy.len() < self.limits.sockets_max {
            socket.is_busy.set(true);
            busy.push(Rc::clone(socket));
            self.sweeper.wake();
        }
        socket.is_busy.get()
    }

    async fn sweep_forever(&self) {
        loop {
            poll_fn(|context| {
                self.sweeper.register(context.waker());
                if self.busy.borrow().is_empty() { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
            self.runtime.sleep(SWEEP_INTERVAL).await;
            let now = self.runtime.now();
            self.busy.borrow_mut().retain(|socket| socket.sweep(now));
        }
    }
}

/// The sending side of a connection that supports zero-copy sends.
pub(super) struct Sender(Rc<Socket>);

impl Sender {
    /// `None` if the kernel does not support zero-copy sends.
    pub(super) fn new(stream: &Rc<socket2::Socket>) -> Option<Self> {
        let descriptor = stream.as_raw_fd();
        syscalls::allow_zero_copy(descriptor).ok()?;
        Some(Self(Rc::new(Socket {
            _stream: Rc::clone(stream),
            descriptor,
            in_flight: RefCell::default(),
            is_busy: Cell::new(false),
            reset_at: Cell::new(None),
        })))
    }

    /// Sends the front of `slices` without waiting, and returns its length.
    pub(super) fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let socket = &self.0;
        let copy = |slices| syscalls::send(socket.descriptor, slices);
        if length(slices) < SEND_BYTES_MIN {
            return copy(slices);
        }
        let Some(core) = CORE.with_borrow(Weak::upgrade) else { return copy(slices) };
        let Some(first) = slices.iter().position(|slice| SharedBuffer::containing(slice).is_some())
        else {
            return copy(slices);
        };
        let (head, rest) = slices.split_at(first);
        let mut in_flight = socket.in_flight.borrow_mut();
        let buffers = in_flight.hold(rest, &core.limits);
        let shared = &rest[..buffers.len()];
        if length(shared) < SEND_BYTES_MIN || !core.admit(socket) {
            return copy(slices);
        }
        // The flag applies to a whole call, and the caller will reuse the memory of its headers.
        if length(head) > 0 {
            return copy(head);
        }
        // SAFETY: `shared` lies within the immutable `buffers`, which `in_flight` holds until the
        // kernel has completed the send.
        match unsafe { syscalls::send_with_flags(socket.descriptor, shared, libc::MSG_ZEROCOPY) } {
            // The limit of locked memory or of the socket's option memory is reached.
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => copy(slices),
            sent => sent.inspect(|_| in_flight.push(buffers)),
        }
    }

    /// Releases the buffers of completed sends. A task must call this when it waits for the socket,
    /// because a socket with unread completions always polls as ready.
    pub(super) fn release_completed(&self) {
        self.0.release_completed();
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if self.0.is_busy.get() {
            // The socket stays open, but the peer must see the end of the stream.
            syscalls::shut_down(self.0.descriptor);
            let core = CORE.with_borrow(Weak::upgrade);
            self.0.reset_at.set(core.map(|core| core.runtime.now().plus(core.limits.linger)));
        }
    }
}

fn length(slices: &[IoSlice<'_>]) -> usize {
    slices.iter().map(|slice| slice.len()).sum()
}

struct Socket {
    /// Keeps the descriptor open.
    _stream: Rc<socket2::Socket>,
    descriptor: RawFd,
    in_flight: RefCell<InFlight>,
    /// Whether it is in [`CoreState::busy`].
    is_busy: Cell<bool>,
    /// Set when the connection is dropped.
    reset_at: Cell<Option<Moment>>,
}

impl Socket {
    fn release_completed(&self) {
        let mut in_flight = self.in_flight.borrow_mut();
        while !in_flight.sends.is_empty()
            && let Some((first, last)) = syscalls::next_completion(self.descriptor)
        {
            in_flight.complete(first, last);
        }
    }

    /// Returns whether the socket is still busy.
    fn sweep(&self, now: Moment) -> bool {
        self.release_completed();
        self.is_busy.set(!self.in_flight.borrow().sends.is_empty());
        if self.is_busy.get() && self.reset_at.get().is_some_and(|at| now >= at) {
            syscalls::reset(self.descriptor);
        }
        self.is_busy.get()
    }
}

/// A buffer that the kernel may be reading.
struct HeldBuffer {
    buffer: SharedBuffer,
    _charge: Charge,
}

/// The sends of a socket that have not completed.
#[derive(Default)]
struct InFlight {
    /// The kernel's number and the buffers of each send.
    sends: Vec<(u32, Vec<Rc<HeldBuffer>>)>,
    next_number: u32,
}

impl InFlight {
    /// The buffer of each of `slices`, up to the first that has none or that the budget refuses.
    /// A buffer is charged once, however many sends use it.
    fn hold(&self, slices: &[IoSlice<'_>], limits: &Limits) -> Vec<Rc<HeldBuffer>> {
        let mut buffers: Vec<Rc<HeldBuffer>> = Vec::new();
        for slice in slices {
            let earlier = self.sends.iter().rev().flat_map(|(_, buffers)| buffers);
            let known = buffers.iter().chain(earlier).find(|held| held.buffer.encloses(slice));
            let held = known.cloned().or_else(|| {
                let buffer = SharedBuffer::containing(slice)?;
                Some(Rc::new(HeldBuffer { _charge: (limits.charge)(buffer.len() as u64)?, buffer }))
            });
            let Some(held) = held else { break };
            buffers.push(held);
        }
        buffers
    }

    fn push(&mut self, buffers: Vec<Rc<HeldBuffer>>) {
        self.sends.push((self.next_number, buffers));
        self.next_number = self.next_number.wrapping_add(1);
    }

    /// Completions may arrive out of order, and their numbers wrap around.
    fn complete(&mut self, first: u32, last: u32) {
        self.sends.retain(|(number, _)| number.wrapping_sub(first) > last.wrapping_sub(first));
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        // Sends remain only if the core stops. The kernel goes on sending from their buffers.
        self.sends.drain(..).for_each(std::mem::forget);
    }
}

#[cfg(test)]
mod tests;
