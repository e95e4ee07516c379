//! The entry points of a drive, with panics contained: a panic in a drive's code fences that drive
//! and fails the call. The caller's task goes on, and so do the other drives that it serves.
//!
//! A panic may leave the drive's memory half changed. A fenced drive never writes or reports that
//! memory again, and its supervisor reopens it from the storage. The simulation does not catch
//! panics ([`Spawn::contains_panics`]): there a panic fails the seed.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use futures_util::FutureExt;

use super::salvage::NewIndex;
use super::{Drive, FastPathResult, PendingReply, SalvageProgress, ScrubOutcome, ScrubRate};
use crate::error::{Error, Result};
use crate::request::{Reply, Request, SetMap};
use crate::seam::{Runtime, Spawn, Storage};
use crate::units::DriveId;

pub(super) const PANICKED: Error = Error::Unavailable {
    reason: "its code panicked. This is a defect: report the log lines before this one",
};

type Panic = Box<dyn Any + Send>;

/// The error that replaces `panic`. The panic hook has logged its message and place.
#[cold]
fn error_of(runtime: &impl Spawn, panic: Panic) -> Error {
    if !runtime.contains_panics() {
        resume_unwind(panic);
    }
    PANICKED
}

/// Contains a panic in `work`, which opens or rebuilds a drive that is not in use yet.
pub(super) async fn contained<T>(
    runtime: &impl Spawn,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let ended = AssertUnwindSafe(work).catch_unwind().await;
    ended.unwrap_or_else(|panic| Err(error_of(runtime, panic)))
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Executes a request on the fast path if possible, without waiting.
    #[inline]
    pub fn begin(self: &Rc<Self>, request: &Request) -> FastPathResult {
        // Requests and replies are large, and `catch_unwind` would copy each of them several times.
        let mut executed = None;
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| executed = self.try_execute(request)))
        {
            return FastPathResult::Answered(Reply::Failed(self.fence_after(panic)));
        }
        match executed {
            Some(pending) if pending.wait_for <= self.journal.durable_reached() => {
                FastPathResult::Answered(pending.reply)
            }
            Some(pending) => FastPathResult::Until(pending),
            None => FastPathResult::Later,
        }
    }

    /// Waits until the change made by [`Self::begin`] is durable, and returns the reply.
    pub fn finish(self: &Rc<Self>, pending: PendingReply) -> impl Future<Output = Reply> {
        self.contain(self.finish_uncontained(pending), Reply::Failed)
    }

    /// Answers a request that [`Self::begin`] deferred to the slow path.
    pub fn handle_later(self: &Rc<Self>, request: Request) -> impl Future<Output = Reply> {
        self.contain(self.handle_later_uncontained(request), Reply::Failed)
    }

    /// Verifies the next run or small shard. A corrupt shard is reported in the outcome, not as an
    /// error.
    pub async fn scrub(self: &Rc<Self>, pace: ScrubRate) -> Result<ScrubOutcome> {
        self.contain(self.scrubber.step(self, pace), Err).await
    }

    /// Installs, on a drive that is not in use, a map in which it does not vote.
    pub async fn rejoin(self: &Rc<Self>, map: SetMap) -> Result<()> {
        self.contain(self.rejoin_uncontained(map), Err).await
    }

    /// Converts the damaged drive on `storage`, which must be closed, into drive `id`: see
    /// [`super::salvage`].
    pub async fn salvage(
        runtime: R,
        storage: S,
        id: DriveId,
        memory_bytes: u64,
        on_progress: &dyn Fn(SalvageProgress),
        can_be_spared: impl AsyncFnOnce() -> bool,
    ) -> Result<SalvageProgress> {
        let own = runtime.clone();
        let work = NewIndex::salvage(own, storage, id, memory_bytes, on_progress, can_be_spared);
        contained(&runtime, work).await
    }

    /// Runs a background task of the drive. The task does not keep the drive open.
    pub(super) fn spawn_contained(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        let drive = Rc::downgrade(self);
        let task = AssertUnwindSafe(task).catch_unwind();
        self.runtime.spawn(task.map(move |ended| match (ended, drive.upgrade()) {
            (Ok(()), _) => {}
            (Err(panic), Some(drive)) => drop(drive.fence_after(panic)),
            (Err(panic), None) => resume_unwind(panic),
        }));
    }

    /// Contains a panic in `work`. An `async fn` would store `work` twice, and enlarge the future
    /// of every read.
    pub(super) fn contain<T>(
        &self,
        work: impl Future<Output = T>,
        failed: impl FnOnce(Error) -> T,
    ) -> impl Future<Output = T> {
        let ended = AssertUnwindSafe(work).catch_unwind();
        ended.map(|ended| ended.unwrap_or_else(|panic| failed(self.fence_after(panic))))
    }

    #[cold]
    fn fence_after(&self, panic: Panic) -> Error {
        let error = error_of(&self.runtime, panic);
        self.fence(error.clone());
        error
    }
}
