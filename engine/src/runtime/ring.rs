//! The core's table of one drive's queued and in-flight operations, and of the memory that the
//! kernel uses for them. The drive's own [`threads`] make every call that could block the core.
//! Only the first attempt at a read may be one of the [`core_reads`].
//!
//! Invariants
//! - Memory that the kernel may touch (a buffer, a path, a result structure) belongs to the
//!   operation's slot in the table from the submission to the completion. Dropping the future only
//!   marks the slot as abandoned; the operation runs to its end and the slot is freed then.
//! - A slot has at most one submission in flight, so its number names it without a generation.
//! - A short transfer is continued here and not by the caller, so that it happens even if the
//!   future was dropped. It continues at the last whole block.
//! - At most [`TRANSFERS_MAX`] transfers are in flight, so that a flush finds room; the others are
//!   queued. Those are bounded by memory: each owns a buffer.
//! - A ring with operations in flight stays alive and keeps the file open and locked. The drive
//!   therefore cannot be reopened, here or in another process, while an old write may still land.

mod call;
mod core_reads;
mod device_queue;
mod operation;
mod submitter;
mod threads;
mod workers;

use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::fs::File;
use std::future::{Future, poll_fn};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{io, thread};

use super::backend::Backend;
use super::blocking::on_thread;
use super::doorbell::{Doorbell, DoorbellWaiters};
use super::reactor::Reactor;
use call::Call;
use core_reads::CoreReads;
use device_queue::DeviceQueue;
use operation::{Slot, Step, length_u32};
use threads::{AT_ONCE_MAX, DriveThreads, PendingWakeups};

pub(super) use operation::{Finished, Operation};

/// Transfers of a drive in flight at a time.
const TRANSFERS_MAX: usize = 128;
/// For how long nothing may end before a core that ends leaves the operations in flight, and their
/// memory, to the kernel for ever.
const RING_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const RING_CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// An open file and its operations.
pub(super) struct Ring {
    /// Open for as long as its threads run.
    file: RawFd,
    table: RefCell<Table>,
}

struct Table {
    threads: DriveThreads,
    /// `None` if only the threads may read.
    device: Option<CoreAccess>,
    wakeups: Rc<PendingWakeups>,
    slots: Vec<Option<Slot>>,
    free: Vec<u32>,
    /// Operations that are to be handed over.
    backlog: VecDeque<u32>,
    in_flight: usize,
    /// Transfers in the backlog or in flight, and those that wait for their place.
    transfers: usize,
    line: VecDeque<u32>,
    closed: bool,
    /// Operations begun so far.
    begun: u64,
    #[cfg(test)]
    thread_calls: u64,
    /// Tasks that look again when an operation ends.
    watching: Vec<Waker>,
    /// The ring of this table while operations are in flight.
    kept: Option<Rc<Ring>>,
    /// To be woken at the end of a turn.
    woken: Vec<Waker>,
}

/// What the core needs to read a file itself.
struct CoreAccess {
    queue: DeviceQueue,
    reads: Rc<CoreReads>,
    ring: Weak<Ring>,
    file: RawFd,
    /// The kernel has refused such a read for good.
    is_unsupported: bool,
}

impl Ring {
    /// Opens a file by `open`, on the thread that will do all with it; `facts` is what else the caller
    /// wants to know from there.
    pub(super) async fn open<T, E>(
        rings: &Rings,
        waiters: &DoorbellWaiters,
        name: String,
        open: impl FnOnce() -> Result<(File, T), E> + Send + 'static,
    ) -> io::Result<Result<(Rc<Self>, T), E>>
    where
        T: Send + 'static,
        E: Send + 'static,
    {
        let (backend, home) = (rings.backend, waiters.doorbell());
        let opened = on_thread(waiters, name, move |report| {
            let (file, facts) = match open() {
                Ok(opened) => opened,
                Err(error) => return drop(report.send(Ok(Err(error)))),
            };
            let descriptor = file.as_raw_fd();
            let queue = (backend == Backend::IoUring).then(|| DeviceQueue::of(&file)).flatten();
            let (threads, serve) = match DriveThreads::new(backend, file, home) {
                Ok(made) => made,
                Err(error) => return drop(report.send(Err(error))),
            };
            // Where nobody waits any more, the handle is dropped and this thread ends.
            drop(report.send(Ok(Ok((threads, descriptor, queue, facts)))));
            serve();
        });
        Ok(opened.await??.map(|(threads, file, queue, facts)| {
            let ring = Rc::new(Self {
                file,
                table: RefCell::new(Table::new(threads, Rc::clone(&rings.wakeups))),
            });
            rings.all.borrow_mut().push(Rc::downgrade(&ring));
            if let Some(queue) = queue {
                ring.allow_core_reads(rings, queue);
            }
            (ring, facts)
        }))
    }

