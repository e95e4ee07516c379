//! Frees the relocated parts of deleted multipart objects on a set's local drives, one page per step.
//! A pass can take days, so it resumes after a restart.

use std::time::Duration;

use basalt_engine::subset::DriveSet;
use basalt_engine::units::{PayloadId, SetIndex};
use basalt_store::Store;

use crate::runner::{Context, Next, Schedule, StepResult, Worker};

/// Between two passes, and the longest sleep between two pages.
const INTERVAL: Duration = Duration::from_secs(20);
/// After a page that freed shards.
const BUSY_REST: Duration = Duration::from_millis(100);
/// After any other page, for each of its objects.
const OBJECT_REST: Duration = Duration::from_millis(100);
const PAGE_REST_MIN: Duration = Duration::from_secs(1);

pub(super) struct RelocationSweep {
    store: Store,
    set: SetIndex,
    drives: DriveSet,
    after: Option<PayloadId>,
    has_resumed: bool,
}

impl RelocationSweep {
    pub(super) fn new(store: Store, set: SetIndex, drives: DriveSet) -> Self {
        Self { store, set, drives, after: None, has_resumed: false }
    }
}

impl Worker for RelocationSweep {
    const NAME: &'static str = "relocation-sweep";
    const UNIT: &'static str = "shards";

    fn schedule(&self) -> Schedule {
        Schedule { is_durable: true, ..Schedule::every(INTERVAL) }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (store, set) = (&self.store, self.set);
        let first_drive = self.drives.iter().next().expect("the node has a drive of the set");
        if !std::mem::replace(&mut self.has_resumed, true) {
            // Without the position, the pass only repeats work.
            self.after = store.repair().sweep_position(set, first_drive).await.unwrap_or_default();
        }
        let released = store.registers().release_relocated(set, self.drives, self.after).await;
        let released = released.inspect_err(|error| {
            tracing::warn!(set = set.0, %error, "scan for parts of deleted objects failed; will retry");
        })?;
        let freed = released.shards;
        context.reporter().add_processed(freed as u64);
        if std::mem::replace(&mut self.after, released.next) != released.next
            && let Err(error) =
                store.repair().save_sweep_position(set, first_drive, self.after).await
        {
            tracing::debug!(set = set.0, %error, "could not save the position of the relocation sweep");
        }
        if self.after.is_none() {
            context.reporter().finish_pass();
        }
        Ok(if freed > 0 {
            tracing::info!(set = set.0, freed, "freed shards of parts of deleted objects");
            Next::After(BUSY_REST)
        } else if self.after.is_some() {
            Next::After((OBJECT_REST * released.objects as u32).clamp(PAGE_REST_MIN, INTERVAL))
        } else {
            Next::Interval
        })
    }
}
