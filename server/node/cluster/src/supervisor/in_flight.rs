//! Fails the requests that are in flight when a drive is fenced for not responding.
//!
//! Such a drive stays open and may resume, so its requests still run to their end. To a caller they
//! are like requests to a peer whose replies were lost.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;

use basalt_engine::Error;
use basalt_engine::request::Reply;
use basalt_engine::seam::Runtime;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, Shared, select};

use super::{DriveLocation, DriveSupervisor, SILENT, State};

/// Wakes all current waiters. A waiter that is dropped leaves nothing behind.
pub(super) struct SilenceSignal {
    sender: Cell<oneshot::Sender<()>>,
    receiver: RefCell<Shared<oneshot::Receiver<()>>>,
}

impl Default for SilenceSignal {
    fn default() -> Self {
        let (sender, receiver) = oneshot::channel();
        Self { sender: Cell::new(sender), receiver: RefCell::new(receiver.shared()) }
    }
}

impl SilenceSignal {
    pub(super) fn raise(&self) {
        let (sender, receiver) = oneshot::channel();
        drop(self.receiver.replace(receiver.shared()));
        self.sender.set(sender);
    }
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Waits until the drive is fenced for not responding, and returns the reply for its requests.
    async fn silence(&self) -> Reply {
        if !matches!(*self.state.borrow(), State::Silent(_)) {
            let raised = self.silence.receiver.borrow().clone();
            let _cancelled = raised.await;
        }
        self.meter.answered(Reply::Failed(Error::Unavailable { reason: SILENT }))
    }

    /// Waits for the `reply` to a request that is already executed, or drops it if the drive hangs.
    pub(super) async fn reply_or_fail(&self, reply: impl Future<Output = Reply>) -> Reply {
        select(pin!(reply), pin!(self.silence())).await.factor_first().0
    }

    /// Runs `request` to its end, but replies early if the drive hangs.
    pub(super) fn run_or_fail(
        self: Rc<Self>,
        request: LocalBoxFuture<'static, Reply>,
    ) -> LocalBoxFuture<'static, Reply> {
        Box::pin(async move {
            match select(request, pin!(self.silence())).await {
                Either::Left((reply, _)) => reply,
                Either::Right((failure, request)) => {
                    self.runtime.spawn(request.map(drop));
                    failure
                }
            }
        })
    }
}
