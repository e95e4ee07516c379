//! How a drive does with many keys: `index_speed <directory> [keys] [MiB of memory]`.
//!
//! Writes so many small objects, opens the drive anew, and asks for keys that are there, for others that are not, and
//! for a listing of everything. Prints rates, processor time, reads of the drive, and what the process has in memory.
#![expect(clippy::print_stdout, reason = "a tool")]
#![expect(clippy::disallowed_methods, reason = "it measures real time")]

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use basalt_engine::checksum::small_shard;
use basalt_engine::drive::{Drive, Format};
use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::{
    Certificate, ListAfter, ListRequest, Member, Reply, Request, SetMap, SmallShard,
};
use basalt_engine::runtime::{DirectStorage, GlommioRuntime, Options, start};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{
    Ballot, BlockCount, DeploymentId, DriveId, Epoch, Incarnation, Key, Keyspace, OperationId,
    PayloadId, SET_DRIVES_MAX, SetIndex, Slot, VersionId,
};
use bytes::Bytes;
use futures_util::future::join_all;

type OneDrive = Drive<GlommioRuntime, DirectStorage>;

const EPOCH: Epoch = Epoch(1);
const OBJECT_BYTES: usize = 100;
const WRITERS: u64 = 128;
const READERS: u64 = 16;
const MEASURED: Duration = Duration::from_secs(3);

fn main() {
    let mut arguments = std::env::args().skip(1);
    let usage = "usage: index_speed <directory> [keys] [MiB of memory]";
    let directory = PathBuf::from(arguments.next().expect(usage));
    let mut number =
        |otherwise| arguments.next().map_or(otherwise, |text| text.parse().expect(usage));
    let (keys, memory_bytes) = (number(1_000_000), number(256) << 20);
    let path = directory.join("index_speed.data");
    let file = path.clone();
    let running = start(&Options::new(1, 256 << 20), move |runtime| {
        let file = file.clone();
        async move { measure_all(&runtime, &file, keys, memory_bytes).await }
    });
    running.expect("the core starts").join().expect("the core ends well");
    std::fs::remove_file(path).expect("the file is there");
}

async fn measure_all(runtime: &GlommioRuntime, path: &Path, keys: u64, memory_bytes: u64) {
    // Room for the objects, and for what is written of the index again and again.
    let length = BlockCount((4 << 18) + keys / 2);
    let storage = DirectStorage::create(runtime, path, length).await.expect("the file can be made");
    let map = SetMap {
        epoch: EPOCH,
        generation: 0,
        drives: vec![Member { drive: DriveId(1), voting: true }],
    };
    let format = Format {
        drive: DriveId(1),
        deployment: DeploymentId(1),
        set: SetIndex(0),
        position: 0,
        sets: SetCount::default(),
        map,
        journal_blocks: None,
        segment_blocks: None,
    };
    Drive::format(runtime, &storage, &format).await.expect("it can be formatted");
    let open = async |storage| {
        let opened =
            Drive::open_within(runtime.clone(), storage, SetCount::default(), memory_bytes);
        opened.await.expect("it opens")
    };
    let drive = open(storage).await;
    println!("{keys} keys, {} MiB for the index", memory_bytes >> 20);
    let next = Cell::new(0);
    measure("PUT", WRITERS, || {
        let number = next.replace(next.get() + 1);
        (number < keys).then(|| put(Rc::clone(&drive), number))
    })
    .await;
    drive.close().await.expect("the drive works");
    drop(drive);

    let started = Instant::now();
    let storage = DirectStorage::open(runtime, path, length).await.expect("the file is there");
    let drive = open(storage).await;
    println!(
        "{:<12} {:>10.2} s, {} MiB resident",
        "opening",
        started.elapsed().as_secs_f64(),
        resident_mib()
    );
    let (end, draw) = (Instant::now() + MEASURED, Cell::new(1u64));
    let any = || {
        draw.set(draw.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        (draw.get() >> 33) % keys
    };
    measure("HEAD", READERS, || {
        (Instant::now() < end).then(|| head(Rc::clone(&drive), any(), true))
    })
    .await;
    let end = Instant::now() + MEASURED;
    measure("HEAD, none", READERS, || {
        (Instant::now() < end).then(|| head(Rc::clone(&drive), keys + any(), false))
    })
    .await;
    list(&drive, keys).await;
    drive.close().await.expect("the drive works");
}

/// Does what `next` gives, so much at a time, until it gives nothing.
async fn measure<F: Future<Output = ()>>(name: &str, lanes: u64, next: impl Fn() -> Option<F>) {
    let done = Cell::new(0u64);
    let (started, processor_before) = (Instant::now(), processor_time());
    let work = (0..lanes).map(|_| async {
        while let Some(one) = next() {
            one.await;
            done.set(done.get() + 1);
        }
    });
    join_all(work).await;
    tell(name, done.get(), started.elapsed(), processor_time() - processor_before);
}

fn tell(name: &str, count: u64, elapsed: Duration, processor: Duration) {
    println!(
        "{name:<12} {:>10.0} per second {:>8.1} us processor each, {} MiB resident",
        count as f64 / elapsed.as_secs_f64(),
        processor.as_secs_f64() * 1e6 / count as f64,
        resident_mib(),
    );
}

fn key(number: u64) -> Key {
    let name = format!("table/year=2026/day={:03}/part-{number:012}.parquet", number % 365);
    Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes())
}

