//! The production runtime: glommio executors, an io_uring ring of our own for each drive, sockets,
//! signals. glommio is used here and below `runtime/`, and nowhere else.
//!
//! - [`cores`] starts one pinned executor per core and ends them.
//! - [`doorbell`] wakes a core for external events: ring completions, messages from other cores,
//!   the watchdog. [`event_loop`] holds the state of a core and handles those events.
//! - [`ring`] and [`storage`] are drive I/O, each drive's on a thread of its own; other blocking
//!   calls get separate threads, or those of a [`thread_pool`].
//! - Bounded queues carry messages between cores; [`net`] is TCP, with connections balanced across
//!   cores.
//! - [`signals`] is SIGTERM and SIGINT; [`limits`] checks resource limits; [`watchdog`] works
//!   around the one known defect of glommio that could stop a core; [`shrinking`] releases memory.
//!
//! Facts about glommio 0.9.0 that everything here relies on:
//! - Its executor may park although tasks are runnable; see [`watchdog`].
//! - It polls sockets and timers only when no task is runnable, or when its preempt timer fires
//!   (100 ms). A task that computes for long and yields by waking itself therefore starves I/O.
//!   `Clock::sleep(Duration::ZERO)` is the way to yield: it lets I/O in.
//! - A panic that leaves a task ends the executor, so every task runs under `catch_unwind`; and it
//!   neither spawns nor ends tasks as one expects. See [`tasks`].
//! - A task may have at most 32 767 wakers at a time.
//!
//! The fork glommio-ng 0.12 cannot replace it. The fork leaks a timer at each repeated poll (see the
//! test in [`timer`]), scans all timers in each turn of its reactor, and cannot cancel timers once
//! it has created 2^32 of them.

mod affinity;
pub mod balancer;
mod blocking;
pub mod core_queue;
pub mod cores;
mod doorbell;
mod event_loop;
pub mod files;
mod idle_point;
pub mod limits;
pub mod net;
mod random;
mod ring;
mod shrinking;
pub mod signals;
pub mod storage;
mod tasks;
pub mod thread_pool;
mod timer;
mod watchdog;

use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use crate::buffer::Arena;
use crate::seam::{Clock, Moment, Random, Spawn, SpawnBlocking, WallMs};
use event_loop::Core;
use random::kernel_random;

pub use affinity::{CoreId, allowed_processors};
pub use core_queue::{CoreReceiver, Outbox, outbox};
pub use cores::{CoreFailure, Options, RunningCores, StartError, start};
pub use storage::DirectStorage;

/// One core, as the tasks that run on it see it. It never leaves its core.
#[derive(Clone)]
pub struct GlommioRuntime {
    core: Rc<Core>,
}

impl GlommioRuntime {
    fn new(core: Rc<Core>) -> Self {
        Self { core }
    }

    pub fn core(&self) -> CoreId {
        self.core.id
    }

    /// The buffers of this core.
    pub fn arena(&self) -> &Arena {
        &self.core.arena
    }
}

impl Clock for GlommioRuntime {
    fn now(&self) -> Moment {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is a valid place for the answer.
        let code = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
        assert_eq!(code, 0, "every Linux has a monotonic clock");
        let seconds = u64::try_from(time.tv_sec).expect("the clock starts at zero");
        let nanos = u64::try_from(time.tv_nsec).expect("a part of a second");
        Moment(seconds * 1_000_000_000 + nanos)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the clock behind the seam")]
    fn wall(&self) -> WallMs {
        let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let millis = since_1970.map_or(0, |duration| duration.as_millis());
        WallMs(u64::try_from(millis).unwrap_or(u64::MAX))
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        timer::sleep(duration)
    }

    async fn idle_point(&self) {
        self.core.idle_points.next().await;
    }
}

impl Random for GlommioRuntime {
    fn random_u64(&self) -> u64 {
        self.core.random.next()
    }
    fn random_secret(&self) -> [u8; 32] {
        kernel_random().expect("the kernel had random bytes when this core began")
    }
}

impl Spawn for GlommioRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.core.spawn(task);
    }

    fn contains_panics(&self) -> bool {
        true
    }
}

impl SpawnBlocking for GlommioRuntime {
    fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        blocking::run(&self.core.waiters, work)
    }

    fn spawn_compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        blocking::run_on_other_cpu(&self.core.waiters, self.core.cpu, work)
    }
}

#[cfg(test)]
mod tests;
