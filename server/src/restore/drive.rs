//! The directory of one drive that a restore writes to: its checks, its lock, and every change to
//! its files. [`super::replacement`] decides their order.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown, fchown};
use std::path::{Path, PathBuf};

use basalt_cluster::drives::backup::{self, Marker};
use basalt_cluster::drives::own_files::{Role, STAGED_PREFIX, role_of};
use basalt_cluster::drives::{self, DATA_FILE, Loss, REPLACE_MARKER_FILE};
use basalt_cluster::takeover::fence::SYSTEM_DIRECTORY;
use basalt_cluster::takeover::marker::{Marker as Takeover, Stage};
use basalt_config::error::CommandError;
use basalt_config::topology::capacity;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::{Space, sync_directory};
use basalt_engine::runtime::files::PREVIOUS_FOLDER;
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::space::{Room, SPARE_BYTES};
use crate::backup::unnamed;

pub(super) struct Drive {
    pub(super) path: PathBuf,
    /// The space for its new files. `None` while the backup is read from a pipe.
    pub(super) needed_bytes: Option<u64>,
    /// The directories that were made for it, outermost first.
    made: Vec<PathBuf>,
    _locks: Vec<File>,
    /// The new data files, each with its name and whether it has a provisional one.
    staged: Vec<(File, String, bool)>,
}

pub(super) fn refusal(path: &Path, cause: impl Into<String>, remedy: &str) -> CommandError {
    CommandError::machine(format!("nothing is restored to {}", path.display()), cause, remedy)
}

