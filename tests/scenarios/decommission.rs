//! Decommissions with a drive that has failed for good, and pauses a rebalance.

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

const KEYS: usize = 30;
const BYTES: usize = 70_000;
const MINUTE: Duration = Duration::from_secs(60);

/// Runs `story` when a second pool was just added, and reads all objects afterwards.
fn with_added_pool(story: impl AsyncFnOnce(&ScriptedCluster) + 'static) {
    let setting = Setting { growth: Growth { sets: 1, after: MINUTE / 4 }, ..Setting::default() };
    tell(1, setting, async |cluster: &ScriptedCluster| {
        for key in 0..KEYS {
            cluster.put(&key.to_string(), BYTES).await.unwrap();
        }
        cluster.restart().await;
        cluster.pass(MINUTE / 6).await;
        story(cluster).await;
        for key in 0..KEYS {
            cluster.read(&key.to_string(), 1, BYTES).await.unwrap();
        }
    });
}

async fn is_removed_after(cluster: &ScriptedCluster, set: u16, minutes: u32) -> bool {
    cluster.pass(minutes * MINUTE).await;
    let is_removed = cluster.store().sets().removed().contains(SetIndex(set));
    if is_removed {
        cluster.machine.places[usize::from(set)].iter().for_each(|drive| drive.unplug());
    }
    is_removed
}

#[test]
fn a_failed_drive_of_the_pool_needs_no_replacement() {
    with_added_pool(async |cluster: &ScriptedCluster| {
        cluster.machine.places[0][0].unplug();
        cluster.store().rebalancer().start_decommission(0..1).await.unwrap();
        assert!(is_removed_after(cluster, 0, 3).await);
    });
}

#[test]
#[ignore = "slow"]
fn the_pool_keeps_its_data_until_a_failed_drive_of_the_destination_is_replaced() {
    with_added_pool(async |cluster: &ScriptedCluster| {
        cluster.machine.places[1][2].unplug();
        cluster.store().rebalancer().start_decommission(0..1).await.unwrap();
        assert!(!is_removed_after(cluster, 0, 3).await);
        cluster.machine.places[1][2].exchange();
        cluster.machine.places[1][2].plug_in();
        assert!(is_removed_after(cluster, 0, 3).await);
    });
}

#[test]
#[ignore = "slow"]
fn a_stopped_rebalance_survives_a_restart_and_its_pool_can_be_removed_again() {
    with_added_pool(async |cluster: &ScriptedCluster| {
        let moved =
            async || cluster.store().registers().current_assignment().await.unwrap().counts()[1];
        cluster.store().rebalancer().pause().await.unwrap();
        cluster.restart().await;
        cluster.pass(MINUTE).await;
        assert_eq!(moved().await, 0);
        cluster.store().rebalancer().resume().await.unwrap();
        cluster.pass(MINUTE / 2).await;
        assert_eq!(moved().await, 8192);
        cluster.store().rebalancer().start_decommission(1..2).await.unwrap();
        assert!(is_removed_after(cluster, 1, 10).await);
    });
}

#[test]
#[ignore = "slow"]
fn a_new_pool_with_a_failed_drive_is_removed_before_its_rebalance_has_ended() {
    with_added_pool(async |cluster: &ScriptedCluster| {
        cluster.machine.places[1][2].unplug();
        cluster.pass(MINUTE).await;
        assert_eq!(
            cluster.store().registers().current_assignment().await.unwrap().counts()[1],
            8192
        );
        cluster.store().rebalancer().start_decommission(1..2).await.unwrap();
        assert!(is_removed_after(cluster, 1, 12).await);
    });
}

const OBJECTS: usize = 100;
const LARGE: usize = 270_000;

async fn totals_on(store: &Store) -> RebalanceTotals {
    let assignment = store.registers().current_assignment().await.unwrap();
    RebalanceTotals::read(store, SetIndex(0), &assignment).await.unwrap()
}

/// Runs `story` at `delay` into a decommission that copies one object at a time to slow drives.
fn during_slow_move(delay: Duration, story: impl AsyncFnOnce(&ScriptedCluster, Store) + 'static) {
    let slow = Duration::from_millis(100)..Duration::from_millis(110);
    let setting = Setting {
        nodes: 4,
        frames: true,
        growth: Growth { sets: 1, after: Duration::ZERO },
        segments: 1000,
        latency: Latency { flush: slow, slow_ppm: 0, ..Latency::default() },
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    };
    tell(1, setting, async move |cluster: &ScriptedCluster| {
        cluster.restart().await;
        cluster.pass(MINUTE).await;
        let store = cluster.store();
        let is_on_first = |key: &String| store.registers().place(BUCKET, key.as_bytes()).set.0 == 0;
        for key in (0..).map(|it: u32| it.to_string()).filter(is_on_first).take(OBJECTS) {
            cluster.put(&key, LARGE).await.unwrap();
        }
        for store in cluster.shared.serving().iter().flat_map(|node| &node.stores) {
            store.payload_io().set_drive_workers(NonZero::new(1));
        }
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
        let mut totals = totals_on(&store).await;
        for _ in 0..600 {
            if totals.bytes >= held_up.bytes + 30 * LARGE as u64 {
                return assert_eq!(totals.obstacle, None);
            }
            cluster.pass(MINUTE / 120).await;
            totals = totals_on(&store).await;
        }
        panic!("the move does not continue: {totals:?}");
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
            counts.push(totals.keys + totals.keys_of_open_move);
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

        let mut shares = Vec::new();
        while !store.sets().removed().contains(SetIndex(0)) {
            assert!(shares.len() < 2000, "the move does not end");
            shares.push(totals_on(&store).await.bytes as f64 / (OBJECTS * LARGE) as f64);
            cluster.pass(MINUTE / 120).await;
        }
        assert!(shares.len() > 20 && shares.is_sorted(), "{shares:.2?}");
        assert!((0.85..1.15).contains(shares.last().unwrap()), "{shares:.2?}");
    });
}
