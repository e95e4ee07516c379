//! Polls the body of an object on behalf of a response, and suspends it while the client is slow.

use std::cell::Cell;
use std::task::{Context, Poll, ready};

use basalt_store::{Body, Result};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::limits::timeouts::Download;

/// So many bytes of an object are sent before more are verified: they are still in the processor's second cache then.
const WARM_BYTES: usize = 256 << 10;

pub(super) struct ObjectStream<S> {
    /// `None` only within a poll.
    state: Option<State<S>>,
    /// Bytes since the connection was last made to send.
    warm: usize,
}

enum State<S> {
    Idle(Box<S>),
    Reading(LocalBoxFuture<'static, (Box<S>, Result<Option<Bytes>>)>),
    Releasing(LocalBoxFuture<'static, (Box<S>, bool)>),
    Suspended(Box<S>),
}

impl<S: Body + 'static> ObjectStream<S> {
    /// `first` was read from `source` already.
    pub(super) fn new(source: S, first: Bytes) -> Self {
        let first = Box::pin(std::future::ready((Box::new(source), Ok(Some(first)))));
        Self { state: Some(State::Reading(first)), warm: 0 }
    }

    /// The connection wakes the task when it ends a suspension.
    pub(super) fn poll_next(
        &mut self,
        task: &mut Context<'_>,
        download: Option<&Cell<Download>>,
    ) -> Poll<Result<Option<Bytes>>> {
        if self.warm >= WARM_BYTES {
            // hyper sends what it has when a body pauses.
            self.warm = 0;
            task.waker().wake_by_ref();
            return Poll::Pending;
        }
        let suspended = download.filter(|state| matches!(state.get(), Download::Suspended { .. }));
        loop {
            let state = match self.state.take().expect("each poll leaves a state") {
                State::Idle(mut source) | State::Suspended(mut source) if suspended.is_none() => {
                    State::Reading(Box::pin(async move {
                        let outcome = source.next().await;
                        (source, outcome)
                    }))
                }
                State::Idle(mut source) => State::Releasing(Box::pin(async move {
                    let has_released = source.release().await;
                    (source, has_released)
                })),
                state => state,
            };
            match self.state.insert(state) {
                State::Reading(read) => {
                    let (source, outcome) = ready!(read.as_mut().poll(task));
                    self.state = Some(State::Idle(source));
                    self.warm += outcome.iter().flatten().map(Bytes::len).sum::<usize>();
                    return Poll::Ready(outcome);
                }
                State::Releasing(release) => {
                    let (source, has_released) = ready!(release.as_mut().poll(task));
                    self.state = Some(State::Suspended(source));
                    suspended.inspect(|state| state.set(Download::Suspended { has_released }));
                }
                State::Idle(_) | State::Suspended(_) => return Poll::Pending,
            }
        }
    }
}
