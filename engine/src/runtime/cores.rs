//! Starts and stops one executor per core.
//!
//! Each core is a thread pinned to the CPUs that the caller chose for it, usually one. All of
//! them make their reactors, doorbells and arenas first; only when every one succeeded do they run, so
//! a start either succeeds as a whole or leaves nothing behind.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use futures_util::FutureExt;

use super::affinity::{CoreId, allowed_processors, pin_to};
use super::backend::{self, Backend};
use super::doorbell::Doorbell;
use super::event_loop::Core;
use super::executor::{Executor, NEVER_PREEMPT};
use super::limits::{self, Refusal};
use super::reactor::Reactor;
use super::tasks::panic_text;
use super::{CoreRuntime, shrinking, watchdog};
use crate::seam::Spawn;

#[derive(Clone, Debug)]
pub struct Options {
    /// Cores to start; more than there are processors share them.
    pub cores: u16,
    /// Buffers of each core.
    pub arena_bytes: u64,
    /// The CPUs of each core. If it is empty, the cores take the allowed CPUs in turn.
    pub(super) affinity: Vec<BTreeSet<usize>>,
    /// That of the process, except in tests.
    pub(super) backend: Backend,
    /// Only the watchdog's test changes it.
    pub(super) preempt_timer: Duration,
    /// Only tests switch it off.
    pub(super) watchdog: bool,
}

impl Options {
    pub fn new(cores: u16, arena_bytes: u64) -> Self {
        Self {
            cores,
            arena_bytes,
            affinity: Vec::new(),
            backend: backend::select(None).backend,
            preempt_timer: NEVER_PREEMPT,
            watchdog: true,
        }
    }

    #[must_use]
    pub fn with_affinity(self, affinity: Vec<BTreeSet<usize>>) -> Self {
        assert_eq!(affinity.len(), usize::from(self.cores), "one set of CPUs for each core");
        Self { affinity, ..self }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("core {} cannot start: {what}: {source}", .core.0)]
    Core { core: CoreId, what: &'static str, source: io::Error },
}

/// The cores of this process while they run. They run on if this is dropped.
#[must_use = "a core that fails is reported by `join`"]
pub struct RunningCores {
    cores: u16,
    ended: mpsc::Receiver<(CoreId, Result<(), String>)>,
}

/// A core that did not come to its end.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("core {} failed: {reason}", .core.0)]
pub struct CoreFailure {
    pub core: CoreId,
    pub reason: String,
}

impl RunningCores {
    /// Waits until every core came to its end, or one failed. After a failure the others still
    /// run; the process is then of no use and should end.
    pub fn join(self) -> Result<(), CoreFailure> {
        for _ in 0..self.cores {
            let (core, ended) = self.ended.recv().expect("every core reports its end");
            ended.map_err(|reason| CoreFailure { core, reason })?;
        }
        Ok(())
    }
}

/// Starts the cores; each runs the future that `main` makes for it, and ends with it. What other
/// tasks of a core still do at that time is dropped, except for drive operations in flight, which
/// are waited for.
pub fn start<F, Fut>(options: &Options, main: F) -> Result<RunningCores, StartError>
where
    F: Fn(CoreRuntime) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    assert!(options.cores > 0, "a process has at least one core");
    limits::prepare(options.cores, options.backend)?;
    let processors = allowed_processors()
        .map_err(|error| start_error(CoreId(0), "reading the CPU affinity", error))?;
    let (report_end, ended) = mpsc::channel();
    let mut starting = Vec::new();
    let mut doorbells = Vec::new();
    for index in 0..options.cores {
        let core = CoreId(index);
        let in_turn = || [processors[usize::from(index) % processors.len()]].into();
        let cpus = options.affinity.get(usize::from(index)).cloned().unwrap_or_else(in_turn);
        let doorbell =
            Doorbell::new().map_err(|error| start_error(core, "creating its eventfd", error))?;
        let doorbell = Arc::new(doorbell);
        doorbells.push((core, Arc::clone(&doorbell)));
        let place = CorePlacement { core, cpus, doorbell, report_end: report_end.clone() };
        starting.push(StartingCore::spawn(place, options.clone(), main.clone())?);
    }
    // All must be ready before one may go; dropping the others' `go` makes them end.
    for core in &starting {
        core.wait_ready()?;
    }
    if options.watchdog {
        let started = watchdog::watch(doorbells);
        started.map_err(|error| start_error(CoreId(0), "starting the watchdog", error))?;
    }
    for core in starting {
        core.go.send(()).expect("a ready core waits");
    }
    Ok(RunningCores { cores: options.cores, ended })
}