impl Drive {
    /// Makes the directory if it is missing. Dropping the drive removes it again while it is empty.
    pub(super) fn make(path: &Path) -> Result<Self, CommandError> {
        let (made, _locks, staged) = Default::default();
        let mut drive = Self { path: path.to_owned(), needed_bytes: None, made, _locks, staged };
        let missing = path.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists());
        for directory in Vec::from_iter(missing).into_iter().rev() {
            let parent = directory.parent().filter(|it| !it.as_os_str().is_empty());
            let parent = parent.unwrap_or(Path::new("."));
            let made = fs::create_dir(directory).and_then(|()| {
                drive.made.push(directory.to_owned());
                owner_for(parent)?.map_or(Ok(()), |it| chown(directory, Some(it.0), Some(it.1)))?;
                sync_directory(parent)
            });
            made.map_err(|error| {
                let cause = format!("the directory does not exist and cannot be created: {error}");
                refusal(path, cause, "mount the drive, or create the directory")
            })?;
        }
        Ok(drive)
    }

    /// Keeps servers and other restores away, and refuses a directory that cannot take a drive.
    pub(super) fn claim(&mut self) -> Result<(), CommandError> {
        let path = self.path.clone();
        if !path.is_dir() || fs::canonicalize(&path).is_ok_and(|it| it == Path::new("/")) {
            let cause = "it is not a directory, or is the root directory";
            return Err(refusal(&path, cause, "name a dedicated directory"));
        }
        for directory in self.directories() {
            self._locks.extend(drives::lock(&directory)?);
            // Some file systems lock no directory, and a reader of the drive locks only its file.
            let data = directory.join(DATA_FILE);
            let file = data.is_file().then(|| File::open(&data).ok()).flatten();
            if let Some(Err(TryLockError::WouldBlock)) = file.map(|it| it.try_lock()) {
                let cause = format!("another process has {} open", data.display());
                return Err(refusal(&path, cause, "stop that process"));
            }
            let access = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
            accessat(CWD, &directory, access, AtFlags::EACCESS).map_err(|error| {
                let cause = format!("{} cannot be written: {error}", directory.display());
                refusal(&path, cause, "run the command as root, or as the server's user")
            })?;
        }
        if let Some(fault) = drives::missing_mount(&path).filter(|_| !path.join(DATA_FILE).exists())
        {
            return Err(refusal(&path, fault.cause, &fault.remedy));
        }
        let takeover = Takeover::read(&path).ok().flatten();
        if path.join(SYSTEM_DIRECTORY).exists()
            && takeover.is_some_and(|it| it.stage != Stage::Converted)
        {
            let remedy =
                "finish or revert the takeover (`basalt minio`), or name other directories";
            return Err(refusal(&path, "it holds objects of MinIO that are not converted", remedy));
        }
        let own =
            self.list(&[Role::Drive, Role::Note, Role::Staged]).map_err(|it| self.failed(&it))?;
        match own.iter().find(|it| it.is_symlink() || !it.is_file()) {
            Some(odd) => {
                let cause = format!(
                    "{} has the name of one of Basalt's files, but is no file",
                    odd.display()
                );
                Err(refusal(&path, cause, "move it elsewhere"))
            }
            None => Ok(()),
        }
    }

    /// The drive's directory, and any folder of its old drive of a reshape.
    fn directories(&self) -> Vec<PathBuf> {
        let previous = self.path.join(PREVIOUS_FOLDER);
        let previous = (!previous.is_symlink() && previous.is_dir()).then_some(previous);
        [self.path.clone()].into_iter().chain(previous).collect()
    }

    /// The entries with one of these roles, in order.
    pub(super) fn list(&self, roles: &[Role]) -> io::Result<Vec<PathBuf>> {
        let (directories, mut paths) = (self.directories(), Vec::new());
        for directory in &directories {
            for entry in fs::read_dir(directory)? {
                let (path, name) = entry.map(|it| (it.path(), it.file_name()))?;
                if roles.contains(&role_of(&name.to_string_lossy())) && !directories.contains(&path)
                {
                    paths.push(path);
                }
            }
        }
        paths.sort_unstable();
        Ok(paths)
    }

    pub(super) fn marker(&self) -> Option<Marker> {
        Marker::read(&self.path, backup::FILE)
    }

    pub(super) fn room(&self) -> io::Result<Room> {
        let (directory, mut old_bytes) = (File::open(&self.path)?, 0);
        for file in self.list(&[Role::Drive])? {
            let file = fs::symlink_metadata(file)?;
            // Another link keeps the space in use.
            old_bytes += if file.nlink() == 1 { file.blocks() * 512 } else { 0 };
        }
        let (file_system, free_bytes) =
            (directory.metadata()?.dev(), Space::of(&directory)?.free_bytes);
        Ok(Room { file_system, free_bytes, old_bytes })
    }

    /// Begins a data file that no server sees yet.
    pub(super) fn stage(&mut self, name: &str, length: u64) -> io::Result<()> {
        let (file, is_named) = match unnamed::create(&self.path) {
            Some(file) => (file, false),
            None => (self.create_staged(name)?, true),
        };
        self.staged.push((file, name.to_owned(), is_named));
        self.staged_file().set_len(length)
    }

    /// The data file that was begun last.
    pub(super) fn staged_file(&self) -> &File {
        &self.staged.last().expect("a file was begun").0
    }

    pub(super) fn sync_staged(&self) -> io::Result<()> {
        self.staged
            .iter()
            .try_for_each(|(file, ..)| self.give_away(file).and_then(|()| file.sync_all()))
    }

    /// Gives the new data files their names.
    pub(super) fn place_staged(&mut self) -> io::Result<()> {
        for (file, name, is_named) in std::mem::take(&mut self.staged) {
            match is_named {
                true => deletion::rename(self.staged_path(&name), self.path.join(name))?,
                false => unnamed::link(&file, &self.path.join(name))?,
            }
            file.sync_all()?;
        }
        sync_directory(&self.path)
    }

    /// Writes the marker that [`Self::place_marker`] puts in effect.
    pub(super) fn stage_marker(&self, marker: &Marker) -> io::Result<()> {
        let mut file = self.create_staged(backup::FILE)?;
        file.write_all(marker.text().as_bytes())?;
        self.give_away(&file)?;
        file.sync_all()
    }

    pub(super) fn place_marker(&self) -> io::Result<()> {
        deletion::replace(
            self.staged_path(backup::FILE),
            self.path.join(backup::FILE),
            Grounds::OwnFile,
        )?;
        sync_directory(&self.path)
    }

    /// Leaves the drive empty, with the consent that lets a server heal onto it at once.
    pub(super) fn leave_for_healing(&self) -> io::Result<()> {
        Loss::Drive.mark(&self.path).map_err(|fault| io::Error::other(fault.cause))?;
        self.give_away(&File::open(self.path.join(REPLACE_MARKER_FILE))?)?;
        remove(&self.path.join(backup::FILE))?;
        sync_directory(&self.path)
    }

    /// Removes the old drive, but not the marker that keeps servers away.
    pub(super) fn remove_old(&self) -> io::Result<()> {
        assert!(matches!(self.marker(), Some(Marker::Restoring(_))), "the drive is marked first");
        let (old, marker) = (self.list(&[Role::Drive, Role::Note])?, self.path.join(backup::FILE));
        old.iter().filter(|path| **path != marker).try_for_each(|path| remove(path))?;
        for folder in &self.directories()[1..] {
            sync_directory(folder)?;
            remove(folder)?;
        }
        sync_directory(&self.path)
    }

    /// Removes the provisional files of this restore, or of an interrupted one.
    pub(super) fn remove_staged(&self) -> io::Result<()> {
        self.list(&[Role::Staged])?.iter().try_for_each(|path| remove(path))
    }

    pub(super) fn failed(&self, error: &io::Error) -> CommandError {
        let if_full = match self.needed_bytes.map(capacity::text) {
            Some(needed) => format!("free {needed} for this drive, and repeat the command"),
            None => {
                "free some space, or restore from a file or directory, which can take the space \
                     of the old drive"
                    .to_owned()
            }
        };
        self.failure(error, &if_full)
    }

    /// The marker is written while the old drive still has its space.
    pub(super) fn failed_to_mark(&self, error: &io::Error) -> CommandError {
        let if_full = format!(
            "free {} for each drive, and repeat the command: a restore marks the drives before it \
             removes their files",
            capacity::text(SPARE_BYTES)
        );
        self.failure(error, &if_full)
    }

    fn failure(&self, error: &io::Error, if_full: &str) -> CommandError {
        let remedy = match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => if_full,
            _ => "check the drive and its file system, and repeat the command",
        };
        let what = format!("the restore failed at {}", self.path.display());
        CommandError::machine(what, error.to_string(), remedy)
    }

    fn staged_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("{STAGED_PREFIX}{name}"))
    }

    fn create_staged(&self, name: &str) -> io::Result<File> {
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.staged_path(name))
    }

    fn give_away(&self, file: &File) -> io::Result<()> {
        owner_for(&self.path)?.map_or(Ok(()), |(user, group)| fchown(file, Some(user), Some(group)))
    }
}

impl Drop for Drive {
    fn drop(&mut self) {
        for directory in self.made.iter().rev() {
            // An empty directory that stays does no harm.
            let _ = remove(directory);
        }
    }
}

/// The user and group that root gives to a new file in `directory`. `None` for any other user.
fn owner_for(directory: &Path) -> io::Result<Option<(u32, u32)>> {
    let found = fs::metadata(directory)?;
    Ok(rustix::process::geteuid().is_root().then(|| (found.uid(), found.gid())))
}

/// The only deletion of a restore: of a file, or of a directory if it is empty.
fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path)?.is_dir() {
        true => deletion::remove_empty_directory(path),
        false => deletion::remove_file(path, Grounds::Requested),
    };
    removed.or_else(
        |error| if error.kind() == ErrorKind::DirectoryNotEmpty { Ok(()) } else { Err(error) },
    )
}
