//! Maps each operation to the permissions that it requires on buckets and objects. The match is
//! exhaustive, so an operation without an entry does not compile.

use basalt_iam::policy::{Action, Resource};
use http::HeaderMap;

use crate::error::{Code, S3Error};
use crate::protocol::configuration::Configuration;
use crate::protocol::copy_source::CopySourceObject;
use crate::protocol::extensions::{FORCE, is_forced};
use crate::protocol::headers::HeaderLookup;
use crate::protocol::lock::{HOLD, MODE};
use crate::protocol::operation::{Operation, UnsupportedConfiguration};
use crate::protocol::replication::{self, REPLICA, STATUS, is_replication, names_version};
use crate::protocol::request::Request;
use crate::protocol::tagging;

/// One action on one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredPermission {
    pub(super) action: Action,
    bucket: Option<String>,
    key: Option<String>,
    pub(super) version: Option<String>,
    /// What it is needed as a part of.
    pub(super) whole: Option<Action>,
}

/// The permissions of an operation, unless they depend on its body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequiredPermissions {
    /// From the head of the request.
    Known(Vec<RequiredPermission>),
    /// Only with the content of its body, or of the store.
    OfContent,
}

impl RequiredPermission {
    pub(crate) fn of_service(action: Action) -> Self {
        Self { action, bucket: None, key: None, version: None, whole: None }
    }

    pub(crate) fn of_bucket(action: Action, bucket: &str) -> Self {
        Self { bucket: Some(bucket.to_owned()), ..Self::of_service(action) }
    }

    pub(crate) fn of_object(action: Action, bucket: &str, key: &[u8]) -> Self {
        // Keys were validated as UTF-8 before authorization.
        let key = Some(String::from_utf8_lossy(key).into_owned());
        Self { key, ..Self::of_bucket(action, bucket) }
    }

    /// The permission for an object version. `of_version` is the action required when the request
    /// names a version.
    pub(crate) fn of_version(
        [plain, of_version]: [Action; 2],
        bucket: &str,
        key: &[u8],
        version: Option<&str>,
    ) -> Self {
        let action = if version.is_some() { of_version } else { plain };
        Self { version: version.map(str::to_owned), ..Self::of_object(action, bucket, key) }
    }

    fn of_tags_written(bucket: &str, key: &[u8]) -> Self {
        Self {
            whole: Some(Action::PutObject),
            ..Self::of_object(Action::PutObjectTagging, bucket, key)
        }
    }

    pub(super) fn with_action(&self, action: Action) -> Self {
        Self { action, ..self.clone() }
    }

    pub(super) fn bucket(&self) -> Option<&str> {
        self.bucket.as_deref()
    }

    /// The bucket and key, if the resource is an object.
    pub(super) fn object(&self) -> Option<(&str, &str)> {
        Some((self.bucket.as_deref()?, self.key.as_deref()?))
    }

    pub(super) fn resource(&self) -> Resource<'_> {
        match (&self.bucket, &self.key) {
            (None, _) => Resource::Service,
            (Some(bucket), None) => Resource::Bucket(bucket),
            (Some(bucket), Some(key)) => Resource::Object(bucket, key),
        }
    }
}

pub(crate) const GET: [Action; 2] = [Action::GetObject, Action::GetObjectVersion];
pub(crate) const DELETE: [Action; 2] = [Action::DeleteObject, Action::DeleteObjectVersion];
pub(crate) const PUT_TAGS: [Action; 2] =
    [Action::PutObjectTagging, Action::PutObjectVersionTagging];
pub(crate) const GET_TAGS: [Action; 2] =
    [Action::GetObjectTagging, Action::GetObjectVersionTagging];
pub(super) const DELETE_TAGS: [Action; 2] =
    [Action::DeleteObjectTagging, Action::DeleteObjectVersionTagging];
const GET_ACL: [Action; 2] = [Action::GetObjectAcl, Action::GetObjectVersionAcl];
const PUT_ACL: [Action; 2] = [Action::PutObjectAcl, Action::PutObjectVersionAcl];
const GET_ATTRIBUTES: [Action; 2] =
    [Action::GetObjectAttributes, Action::GetObjectVersionAttributes];

