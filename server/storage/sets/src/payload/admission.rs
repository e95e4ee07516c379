//! Admission control for payload memory. Each core has a fixed budget for bytes in transit to or
//! from drives, granted first come, first served. A part of it is kept for small requests, so that they
//! never wait behind large ones. Slow transfers give their memory back ([`super::pace`]).
//!
//! Invariants: admitted bytes never exceed the limit (I20). A waiter holds no permit of the same
//! budget, so permit holders always finish. A body takes a permit for one window when its first
//! bytes arrive and releases it when the drives have the window; a reader waits for its next window
//! only after returning the previous one. No task waits in both queues: the read side of a copy
//! takes no permit, nor do manifests and settings, on which other tasks wait.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use basalt_engine::seam::Clock;
use futures_util::future::select;

use crate::error::{Error, Result};

/// A request that has waited this long is rejected: the core is overloaded.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// The budget divided by this is kept for small requests.
const SMALL_DIVISOR: u64 = 16;
const SMALL_BYTES_MAX: u64 = 2 << 20;

/// One core's memory budget for one direction. Clones share it.
#[derive(Clone)]
pub struct Admission {
    state: Rc<RefCell<State>>,
    /// The room that this one is a part of. A permit is taken here first and then there, so those who wait for this part
    /// delay nobody else.
    whole: Option<Rc<Admission>>,
    /// Further memory with its own queue, which only small requests may use.
    small: Option<Rc<Admission>>,
    /// The requests that wait for any part of the whole budget.
    waiters: Rc<Cell<usize>>,
}

struct State {
    limit_bytes: u64,
    admitted_bytes: u64,
    /// See [`Permit::overdraw`].
    overdrawn_bytes: u64,
    line: VecDeque<(u64, Waker)>,
    next_ticket: u64,
}

/// Reserved memory, released on drop.
pub struct Permit {
    state: Rc<RefCell<State>>,
    bytes: u64,
    overdrawn_bytes: u64,
    of_whole: Option<Box<Permit>>,
}

impl Admission {
    pub fn new(limit_bytes: u64) -> Self {
        let (line, next_ticket) = (VecDeque::new(), 0);
        let state = State { limit_bytes, admitted_bytes: 0, overdrawn_bytes: 0, line, next_ticket };
        Self {
            state: Rc::new(RefCell::new(state)),
            whole: None,
            small: None,
            waiters: Rc::default(),
        }
    }

    /// For a reader whose memory is counted elsewhere.
    pub(crate) fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// A budget for transfers, which keeps a part for small ones.
    pub(crate) fn for_transfers(limit_bytes: u64) -> Self {
        let small = limit_bytes / SMALL_DIVISOR;
        Self { small: Some(Rc::new(Self::new(small))), ..Self::new(limit_bytes - small) }
    }

    /// A way into this room that admits up to half of it.
    pub(crate) fn half(&self) -> Self {
        let (whole, waiters) = (Some(Rc::new(self.clone())), self.waiters.clone());
        Self { whole, waiters, ..Self::for_transfers(self.limit_bytes() / 2) }
    }

    fn small_for(&self, bytes: u64) -> Option<&Self> {
        self.small.as_deref().filter(|small| bytes <= small.limit_bytes().min(SMALL_BYTES_MAX))
    }

    /// Room for `bytes`, if there is some and nobody waits. What is larger than all of the room counts
    /// as all of it.
    pub(crate) fn try_admit(&self, bytes: u64) -> Option<Permit> {
        let nobody_waits = self.state.borrow().line.is_empty();
        let permit = nobody_waits.then(|| self.take(bytes)).flatten();
        let mut permit = permit.or_else(|| self.small_for(bytes)?.try_admit(bytes))?;
        if let Some(whole) = &self.whole {
            permit.of_whole = Some(Box::new(whole.try_admit(bytes)?));
        }
        Some(permit)
    }

