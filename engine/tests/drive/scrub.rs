//! Tests the scrub's findings, read volume and resumption.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{CorruptShard, ScrubRate};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::SimRuntime;
use basalt_engine::units::{OperationId, PayloadId};

use crate::support::{
    SEGMENTS_START, SimDrive, check_run, formatted_disk, idle, key, put_ok, stage_run, with_drive,
};

const PACE: ScrubRate = ScrubRate { bytes_per_second: 1 << 20, pass: Duration::from_secs(20) };

/// Ids as they are drawn: spread over all there are.
fn id(number: u128) -> u128 {
    number << 124 | number
}

async fn stage(drive: &Rc<SimDrive>, number: u128) {
    let payload = PayloadId(id(number));
    let reply = stage_run(drive, payload, &key("run"), OperationId(number), 9).await;
    assert!(matches!(reply, Reply::Done), "{reply:?}");
}

/// Scrubs to the end of a pass. Says what was found, and when each step that read something began: the last of
/// them reads the index, where that has pages.
async fn pass(drive: &Rc<SimDrive>, runtime: &SimRuntime) -> (Vec<CorruptShard>, Vec<Moment>) {
    let (mut found, mut steps) = (Vec::new(), Vec::new());
    loop {
        let began = runtime.now();
        let scrubbed = drive.scrub(PACE).await.expect("the drive is well");
        if scrubbed.is_end {
            return (found, steps);
        }
        steps.push(began);
        found.extend(scrubbed.corrupt);
        runtime.sleep(scrubbed.rest).await;
    }
}

fn payloads(found: &[CorruptShard]) -> Vec<u128> {
    found.iter().map(|corrupt| corrupt.payload.0).collect()
}

#[test]
fn a_pass_finds_corruption_in_unread_data() {
    let disk = formatted_disk(31);
    let device = disk.clone();
    with_drive(&disk, 1, |drive, runtime| async move {
        for number in 1..6 {
            stage(&drive, number).await;
        }
        put_ok(&drive, "packed", id(6)).await;
        put_ok(&drive, "also packed", id(7)).await;
        drive.checkpoint().await.expect("the disk is well");
        put_ok(&drive, "journaled", id(8)).await;
        let (found, steps) = pass(&drive, &runtime).await;
        assert_eq!((payloads(&found), steps.len()), (vec![], 8 + 1));

        // The second run in its data, the fourth in its checksums, and what is packed behind the fifth.
        device.rot(SEGMENTS_START + 10 + 4, 5);
        device.make_unreadable(SEGMENTS_START + 32 + 10..SEGMENTS_START + 32 + 11);
        let (found, _) = pass(&drive, &runtime).await;
        let bad = payloads(&found);
        assert_eq!(bad.len(), 2, "{found:?}");
        assert!(found.iter().all(|corrupt| !corrupt.is_named && corrupt.key == key("run")));
        for corrupt in found {
            let (payload, key) = (corrupt.payload, corrupt.key);
            drive.handle(Request::DoubtShard { payload, key }).await;
        }
        let (again, steps) = pass(&drive, &runtime).await;
        assert_eq!((again.len(), steps.len()), (0, 6 + 1), "what is known to be wrong is not read");
        stage_run(&drive, PayloadId(bad[0]), &key("run"), OperationId(9), 9).await;
        check_run(&drive, PayloadId(bad[0]), 9).await;
        // There was less to read than the last pass had time for.
        runtime.sleep(PACE.pass).await;
        let (_, steps) = pass(&drive, &runtime).await;
        assert_eq!(steps.len(), 7 + 1, "its successor is");
    });
}

#[test]
fn the_scrub_keeps_to_its_rate_and_spreads_a_pass_evenly() {
    let disk = formatted_disk(32);
    with_drive(&disk, 1, |drive, runtime| async move {
        for number in 1..11 {
            stage(&drive, number).await;
        }
        let began = runtime.now();
        let (_, steps) = pass(&drive, &runtime).await;
        let took = runtime.now().since(began);
        assert!(took >= PACE.pass, "{took:?}");
        assert!(took < PACE.pass + Duration::from_secs(1), "{took:?}");
        let gaps = steps.windows(2).map(|pair| pair[1].since(pair[0]));
        assert!(gaps.min() >= Some(PACE.pass / 10), "it reads evenly");
        let hasty = ScrubRate { pass: Duration::ZERO, ..PACE };
        let began = runtime.now();
        for _ in 0..10 {
            let scrubbed = drive.scrub(hasty).await.expect("the drive is well");
            runtime.sleep(scrubbed.rest).await;
        }
        let took = runtime.now().since(began).as_secs_f64();
        let read = 10.0 * 10.0 * 4096.0;
        assert!(read / took <= PACE.bytes_per_second as f64, "{took} s");
    });
}

#[test]
fn the_scrub_resumes_at_its_position_after_a_restart() {
    let disk = formatted_disk(33);
    let scrubbed = |drive: Rc<SimDrive>| async move {
        match drive.handle(Request::Status).await {
            Reply::Status(status) => (status.scrubbed_bytes * 16).div_ceil(status.payload_bytes),
            other => panic!("{other:?}"),
        }
    };
    with_drive(&disk, 1, move |drive, runtime| async move {
        for number in 1..11 {
            stage(&drive, number).await;
        }
        for _ in 0..6 {
            let scrubbed = drive.scrub(PACE).await.expect("the drive is well");
            runtime.sleep(scrubbed.rest).await;
        }
        assert_eq!(scrubbed(drive.clone()).await, 6, "sixteenths");
        drive.checkpoint().await.expect("the disk is well");
        idle(&runtime).await;
    });
    disk.power_cut();
    with_drive(&disk, 2, move |drive, runtime| async move {
        assert_eq!(scrubbed(drive.clone()).await, 6, "sixteenths");
        let (_, steps) = pass(&drive, &runtime).await;
        // The mark is the upper half of an id: the payload that it is in is read again.
        assert_eq!(steps.len(), 5 + 1);
    });
}

#[test]
fn a_faster_pace_does_not_wait_for_the_end_of_a_slow_pass() {
    with_drive(&formatted_disk(35), 1, |drive, runtime| async move {
        stage(&drive, 1).await;
        let ends_pass = async |pace| {
            for _ in 0..20 {
                if drive.scrub(pace).await.expect("the drive is well").is_end {
                    return true;
                }
            }
            false
        };
        let slow = ScrubRate { pass: PACE.pass * 1000, ..PACE };
        assert!(ends_pass(slow).await);
        runtime.sleep(PACE.pass).await;
        assert!(!ends_pass(slow).await);
        assert!(ends_pass(PACE).await);
    });
}
