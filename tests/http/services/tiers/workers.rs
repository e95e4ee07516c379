//! The lifecycle workers: their cost, their independence of each other, and their events.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner, Scope, Setting};
use basalt_config::pacing::ExpiryPace;
use basalt_encoding::date;
use basalt_engine::seam::Clock;
use basalt_engine::sim::WallSkew;
use basalt_engine::units::SetIndex;
use basalt_fixture::requests::{content_md5, locked};
use basalt_fixture::world::{World, world};
use basalt_jobs::Jobs;
use basalt_s3::testing::{NOW_MS, bytes};
use basalt_services::lifecycle;
use basalt_sets::placement::assignment::Move;
use basalt_store::testing::{DRIVES, TestStore, WALL_START_MS};
use basalt_store::{DAY_MS, Store};

use super::restore::restore;
use super::{AS_IT_IS, Other, RULE, add, pass, with_other};

const EXPIRE_NOW: &str = "<Expiration><Date>2001-01-01T00:00:00Z</Date></Expiration>";

pub(super) fn start(world: &World, scope: Scope) {
    let (runner, server) = (Runner::new(world.runtime.clone()), world.server());
    let pace = Setting::fixed(ExpiryPace::of_speed("fastest"));
    lifecycle::start(&runner, (scope, Ownership::Local), server.store(), server.notifier(), pace);
}

pub(super) fn start_all(world: &World) {
    start(world, Scope::Deployment);
    world.store.sets().indexes().for_each(|set| start(world, Scope::Set(set)));
}

pub(super) fn run(world: &World, seconds: u64) {
    world.simulation.run_for(Duration::from_secs(seconds));
}

fn set_day(world: &World, day: u64) {
    let offset_ms = (NOW_MS + day * DAY_MS).cast_signed() - WALL_START_MS;
    world.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
}

/// Lets the workers run on a later day, then returns to the day for which requests are signed.
pub(super) fn run_on_day(world: &World, day: u64) {
    set_day(world, day);
    run(world, 5);
    set_day(world, 0);
}

pub(super) fn world_over(store: TestStore) -> World {
    let world = World::over(store, false, |_| {});
    set_day(&world, 0);
    put(&world, "/bucket", b"");
    world
}

pub(super) fn put(world: &World, target: &str, body: &[u8]) {
    let response = world.ask("PUT", target, &[], body);
    assert_eq!(response.status, 200, "{}", response.text());
}

/// Sets a rule for each prefix and action.
fn set_rules(world: &World, rules: &[(&str, &str)]) {
    let rule = |(prefix, action): &(&str, &str)| {
        format!(
            "<Rule><Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter>{action}</Rule>"
        )
    };
    let rules: String = rules.iter().map(rule).collect();
    let document = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
    put(world, "/bucket?lifecycle", document.as_bytes());
}

fn keys(world: &World) -> Vec<String> {
    world.ask("GET", "/bucket", &[], b"").elements("Key").into_iter().map(str::to_owned).collect()
}

fn fill(world: &World, count: usize) {
    (0..count).for_each(|number| put(world, &format!("/bucket/{number}"), b"x"));
}

#[test]
fn a_set_expires_its_own_keys_while_another_set_is_offline() {
    let world = world_over(TestStore::with_sets(1, 3).upgraded());
    fill(&world, 30);
    set_rules(&world, &[("", EXPIRE_NOW)]);
    let mut others = keys(&world);
    others.retain(|key| world.store.registers().place("bucket", key.as_bytes()).set != SetIndex(1));
    assert!((1..30).contains(&others.len()));
    (0..DRIVES).for_each(|drive| world.lose(drive));
    start(&world, Scope::Deployment);
    start(&world, Scope::Set(SetIndex(1)));
    run(&world, 10);
    world.recover();
    assert_eq!(keys(&world), others);
}

#[test]
fn keys_expire_while_they_move_to_another_set() {
    for has_moved_logs in [false, true] {
        let world = world_over(TestStore::grown(1));
        fill(&world, 60);
        set_rules(&world, &[("", EXPIRE_NOW)]);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let opened = open_move(&store).await;
            if has_moved_logs {
                assert!(store.rebalancer().move_logs(&opened, drop).await.unwrap().moving > 0);
            }
        });
        start_all(&world);
        run(&world, 10);
        assert_eq!((keys(&world).len(), world.store.lifecycle().expiry_counts().expired), (0, 60));
    }
}

pub(super) async fn open_move(store: &Store) -> Move {
    store.rebalancer().begin_moves().await.unwrap();
    let seen = store.registers().current_assignment().await.unwrap();
    store.rebalancer().open_move(&seen, &seen.moves()[0]).await.unwrap();
    store.registers().current_assignment().await.unwrap().moves()[0].clone()
}

