//! Drives that are full, and space that comes back.

use std::time::Duration;

use basalt_cluster::positions::SetPositions;
use basalt_cluster::runner::Runner;
use basalt_cluster::workers::SetWorkers;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Spawn;
use basalt_engine::units::{BlockCount, DriveIndex, SetIndex};
use basalt_fixture::requests::{begin, complete, delete_all, put_part};
use basalt_fixture::world::{World, payloads, refused};
use basalt_s3::testing::NOW_MS;
use basalt_store::testing::TestStore;
use futures_util::FutureExt;
use futures_util::future::abortable;

const SET: SetIndex = SetIndex(0);
const MINUTES: Duration = Duration::from_secs(180);
const VERSIONS: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

fn workers(world: &World) -> SetWorkers {
    let runner = Runner::new(world.runtime.clone());
    SetWorkers::new(&runner, &world.store, SET, SetPositions::all_here(4))
}

/// Drives of that size, which are settled and swept of orphans. Nobody walks through all parts.
fn world(mib: u64) -> World {
    let store = TestStore::with_drives(1, NOW_MS.cast_signed(), 1, BlockCount(mib << 8));
    let world = World::over(store, false, |_| {});
    world.runtime.spawn(workers(&world).healing());
    world.runtime.spawn(workers(&world).orphan_sweep());
    put(&world, "/bucket", b"");
    world
}

/// Answers the version.
fn put(world: &World, target: &str, body: &[u8]) -> String {
    let answer = world.ask("PUT", target, &[], body);
    assert_eq!(answer.status, 200, "{target}: {}", answer.text());
    answer.header("x-amz-version-id").to_owned()
}

fn delete(world: &World, target: &str) {
    let answer = world.ask("DELETE", target, &[], b"");
    assert_eq!(answer.status, 204, "{target}: {}", answer.text());
}

/// Answers the version.
fn put_in_parts(world: &World, key: &str, parts: u32, part: &[u8]) -> String {
    let id = begin(world, key, &[]);
    let put = |number| put_part(world, key, &id, number, part).header("etag").to_owned();
    let etags: Vec<String> = (1..=parts).map(put).collect();
    let parts: Vec<(u32, &str)> = (1..).zip(etags.iter().map(String::as_str)).collect();
    let completed = complete(world, key, &id, &parts);
    assert!(!completed.element("ETag").is_empty(), "{}", completed.text());
    completed.header("x-amz-version-id").to_owned()
}

/// Puts objects until not even a small one is taken. Answers their keys.
fn fill(world: &World) -> Vec<String> {
    let mut keys = Vec::new();
    for bytes in [2 << 20, 200_000, 20_000, 4000] {
        let body = vec![7; bytes];
        let answer = loop {
            let key = format!("{bytes}-{}", keys.len());
            let answer = world.ask("PUT", &format!("/bucket/{key}"), &[], &body);
            if answer.status != 200 {
                break answer;
            }
            keys.push(key);
        };
        refused(&answer, 507, "XMinioStorageFull");
        assert!(answer.element("Message").contains("set 1"), "{}", answer.text());
    }
    keys
}

fn ask_drive(world: &World, drive: u8, request: Request) -> Reply {
    let mut replies = world.store.sets().mailbox().send(SET, vec![(DriveIndex(drive), request)]);
    let reply = world.simulation.block_on(&world.runtime, async move { replies.next().await });
    reply.expect("it answers").1
}

#[test]
#[ignore = "slow"]
fn full_drives_refuse_writes_and_accept_every_kind_of_delete() {
    let world = world(64);
    for bucket in ["/kept", "/empty"] {
        put(&world, bucket, b"");
    }
    put(&world, "/kept?versioning", VERSIONS);
    let tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    assert!(world.ask("PUT", "/empty?tagging", &[], tags).status < 300);
    let versions = [&b"one"[..], b"", b"three"].map(|body| put(&world, "/kept/key", body));
    put(&world, "/kept/marked", b"");
    let upload = begin(&world, "upload", &[]);
    assert_eq!(put_part(&world, "upload", &upload, 1, b"part").status, 200);
    let keys = fill(&world);
    let large = vec![7; 4 << 20];

    delete(&world, "/kept/marked");
    for version in [0, 2, 1] {
        delete(&world, &format!("/kept/key?versionId={}", versions[version]));
    }
    refused(&put_part(&world, "upload", &upload, 2, &large), 507, "XMinioStorageFull");
    delete(&world, &format!("/bucket/upload?uploadId={upload}"));
    delete(&world, "/empty");
    assert_eq!(world.ask("DELETE", "/kept", &[("x-minio-force-delete", "true")], b"").status, 204);
    refused(&world.ask("PUT", "/bucket/more", &[], &large), 507, "XMinioStorageFull");
    assert_eq!(world.ask("GET", &format!("/bucket/{}", keys[0]), &[], b"").body.len(), 2 << 20);

    for keys in keys.chunks(1000) {
        assert_eq!(delete_all(&world, keys.to_vec()).elements("Deleted").len(), keys.len());
    }
    world.simulation.run_for(MINUTES);
    let largest = |keys: &[String]| keys.iter().filter(|key| key.starts_with("2097152-")).count();
    let (before, again) = (largest(&keys), largest(&fill(&world)));
    // The index has begun segments of its own meanwhile.
    assert!(before >= 20 && again + 3 >= before, "{again} of {before}");
}

