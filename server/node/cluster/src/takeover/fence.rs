//! Keeps MinIO off a drive by rewriting its format.json, and returns the drive to MinIO. Every
//! function here blocks, and can be repeated after a crash at any point.
//!
//! format.json is never absent, even briefly: MinIO would format such a drive again.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use basalt_config::error::CommandError;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use basalt_engine::runtime::files::further_files;
use basalt_minio::format::{self, Format};

use super::marker::{MARKER_FILE, Marker, NEW_MARKER_FILE, Stage, if_present, replace_file};
use crate::drives::{DATA_FILE, NOTICE_FILE, REPLACE_MARKER_FILE};

pub use basalt_engine::runtime::files::SET_ASIDE_PREFIX;

pub const SYSTEM_DIRECTORY: &str = basalt_minio::SYSTEM_BUCKET;
pub(super) const FORMAT_FILE: &str = format::PATH;
const NEW_FORMAT_NAME: &str = "format.json.basalt";

pub(super) fn read_format(directory: &Path) -> io::Result<Option<Format>> {
    let bytes = if_present(fs::read(directory.join(FORMAT_FILE)))?;
    bytes.map(|bytes| Format::parse(&bytes).map_err(io::Error::other)).transpose()
}

/// Tells a drive that has lost its format.json from a new one, on which MinIO has at most created
/// empty directories.
pub(super) fn has_system_objects(directory: &Path) -> bool {
    let entries = |name| fs::read_dir(directory.join(SYSTEM_DIRECTORY).join(name));
    ["config", "buckets"].into_iter().flat_map(entries).flatten().next().is_some()
}

