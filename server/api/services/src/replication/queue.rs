//! The queue of one bucket and target. It pages through the drives' index with its own cursors,
//! starts a job for each item that is due, and retries failures with increasing backoff.
//!
//! Invariants: a queue waits for no other queue. It runs one job at a time for each key, so a
//! version and its delete cannot overtake each other.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::backoff::Backoff;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::SetIndex;
use basalt_jobs::{BacklogCursor, Jobs, PendingItem, PendingSubject};
use basalt_sets::rules::replication::TargetId;
use basalt_sets::shared_memory::{Charge, Purpose};
use basalt_store::Bucket;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use futures_util::lock::Mutex;

use super::link::{Link, WINDOW_MIN};
use super::scheduler::{INTERVAL, Sender};

/// Items beyond this number, or without shared memory, are read again in every pass.
const BACKOFFS_MAX: usize = 250_000;
const BYTES_PER_BACKOFF: u64 = 64;
pub(super) const RETRY_MAX: Duration = Duration::from_secs(60);
/// A drive lists a write before it is committed, so an item without work is checked again.
const FIRST_RECHECK: Duration = Duration::from_millis(20);
const RECHECK_MAX: Duration = Duration::from_secs(900);
/// The pause after a page that started no job, as a multiple of the time that it took.
const REST_FACTOR: u32 = 3;

/// A spawned task that is cancelled when this handle is dropped.
pub(super) struct Task(AbortHandle);

impl Task {
    pub(super) fn spawn(runtime: &RuntimeHandle, work: impl Future<Output = ()> + 'static) -> Self {
        let (work, handle) = abortable(work.boxed_local());
        // The task drops this handle when it ends or panics.
        let own = Self(handle.clone());
        runtime.spawn(work.map(move |_| drop(own)));
        Self(handle)
    }

