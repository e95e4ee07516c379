//! Finishes the revocations that were made while the cluster records lacked a write quorum.

use std::time::Duration;

use basalt_store::{ClusterRecords, Store};

use crate::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker, WorkerTask,
};

const INTERVAL: Duration = Duration::from_secs(2);

struct Revocations(ClusterRecords);

/// The worker's task, for one core of every node.
pub fn task((runner, ownership): (&Runner, Ownership), store: &Store) -> WorkerTask {
    let worker = Revocations(store.values().records());
    runner.task(Scope::Deployment, ownership, move |_| worker)
}

impl Worker for Revocations {
    const NAME: &'static str = "revocations";
    const UNIT: &'static str = "records";

    fn schedule(&self) -> Schedule {
        Schedule { retry: INTERVAL, ..Schedule::now_and_every(INTERVAL) }
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        self.0.has_restrictions().await == Ok(true) && context.is_owner().await
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let results = self.0.finish_restrictions().await?;
        context.reporter().add_processed(results.iter().flatten().count() as u64);
        results.into_iter().collect::<Result<(), _>>()?;
        context.reporter().finish_pass();
        Ok(Next::Interval)
    }
}
