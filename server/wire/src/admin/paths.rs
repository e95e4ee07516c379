//! The path prefixes and versions of the admin and KMS APIs.

use basalt_engine::seam::{Aside, Clock, Random, Spawn};

/// What the paths begin with, and the version that follows.
pub const PREFIX: &str = "/minio/admin/";

pub const VERSION: &str = "v3";

/// The same of what is asked about master keys.
pub const PREFIX_OF_MASTER_KEYS: &str = "/minio/kms/";

pub const VERSION_OF_MASTER_KEYS: &str = "v1";

/// What is asked by a path, behind its version: `None` where that is no administration.
pub fn operation(path: &str) -> Option<&str> {
    let below = path.strip_prefix(PREFIX).or_else(|| path.strip_prefix(PREFIX_OF_MASTER_KEYS))?;
    Some(below.split_once('/').unwrap_or_default().1)
}
