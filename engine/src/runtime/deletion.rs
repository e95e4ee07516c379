//! Every deletion of a file by the server and its offline commands, including a rename over one.
//! `clippy.toml` forbids these calls elsewhere. All functions block.
//!
//! Invariant: a caller states its [`Grounds`], and a data file is never deleted as [`Grounds::OwnFile`].
#![expect(clippy::disallowed_methods, reason = "this is the module that may delete files")]

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, RenameFlags, renameat, renameat_with, statat, unlinkat};
use rustix::io::Errno;

use super::files::{DATA_FILE, SET_ASIDE_PREFIX, further_file_start};

/// Why a file may be destroyed. A clock, a side file, a name or a listing is not enough.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grounds {
    /// It is a temporary file, a marker or a queue file that Basalt wrote, and holds no objects.
    OwnFile,
    /// A user has asked for exactly this.
    Requested,
    /// Its own contents show that it never held an object.
    NeverUsed,
    /// Committed records prove that nothing needs it.
    Unneeded,
}

impl Grounds {
    fn check(self, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_data_file = name == DATA_FILE
            || name.starts_with(SET_ASIDE_PREFIX)
            || further_file_start(DATA_FILE, &name).is_some();
        if self == Self::OwnFile && is_data_file {
            let cause = format!("{} is a data file, and is not deleted", path.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, cause));
        }
        Ok(())
    }
}

/// Succeeds if the file is already gone.
pub fn remove_file(path: impl AsRef<Path>, grounds: Grounds) -> io::Result<()> {
    remove_file_at(CWD, path, grounds)
}

/// As [`remove_file`], in an open directory.
pub fn remove_file_at(
    directory: impl AsFd,
    name: impl AsRef<Path>,
    grounds: Grounds,
) -> io::Result<()> {
    grounds.check(name.as_ref())?;
    match unlinkat(directory, name.as_ref(), AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        removed => Ok(removed?),
    }
}

/// Removes a directory with all its contents. A directory is never [`Grounds::OwnFile`].
pub fn remove_tree(path: impl AsRef<Path>, grounds: Grounds) -> io::Result<()> {
    if grounds == Grounds::OwnFile {
        let cause = format!("{} may hold data files, and is not deleted", path.as_ref().display());
        return Err(io::Error::new(ErrorKind::InvalidInput, cause));
    }
    fs::remove_dir_all(path)
}

/// This needs no grounds, because the kernel refuses a directory with contents.
pub fn remove_empty_directory(path: impl AsRef<Path>) -> io::Result<()> {
    remove_empty_directory_at(CWD, path)
}

/// As [`remove_empty_directory`], in an open directory.
pub fn remove_empty_directory_at(directory: impl AsFd, name: impl AsRef<Path>) -> io::Result<()> {
    Ok(unlinkat(directory, name.as_ref(), AtFlags::REMOVEDIR)?)
}

/// Renames a file atomically. The `grounds` are those for destroying a file at `to`.
pub fn replace(from: impl AsRef<Path>, to: impl AsRef<Path>, grounds: Grounds) -> io::Result<()> {
    replace_at((CWD, from), (CWD, to), grounds)
}

/// As [`replace`], between open directories.
pub fn replace_at(
    (from_directory, from): (impl AsFd, impl AsRef<Path>),
    (to_directory, to): (impl AsFd, impl AsRef<Path>),
    grounds: Grounds,
) -> io::Result<()> {
    grounds.check(to.as_ref())?;
    Ok(renameat(from_directory, from.as_ref(), to_directory, to.as_ref())?)
}

/// Renames a file, or fails with [`ErrorKind::AlreadyExists`]. Some file systems cannot do both in
/// one step, so the caller must keep other processes from creating `to`.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    rename_at((CWD, from), (CWD, to))
}

/// As [`rename`], between open directories.
pub fn rename_at(
    (from_directory, from): (impl AsFd, impl AsRef<Path>),
    (to_directory, to): (impl AsFd, impl AsRef<Path>),
) -> io::Result<()> {
    let (from, to) = (from.as_ref(), to.as_ref());
    match renameat_with(&from_directory, from, &to_directory, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL) => match statat(&to_directory, to, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => Err(Errno::EXIST.into()),
            Err(Errno::NOENT) => Ok(renameat(from_directory, from, to_directory, to)?),
            Err(error) => Err(error.into()),
        },
        renamed => Ok(renamed?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_file_is_never_deleted_as_an_own_file() {
        let directory = tempfile::tempdir().unwrap();
        let marker = directory.path().join("basalt.data-holds-your-objects.txt");
        fs::write(&marker, "marker").unwrap();
        for name in ["basalt.data", "basalt.data.from-block-4096", "basalt.reverted-1-basalt.data"]
        {
            let path = directory.path().join(name);
            fs::write(&path, "objects").unwrap();
            assert!(remove_file(&path, Grounds::OwnFile).is_err(), "{name}");
            assert!(replace(&marker, &path, Grounds::OwnFile).is_err(), "{name}");
            assert!(remove_tree(directory.path(), Grounds::OwnFile).is_err());
            assert_eq!(rename(&marker, &path).unwrap_err().kind(), ErrorKind::AlreadyExists);
            assert_eq!(fs::read(&path).unwrap(), b"objects");
            remove_file(&path, Grounds::Unneeded).unwrap();
        }
        for _ in 0..2 {
            remove_file(&marker, Grounds::OwnFile).unwrap();
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
