//! An idle cluster sends little but beacons, and still notices failures and changes in time.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::connectivity::Connectivity;
use basalt_cluster::health::{self, SetsSnapshot, State};
use basalt_cluster::positions::SetPositions;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{check_seeds, scaled};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::changes::BEACON_INTERVAL;
use basalt_net::link::{frames_sent, heartbeats_sent};
use basalt_net::node::NodeIndex;
use basalt_world::monitor::inventory;
use basalt_world::processes;
use basalt_world::scripted::{ScriptedCluster, Setting, run_on, tell};

const SECOND: Duration = Duration::from_secs(1);
/// After this, a cluster without clients has stopped polling.
const SETTLING: Duration = Duration::from_secs(20);

/// One drive on each node, in sets of four.
fn setting(nodes: usize) -> Setting {
    Setting { nodes, cores: 2, frames: true, sets: nodes / 4, ..Setting::default() }
}

/// The latest result of each node's health poll.
struct Monitors(Vec<Rc<RefCell<SetsSnapshot>>>);

impl Monitors {
    async fn start(cluster: &ScriptedCluster) -> Self {
        let mut snapshots = Vec::new();
        for node in cluster.shared.serving() {
            let snapshot: Rc<RefCell<SetsSnapshot>> = Rc::default();
            snapshots.push(snapshot.clone());
            let (store, inventory) =
                (node.stores[0].clone(), inventory(&cluster.machine, node.number));
            let publish = move |sets| drop(snapshot.replace(sets));
            node.cores[0].spawn(health::poll_forever(
                store,
                None,
                inventory,
                Connectivity::default(),
                publish,
            ));
        }
        cluster.pass(SETTLING + cluster.world.delay(Duration::ZERO..5 * SECOND)).await;
        let monitors = Self(snapshots);
        assert!((0..monitors.0.len()).all(|node| monitors.state(node) == State::Healthy));
        monitors
    }

    fn state(&self, node: usize) -> State {
        State::of_all(&self.0[node].borrow())
    }

