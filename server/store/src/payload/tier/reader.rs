//! Reads tiered data, fetching and verifying only the encrypted chunks needed from each tier chunk.

use bytes::{Bytes, BytesMut};

use super::TierRequest;
use crate::encryption::chunks::ChunkDecryptor;
use crate::error::{Error, Result};
use crate::format::manifest::{self, Manifest};
use crate::format::tier_stub::Stub;
use crate::payload::PayloadIo;
use crate::payload::admission::Permit;
use crate::payload::read::ReadAdmission;
use crate::span::Span;

/// Reads bytes of a version's payloads, as they were stored.
pub(crate) struct TierReader {
    stub: Stub,
    decryptor: ChunkDecryptor,
    /// What is still to be asked for, in bytes of all tier chunks.
    ahead: Span,
    /// Of what came last.
    room: Option<Permit>,
}

impl TierReader {
    pub(crate) fn new(stub: Stub, span: Span) -> Self {
        let mut decryptor = ChunkDecryptor::new(stub.cipher());
        let ahead = decryptor.expect(stub.chunks(), span);
        Self { stub, decryptor, ahead, room: None }
    }

    /// The next bytes; `None` at the end.
    pub(crate) async fn next(
        &mut self,
        payload_io: &PayloadIo,
        turn: &ReadAdmission,
    ) -> Result<Option<Bytes>> {
        let (stub, tier_chunk_bytes) = (&self.stub, self.stub.tier_chunk_bytes());
        loop {
            if let Some(bytes) = self.decryptor.next().map_err(|_| altered(stub))? {
                return Ok(Some(bytes));
            }
            self.room = None;
            if self.ahead.start == self.ahead.end {
                return Ok(None);
            }
            let (number, start) =
                (self.ahead.start / tier_chunk_bytes, self.ahead.start % tier_chunk_bytes);
            let length = (self.ahead.end - self.ahead.start).min(tier_chunk_bytes - start);
            self.room = turn.wait(length, payload_io.runtime()).await?;
            let name = stub.tier_chunk_name(payload_io.sets().deployment(), number);
            let span = Span { start, end: start + length };
            let bytes =
                payload_io.request_tier(&stub.tier, TierRequest::Fetch { name, span }).await?;
            if bytes.len() as u64 != length {
                return Err(altered(stub));
            }
            self.decryptor.push(bytes);
            self.ahead.start += length;
        }
    }
}

fn altered(stub: &Stub) -> Error {
    let reason = format!("it returned corrupt data in {:032x}.*", stub.id.0);
    Error::Tier { tier: stub.tier.clone(), reason }
}

impl PayloadIo {
    /// `None` where there was one payload.
    pub(crate) async fn manifest_on_tier(&self, stub: &Stub) -> Result<Option<Manifest>> {
        if stub.manifest_bytes == 0 {
            return Ok(None);
        }
        let span = Span { start: stub.payload_bytes, end: stub.chunks().plain_bytes };
        let (mut fetching, mut whole) = (TierReader::new(stub.clone(), span), BytesMut::new());
        while let Some(bytes) = fetching.next(self, &ReadAdmission::default()).await? {
            whole.extend_from_slice(&bytes);
        }
        manifest::decode(&whole.freeze()).map(Some).ok_or_else(|| altered(stub))
    }
}
