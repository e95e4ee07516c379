//! MinIO's request headers for forced deletion and for extracting an archive.

use http::HeaderMap;

use crate::error::{Code, S3Error};

pub(crate) const FORCE: &str = "x-minio-force-delete";

/// Whether MinIO's force-delete header requests deletion of everything in the bucket or prefix.
pub(crate) fn is_forced(headers: &HeaderMap) -> Result<bool, S3Error> {
    let Some(value) = headers.get(FORCE) else { return Ok(false) };
    match value.as_bytes() {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Ok(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Ok(false),
        _ => Err(S3Error::new(Code::InvalidRequest, "x-minio-force-delete must be true or false.")),
    }
}

/// What asks for it: S3's name of old, and the one without `meta`.
pub(crate) const EXTRACT_HEADERS: [&str; 2] =
    ["x-amz-meta-snowball-auto-extract", "x-amz-snowball-auto-extract"];

/// Whether a PUT with these headers requests tarball extraction.
pub(crate) fn is_extract_request(headers: &HeaderMap) -> bool {
    EXTRACT_HEADERS.iter().any(|name| is_true(headers, name))
}

pub(crate) fn is_true(headers: &HeaderMap, name: &str) -> bool {
    headers.get(name).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}