/// Where a core runs and how it is reached.
struct CorePlacement {
    core: CoreId,
    cpus: BTreeSet<usize>,
    doorbell: Arc<Doorbell>,
    report_end: mpsc::Sender<(CoreId, Result<(), String>)>,
}

struct StartingCore {
    core: CoreId,
    ready: mpsc::Receiver<Result<(), StartError>>,
    go: mpsc::Sender<()>,
}

impl StartingCore {
    fn spawn<F, Fut>(place: CorePlacement, options: Options, main: F) -> Result<Self, StartError>
    where
        F: Fn(CoreRuntime) -> Fut + Send + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        let core = place.core;
        let (report, ready) = mpsc::channel();
        let (go, may_go) = mpsc::channel();
        let body = move || {
            let (executor, own) = match make(&place, &options) {
                Ok(made) => made,
                Err(error) => return drop(report.send(Err(error))),
            };
            let _ = report.send(Ok(()));
            if may_go.recv().is_ok() {
                place.run(executor, own, main);
            } // Otherwise another core could not start.
        };
        thread::Builder::new()
            .name(format!("core-{}", core.0))
            .spawn(body)
            .map_err(|error| start_error(core, "starting its thread", error))?;
        Ok(Self { core, ready, go })
    }

    fn wait_ready(&self) -> Result<(), StartError> {
        let lost =
            || start_error(self.core, "starting its thread", io::Error::other("it panicked"));
        self.ready.recv().unwrap_or_else(|_| Err(lost()))
    }
}

impl CorePlacement {
    /// The life of a core. Panics of tasks do not come here; one of the executor or of the
    /// event loop does, and ends the core.
    fn run<F, Fut>(&self, executor: Executor, own: Core, main: F)
    where
        F: Fn(CoreRuntime) -> Fut + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        self.doorbell.begin();
        let life = AssertUnwindSafe(|| executor.run(run(own, main)));
        let ended = std::panic::catch_unwind(life);
        self.doorbell.end();
        drop(executor); // Its rings are given back before anybody hears of the end.
        let ended = ended.unwrap_or_else(|panic| Err(panic_text(&*panic).to_owned()));
        if let Err(reason) = &ended {
            tracing::error!(core = self.core.0, reason, "a worker thread failed");
        }
        let _ = self.report_end.send((self.core, ended));
    }
}

/// Everything of a core that can fail, on its own thread.
fn make(place: &CorePlacement, options: &Options) -> Result<(Executor, Core), StartError> {
    let (core, doorbell) = (place.core, Arc::clone(&place.doorbell));
    let failed = |what: &'static str| move |error: io::Error| start_error(core, what, error);
    pin_to(&place.cpus).map_err(failed("pinning its thread"))?;
    // Only a hint for listeners and compute threads, so any one of several will do.
    let cpu = *place.cpus.first().expect("the kernel rejects an empty affinity");
    let executor = Executor::new(options.backend, options.preempt_timer)
        .map_err(failed("creating its executor"))?;
    let reactor = Reactor::new(options.backend, Arc::clone(&doorbell))
        .map_err(failed("creating its reactor"))?;
    let own = Core::new(core, cpu, options.backend, doorbell, reactor, options.arena_bytes)
        .map_err(failed("allocating its memory"))?;
    Ok((executor, own))
}

/// The error as it is, or what is behind it.
fn start_error(core: CoreId, what: &'static str, source: io::Error) -> StartError {
    limits::explain_start(&source)
        .map_or(StartError::Core { core, what, source }, StartError::Refused)
}

async fn run<F, Fut>(own: Core, main: F) -> Result<(), String>
where
    F: Fn(CoreRuntime) -> Fut + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let runtime = CoreRuntime::new(Rc::new(own));
    runtime.spawn(shrinking::shrink(runtime.clone()));
    let outcome = Rc::new(Cell::new(Ok(())));
    let (report, for_main) = (Rc::clone(&outcome), runtime.clone());
    runtime.spawn(async move {
        let ended = AssertUnwindSafe(async { main(for_main.clone()).await }).catch_unwind().await;
        report.set(ended.map_err(|panic| panic_text(&*panic).to_owned()));
        for_main.core.tasks.close();
    });
    runtime.core.run().await;
    outcome.replace(Ok(()))
}
