//! A drive's read copies: when it wants them, their bounds, and that data never suffers from them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::read_copy::{OfferReason, ReadCopy, ReadCopyState};
use basalt_engine::request::{DriveStatus, Member, Reply, Request, SetMap};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Latency, Prng, SimDisk, SimRuntime, check_seeds, scaled};
use basalt_engine::units::{BLOCK_BYTES, BlockCount, DriveId, OperationId, PayloadId};
use futures_util::future::{join, join_all};

use crate::support::{
    SimDrive, audit, check_run, content, format, in_world, key, map, put_ok, stage_run, with_drive,
};

const COPY_BYTES: usize = 100_000;
const SHARD_BLOCKS: u64 = 100;
const SEGMENT_BYTES: u64 = 2 << 20;
/// The seed for which [`with_drive`] gives the index unlimited memory.
const UNLIMITED: u64 = 2;

fn copy_of(id: u128) -> ReadCopy {
    ReadCopy::new(PayloadId(id), content(PayloadId(id), COPY_BYTES).into())
}

async fn read(drive: &Rc<SimDrive>, id: u128) -> ReadCopyState {
    let request = Request::ReadCopy { key: key(&id.to_string()), bytes_max: COPY_BYTES as u32 };
    match drive.handle(request).await {
        Reply::ReadCopy(state) => state,
        other => panic!("{other:?}"),
    }
}

async fn offer(drive: &Rc<SimDrive>, id: u128, copy: ReadCopy) {
    offer_for(OfferReason::Wanted, drive, id, copy).await;
}

async fn offer_for(reason: OfferReason, drive: &Rc<SimDrive>, id: u128, copy: ReadCopy) {
    let offer = Request::OfferReadCopy { key: key(&id.to_string()), copy, reason };
    let mut reply = drive.handle(offer.clone()).await;
    while reason == OfferReason::Training && matches!(reply, Reply::ReadCopy(ReadCopyState::Wanted))
    {
        reply = drive.handle(offer.clone()).await;
    }
    assert!(matches!(reply, Reply::Done), "{reply:?}");
}

/// Lets the drive write what it was offered, in virtual time.
async fn pause(clock: &SimRuntime) {
    clock.sleep(Duration::from_millis(200)).await;
}

/// Reads the keys as a server does, and returns how many had a copy.
async fn scan(drive: &Rc<SimDrive>, clock: &SimRuntime, ids: std::ops::Range<u128>) -> usize {
    let mut hits = 0;
    for id in ids {
        match read(drive, id).await {
            ReadCopyState::Attached(copy) => {
                assert!(copy == copy_of(id), "the copy of key {id} is wrong");
                hits += 1;
            }
            ReadCopyState::Wanted => {
                offer(drive, id, copy_of(id)).await;
                pause(clock).await;
            }
            ReadCopyState::Absent | ReadCopyState::Present => {}
        }
    }
    hits
}

async fn status(drive: &Rc<SimDrive>) -> DriveStatus {
    let Reply::Status(status) = drive.handle(Request::Status).await else { panic!("no status") };
    *status
}

/// Stages shards until the drive is full, and returns how many it took.
async fn fill(drive: &Rc<SimDrive>) -> u128 {
    let mut count = 0;
    while let Reply::Done =
        stage_run(drive, PayloadId(count), &key("data"), OperationId(count), SHARD_BLOCKS).await
    {
        count += 1;
    }
    count
}

/// A drive of a set that is wide enough for read copies.
fn disk_of(segments: u64) -> SimDisk {
    let (journal, segment) = (BlockCount(256), BlockCount::covering(SEGMENT_BYTES));
    let length = crate::support::JOURNAL_START + journal.0 + segments * segment.0;
    let disk = SimDisk::new(3, BlockCount(length));
    let drives = (1..=6).map(|drive| Member { drive: DriveId(drive), voting: true }).collect();
    let format = FormatOptions {
        map: SetMap { drives, ..map() },
        journal_blocks: Some(journal),
        segment_blocks: Some(segment),
        ..format()
    };
    in_world(&disk, 1, |storage, runtime| async move {
        Drive::format(&runtime, &storage, &format).await.expect("the disk is well");
    });
    disk
}

