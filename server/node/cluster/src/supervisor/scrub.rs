//! Scrubs one drive while the core runs. Corrupt shards go through normal healing: the drive counts
//! the shard as missing, and its key is settled again.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{CorruptShard, Drive, ScrubRate};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Runtime;
use basalt_store::Store;

use super::{DriveLocation, DriveSupervisor};
use crate::runner::{
    Budget, Context, Next, Ownership, Runner, Schedule, Scope, Setting, SettingWatch, StepResult,
    Worker, WorkerTask,
};

/// Between two checks for a drive to scrub, and between two attempts to hand a shard to healing.
const WAIT: Duration = Duration::from_secs(10);
/// This many corrupt shards indicate a failing drive.
const FAILING_DRIVE_SHARDS: u64 = 100;

/// Verifies one run or small shard per step. The drive stores the position and computes the rest.
struct Scrubber<B: DriveLocation, R: Runtime> {
    supervisor: Rc<DriveSupervisor<B, R>>,
    store: Store,
    rate: Setting<Option<ScrubRate>>,
}

impl<B: DriveLocation, R: Runtime> Worker for Scrubber<B, R> {
    const NAME: &'static str = "scrub";
    const UNIT: &'static str = "corrupt shards";

    fn schedule(&self) -> Schedule {
        let pass_period = self.rate.get().map(|rate| rate.pass);
        Schedule { pass_period, is_durable: true, ..Schedule::now_and_every(WAIT) }
    }

    fn budget(&self) -> Budget {
        Budget {
            bytes_per_second: self.rate.get().map(|rate| rate.bytes_per_second),
            ..Budget::default()
        }
    }

    fn watch(&self) -> Option<SettingWatch> {
        Some(self.rate.watch())
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (supervisor, reporter) = (&self.supervisor, context.reporter());
        let drive = supervisor.drive().filter(|drive| supervisor.is_to_be_scrubbed(drive));
        let Some((drive, rate)) = drive.zip(self.rate.get()) else { return Ok(Next::Interval) };
        let name = || supervisor.location.name();
        let scrubbed = drive.scrub(rate).await.inspect_err(|error| {
            tracing::debug!(drive = name(), %error, "scrub of the drive postponed");
        })?;
        let (verified, total) = drive.scrub_position();
        reporter.set_pass_position(verified, total);
        if scrubbed.is_end {
            tracing::info!(drive = name(), "every shard of the drive was verified");
            reporter.finish_pass();
        }
        if let Some(unsound) = scrubbed.corrupt {
            let CorruptShard { payload, key, error, .. } = &unsound;
            tracing::warn!(drive = name(), ?key, %payload, %error, "scrub found a corrupt shard");
            reporter.add_processed(1);
            supervisor.hand_to_healing(&drive, &self.store, unsound).await;
        }
        Ok(Next::After(scrubbed.rest))
    }
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Returns the task that scrubs the drive repeatedly. A `rate` of `None` disables scrubbing.
    pub fn scrub(
        self: Rc<Self>,
        runner: &Runner,
        store: Store,
        rate: Setting<Option<ScrubRate>>,
    ) -> WorkerTask {
        let scope = Scope::Drive(self.set, self.position);
        runner.task(scope, Ownership::Local, |_| Scrubber { supervisor: self, store, rate })
    }

    /// Hands corrupt shards to healing that compaction has found, or for which an earlier attempt has failed.
    pub(super) fn report_corrupt_shards(self: &Rc<Self>, store: &Store) {
        let Some(drive) = self.drive().filter(|_| !self.is_reporting.get()) else { return };
        let found = drive.take_corrupt_shards();
        if found.is_empty() {
            return;
        }
        self.is_reporting.set(true);
        let (supervisor, store) = (self.clone(), store.clone());
        self.runtime.spawn(async move {
            let mut all = true;
            for unsound in found.into_iter().take_while(|_| drive.fenced().is_none()) {
                all &= supervisor.hand_to_healing(&drive, &store, unsound).await;
            }
            drop(drive);
            if !all {
                supervisor.runtime.sleep(WAIT).await;
            }
            supervisor.is_reporting.set(false);
        });
    }

    /// A damaged drive changes nothing, and is salvaged in the end; a candidate holds nothing.
    fn is_to_be_scrubbed(&self, drive: &Drive<R, B::Storage>) -> bool {
        drive.damaged().is_none() && !self.is_candidate(drive)
    }

    /// Marks the shard as missing, so that healing rebuilds it. Where the drive or the set cannot do that now, the shard
    /// is deferred and the result is `false`.
    async fn hand_to_healing(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        unsound: CorruptShard,
    ) -> bool {
        let payload = unsound.payload;
        let key = match unsound.is_named {
            true => Ok(Some(unsound.key.clone())),
            false => store.registers().key_that_lists(self.set, &unsound.key, payload).await,
        };
        let handed = match key {
            // No object needs the shard.
            Ok(None) => Ok(()),
            Ok(Some(key)) => match drive.handle(Request::DoubtShard { payload, key }).await {
                Reply::Failed(error) => Err(error.to_string()),
                _ => Ok(()),
            },
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = handed {
            tracing::debug!(drive = self.location.name(), %payload, error, "corrupt shard not queued for healing yet");
            drive.defer_corrupt_shard(unsound);
            return false;
        }
        if unsound.count == FAILING_DRIVE_SHARDS {
            tracing::error!(
                drive = self.location.name(),
                shards = unsound.count,
                "the drive repeatedly returns corrupt data: replace it"
            );
        }
        true
    }
}
