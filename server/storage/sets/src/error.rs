//! Errors of the object layer. The S3 layer maps them to S3 error codes in one place. Messages
//! count erasure sets from 1.

use basalt_engine::record::Transform;
use basalt_engine::units::{SetIndex, VersionId};
use basalt_net::effect::Effect;

use crate::key_service::KeyServiceError;
use crate::version::VersionName;

const RECODE_WHILE_SLOW: &str = "code objects again while a drive is slow or full";

use crate::set_name;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("bucket does not exist")]
    NoSuchBucket,
    /// The bucket is closing: it may be gone in a moment, or open again.
    #[error("bucket is being deleted; try again")]
    BucketClosing,
    #[error("the record of a bucket cannot be decoded; the server's log names the bucket")]
    BucketUnreadable,
    #[error("bucket already exists")]
    BucketExists,
    #[error("bucket is not empty")]
    BucketNotEmpty,
    #[error("key does not exist")]
    NoSuchKey,
    #[error("version does not exist")]
    NoSuchVersion,
    /// The key's current version is a delete marker.
    #[error("key is deleted")]
    Deleted { marker: VersionName },
    /// The version that was asked for is a delete marker, and there is nothing to read.
    #[error("the version is a delete marker")]
    IsMarker { marker: VersionName, modified_ms: u64 },
    #[error("upload does not exist")]
    NoSuchUpload,
    /// A part of a completion is missing or has another ETag.
    #[error("part {number} is missing or its ETag does not match")]
    InvalidPart { number: u32 },
    #[error("parts are not in ascending order")]
    InvalidPartOrder,
    #[error("part {number} has {bytes} bytes, fewer than {bytes_min}")]
    PartTooSmall { number: u32, bytes: u64, bytes_min: u64 },
    /// A completion states another size of the whole object.
    #[error("the request states a size of {stated} bytes, and the parts have {found}")]
    SizeDiffers { stated: u64, found: u64 },
    /// A completion states another type of checksum than the upload was begun with.
    #[error("the checksum type in the request does not match the upload's")]
    ChecksumTypeDiffers { composite: bool },
    /// A completion states a checksum for a part that has none stored, so it cannot be compared.
    #[error("part {number} has no stored {name} to compare with the one in the request")]
    PartWithoutChecksum { number: u32, name: &'static str },
    #[error("a precondition of the request failed")]
    PreconditionFailed,
    /// Another request is changing the same bucket or upload; a retry may succeed.
    #[error("a conflicting operation is in progress; try again")]
    Conflict,
    /// Too few drives answer.
    #[error("erasure {} cannot {action}: no quorum, {short_by} more drive(s) must be online", set_name::of(*set))]
    Unavailable { set: SetIndex, action: &'static str, short_by: u32 },
    #[error("the write would exceed the bucket's quota of {bytes_max} bytes")]
    QuotaExceeded { bytes_max: u64 },
    #[error(
        "the parts of the bucket's unfinished uploads exceed twice its quota of {bytes_max} bytes; \
         complete or abort other uploads, or raise the quota"
    )]
    PartsExceedQuota { bytes_max: u64 },
    #[error("the drives of erasure {} are full", set_name::of(*set))]
    Full { set: SetIndex },
    /// The outcome could not be learned in time: it may or may not have happened. Where the set `is_full`, too
    /// few of its drives had room for the record, and some may have it.
    #[error(
        "the outcome is not known: erasure {} {}",
        set_name::of(*set),
        if *is_full { "has too few drives with free space" } else { "did not answer in time" }
    )]
    Unknown { set: SetIndex, is_full: bool },
    /// Fewer intact shards than the payload needs can be reached.
    #[error("data on erasure {} cannot be read now: {short_by} more intact shard(s) needed", set_name::of(*set))]
    Unreadable { set: SetIndex, short_by: u32 },
    /// The payload is permanently lost, because its drives were replaced.
    #[error(
        "version {version} is lost: too little of its data remains on erasure {}; \
         delete the object, or write it again",
        set_name::of(*set)
    )]
    Lost { set: SetIndex, version: VersionId },
    #[error("the object is stored {transform}, which this release cannot decode")]
    Transformed { transform: Transform },
    #[error(
        "the object's compressed data is corrupt; write the object again from a replica or backup"
    )]
    Decompression,
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error(transparent)]
    Minio(#[from] basalt_minio::Error),
    /// A backup cannot begin or continue.
    #[error("{reason}")]
    Backup { reason: String, is_temporary: bool },
    #[error(
        "this server runs on a backup, and changes nothing outside itself; if it replaces the \
         original, run `basalt admin activate ALIAS`"
    )]
    InactiveCopy,
    /// A reshape is refused, or its plan cannot be decoded.
    #[error("{0}")]
    Reshape(String),
    /// A drive cannot be taken offline or online.
    #[error("{0}")]
    DriveOrder(String),
    /// The takeover from MinIO does not allow the request.
    #[error("{0}")]
    Takeover(String),
    /// A step of the takeover that may succeed if it is repeated.
    #[error("{0}")]
    TakeoverDelayed(String),
    #[error("tier {tier} failed: {reason}")]
    Tier { tier: String, reason: String },
    #[error("the version is protected by {by}")]
    Protected { by: &'static str },
    #[error("a bucket with object lock must have versioning enabled, with no key excluded")]
    LockNeedsVersions,
    #[error("the lifecycle rules of the bucket cannot be read, and have no effect; put them again")]
    RulesUnreadable,
    #[error(
        "a bucket that is replicated must have versioning enabled; enable that, or remove its replication rules"
    )]
    ReplicationNeedsVersions,
    #[error("the replication rules of the bucket cannot be read; put them again")]
    ReplicationUnreadable,
    #[error("tags and metadata take {bytes} bytes together; {bytes_max} are allowed")]
    TagsTooLarge { bytes: usize, bytes_max: usize },
    /// The record extension requested for a version is invalid.
    #[error("{0}")]
    InvalidAnnex(&'static str),
    #[error(
        "{what} is unavailable until every node is online and upgraded; \
         `basalt admin info` shows the state and version of each node"
    )]
    NotUpgraded { what: &'static str },
    #[error("this node has not been able to read {what} since it started; try again")]
    NotLoaded { what: &'static str },
    /// A revocation is stored as a pending restriction, which does not count as acknowledged.
    #[error(
        "the change is in force and stored on the online drives, but they are too few for a write \
         quorum; bring the others online, and Basalt finishes it automatically"
    )]
    RevocationPending,
    /// The body ended early, or a check of it failed; nothing became visible.
    #[error("request body: {0}")]
    Body(#[from] SourceError),
    #[error(
        "the drives or the node have too much work, or the memory for object data is in use; try again"
    )]
    Overloaded,
    /// Other writes took the slot or outbid the ballots, or the set's map kept changing.
    #[error(
        "other changes of the same key or erasure set kept interrupting the request; try again"
    )]
    Busy,
    /// The key's partition went to another set meanwhile; nothing was done.
    #[error("the key is moving to another set; try again")]
    Moved,
}

