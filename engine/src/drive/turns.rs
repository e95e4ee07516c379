//! Keeps a drive's [`TurnQueue`] in memory, and holds each request until its ticket's wait has ended.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_channel::oneshot;

use crate::request::Reply;
use crate::seam::Runtime;
use crate::turn_queue::{Grant, TurnOutcome, TurnQueue};
use crate::units::Key;

/// The drive replies `Queued` after this time, and the writer renews its lease by asking again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Turns {
    /// `None` until the first request.
    queue: RefCell<Option<TurnQueue>>,
    /// The requests that wait, by ticket.
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<TurnOutcome>>>,
}

impl Turns {
    pub(super) async fn take(
        &self,
        runtime: &impl Runtime,
        key: Key,
        ticket: u64,
        may_share: bool,
    ) -> Reply {
        let (sender, outcome) = oneshot::channel();
        {
            let mut queue = self.queue.borrow_mut();
            let queue = queue.get_or_insert_with(|| TurnQueue::new(runtime.random_u64()));
            if !queue.enter(&key, ticket, may_share, runtime.now()) {
                return Reply::Done;
            }
            self.waiting.borrow_mut().insert(ticket, sender);
            self.answer(queue, &key);
        }
        match runtime.timeout(ASK_AGAIN_AFTER, outcome).await {
            Some(Ok(TurnOutcome::Turn(grant))) => grant.map_or(Reply::Done, Reply::Granted),
            Some(Ok(TurnOutcome::Replaced)) => Reply::Replaced,
            // A repeated request has taken this one's place.
            Some(Err(_)) => Reply::Queued,
            None => {
                self.waiting.borrow_mut().remove(&ticket);
                Reply::Queued
            }
        }
    }

    pub(super) fn end(&self, key: &Key, ticket: u64, committed: Option<Grant>) {
        if let Some(queue) = &mut *self.queue.borrow_mut() {
            queue.leave(key, ticket, committed);
            self.answer(queue, key);
        }
    }

    /// A writer between two requests learns its outcome with the next one.
    fn answer(&self, queue: &TurnQueue, key: &Key) {
        let mut waiting = self.waiting.borrow_mut();
        for (ticket, outcome) in queue.outcomes(key) {
            if let Some(sender) = waiting.remove(&ticket) {
                // The request may have been dropped.
                let _ = sender.send(outcome);
            }
        }
    }
}
