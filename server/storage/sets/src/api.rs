//! Parameter and result types of the object layer.

pub mod bucket_config;
pub mod versioning_exclusions;

use std::future::Future;

use basalt_engine::checksum::crc64;
use basalt_engine::record::{Etag, ExternalVersionId, ObjectLockState, Record};
use basalt_engine::units::{Incarnation, OperationId, VersionId};
use bytes::Bytes;
use md5::{Digest, Md5};

use crate::encryption::envelope::{Encryption, Envelope};
use crate::error::{Error, Result, SourceError};
use crate::rules::merge::Stamps;
pub use crate::rules::{DAY_MS, Tags};
use crate::span::Span;
use crate::version::VersionName;
use bucket_config::{DefaultEncryption, Lock, Quota, RulesRevision};
use versioning_exclusions::VersioningExclusions;

/// The bytes of a PUT as they arrive, already decoded from any transfer encoding.
pub trait Source {
    /// The next bytes, never empty; `None` at the end. Yielding more than [`Put::size`] is an
    /// error.
    fn next(&mut self) -> impl Future<Output = std::result::Result<Option<Bytes>, SourceError>>;

    /// Offers to compute the body's SHA-256, which is cheaper together with its MD5. If the source
    /// returns `true`, the caller must pass that digest to [`Self::finish`].
    fn delegate_sha256(&mut self) -> bool {
        false
    }

    /// The ETag of the body, if that is already decided. Its MD5 is then not computed, so the
    /// source must not need it for a check.
    fn etag(&self) -> Option<[u8; 16]> {
        None
    }

    /// Called once after the end: every signature and checksum is verified now, before anything
    /// becomes visible. Returns the checksums to keep with the object.
    /// `sums` are those of all bytes, which the object layer has anyway.
    fn finish(&mut self, sums: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError>;
}

/// The digests that are computed for every body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BodyDigests {
    /// Or the value of [`Source::etag`].
    pub md5: [u8; 16],
    pub crc64: u64,
    /// Only after [`Source::delegate_sha256`].
    pub sha256: Option<[u8; 32]>,
}

impl BodyDigests {
    pub fn of(bytes: &[u8]) -> Self {
        Self { md5: Md5::digest(bytes).into(), crc64: crc64(bytes), sha256: None }
    }

    /// Whether this checksum is always computed.
    pub fn have(algorithm: Algorithm) -> bool {
        matches!(algorithm, Algorithm::Md5 | Algorithm::Crc64Nvme)
    }

    /// The value of a checksum that is always computed.
    pub fn value(&self, algorithm: Algorithm) -> Option<Vec<u8>> {
        match algorithm {
            Algorithm::Md5 => Some(self.md5.to_vec()),
            Algorithm::Crc64Nvme => Some(self.crc64.to_be_bytes().to_vec()),
            Algorithm::Sha256 => self.sha256.map(Vec::from),
            _ => None,
        }
    }
}

/// S3's checksum algorithms. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Algorithm {
    Crc32 = 1,
    Crc32c = 2,
    Crc64Nvme = 3,
    Sha1 = 4,
    Sha256 = 5,
    Md5 = 6,
    Sha512 = 7,
    XxHash64 = 8,
    XxHash3 = 9,
    XxHash128 = 10,
}

impl Algorithm {
    /// In the order in which S3 names them.
    pub const ALL: [Self; 10] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Crc64Nvme,
        Self::Md5,
        Self::Sha1,
        Self::Sha256,
        Self::Sha512,
        Self::XxHash128,
        Self::XxHash3,
        Self::XxHash64,
    ];
    /// The algorithm used when the client specifies no checksum.
    pub const DEFAULT: Self = Self::Crc64Nvme;

    /// As S3 writes it: `CRC32C`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
            Self::Md5 => "MD5",
            Self::Sha512 => "SHA512",
            Self::XxHash64 => "XXHASH64",
            Self::XxHash3 => "XXHASH3",
            Self::XxHash128 => "XXHASH128",
        }
    }
    pub fn length_bytes(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64Nvme | Self::XxHash64 | Self::XxHash3 => 8,
            Self::Md5 | Self::XxHash128 => 16,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }
}

/// A checksum that is kept with an object or a part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checksum {
    pub algorithm: Algorithm,
    /// Big-endian, as S3 shows it in base64.
    pub value: Vec<u8>,
    /// Whether it is the checksum of the parts' checksums (S3's COMPOSITE) or of all bytes.
    pub composite: bool,
}

