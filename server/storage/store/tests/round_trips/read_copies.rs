//! Samples that are read repeatedly come from read copies.

use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::level::FeatureLevel;
use basalt_engine::read_copy::ReadCopyState;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_sets::api::{Body, Deletion};
use basalt_store::{Span, Store, Training};
use bytes::Bytes;

use crate::get::{SAMPLE_BYTES, drive_of, put_samples};
use crate::set::{BUCKET, Cost, Set, compare, get, on_new_set, open, put};

/// Downloads each sample once.
async fn epoch(set: &Set, store: &Store, samples: &[Bytes]) -> Vec<Cost> {
    let mut costs = Vec::new();
    for (key, sample) in samples.iter().enumerate() {
        costs.push(set.cost(get(store, &key.to_string(), sample)).await);
    }
    // Drives write copies in the background.
    set.runtime.sleep(Duration::from_millis(200)).await;
    costs
}

/// Runs `test` with a core that expects copies, and four samples that have them.
fn with_copies(test: impl AsyncFnOnce(Set, Store, Vec<Bytes>) + 'static) {
    on_new_set(async |mut set, store| {
        let samples = put_samples(&set, &store, 4).await;
        set.has_read_copies = true;
        set.restart(u64::MAX).await;
        let store = set.store();
        for _ in 0..5 {
            epoch(&set, &store, &samples).await;
        }
        assert_eq!(set.cost(get(&store, "1", &samples[1])).await.drive_reads, 1);
        test(set, store, samples).await;
    });
}

async fn mark(set: &Set, data_shards: Option<u8>) {
    let store = set.store();
    store.sets().learn_stored_level(FeatureLevel::TrainingData);
    store.buckets().set_training(BUCKET, Some(Training { data_shards })).await.expect("marked");
}

fn hits(store: &Store) -> u64 {
    store.payload_io().windows().from_read_copies
}

#[test]
fn a_sample_takes_one_drive_read_from_the_third_pass_over_the_data_on() {
    on_new_set(async |mut set, store| {
        let samples = put_samples(&set, &store, 40).await;
        set.has_read_copies = true;
        set.restart(u64::MAX).await;
        let store = set.store();
        let first = epoch(&set, &store, &samples).await;
        assert!(first[1..].iter().all(|cost| cost.requests("DigestWithShard") == 12), "{first:?}");
        assert!(first.iter().all(|cost| cost.requests("OfferReadCopy") == 0), "{first:?}");
        assert!(first[6..].iter().all(|cost| cost.round_trips == 1), "{first:?}");
        assert_eq!(set.read_copy_bytes(), 0);
        epoch(&set, &store, &samples).await;
        // The core's first download taught it the bucket's sizes, and the next three that there are copies.
        let third = epoch(&set, &store, &samples).await;
        let fourth = epoch(&set, &store, &samples).await;
        for cost in third[3..].iter().chain(&fourth) {
            assert_eq!((cost.drive_reads, cost.round_trips), (1, 1), "{cost:?}");
        }
        assert_eq!(fourth.iter().map(Cost::all_requests).min(), Some(9));
    });
}

#[test]
fn a_sample_of_training_data_takes_one_drive_read_after_a_restart_and_four_without_a_copy() {
    for (data_shards, has_copies, reads) in
        [(None, true, 1), (Some(4), true, 1), (Some(4), false, 4)]
    {
        on_new_set(async move |mut set, _| {
            set.has_read_copies = has_copies;
            let store = set.store();
            mark(&set, data_shards).await;
            let samples = put_samples(&set, &store, 40).await;
            set.runtime.sleep(Duration::from_millis(200)).await;
            set.restart(u64::MAX).await;
            // The first GETs also read the bucket and pages of the index.
            let first = epoch(&set, &set.store(), &samples).await;
            let mut later =
                Vec::from_iter(first[10..].iter().map(|it| (it.drive_reads, it.round_trips)));
            later.sort_unstable();
            assert_eq!(later[later.len() * 9 / 10], (reads, 1), "{first:?}");
        });
    }
}

#[test]
fn a_drive_with_slower_writes_than_the_others_still_gets_its_copies_of_training_data() {
    on_new_set(async |mut set, _| {
        set.has_read_copies = true;
        let (store, runtime) = (set.store(), set.runtime.clone());
        mark(&set, None).await;
        let slower = drive_of(&store, 0);
        set.inject(async move |index, drive, request| {
            if index == slower && matches!(request, Request::Accept { .. } | Request::Digest { .. })
            {
                runtime.sleep(Duration::from_millis(30)).await;
            }
            drive.handle(request).await
        });
        let sample = put_samples(&set, &store, 40).await.swap_remove(1);
        assert!(store.sets().drive_states(SetIndex(0)).lagging.contains(slower));
        assert_eq!(set.cost(put(&store, "1", &sample)).await.requests("OfferReadCopy"), 1);
    });
}

#[test]
fn samples_of_training_data_come_from_copies_between_reads_of_tiny_labels() {
    on_new_set(async |mut set, _| {
        set.has_read_copies = true;
        let (store, label) = (set.store(), set.random_body(300));
        mark(&set, None).await;
        let samples = put_samples(&set, &store, 10).await;
        put(&store, "label", &label).await;
        set.runtime.sleep(Duration::from_millis(200)).await;
        for (key, sample) in samples.iter().enumerate() {
            get(&store, "label", &label).await;
            get(&store, &key.to_string(), sample).await;
        }
        assert_eq!(hits(&store), 10);
    });
}

