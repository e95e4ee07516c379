//! Scenarios of a briefly offline node in a cluster that needs it for write quorum. Each runs over
//! both the modelled links and the production peer connections.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_store::{Condition, Deletion, Error, Versioning, VersioningExclusions};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

/// Object sizes whose shards are stored in the journal, and in three runs.
const SIZES: [usize; 2] = [20_000, 4_300_000];
/// The number of points during a request at which the node is paused.
const MOMENTS: u32 = 24;
/// Long enough for all nodes to forget the previous outage.
const REST: Duration = Duration::from_secs(20);

fn shown(error: Error) -> String {
    error.to_string()
}

fn two_nodes(frames: bool) -> Setting {
    Setting { nodes: 2, cores: 2, frames, segments: 1000, ..Setting::default() }
}

fn four_nodes(frames: bool) -> Setting {
    Setting { nodes: 4, ..two_nodes(frames) }
}

/// Runs `what` once for each point in its duration at which nodes 1 to `nodes` are paused. Returns
/// each result and duration.
async fn while_still<T>(
    story: &ScriptedCluster,
    (nodes, pause): (usize, Duration),
    what: impl AsyncFn() -> T,
) -> Vec<(T, Duration)> {
    let timed = async || {
        story.pass(REST).await;
        let begun = story.world.now();
        (what().await, story.world.now().since(begun))
    };
    let (_, usual) = timed().await;
    let mut outcomes = Vec::new();
    for moment in 0..MOMENTS {
        let (machine, world) = (story.machine.clone(), story.world.clone());
        let stop =
            move || (1..=nodes).for_each(|node| processes::pause(&machine, &world, node, pause));
        story.world.schedule(REST + usual * moment / MOMENTS, stop);
        outcomes.push(timed().await);
        story.pass(pause).await;
    }
    outcomes
}

/// After one second a node is suspect, and after three its connections are closed.
fn outlasts_pauses(
    setting: fn(bool) -> Setting,
    nodes: usize,
    what: impl AsyncFn(&ScriptedCluster) -> Result<(), String> + Copy + 'static,
) {
    for (frames, pause_ms) in [(false, 1500), (false, 3200), (true, 1500), (true, 3200)] {
        let pause = Duration::from_millis(pause_ms);
        let outcomes = tell(1, setting(frames), async move |story: &ScriptedCluster| {
            while_still(story, (nodes, pause), async || what(story).await).await
        });
        let context = format!("{pause:?}, frames: {frames}: {outcomes:?}");
        assert!(outcomes.iter().all(|(outcome, _)| outcome.is_ok()), "{context}");
        assert!(outcomes.iter().any(|(_, took)| *took >= pause), "none was hit: {context}");
    }
}

#[test]
#[ignore = "slow"]
fn a_put_waits_for_a_paused_node() {
    for bytes in SIZES {
        outlasts_pauses(two_nodes, 1, async move |story: &ScriptedCluster| {
            story.put("key", bytes).await?;
            story.read("key", 1, bytes).await
        });
    }
}

#[test]
#[ignore = "slow"]
fn versions_are_created_and_deleted_while_a_node_is_paused() {
    outlasts_pauses(two_nodes, 1, async |story: &ScriptedCluster| {
        let (store, key) = (story.store(), Bytes::from_static(b"key"));
        if store.buckets().get(BUCKET).await.map_err(shown)?.versioning != Versioning::Enabled {
            store
                .buckets()
                .set_versioning(BUCKET, Versioning::Enabled, VersioningExclusions::default())
                .await
                .map_err(shown)?;
        }
        let delete = async |version| {
            let deletion = Deletion {
                key: key.clone(),
                version,
                condition: Condition::None,
                may_bypass_governance: false,
            };
            store.objects().delete(BUCKET, &deletion).await.map_err(shown)
        };
        story.put("key", 100).await?;
        let marker = delete(None).await?.version;
        story.put("key", 100).await?;
        delete(marker).await.map(drop)
    });
}

/// The other drives are a write quorum for the record, but hold too few shards of its parts.
#[test]
#[ignore = "slow"]
fn a_multipart_upload_with_low_parity_completes_while_a_node_is_paused() {
    let low_parity = |frames| Setting { drives: 8, parity: 1, ..four_nodes(frames) };
    outlasts_pauses(low_parity, 1, async |story: &ScriptedCluster| {
        story.upload("key", 1, SIZES[0]).await;
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn a_bucket_is_created_and_deleted_while_a_node_is_paused() {
    outlasts_pauses(four_nodes, 3, async |story: &ScriptedCluster| {
        story.store().buckets().create("other").await.map_err(shown)?;
        story.store().buckets().delete("other").await.map_err(shown)
    });
}

#[test]
#[ignore = "slow"]
fn a_put_waits_for_an_offline_node_only_briefly_and_only_if_its_quorum_needs_it() {
    let puts = |setting| {
        tell(1, setting, async |story: &ScriptedCluster| {
            while_still(story, (1, Duration::from_secs(60)), async || {
                story.put("key", SIZES[1]).await
            })
            .await
        })
    };
    for frames in [false, true] {
        let mut outcomes = puts(two_nodes(frames));
        assert!(outcomes.iter().all(|(_, took)| took.as_secs() < 8), "{outcomes:?}");
        outcomes.retain(|(outcome, _)| {
            outcome.as_ref().is_err_and(|why| why.contains("object's data"))
        });
        assert!(
            !outcomes.is_empty() && outcomes.iter().all(|(_, took)| took.as_secs() >= 4),
            "{outcomes:?}"
        );
        let outcomes = puts(four_nodes(frames));
        assert!(
            outcomes.iter().all(|(outcome, took)| outcome.is_ok() && took.as_secs() < 3),
            "{outcomes:?}"
        );
    }
}

/// The payload connection is established shortly before or after the one for protocol steps.
#[test]
#[ignore = "slow"]
fn the_first_put_after_a_start_succeeds() {
    for seed in 0..8 {
        tell(seed, two_nodes(true), async move |story: &ScriptedCluster| {
            for start in 0..10 {
                story.restart().await;
                assert_eq!(story.put("key", SIZES[0]).await, Ok(()), "seed {seed}, start {start}");
            }
        });
    }
}
