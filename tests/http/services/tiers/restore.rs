//! RestoreObject: its responses, and the restored copy under faults and background work.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_fixture::requests::{COMPRESS_ALL, begin, complete, compressible, keyed, put_part};
use basalt_fixture::world::{Response, World, etag, payloads, refused, world};
use basalt_jobs::{Jobs, Restorer};
use basalt_s3::testing::bytes;
use basalt_sets::warnings::Warning::KeptData;
use basalt_store::LOST_AFTER;
use basalt_store::testing::{DRIVES, TestStore, free_orphans, settle_all};

use super::workers::{open_move, put, run, run_on_day, start_all, world_over};
use super::{AS_IT_IS, Other, RULE, add, pass};

const ONGOING: &str = r#"ongoing-request="true""#;
const VERSIONING: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const TAGS: &[u8] = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";

/// `target` is a key and the start of a query.
pub(super) fn restore(world: &World, target: &str, days: u32) -> Response {
    let document = format!("<RestoreRequest><Days>{days}</Days></RestoreRequest>");
    world.ask("POST", &format!("/bucket/{target}restore"), &[], document.as_bytes())
}

fn get(world: &World, target: &str) -> Response {
    world.ask("GET", &format!("/bucket/{target}"), &[], b"")
}

fn status(world: &World) -> String {
    world.ask("HEAD", "/bucket/key", &[], b"").header("x-amz-restore").to_owned()
}

/// Adds a tier and transitions all objects to it.
fn transition(world: &World) -> Rc<Other> {
    let other = Rc::new(Other::default());
    let remote = Rc::clone(&other);
    world.connect_to(move |request| remote.answer(request));
    add(world, AS_IT_IS).is_done();
    put(world, "/bucket?lifecycle", RULE.as_bytes());
    pass(world);
    other
}

/// Runs restores with segments of 100 kB.
fn start_restorers(world: &World) {
    for set in world.store.sets().indexes() {
        let restorer = Restorer::new(&world.store.tiering(), set, Rc::new(|_| Box::pin(async {})));
        let (mut restorer, clock) = (restorer.with_segments_of(100_000), world.runtime.clone());
        world.runtime.spawn(async move {
            // The loop ends when a test takes the restorer's set offline.
            while restorer.start_due().await.is_ok() {
                clock.sleep(Duration::from_secs(1)).await;
            }
        });
    }
}

/// Heals, frees everything that no record needs, and counts the remaining shards.
fn heal_and_collect(world: &World) -> usize {
    for _ in 0..2 {
        world.let_readers_go();
        let (store, set) = (world.store.clone(), SetIndex(0));
        world.simulation.block_on(&world.runtime, async move {
            store.uploads().sweep(set, Duration::ZERO).await.unwrap();
            settle_all(&store).await;
            store.registers().release_relocated(set, DriveSet::all(4), None).await.unwrap();
            free_orphans(&store).await;
        });
    }
    payloads(world)
}

fn upload(world: &World, key: &str, headers: &[(&str, &str)], body: &[u8], parts: usize) {
    if parts == 0 {
        return assert_eq!(world.ask("PUT", &format!("/bucket/{key}"), headers, body).status, 200);
    }
    let id = begin(world, key, headers);
    let send = |(number, part)| put_part(world, key, &id, number, part).header("etag").to_owned();
    let etags = Vec::from_iter((1..).zip(body.chunks(body.len() / parts)).map(send));
    let parts = Vec::from_iter((1..).zip(etags.iter().map(String::as_str)));
    assert_eq!(complete(world, key, &id, &parts).status, 200);
}

