//! The file that marks a drive as a copy, until the operator says that the copy replaces the original.
//! All calls block.
//!
//! A backup's marker gets this name when a server first opens the drive. An operator marks any other
//! copy of a drive with an empty file.
//!
//! Invariant: while this process is a copy, every drive that it opens gets the file. The state so
//! outlasts a reshape, a decommission and the replacement of all drives.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;

use super::backup::{COPY_FILE, FILE, Marker};
use super::{is_previous, previous};

/// The contents of the file, while this process is a copy.
static CONTENTS: Mutex<Option<Vec<u8>>> = Mutex::new(None);

fn contents() -> MutexGuard<'static, Option<Vec<u8>>> {
    CONTENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes this process a copy if `drive` is marked, and returns whether it is.
pub(crate) fn follow(drive: &Path) -> bool {
    let read = |name| fs::read(directory_of(drive).join(name)).ok();
    let found =
        is_marked(drive).then(|| read(FILE).or_else(|| read(COPY_FILE)).unwrap_or_default());
    found.map(|found| contents().replace(found)).is_some()
}

/// A reshape moves a drive into a folder, and leaves the file in the directory.
fn directory_of(drive: &Path) -> &Path {
    drive.parent().filter(|_| is_previous(drive)).unwrap_or(drive)
}

fn is_marked(drive: &Path) -> bool {
    [COPY_FILE, FILE].iter().any(|name| directory_of(drive).join(name).exists())
}

/// Whether the drive comes from `basalt backup`, and so from a deployment of one node.
pub(crate) fn is_of_one_node(drive: &Path) -> bool {
    let marker = |name| Marker::read(directory_of(drive), name);
    [COPY_FILE, FILE].into_iter().any(|name| matches!(marker(name), Some(Marker::Complete(_))))
}

/// To be called when a drive is in use. The lengths and checksums in a backup's marker then no longer hold.
pub(super) fn note_use(drive: &Path) -> io::Result<()> {
    let directory = directory_of(drive);
    let file = directory.join(COPY_FILE);
    match deletion::replace(directory.join(FILE), &file, Grounds::OwnFile) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        renamed => return renamed.and_then(|()| sync_directory(directory)),
    }
    let text = contents().clone();
    let Some(text) = text.filter(|_| !file.exists()) else { return Ok(()) };
    let mut created = File::create(&file)?;
    created.write_all(&text)?;
    created.sync_all()?;
    sync_directory(directory)?;
    // An activation may have passed this drive meanwhile.
    let is_active = contents().is_none();
    if is_active { unmark(drive) } else { Ok(()) }
}

/// Ends this process's state as a copy, and removes the file from `drive`.
pub(crate) fn unmark(drive: &Path) -> io::Result<()> {
    contents().take();
    if !is_marked(drive) {
        return Ok(());
    }
    previous::remove_files(directory_of(drive), &[FILE, COPY_FILE])?;
    sync_directory(directory_of(drive))
}
