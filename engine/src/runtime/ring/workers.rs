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
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::task::{Wake, Waker};
use std::thread;
use std::time::Duration;

use crossbeam_queue::ArrayQueue;

use super::call::Call;
use super::threads::AT_ONCE_MAX;
use crate::runtime::doorbell::Doorbell;

const THREADS_MAX: usize = 32;
/// The threads that remain without work: one for the next call, and its spare.
const THREADS_MIN: usize = 2;
/// Further threads end after this long without work.
const IDLE_MAX: Duration = Duration::from_secs(10);
const STACK_BYTES: usize = 256 << 10;

struct Shared {
    queue: Mutex<Queue>,
    has_work: Condvar,
    /// The number of a call, and its result.
    answers: ArrayQueue<(u32, i32)>,
    home: Arc<Doorbell>,
}

struct Queue {
    calls: VecDeque<(u32, Call)>,
    threads: usize,
    /// The threads that wait for a call, or are starting.
    idle: usize,
    is_ending: bool,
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
    /// Returns a waker unless an earlier call is still queued, whose thread then wakes the next.
    ///
    /// # Safety
    /// All memory that the call points to stays valid, and in its place, until the result was taken.
    pub(super) unsafe fn hand_over(&self, id: u32, call: Call) -> Option<Waker> {
        let mut queue = self.shared.queue();
        queue.calls.push_back((id, call));
        (queue.calls.len() == 1 && queue.idle > 0).then(|| Arc::clone(&self.shared).into())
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
    let calls = VecDeque::with_capacity(AT_ONCE_MAX);
    let shared = Arc::new(Shared {
        queue: Mutex::new(Queue { calls, threads: 1, idle: 1, is_ending: false }),
        has_work: Condvar::new(),
        answers: ArrayQueue::new(AT_ONCE_MAX),
        home,
    });
    (Workers { shared: Arc::clone(&shared) }, Worker { shared, file: Arc::new(file) })
}

impl Worker {
    /// The life of a thread, which is already counted as idle.
    pub(super) fn serve(self) {
        let mut queue = self.shared.queue();
        while let Some((id, call)) = self.next_call(queue) {
            // SAFETY: who handed the call over keeps its memory until the result was taken.
            let result = unsafe { call.execute(self.file.as_raw_fd()) };
            self.shared.answers.push((id, result)).expect("no more than were handed over");
            // Before the core runs, or its next call would start a thread that is not needed.
            self.shared.queue().idle += 1;
            self.shared.home.ring();
            queue = self.shared.queue();
        }
    }

    /// Waits for a call, and leaves another thread to take the one after. `None` ends the thread.
    fn next_call(&self, mut queue: MutexGuard<'_, Queue>) -> Option<(u32, Call)> {
        while queue.calls.is_empty() && !queue.is_ending {
            let has_nothing = |queue: &mut Queue| queue.calls.is_empty() && !queue.is_ending;
            let waited = self.shared.has_work.wait_timeout_while(queue, IDLE_MAX, has_nothing);
            queue = waited.expect("nothing panics while it holds the lock").0;
            if queue.threads > THREADS_MIN && queue.idle > 1 {
                break;
            }
        }
        queue.idle -= 1;
        let Some(next) = queue.calls.pop_front() else {
            queue.threads -= 1;
            return None;
        };
        let wakes = queue.idle > 0 && !queue.calls.is_empty();
        let starts = queue.idle == 0 && queue.threads < THREADS_MAX;
        queue.threads += usize::from(starts);
        queue.idle += usize::from(starts);
        drop(queue);
        if wakes {
            self.shared.has_work.notify_one();
        } else if starts {
            self.start_another();
        }
        Some(next)
    }

    /// If the process has reached its limit of threads, the existing ones make the calls.
    fn start_another(&self) {
        let name = thread::current().name().unwrap_or_default().to_owned();
        let (builder, worker) = (thread::Builder::new().name(name), self.clone());
        if builder.stack_size(STACK_BYTES).spawn(move || worker.serve()).is_err() {
            let mut queue = self.shared.queue();
            queue.threads -= 1;
            queue.idle -= 1;
        }
    }
}

#[cfg(test)]
mod tests;
