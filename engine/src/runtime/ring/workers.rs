//! The threads that make one drive's calls where there is no io_uring.
//!
//! Each thread blocks in one call at a time, so their number is the drive's queue depth. They serve
//! only this drive: a hung device blocks at most [`THREADS_MAX`] of them, and no other thread.
//!
//! The core wakes one thread for a batch of calls. Before a thread blocks, it wakes the next if
//! calls remain, or starts one if none is idle. The core thus never starts a thread, and it never
//! closes the file. Nobody makes a system call while holding the queue's lock.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard};
use std::task::{Wake, Waker};
use std::thread;
use std::time::Duration;

use crossbeam_queue::ArrayQueue;

use super::call::Call;
use super::threads::AT_ONCE_MAX;
use crate::runtime::doorbell::Doorbell;
use crate::runtime::{limits, timer};
use crate::seam::Moment;

/// The threads that remain without work: one for the next call, and its spare.
const THREADS_MIN: usize = 2;
/// The threads that may be in a read or write. The others are left for flushes and probes,
/// unless the [`BUDGET`] prevents them from starting.
const TRANSFERS_MAX: usize = 32;
const THREADS_MAX: usize = TRANSFERS_MAX + THREADS_MIN;
/// Idle threads end once the drive has not needed all of its threads for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
const STACK_BYTES: usize = 256 << 10;

/// How many more threads the drives may start beyond their [`THREADS_MIN`]. They take at most half of
/// the process's limit, so that other blocking calls still get a thread.
static BUDGET: LazyLock<AtomicUsize> = LazyLock::new(|| (limits::threads_max() / 2).into());

struct Shared {
    queue: Mutex<Queue>,
    has_work: Condvar,
    /// The number of a call, and its result.
    answers: ArrayQueue<(u32, i32)>,
    home: Arc<Doorbell>,
}

#[derive(Default)]
struct Queue {
    transfers: VecDeque<(u32, Call)>,
    /// Flushes, probes and allocations. They go first.
    others: VecDeque<(u32, Call)>,
    /// The threads that are in a read or write.
    transferring: usize,
    threads: usize,
    /// The threads that wait for a call, or are starting.
    idle: usize,
    /// When the last idle thread took a call.
    exhausted_at: Moment,
    is_ending: bool,
}

impl Queue {
    /// The calls that may begin now.
    fn ready(&self) -> usize {
        self.others.len() + self.transfers.len().min(TRANSFERS_MAX - self.transferring)
    }

    /// Gives a ready call to an idle thread.
    fn take(&mut self) -> (u32, Call) {
        let next = self.others.pop_front().or_else(|| self.transfers.pop_front());
        let (id, call) = next.expect("a call is ready");
        self.transferring += usize::from(call.is_transfer());
        self.idle -= 1;
        if self.idle == 0 {
            self.exhausted_at = timer::now();
        }
        (id, call)
    }

    fn has_surplus(&self) -> bool {
        self.threads > THREADS_MIN
            && self.idle > 1
            && timer::now().since(self.exhausted_at) >= IDLE_MAX
    }

    /// Counts one more idle thread, if the limits allow it.
    fn add_thread(&mut self) -> bool {
        let spend =
            || BUDGET.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
        let is_allowed =
            self.threads < THREADS_MIN || (self.threads < THREADS_MAX && spend().is_ok());
        self.threads += usize::from(is_allowed);
        self.idle += usize::from(is_allowed);
        is_allowed
    }

    fn remove_idle_thread(&mut self) {
        BUDGET.fetch_add(usize::from(self.threads > THREADS_MIN), Ordering::Relaxed);
        self.threads -= 1;
        self.idle -= 1;
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nothing panics while it holds the lock")
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.has_work.notify_one();
    }
}

/// The core's end.
pub(super) struct Workers {
    shared: Arc<Shared>,
}

impl Workers {
    /// Returns a waker unless an earlier call is still ready, whose thread then wakes the next.
    ///
    /// # Safety
    /// All memory that the call points to stays valid, and in its place, until the result was taken.
    pub(super) unsafe fn hand_over(&self, id: u32, call: Call) -> Option<Waker> {
        let mut queue = self.shared.queue();
        let was_waiting = queue.ready() == 0 && queue.idle > 0;
        match call.is_transfer() {
            true => queue.transfers.push_back((id, call)),
            false => queue.others.push_back((id, call)),
        }
        (was_waiting && queue.ready() > 0).then(|| Arc::clone(&self.shared).into())
    }

    pub(super) fn answer(&self) -> Option<(u32, i32)> {
        self.shared.answers.pop()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.shared.queue().is_ending = true;
        self.shared.has_work.notify_all();
    }
}

/// One thread's end. The last one closes the file.
#[derive(Clone)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    file: Arc<File>,
}

pub(super) fn make(file: File, home: Arc<Doorbell>) -> (Workers, Worker) {
    // It reads files, which must not happen under the queue's lock.
    LazyLock::force(&BUDGET);
    let shared = Arc::new(Shared {
        queue: Mutex::new(Queue { threads: 1, idle: 1, ..Queue::default() }),
        has_work: Condvar::new(),
        answers: ArrayQueue::new(AT_ONCE_MAX),
        home,
    });
    (Workers { shared: Arc::clone(&shared) }, Worker { shared, file: Arc::new(file) })
}

impl Worker {
    /// The life of a thread, which is already counted as idle.
    pub(super) fn serve(self) {
        while let Some((id, call)) = self.next_call() {
            // SAFETY: who handed the call over keeps its memory until the result was taken.
            let result = unsafe { call.execute(self.file.as_raw_fd()) };
            // Before the core runs, or its next call would start a thread that is not needed.
            let mut queue = self.shared.queue();
            queue.idle += 1;
            queue.transferring -= usize::from(call.is_transfer());
            drop(queue);
            self.shared.answers.push((id, result)).expect("no more than were handed over");
            self.shared.home.ring();
        }
    }

    /// Waits for a call, and leaves another thread to take the one after. `None` ends the thread.
    fn next_call(&self) -> Option<(u32, Call)> {
        let mut queue = self.shared.queue();
        while queue.ready() == 0 {
            if queue.is_ending || queue.has_surplus() {
                queue.remove_idle_thread();
                return None;
            }
            let waited = self.shared.has_work.wait_timeout(queue, IDLE_MAX);
            queue = waited.expect("nothing panics while it holds the lock").0;
        }
        let next = queue.take();
        let wakes = queue.idle > 0 && queue.ready() > 0;
        let starts = queue.idle == 0 && queue.add_thread();
        drop(queue);
        if wakes {
            self.shared.has_work.notify_one();
        } else if starts {
            self.start_another();
        }
        Some(next)
    }

    /// If the kernel refuses a thread, the existing ones make the calls.
    fn start_another(&self) {
        let name = thread::current().name().unwrap_or_default().to_owned();
        let (builder, worker) = (thread::Builder::new().name(name), self.clone());
        if builder.stack_size(STACK_BYTES).spawn(move || worker.serve()).is_err() {
            self.shared.queue().remove_idle_thread();
        }
    }
}

#[cfg(test)]
mod tests;
