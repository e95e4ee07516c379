//! The announced capacity stays usable under overwrites, and deleted space returns to the file system.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FormatOptions, announced_bytes};
use basalt_engine::request::{DriveStatus, Reply, Request};
use basalt_engine::runtime::files::capacity_bytes;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimDisk, SimRuntime, check_seeds};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, OperationId, PayloadId};
use futures_util::future::join_all;

use crate::client::check_payload;
use crate::model::Shape;
use crate::support::{
    SEGMENTS_START, SimDrive, audit, format, in_world, key, run_buffer, small, stage_run,
    with_drive,
};

const SEGMENT: BlockCount = BlockCount(256);
/// In KiB. Up to 16 KiB a shard is packed.
const SMALL: Range<u64> = 8..16;
const LARGE: Range<u64> = 24..48;
const MIXED: Range<u64> = 4..40;

type Shard = (PayloadId, Shape);

fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed, BlockCount(SEGMENTS_START + 96 * SEGMENT.0));
    disk.make_sparse();
    in_world(&disk, seed, |storage, runtime| async move {
        let format = FormatOptions { segment_blocks: Some(SEGMENT), ..format() };
        Drive::format(&runtime, &storage, &format).await.expect("the disk is well");
    });
    disk
}

async fn status(drive: &Rc<SimDrive>) -> Box<DriveStatus> {
    let Reply::Status(status) = drive.handle(Request::Status).await else { panic!("no status") };
    status
}

fn draw(prng: &mut Prng, kib: &Range<u64>) -> Shard {
    let shape = match kib.start + prng.below(kib.end - kib.start) {
        kib @ ..16 => Shape::Small { bytes: kib as usize * 1000 },
        kib => Shape::Run { blocks: kib / 4 },
    };
    (PayloadId(prng.next_u64().into()), shape)
}

fn bytes_of((_, shape): &Shard) -> u64 {
    match *shape {
        Shape::Small { bytes } => bytes as u64,
        Shape::Run { blocks } => BlockCount(1 + blocks).bytes(),
    }
}

/// Returns false if the drive is full.
async fn write(drive: &Rc<SimDrive>, (payload, shape): Shard) -> bool {
    let (key, operation) = (key("k"), OperationId(payload.0));
    let reply = match shape {
        Shape::Run { blocks } => stage_run(drive, payload, &key, operation, blocks).await,
        Shape::Small { bytes } => {
            drive
                .handle(Request::StageSmall {
                    payload,
                    key,
                    operation,
                    shard: small(payload, bytes),
                })
                .await
        }
    };
    assert!(matches!(reply, Reply::Done | Reply::Failed(Error::Full { .. })), "{reply:?}");
    matches!(reply, Reply::Done)
}

async fn delete(drive: &Rc<SimDrive>, (payload, _): Shard) {
    assert!(matches!(drive.handle(Request::Discard { payload }).await, Reply::Done));
}

/// Adds shards until they take `percent` of the announced capacity, or the drive is full.
async fn fill(drive: &Rc<SimDrive>, prng: &mut Prng, kib: &Range<u64>, percent: u64) -> Vec<Shard> {
    let (mut shards, mut left) = (Vec::new(), status(drive).await.capacity_bytes / 100 * percent);
    while let shard = draw(prng, kib)
        && left >= bytes_of(&shard)
        && write(drive, shard).await
    {
        left -= bytes_of(&shard);
        shards.push(shard);
    }
    shards
}

async fn check(drive: &Rc<SimDrive>, shards: &[Shard]) {
    for (payload, shape) in shards {
        check_payload(drive, *payload, *shape).await;
    }
}

