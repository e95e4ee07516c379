//! Small shards come with the digests.

use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockIndex, DriveIndex};
use basalt_sets::api::Body;
use basalt_store::Store;
use bytes::Bytes;
use futures_util::FutureExt;

use crate::set::{BUCKET, Cost, KIB, Set, compare, get, on_new_set, open, put};

pub(crate) const SAMPLE_BYTES: u64 = 110 * KIB;

/// Stores samples under the keys 0, 1 and so on.
pub(crate) async fn put_samples(set: &Set, store: &Store, count: usize) -> Vec<Bytes> {
    let samples: Vec<Bytes> = (0..count).map(|_| set.random_body(SAMPLE_BYTES)).collect();
    for (key, sample) in samples.iter().enumerate() {
        put(store, &key.to_string(), sample).await;
    }
    samples
}

/// A new core that has downloaded the first of the `samples`, and so expects another.
async fn expecting(set: &Set, samples: &[Bytes]) -> Store {
    let store = set.store();
    get(&store, "0", &samples[0]).await;
    store
}

/// The drive with data shard `shard` of key 1.
pub(crate) fn drive_of(store: &Store, shard: u8) -> DriveIndex {
    DriveIndex((store.registers().place(BUCKET, b"1").first_drive.0 + shard) % 16)
}

fn counts(cost: &Cost) -> (u32, usize, u64) {
    (cost.round_trips, cost.all_requests(), cost.drive_reads)
}

#[test]
fn a_first_get_of_a_sample_takes_one_round_trip_and_a_head_requests_no_shards() {
    on_new_set(async |mut set, store| {
        let samples = put_samples(&set, &store, 12).await;
        set.restart(u64::MAX).await;
        let store = set.store();
        // These load the index pages of all drives.
        for (key, sample) in samples.iter().enumerate().take(6) {
            get(&store, &key.to_string(), sample).await;
        }
        let mut costs = Vec::new();
        for (key, sample) in samples.iter().enumerate().skip(6) {
            let key = key.to_string();
            let head = async {
                store.objects().head(BUCKET, &key.clone().into(), None).await.expect("found");
            };
            let cost = set.cost(head).await;
            assert_eq!((cost.requests("DigestWithShard"), cost.drive_reads), (0, 0));
            let cost = set.cost(get(&store, &key, sample)).await;
            assert_eq!((cost.round_trips, cost.requests("DigestWithShard")), (1, 12), "{cost:?}");
            costs.push(counts(&cost));
        }
        // Some requests also renew the cached bucket.
        assert_eq!(costs.iter().min(), Some(&(1, 12, 12)));
    });
}

#[test]
fn a_wrong_guess_about_the_size_costs_no_round_trip_and_no_drive_read() {
    on_new_set(async |mut set, store| {
        let samples = put_samples(&set, &store, 1).await;
        let others = [4 * KIB, 700 * KIB, 1024 * KIB].map(|bytes| set.random_body(bytes));
        for other in &others {
            put(&store, &other.len().to_string(), other).await;
        }
        set.restart(u64::MAX).await;
        for (other, expected) in others.iter().zip([(1, 1), (2, 12), (2, 12)]) {
            let key = other.len().to_string();
            get(&set.store(), &key, other).await;
            let store = expecting(&set, &samples).await;
            let cost = set.cost(get(&store, &key, other)).await;
            assert_eq!(cost.requests("DigestWithShard"), 12);
            assert_eq!((cost.round_trips, cost.drive_reads), expected, "{key} bytes: {cost:?}");
        }
    });
}

#[test]
fn a_range_read_uses_the_early_shards_and_stops_further_early_requests() {
    on_new_set(async |set, store| {
        let samples = put_samples(&set, &store, 2).await;
        let store = expecting(&set, &samples).await;
        for expected in [(1, 12, 0), (2, 0, 1)] {
            let range = async {
                compare(open(&store, "1", 50_000..50_008).await, &samples[1][50_000..50_008]).await;
            };
            let cost = set.cost(range).await;
            let requests = ["DigestWithShard", "ReadSmall"].map(|kind| cost.requests(kind));
            assert_eq!((cost.round_trips, requests[0], requests[1]), expected, "{cost:?}");
        }
    });
}

