//! A drive that is full of nothing but keys: deleting them frees no payload, and makes the index grow.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FastPathResult, FormatOptions};
use basalt_engine::record::Kind;
use basalt_engine::request::{Certificate, Refusal, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Latency, Prng, SimDisk, SimRuntime, check_seeds};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, Incarnation, Key, Keyspace, OperationId, PayloadId, Slot};
use futures_util::StreamExt;
use futures_util::future::join_all;

use crate::support::{
    EPOCH, JOURNAL_BLOCKS, SEGMENT_BLOCKS, SEGMENTS_START, SimDrive, audit, format, in_world, key,
    layout, record, request, settle, small, stage_run,
};

/// Empty objects until one is refused, with names that have nothing in common and any of these lengths.
async fn fill(drive: &Rc<SimDrive>, prng: &mut Prng, lengths: &[usize]) -> Vec<(String, u128)> {
    let mut objects = Vec::new();
    loop {
        let (id, length) = (u128::from(prng.next_u64()), lengths[prng.index(lengths.len())]);
        let name = format!("{id:016x}").repeat(length / 16);
        match drive.handle(request(&key(&name), Slot::first(0), None, Kind::Data, id)).await {
            Reply::Accepted { .. } => settle(drive, &name, Slot::first(0), id).await,
            Reply::Refused { refusal: Refusal::Full, .. } => return objects,
            other => panic!("{other:?}"),
        };
        objects.push((name, id));
    }
}

async fn delete(drive: &Rc<SimDrive>, (name, id): &(String, u128)) {
    let slot = Slot::first(0);
    let base = Some(Certificate { slot, operation: OperationId(*id) });
    let reply = drive.handle(request(&key(name), slot.next(), base, Kind::Tombstone, !id)).await;
    assert!(matches!(reply, Reply::Accepted { .. }), "{reply:?}");
    settle(drive, name, slot.next(), !id).await;
}

async fn empty(drive: &Rc<SimDrive>, objects: &[(String, u128)], side_by_side: usize) {
    let (slot, all) = (Slot::first(0), futures_util::stream::iter(objects));
    all.for_each_concurrent(side_by_side, |object| delete(drive, object)).await;
    let keys = objects.iter().map(|(name, _)| (key(name), slot.next())).collect();
    let reply = drive.handle(Request::Purge { epoch: EPOCH, keys }).await;
    assert!(matches!(reply, Reply::Done), "{reply:?}");
}

#[test]
#[ignore = "slow"]
fn all_keys_of_a_full_drive_are_deleted_in_any_order() {
    check_seeds("all_keys_of_a_full_drive_are_deleted_in_any_order", 10, |seed| {
        let mut prng = Prng::new(seed);
        let (segments, lengths): (u64, &[usize]) = [
            (16, &[16][..]),
            (28, &[96]),
            (60, &[16, 16, 16, 16, 800]),
            (90, &[800]),
            (300, &[800]),
        ][seed as usize % 5];
        // A purge of long keys needs a sixth of 48 blocks, and the superblock's far copy takes one.
        let format =
            FormatOptions { journal_blocks: Some(BlockCount(JOURNAL_BLOCKS + 1)), ..format() };
        let disk = SimDisk::new(seed, BlockCount(SEGMENTS_START + 1 + segments * SEGMENT_BLOCKS));
        in_world(&disk, seed, |storage, runtime| async move {
            Drive::format(&runtime, &storage, &format).await.expect("the disk is well");
            let memory = [256 << 10, u64::MAX][prng.index(2)];
            let opened = Drive::open_within(runtime.clone(), storage, SetCount::default(), memory);
            let drive = opened.await.expect("it opens");
            let mut objects = fill(&drive, &mut prng, lengths).await;
            // What was refused beside a merge fits after it.
            for _ in 0..4 {
                runtime.sleep(Duration::from_secs(30)).await;
                objects.extend(fill(&drive, &mut prng, lengths).await);
            }
            match seed % 4 {
                0 => {}
                1 => objects.sort(),
                2 => objects.sort_by(|one, other| other.cmp(one)),
                _ => objects.sort_by_key(|(name, _)| std::cmp::Reverse(name.len())),
            }
            empty(&drive, &objects, [1, 8, 40][prng.index(3)]).await;
            // The last few rows are not worth one to the drive: write them, merge them, give back their room.
            for _ in 0..3 {
                drive.checkpoint().await.expect("there is room");
                runtime.sleep(Duration::from_secs(60)).await;
            }
            let Reply::Status(status) = drive.handle(Request::Status).await else {
                panic!("a status")
            };
            // Four are the reserve of an empty drive, and two are open for the index.
            let space = drive.segment_space();
            let taken =
                (space.total_bytes - space.empty_bytes) / BlockCount(SEGMENT_BLOCKS).bytes();
            assert!(
                objects.len() > 500 && status.keys == 0 && taken <= 7,
                "{taken} segments after {} keys",
                objects.len()
            );
        });
        audit(&disk);
    });
}

