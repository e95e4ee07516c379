//! Aborts a set's idle multipart uploads and cleans up after interrupted ones, one pass per step.

use std::time::Duration;

use basalt_config::pacing::UploadExpiry;
use basalt_engine::units::SetIndex;
use basalt_store::Store;

use crate::runner::{Context, Next, Schedule, Setting, SettingWatch, StepResult, Worker};

/// The first sweep starts this soon whatever the interval, so that restarts do not starve it.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(300);

pub(super) struct UploadSweep {
    pub store: Store,
    pub set: SetIndex,
    pub expiry: Setting<UploadExpiry>,
}

impl Worker for UploadSweep {
    const NAME: &'static str = "upload-sweep";
    const UNIT: &'static str = "uploads";

    fn schedule(&self) -> Schedule {
        let interval = self.expiry.get().interval;
        Schedule { first_delay: Some(interval.min(FIRST_DELAY_MAX)), ..Schedule::every(interval) }
    }

    fn watch(&self) -> Option<SettingWatch> {
        Some(self.expiry.watch())
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (store, set) = (&self.store, self.set);
        let swept = store.uploads().sweep(set, self.expiry.get().age).await;
        let swept = swept.inspect_err(|error| {
            tracing::warn!(set = set.0, %error, "scan for idle multipart uploads failed; will retry");
        })?;
        if !swept.is_nothing() {
            tracing::info!(
                set = set.0,
                aborted = swept.aborted,
                completed = swept.completed,
                forgotten = swept.forgotten,
                orphaned = swept.orphaned,
                "swept multipart uploads"
            );
        }
        let reporter = context.reporter();
        reporter.add_processed(swept.aborted + swept.completed + swept.forgotten + swept.orphaned);
        reporter.finish_pass();
        Ok(Next::Interval)
    }
}
