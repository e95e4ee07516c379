//! An index of many keys: its runs are merged beside everything else, and it may be larger than its memory.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::format::FORMAT;
use basalt_engine::record::Kind;
use basalt_engine::request::{Certificate, ListRequest, Reply, Request, SetMap};
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Latency, SimDisk, SimRuntime};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, Epoch, Key, OperationId, PayloadId, Slot};
use futures_util::StreamExt;
use futures_util::future::join_all;

use crate::support::{
    EPOCH, JOURNAL_START, SimDrive, audit, check_run, check_small, digest, format, formatted_disk,
    idle, in_world, inspect, key, list_all, make_former, put, put_ok, request, settle, stage_run,
    with_drive,
};

const JOURNAL: BlockCount = BlockCount(256);
const SEGMENT: BlockCount = BlockCount(512);
const KEYS: u128 = 6_000;
const WRITERS: u128 = 20;

/// A drive with room for a few thousand keys.
pub(crate) fn disk() -> SimDisk {
    let length = JOURNAL_START + JOURNAL.0 + 40 * SEGMENT.0;
    let disk = SimDisk::new(3, BlockCount(length));
    let format =
        FormatOptions { journal_blocks: Some(JOURNAL), segment_blocks: Some(SEGMENT), ..format() };
    in_world(&disk, 1, |storage, runtime| async move {
        Drive::format(&runtime, &storage, &format).await.expect("the disk is well");
    });
    disk
}

/// Writes the keys from `first` on, some at a time. Says how long the last to be answered waited at most.
pub(crate) async fn write(
    drive: &Rc<SimDrive>,
    clock: &impl Clock,
    keys: std::ops::Range<u128>,
) -> Duration {
    let (next, longest) = (Cell::new(keys.start), Cell::new(Duration::ZERO));
    let writers = (0..WRITERS).map(|_| async {
        while next.get() < keys.end {
            let id = next.replace(next.get() + 1);
            let (name, start) = (format!("key {id}"), clock.now());
            put_ok(drive, &name, id).await;
            settle(drive, &name, Slot::first(0), id).await;
            longest.set(longest.get().max(clock.now().since(start)));
        }
    });
    join_all(writers).await;
    longest.get()
}

async fn delete(drive: &Rc<SimDrive>, keys: impl Iterator<Item = u128>) {
    let one = async |id| {
        let (name, slot) = (format!("key {id}"), Slot::first(0));
        let base = Some(Certificate { slot, operation: OperationId(id) });
        let reply =
            drive.handle(request(&key(&name), slot.next(), base, Kind::Tombstone, !id)).await;
        assert!(matches!(reply, Reply::Accepted { .. }), "key {id}: {reply:?}");
        settle(drive, &name, slot.next(), !id).await;
    };
    futures_util::stream::iter(keys).for_each_concurrent(WRITERS as usize, one).await;
}

/// Memory for the index of a small part of the keys.
pub(crate) const MEMORY: u64 = 256 << 10;

/// Works on the drive with that much memory.
pub(crate) fn opened<T: 'static>(
    disk: &SimDisk,
    work: impl AsyncFnOnce(&Rc<SimDrive>, &SimRuntime) -> T + 'static,
) -> T {
    in_world(disk, 4, |storage, runtime| async move {
        let opened = Drive::open_within(runtime.clone(), storage, SetCount::default(), MEMORY);
        work(&opened.await.expect("it opens"), &runtime).await
    })
}

/// A drive with the keys below `end`, and nothing in its journal.
pub(crate) fn filled(end: u128) -> SimDisk {
    let disk = disk();
    opened(&disk, async move |drive, runtime| {
        write(drive, runtime, 1..end).await;
        idle(runtime).await;
        drive.close().await.expect("the disk is well");
    });
    disk
}

/// Every key of the drive, as its listing has them.
async fn list(drive: &Rc<SimDrive>) -> Vec<Key> {
    let mut keys: Vec<Key> = Vec::new();
    let mut after = None;
    loop {
        let request = ListRequest { after, ..list_all(1000) };
        let short = drive.handle(Request::Fingerprint(request.clone())).await;
        let Reply::Listed(page) = drive.handle(Request::List(request)).await else {
            panic!("a page")
        };
        assert!(matches!(short, Reply::Fingerprint(short) if short == page.fingerprint));
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
        after = page.fingerprint.next;
        if after.is_none() {
            return keys;
        }
    }
}

