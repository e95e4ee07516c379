//! A monotonic counter that tasks can wait on, and that can fail permanently.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use smallvec::SmallVec;

use crate::error::{Error, Result};

/// A new waker is compared with this many recent ones to avoid duplicates: a task may wait repeatedly.
const COMPARED: usize = 64;

#[derive(Default)]
pub struct Progress(RefCell<State>);

#[derive(Default)]
struct State {
    reached: u64,
    failure: Option<Error>,
    /// The wakers, indexed by the number that they wait for, because there may be very many.
    waiting: BTreeMap<u64, SmallVec<Waker, 1>>,
}

impl Progress {
    #[inline]
    pub fn reached(&self) -> u64 {
        self.0.borrow().reached
    }

    pub fn failure(&self) -> Option<Error> {
        self.0.borrow().failure.clone()
    }

    /// Fails if [`Self::fail`] was called.
    #[inline]
    pub fn check(&self) -> Result<()> {
        if self.has_failed() { Err(self.failure().expect("it has failed")) } else { Ok(()) }
    }

    #[inline]
    pub fn has_failed(&self) -> bool {
        self.0.borrow().failure.is_some()
    }

    #[inline]
    pub fn advance(&self, reached: u64) {
        let reached = self.reached().max(reached);
        self.0.borrow_mut().reached = reached;
        if !self.0.borrow().waiting.is_empty() {
            self.wake_up_to(reached);
        }
    }

    fn wake_up_to(&self, reached: u64) {
        let next = || {
            let waiting = &mut self.0.borrow_mut().waiting;
            waiting
                .first_entry()
                .filter(|first| *first.key() <= reached)
                .map(|first| first.remove())
        };
        while let Some(woken) = next() {
            woken.into_iter().for_each(Waker::wake);
        }
    }

    /// Fails the counter permanently. Only the first error is kept.
    pub fn fail(&self, error: Error) {
        let mut state = self.0.borrow_mut();
        state.failure.get_or_insert(error);
        let woken = std::mem::take(&mut state.waiting);
        drop(state);
        woken.into_values().flatten().for_each(Waker::wake);
    }

    /// Resolves when the counter reaches `wanted`, or with the failure. After a failure, even waits
    /// for numbers already reached fail: a fenced drive answers no request.
    pub async fn wait(&self, wanted: u64) -> Result<()> {
        let mut kept_at = usize::MAX;
        poll_fn(move |task| {
            let mut state = self.0.borrow_mut();
            if let Some(failure) = &state.failure {
                return Poll::Ready(Err(failure.clone()));
            }
            if state.reached >= wanted {
                return Poll::Ready(Ok(()));
            }
            let (waiting, waker) = (state.waiting.entry(wanted).or_default(), task.waker());
            let is_kept = |at: &usize| waiting.get(*at).is_some_and(|other| other.will_wake(waker));
            let mut places = [kept_at].into_iter().chain((0..waiting.len()).rev().take(COMPARED));
            kept_at = places.find(is_kept).unwrap_or_else(|| {
                waiting.push(waker.clone());
                waiting.len() - 1
            });
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_wait_ends_when_its_number_is_reached_or_with_the_first_error() {
        let progress = Progress::default();
        let mut wait = Box::pin(progress.wait(3));
        assert_eq!((&mut wait).now_or_never(), None);
        progress.advance(2);
        assert_eq!((&mut wait).now_or_never(), None);
        progress.advance(5);
        assert_eq!((&mut wait).now_or_never(), Some(Ok(())));
        let mut wait = Box::pin(progress.wait(6));
        assert_eq!((&mut wait).now_or_never(), None);
        progress.fail(Error::FlushFailed { errno: 5 });
        progress.fail(Error::FlushFailed { errno: 6 });
        assert_eq!((&mut wait).now_or_never(), Some(Err(Error::FlushFailed { errno: 5 })));
    }
}
