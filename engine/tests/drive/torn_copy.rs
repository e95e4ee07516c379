//! A single drive that was copied from start to end while it ran finds out what the copy lacks.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::ScrubRate;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{SimDisk, SimRuntime};
use basalt_engine::units::{OperationId, PayloadId};

use crate::many::opened;
use crate::support::{
    SimDrive, check_run, copier, inspect, key, overwrite, single_drive, stage_run,
};

const SHARDS: u128 = 120;
const BLOCKS: u64 = 15;

async fn stage(drive: &Rc<SimDrive>, ids: std::ops::Range<u128>) {
    for id in ids {
        let reply = stage_run(drive, PayloadId(id), &key("many"), OperationId(id), BLOCKS).await;
        assert!(matches!(reply, Reply::Done), "{reply:?}");
    }
}

/// A running drive, as of the moment at which its first blocks are copied.
fn running() -> SimDisk {
    let disk = single_drive();
    opened(&disk, async |drive, _| {
        stage(drive, 1..SHARDS).await;
        drive.checkpoint().await.expect("the disk is well");
    });
    disk
}

/// The shards that the drive reports as corrupt within a minute.
async fn reported(drive: &Rc<SimDrive>, runtime: &SimRuntime) -> Vec<u128> {
    runtime.sleep(Duration::from_secs(60)).await;
    let (mut found, reads) =
        (Vec::new(), ScrubRate { bytes_per_second: 1, pass: Duration::from_secs(3600) });
    while let Some(corrupt) = drive.scrub(reads).await.expect("the drive is open").corrupt {
        found.push(corrupt.payload.0);
    }
    found.sort_unstable();
    found
}

#[test]
fn a_copy_whose_shards_were_overwritten_reports_each_of_them_at_every_start() {
    let disk = running();
    let (copy, index) = (copier(&disk)(), inspect(&disk, async |drive| drive.index_extents()));
    opened(&disk, async |drive, runtime| {
        for payload in (1..SHARDS).filter(|id| id % 4 != 0).map(PayloadId) {
            assert!(matches!(drive.handle(Request::Discard { payload }).await, Reply::Done));
        }
        runtime.sleep(Duration::from_secs(30)).await;
        drive.compact().await.expect("the disk is well");
        stage(drive, SHARDS..SHARDS + 200).await;
    });
    let regions = inspect(&copy, async |drive| drive.superblock().regions);
    let is_index = |at| index.iter().any(|it| (it.start.0..it.end().0).contains(&at));
    let end = *copy.written_blocks().last().expect("it holds data") + 1;
    let old = copier(&copy)();
    overwrite(&copy, regions.segments_start.0..end, |at| {
        *[&disk, &old][usize::from(is_index(at))].peek(at)
    });
    let faults =
        inspect(&copy, async |drive| drive.verify().await.expect("its index is whole").faults);
    let lost = Vec::from_iter(faults.iter().map(|(payload, _)| payload.0));
    assert!(lost.iter().any(|id| id % 4 == 0), "a shard that nobody deleted is lost");
    for _ in 0..2 {
        let found = opened(&copy, async |drive, runtime| {
            let found = reported(drive, runtime).await;
            let mark = Request::DoubtShard { payload: PayloadId(found[0]), key: key("many") };
            assert!(matches!(drive.handle(mark).await, Reply::Done));
            drive.close().await.expect("the disk is well");
            found
        });
        assert_eq!(found, lost);
    }
}

#[test]
fn a_power_cut_is_no_torn_copy_and_an_orderly_stop_needs_no_check() {
    let disk = running();
    disk.power_cut();
    let reads = |disk: &SimDisk| {
        let before = disk.reads();
        opened(disk, async |drive, runtime| {
            assert_eq!(reported(drive, runtime).await, []);
            check_run(drive, PayloadId(1), BLOCKS).await;
            drive.close().await.expect("the disk is well");
        });
        disk.reads() - before
    };
    let (after_cut, after_stop) = (reads(&disk), reads(&disk));
    assert!(after_stop + SHARDS as u64 / 2 < after_cut, "{after_stop} and {after_cut} reads");
}
