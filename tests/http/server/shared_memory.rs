//! Workers, queues and admin calls within the node's shared memory.

use std::cell::Cell;
use std::time::Duration;

use basalt_admin::calls::archive;
use basalt_config::environment::Environment;
use basalt_engine::seam::Spawn;
use basalt_engine::sim::RunEnd;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_fixture::world::{World, payloads};
use basalt_notify::webhook::targets;
use basalt_s3::testing::{NOW_MS, bytes};
use basalt_sets::shared_memory::SharedMemory;
use basalt_store::testing::TestStore;
use bytes::Bytes;

fn world_with(pool_bytes: u64) -> (World, SharedMemory) {
    let (store, pool) =
        (TestStore::new(1, NOW_MS as i64).upgraded(), SharedMemory::new(pool_bytes));
    store.store.set_shared_memory(pool.clone());
    let world = World::over(store, false, |_| ());
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    (world, pool)
}

fn peak_until(world: &World, is_done: impl Fn() -> bool) -> u64 {
    let (pool, peak) = (world.store.shared_memory(), Cell::new(0));
    let observe = || {
        peak.set(peak.get().max(pool.used_bytes()));
        is_done()
    };
    assert_eq!(world.simulation.run_until(observe, Duration::from_secs(600)), RunEnd::Reached);
    peak.get()
}

#[test]
fn healing_stays_within_the_pool_and_finishes_even_if_it_is_full() {
    const POOL: u64 = 8 << 20;
    for taken in [0, POOL] {
        let (world, pool) = world_with(POOL);
        let _stalled = pool.charge(taken);
        world.lose(3);
        for key in 0..12 {
            assert_eq!(
                world.ask("PUT", &format!("/bucket/{key}"), &[], &bytes(400 << 10)).status,
                200
            );
        }
        world.recover();
        world.delay_requests(Duration::from_millis(50));
        for key in 0..12 {
            let store = world.store.clone();
            world.runtime.spawn(async move {
                let bucket = store.buckets().get("bucket").await.unwrap();
                let key =
                    Key::new(Keyspace::Objects, bucket.incarnation, key.to_string().as_bytes());
                store.repair().settle_key(SetIndex(0), &key).await.unwrap();
            });
        }
        let healed = payloads(&world) + 12;
        let peak = peak_until(&world, || payloads(&world) == healed) - taken;
        assert!((1..=POOL / 2).contains(&peak), "{peak}");
    }
}

#[test]
fn the_queue_of_an_offline_webhook_takes_half_of_the_pool_but_at_least_its_minimum() {
    for (pool_mib, queued_mib) in [(64, 32), (0, 16)] {
        let (world, pool) = world_with(pool_mib << 20);
        let variables = Environment::of(&[("MINIO_LOGGER_WEBHOOK_ENDPOINT", "http://logs.test")]);
        let (webhooks, entry) = (world.server().reports(), Bytes::from(vec![b'a'; 1 << 20]));
        webhooks.set_targets(&targets("logger_webhook", &variables).unwrap());
        (0..100).for_each(|_| webhooks.send(&entry));
        assert_eq!(pool.used_bytes() >> 20, queued_mib);
        webhooks.set_targets(&[]);
        peak_until(&world, || pool.used_bytes() == 0);
    }
}

#[test]
fn configured_queues_ignore_workers_but_together_take_at_most_the_pool() {
    for (pool_mib, queued_mib) in [(256, 200), (64, 64)] {
        let (world, pool) = world_with(pool_mib << 20);
        let _workers = pool.charge(pool_mib << 20);
        let variables = Environment::of(&[
            ("MINIO_LOGGER_WEBHOOK_ENDPOINT", "http://logs.test"),
            ("MINIO_LOGGER_WEBHOOK_QUEUE_SIZE", "100000"),
            ("MINIO_LOGGER_WEBHOOK_ENDPOINT_OTHER", "http://other.test"),
            ("MINIO_LOGGER_WEBHOOK_QUEUE_SIZE_OTHER", "100000"),
        ]);
        let (webhooks, entry) = (world.server().reports(), Bytes::from(vec![b'a'; 1 << 20]));
        webhooks.set_targets(&targets("logger_webhook", &variables).unwrap());
        (0..100).for_each(|_| webhooks.send(&entry));
        assert_eq!((pool.used_bytes() >> 20) - pool_mib, queued_mib);
    }
}

#[test]
fn a_benchmark_that_needs_too_much_memory_is_rejected() {
    let (world, pool) = world_with(64 << 20);
    let run = "/minio/admin/v3/bench/run?connections=256&duration=1s&sizes=64MiB";
    let response = world.ask("POST", run, &[], b"");
    assert_eq!(response.status, 400);
    assert!(response.text().contains("needs 384 MiB"), "{}", response.text());
    assert_eq!(pool.used_bytes(), 0);
}

#[test]
fn concurrent_imports_take_the_memory_of_one() {
    let (world, pool) = world_with(64 << 20);
    let archive = archive::write([("bucket/quota.json".to_owned(), br#"{"size":9}"#.to_vec())]);
    let peaks = [1, 4].map(|count| {
        let begin = |_| world.begin("PUT", "/minio/admin/v3/import-bucket-metadata", &[], &archive);
        let pipes: Vec<_> = (0..count).map(begin).collect();
        let peak = peak_until(&world, || pipes.iter().all(|pipe| !pipe.peek(<[u8]>::is_empty)));
        pipes.into_iter().for_each(|pipe| assert_eq!(world.end(pipe).status, 200));
        peak
    });
    assert!(peaks[0] > 0 && peaks[0] == peaks[1], "{peaks:?}");
    assert_eq!(pool.used_bytes(), 0);
}
