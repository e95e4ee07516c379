//! The tasks of a core. Each runs on its own, and ends alone if it panics.
//!
//! The [`executor`] decides only the order of polls. This module owns the futures and their wakers:
//! - The event loop must know whether any task is runnable before it sleeps.
//! - A wake-up from another thread must ring the core's doorbell.
//! - The executor does not drop the tasks that still wait when it ends: their connections would
//!   stay open and their drives locked. [`Tasks::close`] drops them on their core.
//! - A task must not begin inside the call that spawns it. The executor would run it at once, while
//!   the caller may have borrowed what the task needs.
//!
//! A waker belongs to a slot of the task table and is reused with it. One that outlives its task
//! can therefore cause a spurious poll of a later task, which every future must tolerate.

use std::any::Any;
use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use crossbeam_queue::SegQueue;
use futures_util::future::LocalBoxFuture;

use super::affinity::CoreId;
use super::backend::Backend;
use super::doorbell::Doorbell;
use super::executor;

thread_local! {
    static CURRENT: RefCell<Weak<Tasks>> = const { RefCell::new(Weak::new()) };
}

pub(super) struct Tasks {
    core: CoreId,
    backend: Backend,
    remote: Arc<RemoteWakeups>,
    /// Empty after [`Self::close`].
    slots: RefCell<Vec<Slot>>,
    free: RefCell<Vec<usize>>,
    runnable: Cell<usize>,
    is_closed: Cell<bool>,
}

struct Slot {
    waker: Arc<SlotWaker>,
    task: Option<Task>,
}

struct Task {
    /// `None` while it is being polled.
    future: Option<LocalBoxFuture<'static, ()>>,
    /// Puts the task into the executor's queue. It never leaves the core.
    schedule: Waker,
    is_runnable: bool,
}

/// The slots that other threads have woken, each at most once.
struct RemoteWakeups {
    slots: SegQueue<usize>,
    doorbell: Arc<Doorbell>,
}

struct SlotWaker {
    index: usize,
    remote: Arc<RemoteWakeups>,
    /// Whether the slot is in [`RemoteWakeups::slots`].
    is_queued: AtomicBool,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A thread that is ending may have dropped its locals.
        let current = CURRENT.try_with(|current| current.borrow().upgrade()).ok().flatten();
        if let Some(tasks) = current.filter(|tasks| Arc::ptr_eq(&tasks.remote, &self.remote)) {
            tasks.wake(self.index);
        } else if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.remote.slots.push(self.index);
            self.remote.doorbell.ring();
        }
    }
}

impl Tasks {
    /// Creates the task table of the calling thread.
    pub(super) fn new(core: CoreId, backend: Backend, doorbell: Arc<Doorbell>) -> Rc<Self> {
        let tasks = Rc::new(Self {
            core,
            backend,
            remote: Arc::new(RemoteWakeups { slots: SegQueue::new(), doorbell }),
            slots: RefCell::default(),
            free: RefCell::default(),
            runnable: Cell::new(0),
            is_closed: Cell::new(false),
        });
        CURRENT.set(Rc::downgrade(&tasks));
        tasks
    }

    /// Runs `future` after the tasks that are runnable now. After [`Self::close`] it is dropped instead.
    pub(super) fn spawn(self: &Rc<Self>, future: LocalBoxFuture<'static, ()>) {
        if self.is_closed() {
            return;
        }
        let index = self.free.borrow_mut().pop().unwrap_or_else(|| self.add_slot());
        let waker = Waker::from(Arc::clone(&self.slots.borrow()[index].waker));
        let (tasks, mut future) = (Rc::clone(self), Some(future));
        let task = poll_fn(move |context| {
            if future.is_none() {
                return tasks.poll(index, &waker);
            }
            // This first poll is inside `executor::spawn`.
            let schedule = context.waker().clone();
            let task = Task { future: future.take(), schedule, is_runnable: false };
            tasks.slots.borrow_mut()[index].task = Some(task);
            tasks.wake(index);
            Poll::Pending
        });
        executor::spawn(self.backend, task);
    }

    pub(super) fn any_runnable(&self) -> bool {
        self.runnable.get() > 0
    }

    /// Makes the tasks runnable that other threads have woken. Later wake-ups ring the doorbell again.
    pub(super) fn take_remote_wakeups(&self) {
        for _ in 0..self.remote.slots.len() {
            let Some(index) = self.remote.slots.pop() else { return };
            // A swap, to acquire the writes of threads that found the slot queued already.
            self.slots.borrow()[index].waker.is_queued.swap(false, Ordering::AcqRel);
            self.wake(index);
        }
    }

