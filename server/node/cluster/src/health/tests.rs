//! The state of a set and the maintenance check, over simulated drives.

mod documented;

use std::cell::Cell;

use basalt_engine::seam::Spawn;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_jobs::redundancy::UNSETTLED_MAX;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::{Call, CallAnswer, Description};
use basalt_store::testing::{TestStore, WALL_START_MS, settle_all};

use super::testing::{self, damage_shard, drawn, put, put_sized};
use super::*;
use super::{maintenance, probe};
use crate::layout::testing::places;
use crate::positions::SetPositions;
use crate::runner::Runner;
use crate::workers::SetWorkers;

const SET: SetIndex = SetIndex(0);

type SimStore = Store;

/// Runs a test on four nodes of one drive each, with one bucket.
fn simulate(test: impl AsyncFnOnce(SimStore) + 'static) {
    let world = TestStore::new(1, WALL_START_MS);
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create("bucket").await.expect("created");
        test(store).await;
    });
}

fn take_offline(store: &SimStore, drives: &[u8]) {
    store.test_mailbox().off.replace(drives.iter().copied().map(DriveIndex).collect());
}

/// A peer that reaches all nodes, and has no write in flight.
fn connected_peer(_: NodeIndex, call: Call) -> LocalBoxFuture<'static, Option<CallAnswer>> {
    let (version, connected) = (String::new(), (0..4).map(NodeIndex).collect());
    Box::pin(std::future::ready(Some(match call {
        Call::Describe => {
            CallAnswer::Description(Description { version, up_seconds: 0, connected })
        }
        _ => CallAnswer::Report(false.to_string()),
    })))
}

async fn may_stop(store: &SimStore, node: u16) -> Result<(), MaintenanceBlocker> {
    let mut places = places(4);
    places.this = NodeIndex(node);
    maintenance::check(store, &places, &[], &connected_peer).await
}

/// Keeps writes in flight for as long as the simulation runs; counts those that ended.
fn start_writers(store: &SimStore) -> Rc<Cell<usize>> {
    store.test_mailbox().way.set(Duration::from_millis(50));
    let written = Rc::new(Cell::new(0));
    for writer in 0..8 {
        let (store, written) = (store.clone(), written.clone());
        store.runtime().clone().spawn(async move {
            for number in 0..usize::MAX {
                // Half of the writers overwrite one key again and again.
                let key = format!("load/{writer}/{}", number * (writer % 2));
                put_sized(&store, "bucket", &key, [100, 20_000][writer / 4]).await;
                written.update(|written| written + 1);
            }
        });
    }
    written
}

/// Polls the set once a second, and returns its states.
async fn states(store: &SimStore, backlog: &mut Backlog, looks: usize) -> Vec<State> {
    let mut states = Vec::new();
    for _ in 0..looks {
        states.push(probe::look(store, &places(4), SET, backlog).await.state());
        store.runtime().sleep(REFRESH).await;
    }
    states
}

#[test]
fn the_health_endpoints_reflect_the_state_of_the_sets() {
    for (drives, state, writes, reads) in [
        ("vvvv", "healthy", true, true),
        ("vvvd", "degraded", true, true),
        ("vvdd", "read-only", false, true),
        ("vhhh", "unavailable", false, false),
    ] {
        let ask = |question| health(&[drawn("vvvv"), drawn(drives)], &places(4), question);
        assert_eq!(ask(Health::Cluster).is_good, writes, "{drives}");
        assert_eq!(ask(Health::ClusterRead).is_good, reads, "{drives}");
        assert!(ask(Health::Ready).is_good && ask(Health::Live).is_good);
        assert!(ask(Health::Cluster).headers.contains(&("x-basalt-state", state.to_owned())));
    }
    for question in [Health::Ready, Health::Cluster, Health::ClusterWithoutNode] {
        assert!(!health(&[], &places(4), question).is_good, "nothing is known yet");
    }
    let wide = SetState::new(SET, 4, &testing::answers(0, 16, &[], &[]).0, Default::default());
    let headers = health(&[wide], &places(1), Health::ClusterRead).headers;
    assert!(headers.contains(&("x-minio-read-quorum", "12".to_owned())));
}

#[test]
fn the_cluster_endpoint_fails_on_a_torn_copy_that_still_serves() {
    let (map, mut answers) = testing::answers(0, 1, &[0], &[]);
    answers.statuses[0].1.is_torn = true;
    let sets = [SetState::new(SET, 0, &map, answers)];
    let ask = |question| health(&sets, &places(1), question);
    assert!(!ask(Health::Cluster).is_good);
    assert!(ask(Health::Cluster).headers.contains(&("x-basalt-torn-drives", "1".to_owned())));
    assert!(ask(Health::ClusterRead).is_good && ask(Health::Ready).is_good);
}

