//! The marker file, which says that a directory belongs to a takeover and how far that has come.
//! It is readable when the cluster records are not. All functions here block.
//!
//! Invariants: a drive has a marker before it is fenced or formatted, and until it is completely
//! returned. Every node has marked its drives [`Stage::Converting`] before conversion starts.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use serde::{Deserialize, Serialize};

use super::description::Description;

pub const MARKER_FILE: &str = "basalt.minio";
pub(crate) const NEW_MARKER_FILE: &str = "basalt.minio.new";

/// A marker only moves down this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// MinIO's files are complete.
    Fenced,
    /// Files may have been removed, on this drive or another.
    Converting,
    Converted,
    /// No file was removed and none will be. The drive is being returned to MinIO.
    Reverted,
}

impl Stage {
    pub fn is_irreversible(self) -> bool {
        matches!(self, Self::Converting | Self::Converted)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Marker {
    /// Basalt's deployment id. Each takeover has a new one.
    pub deployment: String,
    pub stage: Stage,
    pub minio: Description,
}

impl Marker {
    pub fn read(directory: &Path) -> io::Result<Option<Self>> {
        let Some(bytes) = if_present(fs::read(directory.join(MARKER_FILE)))? else {
            return Ok(None);
        };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            io::Error::new(ErrorKind::InvalidData, format!("{MARKER_FILE} is damaged: {error}"))
        })
    }

    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let names = (NEW_MARKER_FILE, MARKER_FILE);
        replace_file(directory, names, &serde_json::to_vec(self)?, None)
    }

    /// Writes this marker unless the directory has one at the same or a later stage, and returns
    /// the resulting stage. A damaged marker is replaced.
    pub(super) fn advance(&self, directory: &Path) -> io::Result<Stage> {
        match Self::read(directory) {
            Ok(Some(old)) if old.deployment != self.deployment => {
                Err(io::Error::other("it belongs to another takeover"))
            }
            Ok(Some(old)) if old.stage >= self.stage => Ok(old.stage),
            Err(error) if error.kind() != ErrorKind::InvalidData => Err(error),
            _ => self.write(directory).map(|()| self.stage),
        }
    }
}

/// Replaces a file atomically and durably. The new file gets the owner and mode of `like`.
pub(super) fn replace_file(
    directory: &Path,
    (temporary, name): (&str, &str),
    content: &[u8],
    like: Option<&Metadata>,
) -> io::Result<()> {
    let temporary = directory.join(temporary);
    deletion::remove_file(&temporary, Grounds::OwnFile)?;
    let mut file = File::create_new(&temporary)?;
    file.write_all(content)?;
    if let Some(like) = like {
        file.set_permissions(like.permissions())?;
        // Only root can give a file away.
        match fchown(&file, Some(like.uid()), Some(like.gid())) {
            Err(error) if error.kind() != ErrorKind::PermissionDenied => return Err(error),
            _ => {}
        }
    }
    file.sync_all()?;
    deletion::replace(temporary, directory.join(name), Grounds::OwnFile)?;
    sync_directory(directory)
}

/// Turns the error for a path that does not exist into `None`.
pub(super) fn if_present<T>(result: Result<T, impl Into<io::Error>>) -> io::Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
