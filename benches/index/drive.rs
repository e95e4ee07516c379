//! A whole drive on one core: journal, payloads and index.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use basalt_engine::Error;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::drive::{Drive, FormatOptions};
use basalt_engine::request::{
    Certificate, ListRequest, Member, Reply, Request, SetMap, SmallShard,
};
use basalt_engine::runtime::{CoreRuntime, DirectStorage, Options, start};
use basalt_engine::seam::Clock;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{
    Ballot, BlockCount, DeploymentId, DriveId, Epoch, Key, Keyspace, SetIndex, Slot,
};
use futures_util::future::join_all;

use crate::Plan;
use crate::emptying::{empty, tell_state};
use crate::meter::{Meter, ROUND, ROUNDS, heading, tell};
use crate::objects::{BUCKET, OBJECT_BYTES, key, mixed, record};

pub(crate) type OneDrive = Rc<Drive<CoreRuntime, DirectStorage>>;

pub(crate) const EPOCH: Epoch = Epoch(1);
pub(crate) const WRITERS: usize = 128;
const READERS: usize = 32;
/// Fewer keys are listed several times.
const LISTED_MIN: u64 = 1_000_000;
/// The file grows as it is needed.
const LENGTH_MAX: BlockCount = BlockCount(1 << 30);
const ARENA_BYTES: u64 = 64 << 20;
/// Waits are counted in steps of this, up to a second.
const WAIT_STEP_US: usize = 10;

pub(crate) fn measure(plan: &Plan) {
    let path = plan.directory.join("bench-index.data");
    let shared = (plan.clone(), path.clone());
    let running = start(&Options::new(1, ARENA_BYTES), move |runtime| {
        let (plan, path) = shared.clone();
        async move { grow(&runtime, &path, &plan).await }
    });
    running.expect("the core starts").join().expect("the core ends well");
    std::fs::remove_file(path).expect("the file is there");
}

async fn grow(runtime: &CoreRuntime, path: &Path, plan: &Plan) {
    let storage = DirectStorage::create(runtime, path, LENGTH_MAX).await.expect("a new file");
    let format = FormatOptions {
        drive: DriveId(1),
        deployment: DeploymentId(1),
        set: SetIndex(0),
        position: 0,
        sets: SetCount::default(),
        map: SetMap {
            epoch: EPOCH,
            generation: 0,
            drives: vec![Member { drive: DriveId(1), voting: true }],
        },
        level: Default::default(),
        journal_blocks: None,
        segment_blocks: None,
    };
    Drive::format(runtime, &storage, &format).await.expect("it can be formatted");
    let open = async |storage| {
        let opened = Drive::open_within(runtime.clone(), storage, format.sets, plan.memory_bytes);
        opened.await.expect("it opens")
    };
    let (mut drive, mut had) = (open(storage).await, 0);
    drive.mark_formed().await.expect("the drive works");
    tell_state(&drive, "new").await;
    for &size in &plan.sizes {
        heading(size);
        write(&drive, had..size).await;
        // As after a kill: without a last checkpoint.
        drive.fence(Error::Unavailable { reason: "it is opened anew" });
        drop(drive);
        let storage = storage_when_free(runtime, path).await;
        let index = Inspection::read(&storage).await.expect("a drive").checkpoint();
        let started = Instant::now();
        drive = open(storage).await;
        let (seconds, bytes) = (started.elapsed().as_secs_f64(), index.bytes / size);
        println!(
            "opens after a kill in {seconds:.2} s; {bytes} B for each key, in {} runs",
            index.runs
        );
        while drive.is_writing_index() {
            runtime.sleep(ROUND).await;
        }
        ask(&drive, "HEAD", 0..size, false).await;
        ask(&drive, "HEAD, not there", size..2 * size, false).await;
        ask(&drive, "GET", 0..size, true).await;
        list(&drive, size).await;
        println!("the index counts {} MiB of memory", drive.index_memory_bytes() >> 20);
        had = size;
    }
    empty(runtime, &drive, had).await;
    drive.close().await.expect("the drive works");
    drop(drive);
    let storage = storage_when_free(runtime, path).await;
    let segments = Inspection::read(&storage).await.expect("a drive").segments();
    let live: u64 = segments.iter().map(|segment| segment.live_bytes).sum();
    println!("closed: {} KiB live in its segments", live >> 10);
}

async fn storage_when_free(runtime: &CoreRuntime, path: &Path) -> DirectStorage {
    loop {
        runtime.sleep(ROUND).await;
        match DirectStorage::open(runtime, path, LENGTH_MAX).await {
            Err(Error::InUse { .. }) => {}
            opened => return opened.expect("the file is there"),
        }
    }
}

