//! A version as clients see it, derived from the record that the drives agree on.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use basalt_encoding::{date, percent};
use bytes::Bytes;

use crate::keys::{Context, Envelope, SealedDataKey, hmac};
use crate::metadata::{Attributes, Record};
use crate::quorum::SetVotes;
use crate::text::from_hex;
use crate::{Encoding, Keys, Result, Sse, dare, path, uuid_text};

/// Among the headers of a version on a tier, it has the state of the restored copy. Two more
/// headers with this prefix describe the request.
pub const RESTORE_HEADER: &str = "x-amz-restore";
/// Attributes that have a field of their own, or that MinIO never returns.
const NO_HEADERS: [&str; 9] = [
    "etag",
    "last-modified",
    "md5sum",
    "purgestatus",
    "x-amz-meta-x-amz-unencrypted-content-length",
    "x-amz-meta-x-amz-unencrypted-content-md5",
    "x-amz-replication-status",
    "x-amz-storage-class",
    "x-amz-tagging",
];
/// The same for whole families of attributes.
const NO_HEADER_PREFIXES: [&str; 3] =
    ["x-amz-object-lock-", "x-amz-server-side-encryption", "x-minio-multipart-"];
const USER_PREFIXES: [&str; 2] = ["x-amz-meta-", "x-minio-meta-"];

#[derive(Clone, Debug)]
pub struct Version {
    /// `None` is the null version.
    pub id: Option<[u8; 16]>,
    pub time_ns: u64,
    pub is_marker: bool,
    /// The client's bytes.
    pub size: u64,
    /// Content headers and user metadata, sorted, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub tags: Vec<(String, String)>,
    pub is_reduced_redundancy: bool,
    /// With its end in milliseconds since 1970.
    pub retention: Option<(RetentionMode, u64)>,
    /// It is on if the retention or the legal hold cannot be decoded.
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
    /// The object key, once KES has been asked for it.
    unlocked: OnceLock<Result<Option<[u8; 32]>>>,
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

/// The value of [`RESTORE_HEADER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    Ongoing,
    Finished { expiry_ms: u64 },
}

