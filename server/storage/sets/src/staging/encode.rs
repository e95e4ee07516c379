//! Compresses and encrypts an incoming body before it is staged, as far as its object calls for it.
//!
//! Invariant: the ETag, the signature and the checksums are those of the bytes that the client sent.

use std::mem::take;
use std::time::Duration;

use basalt_engine::drive::SHARD_BLOCKS_MAX;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::Layout;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, OperationId};
use bytes::{Bytes, BytesMut};

use super::Stager;
use super::hashing::BodyHash;
use super::open_ended::stage_open_ended;
use super::stage::{self, Staged};
use crate::api::{BodyDigests, Checksum, Metadata, Source};
use crate::compression::frames::{self, FRAME_BYTES, FrameWriter};
use crate::compression::{CompressionCounts, Policy, looks_compressible};
use crate::encryption::chunks::{ChunkEncryptor, EncryptedChunks, stored_bytes};
use crate::encryption::envelope::ObjectKey;
use crate::error::{Result, SourceError};
use crate::payload::pace::Pace;
use crate::sets::Feature;

/// So much of a body is kept as it came until it is hashed, beside other bodies.
const UNHASHED_BYTES_MAX: u64 = 256 << 10;
/// So much of a body must have arrived to tell whether it is worth compressing.
const PROBE_BYTES: usize = 4 << 10;
/// Compressing this takes about half a millisecond.
const BYTES_PER_YIELD: u64 = 4 * FRAME_BYTES;

type SourceResult<T> = std::result::Result<T, SourceError>;

impl ObjectKey {
    /// How long the payload of a body of that size is.
    pub fn payload_bytes(key: Option<&Self>, size: u64) -> u64 {
        if key.is_some() { stored_bytes(size) } else { size }
    }
}

/// How the body of an object or part becomes its payload.
#[derive(Clone, Copy)]
pub struct Encoding<'a> {
    size: u64,
    object_key: Option<&'a ObjectKey>,
    may_compress: bool,
}

impl Stager {
    /// Applies the settings of `compression` on this core. `None` turns it off.
    pub fn set_compression(&self, policy: Option<Policy>) {
        self.state.compression.replace(policy);
    }

    pub fn compression_counts(&self) -> CompressionCounts {
        *self.state.compression_counts.borrow()
    }

    /// For a body of `size` bytes of the object `name`. Nothing is compressed during an upgrade.
    pub fn encoding<'a, M: std::borrow::Borrow<Metadata>>(
        &self,
        name: &[u8],
        metadata: impl FnOnce() -> M,
        size: u64,
        object_key: Option<&'a ObjectKey>,
    ) -> Encoding<'a> {
        let selects =
            |policy: &Policy| policy.selects(name, metadata().borrow(), size, object_key.is_some());
        let may_compress = self.state.compression.borrow().as_ref().is_some_and(selects)
            && self.sets().supports(Feature::COMPRESSION);
        Encoding { size, object_key, may_compress }
    }

    /// Stages the body of an object or part, whose layout is that of [`ObjectKey::payload_bytes`]
    /// until compression changes it. Its MD5 is what the ETag is to be.
    pub async fn stage_body(
        &self,
        (key, operation): (&Key, OperationId),
        layout: Option<Layout>,
        Encoding { size, object_key, may_compress }: Encoding<'_>,
        body: &mut impl Source,
    ) -> Result<Staged> {
        let Some(mut layout) = layout else {
            return stage::stage_nothing(self, operation, body).await;
        };
        let mut body = Peeked::new(body);
        if may_compress {
            let bytes = ObjectKey::payload_bytes(object_key, frames::bytes_max(size));
            let bound = Layout { bytes, original_bytes: size, ..layout.clone() };
            match bound.shard_blocks().0 <= SHARD_BLOCKS_MAX && body.looks_compressible().await? {
                true => layout = bound,
                false => self.state.compression_counts.borrow_mut().skipped_bytes += size,
            }
        }
        if object_key.is_none() && !layout.is_compressed() {
            return stage::stage(self, key, operation, layout, &mut body).await;
        }
        let mut encoded = Box::new(Encoded::new(self, &layout, object_key, &mut body));
        let staged = match layout.is_compressed() {
            true => Box::pin(stage_open_ended(self, key, operation, layout, &mut *encoded)).await?,
            false => Box::pin(stage::stage(self, key, operation, layout, &mut *encoded)).await?,
        };
        if let Some(layout) = staged.layout.as_ref().filter(|layout| layout.is_compressed()) {
            *self.state.compression_counts.borrow_mut() += CompressionCounts {
                input_bytes: size,
                output_bytes: layout.bytes,
                skipped_bytes: 0,
            };
        }
        let sums = encoded.sums.expect("it was taken whole");
        let md5 = object_key.map_or(sums.md5, |key| key.etag(sums.md5));
        Ok(Staged { sums: BodyDigests { md5, ..sums }, ..staged })
    }
}

/// A body whose first bytes can be examined before they are taken.
struct Peeked<'a, S> {
    body: &'a mut S,
    /// The answer of the body, which must be asked before its first bytes.
    delegates_sha256: bool,
    first: [Bytes; 2],
}

impl<'a, S: Source> Peeked<'a, S> {
    fn new(body: &'a mut S) -> Self {
        Self { delegates_sha256: body.delegate_sha256(), body, first: Default::default() }
    }

