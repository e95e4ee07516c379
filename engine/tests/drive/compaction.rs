//! Compaction around payloads that cannot be read.

use std::time::Duration;

use basalt_engine::format::StoredLocation;
use basalt_engine::index::PayloadLocation;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::SimDisk;
use basalt_engine::units::{OperationId, PayloadId};

use crate::support::{audit, check_run, inspect, key, stage_run, with_drive};

/// With its checksum block, a shard takes a sixteenth of a segment.
const BLOCKS: u64 = 31;
const PER_SEGMENT: u128 = 16;
/// More segments than compaction drains in one round.
const CORRUPT: usize = 6;

/// A drive that is full of shards. Returns how many there are.
fn full_disk() -> (SimDisk, u128) {
    let disk = crate::many::disk();
    let count = with_drive(&disk, 2, |drive, _| async move {
        let mut count = 0;
        while let Reply::Done =
            stage_run(&drive, PayloadId(count), &key("k"), OperationId(count), BLOCKS).await
        {
            count += 1;
        }
        drive.close().await.expect("the disk is well");
        count
    });
    (disk, count)
}

fn first_data_block(disk: &SimDisk, id: u128) -> u64 {
    let held = inspect(disk, async move |drive| drive.payload(PayloadId(id)).await);
    match held.expect("the index is sound").expect("the shard is here").place {
        PayloadLocation::Stored(StoredLocation::Runs { extents, .. }) => extents[0].start.0 + 1,
        other => panic!("{other:?}"),
    }
}

#[test]
fn corrupt_shards_are_reported_and_the_other_segments_are_compacted() {
    let (disk, count) = full_disk();
    // The segments with the corrupt shards have the least live data, so compaction picks them first.
    let corrupt: Vec<u128> = (0..CORRUPT as u128).map(|at| at * PER_SEGMENT).collect();
    let is_kept = move |id: &u128| match *id < CORRUPT as u128 * PER_SEGMENT {
        true => id.is_multiple_of(PER_SEGMENT),
        false => id.is_multiple_of(4),
    };
    let blocks: Vec<u64> = corrupt.iter().map(|id| first_data_block(&disk, *id)).collect();
    blocks.iter().for_each(|block| disk.rot(*block, 9));
    let device = disk.clone();
    let first = blocks[0];
    with_drive(&disk, 2, move |drive, runtime| async move {
        for id in (0..count).filter(|id| !is_kept(id)) {
            drive.handle(Request::Discard { payload: PayloadId(id) }).await;
        }
        let before = drive.segment_space().empty_bytes;
        drive.compact().await.expect("corrupt shards fail no compaction");
        assert!(drive.segment_space().empty_bytes > before, "no space came back");
        let reported = drive.take_corrupt_shards();
        assert!(reported.iter().map(|it| it.payload.0).eq(corrupt), "{reported:?}");
        assert!(reported.iter().all(|corrupt| corrupt.key == key("k")));

        drive.compact().await.expect("the disk is well");
        assert!(drive.take_corrupt_shards().is_empty(), "the segments were not set aside");

        // The reads were wrong only for a while.
        blocks.iter().for_each(|block| device.rot(*block, 9));
        runtime.sleep(Duration::from_secs(61)).await;
        drive.compact().await.expect("the disk is well");
        for id in (0..count).filter(is_kept) {
            check_run(&drive, PayloadId(id), BLOCKS).await;
        }
        drive.close().await.expect("the disk is well");
    });
    assert_ne!(first_data_block(&disk, 0), first, "the segment was not retried");
    audit(&disk);
}
