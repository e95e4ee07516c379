//! A version as clients see it, derived from the record that the drives agree on.

use std::sync::Arc;

use basalt_wire::{date, percent};
use bytes::Bytes;

use crate::error::damaged;
use crate::keys::{Context, Envelope, hmac};
use crate::metadata::{Attributes, Record};
use crate::quorum::SetVotes;
use crate::text::from_hex;
use crate::{Encoding, Error, Keys, Result, Sse, dare, path, uuid_text};

const CONTENT_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// MinIO never returns these.
const DROPPED_HEADERS: [&str; 2] =
    ["x-amz-meta-x-amz-unencrypted-content-length", "x-amz-meta-x-amz-unencrypted-content-md5"];

#[derive(Clone, Debug)]
pub struct Version {
    /// `None` is the null version.
    pub id: Option<[u8; 16]>,
    pub time_ns: u64,
    pub is_marker: bool,
    /// The client's bytes.
    pub size: u64,
    /// Content headers and `x-amz-meta-*`, sorted, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub tags: Vec<(String, String)>,
    pub is_reduced_redundancy: bool,
    /// With its end in milliseconds since 1970.
    pub retention: Option<(RetentionMode, u64)>,
    pub legal_hold: Option<bool>,
    pub is_multipart: bool,
    pub replication: Replication,
    pub tier: Option<TierObject>,
    /// False for a delete marker, and for a version that is only on a tier.
    pub has_local_data: bool,
    pub encoding: Encoding,
    pub(crate) name: Arc<Name>,
    pub(crate) record: Arc<Record>,
    pub(crate) location: Location,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetentionMode {
    Governance,
    Compliance,
}

/// Targets are named by ARN. The ARN is empty if the release knew only one target per bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    pub is_replica: bool,
    /// Includes failed attempts.
    pub pending: Vec<String>,
    pub completed: Vec<String>,
    pub pending_deletes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierObject {
    pub tier: String,
    /// Without the tier's prefix.
    pub name: String,
    /// Empty if the tier has no versions.
    pub version: String,
}

#[derive(Debug)]
pub(crate) struct Name {
    pub bucket: String,
    pub key: Bytes,
}

impl Name {
    pub(crate) fn new(bucket: &str, key: &[u8]) -> Arc<Self> {
        Arc::new(Self { bucket: bucket.to_owned(), key: Bytes::copy_from_slice(key) })
    }

    pub(crate) fn directory(&self) -> Bytes {
        path::key_directory(&self.bucket, &self.key)
    }
}

/// Where the stored bytes are.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    File(Bytes),
    /// On those drives of the set whose vote has this version.
    Shards(Arc<SetVotes>),
}

impl Version {
    pub(crate) fn new(name: Arc<Name>, record: Arc<Record>, location: Location) -> Result<Self> {
        let attributes = &record.attributes;
        let encoding = Encoding::of(&record)?;
        let internal = |name| attributes.internal_text(name).unwrap_or_default().to_owned();
        let tier = (record.is_tiered() || record.is_free_version()).then(|| TierObject {
            tier: internal("transition-tier"),
            name: internal("transitioned-object"),
            version: internal("transitioned-versionid"),
        });
        let class = attributes.text("x-amz-storage-class");
        Ok(Self {
            id: record.id,
            time_ns: record.time_ns,
            is_marker: record.is_marker,
            size: encoding.size(),
            headers: headers(attributes),
            tags: tags(attributes)?,
            is_reduced_redundancy: class == Some("REDUCED_REDUNDANCY"),
            retention: retention(attributes)?,
            legal_hold: legal_hold(attributes)?,
            is_multipart: encoding.parts.len() > 1
                || encoding.has_part_keys
                || stored_etag(attributes).is_some_and(|etag| etag.contains('-')),
            replication: replication(attributes),
            tier,
            has_local_data: record.has_local_data(),
            encoding,
            name,
            record,
            location,
        })
    }

    pub fn id_text(&self) -> Option<String> {
        self.id.as_ref().map(uuid_text)
    }

    /// Whether this only remembers an object on a tier that is to be deleted.
    pub fn is_free_version(&self) -> bool {
        self.record.is_free_version()
    }

    pub fn is_plain_file(&self) -> bool {
        matches!(self.location, Location::File(_))
    }

    /// The numbers of data and parity shards. A plain file has 1 and 0.
    pub fn shard_counts(&self) -> (usize, usize) {
        (self.record.coding.data.max(1), self.record.coding.parity)
    }

