//! Every deletion of a local file by the client, including a rename over one. The crate's
//! `clippy.toml` forbids these calls elsewhere. Each function states why its deletion is safe.
#![expect(clippy::disallowed_methods, reason = "this is the module that may delete files")]

use std::path::Path;
use std::{fs, io};

use tempfile::NamedTempFile;

/// Removes a file that the user's command names for removal.
pub(crate) fn remove_requested(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

/// Removes the source of a move, whose copy is durable.
pub(crate) fn remove_moved(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

/// Replaces a target that the user's command writes.
pub(crate) fn replace_requested(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Removes a partial download or the state of an upload, which this process has locked.
pub(crate) fn remove_own(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

/// Replaces the configuration, whose entries were copied to `new`.
pub(crate) fn replace_own(new: NamedTempFile, path: &Path) -> io::Result<()> {
    Ok(new.persist(path).map(drop)?)
}

/// Always safe, because the kernel refuses to remove a directory with contents.
pub(crate) fn remove_empty_directory(path: &Path) -> io::Result<()> {
    fs::remove_dir(path)
}

/// As [`remove_empty_directory`], with the empty directories in it. It follows no link below `path`.
pub(crate) fn remove_empty_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_empty_tree(&entry.path())?;
        }
    }
    fs::remove_dir(path)
}