impl Restore {
    /// Releases before 2022 wrote no quotes.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.replace('"', "");
        let Some((_, expiry)) = text.split_once("expiry-date=") else {
            return (text == "ongoing-request=true").then_some(Self::Ongoing);
        };
        Some(Self::Finished { expiry_ms: u64::try_from(date::parse_http(expiry)?).ok()? * 1000 })
    }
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
        let retention = retention(attributes);
        let legal_hold = match (&retention, legal_hold(attributes)) {
            (Ok(_), Ok(legal_hold)) => legal_hold,
            _ => Some(true),
        };
        Ok(Self {
            id: record.id,
            time_ns: record.time_ns,
            is_marker: record.is_marker,
            size: encoding.size(),
            headers: headers(attributes),
            tags: tags(attributes).unwrap_or_default(),
            is_reduced_redundancy: class == Some("REDUCED_REDUNDANCY"),
            retention: retention.unwrap_or_default(),
            legal_hold,
            is_multipart: encoding.parts.len() > 1
                || encoding.has_part_keys
                || record.etag().is_some_and(|etag| etag.contains('-')),
            replication: replication(attributes),
            tier,
            has_local_data: record.has_local_data(),
            encoding,
            name,
            record,
            location,
            unlocked: OnceLock::new(),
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

    /// Whether several drives each hold all of the data, so that no parity can reveal a stale copy.
    pub fn is_mirrored(&self) -> bool {
        self.record.coding.data == 1 && self.record.coding.parity > 0
    }

    /// The ETag that clients see: its digest, and the number after its dash or else 0. One that has
    /// another form is replaced by its hash, with a number so that no client takes it for an MD5.
    pub fn etag(&self, keys: &Keys) -> Result<([u8; 16], u32)> {
        let Some(text) = self.record.etag() else {
            return Ok(([0; 16], (!self.is_marker).into()));
        };
        Ok(self.decode_etag(text, keys)?.unwrap_or_else(|| {
            let hash = hmac(&[0; 32], text.as_bytes());
            (std::array::from_fn(|at| hash[at]), self.encoding.parts.len() as u32)
        }))
    }

    fn decode_etag(&self, text: &str, keys: &Keys) -> Result<Option<([u8; 16], u32)>> {
        let (digits, parts) = text.split_once('-').unwrap_or((text, "0"));
        let mut digest = from_hex(digits).unwrap_or_default();
        if digest.len() == 48 {
            let is_decrypted = self.encoding.encryption == Some(Sse::S3);
            digest = if is_decrypted && let Some(key) = self.object_key(keys)? {
                dare::decrypt(&hmac(&key, b"SSE-etag"), &digest).unwrap_or_default()
            } else {
                digest.split_off(32)
            };
        }
        Ok(digest.try_into().ok().zip(parts.parse().ok()))
    }

    /// Describes the attributes that cannot be decoded, and so are only in MinIO's files.
    /// Fails if the data cannot be decoded either.
    pub fn losses(&self, keys: &Keys) -> Result<Vec<String>> {
        self.encoding.check_sizes()?;
        let (attributes, mut losses) = (&self.record.attributes, Vec::new());
        for error in [retention(attributes).err(), legal_hold(attributes).err()].iter().flatten() {
            losses.push(format!("{error}, so the version gets a legal hold"));
        }
        if let Err(error) = tags(attributes) {
            losses.push(format!("{error}, so the version has no tags"));
        }
        if let Some(text) = self.record.etag()
            && self.decode_etag(text, keys)?.is_none()
        {
            losses.push(format!("the ETag `{text}` is not an MD5 digest, so it is replaced"));
        }
        if let Some(total) = attributes.internal_text("actual-size")
            && self.encoding.is_compressed
            && total.parse() != Ok(self.size)
        {
            losses.push(format!("the size `{total}` is not that of the parts, which is used"));
        }
        Ok(losses)
    }

    /// Describes the attributes that clients get in another form than from MinIO.
    pub fn changes(&self) -> Vec<String> {
        let attributes = &self.record.attributes;
        let is_latin = |name: &String| str::from_utf8(&attributes.public[name]).is_err();
        let recoded = self.headers.iter().filter(|(name, _)| is_latin(name));
        let mut changes: Vec<_> = recoded
            .map(|(name, _)| format!("the header {name} is converted from ISO 8859-1 to UTF-8"))
            .collect();
        if let Some(class) = attributes.text("x-amz-storage-class")
            && self.tier.is_none()
            && !["STANDARD", "REDUCED_REDUNDANCY"].contains(&class)
        {
            changes.push(format!("the storage class {class} becomes STANDARD"));
        }
        changes
    }

    /// `None` if the version is not encrypted, or with SSE-C.
    pub fn object_key(&self, keys: &Keys) -> Result<Option<[u8; 32]>> {
        if let Some(unlocked) = self.unlocked.get() {
            return unlocked.clone();
        }
        let Some((envelope, path, context)) = self.server_envelope()? else { return Ok(None) };
        envelope.open(keys, &path, context).map(Some)
    }

    /// The envelope of SSE-S3 or SSE-KMS, with the path and the context to which it is bound.
    fn server_envelope(&self) -> Result<Option<(Envelope, Bytes, Context)>> {
        if matches!(self.encoding.encryption, None | Some(Sse::Customer(_))) {
            return Ok(None);
        }
        let Name { bucket, key } = &*self.name;
        let path = path::join(bucket, path::without_slash(key));
        let context = Context::from([(bucket.clone(), String::from_utf8_lossy(&path).into())]);
        Ok(Envelope::parse(&self.record.attributes)?.map(|envelope| (envelope, path, context)))
    }

    /// Whether the version has a data key that no master key opens.
    pub fn needs_kes(&self, keys: &Keys) -> bool {
        let Ok(Some((envelope, _, context))) = self.server_envelope() else { return false };
        keys.open_data_key(&envelope.data_key(context)).is_err()
    }

    pub(crate) fn locked_data_key(&self) -> Option<SealedDataKey> {
        let (envelope, _, context) = self.server_envelope().ok()??;
        self.unlocked.get().is_none().then(|| envelope.data_key(context))
    }

    pub(crate) fn unlock_with(&self, keys: &Keys) {
        let key = self.object_key(keys);
        self.unlocked.get_or_init(|| key);
    }
}

fn headers(attributes: &Attributes) -> Vec<(String, String)> {
    let starts_with_any = |name: &str, all: &[&str]| all.iter().any(|one| name.starts_with(one));
    let header = |(name, value): (&String, &Vec<u8>)| {
        let is_shown = !NO_HEADERS.contains(&name.as_str())
            && !starts_with_any(name, &NO_HEADER_PREFIXES)
            && (!value.is_empty() || starts_with_any(name, &USER_PREFIXES));
        if !is_shown {
            return None;
        }
        let text = match str::from_utf8(value) {
            Ok(text) => text.to_owned(),
            // HTTP's original character set is ISO 8859-1.
            Err(_) => value.iter().copied().map(char::from).collect(),
        };
        Some((name.clone(), if name == "expires" { expires(&text)? } else { text }))
    };
    attributes.public.iter().filter_map(header).collect()
}

/// MinIO returns only a date in HTTP's preferred form, whose day may have one digit and whose
/// weekday may be wrong.
fn expires(text: &str) -> Option<String> {
    let (_, rest) = text.split_once(", ").filter(|(weekday, _)| weekday.len() == 3)?;
    let seconds = date::parse_http(&format!("Mon, {rest}")).filter(|_| rest.ends_with(" GMT"))?;
    Some(u64::try_from(seconds).map_or_else(|_| text.to_owned(), |it| date::http(it * 1000)))
}

/// Unlike [`Attributes::text`], it does not take bytes that are not UTF-8 for an absent value.
fn lossy_text<'a>(attributes: &'a Attributes, name: &str) -> Option<Cow<'a, str>> {
    let value = attributes.public.get(name).filter(|value| !value.is_empty())?;
    Some(String::from_utf8_lossy(value))
}

