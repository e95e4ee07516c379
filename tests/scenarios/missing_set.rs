//! Scenarios in which a node starts with the only online drive of the second erasure set, and that
//! drive is outdated. Nodes 0 to 3 have the first set, and nodes 4 to 7 the second.

use std::ops::Range;
use std::time::Duration;

use basalt_cluster::format::grace::GRACE_PERIOD;
use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::membership::map_key;
use basalt_world::drive_location::Place;
use basalt_world::node::Growth;
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(1);
const DRIVE: DriveIndex = DriveIndex(0);
/// The sizes of an object before and after it is overwritten.
const OLD: usize = 100;
const NEW: usize = 200;

fn stop(cluster: &ScriptedCluster, nodes: Range<usize>) {
    nodes.for_each(|node| processes::kill(&cluster.machine, &cluster.shared, node, false));
}

fn launch(cluster: &ScriptedCluster, nodes: Range<usize>) {
    for node in nodes {
        processes::launch(&cluster.machine, &cluster.shared, &cluster.world, node);
    }
}

fn key_on(cluster: &ScriptedCluster, set: SetIndex) -> String {
    let registers = cluster.store().registers();
    let mut keys = (0..100).map(|number| format!("key {number}"));
    keys.find(|key| registers.place(BUCKET, key.as_bytes()).set == set).expect("the set has keys")
}

/// Copies the drive, applies `meanwhile` to its location, overwrites an object, and starts with the copy.
fn start_with_old_copy(seed: u64, meanwhile: fn(&Place)) {
    let growth = Growth { sets: 1, after: Duration::ZERO };
    let setting = Setting { nodes: 8, growth, ..Setting::default() };
    tell(seed, setting, async move |cluster| {
        cluster.restart().await;
        cluster.pass(40 * SECOND).await;
        let (key, other_key) = (key_on(cluster, SET), key_on(cluster, SetIndex(0)));
        cluster.put(&key, OLD).await.unwrap();
        let place = cluster.machine.place(SET, DRIVE);
        let disk = place.disk().unwrap();
        disk.record();
        let copy = disk.take_recording().image_at(0, seed);
        let copied = cluster.store().sets().map(SET).drives[usize::from(DRIVE.0)].drive;
        meanwhile(place);
        cluster.pass(20 * SECOND).await;
        cluster.put(&key, NEW).await.unwrap();
        cluster.pass(5 * SECOND).await;
        let last_map = cluster.store().sets().map(SET);

        stop(cluster, 0..8);
        place.disk().unwrap().swap(&copy);
        cluster.shared.observer.excuse(copied);
        launch(cluster, 0..5);
        cluster.pass(2 * GRACE_PERIOD).await;
        assert_eq!(cluster.shared.serving().len(), 5);
        cluster.put(&other_key, NEW).await.unwrap();
        let error = cluster.read(&key, 1, NEW).await.unwrap_err();
        assert!(error.contains("no quorum"), "{error}");
        let (_, supervisor) = cluster.shared.serving()[4].hosts[&(SET, DRIVE)].clone();
        let read = Request::Digest { key: map_key(SET), payload: false };
        for request in [read, Request::InstallMap { map: last_map.clone() }] {
            let reply = supervisor.clone().handle(request).await;
            assert!(matches!(reply, Reply::Failed(_)), "the unchecked drive replied {reply:?}");
        }

        launch(cluster, 5..8);
        for _ in 0..300 {
            if let Err(error) = cluster.read(&key, 1, NEW).await {
                assert!(error.contains("no quorum"), "{error}");
            }
            cluster.pass(SECOND / 10).await;
        }
        let drive = supervisor.drive().expect("the drive is online");
        let (map, member) = (drive.map(), drive.map().drives[0]);
        assert!(map.epoch.0 >= last_map.epoch.0 + 2, "the drive did not lose and regain its vote");
        assert!(member.voting && member.drive == drive.id(), "{map:?}");
        stop(cluster, 6..8);
        cluster.read(&key, 1, NEW).await.unwrap();
    });
}

#[test]
fn a_restored_drive_decides_nothing_until_its_set_returns_and_heals_it() {
    start_with_old_copy(1, |_| {});
}

#[test]
fn a_replaced_drive_decides_nothing_until_its_set_returns_and_heals_it() {
    start_with_old_copy(2, Place::exchange);
}
