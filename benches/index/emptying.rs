//! Deletes and purges all objects of a drive, and measures the drive's usage before and after.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use basalt_engine::request::{Certificate, Reply, Request};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Ballot, Slot};
use futures_util::future::join_all;

use crate::drive::{EPOCH, OneDrive, WRITERS, first_page};
use crate::meter::{Meter, ROUND, resident_mib, tell};
use crate::objects::{key, operation, tombstone};

/// No page of the index has two objects whose numbers are multiples of this.
const APART: u64 = 101;
/// As the purge of a set asks for them.
const PAGE_KEYS: u32 = 1024;
/// Longer than a drive waits before it writes a checkpoint for the sake of garbage, and a core before it gives memory back.
const REST: Duration = Duration::from_secs(60);

pub(crate) async fn empty(runtime: &CoreRuntime, drive: &OneDrive, objects: u64) {
    tell_state(drive, "full").await;
    delete_all(drive, "DELETE, far apart", (0..objects).step_by(APART as usize)).await;
    delete_all(drive, "DELETE, the rest", (0..objects).filter(|number| number % APART > 0)).await;
    tell_state(drive, "deleted").await;
    purge(drive, objects).await;
    tell_state(drive, "purged").await;
    runtime.sleep(REST).await;
    while drive.is_writing_index() {
        runtime.sleep(ROUND).await;
    }
    tell_state(drive, "at rest").await;
}

async fn delete_all(drive: &OneDrive, name: &str, numbers: impl Iterator<Item = u64> + Clone) {
    let (count, meter) = (numbers.clone().count(), Meter::start());
    let numbers = RefCell::new(numbers);
    let deleter = async |_| {
        for number in std::iter::from_fn(|| numbers.borrow_mut().next()) {
            delete(drive, number).await;
        }
    };
    join_all((0..WRITERS).map(deleter)).await;
    tell(name, &mut [meter.cost(count as u64)]);
}

async fn delete(drive: &OneDrive, number: u64) {
    let (key, record) = (key(number), tombstone(number));
    let base = Certificate { slot: Slot::first(0), operation: operation(number) };
    let certificate = Certificate { slot: base.slot.next(), operation: record.operation() };
    let accept = Request::Accept {
        epoch: EPOCH,
        key: key.clone(),
        slot: certificate.slot,
        ballot: Ballot::FAST,
        base: Some(base),
        record,
        copy: None,
        fresh: true,
    };
    let reply = drive.handle(accept).await;
    assert!(matches!(reply, Reply::Accepted { .. }), "{reply:?}");
    drive.handle(Request::Certify { key, certificate, settled: true, listed: Vec::new() }).await;
}

async fn purge(drive: &OneDrive, objects: u64) {
    let (meter, mut after, mut purged) = (Meter::start(), None, 0);
    while purged < objects {
        let reply = drive.handle(Request::Spent { epoch: EPOCH, after, limit: PAGE_KEYS }).await;
        let Reply::Scanned { entries, .. } = reply else { panic!("{reply:?}") };
        after = Some(entries.last().expect("every key is spent").key.clone());
        purged += entries.len() as u64;
        let keys = entries.into_iter().map(|entry| (entry.key, entry.slot)).collect();
        let reply = drive.handle(Request::Purge { epoch: EPOCH, keys }).await;
        assert!(matches!(reply, Reply::Done), "{reply:?}");
    }
    tell("purge, keys", &mut [meter.cost(purged)]);
}

/// The listing goes on until it has a key, or knows that there is none.
pub(crate) async fn tell_state(drive: &OneDrive, when: &str) {
    let (started, mut request) = (Instant::now(), first_page());
    loop {
        let reply = drive.handle(Request::List(request.clone())).await;
        let Reply::Listed(page) = reply else { panic!("{reply:?}") };
        request.after = page.fingerprint.next.filter(|_| page.entries.is_empty());
        if request.after.is_none() {
            break;
        }
    }
    let listing = started.elapsed();
    let Reply::Status(status) = drive.handle(Request::Status).await else { panic!("no status") };
    println!(
        "{when}: {} keys, {} payloads; {} MiB used or reserved; the index counts {} MiB of memory, \
         {:.0} are resident; a listing answers in {listing:.1?}",
        status.keys,
        drive.payload_count(),
        (status.capacity_bytes - status.free_bytes) >> 20,
        drive.index_memory_bytes() >> 20,
        resident_mib(),
    );
}
