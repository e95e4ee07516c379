//! Translates MinIO's versions into records. Reads, listings and imports all use this translation, so
//! a version looks the same before and after its import. This module does no I/O.

use basalt_engine::record::{
    Etag, ExternalVersionId, Fields, Kind, ObjectLockState, Retention, RetentionMode,
    WRAPPED_KEY_BYTES_MAX,
};
use basalt_engine::units::{OperationId, VersionId};
use basalt_minio::{ChecksumKind, Encoding, Keys, Sse, Version};
use bytes::Bytes;

use super::derived_id;
use crate::api::{Algorithm, Checksum, StorageClass};
use crate::encryption::envelope::Encryption;
use crate::error::{Error, Result};
use crate::format::metadata::{check_length, encode_checksums, encode_metadata, with_hold};
use crate::format::minio_stub::MinioStub;
use crate::format::parts::{self, PartEntry};
use crate::format::replication_status::VersionReplication;
use crate::register::records::blank;
use crate::rules::NS_PER_MS;
use crate::rules::replication::{ReplicatedChange, Rules, TargetId, Targets};
use crate::version::VersionName;

/// Room that a stub leaves for its bucket's name, the wrapped object key and a later tier stub.
const STUB_RESERVE_BYTES: usize = 320;

/// Says why a version cannot be carried over.
pub fn check_version(version: &Version, keys: &Keys) -> std::result::Result<(), String> {
    fields_of(("", b""), version, keys).map(drop).map_err(|error| error.to_string())
}

pub fn name_of(version: &Version) -> VersionName {
    external_id(version).map_or(VersionName::Null, VersionName::Foreign)
}

fn external_id(version: &Version) -> Option<ExternalVersionId> {
    version.id_text().map(|id| ExternalVersionId::new(id.as_bytes()).expect("a UUID is short"))
}

/// Tells the record of this version from that of a client's later null version.
pub fn version_id((bucket, key): (&str, &[u8]), version: &Version) -> VersionId {
    let (id, time) = (version.id.unwrap_or_default(), version.time_ns.to_le_bytes());
    VersionId(derived_id(&[bucket.as_bytes(), key, &id, &time]))
}

/// Whether the version's stored bytes are on the drives, and are those that clients read.
pub fn is_plain(version: &Version) -> bool {
    let Encoding { is_compressed, encryption, .. } = &version.encoding;
    version.tier.is_none() && !is_compressed && encryption.is_none()
}

pub fn targets_of(arns: &[String]) -> Targets {
    arns.iter().filter_map(|arn| TargetId::of_arn(arn)).collect()
}

pub fn class_of(version: &Version) -> StorageClass {
    StorageClass::from_stored(version.is_reduced_redundancy.into())
}

pub fn protection_of(version: &Version) -> ObjectLockState {
    let retention = version.retention.map(|(mode, until_ms)| Retention {
        mode: match mode {
            basalt_minio::RetentionMode::Governance => RetentionMode::Governance,
            basalt_minio::RetentionMode::Compliance => RetentionMode::Compliance,
        },
        until_ms,
    });
    ObjectLockState { retention, is_held: version.legal_hold == Some(true) }
}

pub(crate) fn algorithm_of(kind: ChecksumKind) -> Algorithm {
    match kind {
        ChecksumKind::Crc32 => Algorithm::Crc32,
        ChecksumKind::Crc32c => Algorithm::Crc32c,
        ChecksumKind::Crc64Nvme => Algorithm::Crc64Nvme,
        ChecksumKind::Sha1 => Algorithm::Sha1,
        ChecksumKind::Sha256 => Algorithm::Sha256,
    }
}

/// None if they are encrypted and there is no `key`.
fn readable_checksums(
    encoding: &Encoding,
    key: Option<&[u8; 32]>,
) -> Result<Vec<basalt_minio::Checksum>> {
    if encoding.encryption.is_some() && key.is_none() {
        return Ok(Vec::new());
    }
    Ok(encoding.checksums(key)?)
}

pub fn checksums_of(encoding: &Encoding, key: Option<&[u8; 32]>) -> Result<Vec<Checksum>> {
    let translate = |sum: basalt_minio::Checksum| Checksum {
        algorithm: algorithm_of(sum.kind),
        value: sum.value,
        composite: sum.is_composite,
    };
    Ok(readable_checksums(encoding, key)?.into_iter().map(translate).collect())
}

pub fn part_table(encoding: &Encoding, key: Option<&[u8; 32]>) -> Result<Bytes> {
    let sums = readable_checksums(encoding, key)?;
    let sums = sums.iter().find(|sum| sum.parts.len() == encoding.parts.len());
    let entries = encoding.parts.iter().enumerate().map(|(index, part)| PartEntry {
        number: part.number,
        size: part.size,
        checksum: sums.map(|sums| Checksum {
            algorithm: algorithm_of(sums.kind),
            value: sums.parts[index].clone(),
            composite: false,
        }),
    });
    Ok(parts::encode(&entries.collect::<Vec<_>>()))
}

