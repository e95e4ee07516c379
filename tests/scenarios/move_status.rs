//! The status of a move stays true while drives and nodes fail and return.

use std::num::NonZero;
use std::time::Duration;

use basalt_cluster::workers::rebalance::moved::RebalanceTotals;
use basalt_engine::level::FeatureLevel;
use basalt_engine::sim::Latency;
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_store::Store;
use basalt_world::node::Growth;
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use futures_util::future::join;

use crate::decommission::with_added_pool;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const OBJECTS: usize = 100;
const LARGE: usize = 270_000;
/// The status follows a change within this time.
const STATUS_DELAY: Duration = Duration::from_secs(5);

async fn totals_on(store: &Store) -> RebalanceTotals {
    let assignment = store.registers().current_assignment().await.unwrap();
    RebalanceTotals::read(store, SetIndex(0), &assignment).await.unwrap()
}

fn slow_drives() -> Setting {
    let slow = Duration::from_millis(100)..Duration::from_millis(110);
    Setting {
        nodes: 4,
        frames: true,
        growth: Growth { sets: 1, after: Duration::ZERO },
        segments: 1000,
        latency: Latency { flush: slow, slow_ppm: 0, ..Latency::default() },
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    }
}

fn use_one_worker(cluster: &ScriptedCluster) {
    for store in cluster.shared.serving().iter().flat_map(|node| &node.stores) {
        store.payload_io().set_drive_workers(NonZero::new(1));
    }
}

/// Runs `story` at `delay` into a decommission that copies one object at a time to slow drives.
fn during_slow_move(delay: Duration, story: impl AsyncFnOnce(&ScriptedCluster, Store) + 'static) {
    during_slow_move_of((OBJECTS, LARGE), delay, story);
}

fn during_slow_move_of(
    (objects, bytes): (usize, usize),
    delay: Duration,
    story: impl AsyncFnOnce(&ScriptedCluster, Store) + 'static,
) {
    tell(1, slow_drives(), async move |cluster: &ScriptedCluster| {
        cluster.restart().await;
        cluster.pass(MINUTE).await;
        let store = cluster.store();
        let is_on_first = |key: &String| store.registers().place(BUCKET, key.as_bytes()).set.0 == 0;
        for key in (0..).map(|it: u32| it.to_string()).filter(is_on_first).take(objects) {
            cluster.put(&key, bytes).await.unwrap();
        }
        use_one_worker(cluster);
        store.rebalancer().start_decommission(0..1).await.unwrap();
        cluster.pass(delay).await;
        story(cluster, store).await;
    });
}

#[test]
#[ignore = "slow"]
fn an_offline_drive_is_no_obstacle_once_it_has_returned() {
    during_slow_move(MINUTE / 3, async |cluster: &ScriptedCluster, store| {
        let drive = &cluster.machine.places[1][2];
        drive.unplug();
        cluster.pass(5 * MINUTE).await;
        let held_up = totals_on(&store).await;
        assert!(held_up.obstacle.is_some_and(|it| it.contains("offline")));
        drive.plug_in();
        await_all_drives(cluster, &store, SetIndex(1)).await;
        cluster.pass(STATUS_DELAY).await;
        let totals = totals_until_the_end(cluster, &store).await;
        assert!(totals.len() > 20);
        assert!(totals.iter().all(|it| it.obstacle.is_none()), "{:?}", totals[0]);
    });
}

#[test]
#[ignore = "slow"]
fn the_count_of_moved_keys_does_not_fall_while_a_scan_is_repeated() {
    during_slow_move(Duration::ZERO, async |cluster: &ScriptedCluster, store| {
        cluster.machine.places[0][2].unplug();
        let mut counts = Vec::new();
        // The move repeats its scan for a minute, and then gives the drive up.
        for _ in 0..240 {
            let totals = totals_on(&store).await;
            counts.push(totals.moved_keys());
            cluster.pass(MINUTE / 120).await;
        }
        assert!(counts.is_sorted() && counts.last() == Some(&(OBJECTS as u64)), "{counts:?}");
    });
}

#[test]
#[ignore = "slow"]
fn the_progress_of_a_move_is_true_after_its_node_was_frozen() {
    during_slow_move(MINUTE / 3, async |cluster: &ScriptedCluster, store| {
        processes::pause(&cluster.machine, &cluster.world, 0, MINUTE / 4);
        cluster.pass(MINUTE / 2).await;

        let totals = totals_until_the_end(cluster, &store).await;
        let shares = totals.iter().map(|it| it.bytes as f64 / (OBJECTS * LARGE) as f64);
        let shares = Vec::from_iter(shares);
        assert!(shares.len() > 20 && shares.is_sorted(), "{shares:.2?}");
        assert!((0.85..1.15).contains(shares.last().unwrap()), "{shares:.2?}");
    });
}

/// The stored totals of the first set, twice a second until the set is removed.
async fn totals_until_the_end(cluster: &ScriptedCluster, store: &Store) -> Vec<RebalanceTotals> {
    let mut totals = Vec::new();
    while !store.sets().removed().contains(SetIndex(0)) {
        assert!(totals.len() < 2000, "the move does not end");
        totals.push(totals_on(store).await);
        cluster.pass(SECOND / 2).await;
    }
    totals
}

async fn await_all_drives(cluster: &ScriptedCluster, store: &Store, set: SetIndex) {
    for _ in 0..600 {
        if store.rebalancer().has_all_drives(set).await {
            return;
        }
        cluster.pass(SECOND / 2).await;
    }
    panic!("the drive does not return");
}

fn store_of(cluster: &ScriptedCluster, node: usize) -> Store {
    cluster.machine.wires.fleet.process(node).unwrap().stores.get().unwrap()[0].clone()
}

