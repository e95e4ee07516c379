//! Rates over a slow link, isolation between targets, and workers for each set. Time is simulated.

use basalt_engine::seam::Clock;
use basalt_engine::sim::{RunEnd, WallSkew};
use basalt_engine::units::SetIndex;
use basalt_fixture::requests::{begin, complete, put_part};
use basalt_fixture::world::etag;
use basalt_jobs::Jobs;
use basalt_s3::bucket::replication::responses::MERGES_REPLICAS;
use basalt_s3::testing::bytes;
use basalt_store::testing::WALL_START_MS;
use futures_util::FutureExt;

use super::*;

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(80);
const HUNG: Duration = Duration::from_secs(100);

/// Delays the arrival of each request that `world` sends.
pub(super) fn delay(
    sites: &Rc<Sites>,
    world: &World,
    delay: impl Fn(&OutboundRequest) -> Duration + 'static,
) {
    let (sites, runtime) = (Rc::downgrade(sites), world.runtime.clone());
    world.connect_to_slow(move |request| {
        let (sites, runtime, delay, request) =
            (sites.clone(), runtime.clone(), delay(request), request.clone());
        async move {
            runtime.sleep(delay).await;
            sites.upgrade()?.answer(&request)
        }
        .boxed_local()
    });
}

/// Runs until `world` has sent `count` versions in all, and returns the seconds that this took.
pub(super) fn seconds_to_send(world: &World, count: u64) -> f64 {
    let (began, replicator) = (world.runtime.now(), world.server().replicator());
    let is_sent = || replicator.replicated.get().sent.count >= count;
    assert_eq!(world.simulation.run_until(is_sent, Duration::from_secs(60)), RunEnd::Reached);
    world.runtime.now().since(began).as_secs_f64()
}

fn upload(world: &World, parts: u32) -> String {
    let (id, body) = (begin(world, "key", &[]), bytes(70_000));
    (1..=parts)
        .for_each(|number| assert_eq!(put_part(world, "key", &id, number, &body).status, 200));
    let etag = etag(&body);
    let parts: Vec<_> = (1..=parts).map(|number| (number, etag.as_str())).collect();
    complete(world, "key", &id, &parts).header("x-amz-version-id").to_owned()
}

pub(super) fn remove(world: &World, key: &str, id: &str) {
    assert_eq!(world.ask("DELETE", &format!("/bucket/{key}?versionId={id}"), &[], b"").status, 204);
}

/// A source with three sets, of which the last has no keys yet.
fn grown(sites: &Rc<Sites>) -> World {
    let world = World::over(TestStore::grown(7), false, |_| {});
    world.runtime.set_wall(WallSkew { offset_ms: NOW_MS as i64 - WALL_START_MS, drift_ppm: 0 });
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], ENABLED).status, 200);
    sites.connect(&world);
    replicate(&world, 0, REMOVALS);
    world
}

fn start_set(world: &World, set: u16) {
    let runner = Runner::new(world.runtime.clone());
    world.server().replicator().start_for_set(&runner, SetIndex(set), Ownership::Local);
}

#[test]
#[ignore = "slow"]
fn two_thousand_small_objects_a_second_cross_a_slow_link() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    (0..1400).for_each(|number| drop(put(here, &number.to_string(), &[], b"data")));
    delay(&sites, here, |_| ROUND_TRIP);
    start_sender(here);
    seconds_to_send(here, 368);
    let rate = 1024.0 / seconds_to_send(here, 368 + 1024);
    assert!(rate >= 2000.0, "{rate}");
    assert_eq!(sites.count("HEAD"), 16, "only before the first response");
}

#[test]
#[ignore = "slow"]
fn ten_versions_of_one_key_a_second_cross_a_slow_link() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    (0..40).for_each(|_| drop(put(here, "key", &[], b"data")));
    delay(&sites, here, |_| ROUND_TRIP);
    start_sender(here);
    let rate = 40.0 / seconds_to_send(here, 40);
    assert!(rate >= 10.0, "{rate}");
}

