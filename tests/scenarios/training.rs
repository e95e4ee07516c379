//! A bucket that is marked as training data has a read copy of each sample, also of earlier ones and
//! after a restart. Its choice of data shards lasts, and survives the loss of a node.

use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_store::{Error, Training};
use basalt_world::node::Growth;
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};

use crate::small_requests::{SAMPLE_BYTES, download, on_four_by_four};

const SAMPLES: u64 = 40;
const MINUTE: Duration = Duration::from_secs(60);
/// This long after a bucket is marked, the next regular pass is several minutes away.
const QUIET: Duration = Duration::from_mins(13);

async fn put_samples(cluster: &ScriptedCluster) {
    for key in 0..SAMPLES {
        assert_eq!(cluster.put(&key.to_string(), SAMPLE_BYTES).await, Ok(()));
    }
}

async fn mark(cluster: &ScriptedCluster, data_shards: Option<u8>) {
    let training = Some(Training { data_shards });
    cluster.store().buckets().set_training(BUCKET, training).await.expect("marked");
}

/// Downloads each sample, and returns how many came from read copies.
async fn epoch(cluster: &ScriptedCluster) -> u64 {
    let store = cluster.store();
    let before = store.payload_io().windows().from_read_copies;
    for key in 0..SAMPLES {
        download(&store, &key.to_string(), SAMPLE_BYTES).await;
    }
    store.payload_io().windows().from_read_copies - before
}

#[test]
fn the_copies_of_puts_serve_the_first_epoch_after_all_nodes_were_killed() {
    on_four_by_four(1, async |cluster| {
        mark(cluster, None).await;
        put_samples(cluster).await;
        cluster.pass(Duration::from_secs(3)).await;
        cluster.restart().await;
        cluster.pass(Duration::from_secs(10)).await;
        assert_eq!(epoch(cluster).await, SAMPLES);
    });
}

/// A node of 0.4.0 would remove the mark with its next change of the bucket.
#[test]
fn a_bucket_is_not_marked_while_an_offline_node_may_run_an_earlier_release() {
    let first_level = FeatureLevel::Migrations;
    let setting = Setting { nodes: 4, frames: true, first_level, ..Setting::default() };
    let setting = Setting { has_older_node: true, ..setting };
    tell(1, setting, async |cluster| {
        processes::kill(&cluster.machine, &cluster.shared, 0, false);
        cluster.pass(MINUTE).await;
        let marked =
            cluster.store().buckets().set_training(BUCKET, Some(Training::default())).await;
        assert!(matches!(marked, Err(Error::NotUpgraded { .. })), "{marked:?}");
    });
}

#[test]
fn existing_objects_get_copies_after_the_mark_is_set() {
    on_four_by_four(2, async |cluster| {
        put_samples(cluster).await;
        mark(cluster, None).await;
        cluster.pass(Duration::from_secs(130)).await;
        assert_eq!(epoch(cluster).await, SAMPLES);
    });
}

#[test]
fn objects_that_were_written_while_the_mark_was_briefly_removed_get_copies() {
    on_four_by_four(4, async |cluster| {
        mark(cluster, None).await;
        cluster.pass(QUIET).await;
        cluster.store().buckets().set_training(BUCKET, None).await.expect("unmarked");
        put_samples(cluster).await;
        mark(cluster, None).await;
        cluster.pass(MINUTE + MINUTE / 6).await;
        assert_eq!(epoch(cluster).await, SAMPLES);
    });
}

#[test]
fn replaced_drives_get_their_copies_again() {
    on_four_by_four(5, async |cluster| {
        mark(cluster, None).await;
        put_samples(cluster).await;
        cluster.pass(QUIET).await;
        cluster.machine.places_of(2).for_each(|place| {
            place.exchange();
            place.plug_in();
        });
        cluster.pass(4 * MINUTE).await;
        assert_eq!(epoch(cluster).await, SAMPLES);
    });
}

#[test]
fn objects_that_have_moved_to_another_set_get_copies_there() {
    let setting = Setting {
        drives: 6,
        segments: 1000,
        growth: Growth { sets: 1, after: Duration::ZERO },
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    };
    tell(1, setting, async |cluster: &ScriptedCluster| {
        cluster.restart().await;
        mark(cluster, None).await;
        put_samples(cluster).await;
        cluster.pass(QUIET).await;
        cluster.store().rebalancer().start_decommission(0..1).await.expect("started");
        cluster.pass(2 * MINUTE).await;
        assert!(cluster.store().sets().removed().contains(SetIndex(0)));
        assert_eq!(epoch(cluster).await, SAMPLES);
    });
}

#[test]
fn fewer_data_shards_are_not_widened_while_they_are_chosen_and_survive_a_node() {
    on_four_by_four(3, async |cluster| {
        mark(cluster, Some(4)).await;
        put_samples(cluster).await;
        let (store, key) = (cluster.store(), "0".into());
        let shards = async || {
            let object = store.objects().object(BUCKET, &key, None, false).await.expect("found");
            (object.record.payload(0).data_shards, object.record.payload(0).parity_shards)
        };
        let widen = async || {
            store
                .rebalancer()
                .widen_some(SetIndex(0), None)
                .await
                .expect("all drives are up")
                .versions
        };
        assert_eq!((widen().await, shards().await), (0, (4, 4)));
        processes::kill(&cluster.machine, &cluster.shared, 2, false);
        for key in 0..SAMPLES {
            assert_eq!(cluster.read(&key.to_string(), 1, SAMPLE_BYTES).await, Ok(()));
        }
        cluster.recover().await;
        cluster.pass(Duration::from_secs(30)).await;
        store.buckets().set_training(BUCKET, None).await.expect("unmarked");
        assert_eq!((widen().await, shards().await), (SAMPLES, (12, 4)));
    });
}