    fn allow_core_reads(self: &Rc<Self>, rings: &Rings, queue: DeviceQueue) {
        let (reads, ring, file) = (Rc::clone(&rings.reads), Rc::downgrade(self), self.file);
        let access = CoreAccess { queue, reads, ring, file, is_unsupported: false };
        self.table.borrow_mut().device = Some(access);
    }

    /// Has the core read any file, while fewer than `depth / 2` operations are in flight. Returns
    /// whether the backend can.
    #[cfg(test)]
    pub(super) fn force_core_reads(self: &Rc<Self>, rings: &Rings, depth: u32) -> bool {
        let queue = DeviceQueue::with_limits(depth, 1 << 20);
        (rings.backend == Backend::IoUring).then(|| self.allow_core_reads(rings, queue)).is_some()
    }

    /// The calls that went to the drive's threads so far.
    #[cfg(test)]
    pub(super) fn thread_calls(&self) -> u64 {
        self.table.borrow().thread_calls
    }

    /// The descriptor of the file, for as long as the ring is held.
    pub(super) fn file(&self) -> RawFd {
        self.file
    }

    /// Begins `operation`; it runs to its end whether or not the future is kept.
    pub(super) fn begin(self: &Rc<Self>, operation: Operation) -> Pending {
        let mut table = self.table.borrow_mut();
        let id = table.begin(operation);
        if table.in_flight > 0 && table.kept.is_none() {
            table.kept = Some(Rc::clone(self));
        }
        Pending { ring: Rc::clone(self), id }
    }

