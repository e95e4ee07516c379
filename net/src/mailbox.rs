//! The interface between a core and the drives of a set. Each request gets one reply, in any order.
//! The production backend passes requests to the owner cores, in one message per core for all of
//! its drives. The simulation delays, reorders and loses them.

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Moment;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use smallvec::SmallVec;

use crate::latency::LatencyClass;
use crate::node::NodeIndex;
use crate::queueing_delay::QueueingDelay;
use crate::write_watch::WriteWatches;

pub trait Mailbox: Any {
    /// How many drives the set has.
    fn drive_count(&self, set: SetIndex) -> usize;

    /// The node that has the drive, or `None` if the drive is local.
    fn remote_node(&self, set: SetIndex, drive: DriveIndex) -> Option<NodeIndex>;

    /// Sends each request to its drive. An unreachable drive yields [`Reply::Failed`]. If the
    /// replies are dropped, the requests still run.
    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies;

    /// Like [`Self::send`], for a caller that fails without the replies. Waits a few seconds for a
    /// node that has only just become silent or disconnected.
    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies;

    /// Like [`Self::send`], for a caller that needs no replies. Other cores then send none, and a
    /// certificate for another node waits briefly for a frame that it can share.
    fn notify(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) {
        drop(self.send(set, requests));
    }

    /// The delay that busy cores add to only some drives of a set.
    fn queueing_delay(&self) -> Rc<QueueingDelay> {
        Rc::default()
    }

    /// The watches on this core's drives. By default they report no write.
    fn write_watches(&self) -> Rc<WriteWatches> {
        Rc::default()
    }
}

/// Observes every reply on arrival, even if no caller waits for it.
pub trait ReplyObserver {
    fn answered(&self, question: &BatchInfo, drive: DriveIndex, reply: &Reply);
    /// Reports that the drive will never reply.
    fn unanswered(&self, question: &BatchInfo, drive: DriveIndex);
}

/// The properties of a request batch that affect its latency.
#[derive(Clone, Copy, Debug)]
pub struct BatchInfo {
    pub set: SetIndex,
    pub work: LatencyClass,
    pub sent: Moment,
    /// The drives that have not answered.
    pub open: DriveSet,
}

/// Replies as they arrive.
pub struct Replies {
    /// One channel for each request batch.
    arrivals: SmallVec<Rc<ReplyChannel>, 1>,
}

/// Collects the replies to one batch, on the requesting core.
struct ReplyChannel(RefCell<ReplyChannelState>);

struct ReplyChannelState {
    replies: VecDeque<(DriveIndex, Reply)>,
    /// The number of drives that were asked, on all nodes.
    drives_asked: usize,
    /// The number of live senders.
    answerers: usize,
    waiting: Option<Waker>,
    /// The caller fails without the replies.
    needed: bool,
    /// The receiver was dropped.
    abandoned: bool,
    watched: Option<(Rc<dyn ReplyObserver>, BatchInfo)>,
}

impl ReplyChannelState {
    fn notify_observer(&mut self, drive: DriveIndex, reply: &Reply) {
        if let Some((watch, question)) = &mut self.watched
            && question.open.contains(drive)
        {
            question.open.remove(drive);
            watch.answered(question, drive, reply);
        }
    }

    /// Notifies the observer that no more replies can arrive.
    fn notify_observer_of_end(&mut self) {
        if let Some((watch, question)) = self.watched.take() {
            question.open.iter().for_each(|drive| watch.unanswered(&question, drive));
        }
    }
}

/// The sending half of a reply channel. The channel closes when all senders are dropped.
pub struct ReplySender(Rc<ReplyChannel>);

impl ReplySender {
    /// Delivers a reply, unless the receiver was dropped.
    #[inline]
    pub fn send(&self, drive: DriveIndex, reply: Reply) {
        let mut arrived = self.0.0.borrow_mut();
        arrived.notify_observer(drive, &reply);
        if arrived.abandoned {
            return;
        }
        arrived.replies.push_back((drive, reply));
        let waiting = arrived.waiting.take();
        drop(arrived);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Whether the receiver was dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.0.borrow().abandoned
    }