fn tags(attributes: &Attributes) -> Result<Vec<(String, String)>, String> {
    let query = lossy_text(attributes, "x-amz-tagging").unwrap_or_default();
    let tag = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let decoded = percent::decode(name, true).zip(percent::decode(value, true));
        decoded.ok_or_else(|| format!("the tag `{pair}` is malformed"))
    };
    query.split('&').filter(|pair| !pair.is_empty()).map(tag).collect()
}

pub(crate) fn retention(attributes: &Attributes) -> Result<Option<(RetentionMode, u64)>, String> {
    let Some(mode) = lossy_text(attributes, "x-amz-object-lock-mode") else { return Ok(None) };
    let mode = match mode.to_ascii_uppercase().as_str() {
        "GOVERNANCE" => RetentionMode::Governance,
        "COMPLIANCE" => RetentionMode::Compliance,
        _ => return Err(format!("the retention mode `{mode}` is unknown")),
    };
    let until = attributes.text("x-amz-object-lock-retain-until-date").and_then(date::parse_iso_ns);
    let until = until.ok_or("the retention has no valid date")?;
    Ok(Some((mode, (until.max(0) / 1_000_000) as u64)))
}

pub(crate) fn legal_hold(attributes: &Attributes) -> Result<Option<bool>, String> {
    let parse = |status: Cow<str>| match status.to_ascii_uppercase().as_str() {
        "ON" => Ok(true),
        "OFF" => Ok(false),
        _ => Err(format!("the legal hold status `{status}` is unknown")),
    };
    lossy_text(attributes, "x-amz-object-lock-legal-hold").map(parse).transpose()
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
