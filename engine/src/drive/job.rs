//! A background job of a drive: runs at most once at a time, and records how its last run ended.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::{Drive, RETRY};
use crate::abort_guard::AbortGuard;
use crate::error::{Error, Result};
use crate::progress::Progress;
use crate::seam::{Moment, Runtime, Storage};

pub(super) struct Job<R> {
    runtime: R,
    running: Cell<bool>,
    /// Counts the runs that have ended, and the steps that they reported.
    progress: Progress,
    idle_since: Cell<Moment>,
    failure: RefCell<Option<(Error, Moment)>>,
}

impl<R: Runtime> Job<R> {
    pub(super) fn new(runtime: R) -> Rc<Self> {
        let (running, progress, idle_since, failure) = Default::default();
        Rc::new(Self { runtime, running, progress, idle_since, failure })
    }

    /// Spawns `work`, unless the job is running. A panic fences the drive: requests may be waiting.
    pub(super) fn start<S: Storage>(
        self: &Rc<Self>,
        drive: &Rc<Drive<R, S>>,
        work: impl AsyncFnOnce(&Rc<Drive<R, S>>) -> Result<()> + 'static,
    ) {
        if self.running.replace(true) {
            return;
        }
        let (job, drive) = (Rc::clone(self), Rc::clone(drive));
        self.runtime.spawn(async move {
            let unfinished = AbortGuard::new(|| {
                job.running.set(false);
                drive.fence(Error::Unavailable { reason: "a task of the drive failed" });
            });
            // The caller may be in the middle of a step that relies on cached rows.
            drive.yield_now().await;
            let result = work(&drive).await;
            unfinished.done();
            job.reset_idle_time();
            job.failure.replace(result.err().map(|error| (error, job.idle_since.get())));
            job.running.set(false);
            job.report_step();
            drive.journal.notify_space_freed();
        });
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.get()
    }
    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }
    pub(super) fn report_step(&self) {
        self.progress.advance(self.progress.reached() + 1);
    }
    /// Waits until a run reports a step or ends.
    pub(super) async fn next_step(&self) -> Result<()> {
        self.progress.wait(self.progress.reached() + 1).await
    }

    /// The time since the last run ended.
    pub(super) fn idle_time(&self) -> Duration {
        self.runtime.now().since(self.idle_since.get())
    }
    pub(super) fn reset_idle_time(&self) {
        self.idle_since.set(self.runtime.now());
    }

    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.borrow().as_ref().map(|(error, _)| error.clone())
    }
    /// The failure of the last run, while it is too early for a retry.
    pub(super) fn recent_failure(&self) -> Option<Error> {
        let (error, at) = self.failure.borrow().clone()?;
        (self.runtime.now().since(at) < RETRY).then_some(error)
    }
}