#[test]
fn guessing_adds_no_read_of_an_index_that_is_not_cached() {
    on_new_set(async |mut set, store| {
        let samples = put_samples(&set, &store, 2).await;
        // Without memory, the second checkpoint moves the recent rows to pages.
        for _ in 0..2 {
            set.restart(0).await;
        }
        let mut costs = Vec::new();
        for guesses in [false, true] {
            let store = set.store();
            // These cache the bucket.
            for _ in 0..2 {
                store.objects().head(BUCKET, &"0".into(), None).await.expect("found");
            }
            if guesses {
                store.objects().always_guess_shards(64 << 10);
            }
            costs.push(set.cost(get(&store, "1", &samples[1])).await);
        }
        let [plain, guessed] = &costs[..] else { unreachable!() };
        assert_eq!((plain.requests("ReadSmall"), guessed.requests("ReadSmall")), (12, 4));
        assert!(plain.drive_reads > 12 && guessed.drive_reads <= plain.drive_reads, "{costs:?}");
    });
}

#[test]
fn shards_of_a_superseded_version_are_discarded() {
    // The outdated drives reply before the others, or after the lookup has ended.
    for delay in [Duration::ZERO, Duration::from_micros(500)] {
        on_new_set(async move |set, store| {
            let samples = put_samples(&set, &store, 2).await;
            let outdated = [0, 9].map(|shard| drive_of(&store, shard));
            set.inject(async move |index, drive, request| {
                let is_write = !matches!(request, Request::Digest { .. });
                match is_write && outdated.contains(&index) {
                    true => Reply::Failed(Error::Unavailable { reason: "offline" }),
                    false => drive.handle(request).await,
                }
            });
            let newer = set.random_body(SAMPLE_BYTES);
            put(&store, "1", &newer).await;
            let runtime = set.runtime.clone();
            set.inject(async move |index, drive, request| {
                let is_late = outdated.contains(&index) != delay.is_zero();
                runtime.sleep(Duration::from_micros(500) * is_late.into()).await;
                drive.handle(request).await
            });
            let store = expecting(&set, &samples).await;
            let cost = set.cost(get(&store, "1", &newer)).await;
            assert_eq!((cost.requests("DigestWithShard"), cost.requests("DoubtShard")), (12, 0));
        });
    }
}

#[test]
fn a_corrupt_shard_is_reported_and_reconstructed() {
    on_new_set(async |set, store| {
        let samples = put_samples(&set, &store, 2).await;
        for shard in 0..12 {
            let (store, corrupt) = (expecting(&set, &samples).await, drive_of(&store, shard));
            set.inject(async move |index, drive, request| {
                // Only the reply is corrupt, so the drive must keep its shard.
                if matches!(request, Request::DoubtShard { .. }) {
                    assert_eq!(index, corrupt);
                    return Reply::Done;
                }
                let mut reply = drive.handle(request).await;
                if let Reply::Digest(digest) = &mut reply
                    && let Some(shard) = digest.copy.as_mut().filter(|_| index == corrupt)
                {
                    shard.bytes = shard.bytes.iter().map(|byte| !byte).collect();
                }
                reply
            });
            let cost = set.cost(get(&store, "1", &samples[1])).await;
            assert_eq!((cost.requests("DoubtShard"), cost.requests("ReadSmall")), (1, 1));
            set.end_faults();
        }
    });
}

#[test]
fn the_shards_of_up_to_four_hung_drives_are_reconstructed() {
    on_new_set(async |set, store| {
        let samples = put_samples(&set, &store, 2).await;
        for shards in [&[0][..], &[11], &[0, 1, 2, 3], &[2, 8, 12, 15]] {
            let store = expecting(&set, &samples).await;
            let hung = Vec::from_iter(shards.iter().map(|shard| drive_of(&store, *shard)));
            set.inject(async move |index, drive, request| match hung.contains(&index) {
                true => std::future::pending().await,
                false => drive.handle(request).await,
            });
            let cost = set.cost(get(&store, "1", &samples[1])).await;
            assert_eq!(cost.requests("DigestWithShard"), 12);
            assert!(cost.requests("ReadSmall") <= 4, "the other shards were read again: {cost:?}");
            set.end_faults();
        }
    });
}

