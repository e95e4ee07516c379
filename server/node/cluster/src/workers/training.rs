//! Schedules the passes that give the objects of buckets with training data their read copies: after a
//! bucket is marked, after a restart, and daily. Of several nodes, the set's owner runs them.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::read_copy::READ_COPY_DATA_SHARDS_MIN;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Incarnation, SetIndex};
use basalt_jobs::{TrainingCounts, TrainingPass};
use basalt_sets::register::cluster::Consistency;
use basalt_store::{Result, Store};

use crate::runner::{Context, Next, Schedule, StepResult, Worker};

/// Between two reads of the buckets' marks.
const INTERVAL: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(24 * 3600);
/// The period after a pass that could not reach a drive or read an object.
const PERIOD_AFTER_FAILURE: Duration = Duration::from_secs(3600);

pub(super) struct TrainingCopies {
    store: Store,
    set: SetIndex,
    /// When the next pass over each marked bucket is due.
    due: BTreeMap<Incarnation, Moment>,
    in_progress: Option<(Incarnation, TrainingPass)>,
    /// When the marks were last read.
    checked_at: Moment,
}

impl Worker for TrainingCopies {
    const NAME: &'static str = "training";
    const UNIT: &'static str = "objects";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let began = self.store.runtime().now();
        if self.in_progress.is_none() || began.since(self.checked_at) >= INTERVAL {
            self.choose_bucket().await?;
        }
        let Some((bucket, mut pass)) = self.in_progress.take() else {
            context.reporter().finish_pass();
            return Ok(Next::Interval);
        };
        let made_before = pass.counts().made;
        let has_more = pass.step().await;
        context.reporter().add_processed(pass.counts().made - made_before);
        let now = self.store.runtime().now();
        if has_more == Ok(true) {
            self.in_progress = Some((bucket, pass));
            // Half of the time is left to clients.
            return Ok(Next::After(now.since(began).min(INTERVAL)));
        }
        let is_complete = has_more.is_ok() && pass.counts().failed == 0;
        self.due.insert(bucket, now.plus(if is_complete { PERIOD } else { PERIOD_AFTER_FAILURE }));
        has_more?;
        self.log(&pass);
        Ok(Next::Now)
    }

    async fn skip(&mut self) -> Next {
        self.in_progress = None;
        Next::Interval
    }
}

impl TrainingCopies {
    pub(super) fn new(store: Store, set: SetIndex) -> Self {
        let (due, in_progress, checked_at) = Default::default();
        Self { store, set, due, in_progress, checked_at }
    }

    /// Ends a pass over a bucket that has lost its mark, and begins one that is due.
    async fn choose_bucket(&mut self) -> Result<()> {
        let (store, set, now) = (&self.store, self.set, self.store.runtime().now());
        self.checked_at = now;
        let may_have_copies = store.payload_io().has_read_copies()
            && !store.sets().removed().contains(set)
            && store.sets().drive_count(set) > READ_COPY_DATA_SHARDS_MIN.into();
        let mut marked = match may_have_copies {
            true => store.registers().read_buckets(Consistency::Acknowledged).await?,
            false => Vec::new(),
        };
        marked.retain(|bucket| bucket.training.is_some());
        let is_marked = |it: &Incarnation| marked.iter().any(|bucket| bucket.incarnation == *it);
        self.due.retain(|bucket, _| is_marked(bucket));
        self.in_progress = self.in_progress.take().filter(|(it, _)| is_marked(it)).or_else(|| {
            let due_at = |bucket: &Incarnation| self.due.get(bucket).copied().unwrap_or_default();
            let next = marked.iter().min_by_key(|bucket| due_at(&bucket.incarnation))?;
            (due_at(&next.incarnation) <= now)
                .then(|| (next.incarnation, TrainingPass::new(store, set, next)))
        });
        Ok(())
    }

    fn log(&self, pass: &TrainingPass) {
        let TrainingCounts { present, made, without_room, failed } = pass.counts();
        let (set, bucket) = (self.set.0, pass.bucket());
        if without_room > 0 {
            tracing::warn!(
                set,
                bucket,
                without_room,
                "some objects of a training bucket have no read copy, because the drives lack space or memory for more"
            );
        }
        if made > 0 || failed > 0 {
            tracing::info!(
                set,
                bucket,
                present,
                made,
                failed,
                "made read copies of a training bucket"
            );
        }
    }
}
