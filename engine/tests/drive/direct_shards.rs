//! Small shards that bypass the journal: durability at every point of a power cut, and space.

use std::rc::Rc;

use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{OperationId, PayloadId};
use futures_util::future::{join, join_all};

use crate::support::{
    SEGMENTS, SimDrive, audit, check_small, formatted_disk, key, orphans, small, with_drive,
};

/// More than an entry of the test drive's journal can hold.
const BYTES: usize = 60_000;

async fn stage(drive: &Rc<SimDrive>, id: u128) {
    let (payload, operation) = (PayloadId(id), OperationId(id));
    let shard = small(payload, BYTES);
    let reply =
        drive.handle(Request::StageSmall { payload, key: key("k"), operation, shard }).await;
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
            let (mut points, written) =
                join(join_all((1..4).map(staged)), drive.checkpoint()).await;
            written.unwrap();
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
                        check_small(&drive, *payload, BYTES).await;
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
fn repeated_requests_leak_no_space() {
    with_drive(&formatted_disk(1), 2, async |drive, _| {
        // Each round fills a segment, and there are more rounds than segments.
        for id in 1..=2 * u128::from(SEGMENTS) {
            join(stage(&drive, id), stage(&drive, id)).await;
            stage(&drive, id).await;
            check_small(&drive, PayloadId(id), BYTES).await;
            let reply = drive.handle(Request::Discard { payload: PayloadId(id) }).await;
            assert!(matches!(reply, Reply::Done), "{reply:?}");
        }
    });
}
