//! Scans for existing versions, with writes that take effect late and clocks that step.

use basalt_fixture::world::plain;

use super::scale::remove;
use super::sending::set_clock;
use super::*;

#[test]
fn a_failed_write_that_takes_effect_after_the_scan_is_replicated() {
    for is_degraded in [false, true] {
        let sites = Sites::new(2);
        let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
        let paths: Vec<_> = (0..80).map(|number| format!("/bucket/{number}")).collect();
        here.delay_requests(Duration::from_millis(2));
        for (path, step) in paths.iter().zip(0..) {
            here.lose(step as u8 % 4);
            let writing = here.begin("PUT", path, &[], b"");
            here.simulation.run_for(Duration::from_micros(100 * step));
            here.lose((step as u8 + 1) % 4);
            here.end(writing);
            here.recover();
        }
        if is_degraded {
            here.lose(3);
        }
        replicate(here, 1, EXISTING);
        start_sender(here);
        sites.pass(10);
        // Each quorum finds other undecided writes.
        for drive in 0..4 {
            here.recover();
            here.lose(drive);
            paths.iter().for_each(|path| drop(here.ask("GET", path, &[], b"")));
        }
        here.recover();
        sites.pass(60);
        assert_eq!(versions(there), versions(here), "degraded: {is_degraded}");
    }
}

#[test]
fn a_slow_write_is_committed_with_the_rules_that_were_set_meanwhile() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    let request = plain("PUT", "/bucket/key", &[], b"data").sign().wire(b"data");
    let (start, end) = request.split_at(request.len() - 1);
    let pipe = here.connect();
    pipe.send(start);
    sites.pass(1);
    replicate(here, 1, EXISTING);
    pipe.send(end);
    assert_eq!((here.end(pipe).status, status(here, "key").as_str()), (200, "PENDING"));
}

#[test]
fn a_resync_does_not_wait_for_a_clock_that_was_set_back() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, EXISTING);
    start_sender(here);
    let id = put(here, "key", &[], b"data");
    sites.pass(5);
    remove(there, "key", &id);
    assert_eq!(here.ask("PUT", "/bucket?replication-reset", &[], b"").status, 200);
    set_clock(here, -600_000);
    sites.pass(15);
    assert_eq!(versions(there), versions(here));
}
