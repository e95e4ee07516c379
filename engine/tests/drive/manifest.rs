//! The two copies of a manifest: either is enough, and a start repairs the other.

use basalt_engine::drive::Drive;
use basalt_engine::format::Extent;
use basalt_engine::sim::SimDisk;
use basalt_engine::superblock::{self, Root, Superblock};
use basalt_engine::units::PayloadId;

use crate::many::{MEMORY, filled, opened};
use crate::support::{audit, check_small, digest, in_world, inspect, key};

const KEYS: u128 = 60;

fn copies(disk: &SimDisk) -> [Extent; 2] {
    let root = inspect(disk, async |drive| drive.superblock().root);
    [root.manifest, root.manifest_copy].map(|place| place.expect("there are two").extent)
}

fn has_fault(disk: &SimDisk) -> bool {
    inspect(disk, async |drive| drive.manifest_fault().is_some())
}

fn check_whole(disk: &SimDisk) {
    opened(disk, async |drive, _| {
        assert_eq!(drive.damaged(), None);
        for id in 1..KEYS {
            assert_eq!(digest(drive, &key(&format!("key {id}"))).await.slots.len(), 1);
            check_small(drive, PayloadId(id), 100).await;
        }
    });
    audit(disk);
}

#[test]
fn the_copies_are_stored_in_different_segments() {
    let disk = filled(KEYS);
    let regions = inspect(&disk, async |drive| drive.superblock().regions);
    let [first, copy] = copies(&disk).map(|extent| regions.segment_of(extent.span()));
    assert_ne!(first, copy);
}

#[test]
fn either_copy_is_enough_and_a_start_repairs_the_other() {
    for is_unreadable in [false, true] {
        let disk = filled(KEYS);
        for lost in [0, 1, 0] {
            let block = copies(&disk)[lost].start.0;
            match is_unreadable {
                true => disk.make_unreadable(block..block + 1),
                false => disk.rot(block, 700),
            }
            assert!(has_fault(&disk));
            check_whole(&disk);
            assert!(!has_fault(&disk), "copy {lost} is written again");
        }
    }
}

#[test]
fn a_repair_survives_a_power_cut_at_any_point() {
    let disk = filled(KEYS);
    disk.rot(copies(&disk)[0].start.0, 700);
    disk.record();
    opened(&disk, async |_, _| {});
    let recording = disk.take_recording();
    for point in 0..=recording.points() {
        check_whole(&recording.image_at(point, point as u64));
    }
}

#[test]
fn a_checkpoint_without_a_copy_opens_and_the_next_has_one() {
    let disk = filled(KEYS);
    in_world(&disk, 1, |storage, _| async move {
        let found = superblock::open(&storage).await.expect("the disk is well").expect("a drive");
        let earlier = Superblock { root: Root { manifest_copy: None, ..found.root }, ..found };
        superblock::write(&storage, &earlier).await.expect("the disk is well");
    });
    check_whole(&disk);
    opened(&disk, async |drive, _| drive.close().await.expect("the disk is well"));
    disk.rot(copies(&disk)[0].start.0, 700);
    check_whole(&disk);
}

#[test]
fn without_both_copies_the_drive_is_damaged_and_its_salvage_finds_nothing() {
    let disk = filled(KEYS);
    copies(&disk).iter().for_each(|extent| disk.rot(extent.start.0, 700));
    opened(&disk, async |drive, _| {
        assert!(drive.damaged().is_some() && !drive.is_readable_again().await);
    });
    let salvaged = in_world(&disk, 1, |storage, runtime| async move {
        let id = basalt_engine::units::DriveId(77);
        Drive::salvage(runtime, storage, id, MEMORY, &|_| {}, async || true).await
    });
    assert_eq!(salvaged.map(|salvaged| salvaged.kept), Ok(0));
    audit(&disk);
}
