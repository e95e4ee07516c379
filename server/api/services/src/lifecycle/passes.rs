//! Starts the lifecycle passes that are due, and runs them. Expiry and each tier have a queue with its
//! own task. The passes in a queue take turns page by page, so a large bucket delays no other.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, LifecyclePass};
use basalt_sets::rules::lifecycle::{Action, Cadence, Scan};
use basalt_store::{
    Bucket, BucketWatch, ChangeFeed, Changed, Deleted, Deletion, Error, Feature, Result,
};

use super::schedule::{CompletePass, Now, ScanSchedule};
use super::{Shared, event_sink};

/// The passes over one set, or over all sets during an upgrade.
pub(super) struct Passes {
    shared: Rc<Shared>,
    set: Option<SetIndex>,
    bucket_watch: BucketWatch,
    changes: Option<ChangeFeed>,
    had_s3_evaluation: bool,
    buckets: BTreeMap<String, RuledBucket>,
    queues: Queues,
}

type Queues = BTreeMap<Option<Action>, Rc<Queue>>;

/// A bucket that has lifecycle rules.
struct RuledBucket {
    bucket: Bucket,
    /// The day for which `scans` is complete. A rule with a date adds its scan on that day.
    day: Option<u64>,
    /// A running pass has a weak reference to its schedule, and stops if that is removed.
    scans: BTreeMap<Option<Scan>, Rc<ScanSchedule>>,
}

#[derive(Default)]
struct Queue {
    passes: RefCell<VecDeque<RunningPass>>,
    has_task: Cell<bool>,
}

struct RunningPass {
    pass: LifecyclePass,
    bucket: String,
    day: u64,
    schedule: Weak<ScanSchedule>,
}

impl Passes {
    pub(super) fn new(shared: &Rc<Shared>, set: Option<SetIndex>) -> Self {
        Self {
            shared: Rc::clone(shared),
            set,
            bucket_watch: set.map(BucketWatch::starting_at).unwrap_or_default(),
            changes: set.map(ChangeFeed::new),
            had_s3_evaluation: false,
            buckets: BTreeMap::new(),
            queues: BTreeMap::new(),
        }
    }

    /// Starts the passes that are due, and stops those whose rules were replaced.
    pub(super) async fn start_due(&mut self) -> Result<()> {
        let store = self.shared.store.clone();
        let is_upgraded = || store.sets().supports(Feature::TASKS_PER_SET);
        // A listing also finds out whether the upgrade has ended.
        if (self.set.is_some() || !is_upgraded())
            && let Some(buckets) = store.buckets().list_if_changed(&mut self.bucket_watch).await?
        {
            self.follow(buckets);
        }
        if self.set.is_some() != is_upgraded() {
            self.stop();
        }
        if self.buckets.is_empty() {
            return Ok(());
        }
        self.note_changes().await;
        for (name, ruled) in &mut self.buckets {
            if let Err(error) = ruled.start_due(&self.shared, self.set, &mut self.queues).await {
                report(&self.shared, name, &error);
            }
        }
        Ok(())
    }

    /// Ends each pass after its current page.
    pub(super) fn stop(&mut self) {
        self.buckets.clear();
        self.bucket_watch = self.set.map(BucketWatch::starting_at).unwrap_or_default();
    }

    /// Keeps the schedules of the buckets whose rules are the same.
    fn follow(&mut self, buckets: Vec<Bucket>) {
        let mut before = std::mem::take(&mut self.buckets);
        for bucket in buckets.into_iter().filter(|bucket| bucket.rules.is_some()) {
            let ruled = match before.remove(&bucket.name) {
                Some(known) if known.bucket == bucket => known,
                Some(known) if known.bucket.rules == bucket.rules => {
                    known.note_change();
                    RuledBucket { bucket, ..known }
                }
                _ => RuledBucket { bucket, day: None, scans: BTreeMap::new() },
            };
            self.buckets.insert(ruled.bucket.name.clone(), ruled);
        }
    }

    async fn note_changes(&mut self) {
        let store = &self.shared.store;
        let changed = match &mut self.changes {
            Some(changes) => changes.poll(store.sets()).await,
            None => Changed::Anything,
        };
        let evaluation = store.lifecycle().has_s3_evaluation();
        let has_new_setting =
            std::mem::replace(&mut self.had_s3_evaluation, evaluation) != evaluation;
        for ruled in self.buckets.values() {
            if has_new_setting || changed.has_objects_of(ruled.bucket.incarnation) {
                ruled.note_change();
            }
        }
    }
}