    /// As [`Self::try_admit`], for read-ahead: it leaves a quarter of the budget to other readers.
    pub(crate) fn try_admit_spare(&self, bytes: u64) -> Option<Permit> {
        let has_spare = |budget: &Self| budget.used_bytes() + bytes <= budget.limit_bytes() / 4 * 3;
        (has_spare(self) && self.whole.as_deref().is_none_or(has_spare))
            .then(|| self.try_admit(bytes))?
    }

    /// As [`Self::try_admit`], waiting in line for it.
    pub(crate) async fn admit(&self, bytes: u64, clock: &impl Clock) -> Result<Permit> {
        if let Some(permit) = self.try_admit(bytes) {
            return Ok(permit);
        }
        let turn = self.admit_at_last(bytes);
        clock.timeout(WAIT_MAX, turn).await.ok_or(Error::Overloaded)
    }

    /// As [`Self::admit`], however long it takes: for what has begun and would have to be broken off.
    pub async fn admit_at_last(&self, bytes: u64) -> Permit {
        if let Some(permit) = self.try_admit(bytes) {
            return permit;
        }
        let mut permit = self.wait_in_lines(bytes).await;
        if let Some(whole) = &self.whole {
            permit.of_whole = Some(Box::new(whole.wait_in_lines(bytes).await));
        }
        permit
    }

    async fn wait_in_lines(&self, bytes: u64) -> Permit {
        let Some(small) = self.small_for(bytes) else { return self.wait_in_line(bytes).await };
        select(pin!(self.wait_in_line(bytes)), pin!(small.wait_in_line(bytes)))
            .await
            .factor_first()
            .0
    }