/// Ids as they are drawn.
fn id(number: u64) -> u128 {
    let mixed = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    u128::from(mixed ^ mixed >> 31) << 64 | u128::from(number)
}

async fn put(drive: Rc<OneDrive>, number: u64) {
    let (key, operation, payload) = (key(number), OperationId(id(number)), PayloadId(id(number)));
    let bytes = Bytes::from(vec![number as u8; OBJECT_BYTES]);
    let copy = SmallShard { checksum: small_shard(payload, 0, &bytes), bytes };
    let layout = Layout {
        payload,
        bytes: OBJECT_BYTES as u64,
        codec: 0,
        data_shards: 1,
        parity_shards: 0,
        unit_bytes: 1 << 20,
        set: 0,
        part: 0,
        order: [0; SET_DRIVES_MAX],
    };
    let record = Record::encode(&Fields {
        operation,
        version: VersionId(operation.0),
        kind: Kind::Data,
        class: 0,
        incarnation: Incarnation(1),
        lineage: None,
        modified_ms: 1,
        size: OBJECT_BYTES as u64,
        etag: Etag::default(),
        form: PayloadForm::Inline,
        payloads: vec![layout],
        checksums: Bytes::new(),
        metadata: Bytes::from_static(b"content-type: application/octet-stream"),
        annex: Default::default(),
    });
    let slot = Slot::first(0);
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
    let certificate = Certificate { slot, operation };
    drive.handle(Request::Certify { key, certificate, settled: true, listed: Vec::new() }).await;
}

async fn head(drive: Rc<OneDrive>, number: u64, is_there: bool) {
    match drive.handle(Request::Digest { key: key(number), payload: false }).await {
        Reply::Digest(digest) => assert_eq!(digest.slots.len(), usize::from(is_there)),
        other => panic!("{other:?}"),
    }
}

async fn list(drive: &Rc<OneDrive>, keys: u64) {
    let (started, processor_before) = (Instant::now(), processor_time());
    let (mut after, mut count): (Option<ListAfter>, _) = (None, 0);
    loop {
        let prefix = Key::new(Keyspace::Objects, Incarnation(1), b"");
        let request = ListRequest {
            prefix,
            after,
            delimiter: None,
            markers: false,
            seals: false,
            limit: 1000,
        };
        let Reply::Listed(page) = drive.handle(Request::List(request)).await else {
            panic!("a page")
        };
        count += page.entries.len() as u64;
        after = page.fingerprint.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(count, keys, "every key is listed");
    tell("LIST, keys", count, started.elapsed(), processor_time() - processor_before);
}

fn resident_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").expect("a proc file system");
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it says so");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") >> 10
}

/// User and system time of this process so far.
fn processor_time() -> Duration {
    let text = std::fs::read_to_string("/proc/self/stat").expect("a proc file system");
    let after_name = text.rsplit(')').next().expect("a name in brackets");
    let mut fields = after_name.split_whitespace().skip(11);
    let mut ticks = || -> u64 { fields.next().expect("a field").parse().expect("a number") };
    Duration::from_millis((ticks() + ticks()) * 10)
}
