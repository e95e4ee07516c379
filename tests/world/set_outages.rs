//! Changes a bucket's policy, versioning state and default retention under load, while whole
//! erasure sets go offline, nodes fail, and the cluster records are copied to added sets. All
//! timers have their production values.
//!
//! A request that starts after an acknowledged change must see it. At the end one set is lost for
//! good and all nodes restart; every key of the other sets must then be readable and writable.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

use basalt_cluster::workers::rebalance::moved::RebalanceTotals;
use basalt_engine::level::FeatureLevel;
use basalt_engine::record::RetentionMode;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::Prng;
use basalt_engine::units::SetIndex;
use basalt_sets::version::VersionName;
use basalt_store::BucketSetting;
use basalt_store::{Lock, Period, Result, Store, Versioning};
use bytes::Bytes;

use futures_util::future::{join_all, join3, select};

use super::convergence::unmoved;
use super::node::Growth;
use super::processes;
use super::scripted::{BUCKET, ScriptedCluster, Setting, put_on, run_on, tell};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 4;
const CLIENTS: usize = 3;
const FAULTS: usize = 4;
const KEYS: usize = 24;
const OBJECT_BYTES: usize = 100;
const LOCKED_BUCKET: &str = "locked";
/// The time limit for nodes to start, and for records and keys to reach added sets.
const RECOVERY_MAX: Duration = Duration::from_secs(300);

/// A deliberate mistake that the checks must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Canary {
    /// A change is acknowledged as soon as it is stored, while cores may still cache the old state.
    IgnoresCaches,
    /// The records are never copied from the first set.
    KeepsRecordsOnFirstSet,
}

#[derive(Default)]
pub struct Report {
    pub acknowledged: usize,
    pub checked: usize,
    pub violations: Vec<String>,
}

/// A part of a bucket's configuration, which the run switches between two states.
#[derive(Clone, Copy, Debug)]
enum Switch {
    Policy,
    Versioning,
    Retention,
}

const SWITCHES: [Switch; 3] = [Switch::Policy, Switch::Versioning, Switch::Retention];

fn lock(is_on: bool) -> Lock {
    Lock { default: is_on.then_some((RetentionMode::Compliance, Period::Days(1))) }
}

impl Switch {
    fn bucket(self) -> &'static str {
        if matches!(self, Self::Retention) { LOCKED_BUCKET } else { BUCKET }
    }

    async fn set(self, store: &Store, is_on: bool) -> Result<()> {
        let (buckets, name) = (store.buckets(), self.bucket());
        match self {
            Self::Policy => buckets.set_setting(name, "policy", is_on.then(|| "{}".into())).await,
            Self::Versioning => {
                let state = if is_on { Versioning::Enabled } else { Versioning::Suspended };
                buckets.set_versioning(name, state, Default::default()).await
            }
            Self::Retention => buckets.set_lock(name, lock(is_on)).await,
        }
    }

    /// The state on the drives.
    async fn stored(self, store: &Store) -> Result<bool> {
        let (buckets, name) = (store.buckets(), self.bucket());
        Ok(match self {
            Self::Policy => buckets.setting(name, "policy").await?.is_some(),
            Self::Versioning => buckets.get(name).await?.versioning == Versioning::Enabled,
            Self::Retention => buckets.get(name).await?.lock == Some(lock(true)),
        })
    }

    /// The state that a request for `key` observes, which may come from a cache.
    async fn observe(self, store: Store, key: String) -> Result<bool> {
        let put = || put_on(&store, self.bucket(), &key, OBJECT_BYTES);
        Ok(match self {
            Self::Policy => {
                store.buckets().cached_setting(BUCKET, BucketSetting::Policy).await?.is_some()
            }
            Self::Versioning => put().await?.name.is_some_and(|name| name != VersionName::Null),
            Self::Retention => {
                let version = put().await?.name;
                let info = store.objects().head(LOCKED_BUCKET, &Bytes::from(key), version).await?;
                info.protection.retention.is_some()
            }
        })
    }
}