    /// The number of requests in the caller's batch, of which a node may get only some.
    pub fn drives_asked(&self) -> usize {
        self.0.0.borrow().drives_asked
    }

    /// Whether a waiting caller requires these replies; see [`Mailbox::send_required`].
    pub fn are_required(&self) -> bool {
        let arrived = self.0.0.borrow();
        arrived.needed && !arrived.abandoned
    }
}

impl Clone for ReplySender {
    fn clone(&self) -> Self {
        self.0.0.borrow_mut().answerers += 1;
        Self(Rc::clone(&self.0))
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        let mut arrived = self.0.0.borrow_mut();
        arrived.answerers -= 1;
        if arrived.answerers > 0 {
            return;
        }
        arrived.notify_observer_of_end();
        let waiting = arrived.waiting.take();
        drop(arrived);
        waiting.into_iter().for_each(Waker::wake);
    }
}

impl Replies {
    /// Creates a channel for the given number of replies.
    pub fn expect(count: usize) -> (ReplySender, Self) {
        Self::expect_for(count, false)
    }

    /// As [`Self::expect`], for a caller that requires the replies.
    pub fn need(count: usize) -> (ReplySender, Self) {
        Self::expect_for(count, true)
    }

    fn expect_for(count: usize, needed: bool) -> (ReplySender, Self) {
        let replies = VecDeque::with_capacity(count);
        let arrived = ReplyChannelState {
            replies,
            drives_asked: count,
            answerers: 1,
            waiting: None,
            needed,
            abandoned: false,
            watched: None,
        };
        let arrivals = Rc::new(ReplyChannel(RefCell::new(arrived)));
        (ReplySender(Rc::clone(&arrivals)), Self { arrivals: [arrivals].into() })
    }

    /// No replies at all.
    pub fn none() -> Self {
        Self { arrivals: SmallVec::new() }
    }

    /// Reports this batch's replies to `watch`, including those already received.
    #[must_use]
    pub fn observed_by(self, watch: Rc<dyn ReplyObserver>, question: BatchInfo) -> Self {
        assert_eq!(self.arrivals.len(), 1, "it is one question");
        let mut arrived = self.arrivals[0].0.borrow_mut();
        arrived.watched = Some((watch, question));
        let came = std::mem::take(&mut arrived.replies);
        came.iter().for_each(|(drive, reply)| arrived.notify_observer(*drive, reply));
        arrived.replies = came;
        if arrived.answerers == 0 {
            arrived.notify_observer_of_end();
        }
        drop(arrived);
        self
    }

    /// Merges these replies with those of a later batch.
    #[must_use]
    pub fn and(mut self, mut later: Self) -> Self {
        self.arrivals.append(&mut later.arrivals);
        self
    }

    /// A reply that has already arrived, if any.
    #[inline]
    pub fn try_next(&mut self) -> Option<(DriveIndex, Reply)> {
        self.arrivals.iter().find_map(|arrivals| arrivals.0.borrow_mut().replies.pop_front())
    }

    /// The next reply, or `None` once all senders are dropped.
    pub async fn next(&mut self) -> Option<(DriveIndex, Reply)> {
        poll_fn(|task| self.poll_next(task)).await
    }

