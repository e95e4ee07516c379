//! Translates MinIO's versions into records. Reads, listings and imports all use this translation, so
//! a version looks the same before and after its import. This module does no I/O.

use basalt_engine::record::{
    Etag, ExternalVersionId, Fields, Kind, ObjectLockState, Retention, RetentionMode,
    WRAPPED_KEY_BYTES_MAX,
};
use basalt_engine::units::{OperationId, VersionId};
use basalt_minio::{ChecksumKind, Encoding, Keys, RESTORE_HEADER, Restore, Sse, Version};
use basalt_sets::api::{Algorithm, Checksum, Metadata, RestoreStatus, StorageClass, Tags};
use basalt_sets::encryption::KEY_ARN;
use basalt_sets::encryption::envelope::Encryption;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::metadata::{
    PAIR_OVERHEAD_BYTES, PAIRS_BYTES_MAX, encode_checksums, encode_metadata, with_hold,
    with_missing_headers, with_source_parts,
};
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::format::parts::{self, PartEntry};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::register::records::blank;
use basalt_sets::rules::NS_PER_MS;
use basalt_sets::rules::replication::{ReplicatedChange, Rules, TargetId, Targets};
use basalt_sets::version::VersionName;
use bytes::Bytes;

use super::derived_id;

/// Room that a stub leaves for its bucket's name, the wrapped object key and a later tier stub.
const STUB_RESERVE_BYTES: usize = 320;

/// Says what is lost or changed when a version is carried over, or why it cannot be.
pub fn check_version(version: &Version, keys: &Keys) -> std::result::Result<(), String> {
    let losses = fields_of(("", b""), version, keys).and_then(|_| losses_of(version, keys));
    let differences = [losses.map_err(|error| error.to_string())?, version.changes()].concat();
    if differences.is_empty() { Ok(()) } else { Err(differences.join("; ")) }
}

/// Describes the attributes that the version's record lacks. Conversion keeps the files that have them.
pub fn losses_of(version: &Version, keys: &Keys) -> Result<Vec<String>> {
    let mut losses = version.losses(keys)?;
    let (.., dropped) = fitting_pairs(version);
    losses.extend(
        dropped.iter().map(|name| format!("a record cannot hold the header or tag {name:?}")),
    );
    if matches!(&version.encoding.encryption, Some(Sse::Kms { context, .. }) if !fits_stub(version, context))
    {
        losses.push("the SSE-KMS context is too long to be returned".to_owned());
    }
    Ok(losses)
}

