//! A bounded pool of threads for frequent blocking calls, where a new thread per call would cost
//! more than the call. A hung file system occupies at most the threads of its own pool.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use std::{io, mem, thread};

use futures_channel::oneshot;

use super::CoreRuntime;
use super::affinity::{allowed_processors, pin_to};
use super::doorbell::Doorbell;
use crate::seam::Spawn;

/// A thread ends after this long without work.
const IDLE_MAX: Duration = Duration::from_secs(30);
const QUEUED_MAX: usize = 16 * 1024;

type Job = Box<dyn FnOnce() + Send>;

/// Threads that all cores may use. They start on demand.
pub struct ThreadPool {
    name: &'static str,
    threads_max: usize,
    cpus: BTreeSet<usize>,
    queue: Mutex<Queue>,
    has_work: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: usize,
    idle: usize,
}

impl ThreadPool {
    /// The threads may use the CPUs of the calling thread, which should therefore not be a core.
    pub fn new(name: &'static str, threads_max: usize) -> Arc<Self> {
        let cpus = allowed_processors().into_iter().flatten().collect();
        Arc::new(Self {
            name,
            threads_max,
            cpus,
            queue: Mutex::default(),
            has_work: Condvar::new(),
        })
    }

    fn submit(self: &Arc<Self>, job: Job) -> io::Result<()> {
        let mut queue = lock(&self.queue);
        if queue.jobs.len() >= QUEUED_MAX {
            return Err(io::Error::other("too many calls are waiting"));
        }
        if queue.jobs.len() >= queue.idle && queue.threads < self.threads_max {
            let pool = Arc::clone(self);
            match thread::Builder::new().name(self.name.to_owned()).spawn(move || pool.work()) {
                Ok(_) => queue.threads += 1,
                Err(error) if queue.threads == 0 => return Err(error),
                // The existing threads do the job.
                Err(_) => {}
            }
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.has_work.notify_one();
        Ok(())
    }

    fn work(&self) {
        // A thread inherits the CPU of the core that starts it, and works there if this fails.
        let _ = pin_to(&self.cpus);
        while let Some(job) = self.next_job() {
            job();
        }
    }

    fn next_job(&self) -> Option<Job> {
        let mut queue = lock(&self.queue);
        queue.idle += 1;
        let waited = self.has_work.wait_timeout_while(queue, IDLE_MAX, |it| it.jobs.is_empty());
        let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.idle -= 1;
        let job = queue.jobs.pop_front();
        queue.threads -= usize::from(job.is_none());
        job
    }
}

/// One core's access to thread pools. A single task of the core delivers all results, so a result
/// wakes only its caller.
#[derive(Clone)]
pub struct PoolClient {
    deliveries: Arc<Mutex<Vec<Job>>>,
    doorbell: Arc<Doorbell>,
}

impl PoolClient {
    pub fn new(runtime: &CoreRuntime) -> Self {
        let client = Self { deliveries: Arc::default(), doorbell: runtime.core.waiters.doorbell() };
        let (deliveries, core) = (Arc::clone(&client.deliveries), runtime.core.clone());
        runtime.spawn(poll_fn(move |context| {
            core.waiters.register(context.waker());
            let ready = mem::take(&mut *lock(&deliveries));
            ready.into_iter().for_each(|deliver| deliver());
            Poll::Pending
        }));
        client
    }

    /// Runs `work` on a thread of `pool`, unless the future is dropped before its turn.
    pub async fn run<T: Send + 'static>(
        &self,
        pool: &Arc<ThreadPool>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let ((sender, receiver), home) = (oneshot::channel(), self.clone());
        pool.submit(Box::new(move || {
            let result = (!sender.is_canceled()).then(|| catch_unwind(AssertUnwindSafe(work)));
            lock(&home.deliveries).push(Box::new(move || drop(sender.send(result))));
            home.doorbell.ring();
        }))?;
        match receiver.await {
            Ok(Some(Ok(result))) => Ok(result),
            _ => Err(io::Error::other("its thread panicked")),
        }
    }
}

/// No job runs under a lock, so a panic cannot leave the value inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
