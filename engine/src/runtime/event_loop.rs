//! The state of one core, and the task that polls its event sources whenever its doorbell rings.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{join, select};
use glommio::io::BufferedFile;

use super::affinity::CoreId;
use super::doorbell::{Doorbell, DoorbellWaiters};
use super::idle_point::IdlePoints;
use super::random::Generator;
use super::ring::Rings;
use super::tasks::{Tasks, panic_text};
use crate::buffer::Arena;

/// A source of work that the core drains when its doorbell rings.
pub(super) trait Inbox {
    /// Takes what is there, up to a bound; true if there may be more.
    fn drain(&self) -> bool;
}

/// All that belongs to one core and never leaves it.
pub(super) struct Core {
    pub(super) id: CoreId,
    pub(super) cpu: usize,
    pub(super) doorbell: Arc<Doorbell>,
    pub(super) waiters: DoorbellWaiters,
    pub(super) rings: Rings,
    pub(super) idle_points: IdlePoints,
    pub(super) arena: Arena,
    pub(super) random: Generator,
    pub(super) tasks: Tasks,
    inboxes: RefCell<Vec<Rc<dyn Inbox>>>,

    stopping: Cell<bool>,
}

impl Core {
    /// Makes the core's own things on the thread that will run it.
    pub(super) fn new(
        id: CoreId,
        cpu: usize,
        doorbell: Arc<Doorbell>,
        arena_bytes: u64,
    ) -> io::Result<Self> {
        let home = Arc::clone(&doorbell);
        let arena = Arena::map(arena_bytes, move || home.ring())?;
        arena.serve_this_thread();
        Ok(Self {
            id,
            cpu,
            waiters: DoorbellWaiters::new(Arc::clone(&doorbell)),
            doorbell,
            rings: Rings::default(),
            idle_points: IdlePoints::default(),
            arena,
            random: Generator::from_kernel()?,
            tasks: Tasks::default(),
            inboxes: RefCell::default(),

            stopping: Cell::new(false),
        })
    }

    /// Runs `future` as a separate task. A core that is shutting down drops it instead.
    pub(super) fn spawn(self: &Rc<Self>, future: impl Future<Output = ()> + 'static) {
        let Some((task, slot)) = self.tasks.add(future) else { return };
        let core = Rc::clone(self);
        let shell = poll_fn(move |context| {
            if task.set_waker(context.waker()) {
                context.waker().wake_by_ref(); // The first poll is inside `spawn`.
                return Poll::Pending;
            }
            core.doorbell.beat();
            if task.poll(core.id, context).is_pending() {
                return Poll::Pending;
            }
            core.tasks.remove(slot);
            Poll::Ready(())
        });
        glommio::spawn_local(shell).detach();
    }

    pub(super) fn add_inbox(&self, inbox: Rc<dyn Inbox>) {
        self.inboxes.borrow_mut().push(inbox);
        // Something may already be in it.
        self.doorbell.ring();
    }

    /// Looks at everything that may have rung the bell.
    fn answer(&self) {
        self.idle_points.note_answer();
        self.doorbell.acknowledge();
        self.rings.turn();
        self.arena.wake_waiting();
        self.waiters.wake_all();
        let mut index = 0;
        // The list may grow while an inbox is drained.
        while let Some(inbox) = { self.inboxes.borrow().get(index).cloned() } {
            if self.drain(&*inbox) {
                self.doorbell.ring();
            }
            index += 1;
        }
    }

    /// A panic in the consumer of a message ends neither the core nor the messages after it.
    fn drain(&self, inbox: &dyn Inbox) -> bool {
        let drained = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| inbox.drain()));
        drained.unwrap_or_else(|panic| {
            let reason = panic_text(&*panic);
            tracing::error!(
                core = self.id.0,
                reason,
                "the handler of a cross-core message panicked"
            );
            true
        })
    }
}

/// The task that waits for the bell.
pub(super) struct DoorbellReader {
    core: Rc<Core>,
    bell: glommio::task::JoinHandle<()>,
}

impl DoorbellReader {
    /// Must be called on the executor of `core`.
    pub(super) fn open(core: &Rc<Core>) -> io::Result<Self> {
        let file = core.doorbell.open_reader()?;
        let at_bell = Rc::clone(core);
        let bell = glommio::spawn_local(async move {
            select(
                pin!(answer_until_stopped(&at_bell, &file)),
                pin!(join(
                    at_bell.rings.keep_submitting(),
                    at_bell.idle_points.keep_watching(&at_bell.doorbell)
                )),
            )
            .await;
            if let Err(error) = file.close().await {
                tracing::warn!(%error, "closing a worker thread's eventfd failed");
            }
        });
        Ok(Self { core: Rc::clone(core), bell: bell.detach() })
    }

    /// Drops the core's tasks, waits for its in-flight operations, and stops reading the doorbell.
    pub(super) async fn close(self) {
        self.core.tasks.close(self.core.id);
        // Inboxes may hold the core itself, so they are dropped now.
        self.core.inboxes.take();
        self.core.rings.close().await;
        self.core.stopping.set(true);
        self.core.doorbell.force_ring();
        self.bell.await;
    }
}

async fn answer_until_stopped(core: &Core, bell: &BufferedFile) {
    while !core.stopping.get() {
        match bell.read_at(0, 8).await {
            Ok(_) => core.answer(),
            Err(error) => {
                let error = io::Error::from(error);
                let transient = matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN));
                assert!(transient, "a core cannot read its doorbell: {error}");
            }
        }
    }
}