fn fits_stub(version: &Version, context: &str) -> bool {
    let name = match &version.encoding.encryption {
        Some(Sse::Kms { key_id, .. }) => key_id.trim_start_matches(KEY_ARN),
        _ => "",
    };
    let tier = version.tier.as_ref().map_or(0, |object| object.tier.len());
    name.len() + context.len() + tier <= WRAPPED_KEY_BYTES_MAX - STUB_RESERVE_BYTES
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
pub fn checksums_of(encoding: &Encoding, key: Option<&[u8; 32]>) -> Vec<Checksum> {
    encoding.checksums(key).into_iter().map(checksum_of).collect()
}

fn checksum_of(sum: basalt_minio::Checksum) -> Checksum {
    Checksum { algorithm: algorithm_of(sum.kind), value: sum.value, composite: sum.is_composite }
}

/// The checksums as a record with this ETag stores them, without a part table.
pub fn encoded_checksums(encoding: &Encoding, key: Option<&[u8; 32]>, etag: Etag) -> Bytes {
    let sums = encoding.checksums(key);
    let count = sums.iter().map(|sum| sum.part_count).max().unwrap_or(0);
    let of_only_part = sums.iter().filter_map(|sum| match &sum.parts[..] {
        [only] => Some(checksum_of(basalt_minio::Checksum::whole(sum.kind, only.clone()))),
        _ => None,
    });
    let only_part = Vec::from_iter(of_only_part);
    let encoded = encode_checksums(&Vec::from_iter(sums.into_iter().map(checksum_of)));
    match etag.parts == 0 && (count > 0 || !only_part.is_empty()) {
        true => with_source_parts(encoded, count, &only_part),
        false => encoded,
    }
}

pub fn part_table(encoding: &Encoding, key: Option<&[u8; 32]>) -> Bytes {
    let sums = encoding.checksums(key);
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
    parts::encode(&entries.collect::<Vec<_>>())
}

/// The stub of a version whose data is still in MinIO's files.
pub fn stub_of(bucket: &str, version: &Version) -> MinioStub {
    let (encryption, sealed_key) = match version.encoding.encryption.clone() {
        None => (None, None),
        Some(Sse::S3) => (Some(Encryption::Server), None),
        Some(Sse::Kms { key_id, context }) => (
            Some(Encryption::Master {
                name: key_id.trim_start_matches(KEY_ARN).to_owned(),
                context: if fits_stub(version, &context) { context } else { String::new() },
            }),
            None,
        ),
        Some(Sse::Customer(sealed)) => (Some(Encryption::Customer), Some(sealed)),
    };
    MinioStub {
        bucket: bucket.to_owned(),
        tier: version.tier.as_ref().map(|object| object.tier.clone()),
        has_bare_key_id: version.is_plain_file()
            && matches!(encryption, Some(Encryption::Master { .. })),
        encryption,
        sealed_key,
        converted: None,
    }
}

fn unsupported(reason: impl ToString) -> Error {
    basalt_minio::Error::Unsupported(reason.to_string()).into()
}

/// The headers and tags that fit into a record, and the names of the others. The longest header is
/// left out first and tags last, because policies may depend on them.
fn fitting_pairs(version: &Version) -> (Metadata, Tags, Vec<String>) {
    let (mut headers, mut tags) = (version.headers.clone(), version.tags.clone());
    let invalid = headers.extract_if(.., |(name, _)| name.contains(':'));
    let mut dropped: Vec<String> = invalid.map(|(name, _)| name).collect();
    let size = |(name, value): &(String, String)| PAIR_OVERHEAD_BYTES + name.len() + value.len();
    let mut bytes: usize = headers.iter().chain(&tags).map(size).sum();
    for pairs in [&mut headers, &mut tags] {
        while bytes > PAIRS_BYTES_MAX
            && let Some(longest) = (0..pairs.len()).max_by_key(|at| size(&pairs[*at]))
        {
            bytes -= size(&pairs[longest]);
            dropped.push(pairs.remove(longest).0);
        }
    }
    (headers, tags, dropped)
}

/// The headers, tags and legal hold as a record stores them.
pub(crate) fn attributes_of(version: &Version) -> Bytes {
    let (headers, tags, _) = fitting_pairs(version);
    let metadata = encode_metadata(&headers, &tags);
    if version.legal_hold == Some(false) { with_hold(metadata, false) } else { metadata }
}

/// Adds the headers that an import by release 0.2.0 has left out.
pub fn completed_metadata(metadata: Bytes, version: &Version) -> Bytes {
    with_missing_headers(metadata, fitting_pairs(version).0.iter())
}

/// Takes MinIO's restore status out of the headers of a version on its tier. It ends at its expiry.
pub(crate) fn take_restore_status(headers: &mut Metadata, now_ms: u64) -> Option<RestoreStatus> {
    let at = headers.iter().position(|(name, _)| name == RESTORE_HEADER)?;
    let status = match Restore::parse(&headers.remove(at).1) {
        Some(Restore::Ongoing) => RestoreStatus::Ongoing { days: 0 },
        Some(Restore::Finished { expiry_ms }) if now_ms < expiry_ms => {
            RestoreStatus::Restored { expiry_ms }
        }
        _ => {
            headers.retain(|(name, _)| !name.starts_with(RESTORE_HEADER));
            return None;
        }
    };
    Some(status)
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
        if !fits_stub(version, "") {
            return Err(unsupported("the name of the master key or of the tier is too long"));
        }
        if parts.len() > 10_000 || parts.iter().any(|part| part.number > 10_000) {
            return Err(unsupported("a part number is above 10,000"));
        }
        let (md5, parts) = version.etag(keys)?;
        let key = version.object_key(keys)?;
        (fields.size, fields.etag) = (version.size, Etag { md5, parts });
        fields.class = class_of(version) as u8;
        fields.checksums = encoded_checksums(&version.encoding, key.as_ref(), fields.etag);
        fields.metadata = attributes_of(version);
        fields.extension.protection = protection_of(version);
        MinioStub::set(&mut fields.extension, Some(&stub));
    }
    let replication = &version.replication;
    VersionReplication {
        is_replica: replication.is_replica,
        pending: targets_of(&replication.pending),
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
        &rules.targets_for(existing, key, Some(&version.tags)) - &among(&replication.completed);
    wanted.retain(|target| {
        !replication.is_replica || rules.hand_on(*target, version.time_ns / NS_PER_MS)
    });
    &wanted | &among(&replication.pending)
}

/// Each run of a key's versions that have the same time.
pub(crate) fn ties(versions: &[Version]) -> impl Iterator<Item = &[Version]> {
    versions.chunk_by(|a, b| a.time_ns == b.time_ns).filter(|tied| tied.len() > 1)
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
