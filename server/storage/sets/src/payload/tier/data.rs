//! Reads a transitioned version: from its restored copy if it has one, and otherwise from the tier.
//! Both hold the same bytes, so a read continues on the tier if the copy fails or expires.

use std::collections::VecDeque;

use basalt_engine::record::{Layout, Record};
use basalt_engine::units::Key;
use bytes::{Bytes, BytesMut};

use super::reader::{TierReader, altered};
use crate::api::RestoreStatus;
use crate::error::{Error, Result};
use crate::format::manifest::{self, Manifest};
use crate::format::tier_stub::{Stub, restore_of};
use crate::payload::PayloadIo;
use crate::payload::read::{PayloadReader, ReadAdmission};
use crate::span::Span;

/// The places that hold a transitioned version's payloads and their manifest.
pub struct TieredData {
    pub stub: Stub,
    key: Key,
    /// The segments of the restored copy; empty unless it is complete.
    segments: Vec<Layout>,
}

impl TieredData {
    pub async fn locate(payload_io: &PayloadIo, key: &Key, record: &Record, stub: Stub) -> Self {
        let segments = match restore_of(&record.extension()) {
            Some(RestoreStatus::Restored { .. }) => {
                payload_io.parts_payloads(key, record).await.unwrap_or_default()
            }
            Some(RestoreStatus::Ongoing { .. }) | None => Vec::new(),
        };
        Self { stub, key: key.clone(), segments }
    }

    pub(crate) fn reader(&self, span: Span) -> TieredDataReader {
        let (mut segments, mut offset) = (VecDeque::new(), 0);
        for layout in &self.segments {
            let (start, end) = (span.start.max(offset), span.end.min(offset + layout.bytes));
            if start < end {
                segments
                    .push_back((layout.clone(), Span { start: start - offset, end: end - offset }));
            }
            offset += layout.bytes;
        }
        let (stub, key) = (self.stub.clone(), self.key.clone());
        TieredDataReader { stub, key, remaining: span, segments, local: None, remote: None }
    }

    /// The manifest that the version had before its transition; `None` if it had one payload.
    pub async fn manifest(&self, payload_io: &PayloadIo) -> Result<Option<Manifest>> {
        if self.stub.manifest_bytes == 0 {
            return Ok(None);
        }
        let span = Span { start: self.stub.payload_bytes, end: self.stub.chunks().plain_bytes };
        let (mut reader, mut whole) = (self.reader(span), BytesMut::new());
        while let Some(bytes) = reader.next(payload_io, &ReadAdmission::default()).await? {
            whole.extend_from_slice(&bytes);
        }
        manifest::decode(&whole.freeze()).map(Some).ok_or_else(|| altered(&self.stub))
    }
}

pub(crate) struct TieredDataReader {
    stub: Stub,
    key: Key,
    /// The range that the restored copy has not supplied.
    remaining: Span,
    segments: VecDeque<(Layout, Span)>,
    local: Option<PayloadReader>,
    remote: Option<TierReader>,
}

impl TieredDataReader {
    /// The next bytes; `None` at the end.
    pub(crate) async fn next(
        &mut self,
        payload_io: &PayloadIo,
        turn: &ReadAdmission,
    ) -> Result<Option<Bytes>> {
        match self.next_local(payload_io, turn).await {
            Ok(Some(bytes)) => {
                self.remaining.start += bytes.len() as u64;
                return Ok(Some(bytes));
            }
            Ok(None) => {}
            Err(Error::Overloaded) => return Err(Error::Overloaded),
            Err(error) => {
                tracing::debug!(key = ?self.key, %error, "cannot read the restored copy; reading from the tier");
                (self.local, self.segments) = (None, VecDeque::new());
            }
        }
        if self.remaining.start == self.remaining.end {
            return Ok(None);
        }
        let open = || TierReader::new(self.stub.clone(), self.remaining);
        self.remote.get_or_insert_with(open).next(payload_io, turn).await
    }

    /// Drops what was read ahead. If the restored copy expires meanwhile, the tier supplies the rest.
    pub(crate) fn release(&mut self) {
        if let Some(local) = &mut self.local {
            local.release();
        }
        if let Some(remote) = &mut self.remote {
            remote.release();
        }
    }

    async fn next_local(
        &mut self,
        payload_io: &PayloadIo,
        turn: &ReadAdmission,
    ) -> Result<Option<Bytes>> {
        loop {
            if let Some(reader) = &mut self.local
                && let Some(bytes) = reader.next().await?
            {
                return Ok(Some(bytes));
            }
            self.local = self.segments.pop_front().map(|(layout, span)| {
                PayloadReader::new(payload_io.clone(), self.key.clone(), layout, span, turn.clone())
            });
            if self.local.is_none() {
                return Ok(None);
            }
        }
    }
}
