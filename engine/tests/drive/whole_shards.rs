//! Shards that one request stages: durability at every point of a power cut, shared flushes,
//! repeated requests and limits.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::buffer::Buffer;
use basalt_engine::checksum::RUN_BLOCKS;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockCount, OperationId, PayloadId};
use futures_util::future::{join, join_all};

use crate::support::{
    SEGMENTS, SimDrive, audit, check_run, formatted_disk, key, orphans, run_buffer, with_drive,
};

const BLOCKS: u64 = 15;

fn request(id: u128, buffer: Buffer) -> Request {
    let (payload, operation) = (PayloadId(id), OperationId(id));
    Request::StageWhole { payload, key: key("k"), operation, buffer: buffer.into() }
}

async fn stage(drive: &Rc<SimDrive>, id: u128) {
    let reply = drive.handle(request(id, run_buffer(PayloadId(id), BLOCKS, 0))).await;
    assert!(matches!(reply, Reply::Done), "{reply:?}");
}

#[test]
fn a_power_cut_keeps_acknowledged_shards_and_leaves_no_partial_one() {
    for seed in 0..3 {
        let disk = formatted_disk(seed);
        disk.record();
        let recorder = disk.clone();
        let acknowledged = with_drive(&disk, seed, async move |drive, _| {
            let staged = async |id| {
                stage(&drive, id).await;
                (PayloadId(id), recorder.recorded())
            };
            let mut points = join_all([1, 2, 2, 3].map(staged)).await;
            points.push(staged(4).await);
            points
        });
        let recording = disk.take_recording();
        let mut walk = recording.walk();
        while walk.advance() {
            for subset in 0..4 {
                let cut = walk.fork(subset);
                let stored = with_drive(&cut, seed, async |drive, _| {
                    let stored = orphans(&drive).await;
                    for payload in &stored {
                        check_run(&drive, *payload, BLOCKS).await;
                    }
                    stored
                });
                for (payload, point) in &acknowledged {
                    assert!(walk.point() < *point || stored.contains(payload), "{payload} is lost");
                }
                audit(&cut);
            }
        }
    }
}

#[test]
fn a_repeated_request_succeeds_at_any_stage_of_the_first_and_leaks_no_space() {
    let disk = formatted_disk(1);
    with_drive(&disk, 2, async |drive, runtime| {
        let began = runtime.now();
        stage(&drive, 0).await;
        let (duration, rounds) = (runtime.now().since(began), 4 * SEGMENTS as u32);
        // Each round fills half a segment, and repeats its request a little later than the last.
        for round in 1..=rounds {
            let (id, delay) = (u128::from(round), duration * (round - 1) / rounds);
            let repeated = async {
                if delay > Duration::ZERO {
                    runtime.sleep(delay).await;
                }
                stage(&drive, id).await;
            };
            join(stage(&drive, id), repeated).await;
            check_run(&drive, PayloadId(id), BLOCKS).await;
            let reply = drive.handle(Request::Discard { payload: PayloadId(id) }).await;
            assert!(matches!(reply, Reply::Done), "{reply:?}");
        }
    });
    audit(&disk);
}

#[test]
fn concurrent_shards_share_flushes() {
    let disk = formatted_disk(1);
    let counter = disk.clone();
    with_drive(&disk, 2, async move |drive, _| {
        let before = counter.counts().flushes;
        join_all((0..16).map(|id| stage(&drive, id))).await;
        let flushes = counter.counts().flushes - before;
        assert!((1..=8).contains(&flushes), "{flushes} flushes");
    });
}

#[test]
fn a_shard_without_data_or_with_two_runs_is_rejected() {
    with_drive(&formatted_disk(1), 2, async |drive, _| {
        for blocks in [1, RUN_BLOCKS + 2] {
            let reply = drive.handle(request(1, Buffer::zeroed(BlockCount(blocks)))).await;
            assert!(matches!(reply, Reply::Failed(Error::Limit { .. })), "{reply:?}");
        }
        assert_eq!(orphans(&drive).await, []);
    });
}
