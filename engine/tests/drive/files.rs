//! A drive that grows: its format changes before it has a second file, and its capacity follows the file system.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::format::{FORMAT, SEVERAL_FILES_FORMAT};
use basalt_engine::request::Reply;
use basalt_engine::seam::{Clock, Storage};
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{BlockCount, OperationId, PayloadId};

use crate::support::{
    SEGMENT_BLOCKS, SEGMENTS, SEGMENTS_START, SimDrive, audit, check_run, formatted_disk, in_world,
    inspect, key, make_former, put_ok, stage_run, with_drive,
};

const FIRST_FILE: BlockCount = BlockCount(SEGMENTS_START + 9 * SEGMENT_BLOCKS + 5);
const SHARDS: u128 = 20;

fn stored_format(disk: &SimDisk) -> u16 {
    inspect(disk, async |drive| drive.superblock().stored_format())
}

fn write(disk: &SimDisk, seed: u64, shards: std::ops::Range<u128>) {
    with_drive(disk, seed, |drive, _| async move {
        for id in shards {
            let (payload, key) = (PayloadId(id), key("long"));
            let staged = stage_run(&drive, payload, &key, OperationId(id), 15);
            // Checkpoints write the superblock too.
            let (reply, checkpoint) = futures_util::join!(staged, drive.checkpoint());
            assert!(
                matches!((&reply, &checkpoint), (Reply::Done, Ok(()))),
                "{reply:?} {checkpoint:?}"
            );
        }
    });
}

#[test]
fn a_drive_with_several_files_has_the_matching_format_after_any_power_cut() {
    for seed in 0..4 {
        let disk = formatted_disk(seed);
        disk.limit_first_file(FIRST_FILE);
        write(&disk, seed, 0..1);
        assert_eq!(stored_format(&disk), FORMAT, "one file is enough so far");
        disk.record();
        write(&disk, seed, 1..SHARDS);
        let recording = disk.take_recording();
        for point in 0..=recording.points() {
            let cut = recording.image_at(point, point as u64);
            let length = in_world(&cut, 1, |storage, _| async move { storage.geometry().length });
            let format = stored_format(&cut);
            assert!(length <= FIRST_FILE || format == SEVERAL_FILES_FORMAT, "cut at {point}");
            audit(&cut);
        }
        assert_eq!(stored_format(&disk), SEVERAL_FILES_FORMAT);
        with_drive(&disk, seed, |drive, _| async move {
            for id in 0..SHARDS {
                check_run(&drive, PayloadId(id), 15).await;
            }
        });
    }
}

#[test]
fn a_drive_with_a_checkpoint_of_format_1_may_have_several_files() {
    let disk = formatted_disk(1);
    make_former(&disk);
    disk.limit_first_file(BlockCount(SEGMENTS_START + SEGMENT_BLOCKS));
    write(&disk, 2, 0..2);
    let formats = |disk: &SimDisk| {
        (inspect(disk, async |drive| drive.superblock().format), stored_format(disk))
    };
    assert_eq!(formats(&disk), (1, SEVERAL_FILES_FORMAT));
    with_drive(&disk, 2, |drive, _| async move {
        drive.upgrade_legacy_format().await.expect("the disk is well");
        check_run(&drive, PayloadId(1), 15).await;
    });
    assert_eq!(formats(&disk), (FORMAT, SEVERAL_FILES_FORMAT));
}

fn capacity_segments(drive: &Rc<SimDrive>) -> u64 {
    drive.segment_space().total_bytes / BlockCount(SEGMENT_BLOCKS).bytes()
}

#[test]
fn the_capacity_of_an_idle_drive_follows_the_free_space() {
    let disk = formatted_disk(1);
    disk.limit_free(Some(10 * SEGMENT_BLOCKS));
    let device = disk.clone();
    with_drive(&disk, 2, |drive, runtime| async move {
        assert_eq!(capacity_segments(&drive), 10);
        for (free, capacity) in [(Some(4 * SEGMENT_BLOCKS), 4), (None, SEGMENTS)] {
            device.limit_free(free);
            runtime.sleep(Duration::from_secs(11)).await;
            drive.probe().await.expect("the disk is well");
            assert_eq!(capacity_segments(&drive), capacity);
        }
        put_ok(&drive, "key", 1).await;
    });
}
