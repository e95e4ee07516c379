//! Schedules lifecycle passes. They run on the node with the first responding drive of the first
//! erasure set. Buckets and the tier sweep take turns page by page, so a large bucket delays no
//! other.
//!
//! Safety depends neither on the pauses nor on only one node running the passes.

use std::collections::BTreeMap;

use basalt_cluster::workers::maintenance::{SetPositions, owns_first_online_drive};
use basalt_config::pacing::{ExpiryPace, sleep_unless_changed};
use basalt_engine::seam::Clock;
use basalt_store::bucket::SYSTEM_SET;
use basalt_store::{
    Deleted, Deletion, Error, LifecyclePass, LifecycleStep, Result, RulesRevision, Store, TierSweep,
};

/// The passes that are under way, by bucket and rules.
type Passes = BTreeMap<(String, RulesRevision), LifecyclePass>;

/// Runs for as long as the core does. `seats` are those of the first set.
pub async fn expire_forever(
    store: Store,
    seats: SetPositions,
    setting: impl Fn() -> ExpiryPace,
    announce: impl AsyncFn(&str, &Deletion, Deleted),
) {
    let (runtime, mut passes) = (store.runtime(), Passes::new());
    let (mut looked, mut sweep) = (runtime.now(), None);
    loop {
        let pace = setting();
        let left = pace.interval.saturating_sub(runtime.now().since(looked));
        if left.is_zero() {
            passes = renewed(&store, &seats, passes).await;
            sweep = renewed_sweep(&store, &seats, sweep).await;
            looked = runtime.now();
        } else if passes.is_empty() && sweep.is_none() {
            sleep_unless_changed(runtime, left, || setting() != pace).await;
        }
        if let Some(under_way) = &mut sweep {
            let began = runtime.now();
            let step = under_way.step().await;
            if step.inspect_err(|error| tracing::debug!(%error, "tier sweep postponed"))
                != Ok(false)
            {
                sweep = None;
            }
            let rest = (runtime.now().since(began) * pace.rest_factor).min(pace.interval);
            sleep_unless_changed(runtime, rest, || setting() != pace).await;
        }
        for (name, mut pass) in std::mem::take(&mut passes) {
            let of_bucket =
                async |deletion: &_, deleted| announce(&name.0, deletion, deleted).await;
            let step = pass.step(&of_bucket).await;
            let Some(LifecycleStep { looked, is_last }) = noted(&store, &name.0, step) else {
                continue;
            };
            if !is_last {
                passes.insert(name, pass);
            }
            let rest = (looked * pace.rest_factor).min(pace.interval);
            sleep_unless_changed(runtime, rest, || setting() != pace).await;
        }
    }
}

/// One for each bucket that has rules, if this node is to go through them.
async fn renewed(store: &Store, seats: &SetPositions, mut under_way: Passes) -> Passes {
    // That the first set cannot be read is logged by who watches its drives.
    let buckets = store.buckets().await.unwrap_or_default();
    let ruled: Vec<_> =
        buckets.into_iter().filter_map(|bucket| Some((bucket.name, bucket.rules?))).collect();
    let mut passes = Passes::new();
    if ruled.is_empty() || !owns_first_online_drive(store, SYSTEM_SET, seats).await {
        return passes;
    }
    for name in ruled {
        let pass = match under_way.remove(&name) {
            None => noted(store, &name.0, LifecyclePass::begin(store, &name.0).await).flatten(),
            pass => pass,
        };
        passes.extend(pass.map(|pass| (name, pass)));
    }
    passes
}

async fn renewed_sweep(
    store: &Store,
    seats: &SetPositions,
    under_way: Option<TierSweep>,
) -> Option<TierSweep> {
    let sweep = match under_way {
        None => TierSweep::begin(store).await.ok()??,
        Some(sweep) => sweep,
    };
    owns_first_online_drive(store, SYSTEM_SET, seats).await.then_some(sweep)
}

fn noted<T>(store: &Store, bucket: &str, outcome: Result<T>) -> Option<T> {
    if let Some(error) = outcome.as_ref().err().filter(|error| **error != Error::NoSuchBucket) {
        tracing::warn!(bucket, %error, "lifecycle rules were not applied; will retry");
        store.count_expiry(|counts| counts.failures += 1);
    }
    outcome.ok()
}