impl RuledBucket {
    fn note_change(&self) {
        self.scans.values().for_each(|schedule| schedule.note_change());
    }

    /// Sends no request unless a scan is due.
    async fn start_due(
        &mut self,
        shared: &Rc<Shared>,
        set: Option<SetIndex>,
        queues: &mut Queues,
    ) -> Result<()> {
        let Shared { store, notifier, pace, reporter } = &**shared;
        let now =
            Now { moment: store.runtime().now(), wall_ms: store.runtime().confirmed_wall().0 };
        let is_due = |(scan, schedule): &(&Option<Scan>, &Rc<ScanSchedule>)| {
            let cadence = scan.as_ref().map_or(Cadence::Continuous, |scan| scan.cadence);
            let is_running = Rc::weak_count(schedule) > 0;
            !is_running && schedule.is_due(cadence, now, pace.get().interval)
        };
        if self.day == Some(now.day()) && !self.scans.iter().any(|entry| is_due(&entry)) {
            return Ok(());
        }
        let rules = store.buckets().rules(&self.bucket.name).await?;
        // The next list of buckets has the newer rules.
        let Some((revision, rules)) =
            rules.filter(|(revision, _)| self.bucket.rules == Some(*revision))
        else {
            return Ok(());
        };
        let scans = match set {
            Some(_) => rules.scans(now.wall_ms).into_iter().map(Some).collect(),
            None => vec![None],
        };
        let mut before = std::mem::take(&mut self.scans);
        self.scans.extend(scans.into_iter().map(|scan| {
            let schedule = before.remove(&scan).unwrap_or_default();
            (scan, schedule)
        }));
        self.day = Some(now.day());
        for (scan, schedule) in self.scans.iter().filter(is_due) {
            schedule.begin_pass();
            let queue = queues.entry(scan.as_ref().map(|scan| scan.action.clone())).or_default();
            let (rules, part) = ((revision, Rc::clone(&rules)), set.zip(scan.clone()));
            let pass =
                LifecyclePass::begin_part(&store.lifecycle(), &self.bucket, rules, part).await;
            queue.passes.borrow_mut().push_back(RunningPass {
                pass: pass.with_events(event_sink(Rc::clone(notifier), reporter.clone())),
                bucket: self.bucket.name.clone(),
                day: now.day(),
                schedule: Rc::downgrade(schedule),
            });
            if !queue.has_task.replace(true) {
                store.runtime().spawn(run(Rc::clone(queue), Rc::clone(shared)));
            }
        }
        Ok(())
    }
}

/// Runs until the queue is empty.
async fn run(queue: Rc<Queue>, shared: Rc<Shared>) {
    let _ended = AbortGuard::new(|| queue.has_task.set(false));
    let passes = std::iter::from_fn(|| queue.passes.borrow_mut().pop_front());
    for mut running in passes.filter(|running| running.schedule.strong_count() > 0) {
        let announce = async |deletion: &Deletion, deleted: Deleted| {
            shared.reporter.add_processed(1);
            shared.notifier.announce_expiry(&running.bucket, deletion, deleted).await;
        };
        let step = Box::pin(running.pass.step(&announce)).await;
        match step {
            Ok(step) if step.is_last => running.finish(shared.store.runtime().now()),
            Ok(step) => {
                queue.passes.borrow_mut().push_back(running);
                shared.throttle(step.looked).await;
            }
            Err(error) => report(&shared, &running.bucket, &error),
        }
    }
}

impl RunningPass {
    fn finish(self, ended: Moment) {
        if let Some(schedule) = self.schedule.upgrade().filter(|_| !self.pass.has_left_work()) {
            let (pages, next_unlock_ms) = (self.pass.pages(), self.pass.next_unlock_ms());
            schedule.complete_pass(CompletePass { day: self.day, ended, pages, next_unlock_ms });
        }
    }
}

fn report(shared: &Shared, bucket: &str, error: &Error) {
    if *error != Error::NoSuchBucket {
        tracing::warn!(bucket, %error, "lifecycle rules were not applied; will retry");
        shared.store.lifecycle().count_expiry(|counts| counts.failures += 1);
        shared.reporter.error(error);
    }
}