/// Whether a MinIO in plain-file mode is running. It locks format.json and does not read it again.
pub(super) fn is_locked(directory: &Path) -> bool {
    let file = File::open(directory.join(FORMAT_FILE));
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

pub(super) fn fence(directory: &Path, marker: &Marker) -> io::Result<()> {
    marker.write(directory)?;
    set_fenced(directory, true)
}

pub(super) fn set_fenced(directory: &Path, is_fenced: bool) -> io::Result<()> {
    let (path, system) = (directory.join(FORMAT_FILE), directory.join(SYSTEM_DIRECTORY));
    let Some(old) = if_present(fs::read(&path))? else { return Ok(()) };
    if Format::parse(&old).map_err(io::Error::other)?.is_fenced == is_fenced {
        deletion::remove_file(system.join(NEW_FORMAT_NAME), Grounds::OwnFile)?;
        // An interrupted attempt may have renamed the file without flushing the directory.
        return sync_directory(&system);
    }
    let new = if is_fenced { format::fence(&old) } else { format::unfence(&old) };
    let (new, like) = (new.map_err(io::Error::other)?, fs::metadata(&path)?);
    replace_file(&system, (NEW_FORMAT_NAME, "format.json"), &new, Some(&like))
}

/// Returns the drives of a stopped node to MinIO, unless conversion may have started. Returns the
/// directories that it changed.
pub fn revert_stopped(directories: &[PathBuf]) -> Result<Vec<PathBuf>, CommandError> {
    let mut marked = Vec::new();
    for directory in directories {
        match Marker::read(directory).map_err(|error| not_returned(directory, &error))? {
            Some(marker) => marked.push((directory, marker, lock(directory)?)),
            None if read_format(directory).is_ok_and(|it| it.is_some_and(|it| it.is_fenced)) => {
                return Err(CommandError::machine(
                    format!("{} cannot be returned to MinIO", directory.display()),
                    format!("it has no {MARKER_FILE}, so conversion may have started"),
                    format!("copy {MARKER_FILE} from another drive of the deployment"),
                ));
            }
            None => {}
        }
    }
    // A start of conversion marks the drives first, and may then lose against a revert.
    let was_reverted = |of: &Marker| {
        marked
            .iter()
            .any(|(_, it, _)| it.stage == Stage::Reverted && it.deployment == of.deployment)
    };
    if marked.iter().any(|(_, it, _)| it.stage.is_irreversible() && !was_reverted(it)) {
        return Err(CommandError::machine(
            "the drives cannot be returned to MinIO",
            "conversion has started, so MinIO's files may be incomplete",
            "keep running Basalt. To move to another server, copy the objects through S3",
        ));
    }
    for (directory, marker, _) in &marked {
        let reverted = Marker { stage: Stage::Reverted, ..marker.clone() };
        reverted.advance(directory).map_err(|error| not_returned(directory, &error))?;
    }
    // One failing drive does not keep the others from MinIO.
    let outcomes: Vec<_> = marked
        .iter()
        .map(|(directory, marker, _)| match give_back(directory, marker) {
            Ok(()) => Ok(directory.to_path_buf()),
            Err(error) => Err(not_returned(directory, &error)),
        })
        .collect();
    outcomes.into_iter().collect()
}

/// Completes a revert that has begun on any of these drives. Returns whether there was one.
pub fn finish_revert(directories: &[PathBuf]) -> Result<bool, CommandError> {
    let read = |directory: &PathBuf| Some((directory.clone(), Marker::read(directory).ok()??));
    let marked: Vec<_> = directories.iter().filter_map(read).collect();
    let Some((_, reverted)) = marked.iter().find(|(_, it)| it.stage == Stage::Reverted) else {
        return Ok(false);
    };
    let same = marked.iter().filter(|(_, it)| it.deployment == reverted.deployment);
    revert_stopped(&same.map(|(directory, _)| directory.clone()).collect::<Vec<_>>()).map(|_| true)
}

fn give_back(directory: &Path, marker: &Marker) -> io::Result<()> {
    set_fenced(directory, false)?;
    set_aside(directory, &marker.deployment)?;
    for name in [NOTICE_FILE, REPLACE_MARKER_FILE, NEW_MARKER_FILE] {
        deletion::remove_file(directory.join(name), Grounds::OwnFile)?;
    }
    sync_directory(directory)?;
    deletion::remove_file(directory.join(MARKER_FILE), Grounds::OwnFile)?;
    sync_directory(directory)
}

/// Renames the data files. If those of an earlier revert have the names, these get a number.
fn set_aside(directory: &Path, deployment: &str) -> io::Result<()> {
    let first = directory.join(DATA_FILE);
    let further = further_files(&first)?.into_iter().map(|(_, path)| path);
    let files = Vec::from_iter(further.chain([first]));
    let aside = |path: &Path, number: u32| {
        let name = path.file_name().unwrap_or_default().display();
        directory.join(match number {
            1 => format!("{SET_ASIDE_PREFIX}{deployment}-{name}"),
            _ => format!("{SET_ASIDE_PREFIX}{deployment}-{number}-{name}"),
        })
    };
    // The first file moves last, so a repetition after a crash finds the same number.
    let is_free = |number: &u32| files.iter().all(|path| !aside(path, *number).exists());
    let number = (1..u32::MAX).find(is_free).unwrap_or(1);
    for path in &files {
        if_present(deletion::rename(path, aside(path, number)))?;
    }
    Ok(())
}

/// Takes the lock that a server holds while it uses the drive.
fn lock(directory: &Path) -> Result<File, CommandError> {
    let file = File::open(directory).map_err(|error| not_returned(directory, &error))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(CommandError::machine(
            format!("drive {} is in use", directory.display()),
            "a server has it open",
            "stop the server, or revert through it: basalt minio revert URL",
        )),
        _ => Ok(file),
    }
}

fn not_returned(directory: &Path, error: &io::Error) -> CommandError {
    CommandError::machine(
        format!("{} cannot be returned to MinIO", directory.display()),
        error.to_string(),
        "check the drive, then run `basalt minio revert --offline` with this node's directories, \
         as the user that the server runs as",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_revert_keeps_the_data_files_of_the_first() {
        let drive = tempfile::tempdir().unwrap();
        let further = "basalt.data.from-block-4096";
        for (content, names) in [("1", &[DATA_FILE][..]), ("2", &[DATA_FILE, further]), ("", &[])] {
            names.iter().for_each(|name| fs::write(drive.path().join(name), content).unwrap());
            set_aside(drive.path(), "id").unwrap();
        }
        let read =
            |name| fs::read_to_string(drive.path().join(format!("{SET_ASIDE_PREFIX}{name}")));
        let names = ["id-basalt.data", "id-2-basalt.data", "id-2-basalt.data.from-block-4096"];
        assert_eq!(names.map(|name| read(name).unwrap_or_default()), ["1", "2", "2"]);
    }
}