#[test]
#[ignore = "slow"]
fn a_target_that_does_not_merge_gets_one_version_at_a_time_after_a_head() {
    let sites = Sites::new(2);
    let (here, others) = (&sites.worlds[0], Rc::downgrade(&sites));
    replicate(here, 1, "");
    here.connect_to(move |request| {
        let mut response = others.upgrade()?.answer(request)?;
        response.headers.remove(MERGES_REPLICAS);
        Some(response)
    });
    let requests = |id: String| {
        ["HEAD", "PUT"].map(|method| format!("{method} http://1.test/bucket/key?versionId={id}"))
    };
    let expected: Vec<_> =
        (0..8).map(|_| put(here, "key", &[], b"data")).flat_map(requests).collect();
    sites.heard.take();
    start_sender(here);
    sites.pass(3);
    assert_eq!(sites.heard.take(), expected);
}

#[test]
#[ignore = "slow"]
fn a_slow_target_delays_no_other_target_and_holds_no_memory_of_clients() {
    let sites = Sites::new(3);
    let here = &sites.worlds[0];
    assert_eq!(set_rules(here, &[1, 2].map(|site| rule(here, site, "")).concat()).status, 200);
    set_target(here, 1, &json!({ "bandwidthlimit": 10_000 })).is_done();
    (0..40).for_each(|number| drop(put(here, &number.to_string(), &[], &bytes(200_000))));
    start_sender(here);
    sites.pass(3);
    put(here, "0", &[], b"its key is in flight to the slow target");
    sites.pass(2);
    assert_eq!(versions(&sites.worlds[2]), versions(here));
    assert_eq!((sites.count("HEAD http://1.test"), sites.count("PUT http://1.test")), (16, 0));
    assert_eq!(here.server().store().admitted_bytes(), 0);
}

#[test]
#[ignore = "slow"]
fn parts_are_sent_concurrently() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    upload(here, 16);
    delay(&sites, here, |_| ROUND_TRIP);
    start_sender(here);
    assert!(seconds_to_send(here, 1) < 6.0 * ROUND_TRIP.as_secs_f64());
    assert_eq!(versions(&sites.worlds[1]), versions(here));
}

/// Returns a version of which the target has parts 1 to 3 of 4. Its sender has stopped.
fn interrupted_upload() -> (Rc<Sites>, String) {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    let (id, first) = (upload(here, 4), here.beside());
    delay(&sites, &first, |request| {
        if request.to.to_string().contains("partNumber=4") { HUNG } else { ROUND_TRIP }
    });
    let (runtime, until) = (here.runtime.clone(), here.runtime.now().plus(Duration::from_secs(3)));
    let ownership = Ownership::when(async move || runtime.now() < until);
    first.server().replicator().start(&Runner::new(here.runtime.clone()), ownership);
    sites.pass(5);
    assert_eq!(sites.count("PUT"), 3);
    sites.heard.take();
    (sites, id)
}

#[test]
#[ignore = "slow"]
fn another_node_resumes_an_interrupted_upload_with_the_current_tags() {
    let (sites, _) = interrupted_upload();
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    assert_eq!(here.ask("PUT", "/bucket/key?tagging", &[], tags).status, 200);
    start_sender(here);
    sites.pass(3);
    assert_eq!(versions(there), versions(here));
    assert_eq!(sites.count("PUT http://1.test/bucket/key?partNumber"), 1);
    assert_eq!(there.ask("GET", "/bucket/key?tagging", &[], b"").element("Value"), "b");
}

#[test]
#[ignore = "slow"]
fn an_upload_that_the_target_has_dropped_starts_again() {
    let (sites, _) = interrupted_upload();
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let id = there.ask("GET", "/bucket?uploads", &[], b"").element("UploadId").to_owned();
    assert_eq!(there.ask("DELETE", &format!("/bucket/key?uploadId={id}"), &[], b"").status, 204);
    start_sender(here);
    sites.pass(5);
    assert_eq!(versions(there), versions(here));
}

#[test]
#[ignore = "slow"]
fn the_checkpoint_of_a_deleted_version_is_removed() {
    let (sites, id) = interrupted_upload();
    let here = &sites.worlds[0];
    let has_task = || {
        let replication = here.store.replication();
        here.simulation.block_on(&here.runtime, async move {
            !replication.pending_buckets(SetIndex(0)).await.is_empty()
        })
    };
    remove(here, "key", &id);
    sites.pass(1);
    assert!(has_task());
    start_sender(here);
    sites.pass(3);
    assert!(!has_task());
}