#[test]
fn a_restore_starts_finishes_is_extended_and_expires() {
    let (world, body) = (world(), bytes(50_000));
    refused(&restore(&world, "key?", 1), 404, "NoSuchKey");
    put(&world, "/bucket/key", &body);
    refused(&restore(&world, "key?", 1), 403, "InvalidObjectState");
    let other = transition(&world);
    let chunks = other.objects.borrow().clone();
    refused(&restore(&world, "key?", 0), 400, "InvalidArgument");
    refused(
        &world.ask("POST", "/bucket/key?restore", &[], b"<RestoreRequest/>"),
        400,
        "MalformedXML",
    );
    refused(&world.ask_unsigned("POST", "/bucket/key?restore", &[], b""), 403, "AccessDenied");

    // The workers start after the request, as after a restart, and the tier is offline at first.
    other.is_down.set(true);
    assert_eq!(restore(&world, "key?", 1).status, 202);
    start_all(&world);
    run(&world, 30);
    refused(&restore(&world, "key?", 1), 409, "RestoreAlreadyInProgress");
    assert_eq!(status(&world), ONGOING);
    other.is_down.set(false);
    run(&world, 60);
    let until = |day| format!(r#"ongoing-request="false", expiry-date="{day} 2013 00:00:00 GMT""#);
    assert_eq!(status(&world), until("Sun, 26 May"));
    let restored = get(&world, "key");
    assert_eq!(
        (restored.header("x-amz-storage-class"), restored.header("etag")),
        ("COLD", &*etag(&body))
    );

    world.store.test_mailbox().has_corrupt_shards.set(true);
    assert!(get(&world, "key").body == body, "the tier stands in for a corrupt copy");
    world.store.test_mailbox().has_corrupt_shards.set(false);

    assert_eq!(restore(&world, "key?", 5).status, 200);
    run_on_day(&world, 2);
    assert_eq!(status(&world), until("Thu, 30 May"));
    assert_eq!(restore(&world, "key?", 2).status, 200);
    run_on_day(&world, 3);
    assert_eq!(status(&world), "");
    assert!(*other.objects.borrow() == chunks && get(&world, "key").body == body);
}

#[test]
fn a_copy_of_any_form_is_healed_serves_reads_and_frees_its_space() {
    for (size, parts) in [(10, 0), (10, 1), (60_000, 3), (360_000, 0), (360_000, 18)] {
        for headers in [&[][..], &[("x-amz-server-side-encryption", "AES256")]] {
            let (world, body) = (keyed(), bytes(size));
            upload(&world, "key", headers, &body, parts);
            let other = transition(&world);
            let shards = heal_and_collect(&world);
            world.lose(0);
            assert_eq!(restore(&world, "key?", 1).status, 202);
            start_restorers(&world);
            run(&world, 20);
            other.is_down.set(true);
            world.recover();
            put(&world, "/bucket/key?tagging", TAGS);
            assert!(heal_and_collect(&world) > shards);
            world.lose(1);
            assert!(get(&world, "key").body == body, "{size} in {parts}");
            let last = get(&world, &format!("key?partNumber={}", parts.max(1)));
            assert!(last.body == body[size - size / parts.max(1)..], "{size} in {parts}");
            world.recover();

            run_on_day(&world, 2);
            assert!(
                heal_and_collect(&world) > shards,
                "the tier has not shown that it has the data"
            );
            other.is_down.set(false);
            run_on_day(&world, 3);
            assert_eq!(heal_and_collect(&world), shards, "{size} in {parts}");
            assert!(get(&world, "key").body == body);
        }
    }
}

/// This happens to a deployment restored from a backup, once the original deployment has deleted the version.
#[test]
fn a_restored_copy_outlasts_its_expiry_while_the_tier_lacks_its_data() {
    let (world, body) = (world(), bytes(50_000));
    put(&world, "/bucket/key", &body);
    let other = transition(&world);
    assert_eq!(restore(&world, "key?", 1).status, 202);
    start_restorers(&world);
    run(&world, 20);
    other.has_lost_objects.set(true);
    let (chunks, kept) = (other.objects.take(), || world.store.sets().warnings().count(KeptData));
    run_on_day(&world, 2);
    heal_and_collect(&world);
    assert!(get(&world, "key").body == body, "the last copy is gone");
    assert_eq!(kept(), 1);

    other.objects.replace(chunks);
    let shards = heal_and_collect(&world);
    run_on_day(&world, 3);
    assert!(heal_and_collect(&world) < shards && kept() == 0);
}

#[test]
fn an_interrupted_download_resumes_after_its_last_segment() {
    let (world, body) = (world(), bytes(400_000));
    put(&world, "/bucket/key", &body);
    let (other, fetches_left) = (transition(&world), Rc::new(Cell::new(2_u32)));
    let left = Rc::clone(&fetches_left);
    world.connect_to(move |request| {
        left.set(left.get().checked_sub(1)?);
        other.answer(request)
    });
    restore(&world, "key?", 1);
    start_restorers(&world);
    heal_and_collect(&world);
    assert_eq!(status(&world), ONGOING);
    fetches_left.set(2);
    run(&world, 200);
    assert!(get(&world, "key").body == body);
}

#[test]
fn a_lost_copy_does_not_make_its_version_lost() {
    let (world, body) = (world(), bytes(400_000));
    put(&world, "/bucket/key", &body);
    transition(&world);
    restore(&world, "key?", 1);
    let (store, set) = (world.store.clone(), SetIndex(0));
    world.simulation.block_on(&world.runtime, async move {
        let restorer = Restorer::new(&store.tiering(), set, Rc::new(|_| Box::pin(async {})));
        restorer.with_segments_of(100_000).start_due().await.unwrap();
        store.runtime().sleep(Duration::from_secs(60)).await;
        settle_all(&store).await;
        let segments = || Request::Relocated { after: None, limit: 100 };
        let (shards, _) = store.registers().payload_page(set, DriveSet::all(4), segments).await;
        assert_eq!(shards.len(), 16);
        for (drive, shard) in shards {
            let drive = &store.test_mailbox().drives[usize::from(drive.0)];
            drive.handle(Request::Release { payload: shard.payload }).await;
        }
    });
    assert!(get(&world, "key").body == body);
    let store = world.store.clone();
    let info = world.simulation.block_on(&world.runtime, async move {
        settle_all(&store).await;
        store.repair().fence_lost_writers(set).await.unwrap();
        store.runtime().sleep(LOST_AFTER).await;
        settle_all(&store).await;
        store.objects().head("bucket", &"key".into(), None).await.unwrap()
    });
    assert_eq!((info.tier.as_deref(), info.restore), (Some("COLD"), None));
}

#[test]
#[ignore = "slow"]
fn two_workers_and_a_writer_race_without_loss_or_leak() {
    for seed in 0..36 {
        let (world, body) = (World::new(seed), bytes(if seed % 4 < 2 { 50_000 } else { 150_000 }));
        let is_versioned = seed % 2 == 0;
        put(&world, "/bucket", b"");
        if is_versioned {
            put(&world, "/bucket?versioning", VERSIONING);
        }
        let written = world.ask("PUT", "/bucket/key", &[], &body);
        let id = if is_versioned { written.header("x-amz-version-id") } else { "null" };
        let (other, version) = (transition(&world), format!("key?versionId={id}"));
        let shards = heal_and_collect(&world);
        assert_eq!(restore(&world, &format!("{version}&"), 1).status, 202);
        world.delay_requests(Duration::from_millis(2));
        start_restorers(&world);
        start_restorers(&world);
        world.simulation.run_for(Duration::from_millis(seed));
        let is_tagged = seed % 3 == 0;
        match is_tagged {
            true => put(&world, "/bucket/key?tagging", TAGS),
            false => put(&world, "/bucket/key", b""),
        }
        heal_and_collect(&world);
        other.is_down.set(true);
        let (read, is_kept) = (get(&world, &version), is_versioned || is_tagged);
        assert!(read.body == if is_kept { &body[..] } else { b"" }, "seed {seed}");
        assert_eq!(read.header("x-amz-tagging-count") == "1", is_tagged, "seed {seed}");
        other.is_down.set(false);
        run_on_day(&world, 2);
        assert_eq!(heal_and_collect(&world), shards, "seed {seed}");
    }
}

#[test]
fn a_copy_moves_to_another_set_and_expires_there() {
    for (size, parts) in [(10, 1), (50_000, 0), (120_000, 1)] {
        let (world, body) = (world_over(TestStore::grown(1)), bytes(size));
        let mut keys = Vec::from_iter((0..40).map(|number| number.to_string()));
        keys.iter().for_each(|key| upload(&world, key, &[], &body, parts));
        let other = transition(&world);
        keys.iter().for_each(|key| assert_eq!(restore(&world, &format!("{key}?"), 1).status, 202));
        start_restorers(&world);
        run(&world, 10);
        other.is_down.set(true);
        let store = world.store.clone();
        let moved = world.simulation.block_on(&world.runtime, async move {
            let opened = open_move(&store).await;
            store.rebalancer().move_logs(&opened, drop).await.unwrap();
            for _ in 0..5 {
                if store.rebalancer().rebalance_payloads(opened.from, drop).await.unwrap().seals
                    == 0
                {
                    return opened;
                }
            }
            panic!("the move does not end");
        });
        keys.retain(|key| world.store.registers().place("bucket", key.as_bytes()).set == moved.to);
        assert!(!keys.is_empty());
        (0..DRIVES).for_each(|drive| world.lose(moved.from.0 as u8 * DRIVES + drive));
        assert!(keys.iter().all(|key| get(&world, key).body == body), "{size}");
        world.recover();
        start_restorers(&world);
        other.is_down.set(false);
        run_on_day(&world, 2);
        for read in keys.iter().map(|key| get(&world, key)) {
            assert!(read.body == body && read.header("x-amz-restore").is_empty(), "{size}");
        }
    }
}

#[test]
fn compressed_objects_stay_compressed_on_the_tier_and_when_restored() {
    // The restored copy of the zeros is short enough to be stored with its record.
    for mask in [7, 0] {
        transition_and_restore(&compressible(800_000, mask));
    }
}

fn transition_and_restore(body: &[u8]) {
    let world = keyed().at_newest_level();
    world.adjust(COMPRESS_ALL);
    let encrypted = [("x-amz-server-side-encryption", "AES256")];
    let objects = [("a", &[][..], 0), ("b", &encrypted, 0), ("c", &[], 2), ("d", &encrypted, 20)];
    for (key, headers, parts) in objects {
        upload(&world, key, headers, body, parts);
    }
    let other = transition(&world);
    let on_tier: usize = other.objects.borrow().values().map(|chunk| chunk.len()).sum();
    assert!((1..2 * body.len()).contains(&on_tier), "{on_tier} bytes");
    let read_all = || {
        for (key, ..) in objects {
            assert!(get(&world, key).body == body, "{key}");
            let range = [("range", "bytes=300000-500000")];
            let part = world.ask("GET", &format!("/bucket/{key}"), &range, b"");
            assert!(part.body == body[300_000..=500_000], "{key}");
            assert_eq!(part.header("x-amz-storage-class"), "COLD");
        }
    };
    read_all();
    for (key, ..) in objects {
        assert_eq!(restore(&world, &format!("{key}?"), 1).status, 202);
    }
    start_restorers(&world);
    run(&world, 60);
    other.is_down.set(true);
    read_all();
}
