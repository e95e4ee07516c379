//! Builds an object's record from the parts of a multipart upload.
//!
//! Invariant: payloads are not moved. The record (or its manifest) names those of the parts, whose keys then get records
//! that say "relocated", which release without freeing.

use basalt_engine::record::{
    ExternalVersionId, Fields, Kind, Layout, PAYLOADS_INLINE_MAX, PayloadForm, Record,
    RecordExtension,
};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{OperationId, VersionId};
use basalt_sets::api::{Checksum, CompletionClaims, PartName, StorageClass};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::envelope::enveloped;
use basalt_sets::format::manifest;
use basalt_sets::format::metadata::{decode_checksums, encode_checksums_and_parts};
use basalt_sets::format::upload::Upload;
use basalt_sets::payload::body::refuse_lost;
use basalt_sets::payload::layout::Content;
use basalt_sets::register::part_groups;
use basalt_sets::register::range::Range;
use basalt_sets::staging::stage;
use bytes::Bytes;

use super::attributes::{MultipartAttributes, Part};
use super::{UploadLocation, Uploads};
use crate::replication_queue::note_completed;

/// The result of assembling an upload's parts.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    /// An object in parts, if these claims hold of it.
    InParts(&'a CompletionClaims),
    /// The object that a single PUT of all their bytes would have made, with checksums as its record holds them.
    Whole {
        md5: [u8; 16],
        checksums: &'a Bytes,
        /// Of a replica: [`CompletionClaims::original_ms`] and [`CompletionClaims::order_ns`].
        original_time: Option<(u64, Option<u64>)>,
        /// A version ID that the client already knows.
        external_id: Option<ExternalVersionId>,
    },
}

impl Uploads {
    /// The records of the parts that a completion names, checked against what it says of them.
    pub(super) async fn chosen_parts(
        &self,
        names: &UploadLocation,
        upload: &Upload,
        parts: &[PartName],
    ) -> Result<Vec<Part>> {
        if parts.windows(2).any(|two| two[0].number >= two[1].number) {
            return Err(Error::InvalidPartOrder);
        }
        let mut stored = std::collections::BTreeMap::new();
        self.registers().take_over_all(names.place.set, &names.parts).await?;
        let mut range = Range::all(names.place.set, names.parts.clone());
        while let Some((key, record)) = range.next(&self.registers()).await? {
            stored.insert(names.part_number(&key), record);
        }
        let mut chosen = Vec::with_capacity(parts.len());
        for (index, part) in parts.iter().enumerate() {
            let invalid = Error::InvalidPart { number: part.number };
            let record = stored.remove(&part.number).ok_or(invalid.clone())?;
            refuse_lost(names.place.set, &record)?;
            if record.etag().to_string() != part.etag
                || record.extension().transform != upload.transform()
            {
                return Err(invalid);
            }
            let kept = decode_checksums(record.checksums()).unwrap_or_default();
            let differs = |said: &Checksum| {
                kept.iter().any(|kept| kept.algorithm == said.algorithm && kept.value != said.value)
            };
            if part.checksums.iter().any(differs) {
                return Err(invalid);
            }
            // Of an upload that was begun with an algorithm each part has that one's checksum, and no other.
            let is_other = |said: &&Checksum| {
                upload.checksum.is_some_and(|kind| kind.algorithm != said.algorithm)
            };
            if let Some(said) = part.checksums.iter().find(is_other) {
                let name = said.algorithm.name();
                return Err(Error::PartWithoutChecksum { number: part.number, name });
            }
            let last = index + 1 == parts.len();
            if !last && record.size() < self.state.part_bytes_min {
                let (bytes, bytes_min) = (record.size(), self.state.part_bytes_min);
                return Err(Error::PartTooSmall { number: part.number, bytes, bytes_min });
            }
            chosen.push(Part { number: part.number, record });
        }
        Ok(chosen)
    }

    /// The record of the object that the parts make.
    pub(super) async fn assemble(
        &self,
        names: &UploadLocation,
        upload: &Upload,
        parts: &[Part],
        outcome: Outcome<'_>,
    ) -> Result<Record> {
        let operation = OperationId(self.runtime().random_u128());
        let size = parts.iter().map(|part| part.record.size()).sum();
        let MultipartAttributes { etag, checksums, table } = match outcome {
            Outcome::InParts(claims) => MultipartAttributes::in_parts(upload, parts, size, claims)?,
            Outcome::Whole { md5, checksums, .. } => {
                MultipartAttributes::whole(upload, parts, md5, checksums.clone())
            }
        };
        let mut payloads = Vec::new();
        for part in parts {
            let number = u16::try_from(part.number).expect("part numbers are checked");
            payloads.extend(part.record.payloads().map(|layout| Layout { part: number, ..layout }));
        }
        let (form, payloads) = match payloads.len() {
            0 => (PayloadForm::None, payloads),
            1..=PAYLOADS_INLINE_MAX => (PayloadForm::Inline, payloads),
            _ => {
                let table = table.clone().unwrap_or_default();
                let bytes = manifest::encode(&payloads, &table);
                (PayloadForm::Manifest, vec![self.put_manifest(names, operation, bytes).await?])
            }
        };
        let checksums = match table.filter(|_| form != PayloadForm::Manifest) {
            None => checksums,
            Some(table) => encode_checksums_and_parts(checksums, &table),
        };
        let modified_ms = self.runtime().wall().0;
        let (original_time, external_id) = match outcome {
            Outcome::InParts(claims) => (claims.original_ms.map(|ms| (ms, claims.order_ns)), None),
            Outcome::Whole { original_time, external_id, .. } => (original_time, external_id),
        };
        let protection = match original_time {
            Some(_) => upload.protection,
            None => names.lock.protection(upload.protection, modified_ms),
        };
        let extension = enveloped(
            RecordExtension { protection, external_id, ..RecordExtension::default() },
            upload.envelope.as_ref(),
        );
        let mut fields = Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: upload.class as u8,
            incarnation: names.incarnation,
            lineage: None,
            modified_ms,
            size,
            etag,
            form,
            payloads,
            checksums,
            metadata: upload.attributes.clone(),
            extension,
        };
        note_completed(
            &mut fields,
            original_time,
            names.replication.as_deref(),
            names.object.name(),
        )?;
        self.objects()
            .admit_extension(names.place.set, &fields.extension, names.versioning)
            .await?;
        Ok(Record::encode(&fields))
    }

    /// Stages a manifest under the upload's key, which keeps it until the object's record names it.
    async fn put_manifest(
        &self,
        names: &UploadLocation,
        operation: OperationId,
        bytes: Bytes,
    ) -> Result<Layout> {
        let seen = self.registers().read_key(names.place.set, &names.object).await?;
        let class = StorageClass::Standard;
        let content = Content::uncompressed(bytes.len() as u64, 0);
        let layout = self.stager().layout(operation, names.place, class, content, &seen)?;
        let layout = part_groups::adopt(&names.upload, layout.expect("a manifest is not empty"));
        assert!(!layout.is_co_staged(), "a manifest is long enough");
        let mut body = stage::BytesSource::new(bytes);
        let staged =
            stage::stage(&self.stager(), &names.upload, operation, layout, &mut body).await?;
        Ok(staged.layout.expect("a manifest is not empty"))
    }
}
