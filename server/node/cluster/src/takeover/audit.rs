//! Finds, while a check walks a drive, the files that conversion could not read or remove.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use basalt_minio::{FileKind, FileSystem, LocalFiles, SYSTEM_BUCKET, Stat};
use bytes::Bytes;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

/// A drive reports this many paths at most. The remedy is usually the same for all.
const PATHS_MAX: usize = 16;

pub(super) struct AuditedFiles {
    files: LocalFiles,
    root: PathBuf,
    /// Paths and what is wrong with them. `None` outside a check.
    obstacles: Option<Mutex<BTreeMap<String, String>>>,
}

impl AuditedFiles {
    pub(super) fn new(root: PathBuf, is_check: bool) -> Self {
        Self {
            files: LocalFiles::new(root.clone()),
            root,
            obstacles: is_check.then(Mutex::default),
        }
    }

    pub(super) fn obstacles(&self) -> BTreeMap<String, String> {
        let found = self.obstacles.as_ref().map(|found| found.lock());
        found.map(|it| it.unwrap_or_else(PoisonError::into_inner).clone()).unwrap_or_default()
    }

    fn audit_directory(&self, path: &Path) {
        let removable = access(path, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK);
        self.note(path, "conversion cannot remove the files in it", removable);
    }

    fn audit_file(&self, path: &Path) {
        match access(path, Access::READ_OK | Access::WRITE_OK) {
            // It is immutable. Other files need no write permission to be removed.
            Err(Errno::PERM) => self.note(path, "conversion cannot remove it", Err(Errno::PERM)),
            Err(_) => self.note(path, "it cannot be read", access(path, Access::READ_OK)),
            Ok(()) => {}
        }
    }

    fn note(&self, path: &Path, consequence: &str, result: Result<(), Errno>) {
        // A running MinIO may have deleted it.
        let (Some(found), Err(error)) = (&self.obstacles, result) else { return };
        let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
        if !matches!(error, Errno::NOENT | Errno::NOTDIR) && found.len() < PATHS_MAX {
            found.insert(path.display().to_string(), format!("{consequence}: {error}"));
        }
    }
}

fn access(path: &Path, access: Access) -> Result<(), Errno> {
    accessat(CWD, path, access, AtFlags::EACCESS)
}

impl FileSystem for AuditedFiles {
    fn stat(&self, path: &[u8]) -> io::Result<Option<Stat>> {
        self.files.stat(path)
    }

    fn read(&self, path: &[u8], offset: u64, length: usize) -> io::Result<Option<(Bytes, u64)>> {
        let read = self.files.read(path, offset, length)?;
        // No walk lists the directories of these files.
        if self.obstacles.is_some() && read.is_some() && path.ends_with(b"/fs.json") {
            let file = self.root.join(OsStr::from_bytes(path));
            file.parent().into_iter().for_each(|directory| self.audit_directory(directory));
        }
        Ok(read)
    }

    fn read_dir(
        &self,
        path: &[u8],
        visit: &mut dyn FnMut(&[u8], FileKind) -> bool,
    ) -> io::Result<bool> {
        if self.obstacles.is_none() || path.is_empty() || path.starts_with(SYSTEM_BUCKET.as_bytes())
        {
            return self.files.read_dir(path, visit);
        }
        let directory = self.root.join(OsStr::from_bytes(path));
        self.audit_directory(&directory);
        self.files.read_dir(path, &mut |name, kind| {
            if kind == FileKind::File {
                self.audit_file(&directory.join(OsStr::from_bytes(name)));
            }
            visit(name, kind)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use rustix::process::{Uid, geteuid};

    use super::*;

    #[test]
    fn unwritable_directories_and_unreadable_files_are_named() {
        let root = tempfile::tempdir().unwrap();
        let keys = [("fixed", 0o555, 0o644), ("secret", 0o777, 0), ("sound", 0o777, 0o444)];
        let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
        set_mode(root.path(), 0o777).unwrap();
        for (key, directory_mode, file_mode) in keys {
            let directory = root.path().join(key);
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("part.1"), "data").unwrap();
            set_mode(&directory.join("part.1"), file_mode).unwrap();
            set_mode(&directory, directory_mode).unwrap();
        }
        let files = AuditedFiles::new(root.path().to_owned(), true);
        let walk = move || {
            // Permissions do not apply to root. This changes only the calling thread.
            if geteuid().is_root() {
                rustix::thread::set_thread_uid(Uid::from_raw(65534)).unwrap();
            }
            for (key, ..) in keys {
                assert!(files.read_dir(key.as_bytes(), &mut |_, _| true).unwrap());
            }
            files.obstacles().into_keys().map(PathBuf::from).collect::<Vec<_>>()
        };
        #[expect(clippy::disallowed_methods, reason = "the test changes this thread's user")]
        let named = std::thread::spawn(walk).join().unwrap();
        assert_eq!(named, ["fixed", "secret/part.1"].map(|path| root.path().join(path)));
    }
}
