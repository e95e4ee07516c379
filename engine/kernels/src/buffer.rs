//! Buffers for drive I/O: owned, block-aligned, whole blocks, and `Send`, so that cores pass them
//! by pointer. This module uses `unsafe`.
//!
//! A buffer comes from the heap ([`Buffer::zeroed`]) or from a core's arena ([`Arena::take`], the
//! production path). A core that drops an arena buffer pushes it onto a lock-free list, which the
//! owning core drains at its next allocation. Only the owning core tracks free space ([`slabs`]), so
//! there is no lock or shared counter.
//!
//! An arena stays mapped for the life of the process, because a buffer may outlive its core. The
//! pages of unused slabs are returned to the kernel.

mod shared;
mod slabs;

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Poll, Waker};

use crate::units::{BLOCK_BYTES, BlockCount};
use slabs::{SLAB_BLOCKS, Slabs};

pub use shared::SharedBuffer;

/// The size of a transparent huge page, where base pages have 4 KiB.
pub const HUGE_PAGE_BYTES: usize = 2 << 20;
// A slab encloses a whole huge page, which releasing it relies on.
const _: () = assert!(SLAB_BLOCKS as usize * BLOCK_BYTES >= 2 * HUGE_PAGE_BYTES);
/// Ends the list of returned buffers. No arena has a block of this number.
const NO_BLOCK: u32 = u32::MAX;

thread_local! {
    /// The arena of the core that runs on this thread.
    static HOME: RefCell<Option<Arena>> = const { RefCell::new(None) };
}

/// An owned run of whole, aligned blocks of memory.
pub struct Buffer {
    start: NonNull<u8>,
    length_bytes: usize,
    /// Where the memory goes back to; `None` for the heap.
    home: Option<&'static Region>,
}

// SAFETY: a `Buffer` is the only owner of its memory; nothing in it is tied to a thread, and a
// `Region` is `Sync`.
unsafe impl Send for Buffer {}
// SAFETY: `&Buffer` gives out nothing but `&[u8]`.
unsafe impl Sync for Buffer {}

impl Buffer {
    /// A buffer of `count` blocks from the heap, all zero.
    pub fn zeroed(count: BlockCount) -> Self {
        let length_bytes = usize::try_from(count.bytes()).expect("a buffer fits memory");
        assert!(length_bytes > 0, "a buffer has at least one block");
        let layout = Self::heap_layout(length_bytes);
        // SAFETY: the layout has a size above zero.
        let start = unsafe { alloc_zeroed(layout) };
        let Some(start) = NonNull::new(start) else { handle_alloc_error(layout) };
        Self { start, length_bytes, home: None }
    }

    /// A buffer of `count` blocks with **arbitrary content**, as [`Arena::take`]: from the calling
    /// core's arena, or from the heap if there is no arena or it is full.
    #[inline]
    pub fn unwritten(count: BlockCount) -> Self {
        let home = HOME.with_borrow(|home| home.as_ref()?.take(count));
        home.unwrap_or_else(|| Self::zeroed(count))
    }

    #[inline]
    pub fn length_blocks(&self) -> BlockCount {
        BlockCount((self.length_bytes / BLOCK_BYTES) as u64)
    }

