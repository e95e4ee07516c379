//! The headers that mark a request as replication, in MinIO's format.

use http::HeaderMap;

use super::operation::Operation;
use super::request::Request;
use crate::protocol::headers::HeaderLookup;

/// Marks a replication request, whatever its value.
pub const REQUEST: &str = "x-minio-source-replication-request";

pub const STATUS: &str = "x-amz-replication-status";

pub const REPLICA: &str = "REPLICA";

pub const MODIFIED: &str = "x-minio-source-mtime";

/// With the value `false`, stops MinIO from looking for the version on its own targets.
pub const PROXY_REQUEST: &str = "x-minio-source-proxy-request";

pub const MARKER: &str = "x-minio-source-deletemarker";

/// What such a request may say, and no other. An ETag is made of the bytes that come, and changes count as they come.
const OWN_HEADERS: [&str; 7] = [
    REQUEST,
    MODIFIED,
    MARKER,
    "x-minio-source-etag",
    "x-minio-source-replication-legalhold-timestamp",
    "x-minio-source-replication-retention-timestamp",
    "x-minio-source-replication-tagging-timestamp",
];

pub(crate) fn is_replication(headers: &HeaderMap) -> bool {
    headers.has(REQUEST)
}

/// Whether a delete request replicates a delete marker. Its version ID is then the marker's.
pub(crate) fn is_marker(request: &Request) -> bool {
    request.header(MARKER) == Some("true")
}

/// The request headers without the replication headers.
pub(crate) fn other_headers(headers: &HeaderMap) -> HeaderMap {
    let mut others = headers.clone();
    for name in OWN_HEADERS {
        others.remove(name);
    }
    others
}

/// Whether it names the version that it writes, or removes.
pub(crate) fn names_version(operation: Operation) -> bool {
    use Operation as O;
    matches!(operation, O::PutObject | O::CopyObject | O::CreateUpload | O::DeleteObject)
}
