//! The file that marks a drive as a copy, until the operator says that the copy replaces the original.
//! All calls block.
//!
//! A backup's marker gets this name when a server first opens the drive. An operator marks any other
//! copy of a drive with an empty file.

use std::io::{self, ErrorKind};
use std::path::Path;

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;

use super::backup::{COPY_FILE, FILE};
use super::is_previous;

/// A reshape moves a drive into a folder, and leaves the file in the directory.
fn directory_of(drive: &Path) -> &Path {
    drive.parent().filter(|_| is_previous(drive)).unwrap_or(drive)
}

pub(crate) fn is_marked(drive: &Path) -> bool {
    [COPY_FILE, FILE].iter().any(|name| directory_of(drive).join(name).exists())
}

/// Renames a backup's marker, whose lengths and checksums no longer hold once the drive is in use.
pub(super) fn note_use(directory: &Path) -> io::Result<()> {
    match deletion::replace(directory.join(FILE), directory.join(COPY_FILE), Grounds::OwnFile) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed.and_then(|()| sync_directory(directory)),
    }
}

pub(crate) fn unmark(drive: &Path) -> io::Result<()> {
    if !is_marked(drive) {
        return Ok(());
    }
    let directory = directory_of(drive);
    note_use(directory)?;
    match deletion::remove_file(directory.join(COPY_FILE), Grounds::OwnFile) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_directory(directory)),
    }
}
