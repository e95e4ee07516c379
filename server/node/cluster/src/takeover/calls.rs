//! The calls between nodes that concern MinIO's drives: docs/internals/wire.md. A message is one of
//! these types as JSON, and binary data.

use basalt_config::error::CommandError;
use basalt_minio::DriveError;
use basalt_net::wire::message::MinioMessage;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::description::Slot;
use super::marker::{Marker, Stage};
use super::space::DriveSpace;
use super::survey::NodeSurvey;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// Reports what the node's directories contain.
    Survey,
    /// As `Read`, from a drive that was just surveyed and is not taken over yet.
    Preview(Slot),
    /// Marks and fences all of the node's drives.
    Fence(Box<Marker>),
    /// The check has ended, or the takeover was refused: the node reports this and exits.
    Conclude(Conclusion),
    /// The data is a request of `basalt_minio`, and that of the answer is its reply.
    Read(Slot),
    /// The data lists the files.
    RemoveKeys(Slot),
    RemoveUploads(Slot),
    /// The data is the bucket's name.
    RemoveEmptyDirectories(Slot),
    /// Advances the markers. At [`Stage::Reverted`], also unfences the drives.
    Mark(Stage),
    /// Rejects further writes, and succeeds once none is in flight.
    StopWrites,
    /// Measures the node's formatted drives.
    Space,
    /// Reports on MinIO's files on each drive that responds.
    Files,
    /// Names the files that a check has passed, and that conversion could not read or remove.
    Audit,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conclusion {
    Refused { what: String, cause: String, remedy: String },
    Checked { text: String, json: String, has_problems: bool },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Done,
    Survey(NodeSurvey),
    Space(Vec<(Slot, DriveSpace)>),
    Files(Vec<(Slot, DriveFiles)>),
    /// Paths, and what is wrong with them.
    Audit(Vec<(String, String)>),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DriveFiles {
    /// It is one of MinIO's drives, and not a replacement.
    pub has_files: bool,
    /// See [`DriveSpace::other_bytes`].
    pub other_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    #[error("{0}")]
    Failed(String),
    #[error("the drive has none of MinIO's files")]
    Blank,
    #[error("the node is not connected")]
    Unreachable,
    #[error("the node runs an older release")]
    Unsupported,
}

pub type Outcome = Result<(Answer, Bytes), Failure>;

impl From<CommandError> for Conclusion {
    fn from(CommandError { what, cause, remedy, .. }: CommandError) -> Self {
        Self::Refused { what, cause, remedy }
    }
}

impl Failure {
    pub(super) fn of(error: impl ToString) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<DriveError> for Failure {
    fn from(error: DriveError) -> Self {
        match error {
            DriveError::Blank => Self::Blank,
            DriveError::Offline(reason) => Self::Failed(reason),
        }
    }
}

impl From<Failure> for DriveError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Blank => Self::Blank,
            other => Self::Offline(other.to_string()),
        }
    }
}

pub(super) fn message(head: &impl Serialize, data: Bytes) -> MinioMessage {
    MinioMessage { head: serde_json::to_vec(head).expect("JSON has all these types").into(), data }
}

pub(super) fn pack_outcome(outcome: Outcome) -> MinioMessage {
    let data = outcome.as_ref().map(|(_, data)| data.clone()).unwrap_or_default();
    message(&outcome.map(|(answer, _)| answer), data)
}

pub(super) fn open_outcome(MinioMessage { head, data }: MinioMessage) -> Outcome {
    let answer: Result<Answer, Failure> = serde_json::from_slice(&head).map_err(Failure::of)?;
    Ok((answer?, data))
}
