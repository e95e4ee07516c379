//! Transitions a version to a tier: store the tier reference, upload the chunks, check the last
//! one, then decide the record with the stub. A transition can stop at any point, and several can
//! run concurrently.

use basalt_engine::record::{Fields, Layout, PayloadForm};
use basalt_engine::units::{Key, Keyspace};
use bytes::{Bytes, BytesMut};
use md5::{Digest, Md5};

use super::Tiering;
use super::reference::{self, TierReference};
use crate::api::Bucket;
use crate::encryption::chunks::ChunkEncryptor;
use crate::error::{Error, Result};
use crate::format::envelope::envelope_of;
use crate::format::manifest;
use crate::format::tier_stub::Stub;
use crate::object::routed::RoutedKey;
use crate::payload::admission::Permit;
use crate::payload::read::{PayloadReader, ReadAdmission};
use crate::payload::tier::TierRequest;
use crate::payload::tier::reader::TierReader;
use crate::register::bucket_record::CachedBucket;
use crate::rules::lifecycle::DueTransition;
use crate::span::Span;
use crate::wrapping::random;

/// 8 MiB: one is in memory, so that the tier can check its MD5.
const CHUNKS_PER_TIER_CHUNK: u16 = 128;
/// Times that a tier reference is written again because another write came in between.
const RACES_MAX: usize = 16;

impl Tiering {
    /// Fails as a condition does where the version has another record by now. `is_wanted` is asked before the drives
    /// let go of anything.
    pub(crate) async fn transition(
        &self,
        bucket: &Bucket,
        leaving: &DueTransition,
        is_wanted: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<()> {
        self.transition_in(CHUNKS_PER_TIER_CHUNK, bucket, leaving, is_wanted).await
    }

    pub(crate) async fn transition_in(
        &self,
        chunks_per_tier_chunk: u16,
        bucket: &Bucket,
        leaving: &DueTransition,
        is_wanted: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<()> {
        let DueTransition { key, name: version, operation, tier } = leaving;
        let object = self
            .objects()
            .object_in(&bucket.name, CachedBucket::of(bucket), key, Some(*version), false)
            .await?;
        let record = &object.record;
        if record.operation() != *operation || record.form() == PayloadForm::None {
            return Err(Error::PreconditionFailed);
        }
        // What this release cannot read it would not know how to give back.
        envelope_of(&record.extension())?;
        let (payloads, table) = match record.form() {
            PayloadForm::Manifest => {
                let manifest =
                    self.payload_io().whole_manifest(&object.key, &record.payload(0)).await?;
                (manifest.payloads, manifest.parts)
            }
            _ => (record.payloads().collect(), Bytes::new()),
        };
        let manifest =
            if payloads.len() > 1 { manifest::encode(&payloads, &table) } else { Bytes::new() };
        let stub = Stub {
            tier: tier.clone(),
            id: *operation,
            key: random(),
            payload_bytes: payloads.iter().map(|layout| layout.bytes).sum(),
            manifest_bytes: u32::try_from(manifest.len()).expect("at most ten thousand parts"),
            part: payloads[0].part,
            chunks_per_tier_chunk,
        };
        let (incarnation, name) = (bucket.incarnation, bucket.name.clone());
        let tier_reference =
            TierReference { stub, incarnation, bucket: name, version: *version, key: key.clone() };
        let stub = self.store_reference(&tier_reference).await?;

        let stored = Key::new(Keyspace::Objects, incarnation, key);
        let leave = async |home: RoutedKey| {
            home.sets().require_upgraded(home.place.set, "a transition").await?;
            home.update_version_from(&stored, *version, *operation, |fields: &mut Fields| {
                (fields.form, fields.payloads) = (PayloadForm::None, Vec::new());
                fields.extension = stub.in_extension(fields.extension.clone());
            })
            .await
        };
        let attempt = async {
            self.send(&stub, &object.key, payloads, manifest).await?;
            let end = stub.chunks().plain_bytes;
            let mut last = TierReader::new(stub.clone(), Span { start: end - 1, end });
            last.next(&self.payload_io(), &ReadAdmission::default()).await?;
            is_wanted().await?;
            self.objects().write_routed(&bucket.name, key, leave).await
        };
        let outcome = attempt.await;
        if outcome.is_err() {
            // A sweep may have gone by it while tier chunks were still on their way.
            self.store_reference(&tier_reference).await?;
        }
        outcome
    }

    /// Rewrites the existing tier reference, or stores this one if there is none. Returns the
    /// stored reference's stub.
    async fn store_reference(&self, tier_reference: &TierReference) -> Result<Stub> {
        let name = reference::name_of(&tier_reference.stub.tier, tier_reference.stub.id);
        for _ in 0..RACES_MAX {
            let before = self.values().get_for_update(&name).await?;
            let bytes = before.bytes.clone().unwrap_or_else(|| tier_reference.encode());
            let Some(TierReference { stub, .. }) = TierReference::decode(bytes.clone()) else {
                break;
            };
            match self.values().update(before, Some(bytes)).await {
                Err(Error::Conflict) => {}
                written => return written.map(|()| stub),
            }
        }
        Err(Error::Busy)
    }

    async fn send(
        &self,
        stub: &Stub,
        key: &Key,
        payloads: Vec<Layout>,
        manifest: Bytes,
    ) -> Result<()> {
        let encryptor = ChunkEncryptor::repeatable(stub.chunks());
        let mut tier_chunks =
            TierChunkWriter { tiering: self, stub, encryptor, number: 0, tier_chunk: None };
        for layout in payloads {
            let span = Span { start: 0, end: layout.bytes };
            let mut reader = PayloadReader::new(
                self.payload_io(),
                key.clone(),
                layout,
                span,
                ReadAdmission::default(),
            );
            while let Some(bytes) = reader.next().await? {
                tier_chunks.add(bytes).await?;
            }
        }
        tier_chunks.add(manifest).await?;
        assert_eq!(tier_chunks.number, stub.tier_chunks(), "the tier has all of them");
        Ok(())
    }
}

/// Builds a stub's tier chunks and uploads each when it is full.
struct TierChunkWriter<'a> {
    tiering: &'a Tiering,
    stub: &'a Stub,
    encryptor: ChunkEncryptor,
    number: u64,
    tier_chunk: Option<(BytesMut, Md5, Permit)>,
}

impl TierChunkWriter<'_> {
    async fn add(&mut self, mut bytes: Bytes) -> Result<()> {
        let (tiering, stub, cipher) = (self.tiering, self.stub, self.stub.cipher());
        while !bytes.is_empty() {
            let Some(chunk) = self.encryptor.next(&cipher, &mut bytes) else { break };
            let length = stub
                .tier_chunk_bytes()
                .min(stub.stored_bytes() - self.number * stub.tier_chunk_bytes());
            let (mut tier_chunk, mut md5, room) = match self.tier_chunk.take() {
                Some(begun) => begun,
                None => {
                    let room = tiering.stager().buffer_budget().admit_at_last(length).await;
                    (BytesMut::with_capacity(length as usize), Md5::new(), room)
                }
            };
            md5.update(&chunk);
            tier_chunk.extend_from_slice(&chunk);
            if (tier_chunk.len() as u64) < length {
                self.tier_chunk = Some((tier_chunk, md5, room));
                continue;
            }
            let name = stub.tier_chunk_name(tiering.sets().deployment(), self.number);
            let send =
                TierRequest::Send { name, bytes: tier_chunk.freeze(), md5: md5.finalize().into() };
            tiering.payload_io().request_tier(&stub.tier, send).await?;
            self.number += 1;
        }
        Ok(())
    }
}