    /// Drops every task, and accepts no more. A task that calls this is dropped when its poll returns.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        for task in self.slots.take().into_iter().filter_map(|slot| slot.task) {
            self.drop_future(task.future);
            task.schedule.wake(); // So that the executor, too, frees its part.
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    fn add_slot(&self) -> usize {
        let mut slots = self.slots.borrow_mut();
        let (index, remote) = (slots.len(), Arc::clone(&self.remote));
        let waker = Arc::new(SlotWaker { index, remote, is_queued: AtomicBool::new(false) });
        slots.push(Slot { waker, task: None });
        index
    }

    fn task(&self, index: usize) -> Option<RefMut<'_, Task>> {
        RefMut::filter_map(self.slots.borrow_mut(), |slots| slots.get_mut(index)?.task.as_mut())
            .ok()
    }

    fn wake(&self, index: usize) {
        if let Some(mut task) = self.task(index).filter(|task| !task.is_runnable) {
            task.is_runnable = true;
            self.runnable.update(|runnable| runnable + 1);
            task.schedule.wake_by_ref();
        }
    }

    fn poll(&self, index: usize, waker: &Waker) -> Poll<()> {
        let Some(mut task) = self.task(index) else { return Poll::Ready(()) };
        let mut future = task.future.take().expect("polls do not nest");
        self.runnable.update(|runnable| runnable - usize::from(task.is_runnable));
        task.is_runnable = false;
        drop(task);

        self.remote.doorbell.beat();
        let context = &mut Context::from_waker(waker);
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
            Ok(Poll::Pending) => {
                if let Some(mut task) = self.task(index) {
                    task.future = Some(future);
                    return Poll::Pending;
                }
            }
            Ok(Poll::Ready(())) => {}
            Err(panic) => report(self.core, &*panic),
        }
        self.drop_future(Some(future));
        self.remove(index);
        Poll::Ready(())
    }

    fn remove(&self, index: usize) {
        if let Some(task) = self.slots.borrow_mut().get_mut(index).and_then(|slot| slot.task.take())
        {
            // It may have woken itself in its last poll.
            self.runnable.update(|runnable| runnable - usize::from(task.is_runnable));
            self.free.borrow_mut().push(index);
        }
    }

    fn drop_future(&self, future: Option<LocalBoxFuture<'static, ()>>) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(future))) {
            report(self.core, &*panic);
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

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use futures_channel::oneshot;

    use super::*;
    use crate::runtime::tests::on_one_core;
    use crate::seam::Spawn;

    /// Waits until `replier` answers, many times, so that it finds the core asleep and about to sleep.
    async fn ask_often(replier: mpsc::Sender<oneshot::Sender<()>>) {
        for _ in 0..5000 {
            let (reply, replied) = oneshot::channel();
            replier.send(reply).unwrap();
            replied.await.unwrap();
        }
    }

    #[test]
    fn a_task_is_woken_by_a_thread_and_by_another_core() {
        for is_core in [false, true] {
            let (replier, requests) = mpsc::channel::<oneshot::Sender<()>>();
            let requests = Arc::new(std::sync::Mutex::new(requests));
            let reply = move || requests.lock().unwrap().iter().for_each(|it| it.send(()).unwrap());
            thread::scope(|scope| {
                scope.spawn(move || match is_core {
                    true => on_one_core(move |_| {
                        let reply = reply.clone();
                        async move { reply() }
                    }),
                    false => reply(),
                });
                on_one_core(move |_| ask_often(replier.clone()));
            });
        }
    }

    #[test]
    fn wakers_of_ended_tasks_leave_the_core_able_to_sleep() {
        let waker = on_one_core(|runtime| async move {
            let (sender, waker) = oneshot::channel();
            runtime.spawn(async move {
                let waker = poll_fn(|context| {
                    let waker = context.waker().clone();
                    assert!(waker.will_wake(context.waker()));
                    Poll::Ready(waker)
                });
                let waker = waker.await;
                waker.wake_by_ref();
                sender.send(waker).unwrap();
            });
            let waker = waker.await.unwrap();
            waker.wake_by_ref();
            thread::scope(|scope| drop(scope.spawn(|| (0..3).for_each(|_| waker.wake_by_ref()))));
            let tasks = &runtime.core.tasks;
            assert_eq!(tasks.remote.slots.len(), 1, "the queue is bounded by the slots");
            tasks.take_remote_wakeups();
            assert!(!tasks.any_runnable());
            waker
        });
        waker.wake();
    }
}