impl RequiredPermissions {
    pub(crate) fn of(request: &Request) -> Result<Self, S3Error> {
        use Operation as O;
        let bucket = |action| Ok(vec![RequiredPermission::of_bucket(action, request.bucket())]);
        let object = |action| {
            Ok(vec![RequiredPermission::of_object(action, request.bucket(), request.key())])
        };
        let version = |actions| {
            let version = request.parameter("versionId");
            RequiredPermission::of_version(actions, request.bucket(), request.key(), version)
        };
        let replicating = of_replication(request)?;
        let needs: Result<Vec<RequiredPermission>, S3Error> = match request.operation {
            O::ListBuckets
            | O::CreateBucket
            | O::DeleteObjects
            | O::PutObjectTags
            | O::PutRetention
            | O::PutLegalHold
            | O::PutTarball => {
                return Ok(Self::OfContent);
            }
            O::HeadBucket | O::ListObjects | O::ListObjectsV2 => bucket(Action::ListBucket),
            O::ListObjectVersions => bucket(Action::ListBucketVersions),
            O::DeleteBucket => {
                let delete = RequiredPermission::of_bucket(Action::DeleteBucket, request.bucket());
                Ok([delete].into_iter().chain(forcing(request)?).collect())
            }
            O::GetBucketLocation => bucket(Action::GetBucketLocation),
            O::GetObject | O::HeadObject => Ok(vec![version(GET)]),
            O::GetObjectAttributes => Ok(vec![version(GET), version(GET_ATTRIBUTES)]),
            O::PutObject | O::CreateUpload => Ok(writing(request, has_tags(request))),
            O::PutPart | O::CompleteUpload => Ok(writing(request, false)),
            O::CopyObject => copying(request),
            O::CopyPart => {
                Ok([writing(request, false), vec![read(request.origin(), GET)]].concat())
            }
            O::DeleteObject if replication::is_marker(request) => object(Action::DeleteObject),
            O::DeleteObject => {
                let needs = [version(DELETE)].into_iter().chain(comparing(request));
                Ok(needs.chain(forcing(request)?).collect())
            }
            O::AbortUpload => object(Action::AbortMultipartUpload),
            O::ListUploads => bucket(Action::ListBucketMultipartUploads),
            O::ListParts => object(Action::ListMultipartUploadParts),
            O::RestoreObject => Ok(vec![version([Action::RestoreObject; 2])]),
            O::GetObjectTags => Ok(vec![version(GET_TAGS)]),
            O::DeleteObjectTags => Ok(vec![version(DELETE_TAGS)]),
            O::GetBucketTags => bucket(Action::GetBucketTagging),
            O::PutBucketTags | O::DeleteBucketTags => bucket(Action::PutBucketTagging),
            O::GetBucketVersioning => bucket(Action::GetBucketVersioning),
            O::PutBucketVersioning => bucket(Action::PutBucketVersioning),
            O::GetLifecycle => bucket(Action::GetLifecycleConfiguration),
            O::PutLifecycle | O::DeleteLifecycle => bucket(Action::PutLifecycleConfiguration),
            O::GetReplication => bucket(Action::GetReplicationConfiguration),
            O::PutReplication | O::DeleteReplication => bucket(Action::PutReplicationConfiguration),
            O::StartResync | O::GetResync => bucket(Action::ResetBucketReplicationState),
            O::GetEncryption => bucket(Action::GetEncryptionConfiguration),
            O::PutEncryption | O::DeleteEncryption => bucket(Action::PutEncryptionConfiguration),
            O::GetLock => bucket(Action::GetBucketObjectLockConfiguration),
            O::PutLock => bucket(Action::PutBucketObjectLockConfiguration),
            O::GetRetention => Ok(vec![version([Action::GetObjectRetention; 2])]),
            O::GetLegalHold => Ok(vec![version([Action::GetObjectLegalHold; 2])]),
            O::GetBucketPolicy => bucket(Action::GetBucketPolicy),
            O::PutBucketPolicy => bucket(Action::PutBucketPolicy),
            O::DeleteBucketPolicy => bucket(Action::DeleteBucketPolicy),
            O::GetBucketPolicyStatus => bucket(Action::GetBucketPolicyStatus),
            O::GetConfiguration(which) => bucket(getting(which)),
            O::PutConfiguration(which) | O::DeleteConfiguration(which) => bucket(changing(which)),
            O::PutAcl if request.target.key.is_some() => Ok(vec![version(PUT_ACL)]),
            O::PutAcl => bucket(Action::PutBucketAcl),
            O::Listen if request.target.bucket.is_some() => {
                bucket(Action::ListenBucketNotification)
            }
            O::Listen => Ok(vec![RequiredPermission::of_service(Action::ListenNotification)]),
            O::GetNotification => bucket(Action::GetBucketNotification),
            O::PutNotification => bucket(Action::PutBucketNotification),
            O::Unset(UnsupportedConfiguration::Acl) if request.target.key.is_some() => {
                Ok(vec![version(GET_ACL)])
            }
            O::Unset(unset) => bucket(reading(unset)),
            O::DeleteUnset(unset) => bucket(removing(unset)),
        };
        let mut needs = needs?;
        if replicating.is_some() && has_tags(request) {
            let tags = RequiredPermission::of_object(
                Action::ReplicateTags,
                request.bucket(),
                request.key(),
            );
            needs.push(RequiredPermission { whole: Some(Action::ReplicateObject), ..tags });
        }
        needs.extend(replicating);
        Ok(Self::Known(needs))
    }
}

