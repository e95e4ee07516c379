//! Identifies the S3 operation of a request. Unlisted operations are reported as not implemented. A
//! parameter or header that would change an operation's meaning is never ignored.

mod unsupported;

use http::{HeaderMap, Method};

use super::configuration::Configuration;
use super::target::{Query, Target};
use super::{extensions, replication};
use crate::error::{Code, S3Error};
use crate::protocol::headers::HeaderLookup;
use unsupported::{
    check_part, check_spelling, check_version, refuse_unknown_subresource, refuse_zip_extract,
};

pub(crate) use unsupported::refuse_headers;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    ListBuckets,
    CreateBucket,
    HeadBucket,
    DeleteBucket,
    GetBucketLocation,
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
    DeleteObjects,
    GetObject,
    HeadObject,
    GetObjectAttributes,
    PutObject,
    /// A tarball, of which each file becomes an object.
    PutTarball,
    CopyObject,
    DeleteObject,
    CreateUpload,
    PutPart,
    CopyPart,
    CompleteUpload,
    AbortUpload,
    ListUploads,
    ListParts,
    GetObjectTags,
    PutObjectTags,
    DeleteObjectTags,
    GetBucketTags,
    PutBucketTags,
    DeleteBucketTags,
    GetBucketVersioning,
    PutBucketVersioning,
    GetLifecycle,
    PutLifecycle,
    DeleteLifecycle,
    /// Its rules, or its metrics.
    GetReplication,
    PutReplication,
    DeleteReplication,
    StartResync,
    GetResync,
    GetEncryption,
    PutEncryption,
    DeleteEncryption,
    GetLock,
    PutLock,
    GetRetention,
    PutRetention,
    GetLegalHold,
    PutLegalHold,
    RestoreObject,
    GetBucketPolicy,
    PutBucketPolicy,
    DeleteBucketPolicy,
    GetBucketPolicyStatus,
    GetConfiguration(Configuration),
    PutConfiguration(Configuration),
    DeleteConfiguration(Configuration),
    /// The only ACL is the private one: setting that changes nothing.
    PutAcl,
    GetNotification,
    PutNotification,
    /// For the events of a bucket, or of all.
    Listen,
    /// A question whose answer is always that nothing is set.
    Unset(UnsupportedConfiguration),
    /// The removal of what is never set.
    DeleteUnset(UnsupportedConfiguration),
}

/// Configuration that clients routinely query and that is never set here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsupportedConfiguration {
    Accelerate,
    Acl,
    Analytics,
    IntelligentTiering,
    Inventory,
    Logging,
    Metrics,
    RequestPayment,
    Website,
}

impl UnsupportedConfiguration {
    fn name(self) -> &'static str {
        match self {
            Self::Accelerate => "GetBucketAccelerate",
            Self::Acl => "GetACL",
            Self::Analytics => "GetBucketAnalytics",
            Self::IntelligentTiering => "GetBucketIntelligentTiering",
            Self::Inventory => "GetBucketInventory",
            Self::Logging => "GetBucketLogging",
            Self::Metrics => "GetBucketMetrics",
            Self::RequestPayment => "GetBucketRequestPayment",
            Self::Website => "GetBucketWebsite",
        }
    }
}

/// Subresources: parameters that make a request ask for something else.
const SUBRESOURCES: [&str; 39] = [
    "accelerate",
    "acl",
    "analytics",
    "append",
    "attributes",
    "cors",
    "delete",
    "encryption",
    "events",
    "intelligent-tiering",
    "inventory",
    "legal-hold",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "replication",
    "replication-metrics",
    "replication-reset",
    "replication-reset-status",
    "requestPayment",
    "restore",
    "retention",
    "select",
    "session",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versioning",
    "versions",
    "website",
    "metadataTable",
];

/// Makes a PUT a copy.
const COPY_SOURCE: &str = "x-amz-copy-source";

/// The API name of a POST upload.
pub const FORM: &str = "PostPolicyBucket";