    async fn expect(
        &self,
        cluster: &ScriptedCluster,
        nodes: &[usize],
        state: State,
        within: Duration,
    ) {
        let deadline = cluster.world.now().plus(within);
        while let Some(node) = nodes.iter().find(|node| self.state(**node) != state) {
            assert!(
                cluster.world.now() < deadline,
                "node {node} is not {state:?} after {within:?}"
            );
            cluster.pass(Duration::from_millis(10)).await;
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_idle_cluster_sends_little_but_beacons() {
    const SECONDS: u32 = 240;
    for nodes in [4, 12] {
        let (frames, heartbeats) = tell(1, setting(nodes), async |cluster| {
            cluster.put("object", 70_000).await.unwrap();
            let _monitors = Monitors::start(cluster).await;
            let before = (frames_sent(), heartbeats_sent());
            cluster.pass(SECONDS * SECOND).await;
            (frames_sent() - before.0, heartbeats_sent() - before.1)
        });
        let per_second =
            |count: u64| count as f64 / f64::from(SECONDS * (nodes * (nodes - 1)) as u32);
        let (frames, heartbeats) = (per_second(frames), per_second(heartbeats));
        println!(
            "{nodes} nodes, per peer and second: {frames:.2} frames, {heartbeats:.2} heartbeats"
        );
        // Polling the drives alone takes 4 frames, and heartbeats on the channels of two cores 16.
        assert!(frames < 0.6, "{nodes} nodes: {frames}");
        assert!(
            heartbeats < 0.3 + 1.0 / BEACON_INTERVAL.as_secs_f64(),
            "{nodes} nodes: {heartbeats}"
        );
    }
}

/// A poll every second with a timeout of one second takes up to two.
#[test]
fn every_node_of_an_idle_cluster_notices_a_failed_node() {
    check_seeds("every_node_of_an_idle_cluster_notices_a_failed_node", scaled(12), |seed| {
        tell(seed, setting(4), async move |cluster| {
            let (monitors, machine) = (Monitors::start(cluster).await, &cluster.machine);
            match seed % 4 {
                0 => processes::kill(machine, &cluster.shared, 3, false),
                1 => processes::kill(machine, &cluster.shared, 3, true),
                2 => processes::pause(machine, &cluster.world, 3, 5 * SECOND),
                _ => (0..3).for_each(|node| machine.wires.fleet.network.block((3, node), true)),
            }
            let within = Duration::from_millis(2200);
            monitors.expect(cluster, &[0, 1, 2], State::Degraded, within).await;
            cluster.recover().await;
            monitors.expect(cluster, &[0, 1, 2], State::Healthy, SETTLING).await;
        });
    });
}

#[test]
fn both_ends_notice_a_link_that_fails_in_one_direction() {
    check_seeds("both_ends_notice_a_link_that_fails_in_one_direction", scaled(4), |seed| {
        tell(seed, setting(4), async |cluster| {
            let monitors = Monitors::start(cluster).await;
            cluster.machine.wires.fleet.network.block((1, 2), true);
            monitors.expect(cluster, &[1, 2], State::Degraded, 3 * SECOND).await;
            assert_eq!([0, 3].map(|node| monitors.state(node)), [State::Healthy; 2]);
        });
    });
}

#[test]
fn every_node_of_an_idle_cluster_notices_a_failed_drive() {
    check_seeds("every_node_of_an_idle_cluster_notices_a_failed_drive", scaled(4), |seed| {
        tell(seed, setting(4), async |cluster| {
            let monitors = Monitors::start(cluster).await;
            let position = (SetIndex(0), DriveIndex(3));
            cluster.machine.place(position.0, position.1).unplug();
            let supervisor = cluster.shared.serving()[3].hosts[&position].1.clone();
            while supervisor.drive().is_some() {
                cluster.pass(Duration::from_millis(10)).await;
            }
            monitors.expect(cluster, &[0, 1, 2, 3], State::Degraded, SECOND).await;
        });
    });
}

/// Stored settings rely on this: they must take effect on all cores within 750 ms.
#[test]
fn every_core_of_an_idle_cluster_notices_a_write_quickly() {
    check_seeds("every_core_of_an_idle_cluster_notices_a_write_quickly", scaled(4), |seed| {
        tell(seed, setting(8), async |cluster| {
            let _monitors = Monitors::start(cluster).await;
            let (began, nodes) = (cluster.world.now(), cluster.shared.serving());
            let stores = || nodes.iter().flat_map(|node| &node.stores);
            cluster.pass(5 * SECOND).await;
            assert!(stores().all(|store| store.sets().is_unchanged_since(began)));
            cluster.put("object", 100).await.unwrap();
            cluster.pass(Duration::from_millis(150)).await;
            assert!(!stores().any(|store| store.sets().is_unchanged_since(began)));
        });
    });
}

#[test]
fn the_work_of_an_idle_cluster_moves_when_its_owner_hangs() {
    tell(1, setting(4), async |cluster| {
        let _monitors = Monitors::start(cluster).await;
        let (machine, second) = (&cluster.machine, cluster.shared.serving()[1].clone());
        let (core, nodes) = (&second.cores[0], machine.wires.fleet.spread.of_set(SetIndex(0)));
        let (positions, runner) =
            (SetPositions::new(nodes, NodeIndex(1)), second.runner(machine, core));
        let ownership = positions.ownership(&runner, &second.stores[0], SetIndex(0));
        let is_owner = async || {
            let ownership = ownership.clone();
            run_on(&cluster.world, core, async move { ownership.is_owner().await }).await
        };
        assert_eq!(is_owner().await, Some(false));
        let frames = frames_sent();
        assert_eq!((is_owner().await, frames_sent()), (Some(false), frames));
        processes::pause(machine, &cluster.world, 0, SETTLING);
        cluster.pass(SECOND).await;
        assert_eq!(is_owner().await, Some(true));
    });
}
