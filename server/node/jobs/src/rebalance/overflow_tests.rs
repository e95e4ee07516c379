//! Writes to two pools of one erasure set each, whose first is full.

use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockCount, SetIndex};
use basalt_store::testing::{free_orphans, settle_all};
use basalt_store::{BytesSource, Deletion, Error, NewUpload, Put, Store, VersionName};
use bytes::Bytes;

use super::decommission_tests::{
    BUCKET, begin_upload, complete, get, keys_on, put, request, run, switch_off,
};
use crate::Jobs;

const LENGTH: BlockCount = BlockCount(1 << 15);
const SECOND_SET: SetIndex = SetIndex(1);
const MINUTE: Duration = Duration::from_secs(60);

type Version = (Bytes, Option<VersionName>);

/// Fills the first set until it refuses a write, while the second is offline.
async fn fill(store: &Store) -> Vec<Version> {
    let (key, mut written) = (keys_on(store, 0).nth(100).unwrap(), Vec::new());
    store.sets().learn_supported_level(FeatureLevel::NEWEST);
    put(store, &key, Bytes::new()).await;
    switch_off(store, 1);
    for size in [4 << 20, 140_000] {
        loop {
            let mut body = BytesSource::new(vec![1; size].into());
            match Box::pin(store.objects().put(request(&key, size), &mut body)).await {
                Ok(version) => written.push((key.clone(), version.name)),
                Err(Error::Full { .. }) => break,
                Err(error) => panic!("{error}"),
            }
        }
    }
    store.test_mailbox().off.borrow_mut().clear();
    store.runtime().sleep(MINUTE).await;
    written
}

async fn delete(store: &Store, (key, version): &Version) {
    let deletion = Deletion { version: *version, ..Deletion::of(key.clone()) };
    store.objects().delete(BUCKET, &deletion).await.unwrap();
}

async fn make_room(store: &Store, filling: &[Version]) {
    for version in filling {
        delete(store, version).await;
    }
    settle_all(&store.for_records()).await;
    free_orphans(&store.for_records()).await;
}

/// Makes a pass once the records are old enough. Returns how many it found, and how many it ended.
async fn pass(operator: &Store) -> (u64, u64) {
    operator.runtime().sleep(2 * MINUTE).await;
    let rebalancer = operator.for_records().rebalancer();
    let done = rebalancer.end_overflow(SECOND_SET, &drop).await.unwrap();
    (done.records, done.ended)
}

fn new_upload() -> NewUpload {
    let (class, metadata, tags, checksum, protection, original) = Default::default();
    NewUpload { class, metadata, tags, checksum, protection, original }
}

#[test]
fn writes_to_a_full_pool_overflow_and_move_back_when_it_has_space() {
    run(1, 2, LENGTH, async |operator, client| {
        let filling = fill(&client).await;
        let keys: Vec<_> = keys_on(&client, 0).take(2).collect();
        let mut versions = Vec::new();
        for size in [0, 100, 20_000, 3 << 20, 3 << 20] {
            let body = Bytes::from(vec![size as u8; size]);
            versions.push((&keys[0], put(&client, &keys[0], body.clone()).await, body));
        }
        let upload = begin_upload(&client, &keys[1], 3, new_upload()).await;
        assert_eq!(pass(&operator).await, (6, 0), "the first pool has no room");
        let (version, body) = complete(&client, &upload).await;
        versions.push((&keys[1], version, body));

        let (key, version, _) = versions.remove(3);
        delete(&client, &(key.clone(), version)).await;
        assert_eq!(pass(&operator).await, (6, 1), "a deleted version needs no room");

        make_room(&client, &filling).await;
        assert_eq!(pass(&operator).await, (5, 5));
        assert_eq!(pass(&operator).await, (0, 0));
        switch_off(&client, 1);
        for (key, version, body) in versions {
            assert!(get(&client, key, version).await == body, "{key:?} of {} bytes", body.len());
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_full_set_takes_a_limited_number_of_records_and_still_deletes() {
    run(3, 2, LENGTH, async |_, client| {
        let filling = fill(&client).await;
        let mut written = 0;
        for key in keys_on(&client, 0).take(20_000) {
            let metadata = vec![("x-amz-meta-note".to_owned(), "a".repeat(1_900))];
            let request = Put { metadata, ..request(&key, 9_000) };
            let mut body = BytesSource::new(vec![1; 9_000].into());
            match Box::pin(client.objects().put(request, &mut body)).await {
                Ok(_) => written += 1,
                Err(Error::Full { .. } | Error::Unknown { is_full: true, .. }) => break,
                Err(error) => panic!("{error}"),
            }
        }
        assert!((10..20_000).contains(&written), "{written} records");
        make_room(&client, &filling).await;
    });
}

#[test]
#[ignore = "slow"]
fn a_decommission_waits_for_the_data_that_overflowed_to_its_pool() {
    run(2, 2, LENGTH, async |operator, client| {
        let filling = fill(&client).await;
        let keys: Vec<_> = keys_on(&client, 0).take(2).collect();
        let body = Bytes::from(vec![7; 300_000]);
        let version = put(&client, &keys[0], body.clone()).await;
        let upload = begin_upload(&client, &keys[1], 2, new_upload()).await;
        make_room(&client, &filling).await;
        operator.runtime().sleep(2 * MINUTE).await;

        let rebalancer = operator.for_records().rebalancer();
        rebalancer.start_decommission(1..2).await.unwrap();
        let seen = loop {
            rebalancer.begin_move_from(SECOND_SET).await.unwrap();
            let seen = operator.registers().current_assignment().await.unwrap();
            match seen.moves().first() {
                Some(one) if one.is_open => drop(rebalancer.move_logs(one, drop).await.unwrap()),
                Some(one) => rebalancer.open_move(&seen, one).await.unwrap(),
                None if seen.surplus(SECOND_SET) == 0 => break seen,
                None => {}
            }
        };
        assert!(!rebalancer.note_drained(&seen, SECOND_SET).await.unwrap());
        assert_eq!(pass(&operator).await, (3, 3));
        assert!(rebalancer.note_drained(&seen, SECOND_SET).await.unwrap());
        assert!(rebalancer.finish_decommission().await.unwrap());

        switch_off(&client, 1);
        assert!(get(&client, &keys[0], version).await == body);
        let (version, body) = complete(&client, &upload).await;
        assert!(get(&client, &keys[1], version).await == body);
    });
}
