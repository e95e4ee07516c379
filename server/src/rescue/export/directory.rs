//! The directory of an export. Every call blocks.
//!
//! Invariants: no symbolic link below the directory is followed. A file gets its name only once it
//! is complete and flushed, with its object's modification time. A later run therefore keeps a file
//! that has the object's size and time, or that holds a later version, and replaces any other. It
//! first sets aside a file that was touched since, which may be edited or a later version.

use std::cmp;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use basalt_config::error::CommandError;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::units::DeploymentId;
use bytes::Bytes;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, mkdirat, openat, statat, syncfs};
use rustix::io::Errno;

use super::names::{Naming, RelativePath};

/// The directory for everything but the current objects. No bucket has this name.
pub(super) const OWN: &str = "_basalt";
const DEPLOYMENT_FILE: &str = "deployment";
const PARTIAL: &str = "partial";
const REPLACED: &str = "replaced";
/// Objects are decrypted, and their names are private too. The directory that was given may be open
/// to others, so everything in it is created for the owner alone.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// What tells the file of an object from that of another version, and from a changed file.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    pub(super) bytes: u64,
    pub(super) modified_ms: u64,
}

/// What a path holds, compared with an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    Object,
    LaterVersion,
    /// A file whose time no export has set.
    Touched,
    Other,
}

pub(super) struct Directory {
    root: OwnedFd,
    /// Locked against a second export.
    own: File,
    partial: Arc<OwnedFd>,
    partial_files: AtomicU64,
    /// The first number that no earlier run has used for the files that it set aside.
    run: u32,
    pub(super) naming: Naming,
}

/// A file that is being written. It is removed unless it is committed.
pub(super) struct PartialFile {
    file: File,
    directory: Arc<OwnedFd>,
    name: String,
}

/// Refuses a directory on one of the drives, and one with other files than an export's.
pub(super) fn check(path: &Path, drives: &[PathBuf]) -> Result<(), CommandError> {
    let refused = |cause: String, remedy| {
        Err(CommandError::usage(
            format!("{} cannot hold the export", path.display()),
            cause,
            remedy,
        ))
    };
    let absolute = std::path::absolute(path).map_err(|error| unwritable(path, &error))?;
    let Some(existing) = absolute.ancestors().take(2).find_map(|it| it.canonicalize().ok()) else {
        return refused(
            "its parent directory does not exist".to_owned(),
            "create or mount that directory",
        );
    };
    let contains_it =
        |drive: &&PathBuf| drive.canonicalize().is_ok_and(|drive| existing.starts_with(drive));
    if let Some(drive) = drives.iter().find(contains_it) {
        return refused(
            format!("it is within the drive {}", drive.display()),
            "name a directory on another disk",
        );
    }
    let mut names =
        fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let is_export = path.join(OWN).symlink_metadata().is_ok_and(|found| found.is_dir());
    match names.find(|name| !is_export && name != "lost+found") {
        Some(name) => refused(
            format!("it holds {name:?}, and no earlier export"),
            "name a new or empty directory",
        ),
        None => Ok(()),
    }
}

pub(super) fn unwritable(path: &Path, error: &io::Error) -> CommandError {
    CommandError::machine(
        format!("the export to {} has stopped", path.display()),
        error.to_string(),
        "make sure that it is a directory with free space and write access, then repeat the command to resume",
    )
}

/// Describes an error that concerns one file. Fails with one that concerns every file.
pub(super) fn obstacle(error: io::Error) -> io::Result<String> {
    let remedy = match Errno::from_io_error(&error) {
        Some(Errno::LOOP | Errno::NOTDIR | Errno::ISDIR | Errno::NOTEMPTY) => {
            "move the link, file or directory that is in its way"
        }
        Some(Errno::ACCESS | Errno::PERM) => "give this user write access to its directory",
        Some(Errno::NAMETOOLONG | Errno::INVAL | Errno::ILSEQ | Errno::FBIG | Errno::MLINK) => {
            "export to another type of file system"
        }
        _ => return Err(error),
    };
    Ok(format!("its file cannot be written: {error}; {remedy}"))
}

fn open_directory(parent: impl AsFd, name: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?)
}

fn make_directory(parent: impl AsFd, name: &str) -> io::Result<OwnedFd> {
    match open_directory(&parent, name) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            match mkdirat(&parent, name, DIRECTORY_MODE.into()) {
                Ok(()) | Err(Errno::EXIST) => open_directory(parent, name),
                Err(error) => Err(error.into()),
            }
        }
        opened => opened,
    }
}

/// Replaces the file, so that nothing is written through a link of either kind.
fn create(directory: impl AsFd, name: &str) -> io::Result<File> {
    deletion::remove_file_at(&directory, name, Grounds::OwnFile)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(openat(directory, name, flags, FILE_MODE.into())?.into())
}

