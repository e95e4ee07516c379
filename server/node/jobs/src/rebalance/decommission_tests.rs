//! Decommissions pools of one set each, and then switches their drives off.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::record::{ObjectLockState, PAYLOADS_INLINE_MAX};
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockCount, DriveIndex, SetIndex};
use basalt_sets::error::SourceError;
use basalt_store::testing::{DRIVES, TestStore};
use basalt_store::{
    Body, BodyDigests, BytesSource, Checksum, CompletionClaims, Condition, CustomerKey, Deletion,
    Error, ListVersions, NewUpload, ObjectInfo, PartName, PendingRemoval, Put, RequestedEncryption,
    Source, Span, Store, VersionName, Versioning,
};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use crate::{Jobs, MoveStart, PoolError};

pub(super) const BUCKET: &str = "bucket";
pub(crate) const LENGTH: BlockCount = BlockCount(1 << 18);

/// Does what the workers do.
pub(crate) async fn decommission(store: &Store, set: u16) {
    let (rebalancer, from) = (store.for_records().rebalancer(), SetIndex(set));
    rebalancer.start_decommission(set..set + 1).await.unwrap();
    for _ in 0..100 {
        let seen = store.registers().current_assignment().await.unwrap();
        match seen.moves().first() {
            Some(one) if one.is_open => drop(rebalancer.move_logs(one, drop).await.unwrap()),
            Some(one) => rebalancer.open_move(&seen, one).await.unwrap(),
            None => {
                let left = rebalancer.rebalance_payloads(from, drop).await.unwrap().seals;
                if rebalancer.begin_move_from(from).await.unwrap() == MoveStart::NothingLeft
                    && left == 0
                {
                    assert!(rebalancer.note_drained(&seen, from).await.unwrap());
                    return assert!(rebalancer.finish_decommission().await.unwrap());
                }
            }
        }
        store.runtime().sleep(Duration::from_millis(50)).await;
    }
    panic!("the pool does not become empty");
}

pub(crate) fn switch_off(store: &Store, set: u16) {
    store
        .test_mailbox()
        .off
        .borrow_mut()
        .extend((0..DRIVES).map(|drive| DriveIndex(set as u8 * DRIVES + drive)));
}

/// `story` gets an operator's core and a client's, with a versioned bucket.
pub(super) fn run(
    seed: u64,
    pools: u8,
    length: BlockCount,
    story: impl AsyncFnOnce(Store, Store) + 'static,
) {
    let world = TestStore::with_pools(seed, pools, length);
    world.mailbox.way.set(Duration::from_millis(4));
    let (operator, client) = (world.store.clone(), world.other_core());
    world.simulation.block_on(&world.runtime, async move {
        client.buckets().create(BUCKET).await.unwrap();
        client
            .buckets()
            .set_versioning(BUCKET, Versioning::Enabled, Default::default())
            .await
            .unwrap();
        Box::pin(story(operator, client)).await;
    });
}

fn body(number: usize) -> Bytes {
    vec![number as u8; [0, 100, 150_000][number % 3]].into()
}

pub(super) fn request(key: &Bytes, size: usize) -> Put {
    let (class, metadata, tags, condition) = Default::default();
    Put {
        bucket: BUCKET.to_owned(),
        key: key.clone(),
        size: size as u64,
        class,
        metadata,
        tags,
        condition,
    }
}

pub(super) async fn put(store: &Store, key: &Bytes, body: Bytes) -> Option<VersionName> {
    Box::pin(store.objects().put(request(key, body.len()), &mut BytesSource::new(body)))
        .await
        .unwrap()
        .name
}

pub(super) async fn get(store: &Store, key: &Bytes, version: Option<VersionName>) -> Vec<u8> {
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    let (mut body, mut bytes) =
        (store.objects().get(BUCKET, key, version, whole).await.unwrap().1.unwrap(), Vec::new());
    while let Some(piece) = body.next().await.unwrap() {
        bytes.extend_from_slice(&piece);
    }
    bytes
}

pub(super) type OpenUpload = (Bytes, String, Vec<PartName>);

pub(super) async fn begin_upload(
    store: &Store,
    key: &Bytes,
    parts: usize,
    new: NewUpload,
) -> OpenUpload {
    let (uploads, mut names) = (store.uploads(), Vec::new());
    let id = uploads.create(BUCKET, key, new).await.unwrap();
    for number in 1..=parts as u32 {
        let mut part = BytesSource::new(vec![number as u8; 20_000].into());
        let written =
            Box::pin(uploads.put_part(BUCKET, key, &id, number, 20_000, &mut part)).await.unwrap();
        names.push(PartName { number, etag: written.etag.to_string(), checksums: Vec::new() });
    }
    (key.clone(), id, names)
}

/// Returns the version, and the bytes that it should have.
pub(super) async fn complete(
    store: &Store,
    (key, id, parts): &OpenUpload,
) -> (Option<VersionName>, Bytes) {
    let written = store
        .uploads()
        .complete(BUCKET, key, id, parts, Condition::None, &CompletionClaims::default())
        .await;
    (
        written.unwrap().name,
        parts
            .iter()
            .map(|part| vec![part.number as u8; 20_000])
            .collect::<Vec<_>>()
            .concat()
            .into(),
    )
}

