//! PUT of a body of known length that one payload cannot hold.
//!
//! The body streams into the parts of a multipart upload next to the key, one after the other, so
//! it needs no more memory than any PUT. As in [`super::streaming`], the resulting object has the
//! ETag and checksums of the whole body, and an interrupted one is an abandoned upload.

use std::cell::RefCell;
use std::pin::{Pin, pin};

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::record::RecordExtension;
use basalt_sets::api::{BodyDigests, Checksum, NewUpload, PartName, Put, Source, Written};
use basalt_sets::error::{Result, SourceError};
use basalt_sets::preview::Preview;
use basalt_sets::staging::hashing::BodyHash;
use basalt_sets::staging::intake::stream_of;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt};

use super::Uploads;
use super::assembly::Outcome;
use super::multipart::PART_NUMBER_MAX;
use super::multipart::PartOf;
use crate::object::put::PutPurpose;
use crate::replication_queue::ReplicaOrigin;

/// The largest object that a single PUT creates, as in MinIO.
pub const PUT_BYTES_MAX: u64 = 5 << 40;
/// A shard has at most 5 GiB. This leaves space for encryption in a payload with one data shard.
pub(crate) const ONE_PAYLOAD_BYTES_MAX: u64 = (5 << 30) - (64 << 20);
/// A part is this fraction of the largest single payload.
const PART_DIVISOR: u64 = 4;
const _: () =
    assert!(PUT_BYTES_MAX.div_ceil(ONE_PAYLOAD_BYTES_MAX / PART_DIVISOR) <= PART_NUMBER_MAX as u64);

type Received = std::result::Result<Bytes, SourceError>;

impl Uploads {
    /// As [`crate::Objects::put_extended`], of a body of up to [`PUT_BYTES_MAX`].
    pub async fn put(
        &self,
        put: Put,
        extension: RecordExtension,
        body: &mut impl Source,
    ) -> Result<Written> {
        match self.fits_one_payload(&put) {
            true => self.objects().put_extended(put, extension, body).await,
            false => Box::pin(self.put_large(put, extension, None, body)).await,
        }
    }

    /// As [`crate::Objects::put_replica`], of a body of up to [`PUT_BYTES_MAX`].
    pub async fn put_replica(
        &self,
        put: Put,
        extension: RecordExtension,
        original: ReplicaOrigin,
        body: &mut impl Source,
    ) -> Result<Option<Written>> {
        let objects = self.objects();
        let write = async |put, extension| match self.fits_one_payload(&put) {
            true => objects.put_version(put, extension, PutPurpose::Replica(original), body).await,
            false => Box::pin(self.put_large(put, extension, Some(original), body)).await,
        };
        objects.put_replica_with(put, extension, original, write).await
    }

    /// Makes a PUT of more than `bytes` a large one, on this core.
    pub fn limit_single_payloads(&self, bytes: u64) {
        self.state.one_payload_bytes_max.set(bytes);
    }

    fn fits_one_payload(&self, put: &Put) -> bool {
        put.size <= self.state.one_payload_bytes_max.get()
    }

    async fn put_large(
        &self,
        put: Put,
        extension: RecordExtension,
        original: Option<ReplicaOrigin>,
        body: &mut impl Source,
    ) -> Result<Written> {
        let protection = extension.protection;
        let offered_id = self.objects().check_put(&put, extension).await?;
        let Put { bucket, key, size, class, metadata, tags, condition } = put;
        let origin = original.map(|original| (original.id, original.stamps));
        let new = NewUpload { class, metadata, tags, checksum: None, protection, original: origin };
        let (id, envelope) = self.begin(&bucket, &key, new).await?;
        let unfinished = AbortGuard::new(|| self.abort_in_background(&bucket, &key, &id));
        let (hash, etag) = (self.stager().hashing().begin_for(body), body.etag());
        let (parts, sums) = {
            let source = pin!(stream_of(body));
            let parts = Parts { source, hash, etag, received: Bytes::new(), taken: 0, part_end: 0 };
            self.write_parts((&bucket, &key, &id), size, parts).await?
        };
        let checksums = body.finish(&sums)?;
        let original_etag = original.and_then(|one| one.etag).filter(|etag| etag.parts == 0);
        let outcome = Outcome::Whole {
            md5: original_etag.map_or(sums.md5, |etag| etag.md5),
            checksums: &self.stored_whole_checksums(&checksums, envelope).await?,
            original_time: original.map(|one| (one.modified_ms, one.stamps.order_ns)),
            external_id: offered_id.filter(|_| self.preview().is_some_and(Preview::withdraw)),
        };
        let written = self.end_in(&bucket, &key, &id, &parts, condition, outcome).await?;
        unfinished.done();
        Ok(Written { checksums, ..written })
    }

    /// Returns the parts, and the digests of the whole body.
    fn write_parts<'a>(
        &'a self,
        (bucket, key, id): (&'a str, &'a Bytes, &'a str),
        size: u64,
        mut body: Parts<'a>,
    ) -> LocalBoxFuture<'a, Result<(Vec<PartName>, BodyDigests)>> {
        Box::pin(async move {
            let part_bytes = (self.state.one_payload_bytes_max.get() / PART_DIVISOR)
                .max(size.div_ceil(PART_NUMBER_MAX.into()))
                .max(self.state.part_bytes_min);
            let (mut parts, reserved) = (Vec::new(), RefCell::default());
            while body.taken < size {
                let (number, bytes) = (parts.len() as u32 + 1, part_bytes.min(size - body.taken));
                body.part_end += bytes;
                let whole = PartOf::Put { start: body.taken, reserved: &reserved };
                let part =
                    self.put_part_of(whole, (bucket, key, id), number, bytes, &mut body).await?;
                parts.push(PartName { number, etag: part.etag.to_string(), checksums: Vec::new() });
            }
            if !body.received.is_empty() || body.source.next().await.transpose()?.is_some() {
                return Err(SourceError::TooLong.into());
            }
            Ok((parts, body.hash.finish().await))
        })
    }
}

/// A body that seems to end at the end of each part, and is hashed as a whole.
struct Parts<'a> {
    source: Pin<&'a mut dyn Stream<Item = Received>>,
    hash: BodyHash,
    /// If the whole body needs no MD5, neither do its parts.
    etag: Option<[u8; 16]>,
    /// What has arrived beyond `taken`.
    received: Bytes,
    taken: u64,
    part_end: u64,
}

impl Source for Parts<'_> {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        if self.taken == self.part_end {
            return Ok(None);
        }
        if self.received.is_empty() {
            // Before waiting for the client, so that the hash holds none of its buffers meanwhile.
            self.hash.reach(self.taken).await;
            self.received = self.source.next().await.ok_or(SourceError::Incomplete)??;
        }
        let length = (self.part_end - self.taken).min(self.received.len() as u64);
        let bytes = self.received.split_to(length as usize);
        self.hash.push(bytes.clone());
        self.taken += length;
        Ok(Some(bytes))
    }

    fn etag(&self) -> Option<[u8; 16]> {
        self.etag
    }

    fn finish(&mut self, _part: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
