//! The common shape of background work: a [`Worker`] does one step at a time, and a [`Runner`]
//! schedules the steps, checks ownership, retries after errors and keeps the [`WorkerStatus`].
//!
//! Invariants: a worker may be dropped at any await. Ownership only avoids duplicate work, so every
//! step must be safe while another node runs it too. The runner draws no random numbers and sleeps
//! only as the worker's schedule and budget say, which keeps seeded simulations reproducible.

mod context;
mod pacing;
mod status;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::error::Error;
use std::ops::Range;
use std::rc::Rc;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::units::SetIndex;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::connectivity::Connectivity;
pub use context::{Context, Ownership, Reporter, Role};
pub use pacing::{Budget, Next, Schedule, Setting, SettingWatch};
pub use status::{BucketGauge, Progress, Scope, WorkerState, WorkerStatus};

/// After an error, the runner records it and waits for [`Schedule::retry`].
pub type StepResult = Result<Next, Box<dyn Error>>;

/// A worker's loop, ready to be spawned. It is boxed so that only the worker's crate compiles it.
pub type WorkerTask = LocalBoxFuture<'static, ()>;

/// One kind of background work.
pub trait Worker: 'static {
    /// The name in the admin API and in metric labels.
    const NAME: &'static str;
    /// What [`Progress::processed`] and [`Progress::backlog`] count.
    const UNIT: &'static str;

    /// Read before every step, so it may follow a setting.
    fn schedule(&self) -> Schedule;

    /// Read before every step, so it may follow a setting.
    fn budget(&self) -> Budget {
        Budget::default()
    }

    /// The setting whose change ends a sleep early.
    fn watch(&self) -> Option<SettingWatch> {
        None
    }

    /// Whether to run a step now. Checking ownership costs drive requests, so a worker that often
    /// has nothing to do checks that first.
    fn should_run(&mut self, context: &Context) -> impl Future<Output = bool> {
        context.is_owner()
    }

    /// Does the next piece of work.
    fn step(&mut self, context: &Context) -> impl Future<Output = StepResult>;

    /// Runs instead of a step if [`Self::should_run`] returned `false`.
    fn skip(&mut self) -> impl Future<Output = Next> {
        async { Next::Interval }
    }
}

/// Runs the workers of one core and lists their status.
#[derive(Clone)]
pub struct Runner {
    runtime: RuntimeHandle,
    workers: Rc<RefCell<Vec<Reporter>>>,
    retired: Rc<RefCell<Vec<SetIndex>>>,
    connectivity: Connectivity,
}

impl Runner {
    pub fn new(runtime: impl Into<RuntimeHandle>) -> Self {
        Self {
            runtime: runtime.into(),
            workers: Rc::default(),
            retired: Rc::default(),
            connectivity: Connectivity::default(),
        }
    }

    /// Lets ownership checks pass over nodes that are cut off.
    pub fn with_connectivity(self, connectivity: Connectivity) -> Self {
        Self { connectivity, ..self }
    }

    pub(crate) fn connectivity(&self) -> Connectivity {
        self.connectivity.clone()
    }

    pub fn statuses(&self) -> Vec<WorkerStatus> {
        self.workers.borrow().iter().map(Reporter::status).collect()
    }

    /// Ends the workers of removed sets at their next step.
    pub fn retire(&self, sets: &Range<u16>) {
        let mut workers = self.workers.borrow_mut();
        workers.retain(|it| it.status().scope.set().is_none_or(|set| !sets.contains(&set.0)));
        self.retired.borrow_mut().extend(sets.clone().map(SetIndex));
    }

    /// Returns a task that creates a worker and runs it until the task is dropped.
    pub fn task<W: Worker>(
        &self,
        scope: Scope,
        ownership: Ownership,
        create: impl FnOnce(&Reporter) -> W + 'static,
    ) -> WorkerTask {
        let context = self.register::<W>(scope, ownership);
        let retired = Rc::clone(&self.retired);
        let is_retired = move || scope.set().is_some_and(|set| retired.borrow().contains(&set));
        async move { run(create(context.reporter()), context, &is_retired).await }.boxed_local()
    }

    /// Returns a context with which a test can run single steps of `worker`.
    pub fn context_for<W: Worker>(&self, scope: Scope, worker: &W) -> Context {
        let mut context = self.register::<W>(scope, Ownership::Local);
        configure(&mut context, worker);
        context
    }

    fn register<W: Worker>(&self, scope: Scope, ownership: Ownership) -> Context {
        let reporter = Reporter::new(self.runtime.clone(), W::NAME, W::UNIT, scope);
        self.workers.borrow_mut().push(reporter.clone());
        Context::new(reporter, ownership)
    }
}

async fn run(mut worker: impl Worker, mut context: Context, is_retired: &dyn Fn() -> bool) {
    let reporter = context.reporter().clone();
    // The core outlives a task that panics.
    let _stopped = AbortGuard::new(|| reporter.enter(WorkerState::Stopped));
    if let Some(delay) = configure(&mut context, &worker).first_delay {
        context.sleep(WorkerState::Sleeping, delay).await;
    }
    let mut continues = false;
    while !is_retired() {
        let schedule = configure(&mut context, &worker);
        context.enter(WorkerState::Running);
        let result = if continues || worker.should_run(&context).await {
            let result = worker.step(&context).await;
            reporter.count_step();
            result
        } else {
            Ok(worker.skip().await)
        };
        continues = matches!(result, Ok(Next::Continue));
        match result {
            Ok(Next::Continue | Next::Now) => {}
            Ok(Next::After(delay)) => context.sleep(WorkerState::Sleeping, delay).await,
            Ok(Next::Interval) => context.sleep(WorkerState::Sleeping, schedule.interval).await,
            Ok(Next::Never) => context.sleep_until(std::future::pending()).await,
            Err(error) => {
                reporter.error(&error);
                context.sleep(WorkerState::Retrying, schedule.retry).await;
            }
        }
    }
}

/// Applies the worker's current settings to its next step and sleep.
fn configure(context: &mut Context, worker: &impl Worker) -> Schedule {
    let schedule = worker.schedule();
    context.configure(schedule, worker.budget(), worker.watch());
    schedule
}
