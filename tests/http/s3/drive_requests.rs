//! Counts the drive requests of a non-root user's small PUTs and GETs under load.

use std::time::Duration;

use basalt_engine::sim::{Latency, WallSkew};
use basalt_engine::units::SetIndex;
use basalt_fixture::world::{World, plain};
use basalt_net::quorum::Quorums;
use basalt_s3::testing::{CAROL, NOW_MS};
use basalt_store::testing::{DRIVES, TestStore, WALL_START_MS};

const BUCKET: &str = "carols";
const CONNECTIONS: usize = 32;
/// The cheapest round counts. Others also fill or renew caches.
const ROUNDS: usize = 8;

/// On 16 drives, the bounds come to 41 requests for a PUT and 9 for a GET.
#[test]
fn small_requests_go_only_to_the_set_of_their_key() {
    let store = TestStore::with_sets(1, 4);
    // Going on without a slow drive costs another round.
    store
        .disks
        .iter()
        .for_each(|disk| disk.set_latency(Latency { slow_ppm: 0, ..Latency::default() }));
    let store = store.upgraded();
    let offset_ms = NOW_MS.cast_signed() - WALL_START_MS;
    store.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
    let world = World::over(store, false, |_| {});
    assert_eq!(world.ask("PUT", &format!("/{BUCKET}"), &[], b"").status, 200);
    // Reads are shared only if they take time.
    world.delay_requests(Duration::from_micros(200));
    let (set, drives) = (SetIndex(2), usize::from(DRIVES));
    let is_on_set = |key: &String| world.store.registers().place(BUCKET, key.as_bytes()).set == set;
    let keys = (0..).map(|number: u32| number.to_string()).filter(is_on_set);
    let keys: Vec<_> = keys.take(ROUNDS * CONNECTIONS).collect();
    let requests_of = |method, body: &[u8], keys: &[String]| {
        let begin = |key| {
            let (pipe, target) = (world.connect(), format!("/{BUCKET}/{key}"));
            pipe.send(&plain(method, &target, &[], body).by(CAROL).sign().wire(body));
            pipe
        };
        for pipe in Vec::from_iter(keys.iter().map(begin)) {
            assert_eq!(world.end(pipe).status, 200);
        }
        world.simulation.run_for(Duration::from_millis(20));
        world.store.test_mailbox().requests.take()
    };

    let read = Quorums::of(drives).read;

    for (method, body, bound) in
        [("PUT", &[7; 4096][..], read + 2 * drives + 1), ("GET", &[], read + 1)]
    {
        let rounds = keys.chunks(CONNECTIONS).map(|keys| requests_of(method, body, keys));
        let requests = rounds.min_by_key(|requests| requests.values().sum::<usize>()).unwrap();
        assert_eq!(Vec::from_iter(requests.keys()), [&set], "{method}");
        assert!(requests[&set] <= bound * CONNECTIONS, "{method}: {requests:?}");
    }
}