    /// The body must be longer than [`PROBE_BYTES`].
    async fn looks_compressible(&mut self) -> SourceResult<bool> {
        let mut short = BytesMut::new();
        while short.len() < PROBE_BYTES {
            let bytes = self.body.next().await?.ok_or(SourceError::Incomplete)?;
            if bytes.len() >= PROBE_BYTES {
                self.first = [short.freeze(), bytes];
                return Ok(looks_compressible(&self.first[1]));
            }
            short.extend_from_slice(&bytes);
        }
        self.first[0] = short.freeze();
        Ok(looks_compressible(&self.first[0]))
    }
}

impl<S: Source> Source for Peeked<'_, S> {
    async fn next(&mut self) -> SourceResult<Option<Bytes>> {
        match self.first.iter_mut().find(|bytes| !bytes.is_empty()) {
            Some(bytes) => Ok(Some(take(bytes))),
            None => self.body.next().await,
        }
    }

    fn delegate_sha256(&mut self) -> bool {
        self.delegates_sha256
    }

    fn etag(&self) -> Option<[u8; 16]> {
        self.body.etag()
    }

    fn finish(&mut self, sums: &BodyDigests) -> SourceResult<Vec<Checksum>> {
        self.body.finish(sums)
    }
}

/// A body as its payload holds it.
struct Encoded<'a, S> {
    body: &'a mut S,
    /// What has arrived and is not compressed yet.
    received: Bytes,
    compressor: Option<FrameWriter>,
    /// What is not encrypted yet.
    pending: Bytes,
    encryptor: Option<(ChunkEncryptor, &'a ObjectKey)>,
    /// Of the body as it came, until its end; its sums from then on.
    hash: Option<BodyHash>,
    sums: Option<BodyDigests>,
    taken: u64,
    hashed: u64,
    /// Bytes that were compressed since other tasks last ran.
    compressed: u64,
    clock: &'a RuntimeHandle,
    /// When a slow body is hashed, however little of it has arrived.
    hash_at: Moment,
}

impl<'a, S: Source> Encoded<'a, S> {
    fn new(
        stager: &'a Stager,
        layout: &Layout,
        object_key: Option<&'a ObjectKey>,
        body: &'a mut S,
    ) -> Self {
        let chunks = || EncryptedChunks::of(layout.part, layout.bytes).expect("laid out for them");
        Self {
            hash: Some(stager.hashing().begin_for(body)),
            body,
            received: Bytes::new(),
            compressor: layout.is_compressed().then(|| FrameWriter::new(layout.original_bytes)),
            pending: Bytes::new(),
            encryptor: object_key.map(|key| (ChunkEncryptor::new(chunks()), key)),
            sums: None,
            taken: 0,
            hashed: 0,
            compressed: 0,
            clock: stager.runtime(),
            hash_at: stager.runtime().now().plus(Pace::GRACE),
        }
    }

    /// The next bytes of the payload, if `pending` completes any.
    fn encrypt(&mut self) -> SourceResult<Option<Bytes>> {
        match &mut self.encryptor {
            None => Ok(Some(take(&mut self.pending))),
            Some((encryptor, _)) if encryptor.is_done() => Err(SourceError::TooLong),
            Some((encryptor, key)) => Ok(encryptor.next(&key.cipher, &mut self.pending)),
        }
    }

    /// The next bytes to encrypt; empty unless `received` completes any.
    async fn compress(&mut self) -> SourceResult<Bytes> {
        let Some(compressor) = &mut self.compressor else { return Ok(take(&mut self.received)) };
        if compressor.length().is_some() {
            return Err(SourceError::TooLong);
        }
        if self.compressed >= BYTES_PER_YIELD {
            self.compressed = 0;
            self.clock.sleep(Duration::ZERO).await;
        }
        let Some(frame) = compressor.next(&mut self.received) else { return Ok(Bytes::new()) };
        self.compressed += FRAME_BYTES;
        if let Some(((encryptor, _), length)) = self.encryptor.as_mut().zip(compressor.length()) {
            encryptor.shorten(length);
        }
        Ok(frame)
    }

    async fn receive(&mut self) -> SourceResult<()> {
        let hash = self.hash.as_mut().expect("the body has not ended");
        if self.taken - self.hashed > UNHASHED_BYTES_MAX || self.clock.now() >= self.hash_at {
            hash.reach(self.taken).await;
            (self.hashed, self.hash_at) = (self.taken, self.clock.now().plus(Pace::GRACE));
        }
        match self.body.next().await? {
            Some(bytes) => {
                self.taken += bytes.len() as u64;
                hash.push(bytes.clone());
                self.received = bytes;
            }
            None if self.compressor.as_ref().is_some_and(|it| it.length().is_none()) => {
                return Err(SourceError::Incomplete);
            }
            None => self.sums = Some(self.hash.take().expect("it is there").finish().await),
        }
        Ok(())
    }
}

impl<S: Source> Source for Encoded<'_, S> {
    async fn next(&mut self) -> SourceResult<Option<Bytes>> {
        while self.hash.is_some() {
            if !self.pending.is_empty() {
                if let Some(bytes) = self.encrypt()? {
                    return Ok(Some(bytes));
                }
            } else if !self.received.is_empty() {
                self.pending = self.compress().await?;
            } else {
                self.receive().await?;
            }
        }
        Ok(None)
    }

    /// Nothing uses the MD5 of the payload.
    fn etag(&self) -> Option<[u8; 16]> {
        Some([0; 16])
    }

    fn finish(&mut self, _stored: &BodyDigests) -> SourceResult<Vec<Checksum>> {
        self.body.finish(self.sums.as_ref().ok_or(SourceError::Incomplete)?)
    }
}
