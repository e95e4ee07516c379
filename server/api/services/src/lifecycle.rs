//! Starts the workers that apply lifecycle rules, restore objects and sweep tiers.
//!
//! The owner of each erasure set applies the rules to that set's keys, runs its restores and sweeps
//! a share of each tier. While nodes of earlier releases remain, the deployment's owner does the
//! work that those nodes leave to it.
//!
//! Safety depends neither on the pauses nor on only one node doing the work.

mod passes;
mod schedule;
mod sweeps;

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Budget, Context, Next, Ownership, Reporter, Runner, Schedule, Scope, Setting, SettingWatch,
    StepResult, Worker,
};
use basalt_config::pacing::{ExpiryPace, sleep_unless_changed};
use basalt_engine::seam::Spawn;
use basalt_jobs::{Jobs, Restorer, TierEvent, TierEventKind, TierEventSink};
use basalt_notify::events::Kind;
use basalt_s3::events::Notifier;
use basalt_store::Store;

use passes::Passes;
use sweeps::Sweeps;

const RESTORE_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the workers of `scope`. A node calls this for the deployment and for each of its sets.
pub fn start(
    runner: &Runner,
    (scope, ownership): (Scope, Ownership),
    store: &Store,
    notifier: Rc<Notifier>,
    pace: Setting<ExpiryPace>,
) {
    if let Some(set) = scope.set() {
        let (tiering, notifier) = (store.tiering(), Rc::clone(&notifier));
        let create = move |reporter: &Reporter| {
            Restore(Restorer::new(&tiering, set, event_sink(notifier, reporter.clone())))
        };
        store.runtime().spawn(runner.task(scope, ownership.clone(), create));
    }
    let (runtime, store) = (store.runtime(), store.clone());
    runtime.spawn(runner.task(scope, ownership, move |reporter| {
        let shared = Rc::new(Shared { store, notifier, pace, reporter: reporter.clone() });
        Lifecycle {
            passes: Passes::new(&shared, scope.set()),
            sweeps: Sweeps::new(&shared, scope.set()),
            shared,
        }
    }));
}

/// Each step starts the passes and sweeps that are due. They run in tasks of their own.
struct Lifecycle {
    shared: Rc<Shared>,
    passes: Passes,
    sweeps: Sweeps,
}

/// What the tasks of one lifecycle worker have in common.
struct Shared {
    store: Store,
    notifier: Rc<Notifier>,
    pace: Setting<ExpiryPace>,
    reporter: Reporter,
}

impl Shared {
    /// Sleeps as the scanner speed requires after work that took `worked`.
    async fn throttle(&self, worked: Duration) {
        let ExpiryPace { interval, rest_factor } = self.pace.get();
        let pause = (worked * rest_factor).min(interval);
        sleep_unless_changed(self.store.runtime(), pause, &self.pace.watch()).await;
    }
}

impl Worker for Lifecycle {
    const NAME: &'static str = "lifecycle";
    const UNIT: &'static str = "versions";

    fn schedule(&self) -> Schedule {
        Schedule { is_durable: true, ..Schedule::every(self.shared.pace.get().interval) }
    }

    fn budget(&self) -> Budget {
        Budget { rest_factor: Some(self.shared.pace.get().rest_factor), ..Budget::default() }
    }

    fn watch(&self) -> Option<SettingWatch> {
        Some(self.shared.pace.watch())
    }

    /// It does not run in a restored copy: the rules may be the reason for the restore, and the
    /// tiers are the original's.
    async fn should_run(&mut self, context: &Context) -> bool {
        !self.shared.store.sets().is_copy() && context.is_owner().await
    }

    async fn step(&mut self, _context: &Context) -> StepResult {
        let started = self.passes.start_due().await;
        self.sweeps.start_due().await?;
        Ok(started.map(|()| Next::Interval)?)
    }

    async fn skip(&mut self) -> Next {
        self.passes.stop();
        self.sweeps.stop();
        Next::Interval
    }
}

struct Restore(Restorer);

impl Worker for Restore {
    const NAME: &'static str = "restore";
    const UNIT: &'static str = "versions";

    fn schedule(&self) -> Schedule {
        Schedule::every(RESTORE_INTERVAL)
    }

    async fn step(&mut self, _context: &Context) -> StepResult {
        self.0.start_due().await?;
        Ok(Next::Interval)
    }
}

/// Publishes the store's events, and counts completed restores.
fn event_sink(notifier: Rc<Notifier>, reporter: Reporter) -> TierEventSink {
    Rc::new(move |TierEvent { kind, bucket, key, version }| {
        reporter.add_processed((kind == TierEventKind::Restored).into());
        let kind = match kind {
            TierEventKind::Transitioned => Kind::TransitionCompleted,
            TierEventKind::TransitionFailed => Kind::TransitionFailed,
            TierEventKind::Restored => Kind::RestoreCompleted,
            TierEventKind::RestoreExpired => Kind::RestoreExpired,
        };
        let notifier = Rc::clone(&notifier);
        Box::pin(
            async move { notifier.announce_background(kind, &bucket, &key, Some(version)).await },
        )
    })
}
