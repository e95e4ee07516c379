//! Transitions a version to a tier: store the tier reference, upload the chunks, check the last
//! one, then decide the record with the stub. A transition can stop at any point, and several can
//! run concurrently.

use std::time::Duration;

use basalt_engine::record::{Fields, Layout, PayloadForm};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_sets::api::Bucket;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::envelope::envelope_of;
use basalt_sets::format::manifest;
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::format::tier_stub::Stub;
use basalt_sets::payload::read::ReadAdmission;
use basalt_sets::payload::tier::reader::TierReader;
use basalt_sets::register::bucket_record::CachedBucket;
use basalt_sets::rules::lifecycle::DueTransition;
use basalt_sets::wrapping::random;
use basalt_store::object::routed::WritableKey;
use basalt_store::{Feature, Span};
use bytes::Bytes;

use super::Tiering;
use super::reference::{self, TierReference};

/// 8 MiB. A tier chunk is buffered whole, because its MD5 is sent first.
const CHUNKS_PER_TIER_CHUNK: u16 = 128;
/// How often a tier reference is rewritten because another write came in between.
const RACES_MAX: usize = 16;
const REFERENCE_RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Tiering {
    /// Fails like a precondition if the version has another record by now. `is_wanted` is called
    /// before the drives free any data.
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
            .store
            .objects()
            .object_in(&bucket.name, CachedBucket::of(bucket), key, Some(*version), false)
            .await?;
        let record = &object.record;
        let is_local =
            record.form() != PayloadForm::None && Stub::of(&record.extension()).is_none();
        if record.operation() != *operation || !is_local {
            return Err(Error::PreconditionFailed);
        }
        // An envelope that this release cannot decode would make the data on the tier unreadable.
        if MinioStub::of(&record.extension()).is_none() {
            envelope_of(&record.extension())?;
        }
        let (payloads, table) = match record.form() {
            PayloadForm::Manifest => {
                let manifest =
                    self.store.payload_io().whole_manifest(&object.key, &record.payload(0)).await?;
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
            is_compressed: payloads.iter().any(Layout::is_compressed),
            chunks_per_tier_chunk,
        };
        let (incarnation, name) = (bucket.incarnation, bucket.name.clone());
        let tier_reference =
            TierReference { stub, incarnation, bucket: name, version: *version, key: key.clone() };
        let set = self.store.registers().place(&bucket.name, key).set;
        let on_set = self.uses_set_references().then_some((set, *operation));
        let tier_reference = match on_set {
            Some(at) => Box::pin(self.choose_set_reference(at, tier_reference)).await?,
            None => tier_reference,
        };
        let store_reference = async || match on_set {
            Some(at) => {
                Box::pin(self.store_set_reference(at, &tier_reference)).await?;
                Ok(tier_reference.stub.clone())
            }
            None => self.store_cluster_reference(&tier_reference).await,
        };
        let stub = store_reference().await?;

        let stored = Key::new(Keyspace::Objects, incarnation, key);
        let leave = async |home: WritableKey| {
            home.sets().require_on(home.place.set, Feature::TRANSITIONS).await?;
            home.update_version_from(&stored, *version, *operation, |fields: &mut Fields| {
                (fields.form, fields.payloads) = (PayloadForm::None, Vec::new());
                fields.extension = stub.in_extension(fields.extension.clone());
            })
            .await
        };
        let attempt = async {
            self.upload(&stub, &object.key, payloads, manifest).await?;
            let end = stub.chunks().plain_bytes;
            let mut last = TierReader::new(stub.clone(), Span { start: end - 1, end });
            last.next(&self.store.payload_io(), &ReadAdmission::default()).await?;
            is_wanted().await?;
            self.store.objects().write_routed(bucket, key, leave).await
        };
        let outcome = attempt.await;
        // A sweep may have removed the reference while tier chunks were still being sent.
        if outcome.is_err()
            && let Err(error) = store_reference().await
        {
            self.store_reference_later(tier_reference, on_set.map(|(_, source)| source));
            return Err(error);
        }
        // Once the version has another record, its payloads and these chunks may have been freed.
        if matches!(outcome, Err(Error::Tier { .. } | Error::Unreadable { .. }))
            && let Ok(now) = Box::pin(self.referenced_version(&tier_reference)).await
            && now.is_none_or(|now| now.record.operation() != *operation)
        {
            return Err(Error::PreconditionFailed);
        }
        outcome
    }

    /// Retries until there is a quorum, because only this node may still know of the chunks.
    /// `source` is `None` for a reference that is a cluster record.
    fn store_reference_later(&self, reference: TierReference, source: Option<OperationId>) {
        let tiering = self.clone();
        self.store.runtime().spawn(async move {
            loop {
                tiering.store.runtime().sleep(REFERENCE_RETRY_PAUSE).await;
                // The key may have moved to another set.
                let set = tiering.store.registers().place(&reference.bucket, &reference.key).set;
                let stored = match source {
                    Some(source) => tiering.store_set_reference((set, source), &reference).await,
                    None => tiering.store_cluster_reference(&reference).await.map(drop),
                };
                let Err(error) = stored else { return };
                tracing::debug!(key = ?reference.key, %error, "could not store a tier reference");
                if !error.lacks_write_quorum() && error != Error::Busy {
                    return;
                }
            }
        });
    }

    /// Rewrites the existing tier reference, or stores this one if there is none. Returns the
    /// stored reference's stub.
    async fn store_cluster_reference(&self, tier_reference: &TierReference) -> Result<Stub> {
        let name = reference::name_of(&tier_reference.stub.tier, tier_reference.stub.id);
        for _ in 0..RACES_MAX {
            let before = self.store.values().get_for_update(&name).await?;
            let bytes = before.bytes.clone().unwrap_or_else(|| tier_reference.encode());
            let Some(TierReference { stub, .. }) = TierReference::decode(bytes.clone()) else {
                break;
            };
            match self.store.values().update(before, Some(bytes)).await {
                Err(Error::Conflict) => {}
                written => return written.map(|()| stub),
            }
        }
        Err(Error::Busy)
    }
}