impl Operation {
    /// MinIO's name for it, which operators know.
    pub fn name(self) -> &'static str {
        match self {
            Self::ListBuckets => "ListBuckets",
            Self::CreateBucket => "PutBucket",
            Self::HeadBucket => "HeadBucket",
            Self::DeleteBucket => "DeleteBucket",
            Self::GetBucketLocation => "GetBucketLocation",
            Self::ListObjects => "ListObjectsV1",
            Self::ListObjectsV2 => "ListObjectsV2",
            Self::ListObjectVersions => "ListObjectVersions",
            Self::DeleteObjects => "DeleteMultipleObjects",
            Self::GetObject => "GetObject",
            Self::HeadObject => "HeadObject",
            Self::GetObjectAttributes => "GetObjectAttributes",
            Self::PutObject => "PutObject",
            Self::PutTarball => "PutObjectExtract",
            Self::CopyObject => "CopyObject",
            Self::DeleteObject => "DeleteObject",
            Self::CreateUpload => "NewMultipartUpload",
            Self::PutPart => "PutObjectPart",
            Self::CopyPart => "CopyObjectPart",
            Self::CompleteUpload => "CompleteMultipartUpload",
            Self::AbortUpload => "AbortMultipartUpload",
            Self::ListUploads => "ListMultipartUploads",
            Self::ListParts => "ListObjectParts",
            Self::GetObjectTags => "GetObjectTagging",
            Self::PutObjectTags => "PutObjectTagging",
            Self::DeleteObjectTags => "DeleteObjectTagging",
            Self::GetBucketTags => "GetBucketTagging",
            Self::PutBucketTags => "PutBucketTagging",
            Self::DeleteBucketTags => "DeleteBucketTagging",
            Self::GetBucketVersioning => "GetBucketVersioning",
            Self::PutBucketVersioning => "PutBucketVersioning",
            Self::GetLifecycle => "GetBucketLifecycle",
            Self::PutLifecycle => "PutBucketLifecycle",
            Self::DeleteLifecycle => "DeleteBucketLifecycle",
            Self::GetReplication => "GetBucketReplicationConfig",
            Self::PutReplication => "PutBucketReplicationConfig",
            Self::DeleteReplication => "DeleteBucketReplicationConfig",
            Self::StartResync => "ResetBucketReplicationStart",
            Self::GetResync => "ResetBucketReplicationStatus",
            Self::GetEncryption => "GetBucketEncryption",
            Self::PutEncryption => "PutBucketEncryption",
            Self::DeleteEncryption => "DeleteBucketEncryption",
            Self::GetLock => "GetBucketObjectLockConfiguration",
            Self::PutLock => "PutBucketObjectLockConfiguration",
            Self::GetRetention => "GetObjectRetention",
            Self::PutRetention => "PutObjectRetention",
            Self::GetLegalHold => "GetObjectLegalHold",
            Self::PutLegalHold => "PutObjectLegalHold",
            Self::RestoreObject => "PostRestoreObject",
            Self::GetBucketPolicy => "GetBucketPolicy",
            Self::PutBucketPolicy => "PutBucketPolicy",
            Self::DeleteBucketPolicy => "DeleteBucketPolicy",
            Self::GetBucketPolicyStatus => "GetBucketPolicyStatus",
            Self::GetConfiguration(Configuration::Cors) => "GetBucketCors",
            Self::PutConfiguration(Configuration::Cors) => "PutBucketCors",
            Self::DeleteConfiguration(Configuration::Cors) => "DeleteBucketCors",
            Self::GetConfiguration(Configuration::Ownership) => "GetBucketOwnershipControls",
            Self::PutConfiguration(Configuration::Ownership) => "PutBucketOwnershipControls",
            Self::DeleteConfiguration(Configuration::Ownership) => "DeleteBucketOwnershipControls",
            Self::GetConfiguration(Configuration::PublicAccess) => "GetPublicAccessBlock",
            Self::PutConfiguration(Configuration::PublicAccess) => "PutPublicAccessBlock",
            Self::DeleteConfiguration(Configuration::PublicAccess) => "DeletePublicAccessBlock",
            Self::PutAcl => "PutACL",
            Self::Listen => "ListenNotification",
            Self::GetNotification => "GetBucketNotification",
            Self::PutNotification => "PutBucketNotification",
            Self::Unset(unset) => unset.name(),
            Self::DeleteUnset(_) => "DeleteBucketConfiguration",
        }
    }

    pub fn of(method: &Method, target: &Target, headers: &HeaderMap) -> Result<Self, S3Error> {
        let subresource = subresource(&target.query)?;
        refuse_unknown_subresource(method, target, subresource)?;
        let is_replication = replication::is_replication(headers);
        match is_replication {
            true => refuse_headers(&replication::other_headers(headers))?,
            false => refuse_headers(headers)?,
        }
        refuse_zip_extract(method, target, headers)?;
        let operation = match (&target.bucket, &target.key) {
            (None, _) => of_service(method, subresource),
            (Some(_), None) => {
                let operation = of_bucket(method, subresource, &target.query);
                if operation == Some(Self::DeleteBucket) {
                    check_version(Self::DeleteBucket, &target.query)?;
                }
                operation
            }
            (Some(_), Some(_)) => {
                let copies = headers.has(COPY_SOURCE);
                let operation = match of_object(method, subresource, &target.query, copies) {
                    Some(Self::PutObject) if extensions::is_extract_request(headers) => {
                        Some(Self::PutTarball)
                    }
                    operation => operation,
                };
                if let Some(operation) = operation {
                    if !(is_replication && replication::names_version(operation)) {
                        check_version(operation, &target.query)?;
                    }
                    check_spelling(method, &target.query)?;
                    check_part(operation, &target.query)?;
                }
                operation
            }
        };
        operation.ok_or_else(|| match subresource {
            Some("uploads") if method == Method::GET && target.key.is_some() => {
                let text = "Key is not expected for the GET method ?uploads subresource";
                S3Error::new(Code::InvalidRequest, text)
            }
            Some("versions") if target.key.is_some() => {
                let text = "There is no such thing as the ?versions sub-resource for a key";
                S3Error::new(Code::InvalidRequest, text)
            }
            Some(name) => S3Error::not_implemented(&format!("{method} of '{name}'")),
            None => {
                let text = format!("The method {method} is not allowed here.");
                S3Error::new(Code::MethodNotAllowed, text)
            }
        })
    }
}

