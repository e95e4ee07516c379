//! The empty folders on a drive. On a single drive they stand for buckets to be created. A folder
//! counts as empty if it holds only empty folders and placeholder files. All calls block.
//!
//! Only `rmdir` ever changes one, so a file that appears in it meanwhile is safe.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_engine::runtime::deletion;
use basalt_engine::runtime::file_system::sync_directory;

use super::contents::Contents;
use super::{Drive, mounts};

/// Files that keep a folder in git, or that a desktop writes into a folder that it has shown.
const PLACEHOLDERS: [&str; 9] = [
    ".gitkeep",
    ".gitignore",
    ".keep",
    ".DS_Store",
    "._.DS_Store",
    ".localized",
    ".directory",
    "Thumbs.db",
    "desktop.ini",
];
/// A deeper tree does not count as empty.
const DEPTH_MAX: usize = 32;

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
/// A folder with a placeholder file stays, because the file is the user's.
pub fn remove(drive: &Path, name: &str) -> io::Result<()> {
    let path = drive.join(name);
    let folders = match EmptyTree::at(&path) {
        Some(tree) if tree.has_placeholders => return Ok(()),
        Some(tree) => tree.folders,
        None => vec![path],
    };
    for folder in folders {
        match deletion::remove_empty_directory(folder) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    sync_directory(drive)
}

pub(super) fn is_empty_folder(drive: &Path, name: &str) -> bool {
    EmptyTree::at(&drive.join(name)).is_some()
}

pub(super) fn is_placeholder(name: &str) -> bool {
    PLACEHOLDERS.contains(&name)
}

#[derive(Default)]
struct EmptyTree {
    /// Each folder precedes its parent.
    folders: Vec<PathBuf>,
    has_placeholders: bool,
}

impl EmptyTree {
    fn at(path: &Path) -> Option<Self> {
        let mut tree = Self::default();
        tree.add(path, fs::metadata(path.parent()?).ok()?.dev(), 1)?;
        Some(tree)
    }

    /// A link or a mount point does not count: its owner expects data to be stored there.
    fn add(&mut self, path: &Path, device: u64, depth: usize) -> Option<()> {
        let folder = fs::symlink_metadata(path).ok()?;
        if !folder.is_dir() || folder.dev() != device || depth > DEPTH_MAX {
            return None;
        }
        for entry in fs::read_dir(path).ok()? {
            let entry = entry.ok()?;
            if entry.file_type().ok()?.is_file() && is_placeholder(entry.file_name().to_str()?) {
                self.has_placeholders = true;
            } else {
                self.add(&entry.path(), device, depth + 1)?;
            }
        }
        let is_mount_point =
            mounts::is_mount_root(path) == Some(true) || mounts::missing(path).is_some();
        (!is_mount_point).then(|| self.folders.push(path.to_owned()))
    }
}
