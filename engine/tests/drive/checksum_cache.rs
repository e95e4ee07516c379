//! Tests when a drive uses cached checksums. The tests corrupt the checksum block on the disk, so a
//! read succeeds only if it uses the cache.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::checksum::{RunChecksums, seal_run, verify_blocks};
use basalt_engine::drive::ScrubRate;
use basalt_engine::request::{Reply, Request};
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{BLOCK_BYTES, OperationId, PayloadId};

use crate::support::{SimDrive, key, run_buffer, stage_run, with_drive};

const PAYLOAD: PayloadId = PayloadId(1);
const BLOCKS: u64 = 9;
/// The seeds for which [`with_drive`] gives the index no memory, and unlimited memory.
const NO_MEMORY: u64 = 0;
const UNLIMITED: u64 = 2;

/// Stages the payload as shard number `shard`, on which its checksums depend.
async fn stage(drive: &Rc<SimDrive>, shard: usize) {
    let (payload, mut buffer) = (PAYLOAD, run_buffer(PAYLOAD, BLOCKS, 0));
    seal_run(&mut buffer, payload, shard, 0);
    let (key, operation) = (key("k"), OperationId(1));
    for request in [
        Request::StageOpen { payload, key, operation, length_blocks: BLOCKS },
        Request::StageWrite { payload, run: 0, buffer: buffer.into() },
        Request::StageSeal { payload },
    ] {
        assert!(matches!(drive.handle(request).await, Reply::Done));
    }
}

/// Reads to the end of the shard, which leaves no read lease. Returns false for a corrupt checksum block.
async fn read(drive: &Rc<SimDrive>, shard: usize, first_block: u64) -> bool {
    let blocks = BLOCKS - first_block;
    match drive
        .handle(Request::ReadRun { payload: PAYLOAD, first_block, blocks, keeps: true })
        .await
    {
        Reply::Run(read) => {
            let data = &read.buffer[read.data_start_blocks as usize * BLOCK_BYTES..];
            assert_eq!(verify_blocks(PAYLOAD, shard, first_block, data, &read.checksums), Ok(()));
            true
        }
        Reply::Failed(Error::Corrupt { what: "checksum block", .. }) => false,
        other => panic!("{other:?}"),
    }
}

fn corrupt_checksum_blocks(disk: &SimDisk) {
    for block in disk.written_blocks() {
        if RunChecksums::parse(&disk.peek(block)[..]).is_ok_and(|it| it.payload() == PAYLOAD) {
            disk.rot(block, 1000);
        }
    }
}

fn with_shard(seed: u64, test: impl AsyncFnOnce(&Rc<SimDrive>, &SimDisk) + 'static) {
    let disk = crate::many::disk();
    with_drive(&disk.clone(), seed, |drive, _| async move {
        stage(&drive, 0).await;
        test(&drive, &disk).await;
    });
}

#[test]
fn ranges_are_cached_within_the_memory_of_the_index() {
    for (seed, first_block, is_cached) in
        [(UNLIMITED, 5, true), (UNLIMITED, 0, false), (NO_MEMORY, 5, false)]
    {
        with_shard(seed, async move |drive, disk| {
            let before = drive.index_memory_bytes();
            assert!(read(drive, 0, first_block).await);
            assert!(!is_cached || drive.index_memory_bytes() >= before + 8 * BLOCKS);
            corrupt_checksum_blocks(disk);
            assert_eq!(read(drive, 0, 3).await, is_cached, "seed {seed}, block {first_block}");
        });
    }
}

#[test]
fn the_cache_hides_no_corruption_from_scrub_or_healing() {
    with_shard(UNLIMITED, async |drive, disk| {
        assert!(read(drive, 0, 5).await);
        corrupt_checksum_blocks(disk);
        assert!(!read(drive, 0, 0).await, "healing reads whole runs");
        let rate = ScrubRate { bytes_per_second: 1 << 20, pass: Duration::from_secs(20) };
        let corrupt = loop {
            let step = drive.scrub(rate).await.expect("the drive is well");
            assert!(!step.is_end, "the scrub has missed it");
            if let Some(corrupt) = step.corrupt {
                break corrupt;
            }
        };
        assert!(read(drive, 0, 5).await);
        drive.handle(Request::DoubtShard { payload: corrupt.payload, key: corrupt.key }).await;
        assert!(!read(drive, 0, 5).await);
    });
}

#[test]
fn a_shard_that_is_staged_again_has_its_own_checksums() {
    let (payload, key) = (PAYLOAD, key("k"));
    for removal in [Request::Discard { payload }, Request::DoubtShard { payload, key }] {
        with_shard(UNLIMITED, async |drive, _| {
            assert!(read(drive, 0, 5).await);
            assert!(matches!(drive.handle(removal).await, Reply::Done));
            stage(drive, 1).await;
            assert!(read(drive, 1, 5).await);
        });
    }
}

#[test]
fn a_read_that_overlaps_the_removal_of_its_shard_is_not_cached() {
    with_shard(UNLIMITED, async |drive, _| {
        let discard = drive.handle(Request::Discard { payload: PAYLOAD });
        assert!(matches!(futures_util::join!(read(drive, 0, 5), discard), (true, Reply::Done)));
        stage(drive, 1).await;
        assert!(read(drive, 1, 5).await);
    });
}

#[test]
fn a_shard_that_compaction_has_moved_is_read_from_its_new_place() {
    with_shard(UNLIMITED, async |drive, disk| {
        let mut end = 2;
        while let Reply::Done =
            stage_run(drive, PayloadId(end), &key("k"), OperationId(end), 31).await
        {
            end += 1;
        }
        assert!(read(drive, 0, 5).await);
        // The first segment keeps the least live data, so compaction picks it first.
        for id in (2..end).filter(|id| *id < 20 || id % 4 != 0) {
            drive.handle(Request::Discard { payload: PayloadId(id) }).await;
        }
        drive.compact().await.expect("the disk is well");
        corrupt_checksum_blocks(disk);
        assert!(!read(drive, 0, 5).await);
    });
}
