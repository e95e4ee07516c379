//! One request stages a shard of one run.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::SimRuntime;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{BlockIndex, DriveIndex};
use basalt_sets::api::{BodyDigests, Checksum, NewUpload, Source};
use basalt_sets::error::SourceError;
use basalt_store::BytesSource;
use bytes::Bytes;
use futures_util::future::join;

use crate::set::{BUCKET, KIB, get, on_new_set, put, put_from};

/// The round trips read the key, stage the shards and propose the record.
#[test]
fn a_put_of_up_to_one_run_takes_three_round_trips() {
    on_new_set(async |set, store| {
        put(&store, "first", &set.random_body(1)).await;
        for (bytes, round_trips, staged_whole) in [
            (768 * KIB, 3, 0),
            (768 * KIB + 1, 3, 16),
            (1024 * KIB, 3, 16),
            (12 * 1024 * KIB, 3, 16),
            (12 * 1024 * KIB + 1, 5, 0),
        ] {
            let (key, body) = (bytes.to_string(), set.random_body(bytes));
            let cost = set.cost(put(&store, &key, &body)).await;
            let counts = (cost.round_trips, cost.requests("StageWhole"));
            assert_eq!(counts, (round_trips, staged_whole), "{bytes} bytes: {cost:?}");
            get(&store, &key, &body).await;
        }
    });
}

/// A part also reads its bucket and its upload first, and the upload again after its commit.
#[test]
fn a_part_of_8_mib_is_staged_in_one_round_trip() {
    on_new_set(async |set, store| {
        let (uploads, key, size) = (store.uploads(), Bytes::from("key"), 8 * 1024 * KIB);
        let id = uploads.create(BUCKET, &key, NewUpload::default()).await.expect("created");
        let mut body = BytesSource::new(set.random_body(size));
        let part = async {
            uploads.put_part(BUCKET, &key, &id, 1, size, &mut body).await.expect("stored");
        };
        let cost = set.cost(part).await;
        assert_eq!((cost.round_trips, cost.requests("StageWhole")), (6, 16), "{cost:?}");
    });
}

#[test]
fn no_record_is_proposed_before_enough_shards_are_durable() {
    on_new_set(async |set, store| {
        let (durable, runtime) = (Cell::new(0), set.runtime.clone());
        set.inject(async move |index, drive, request| {
            let is_shard = matches!(request, Request::StageWhole { .. });
            if is_shard {
                runtime.sleep(Duration::from_millis(60) * index.0.into()).await;
            }
            assert!(!matches!(request, Request::Accept { .. }) || durable.get() >= 14);
            let reply = drive.handle(request).await;
            durable.update(|count| count + u32::from(is_shard));
            reply
        });
        let body = set.random_body(1024 * KIB);
        put(&store, "key", &body).await;
        get(&store, "key", &body).await;
    });
}

#[test]
fn failed_drives_get_their_shards_again_if_the_others_are_too_few() {
    for (failing, requests) in [(2, 16), (4, 20)] {
        on_new_set(async move |set, store| {
            let will_fail = Cell::new(DriveSet::all(failing));
            set.inject(async move |index: DriveIndex, drive, request| {
                if matches!(request, Request::StageWhole { .. }) && will_fail.get().contains(index)
                {
                    will_fail.update(|drives| drives - DriveSet::one(index));
                    return Reply::Failed(Error::Io {
                        operation: "write",
                        at: BlockIndex(0),
                        errno: 5,
                    });
                }
                drive.handle(request).await
            });
            let body = set.random_body(1024 * KIB);
            let cost = set.cost(put(&store, "key", &body)).await;
            assert_eq!(cost.requests("StageWhole"), requests, "{cost:?}");
            get(&store, "key", &body).await;
        });
    }
}

/// Sends all bytes at once, and ends an hour later.
struct LateEnd(Option<Bytes>, SimRuntime);

impl Source for LateEnd {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        if self.0.is_none() {
            self.1.sleep(Duration::from_secs(3600)).await;
        }
        Ok(self.0.take())
    }

    fn finish(&mut self, _: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

#[test]
fn a_body_that_ends_late_gives_its_memory_to_other_uploads() {
    on_new_set(async |set, _| {
        let (store, body) = (set.store_within(2 << 20), set.random_body(1024 * KIB));
        let slow =
            put_from(&store, "slow", 1024 * KIB, LateEnd(Some(body.clone()), set.runtime.clone()));
        let fast = async {
            set.runtime.sleep(Duration::from_secs(1)).await;
            let cost = set.cost(put(&store, "fast", &body)).await;
            assert_eq!((cost.requests("StageOpen"), cost.requests("StageWhole")), (16, 16));
        };
        join(slow, fast).await;
        get(&store, "slow", &body).await;
    });
}
