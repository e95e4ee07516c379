//! Lock-free messaging between cores: one bounded queue per receiving core, plus its doorbell.
//!
//! [`outbox`] creates the sender and one [`CoreReceiver`] per core. Each core attaches a handler to its
//! receiver, and earlier messages wait in the queue. A full queue returns the message to the
//! sender; none is dropped silently. Messages from one sender to one core are handled in order.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use crossbeam_queue::SegQueue;

use super::CoreRuntime;
use super::affinity::CoreId;
use super::doorbell::Doorbell;
use super::event_loop::Inbox;

/// Cores that can wait for room in one queue at a time without asking again by themselves.
const STARVED_MAX: usize = 1024;
/// Messages that are consumed in one go: senders cannot keep a core to themselves.
const AT_ONCE: usize = 1024;

/// The sending end: any thread, any number of clones.
pub struct Outbox<T> {
    queues: Arc<[Queue<T>]>,
}

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Self {
        Self { queues: Arc::clone(&self.queues) }
    }
}

/// The receiving end of one core, to be attached on that core.
pub struct CoreReceiver<T> {
    queues: Arc<[Queue<T>]>,
    core: CoreId,
}

struct Queue<T> {
    messages: Bounded<T>,
    /// Set when the receiving core is attached.
    receiver: OnceLock<Arc<Doorbell>>,
    /// Cores that wait for room.
    starved: Bounded<Arc<Doorbell>>,
}

/// A queue that allocates memory only for the items that it holds. Threads that push at the same
/// time can each exceed the capacity by one item.
struct Bounded<T> {
    items: SegQueue<T>,
    capacity: usize,
}

impl<T> Bounded<T> {
    fn new(capacity: usize) -> Self {
        Self { items: SegQueue::new(), capacity }
    }

    fn push(&self, item: T) -> Result<(), T> {
        if self.items.len() >= self.capacity {
            return Err(item);
        }
        self.items.push(item);
        Ok(())
    }

    fn pop(&self) -> Option<T> {
        self.items.pop()
    }

    fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

/// Queues for `cores` cores that hold `capacity` messages each.
pub fn outbox<T: Send + 'static>(cores: u16, capacity: usize) -> (Outbox<T>, Vec<CoreReceiver<T>>) {
    let queues: Arc<[Queue<T>]> = (0..cores)
        .map(|_| Queue {
            messages: Bounded::new(capacity),
            receiver: OnceLock::new(),
            starved: Bounded::new(STARVED_MAX),
        })
        .collect();
    let receivers =
        (0..cores).map(|core| CoreReceiver { queues: Arc::clone(&queues), core: CoreId(core) });
    (Outbox { queues: Arc::clone(&queues) }, receivers.collect())
}

impl<T: Send + 'static> Outbox<T> {
    /// Leaves `message` for `core`, which will look soon; gives it back if the queue is full.
    pub fn post(&self, core: CoreId, message: T) -> Result<(), T> {
        let queue = &self.queues[usize::from(core.0)];
        queue.messages.push(message)?;
        if let Some(receiver) = queue.receiver.get() {
            receiver.ring();
        }
        Ok(())
    }

    /// As [`Self::post`], waiting for room. `runtime` is the core that posts.
    pub async fn post_or_wait(&self, runtime: &CoreRuntime, core: CoreId, message: T) {
        let queue = &self.queues[usize::from(core.0)];
        let mut message = Some(message);
        poll_fn(|context| {
            let taken = message.take().expect("polled after its end");
            let Err(back) = self.post(core, taken) else { return Poll::Ready(()) };
            // First say that we wait, then try again: room made in between is not missed.
            runtime.core.waiters.register(context.waker());
            if queue.starved.push(Arc::clone(&runtime.core.doorbell)).is_err() {
                runtime.core.doorbell.ring(); // Too many wait: look again at our next turn.
            }
            match self.post(core, back) {
                Ok(()) => Poll::Ready(()),
                Err(back) => {
                    message = Some(back);
                    Poll::Pending
                }
            }
        })
        .await;
    }
}

