//! Converts MinIO's files to Basalt's format. See `docs/internals/minio.md`.
//!
//! [`passes`] walks one erasure set in batches, [`key`] decides whether a key's files may be removed,
//! [`copy`] writes a version's payloads, and [`verify`] compares them with the files.

mod batch;
pub(crate) mod changes;
mod copy;
mod evidence;
pub(crate) mod kept;
mod key;
mod limits;
pub(crate) mod passes;
mod pieces;
mod pools;
mod progress;
mod removal;
mod space;
pub(crate) mod status;
mod survey;
#[cfg(test)]
mod tests;
mod verify;

use basalt_store::Store;

const JOB: &str = "conversion";

/// Converts MinIO's files, and reports on them.
#[derive(Clone)]
pub struct Converter {
    pub(crate) store: Store,
}
