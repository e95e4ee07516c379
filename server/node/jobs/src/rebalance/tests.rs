//! Step-by-step tests of forwarding records, from the move of their logs to their deletion.

use std::time::Duration;

use basalt_engine::record::{
    ExternalVersionId, Kind, ObjectLockState, PendingFlags, RecordExtension, Transform,
};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex, Slot};
use basalt_net::wire::message::VERSION_PROBES;
use basalt_sets::placement::assignment::Move;
use basalt_sets::register::write::Write;
use basalt_store::testing::{DRIVES, TestStore, WALL_START_MS, bare_record};
use basalt_store::{BytesSource, Condition, Deletion, Error, Put, Store, Versioning};
use bytes::Bytes;

use super::budget::Job;
use crate::Jobs;

type Grown = Store;

async fn open_next_move(store: &Grown) -> Move {
    store.rebalancer().begin_moves().await.unwrap();
    let seen = store.registers().current_assignment().await.unwrap();
    store.rebalancer().open_move(&seen, &seen.moves()[0]).await.unwrap();
    store.registers().current_assignment().await.unwrap().moves()[0].clone()
}

/// The first move is open, and its source has a record without payload in a key that is to go.
async fn about_to_move(store: &Grown, kind: Kind) -> (Move, Key) {
    store.buckets().create("bucket").await.unwrap();
    let incarnation = store.buckets().get("bucket").await.unwrap().incarnation;
    let one = open_next_move(store).await;
    let moves = |key: &Key| {
        one.partitions.contains(&store.registers().partition_of("bucket", key).unwrap().0)
    };
    let key = |number: u32| Key::new(Keyspace::Objects, incarnation, number.to_string().as_bytes());
    let key = (0..1000).map(key).find(moves).unwrap();
    let record = bare_record(store, kind);
    for drive in store.test_mailbox().drives.chunks(DRIVES.into()).nth(one.from.0.into()).unwrap() {
        let (epoch, key, record) = (drive.map().epoch, key.clone(), record.clone());
        let learn = Request::Learn { epoch, key, slot: Slot::first(1), record, copy: None };
        assert!(matches!(drive.handle(learn).await, Reply::Accepted { .. }));
    }
    (one, key)
}

async fn kind_on(store: &Grown, set: SetIndex, key: &Key) -> Option<Kind> {
    store.registers().read_key_here(set, key).await.unwrap().head().map(|(_, record)| record.kind())
}

#[test]
fn a_forwarding_record_without_payload_stays_until_all_new_drives_have_the_key() {
    let world = TestStore::grown(1);
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        let (one, key) = about_to_move(&store, Kind::Marker).await;
        store.test_mailbox().off.borrow_mut().push(DriveIndex(2 * DRIVES));
        store.rebalancer().move_logs(&one, drop).await.unwrap();
        store.rebalancer().rebalance_payloads(one.from, drop).await.unwrap();
        assert_eq!(kind_on(&store, one.to, &key).await, Some(Kind::Marker));
        assert_eq!(kind_on(&store, one.from, &key).await, Some(Kind::Moved));

        store.test_mailbox().off.borrow_mut().clear();
        store.rebalancer().rebalance_payloads(one.from, drop).await.unwrap();
        assert_eq!(kind_on(&store, one.from, &key).await, Some(Kind::Tombstone));
    });
}

#[test]
fn a_later_move_does_not_revive_a_purged_key_from_its_forwarding_record() {
    let world = TestStore::grown(2);
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        let (first, key) = about_to_move(&store, Kind::Data).await;
        store.rebalancer().move_logs(&first, drop).await.unwrap();
        let deletion = Deletion {
            key: key.name_bytes(),
            version: None,
            condition: Condition::None,
            may_bypass_governance: false,
        };
        store.objects().delete("bucket", &deletion).await.unwrap();
        store.repair().settle_key(first.to, &key).await.unwrap();
        let slot = store.registers().read_key_here(first.to, &key).await.unwrap().head().unwrap().0;
        for drive in &store.test_mailbox().drives[2 * usize::from(DRIVES)..] {
            let keys = vec![(key.clone(), slot)];
            drive.handle(Request::Purge { epoch: drive.map().epoch, keys }).await;
        }
        assert_eq!(kind_on(&store, first.to, &key).await, None);
        assert_eq!(kind_on(&store, first.from, &key).await, Some(Kind::Moved));

        assert_eq!(open_next_move(&store).await.to, first.to);
        store.repair().settle_key(first.from, &key).await.unwrap();
        assert_eq!(kind_on(&store, first.to, &key).await, None);
    });
}

