//! Encrypts a version's payloads into tier chunks, and uploads as many concurrently as the tier's
//! memory allows.
//!
//! Invariant: an upload returns only after all of its requests have ended, also if one fails. The
//! tier reference that the caller then stores again covers every chunk that was sent.

use basalt_engine::record::Layout;
use basalt_engine::units::Key;
use basalt_sets::encryption::chunks::ChunkEncryptor;
use basalt_sets::error::Result;
use basalt_sets::format::tier_stub::Stub;
use basalt_sets::payload::read::{PayloadReader, ReadAdmission};
use basalt_sets::payload::tier::{TierRequest, Transfer};
use basalt_sets::shared_memory::Lease;
use basalt_store::Span;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::Tiering;

impl Tiering {
    pub(super) async fn upload(
        &self,
        stub: &Stub,
        key: &Key,
        payloads: Vec<Layout>,
        manifest: Bytes,
    ) -> Result<()> {
        let mut writer = TierChunkWriter {
            tiering: self,
            stub,
            encryptor: ChunkEncryptor::repeatable(stub.chunks()),
            number: 0,
            buffer: None,
            uploads: FuturesUnordered::new(),
        };
        let mut result = writer.write_all(key, payloads, manifest).await;
        while let Some(uploaded) = writer.uploads.next().await {
            result = result.and(uploaded);
        }
        result
    }
}

/// Builds a stub's tier chunks and starts to upload each when it is full.
struct TierChunkWriter<'a> {
    tiering: &'a Tiering,
    stub: &'a Stub,
    encryptor: ChunkEncryptor,
    /// The number of the tier chunk in `buffer`.
    number: u64,
    buffer: Option<(BytesMut, Lease)>,
    uploads: FuturesUnordered<Transfer<()>>,
}

impl TierChunkWriter<'_> {
    async fn write_all(&mut self, key: &Key, payloads: Vec<Layout>, manifest: Bytes) -> Result<()> {
        let payload_io = self.tiering.store.payload_io();
        let budget = payload_io.tier_budget(&self.stub.tier);
        let _permit = budget.sources.reserve(self.chunk_bytes()).await;
        for layout in payloads {
            let (span, turn) = (Span { start: 0, end: layout.bytes }, ReadAdmission::default());
            let mut reader =
                PayloadReader::new(payload_io.clone(), key.clone(), layout, span, turn);
            while let Some(bytes) = reader.next().await? {
                self.write(bytes).await?;
            }
        }
        self.write(manifest).await?;
        assert_eq!(self.number, self.stub.tier_chunks(), "every tier chunk is sent");
        Ok(())
    }

    async fn write(&mut self, mut bytes: Bytes) -> Result<()> {
        let cipher = self.stub.cipher();
        while !bytes.is_empty() {
            let Some(encrypted) = self.encryptor.next(&cipher, &mut bytes) else { break };
            let (mut buffer, permit) = match self.buffer.take() {
                Some(begun) => begun,
                None => self.allocate().await?,
            };
            buffer.extend_from_slice(&encrypted);
            if (buffer.len() as u64) < self.chunk_bytes() {
                self.buffer = Some((buffer, permit));
            } else {
                self.start_upload(buffer.freeze(), permit);
            }
        }
        Ok(())
    }

    /// The full length of the current tier chunk.
    fn chunk_bytes(&self) -> u64 {
        let full = self.stub.tier_chunk_bytes();
        full.min(self.stub.stored_bytes() - self.number * full)
    }

    /// Waits for the memory of the next tier chunk. Fails if an earlier upload has failed.
    async fn allocate(&mut self) -> Result<(BytesMut, Lease)> {
        let budget = self.tiering.store.payload_io().tier_budget(&self.stub.tier);
        let permit = budget.uploads.reserve(self.chunk_bytes()).await;
        while let Some(uploaded) = self.uploads.next().now_or_never().flatten() {
            uploaded?;
        }
        Ok((BytesMut::with_capacity(self.chunk_bytes() as usize), permit))
    }

    fn start_upload(&mut self, bytes: Bytes, permit: Lease) {
        let (tiering, tier) = (self.tiering.clone(), self.stub.tier.clone());
        let name = self.stub.tier_chunk_name(tiering.store.sets().deployment(), self.number);
        self.number += 1;
        self.uploads.push(self.tiering.store.payload_io().start_transfer(async move {
            let _permit = permit;
            let mut hash = tiering.store.stager().hashing().begin();
            hash.push(bytes.clone());
            let send = TierRequest::Send { name, bytes, md5: hash.finish().await.md5 };
            tiering.store.payload_io().request_tier(&tier, send).await.map(drop)
        }));
    }
}