/// Whether a parameter chooses another operation than the method alone does.
pub(crate) fn is_subresource(parameter: &str) -> bool {
    SUBRESOURCES.contains(&parameter)
}

/// The one subresource that a request names.
fn subresource(query: &Query) -> Result<Option<&str>, S3Error> {
    let mut names =
        query.iter().map(|one| one.name.as_str()).filter(|name| SUBRESOURCES.contains(name));
    let first = names.next();
    match (first, names.find(|name| (first, *name) != (Some("events"), "events"))) {
        (first, None) => Ok(first),
        (_, Some(second)) => {
            let text = "The request names more than one subresource.";
            Err(S3Error::argument("ResourceType", second, text))
        }
    }
}

fn of_service(method: &Method, subresource: Option<&str>) -> Option<Operation> {
    match (method, subresource) {
        (&Method::GET, None) => Some(Operation::ListBuckets),
        (&Method::GET, Some("events")) => Some(Operation::Listen),
        _ => None,
    }
}

fn of_bucket(method: &Method, subresource: Option<&str>, query: &Query) -> Option<Operation> {
    match (method, subresource) {
        (&Method::PUT, None) => Some(Operation::CreateBucket),
        (&Method::HEAD, None) => Some(Operation::HeadBucket),
        (&Method::DELETE, None) => Some(Operation::DeleteBucket),
        (&Method::POST, Some("delete")) => Some(Operation::DeleteObjects),
        (&Method::GET, None) => match query.get("list-type") {
            None => Some(Operation::ListObjects),
            Some("2") => Some(Operation::ListObjectsV2),
            Some(_) => None,
        },
        (&Method::GET, Some("location")) => Some(Operation::GetBucketLocation),
        (&Method::GET, Some("versions")) => Some(Operation::ListObjectVersions),
        (&Method::GET, Some("uploads")) => Some(Operation::ListUploads),
        (&Method::GET, Some("tagging")) => Some(Operation::GetBucketTags),
        (&Method::PUT, Some("tagging")) => Some(Operation::PutBucketTags),
        (&Method::DELETE, Some("tagging")) => Some(Operation::DeleteBucketTags),
        (&Method::GET, Some("versioning")) => Some(Operation::GetBucketVersioning),
        (&Method::PUT, Some("versioning")) => Some(Operation::PutBucketVersioning),
        (&Method::GET, Some("lifecycle")) => Some(Operation::GetLifecycle),
        (&Method::PUT, Some("lifecycle")) => Some(Operation::PutLifecycle),
        (&Method::DELETE, Some("lifecycle")) => Some(Operation::DeleteLifecycle),
        (&Method::GET, Some("replication" | "replication-metrics")) => {
            Some(Operation::GetReplication)
        }
        (&Method::PUT, Some("replication")) => Some(Operation::PutReplication),
        (&Method::DELETE, Some("replication")) => Some(Operation::DeleteReplication),
        (&Method::PUT, Some("replication-reset")) => Some(Operation::StartResync),
        (&Method::GET, Some("replication-reset-status")) => Some(Operation::GetResync),
        (&Method::GET, Some("encryption")) => Some(Operation::GetEncryption),
        (&Method::PUT, Some("encryption")) => Some(Operation::PutEncryption),
        (&Method::DELETE, Some("encryption")) => Some(Operation::DeleteEncryption),
        (&Method::GET, Some("object-lock")) => Some(Operation::GetLock),
        (&Method::PUT, Some("object-lock")) => Some(Operation::PutLock),
        (&Method::GET, Some("policy")) => Some(Operation::GetBucketPolicy),
        (&Method::PUT, Some("policy")) => Some(Operation::PutBucketPolicy),
        (&Method::DELETE, Some("policy")) => Some(Operation::DeleteBucketPolicy),
        (&Method::GET, Some("policyStatus")) => Some(Operation::GetBucketPolicyStatus),
        (&Method::PUT, Some("acl")) => Some(Operation::PutAcl),
        (&Method::PUT, Some("notification")) => Some(Operation::PutNotification),
        (&Method::GET, Some("notification")) => Some(Operation::GetNotification),
        (&Method::GET, Some("events")) => Some(Operation::Listen),
        (&Method::GET, Some(name)) => configuration(name)
            .map(Operation::GetConfiguration)
            .or_else(|| unset(name).map(Operation::Unset)),
        (&Method::PUT, Some(name)) => configuration(name).map(Operation::PutConfiguration),
        (&Method::DELETE, Some(name)) if configuration(name).is_some() => {
            configuration(name).map(Operation::DeleteConfiguration)
        }
        (&Method::DELETE, Some(name)) if can_be_removed(name) => {
            unset(name).map(Operation::DeleteUnset)
        }
        _ => None,
    }
}