impl From<KeyServiceError> for Error {
    fn from(error: KeyServiceError) -> Self {
        Self::Encryption(EncryptionError::Service(error))
    }
}

impl Error {
    /// The request depends on a date that may not have passed.
    pub const UNCONFIRMED_TIME: Self =
        Self::NotLoaded { what: "the time from a majority of the nodes" };

    /// Whether the cause lies in what MinIO stored, so that a retry alone does not help.
    pub fn is_of_minio_data(&self) -> bool {
        matches!(self, Self::Minio(error) if !error.is_transient())
    }

    /// Whether a write failed because too few drives could take it.
    pub fn lacks_write_quorum(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Unknown { .. } | Self::Full { .. })
    }

    /// A version cannot be coded on all drives of the set, because so many are slow or full.
    pub(crate) fn slow_or_full(set: SetIndex, drives: usize) -> Self {
        Self::Unavailable { set, action: RECODE_WHILE_SLOW, short_by: drives as u32 }
    }

    pub fn is_slow_or_full(&self) -> bool {
        matches!(self, Self::Unavailable { action: RECODE_WHILE_SLOW, .. })
    }

    pub fn unknown(set: SetIndex) -> Self {
        Self::Unknown { set, is_full: false }
    }

    /// Whether the write that ended with this error may have taken effect.
    pub fn effect(&self) -> Effect {
        if matches!(self, Self::Unknown { .. }) { Effect::Unknown } else { Effect::NotDone }
    }

    /// The error of a request that has changed something in an earlier step. An outage is then no
    /// proof that nothing was done.
    #[must_use]
    pub fn after_change(self) -> Self {
        match self {
            Self::Unavailable { set, .. } | Self::Unreadable { set, .. } | Self::Full { set } => {
                self.reported(Effect::Unknown, set)
            }
            Self::Overloaded | Self::Conflict => self.reported(Effect::Unknown, SetIndex(0)),
            refusal => refusal,
        }
    }

    /// The error that a write on `set` reports, if this one has stopped it with that `effect`.
    #[must_use]
    pub fn reported(self, effect: Effect, set: SetIndex) -> Self {
        match (effect, self) {
            (Effect::NotDone, error) | (_, error @ Self::Unknown { .. }) => error,
            (_, Self::Full { set }) => Self::Unknown { set, is_full: true },
            (_, Self::Unavailable { set, .. }) => Self::unknown(set),
            (_, error) => {
                tracing::debug!(set = set.0, %error, "the outcome of a write is unknown");
                Self::unknown(set)
            }
        }
    }
}