fn on_new_drive<T: 'static>(
    test: impl AsyncFnOnce(&Rc<SimDrive>, &SimRuntime, &SimDisk) -> T + 'static,
) -> T {
    let disk = disk_of(40);
    with_drive(
        &disk.clone(),
        UNLIMITED,
        |drive, clock| async move { test(&drive, &clock, &disk).await },
    )
}

#[test]
fn the_second_scan_writes_copies_and_the_third_reads_each_with_one_read() {
    on_new_drive(async |drive, clock, disk| {
        assert_eq!((scan(drive, clock, 0..50).await, drive.read_copy_bytes()), (0, 0));
        let before = status(drive).await;
        assert_eq!(scan(drive, clock, 0..50).await, 0);
        assert_eq!(drive.read_copy_bytes(), 3 * SEGMENT_BYTES);
        let reads = disk.reads();
        assert_eq!(scan(drive, clock, 0..50).await, 50);
        assert_eq!(disk.reads() - reads, 50);
        let after = status(drive).await;
        assert_eq!(
            (after.capacity_bytes, after.free_bytes),
            (before.capacity_bytes, before.free_bytes)
        );
        let short = Request::ReadCopy { key: key("0"), bytes_max: COPY_BYTES as u32 - 1 };
        assert!(matches!(drive.handle(short).await, Reply::ReadCopy(ReadCopyState::Present)));
    });
}

#[test]
fn a_cyclic_scan_beyond_the_limit_keeps_a_quarter_of_the_drive_and_writes_no_more() {
    on_new_drive(async |drive, clock, disk| {
        for _ in 0..2 {
            scan(drive, clock, 0..400).await;
        }
        assert_eq!(drive.read_copy_bytes(), 10 * SEGMENT_BYTES);
        let written = disk.counts().written_bytes;
        for _ in 0..2 {
            let hits = scan(drive, clock, 0..400).await;
            assert!((190..=200).contains(&hits), "{hits}");
        }
        assert!(disk.counts().written_bytes - written < COPY_BYTES as u64);
    });
}

#[test]
fn a_change_of_the_key_drops_its_copy_and_its_earlier_reads() {
    on_new_drive(async |drive, clock, _| {
        for expected in [0, 0, 1] {
            assert_eq!(scan(drive, clock, 7..8).await, expected);
        }
        put_ok(drive, "7", 70).await;
        assert_eq!(read(drive, 7).await, ReadCopyState::Absent);
        assert_eq!(read(drive, 7).await, ReadCopyState::Wanted);
    });
}

#[test]
fn concurrent_readers_of_one_key_cause_one_write() {
    on_new_drive(async |drive, clock, disk| {
        for _ in 0..2 {
            scan(drive, clock, 0..1).await;
        }
        let written = disk.counts().written_bytes;
        for _ in 0..1000 {
            offer(drive, 1, copy_of(1)).await;
            clock.sleep(Duration::from_micros(10)).await;
        }
        pause(clock).await;
        assert_eq!(scan(drive, clock, 1..2).await, 1);
        assert!(disk.counts().written_bytes - written < 2 * COPY_BYTES as u64);
    });
}

#[test]
fn a_copy_that_arrives_corrupt_is_not_stored() {
    on_new_drive(async |drive, clock, _| {
        offer(drive, 1, ReadCopy { payload: PayloadId(2), ..copy_of(1) }).await;
        pause(clock).await;
        assert_eq!((read(drive, 1).await, drive.read_copy_bytes()), (ReadCopyState::Absent, 0));
    });
}

#[test]
fn copies_survive_a_restart_until_they_are_idle_and_give_their_segments_back() {
    let disk = disk_of(40);
    for (scans, hours) in [(&[0, 0, 30][..], 0), (&[30], 24), (&[0], 0)] {
        let expected_bytes = if scans.len() == 3 { 2 * SEGMENT_BYTES } else { 0 };
        with_drive(&disk, UNLIMITED, move |drive, clock| async move {
            for expected in scans {
                assert_eq!(scan(&drive, &clock, 0..30).await, *expected);
            }
            clock.sleep(Duration::from_secs(hours * 3600 + 10)).await;
            drive.probe().await.expect("the disk is well");
            pause(&clock).await;
            assert_eq!(drive.read_copy_bytes(), expected_bytes);
        });
        audit(&disk);
    }
}