/// Works on a drive of so many segments of so many blocks. Its reads are slow, and with them its merges.
fn with_segments(
    count: u64,
    blocks: u64,
    work: impl AsyncFnOnce(&Rc<SimDrive>, &SimRuntime) + 'static,
) {
    let disk = SimDisk::new(1, BlockCount(SEGMENTS_START + count * blocks));
    let read = Duration::from_millis(9)..Duration::from_millis(10);
    disk.set_latency(Latency { read, slow_ppm: 0, ..Latency::default() });
    in_world(&disk, 1, |storage, runtime| async move {
        let format = FormatOptions { segment_blocks: Some(BlockCount(blocks)), ..format() };
        Drive::format(&runtime, &storage, &format).await.expect("the disk is well");
        let opened = Drive::open_within(runtime.clone(), storage, SetCount::default(), 4 << 20);
        work(&opened.await.expect("it opens"), &runtime).await;
    });
    audit(&disk);
}

/// Takes all the room that repair may, with shards whose ids begin at `first`. Says how many they are.
async fn fill_by_repair(drive: &Rc<SimDrive>, first: u128) -> u128 {
    let mut id = first;
    loop {
        let (name, payload, operation) = (key(&id.to_string()), PayloadId(id), OperationId(id));
        let record = record(Kind::Data, operation, vec![layout(payload, 120_000)]);
        let (epoch, key, slot) = (EPOCH, name.clone(), Slot::first(0));
        drive.handle(Request::Learn { epoch, key, slot, record, copy: None }).await;
        match stage_run(drive, payload, &name, operation, SEGMENT_BLOCKS - 1).await {
            Reply::Done => id += 1,
            Reply::Failed(Error::Full { .. }) => return id - first,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn deletes_and_system_writes_continue_while_a_full_drive_merges_its_whole_index() {
    with_segments(120, 128, async |drive, runtime| {
        let objects = fill(drive, &mut Prng::new(1), &[800]).await;
        runtime.sleep(Duration::from_secs(60)).await;
        fill_by_repair(drive, 1).await;
        let (mut longest, mut overtaken) = (Duration::ZERO, 0);
        let is_taken_at_once = |key: Key, id| {
            let begun = drive.begin(&request(&key, Slot::first(0), None, Kind::Tombstone, id));
            !matches!(begun, FastPathResult::Later)
        };
        for (some, id) in objects.chunks(4).zip(1..).take(500) {
            let started = runtime.now();
            join_all(some.iter().map(|object| delete(drive, object))).await;
            longest = longest.max(runtime.now().since(started));
            if !is_taken_at_once(key(&format!("other {id}")), id) {
                let own = Key::new(Keyspace::System, Incarnation(0), &id.to_be_bytes());
                overtaken += u32::from(is_taken_at_once(own, id));
            }
        }
        assert!(longest < Duration::from_millis(300), "deletions took {longest:?}");
        assert!(overtaken > 10, "keys of the system went before others {overtaken} times");
    });
}

#[test]
fn compaction_frees_space_on_a_drive_too_full_for_healing() {
    for is_packed in [false, true] {
        with_segments(90, SEGMENT_BLOCKS, async move |drive, runtime| {
            let (orphans, operation) = ((1..=96).map(PayloadId), OperationId(1));
            for payload in orphans.clone() {
                let (key, shard) = (key("orphan"), small(payload, 20_000));
                let reply = match is_packed {
                    true => {
                        drive.handle(Request::StageSmall { payload, key, operation, shard }).await
                    }
                    false => stage_run(drive, payload, &key, operation, 4).await,
                };
                assert!(matches!(reply, Reply::Done), "{reply:?}");
            }
            fill(drive, &mut Prng::new(1), &[800]).await;
            let mut first = 1000;
            while fill_by_repair(drive, first).await > 0 {
                runtime.sleep(Duration::from_secs(60)).await;
                first += 1000;
            }
            // Tombstones take some of what repair has left.
            for id in 0..100 {
                let key = key(&format!("{id:04}").repeat(200));
                drive.handle(request(&key, Slot::first(0), None, Kind::Tombstone, id)).await;
            }
            runtime.sleep(Duration::from_secs(60)).await;
            // No segment becomes empty by this.
            for payload in orphans.filter(|payload| payload.0 % 4 > 0) {
                drive.handle(Request::Discard { payload }).await;
            }
            for _ in 0..8 {
                // A merge may take the same room for a while.
                assert!(matches!(drive.compact().await, Ok(()) | Err(Error::Full { .. })));
                runtime.sleep(Duration::from_secs(60)).await;
            }
            let repaired = fill_by_repair(drive, first + 1).await;
            assert!(repaired >= 2, "room for {repaired} shards; packed: {is_packed}");
        });
    }
}