    fn heap_layout(length_bytes: usize) -> Layout {
        Layout::from_size_align(length_bytes, BLOCK_BYTES).expect("a valid layout")
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        match self.home {
            Some(region) => region.give_back(self.start),
            // SAFETY: `start` came from `alloc_zeroed` with this very layout.
            None => unsafe { dealloc(self.start.as_ptr(), Self::heap_layout(self.length_bytes)) },
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: `start` is valid for `length_bytes` initialised bytes for as long as `self` lives.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.length_bytes) }
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` is the only way to the memory.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.length_bytes) }
    }
}

impl AsRef<[u8]> for Buffer {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl std::fmt::Debug for Buffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Buffer({} blocks)", self.length_blocks().0)
    }
}

/// An arena's memory and the list through which any core returns buffers.
struct Region {
    start: NonNull<u8>,
    length_bytes: usize,
    /// The first block of the buffer that was returned last, unless the home core has seen it. Each
    /// returned buffer starts with the first block of the previous one, so the list needs no memory.
    returned: AtomicU32,
    /// Whether a task on the home core is waiting for a buffer.
    waiting: AtomicBool,
    /// Makes the home core call [`Arena::wake_waiting`].
    wake_home: Box<dyn Fn() + Send + Sync>,
}

// SAFETY: the mapping lives for ever and is touched through `Buffer`s only, each of which owns its
// part; every other field is `Sync`.
unsafe impl Sync for Region {}
// SAFETY: as above; nothing is tied to the thread that mapped it.
unsafe impl Send for Region {}

impl Region {
    fn map(slab_count: u32, wake_home: Box<dyn Fn() + Send + Sync>) -> io::Result<&'static Self> {
        let block_count = slab_count as usize * SLAB_BLOCKS as usize;
        let length_bytes = block_count * BLOCK_BYTES;
        // SAFETY: a fresh anonymous mapping at an address of the kernel's choice.
        let start = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                length_bytes,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
                -1,
                0,
            )
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the range was mapped above. Huge pages are only a hint, so the result is ignored.
        unsafe { libc::madvise(start, length_bytes, libc::MADV_HUGEPAGE) };
        Ok(Box::leak(Box::new(Self {
            start: NonNull::new(start.cast()).expect("a mapping is not at address zero"),
            length_bytes,
            returned: AtomicU32::new(NO_BLOCK),
            waiting: AtomicBool::new(false),
            wake_home,
        })))
    }

    fn give_back(&self, start: NonNull<u8>) {
        let offset_bytes = start.as_ptr() as usize - self.start.as_ptr() as usize;
        let first_block = u32::try_from(offset_bytes / BLOCK_BYTES).expect("a block of the arena");
        // The home core takes only the whole list, so a head that was reused meanwhile does no harm.
        let _previous = self.returned.try_update(Ordering::SeqCst, Ordering::Relaxed, |previous| {
            // SAFETY: the buffer is aligned, and this thread owns it until the update succeeds.
            unsafe { start.cast::<u32>().write(previous) };
            Some(first_block)
        });
        // The push comes before the look at `waiting`, and a waiter sets `waiting` before its last
        // look at the list; both are sequentially consistent, so one of the two sees the other.
        if self.waiting.load(Ordering::SeqCst) && self.waiting.swap(false, Ordering::SeqCst) {
            (self.wake_home)();
        }
    }

    /// Empties the list of returned buffers, and passes the first block of each to `free`.
    fn drain_returned(&self, mut free: impl FnMut(u32)) {
        if self.returned.load(Ordering::SeqCst) == NO_BLOCK {
            return;
        }
        let mut next = self.returned.swap(NO_BLOCK, Ordering::SeqCst);
        while next != NO_BLOCK {
            let (first_block, offset_bytes) = (next, next as usize * BLOCK_BYTES);
            assert!(offset_bytes < self.length_bytes, "a returned buffer is in the arena");
            // SAFETY: the block is within the mapping, and belongs to the list that was taken above.
            next = unsafe { self.start.add(offset_bytes).cast::<u32>().read() };
            free(first_block);
        }
    }
}

/// The buffers of one core. A clone is the same arena; it stays on its core, its buffers do not.
#[derive(Clone)]
pub struct Arena {
    inner: Rc<ArenaInner>,
}

struct ArenaInner {
    region: &'static Region,
    slabs: RefCell<Slabs>,
    line: RefCell<BufferWaitQueue>,
}

/// The FIFO queue of tasks waiting for a buffer.
#[derive(Default)]
struct BufferWaitQueue {
    waiting: VecDeque<(u64, Waker)>,
    next_ticket: u64,
}

impl Arena {
    /// The largest buffer an arena can lend.
    pub const BUFFER_MAX: BlockCount = BlockCount(SLAB_BLOCKS as u64);

    /// Maps an arena of about `bytes` bytes (whole slabs, at least one). `wake_home` is called on
    /// any core when a buffer is returned while a task waits for one; it must make the home core
    /// call [`Self::wake_waiting`].
    pub fn map(bytes: u64, wake_home: impl Fn() + Send + Sync + 'static) -> io::Result<Self> {
        let slab_bytes = u64::from(SLAB_BLOCKS) * BLOCK_BYTES as u64;
        let slab_count = (bytes / slab_bytes).max(1);
        let slab_count = u32::try_from(slab_count)
            .ok()
            .filter(|count| count.checked_mul(SLAB_BLOCKS).is_some())
            .ok_or_else(|| io::Error::other("an arena has fewer than 2^32 blocks"))?;
        let region = Region::map(slab_count, Box::new(wake_home))?;
        Ok(Self {
            inner: Rc::new(ArenaInner {
                region,
                slabs: RefCell::new(Slabs::new(slab_count)),
                line: RefCell::default(),
            }),
        })
    }

    /// Makes this the arena that [`Buffer::unwritten`] takes from on this thread.
    #[inline]
    pub fn serve_this_thread(&self) {
        HOME.set(Some(self.clone()));
    }

    /// A buffer of `count` blocks, or `None` when the arena has no room or other tasks are waiting.
    ///
    /// **The content is arbitrary** (initialised memory, usually of an earlier buffer): the caller
    /// must overwrite all of it before storing or sending it.
    pub fn take(&self, count: BlockCount) -> Option<Buffer> {
        if !self.inner.line.borrow().waiting.is_empty() {
            return None;
        }
        self.take_out_of_line(count)
    }

    /// As [`Self::take`], but waits in a FIFO queue until there is space.
    pub async fn take_or_wait(&self, count: BlockCount) -> Buffer {
        assert!(count <= Self::BUFFER_MAX, "no arena ever lends {count:?}");
        if let Some(buffer) = self.take(count) {
            return buffer;
        }
        let mut place = BufferWaiter { arena: self, ticket: None };
        poll_fn(|context| {
            place.stand(context.waker());
            if !place.is_first() {
                return Poll::Pending;
            }
            // First try, announce, try again: a buffer that came back in between is not missed.
            let mut buffer = self.take_out_of_line(count);
            if buffer.is_none() {
                self.inner.region.waiting.store(true, Ordering::SeqCst);
                buffer = self.take_out_of_line(count);
            }
            buffer.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Wakes the first waiter. Called on the owning core after `wake_home`.
    pub fn wake_waiting(&self) {
        let line = self.inner.line.borrow();
        if let Some((_, waker)) = line.waiting.front() {
            waker.wake_by_ref();
        }
    }

    /// Allocated blocks, rounded up to their size classes.
    #[inline]
    pub fn lent(&self) -> BlockCount {
        self.take_in_returned();
        self.inner.slabs.borrow().taken()
    }

    #[inline]
    pub fn capacity(&self) -> BlockCount {
        BlockCount((self.inner.region.length_bytes / BLOCK_BYTES) as u64)
    }

    /// Ends an interval. Slabs that were empty throughout it count as unused.
    #[inline]
    pub fn end_interval(&self) {
        self.take_in_returned();
        self.inner.slabs.borrow_mut().end_interval();
    }

    /// Returns the memory of one unused slab to the kernel. Returns false if there is none.
    pub fn release_slab(&self) -> bool {
        let Some(empty) = self.inner.slabs.borrow_mut().release() else { return false };
        let region = self.inner.region;
        let start = region.start.addr().get();
        let [mut from, mut until] =
            [empty.start, empty.end].map(|slab| (slab * SLAB_BLOCKS) as usize * BLOCK_BYTES);
        // A huge page that reaches into another slab stays whole, and is released with that slab.
        if from > 0 {
            from = (start + from).next_multiple_of(HUGE_PAGE_BYTES) - start;
        }
        if until < region.length_bytes {
            until -= (start + until) % HUGE_PAGE_BYTES;
        }
        // SAFETY: the range is within empty slabs of the mapping. It reads as zeros afterwards, or
        // stays as it is.
        unsafe {
            libc::madvise(region.start.add(from).as_ptr().cast(), until - from, libc::MADV_DONTNEED)
        };
        true
    }

    fn take_in_returned(&self) {
        let mut slabs = self.inner.slabs.borrow_mut();
        self.inner.region.drain_returned(|first_block| slabs.give_back(first_block));
    }

    fn take_out_of_line(&self, count: BlockCount) -> Option<Buffer> {
        assert!(count.0 > 0, "a buffer has at least one block");
        self.take_in_returned();
        let blocks = u32::try_from(count.0).ok()?;
        let first_block = self.inner.slabs.borrow_mut().take(blocks)?;
        let region = self.inner.region;
        let length_bytes = blocks as usize * BLOCK_BYTES;
        let offset_bytes = first_block as usize * BLOCK_BYTES;
        assert!(offset_bytes + length_bytes <= region.length_bytes, "a place is in the arena");
        // SAFETY: the offset is within the mapping (asserted above).
        let start = unsafe { region.start.add(offset_bytes) };
        Some(Buffer { start, length_bytes, home: Some(region) })
    }
}

/// A position in the wait queue, released on drop.
struct BufferWaiter<'a> {
    arena: &'a Arena,
    ticket: Option<u64>,
}

impl BufferWaiter<'_> {
    fn stand(&mut self, waker: &Waker) {
        let mut line = self.arena.inner.line.borrow_mut();
        match self.ticket {
            None => {
                let ticket = line.next_ticket;
                line.next_ticket += 1;
                line.waiting.push_back((ticket, waker.clone()));
                self.ticket = Some(ticket);
            }
            Some(ticket) => {
                let place = line.waiting.iter_mut().find(|(other, _)| *other == ticket);
                place.expect("who waits stands in line").1.clone_from(waker);
            }
        }
    }

    fn is_first(&self) -> bool {
        let line = self.arena.inner.line.borrow();
        line.waiting.front().map(|(ticket, _)| *ticket) == self.ticket
    }
}

impl Drop for BufferWaiter<'_> {
    fn drop(&mut self) {
        self.arena.inner.line.borrow_mut().waiting.retain(|(other, _)| Some(*other) != self.ticket);
        // There may be space for the next waiter, and no other event would wake it.
        self.arena.wake_waiting();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;

    fn arena(slabs: u64) -> Arena {
        Arena::map(slabs * u64::from(SLAB_BLOCKS) * 4096, || {}).expect("memory")
    }

    fn end_intervals(arena: &Arena, count: usize) {
        for _ in 0..count {
            arena.end_interval();
            while arena.release_slab() {}
        }
    }

    #[test]
    fn an_arena_releases_the_slabs_that_were_empty_for_an_interval_and_nothing_else() {
        let arena = arena(5);
        let take = || arena.take(Arena::BUFFER_MAX).expect("room");
        let mut buffers = [(); 5].map(|()| take());
        buffers.iter_mut().for_each(|buffer| buffer.fill(7));
        let kept = buffers.into_iter().nth(2).expect("there are five");
        let last_byte = |buffer: &Buffer| buffer[buffer.len() - 1];
        for (intervals, expected) in [(1, 7), (1, 7), (2, 0)] {
            end_intervals(&arena, intervals);
            let [first, _, _, last] = [(); 4].map(|()| take());
            assert_eq!([last_byte(&first), last_byte(&last)], [expected; 2]);
        }
        assert!(kept.iter().all(|byte| *byte == 7));
        drop(kept);
        end_intervals(&arena, 2);
        let all = [(); 5].map(|()| take());
        assert!(all.iter().all(|buffer| buffer.iter().all(|byte| *byte == 0)));
    }

    #[test]
    fn buffers_that_several_threads_return_are_lent_again_exactly_once() {
        let arena = arena(1);
        std::thread::scope(|scope| {
            let threads = [(); 3].map(|()| {
                let (sender, buffers) = std::sync::mpsc::channel::<(Buffer, u8)>();
                scope.spawn(move || {
                    for (buffer, mark) in buffers {
                        assert!(buffer.iter().all(|byte| *byte == mark));
                    }
                });
                sender
            });
            let buffers = std::iter::repeat_with(|| arena.take(BlockCount(1))).flatten();
            for (number, mut buffer) in (0..20_000).zip(buffers) {
                buffer.fill(number as u8);
                threads[number % 3].send((buffer, number as u8)).expect("the thread runs");
            }
        });
        assert_eq!(arena.lent(), BlockCount(0));
    }

    #[test]
    fn heap_buffers_are_zero_and_aligned() {
        let mut buffer = Buffer::zeroed(BlockCount(3));
        assert_eq!(buffer.len(), 3 * BLOCK_BYTES);
        assert_eq!(buffer.as_ptr() as usize % BLOCK_BYTES, 0);
        assert!(buffer.iter().all(|&byte| byte == 0));
        buffer[5] = 7;
        assert_eq!(buffer[5], 7);
    }

    #[test]
    fn arena_buffers_are_aligned_do_not_overlap_and_return_when_dropped() {
        let arena = arena(1);
        let mut first = arena.take(BlockCount(257)).expect("room");
        let mut second = arena.take(BlockCount(257)).expect("room");
        assert_eq!(first.as_ptr() as usize % BLOCK_BYTES, 0);
        first.fill(1);
        second.fill(2);
        assert!(first.iter().all(|&byte| byte == 1));
        assert_eq!(arena.lent(), BlockCount(514));
        std::thread::scope(|scope| {
            scope.spawn(move || drop((first, second)));
        });
        assert_eq!(arena.lent(), BlockCount(0));
    }

    #[test]
    fn waiters_are_served_in_order_when_another_thread_frees_a_buffer() {
        let rings = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&rings);
        let arena = Arena::map(1, move || {
            counted.fetch_add(1, Ordering::Relaxed);
        })
        .expect("memory");
        let whole = arena.take(Arena::BUFFER_MAX).expect("room");
        let mut large = Box::pin(arena.take_or_wait(Arena::BUFFER_MAX));
        let mut small = Box::pin(arena.take_or_wait(BlockCount(1)));
        assert!((&mut large).now_or_never().is_none());
        assert!((&mut small).now_or_never().is_none());
        std::thread::scope(|scope| {
            scope.spawn(move || drop(whole));
        });
        assert_eq!(rings.load(Ordering::Relaxed), 1);
        assert!(arena.take(BlockCount(1)).is_none(), "nobody passes those who wait");
        assert!((&mut small).now_or_never().is_none(), "the small one stands behind");
        let whole = (&mut large).now_or_never().expect("room came back");
        assert!((&mut small).now_or_never().is_none());
        drop(whole);
        assert_eq!(rings.load(Ordering::Relaxed), 2);
        assert_eq!((&mut small).now_or_never().expect("room").len(), BLOCK_BYTES);
    }

    #[test]
    fn a_cancelled_waiter_does_not_block_the_next() {
        let arena = arena(1);
        let whole = arena.take(Arena::BUFFER_MAX).expect("room");
        let mut first = Box::pin(arena.take_or_wait(Arena::BUFFER_MAX));
        let mut second = Box::pin(arena.take_or_wait(BlockCount(2)));
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        drop(whole);
        assert_eq!((&mut second).now_or_never().expect("room").length_blocks(), BlockCount(2));
    }
}