#[test]
fn an_overwrite_of_training_data_replaces_its_copy() {
    with_copies(async |set, store, _| {
        mark(&set, None).await;
        let newer = set.random_body(SAMPLE_BYTES + 1);
        assert_eq!(set.cost(put(&store, "1", &newer)).await.requests("OfferReadCopy"), 1);
        assert_eq!(set.cost(get(&store, "1", &newer)).await.drive_reads, 1);
    });
}

#[test]
fn the_setting_turns_copies_off() {
    with_copies(async |set, store, samples| {
        store.payload_io().enable_read_copies(false);
        for cost in epoch(&set, &store, &samples).await {
            assert_eq!((cost.requests("ReadCopy"), cost.drive_reads), (0, 12));
        }
    });
}

#[test]
fn objects_that_are_too_long_for_a_copy_soon_take_one_round_trip_again() {
    with_copies(async |set, store, _| {
        let long = set.random_body(600 << 10);
        put(&store, "long", &long).await;
        let mut round_trips = Vec::new();
        for _ in 0..6 {
            round_trips.push(set.cost(get(&store, "long", &long)).await.round_trips);
        }
        assert_eq!((round_trips[0], round_trips[5]), (2, 1));
    });
}

#[test]
fn a_range_is_served_from_a_copy() {
    with_copies(async |set, store, samples| {
        let range = async {
            compare(open(&store, "1", 5..100_000).await, &samples[1][5..100_000]).await;
        };
        assert_eq!(set.cost(range).await.drive_reads, 1);
    });
}

#[test]
fn the_copy_on_a_drive_that_missed_an_overwrite_or_a_delete_is_not_used() {
    with_copies(async |set, store, _| {
        let outdated = drive_of(&store, 0);
        set.inject(async move |index, drive, request| {
            match index == outdated && !matches!(request, Request::ReadCopy { .. }) {
                true => Reply::Failed(Error::Unavailable { reason: "offline" }),
                false => drive.handle(request).await,
            }
        });
        // Another core writes, so that this one still takes the drive for healthy.
        let (writer, newer) = (set.store(), set.random_body(SAMPLE_BYTES));
        put(&writer, "1", &newer).await;
        let hits_before = hits(&store);
        let cost = set.cost(get(&store, "1", &newer)).await;
        assert_eq!((cost.requests("ReadCopy"), hits(&store)), (1, hits_before), "{cost:?}");

        let (objects, key) = (store.objects(), Bytes::from("1"));
        writer.objects().delete(BUCKET, &Deletion::of(key.clone())).await.expect("deleted");
        let found = objects.download(BUCKET, &key, None, |_| Some(Span { start: 0, end: 1 })).await;
        assert!(matches!(found, Err(basalt_store::Error::NoSuchKey)));
    });
}

#[test]
fn a_corrupt_copy_is_replaced_from_the_shards() {
    with_copies(async |set, store, samples| {
        set.inject(async |_, drive, request| {
            let mut reply = drive.handle(request).await;
            if let Reply::ReadCopy(ReadCopyState::Attached(copy)) = &mut reply {
                let mut bytes = copy.bytes.to_vec();
                bytes[100_000] ^= 1;
                copy.bytes = bytes.into();
            }
            reply
        });
        let cost = set.cost(get(&store, "1", &samples[1])).await;
        let requests = ["ReadSmall", "OfferReadCopy", "DoubtShard"].map(|it| cost.requests(it));
        assert_eq!(requests, [12, 1, 0]);
        set.end_faults();
        set.runtime.sleep(Duration::from_millis(200)).await;
        assert_eq!(set.cost(get(&store, "1", &samples[1])).await.drive_reads, 1);
    });
}

#[test]
fn a_hung_drive_with_the_copy_does_not_stop_a_get() {
    with_copies(async |set, store, samples| {
        let hung = drive_of(&store, 0);
        set.inject(async move |index, drive, request| match index == hung {
            true => std::future::pending().await,
            false => drive.handle(request).await,
        });
        let mut requests = Vec::new();
        for _ in 0..5 {
            requests.push(set.cost(get(&store, "1", &samples[1])).await.requests("ReadCopy"));
        }
        assert_eq!((requests[0], requests[4]), (1, 0));
    });
}

#[test]
fn a_copy_holds_read_memory_until_a_slow_client_gives_it_back() {
    with_copies(async |set, store, _| {
        let long = set.random_body(400 << 10);
        put(&store, "long", &long).await;
        for _ in 0..8 {
            set.cost(get(&store, "long", &long)).await;
        }
        let (hits_before, mut body) = (hits(&store), open(&store, "long", 0..long.len()).await);
        let first = body.next().await.expect("readable").expect("bytes");
        assert_eq!(hits(&store), hits_before + 1);
        assert!(store.admitted_bytes() >= long.len() as u64);
        assert!(body.release().await);
        assert_eq!(store.admitted_bytes(), 0);
        compare(body, &long[first.len()..]).await;
    });
}
