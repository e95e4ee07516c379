//! A node of four that is full, or that only small packets reach, harms clients no more than a dead one,
//! and health names it. A download does not depend on any one node.

use std::time::Duration;

use basalt_cluster::health;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::SetIndex;
use basalt_sets::warnings::Warning;
use basalt_store::{Body, Error, ObjectInfo, Span};
use basalt_world::contract::checked_restarts::{await_readiness, may_stop, monitor_readiness};
use basalt_world::monitor::{connectivity, inventory};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, body, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
const MIB: usize = 1 << 20;
const SIZES: [usize; 4] = [100, 6_000, 70_000, 2 * MIB];

fn four_by_four() -> Setting {
    Setting { nodes: 4, drives: 16, parity: 4, frames: true, segments: 1000, ..Setting::default() }
}

fn start_monitor(cluster: &ScriptedCluster) {
    let (store, machine) = (cluster.store(), &cluster.machine);
    let (places, connectivity) = (inventory(machine, 0), connectivity(machine, 0));
    store.runtime().spawn(health::poll_forever(store.clone(), None, places, connectivity, drop));
}

fn warning(cluster: &ScriptedCluster) -> String {
    cluster.store().sets().warnings().summary(Warning::Impaired).unwrap_or_default()
}

/// Writes and reads objects of all sizes, and returns the longest time that one took.
async fn write_and_read(cluster: &ScriptedCluster, round: usize) -> Duration {
    let mut longest = Duration::ZERO;
    for bytes in SIZES {
        let (key, began) = (format!("{round}/{bytes}"), cluster.world.now());
        assert_eq!(cluster.put(&key, bytes).await, Ok(()), "{key}");
        assert_eq!(cluster.read(&key, 1, bytes).await, Ok(()), "{key}");
        longest = longest.max(cluster.world.now().since(began));
    }
    longest
}

#[test]
fn writes_go_on_without_a_full_node() {
    tell(1, four_by_four(), async |cluster| {
        start_monitor(cluster);
        write_and_read(cluster, 0).await;
        let disks = || cluster.machine.places_of(3).filter_map(|place| place.disk());
        disks().for_each(|disk| disk.limit_free(Some(0)));
        for round in 1..30 {
            assert!(write_and_read(cluster, round).await < SECOND);
            cluster.pass(SECOND).await;
        }
        assert!(warning(cluster).contains("full drive"), "{}", warning(cluster));
        disks().for_each(|disk| disk.limit_free(None));
        let has_ended = async || warning(cluster).is_empty();
        cluster.await_work("the end of the warning", 180 * SECOND, has_ended).await;
    });
}

#[test]
fn a_node_that_only_small_packets_reach_is_disconnected() {
    tell(2, four_by_four(), async |cluster| {
        start_monitor(cluster);
        cluster.pass(5 * SECOND).await;
        let streams = &cluster.machine.wires.fleet.network.streams;
        streams.small_mtu.set(Some(3));
        for round in 0..12 {
            let took = write_and_read(cluster, round).await;
            assert!(took < if round < 6 { 3 * SECOND } else { SECOND / 2 }, "{round}: {took:?}");
            cluster.pass(2 * SECOND).await;
        }
        let online = async || cluster.store().sets().digests(SetIndex(0), &map_key()).await.len();
        assert_eq!(online().await, 12);
        streams.small_mtu.set(None);
        cluster.await_work("the return", 15 * SECOND, async || online().await == 16).await;
    });
}

fn map_key() -> basalt_engine::units::Key {
    basalt_store::membership::map_key(SetIndex(0))
}

#[test]
fn health_names_a_node_that_a_peer_cannot_reach() {
    tell(3, four_by_four(), async |cluster| {
        start_monitor(cluster);
        cluster.pass(30 * SECOND).await;
        assert_eq!(warning(cluster), "");
        cluster.machine.wires.fleet.network.block((1, 2), true);
        let is_named = async || warning(cluster).contains("cannot reach it");
        cluster.await_work("the warning", 30 * SECOND, is_named).await;
        cluster.recover().await;
        cluster.await_work("its end", 30 * SECOND, async || warning(cluster).is_empty()).await;
    });
}

#[test]
fn a_download_survives_an_overwrite_and_the_stop_of_any_other_node() {
    for node in 1..4 {
        let setting = Setting { drives: 8, parity: 2, ..four_by_four() };
        tell(4, setting, async move |cluster| {
            cluster.put("key", 26 * MIB).await.unwrap();
            cluster.pass(90 * SECOND).await;
            let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
            let (objects, key) = (cluster.store().objects(), Bytes::from_static(b"key"));
            let mut download = objects.get(BUCKET, &key, None, whole).await.unwrap().1.unwrap();
            let mut received = download.next().await.unwrap().unwrap().to_vec();
            cluster.put("key", 3).await.unwrap();
            cluster.pass(2 * SECOND).await;
            processes::kill(&cluster.machine, &cluster.shared, node, false);
            while let Some(piece) = download.next().await.expect("the download goes on") {
                received.extend_from_slice(&piece);
            }
            assert!(received == body(1, 26 * MIB));
        });
    }
}