impl<T: Send + 'static> CoreReceiver<T> {
    pub fn core(&self) -> CoreId {
        self.core
    }

    /// From now on `consume` is called on this core for every message. It must not wait; it may
    /// post and spawn. A panic in it is logged and costs that message.
    pub fn attach(self, runtime: &CoreRuntime, consume: impl FnMut(T) + 'static) {
        assert_eq!(self.core, runtime.core(), "a receiver is attached on its own core");
        let queue = &self.queues[usize::from(self.core.0)];
        let first = queue.receiver.set(Arc::clone(&runtime.core.doorbell)).is_ok();
        assert!(first, "a receiver is attached once");
        runtime.core.add_inbox(Rc::new(AttachedReceiver {
            receiver: self,
            consume: RefCell::new(consume),
        }));
    }
}

struct AttachedReceiver<T, F> {
    receiver: CoreReceiver<T>,
    consume: RefCell<F>,
}

impl<T: Send, F: FnMut(T)> Inbox for AttachedReceiver<T, F> {
    fn drain(&self) -> bool {
        let queue = &self.receiver.queues[usize::from(self.receiver.core.0)];
        let mut consume = self.consume.borrow_mut();
        for _ in 0..AT_ONCE {
            let Some(message) = queue.messages.pop() else { break };
            consume(message);
        }
        while let Some(sender) = queue.starved.pop() {
            sender.ring();
        }
        !queue.messages.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use crossbeam_queue::ArrayQueue;

    use super::*;
    use crate::runtime::{Options, start};
    use crate::seam::{Clock, Spawn};

    /// The main future of a core can take its receiver out of here.
    fn one_for_each_core<T>(receivers: Vec<CoreReceiver<T>>) -> Arc<[ArrayQueue<CoreReceiver<T>>]> {
        let place = |receiver| {
            let queue = ArrayQueue::new(1);
            assert!(queue.push(receiver).is_ok());
            queue
        };
        receivers.into_iter().map(place).collect()
    }

    #[test]
    fn messages_between_two_cores_arrive_in_order() {
        const COUNT: u64 = 20_000;
        let (outbox, receivers) = outbox::<u64>(2, 64);
        let receivers = one_for_each_core(receivers);
        let running = start(&Options::new(2, 1 << 20), move |runtime| {
            let (outbox, receivers) = (outbox.clone(), Arc::clone(&receivers));
            async move {
                let mine = receivers[usize::from(runtime.core().0)].pop();
                let received = Rc::new(Cell::new(0));
                let counter = Rc::clone(&received);
                let other = CoreId(1 - runtime.core().0);
                mine.expect("a receiver").attach(&runtime, move |number: u64| {
                    assert_eq!(number, counter.get(), "in order");
                    counter.set(number + 1);
                });
                for number in 0..COUNT {
                    outbox.post_or_wait(&runtime, other, number).await;
                }
                while received.get() < COUNT {
                    runtime.sleep(Duration::from_millis(1)).await;
                }
            }
        });
        running.expect("cores start").join().expect("all arrived in order");
    }

    #[test]
    fn a_full_queue_gives_the_message_back() {
        let (outbox, _receivers) = outbox::<String>(1, 2);
        assert!(outbox.post(CoreId(0), "a".into()).is_ok());
        assert!(outbox.post(CoreId(0), "b".into()).is_ok());
        assert_eq!(outbox.post(CoreId(0), "c".into()), Err("c".to_owned()));
    }

    #[test]
    fn non_core_threads_can_post_and_a_panic_loses_only_one_message() {
        let (outbox, receivers) = outbox::<u64>(1, 16);
        let receivers = one_for_each_core(receivers);
        let sum = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&sum);
        let running = start(&Options::new(1, 1 << 20), move |runtime| {
            let (receivers, seen) = (Arc::clone(&receivers), Arc::clone(&seen));
            async move {
                let (done, finished) = futures_channel::oneshot::channel();
                let mut done = Some(done);
                receivers[0].pop().expect("the receiver").attach(&runtime, move |number| {
                    assert_ne!(number, 13, "on purpose");
                    seen.fetch_add(number, Ordering::Relaxed);
                    if number == 100 {
                        let _ = done.take().expect("once").send(());
                    }
                });
                runtime.spawn(async {});
                finished.await.expect("the last message came");
            }
        });
        for mut number in 1..=100 {
            while let Err(back) = outbox.post(CoreId(0), number) {
                number = back;
                std::thread::yield_now();
            }
        }
        running.expect("a core starts").join().expect("the core ended well");
        assert_eq!(sum.load(Ordering::Relaxed), 5050 - 13);
    }
}