/// Replaces each shard once on average, from eight writers.
async fn overwrite(
    drive: &Rc<SimDrive>,
    seed: u64,
    kib: &Range<u64>,
    shards: Vec<Shard>,
) -> Vec<Shard> {
    let (count, shards) = (shards.len(), RefCell::new(shards));
    let writer = async |number| {
        let mut prng = Prng::new(seed << 8 | number);
        for _ in 0..count / 8 {
            let new = draw(&mut prng, kib);
            assert!(write(drive, new).await, "full with {:?}", status(drive).await);
            let old = std::mem::replace(&mut shards.borrow_mut()[prng.index(count)], new);
            delete(drive, old).await;
        }
    };
    join_all((1..=8).map(writer)).await;
    shards.into_inner()
}

#[test]
#[ignore = "slow"]
fn overwrites_at_nine_tenths_of_the_capacity_succeed_across_kills() {
    check_seeds("overwrites_at_nine_tenths_of_the_capacity_succeed_across_kills", 3, |seed| {
        let (disk, kib) = (disk(seed), [&SMALL, &LARGE, &MIXED][seed as usize % 3]);
        let mut shards = with_drive(&disk, 2, move |drive, _| async move {
            fill(&drive, &mut Prng::new(seed << 16), kib, 90).await
        });
        for round in 1..=4 {
            shards = with_drive(&disk, 2, move |drive, _| async move {
                check(&drive, &shards).await;
                overwrite(&drive, seed << 8 | round, kib, shards).await
            });
        }
        audit(&disk);
    });
}

#[test]
#[ignore = "slow"]
fn a_full_drive_reuses_deleted_space_however_fragmented() {
    for (before, after) in [(&SMALL, &SMALL), (&SMALL, &LARGE), (&LARGE, &SMALL)] {
        let disk = disk(1);
        with_drive(&disk, 2, move |drive, _| async move {
            let mut prng = Prng::new(1);
            let (shards, mut deleted) = (fill(&drive, &mut prng, before, 200).await, 0);
            let full = status(&drive).await;
            let unusable = full.capacity_bytes / 100;
            assert!(full.free_bytes < unusable, "{full:?}");
            for shard in shards.iter().step_by(10) {
                delete(&drive, *shard).await;
                deleted += bytes_of(shard);
            }
            let added = fill(&drive, &mut prng, after, 200).await;
            check(&drive, &added).await;
            let added: u64 = added.iter().map(bytes_of).sum();
            assert!(added + unusable > deleted, "{added} bytes fit after {deleted} were deleted");
        });
        audit(&disk);
    }
}

#[test]
fn holes_are_reused_without_moving_their_neighbours_even_after_a_restart() {
    const SIZE: Range<u64> = 124..125;
    let disk = disk(1);
    let kept = with_drive(&disk, 2, |drive, _| async move {
        let mut shards = fill(&drive, &mut Prng::new(1), &SIZE, 90).await;
        for shard in shards.extract_if(.., |(payload, _)| payload.0 % 4 == 0) {
            delete(&drive, shard).await;
        }
        shards
    });
    let device = disk.clone();
    with_drive(&disk, 2, move |drive, runtime| async move {
        runtime.sleep(Duration::from_secs(2)).await;
        let before = device.counts().written_bytes;
        let added = fill(&drive, &mut Prng::new(2), &SIZE, 22).await;
        let (written, bytes) =
            (device.counts().written_bytes - before, added.iter().map(bytes_of).sum::<u64>());
        assert!(bytes > 18 * SEGMENT.bytes() && written < bytes / 10 * 13, "{written} for {bytes}");
        check(&drive, &[kept, added].concat()).await;
    });
    audit(&disk);
}

/// Probes the drive for two minutes, as its node does.
async fn idle(drive: &Rc<SimDrive>, runtime: &SimRuntime) {
    for _ in 0..24 {
        runtime.sleep(Duration::from_secs(5)).await;
        drive.probe().await.expect("the disk is well");
    }
}