#[test]
fn a_set_is_full_though_one_drive_has_room() {
    let store = TestStore::with_drives(1, NOW_MS.cast_signed(), 1, BlockCount(64 << 8));
    let world = World::over(store, false, |_| {});
    put(&world, "/bucket", b"");
    world.lose(3);
    fill(&world);
    world.recover();
    fill(&world);
}

/// What `write` wrote while a drive was away is brought to that drive after all have run full.
fn is_repaired_on_full_drives(write: impl FnOnce(&World)) {
    let store = TestStore::with_drives(1, NOW_MS.cast_signed(), 1, BlockCount(64 << 8));
    let world = World::over(store, false, |_| {});
    put(&world, "/bucket", b"");
    // As much on the other drives as this one is to miss, so that it is the fullest.
    for other in 0..3 {
        world.lose(other);
        put(&world, &format!("/bucket/ahead-{other}"), &vec![7; 2 << 20]);
        world.recover();
    }
    world.lose(3);
    write(&world);
    world.recover();
    fill(&world);
    let unsettled = || match ask_drive(&world, 0, Request::Unsettled { after: None, limit: 1000 }) {
        Reply::Scanned { entries, .. } => entries.iter().any(|entry| entry.key.name() == b"key"),
        other => panic!("{other:?}"),
    };
    assert!(unsettled());
    world.runtime.spawn(workers(&world).healing());
    world.simulation.run_for(MINUTES);
    assert!(!unsettled());
}

#[test]
fn an_object_is_repaired_on_full_drives() {
    is_repaired_on_full_drives(|world| drop(put(world, "/bucket/key", &vec![7; 2 << 20])));
}

#[test]
#[ignore = "slow"]
fn parts_are_repaired_on_full_drives() {
    is_repaired_on_full_drives(|world| drop(put_in_parts(world, "key", 20, &vec![7; 100_000])));
}

#[test]
#[ignore = "slow"]
fn ten_thousand_parts_are_freed_within_minutes_of_deleting_their_object() {
    let world = world(1024);
    put_in_parts(&world, "stays", 20, b"part");
    world.simulation.run_for(MINUTES);
    let before = payloads(&world);
    put_in_parts(&world, "goes", 10_000, b"part");
    assert!(payloads(&world) >= before + 30_000);
    delete(&world, "/bucket/goes");
    world.simulation.run_for(MINUTES);
    assert_eq!(payloads(&world), before);
    assert_eq!(world.ask("GET", "/bucket/stays", &[], b"").body, b"part".repeat(20));
}

#[test]
fn parts_are_freed_with_their_version_and_no_sooner() {
    let world = world(1024);
    put_in_parts(&world, "key", 20, b"overwritten");
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").status, 200);
    put(&world, "/bucket/key", b"");
    put(&world, "/bucket?versioning", VERSIONS);
    let versions = [b"one", b"two"].map(|part| (put_in_parts(&world, "key", 20, part), part));
    for (version, part) in versions {
        world.simulation.run_for(MINUTES);
        let target = format!("/bucket/key?versionId={version}");
        assert_eq!(world.ask("GET", &target, &[], b"").body, part.repeat(20));
        delete(&world, &target);
    }
    world.simulation.run_for(MINUTES);
    assert_eq!(payloads(&world), 0);
}

#[test]
#[ignore = "slow"]
fn the_relocation_sweep_resumes_after_a_restart() {
    let world = world(1024);
    put_in_parts(&world, "key", 3_000, b"part");
    world.simulation.run_for(MINUTES);
    let sweep_one_page = || {
        let (sweep, process) = abortable(workers(&world).relocation_sweep());
        world.runtime.spawn(sweep.map(drop));
        world.simulation.run_for(Duration::from_millis(20_900));
        process.abort();
        let repair = world.store.repair();
        let position = async move { repair.sweep_position(SET, DriveIndex(0)).await };
        world.simulation.block_on(&world.runtime, position).unwrap()
    };
    let (first, second) = (sweep_one_page(), sweep_one_page());
    assert!(first.is_some() && second > first, "{first:?}, then {second:?}");
}