async fn offer_training_data(drive: &Rc<SimDrive>, ids: std::ops::Range<u128>) {
    join_all(ids.map(|id| offer_for(OfferReason::Training, drive, id, copy_of(id)))).await;
}

async fn keep(drive: &Rc<SimDrive>, id: u128) -> ReadCopyState {
    let request = Request::KeepReadCopy { key: key(&id.to_string()), payload: PayloadId(id) };
    match drive.handle(request).await {
        Reply::ReadCopy(state) => state,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_burst_of_training_data_is_stored_whole_and_found_again_on_any_storage() {
    for (is_sparse, closes) in [(false, false), (false, true), (true, false), (true, true)] {
        // The copies take more segments than opening searches at once.
        let disk = disk_of(400);
        if is_sparse {
            disk.make_sparse();
        }
        with_drive(&disk, UNLIMITED, move |drive, clock| async move {
            for first in (0..1500).step_by(50) {
                offer_training_data(&drive, first..first + 50).await;
            }
            pause(&clock).await;
            match closes {
                true => drive.close().await.expect("the disk is well"),
                false => clock.sleep(Duration::from_secs(2)).await,
            }
        });
        with_drive(&disk, UNLIMITED, |drive, clock| async move {
            for _ in 0..3 {
                drive.probe().await.expect("the disk is well");
                clock.sleep(Duration::from_secs(20 * 3600)).await;
            }
            assert_eq!(scan(&drive, &clock, 0..1500).await, 1500);
        });
        audit(&disk);
    }
}

#[test]
fn training_data_stays_unread_for_as_long_as_it_is_kept_daily() {
    on_new_drive(async |drive, clock, _| {
        assert_eq!(keep(drive, 1).await, ReadCopyState::Wanted);
        offer_training_data(drive, 1..2).await;
        let pass_days = async |days: u64| {
            clock.sleep(Duration::from_secs(days * 24 * 3600 + 10)).await;
            drive.probe().await.expect("the disk is well");
            pause(clock).await;
        };
        for _ in 0..5 {
            pass_days(1).await;
            assert_eq!(keep(drive, 1).await, ReadCopyState::Present);
        }
        pass_days(3).await;
        assert_eq!((keep(drive, 1).await, drive.read_copy_bytes()), (ReadCopyState::Wanted, 0));
    });
}

#[test]
fn training_data_keeps_within_the_limit_and_gives_way_to_data() {
    let without = on_new_drive(async |drive, _, _| fill(drive).await);
    on_new_drive(async move |drive, clock, _| {
        offer_training_data(drive, 0..400).await;
        pause(clock).await;
        assert_eq!(drive.read_copy_bytes(), 10 * SEGMENT_BYTES);
        assert_eq!(keep(drive, 400).await, ReadCopyState::Absent);
        assert_eq!(fill(drive).await, without);
    });
}

#[test]
fn data_leaves_the_copies_alone_while_the_file_can_grow() {
    let disk = disk_of(400);
    disk.make_sparse();
    with_drive(&disk, UNLIMITED, |drive, clock| async move {
        offer_training_data(&drive, 0..30).await;
        clock.sleep(Duration::from_secs(2)).await;
    });
    with_drive(&disk, UNLIMITED, |drive, clock| async move {
        let data = key("data");
        let stage = |id| stage_run(&drive, PayloadId(id), &data, OperationId(id), SHARD_BLOCKS);
        let replies = join_all((100..200).map(stage)).await;
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Done)), "{replies:?}");
        assert_eq!(scan(&drive, &clock, 0..30).await, 30);
    });
}