#[test]
#[ignore = "slow"]
fn a_delete_waits_for_its_version_in_flight() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, REMOVALS);
    let id = put(here, "key", &[], b"data");
    delay(&sites, here, |request| Duration::from_secs(if request.method == "PUT" { 8 } else { 0 }));
    start_sender(here);
    sites.pass(1);
    remove(here, "key", &id);
    sites.pass(12);
    assert_eq!((sites.count("PUT"), versions(&sites.worlds[1])), (1, versions(here)));
}

#[test]
#[ignore = "slow"]
fn each_worker_sends_only_its_set_and_all_share_the_bandwidth() {
    let sites = Sites::new(1);
    let here = grown(&sites);
    let write =
        |size| (0..20).for_each(|number| drop(put(&here, &number.to_string(), &[], &bytes(size))));
    write(1);
    here.server()
        .replicator()
        .start_until_upgraded(&Runner::new(here.runtime.clone()), Ownership::Local);
    start_set(&here, 1);
    here.simulation.run_for(Duration::from_secs(3));
    for key in (0..20).map(|number| number.to_string()) {
        let set = here.store.registers().place("bucket", key.as_bytes()).set;
        assert_eq!(status(&here, &key), ["PENDING", "COMPLETED"][usize::from(set.0)]);
    }
    start_set(&here, 0);
    set_target(&here, 0, &json!({ "bandwidthlimit": 100_000 })).is_done();
    here.simulation.run_for(Duration::from_secs(3));
    write(100_000);
    let seconds = seconds_to_send(&here, 40);
    assert!((19.5..25.0).contains(&seconds), "{seconds}");
}

#[test]
#[ignore = "slow"]
fn keys_that_move_in_flight_arrive_and_their_deletes_do_not_overtake_them() {
    let sites = Sites::new(1);
    let here = grown(&sites);
    let keys: Vec<_> = (0..24).map(|number| number.to_string()).collect();
    let ids: Vec<_> = keys.iter().map(|key| put(&here, key, &[], b"data")).collect();
    delay(&sites, &here, |request| {
        Duration::from_secs(if request.method == "PUT" { 25 } else { 0 })
    });
    (0..3).for_each(|set| start_set(&here, set));
    here.simulation.run_for(Duration::from_secs(1));
    let store = here.store.for_records();
    here.simulation.block_on(&here.runtime, async move {
        store.rebalancer().begin_moves().await.unwrap();
        let seen = store.registers().current_assignment().await.unwrap();
        store.rebalancer().open_move(&seen, &seen.moves()[0]).await.unwrap();
        store.registers().current_assignment().await.unwrap();
    });
    let has_moved =
        |key: &str| here.store.registers().place("bucket", key.as_bytes()).set == SetIndex(2);
    let moved: Vec<_> = keys.iter().zip(&ids).filter(|(key, _)| has_moved(key)).collect();
    assert!(moved.len() >= 2, "{moved:?}");
    remove(&here, moved[0].0, moved[0].1);
    here.simulation.run_for(Duration::from_secs(100));
    assert_eq!(versions(&sites.worlds[0]), versions(&here));
    assert_eq!(status(&here, moved[1].0), "COMPLETED");
}

#[test]
#[ignore = "slow"]
fn tags_arrive_although_another_upload_of_the_version_completes_first() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, "");
    upload(here, 2);
    start_sender(here);
    sites.pass(3);
    // To the sender, the first upload completes only after its HEAD.
    let network = Rc::downgrade(&sites);
    here.connect_to(move |request| {
        let response = network.upgrade()?.answer(request)?;
        let status =
            if request.method == "HEAD" { http::StatusCode::NOT_FOUND } else { response.status };
        Some(outbound::Response { status, ..response })
    });
    here.ask("PUT", "/bucket/key?tagging", &[], super::sending::TAGS);
    sites.pass(3);
    assert_eq!(there.ask("GET", "/bucket/key?tagging", &[], b"").element("Value"), "d e");
}