    /// Waits for the operation that has been under way for longest, if there is any.
    pub(super) async fn progress(&self) {
        let Some(awaited) = self.table.borrow().oldest() else { return };
        poll_fn(|context| {
            let mut table = self.table.borrow_mut();
            if table.oldest() != Some(awaited) {
                return Poll::Ready(());
            }
            let waker = context.waker();
            if !table.watching.iter().any(|known| known.will_wake(waker)) {
                table.watching.push(waker.clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Operations that are not at their end.
    #[cfg(test)]
    pub(super) fn unfinished(&self) -> usize {
        let table = self.table.borrow();
        table.slots.iter().flatten().filter(|slot| slot.result.is_none()).count()
    }

    /// Has `take_results` end operations, begins those that waited for them, and wakes their tasks.
    fn update(&self, take_results: impl FnOnce(&mut Table)) {
        let mut table = self.table.borrow_mut();
        take_results(&mut table);
        table.hand_over();
        let kept = if table.in_flight == 0 { table.kept.take() } else { None };
        wake(table);
        drop(kept);
    }

    /// Whatever is begun from now on fails.
    fn close(&self) {
        self.table.borrow_mut().closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.table.borrow().closed
    }

    /// As [`Self::close`]; and what waits in line fails now.
    pub(super) fn give_up(&self) {
        let mut table = self.table.borrow_mut();
        table.closed = true;
        let waiting = std::mem::take(&mut table.line);
        for id in waiting {
            table.answer(id, Err(libc::ESHUTDOWN));
        }
        wake(table);
    }

    fn in_flight(&self) -> usize {
        self.table.borrow().in_flight
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        assert_eq!(self.in_flight(), 0, "a ring with operations in flight keeps itself");
        // The thread closes the file in a moment. Who opens it next need not wait for that.
        // SAFETY: plain system call on a descriptor that is open.
        unsafe { libc::flock(self.file, libc::LOCK_UN) };
    }
}

/// Wakes those whose operations ended, who may begin others at once.
fn wake(mut table: RefMut<'_, Table>) {
    if table.woken.is_empty() {
        return;
    }
    let woken = std::mem::take(&mut table.woken);
    drop(table);
    woken.into_iter().for_each(Waker::wake);
}

/// The rings of a core that are still there.
pub(super) struct Rings {
    backend: Backend,
    all: RefCell<Vec<Weak<Ring>>>,
    wakeups: Rc<PendingWakeups>,
    reads: Rc<CoreReads>,
}

impl Rings {
    pub(super) fn new(backend: Backend, reactor: Rc<Reactor>) -> Self {
        let reads = Rc::new(CoreReads::new(reactor));
        Self { backend, all: RefCell::default(), wakeups: Rc::default(), reads }
    }

    /// Submits the core's own reads now, instead of with the next poll of the reactor.
    pub(super) fn submit_core_reads(&self) {
        self.reads.submit();
    }

    /// Ends the core's own reads whose results the reactor has collected.
    pub(super) fn end_core_reads(&self) {
        self.reads.deliver();
    }

    /// Wakes the sleeping threads of the drives that were given operations.
    pub(super) fn wake_threads(&self) {
        self.wakeups.wake();
    }

    /// Takes in what was answered to any of them.
    pub(super) fn turn(&self) {
        let mut index = 0;
        // The list may grow while tasks are woken.
        while let Some(ring) = { self.all.borrow().get(index).cloned() } {
            let Some(ring) = ring.upgrade() else {
                self.all.borrow_mut().swap_remove(index);
                continue;
            };
            ring.update(Table::take_thread_results);
            index += 1;
        }
    }

    /// Blocks a core that has no tasks left until the operations in flight have ended. Whatever is
    /// begun later fails.
    pub(super) fn close(&self, doorbell: &Doorbell) {
        let rings: Vec<Rc<Ring>> = self.all.borrow().iter().filter_map(Weak::upgrade).collect();
        rings.iter().for_each(|ring| ring.close());
        let in_flight = || rings.iter().map(|ring| ring.in_flight()).sum::<usize>();
        let (mut left, mut silent) = (in_flight(), Duration::ZERO);
        while left > 0 && silent < RING_CLOSE_TIMEOUT {
            self.wake_threads();
            thread::sleep(RING_CLOSE_POLL_INTERVAL);
            doorbell.beat();
            self.reads.poll();
            self.turn();
            let before = std::mem::replace(&mut left, in_flight());
            silent =
                if left == before { silent + RING_CLOSE_POLL_INTERVAL } else { Duration::ZERO };
        }
        if left > 0 {
            tracing::error!(
                left,
                "drive operations did not complete at shutdown; their buffers are leaked"
            );
        }
    }
}

impl Table {
    fn new(threads: DriveThreads, wakeups: Rc<PendingWakeups>) -> Self {
        Self {
            threads,
            device: None,
            wakeups,
            slots: Vec::new(),
            free: Vec::new(),
            backlog: VecDeque::new(),
            in_flight: 0,
            transfers: 0,
            line: VecDeque::new(),
            closed: false,
            begun: 0,
            #[cfg(test)]
            thread_calls: 0,
            watching: Vec::new(),
            kept: None,
            woken: Vec::new(),
        }
    }

    fn begin(&mut self, operation: Operation) -> u32 {
        let transfer = operation.is_transfer();
        self.begun += 1;
        let id = self.insert(Slot::new(operation, self.begun));
        if self.closed {
            self.slot(id).result = Some(Err(libc::ESHUTDOWN));
        } else if transfer && self.transfers >= TRANSFERS_MAX {
            self.line.push_back(id);
        } else {
            self.transfers += usize::from(transfer);
            self.backlog.push_back(id);
            self.hand_over();
        }
        id
    }

    /// The number of the oldest operation that has not ended.
    fn oldest(&self) -> Option<u64> {
        let unfinished = self.slots.iter().flatten().filter(|slot| slot.result.is_none());
        unfinished.map(|slot| slot.number).min()
    }

    fn insert(&mut self, slot: Slot) -> u32 {
        if let Some(id) = self.free.pop() {
            self.slots[id as usize] = Some(slot);
            return id;
        }
        self.slots.push(Some(slot));
        length_u32(self.slots.len() - 1)
    }

    fn slot(&mut self, id: u32) -> &mut Slot {
        self.slots[id as usize].as_mut().expect("the slot of a known operation")
    }

    fn remove(&mut self, id: u32) -> Slot {
        self.free.push(id);
        self.slots[id as usize].take().expect("the slot of a known operation")
    }

    fn hand_over(&mut self) {
        while self.in_flight < AT_ONCE_MAX {
            let Some(id) = self.backlog.pop_front() else { return };
            let slot = self.slots[id as usize].as_mut().expect("the slot of a known operation");
            let call = slot.call();
            self.in_flight += 1;
            let access = self.device.as_ref().filter(|it| it.queue.begin(slot.length_bytes()));
            let access = access.filter(|it| slot.is_first_attempt() && !it.is_unsupported);
            // SAFETY: all memory that the call points to is owned by the slot, which stays in the
            // table, and does not move, until the result was taken in. Until then the ring keeps
            // itself, and with that the file open.
            unsafe {
                if let (Some(it), Call::Read { offset, into, length }) = (access, call) {
                    it.reads.queue((it.ring.clone(), id), (it.file, offset), (into, length));
                    continue;
                }
                self.threads.hand_over(id, call, &self.wakeups);
            }
            #[cfg(test)]
            {
                self.thread_calls += 1;
            }
        }
    }

    fn take_thread_results(&mut self) {
        while let Some((id, result)) = self.threads.answer() {
            self.take_result(id, result);
        }
    }

    /// A read that would have had to wait is repeated by a thread.
    fn take_core_result(&mut self, id: u32, result: i32) {
        let is_unsupported = result == -libc::EOPNOTSUPP;
        self.device.as_mut().expect("the core has read").is_unsupported |= is_unsupported;
        self.take_result(id, if is_unsupported { -libc::EAGAIN } else { result });
    }

    fn take_result(&mut self, id: u32, result: i32) {
        self.in_flight -= 1;
        let bytes = self.slot(id).length_bytes();
        if let Some(access) = &self.device {
            access.queue.end(bytes);
        }
        match self.slot(id).step(result) {
            Step::Again => self.backlog.push_back(id),
            Step::Ended(result) => self.end(id, result),
        }
    }

    fn end(&mut self, id: u32, result: Result<(), i32>) {
        if self.slot(id).operation.is_transfer() {
            // The next in line takes its place.
            match self.line.pop_front() {
                Some(next) => self.backlog.push_back(next),
                None => self.transfers -= 1,
            }
        }
        self.answer(id, result);
    }

    fn answer(&mut self, id: u32, result: Result<(), i32>) {
        let slot = self.slot(id);
        slot.result = Some(result);
        let (waker, abandoned) = (slot.waker.take(), slot.abandoned);
        self.woken.extend(waker);
        self.woken.append(&mut self.watching);
        if abandoned {
            drop(self.remove(id));
        }
    }
}

/// The end of an operation, as a future. Dropping it abandons the operation without ending it.
pub(super) struct Pending {
    ring: Rc<Ring>,
    id: u32,
}

/// In [`Pending::id`]: the operation was handed out.
const HANDED_OUT: u32 = u32::MAX;

impl Future for Pending {
    type Output = Finished;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Finished> {
        assert_ne!(self.id, HANDED_OUT, "polled after its end");
        let mut table = self.ring.table.borrow_mut();
        let slot = table.slot(self.id);
        let Some(result) = slot.result else {
            slot.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        let slot = table.remove(self.id);
        drop(table);
        self.id = HANDED_OUT;
        Poll::Ready(Finished { operation: slot.operation, result })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.id == HANDED_OUT {
            return;
        }
        let mut table = self.ring.table.borrow_mut();
        let slot = table.slot(self.id);
        if slot.result.is_some() {
            drop(table.remove(self.id));
        } else {
            slot.abandoned = true;
            slot.waker = None;
        }
    }
}
