//! Schedules the purge of an erasure set's deleted keys, on the node with the first responding
//! drive.
//!
//! Safety does not depend on the pauses. They keep map changes rare, and give a write in flight one
//! pause to learn its outcome.

use std::time::Duration;

use basalt_engine::generation::is_turning;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, Purge};
use basalt_store::Store;

use super::eviction::{Eviction, Limits};
use crate::runner::{Context, Next, Schedule, StepResult, Worker};

/// Between two rounds. A key is gone in the second round after its deletion.
pub const PAUSE: Duration = Duration::from_secs(120);
/// Checks per pause. A check starts a round early if work is left or a generation change is unfinished.
const CHECKS: u32 = 8;

pub(super) struct Purger {
    store: Store,
    set: SetIndex,
    drives: usize,
    pause: Duration,
    purge: Purge,
    eviction: Eviction,
    checks_left: u32,
    /// A drive in the map did not respond to the last check. A round needs all of them.
    has_offline_drive: bool,
}

impl Purger {
    pub(super) fn new(
        store: Store,
        set: SetIndex,
        drives: usize,
        pause: Duration,
        limits: Limits,
    ) -> Self {
        let (eviction, purge) = (Eviction::new(set, limits), Purge::new(&store.purger(), set));
        Self {
            store,
            set,
            drives,
            pause,
            purge,
            eviction,
            checks_left: CHECKS,
            has_offline_drive: false,
        }
    }
}

impl Worker for Purger {
    const NAME: &'static str = "purge";
    const UNIT: &'static str = "keys";

    fn schedule(&self) -> Schedule {
        Schedule { pass_period: Some(self.pause), ..Schedule::every(self.pause / CHECKS) }
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        let (store, set) = (&self.store, self.set);
        self.checks_left -= 1;
        if self.checks_left > 0 && !is_turning(store.sets().generation(set)) {
            return false;
        }
        self.checks_left = CHECKS;
        let missing = store.membership().count_quorum(set).await.missing;
        let vacant = self.drives - store.sets().occupied(set).len();
        self.has_offline_drive = missing > vacant;
        let is_owner = context.is_owner().await;
        if !is_owner || !self.has_offline_drive {
            self.eviction.reset();
        }
        is_owner
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        if self.has_offline_drive {
            self.eviction.check(&self.store).await;
            return Err("the purge is waiting for an offline drive".into());
        }
        let set = self.set.0;
        let purged = self.purge.round().await;
        let purged = purged
            .inspect_err(|error| tracing::info!(set, %error, "purge of deleted keys postponed"))?;
        context.reporter().add_processed(purged.keys as u64);
        if purged.keys > 0 {
            tracing::info!(set, keys = purged.keys, "purged deleted keys");
        }
        if purged.has_more {
            self.checks_left = 1;
        }
        Ok(Next::Interval)
    }
}
