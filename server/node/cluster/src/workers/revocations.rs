//! Finishes the revocations that were made while the cluster records lacked a write quorum.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_store::Store;

use crate::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker, WorkerTask,
};

const INTERVAL: Duration = Duration::from_secs(2);

struct Revocations {
    store: Store,
    /// The start of the last check, if that found no revocation.
    none_at: Option<Moment>,
}

/// The worker's task, for one core of every node.
pub fn task((runner, ownership): (&Runner, Ownership), store: &Store) -> WorkerTask {
    let worker = Revocations { store: store.clone(), none_at: None };
    runner.task(Scope::Deployment, ownership, move |_| worker)
}

impl Worker for Revocations {
    const NAME: &'static str = "revocations";
    const UNIT: &'static str = "records";

    fn schedule(&self) -> Schedule {
        Schedule { retry: INTERVAL, ..Schedule::now_and_every(INTERVAL) }
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        if self.none_at.is_some_and(|began| self.store.sets().is_unchanged_since(began)) {
            return false;
        }
        let began = self.store.runtime().now();
        let has_any = self.store.values().records().has_restrictions().await;
        self.none_at = (has_any == Ok(false)).then_some(began);
        has_any == Ok(true) && context.is_owner().await
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let results = self.store.values().records().finish_restrictions().await?;
        context.reporter().add_processed(results.iter().flatten().count() as u64);
        results.into_iter().collect::<Result<(), _>>()?;
        context.reporter().finish_pass();
        Ok(Next::Interval)
    }
}
