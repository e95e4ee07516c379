//! Objects that are overwritten while they are read.

use std::time::Duration;

use basalt_fixture::world::world;
use basalt_s3::testing::bytes;

#[test]
#[ignore = "slow"]
fn a_read_during_an_overwrite_gets_the_old_or_the_new_object() {
    const BYTES: usize = 100_000;
    let world = world();
    world.delay_requests(Duration::from_millis(1));
    let body = |round: u8| vec![round; BYTES];
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &body(0)).status, 200);
    for round in 1..=30 {
        // From before the write is done until after its predecessor's bytes are gone.
        let next = body(round);
        let writer = world.begin("PUT", "/bucket/key", &[], &next);
        let readers: Vec<_> = (0..200)
            .map(|_| {
                world.simulation.run_for(Duration::from_micros(70 + u64::from(round)));
                world.begin("GET", "/bucket/key", &[], b"")
            })
            .collect();
        assert_eq!(world.end(writer).status, 200);
        for reader in readers {
            let got = world.end(reader);
            assert_eq!(got.status, 200, "round {round}: {}", got.text());
            assert!(got.body == next || got.body == body(round - 1), "round {round}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_during_an_overwrite_gets_the_old_or_the_new_object() {
    const BYTES: usize = 100_000;
    let world = world();
    world.delay_requests(Duration::from_millis(1));
    let body = |round: u8| vec![round; BYTES];
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &body(0)).status, 200);
    for round in 1..=30 {
        let next = body(round);
        let writer = world.begin("PUT", "/bucket/key", &[], &next);
        let copiers: Vec<_> = (0..50)
            .map(|number| {
                world.simulation.run_for(Duration::from_micros(290 + u64::from(round)));
                let from = [("x-amz-copy-source", "bucket/key")];
                world.begin("PUT", &format!("/bucket/copy/{number}"), &from, b"")
            })
            .collect();
        assert_eq!(world.end(writer).status, 200);
        for (number, copier) in copiers.into_iter().enumerate() {
            let made = world.end(copier);
            assert_eq!(made.status, 200, "round {round}: {}", made.text());
            let copy = world.ask("GET", &format!("/bucket/copy/{number}"), &[], b"");
            assert!(copy.body == next || copy.body == body(round - 1), "round {round}");
        }
    }
}

#[test]
fn a_read_that_is_under_way_gets_the_bytes_that_it_began_with() {
    let world = world();
    let old = bytes(24 << 20);
    for end in ["PUT", "DELETE"] {
        world.delay_requests(Duration::ZERO);
        assert_eq!(world.ask("PUT", "/bucket/large", &[], &old).status, 200);
        // So the object ends while the first of its windows are read.
        world.delay_requests(Duration::from_millis(100));
        let reader = world.begin("GET", "/bucket/large", &[], b"");
        world.simulation.run_for(Duration::from_millis(400));
        assert!(world.ask(end, "/bucket/large", &[], b"").status < 300);
        let got = world.end(reader);
        assert!((got.status, got.body == old) == (200, true), "{end}: {} bytes", got.body.len());
    }
}