#[test]
fn a_lookup_in_an_index_larger_than_memory_costs_one_read() {
    let disk = filled(KEYS);
    let device = disk.clone();
    in_world(&disk, 5, |storage, runtime| async move {
        let opened = Drive::open_within(runtime, storage, SetCount::default(), MEMORY);
        let drive = opened.await.expect("it opens");
        let before = device.reads();
        let known =
            (0..KEYS / 7).map(|at| 1 + at * 2477 % (KEYS - 1)).map(|id| (id, format!("key {id}")));
        let mut asked = 0;
        for (id, name) in known {
            let slots = digest(&drive, &key(&name)).await.slots;
            assert!(slots.len() == 1 && slots[0].has_shards, "key {id}");
            asked += 1;
        }
        let reads = device.reads() - before;
        assert!((asked / 4..=asked * 21 / 20).contains(&reads), "{reads} reads for {asked} keys");

        let before = device.reads();
        for id in 1..2000 {
            assert!(digest(&drive, &key(&format!("no key {id}"))).await.slots.is_empty());
        }
        let reads = device.reads() - before;
        assert!(reads < 20, "{reads} reads for 2000 keys that are not there");

        let keys = list(&drive).await;
        assert!(keys.is_sorted() && keys.len() as u128 == KEYS - 1, "{} keys", keys.len());
        let bytes = drive.index_memory_bytes();
        assert!(bytes < MEMORY * 11 / 10, "{bytes} bytes in memory");
        check_small(&drive, PayloadId(70), 100).await;
    });
}

#[test]
fn merges_do_not_delay_writes_and_keep_every_key() {
    let disk = disk();
    disk.set_latency(Latency { slow_ppm: 0, ..Latency::default() });
    with_drive(&disk, 2, |drive, runtime| async move {
        let (few, many) = (1..KEYS / 8, KEYS / 8..KEYS);
        let at_first = write(&drive, &runtime, few).await;
        let with_many = write(&drive, &runtime, many).await;
        assert!(with_many <= at_first * 2, "{with_many:?} with many keys, {at_first:?} with few");
    });
    disk.power_cut();
    audit(&disk);
    let checkpoint = inspect(&disk, async |drive| drive.checkpoint());
    assert!(checkpoint.runs as u64 <= checkpoint.number * 2 / 3, "{checkpoint:?}");
    with_drive(&disk, 3, |drive, _| async move {
        for id in 1..KEYS {
            let slots = digest(&drive, &key(&format!("key {id}"))).await.slots;
            assert_eq!(slots.len(), 1, "key {id}");
            check_small(&drive, PayloadId(id), 100).await;
        }
    });
}

#[test]
fn reads_at_opening_barely_grow_with_the_number_of_keys() {
    let reads = |keys| {
        let disk = filled(keys);
        let (device, before) = (disk.clone(), disk.reads());
        opened(&disk, async move |_, _| device.reads() - before)
    };
    let (few, many) = (reads(KEYS / 30), reads(3 * KEYS));
    assert!(many <= few + 24, "{many} reads with many keys, {few} with few");
}

#[test]
fn a_listing_skips_common_prefixes_and_deleted_keys_with_few_reads() {
    let disk = filled(KEYS);
    let reads_of = |request: ListRequest, entries: usize| {
        let device = disk.clone();
        opened(&disk, async move |drive, _| {
            let before = device.reads();
            let reply = drive.handle(Request::List(request)).await;
            let Reply::Listed(page) = reply else { panic!("{reply:?}") };
            assert_eq!((page.entries.len(), page.fingerprint.next), (entries, None));
            device.reads() - before
        })
    };
    let runs = || inspect(&disk, async |drive| drive.checkpoint().runs as u64);
    let grouped = reads_of(ListRequest { delimiter: Some(" ".into()), ..list_all(10) }, 1);
    assert!(grouped <= 4 * runs(), "{grouped} reads");
    opened(&disk, async |drive, runtime| {
        delete(drive, 1..KEYS).await;
        runtime.sleep(Duration::from_secs(60)).await;
    });
    audit(&disk);
    let deleted = reads_of(list_all(10), 0);
    assert!(deleted <= 3 * runs(), "{deleted} reads");
}

