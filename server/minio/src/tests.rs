//! Tests of the whole reader, and their shared helpers.

mod images;

use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use crate::{Decoder, Deployment, Entry, ListQuery, Result, Version};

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
