//! The empty folders on a single drive, which stand for buckets to be created. All calls block.
//!
//! Only `rmdir` ever changes one, so a file that appears in it meanwhile is safe.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_engine::runtime::file_system::sync_directory;

use super::contents::Contents;
use super::{Drive, mounts};

/// The names of the drive's empty folders, in order. None unless it is a deployment's only drive.
pub fn list(drive: &Drive) -> Vec<String> {
    if !drive.terms.accepts_folders {
        return Vec::new();
    }
    Contents::of(&drive.path)
        .map(|contents| contents.on_terms(drive.terms).folders)
        .unwrap_or_default()
}

/// Durably removes a folder whose bucket exists, so that the bucket can be deleted for good.
pub fn remove(drive: &Path, name: &str) -> io::Result<()> {
    match fs::remove_dir(drive.join(name)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => sync_directory(drive),
    }
}

/// A link or a mount point does not count: its owner expects the bucket's data to be stored there.
pub(super) fn is_empty_folder(drive: &Path, name: &str) -> bool {
    let path = drive.join(name);
    let (Ok(parent), Ok(folder)) = (fs::metadata(drive), fs::symlink_metadata(&path)) else {
        return false;
    };
    folder.is_dir()
        && folder.dev() == parent.dev()
        && mounts::is_mount_root(&path) != Some(true)
        && fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_none())
        && mounts::missing(&path).is_none()
}
