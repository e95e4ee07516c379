//! Surveys and converts MinIO's files on one erasure set, a page of keys per step.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, SetConversion};
use basalt_store::Store;

use crate::runner::{Context, Next, Schedule, StepResult, Worker};

const INTERVAL: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Conversion {
    pub store: Store,
    pub set: SetIndex,
    pub conversion: SetConversion,
    pub logged: Moment,
}

impl Conversion {
    fn is_log_due(&mut self) -> bool {
        let now = self.store.runtime().now();
        let is_due = now.since(self.logged) >= LOG_INTERVAL;
        if is_due {
            self.logged = now;
        }
        is_due
    }
}

impl Worker for Conversion {
    const NAME: &'static str = "conversion";
    const UNIT: &'static str = "keys";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (set, step) = (self.set.0, self.conversion.step().await);
        let step = step.inspect_err(|error| match self.is_log_due() {
            true => tracing::warn!(set, %error, "conversion from MinIO is waiting; will retry"),
            false => tracing::debug!(set, %error, "conversion step failed"),
        })?;
        let reporter = context.reporter();
        reporter.add_processed(step.converted);
        if let Some((done, total)) = step.position {
            reporter.set_backlog(total.saturating_sub(done));
            reporter.set_pass_position(done, total);
        }
        if step.converted > 0 && self.is_log_due() {
            let status = self.store.converter().status().await?;
            tracing::info!(set, %status, "conversion from MinIO is in progress");
        }
        Ok(if step.rest.is_zero() { Next::Now } else { Next::After(step.rest) })
    }
}