#[test]
fn only_the_deployments_owner_applies_rules_during_an_upgrade() {
    let world = world_over(TestStore::new(1, WALL_START_MS));
    let store = world.store.clone();
    let begin = async move { store.membership().begin_generations(SetIndex(0)).await };
    world.simulation.block_on(&world.runtime, begin).unwrap();
    fill(&world, 1);
    set_rules(&world, &[("", EXPIRE_NOW)]);
    for (scope, left) in [(Scope::Set(SetIndex(0)), 1), (Scope::Deployment, 0)] {
        start(&world, scope);
        run(&world, 5);
        assert_eq!(keys(&world).len(), left);
    }
}

#[test]
#[ignore = "slow"]
fn versions_that_cannot_be_due_are_rarely_listed() {
    let world = world();
    let listed = || world.store.lifecycle().expiry_counts().judged;
    fill(&world, 2000);
    set_rules(&world, &[("", &EXPIRE_NOW.replace("2001", "2101"))]);
    start_all(&world);
    run(&world, 5);
    assert_eq!(listed(), 0);

    set_rules(&world, &[("", "<Expiration><Days>1</Days></Expiration>"), ("tmp/", EXPIRE_NOW)]);
    for _ in 0..10 {
        put(&world, "/bucket/tmp/a", b"x");
        run(&world, 2);
        assert_eq!(world.ask("HEAD", "/bucket/tmp/a", &[], b"").status, 404);
    }
    let listed_daily = listed() - world.store.lifecycle().expiry_counts().expired;
    assert!((2000..=20 * 500).contains(&listed_daily), "one page per interval: {listed_daily}");
    run_on_day(&world, 2);
    assert_eq!(keys(&world).len(), 0);
}

/// Runs until the workers have found nothing to do, and checks that they then list no version.
fn run_until_idle(world: &World) {
    run(world, 5);
    let before = world.store.lifecycle().expiry_counts();
    run(world, 5);
    assert_eq!(world.store.lifecycle().expiry_counts(), before);
}

#[test]
fn an_idle_bucket_is_scanned_again_after_new_tags_or_rules_and_at_midnight() {
    let world = world_over(TestStore::with_sets(1, 5).upgraded());
    fill(&world, 3);
    let set_rule = |days: &str| {
        let rule = format!(
            "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><Tag><Key>a</Key>\
            <Value>b</Value></Tag></Filter>{days}</Rule></LifecycleConfiguration>"
        );
        put(&world, "/bucket?lifecycle", rule.as_bytes());
    };
    let tag = |key| {
        let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
        put(&world, &format!("/bucket/{key}?tagging"), tags.as_bytes());
    };
    set_rule("<Expiration><Days>1</Days></Expiration>");
    tag(0);
    start_all(&world);
    run_until_idle(&world);
    run_on_day(&world, 2);
    assert_eq!(keys(&world), ["1", "2"]);

    tag(1);
    run_until_idle(&world);
    // The key's set misses the new rules.
    let set = world.store.registers().place("bucket", b"1").set.0 as u8;
    (set * DRIVES..(set + 1) * DRIVES).for_each(|drive| world.lose(drive));
    set_rule(EXPIRE_NOW);
    world.recover();
    run_until_idle(&world);
    assert_eq!(keys(&world), ["2"]);

    tag(2);
    run(&world, 2);
    assert_eq!(keys(&world).len(), 0);
}

#[test]
fn a_change_is_noticed_whichever_drive_misses_it() {
    let world = world_over(TestStore::with_sets(1, 1).upgraded());
    set_rules(&world, &[("", EXPIRE_NOW)]);
    start_all(&world);
    for missing in 0..DRIVES {
        run_until_idle(&world);
        world.lose(missing);
        put(&world, &format!("/bucket/{missing}"), b"x");
        world.recover();
        world.lose((missing + 1) % DRIVES);
        run(&world, 2);
        world.recover();
        assert_eq!(world.store.lifecycle().expiry_counts().expired, u64::from(missing) + 1);
    }
}

#[test]
fn a_version_expires_when_its_retention_ends() {
    let world = locked();
    let until = date::iso(NOW_MS + 60_000);
    let lock = [
        ("x-amz-object-lock-mode", "COMPLIANCE"),
        ("x-amz-object-lock-retain-until-date", &until),
        ("content-md5", &content_md5(b"x")),
    ];
    assert_eq!(world.ask("PUT", "/bucket/key", &lock, b"x").status, 200);
    (0..2).for_each(|_| put(&world, "/bucket/key", b"x"));
    let keep_one = "<NoncurrentVersionExpiration><NewerNoncurrentVersions>1</NewerNoncurrentVersions>\
        </NoncurrentVersionExpiration>";
    set_rules(&world, &[("", keep_one)]);
    start_all(&world);
    run_until_idle(&world);
    assert_eq!(world.store.lifecycle().expiry_counts().expired, 0);
    run(&world, 52);
    assert_eq!(world.store.lifecycle().expiry_counts().expired, 1);
}

