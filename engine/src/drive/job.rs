//! A background job of a drive. At most one execution (a "run") is in progress at a time, and the
//! job records how the last one ended.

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
            // Yield first: the caller may rely on cached index rows, which the job could evict.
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

    /// The time since the last run ended or [`Self::reset_idle_time`] was called, whichever is
    /// later. Compaction calls that to postpone its next search for segments.
    pub(super) fn idle_time(&self) -> Duration {
        self.runtime.now().since(self.idle_since.get())
    }
    pub(super) fn reset_idle_time(&self) {
        self.idle_since.set(self.runtime.now());
    }

    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.borrow().as_ref().map(|(error, _)| error.clone())
    }
    /// The error of the last run, if it failed less than [`RETRY`] ago.
    pub(super) fn recent_failure(&self) -> Option<Error> {
        let (error, at) = self.failure.borrow().clone()?;
        (self.runtime.now().since(at) < RETRY).then_some(error)
    }
}
