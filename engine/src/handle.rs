//! The runtime as one concrete type, for the crates above `net`.
//!
//! With a type parameter instead, all their code would be compiled in the final binary, and again in every test
//! program. A call through the handle costs one predictable branch and no allocation.

use std::io;
use std::time::Duration;

use futures_util::future::Either;

use crate::node_clock::{NodeClock, Times};
use crate::runtime::{CoreId, CoreRuntime};
use crate::seam::{Clock, Moment, Random, Spawn, SpawnBlocking};
use crate::sim::SimRuntime;

/// The runtime of the current core, in production or in a simulation.
#[derive(Clone)]
pub enum RuntimeHandle {
    Core(CoreRuntime),
    Sim(SimRuntime),
}

impl RuntimeHandle {
    /// The core that this handle belongs to. A simulated core counts as the first one.
    pub fn core(&self) -> CoreId {
        match self {
            Self::Core(runtime) => runtime.core(),
            Self::Sim(_) => CoreId(0),
        }
    }
}

impl From<CoreRuntime> for RuntimeHandle {
    fn from(runtime: CoreRuntime) -> Self {
        Self::Core(runtime)
    }
}

impl From<SimRuntime> for RuntimeHandle {
    fn from(runtime: SimRuntime) -> Self {
        Self::Sim(runtime)
    }
}

/// Calls a method of the backend. With `async`, the method returns a future, whose type depends on the backend.
macro_rules! forward {
    (async $handle:ident.$($call:tt)+) => {
        match $handle {
            Self::Core(runtime) => Either::Left(runtime.$($call)+),
            Self::Sim(runtime) => Either::Right(runtime.$($call)+),
        }
    };
    ($handle:ident.$($call:tt)+) => {
        match $handle {
            Self::Core(runtime) => runtime.$($call)+,
            Self::Sim(runtime) => runtime.$($call)+,
        }
    };
}

impl RuntimeHandle {
    /// `None` in a process that trusts its system clock.
    pub fn node_clock(&self) -> Option<NodeClock> {
        forward!(self.node_clock())
    }
}

impl Clock for RuntimeHandle {
    fn now(&self) -> Moment {
        forward!(self.now())
    }
    fn times(&self) -> Times {
        forward!(self.times())
    }
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        forward!(async self.sleep(duration))
    }
    fn idle_point(&self) -> impl Future<Output = ()> {
        forward!(async self.idle_point())
    }
}

impl Random for RuntimeHandle {
    fn random_u64(&self) -> u64 {
        forward!(self.random_u64())
    }
    fn random_secret(&self) -> [u8; 32] {
        forward!(self.random_secret())
    }
}

impl Spawn for RuntimeHandle {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        forward!(self.spawn(task));
    }
    fn contains_panics(&self) -> bool {
        forward!(self.contains_panics())
    }
}

impl SpawnBlocking for RuntimeHandle {
    fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        forward!(async self.spawn_blocking(work))
    }
    fn spawn_compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        forward!(async self.spawn_compute(work))
    }
}