/// User metadata and content headers: lower-case names without `x-amz-meta-` mangling, that is,
/// exactly the response headers to send, `x-amz-meta-` included.
pub type Metadata = Vec<(String, String)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StorageClass {
    #[default]
    Standard = 0,
    ReducedRedundancy = 1,
}

impl StorageClass {
    /// The class of a record's stored number.
    pub fn from_stored(number: u8) -> Self {
        if number == 1 { Self::ReducedRedundancy } else { Self::Standard }
    }
}

/// A write's precondition on the key's current object.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Condition {
    #[default]
    None,
    /// If-None-Match: * (the key must be absent).
    Absent,
    /// If-Match: * (the key must be there).
    Present,
    /// If-Match: the ETag as text without quotes.
    Matches(String),
    /// If-None-Match: the ETag as text without quotes; an absent key differs from all.
    Differs(String),
    /// The key's record is the very one that this operation wrote: another that describes the same version
    /// may name other payloads.
    Record(OperationId),
}

impl Condition {
    /// Whether a write may follow `head`, the key's live record.
    pub(crate) fn holds(&self, head: Option<&Record>) -> bool {
        match (self, head) {
            (Self::None, _) => true,
            (Self::Absent, head) => head.is_none(),
            (Self::Present, head) => head.is_some(),
            (Self::Matches(etag), Some(record)) => record.etag().to_string() == *etag,
            (Self::Differs(etag), Some(record)) => record.etag().to_string() != *etag,
            (Self::Differs(_), None) => true,
            (Self::Record(operation), Some(record)) => record.operation() == *operation,
            (Self::Matches(_) | Self::Record(_), None) => false,
        }
    }