    pub(super) fn is_running(&self) -> bool {
        !self.0.is_aborted()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The result of a job. Of several results for one key, the greatest applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum JobResult {
    /// The item has no work for this queue.
    NoWork,
    /// The item waits for something that will end by itself.
    Deferred,
    Failed,
    Progressed,
}

/// An increasing retry delay.
#[derive(Clone, Copy)]
pub(super) struct RetryDelay {
    length: Duration,
    pub until: Moment,
}

impl RetryDelay {
    fn new(length: Duration, now: Moment) -> Self {
        Self { length, until: now.plus(length) }
    }

    pub(super) fn after_failure(former: Option<Self>, max: Duration, now: Moment) -> Self {
        let former = former.map_or(Duration::ZERO, |former| former.length);
        Self::new(Backoff::new(INTERVAL, max).after(former), now)
    }

    fn after(former: Option<Self>, result: JobResult, now: Moment) -> Option<Self> {
        match result {
            JobResult::NoWork => {
                let length = former.map_or(FIRST_RECHECK, |former| former.length * 8);
                Some(Self::new(length.min(RECHECK_MAX), now))
            }
            JobResult::Deferred => Some(Self::new(INTERVAL / 2, now)),
            JobResult::Failed => Some(Self::after_failure(former, RETRY_MAX, now)),
            JobResult::Progressed => None,
        }
    }
}

pub(super) struct Queue {
    pub sender: Rc<Sender>,
    /// Only its name and incarnation stay current.
    pub bucket: Bucket,
    /// The queue without a link runs the bucket's scans and removes checkpoints.
    pub link: Option<Link>,
    /// Any queue that handles a key drops its pending state for removed targets. The queue without a
    /// link does so if it is the only one.
    pub handles_keys: Cell<bool>,
    jobs: RefCell<BTreeMap<(SetIndex, PendingSubject), Task>>,
    key_locks: RefCell<BTreeMap<Bytes, Weak<Mutex<()>>>>,
    /// By the item's revision.
    backoffs: RefCell<BTreeMap<u64, RetryDelay>>,
    backoffs_memory: RefCell<Charge>,
    next_pruning: Cell<Moment>,
    is_woken: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl Queue {
    pub(super) fn start(
        sender: &Rc<Sender>,
        bucket: &Bucket,
        target: Option<TargetId>,
    ) -> (Rc<Self>, Task) {
        let pool = sender.store().shared_memory().for_purpose(Purpose::WorkerLists);
        let queue = Rc::new(Self {
            sender: Rc::clone(sender),
            bucket: bucket.clone(),
            link: target.map(|target| Link::new(sender, target)),
            handles_keys: Cell::new(target.is_some()),
            jobs: RefCell::default(),
            key_locks: RefCell::default(),
            backoffs: RefCell::default(),
            backoffs_memory: RefCell::new(pool.charge(0)),
            next_pruning: Cell::default(),
            is_woken: Cell::new(true),
            waker: Cell::default(),
        });
        (Rc::clone(&queue), Task::spawn(sender.store().runtime(), queue.run()))
    }

    /// Requests another pass through the backlog.
    pub(super) fn wake(&self) {
        self.is_woken.set(true);
        self.notify();
    }

    pub(super) fn retry_all(&self) {
        self.backoffs.take();
        self.backoffs_memory.borrow_mut().resize(0);
    }

    /// Stops the transfers of keys that another worker now sends.
    pub(super) fn cancel_moved_keys(&self) {
        for ((_, subject), task) in &*self.jobs.borrow() {
            if let PendingSubject::Versions(key) = subject
                && self.key_locks.borrow().contains_key(key)
                && self.sender.other_home(&self.bucket.name, key).is_some()
            {
                task.0.abort();
            }
        }
    }

    /// Runs `work` when no other job of this queue is working on the key.
    pub(super) async fn with_key<T>(&self, key: &Bytes, work: impl Future<Output = T>) -> T {
        let lock = self.key_locks.borrow().get(key).and_then(Weak::upgrade).unwrap_or_default();
        self.key_locks.borrow_mut().insert(key.clone(), Rc::downgrade(&lock));
        let _cleanup = AbortGuard::new(|| {
            if Rc::strong_count(&lock) == 1 {
                self.key_locks.borrow_mut().remove(key);
            }
        });
        let _held = lock.lock().await;
        work.await
    }

    async fn run(self: Rc<Self>) {
        let _cancel_jobs = AbortGuard::new(|| drop(self.jobs.take()));
        let mut cursors = BacklogCursor::all(self.sender.sets.clone(), self.bucket.incarnation);
        loop {
            self.wait_until(|| self.is_woken.take()).await;
            // A short range starts again while a long one continues, so neither delays the other.
            let mut has_ended = vec![false; cursors.len()];
            while has_ended.contains(&false) {
                let restarts = self.is_woken.take();
                for (cursor, has_ended) in cursors.iter_mut().zip(&mut has_ended) {
                    if !*has_ended || restarts {
                        *has_ended = self.dispatch_page(cursor).await;
                    }
                }
            }
        }
    }

    /// Returns whether the page was the cursor's last.
    async fn dispatch_page(self: &Rc<Self>, cursor: &mut BacklogCursor) -> bool {
        if !cursor.lists_tasks() && !self.handles_keys.get() {
            return true;
        }
        let (store, began) = (self.sender.store(), self.sender.now());
        let (mut items, is_last) = cursor.next(&store.replication()).await;
        // One job handles all versions of a key.
        items.dedup_by(|next, kept| {
            let is_same = next.subject == kept.subject;
            if is_same {
                kept.revision = kept.revision.wrapping_add(next.revision);
            }
            is_same
        });
        items.retain(|item| self.is_due(item));
        if items.is_empty() && !is_last {
            store.runtime().sleep(self.sender.now().since(began) * REST_FACTOR).await;
        }
        for item in items {
            self.wait_until(|| {
                self.jobs.borrow().len() < self.link.as_ref().map_or(WINDOW_MIN, Link::window)
            })
            .await;
            self.start_job(item);
        }
        is_last
    }

    fn is_due(&self, item: &PendingItem) -> bool {
        let is_own = match item.subject {
            PendingSubject::Versions(_) | PendingSubject::Removal(_) => self.handles_keys.get(),
            _ => self.link.is_none(),
        };
        is_own
            && self
                .backoffs
                .borrow()
                .get(&item.revision)
                .is_none_or(|backoff| backoff.until <= self.sender.now())
            && !self.jobs.borrow().contains_key(&(item.set, item.subject.clone()))
    }

    fn start_job(self: &Rc<Self>, item: PendingItem) {
        let (queue, id) = (Rc::clone(self), (item.set, item.subject.clone()));
        let finish = AbortGuard::new({
            let (queue, id) = (Rc::clone(self), id.clone());
            move || {
                queue.jobs.borrow_mut().remove(&id);
                queue.notify();
            }
        });
        let task = Task::spawn(self.sender.store().runtime(), async move {
            let _finish = finish;
            let is_retry = queue.backoffs.borrow().contains_key(&item.revision);
            let result = queue.run_job(&item, is_retry).await;
            queue.back_off(item.revision, result);
        });
        // A runtime may run a task to its end before `spawn` returns.
        if task.is_running() {
            self.jobs.borrow_mut().insert(id, task);
        }
    }

    fn back_off(&self, revision: u64, result: JobResult) {
        let (mut backoffs, now) = (self.backoffs.borrow_mut(), self.sender.now());
        if self.next_pruning.get() <= now {
            backoffs.retain(|_, backoff| now.since(backoff.until) < 5 * RETRY_MAX);
            self.next_pruning.set(now.plus(RETRY_MAX));
        }
        let next = RetryDelay::after(backoffs.remove(&revision), result, now);
        let bytes = (backoffs.len() as u64 + u64::from(next.is_some())) * BYTES_PER_BACKOFF;
        let has_room = self.backoffs_memory.borrow_mut().try_resize(bytes);
        match next {
            Some(backoff) if has_room && backoffs.len() < BACKOFFS_MAX => {
                backoffs.insert(revision, backoff);
            }
            Some(_) => {}
            None => self.sender.note_progress(),
        }
    }

    /// The `condition` is checked whenever a job ends or the queue is woken.
    async fn wait_until(&self, condition: impl Fn() -> bool) {
        poll_fn(|context| {
            self.waker.set(Some(context.waker().clone()));
            if condition() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn notify(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