    /// The ETag that clients see: its digest, and the number after its dash or else 0.
    pub fn etag(&self, keys: &Keys) -> Result<([u8; 16], u32)> {
        let Some(text) = stored_etag(&self.record.attributes) else {
            return Ok(([0; 16], (!self.is_marker).into()));
        };
        let unknown = || Error::Unsupported(format!("the ETag `{text}` is not an MD5 digest"));
        let (digits, parts) = text.split_once('-').unwrap_or((text, "0"));
        let mut digest = from_hex(digits).ok_or_else(unknown)?;
        if digest.len() == 48 {
            let is_decrypted = self.encoding.encryption == Some(Sse::S3);
            digest = if is_decrypted && let Some(key) = self.object_key(keys)? {
                dare::decrypt(&hmac(&key, b"SSE-etag"), &digest)
                    .ok_or_else(|| damaged("the encrypted ETag failed authentication"))?
            } else {
                digest.split_off(32)
            };
        }
        digest.try_into().ok().zip(parts.parse().ok()).ok_or_else(unknown)
    }

    /// `None` if the version is not encrypted, or with SSE-C.
    pub fn object_key(&self, keys: &Keys) -> Result<Option<[u8; 32]>> {
        if matches!(self.encoding.encryption, None | Some(Sse::Customer(_))) {
            return Ok(None);
        }
        let Name { bucket, key } = &*self.name;
        let path = path::join(bucket, path::without_slash(key));
        let context = Context::from([(bucket.clone(), String::from_utf8_lossy(&path).into())]);
        let envelope = Envelope::parse(&self.record.attributes)?;
        envelope.map(|envelope| envelope.open(keys, &path, context)).transpose()
    }
}

fn stored_etag(attributes: &Attributes) -> Option<&str> {
    Some(attributes.text("etag").or_else(|| attributes.text("md5sum"))?.trim_matches('"'))
}

fn headers(attributes: &Attributes) -> Vec<(String, String)> {
    let visible = attributes.public.iter().filter(|(name, value)| {
        (CONTENT_HEADERS.contains(&name.as_str()) && !value.is_empty())
            || (name.starts_with("x-amz-meta-") && !DROPPED_HEADERS.contains(&name.as_str()))
    });
    let text = |value: &[u8]| match str::from_utf8(value) {
        Ok(text) => text.to_owned(),
        // HTTP's original character set is ISO 8859-1.
        Err(_) => value.iter().copied().map(char::from).collect(),
    };
    visible.map(|(name, value)| (name.clone(), text(value))).collect()
}

fn tags(attributes: &Attributes) -> Result<Vec<(String, String)>> {
    let query = attributes.text("x-amz-tagging").unwrap_or_default();
    let tag = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let decoded = percent::decode(name, true).zip(percent::decode(value, true));
        decoded.ok_or_else(|| damaged(format!("the tag `{pair}` is malformed")))
    };
    query.split('&').filter(|pair| !pair.is_empty()).map(tag).collect()
}

pub(crate) fn retention(attributes: &Attributes) -> Result<Option<(RetentionMode, u64)>> {
    let Some(mode) = attributes.text("x-amz-object-lock-mode") else { return Ok(None) };
    let mode = match mode.to_ascii_uppercase().as_str() {
        "GOVERNANCE" => RetentionMode::Governance,
        "COMPLIANCE" => RetentionMode::Compliance,
        _ => return Err(damaged(format!("the retention mode `{mode}` is unknown"))),
    };
    let until = attributes.text("x-amz-object-lock-retain-until-date").and_then(date::parse_iso_ns);
    let until = until.ok_or_else(|| damaged("a retention has no valid date"))?;
    Ok(Some((mode, (until.max(0) / 1_000_000) as u64)))
}

pub(crate) fn legal_hold(attributes: &Attributes) -> Result<Option<bool>> {
    let parse = |status: &str| match status.to_ascii_uppercase().as_str() {
        "ON" => Ok(true),
        "OFF" => Ok(false),
        _ => Err(damaged(format!("the legal hold status `{status}` is unknown"))),
    };
    attributes.text("x-amz-object-lock-legal-hold").map(parse).transpose()
}

fn replication(attributes: &Attributes) -> Replication {
    const PENDING: [&str; 2] = ["PENDING", "FAILED"];
    let targets = |list: Option<&str>, states: [&str; 2]| {
        let all = list.unwrap_or_default().split(';');
        all.map(|target| target.rsplit_once('=').unwrap_or(("", target)))
            .filter(|(_, state)| states.contains(state))
            .map(|(arn, _)| arn.to_owned())
            .collect()
    };
    let summary = attributes.text("x-amz-replication-status");
    let status = attributes.internal_text("replication-status").or(summary);
    let replica = attributes.internal_text("replica-status");
    Replication {
        is_replica: [replica, summary].contains(&Some("REPLICA")),
        pending: targets(status, PENDING),
        completed: targets(status, ["COMPLETED", "COMPLETE"]),
        pending_deletes: targets(attributes.internal_text("purgestatus"), PENDING),
    }
}