    fn poll_next(&mut self, task: &mut Context<'_>) -> Poll<Option<(DriveIndex, Reply)>> {
        let mut at = 0;
        while at < self.arrivals.len() {
            let mut arrived = self.arrivals[at].0.borrow_mut();
            if let Some(reply) = arrived.replies.pop_front() {
                return Poll::Ready(Some(reply));
            }
            if arrived.answerers > 0 {
                let known = arrived.waiting.as_ref().is_some_and(|old| old.will_wake(task.waker()));
                if !known {
                    arrived.waiting = Some(task.waker().clone());
                }
                at += 1;
                continue;
            }
            drop(arrived);
            self.arrivals.swap_remove(at);
        }
        if self.arrivals.is_empty() { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        for arrivals in &self.arrivals {
            let mut arrived = arrivals.0.borrow_mut();
            arrived.abandoned = true;
            let replies = std::mem::take(&mut arrived.replies);
            drop(arrived);
            drop(replies);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn next(replies: &mut Replies) -> Option<Option<u8>> {
        let next = replies.next().now_or_never()?;
        Some(next.map(|(drive, _)| drive.0))
    }

    #[test]
    fn replies_end_when_all_senders_are_dropped() {
        let (answers, mut replies) = Replies::expect(2);
        assert_eq!(next(&mut replies), None);
        let other = answers.clone();
        answers.send(DriveIndex(3), Reply::Done);
        drop(answers);
        assert_eq!(next(&mut replies), Some(Some(3)));
        assert_eq!(next(&mut replies), None);
        other.send(DriveIndex(5), Reply::Done);
        drop(other);
        assert_eq!(next(&mut replies), Some(Some(5)));
        assert_eq!(next(&mut replies), Some(None));
    }

    #[test]
    fn replies_of_two_batches_can_be_merged() {
        let (first, replies) = Replies::expect(1);
        let (second, later) = Replies::expect(1);
        let mut both = replies.and(later);
        second.send(DriveIndex(2), Reply::Done);
        assert_eq!(next(&mut both), Some(Some(2)));
        drop(second);
        assert_eq!(next(&mut both), None);
        first.send(DriveIndex(1), Reply::Done);
        drop(first);
        assert_eq!(next(&mut both), Some(Some(1)));
        assert_eq!(next(&mut both), Some(None));
    }

    #[test]
    fn a_waiter_is_woken_by_a_reply_and_by_the_last_sender_dropping() {
        let (answers, mut replies) = Replies::expect(1);
        let (waker, woken) = counting_waker();
        let mut task = Context::from_waker(&waker);
        assert!(replies.poll_next(&mut task).is_pending());
        answers.send(DriveIndex(0), Reply::Done);
        assert_eq!(woken.take(), 1);
        assert!(replies.poll_next(&mut task).is_ready());
        assert!(replies.poll_next(&mut task).is_pending());
        drop(answers);
        assert_eq!(woken.take(), 1);
    }

    #[test]
    fn a_dropped_receiver_keeps_no_replies() {
        let (answers, replies) = Replies::expect(2);
        answers.send(DriveIndex(0), Reply::Done);
        let arrivals = Rc::clone(&replies.arrivals[0]);
        drop(replies);
        answers.send(DriveIndex(1), Reply::Done);
        assert!(arrivals.0.borrow().replies.is_empty());
    }

    /// The drives that answered, and those that will not.
    #[derive(Default)]
    struct Heard(RefCell<(Vec<u8>, Vec<u8>)>);

    impl ReplyObserver for Heard {
        fn answered(&self, _question: &BatchInfo, drive: DriveIndex, _reply: &Reply) {
            self.0.borrow_mut().0.push(drive.0);
        }
        fn unanswered(&self, _question: &BatchInfo, drive: DriveIndex) {
            self.0.borrow_mut().1.push(drive.0);
        }
    }

    #[test]
    fn an_observer_sees_each_drive_once_even_if_the_receiver_is_dropped() {
        let open = [1, 2, 3].map(DriveIndex).into_iter().collect();
        let question =
            BatchInfo { set: SetIndex(0), work: LatencyClass::Look, sent: Moment(0), open };
        for stays in [true, false] {
            let heard = Rc::new(Heard::default());
            let (answers, replies) = Replies::expect(3);
            answers.send(DriveIndex(1), Reply::Done);
            let replies = replies.observed_by(heard.clone(), question);
            let replies = stays.then_some(replies);
            answers.send(DriveIndex(2), Reply::Done);
            assert_eq!(*heard.0.borrow(), (vec![1, 2], vec![]));
            drop(answers);
            assert_eq!(*heard.0.borrow(), (vec![1, 2], vec![3]));
            drop(replies);
        }
    }

    #[derive(Default)]
    struct Woken(std::sync::atomic::AtomicUsize);

    impl Woken {
        fn take(&self) -> usize {
            self.0.swap(0, std::sync::atomic::Ordering::SeqCst)
        }
    }

    impl std::task::Wake for Woken {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        }
    }

    fn counting_waker() -> (Waker, std::sync::Arc<Woken>) {
        let woken = std::sync::Arc::new(Woken::default());
        (Waker::from(std::sync::Arc::clone(&woken)), woken)
    }
}
