//! The folder that holds a directory's old drive during a reshape, and the moves and deletions of data
//! files that a reshape needs. All calls block.
//!
//! Invariant: a drive's first data file is moved or deleted last, so that its superblock identifies an
//! interrupted step. No file is ever replaced.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;

use basalt_engine::runtime::file_system::sync_directory;
use basalt_engine::runtime::files::{PREVIOUS_FOLDER, further_files};
use basalt_engine::superblock::Copies;
use basalt_engine::units::BlockCount;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::{DATA_FILE, Loss, REPLACE_MARKER_FILE, label, notice};
use crate::format::{Identity, LocationContents};
use crate::takeover::marker::MARKER_FILE;

/// Whether `path` is the folder of an old drive.
pub fn is_previous(path: &Path) -> bool {
    path.ends_with(PREVIOUS_FOLDER)
}

pub(crate) fn holds_drive(directory: &Path) -> bool {
    directory.join(PREVIOUS_FOLDER).join(DATA_FILE).is_file()
}

/// What the data file in `path` is; `None` if there is none.
pub(crate) fn look(path: &Path) -> Option<LocationContents> {
    let length = fs::symlink_metadata(path.join(DATA_FILE)).ok().filter(|it| it.is_file())?.len();
    let copies = match label::read_superblocks(path) {
        Ok(region) => Copies::in_region(&region),
        Err(_) if length == 0 => return Some(LocationContents::Blank),
        Err(error) => return Some(LocationContents::Unusable(error.to_string())),
    };
    let is_only_file = || further_files(&path.join(DATA_FILE)).is_ok_and(|it| it.is_empty());
    Some(match copies.chosen() {
        Some(superblock) => LocationContents::Ours(Identity::of(superblock)),
        None if copies.is_blank_file(BlockCount::covering(length)) && is_only_file() => {
            LocationContents::Blank
        }
        None => LocationContents::Unusable("it has no valid superblock".to_owned()),
    })
}

/// Creates the folder unless it exists. The operator's consent to a replacement applies to it too.
pub(crate) fn create(directory: &Path) -> io::Result<()> {
    let folder = directory.join(PREVIOUS_FOLDER);
    match fs::create_dir(&folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    }
    if Loss::marked_at(directory) == Some(Loss::Drive) && !directory.join(DATA_FILE).exists() {
        Loss::Drive.mark(&folder).map_err(|fault| io::Error::other(fault.cause))?;
    }
    sync_directory(directory)
}

/// Moves those data files of a drive that are in `from`.
pub(crate) fn move_drive(from: &Path, to: &Path) -> io::Result<()> {
    let first = from.join(DATA_FILE);
    let further = Vec::from_iter(further_files(&first)?.into_iter().map(|(_, path)| path));
    for files in [further, Vec::from_iter(first.exists().then_some(first))] {
        for file in &files {
            rename(file, &to.join(file.file_name().expect("it is a file")))?;
        }
        if !files.is_empty() {
            [to, from].into_iter().try_for_each(sync_directory)?;
        }
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // The file system lacks the flag. The caller holds the directory's lock.
        Err(Errno::INVAL) if !to.try_exists()? => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

/// Deletes the drive in `path`. Its space is free even if a file is still open.
pub(crate) fn delete_drive(path: &Path) -> io::Result<()> {
    let first = path.join(DATA_FILE);
    for file in further_files(&first)?.into_iter().map(|(_, path)| path).chain([first]) {
        let open = OpenOptions::new().write(true).open(&file)?;
        fs::remove_file(&file)?;
        sync_directory(path)?;
        open.set_len(0)?;
    }
    match holds_drive(path) {
        true => Ok(()),
        false => remove_files(path, &[notice::FILE, notice::FORMER_FILE]),
    }
}

/// Removes the folder if it holds no data file, and nothing of the operator's.
pub(crate) fn remove_if_empty(directory: &Path) -> io::Result<()> {
    let folder = directory.join(PREVIOUS_FOLDER);
    if !folder.is_dir() || holds_drive(directory) {
        return Ok(());
    }
    remove_files(&folder, &[notice::FILE, REPLACE_MARKER_FILE, MARKER_FILE])?;
    match fs::remove_dir(&folder) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed.and_then(|()| sync_directory(directory)),
    }
}

pub(crate) fn remove_files(directory: &Path, names: &[&str]) -> io::Result<()> {
    names.iter().try_for_each(|name| match fs::remove_file(directory.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    })
}
