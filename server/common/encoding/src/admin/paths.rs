//! The path prefixes and versions of the admin and KMS APIs.

/// What the paths begin with, and the version that follows.
pub const PREFIX: &str = "/minio/admin/";

pub const VERSION: &str = "v3";

/// The path prefix of the KMS API.
pub const KMS_PATH_PREFIX: &str = "/minio/kms/";

pub const VERSION_OF_MASTER_KEYS: &str = "v1";

/// The part of an admin path after the API version; `None` for other paths.
pub fn operation(path: &str) -> Option<&str> {
    let below = path.strip_prefix(PREFIX).or_else(|| path.strip_prefix(KMS_PATH_PREFIX))?;
    Some(below.split_once('/').unwrap_or_default().1)
}
