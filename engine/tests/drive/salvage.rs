//! Tests that salvage keeps all readable data of a damaged drive and claims no other.

use basalt_engine::drive::{Drive, SalvageProgress};
use basalt_engine::request::Request;
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{DriveId, DriveIndex, OperationId, PayloadId};

use crate::many::{MEMORY, filled, opened, write};
use crate::support::{
    audit, check_small, digest, formatted_disk, idle, in_world, inspect, key, orphans, put_ok,
    stage_run, with_drive,
};

const KEYS: u128 = 400;
const NEW: DriveId = DriveId(77);

fn salvage(disk: &SimDisk) -> SalvageProgress {
    let salvaged = in_world(disk, 1, |storage, runtime| async move {
        Drive::salvage(runtime, storage, NEW, MEMORY, &|_| {}, async || true).await
    });
    audit(disk);
    salvaged.expect("the disk is well otherwise")
}

/// How many objects are whole. The others are not there, or not settled.
fn whole(disk: &SimDisk) -> u128 {
    opened(disk, async |drive, _| {
        assert!(drive.id() == NEW && !drive.is_in_its_map(DriveIndex(0)), "it must not vote");
        drive.verify_index().await.expect("it is sound");
        put_ok(drive, "afterwards", 1 << 70).await;
        let mut whole = 0;
        for id in 1..KEYS {
            let slots = digest(drive, &key(&format!("key {id}"))).await.slots;
            if slots.iter().any(|slot| slot.settled || slot.has_shards) {
                check_small(drive, PayloadId(id), 100).await;
                whole += 1;
            }
        }
        whole
    })
}

#[test]
fn a_salvage_keeps_the_rest_of_the_index_when_any_block_is_lost() {
    let mut extents = inspect(&filled(KEYS), async |drive| drive.index_extents());
    let manifests = inspect(&filled(KEYS), async |drive| drive.manifest_extents());
    extents.retain(|extent| !manifests.contains(extent));
    let mut kept = Vec::new();
    for block in extents.iter().flat_map(|extent| extent.start.0..extent.end().0) {
        let disk = filled(KEYS);
        disk.rot(block, 100);
        salvage(&disk);
        kept.push(whole(&disk));
    }
    kept.sort_unstable();
    assert!(kept[kept.len() / 2] > KEYS / 2, "{kept:?}");
}

#[test]
fn an_interrupted_salvage_keeps_the_journal_entries_before_the_damage() {
    let disk = filled(KEYS - 50);
    opened(&disk, async |drive, runtime| {
        write(drive, runtime, KEYS - 50..KEYS).await;
        put_ok(drive, "lost", 1 << 80).await;
        idle(runtime).await;
    });
    let batches = inspect(&disk, async |drive| drive.batches().await);
    disk.rot(batches[batches.len() - 2].at.0, 700);
    disk.record();
    let all = 2 * (KEYS as u64 - 1);
    assert_eq!(salvage(&disk), SalvageProgress { kept: all, of: all });
    let recording = disk.take_recording();
    for point in 0..=recording.points() {
        let cut = recording.image_at(point, point as u64);
        if inspect(&cut, async |drive| drive.damage().is_some()) {
            salvage(&cut);
        }
        assert_eq!(whole(&cut), KEYS - 1, "cut at {point}");
    }
}

#[test]
fn a_salvage_drops_a_shard_whose_space_was_freed_in_a_lost_batch() {
    let disk = formatted_disk(1);
    with_drive(&disk, 2, |drive, runtime| async move {
        let stage =
            async |id| stage_run(&drive, PayloadId(id), &key("k"), OperationId(id), 31).await;
        stage(1).await;
        stage(2).await;
        drive.checkpoint().await.expect("the disk is well");
        drive.handle(Request::Discard { payload: PayloadId(1) }).await;
        stage(3).await;
        idle(&runtime).await;
    });
    let batches = inspect(&disk, async |drive| drive.batches().await);
    disk.rot(batches[0].at.0, 600);
    let given_up = in_world(&disk, 1, |storage, runtime| async move {
        Drive::salvage(runtime, storage, NEW, MEMORY, &|_| {}, async || false).await
    });
    assert!(given_up.is_err() && inspect(&disk, async |drive| drive.superblock().drive != NEW));
    salvage(&disk);
    assert_eq!(opened(&disk, async |drive, _| orphans(drive).await), [PayloadId(2)]);
}
