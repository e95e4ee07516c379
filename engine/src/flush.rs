//! Group flush: callers that arrive while a flush is in flight share the next one. After one
//! failure, all further flushes fail.

use std::cell::Cell;
use std::rc::Rc;

use crate::abort_guard::AbortGuard;
use crate::error::{Error, Result};
use crate::progress::Progress;
use crate::seam::{Runtime, Storage};

pub(crate) struct Flushes<R: Runtime, S: Storage> {
    runtime: R,
    storage: Rc<S>,
    asked: Cell<u64>,
    done: Progress,
    running: Cell<bool>,
}

impl<R: Runtime, S: Storage> Flushes<R, S> {
    pub(crate) fn new(runtime: R, storage: Rc<S>) -> Rc<Self> {
        Rc::new(Self {
            runtime,
            storage,
            asked: Cell::new(0),
            done: Progress::default(),
            running: Cell::new(false),
        })
    }

    /// Makes all writes durable that completed before the call.
    pub(crate) async fn flush(self: &Rc<Self>) -> Result<()> {
        let ticket = self.asked.get() + 1;
        self.asked.set(ticket);
        if !self.running.replace(true) {
            self.runtime.spawn(Rc::clone(self).run());
        }
        self.done.wait(ticket).await
    }

    pub(crate) fn fail(&self, error: Error) {
        self.done.fail(error);
    }

    async fn run(self: Rc<Self>) {
        let unfinished = AbortGuard::new(|| {
            self.running.set(false);
            self.fail(Error::Unavailable { reason: "flushing the drive failed" });
        });
        while self.done.reached() < self.asked.get() && self.done.check().is_ok() {
            let covered = self.asked.get();
            match self.storage.flush().await {
                Ok(()) => self.done.advance(covered),
                Err(error) => self.done.fail(as_flush_failure(error)),
            }
        }
        self.running.set(false);
        unfinished.done();
    }
}

/// Converts the failure of a durable write or flush, after which the drive's contents are unknown.
/// The result is never `Full`, because that error promises that nothing was stored.
pub(crate) fn as_flush_failure(error: Error) -> Error {
    match error {
        Error::Io { errno, .. } => Error::FlushFailed { errno },
        Error::Full { .. } => Error::FlushFailed { errno: libc::ENOSPC },
        other => other,
    }
}
