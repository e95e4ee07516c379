//! The production runtime: an executor and a reactor for each core, threads for each drive, sockets,
//! signals.
//!
//! - [`backend`] chooses between io_uring and epoll. Only the [`executor`], the reactor's poller and
//!   the drives' threads differ between the two.
//! - [`cores`] starts one pinned thread per core and ends them.
//! - [`tasks`] runs a core's tasks on the [`executor`], the only module that uses glommio.
//! - [`event_loop`] holds the state of a core. Between tasks it polls the [`reactor`], which waits
//!   for sockets, timers and the core's [`doorbell`].
//! - [`ring`] and [`storage`] are drive I/O, each drive's on threads of its own; other blocking
//!   calls get separate threads, or those of a [`thread_pool`].
//! - [`deletion`] is the only module that deletes or replaces files.
//! - Bounded queues carry messages between cores; [`net`] is TCP, with connections balanced across
//!   cores.
//! - [`signals`] is SIGTERM and SIGINT; [`limits`] checks resource limits; [`watchdog`] notices a
//!   core that is stuck; [`shrinking`] releases memory; [`huge_pages`] chooses the page size.

mod affinity;
pub mod backend;
pub mod balancer;
mod blocking;
pub mod core_queue;
pub mod cores;
pub mod deletion;
mod doorbell;
mod event_loop;
mod executor;
pub mod files;
pub mod huge_pages;
mod idle_point;
pub mod limits;
pub mod net;
mod random;
mod reactor;
mod ring;
mod shrinking;
pub mod signals;
pub mod storage;
mod tasks;
pub mod thread_pool;
mod timer;
mod uring;
mod watchdog;

use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use crate::buffer::Arena;
use crate::node_clock::{NodeClock, Times};
use crate::seam::{Clock, Moment, Random, Spawn, SpawnBlocking, WallMs};
use event_loop::Core;
use random::kernel_random;

pub use affinity::{CoreId, allowed_processors};
pub use blocking::ResultSender;
pub use core_queue::{CoreReceiver, Outbox, outbox};
pub use cores::{CoreFailure, Options, RunningCores, StartError, start};
pub use storage::{DirectStorage, file_system};

/// One core, as the tasks that run on it see it. It never leaves its core.
#[derive(Clone)]
pub struct CoreRuntime {
    core: Rc<Core>,
}

impl CoreRuntime {
    fn new(core: Rc<Core>) -> Self {
        Self { core }
    }

    pub fn core(&self) -> CoreId {
        self.core.id
    }

    /// Makes this core use the node's clock. Until then it trusts the system clock.
    pub fn use_node_clock(&self, clock: NodeClock) {
        assert!(self.core.clock.set(clock).is_ok(), "a core has one clock");
    }

    pub fn node_clock(&self) -> Option<NodeClock> {
        self.core.clock.get().cloned()
    }

    /// The buffers of this core.
    pub fn arena(&self) -> &Arena {
        &self.core.arena
    }
}

impl Clock for CoreRuntime {
    fn now(&self) -> Moment {
        timer::now()
    }

    #[expect(clippy::disallowed_methods, reason = "this is the clock behind the seam")]
    fn times(&self) -> Times {
        let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let millis = since_1970.map_or(0, |duration| duration.as_millis());
        let system = WallMs(u64::try_from(millis).unwrap_or(u64::MAX));
        match self.core.clock.get() {
            Some(clock) => clock.times(system, timer::uptime_ms()),
            None => Times::of_system(system, timer::uptime_ms()),
        }
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.core.reactor.timers.sleep(duration)
    }

    async fn idle_point(&self) {
        self.core.idle_points.next().await;
    }
}

impl Random for CoreRuntime {
    fn random_u64(&self) -> u64 {
        self.core.random.next()
    }
    fn random_secret(&self) -> [u8; 32] {
        kernel_random().expect("the kernel had random bytes when this core began")
    }
}

impl Spawn for CoreRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.core.tasks.spawn(Box::pin(task));
    }

    fn contains_panics(&self) -> bool {
        true
    }
}

impl CoreRuntime {
    /// A channel for one result from a thread that is not a core.
    pub fn result_channel<T>(&self) -> (ResultSender<T>, impl Future<Output = io::Result<T>>) {
        blocking::channel(&self.core.waiters)
    }
}

impl SpawnBlocking for CoreRuntime {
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