fn of_object(
    method: &Method,
    subresource: Option<&str>,
    query: &Query,
    copies: bool,
) -> Option<Operation> {
    match (method, subresource) {
        (&Method::GET, None) => Some(Operation::GetObject),
        (&Method::HEAD, None) => Some(Operation::HeadObject),
        (&Method::PUT, None) if copies => Some(Operation::CopyObject),
        (&Method::PUT, None) => Some(Operation::PutObject),
        (&Method::DELETE, None) => Some(Operation::DeleteObject),
        (&Method::POST, Some("uploads")) => Some(Operation::CreateUpload),
        (&Method::PUT, Some("uploadId")) if query.has("partNumber") => {
            Some(if copies { Operation::CopyPart } else { Operation::PutPart })
        }
        (&Method::POST, Some("uploadId")) => Some(Operation::CompleteUpload),
        (&Method::DELETE, Some("uploadId")) => Some(Operation::AbortUpload),
        (&Method::GET, Some("acl")) => Some(Operation::Unset(UnsupportedConfiguration::Acl)),
        (&Method::PUT, Some("acl")) => Some(Operation::PutAcl),
        (&Method::GET, Some("retention")) => Some(Operation::GetRetention),
        (&Method::PUT, Some("retention")) => Some(Operation::PutRetention),
        (&Method::GET, Some("legal-hold")) => Some(Operation::GetLegalHold),
        (&Method::PUT, Some("legal-hold")) => Some(Operation::PutLegalHold),
        (&Method::POST, Some("restore")) => Some(Operation::RestoreObject),
        (&Method::GET, Some("attributes")) => Some(Operation::GetObjectAttributes),
        (&Method::GET, Some("uploadId")) => Some(Operation::ListParts),
        (&Method::GET, Some("tagging")) => Some(Operation::GetObjectTags),
        (&Method::PUT, Some("tagging")) => Some(Operation::PutObjectTags),
        (&Method::DELETE, Some("tagging")) => Some(Operation::DeleteObjectTags),
        _ => None,
    }
}

fn configuration(subresource: &str) -> Option<Configuration> {
    match subresource {
        "cors" => Some(Configuration::Cors),
        "ownershipControls" => Some(Configuration::Ownership),
        "publicAccessBlock" => Some(Configuration::PublicAccess),
        _ => None,
    }
}