/// Brings node 2 back afterwards. Returns the download and its first bytes.
async fn begin_download_without_node_2(cluster: &ScriptedCluster) -> (impl Body, Vec<u8>) {
    let ScriptedCluster { machine, shared, .. } = cluster;
    cluster.store().stager().set_compression(None);
    cluster.put("other", 10 * MIB).await.unwrap();
    cluster.put("key", 26 * MIB).await.unwrap();
    processes::kill(machine, shared, 2, false);
    // Until then, requests wait for the node's return.
    cluster.pass(10 * SECOND).await;
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    let (objects, key) = (cluster.store().objects(), Bytes::from_static(b"key"));
    let mut download = objects.get(BUCKET, &key, None, whole).await.unwrap().1.unwrap();
    let received = download.next().await.unwrap().unwrap().to_vec();
    cluster.recover().await;
    cluster.pass(3 * SECOND).await;
    (download, received)
}

/// `between` must overwrite the object that is being downloaded, and returns whether node 3 may stop.
fn download_across_restarts(
    is_full: bool,
    between: impl AsyncFn(&ScriptedCluster) -> bool + 'static,
) {
    let segments = if is_full { 16 } else { 1000 };
    let setting = Setting { drives: 8, parity: 2, segments, ..four_by_four() };
    tell(7, setting, async move |cluster| {
        let (mut download, mut received) = begin_download_without_node_2(cluster).await;
        let stops = between(cluster).await;
        if stops {
            processes::kill(&cluster.machine, &cluster.shared, 3, false);
        }
        while let Some(piece) = download.next().await.expect("the download goes on") {
            received.extend_from_slice(&piece);
        }
        assert!(received == body(1, 26 * MIB));
        drop(download);
        assert!(stops || may_stop(cluster, 3, None).await, "the download has ended");
    });
}

async fn overwrite(cluster: &ScriptedCluster) {
    cluster.put("key", 3).await.unwrap();
    cluster.pass(2 * SECOND).await;
}

#[test]
fn a_download_survives_an_overwrite_between_two_restarts() {
    download_across_restarts(false, async |cluster| {
        overwrite(cluster).await;
        true
    });
}

#[test]
fn a_download_survives_an_overwrite_right_after_a_full_node_becomes_ready() {
    download_across_restarts(true, async |cluster| {
        await_readiness(cluster, 2).await;
        overwrite(cluster).await;
        true
    });
}

#[test]
fn a_node_may_not_stop_while_a_download_lacks_the_shards_of_the_previous_one() {
    download_across_restarts(true, async |cluster| {
        overwrite(cluster).await;
        assert!(!may_stop(cluster, 3, None).await);
        false
    });
}

#[test]
fn a_node_of_an_idle_cluster_is_ready_soon_after_the_transfer_that_it_awaits() {
    let setting = Setting { drives: 8, parity: 2, segments: 16, ..four_by_four() };
    tell(7, setting, async |cluster| {
        let (download, _) = begin_download_without_node_2(cluster).await;
        overwrite(cluster).await;
        let is_ready = monitor_readiness(cluster, 2);
        cluster.pass(20 * SECOND).await;
        assert!(!is_ready(), "the download lacks this node's shards");
        drop(download);
        cluster.pass(3 * SECOND).await;
        assert!(is_ready());
    });
}

#[test]
fn a_full_node_and_a_further_full_drive_fail_no_later_write() {
    tell(5, four_by_four(), async |cluster| {
        start_monitor(cluster);
        let full = cluster.machine.places_of(3).chain(cluster.machine.places_of(2).take(1));
        full.filter_map(|place| place.disk()).for_each(|disk| disk.limit_free(Some(0)));
        // The drives use up the space that they have, and the first refusal may fail a write.
        let mut failures = 0;
        for number in 0..150 {
            failures += u32::from(cluster.put(&number.to_string(), 2 * MIB).await.is_err());
            cluster.pass(SECOND / 2).await;
        }
        assert!(failures <= 1, "{failures}");
        assert!(warning(cluster).contains("full drive"), "{}", warning(cluster));
    });
}

/// The S3 layer reads the new version once the read of the old one has failed.
#[test]
fn the_read_of_a_replaced_object_does_not_wait_for_an_unreachable_node() {
    for bytes in [20_000, 70_000, 2 * MIB, 26 * MIB] {
        tell(6, four_by_four(), async move |cluster| {
            cluster.put("key", bytes).await.unwrap();
            let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
            let (objects, key) = (cluster.store().objects(), Bytes::from_static(b"key"));
            let mut download = objects.get(BUCKET, &key, None, whole).await.unwrap().1.unwrap();
            cluster.put("key", 3).await.unwrap();
            cluster.pass(90 * SECOND).await;
            for link in [(0, 3), (3, 0)] {
                cluster.machine.wires.fleet.network.block(link, true);
            }
            let began = cluster.world.now();
            assert!(matches!(download.next().await, Err(Error::Unreadable { .. })), "{bytes}");
            let took = cluster.world.now().since(began);
            assert!(took < 3 * SECOND, "{bytes} bytes: {took:?}");
        });
    }
}
