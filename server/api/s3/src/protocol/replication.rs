//! The headers that mark a request as replication, in MinIO's format.

use basalt_sets::rules::replication::TargetId;
use basalt_store::Stamps;
use http::HeaderMap;
use serde::{Deserialize, Serialize};

use super::operation::Operation;
use super::request::Request;
use crate::protocol::headers::HeaderLookup;

/// Marks a replication request, whatever its value.
pub const REQUEST: &str = "x-minio-source-replication-request";

pub const STATUS: &str = "x-amz-replication-status";

pub const REPLICA: &str = "REPLICA";

pub const MODIFIED: &str = "x-minio-source-mtime";

pub const ETAG: &str = "x-minio-source-etag";

/// With the value `false`, stops MinIO from looking for the version on its own targets.
pub const PROXY_REQUEST: &str = "x-minio-source-proxy-request";

pub const MARKER: &str = "x-minio-source-deletemarker";

/// The stamps of tags, retention and legal hold.
pub const STAMPS: [&str; 3] = [
    "x-minio-source-replication-tagging-timestamp",
    "x-minio-source-replication-retention-timestamp",
    "x-minio-source-replication-legalhold-timestamp",
];

/// Holds a [`SourceState`].
pub const STATE: &str = "x-basalt-source-state";

/// The headers that only a replication request may have.
const OWN_HEADERS: [&str; 7] = [REQUEST, MODIFIED, MARKER, ETAG, STAMPS[0], STAMPS[1], STAMPS[2]];

/// What MinIO's headers cannot express, as JSON. With it, a request states all attributes of its version.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct SourceState {
    /// [`MODIFIED`] holds the time of the version's position, which may be later.
    pub modified_ms: u64,
    pub stamps: Stamps,
    /// Whether an expired retention was in compliance mode, and its date. MinIO refuses one in the usual headers.
    pub expired_retention: Option<(bool, u64)>,
    /// In a delete, the date of the governance retention that it bypassed.
    pub bypassed_until_ms: u64,
    /// Limits a repeated delete to a copy from the same sender.
    pub if_sent_as: Option<TargetId>,
    /// Extends a repeated delete to a copy from any other site.
    #[serde(default)]
    pub is_from_site: bool,
}

impl SourceState {
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("numbers and flags")
    }
}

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