/// An error in a request body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    #[error("the connection ended before the body did")]
    Incomplete,
    #[error("the body is longer than announced")]
    TooLong,
    #[error("the body is shorter than announced")]
    TooShort,
    /// A body of unknown size has exceeded the limit.
    #[error("the body exceeds the limit of {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    /// Content-MD5 or an x-amz-checksum does not match.
    #[error("the {name} of the body does not match")]
    BadDigest { name: &'static str, stated: Vec<u8>, found: Vec<u8> },
    /// The payload hash of the signature does not match.
    #[error("the signed payload hash does not match")]
    PayloadHashMismatch { signed: [u8; 32], found: [u8; 32] },
    /// The signature of a chunk or of the trailer does not match.
    #[error("a chunk's signature does not match")]
    ChunkSignatureMismatch,
    #[error("the chunked encoding is malformed: {0}")]
    Malformed(&'static str),
    /// An announced trailer is missing.
    #[error("trailer {0} is missing")]
    Trailer(&'static str),
    #[error("the value of trailer {0} is malformed")]
    TrailerValue(&'static str),
    #[error("the trailers are malformed: {0}")]
    Trailers(&'static str),
    #[error("the tarball cannot be unpacked: {0}")]
    Tarball(&'static str),
    #[error("the body did not arrive in time")]
    TimedOut,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    #[error(
        "the server has no master key; start all nodes with the same MINIO_KMS_SECRET_KEY, or with a key service"
    )]
    NoMasterKey,
    #[error(transparent)]
    Service(KeyServiceError),
    #[error(
        "the key is protected by {service}, which this node does not use; restart the node with its MINIO_KMS_{}_ variables",
        service.to_uppercase()
    )]
    NeedsService { service: String },
    #[error(
        "SSE-S3 objects are under the key '{stored}', but the default key is '{default}'; correct the name, or set BASALT_KMS_KEY_NAME_OLD={stored} to move them, or to replace that key if it is lost"
    )]
    OtherDefaultKey { stored: String, default: String },
    #[error("there is no master key '{named}'; the server's master key is '{present}'")]
    OtherMasterKey { named: String, present: String },
    #[error(
        "the key-encryption key is wrapped with another master key; restart this node with that \
         master key in MINIO_KMS_SECRET_KEY, or in BASALT_KMS_SECRET_KEY_OLD to rotate it. If that \
         key is lost, BASALT_KMS_SECRET_KEY_OLD=lost lets new objects use the current one"
    )]
    WrappedOtherwise,
    #[error(
        "{count} master keys or default keys are lost, and no further one can be replaced; restore one of them, or use SSE-KMS with a key service"
    )]
    TooManyLostKeys { count: usize },
    #[error("the object is encrypted with SSE-C; the request must provide its key")]
    KeyLacks,
    #[error("the SSE-C key in the request does not match the object's key")]
    WrongKey,
    #[error("the request's encryption parameters do not apply to this object")]
    InVain,
    #[error(
        "the bucket blocks SSE-C writes; use another encryption, or change its BlockedEncryptionTypes"
    )]
    Blocked,
    /// All checksums hold, so no drive did that by accident.
    #[error("the encrypted object failed authentication: it was altered on the drives")]
    Altered,
}