async fn version_count(store: &Store, prefix: &str) -> usize {
    let list = ListVersions {
        bucket: BUCKET.to_owned(),
        prefix: prefix.to_owned().into(),
        delimiter: None,
        after: None,
        limit: 10_000,
    };
    store.lister().list_versions(list).await.unwrap().entries.len()
}

pub(super) fn keys_on(store: &Store, set: u16) -> impl Iterator<Item = Bytes> {
    (0..)
        .map(|number: u32| Bytes::from(number.to_string()))
        .filter(move |key| store.registers().place(BUCKET, key).set.0 == set)
}

#[test]
#[ignore = "slow"]
fn versions_uploads_and_tasks_outlive_two_pools() {
    for order in [[0, 1], [2, 1], [1, 0]] {
        run(1, 3, LENGTH, async move |operator, client| {
            let (set, bucket) = (SetIndex(order[0]), client.buckets().get(BUCKET).await.unwrap());
            let keys: Vec<_> = keys_on(&client, set.0).take(3).collect();
            let encrypting =
                client.with_encryption(Some(RequestedEncryption::Customer(CustomerKey([7; 32]))));
            let (mut versions, mut uploads) = (Vec::new(), Vec::new());
            for (key, store) in keys.iter().zip([&client, &encrypting, &client]) {
                for number in 0..3 {
                    versions.push((
                        store,
                        key,
                        (put(store, key, body(number)).await, body(number)),
                    ));
                }
                store.objects().delete(BUCKET, &Deletion::of(key.clone())).await.unwrap();
                for parts in [2, PAYLOADS_INLINE_MAX + 1] {
                    let held = NewUpload {
                        protection: ObjectLockState { retention: None, is_held: true },
                        ..NewUpload::default()
                    };
                    versions.push((
                        store,
                        key,
                        complete(store, &begin_upload(store, key, parts, held).await).await,
                    ));
                }
                uploads.push((store, begin_upload(store, key, 3, NewUpload::default()).await));
            }
            let removal = PendingRemoval {
                key: "gone".to_owned(),
                name: "null".to_owned(),
                alias: String::new(),
                pending: serde_json::from_str("[1]").unwrap(),
                asked_ms: 0,
                state: Default::default(),
                is_repeated: false,
            };
            client
                .replication()
                .note_removal(&bucket, (set, "replication-removal/1"), &removal)
                .await
                .unwrap();
            client.replication().add_received(BUCKET, &keys[0], (3, 500)).await.unwrap();
            client.event_queue().add(set, "hook", &["early".into()]).await.unwrap();
            let value = client.values().get_for_update("test/long").await.unwrap();
            client.values().update(value, Some(body(2))).await.unwrap();

            for set in order {
                decommission(&operator, set).await;
            }
            // This core has noticed nothing yet.
            client.event_queue().add(set, "hook", &["late".into()]).await.unwrap();
            order.into_iter().for_each(|set| switch_off(&client, set));

            assert_eq!(version_count(&client, "").await, versions.len() + keys.len());
            for (store, key, (version, bytes)) in versions {
                assert!(get(store, key, version).await == bytes);
            }
            assert!(
                client.objects().head(BUCKET, &keys[0], None).await.unwrap().protection.is_held
            );
            for (store, upload) in uploads {
                let (version, bytes) = complete(store, &upload).await;
                assert!(get(store, &upload.0, version).await == bytes);
            }
            let last = client.sets().indexes().next().unwrap();
            assert_eq!(
                client
                    .replication_queue()
                    .pending_removal(&bucket, (last, "replication-removal/1"))
                    .await,
                Ok(Some(removal))
            );
            assert_eq!(client.sets().pending_of_drives(last, None).await.0.len(), 1);
            assert_eq!(client.replication().received(&bucket).await, (3, 500));
            let mut events = client.event_queue().scan(last, "hook");
            for expected in ["early", "late"] {
                let batch = events.next_batch().await.unwrap().unwrap();
                assert_eq!(client.event_queue().read(batch).await.unwrap().documents, [expected]);
            }
            assert_eq!(client.values().get("test/long").await, Ok(Some(body(2))));
            client.buckets().create("later").await.unwrap();
            assert_eq!(
                operator.rebalancer().start_decommission(last.0..last.0 + 1).await,
                Err(PoolError::LastPool)
            );
        });
    }
}

