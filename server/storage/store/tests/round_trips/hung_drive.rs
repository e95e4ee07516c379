//! One of four busy drives starts to hang while keys are written and read. The other three suffice,
//! even if a request has just given up on one of them for being late.

use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::sim::{Latency, check_seeds, scaled};
use basalt_sets::api::{Body, Condition};
use basalt_store::{Error, Span, Store};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use crate::set::{BUCKET, Set, get, on_set_of, put, try_put};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const CLIENTS_PER_KEY: usize = 3;
/// Stored with the record, as small shards and as large shards.
const SIZES: [usize; 3] = [100, 9000, 140_000];
const HANGS_AFTER: Duration = Duration::from_millis(300);

fn unique_body(set: &Set, bytes: usize) -> Bytes {
    set.random_body(8).repeat(bytes / 8).into()
}

async fn read(store: &Store, key: &'static str) -> Result<(), Error> {
    let (objects, key) = (store.objects(), Bytes::from(key));
    let found = objects.download(BUCKET, &key, None, |it| Some(Span { start: 0, end: it.size }));
    let (info, body) = found.await?;
    match body.expect("a body").next().await {
        // The S3 layer repeats the read of an object that was overwritten meanwhile.
        Err(Error::Unreadable { .. })
            if objects.head(BUCKET, &key, None).await?.etag != info.etag =>
        {
            Ok(())
        }
        first => first.map(drop),
    }
}

/// Each key has one writer, and the other clients read.
async fn run_client(set: &Set, store: &Store, client: usize) {
    let (key, is_writer) = (KEYS[client % KEYS.len()], client < KEYS.len());
    let end = set.runtime.now().plus(HANGS_AFTER * 2);
    while set.runtime.now() < end {
        let bytes = SIZES[set.runtime.random_u64() as usize % SIZES.len()];
        let outcome = match is_writer {
            true => try_put(store, key, unique_body(set, bytes), Condition::None).await,
            false => read(store, key).await,
        };
        assert_eq!(outcome, Ok(()), "client {client}");
        set.runtime.sleep(set.runtime.delay(Duration::ZERO..Duration::from_millis(30))).await;
    }
}

#[test]
fn requests_succeed_when_a_drive_starts_to_hang() {
    check_seeds("requests_succeed_when_a_drive_starts_to_hang", scaled(200), |seed| {
        on_set_of(4, seed, async |set, store| {
            for key in KEYS {
                put(&store, key, &set.random_body(1)).await;
            }
            for disk in &set.disks {
                disk.set_latency(Latency { slow_ppm: 50_000, ..Latency::default() });
            }
            let runtime = set.runtime.clone();
            set.inject(async move |_, drive, request| {
                if runtime.random_u64().is_multiple_of(20) {
                    runtime.sleep(runtime.delay(Duration::ZERO..Duration::from_millis(150))).await;
                }
                drive.handle(request).await
            });
            let cores = [store, set.store(), set.store()];
            let clients = (0..KEYS.len() * CLIENTS_PER_KEY)
                .map(|client| run_client(&set, &cores[client % cores.len()], client));
            join(join_all(clients), async {
                set.runtime.sleep(HANGS_AFTER).await;
                set.disks[0].stall();
            })
            .await;
        });
    });
}

#[test]
fn a_read_waits_for_a_slow_drive_although_another_has_only_the_previous_version() {
    for (seed, bytes) in (0..8).zip([9000, 140_000].into_iter().cycle()) {
        on_set_of(4, seed, async move |set, store| {
            let offline = || Reply::Failed(basalt_engine::Error::Unavailable { reason: "offline" });
            put(&store, "a", &set.random_body(bytes)).await;
            set.inject(async move |index, drive, request| match (index.0, &request) {
                (0, Request::Digest { .. }) | (1.., _) => drive.handle(request).await,
                _ => offline(),
            });
            let body = set.random_body(bytes);
            put(&store, "a", &body).await;
            set.runtime.sleep(HANGS_AFTER).await;

            let runtime = set.runtime.clone();
            set.inject(async move |index, drive, request| {
                match (index.0, &request) {
                    (0, Request::Learn { .. }) | (1, _) => return offline(),
                    (3, _) => runtime.sleep(Duration::from_millis(700)).await,
                    _ => {}
                }
                drive.handle(request).await
            });
            for _ in 0..8 {
                get(&store, "a", &body).await;
            }
        });
    }
}
