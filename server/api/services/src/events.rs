//! Delivers the events that are queued on an erasure set. One node does so at a time, with one task
//! for each target, so the events of a key keep their order and no target waits for another.

mod delivery;
mod order;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_engine::seam::Spawn;
use basalt_engine::units::SetIndex;
use basalt_notify::webhook::Webhooks;
use basalt_s3::events::Notifier;
use basalt_store::Store;

use delivery::TargetQueues;

const INTERVAL: Duration = Duration::from_millis(500);

/// Starts the worker of one set.
pub fn start(
    runner: &Runner,
    ownership: Ownership,
    store: &Store,
    set: SetIndex,
    notifier: &Notifier,
) {
    let worker = EventDelivery {
        store: store.clone(),
        set,
        ownership: ownership.clone(),
        webhooks: Rc::clone(&notifier.targets),
        targets: BTreeMap::new(),
    };
    store.runtime().spawn(runner.task(Scope::Set(set), ownership, |_| worker));
}

/// Each step starts the tasks of new targets.
struct EventDelivery {
    store: Store,
    set: SetIndex,
    ownership: Ownership,
    webhooks: Rc<Webhooks>,
    /// By target name. A task ends when its target is removed, or this node no longer owns the set.
    targets: BTreeMap<String, Rc<TargetQueues>>,
}

impl Worker for EventDelivery {
    const NAME: &'static str = "events";
    const UNIT: &'static str = "events";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        self.targets.retain(|_, queues| !queues.has_ended());
        context.reporter().set_backlog(self.targets.values().map(|queues| queues.length()).sum());
        self.webhooks.is_active() && context.is_owner().await
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        for (target, endpoint) in self.webhooks.all() {
            self.targets.entry(target).or_insert_with_key(|target| {
                let (place, reporter) =
                    ((self.store.clone(), self.set), context.reporter().clone());
                let queues = Rc::new(TargetQueues::new(place, target, endpoint, reporter));
                self.store.runtime().spawn(Rc::clone(&queues).run(self.ownership.clone()));
                queues
            });
        }
        Ok(Next::Interval)
    }
}
