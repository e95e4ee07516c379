//! A drive whose first MiB is gone opens from the superblock's far copy, and never counts as blank.

use basalt_engine::Error;
use basalt_engine::drive::Drive;
use basalt_engine::sim::SimDisk;
use basalt_engine::superblock::{self, Copies, REGION_END};
use basalt_engine::units::{BLOCK_BYTES, BlockIndex, PayloadId};

use crate::many::{disk, filled, opened, write};
use crate::support::{audit, check_small, copier, in_world, inspect, overwrite};

const KEYS: u128 = 40;

fn check_whole(disk: &SimDisk) {
    opened(disk, async |drive, _| {
        assert_eq!(drive.damaged(), None);
        for id in 1..KEYS {
            check_small(drive, PayloadId(id), 100).await;
        }
    });
    audit(disk);
}

fn zero_first_mebibyte(disk: &SimDisk) {
    overwrite(disk, 0..REGION_END.0, |_| [0; BLOCK_BYTES]);
}

#[test]
fn a_drive_opens_whatever_happened_to_its_first_mebibyte() {
    let faults: [fn(&SimDisk); 3] = [
        zero_first_mebibyte,
        |disk| overwrite(disk, 0..REGION_END.0, |at| [at as u8 | 1; BLOCK_BYTES]),
        |disk| disk.make_unreadable(0..REGION_END.0),
    ];
    for fault in faults {
        let disk = filled(KEYS);
        fault(&disk);
        check_whole(&disk);
        assert!(inspect(&disk, async |drive| drive.copies().iter().all(Option::is_some)));
    }
}

#[test]
fn the_far_copy_is_valid_at_every_moment_of_a_checkpoint() {
    let disk = filled(KEYS);
    disk.record();
    opened(&disk, async |drive, runtime| {
        write(drive, runtime, KEYS..KEYS + 5).await;
        drive.close().await.expect("the disk is well");
    });
    let recording = disk.take_recording();
    for point in 0..=recording.points() {
        // Subsets 0 and 1 drop or keep each write whole. A torn far copy would be a second fault.
        let disk = recording.image_at(point, point as u64 % 2);
        zero_first_mebibyte(&disk);
        check_whole(&disk);
    }
}

#[test]
fn an_open_drive_still_notices_that_its_first_mebibyte_is_gone() {
    let disk = filled(KEYS);
    let (same, other) = (disk.clone(), copier(&disk)());
    zero_first_mebibyte(&other);
    opened(&disk, async move |drive, _| {
        same.overwrite_with(&other);
        assert!(drive.probe().await.is_err());
    });
}

#[test]
fn a_drive_without_any_superblock_is_not_blank() {
    let disk = filled(KEYS);
    let segments_start = inspect(&disk, async |drive| drive.superblock().regions.segments_start);
    overwrite(&disk, 0..segments_start.0, |_| [0; BLOCK_BYTES]);
    in_world(&disk, 1, |storage, runtime| async move {
        assert!(!Copies::read(&storage).await.expect("it is readable").is_blank());
        let opened = Drive::open(runtime, storage).await.map(drop);
        assert_eq!(opened, Err(Error::Corrupt { what: "superblock", at: BlockIndex(0) }));
    });
}

#[test]
fn a_drive_whose_superblocks_cannot_be_read_reports_the_read_error() {
    let disk = filled(KEYS);
    let segments_start = inspect(&disk, async |drive| drive.superblock().regions.segments_start);
    disk.make_unreadable(0..segments_start.0);
    in_world(&disk, 1, |storage, runtime| async move {
        let copies = Copies::read(&storage).await.expect("no copy has a later format");
        assert!(copies.read_error().is_some() && !copies.is_blank());
        let opened = Drive::open(runtime, storage).await.map(drop);
        assert!(matches!(opened, Err(Error::Io { operation: "read", .. })), "{opened:?}");
    });
}

/// The journal of an earlier release may be anywhere in its ring, also in the block of the far copy.
#[test]
fn a_drive_of_an_earlier_release_gets_the_far_copy() {
    for before_end in 0..8 {
        let disk = disk();
        in_world(&disk, 1, move |storage, _| async move {
            let mut found = superblock::open(&storage).await.expect("it is well").expect("a drive");
            found.regions.journal.length.0 += 1;
            found.root.journal_at = BlockIndex(found.regions.journal.end().0 - before_end);
            superblock::write(&storage, &found).await.expect("the disk is well");
        });
        opened(&disk, async |drive, runtime| write(drive, runtime, 1..KEYS).await);
        disk.power_cut();
        zero_first_mebibyte(&disk);
        check_whole(&disk);
    }
}
