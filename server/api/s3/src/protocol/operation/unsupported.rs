//! Rejects unsupported subresources and headers, and version IDs or part numbers on operations that
//! take none.

use http::{HeaderMap, Method};

use super::{Operation, SUBRESOURCES};
use crate::error::S3Error;
use crate::protocol::configuration::is_grant_to_owner;
use crate::protocol::encryption;
use crate::protocol::target::{Parameter, Query, Target};
use crate::protocol::version_id::parse_name;

/// Parameters that clients send without a value too.
const PARAMETERS: [&str; 22] = [
    "bucket-region",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "id",
    "key-marker",
    "list-type",
    "marker",
    "max-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "metadata",
    "part-number-marker",
    "partNumber",
    "prefix",
    "select-type",
    "start-after",
    "upload-id-marker",
    "version-id-marker",
    "versionId",
];

/// Headers that ask for more than is there; a star stands for any end. Those of encryption that are known are none of them.
const HEADERS_NOT_IMPLEMENTED: [&str; 13] = [
    "x-amz-copy-source-server*",
    "x-amz-grant-*",
    "x-amz-if-match-*",
    "x-amz-rename-source*",
    "x-amz-server-side-encryption*",
    "x-amz-write-offset-bytes",
    "x-minio-replication-encrypted*",
    "x-minio-replication-server-side*",
    "x-minio-replication-ssec*",
    "x-minio-source-deletemarker",
    "x-minio-source-etag",
    "x-minio-source-mtime",
    "x-minio-source-replication-*",
];
/// Not implemented, with a value or without.
const LATER_SUBRESOURCES: [&str; 8] = [
    "abac",
    "annotation",
    "annotationName",
    "annotations",
    "lambdaArn",
    "max-directory-buckets",
    "metadataConfiguration",
    "renameObject",
];

/// Rejects an unknown parameter without a value, which may be a newer subresource. Ignoring it
/// would serve the request as another operation. Object reads are exempt, because web pages append
/// `?download` or a cache-busting number. A word beside an upload's ID is not, as in GetPart's `?part`.
pub(super) fn refuse_unknown_subresource(
    method: &Method,
    target: &Target,
    subresource: Option<&str>,
) -> Result<(), S3Error> {
    let query = &target.query;
    let is_read = target.key.is_some() && matches!(*method, Method::GET | Method::HEAD);
    let means_nothing = |name: &str| {
        is_read
            && (subresource != Some("uploadId") || name.contains(|it: char| it.is_ascii_digit()))
    };
    let is_unknown = |one: &&Parameter| {
        let name = one.name.as_str();
        let is_signature = name.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("x-"));
        let is_known = SUBRESOURCES.contains(&name)
            || PARAMETERS.contains(&name)
            || (name == "suffix" && query.has("events"))
            || name.starts_with("response-");
        if LATER_SUBRESOURCES.contains(&name)
            || (name == "x-id" && one.value == "ListDirectoryBuckets")
        {
            return true;
        }
        one.value.is_empty() && !means_nothing(name) && !is_signature && !is_known
    };
    match query.iter().find(is_unknown) {
        Some(one) => Err(S3Error::not_implemented(&format!("The subresource '{}'", one.name))),
        None => Ok(()),
    }
}

pub(crate) fn refuse_headers(headers: &HeaderMap) -> Result<(), S3Error> {
    let is_refused = |name: &&str| {
        HEADERS_NOT_IMPLEMENTED.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(beginning) => name.starts_with(beginning),
            None => name == pattern,
        }) && !encryption::is_known(name)
            && !is_grant_to_owner(headers, name)
    };
    match headers.keys().map(http::HeaderName::as_str).find(is_refused) {
        Some(name) => Err(S3Error::not_implemented(&format!("The header {name}"))),
        None => Ok(()),
    }
}

/// Rejects MinIO's header for reading inside a zip. Ignoring it would make the zip appear empty.
pub(super) fn refuse_zip_extract(
    method: &Method,
    target: &Target,
    headers: &HeaderMap,
) -> Result<(), S3Error> {
    let is_inside = || {
        let name = target.key.as_deref().or(target.query.get("prefix").map(str::as_bytes));
        name.is_some_and(|name| name.windows(5).any(|five| five == b".zip/"))
    };
    let is_asked = headers.get("x-minio-extract").is_some_and(|value| value == "true");
    match is_asked && matches!(*method, Method::GET | Method::HEAD) && is_inside() {
        true => Err(S3Error::not_implemented("Reading inside a zip by x-minio-extract")),
        false => Ok(()),
    }
}

/// Checks that a version ID is well formed and that the operation accepts one.
pub(super) fn check_version(operation: Operation, query: &Query) -> Result<(), S3Error> {
    let Some(name) = query.get("versionId") else { return Ok(()) };
    parse_name(name)?;
    match operation {
        Operation::DeleteBucket
        | Operation::PutObject
        | Operation::PutTarball
        | Operation::CopyObject
        | Operation::CreateUpload
        | Operation::PutPart
        | Operation::CopyPart
        | Operation::CompleteUpload
        | Operation::AbortUpload
        | Operation::ListParts => {
            let text = "This operation does not accept a version-id.";
            Err(S3Error::argument("versionId", name, text))
        }
        _ => Ok(()),
    }
}

/// Rejects a write that names an upload, part or version in another case, and so would change the object itself.
pub(super) fn check_spelling(method: &Method, query: &Query) -> Result<(), S3Error> {
    if matches!(*method, Method::GET | Method::HEAD) {
        return Ok(());
    }
    for Parameter { name, value, .. } in query.iter() {
        let mut names = ["partNumber", "uploadId", "versionId"].into_iter();
        if let Some(meant) = names.find(|it| it.eq_ignore_ascii_case(name) && !query.has(it)) {
            let text = format!("Parameters are case-sensitive: write {meant}.");
            return Err(S3Error::argument(name, value, text));
        }
    }
    Ok(())
}

/// Rejects a part number where the operation would apply to the whole object or upload instead.
pub(super) fn check_part(operation: Operation, query: &Query) -> Result<(), S3Error> {
    match (operation, query.get("partNumber")) {
        (Operation::ListParts | Operation::AbortUpload, Some(number)) => {
            let text = "A single part of an unfinished upload cannot be read or deleted.";
            Err(S3Error::argument("partNumber", number, text))
        }
        (Operation::PutObject | Operation::CopyObject | Operation::DeleteObject, Some(number)) => {
            let text = "This operation does not accept partNumber without uploadId";
            Err(S3Error::argument("partNumber", number, text))
        }
        _ => Ok(()),
    }
}
