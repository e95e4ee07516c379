//! The traits that abstract the machine: storage, clock, randomness, spawning and blocking calls.
//! `runtime` implements them with io_uring or epoll, and `sim` with one thread, virtual time and
//! a seed.
//!
//! Dispatch is static. Nothing is `Send`, because nothing leaves its core. The mailbox trait is in
//! the `net` crate, which defines its messages.
//!
//! Dropping the future of a storage operation does not cancel it: the backend owns the buffer until
//! the device is done with it.

use std::future::Future;
use std::io;
use std::time::Duration;

use crate::buffer::{Buffer, SharedBuffer};
use crate::error::Result;
use crate::format::Extent;
use crate::node_clock::Times;
use crate::timeout::Timeout;
use crate::units::{BlockCount, BlockIndex};

/// Nanoseconds of a clock that never goes back, from an arbitrary start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Moment(pub u64);

impl Moment {
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Milliseconds since 1970. Consensus never reads it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct WallMs(pub u64);

pub trait Clock {
    fn now(&self) -> Moment;
    fn times(&self) -> Times;

    /// The time with which objects are dated and requests are checked.
    fn wall(&self) -> WallMs {
        self.times().wall
    }

    /// The latest time that is known to have been reached, and 1970 while none is. Every decision
    /// that destroys something because a date has passed uses this time.
    fn confirmed_wall(&self) -> WallMs {
        self.times().confirmed
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Runs `work` for at most `limit` from this call, and gives `None` if it has not finished by
    /// then. Pass a reference to work that must continue afterwards.
    fn timeout<F: Future>(
        &self,
        limit: Duration,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> {
        Timeout { work, sleep: self.sleep(limit) }
    }

    /// Resolves when the core has nothing else to do, or after a short time at the latest. Where
    /// work takes no time, it resolves at once.
    fn idle_point(&self) -> impl Future<Output = ()> {
        std::future::ready(())
    }
}

pub trait Random {
    fn random_u64(&self) -> u64;
    fn random_u128(&self) -> u128 {
        u128::from(self.random_u64()) << 64 | u128::from(self.random_u64())
    }
    /// Cryptographically secure bytes, which no other output predicts.
    fn random_secret(&self) -> [u8; 32];
}

pub trait Spawn {
    /// Runs `task` on this core to its end. A panic in it is caught and reported by the backend.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Whether a panic in a drive's code only takes that drive offline. In a test it has to fail the test.
    fn contains_panics(&self) -> bool {
        false
    }
}

pub trait SpawnBlocking {
    /// Runs blocking or CPU-heavy `work` off the core. Each call starts a thread, so use it rarely.
    fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>>;

    /// Like [`Self::spawn_blocking`], but on another CPU if there is one. For milliseconds of
    /// computation while this core has other work.
    fn spawn_compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        self.spawn_blocking(work)
    }
}

/// A core's services, as the layers above use them.
pub trait Runtime: Clock + Random + Spawn + SpawnBlocking + Clone + 'static {}
impl<T: Clock + Random + Spawn + SpawnBlocking + Clone + 'static> Runtime for T {}

/// When a write counts as complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteSync {
    /// When the device has received it; durable after the next [`Storage::flush`] that begins later.
    Cached,
    /// When it is durable by itself (a FUA write). Says nothing about earlier writes.
    Durable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Geometry {
    /// Blocks that exist now and may be read and written.
    pub length: BlockCount,
    /// Blocks that [`Storage::grow`] can reach, as of the last [`Storage::free`].
    pub length_max: BlockCount,
    /// The part of `length` that has no space reserved, as of the last [`Storage::free`].
    pub unreserved: BlockCount,
    /// Whether [`Storage::discard`] does anything.
    pub discards: bool,
}

/// One drive's bytes, addressed in blocks. No order holds between two operations in flight; a
/// flush covers the writes that completed before it was called.
pub trait Storage: 'static {
    fn geometry(&self) -> Geometry;

    /// The greatest length that the storage has as one file. Growth beyond it makes further files.
    fn first_file_max(&self) -> BlockCount {
        BlockCount(u64::MAX)
    }

    /// A number that stays the same across restarts, and differs for a copy of the storage. 0 if unknown.
    fn instance(&self) -> u64 {
        0
    }

    /// Whether another program may have replaced the content of this instance since its last use.
    fn may_be_overwritten(&self) -> bool {
        false
    }

    /// Fills `buffer` from the blocks at `at`. The content is undefined after an error. Reading
    /// past the end is an error.
    fn read(&self, at: BlockIndex, buffer: Buffer) -> impl Future<Output = (Buffer, Result<()>)>;

    /// Writes all of `buffer` to the blocks at `at`.
    fn write(
        &self,
        at: BlockIndex,
        buffer: impl Into<SharedBuffer>,
        sync: WriteSync,
    ) -> impl Future<Output = Result<()>>;

    fn flush(&self) -> impl Future<Output = Result<()>>;

    /// Extends the storage to `length` blocks, durable before it resolves. They are reserved too,
    /// if the file system can do that.
    fn grow(&self, length: BlockCount) -> impl Future<Output = Result<()>>;

    /// Discards the blocks. Their content is undefined from the call on, even after an error. They
    /// must not be written until the future resolves.
    fn discard(&self, at: BlockIndex, length: BlockCount) -> impl Future<Output = Result<()>>;

    /// Whether [`Self::unreserve`] is supported. Such a storage does not discard.
    fn is_sparse(&self) -> bool {
        false
    }

    /// Like [`Self::discard`], and gives the blocks' space back to the file system. A later write to
    /// them fails if the file system is full.
    fn unreserve(&self, _range: Extent) -> impl Future<Output = Result<()>> {
        std::future::ready(Ok(()))
    }

    /// Reserves space for the blocks, without changing their content.
    fn reserve(&self, _range: Extent) -> impl Future<Output = Result<()>> {
        std::future::ready(Ok(()))
    }

    /// The ranges that have no space reserved.
    fn unreserved(&self) -> impl Future<Output = Result<Vec<Extent>>> {
        std::future::ready(Ok(Vec::new()))
    }

    /// The space that a second drive in the same directory takes, as of the last [`Self::free`]. Either
    /// drive may grow into all that is free. `None` if the storage shares its space with no such drive.
    fn twin_blocks(&self) -> Option<BlockCount> {
        None
    }

    /// Checks that the drive's path still leads to this storage: fails when the directory was
    /// renamed, deleted or replaced.
    fn probe(&self) -> impl Future<Output = Result<()>>;

    /// Abandons the storage: new and queued operations fail and release their buffers. Operations
    /// already submitted to the device may still complete.
    fn give_up(&self) {}

    /// Blocks that growth and reservations can still get, as the machine sees it now.
    fn free(&self) -> impl Future<Output = Result<BlockCount>>;
}