    async fn wait_in_line(&self, bytes: u64) -> Permit {
        self.waiters.update(|count| count + 1);
        let mut place = QueuePosition { admission: self, ticket: None };
        poll_fn(|context| {
            place.stand(context.waker());
            match place.is_first().then(|| self.take(bytes)).flatten() {
                Some(permit) => Poll::Ready(permit),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Whether half of the room would be left after so many bytes.
    pub(crate) fn has_plenty(&self, bytes: u64) -> bool {
        self.used_bytes() + bytes <= self.limit_bytes() / 2
            && self.whole.as_ref().is_none_or(|whole| whole.has_plenty(bytes))
    }

    pub(crate) fn is_waited_for(&self) -> bool {
        self.waiters.get() > 0
    }

    pub fn limit_bytes(&self) -> u64 {
        self.state.borrow().limit_bytes + self.small.as_ref().map_or(0, |small| small.limit_bytes())
    }

    pub(crate) fn admitted_bytes(&self) -> u64 {
        self.state.borrow().admitted_bytes
            + self.small.as_ref().map_or(0, |small| small.admitted_bytes())
    }

    /// Includes what is overdrawn.
    fn used_bytes(&self) -> u64 {
        let state = self.state.borrow();
        state.admitted_bytes
            + state.overdrawn_bytes
            + self.small.as_deref().map_or(0, Self::used_bytes)
    }

    fn take(&self, bytes: u64) -> Option<Permit> {
        let state = &mut *self.state.borrow_mut();
        let bytes = bytes.min(state.limit_bytes);
        if state.admitted_bytes + state.overdrawn_bytes + bytes > state.limit_bytes {
            return None;
        }
        state.admitted_bytes += bytes;
        assert!(state.admitted_bytes <= state.limit_bytes, "I20: more was admitted than there is");
        Some(Permit { state: self.state.clone(), bytes, overdrawn_bytes: 0, of_whole: None })
    }

    fn wake_first(&self) {
        wake_first(&self.state);
    }
}

fn wake_first(state: &RefCell<State>) {
    if let Some((_, waker)) = state.borrow().line.front() {
        waker.wake_by_ref();
    }
}

impl Permit {
    /// Charges memory that the holder needs beyond its permit and must not wait for, such as the
    /// shards for an unforeseen rebuild. New requests wait until there is room beside it.
    pub(crate) fn overdraw(&mut self, bytes: u64) {
        self.overdrawn_bytes += bytes;
        self.state.borrow_mut().overdrawn_bytes += bytes;
        self.of_whole.iter_mut().for_each(|whole| whole.overdraw(bytes));
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.state.borrow_mut().overdrawn_bytes -= self.overdrawn_bytes;
        self.state.borrow_mut().admitted_bytes -= self.bytes;
        wake_first(&self.state);
    }
}

/// A position in the admission queue, given up on drop.
struct QueuePosition<'a> {
    admission: &'a Admission,
    ticket: Option<u64>,
}

impl QueuePosition<'_> {
    fn stand(&mut self, waker: &Waker) {
        let state = &mut *self.admission.state.borrow_mut();
        match self.ticket {
            None => {
                self.ticket = Some(state.next_ticket);
                state.line.push_back((state.next_ticket, waker.clone()));
                state.next_ticket += 1;
            }
            Some(ticket) => {
                let place = state.line.iter_mut().find(|(other, _)| *other == ticket);
                place.expect("who waits stands in line").1.clone_from(waker);
            }
        }
    }

    fn is_first(&self) -> bool {
        let state = self.admission.state.borrow();
        state.line.front().map(|(ticket, _)| *ticket) == self.ticket
    }
}

impl Drop for QueuePosition<'_> {
    fn drop(&mut self) {
        let ticket = self.ticket;
        self.admission.waiters.update(|count| count - 1);
        self.admission.state.borrow_mut().line.retain(|(other, _)| Some(*other) != ticket);
        // The next waiter may fit now, and nothing else would wake it.
        self.admission.wake_first();
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_queue_is_served_in_order_and_the_limit_holds() {
        let simulation = Simulation::new(1);
        let clock = simulation.group();
        let room = Admission::new(10);
        let first = room.try_admit(6).expect("there is room");
        assert!(room.try_admit(5).is_none());
        let mut large = Box::pin(room.admit(8, &clock));
        let mut small = Box::pin(room.admit(1, &clock));
        assert!((&mut large).now_or_never().is_none());
        assert!((&mut small).now_or_never().is_none(), "it stands behind");
        assert!(room.try_admit(1).is_none(), "nobody passes those who wait");
        drop(first);
        let large = (&mut large).now_or_never().expect("its turn").expect("in time");
        let small = (&mut small).now_or_never().expect("its turn").expect("in time");
        assert_eq!(room.admitted_bytes(), 9);
        drop((large, small));
        assert_eq!(room.admitted_bytes(), 0);
        let all = room.try_admit(1000).expect("as much as there is");
        assert_eq!(room.admitted_bytes(), 10);
        drop(all);
    }

    #[test]
    fn a_request_that_waits_too_long_is_refused_and_leaves_the_queue() {
        let simulation = Simulation::new(2);
        let clock = simulation.group();
        let room = Admission::new(10);
        let (held, waiting, runtime) = (room.try_admit(10), room.clone(), clock.clone());
        simulation.block_on(&clock, async move {
            assert_eq!(waiting.admit(1, &runtime).await.err(), Some(Error::Overloaded));
        });
        drop(held);
        assert!(room.try_admit(10).is_some());
    }

    #[test]
    fn a_small_request_passes_the_large_ones_that_wait() {
        let budget = Admission::for_transfers(160);
        let _all = budget.try_admit(1000).expect("as much as there is");
        let mut large = Box::pin(budget.admit_at_last(11));
        assert!((&mut large).now_or_never().is_none());
        let small = budget.try_admit(10).expect("a part is kept for it");
        let mut next = Box::pin(budget.admit_at_last(10));
        assert!((&mut next).now_or_never().is_none());
        assert_eq!(budget.admitted_bytes(), 160);
        drop(small);
        assert!(next.now_or_never().is_some() && large.now_or_never().is_none());
        assert!(!budget.is_waited_for());
    }
}
