//! Decommissions with a drive that has failed for good, and pauses a rebalance.

use std::time::Duration;

use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_world::node::Growth;
use basalt_world::scripted::{ScriptedCluster, Setting, tell};

const KEYS: usize = 30;
const BYTES: usize = 70_000;
const MINUTE: Duration = Duration::from_secs(60);

/// Runs `story` when a second pool was just added, and reads all objects afterwards.
pub(crate) fn with_added_pool(story: impl AsyncFnOnce(&ScriptedCluster) + 'static) {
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
