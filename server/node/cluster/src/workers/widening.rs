//! The daily pass that returns the versions of a set to full width, if an outage or a slow drive left
//! them with fewer data shards. Of several nodes, the set's owner runs it.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, WallMs};
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_store::{Feature, Result, Store, StoredPass};

use crate::runner::{Context, Next, Reporter, Schedule, StepResult, Worker};

pub const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Between two checks whether a pass is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Between two attempts while a drive is slow or full.
const PAUSE: Duration = Duration::from_secs(5);
/// The worker sleeps this many times as long as a step took that found nothing to do.
const REST_FACTOR: u32 = 4;

pub(super) struct Widening {
    store: Store,
    set: SetIndex,
    period: Duration,
    /// The position of the pass that this node is in, and when it was stored.
    in_progress: Option<(StoredPass, Moment)>,
    /// Whether the log already says that this pass had to wait.
    has_logged_pause: bool,
}

impl Worker for Widening {
    const NAME: &'static str = "widening";
    const UNIT: &'static str = "versions";

    fn schedule(&self) -> Schedule {
        let checks = Schedule::every(CHECK_INTERVAL.min(self.period));
        Schedule { pass_period: Some(self.period), is_durable: true, ..checks }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        Ok(self.widen_if_due(context.reporter()).await?)
    }

    async fn skip(&mut self) -> Next {
        self.in_progress = None;
        Next::Interval
    }
}

impl Widening {
    pub(super) fn new(store: Store, set: SetIndex, period: Duration) -> Self {
        Self { store, set, period, in_progress: None, has_logged_pause: false }
    }

    async fn widen_if_due(&mut self, reporter: &Reporter) -> Result<Next> {
        let (store, set, clock) = (&self.store, self.set, self.store.runtime());
        let (name, began) = (format!("widening/{}", set.0), clock.now());
        if !store.sets().supports(Feature::RECODING)
            || store.sets().removed().contains(set)
            || store.sets().drive_count(set) == 1
        {
            return Ok(Next::Interval);
        }
        let (mut position, mut saved_at) = match self.in_progress.take() {
            Some(known) => known,
            None => {
                (StoredPass::from_json(store.values().get(&name).await?.unwrap_or_default()), began)
            }
        };
        reporter.restore_last_pass(position.finished_ms.map(WallMs));
        if !position.is_due(clock.wall().0, self.period)
            || !store.rebalancer().has_all_drives(set).await
        {
            return Ok(Next::Interval);
        }
        let after = position.resume_after.take();
        let step = store.rebalancer().widen_some(set, after.clone()).await?;
        let (is_over, has_advanced) = (step.ends_pass(), step.resume_after != after);
        reporter.add_processed(step.versions);
        if step.versions > 0 {
            let versions = step.versions;
            tracing::info!(
                set = set.0,
                versions,
                "objects with fewer data shards have full width again"
            );
        }
        if step.is_paused && !self.has_logged_pause {
            tracing::info!(
                set = set.0,
                "objects with fewer data shards return to full width once no drive of the set is \
                 slow or full"
            );
        }
        self.has_logged_pause = !is_over && (self.has_logged_pause || step.is_paused);
        position.resume_after = step.resume_after;
        position.finished_ms = is_over.then(|| clock.wall().0).or(position.finished_ms);
        if is_over || has_advanced && clock.now().since(saved_at) >= SAVE_INTERVAL {
            let before = store.values().get_for_update(&name).await?;
            store.values().update(before, Some(position.to_json())).await?;
            saved_at = clock.now();
        }
        if is_over {
            reporter.finish_pass();
            return Ok(Next::Interval);
        }
        let rest = clock.now().since(began) * if step.versions == 0 { REST_FACTOR } else { 1 };
        self.in_progress = Some((position, saved_at));
        Ok(Next::After(if step.is_paused { PAUSE } else { rest.min(CHECK_INTERVAL) }))
    }
}
