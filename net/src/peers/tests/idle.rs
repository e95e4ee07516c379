//! Channels to a node whose beacons arrive, and which therefore carry no heartbeats while idle.

use super::*;
use crate::changes::BEACON_INTERVAL;
use crate::link::heartbeats::{IDLE_SILENCE_MAX, KEEPALIVE_INTERVAL};
use crate::link::heartbeats_sent;

const SECOND: Duration = Duration::from_secs(1);
const PEER: NodeIndex = NodeIndex(1);

/// Runs `test` once the channels to a node of this message version are idle.
fn when_idle(seed: u64, newest: u8, test: impl AsyncFnOnce(World) + 'static) {
    let simulation = Simulation::new(seed);
    let versions = Versions { newest, ..Versions::SUPPORTED };
    let world = world(&simulation, Identity { versions, ..identity(1) });
    world.peers.start_beacons();
    let (clock, changes) = (world.server.clone(), world.reach.changes().clone());
    world.server.spawn(async move {
        loop {
            changes.note_beacon(PEER, false, clock.now());
            clock.sleep(BEACON_INTERVAL).await;
        }
    });
    let outside = simulation.group();
    simulation.block_on(&outside.clone(), async move {
        outside.sleep(outside.delay(5 * SECOND..10 * SECOND)).await;
        test(world).await;
    });
}

#[test]
fn idle_channels_stay_open_on_keepalives() {
    when_idle(1, VERSION, async |world| {
        let (before, time) = (heartbeats_sent(), 10 * KEEPALIVE_INTERVAL);
        world.client.sleep(time).await;
        let beacons = time.div_duration_f64(BEACON_INTERVAL) as u64;
        let others = heartbeats_sent() - before - beacons;
        assert!(
            (54..=63).contains(&others),
            "{others}: not three channels, ten times, with echoes"
        );
        assert_eq!((world.ask(1).await, world.network.dialed.get()), (3, 3));
    });
}

/// An older peer closes a channel that is silent for three seconds, or that carries a beacon.
#[test]
fn an_older_peer_keeps_its_heartbeats() {
    when_idle(1, 10, async |world| {
        let before = heartbeats_sent();
        world.client.sleep(60 * SECOND).await;
        assert!(heartbeats_sent() - before >= 4 * 80, "each side sends one at least every 750 ms");
        assert_eq!((world.ask(1).await, world.network.dialed.get()), (3, 3));
    });
}

#[test]
fn slow_calls_on_an_idle_channel_do_not_time_out() {
    check_seeds("-p basalt-net slow_calls_on_an_idle", 10, |seed| {
        when_idle(seed, VERSION, async |world| {
            let pause = world.client.delay(Duration::ZERO..SECOND);
            let calls = (0..20).map(async |number| {
                world.client.sleep(pause * number).await;
                world.peers.call(PEER, &SLOW_CALL).await
            });
            assert!(futures_util::future::join_all(calls).await.iter().all(Option::is_some));
            assert_eq!(world.network.dialed.get(), 3);
        });
    });
}

#[test]
fn a_request_on_a_stalled_channel_times_out_after_a_second() {
    check_seeds("-p basalt-net a_request_on_a_stalled", 10, |seed| {
        when_idle(seed, VERSION, async |world| {
            world.network.stall_ppm.set(1_000_000);
            let asked = world.client.now();
            assert_eq!(world.ask(1).await, 0);
            let waited = world.client.now().since(asked);
            assert!((SUSPECT_AFTER..=SUSPECT_AFTER + SUSPICION_CHECK_INTERVAL).contains(&waited));
        });
    });
}

#[test]
fn every_core_notices_a_hung_node_without_a_request() {
    check_seeds("-p basalt-net every_core_notices", 30, |seed| {
        when_idle(seed, VERSION, async |world| {
            let (cores, clock) = ([world.another_core(), world.clone()], &world.client);
            clock.sleep(SECOND).await;
            world.server.pause();
            let hung = clock.now();
            clock.sleep(Duration::from_millis(1400)).await;
            for core in &cores {
                let asked = clock.now();
                assert_eq!((core.ask(1).await, clock.now()), (0, asked), "it is suspect");
            }
            clock.sleep(hung.plus(Duration::from_millis(3500)).since(clock.now())).await;
            assert!(!cores.iter().any(|core| core.peers.is_connected(PEER)));
        });
    });
}

#[test]
fn a_server_closes_the_idle_channels_of_a_client_that_is_gone() {
    when_idle(1, VERSION, async |world| {
        let served = || Rc::strong_count(&world.dial.service);
        let before = served();
        world.client.pause();
        world.server.sleep(IDLE_SILENCE_MAX + 2 * KEEPALIVE_INTERVAL).await;
        assert_eq!(served(), before - 3);
    });
}
