//! Reads from a tier. It fetches the encrypted chunks that a range needs, as far ahead as
//! [`read_ahead`] allows, and verifies each chunk.
//!
//! Invariant: a reader waits for the tier's memory only while it holds none of it.

mod read_ahead;

use std::collections::VecDeque;

use basalt_engine::seam::{Clock, Moment};
use bytes::Bytes;

use super::{TierRequest, Transfer};
use crate::encryption::chunks::{ChunkDecryptor, stored_bytes};
use crate::error::{Error, Result};
use crate::format::tier_stub::Stub;
use crate::payload::PayloadIo;
use crate::payload::admission::Permit;
use crate::payload::read::ReadAdmission;
use crate::shared_memory::Lease;
use crate::span::Span;
use read_ahead::ReadAhead;

/// A requested range, until it is consumed.
struct Fetch {
    bytes: u64,
    began: Moment,
    _memory: Memory,
}

/// What one fetch holds of the tier's limit and of the node's shared memory.
type Memory = (Option<Permit>, Lease);

/// Reads bytes of a version's payloads, as they were stored.
pub struct TierReader {
    stub: Stub,
    decryptor: ChunkDecryptor,
    /// The range that is not requested yet, in bytes of all tier chunks.
    remaining: Span,
    read_ahead: ReadAhead,
    fetches: VecDeque<(Transfer<Bytes>, Fetch)>,
    /// The fetch whose bytes are in the decryptor, and since when.
    current: Option<(Fetch, Moment)>,
}

impl TierReader {
    pub fn new(stub: Stub, span: Span) -> Self {
        let mut decryptor = ChunkDecryptor::new(stub.cipher());
        let remaining = decryptor.expect(stub.chunks(), span);
        Self {
            stub,
            decryptor,
            remaining,
            read_ahead: ReadAhead::new(),
            fetches: VecDeque::new(),
            current: None,
        }
    }

    /// The next bytes; `None` at the end.
    pub async fn next(
        &mut self,
        payload_io: &PayloadIo,
        turn: &ReadAdmission,
    ) -> Result<Option<Bytes>> {
        loop {
            if let Some(bytes) = self.decryptor.next().map_err(|_| altered(&self.stub))? {
                return Ok(Some(bytes));
            }
            let now = || payload_io.runtime().now();
            if let Some((Fetch { bytes, began, .. }, arrived)) = self.current.take() {
                self.read_ahead.record(bytes, arrived.since(began), now().since(began));
            }
            self.start_fetches(payload_io, turn).await?;
            let Some((fetch, _)) = self.fetches.front_mut() else { return Ok(None) };
            let fetched = fetch.await;
            self.current = self.fetches.pop_front().map(|(_, fetch)| (fetch, now()));
            self.decryptor.push(fetched?);
        }
    }

    /// Drops what was read ahead, to fetch it again later. It keeps up to the smallest window, so
    /// that a client that stays slow causes no further repeated fetches.
    pub(crate) fn release(&mut self) {
        self.read_ahead.shrink_to_minimum();
        let kept = stored_bytes(self.read_ahead.fetch_bytes());
        let queued: u64 = self.fetches.drain(..).map(|(_, fetch)| fetch.bytes).sum();
        self.remaining.start -= queued + self.decryptor.truncate_input(kept as usize) as u64;
        self.current = None;
    }

    /// Starts the next fetch if none is in flight, and more while the tier has spare memory.
    async fn start_fetches(&mut self, payload_io: &PayloadIo, turn: &ReadAdmission) -> Result<()> {
        let budget = payload_io.tier_budget(&self.stub.tier);
        let memory = &budget.fetches;
        let budget =
            if payload_io.is_anonymous() { &budget.anonymous_downloads } else { &budget.downloads };
        let turn =
            ReadAdmission { admission: turn.admission.as_ref().map(|_| budget.clone()), ..*turn };
        let chunk_bytes = self.stub.tier_chunk_bytes();
        let fetch_bytes = stored_bytes(self.read_ahead.fetch_bytes());
        while self.remaining.start < self.remaining.end
            && self.fetches.len() < self.read_ahead.fetches()
        {
            let Span { start, end } = self.remaining;
            let (number, offset) = (start / chunk_bytes, start % chunk_bytes);
            let length = (end - start).min(chunk_bytes - offset).min(fetch_bytes);
            let permit = if self.fetches.is_empty() {
                (turn.wait(length, payload_io.runtime()).await?, memory.take(length))
            } else {
                let Some(permit) = budget.try_admit_spare(length) else { break };
                let Some(lease) = memory.try_reserve(length) else { break };
                (Some(permit), lease)
            };
            let span = Span { start: offset, end: offset + length };
            let fetch = fetch(payload_io.clone(), self.stub.clone(), number, span);
            let requested =
                Fetch { bytes: length, began: payload_io.runtime().now(), _memory: permit };
            self.fetches.push_back((payload_io.start_transfer(fetch), requested));
            self.remaining.start += length;
        }
        Ok(())
    }
}

async fn fetch(payload_io: PayloadIo, stub: Stub, number: u64, span: Span) -> Result<Bytes> {
    let name = stub.tier_chunk_name(payload_io.sets().deployment(), number);
    let bytes = payload_io.request_tier(&stub.tier, TierRequest::Fetch { name, span }).await?;
    if bytes.len() as u64 == span.end - span.start { Ok(bytes) } else { Err(altered(&stub)) }
}

pub(super) fn altered(stub: &Stub) -> Error {
    let reason = format!("it returned corrupt data in {:032x}.*", stub.id.0);
    Error::Tier { tier: stub.tier.clone(), reason }
}