struct Run<'a> {
    cluster: &'a ScriptedCluster,
    canary: Option<Canary>,
    prng: RefCell<Prng>,
    /// Each switch's acknowledged state and since when; `None` while a change may be in progress.
    states: [Cell<Option<(bool, Moment)>>; 3],
    is_over: Cell<bool>,
    report: RefCell<Report>,
}

pub fn run(seed: u64, canary: Option<Canary>) -> Report {
    let mut prng = Prng::new(seed);
    let sets = 2 + prng.index(4);
    let added = if prng.coin() && canary.is_none() { 1 + prng.index(sets - 1) } else { 0 };
    let growth = Growth { sets: added, after: Duration::ZERO };
    let mut setting = Setting { nodes: NODES, sets: sets - added, growth, ..Setting::default() };
    setting.first_level = [FeatureLevel::Initial, FeatureLevel::NEWEST][(seed % 2) as usize];
    setting.syncs_records = canary != Some(Canary::KeepsRecordsOnFirstSet);
    tell(seed, setting, async move |cluster| {
        let buckets = cluster.store().buckets();
        buckets.create_with(LOCKED_BUCKET, Some(lock(false))).await.expect("all sets are online");
        for key in keys() {
            cluster.put(&key, OBJECT_BYTES).await.expect("all sets are online");
        }
        cluster.restart().await;
        let (states, is_over, report) = Default::default();
        let run = Run { cluster, canary, prng: RefCell::new(prng), states, is_over, report };
        let changes = join_all(SWITCHES.map(|switch| run.change_repeatedly(switch)));
        let requests = join_all((0..CLIENTS).map(|_| run.request_repeatedly()));
        join3(run.inject_faults(), changes, requests).await;
        run.await_growth().await;
        run.lose_set(SetIndex(if seed.is_multiple_of(2) { 0 } else { run.below(sets) as u16 }))
            .await;
        run.report.take()
    })
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| number.to_string())
}

