//! Decides when lifecycle passes start, and runs them. Expiry and each tier have a queue with its
//! own task. The passes in a queue take turns page by page, so a large bucket delays no other.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, LifecyclePass};
use basalt_store::rules::lifecycle::{Action, Cadence, Scan};
use basalt_store::{Bucket, DAY_MS, Deleted, Deletion, Error, Feature, Result, RulesRevision};

use super::{Shared, event_sink};

/// The passes over one set, or over all sets during an upgrade.
pub(super) struct Passes {
    shared: Rc<Shared>,
    set: Option<SetIndex>,
    /// A running pass has a weak reference to its entry, and stops if that is removed.
    scans: BTreeMap<(String, RulesRevision, Option<Scan>), Rc<LastPass>>,
    queues: BTreeMap<Option<Action>, Rc<Queue>>,
}

/// The latest pass of a scan that has left no work.
type LastPass = Cell<Option<CompletePass>>;

#[derive(Clone, Copy)]
struct CompletePass {
    /// The day on which it began.
    day: u64,
    ended: Moment,
    pages: u64,
}

impl CompletePass {
    /// Whether a daily scan can wait. Before midnight, only rare changes such as new tags or an old
    /// replica make a version due. Looking for those may cost one page per interval on average.
    fn is_recent(self, day: u64, now: Moment, interval: Duration) -> bool {
        day == self.day
            && now.since(self.ended) < interval * self.pages.try_into().unwrap_or(u32::MAX)
    }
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
    last: Weak<LastPass>,
}

impl Passes {
    pub(super) fn new(shared: &Rc<Shared>, set: Option<SetIndex>) -> Self {
        Self { shared: Rc::clone(shared), set, scans: BTreeMap::new(), queues: BTreeMap::new() }
    }

    /// Starts the passes that are due, and stops those whose rules were replaced.
    pub(super) async fn start_due(&mut self) -> Result<()> {
        let buckets = self.shared.store.buckets().list().await?;
        if self.set.is_some() != self.shared.store.sets().supports(Feature::TASKS_PER_SET) {
            self.stop();
            return Ok(());
        }
        let revisions: BTreeMap<_, _> =
            buckets.iter().filter_map(|bucket| Some((&bucket.name, bucket.rules?))).collect();
        self.scans.retain(|(bucket, revision, _), _| revisions.get(bucket) == Some(revision));
        for bucket in buckets.iter().filter(|bucket| bucket.rules.is_some()) {
            if let Err(error) = self.start_due_in(bucket).await {
                report(&self.shared, &bucket.name, &error);
            }
        }
        Ok(())
    }

    /// Ends each pass after its current page.
    pub(super) fn stop(&mut self) {
        self.scans.clear();
    }

    async fn start_due_in(&mut self, bucket: &Bucket) -> Result<()> {
        let Shared { store, notifier, pace, reporter } = &*self.shared;
        let Some((revision, rules)) = store.buckets().rules(&bucket.name).await? else {
            return Ok(());
        };
        let (now, now_ms) = (store.runtime().now(), store.runtime().wall().0);
        let day = now_ms / DAY_MS;
        let scans = match self.set {
            Some(_) => rules.scans(now_ms).into_iter().map(Some).collect(),
            None => vec![None],
        };
        for scan in scans {
            let last = self.scans.entry((bucket.name.clone(), revision, scan.clone())).or_default();
            let is_running = Rc::weak_count(last) > 0;
            let can_wait = scan.as_ref().is_some_and(|scan| scan.cadence == Cadence::Daily)
                && last.get().is_some_and(|last| last.is_recent(day, now, pace.get().interval));
            if is_running || can_wait {
                continue;
            }
            let queue =
                self.queues.entry(scan.as_ref().map(|scan| scan.action.clone())).or_default();
            let (rules, part) = ((revision, Rc::clone(&rules)), self.set.zip(scan));
            let pass = LifecyclePass::begin_part(&store.lifecycle(), bucket, rules, part).await;
            queue.passes.borrow_mut().push_back(RunningPass {
                pass: pass.with_events(event_sink(Rc::clone(notifier), reporter.clone())),
                bucket: bucket.name.clone(),
                day,
                last: Rc::downgrade(last),
            });
            if !queue.has_task.replace(true) {
                store.runtime().spawn(run(Rc::clone(queue), Rc::clone(&self.shared)));
            }
        }
        Ok(())
    }
}

/// Runs until the queue is empty.
async fn run(queue: Rc<Queue>, shared: Rc<Shared>) {
    let _ended = AbortGuard::new(|| queue.has_task.set(false));
    let passes = std::iter::from_fn(|| queue.passes.borrow_mut().pop_front());
    for mut running in passes.filter(|running| running.last.strong_count() > 0) {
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
        if let Some(last) = self.last.upgrade().filter(|_| !self.pass.has_left_work()) {
            last.set(Some(CompletePass { day: self.day, ended, pages: self.pass.pages() }));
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
