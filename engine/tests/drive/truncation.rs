//! A truncated storage: the drive serves the rest, never serves or overwrites the lost data, and reports it.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{Drive, ScrubRate};
use basalt_engine::record::Kind;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Storage;
use basalt_engine::sim::SimDisk;
use basalt_engine::superblock::{self, Files, Superblock};
use basalt_engine::units::{Ballot, BlockCount, BlockIndex, OperationId, PayloadId, Slot};

use crate::support::{
    EPOCH, SEGMENTS_START, SimDrive, audit, check_run, formatted_disk, idle, in_world, inspect,
    key, layout, put_ok, record, settle, stage_run, with_drive,
};

const SHARDS: u128 = 8;
const BLOCKS: u64 = 15;

async fn stage(drive: &Rc<SimDrive>, id: u128) {
    let key = key(&format!("key {id}"));
    let reply = stage_run(drive, PayloadId(id), &key, OperationId(id), BLOCKS).await;
    assert!(matches!(reply, Reply::Done), "{reply:?}");
}

async fn put_long(drive: &Rc<SimDrive>, id: u128) {
    stage(drive, id).await;
    let (name, slot) = (format!("key {id}"), Slot::first(0));
    let record = record(Kind::Data, OperationId(id), vec![layout(PayloadId(id), BLOCKS * 4096)]);
    let (epoch, key, ballot) = (EPOCH, key(&name), Ballot::FAST);
    let accept =
        Request::Accept { epoch, key, slot, ballot, base: None, record, copy: None, fresh: true };
    assert!(matches!(drive.handle(accept).await, Reply::Accepted { has_shards: true }));
    settle(drive, &name, slot, id).await;
}

/// A drive with settled objects, and an orphan after them. Its index is stored before all of them.
fn written() -> SimDisk {
    let disk = formatted_disk(1);
    with_drive(&disk, 2, |drive, runtime| async move {
        put_ok(&drive, "small", 100).await;
        drive.checkpoint().await.expect("the disk is well");
        for id in 1..=SHARDS {
            put_long(&drive, id).await;
        }
        stage(&drive, 50).await;
        idle(&runtime).await;
    });
    disk
}

fn lost(disk: &SimDisk) -> Vec<u128> {
    let verified = inspect(disk, async |drive| drive.verify().await.expect("the index is there"));
    verified.faults.iter().map(|(payload, _)| payload.0).collect()
}

fn index_end(disk: &SimDisk) -> u64 {
    let extents = inspect(disk, async |drive| drive.index_extents());
    extents.iter().map(|extent| extent.end().0).max().expect("an index")
}

fn length(disk: &SimDisk) -> u64 {
    in_world(disk, 1, |storage, _| async move { storage.geometry().length.0 })
}

/// Clears the recorded length, as a release that records none would leave it.
fn forget_length(disk: &SimDisk) {
    in_world(disk, 1, |storage, _| async move {
        let found = superblock::open(&storage).await.expect("the disk is well").expect("a drive");
        let earlier = Superblock { files: Files::default(), ..found };
        superblock::write(&storage, &earlier).await.expect("the disk is well");
    });
}

/// Opens the drive, and heals the shards that it reports.
fn heal(disk: &SimDisk, lost: &[u128]) {
    let lost = lost.to_vec();
    with_drive(disk, 2, |drive, runtime| async move {
        idle(&runtime).await;
        for id in 1..=SHARDS {
            assert_eq!(
                drive.is_marked_corrupt(PayloadId(id)),
                lost.contains(&id),
                "shard {id} of {lost:?}"
            );
        }
        let pace = ScrubRate { bytes_per_second: 1 << 20, pass: Duration::from_secs(1000) };
        let found = drive.scrub(pace).await.expect("the drive works").corrupt;
        assert_eq!(found.map(|found| found.payload.0), lost.contains(&50).then_some(50));
        put_long(&drive, 60).await;
        for id in lost.iter().filter(|id| **id <= SHARDS) {
            let read = Request::ReadRun {
                payload: PayloadId(*id),
                first_block: 0,
                blocks: BLOCKS,
                keeps: true,
            };
            if let Reply::Run(read) = drive.handle(read).await {
                assert!(read.buffer.ends_with(&[0; 4096]), "shard {id} was overwritten");
            }
            stage(&drive, *id).await;
        }
        drive.handle(Request::Discard { payload: PayloadId(50) }).await;
        for id in (1..=SHARDS).chain([60]) {
            check_run(&drive, PayloadId(id), BLOCKS).await;
        }
        drive.close().await.expect("the disk is well");
    });
    audit(disk);
    assert_eq!(inspect(disk, async |drive| drive.superblock().files.truncated_at), None);
}

#[test]
fn exactly_the_shards_lost_to_a_truncation_are_healed() {
    let (mut most, whole) = (0, written());
    for end in (index_end(&whole)..length(&whole)).step_by(7) {
        let disk = written();
        if end % 2 == 0 {
            forget_length(&disk);
        }
        disk.truncate(BlockCount(end));
        let lost = lost(&disk);
        most = most.max(lost.len());
        heal(&disk, &lost);
    }
    assert_eq!(most as u128, SHARDS + 1);
}

#[test]
fn a_truncation_is_remembered_wherever_the_power_is_cut() {
    let disk = written();
    disk.truncate(BlockCount(index_end(&disk)));
    let lost = lost(&disk);
    disk.record();
    with_drive(&disk, 2, |_drive, runtime| async move { idle(&runtime).await });
    let recording = disk.take_recording();
    for point in 0..=recording.points() {
        let cut = recording.image_at(point, point as u64);
        with_drive(&cut, 2, move |drive, runtime| async move {
            idle(&runtime).await;
            assert!(
                (1..=SHARDS).all(|id| drive.is_marked_corrupt(PayloadId(id))),
                "cut at {point}"
            );
        });
    }
    heal(&disk, &lost);
}

#[test]
fn a_truncated_drive_that_cannot_grow_back_serves_its_remaining_shards() {
    let disk = written();
    let end = index_end(&disk) + 4 * (BLOCKS + 1);
    disk.truncate(BlockCount(end));
    disk.limit_free(Some(0));
    let lost = lost(&disk);
    assert!(lost.len() > 1 && !lost.contains(&1), "{lost:?}");
    let unreadable = lost.clone();
    with_drive(&disk, 2, |drive, runtime| async move {
        idle(&runtime).await;
        for id in 1..=SHARDS {
            let read = Request::ReadRun {
                payload: PayloadId(id),
                first_block: 0,
                blocks: BLOCKS,
                keeps: true,
            };
            let failed = matches!(drive.handle(read).await, Reply::Failed(_));
            assert_eq!(failed, unreadable.contains(&id), "shard {id}");
        }
    });
    let recorded = inspect(&disk, async |drive| drive.superblock().files.truncated_at);
    assert_eq!((recorded, length(&disk)), (Some(BlockIndex(end)), end));
    disk.limit_free(None);
    heal(&disk, &lost);
}

#[test]
fn a_drive_that_lost_part_of_its_journal_or_superblock_never_opens_as_healthy() {
    for end in (0..SEGMENTS_START).step_by(3) {
        let disk = formatted_disk(1);
        with_drive(&disk, 2, |drive, _| async move { put_ok(&drive, "small", 100).await });
        disk.truncate(BlockCount(end));
        for _ in 0..2 {
            let is_whole = in_world(&disk, 2, |storage, runtime| async move {
                Drive::open(runtime, storage).await.is_ok_and(|drive| drive.damaged().is_none())
            });
            assert!(!is_whole, "with {end} blocks");
        }
    }
}
