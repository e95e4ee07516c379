//! The daily comparison of a set's drives, which finds keys that they hold differently without knowing it. Of several
//! nodes, the set's owner runs it.

use std::time::Duration;

use basalt_engine::seam::{Clock, WallMs};
use basalt_engine::units::SetIndex;
use basalt_store::{Result, Store, StoredPass};

use crate::runner::{Context, Next, Reporter, Schedule, StepResult, Worker};

pub const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Between two checks whether a comparison is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

pub(super) struct Comparison {
    store: Store,
    set: SetIndex,
    period: Duration,
    /// The position as the previous step stored it, while a pass continues.
    in_progress: Option<StoredPass>,
}

impl Worker for Comparison {
    const NAME: &'static str = "comparison";
    const UNIT: &'static str = "keys";

    fn schedule(&self) -> Schedule {
        Schedule {
            pass_period: Some(self.period),
            is_durable: true,
            ..Schedule::every(CHECK_INTERVAL.min(self.period))
        }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let next = self.compare_if_due(context.reporter()).await;
        Ok(next.inspect_err(|error| {
            tracing::info!(set = self.set.0, %error, "comparison of drives interrupted; it resumes later");
        })?)
    }
}

impl Comparison {
    pub(super) fn new(store: Store, set: SetIndex, period: Duration) -> Self {
        Self { store, set, period, in_progress: None }
    }

    /// Compares the next range of keys and stores the position.
    async fn compare_if_due(&mut self, reporter: &Reporter) -> Result<Next> {
        let (store, set) = (&self.store, self.set);
        let mut stored = match self.in_progress.take() {
            Some(stored) => stored,
            None => store.repair().comparison_pass(set).await?,
        };
        reporter.restore_last_pass(stored.finished_ms.map(WallMs));
        if !stored.is_due(store.runtime().wall().0, self.period) {
            return Ok(Next::Interval);
        }
        let (keys, next) =
            store.repair().compare_for_a_while(set, stored.resume_after.take()).await?;
        reporter.add_processed(keys as u64);
        if keys > 0 {
            tracing::warn!(
                set = set.0,
                keys,
                "comparison found keys that differed between drives, and healed them"
            );
        }
        if next.is_none() {
            stored.finished_ms = Some(store.runtime().wall().0);
        }
        stored.resume_after = next;
        store.repair().save_comparison_pass(set, &stored).await?;
        if stored.resume_after.is_some() {
            self.in_progress = Some(stored);
            return Ok(Next::Continue);
        }
        tracing::debug!(set = set.0, "comparison of drives finished");
        reporter.finish_pass();
        Ok(Next::Interval)
    }
}
