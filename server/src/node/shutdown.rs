//! Coordinates shutdown between the cores of a node.
//!
//! Invariant: no core closes its drives before every core has finished its requests, which may need
//! them. The cores wait for each other twice, because they serve new clients until the first wait ends.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use basalt_engine::runtime::core_queue::{CoreReceiver, Outbox, outbox};
use basalt_engine::runtime::{CoreId, CoreRuntime};
use futures_channel::oneshot::{self, Receiver};
use futures_util::future::{FutureExt, Shared};

/// A shutdown message to every core.
#[derive(Clone, Copy)]
pub(super) enum Stop {
    Begun,
    /// One more core has begun to wait for the others.
    Finished,
}

const WAITS: usize = 2;

/// Creates queues with capacity for all shutdown messages.
pub(super) fn queues(cores: u16) -> (Outbox<Stop>, Vec<CoreReceiver<Stop>>) {
    outbox(cores, 1 + WAITS * usize::from(cores))
}

/// One core's shutdown state. Its receivers complete when their senders are dropped.
pub(super) struct CoreShutdown {
    outbox: Outbox<Stop>,
    cores: u16,
    begun: Shared<Receiver<()>>,
    /// One for each remaining wait.
    finished: VecDeque<Receiver<()>>,
}

impl CoreShutdown {
    pub(super) fn new(
        runtime: &CoreRuntime,
        outbox: Outbox<Stop>,
        inlet: CoreReceiver<Stop>,
        cores: u16,
    ) -> Self {
        let (begin, begun) = oneshot::channel();
        let (finish, finished): (VecDeque<_>, _) = (0..WAITS).map(|_| oneshot::channel()).unzip();
        let (begin, finish) = (RefCell::new(Some(begin)), RefCell::new(finish));
        let serving = Cell::new(cores);
        inlet.attach(runtime, move |stop| match stop {
            Stop::Begun => drop(begin.take()),
            Stop::Finished if serving.get() > 1 => serving.update(|cores| cores - 1),
            Stop::Finished => {
                serving.set(cores);
                finish.borrow_mut().pop_front();
            }
        });
        Self { outbox, cores, begun: begun.shared(), finished }
    }

    pub(super) fn begun(&self) -> impl Future<Output = ()> + Clone + use<> {
        self.begun.clone().map(drop).shared()
    }

    /// This core has finished its requests. Waits until all have.
    pub(super) async fn await_others(&mut self) {
        broadcast_stop(&self.outbox, self.cores, Stop::Finished);
        self.finished.pop_front().expect("a core waits only twice").map(drop).await;
    }
}

pub(super) fn broadcast_stop(outbox: &Outbox<Stop>, cores: u16, stop: Stop) {
    for core in 0..cores {
        // Only a core that has failed takes nothing, and that ends the process.
        let _ = outbox.post(CoreId(core), stop);
    }
}
