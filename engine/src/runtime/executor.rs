//! The executor of a core, which decides only the order in which [tasks](super::tasks) are polled.
//!
//! With io_uring it is glommio's. glommio cannot start without rings, so with epoll it is a queue of
//! async-task's tasks. Both poll a new task inside the call that spawns it, and then run tasks in the
//! order in which they were woken. Neither may sleep: the main future must stay runnable.
//!
//! glommio's own reactor is not used, because each of its sleeps costs about nine `io_uring_enter`
//! calls and a `membarrier`, which interrupts every running core. This relies on these facts about
//! glommio 0.9.0:
//! - It enters its reactor only when no task is runnable or its preempt timer fires. The event loop
//!   is always runnable and the timer never fires, so a running executor makes no system call.
//! - Only its reactor delivers wake-ups from other threads, so tasks get wakers of our own.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::RawFd;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};

use async_task::Runnable;
use futures_util::FutureExt;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};

use super::backend::Backend;

/// glommio's own memory for file I/O, which we do not use; its least.
const IO_MEMORY_BYTES: usize = 64 << 10;
/// The size of glommio's own three rings, which only ever hold its timers.
const UNUSED_RING_ENTRIES: usize = 8;
/// A preempt timer that never fires, so that glommio stays out of its reactor.
pub(super) const NEVER_PREEMPT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

thread_local! {
    static RUN_QUEUE: RefCell<VecDeque<Runnable>> = const { RefCell::new(VecDeque::new()) };
}

pub(super) enum Executor {
    Glommio(Box<LocalExecutor>),
    RunQueue,
}

impl Executor {
    /// Creates the executor of the calling thread.
    pub(super) fn new(backend: Backend, preempt_timer: Duration) -> io::Result<Self> {
        if backend == Backend::Epoll {
            return Ok(Self::RunQueue);
        }
        let builder = LocalExecutorBuilder::new(Placement::Unbound)
            .io_memory(IO_MEMORY_BYTES)
            .ring_depth(UNUSED_RING_ENTRIES)
            .preempt_timer(preempt_timer);
        let executor = without_registered_buffers(|| builder.make())?;
        Ok(Self::Glommio(Box::new(executor)))
    }

    /// Runs `main`, and the tasks that it spawns, until `main` ends.
    pub(super) fn run<T: 'static>(&self, main: impl Future<Output = T> + 'static) -> T {
        if let Self::Glommio(executor) = self {
            return executor.run(main);
        }
        let (runnable, main) = async_task::spawn_local(main, enqueue);
        runnable.schedule();
        while !main.is_finished() {
            dequeue().expect("the event loop is always runnable").run();
        }
        // Dropping a task can wake another.
        std::iter::from_fn(dequeue).for_each(drop);
        main.now_or_never().expect("the task has finished")
    }
}

/// Unregisters the buffers of the rings that `make` creates.
///
/// glommio registers its I/O memory with each of its three rings. If that memory lies in a huge page,
/// the kernel counts the whole page each time: 6 of the usual 8 MiB of locked memory, which later
/// rings then lack. glommio neither offers a setting nor reveals its rings.
fn without_registered_buffers<T>(make: impl FnOnce() -> T) -> T {
    const IORING_UNREGISTER_BUFFERS: libc::c_long = 1;
    // glommio can panic if another core unregisters its buffers while it is still starting.
    static STARTING: Mutex<()> = Mutex::new(());
    let _guard = STARTING.lock();
    // An older ring may belong to a hung drive, and block the call.
    let older = open_rings();
    let made = make();
    for &ring in open_rings().difference(&older) {
        // SAFETY: the call takes no memory, and no operation uses registered buffers. It fails
        // without effect on a descriptor that has none.
        unsafe {
            libc::syscall(libc::SYS_io_uring_register, ring, IORING_UNREGISTER_BUFFERS, 0usize, 0)
        };
    }
    made
}

fn open_rings() -> BTreeSet<RawFd> {
    let is_ring = |entry: &fs::DirEntry| {
        fs::read_link(entry.path())
            .is_ok_and(|target| target.as_os_str() == "anon_inode:[io_uring]")
    };
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    entries.filter(is_ring).filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Starts a task on the calling core, and polls it once. Its waker must not leave the core.
pub(super) fn spawn(backend: Backend, task: impl Future<Output = ()> + 'static) {
    match backend {
        Backend::IoUring => drop(glommio::spawn_local(task).detach()),
        Backend::Epoll => {
            let (runnable, handle) = async_task::spawn_local(task, enqueue);
            handle.detach();
            runnable.run();
        }
    }
}

fn enqueue(runnable: Runnable) {
    RUN_QUEUE.with_borrow_mut(|queue| queue.push_back(runnable));
}

fn dequeue() -> Option<Runnable> {
    RUN_QUEUE.with_borrow_mut(VecDeque::pop_front)
}
