//! What the runner provides to a step: the ownership check, throttling and progress reporting.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use basalt_config::pacing::sleep_unless_changed;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, WallMs};
use basalt_store::LastError;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::pacing::{Budget, Schedule, SettingWatch};
use super::status::{BucketGauge, Progress, Scope, WorkerState, WorkerStatus};

/// Which node does a worker's work.
#[derive(Clone)]
pub enum Ownership {
    /// Every node, for its own drives.
    Local,
    /// The node that this check selects.
    Checked(Rc<dyn Fn() -> LocalBoxFuture<'static, Role>>),
}

/// The result of an ownership check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Standby,
    Owner,
    /// This node is an owner, but a network partition may hide a second one.
    Contested,
}

impl Ownership {
    pub fn when(check: impl AsyncFn() -> bool + 'static) -> Self {
        Self::by_role(async move || if check().await { Role::Owner } else { Role::Standby })
    }

    pub fn by_role(check: impl AsyncFn() -> Role + 'static) -> Self {
        let check = Rc::new(check);
        Self::Checked(Rc::new(move || {
            let check = Rc::clone(&check);
            async move { check().await }.boxed_local()
        }))
    }

    pub async fn is_owner(&self) -> bool {
        self.role().await != Role::Standby
    }

    pub async fn role(&self) -> Role {
        match self {
            Self::Local => Role::Owner,
            Self::Checked(check) => check().await,
        }
    }
}

/// The runner's state for one worker.
pub struct Context {
    reporter: Reporter,
    ownership: Ownership,
    is_standby: Cell<bool>,
    watch: Option<SettingWatch>,
}

impl Context {
    pub(super) fn new(reporter: Reporter, ownership: Ownership) -> Self {
        Self { reporter, ownership, is_standby: Cell::new(false), watch: None }
    }

    pub fn reporter(&self) -> &Reporter {
        &self.reporter
    }

    /// Checks whether this node owns the work. If not, the worker is on standby until a later check
    /// succeeds.
    pub async fn is_owner(&self) -> bool {
        self.role().await != Role::Standby
    }

    /// As [`Self::is_owner`], with the whole result.
    pub async fn role(&self) -> Role {
        let role = self.ownership.role().await;
        self.is_standby.set(role == Role::Standby);
        self.enter(WorkerState::Running);
        role
    }

    /// Sleeps as [`Budget::rest_factor`] requires after work that took `worked`.
    pub async fn throttle(&self, worked: Duration) {
        let WorkerStatus { budget, schedule, .. } = *self.reporter.status.borrow();
        if let Some(factor) = budget.rest_factor {
            self.sleep(WorkerState::Sleeping, (worked * factor).min(schedule.interval)).await;
            self.enter(WorkerState::Running);
        }
    }

    /// Sleeps until `event`, for work that has no schedule.
    pub async fn sleep_until(&self, event: impl Future<Output = ()>) {
        self.enter(WorkerState::Sleeping);
        event.await;
        self.enter(WorkerState::Running);
    }

    pub(super) fn configure(
        &mut self,
        schedule: Schedule,
        budget: Budget,
        watch: Option<SettingWatch>,
    ) {
        let mut status = self.reporter.status.borrow_mut();
        status.schedule = schedule;
        status.budget = budget;
        self.watch = watch;
    }

    pub(super) fn enter(&self, state: WorkerState) {
        self.reporter.enter(if self.is_standby.get() { WorkerState::Standby } else { state });
    }

    pub(super) async fn sleep(&self, state: WorkerState, duration: Duration) {
        let runtime = &self.reporter.runtime;
        self.enter(state);
        let wakes_at = WallMs(runtime.wall().0.saturating_add(duration.as_millis() as u64));
        self.reporter.status.borrow_mut().wakes_at = Some(wakes_at);
        match &self.watch {
            Some(has_changed) => sleep_unless_changed(runtime, duration, has_changed).await,
            None => runtime.sleep(duration).await,
        }
    }
}

/// Records a worker's progress and errors. Tasks that outlive a step keep a clone.
#[derive(Clone)]
pub struct Reporter {
    runtime: RuntimeHandle,
    status: Rc<RefCell<WorkerStatus>>,
}

impl Reporter {
    pub(super) fn new(
        runtime: RuntimeHandle,
        name: &'static str,
        unit: &'static str,
        scope: Scope,
    ) -> Self {
        let status = WorkerStatus {
            name,
            unit,
            scope,
            state: WorkerState::Sleeping,
            since: runtime.wall(),
            wakes_at: None,
            schedule: Schedule::default(),
            budget: Budget::default(),
            progress: Progress::default(),
            gauges: Vec::new(),
            steps: 0,
            errors: 0,
            last_error: None,
        };
        Self { runtime, status: Rc::new(RefCell::new(status)) }
    }

    pub fn add_processed(&self, count: u64) {
        self.status.borrow_mut().progress.processed += count;
    }

    pub fn set_backlog(&self, count: u64) {
        self.status.borrow_mut().progress.backlog = Some(count);
    }

    pub fn set_gauges(&self, gauges: Vec<BucketGauge>) {
        self.status.borrow_mut().gauges = gauges;
    }

    /// Deducts a finished item between two counts. Only a count may report an empty backlog,
    /// because operators wait for that and new items may have arrived.
    pub fn reduce_backlog(&self) {
        if let Some(count @ 2..) = &mut self.status.borrow_mut().progress.backlog {
            *count -= 1;
        }
    }

    /// `total` may be an estimate, or 0 if it is unknown.
    pub fn set_pass_position(&self, done: u64, total: u64) {
        let ratio = (total > 0).then(|| done.min(total) as f64 / total as f64);
        self.status.borrow_mut().progress.pass_ratio = ratio;
    }

    pub fn finish_pass(&self) {
        let progress = &mut self.status.borrow_mut().progress;
        progress.pass_ratio = None;
        progress.last_pass = Some(self.runtime.wall());
    }

    /// Takes the end of the last pass from a stored schedule.
    pub fn restore_last_pass(&self, ended: Option<WallMs>) {
        self.status.borrow_mut().progress.last_pass = ended;
    }

    /// Records an error that does not end the step. The runner records those that do.
    pub fn error(&self, error: &dyn Display) {
        let error = LastError { at: self.runtime.wall(), message: error.to_string() };
        let mut status = self.status.borrow_mut();
        status.errors += 1;
        status.last_error = Some(error);
    }

    pub(super) fn status(&self) -> WorkerStatus {
        self.status.borrow().clone()
    }

    pub(super) fn count_step(&self) {
        self.status.borrow_mut().steps += 1;
    }

    pub(super) fn enter(&self, state: WorkerState) {
        let mut status = self.status.borrow_mut();
        status.wakes_at = None;
        if status.state != state {
            status.state = state;
            status.since = self.runtime.wall();
        }
    }
}