#[test]
fn only_training_data_is_written_beyond_the_daily_limit() {
    on_new_drive(async |drive, clock, disk| {
        let before = disk.counts().written_bytes;
        for _ in 0..400 {
            offer_for(OfferReason::Replacement, drive, 1, copy_of(1)).await;
            clock.sleep(Duration::from_millis(50)).await;
        }
        let written = disk.counts().written_bytes - before;
        assert!((10 * SEGMENT_BYTES..11 * SEGMENT_BYTES).contains(&written), "{written}");
        offer_training_data(drive, 2..12).await;
        pause(clock).await;
        assert_eq!(scan(drive, clock, 2..12).await, 10);
    });
}

#[test]
fn a_copy_that_a_power_cut_tore_is_not_returned() {
    check_seeds("a_copy_that_a_power_cut_tore_is_not_returned", scaled(20), |seed| {
        let disk = disk_of(40);
        with_drive(&disk, 3 * seed + UNLIMITED, move |drive, clock| async move {
            offer_training_data(&drive, 0..60).await;
            clock.sleep(Duration::from_millis(100 * (seed % 20))).await;
        });
        disk.power_cut();
        with_drive(&disk, 3 * seed + UNLIMITED, |drive, clock| async move {
            for _ in 0..2 {
                scan(&drive, &clock, 0..60).await;
            }
            assert_eq!(scan(&drive, &clock, 0..60).await, 60);
        });
        audit(&disk);
    });
}

#[test]
fn a_failed_write_ends_the_copying_and_leaves_the_drive_in_service() {
    on_new_drive(async |drive, clock, disk| {
        for _ in 0..2 {
            scan(drive, clock, 0..1).await;
        }
        let start = &copy_of(0).bytes[..BLOCK_BYTES];
        let first = disk.written_blocks().into_iter().find(|at| disk.peek(*at)[..] == *start);
        let first = first.expect("the copy is on the disk");
        disk.make_unwritable(first + 1..first + 100);
        for _ in 0..3 {
            assert_eq!(scan(drive, clock, 1..5).await, 0);
        }
        assert_eq!((read(drive, 1).await, drive.fenced()), (ReadCopyState::Absent, None));
        assert!(fill(drive).await > 100);
    });
}

#[test]
fn a_drive_with_copies_takes_as_much_data_as_one_without() {
    let [without, with] = [0, 2].map(|scans| {
        on_new_drive(async move |drive, clock, _| {
            for _ in 0..scans {
                scan(drive, clock, 0..400).await;
            }
            assert_eq!(drive.read_copy_bytes() > 0, scans > 0);
            fill(drive).await
        })
    });
    assert_eq!(with, without);
}

/// Data fills the drive while copies are read and written, with writes that overtake each other.
#[test]
fn data_takes_the_space_of_copies_under_load() {
    check_seeds("data_takes_the_space_of_copies_under_load", scaled(20), |seed| {
        let disk = disk_of(40);
        disk.set_latency(Latency { slow_ppm: 50_000, ..Latency::default() });
        match seed % 3 {
            0 => disk.make_sparse(),
            1 => disk.set_discards(true),
            _ => {}
        }
        let count = with_drive(&disk, 3 * seed + UNLIMITED, move |drive, clock| async move {
            let (is_full, mut prng) = (Cell::new(false), Prng::new(seed));
            for _ in 0..2 {
                scan(&drive, &clock, 0..60).await;
            }
            assert!(drive.read_copy_bytes() > 0);
            let reading = async {
                while !is_full.get() {
                    let id = u128::from(prng.below(200));
                    match read(&drive, id).await {
                        ReadCopyState::Attached(copy) => assert!(copy == copy_of(id), "key {id}"),
                        _ => offer(&drive, id, copy_of(id)).await,
                    }
                    drive.probe().await.expect("the disk is well");
                    clock.sleep(prng.duration(Duration::ZERO..Duration::from_millis(20))).await;
                }
            };
            let filling = async {
                let count = fill(&drive).await;
                is_full.set(true);
                count
            };
            let count = join(reading, filling).await.1;
            assert!(status(&drive).await.free_bytes < SEGMENT_BYTES, "{count} shards");
            count
        });
        disk.power_cut();
        with_drive(&disk, seed, move |drive, clock| async move {
            scan(&drive, &clock, 0..200).await;
            for id in 0..count {
                check_run(&drive, PayloadId(id), SHARD_BLOCKS).await;
            }
        });
        audit(&disk);
    });
}