    pub fn check(&self, head: Option<&Record>) -> Result<()> {
        match (self.holds(head), self, head) {
            (true, _, _) => Ok(()),
            (false, Self::Matches(_) | Self::Present | Self::Record(_), None) => {
                Err(Error::NoSuchKey)
            }
            (false, _, _) => Err(Error::PreconditionFailed),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Put {
    pub bucket: String,
    pub key: Bytes,
    pub size: u64,
    pub class: StorageClass,
    pub metadata: Metadata,
    pub tags: Tags,
    pub condition: Condition,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    pub etag: Etag,
    pub version: VersionId,
    /// `None` where no versions are kept.
    pub name: Option<VersionName>,
    pub checksums: Vec<Checksum>,
    pub size: u64,
    pub modified_ms: u64,
    pub tags: Tags,
    /// Where it is encrypted.
    pub envelope: Option<Envelope>,
    /// The write has shared the commit of another, which replaced it before anyone could read it.
    pub is_replaced: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bucket {
    pub name: String,
    pub created_ms: u64,
    pub incarnation: Incarnation,
    pub versioning: Versioning,
    /// Keys that keep no versions all the same.
    pub exempt: VersioningExclusions,
    /// What it may have, all versions counted.
    pub quota_bytes: Option<u64>,
    pub lock: Option<Lock>,
    /// Of its lifecycle.
    pub rules: Option<RulesRevision>,
    /// Of its replication rules.
    pub replication: Option<RulesRevision>,
    pub encryption: Option<DefaultEncryption>,
    pub training: Option<bucket_config::Training>,
}

impl Bucket {
    pub fn quota(&self) -> Quota {
        Quota { bucket: self.incarnation, bytes_max: self.quota_bytes }
    }

    /// The versioning state that applies to a write of this key.
    pub fn versioning_of(&self, key: &[u8]) -> Versioning {
        match self.versioning {
            Versioning::Enabled if self.exempt.holds(key) => Versioning::Suspended,
            versioning => versioning,
        }
    }
}

/// Whether a bucket keeps versions. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum Versioning {
    /// It never did, and nothing of it shows.
    #[default]
    Unset = 0,
    /// Every version gets an id and is kept.
    Enabled = 1,
    /// New versions are null versions, of which there is one; those with an id are kept.
    Suspended = 2,
}

/// The target of a DELETE.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deletion {
    pub key: Bytes,
    /// Removes this version for good.
    pub version: Option<VersionName>,
    pub condition: Condition,
    /// A retention in governance mode does not keep the version.
    pub may_bypass_governance: bool,
}

impl Deletion {
    /// A deletion of the current version.
    pub fn of(key: Bytes) -> Self {
        Self { key, version: None, condition: Condition::None, may_bypass_governance: false }
    }
}

/// What a DELETE did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Deleted {
    /// The delete marker that was made, or the version that is removed; `None` where no versions are
    /// kept.
    pub version: Option<VersionName>,
    /// The version is a delete marker.
    pub marker: bool,
    /// There was nothing to delete.
    pub was_absent: bool,
}

impl Deleted {
    pub fn absent(version: Option<VersionName>) -> Self {
        Self { version, marker: false, was_absent: true }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectInfo {
    /// Of the record that says this: another may say the same and have other payloads.
    pub operation: OperationId,
    pub size: u64,
    pub etag: Etag,
    pub modified_ms: u64,
    pub class: StorageClass,
    /// `None` where no versions are kept.
    pub version: Option<VersionName>,
    pub metadata: Metadata,
    pub tags: Tags,
    pub checksums: Vec<Checksum>,
    /// The parts that a composite checksum covers. MinIO's copies have them without an ETag of parts.
    pub checksum_parts: u32,
    /// Of MinIO's copy of a multipart object with one part: that part's checksums.
    pub only_part_checksums: Vec<Checksum>,
    pub protection: ObjectLockState,
    /// `None` if no legal hold was ever set.
    pub legal_hold: Option<bool>,
    pub stamps: Stamps,
    /// Where it is encrypted.
    pub envelope: Option<Envelope>,
    /// That has its bytes.
    pub tier: Option<String>,
    pub restore: Option<RestoreStatus>,
    /// The data is read from MinIO's shards, whose hashes do not reveal a stale or misplaced one.
    pub is_unconverted: bool,
}

impl ObjectInfo {
    /// The MD5 of the data, if the ETag is known to be that. Under SSE-KMS it is not if MinIO wrote
    /// the object or its original. A replica's ETag was never checked, and neither was MinIO's data.
    pub fn md5(&self) -> Option<[u8; 16]> {
        let encryption = self.envelope.as_ref().map(Envelope::encryption);
        let is_md5 = matches!(encryption, None | Some(Encryption::Server))
            && self.etag.parts == 0
            && !self.etag.may_be_random()
            && !self.is_unconverted
            && !crate::format::replication_status::is_replica(&self.metadata);
        is_md5.then_some(self.etag.md5)
    }
}

/// The state of a transitioned version's local copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreStatus {
    /// The copy is requested, and will be kept for this many days.
    Ongoing {
        days: u32,
    },
    Restored {
        expiry_ms: u64,
    },
}

/// A part of a multipart object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectPart {
    pub number: u32,
    /// Where it stands in the object.
    pub span: Span,
    /// At most one; kept where every part has one.
    pub checksums: Vec<Checksum>,
}

#[derive(Clone, Debug)]
pub struct List {
    pub bucket: String,
    pub prefix: Bytes,
    pub delimiter: Option<Bytes>,
    /// Exclusive: marker, start-after, or what [`Listing::next`] said.
    pub after: Option<ListFrom>,
    pub limit: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListFrom {
    Key(Bytes),
    /// A common prefix: everything under it is passed over.
    Prefix(Bytes),
}

#[derive(Clone, Debug, Default)]
pub struct Listing {
    pub entries: Vec<Listed>,
    /// Set when the listing is truncated: where the next page begins.
    pub next: Option<ListFrom>,
}

#[derive(Clone, Debug)]
pub enum Listed {
    Object(ListedObject),
    CommonPrefix(Bytes),
}

#[derive(Clone, Debug)]
pub struct ListVersions {
    pub bucket: String,
    pub prefix: Bytes,
    pub delimiter: Option<Bytes>,
    /// Exclusive.
    pub after: Option<VersionsFrom>,
    pub limit: u32,
}

/// The position from which a version listing continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VersionsFrom {
    /// Behind every version of this key.
    Key(Bytes),
    /// Behind this version of this key.
    Version(Bytes, VersionName),
    /// Behind everything under this common prefix.
    Prefix(Bytes),
}

#[derive(Clone, Debug, Default)]
pub struct VersionListing {
    pub entries: Vec<ListedVersion>,
    pub next: Option<VersionsFrom>,
}

#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "most entries are versions, and none is to cost an allocation"
)]
pub enum ListedVersion {
    Version {
        object: ListedObject,
        name: VersionName,
        is_latest: bool,
        /// It is a delete marker.
        is_marker: bool,
    },
    CommonPrefix(Bytes),
}

#[derive(Clone, Debug)]
pub struct ListedObject {
    pub key: Bytes,
    pub size: u64,
    pub etag: Etag,
    pub modified_ms: u64,
    pub class: StorageClass,
    /// That has its bytes.
    pub tier: Option<String>,
    /// The kept checksums' algorithms, for S3's ChecksumAlgorithm.
    pub checksums: Vec<Checksum>,
    /// Its metadata and tags as they rest.
    pub kept: Bytes,
    pub operation: OperationId,
    pub protection: ObjectLockState,
    pub encryption: Option<Box<Encryption>>,
    pub is_lost: bool,
    /// Something is still to be done about it.
    pub is_pending: bool,
}

