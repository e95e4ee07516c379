//! Streams the stored bytes of a version in batches, and reads ahead.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{MaybeDone, maybe_done};

use super::shards::{Batch, Shards};
use super::{Call, only_drive_failed};
use crate::error::damaged;
use crate::object::PLAIN_DRIVE;
use crate::version::Location;
use crate::{Deployment, Error, Result, Version};

const BATCH_BYTES: u64 = 2 << 20;
const BATCH_BLOCKS_MAX: u64 = 1024;

/// The stored bytes of all parts in a row, verified and, where necessary, rebuilt from parity.
pub struct StoredReader {
    source: Source,
    batches: Batches,
    reading: VecDeque<MaybeDone<Call<Vec<Bytes>>>>,
    ready: std::vec::IntoIter<Bytes>,
    buffer_bytes: usize,
    failure: Option<Error>,
}

enum Source {
    File(Deployment, Bytes),
    Shards(Rc<Shards>),
}

/// Cuts a range into batches that end at the end of a block.
struct Batches {
    /// The unread range of each part.
    parts: VecDeque<Batch>,
    block_size: u64,
    batch_size: u64,
}

impl Batches {
    fn new(version: &Version, stored: Range<u64>) -> Self {
        let (mut parts, mut at) = (VecDeque::new(), 0);
        let mut add = |number, part_size: u64| {
            let end = stored.end.saturating_sub(at).min(part_size);
            let range = stored.start.saturating_sub(at)..end;
            if !range.is_empty() {
                parts.push_back(Batch { number, part_size, range });
            }
            at += part_size;
        };
        if let Location::File(_) = version.location {
            add(1, version.record.stored_size);
            return Self { parts, block_size: 1, batch_size: BATCH_BYTES };
        }
        version.encoding.parts.iter().for_each(|part| add(part.number, part.stored_size));
        let block_size = version.record.coding.block_size.max(1);
        let batch_size = block_size * (BATCH_BYTES / block_size).clamp(1, BATCH_BLOCKS_MAX);
        Self { parts, block_size, batch_size }
    }

    /// How many batches are read ahead of the one that is being consumed.
    fn ahead(&self) -> usize {
        if self.batch_size > BATCH_BYTES { 1 } else { 2 }
    }
}

impl Iterator for Batches {
    type Item = Batch;

    fn next(&mut self) -> Option<Batch> {
        let part = self.parts.front_mut()?;
        let start = part.range.start;
        let end = start - start % self.block_size + self.batch_size;
        if end >= part.range.end {
            return self.parts.pop_front();
        }
        part.range.start = end;
        Some(Batch { range: start..end, ..*part })
    }
}

impl Deployment {
    /// Nothing is read before the first call of [`StoredReader::next`].
    pub fn read(&self, version: &Version, stored: Range<u64>) -> StoredReader {
        let size = version.record.stored_size;
        let is_missing = !stored.is_empty() && (stored.end > size || !version.has_local_data);
        let failure = is_missing
            .then(|| damaged(format!("the drives do not have bytes {stored:?} of the version")));
        let length = stored.end.min(size).saturating_sub(stored.start);
        let batches = Batches::new(version, stored);
        let in_flight = batches.batch_size * (batches.ahead() as u64 + 1);
        StoredReader {
            source: match &version.location {
                Location::File(path) => Source::File(self.clone(), path.clone()),
                Location::Shards(set) => Source::Shards(Shards::new(self, set, &version.record)),
            },
            buffer_bytes: in_flight.min(size).min(length + 2 * batches.block_size) as usize,
            batches,
            reading: VecDeque::new(),
            ready: Vec::new().into_iter(),
            failure,
        }
    }

    /// Reads all shards and fails if parity and data disagree. Their hashes cannot show that,
    /// because a stale or misplaced shard has a valid one. Returns false if some block has no spare
    /// shard to compare, and true if the order of shards cannot be wrong.
    pub fn check_parity(&self, version: &Version) -> Call<bool> {
        let shards = match &version.location {
            Location::Shards(set) if version.has_local_data && version.record.coding.data > 1 => {
                Shards::new(self, set, &version.record)
            }
            _ => return Box::pin(async { Ok(true) }),
        };
        let batches = Batches::new(version, 0..version.record.stored_size);
        Box::pin(async move {
            let mut is_compared = true;
            for batch in batches {
                is_compared &= shards.check_parity(batch).await?;
            }
            Ok(is_compared)
        })
    }
}

impl StoredReader {
    /// About the most memory that this reader holds at a time.
    pub fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// The next bytes, never empty, or `None` at the end. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    fn poll_next(&mut self, context: &mut Context) -> Poll<Result<Option<Bytes>>> {
        loop {
            if let Some(error) = &self.failure {
                return Poll::Ready(Err(error.clone()));
            }
            while self.reading.len() < self.batches.ahead()
                && let Some(batch) = self.batches.next()
            {
                self.reading.push_back(maybe_done(self.source.read(batch)));
            }
            for batch in &mut self.reading {
                let _ = batch.poll_unpin(context);
            }
            if let Some(bytes) = self.ready.next() {
                return Poll::Ready(Ok(Some(bytes)));
            }
            let Some(first) = self.reading.front_mut() else { return Poll::Ready(Ok(None)) };
            match Pin::new(first).take_output() {
                None => return Poll::Pending,
                Some(Ok(pieces)) => self.ready = pieces.into_iter(),
                Some(Err(error)) => self.failure = Some(error),
            }
            self.reading.pop_front();
        }
    }
}

impl Source {
    fn read(&self, batch: Batch) -> Call<Vec<Bytes>> {
        let (deployment, path) = match self {
            Self::Shards(shards) => return shards.clone().read(batch).boxed_local(),
            Self::File(deployment, path) => (deployment.clone(), path.clone()),
        };
        Box::pin(async move {
            let length = batch.range.end - batch.range.start;
            let read = deployment.ask_range(PLAIN_DRIVE, path, None, batch.range).await;
            match read.map_err(only_drive_failed)? {
                Some(bytes) if bytes.len() as u64 == length => Ok(vec![bytes]),
                _ => Err(damaged("the object's file is missing or truncated")),
            }
        })
    }
}