/// The stub of a version whose data is still in MinIO's files.
pub fn stub_of(bucket: &str, version: &Version) -> MinioStub {
    let (encryption, sealed_key) = match version.encoding.encryption.clone() {
        None => (None, None),
        Some(Sse::S3) => (Some(Encryption::Server), None),
        Some(Sse::Kms { key_id, context }) => (
            Some(Encryption::Master {
                name: key_id.trim_start_matches("arn:aws:kms:").to_owned(),
                context,
            }),
            None,
        ),
        Some(Sse::Customer(sealed)) => (Some(Encryption::Customer), Some(sealed)),
    };
    MinioStub {
        bucket: bucket.to_owned(),
        tier: version.tier.as_ref().map(|object| object.tier.clone()),
        encryption,
        has_bare_key_id: version.is_plain_file(),
        sealed_key,
        converted: None,
    }
}

fn unsupported(reason: impl ToString) -> Error {
    basalt_minio::Error::Unsupported(reason.to_string()).into()
}

/// The headers, tags and legal hold as a record stores them.
pub(crate) fn attributes_of(version: &Version) -> Result<Bytes> {
    let mut pairs = version.headers.iter().chain(&version.tags);
    if pairs.any(|(name, value)| name.len() + value.len() > usize::from(u16::MAX / 2)) {
        return Err(unsupported("a header or tag is longer than 32 KiB"));
    }
    if let Some((name, _)) = version.headers.iter().find(|(name, _)| name.contains(':')) {
        return Err(unsupported(format!("the header name {name:?} contains a colon")));
    }
    let metadata = encode_metadata(&version.headers, &version.tags);
    check_length(&metadata).map_err(unsupported)?;
    Ok(if version.legal_hold == Some(false) { with_hold(metadata, false) } else { metadata })
}

/// The record of a version without its lineage and position. It refers to MinIO's files for the data.
pub fn fields_of(at: (&str, &[u8]), version: &Version, keys: &Keys) -> Result<Fields> {
    let kind = if version.is_marker { Kind::Marker } else { Kind::Data };
    let id = OperationId(version_id(at, version).0);
    let mut fields = blank(kind, id, version.time_ns / NS_PER_MS).fields();
    fields.extension.external_id = external_id(version);
    if !version.is_marker {
        let stub = stub_of(at.0, version);
        let parts = &version.encoding.parts;
        if stub.text_bytes() > WRAPPED_KEY_BYTES_MAX - STUB_RESERVE_BYTES {
            return Err(unsupported("the SSE-KMS context or the tier name is too long"));
        }
        if parts.len() > 10_000 || parts.iter().any(|part| part.number > 10_000) {
            return Err(unsupported("a part number is above 10,000"));
        }
        let (md5, parts) = version.etag(keys)?;
        let checksums = checksums_of(&version.encoding, version.object_key(keys)?.as_ref())?;
        (fields.size, fields.etag) = (version.size, Etag { md5, parts });
        fields.class = class_of(version) as u8;
        fields.checksums = encode_checksums(&checksums);
        fields.metadata = attributes_of(version)?;
        fields.extension.protection = protection_of(version);
        MinioStub::set(&mut fields.extension, Some(&stub));
    }
    let replication = &version.replication;
    VersionReplication {
        is_replica: replication.is_replica,
        owed: targets_of(&replication.pending),
        arrived: targets_of(&replication.completed),
        ..VersionReplication::default()
    }
    .write(&mut fields);
    if fields.fit() { Ok(fields) } else { Err(unsupported("the metadata is too large")) }
}

/// The targets that lack a version: those that MinIO had yet to reach, and those of rules for
/// existing objects.
pub fn pending_targets(key: &[u8], version: &Version, rules: Option<&Rules>) -> Targets {
    let Some(rules) = rules else { return Targets::new() };
    // Releases of 2021 had one target, and stored only the status.
    let among = |arns: &[String]| -> Targets {
        match arns.iter().any(String::is_empty) {
            true => rules.targets(),
            false => &targets_of(arns) & &rules.targets(),
        }
    };
    let replication = &version.replication;
    let existing = ReplicatedChange::Existing { is_marker: version.is_marker };
    let mut wanted =
        &rules.owed(existing, key, Some(&version.tags)) - &among(&replication.completed);
    wanted.retain(|target| {
        !replication.is_replica || rules.hand_on(*target, version.time_ns / NS_PER_MS)
    });
    &wanted | &among(&replication.pending)
}

/// A key's versions from the oldest on, each with a position above that of the one before.
pub(crate) fn oldest_first(versions: &[Version]) -> Vec<(u64, &Version)> {
    let mut previous = 0u64;
    let positions = versions.iter().rev().map(|version| {
        previous = version.time_ns.max(previous.saturating_add(1));
        (previous, version)
    });
    positions.collect()
}