impl ListedObject {
    /// An entry of five bytes, for tests.
    pub fn new(key: Bytes, etag: Etag) -> Self {
        let (class, checksums) = (StorageClass::Standard, Vec::new());
        Self {
            tier: None,
            key,
            size: 5,
            etag,
            modified_ms: 0,
            class,
            checksums,
            kept: Bytes::new(),
            is_lost: false,
            is_pending: false,
            operation: OperationId(0),
            protection: Default::default(),
            encryption: None,
        }
    }
}

/// A part of a multipart upload as CompleteMultipartUpload names it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartName {
    pub number: u32,
    /// Text without quotes.
    pub etag: String,
    /// Checksums that the completion repeats; compared with the part's where both are there.
    pub checksums: Vec<Checksum>,
}

/// Whether a multipart upload's checksum is that of all bytes or of the parts' checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UploadChecksum {
    pub algorithm: Algorithm,
    pub composite: bool,
}

impl UploadChecksum {
    /// Applies to an upload created without a checksum algorithm.
    pub const DEFAULT: Self = Self { algorithm: Algorithm::DEFAULT, composite: false };
}

/// The attributes of the future object, given when a multipart upload is created.
#[derive(Clone, Debug, Default)]
pub struct NewUpload {
    pub class: StorageClass,
    pub metadata: Metadata,
    pub tags: Tags,
    pub checksum: Option<UploadChecksum>,
    pub protection: ObjectLockState,
    /// For a replica: the id and stamps of its original.
    pub original: Option<(ExternalVersionId, Stamps)>,
}

/// The values that a completion request states for the whole object. A mismatch fails the request.
#[derive(Clone, Debug, Default)]
pub struct CompletionClaims {
    pub checksums: Vec<Checksum>,
    pub size: Option<u64>,
    /// Whether the checksum is composite.
    pub composite: Option<bool>,
    /// Of a replica, and of nothing else: when its original was written.
    pub original_ms: Option<u64>,
    /// For a replica: [`Stamps::order_ns`] of its original.
    pub order_ns: Option<u64>,
    /// For a replica: the ETag of its original.
    pub original_etag: Option<Etag>,
}

#[derive(Clone, Debug)]
pub struct UploadInfo {
    pub key: Bytes,
    pub checksum: Option<UploadChecksum>,
    pub class: StorageClass,
    pub tags: Tags,
    pub protection: ObjectLockState,
    pub envelope: Option<Envelope>,
}

#[derive(Clone, Debug)]
pub struct ListUploads {
    pub bucket: String,
    pub prefix: Bytes,
    pub delimiter: Option<Bytes>,
    pub after: Option<UploadsFrom>,
    pub limit: u32,
}

/// The position from which an upload listing continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UploadsFrom {
    /// Behind every upload to this key.
    Key(Bytes),
    /// Behind the upload to this key that has this id.
    Upload(Bytes, String),
    /// Behind everything under this common prefix.
    Prefix(Bytes),
}

#[derive(Clone, Debug, Default)]
pub struct UploadListing {
    pub entries: Vec<ListedUpload>,
    pub next: Option<UploadsFrom>,
}

#[derive(Clone, Debug)]
pub enum ListedUpload {
    Upload(OpenUpload),
    CommonPrefix(Bytes),
}

#[derive(Clone, Debug)]
pub struct OpenUpload {
    pub key: Bytes,
    pub id: String,
    pub begun_ms: u64,
    pub class: StorageClass,
    pub checksum: Option<UploadChecksum>,
}

#[derive(Clone, Debug)]
pub struct PartListing {
    pub upload: UploadInfo,
    pub parts: Vec<ListedPart>,
    pub is_truncated: bool,
}

#[derive(Clone, Debug)]
pub struct ListedPart {
    pub number: u32,
    pub size: u64,
    pub etag: Etag,
    pub modified_ms: u64,
    pub checksums: Vec<Checksum>,
}

/// A body to send: bytes in order, each verified.
pub trait Body {
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>>>;

    /// Gives back the memory of what was read ahead, while the client takes nothing. Returns whether
    /// the body holds none now.
    fn release(&mut self) -> impl Future<Output = bool> {
        std::future::ready(false)
    }

    /// A callback that makes drives keep the remaining bytes for a while, if needed. For readers
    /// that pause.
    fn keep_alive(&self) -> Option<Box<dyn Fn()>> {
        None
    }
}