#[test]
fn deleted_space_returns_to_the_file_system_and_is_reserved_again_before_use() {
    let disk = disk(1);
    let device = disk.clone();
    let kept = with_drive(&disk, 2, move |drive, runtime| async move {
        let segments = || (device.taken().0 - SEGMENTS_START) as f64 / SEGMENT.0 as f64;
        drive.mark_formed().await.expect("the disk is well");
        idle(&drive, &runtime).await;
        assert!(segments() < 0.1, "an empty drive takes {} segments", segments());
        let empty = status(&drive).await;
        let mut shards = fill(&drive, &mut Prng::new(1), &MIXED, 70).await;
        for (every, most) in [(2, 48.0), (1024, 1.0)] {
            for shard in shards.extract_if(.., |(payload, _)| payload.0 % every != 0) {
                delete(&drive, shard).await;
            }
            idle(&drive, &runtime).await;
            assert!(segments() < most, "{} shards take {} segments", shards.len(), segments());
        }
        assert!(empty.free_bytes - status(&drive).await.free_bytes < SEGMENT.bytes());
        shards.extend(fill(&drive, &mut Prng::new(2), &MIXED, 10).await);
        idle(&drive, &runtime).await;
        shards
    });
    // Other files take all that was returned.
    disk.limit_free(Some(0));
    with_drive(&disk, 2, |drive, _| async move {
        let left = status(&drive).await;
        assert!(
            left.free_bytes < 4 * SEGMENT.bytes() && left.capacity_bytes < 16 * SEGMENT.bytes(),
            "{left:?}"
        );
        fill(&drive, &mut Prng::new(3), &MIXED, 100).await;
        check(&drive, &kept).await;
        for shard in kept {
            delete(&drive, shard).await;
        }
        drive.close().await.expect("checkpoints have space");
    });
    audit(&disk);
}

#[test]
fn a_large_drive_announces_nine_tenths_of_its_file_system() {
    for size in [100 << 30, 8 << 40] {
        assert!(announced_bytes(capacity_bytes(0, size, 1)) > size / 10 * 9);
    }
}

/// Writers of release 0.2.0 do not renew a shard while they wait for a slow client.
#[test]
fn a_nearly_full_drive_drops_only_the_unsealed_shards_that_were_never_written() {
    with_drive(&disk(1), 2, |drive, runtime| async move {
        fill(&drive, &mut Prng::new(1), &(500..501), 90).await;
        let (slow, unwritten, operation) = (PayloadId(1), PayloadId(2), OperationId(1));
        let run = |payload| Request::StageWrite {
            payload,
            run: 0,
            buffer: run_buffer(payload, 4, 0).into(),
        };
        for payload in [slow, unwritten] {
            let open = Request::StageOpen { payload, key: key("k"), operation, length_blocks: 4 };
            assert!(matches!(drive.handle(open).await, Reply::Done));
        }
        assert!(matches!(drive.handle(run(slow)).await, Reply::Done));
        for _ in 0..5 {
            idle(&drive, &runtime).await;
        }
        assert!(matches!(
            drive.handle(run(unwritten)).await,
            Reply::Failed(Error::PayloadMissing { .. })
        ));
        assert!(matches!(drive.handle(Request::StageSeal { payload: slow }).await, Reply::Done));
    });
}

#[test]
fn paused_uploads_in_every_segment_do_not_keep_deleted_space_from_small_objects() {
    let disk = disk(1);
    with_drive(&disk, 2, |drive, runtime| async move {
        let (mut prng, mut shards, mut paused) = (Prng::new(1), Vec::new(), Vec::new());
        let write_run = async |payload| {
            let buffer = run_buffer(payload, 4, 0).into();
            let reply = drive.handle(Request::StageWrite { payload, run: 0, buffer }).await;
            assert!(matches!(reply, Reply::Done), "{reply:?}");
        };
        while status(&drive).await.free_bytes > SEGMENT.bytes() {
            let (payload, key) = (PayloadId(paused.len() as u128), key("k"));
            let operation = OperationId(payload.0);
            let open = Request::StageOpen { payload, key, operation, length_blocks: 4 };
            assert!(matches!(drive.handle(open).await, Reply::Done));
            write_run(payload).await;
            paused.push((payload, Shape::Run { blocks: 4 }));
            for shard in [(); 8].map(|()| draw(&mut prng, &LARGE)) {
                assert!(write(&drive, shard).await);
                shards.push(shard);
            }
        }
        for shard in shards.into_iter().step_by(2) {
            delete(&drive, shard).await;
        }
        runtime.sleep(Duration::from_secs(2)).await;
        let added = fill(&drive, &mut prng, &SMALL, 30).await;
        assert!(added.iter().map(bytes_of).sum::<u64>() > 25 * SEGMENT.bytes());
        for (payload, _) in &paused {
            let sealed = drive.handle(Request::StageSeal { payload: *payload }).await;
            assert!(matches!(sealed, Reply::Done), "{sealed:?}");
        }
        check(&drive, &[paused, added].concat()).await;
    });
    audit(&disk);
}

