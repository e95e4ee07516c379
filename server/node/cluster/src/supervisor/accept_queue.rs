//! Connects a drive to its core's mailbox, and holds its replies to accept requests until they are
//! durable.
//!
//! The journal makes them durable in order, so one task waits for the oldest. A future for each
//! reply would cost a PUT two allocations and a wake-up on every drive.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::drive::{Drive, PendingReply};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Moment, Runtime, Storage};
use basalt_net::cores::ReplyTo;
use futures_util::future::LocalBoxFuture;

use super::metrics::Kind;
use super::{DriveLocation, DriveSupervisor, Served};

pub struct AcceptQueue<B: DriveLocation, R: Runtime> {
    supervisor: Rc<DriveSupervisor<B, R>>,
    replies: RefCell<VecDeque<QueuedReply<R, B::Storage>>>,
    /// Set while the task has no reply to wait for.
    task: Cell<Option<Waker>>,
}

struct QueuedReply<R: Runtime, S: Storage> {
    /// The supervisor fences a drive before it opens another, which ends the waits of this one.
    drive: Rc<Drive<R, S>>,
    pending: PendingReply,
    since: Moment,
    to: ReplyTo,
}

impl<B: DriveLocation, R: Runtime> AcceptQueue<B, R> {
    /// Starts a task that runs as long as the core.
    pub fn start(supervisor: Rc<DriveSupervisor<B, R>>) -> Rc<Self> {
        let queue =
            Rc::new(Self { supervisor, replies: RefCell::default(), task: Cell::new(None) });
        queue.spawn_task();
        queue
    }

    /// As [`basalt_net::cores::Serve`].
    #[inline]
    pub fn serve(&self, request: Request, to: &ReplyTo) -> Option<LocalBoxFuture<'static, Reply>> {
        match self.supervisor.serve(request) {
            Served::Now(reply) => to.send(self.supervisor.position, reply),
            Served::Later(reply) => return Some(Rc::clone(&self.supervisor).run_or_fail(reply)),
            Served::Accepted(drive, pending) => {
                let since = self.supervisor.meter.begin_wait(&self.supervisor.runtime);
                let mut replies = self.replies.borrow_mut();
                replies.push_back(QueuedReply { drive, pending, since, to: to.clone() });
                if let Some(task) = self.task.take() {
                    task.wake();
                }
            }
        }
        None
    }

    fn spawn_task(self: &Rc<Self>) {
        let queue = Rc::clone(self);
        self.supervisor.runtime.spawn(async move {
            let _ended = AbortGuard::new(|| match std::thread::panicking() {
                // A panic must cost only one reply.
                true => queue.spawn_task(),
                // The core is stopping. The replies hold the mailbox, which holds this queue.
                false => drop(queue.replies.take()),
            });
            queue.send_replies().await;
        });
    }

    async fn send_replies(&self) {
        let DriveSupervisor { meter, runtime, position, .. } = &*self.supervisor;
        loop {
            let oldest = poll_fn(|task| match self.replies.borrow_mut().pop_front() {
                Some(oldest) => Poll::Ready(oldest),
                None => {
                    self.task.set(Some(task.waker().clone()));
                    Poll::Pending
                }
            });
            let QueuedReply { drive, pending, since, to } = oldest.await;
            let _waits = meter.end_wait_on_drop(Kind::Journal, since, runtime);
            let reply = match drive.is_finished(&pending) {
                true => meter.answered(pending.into_reply()),
                false => {
                    self.supervisor.reply_or_fail(self.supervisor.finish(&drive, pending)).await
                }
            };
            to.send(*position, reply);
        }
    }
}