fn writing(request: &Request, with_tags: bool) -> Vec<RequiredPermission> {
    let mut needs = write_permissions(request.bucket(), request.key(), with_tags, &request.headers);
    needs.extend(comparing(request));
    needs
}

/// Comparing an object's ETag counts as reading the object.
fn comparing(request: &Request) -> Option<RequiredPermission> {
    let is_etag = |value: &http::HeaderValue| value.as_bytes().trim_ascii() != b"*";
    let compares = request.headers.contains_key(http::header::IF_MATCH)
        || request.headers.get_all(http::header::IF_NONE_MATCH).iter().any(is_etag);
    compares
        .then(|| RequiredPermission::of_object(Action::GetObject, request.bucket(), request.key()))
}

/// Each object that is removed is decided as well ([`super::effect`]).
fn forcing(request: &Request) -> Result<Option<RequiredPermission>, S3Error> {
    let need = || RequiredPermission::of_bucket(Action::ForceDeleteBucket, request.bucket());
    Ok(is_forced(&request.headers)?.then(need))
}

fn has_tags(request: &Request) -> bool {
    request.headers.has("x-amz-tagging")
}

fn copying(request: &Request) -> Result<Vec<RequiredPermission>, S3Error> {
    let replaces_tags = tagging::are_replaced(&request.headers)?;
    let mut needs = writing(request, replaces_tags && has_tags(request));
    needs.push(read(request.origin(), GET));
    Ok(needs)
}

/// The permission required on a copy's source if it has tags that are copied.
pub(crate) fn of_copied_tags(request: &Request) -> RequiredPermission {
    let whole = Some(read(request.origin(), GET).action);
    RequiredPermission { whole, ..read(request.origin(), GET_TAGS) }
}

fn read(origin: &CopySourceObject, actions: [Action; 2]) -> RequiredPermission {
    RequiredPermission::of_version(
        actions,
        origin.bucket(),
        origin.key(),
        origin.version().as_deref(),
    )
}