/// Two shards of 700 KiB leave a third of a 2 MiB segment unused.
#[test]
fn a_small_drive_is_not_full_before_its_announced_capacity() {
    for (mebibytes, kib) in [(128, 700..701), (256, 100..1000), (128, MIXED)] {
        let disk = SimDisk::new(1, BlockCount::covering(mebibytes << 20));
        in_world(&disk, 1, |storage, runtime| async move {
            // The far copy of the superblock takes one of these blocks.
            let journal_blocks = Some(BlockCount(crate::support::JOURNAL_BLOCKS + 1));
            let format = FormatOptions { segment_blocks: None, journal_blocks, ..format() };
            Drive::format(&runtime, &storage, &format).await.expect("the disk is well");
        });
        with_drive(&disk, 2, move |drive, runtime| async move {
            fill(&drive, &mut Prng::new(1), &kib, 200).await;
            idle(&drive, &runtime).await;
            fill(&drive, &mut Prng::new(2), &kib, 200).await;
            let full = status(&drive).await;
            assert!(full.free_bytes <= (kib.end << 10) + full.capacity_bytes / 100, "{full:?}");
            assert!(full.capacity_bytes > mebibytes << 19, "{full:?}");
        });
    }
}

/// The two drives share a file system that is 85 % full, and every segment loses an eighth at a time.
#[test]
fn the_shards_of_a_full_drive_move_to_its_twin() {
    for (seed, kib) in [(2, 36..96), (5, MIXED)] {
        let (old, new) = (disk(seed), disk(seed + 1));
        let (filled, twin) = (old.clone(), new.clone());
        with_drive(&old, seed, async move |source, runtime| {
            source.mark_formed().await.expect("the disk is well");
            filled.share_space_with(&twin);
            let opened = Drive::open_within(
                runtime.clone(),
                twin.open(&runtime),
                SetCount::default(),
                u64::MAX,
            );
            let target = opened.await.expect("the drive opens");
            target.mark_formed().await.expect("the disk is well");
            let shards = fill(&source, &mut Prng::new(seed), &kib, 85).await;
            for eighth in 0..8 {
                for shard in shards.iter().skip(eighth).step_by(8) {
                    let mut waited = 0;
                    while !write(&target, *shard).await {
                        waited += 1;
                        let (held, taken) =
                            (status(&source).await.payload_bytes, filled.taken().bytes());
                        assert!(waited < 30, "{kib:?}: {held} bytes of shards still take {taken}");
                        runtime.sleep(Duration::from_secs(1)).await;
                        for drive in [&source, &target] {
                            drive.probe().await.expect("the disk is well");
                        }
                    }
                    delete(&source, *shard).await;
                }
                let left = Vec::from_iter(
                    shards.chunks(8).flat_map(|it| it.iter().skip(eighth + 1)).copied(),
                );
                check(&source, &left).await;
            }
            check(&target, &shards).await;
            for drive in [source, target] {
                drive.close().await.expect("checkpoints have space");
            }
        });
        [old, new].iter().for_each(audit);
    }
}