#[test]
fn a_hung_tier_delays_nothing_else() {
    let ((world, other), body) = (with_other(), bytes(3 << 20));
    let to = |tier| {
        format!("<Transition><Days>0</Days><StorageClass>{tier}</StorageClass></Transition>")
    };
    add(&world, AS_IT_IS).is_done();
    add(&world, ("Name", "WARM")).is_done();
    set_rules(&world, &[("cold/", &to("COLD")), ("warm/", &to("WARM")), ("tmp/", EXPIRE_NOW)]);
    put(&world, "/bucket/cold/read", &body);
    put(&world, "/bucket/cold/deleted", b"x");
    pass(&world);
    let remote = Rc::clone(&other);
    world.connect_to_slow(move |request| match request.to.path().contains("/COLD/") {
        true => Box::pin(std::future::pending()),
        false => Box::pin(std::future::ready(remote.answer(request))),
    });
    put(&world, "/bucket/cold/new", b"x");
    world.ask("DELETE", "/bucket/cold/deleted", &[], b"");
    assert_eq!(restore(&world, "cold/read?", 1).status, 202);
    let _readers =
        Vec::from_iter((0..40).map(|_| world.begin("GET", "/bucket/cold/read", &[], b"")));
    start_all(&world);
    run(&world, 3);

    let began = world.runtime.now();
    for key in ["local", "warm/a", "tmp/a"] {
        put(&world, &format!("/bucket/{key}"), &body);
    }
    run(&world, 3);
    assert!(world.ask("GET", "/bucket/local", &[], b"").body == body);
    assert_eq!(world.ask("HEAD", "/bucket/tmp/a", &[], b"").status, 404);
    let warm = world.ask("GET", "/bucket/warm/a", &[], b"");
    assert!(warm.body == body && warm.header("x-amz-storage-class") == "WARM");
    assert_eq!(restore(&world, "warm/a?", 1).status, 202);
    run(&world, 5);
    assert_eq!(restore(&world, "warm/a?", 1).status, 200);
    world.ask("DELETE", "/bucket/warm/a", &[], b"");
    run(&world, 3);
    assert!(!other.objects.borrow().keys().any(|name| name.contains("/WARM/")));
    assert!(world.runtime.now().since(began) < Duration::from_secs(13));
}

const TIERED: usize = 45;

/// Three sets, and [`TIERED`] objects that moved to a tier while a peer had this message version.
fn tiered_world(peer_version: Option<u8>) -> (World, Rc<Other>) {
    let world = world_over(TestStore::with_sets(1, 3).upgraded());
    world.store.sets().watch_peer_versions(move || peer_version);
    let other = Rc::new(Other::default());
    let remote = Rc::clone(&other);
    world.connect_to(move |request| remote.answer(request));
    add(&world, AS_IT_IS).is_done();
    fill(&world, TIERED);
    put(&world, "/bucket?lifecycle", RULE.as_bytes());
    pass(&world);
    assert_eq!(other.objects.borrow().len(), TIERED);
    world.store.sets().watch_peer_versions(|| None);
    (world, other)
}

fn delete_from(world: &World, first: usize) {
    for number in first..TIERED {
        assert_eq!(world.ask("DELETE", &format!("/bucket/{number}"), &[], b"").status, 204);
    }
}

fn counted_versions(world: &World) -> Option<u64> {
    let tiering = world.store.tiering();
    let usage =
        world.simulation.block_on(&world.runtime, async move { tiering.tier_usage().await });
    usage.unwrap().get("COLD").map(|usage| usage.versions)
}

#[test]
fn each_set_sweeps_its_own_references() {
    let (world, other) = tiered_world(None);
    delete_from(&world, 9);
    start(&world, Scope::Deployment);
    let sweep = |set| {
        assert_eq!(counted_versions(&world), None, "a set is not counted yet");
        start(&world, Scope::Set(set));
        run(&world, 5);
        other.objects.borrow().len()
    };
    // Each reference is on two of the three sets.
    let left = Vec::from_iter(world.store.sets().indexes().map(sweep));
    assert!((10..30).contains(&left[0]) && left[1..] == [9, 9], "{left:?}");
    assert_eq!(counted_versions(&world), Some(9));
}