#[test]
fn compaction_reads_only_the_payloads_that_it_moves() {
    let disk = filled(3 * KEYS);
    let device = disk.clone();
    opened(&disk, async move |drive, _| {
        let id = |number: u128| PayloadId(number << 64);
        for _ in 0..4 {
            drive.compact().await.expect("there is room");
        }
        for number in 1..100 {
            stage_run(drive, id(number), &key("long"), OperationId(1), 50).await;
        }
        for number in (1..100).filter(|number| number % 10 != 0) {
            drive.handle(Request::Discard { payload: id(number) }).await;
        }
        let free = || drive.segment_space().empty_bytes;
        let (reads, before) = (device.reads(), free());
        drive.compact().await.expect("there is room");
        assert!(device.reads() - reads < 60, "{} reads", device.reads() - reads);
        assert!(free() > before + 2 * SEGMENT.bytes());
        for number in (10..100).step_by(10) {
            check_run(drive, id(number), 50).await;
        }
    });
    audit(&disk);
}

#[test]
fn a_drive_leaves_format_1_and_its_index_shrinks_once_its_map_has_a_generation() {
    let disk = disk();
    make_former(&disk);
    let found =
        || inspect(&disk, async |drive| (drive.superblock().format, drive.checkpoint().bytes));
    for keys in [1..KEYS / 2, KEYS / 2..KEYS] {
        opened(&disk, async |drive, runtime| {
            write(drive, runtime, keys).await;
            drive.close().await.expect("the disk is well");
        });
    }
    let before = found();
    opened(&disk, async |drive, _| {
        let map = SetMap { epoch: Epoch(9), generation: 1, ..drive.map() };
        assert!(matches!(drive.handle(Request::InstallMap { map }).await, Reply::Done));
    });
    let after = found();
    assert!((before.0, after.0) == (1, FORMAT) && after.1 * 2 < before.1, "{before:?}, {after:?}");
    audit(&disk);
    assert_eq!(opened(&disk, async |drive, _| list(drive).await.len()) as u128, KEYS - 1);
}

#[test]
#[ignore = "slow"]
fn a_drive_full_of_keys_accepts_their_deletion_and_is_empty_afterwards() {
    let disk = formatted_disk(1);
    let fill_and_empty = async |drive: &Rc<SimDrive>, runtime: &SimRuntime| {
        let mut end = 1;
        while let Reply::Accepted { .. } = put(drive, &format!("key {end}"), end).await {
            settle(drive, &format!("key {end}"), Slot::first(0), end).await;
            end += 1;
        }
        // No segment is empty before the end.
        delete(drive, (1..=7).flat_map(|first| (first..end).step_by(7))).await;
        let keys = (1..end).map(|id| (key(&format!("key {id}")), Slot::first(0).next())).collect();
        let reply = drive.handle(Request::Purge { epoch: EPOCH, keys }).await;
        assert!(matches!(reply, Reply::Done), "{reply:?}");
        runtime.sleep(Duration::from_secs(60)).await;
        end
    };
    let [first, again] = [(); 2].map(|()| opened(&disk, fill_and_empty));
    assert!(first > 5000 && again * 10 > first * 8, "{first} keys, then {again}");
    audit(&disk);
    let segments = inspect(&disk, async |drive| drive.segments());
    let live: u64 = segments.iter().map(|segment| segment.live_bytes).sum();
    assert!(live < 300 << 10, "{live} bytes are left");
}

#[test]
fn deleting_and_purging_keys_frees_their_memory_and_space() {
    let disk = disk();
    // With memory for everything.
    with_drive(&disk, 2, |drive, runtime| async move {
        let free = || drive.segment_space().empty_bytes;
        drive.mark_formed().await.expect("the disk is well");
        let before = free();
        write(&drive, &runtime, 1..3 * KEYS).await;
        delete(&drive, 1..3 * KEYS).await;
        let spent = |id| (key(&format!("key {id}")), Slot::first(0).next());
        for keys in Vec::from_iter((1..3 * KEYS).map(spent)).chunks(500).map(Vec::from) {
            let reply = drive.handle(Request::Purge { epoch: EPOCH, keys }).await;
            assert!(matches!(reply, Reply::Done), "{reply:?}");
        }
        runtime.sleep(Duration::from_secs(60)).await;
        assert!(digest(&drive, &key("key 1")).await.slots.is_empty());
        let (memory, taken) = (drive.index_memory_bytes(), before - free());
        assert!(memory < 256 << 10 && taken == 0, "{memory} bytes of memory, {taken} of the drive");
    });
    audit(&disk);
}
