//! The errors of a drive, with context as fields. [`Error::class`] distinguishes caller errors,
//! errors worth retrying elsewhere, and drive faults.

use std::path::PathBuf;

use crate::units::{BlockIndex, PayloadId};

pub type Result<T> = std::result::Result<T, Error>;

/// What a caller does about an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// The request cannot be served as asked, here or elsewhere.
    Caller,
    /// This drive cannot serve it now; another may, or this one later.
    Retryable,
    /// The drive failed or holds wrong bytes: fence or repair it.
    Drive,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("drive is not available: {reason}")]
    Unavailable { reason: &'static str },
    #[error("{operation} failed at {at:?} with errno {errno}")]
    Io { operation: &'static str, at: BlockIndex, errno: i32 },
    #[error("flush failed with errno {errno}; the drive is offline until it is reopened")]
    FlushFailed { errno: i32 },
    #[error("{what} at {at:?} is corrupt")]
    Corrupt { what: &'static str, at: BlockIndex },
    /// Nothing was taken, nor will be: a drive that does not know says something else.
    #[error("the drive is full: {free_bytes} bytes free of {capacity_bytes}")]
    Full { free_bytes: u64, capacity_bytes: u64 },
    #[error("payload {payload} is not on this drive")]
    PayloadMissing { payload: PayloadId },
    #[error("{path}: {reason}. {remedy}")]
    Refused { path: PathBuf, reason: String, remedy: String },
    #[error("{path}: another process uses this drive. Stop that process, or specify other drives")]
    InUse { path: PathBuf },
    #[error(
        "the drive was written by a later release, in format {format}, and was not modified. \
         Start that release or a newer one on it"
    )]
    LaterFormat { format: u16 },
    #[error("{what} reached its limit of {limit}")]
    Limit { what: &'static str, limit: u64 },
}

impl Error {
    pub fn class(&self) -> Class {
        match self {
            Self::Refused { .. } | Self::InUse { .. } | Self::LaterFormat { .. } => Class::Caller,
            Self::Unavailable { .. }
            | Self::Full { .. }
            | Self::PayloadMissing { .. }
            | Self::Limit { .. } => Class::Retryable,
            Self::Io { .. } | Self::FlushFailed { .. } | Self::Corrupt { .. } => Class::Drive,
        }
    }
}