fn unset(subresource: &str) -> Option<UnsupportedConfiguration> {
    Some(match subresource {
        "accelerate" => UnsupportedConfiguration::Accelerate,
        "acl" => UnsupportedConfiguration::Acl,
        "analytics" => UnsupportedConfiguration::Analytics,
        "intelligent-tiering" => UnsupportedConfiguration::IntelligentTiering,
        "inventory" => UnsupportedConfiguration::Inventory,
        "logging" => UnsupportedConfiguration::Logging,
        "metrics" => UnsupportedConfiguration::Metrics,
        "requestPayment" => UnsupportedConfiguration::RequestPayment,
        "website" => UnsupportedConfiguration::Website,
        _ => return None,
    })
}

/// Configuration of a bucket whose removal succeeds where there is none.
fn can_be_removed(subresource: &str) -> bool {
    subresource == "website"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(method: &str, raw: &str) -> Result<Operation, Code> {
        let (path, query) = raw.split_once('?').map_or((raw, None), |(p, q)| (p, Some(q)));
        let target = Target::parse(path, query).expect("parses");
        let method = method.parse().expect("a method");
        Operation::of(&method, &target, &HeaderMap::new()).map_err(|failure| failure.code)
    }

    #[test]
    fn requests_map_to_their_operations() {
        use Operation as O;
        let expected = [
            ("GET", "/", O::ListBuckets),
            ("GET", "/?x-id=ListBuckets", O::ListBuckets),
            ("PUT", "/b", O::CreateBucket),
            ("GET", "/b/?list-type=2&prefix=a", O::ListObjectsV2),
            ("GET", "/b?delimiter=/", O::ListObjects),
            ("GET", "/b?versions", O::ListObjectVersions),
            ("GET", "/b?versioning", O::GetBucketVersioning),
            ("PUT", "/b?versioning", O::PutBucketVersioning),
            ("GET", "/b?location=", O::GetBucketLocation),
            ("POST", "/b?delete", O::DeleteObjects),
            ("GET", "/b?acl", O::Unset(UnsupportedConfiguration::Acl)),
            ("GET", "/b/k?acl", O::Unset(UnsupportedConfiguration::Acl)),
            ("GET", "/b?policyStatus", O::GetBucketPolicyStatus),
            ("GET", "/b?policy", O::GetBucketPolicy),
            ("PUT", "/b?policy", O::PutBucketPolicy),
            ("DELETE", "/b?policy", O::DeleteBucketPolicy),
            ("PUT", "/b?acl", O::PutAcl),
            ("PUT", "/b/k?acl", O::PutAcl),
            ("GET", "/b?cors", O::GetConfiguration(Configuration::Cors)),
            ("PUT", "/b?publicAccessBlock", O::PutConfiguration(Configuration::PublicAccess)),
            ("DELETE", "/b?ownershipControls", O::DeleteConfiguration(Configuration::Ownership)),
            ("PUT", "/b/k?retention", O::PutRetention),
            ("DELETE", "/b?lifecycle", O::DeleteLifecycle),
            ("PUT", "/b/k?x-id=PutObject", O::PutObject),
            ("GET", "/b/k?attributes", O::GetObjectAttributes),
            ("GET", "/b/k?v12", O::GetObject),
            ("GET", "/b/k?1700000000&response-expires=", O::GetObject),
            ("GET", "/b?prefix=&delimiter=&marker=", O::ListObjects),
            ("GET", "/b?inventory&id=a", O::Unset(UnsupportedConfiguration::Inventory)),
            ("PUT", "/b/k?partNumber=1&uploadId=u", O::PutPart),
            ("POST", "/b/k?uploads", O::CreateUpload),
            ("POST", "/b/k?uploadId=u", O::CompleteUpload),
            ("DELETE", "/b/k?uploadId=u", O::AbortUpload),
            ("DELETE", "/b/k?versionId=null", O::DeleteObject),
            ("HEAD", "/b/k", O::HeadObject),
            ("GET", "/b?uploads", O::ListUploads),
            ("GET", "/b/k?uploadId=u", O::ListParts),
            ("GET", "/b?tagging", O::GetBucketTags),
            ("PUT", "/b?tagging", O::PutBucketTags),
            ("DELETE", "/b?tagging", O::DeleteBucketTags),
            ("GET", "/b/k?tagging", O::GetObjectTags),
            ("GET", "/b/k?download", O::GetObject),
            ("GET", "/b/k?tagging&nocache", O::GetObjectTags),
            ("GET", "/b/k?uploadId=u&1736290000", O::ListParts),
            ("PUT", "/b/k?tagging", O::PutObjectTags),
            ("DELETE", "/b/k?tagging", O::DeleteObjectTags),
        ];
        for (method, raw, operation) in expected {
            assert_eq!(of(method, raw), Ok(operation), "{method} {raw}");
        }
    }

    #[test]
    fn an_unsupported_request_is_never_mapped_to_another_operation() {
        for (method, raw) in [
            ("DELETE", "/b?analytics"),
            ("PUT", "/b?website"),
            ("GET", "/b/k?torrent"),
            ("GET", "/b/k?annotation"),
            ("GET", "/b/k?part&uploadId=u&partNumber=1"),
            ("HEAD", "/b/k?annotation="),
            ("PUT", "/b/k?annotation=x"),
            ("DELETE", "/b/k?annotationName=a"),
            ("GET", "/b/k?abac"),
            ("GET", "/b?abac"),
            ("GET", "/b/k?events=a&events=b"),
            ("GET", "/b/k?lambdaArn=a"),
            ("GET", "/?session-token"),
            ("DELETE", "/b/k?v12"),
            ("PUT", "/b/k?uploadId=u"),
            ("POST", "/b/k?select&select-type=2"),
        ] {
            assert_eq!(of(method, raw), Err(Code::NotImplemented), "{method} {raw}");
        }
        for (method, raw) in [("POST", "/b"), ("PATCH", "/b/k"), ("DELETE", "/"), ("POST", "/b/k")]
        {
            assert_eq!(of(method, raw), Err(Code::MethodNotAllowed), "{method} {raw}");
        }
        assert_eq!(of("DELETE", "/b/k?versionId=x"), Err(Code::InvalidArgument));
        assert_eq!(of("PUT", "/b/k?versionId=null"), Err(Code::InvalidArgument));
        assert_eq!(of("DELETE", "/b/k?uploadId=u&tagging"), Err(Code::InvalidArgument));
        assert_eq!(of("DELETE", "/b?versionId=null"), Err(Code::InvalidArgument));
        for (method, raw) in [
            ("PUT", "/b/k?partNumber=1"),
            ("DELETE", "/b/k?partNumber=1"),
            ("GET", "/b/k?uploadId=u&partNumber=1"),
            ("DELETE", "/b/k?uploadId=u&partNumber=1"),
            ("PUT", "/b/k?uploadid=u&partnumber=1"),
            ("DELETE", "/b/k?versionid=null"),
        ] {
            assert_eq!(of(method, raw), Err(Code::InvalidArgument), "{method} {raw}");
        }
    }

    #[test]
    fn a_put_with_a_source_is_a_copy() {
        for (query, operation) in
            [(None, Operation::CopyObject), (Some("uploadId=u&partNumber=1"), Operation::CopyPart)]
        {
            let target = Target::parse("/b/k", query).expect("parses");
            let mut headers = HeaderMap::new();
            headers.insert(COPY_SOURCE, "/a/k".parse().expect("a value"));
            headers.insert("x-amz-tagging-directive", "COPY".parse().expect("a value"));
            assert_eq!(Operation::of(&Method::PUT, &target, &headers), Ok(operation));
        }
    }

    #[test]
    fn x_minio_extract_is_refused_for_paths_inside_a_zip() {
        let mut headers = HeaderMap::new();
        headers.insert("x-minio-extract", "true".parse().expect("a value"));
        for (path, query, is_taken) in [
            ("/b/a.zip/k", None, false),
            ("/b", Some("prefix=a.zip/"), false),
            ("/b/a.zip", None, true),
        ] {
            let target = Target::parse(path, query).expect("parses");
            assert_eq!(Operation::of(&Method::GET, &target, &headers).is_ok(), is_taken, "{path}");
            assert!(Operation::of(&Method::GET, &target, &HeaderMap::new()).is_ok(), "{path}");
        }
    }

    #[test]
    fn unknown_encryption_headers_are_refused() {
        for name in [
            "x-amz-server-side-encryption-of-later-days",
            "x-amz-copy-source-server-side-encryption",
        ] {
            let target = Target::parse("/b/k", None).expect("parses");
            let mut headers = HeaderMap::new();
            headers.insert(name, "x".parse().expect("a value"));
            let failure = Operation::of(&Method::PUT, &target, &headers).expect_err("refused");
            assert_eq!(failure.code, Code::NotImplemented, "{name}");
        }
    }
}