#[test]
fn each_set_sweeps_a_share_of_the_references_that_are_on_all_sets() {
    let (world, other) = tiered_world(Some(10));
    delete_from(&world, 9);
    start(&world, Scope::Deployment);
    let mut left = TIERED;
    for set in world.store.sets().indexes() {
        assert_eq!(counted_versions(&world), None, "a share is not counted yet");
        start(&world, Scope::Set(set));
        run(&world, 5);
        let removed = std::mem::replace(&mut left, other.objects.borrow().len()) - left;
        assert!((5..20).contains(&removed), "{removed}");
    }
    assert_eq!((left, counted_versions(&world)), (9, Some(9)));
    for number in 0..9 {
        assert_eq!(world.ask("GET", &format!("/bucket/{number}"), &[], b"").body, b"x");
    }
    delete_from(&world, 0);
    run(&world, 5);
    assert_eq!((other.objects.borrow().len(), counted_versions(&world)), (0, None));
}

#[test]
fn the_deployments_owner_sweeps_everything_while_an_older_node_is_connected() {
    for peer_version in [None, Some(10)] {
        let (world, other) = tiered_world(peer_version);
        world.store.sets().watch_peer_versions(|| Some(10));
        delete_from(&world, 9);
        start(&world, Scope::Deployment);
        run(&world, 5);
        assert_eq!((other.objects.borrow().len(), counted_versions(&world)), (9, Some(9)));
    }
}

#[test]
fn a_transfer_times_out_only_when_it_stops_making_progress() {
    const TRANSFER: Duration = Duration::from_secs(600);
    for (stalls_after, class) in [(TRANSFER, "COLD"), (TRANSFER / 2, "STANDARD")] {
        let (world, other) = with_other();
        add(&world, AS_IT_IS).is_done();
        put(&world, "/bucket/key", &bytes(1000));
        put(&world, "/bucket?lifecycle", RULE.as_bytes());
        let clock = world.runtime.clone();
        world.connect_to_slow(move |request| {
            // Only the upload of the object is slow, and not the probe of the tier.
            if request.body.len() < 1000 {
                return Box::pin(std::future::ready(other.answer(request)));
            }
            let (began, meter, clock) = (clock.now(), clock.clone(), clock.clone());
            let bytes = move || Some(meter.now().since(began).min(stalls_after).as_secs());
            request.progress.attach(Rc::new(bytes));
            let (response, timeout) = (other.answer(request), request.timeout);
            Box::pin(async move {
                clock.sleep(TRANSFER.min(timeout)).await;
                response.filter(|_| TRANSFER < timeout)
            })
        });
        start_all(&world);
        run(&world, 700);
        let listed = world.ask("GET", "/bucket", &[], b"");
        assert_eq!(listed.element("StorageClass"), class);
    }
}

#[test]
fn the_chunks_of_one_object_are_transferred_concurrently() {
    let ((world, other), body) = (with_other(), bytes(17 << 20));
    add(&world, AS_IT_IS).is_done();
    put(&world, "/bucket/key", &body);
    put(&world, "/bucket?lifecycle", RULE.as_bytes());
    let (peak, in_flight, clock) = (Rc::new(Cell::new(0)), Rc::new(()), world.runtime.clone());
    let recorded = Rc::clone(&peak);
    world.connect_to_slow(move |request| {
        recorded.update(|peak| peak.max(Rc::strong_count(&in_flight)));
        let (response, token, clock) = (other.answer(request), in_flight.clone(), clock.clone());
        Box::pin(async move {
            clock.sleep(Duration::from_secs(1)).await;
            drop(token);
            response
        })
    });
    pass(&world);
    assert_eq!(peak.take(), 3);
    assert!(world.ask("GET", "/bucket/key", &[], b"").body == body);
    assert_eq!(peak.take(), 9);
}

#[test]
fn transitions_and_restores_emit_events() {
    let (world, other) = with_other();
    add(&world, AS_IT_IS).is_done();
    put(&world, "/bucket/key", b"data");
    put(&world, "/bucket?lifecycle", RULE.as_bytes());
    let events = "/bucket?events=s3:ObjectTransition:*&events=s3:ObjectRestore:*";
    let listener = world.begin("GET", events, &[], b"");
    let heard = |seconds| {
        run(&world, seconds);
        let name = |line: &str| {
            let event: serde_json::Value = serde_json::from_str(line).ok()?;
            event["Records"][0]["eventName"].as_str().map(str::to_owned)
        };
        let text = listener.receive();
        text.lines().filter_map(name).collect::<Vec<_>>()
    };
    other.is_down.set(true);
    start_all(&world);
    assert_eq!(heard(30)[0], "s3:ObjectTransition:Failed");
    other.is_down.set(false);
    assert_eq!(heard(30).last().unwrap(), "s3:ObjectTransition:Complete");
    restore(&world, "key?", 1);
    assert_eq!(heard(10), ["s3:ObjectRestore:Post", "s3:ObjectRestore:Completed"]);
    run_on_day(&world, 2);
    assert_eq!(heard(5), ["s3:ObjectRestore:Delete"]);
}
