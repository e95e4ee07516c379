//! Tests of the whole reader, and their shared helpers.

mod formats;
mod fuzz;
mod images;
mod listing;
mod local_files;
mod order;
mod quorum;
mod reading;

use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use crate::testing::{self, Generator, Health, MemoryFiles, Put, TestDrives, Written};
use crate::{Decoder, Deployment, DriveId, Entry, Layout, ListQuery, Object, Result, Version};

/// `None` if the future waits for a hung drive. Other test drives reply at once, but a future may
/// still yield to its executor.
fn try_run<T>(future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut context) = (pin!(future), Context::from_waker(Waker::noop()));
    (0..100).find_map(|_| match future.as_mut().poll(&mut context) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    })
}

#[track_caller]
fn run<T>(future: impl Future<Output = T>) -> T {
    try_run(future).expect("it does not wait for a hung drive")
}

fn decode(mut decoder: Decoder, pieces: impl IntoIterator<Item = Bytes>) -> Result<Vec<u8>> {
    let mut plain = Vec::new();
    for piece in pieces.into_iter().chain([Bytes::new()]) {
        decoder.push(piece);
        while let Some(bytes) = decoder.pull()? {
            plain.extend_from_slice(&bytes);
        }
    }
    assert!(decoder.is_done());
    Ok(plain)
}

fn read_range(
    deployment: &Deployment,
    version: &Version,
    key: Option<&[u8; 32]>,
    range: Range<u64>,
) -> Result<Vec<u8>> {
    let (stored, decoder) = version.encoding.decoder(key, range)?;
    let (mut reader, mut pieces) = (deployment.read(version, stored), Vec::new());
    while let Some(bytes) = run(reader.next())? {
        pieces.push(bytes);
    }
    decode(decoder, pieces)
}

fn read_all(deployment: &Deployment, version: &Version) -> Result<Vec<u8>> {
    let key = version.object_key(deployment.keys())?;
    read_range(deployment, version, key.as_ref(), 0..version.size)
}

fn query(bucket: &str, limit: usize) -> ListQuery {
    ListQuery { bucket: bucket.to_owned(), limit, ..ListQuery::default() }
}

fn list_all(deployment: &Deployment, mut query: ListQuery) -> Vec<Entry> {
    let mut all = Vec::new();
    loop {
        let page = run(deployment.list(&query)).unwrap();
        assert!(page.entries.len() <= query.limit);
        all.extend(page.entries);
        if page.next.is_none() {
            return all;
        }
        assert_ne!(page.next, query.after);
        query.after = page.next;
    }
}

const BUCKET: &str = "bucket";
const KEY: &str = "key";
const META: &str = "bucket/key/xl.meta";

/// Compressible, and different at each offset and for each length.
fn content(length: usize) -> Bytes {
    let mut random = fastrand::Rng::with_seed(length as u64);
    let mut bytes = vec![b'.'; length];
    bytes.chunks_mut(64).step_by(2).for_each(|run| random.fill(run));
    bytes.into()
}

/// Generated drives with one bucket. The methods without a key use [`KEY`] and the first set.
struct Fixture {
    generator: Generator,
    deployment: Deployment,
    drives: Rc<TestDrives<MemoryFiles>>,
}

impl Fixture {
    fn new(layout: Layout) -> Self {
        let mut generator = Generator::new(1, layout, testing::keys());
        generator.bucket(BUCKET);
        let (deployment, drives) = generator.deployment();
        Self { generator, deployment, drives }
    }

    fn one_set(drives: u8) -> Self {
        Self::new(testing::layout(&[(1, drives)]))
    }

    fn put(&mut self, put: Put) -> Written {
        self.generator.put(BUCKET, KEY, &put)
    }

    fn put_on(&mut self, positions: Range<u8>, put: Put) -> Written {
        self.put(Put { positions: Some(positions.collect()), ..put })
    }

    fn files(&self, position: u8) -> MemoryFiles {
        self.generator.files(DriveId { set: 0, position })
    }

    fn set_health(&self, positions: impl IntoIterator<Item = u8>, health: Health) {
        for position in positions {
            self.drives.set_health(DriveId { set: 0, position }, health);
        }
    }

    fn lookup(&self) -> Result<Object> {
        run(self.deployment.lookup(BUCKET, KEY.as_bytes()))
    }

    fn current(&self) -> Version {
        self.lookup().unwrap().versions.remove(0)
    }

    fn get(&self) -> Result<Option<Bytes>> {
        run(self.deployment.read_whole(BUCKET, KEY.as_bytes()))
    }
}