impl Run<'_> {
    fn below(&self, limit: usize) -> usize {
        self.prng.borrow_mut().index(limit)
    }

    fn up_to(&self, longest: Duration) -> Duration {
        self.prng.borrow_mut().duration(Duration::from_millis(1)..longest)
    }

    /// Runs `work` on a random node; `None` if it fails, or the node does.
    async fn on_any_node<T: 'static>(
        &self,
        work: impl AsyncFnOnce(Store) -> Result<T> + 'static,
    ) -> Option<T> {
        let serving = self.cluster.shared.serving();
        let node = serving.get(self.below(serving.len().max(1)))?;
        let store = node.stores[0].clone();
        run_on(&self.cluster.world, &node.cores[0], async move { work(store).await }).await?.ok()
    }

    /// Toggles `switch` until the run is over. An interrupted change may take effect later, so it
    /// is repeated until it is acknowledged.
    async fn change_repeatedly(&self, switch: Switch) {
        let (state, mut is_on) = (&self.states[switch as usize], true);
        let deadline = self.cluster.world.now().plus(RECOVERY_MAX);
        while !self.is_over.get() || state.get().is_none() {
            assert!(self.cluster.world.now() < deadline, "{switch:?} can no longer be changed");
            state.set(None);
            let ignores_caches = self.canary == Some(Canary::IgnoresCaches);
            let change = async move |store: Store| {
                if !ignores_caches {
                    return switch.set(&store, is_on).await;
                }
                let is_stored = async {
                    while switch.stored(&store).await? != is_on {}
                    Ok(())
                };
                select(pin!(switch.set(&store, is_on)), pin!(is_stored)).await.factor_first().0
            };
            if self.on_any_node(change).await.is_some() {
                state.set(Some((is_on, self.cluster.world.now())));
                self.report.borrow_mut().acknowledged += 1;
                is_on = !is_on;
                join_all((0..NODES).map(|_| self.request(switch))).await;
            }
            self.cluster.pass(self.up_to(2 * SECOND)).await;
        }
    }

    async fn request_repeatedly(&self) {
        while !self.is_over.get() {
            self.cluster.pass(self.up_to(SECOND / 5)).await;
            self.request(SWITCHES[self.below(SWITCHES.len())]).await;
        }
    }

    async fn request(&self, switch: Switch) {
        let (state, key) = (&self.states[switch as usize], self.below(KEYS).to_string());
        let before = state.get();
        let seen = self.on_any_node(async move |store| switch.observe(store, key).await).await;
        if let Some((seen, (expected, since))) = seen.zip(before).filter(|_| before == state.get())
        {
            let late = self.cluster.world.now().since(since);
            self.check(seen == expected, || format!("{switch:?} is stale {late:?} after a change"));
        }
    }

    fn check(&self, holds: bool, violation: impl FnOnce() -> String) {
        let mut report = self.report.borrow_mut();
        report.checked += 1;
        report.violations.extend((!holds).then(violation));
    }

    async fn inject_faults(&self) {
        let ScriptedCluster { world, machine, shared } = self.cluster;
        for _ in 0..FAULTS {
            self.cluster.pass(self.up_to(3 * SECOND)).await;
            let (set, node) =
                (&machine.places[self.below(machine.places.len())], self.below(NODES));
            // With two of its four drives, a set can be read but not written.
            let offline = &set[..[0, 2, 4, 4][self.below(4)]];
            let duration = self.up_to(6 * SECOND);
            offline.iter().for_each(|place| place.unplug());
            match self.below(4) {
                0 => processes::kill(machine, shared, node, self.below(2) == 0),
                1 => processes::pause(machine, world, node, duration),
                _ => {}
            }
            self.cluster.pass(duration).await;
            offline.iter().for_each(|place| place.plug_in());
            processes::launch_if_down(machine, shared, world, node);
            processes::all_serve(shared, world, RECOVERY_MAX).await;
        }
        self.is_over.set(true);
    }

    /// Whether the object data has followed its keys to the added sets.
    async fn is_rebalanced(&self, store: &Store) -> bool {
        if unmoved(&self.cluster.world, &self.cluster.shared).await.is_some() {
            return false;
        }
        let Ok(assignment) = store.registers().current_assignment().await else { return false };
        let totals = join_all(
            store.sets().indexes().map(|set| RebalanceTotals::read(store, set, &assignment)),
        )
        .await;
        !store.sets().has_grown()
            || totals
                .into_iter()
                .all(|of_set| of_set.is_ok_and(|of_set| of_set.at_rest == Some(assignment.number)))
    }

    /// Waits until the added sets have their objects and records.
    async fn await_growth(&self) {
        let (store, world) = (self.cluster.store(), &self.cluster.world);
        let deadline = world.now().plus(RECOVERY_MAX);
        while !self.is_rebalanced(&store).await
            || self.cluster.machine.syncs_records && !store.values().records().are_on_all_sets()
        {
            assert!(world.now() < deadline, "the added sets are not filled");
            self.cluster.pass(SECOND).await;
        }
    }

    async fn lose_set(&self, lost: SetIndex) {
        let ScriptedCluster { machine, shared, .. } = self.cluster;
        (0..NODES).for_each(|node| processes::kill(machine, shared, node, true));
        machine.places[usize::from(lost.0)].iter().for_each(|place| place.empty());
        self.cluster.start(machine).await;
        for key in keys() {
            let store = shared.serving()[self.below(NODES)].stores[0].clone();
            let read = ScriptedCluster::read_on(&store, &key, 1, OBJECT_BYTES).await;
            let survives = |bucket| store.registers().place(bucket, key.as_bytes()).set != lost;
            self.check(read.is_ok() == survives(BUCKET), || {
                format!("without {lost:?}, key {key}: {read:?}")
            });
            for switch in SWITCHES.into_iter().filter(|switch| survives(switch.bucket())) {
                let (expected, _) = self.states[switch as usize].get().expect("acknowledged");
                let seen = switch.observe(store.clone(), key.clone()).await;
                self.check(seen == Ok(expected), || {
                    format!("without {lost:?}, key {key}, {switch:?}: {seen:?}")
                });
            }
        }
    }
}
