//! Schedules lifecycle passes. They run on the node with the first responding drive of the first
//! erasure set. Buckets and the tier sweep take turns page by page, so a large bucket delays no
//! other.
//!
//! Safety depends neither on the pauses nor on only one node running the passes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Budget, Context, Next, Ownership, Runner, Schedule, Scope, Setting, SettingWatch, StepResult,
    Worker,
};
use basalt_config::pacing::ExpiryPace;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_s3::events::Notifier;
use basalt_store::{
    Deleted, Deletion, Error, LifecyclePass, Result, RulesRevision, Store, TierSweep,
};

/// The passes that are under way, by bucket and rules.
type Passes = BTreeMap<(String, RulesRevision), LifecyclePass>;

/// Starts the lifecycle worker, which reports its deletions to `notifier`.
pub fn start(
    runner: &Runner,
    ownership: Ownership,
    store: &Store,
    notifier: Rc<Notifier>,
    pace: Setting<ExpiryPace>,
) {
    let worker = Lifecycle {
        store: store.clone(),
        notifier,
        pace,
        passes: Passes::new(),
        sweep: None,
        refreshed: store.runtime().now(),
    };
    store.runtime().spawn(runner.task(Scope::Deployment, ownership, |_| worker));
}

/// Each step processes one page of the tier sweep and one of every bucket's pass.
struct Lifecycle {
    store: Store,
    notifier: Rc<Notifier>,
    pace: Setting<ExpiryPace>,
    passes: Passes,
    sweep: Option<TierSweep>,
    /// When the worker last checked ownership and started new passes.
    refreshed: Moment,
}

impl Worker for Lifecycle {
    const NAME: &'static str = "lifecycle";
    const UNIT: &'static str = "versions";

    fn schedule(&self) -> Schedule {
        Schedule { is_durable: true, ..Schedule::every(self.pace.get().interval) }
    }

    fn budget(&self) -> Budget {
        Budget { rest_factor: Some(self.pace.get().rest_factor), ..Budget::default() }
    }

    fn watch(&self) -> Option<SettingWatch> {
        Some(self.pace.watch())
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        if self.until_refresh().is_zero() {
            self.passes =
                refresh_passes(&self.store, context, std::mem::take(&mut self.passes)).await;
            self.sweep = refresh_sweep(&self.store, context, self.sweep.take()).await;
            self.refreshed = self.store.runtime().now();
        }
        !self.passes.is_empty() || self.sweep.is_some()
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        self.sweep_tiers(context).await;
        self.apply_rules(context).await;
        Ok(Next::Now)
    }

    async fn skip(&mut self) -> Next {
        Next::After(self.until_refresh())
    }
}

impl Lifecycle {
    fn until_refresh(&self) -> Duration {
        self.pace.get().interval.saturating_sub(self.store.runtime().now().since(self.refreshed))
    }

    async fn sweep_tiers(&mut self, context: &Context) {
        let Some(mut sweep) = self.sweep.take() else { return };
        let began = self.store.runtime().now();
        match sweep.step().await {
            Ok(is_last) => self.sweep = (!is_last).then_some(sweep),
            Err(error) => {
                tracing::debug!(%error, "tier sweep postponed");
                context.reporter().error(&format_args!("tier sweep: {error}"));
            }
        }
        context.throttle(self.store.runtime().now().since(began)).await;
    }

    async fn apply_rules(&mut self, context: &Context) {
        for (name, mut pass) in std::mem::take(&mut self.passes) {
            let announce = async |deletion: &Deletion, deleted: Deleted| {
                context.reporter().add_processed(1);
                self.notifier.announce_expiry(&name.0, deletion, deleted).await;
            };
            let step = pass.step(&announce).await;
            let Some(step) = ok_or_report(&self.store, context, &name.0, step) else { continue };
            if !step.is_last {
                self.passes.insert(name, pass);
            }
            context.throttle(step.looked).await;
        }
    }
}

/// Returns a pass for each bucket that has rules, if this node owns the work.
async fn refresh_passes(store: &Store, context: &Context, mut under_way: Passes) -> Passes {
    // The health monitor already logs that the first set is unreadable.
    let buckets = store.buckets().list().await.unwrap_or_default();
    let ruled: Vec<_> =
        buckets.into_iter().filter_map(|bucket| Some((bucket.name, bucket.rules?))).collect();
    let mut passes = Passes::new();
    if ruled.is_empty() || !context.is_owner().await {
        return passes;
    }
    for name in ruled {
        let pass = match under_way.remove(&name) {
            None => ok_or_report(
                store,
                context,
                &name.0,
                LifecyclePass::begin(&store.lifecycle(), &name.0).await,
            )
            .flatten(),
            pass => pass,
        };
        passes.extend(pass.map(|pass| (name, pass)));
    }
    passes
}

async fn refresh_sweep(
    store: &Store,
    context: &Context,
    under_way: Option<TierSweep>,
) -> Option<TierSweep> {
    let sweep = match under_way {
        None => TierSweep::begin(&store.tiering()).await.ok()??,
        Some(sweep) => sweep,
    };
    context.is_owner().await.then_some(sweep)
}

fn ok_or_report<T>(
    store: &Store,
    context: &Context,
    bucket: &str,
    outcome: Result<T>,
) -> Option<T> {
    if let Some(error) = outcome.as_ref().err().filter(|error| **error != Error::NoSuchBucket) {
        tracing::warn!(bucket, %error, "lifecycle rules were not applied; will retry");
        store.lifecycle().count_expiry(|counts| counts.failures += 1);
        context.reporter().error(error);
    }
    outcome.ok()
}