#[test]
fn a_late_tombstone_does_not_delete_a_key_that_has_returned_to_the_same_slot() {
    let world = TestStore::grown(4);
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        let ((one, key), registers) = (about_to_move(&store, Kind::Data).await, store.registers());
        store.rebalancer().move_logs(&one, drop).await.unwrap();
        let paused = registers.read_key_here(one.from, &key).await.unwrap();

        // Another node ends the forwarding record, the source purges the key, and the key returns.
        let end = || Write::end_forwarding(key.clone(), registers.tombstone(), &paused);
        registers.write_key(one.from, end()).await.unwrap();
        store.repair().settle_key(one.from, &key).await.unwrap();
        let (slot, record) = (paused.slot(), bare_record(&store, Kind::Data));
        let drives = store.test_mailbox().drives.chunks(DRIVES.into()).nth(one.from.0.into());
        for drive in drives.unwrap() {
            let (epoch, key, record) = (drive.map().epoch, key.clone(), record.clone());
            drive.handle(Request::Purge { epoch, keys: vec![(key.clone(), slot.next())] }).await;
            drive.handle(Request::Learn { epoch, key, slot, record, copy: None }).await;
        }
        store.runtime().sleep(Duration::from_secs(60)).await;
        assert_eq!(kind_on(&store, one.from, &key).await, Some(Kind::Data));

        assert_eq!(registers.write_key(one.from, end()).await, Err(Error::Busy));
        assert_eq!(kind_on(&store, one.from, &key).await, Some(Kind::Data));
    });
}

#[test]
fn a_small_object_moves_with_few_drive_requests() {
    let world = TestStore::grown(3);
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create("bucket").await.unwrap();
        for name in (0..1200).map(|number| number.to_string()) {
            basalt_store::testing::minio::put(&store, "bucket", &name, "data".into())
                .await
                .unwrap();
        }
        let one = open_next_move(&store).await;
        store.test_mailbox().requests.take();
        let mut reports = 0;
        let keys = store.rebalancer().move_logs(&one, |_| reports += 1).await.unwrap().ended;
        assert!(reports >= keys, "the status shows every key that has moved");
        let moved = store.rebalancer().rebalance_payloads(one.from, drop).await.unwrap();
        assert!(keys > 100 && moved.ended == keys, "{keys} keys, {moved:?}");

        // Rounds of all drives: three commits of three each, the copied head with its certificate, and the
        // last check. Four reads ask a quorum, and one the payload.
        let expected = usize::from(DRIVES) * (3 * 3 + 2 + 1) + 4 * 2 + 1;
        let requests = store.test_mailbox().requests.take().into_values().sum::<usize>();
        assert!(requests <= (expected + 8) * keys as usize, "{requests} requests for {keys} keys");
    });
}

#[test]
fn a_move_sends_no_probes_to_drives_of_an_earlier_release() {
    let requests = |has_clients: bool, peer_version: u8| {
        let world = TestStore::grown(3);
        let store = world.store.for_records();
        world.simulation.block_on(&world.runtime, async move {
            store.sets().watch_peer_versions(move || Some(peer_version));
            if has_clients {
                store.sets().note_client_request();
            }
            store.test_mailbox().requests.take();
            let job = Job { from: SetIndex(0), to: None, bytes: 0, share_min: 0.0 };
            let _turn = store.rebalancer().admit(job).await;
            store.test_mailbox().requests.take().into_values().sum::<usize>()
        })
    };
    assert!(requests(true, VERSION_PROBES) > requests(false, VERSION_PROBES));
    assert_eq!(requests(true, VERSION_PROBES - 1), requests(false, VERSION_PROBES));
}

#[test]
fn a_rewritten_record_keeps_its_extension() {
    for size in [5, 100_000] {
        let world = TestStore::new(1, WALL_START_MS).upgraded();
        let store = world.store.for_records();
        world.simulation.block_on(&world.runtime, async move {
            let (buckets, objects, key) = (store.buckets(), store.objects(), Bytes::from("key"));
            buckets.create("bucket").await.unwrap();
            buckets
                .set_versioning("bucket", Versioning::Enabled, Default::default())
                .await
                .unwrap();
            let extension = RecordExtension {
                transform: Transform::Encrypted,
                wrapped_key: Bytes::from_static(b"wrapped"),
                protection: ObjectLockState { retention: None, is_held: true },
                pending: PendingFlags::ALL,
                external_id: ExternalVersionId::new(b"01G65Z755AFWAKHE12NY0CQ9FH"),
            };
            let (bucket, (class, metadata, tags, condition)) =
                ("bucket".into(), Default::default());
            let put = Put { bucket, key: key.clone(), size, class, metadata, tags, condition };
            let mut body = BytesSource::new(vec![7; size as usize].into());
            let written = Box::pin(objects.put_extended(put, extension.clone(), &mut body)).await;
            basalt_store::testing::minio::put(&store, "bucket", "key", "newer".into())
                .await
                .unwrap();

            let object =
                objects.object("bucket", &key, written.unwrap().name, false).await.unwrap();
            let (set, key, record) = (SetIndex(0), object.key, object.record);
            let before = store.registers().read_key(set, &key).await.unwrap();
            let rewritten = store.rebalancer().rewritten(set, &key, &record, &before).await;
            assert_eq!(rewritten.unwrap().0.extension, extension);
        });
    }
}
