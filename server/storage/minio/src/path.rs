//! Maps buckets and keys to paths below a drive's directory, and validates such paths.

use std::borrow::Cow;

use bytes::Bytes;

pub const SYSTEM_BUCKET: &str = ".minio.sys";
/// Replaces the final slash of a key on erasure-coded drives.
pub(crate) const FOLDER_SUFFIX: &[u8] = b"__XLDIR__";
pub(crate) const XL_META: &str = "xl.meta";
pub(crate) const XL_JSON: &str = "xl.json";
pub(crate) const FS_JSON: &str = "fs.json";

pub(crate) fn is_valid(path: &[u8]) -> bool {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= 255;
    path.len() < 4096 && !path.contains(&0) && path.split(|byte| *byte == b'/').all(is_name)
}

/// Old releases also allowed capitals, `_` and `:` in bucket names.
pub(crate) fn is_bucket(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric();
    (3..=63).contains(&name.len())
        && name.starts_with(is_plain)
        && name.ends_with(is_plain)
        && name.chars().all(|letter| is_plain(letter) || ".-_:".contains(letter))
}

pub(crate) fn is_valid_bucket(name: &str) -> bool {
    is_valid(name.as_bytes()) && !name.contains('/')
}

pub(crate) fn without_slash(key: &[u8]) -> &[u8] {
    key.strip_suffix(b"/").unwrap_or(key)
}

pub(crate) fn stored_name(key: &[u8]) -> Cow<'_, [u8]> {
    key.strip_suffix(b"/").map_or(key.into(), |name| [name, FOLDER_SUFFIX].concat().into())
}

pub(crate) fn join(directory: impl AsRef<[u8]>, name: impl AsRef<[u8]>) -> Bytes {
    [directory.as_ref(), b"/", name.as_ref()].concat().into()
}

/// The directory of a key on an erasure-coded drive.
pub(crate) fn key_directory(bucket: &str, key: &[u8]) -> Bytes {
    join(bucket, stored_name(key))
}

/// The metadata of a key on a plain-file drive.
pub(crate) fn fs_json(bucket: &str, key: &[u8]) -> Bytes {
    join(join(format!("{SYSTEM_BUCKET}/buckets/{bucket}"), key), FS_JSON)
}

/// The directory of an unfinished upload, as a key of the system bucket.
pub(crate) fn upload_key(bucket: &str, key: &[u8], name: &str) -> String {
    use aws_lc_rs::digest::{SHA256, digest};
    let hash = crate::text::hex(digest(&SHA256, &join(bucket, key)).as_ref());
    format!("multipart/{hash}/{name}")
}
