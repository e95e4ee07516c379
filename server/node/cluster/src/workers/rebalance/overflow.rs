//! Schedules the passes over a set's overflow records (`docs/internals/overflow.md`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, Obstacle, OverflowProgress};
use basalt_store::Store;

use crate::runner::{Context, Next, Schedule, StepResult, Worker};

const INTERVAL: Duration = Duration::from_secs(20);
/// After a pass that ended no record, the worker sleeps this many times as long as the pass took.
const IDLE_FACTOR: u32 = 4;

pub(super) struct OverflowReturn {
    pub store: Store,
    pub set: SetIndex,
    /// Of the last pass.
    pub obstacle: Rc<RefCell<Option<Obstacle>>>,
}

impl Worker for OverflowReturn {
    const NAME: &'static str = "overflow";
    const UNIT: &'static str = "bytes";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (store, set, reporter) = (&self.store, self.set, context.reporter());
        // The rebalancing worker keeps the assignment current.
        if !store.registers().assignment_cache().known().excludes_older_releases()
            || store.sets().removed().contains(set)
        {
            return Ok(Next::Interval);
        }
        let (began, counted) = (store.runtime().now(), Cell::new(0));
        let count = |done: OverflowProgress| {
            reporter.add_processed(done.bytes - counted.replace(done.bytes));
        };
        let OverflowProgress { records, ended, bytes, obstacle } =
            store.rebalancer().end_overflow(set, &count).await?;
        reporter.finish_pass();
        self.obstacle.replace(obstacle);
        if ended == 0 {
            return Ok(Next::After(INTERVAL.max(store.runtime().now().since(began) * IDLE_FACTOR)));
        }
        tracing::info!(
            set = set.0,
            payloads = ended,
            bytes,
            left = records - ended,
            "released data that this erasure set took while another was full"
        );
        let is_leaving = store.registers().assignment_cache().known().is_leaving(set);
        Ok(if is_leaving { Next::Now } else { Next::Interval })
    }
}
