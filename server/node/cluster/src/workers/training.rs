//! Runs the passes that give the objects of buckets with training data their read copies. Of several
//! nodes, the set's owner runs them.

mod timetable;

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Incarnation, SetIndex};
use basalt_jobs::{TrainingCounts, TrainingPass};
use basalt_sets::register::cluster::Consistency;
use basalt_store::{Bucket, Result, Store};

use crate::runner::{Context, Next, Schedule, StepResult, Worker};
use timetable::{Basis, Timetable};

/// Between two reads of the buckets' marks.
const INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct TrainingCopies {
    store: Store,
    set: SetIndex,
    timetables: BTreeMap<Incarnation, Timetable>,
    in_progress: Option<RunningPass>,
    /// When the marks were last read.
    checked_at: Moment,
}

struct RunningPass {
    bucket: Incarnation,
    basis: Basis,
    began: Moment,
    pass: TrainingPass,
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
        let Some(mut running) = self.in_progress.take() else {
            context.reporter().finish_pass();
            return Ok(Next::Interval);
        };
        let pass = &mut running.pass;
        let made_before = pass.counts().made;
        let has_more = pass.step().await;
        context.reporter().add_processed(pass.counts().made - made_before);
        let now = self.store.runtime().now();
        if has_more == Ok(true) {
            self.in_progress = Some(running);
            // Half of the time is left to clients.
            return Ok(Next::After(now.since(began).min(INTERVAL)));
        }
        // If the basis has changed during the pass, the next one stays due.
        let timetable = self.timetables.get_mut(&running.bucket);
        let warns = timetable.filter(|it| it.has_basis(&running.basis)).is_some_and(|timetable| {
            timetable.end_pass(running.began, now);
            running.pass.counts().without_room > 0 && timetable.take_warning(now)
        });
        self.log(&running.pass, warns);
        has_more?;
        Ok(Next::Now)
    }

    async fn skip(&mut self) -> Next {
        self.in_progress = None;
        Next::Interval
    }
}

impl TrainingCopies {
    pub(super) fn new(store: Store, set: SetIndex) -> Self {
        let (timetables, in_progress, checked_at) = Default::default();
        Self { store, set, timetables, in_progress, checked_at }
    }

    /// Ends a pass over a bucket that has lost its mark, and begins one that is due.
    async fn choose_bucket(&mut self) -> Result<()> {
        let now = self.store.runtime().now();
        self.checked_at = now;
        let marked = self.marked_buckets().await?;
        self.timetables.retain(|bucket, timetable| {
            marked.get(bucket).is_some_and(|(_, basis)| timetable.has_basis(basis))
        });
        self.in_progress.take_if(|running| !marked.contains_key(&running.bucket));
        for (bucket, (_, basis)) in &marked {
            self.timetables.entry(*bucket).or_insert_with(|| Timetable::new(basis.clone(), now));
        }
        let next = self.timetables.iter().min_by_key(|(_, timetable)| timetable.due());
        if let (None, Some((bucket, timetable))) = (&self.in_progress, next)
            && timetable.due() <= now
        {
            let (marked, basis) = &marked[bucket];
            let pass = TrainingPass::new(&self.store, self.set, marked);
            self.in_progress =
                Some(RunningPass { bucket: *bucket, basis: basis.clone(), began: now, pass });
        }
        Ok(())
    }

    async fn marked_buckets(&self) -> Result<BTreeMap<Incarnation, (Bucket, Basis)>> {
        let (sets, registers) = (self.store.sets(), self.store.registers());
        if !self.store.payload_io().uses_read_copies(self.set) || sets.removed().contains(self.set)
        {
            return Ok(BTreeMap::new());
        }
        let scan = registers.scan_buckets(Consistency::Acknowledged).await?;
        let mut marked = BTreeMap::new();
        for (bucket, writer) in scan.buckets.into_iter().zip(scan.writers) {
            if bucket.training.is_some() {
                let assignment = registers.assignment().await?;
                let is_moving = assignment.has_moves_left() && !assignment.is_paused();
                let assignment = (!is_moving).then_some(assignment.number);
                let basis = Basis { writer, drives: sets.map(self.set).drives, assignment };
                marked.insert(bucket.incarnation, (bucket, basis));
            }
        }
        Ok(marked)
    }

    fn log(&self, pass: &TrainingPass, warns: bool) {
        let TrainingCounts { present, made, without_room, failed } = pass.counts();
        let (set, bucket) = (self.set.0, pass.bucket());
        if warns {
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