#[test]
fn a_set_is_degraded_from_the_loss_of_a_drive_until_its_objects_are_healed() {
    simulate(async |store| {
        let mut backlog = Backlog::new();
        assert_eq!(states(&store, &mut backlog, 1).await, [State::Healthy]);
        take_offline(&store, &[3]);
        put(&store, "bucket", "missed").await;
        assert_eq!(states(&store, &mut backlog, 1).await, [State::Degraded]);
        take_offline(&store, &[2, 3]);
        assert_eq!(states(&store, &mut backlog, 1).await, [State::ReadOnly]);
        take_offline(&store, &[]);
        assert_eq!(states(&store, &mut backlog, 30).await, [State::Degraded; 30]);
        let restarted = states(&store, &mut Backlog::new(), 1).await;
        assert_eq!(restarted, [State::Degraded], "a node that has just started knows it too");
        settle_all(&store).await;
        store.runtime().sleep(REFRESH).await;
        assert_eq!(states(&store, &mut backlog, 1).await, [State::Healthy]);
    });
}

#[test]
fn health_counts_the_objects_that_are_pending_heal() {
    simulate(async |store| {
        let pending = async || {
            store.runtime().sleep(REFRESH).await;
            let set = probe::look(&store, &places(4), SET, &mut Backlog::new()).await;
            let mut headers = health(&[set], &places(4), Health::Cluster).headers.into_iter();
            headers.find(|(name, _)| *name == "x-basalt-pending-heal").map(|(_, count)| count)
        };
        take_offline(&store, &[3]);
        for key in ["a", "b", "c"] {
            put(&store, "bucket", key).await;
        }
        take_offline(&store, &[]);
        assert_eq!(pending().await.as_deref(), Some("3"));
        settle_all(&store).await;
        assert_eq!(pending().await, None);
    });
}

#[test]
fn a_healthy_set_stays_healthy_under_load_and_any_node_may_stop() {
    simulate(async |store| {
        let mut backlog = Backlog::new();
        assert_eq!(states(&store, &mut backlog, 1).await, [State::Healthy]);
        let runner = Runner::new(store.runtime().clone());
        let workers =
            SetWorkers::new(&runner, &store.for_records(), SET, SetPositions::all_here(4));
        store.runtime().spawn(workers.healing());
        let written = start_writers(&store);
        assert_eq!(states(&store, &mut backlog, 20).await, [State::Healthy; 20]);
        for node in (0..4).cycle().take(12) {
            assert_eq!(may_stop(&store, node).await, Ok(()));
        }
        assert!(written.get() > 100);
    });
}

#[test]
fn a_node_may_not_stop_while_an_object_needs_its_shard() {
    simulate(async |store| {
        take_offline(&store, &[3]);
        put(&store, "bucket", "key").await;
        assert_eq!(may_stop(&store, 0).await, Err(MaintenanceBlocker::Quorum(SET)));
        take_offline(&store, &[]);
        assert_eq!(may_stop(&store, 0).await, Ok(()), "drives 1 and 2 have enough shards");
        damage_shard(&store, "bucket", "key", DriveIndex(2)).await;
        for (node, verdict) in (0..).zip([false, false, true, true]) {
            let expected = if verdict { Ok(()) } else { Err(MaintenanceBlocker::Shards(SET)) };
            assert_eq!(may_stop(&store, node).await, expected, "node {node}");
        }
        settle_all(&store).await;
        assert_eq!(may_stop(&store, 0).await, Ok(()));
    });
}

#[test]
fn an_unrecoverable_object_does_not_block_maintenance() {
    simulate(async |store| {
        put(&store, "bucket", "key").await;
        for drive in 1..4 {
            damage_shard(&store, "bucket", "key", DriveIndex(drive)).await;
        }
        assert_eq!(may_stop(&store, 0).await, Ok(()));
    });
}

#[test]
#[ignore = "slow"]
fn a_node_may_not_stop_unless_the_check_proves_it_safe() {
    simulate(async |store| {
        assert_eq!(
            maintenance::check(&store, &places(1), &[], &connected_peer).await,
            Err(MaintenanceBlocker::OnlyNode)
        );
        assert_eq!(
            maintenance::check(&store, &places(2), &[], &connected_peer).await,
            Err(MaintenanceBlocker::Quorum(SET))
        );
        take_offline(&store, &[3]);
        for number in 0..=UNSETTLED_MAX {
            put_sized(&store, "bucket", &number.to_string(), 1).await;
        }
        assert_eq!(may_stop(&store, 3).await, Ok(()), "its drive is offline already");
        take_offline(&store, &[]);
        assert_eq!(may_stop(&store, 0).await, Err(MaintenanceBlocker::TooMany(SET)));
    });
}

#[test]
fn an_isolated_node_is_not_ready_at_its_start_or_from_the_third_poll_until_it_can_write() {
    let alone = crate::connectivity::Connectivity::new(|_| async { Some(Vec::new()) });
    let (mut readiness, places) = (Readiness::new(alone), places(4));
    let is_ready = ["v---", "vvvv", "v---", "v---", "v---", "vvv-"].map(|drives| {
        let mut sets = [drawn(drives)];
        readiness.update(&places, &mut sets).now_or_never().unwrap();
        health(&sets, &places, Health::Ready).is_good
    });
    assert_eq!(is_ready, [false, true, true, true, false, true]);
}