async fn write(drive: &OneDrive, numbers: Range<u64>) {
    let (meter, count) = (Meter::start(), numbers.end - numbers.start);
    let (next, longest) = (Cell::new(numbers.start), Cell::new(Duration::ZERO));
    let waits = RefCell::new([(); 2].map(|()| vec![0u32; 1_000_000 / WAIT_STEP_US]));
    let writer = async |_| {
        while next.get() < numbers.end {
            let (started, was_busy) = (Instant::now(), drive.is_writing_index());
            put(drive, next.replace(next.get() + 1)).await;
            let waits = &mut waits.borrow_mut()[usize::from(was_busy || drive.is_writing_index())];
            let step = (started.elapsed().as_micros() as usize / WAIT_STEP_US).min(waits.len() - 1);
            waits[step] += 1;
            longest.set(longest.get().max(started.elapsed()));
        }
    };
    join_all((0..WRITERS).map(writer)).await;
    tell("PUT", &mut [meter.cost(count)]);
    let [quiet, busy] = waits.into_inner().map(|waits| {
        let mut slowest = i64::from(waits.iter().sum::<u32>() / 1000);
        let step = waits.iter().rposition(|count| {
            slowest -= i64::from(*count);
            slowest < 0
        });
        Duration::from_micros((step.unwrap_or(0) * WAIT_STEP_US) as u64)
    });
    println!(
        "p99.9 {quiet:.1?}, beside checkpoints and merges {busy:.1?}; longest {:.1?}",
        longest.get()
    );
}

async fn put(drive: &OneDrive, number: u64) {
    let (key, record, slot) = (key(number), record(number), Slot::first(0));
    let certificate = Certificate { slot, operation: record.operation() };
    let copy = SmallShard::copy(record.payload(0).payload, vec![number as u8; OBJECT_BYTES].into());
    let accept = Request::Accept {
        epoch: EPOCH,
        key: key.clone(),
        slot,
        ballot: Ballot::FAST,
        base: None,
        record,
        copy: Some(copy),
        fresh: true,
    };
    let reply = drive.handle(accept).await;
    assert!(matches!(reply, Reply::Accepted { has_shards: true }), "{reply:?}");
    drive.handle(Request::Certify { key, certificate, settled: true, listed: Vec::new() }).await;
}

/// Asks for any of `numbers`, which are there if they begin at 0.
async fn ask(drive: &OneDrive, name: &str, numbers: Range<u64>, payload: bool) {
    let (drawn, mut rounds) = (Cell::new(u64::from(payload) << 40), Vec::new());
    for _ in 0..=ROUNDS {
        let (meter, before) = (Meter::start(), drawn.get());
        let reader = async |_| {
            while meter.started.elapsed() < ROUND {
                let any = mixed(drawn.replace(drawn.get() + 1)) % (numbers.end - numbers.start);
                let reply =
                    drive.handle(Request::Digest { key: key(numbers.start + any), payload });
                let Reply::Digest(digest) = reply.await else { panic!("no digest") };
                assert_eq!(
                    (digest.slots.is_empty(), digest.copy.is_some()),
                    (numbers.start > 0, payload)
                );
            }
        };
        join_all((0..READERS).map(reader)).await;
        rounds.push(meter.cost(drawn.get() - before));
    }
    tell(name, &mut rounds[1..]);
}

pub(crate) fn first_page() -> ListRequest {
    ListRequest {
        prefix: Key::new(Keyspace::Objects, BUCKET, b""),
        after: None,
        delimiter: None,
        markers: false,
        forwarded: false,
        limit: 1000,
    }
}

/// As the one drive that answers pages, and as one of those that confirm them.
async fn list(drive: &OneDrive, keys: u64) {
    let (mut pages, mut fingerprints) = (Vec::new(), Vec::new());
    for _ in 0..LISTED_MIN.div_ceil(keys) {
        let meter = Meter::start();
        assert_eq!(list_by(drive, Request::List).await, keys, "every key is listed");
        pages.push(meter.cost(keys));
        let meter = Meter::start();
        list_by(drive, Request::Fingerprint).await;
        fingerprints.push(meter.cost(keys));
    }
    tell("LIST, keys", &mut pages);
    tell("LIST, keys in fingerprints", &mut fingerprints);
}

/// Answers how many keys were shown.
async fn list_by(drive: &OneDrive, ask: fn(ListRequest) -> Request) -> u64 {
    let (mut request, mut listed) = (first_page(), 0);
    loop {
        request.after = match drive.handle(ask(request.clone())).await {
            Reply::Listed(page) => {
                listed += page.entries.len() as u64;
                page.fingerprint.next
            }
            Reply::Fingerprint(fingerprint) => fingerprint.next,
            other => panic!("{other:?}"),
        };
        if request.after.is_none() {
            return listed;
        }
    }
}
