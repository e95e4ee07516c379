//! Scenarios of metadata updates of a small object, which replace its copies, just as a drive fails.

use std::time::Duration;

use basalt_store::{Condition, Put};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

const SETTLED_AFTER: Duration = Duration::from_secs(10);
const HEALED_AFTER: Duration = Duration::from_secs(30);
const OBJECT_BYTES: usize = 1_000;
const DRIVES: usize = 4;

/// Two drives have the copies, and the three of a write quorum may include only one of them.
fn two_copies() -> Setting {
    Setting { drives: DRIVES, parity: 1, ..Setting::default() }
}

/// Stores the object, and unplugs a drive that the node has just seen online.
async fn put_and_unplug(cluster: &ScriptedCluster, drive: usize) {
    cluster.put("key", OBJECT_BYTES).await.expect("all drives are online");
    cluster.pass(SETTLED_AFTER).await;
    cluster.put("other", 100 * OBJECT_BYTES).await.expect("all drives are online");
    cluster.machine.places[0][drive].unplug();
}

#[test]
fn an_interrupted_update_survives_the_loss_of_a_drive() {
    for (offline, offset) in (0..DRIVES).flat_map(|drive| (1..DRIVES).map(move |by| (drive, by))) {
        tell(1, two_copies(), async move |cluster: &ScriptedCluster| {
            put_and_unplug(cluster, offline).await;
            let (store, key) = (cluster.store(), Bytes::from_static(b"key"));
            let source = store.objects().head(BUCKET, &key, None).await.expect("it is readable");
            let put = Put {
                bucket: BUCKET.to_owned(),
                key,
                size: source.size,
                class: source.class,
                metadata: vec![("x-amz-meta-name".to_owned(), "value".to_owned())],
                tags: Vec::new(),
                condition: Condition::None,
            };
            let error = store.objects().copy_in_place(&source, &put).await.err();

            let (places, lost) = (&cluster.machine.places[0], (offline + offset) % DRIVES);
            places[lost].empty();
            places[offline].plug_in();
            cluster.pass(HEALED_AFTER).await;
            let read = cluster.read("key", 1, OBJECT_BYTES).await;
            assert_eq!(read, Ok(()), "drive {offline} was offline, {lost} is lost; {error:?}");
        });
    }
}

#[test]
fn tagging_moves_the_copies_off_a_drive_that_has_just_failed() {
    for offline in 0..DRIVES {
        tell(1, two_copies(), async move |cluster: &ScriptedCluster| {
            put_and_unplug(cluster, offline).await;
            let (store, key) = (cluster.store(), Bytes::from_static(b"key"));
            let tags = vec![("name".to_owned(), "value".to_owned())];
            let tagged = store.objects().set_tags(BUCKET, &key, None, &tags).await;
            tagged.expect("a write quorum is online");
            assert_eq!(cluster.read("key", 1, OBJECT_BYTES).await, Ok(()));
        });
    }
}
