//! Header names and values that both errors and successful responses use.

use http::header::HeaderName;

pub const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");

pub const DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// What the header of that name is called where it does not match.
pub(crate) const CONTENT_MD5: &str = "Content-MD5";

pub fn checksum_type(composite: bool) -> &'static str {
    if composite { "COMPOSITE" } else { "FULL_OBJECT" }
}
