//! Proposals finish when many cores race for one key, however slow the drives are.

use std::time::Duration;

use basalt_engine::seam::{Clock, Random};
use basalt_store::api::{Condition, Put, StorageClass};
use basalt_store::{BytesSource, Error, Store};
use bytes::Bytes;
use futures_util::future::join_all;

use crate::set::{BUCKET, Set, get, on_new_set, put};

static KEY: Bytes = Bytes::from_static(b"key");

fn delay_randomly(set: &Set, round_trip: Duration) {
    let runtime = set.runtime.clone();
    let delay =
        async move || runtime.sleep(round_trip * (runtime.random_u64() % 1000) as u32 / 1000).await;
    set.inject(async move |_, drive, request| {
        delay().await;
        let reply = drive.handle(request).await;
        delay().await;
        reply
    });
}

async fn replace(store: &Store, body: Bytes, condition: Condition) -> Result<(), Error> {
    let put = Put {
        bucket: BUCKET.into(),
        key: KEY.clone(),
        size: body.len() as u64,
        class: StorageClass::Standard,
        metadata: Vec::new(),
        tags: Vec::new(),
        condition,
    };
    Box::pin(store.objects().put(put, &mut BytesSource::new(body))).await.map(drop)
}

#[test]
fn one_of_many_conditional_writes_wins_and_the_others_learn_that() {
    for round_trip in [1, 20, 300].map(Duration::from_millis) {
        on_new_set(async move |set, store| {
            put(&store, "key", &set.random_body(1)).await;
            delay_randomly(&set, round_trip);
            // One size is stored with the record, and the other as shards.
            for bytes in [100, 9000].repeat(2) {
                let etag = store.objects().head(BUCKET, &KEY, None).await.expect("found").etag;
                let write = async |_| {
                    let body = set.random_body(bytes);
                    let condition = Condition::Matches(etag.to_string());
                    match replace(&set.store(), body.clone(), condition).await {
                        Ok(()) => Some(body),
                        Err(Error::PreconditionFailed) => None,
                        Err(error) => panic!("round trips of {round_trip:?}: {error}"),
                    }
                };
                let written =
                    Vec::from_iter(join_all((0..16).map(write)).await.into_iter().flatten());
                assert_eq!(written.len(), 1);
                get(&store, "key", &written[0]).await;
            }
        });
    }
}