impl Directory {
    /// Creates the directory, or takes over that of an earlier export of the same deployment.
    pub(super) fn open(path: &Path, deployment: DeploymentId) -> Result<Self, CommandError> {
        let failed = |error| unwritable(path, &error);
        let what = || format!("{} cannot hold the export", path.display());
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path).map_err(failed)?;
        let root = OwnedFd::from(File::open(path).map_err(failed)?);
        let own = File::from(make_directory(&root, OWN).map_err(failed)?);
        if matches!(own.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(CommandError::machine(
                what(),
                "another export is writing to it",
                "wait until that ends",
            ));
        }
        let (mut earlier, deployment) = (String::new(), format!("{deployment}\n"));
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        if let Ok(file) = openat(&own, DEPLOYMENT_FILE, flags, Mode::empty()) {
            File::from(file).read_to_string(&mut earlier).map_err(failed)?;
        }
        if !earlier.is_empty() && earlier != deployment {
            let cause = format!("it holds an export of another deployment, {}", earlier.trim());
            return Err(CommandError::usage(what(), cause, "name a new or empty directory"));
        }
        Self::prepare(root, own, &deployment).map_err(failed)
    }

    fn prepare(root: OwnedFd, own: File, deployment: &str) -> io::Result<Self> {
        create(&own, DEPLOYMENT_FILE)?.write_all(deployment.as_bytes())?;
        let ignores_case =
            statat(&own, DEPLOYMENT_FILE.to_uppercase(), AtFlags::SYMLINK_NOFOLLOW).is_ok();
        let partial = make_directory(&own, PARTIAL)?;
        for entry in Dir::read_from(&partial)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            // This fails for `.` and `..`. Any other file that stays is replaced when its name is used.
            let _ = deletion::remove_file_at(&partial, name, Grounds::OwnFile);
        }
        let naming = if ignores_case { Naming::Portable } else { Naming::Exact };
        let is_free = |run: &u32| {
            statat(&own, format!("{REPLACED}/{run}"), AtFlags::SYMLINK_NOFOLLOW).is_err()
        };
        let run = (1..u32::MAX).find(is_free).unwrap_or(0);
        let (partial, partial_files) = (Arc::new(partial), AtomicU64::new(0));
        Ok(Self { root, own, partial, partial_files, run, naming })
    }

    pub(super) fn create_own(&self, name: &str) -> io::Result<File> {
        create(&self.own, name)
    }

    fn descend(
        &self,
        path: &RelativePath,
        step: impl Fn(&OwnedFd, &str) -> io::Result<OwnedFd>,
    ) -> io::Result<OwnedFd> {
        path.directories.iter().try_fold(self.root.try_clone()?, |parent, name| step(&parent, name))
    }

    /// Creates the directories of `path`.
    pub(super) fn make(&self, path: &RelativePath) -> io::Result<()> {
        self.descend(path, |parent, name| make_directory(parent, name)).map(drop)
    }

    pub(super) fn compare(&self, path: &RelativePath, stamp: Stamp) -> Held {
        let parent = self.descend(path, |parent, name| open_directory(parent, name));
        let (Ok(parent), Some(name)) = (parent, &path.file) else { return Held::Other };
        let found = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).ok();
        let Some(found) = found.filter(|it| FileType::from_raw_mode(it.st_mode).is_file()) else {
            return Held::Other;
        };
        let modified_ms =
            i128::from(found.st_mtime) * 1000 + i128::from(found.st_mtime_nsec) / 1_000_000;
        // An export sets whole milliseconds. A file that was written since has the clock's nanoseconds.
        let is_unchanged = found.st_mtime_nsec % 1_000_000 == 0;
        match modified_ms.cmp(&stamp.modified_ms.into()) {
            cmp::Ordering::Equal if u64::try_from(found.st_size) == Ok(stamp.bytes) => Held::Object,
            cmp::Ordering::Greater if is_unchanged => Held::LaterVersion,
            cmp::Ordering::Less if is_unchanged => Held::Other,
            _ => Held::Touched,
        }
    }

    pub(super) fn begin(&self) -> io::Result<PartialFile> {
        let name = self.partial_files.fetch_add(1, Ordering::Relaxed).to_string();
        Ok(PartialFile {
            file: create(&self.partial, &name)?,
            directory: Arc::clone(&self.partial),
            name,
        })
    }

    pub(super) fn commit(
        &self,
        partial: PartialFile,
        path: &RelativePath,
        stamp: Stamp,
    ) -> io::Result<()> {
        partial.file.set_modified(UNIX_EPOCH + Duration::from_millis(stamp.modified_ms))?;
        partial.file.sync_all()?;
        let parent = self.descend(path, |parent, name| make_directory(parent, name))?;
        let name = path.file.as_deref().expect("only a file is committed");
        deletion::replace_at(
            (&partial.directory, &partial.name),
            (parent, name),
            Grounds::Requested,
        )
    }

    /// Moves a file into a directory for this run, and returns its new path.
    pub(super) fn set_aside(&self, path: &RelativePath) -> io::Result<RelativePath> {
        let name = path.file.as_deref().expect("only a file is set aside");
        let mut aside = path.clone();
        aside.directories.splice(..0, [OWN, REPLACED, &self.run.to_string()].map(str::to_owned));
        let from = self.descend(path, |parent, name| open_directory(parent, name))?;
        let to = self.descend(&aside, |parent, name| make_directory(parent, name))?;
        deletion::rename_at((from, name), (to, name)).map(|()| aside)
    }

    /// Makes the names of all files durable.
    pub(super) fn flush(&self) -> io::Result<()> {
        // An empty directory that stays does no harm.
        let _ = deletion::remove_empty_directory_at(&self.own, PARTIAL);
        Ok(syncfs(&self.root)?)
    }
}

impl PartialFile {
    pub(super) fn append(&mut self, pieces: &[Bytes]) -> io::Result<()> {
        pieces.iter().try_for_each(|piece| self.file.write_all(piece))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // A committed file has left this name, and the next run removes one that stays.
        let _ = deletion::remove_file_at(&self.directory, &self.name, Grounds::OwnFile);
    }
}
