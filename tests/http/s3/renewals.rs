//! Tests that a stored user who sends one request a second does not wait for expired caches.

use std::time::Duration;

use basalt_engine::sim::{Latency, WallSkew};
use basalt_fixture::admin::{ROOT, ask, put_sealed};
use basalt_fixture::world::World;
use basalt_s3::testing::NOW_MS;
use basalt_store::testing::{TestStore, WALL_START_MS};
use serde_json::json;

const USER: (&str, &str) = ("reader", "a long secret");
const SECOND: Duration = Duration::from_secs(1);
/// The longest round trip to a drive, in simulated time.
const ROUND_TRIP: Duration = Duration::from_millis(2);

/// Two nodes over the same sets. In each of the buckets, a policy lets the user read `key`.
fn nodes(sets: u8, buckets: usize) -> (World, World) {
    let store = TestStore::with_sets(1, sets);
    let latency = || Latency { slow_ppm: 0, ..Latency::default() };
    store.disks.iter().for_each(|disk| disk.set_latency(latency()));
    let store = store.upgraded();
    let offset_ms = NOW_MS.cast_signed() - WALL_START_MS;
    store.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
    let (other, runtime) = (store.other_core(), store.runtime.clone());
    let world = World::over(store, false, |_| {});
    let admin = world.beside_on(other, runtime);
    let user = json!({"secretKey": USER.1, "status": "enabled"});
    put_sealed(&admin, ROOT, ("PUT", "add-user?accessKey=reader"), &user).is_done();
    for number in 0..buckets {
        let policy = json!({"Version": "2012-10-17", "Statement": [{
            "Effect": "Allow", "Principal": "*",
            "Action": "s3:GetObject", "Resource": format!("arn:aws:s3:::bucket{number}/*"),
        }]});
        for (path, body) in
            [("", String::new()), ("/key", "data".into()), ("?policy", policy.to_string())]
        {
            let response =
                admin.ask("PUT", &format!("/bucket{number}{path}"), &[], body.as_bytes());
            assert!(matches!(response.status, 200 | 204), "{response:?}");
        }
    }
    world.delay_requests(ROUND_TRIP);
    (world, admin)
}

fn head(world: &World, bucket: usize) -> u16 {
    world.ask_as(USER, "HEAD", &format!("/bucket{bucket}/key"), &[], b"").status
}

fn read_each_second(world: &World, seconds: usize) {
    for _ in 0..seconds {
        assert_eq!(head(world, 0), 200);
        world.simulation.run_for(SECOND);
    }
}

/// The drive requests while no client sends anything.
fn requests_during(world: &World, duration: Duration) -> usize {
    let requests = &world.store.test_mailbox().requests;
    requests.take();
    world.simulation.run_for(duration);
    requests.take().values().sum()
}

#[test]
fn one_request_a_second_takes_only_the_round_trip_for_its_key() {
    for sets in [1, 3] {
        let (world, _) = nodes(sets, 1);
        read_each_second(&world, 2);
        for _ in 0..20 {
            let start = world.simulation.now();
            assert_eq!(head(&world, 0), 200);
            let taken = world.simulation.now().since(start);
            assert!(taken <= ROUND_TRIP, "{taken:?} with {sets} sets");
            assert!(requests_during(&world, SECOND) > 0);
        }
        world.simulation.run_for(2 * SECOND);
        assert_eq!(requests_during(&world, 10 * SECOND), 0, "renewals have stopped");
    }
}

#[test]
fn a_change_on_another_node_is_in_force_when_it_is_acknowledged() {
    let changes: [fn(&World); 2] = [
        |admin| assert_eq!(admin.ask("DELETE", "/bucket0?policy", &[], b"").status, 204),
        |admin| ask(admin, ROOT, "DELETE", "remove-user?accessKey=reader").is_done(),
    ];
    for change in changes {
        let (world, admin) = nodes(1, 1);
        read_each_second(&world, 3);
        assert_eq!(head(&world, 0), 200);
        change(&admin);
        assert_eq!(head(&world, 0), 403);
    }
}

#[test]
fn renewals_do_not_grow_with_the_number_of_buckets() {
    let (world, _) = nodes(1, 40);
    let requests_with = |buckets: usize| {
        world.simulation.run_for(5 * SECOND);
        for _ in 0..3 {
            world.simulation.run_for(SECOND);
            (0..buckets).for_each(|bucket| assert_eq!(head(&world, bucket), 200));
        }
        requests_during(&world, SECOND)
    };
    let (some, all) = (requests_with(10), requests_with(40));
    assert!(0 < all && all <= some + some / 10, "{some} requests for 10 buckets, {all} for 40");
}
