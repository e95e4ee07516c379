//! Bounds how the drive requests and round trips of S3 operations grow with the number of erasure
//! sets, buckets and listed entries.

mod listings;
mod operations;

use std::time::Duration;

use basalt_engine::sim::{Latency, WallSkew};
use basalt_engine::units::BlockCount;
use basalt_fixture::world::{Response, World};
use basalt_s3::testing::NOW_MS;
use basalt_store::testing::{TestStore, WALL_START_MS};
use basalt_store::{BytesSource, Condition, Put, StorageClass, Store, Tags, VersionName};
use bytes::Bytes;

/// Long compared with the work of a drive, and shorter than the time after which a reply is late.
const LATENCY: Duration = Duration::from_micros(1500);
/// After this long, caches have expired and are no longer renewed.
const QUIET: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
struct Cost {
    requests: usize,
    round_trips: usize,
    /// The entries that drives have returned.
    listed: usize,
}

/// A server with `bucket` on this many sets of four drives, which take next to no time.
fn server(sets: u8) -> World {
    let store = TestStore::with_small_sets(sets, BlockCount(1 << 16));
    let instant = || Duration::from_micros(1)..Duration::from_micros(2);
    for disk in &store.disks {
        let (read, write, flush, slow) = (instant(), instant(), instant(), instant());
        disk.set_latency(Latency { read, write, flush, slow_ppm: 0, slow, bandwidth: None });
    }
    let store = store.upgraded();
    let offset_ms = NOW_MS.cast_signed() - WALL_START_MS;
    store.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
    let world = World::over(store, false, |_| {});
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    world
}

/// The cost of a successful request on a core whose caches have expired.
fn cost_of(world: &World, request: impl FnOnce() -> Response) -> (Cost, Response) {
    let mailbox = world.store.test_mailbox();
    world.simulation.run_for(QUIET);
    drop((mailbox.requests.take(), mailbox.rounds.take(), mailbox.listed.take()));
    mailbox.latency.set(LATENCY);
    let response = request();
    mailbox.latency.set(Duration::ZERO);
    assert!(response.status < 300, "{response:?}");
    let requests = mailbox.requests.take().values().sum();
    (
        Cost { requests, round_trips: mailbox.rounds.take().len(), listed: mailbox.listed.take() },
        response,
    )
}

/// Runs `work` on the store, which is faster than through HTTP.
fn prepare(world: &World, work: impl AsyncFnOnce(Store) + 'static) {
    world.simulation.block_on(&world.runtime, work(world.server().store().clone()));
}

/// Writes an empty object to `bucket`.
async fn put(store: &Store, key: &str, tags: Tags) -> Option<VersionName> {
    let (bucket, key) = ("bucket".to_owned(), Bytes::from(key.to_owned()));
    let (class, metadata, condition) = (StorageClass::Standard, Vec::new(), Condition::None);
    let put = Put { bucket, key, size: 0, class, metadata, tags, condition };
    store.objects().put(put, &mut BytesSource::new(Bytes::new())).await.unwrap().name
}
