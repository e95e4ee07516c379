//! Schedules the passes over a set's overflow records (`docs/internals/overflow.md`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, Obstacle, OverflowProgress};
use basalt_store::Store;

use super::moved::RebalanceTotals;
use crate::runner::{Context, Next, Schedule, StepResult, Worker};

const INTERVAL: Duration = Duration::from_secs(20);
/// After a pass that ended no record, the worker sleeps this many times as long as the pass took.
const IDLE_FACTOR: u32 = 4;

pub(super) struct OverflowReturn {
    pub store: Store,
    pub set: SetIndex,
    /// Of the last pass.
    pub obstacle: Rc<RefCell<Option<Obstacle>>>,
    /// Those of the set's rebalancing worker. A decommission counts the returned data as moved.
    pub totals: Rc<RefCell<Option<RebalanceTotals>>>,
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
        let is_leaving = || store.registers().assignment_cache().known().is_leaving(set);
        let count = |done: OverflowProgress| {
            let released = done.bytes - counted.replace(done.bytes);
            reporter.add_processed(released);
            if let Some(totals) = self.totals.borrow_mut().as_mut().filter(|_| is_leaving()) {
                totals.bytes += released;
                totals.overflow_bytes = totals.overflow_bytes.saturating_sub(released);
                if released > 0 {
                    totals.advanced_ms = store.runtime().wall().0;
                }
            }
        };
        let OverflowProgress { records, ended, bytes, kept_bytes, obstacle } =
            store.rebalancer().end_overflow(set, &count).await?;
        self.totals.borrow_mut().iter_mut().for_each(|totals| totals.overflow_bytes = kept_bytes);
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
        Ok(if is_leaving() { Next::Now } else { Next::Interval })
    }
}