/// The permissions required by every kind of object write.
pub(super) fn write_permissions(
    bucket: &str,
    key: &[u8],
    with_tags: bool,
    headers: &HeaderMap,
) -> Vec<RequiredPermission> {
    let mut needs = vec![RequiredPermission::of_object(Action::PutObject, bucket, key)];
    if with_tags {
        needs.push(RequiredPermission::of_tags_written(bucket, key));
    }
    for (header, action) in [(MODE, Action::PutObjectRetention), (HOLD, Action::PutObjectLegalHold)]
    {
        if headers.contains_key(header) {
            needs.push(RequiredPermission::of_object(action, bucket, key));
        }
    }
    needs
}

fn getting(which: Configuration) -> Action {
    match which {
        Configuration::Cors => Action::GetBucketCORS,
        Configuration::Ownership => Action::GetBucketOwnershipControls,
        Configuration::PublicAccess => Action::GetBucketPublicAccessBlock,
    }
}

/// Removing needs what changing needs, as in S3.
fn changing(which: Configuration) -> Action {
    match which {
        Configuration::Cors => Action::PutBucketCORS,
        Configuration::Ownership => Action::PutBucketOwnershipControls,
        Configuration::PublicAccess => Action::PutBucketPublicAccessBlock,
    }
}

fn reading(unset: UnsupportedConfiguration) -> Action {
    match unset {
        UnsupportedConfiguration::Accelerate => Action::GetAccelerateConfiguration,
        UnsupportedConfiguration::Analytics => Action::GetAnalyticsConfiguration,
        UnsupportedConfiguration::IntelligentTiering => Action::GetIntelligentTieringConfiguration,
        UnsupportedConfiguration::Inventory => Action::GetInventoryConfiguration,
        UnsupportedConfiguration::Metrics => Action::GetMetricsConfiguration,
        UnsupportedConfiguration::Acl => Action::GetBucketAcl,
        UnsupportedConfiguration::Logging => Action::GetBucketLogging,
        UnsupportedConfiguration::RequestPayment => Action::GetBucketRequestPayment,
        UnsupportedConfiguration::Website => Action::GetBucketWebsite,
    }
}

fn removing(unset: UnsupportedConfiguration) -> Action {
    match unset {
        UnsupportedConfiguration::Accelerate => Action::PutAccelerateConfiguration,
        UnsupportedConfiguration::Analytics => Action::PutAnalyticsConfiguration,
        UnsupportedConfiguration::IntelligentTiering => Action::PutIntelligentTieringConfiguration,
        UnsupportedConfiguration::Inventory => Action::PutInventoryConfiguration,
        UnsupportedConfiguration::Metrics => Action::PutMetricsConfiguration,
        UnsupportedConfiguration::Acl => Action::PutBucketAcl,
        UnsupportedConfiguration::Logging => Action::PutBucketLogging,
        UnsupportedConfiguration::RequestPayment => Action::PutBucketRequestPayment,
        UnsupportedConfiguration::Website => Action::DeleteBucketWebsite,
    }
}

/// The additional permission that a replication request requires. Fails if the request is not valid
/// as replication.
pub(crate) fn of_replication(request: &Request) -> Result<Option<RequiredPermission>, S3Error> {
    if !is_replication(&request.headers) {
        return Ok(None);
    }
    let action = match request.operation {
        Operation::DeleteObject => Action::ReplicateDelete,
        Operation::PutPart | Operation::CompleteUpload => Action::ReplicateObject,
        operation if names_version(operation) => Action::ReplicateObject,
        other => {
            return Err(S3Error::not_implemented(&format!(
                "{} as a replication request",
                other.name()
            )));
        }
    };
    // A signature has to cover this header, and need not cover those of MinIO.
    let is_whole =
        request.header(STATUS) == Some(REPLICA) && request.parameter("versionId").is_some();
    if names_version(request.operation) && !is_whole {
        let text = format!("A replication request needs a versionId and {STATUS}: {REPLICA}.");
        return Err(S3Error::new(Code::InvalidRequest, text));
    }
    if ["if-match", "if-none-match", FORCE].iter().any(|name| request.headers.contains_key(*name)) {
        return Err(S3Error::not_implemented("A conditional or forced replication request"));
    }
    Ok(Some(RequiredPermission::of_object(action, request.bucket(), request.key())))
}
