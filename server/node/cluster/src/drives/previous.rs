//! The folder that holds a directory's old drive during a reshape, and the moves and deletions of data
//! files that a reshape needs. All calls block.
//!
//! Invariant: a drive's first data file is moved or deleted last, so that its superblock identifies an
//! interrupted step. No file is ever replaced.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use basalt_engine::runtime::files::{PREVIOUS_FOLDER, further_files};
use basalt_engine::superblock::{Copies, REGION_END};
use basalt_engine::units::BlockCount;

use super::{DATA_FILE, Loss, REPLACE_MARKER_FILE, label, notice};
use crate::format::{Identity, LocationContents};
use crate::takeover::marker::MARKER_FILE;

/// Where the new drive of a cancelled reshape waits for its deletion, if the old one needs its place.
pub(crate) fn waiting_folder(directory: &Path) -> PathBuf {
    directory.join(PREVIOUS_FOLDER).join("removed")
}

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
    let is_only_file = || further_files(&path.join(DATA_FILE)).is_ok_and(|it| it.is_empty());
    let copies = match label::read_superblocks(path) {
        Ok(region) => Copies::in_region(&region),
        Err(_) if length == 0 && is_only_file() => return Some(LocationContents::Blank),
        Err(error) => return Some(LocationContents::Unusable(error.to_string())),
    };
    let is_unused = || is_only_file() && is_journal_blank(path).unwrap_or(false);
    Some(match copies.chosen() {
        Some(superblock) => LocationContents::Ours(Identity::of(superblock)),
        None if copies.is_blank_file(BlockCount::covering(length)) && is_unused() => {
            LocationContents::Blank
        }
        None => LocationContents::Unusable("it has no valid superblock".to_owned()),
    })
}

/// A short data file that has lost its superblocks may still have objects in its journal.
fn is_journal_blank(path: &Path) -> io::Result<bool> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path.join(DATA_FILE))?);
    file.seek(SeekFrom::Start(REGION_END.offset_bytes()))?;
    loop {
        let bytes = file.fill_buf()?;
        let length = bytes.len();
        if length == 0 || bytes.iter().any(|byte| *byte != 0) {
            return Ok(length == 0);
        }
        file.consume(length);
    }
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
            deletion::rename(file, to.join(file.file_name().expect("it is a file")))?;
        }
        if !files.is_empty() {
            [to, from].into_iter().try_for_each(sync_directory)?;
        }
    }
    Ok(())
}

/// Deletes the drive in `path`. Its space is free even if a file is still open.
pub(crate) fn delete_drive(path: &Path, grounds: Grounds) -> io::Result<()> {
    let first = path.join(DATA_FILE);
    for file in further_files(&first)?.into_iter().map(|(_, path)| path).chain([first]) {
        let open = OpenOptions::new().write(true).open(&file)?;
        deletion::remove_file(&file, grounds)?;
        sync_directory(path)?;
        // Another name of the file may be someone's backup.
        if open.metadata()?.nlink() == 0 {
            open.set_len(0)?;
        }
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
    for folder in [waiting_folder(directory), folder].into_iter().filter(|it| it.is_dir()) {
        match deletion::remove_empty_directory(folder) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => return Ok(()),
            removed => removed?,
        }
    }
    sync_directory(directory)
}

pub(crate) fn remove_files(directory: &Path, names: &[&str]) -> io::Result<()> {
    names.iter().try_for_each(|name| deletion::remove_file(directory.join(name), Grounds::OwnFile))
}
