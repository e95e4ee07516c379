//! Moves objects to a destination that has room for only some of their versions or payloads.

use basalt_config::topology::reshape::{LayoutChange, PoolDrives};
use basalt_engine::record::PAYLOADS_INLINE_MAX;
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockCount, SetIndex};
use basalt_store::testing::{free_orphans, settle_all};
use basalt_store::{BytesSource, Error, NewUpload, Store, VersionName, Versioning};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use super::decommission_tests::{
    BUCKET, LENGTH, begin_upload, complete, get, keys_on, put, request, run,
};
use super::reshape::{Reshape, ReshapePhase, ReshapeSide};
use crate::{Jobs, MoveStart};

const OLD: SetIndex = SetIndex(0);
const NEW: SetIndex = SetIndex(1);

type Version = (Option<VersionName>, Bytes);

/// Moves all keys of the old set, but none of their data.
async fn move_keys(store: &Store) {
    store.for_records().rebalancer().start_decommission(0..1).await.unwrap();
    move_remaining_keys(store).await;
}

async fn move_remaining_keys(store: &Store) {
    let rebalancer = store.for_records().rebalancer();
    loop {
        let seen = store.registers().current_assignment().await.unwrap();
        match seen.moves().first() {
            Some(one) if one.is_open => drop(rebalancer.move_logs(one, drop).await.unwrap()),
            Some(one) => rebalancer.open_move(&seen, one).await.unwrap(),
            None => match rebalancer.begin_move_from(OLD).await.unwrap() {
                MoveStart::NothingLeft => return,
                MoveStart::AwaitsRoom(set) => panic!("the keys wait for room on {set:?}"),
                _ => {}
            },
        }
    }
}

/// Stores a plan whose margin leaves `bytes` of each new drive for copies.
async fn leave_room(store: &Store, bytes: u64) {
    let rebalancer = store.for_records().rebalancer();
    if rebalancer.reshape().await.unwrap().is_some() {
        rebalancer.cancel_reshape().await.unwrap();
    }
    let free = rebalancer.statuses(NEW).await.iter().map(|it| it.free_bytes).min().unwrap();
    let side = |sets| ReshapeSide { sets, drive_bytes: 128 * (free - bytes), original_bytes: 0 };
    let pool = PoolDrives { argument: String::new(), set_drives: 0, drives: Vec::new() };
    let change = LayoutChange { before: Vec::new(), pool: 0, new: pool, words: Vec::new() };
    let (phase, deployment, old, new) =
        (ReshapePhase::Planned, String::new(), side(0..1), side(1..2));
    let plan = Reshape { revision: 0, id: 0, phase, deployment, old, new, change };
    rebalancer.begin_reshape(plan).await.unwrap();
}

/// Runs passes until they change nothing. Returns the versions on the new set, and the forwarding
/// records that are left.
async fn move_data(store: &Store, key: &Bytes, versions: &[Version]) -> (usize, u64) {
    let mut seals = 0;
    for _ in 0..5 {
        let rebalancer = store.for_records().rebalancer();
        seals = rebalancer.rebalance_payloads(OLD, drop).await.unwrap().seals;
        store.runtime().sleep(std::time::Duration::from_secs(2)).await;
    }
    settle_all(store).await;
    free_orphans(store).await;
    let mut moved = 0;
    for (version, bytes) in versions {
        assert!(get(store, key, *version).await == *bytes);
        let object = store.objects().object(BUCKET, key, *version, false).await.unwrap();
        let payloads = store.payload_io().payloads_of(&object.key, &object.record).await.unwrap();
        moved += usize::from(payloads.iter().all(|layout| layout.set == NEW.0));
    }
    (moved, seals)
}

async fn bytes_on_old_set(store: &Store) -> u64 {
    store.rebalancer().statuses(OLD).await.iter().map(|drive| drive.payload_bytes).sum()
}

#[test]
fn versions_that_exceed_the_room_are_copied_and_released_in_turns() {
    // The forwarding record of a small head is deleted first, and those of its version keys stay.
    for has_small_head in [false, true] {
        run(1, 2, LENGTH, async move |store, _| {
            let key = keys_on(&store, OLD.0).next().unwrap();
            let mut versions = Vec::new();
            for number in 0..4 {
                let upload =
                    begin_upload(&store, &key, PAYLOADS_INLINE_MAX + 1, NewUpload::default());
                versions.push(complete(&store, &upload.await).await);
                let body = Bytes::from(vec![number; 2 << 20]);
                versions.push((put(&store, &key, body.clone()).await, body));
            }
            if has_small_head {
                put(&store, &key, Bytes::new()).await;
            }
            move_keys(&store).await;

            leave_room(&store, 0).await;
            let (moved, seals) = move_data(&store, &key, &versions).await;
            let held = bytes_on_old_set(&store).await;
            assert_eq!(moved, 0);

            leave_room(&store, 3 << 19).await;
            let (moved, left) = move_data(&store, &key, &versions).await;
            assert!((1..versions.len()).contains(&moved), "{moved} versions were copied");
            assert_eq!(seals - left, moved as u64, "the source releases each copied version");
            assert!(bytes_on_old_set(&store).await <= held - (2 << 20));

            leave_room(&store, 64 << 20).await;
            assert_eq!(move_data(&store, &key, &versions).await, (versions.len(), 0));
        });
    }
}

