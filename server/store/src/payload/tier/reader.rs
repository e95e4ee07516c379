//! Reads from a tier. It fetches the encrypted chunks that a range needs, with several requests in
//! flight, and verifies each chunk.
//!
//! Invariant: a reader waits for the tier's memory only while it holds none of it.

use std::collections::VecDeque;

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

/// The plaintext of one request.
const FETCH_BYTES: u64 = 2 << 20;
const FETCHES_IN_FLIGHT: usize = 32;

/// What one fetch holds of the tier's limit and of the node's shared memory.
type Memory = (Option<Permit>, Lease);

/// Reads bytes of a version's payloads, as they were stored.
pub struct TierReader {
    stub: Stub,
    decryptor: ChunkDecryptor,
    /// The range that is not requested yet, in bytes of all tier chunks.
    remaining: Span,
    fetches: VecDeque<(Transfer<Bytes>, Memory)>,
    /// Covers the bytes in the decryptor.
    permit: Option<Memory>,
}

impl TierReader {
    pub fn new(stub: Stub, span: Span) -> Self {
        let mut decryptor = ChunkDecryptor::new(stub.cipher());
        let remaining = decryptor.expect(stub.chunks(), span);
        Self { stub, decryptor, remaining, fetches: VecDeque::new(), permit: None }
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
            self.permit = None;
            self.start_fetches(payload_io, turn).await?;
            let Some((fetch, _)) = self.fetches.front_mut() else { return Ok(None) };
            let fetched = fetch.await;
            self.permit = self.fetches.pop_front().map(|(_, permit)| permit);
            self.decryptor.push(fetched?);
        }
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
        while self.remaining.start < self.remaining.end && self.fetches.len() < FETCHES_IN_FLIGHT {
            let Span { start, end } = self.remaining;
            let (number, offset) = (start / chunk_bytes, start % chunk_bytes);
            let length = (end - start).min(chunk_bytes - offset).min(stored_bytes(FETCH_BYTES));
            let permit = if self.fetches.is_empty() {
                (turn.wait(length, payload_io.runtime()).await?, memory.take(length))
            } else {
                let Some(permit) = budget.try_admit_spare(length) else { break };
                let Some(lease) = memory.try_reserve(length) else { break };
                (Some(permit), lease)
            };
            let span = Span { start: offset, end: offset + length };
            let fetch = fetch(payload_io.clone(), self.stub.clone(), number, span);
            self.fetches.push_back((payload_io.start_transfer(fetch), permit));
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
