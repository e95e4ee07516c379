//! The errors of a deployment and of a single drive.

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A retry may succeed when drives return.
    #[error("too few MinIO drives are online: {0}")]
    Unavailable(String),
    #[error("damaged MinIO data: {0}")]
    Damaged(String),
    #[error("unsupported MinIO format: {0}")]
    Unsupported(String),
    /// An encryption key is missing or wrong.
    #[error("cannot decrypt MinIO data: {0}")]
    Key(String),
    /// A retry may succeed when KES returns.
    #[error("MinIO's data cannot be decrypted now: {0}")]
    KeyService(String),
}

impl Error {
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::KeyService(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriveError {
    /// The drive may return, and its vote may then change a result.
    #[error("the drive is offline: {0}")]
    Offline(String),
    /// The drive was replaced. It abstains from every vote.
    #[error("the drive has no MinIO data")]
    Blank,
}

pub(crate) fn damaged(cause: impl Into<String>) -> Error {
    Error::Damaged(cause.into())
}