#[test]
fn a_full_set_receives_its_keys_if_their_data_can_overflow() {
    run(1, 3, LENGTH, async |store, _| {
        let (keys, body) = (Vec::from_iter(keys_on(&store, OLD.0).take(8)), vec![1; 300_000]);
        for key in &keys {
            put(&store, key, body.clone().into()).await;
        }
        let rebalancer = store.for_records().rebalancer();
        rebalancer.start_decommission(0..1).await.unwrap();
        leave_room(&store, 0).await;
        move_remaining_keys(&store).await;

        assert!(keys.iter().any(|key| store.registers().place(BUCKET, key).set == NEW));
        assert_eq!(move_data(&store, &keys[0], &[]).await, (0, 0), "forwarding records remain");
        for key in &keys {
            assert!(get(&store, key, None).await == body);
        }
    });
}

#[test]
fn the_parts_of_an_upload_that_is_completed_after_its_move_need_room() {
    run(2, 2, LENGTH, async |store, _| {
        let key = keys_on(&store, OLD.0).next().unwrap();
        let upload =
            begin_upload(&store, &key, PAYLOADS_INLINE_MAX + 1, NewUpload::default()).await;
        move_keys(&store).await;
        let (version, bytes) = complete(&store, &upload).await;
        let object = store.objects().object(BUCKET, &key, version, false).await.unwrap();
        assert_eq!(object.record.payload(0).set, NEW.0, "the manifest is on the new set");
        let needed = store.for_records().rebalancer().bytes_to_move(NEW, &object.key).await;
        assert_eq!(needed, Ok(bytes.len() as u64));
    });
}

#[test]
fn a_large_payload_is_not_left_on_a_leaving_set_without_room_for_its_copy() {
    run(3, 2, BlockCount(1 << 14), async |store, _| {
        let key = keys_on(&store, OLD.0).next().unwrap();
        let write = async |bytes: usize| {
            let mut body = BytesSource::new(vec![1; bytes].into());
            Box::pin(store.objects().put(request(&key, bytes), &mut body)).await.map(drop)
        };
        let start = async {
            store.runtime().sleep(std::time::Duration::from_millis(20)).await;
            store.for_records().rebalancer().start_decommission(0..1).await.unwrap();
        };
        assert_eq!(join(write(60 << 20), start).await.0, Err(Error::Full { set: OLD }));

        write(20 << 20).await.unwrap();
        let object = store.objects().object(BUCKET, &key, None, false).await.unwrap();
        assert_eq!(object.record.payload(0).set, NEW.0);
    });
}

#[test]
fn small_drives_are_searched_to_the_end_for_their_largest_payload() {
    run(1, 2, LENGTH, async |store, _| {
        put(&store, &keys_on(&store, 0).next().unwrap(), vec![1; 300_000].into()).await;
        for number in 0..12 {
            let bucket = format!("other-{number}");
            store.buckets().create(&bucket).await.unwrap();
            for name in 0..8 {
                let name = name.to_string();
                basalt_store::testing::minio::put(&store, &bucket, &name, "a".into())
                    .await
                    .unwrap();
            }
        }
        store.test_mailbox().slow_set.set(Some(OLD));
        let largest = store.rebalancer().largest_payload(0..1).await.unwrap();
        assert_eq!((largest.is_partial, largest.bytes), (false, 300_000));
    });
}

#[test]
fn a_version_that_a_client_replaces_during_its_move_is_not_reported_as_unreadable() {
    for seed in 0..4 {
        run(seed, 2, LENGTH, async |store, client| {
            let (buckets, body) = (client.buckets(), || Bytes::from(vec![1; 40_000]));
            buckets
                .set_versioning(BUCKET, Versioning::Suspended, Default::default())
                .await
                .unwrap();
            let keys = Vec::from_iter(keys_on(&store, 0).take(12));
            join_all(keys.iter().map(|key| put(&client, key, body()))).await;
            move_keys(&store).await;
            let overwrite = async |key| {
                for _ in 0..8 {
                    put(&client, key, body()).await;
                }
            };
            let rebalancer = store.for_records().rebalancer();
            let moving = rebalancer.rebalance_payloads(OLD, drop);
            let (moved, _) = join(moving, join_all(keys.iter().map(&overwrite))).await;
            assert_eq!(moved.unwrap().obstacle, None);
        });
    }
}