/// A damaged drive gives no digests, but may have shards that the read needs.
#[test]
fn a_drive_that_fails_its_digest_is_still_asked_for_its_shard() {
    on_new_set(async |set, store| {
        let samples = put_samples(&set, &store, 2).await;
        let (store, damaged) = (expecting(&set, &samples).await, drive_of(&store, 3));
        let runtime = set.runtime.clone();
        set.inject(async move |index, drive, request| {
            if index == damaged && matches!(request, Request::DigestWithShard { .. }) {
                runtime.sleep(Duration::from_micros(500)).await;
                return Reply::Failed(Error::Corrupt { what: "journal", at: BlockIndex(0) });
            }
            drive.handle(request).await
        });
        let cost = set.cost(get(&store, "1", &samples[1])).await;
        assert_eq!((cost.requests("DoubtShard"), cost.requests("ReadSmall")), (0, 1));
        assert_eq!(store.payload_io().windows().rebuilt_missing, 0);
    });
}

#[test]
fn older_peers_are_asked_for_their_shards_separately() {
    on_new_set(async |set, store| {
        let samples = put_samples(&set, &store, 2).await;
        let (store, older) = (expecting(&set, &samples).await, drive_of(&store, 3));
        // The node was not connected when the GET began, so its connection changes the request.
        set.inject(async move |index, drive, request| match request {
            Request::DigestWithShard { key, payload, .. } if index == older => {
                drive.handle(Request::Digest { key, payload }).await
            }
            request => drive.handle(request).await,
        });
        for (version, expected) in [(None, [12, 1]), (Some(10), [0, 12])] {
            store.sets().watch_peer_versions(move || version);
            let cost = set.cost(get(&store, "1", &samples[1])).await;
            assert_eq!(["DigestWithShard", "ReadSmall"].map(|kind| cost.requests(kind)), expected);
        }
    });
}

#[test]
fn shards_are_requested_only_with_spare_memory_which_they_hold_until_they_are_read() {
    on_new_set(async |set, store| {
        let samples = put_samples(&set, &store, 2).await;
        let store = expecting(&set, &samples).await;
        let body = open(&store, "1", 0..samples[1].len()).await;
        assert!((SAMPLE_BYTES..3 * SAMPLE_BYTES).contains(&store.admitted_bytes()));
        compare(body, &samples[1]).await;
        assert_eq!(store.admitted_bytes(), 0);

        let budget = store.payload_io().read_budget().clone();
        let _taken = budget.admit_at_last(budget.limit_bytes() / 4 * 3).await;
        let cost = set.cost(get(&store, "1", &samples[1])).await;
        assert_eq!((cost.round_trips, cost.requests("DigestWithShard")), (2, 0));
    });
}

#[test]
fn a_started_get_survives_an_overwrite_although_its_first_window_reached_few_drives() {
    on_new_set(async |set, _| {
        let (store, old) = (set.store_within(8 << 20), set.random_body(10 << 20));
        for key in ["slow", "key"] {
            put(&store, key, &old).await;
        }
        // After a slow client, readers start with a short window.
        let mut slow = open(&store, "slow", 0..old.len()).await;
        slow.next().await.expect("readable");
        assert!(slow.release().await);
        let mut body = open(&store, "key", 0..old.len()).await;
        let first = body.next().await.expect("readable").expect("bytes");
        set.cost(put(&store, "key", &set.random_body(1))).await;
        compare(body, &old[first.len()..]).await;
    });
}

#[test]
fn an_unforeseen_rebuild_of_a_range_counts_towards_the_read_memory() {
    on_new_set(async |set, _| {
        let (store, object) = (set.store_within(3 << 20), set.random_body(6 << 20));
        put(&store, "1", &object).await;
        let blank = drive_of(&store, 0);
        set.inject(async move |index, drive, request| match request {
            Request::ReadRun { payload, .. } if index == blank => {
                Reply::Failed(Error::PayloadMissing { payload })
            }
            request => drive.handle(request).await,
        });
        let mut body = open(&store, "1", 0..256 << 10).await;
        body.next().await.expect("readable");
        let budget = store.payload_io().read_budget().clone();
        assert!(budget.admit_at_last(1 << 20).now_or_never().is_none());
        drop(body);
        assert!(budget.admit_at_last(1 << 20).now_or_never().is_some());
    });
}
