//! The tasks of a core: each runs on its own, and ends alone if it panics.
//!
//! They are kept in a list because glommio does not drop the tasks that still wait when an
//! executor ends: their connections would stay open and their drives locked. [`Tasks::close`]
//! drops them on their core.
//!
//! A task does not begin inside the call that spawns it. (glommio would run it at once, in the
//! middle of whatever the caller has borrowed.)

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::affinity::CoreId;

#[derive(Default)]
pub(super) struct Tasks {
    slots: RefCell<Vec<Option<Rc<Task>>>>,
    free: RefCell<Vec<usize>>,
    closed: Cell<bool>,
}

pub(super) struct Task {
    /// `None` once it ended or was dropped.
    future: RefCell<Option<Pin<Box<dyn Future<Output = ()>>>>>,
    /// Set at the first poll; glommio uses one waker for all the life of a task.
    waker: OnceCell<Waker>,
}

impl Tasks {
    /// Returns the new task and its slot, or `None` after [`Self::close`].
    pub(super) fn add(
        &self,
        future: impl Future<Output = ()> + 'static,
    ) -> Option<(Rc<Task>, usize)> {
        if self.closed.get() {
            return None;
        }
        let task =
            Rc::new(Task { future: RefCell::new(Some(Box::pin(future))), waker: OnceCell::new() });
        let slot = self.insert(Rc::clone(&task));
        Some((task, slot))
    }

    fn insert(&self, task: Rc<Task>) -> usize {
        let mut slots = self.slots.borrow_mut();
        if let Some(slot) = self.free.borrow_mut().pop() {
            slots[slot] = Some(task);
            return slot;
        }
        slots.push(Some(task));
        slots.len() - 1
    }

    pub(super) fn remove(&self, slot: usize) {
        // After `close` the list is empty and numbers mean nothing.
        if let Some(place) = self.slots.borrow_mut().get_mut(slot) {
            *place = None;
            self.free.borrow_mut().push(slot);
        }
    }

    /// Drops every task, and lets in no more.
    pub(super) fn close(&self, core: CoreId) {
        self.closed.set(true);
        let tasks = self.slots.take();
        for task in tasks.into_iter().flatten() {
            task.end(core);
            if let Some(waker) = task.waker.get() {
                waker.wake_by_ref(); // So that glommio, too, gives up its part.
            }
        }
    }
}

impl Task {
    /// Stores the waker, and returns whether this is the first poll.
    pub(super) fn set_waker(&self, waker: &Waker) -> bool {
        self.waker.set(waker.clone()).is_ok()
    }

    pub(super) fn poll(&self, core: CoreId, context: &mut Context<'_>) -> Poll<()> {
        let polled = {
            let mut place = self.future.borrow_mut();
            let Some(future) = place.as_mut() else { return Poll::Ready(()) };
            catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)))
        };
        match polled {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(())) => {}
            Err(panic) => report(core, &*panic),
        }
        self.end(core);
        Poll::Ready(())
    }

    fn end(&self, core: CoreId) {
        let future = self.future.borrow_mut().take();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(future))) {
            report(core, &*panic);
        }
    }
}

fn report(core: CoreId, panic: &(dyn Any + Send)) {
    let reason = panic_text(panic);
    tracing::error!(core = core.0, reason, "a task panicked and was ended");
}

/// What a panic said, as far as it was text.
pub(super) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("(no text)")
}