#[test]
#[ignore = "slow"]
fn the_total_of_a_move_stays_near_the_stored_bytes_during_an_outage() {
    // The first node runs the move. Small objects take much more space than their size.
    for (node, objects, bytes) in [(2, 500, 9_000), (0, OBJECTS, LARGE), (0, 500, 5_000)] {
        during_slow_move_of(
            (objects, bytes),
            Duration::ZERO,
            async move |cluster: &ScriptedCluster, _| {
                let (ScriptedCluster { world, machine, shared }, store) =
                    (cluster, store_of(cluster, 3));
                let fault = async {
                    while totals_on(&store).await.bytes == 0 {
                        cluster.pass(SECOND / 2).await;
                    }
                    processes::kill(machine, shared, node, false);
                    cluster.pass(40 * SECOND).await;
                    processes::launch(machine, shared, world, node);
                };
                let (totals, ()) = join(totals_until_the_end(cluster, &store), fault).await;
                let share = |it: &RebalanceTotals| {
                    Some((it.bytes + it.left_bytes?) as f64 / (objects * bytes) as f64)
                };
                let mut shares = Vec::from_iter(totals.iter().filter_map(share));
                assert!(shares.len() > 20);
                shares.dedup();
                let is_near = shares.iter().all(|it| (0.95..1.05).contains(it));
                assert!(is_near, "node {node}, {bytes} bytes: {shares:.2?}");
            },
        );
    }
}

#[test]
#[ignore = "slow"]
fn the_total_of_a_decommission_includes_the_data_of_an_unfinished_rebalance() {
    let (objects, bytes) = (400, 9_000);
    let setting = Setting { growth: Growth { sets: 1, after: MINUTE / 4 }, ..slow_drives() };
    tell(1, setting, async move |cluster: &ScriptedCluster| {
        for key in 0..objects {
            cluster.put(&key.to_string(), bytes).await.unwrap();
        }
        cluster.restart().await;
        use_one_worker(cluster);
        let store = cluster.store();
        while totals_on(&store).await.keys_of_open_move == 0 {
            cluster.pass(SECOND / 2).await;
        }
        store.rebalancer().start_decommission(0..1).await.unwrap();

        let first = totals_on(&store).await.left_or_estimate(&store, SetIndex(0)).await;
        assert_eq!(first, Some((objects * bytes) as u64));
        for totals in totals_until_the_end(cluster, &store).await {
            let share =
                (totals.bytes + totals.left_bytes.unwrap()) as f64 / (objects * bytes) as f64;
            assert!((0.95..1.05).contains(&share), "{totals:?}");
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_decommission_counts_the_bytes_that_a_running_pass_releases() {
    let setting = Setting { growth: Growth { sets: 1, after: MINUTE / 4 }, ..slow_drives() };
    tell(1, setting, async move |cluster: &ScriptedCluster| {
        for key in 0..OBJECTS {
            cluster.put(&key.to_string(), LARGE).await.unwrap();
        }
        cluster.restart().await;
        use_one_worker(cluster);
        let store = cluster.store();
        while totals_on(&store).await.bytes == 0 {
            cluster.pass(SECOND / 2).await;
        }
        store.rebalancer().start_decommission(0..1).await.unwrap();

        let mut shares = Vec::new();
        while !store.sets().removed().contains(SetIndex(0)) {
            let totals = totals_on(&store).await;
            let left = totals.left_or_estimate(&store, SetIndex(0)).await.unwrap();
            shares.push((totals.bytes + left) as f64 / (OBJECTS * LARGE) as f64);
            cluster.pass(SECOND / 4).await;
        }
        shares.dedup();
        assert!(shares.iter().all(|share| (0.9..=1.0).contains(share)), "{shares:.2?}");
    });
}

#[test]
#[ignore = "slow"]
fn the_count_of_moved_keys_keeps_those_that_an_earlier_node_has_counted() {
    during_slow_move(Duration::ZERO, async |cluster: &ScriptedCluster, _| {
        let (drive, store) = (&cluster.machine.places[0][0], store_of(cluster, 3));
        // Without this drive the move stays open, and the second node runs it.
        drive.unplug();
        cluster.pass(MINUTE / 2).await;
        // Keys that were purged after their move are missing from the next scan.
        let counted = RebalanceTotals { keys_of_open_move: 500, ..totals_on(&store).await };
        counted.write(&store, SetIndex(0)).await.unwrap();
        drive.plug_in();

        let totals = totals_until_the_end(cluster, &store).await;
        let mut counts = Vec::from_iter(totals.iter().map(RebalanceTotals::moved_keys));
        counts.dedup();
        assert!(counts == [500], "{counts:?}");
    });
}

#[test]
#[ignore = "slow"]
fn an_offline_drive_of_an_older_pool_is_named_until_it_returns() {
    with_added_pool(async |cluster: &ScriptedCluster| {
        cluster.pass(10 * MINUTE).await;
        let (store, drive) = (cluster.store(), &cluster.machine.places[0][2]);
        let obstacle = async || {
            let assignment = store.registers().current_assignment().await.unwrap();
            RebalanceTotals::read(&store, SetIndex(1), &assignment).await.unwrap().obstacle
        };
        drive.unplug();
        cluster.pass(MINUTE / 4).await;
        store.rebalancer().start_decommission(1..2).await.unwrap();
        cluster.pass(3 * MINUTE).await;
        let named = obstacle().await.unwrap();
        assert!(named.contains("is offline or healing") && !named.contains("quorum"), "{named}");

        drive.plug_in();
        await_all_drives(cluster, &store, SetIndex(0)).await;
        cluster.pass(STATUS_DELAY).await;
        assert_eq!(obstacle().await, None);
    });
}
