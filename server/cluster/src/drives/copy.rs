//! The file that marks a drive as restored from a backup, until the operator says that the copy replaces
//! the original. All calls block.
//!
//! It takes the place of the backup's own file when a server first opens the drive. One of the two exists
//! at every moment in between. An operator marks any other copy of a drive with an empty file of that name.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use basalt_engine::runtime::file_system::sync_directory;

use super::{backup, is_previous};

pub const FILE: &str = "basalt.copy";
const TEXT: &str = "This drive comes from a backup. The server changes nothing outside itself until \
    `basalt admin activate ALIAS` says that it replaces the original.\n";

/// A reshape moves a drive into a folder, and leaves the file in the directory.
fn directory_of(drive: &Path) -> &Path {
    drive.parent().filter(|_| is_previous(drive)).unwrap_or(drive)
}

pub(crate) fn is_marked(drive: &Path) -> bool {
    [FILE, backup::FILE].iter().any(|name| directory_of(drive).join(name).exists())
}

/// Whether the drive comes from `basalt backup`, and so from a deployment of one node.
pub(crate) fn is_of_one_node(drive: &Path) -> bool {
    let directory = directory_of(drive);
    directory.join(backup::FILE).exists()
        || fs::read(directory.join(FILE)).is_ok_and(|text| text == TEXT.as_bytes())
}

/// Replaces the backup's file, whose lengths and checksums no longer hold once the drive is in use.
pub(super) fn mark_if_backup(directory: &Path) -> io::Result<()> {
    if !directory.join(backup::FILE).exists() {
        return Ok(());
    }
    let mut file = File::create(directory.join(FILE))?;
    file.write_all(TEXT.as_bytes())?;
    file.sync_all()?;
    sync_directory(directory)?;
    fs::remove_file(directory.join(backup::FILE))?;
    sync_directory(directory)
}

pub(crate) fn unmark(drive: &Path) -> io::Result<()> {
    if !is_marked(drive) {
        return Ok(());
    }
    super::previous::remove_files(directory_of(drive), &[backup::FILE, FILE])?;
    sync_directory(directory_of(drive))
}
