//! Two ways for the requests of one core to share a read: [`SharedRead`] needs no clock, and
//! [`Leased`] needs no read for most requests.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment, Spawn};
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};

use crate::error::{Error, Result};
use crate::lru::Lru;
use crate::renewal::{RENEW_AFTER, Renewal, RenewalTimers};

/// How long a core trusts a value, from the start of its read.
const LEASE: Duration = Duration::from_millis(400);
/// After this every lease has ended, even on a clock that runs 10 % slow.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(450);
/// How long a read collects requests while the previous one is still running.
const COLLECT_MAX: Duration = Duration::from_millis(2);

type Pending<T> = Shared<oneshot::Receiver<Result<T>>>;
pub(crate) type Read<T> = LocalBoxFuture<'static, Result<T>>;

/// Invariant: a request only joins a read that has not started. It therefore sees every change
/// that was acknowledged before it arrived.
pub(crate) struct SharedRead<T> {
    next: RefCell<Option<Pending<T>>>,
    previous: RefCell<Option<Pending<T>>>,
    collect_max: Duration,
}

impl<T> Default for SharedRead<T> {
    fn default() -> Self {
        Self::collecting_for(COLLECT_MAX)
    }
}

impl<T> SharedRead<T> {
    /// With another limit than [`COLLECT_MAX`].
    pub(crate) fn collecting_for(collect_max: Duration) -> Self {
        Self { next: RefCell::default(), previous: RefCell::default(), collect_max }
    }
}

impl<T: Clone + 'static> SharedRead<T> {
    /// Joins the next read. The first request to do so supplies it.
    pub(crate) async fn join(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        read: impl FnOnce() -> Read<T>,
    ) -> Result<T> {
        let next = self.next.borrow().clone();
        next.unwrap_or_else(|| self.schedule(runtime, read()))
            .await
            .unwrap_or(Err(Error::Overloaded))
    }

    fn schedule(self: &Rc<Self>, runtime: &RuntimeHandle, read: Read<T>) -> Pending<T> {
        let (sender, receiver) = oneshot::channel();
        let (this, clock, pending) = (self.clone(), runtime.clone(), receiver.shared());
        self.next.replace(Some(pending.clone()));
        runtime.spawn(async move {
            // The requests that are ready now join first.
            clock.idle_point().await;
            if let Some(previous) = this.previous.take().filter(|read| read.peek().is_none()) {
                clock.timeout(this.collect_max, previous).await;
            }
            this.previous.replace(this.next.take());
            drop(sender.send(read.await));
        });
        pending
    }
}

/// The result of a read, and whether later requests may use it.
pub struct Fetched<T> {
    pub value: T,
    pub may_cache: bool,
}

/// A cached value. A writer that waits for [`LEASE_EXPIRY`] knows that no core uses the old one.
pub struct Leased<T> {
    cached: RefCell<Option<(Moment, T)>>,
    renewal: Rc<Renewal>,
    reads: Rc<SharedRead<T>>,
}

impl<T> Default for Leased<T> {
    fn default() -> Self {
        Self { cached: RefCell::default(), renewal: Rc::default(), reads: Rc::default() }
    }
}

impl<T: Clone + 'static> Leased<T> {
    /// The value, unless its lease has ended. Renews an aging lease in the background.
    pub fn get(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        fetch: impl FnOnce() -> Read<Fetched<T>>,
    ) -> Option<T> {
        let (began, value) = self.cached.borrow().clone()?;
        let age = Some(runtime.now().since(began)).filter(|age| *age < LEASE)?;
        if age >= RENEW_AFTER {
            self.renewal.start(runtime, || self.renew(runtime, fetch()));
        }
        Some(value)
    }

    /// Keeps the lease from ending between occasional requests. Each calls this before
    /// [`Self::get`]. The result of `fetcher` outlives the request.
    pub fn note_use<F: Fn() -> Read<Fetched<T>> + 'static>(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        timers: &RenewalTimers,
        fetcher: impl FnOnce() -> F,
    ) {
        let began = self.cached.borrow().as_ref().map(|(began, _)| *began);
        let has_expired = began.is_some_and(|began| runtime.now().since(began) >= LEASE);
        self.renewal.note_use(runtime, timers, has_expired, || {
            let (this, runtime, fetch) = (self.clone(), runtime.clone(), fetcher());
            move || this.renew(&runtime, fetch())
        });
    }

    /// Returns whether a value is cached afterwards.
    fn renew(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        fetch: Read<Fetched<T>>,
    ) -> LocalBoxFuture<'static, bool> {
        let this = self.clone();
        self.caching(runtime, fetch).map(move |_| this.cached.borrow().is_some()).boxed_local()
    }

    /// Reads the value, whatever is cached.
    pub async fn read(
        self: &Rc<Self>,
        runtime: &RuntimeHandle,
        fetch: impl FnOnce() -> Read<Fetched<T>>,
    ) -> Result<T> {
        self.reads.join(runtime, || self.caching(runtime, fetch())).await
    }

    fn caching(self: &Rc<Self>, runtime: &RuntimeHandle, fetch: Read<Fetched<T>>) -> Read<T> {
        let (this, clock) = (self.clone(), runtime.clone());
        Box::pin(async move {
            let began = clock.now();
            let fetched = fetch.await;
            let mut cached = this.cached.borrow_mut();
            if cached.as_ref().is_none_or(|(other, _)| *other <= began) {
                let kept = fetched.as_ref().ok().filter(|fetched| fetched.may_cache);
                *cached = kept.map(|fetched| (began, fetched.value.clone()));
            }
            fetched.map(|fetched| fetched.value)
        })
    }
}

const BUCKETS_MAX: u64 = 512;

/// One core's state for each bucket in use. Dropping an entry only costs a read.
pub struct PerBucket<T>(RefCell<Lru<String, Rc<T>, BUCKETS_MAX>>);

impl<T> Default for PerBucket<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: Default> PerBucket<T> {
    pub fn of(&self, bucket: &str) -> Rc<T> {
        self.0.borrow_mut().get_or_insert_with(bucket, Rc::default).clone()
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;
    use futures_util::future::join_all;

    use super::*;

    #[test]
    fn requests_share_reads_that_start_after_their_arrival() {
        let simulation = Simulation::new(1);
        let group = simulation.group();
        let (runtime, shared) =
            (RuntimeHandle::from(group.clone()), Rc::new(SharedRead::default()));
        let mut starts = simulation.block_on(&group, async move {
            let request = async |number: u32| {
                runtime.sleep(Duration::from_micros(10) * number).await;
                let (arrived, clock) = (runtime.now(), runtime.clone());
                let read = async move {
                    let started = clock.now();
                    clock.sleep(Duration::from_millis(1)).await;
                    Ok(started)
                };
                let started = shared.join(&runtime, || read.boxed_local()).await.unwrap();
                assert!(started >= arrived, "request {number} joined a running read");
                started
            };
            join_all((0..1000).map(request)).await
        });
        starts.dedup();
        assert!(starts.len() <= 12, "{} reads", starts.len());
    }
}