#[test]
#[ignore = "slow"]
fn no_request_fails_and_no_write_is_repeated() {
    for seed in 0..4 {
        run(seed, 2, LENGTH, async move |operator, client| {
            let (set, is_over) = (seed as u16 % 2, Cell::new(false));
            let work = async |worker: usize| {
                let mut versions = Vec::new();
                for number in (0..40).take_while(|_| !is_over.get()) {
                    let key = Bytes::from(format!("{worker}/{}", number / 2));
                    let (version, bytes) = match worker % 4 {
                        0 => {
                            complete(
                                &client,
                                &begin_upload(&client, &key, 2, NewUpload::default()).await,
                            )
                            .await
                        }
                        _ => (put(&client, &key, body(worker)).await, body(worker)),
                    };
                    versions.push((key, version, bytes));
                    if worker < 3 {
                        assert_eq!(
                            version_count(&client, &format!("{worker}/")).await,
                            versions.len()
                        );
                    }
                }
                versions
            };
            let create_buckets = async {
                for number in (0..).take_while(|_| !is_over.get()) {
                    client.buckets().create(&format!("bucket-{number}")).await.unwrap();
                    operator.buckets().get(&format!("bucket-{number}")).await.unwrap();
                }
            };
            let operate = async {
                decommission(&operator, set).await;
                is_over.set(true);
            };
            let versions = join(
                join_all((0..12).map(|worker| Box::pin(work(worker)))),
                join(operate, create_buckets),
            )
            .await
            .0
            .concat();
            switch_off(&client, set);
            assert_eq!(version_count(&client, "").await, versions.len());
            for (key, version, bytes) in versions {
                assert!(get(&client, &key, version).await == bytes);
            }
        });
    }
}

/// A body that begins only after a whole decommission.
struct Late(Store, BytesSource);

impl Source for Late {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        while self.0.sets().removed().is_empty() {
            self.0.runtime().sleep(Duration::from_millis(100)).await;
        }
        self.1.next().await
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        self.1.finish(sums)
    }
}

#[test]
fn a_slow_put_survives_the_decommission_of_its_keys_pool() {
    run(1, 2, LENGTH, async |operator, client| {
        let key = keys_on(&client, 0).next().unwrap();
        let (objects, mut late) =
            (client.objects(), Late(operator.clone(), BytesSource::new(body(2))));
        join(
            Box::pin(objects.put(request(&key, body(2).len()), &mut late)),
            decommission(&operator, 0),
        )
        .await
        .0
        .unwrap();
        switch_off(&client, 0);
        assert!(get(&client, &key, None).await == body(2));
    });
}

#[test]
fn a_decommission_is_refused_with_old_nodes_or_without_space() {
    run(1, 2, BlockCount(1 << 15), async |operator, client| {
        let refused = client.rebalancer().start_decommission(0..1).await;
        assert!(matches!(refused, Err(PoolError::Store(Error::NotUpgraded { .. }))));
        let free = operator.rebalancer().space(SetIndex(1)).await.unwrap().free;
        for set in 0..2 {
            for key in keys_on(&client, set).take(11) {
                put(&client, &key, vec![1; free as usize / 20].into()).await;
            }
        }
        let refused = operator.rebalancer().start_decommission(0..1).await;
        assert!(matches!(refused, Err(PoolError::NoSpace { set: SetIndex(1), .. })), "{refused:?}");
        assert_eq!(
            operator.rebalancer().cancel_decommission(SetIndex(0)).await,
            Err(PoolError::NotStarted)
        );
    });
}

#[test]
fn every_core_places_keys_by_capacity() {
    run(1, 2, LENGTH, async |operator, client| {
        assert_eq!(version_count(&client, "").await, 0);
        let keys: Vec<_> = keys_on(&client, 0).take(8).collect();
        for capacities in [[1 << 30, 7 << 30], [1, 1]] {
            operator.rebalancer().assign_by_capacity(&capacities).await.unwrap();
        }
        for key in keys {
            put(&client, &key, body(1)).await;
            assert!(get(&operator, &key, None).await == body(1));
        }
        assert_eq!(client.registers().assignment_cache().known().counts(), [2048, 14_336]);
    });
}

#[test]
fn a_core_that_starts_after_the_removal_queues_events() {
    let world = TestStore::with_pools(1, 2, LENGTH);
    let operator = world.store.clone();
    world.simulation.block_on(&world.runtime, async move { decommission(&operator, 0).await });
    let (queue, sets) =
        (world.other_core().event_queue(), Vec::from_iter(world.store.sets().indexes()));
    world.simulation.block_on(&world.runtime, async move {
        queue.add(SetIndex(1), "hook", &["event".into()]).await.unwrap();
        let mut found = Vec::new();
        for set in sets {
            found.extend(queue.scan(set, "hook").next_batch().await.unwrap());
        }
        assert_eq!(queue.read(found.remove(0)).await.unwrap().documents, ["event"]);
    });
}

#[test]
fn an_empty_destination_catches_up_with_an_old_source_without_waiting() {
    let world = TestStore::grown(1);
    let store = world.store.for_records();
    world.simulation.block_on(&world.runtime, async move {
        let (from, rebalancer) = (SetIndex(0), store.rebalancer());
        store.sets().learn_supported_level(basalt_engine::level::FeatureLevel::NEWEST);
        for _ in 0..20 {
            store.purger().advance_generation(from, store.sets().epoch(from)).await.unwrap();
        }
        rebalancer.start_decommission(0..2).await.unwrap();
        for _ in 0..20 {
            assert_eq!(rebalancer.begin_move_from(from).await, Ok(MoveStart::CatchingUp));
        }
        assert_eq!(rebalancer.begin_move_from(from).await, Ok(MoveStart::Begun));
    });
}
