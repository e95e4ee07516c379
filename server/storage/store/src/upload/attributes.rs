//! Computes a multipart object's ETag, checksums and part table, and checks them against the
//! completion request.

use basalt_engine::record::{Etag, Record};
use basalt_sets::api::{Algorithm, Checksum, CompletionClaims, UploadChecksum};
use basalt_sets::error::{Error, Result, SourceError};
use basalt_sets::format::metadata::{decode_checksums, encode_checksums};
use basalt_sets::format::parts::{self, PartEntry};
use basalt_sets::format::upload::Upload;
use bytes::Bytes;
use md5::{Digest, Md5};

use super::checksums;

/// A part as described by its record.
pub(super) struct Part {
    pub(super) number: u32,
    pub(super) record: Record,
}

impl Part {
    fn checksums(&self) -> Vec<Checksum> {
        decode_checksums(self.record.checksums()).unwrap_or_default()
    }
}

/// The attributes of a completed object, apart from its payloads.
pub(super) struct MultipartAttributes {
    pub(super) etag: Etag,
    /// As the record holds them.
    pub(super) checksums: Bytes,
    /// Of its parts, where it has some.
    pub(super) table: Option<Bytes>,
}

impl MultipartAttributes {
    pub(super) fn in_parts(
        upload: &Upload,
        parts: &[Part],
        size: u64,
        claims: &CompletionClaims,
    ) -> Result<Self> {
        let count = u32::try_from(parts.len()).expect("at most ten thousand");
        let kept: Vec<(u64, Vec<Checksum>)> =
            parts.iter().map(|part| (part.record.size(), part.checksums())).collect();
        let of_parts = |kind| checksums::of_parts(kind, &kept);
        let kind = upload.checksum.unwrap_or(UploadChecksum::DEFAULT);
        check_claims(claims, upload, size, of_parts)?;
        let original = claims.original_etag.filter(|etag| etag.parts == count);
        Ok(Self {
            etag: original.unwrap_or_else(|| Etag { md5: md5_of(parts), parts: count }),
            checksums: encode_checksums(of_parts(kind).as_slice()),
            table: Some(parts::encode(&table_of(parts, kind.algorithm))),
        })
    }

    /// As a single PUT of all their bytes would: under a customer's key, an ETag that reveals nothing of them.
    pub(super) fn whole(upload: &Upload, parts: &[Part], md5: [u8; 16], checksums: Bytes) -> Self {
        let md5 = match &upload.envelope {
            Some(envelope) if envelope.is_of_customer() => md5_of(parts),
            _ => md5,
        };
        Self { etag: Etag { md5, parts: 0 }, checksums, table: None }
    }
}

fn md5_of(parts: &[Part]) -> [u8; 16] {
    let mut md5 = Md5::new();
    parts.iter().for_each(|part| md5.update(part.record.etag().md5));
    md5.finalize().into()
}

/// What the object remembers of its parts.
fn table_of(parts: &[Part], algorithm: Algorithm) -> Vec<PartEntry> {
    let checksum = |part: &Part| {
        let mut kept = part.checksums().into_iter();
        kept.find(|checksum| checksum.algorithm == algorithm)
    };
    let entry = |part: &Part| PartEntry {
        number: part.number,
        size: part.record.size(),
        checksum: checksum(part),
    };
    parts.iter().map(entry).collect()
}

/// `of_parts` makes checksums of the whole from those of the parts, where all of them have one.
fn check_claims(
    claims: &CompletionClaims,
    upload: &Upload,
    size: u64,
    of_parts: impl Fn(UploadChecksum) -> Option<Checksum>,
) -> Result<()> {
    if let Some(stated) = claims.size.filter(|stated| *stated != size) {
        return Err(Error::SizeDiffers { stated, found: size });
    }
    if let (Some(kind), Some(composite)) = (upload.checksum, claims.composite)
        && kind.composite != composite
    {
        return Err(Error::ChecksumTypeDiffers { composite: kind.composite });
    }
    for said in &claims.checksums {
        let algorithm = said.algorithm;
        let kind = upload.checksum.filter(|kind| kind.algorithm == algorithm);
        let kind = kind.unwrap_or(UploadChecksum { algorithm, composite: said.composite });
        if let Some(ours) = of_parts(kind).filter(|ours| ours.value != said.value) {
            let (stated, found) = (said.value.clone(), ours.value);
            return Err(SourceError::BadDigest { name: algorithm.name(), stated, found }.into());
        }
    }
    Ok(())
}
