//! The nodes of an erasure set share the new epoch that their orphan sweeps need.

use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_store::MapRenewal;
use basalt_world::scripted::{ScriptedCluster, Setting, run_on, tell};
use futures_util::future::{join, join_all};

const SET: SetIndex = SetIndex(0);
const NODES: usize = 8;

#[test]
fn sweeps_that_overlap_all_succeed_with_one_new_epoch() {
    for (seed, apart) in [(1, Duration::ZERO), (2, Duration::from_millis(500))] {
        let setting = Setting { nodes: NODES, drives: NODES, ..Setting::default() };
        tell(seed, setting, async move |cluster: &ScriptedCluster| {
            cluster.pass(Duration::from_secs(20)).await;
            let (before, nodes) = (cluster.store().sets().map(SET).epoch, cluster.shared.serving());
            let fences = nodes.iter().map(async |node| {
                cluster.pass(apart * node.number as u32).await;
                let store = node.stores[0].for_records();
                let fence = async move {
                    let mut renewal = MapRenewal::default();
                    store.membership().fence_writers(SET, &mut renewal).await?;
                    Ok::<_, basalt_store::Error>(store.sets().map(SET).epoch.0)
                };
                run_on(&cluster.world, &node.cores[0], fence).await
            });
            assert_eq!(join_all(fences).await, vec![Some(Ok(before.0 + 1)); NODES]);
        });
    }
}

#[test]
fn only_a_map_that_is_decided_during_the_fence_is_adopted_and_it_is_made_durable() {
    for (decided_after, new_epochs) in [(None, 2), (Some(Duration::from_secs(1)), 1)] {
        tell(
            1,
            Setting { nodes: 4, ..Setting::default() },
            async move |cluster: &ScriptedCluster| {
                cluster.pass(Duration::from_secs(20)).await;
                let nodes = cluster.shared.serving();
                let (sweeper, other) =
                    (nodes[0].stores[0].for_records(), nodes[1].stores[0].for_records());
                let before = sweeper.sets().epoch(SET);
                let decide = async || other.membership().change_map(SET, |_| Ok(())).await.unwrap();
                if decided_after.is_none() {
                    decide().await;
                }
                let decide_later = async {
                    if let Some(delay) = decided_after {
                        cluster.pass(delay).await;
                        decide().await;
                    }
                };
                let (membership, mut renewal) = (sweeper.membership(), MapRenewal::default());
                join(membership.fence_writers(SET, &mut renewal), decide_later).await.0.unwrap();
                let statuses =
                    sweeper
                        .sets()
                        .poll(SET, DriveSet::all(4), Duration::from_secs(1), || Request::Status);
                let is_fenced = |(_, reply): &(_, Reply)| matches!(reply, Reply::Status(status) if status.map.epoch.0 == before.0 + new_epochs);
                assert_eq!(statuses.await.into_iter().filter(is_fenced).count(), 4);
            },
        );
    }
}
