//! The drive requests of each worker on an idle server: they do not grow with the buckets, and at
//! most in proportion to the erasure sets.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_cluster::positions::SetPositions;
use basalt_cluster::runner::{Ownership, Runner, Scope, Setting, WorkerTask};
use basalt_cluster::workers::eviction::Limits;
use basalt_cluster::workers::{SetWorkers, purge, record_sync};
use basalt_config::pacing::{ExpiryPace, UploadExpiry};
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Spawn;
use basalt_engine::sim::scaled;
use basalt_engine::units::BlockCount;
use basalt_fixture::world::World;
use basalt_net::reachability::Reachability;
use basalt_services::{events, lifecycle};
use basalt_sets::rules::lifecycle::{Expiration, Rule, Rules};
use basalt_sets::staging::stage::BytesSource;
use basalt_store::Put;
use basalt_store::Store;
use basalt_store::testing::{DRIVES, TestStore};
use bytes::Bytes;
use futures_util::{StreamExt, stream};

const MINUTE: Duration = Duration::from_secs(60);
/// Covers the first pass of every worker, which may visit every bucket.
const START_UP: Duration = Duration::from_secs(330);
const COUNTED_MINUTES: u32 = 4;

type Start = fn(&World, &Runner);

/// Each worker, and the requests that it may send in a minute for each erasure set.
const WORKERS: [(&str, Start, usize); 6] = [
    ("lifecycle, restore and tier sweep", start_lifecycle, 100),
    ("replication", start_replication, 250),
    ("events", start_events, 70),
    ("record-sync", start_record_sync, 10),
    ("upload-sweep", start_upload_sweep, 10),
    ("purge", start_purge, 25),
];

fn start_lifecycle(world: &World, runner: &Runner) {
    let server = world.server();
    for scope in world.store.sets().indexes().map(Scope::Set).chain([Scope::Deployment]) {
        let pace = Setting::fixed(ExpiryPace::default());
        lifecycle::start(
            runner,
            (scope, Ownership::Local),
            server.store(),
            server.notifier(),
            pace,
        );
    }
}

fn start_replication(world: &World, runner: &Runner) {
    for set in world.store.sets().indexes() {
        world.server().replicator().start_for_set(runner, set, Ownership::Local);
    }
}

fn start_events(world: &World, runner: &Runner) {
    world.adjust(&[
        ("MINIO_NOTIFY_WEBHOOK_ENABLE", "on"),
        ("MINIO_NOTIFY_WEBHOOK_ENDPOINT", "http://hook.test"),
    ]);
    let server = world.server();
    for set in world.store.sets().indexes() {
        events::start(runner, Ownership::Local, server.store(), set, &server.notifier());
    }
}

fn start_record_sync(world: &World, runner: &Runner) {
    let (reach, level) = (Reachability::new(1), Box::new(|| FeatureLevel::NEWEST));
    world.runtime.spawn(record_sync::task((runner, Ownership::Local), &world.store, reach, level));
}

fn start_upload_sweep(world: &World, runner: &Runner) {
    let expiry = UploadExpiry { interval: MINUTE, ..UploadExpiry::default() };
    start_on_sets(world, runner, |workers| workers.upload_sweep(Setting::fixed(expiry)));
}

fn start_purge(world: &World, runner: &Runner) {
    start_on_sets(world, runner, |workers| workers.purge(purge::PAUSE, Limits::default()));
}

fn start_on_sets(world: &World, runner: &Runner, task: impl Fn(SetWorkers) -> WorkerTask) {
    for set in world.store.sets().indexes() {
        let positions = SetPositions::all_here(DRIVES.into());
        world.runtime.spawn(task(SetWorkers::new(runner, &world.store, set, positions)));
    }
}

/// With an object that is not due, a rule that applies at midnight and one that applies at any time.
async fn create_bucket(store: &Store, bucket: String) {
    let rule =
        |expiration| Rule { is_enabled: true, expiration: Some(expiration), ..Rule::default() };
    let mut rules = [Expiration::Days(30), Expiration::LoneMarker(true)].map(rule);
    rules[1].filter.prefix = "tmp/".to_owned();
    store.buckets().create(&bucket).await.unwrap();
    store.buckets().set_rules(&bucket, Some(&Rules(rules.into()))).await.unwrap();
    let (key, (class, metadata, tags, condition)) = (Bytes::from("key"), Default::default());
    let put = Put { bucket, key, size: 1, class, metadata, tags, condition };
    Box::pin(store.objects().put(put, &mut BytesSource::new("x".into()))).await.unwrap();
}

/// The requests per minute and set of each worker, while it runs alone.
fn idle_requests(sets: u64, buckets: u64) -> BTreeMap<&'static str, usize> {
    let test = TestStore::with_small_sets(sets.try_into().unwrap(), BlockCount(1 << 16)).upgraded();
    let store = test.store.clone();
    test.simulation.block_on(&test.runtime, async move {
        let names = stream::iter((0..buckets).map(|number| format!("bucket-{number}")));
        names.for_each_concurrent(16, |name| create_bucket(&store, name)).await;
    });
    let nodes = WORKERS.map(|_| test.runtime.subgroup()).map(|node| (test.core_on(&node), node));
    let requests = test.mailbox.requests.clone();
    let world = World::over(test, false, |_| {});
    let count = |((name, start, _), (store, runtime)): ((_, Start, _), _)| {
        let node = world.beside_on(store, runtime);
        start(&node, &Runner::new(node.runtime.clone()));
        world.simulation.run_for(START_UP);
        requests.take();
        world.simulation.run_for(MINUTE * COUNTED_MINUTES);
        node.runtime.stop();
        let total: usize = requests.take().values().sum();
        (name, total / (u64::from(COUNTED_MINUTES) * sets) as usize)
    };
    let counts = WORKERS.into_iter().zip(nodes).map(count).collect();
    println!("{sets} sets, {buckets} buckets: {counts:?}");
    counts
}

fn check_bounds(sets: u64, many_buckets: u64) {
    let [few, many] = [10, many_buckets].map(|buckets| idle_requests(sets, buckets));
    for (name, _, bound) in WORKERS {
        let (few, many) = (few[name], many[name]);
        assert!(few <= bound, "{name}: {few} requests per minute and set");
        // A step more or less may fall into the counted minutes.
        assert!(
            many <= few + few / 20,
            "{name}: {few} requests with few buckets, {many} with many"
        );
    }
}

#[test]
#[ignore = "slow"]
fn idle_workers_cost_the_same_with_many_buckets() {
    check_bounds(1, scaled(10_000));
}

#[test]
#[ignore = "slow"]
fn idle_workers_cost_the_same_per_set_with_many_sets() {
    check_bounds(scaled(48), 50);
}
