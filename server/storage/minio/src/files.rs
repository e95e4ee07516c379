//! Blocking, read-only access to the files below a drive's directory.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::OnceLock;

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, RawDir, ResolveFlags};
use rustix::io::{Errno, pread, retry_on_intr};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    File,
    Directory,
    /// A symbolic link or a special file.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    pub kind: FileKind,
    pub size: u64,
    pub time_ns: u64,
    /// Changes when an entry is added to a directory.
    pub revision: u64,
}

/// Paths are relative, and the empty path is the drive's directory. A path that leads through a
/// symbolic link fails with [`ErrorKind::Unsupported`].
pub trait FileSystem {
    fn stat(&self, path: &[u8]) -> io::Result<Option<Stat>>;

    /// Up to `length` bytes and the file's size, or `None` if there is no such regular file.
    fn read(&self, path: &[u8], offset: u64, length: usize) -> io::Result<Option<(Bytes, u64)>>;

    /// Visits the entries in any order until `visit` returns false. Returns whether there is such
    /// a directory.
    fn read_dir(
        &self,
        path: &[u8],
        visit: &mut dyn FnMut(&[u8], FileKind) -> bool,
    ) -> io::Result<bool>;
}

/// Holds no file open between calls, so that the drive can be unmounted.
pub struct LocalFiles {
    root: PathBuf,
    resolved_root: OnceLock<PathBuf>,
}

impl LocalFiles {
    pub fn new(root: PathBuf) -> Self {
        Self { root, resolved_root: OnceLock::new() }
    }

    fn open(&self, path: &[u8], flags: OFlags) -> io::Result<Option<File>> {
        let root = match self.resolved_root.get() {
            Some(root) => root,
            None => {
                let root = fs::canonicalize(&self.root)?;
                self.resolved_root.get_or_init(|| root)
            }
        };
        let path = root.join(OsStr::from_bytes(path));
        let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::empty());
        let open = || match rustix::fs::openat2(CWD, &path, flags, mode, ResolveFlags::NO_SYMLINKS)
        {
            // Some seccomp filters, such as systemd's RestrictSUIDSGID, disable openat2.
            Err(Errno::NOSYS | Errno::PERM) => match fs::canonicalize(&path) {
                Ok(resolved) if resolved == path => rustix::fs::open(&path, flags, mode),
                Ok(_) => Err(Errno::LOOP),
                Err(error) => Err(Errno::from_io_error(&error).unwrap_or(Errno::IO)),
            },
            other => other,
        };
        match retry_on_intr(open) {
            Ok(file) => Ok(Some(file.into())),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::NAMETOOLONG) => Ok(None),
            Err(Errno::LOOP) => Err(io::Error::new(
                ErrorKind::Unsupported,
                "the path has a symbolic link; replace the link with its target",
            )),
            Err(error) => Err(error.into()),
        }
    }
}

impl FileSystem for LocalFiles {
    fn stat(&self, path: &[u8]) -> io::Result<Option<Stat>> {
        let Some(file) = self.open(path, OFlags::PATH)? else { return Ok(None) };
        let stat = file.metadata()?;
        let ns = |seconds: i64, ns: i64| {
            seconds.saturating_mul(1_000_000_000).saturating_add(ns).max(0) as u64
        };
        Ok(Some(Stat {
            kind: kind_of(FileType::from_raw_mode(stat.mode())),
            size: stat.len(),
            time_ns: ns(stat.mtime(), stat.mtime_nsec()),
            // The link count reveals a directory that was added within one tick of the clock.
            revision: ns(stat.ctime(), stat.ctime_nsec()).wrapping_add(stat.nlink()),
        }))
    }

    fn read(&self, path: &[u8], offset: u64, length: usize) -> io::Result<Option<(Bytes, u64)>> {
        // Without NONBLOCK, opening a named pipe would wait for a writer.
        let Some(file) = self.open(path, OFlags::NONBLOCK)? else { return Ok(None) };
        let stat = file.metadata()?;
        if !stat.is_file() {
            return Ok(None);
        }
        let length = stat.len().saturating_sub(offset).min(length as u64) as usize;
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = offset + bytes.len() as u64;
            if retry_on_intr(|| pread(&file, spare_capacity(&mut bytes), at))? == 0 {
                break;
            }
        }
        bytes.truncate(length);
        Ok(Some((bytes.into(), stat.len())))
    }

    fn read_dir(
        &self,
        path: &[u8],
        visit: &mut dyn FnMut(&[u8], FileKind) -> bool,
    ) -> io::Result<bool> {
        let Some(directory) = self.open(path, OFlags::DIRECTORY)? else { return Ok(false) };
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut entries = RawDir::new(&directory, &mut buffer);
        while let Some(entry) = entries.next() {
            let entry = match entry {
                Err(Errno::NOENT) => return Ok(false),
                other => other?,
            };
            let name = entry.file_name();
            let mut kind = entry.file_type();
            if kind == FileType::Unknown {
                kind = match rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(Errno::NOENT) => continue,
                    other => FileType::from_raw_mode(other?.st_mode),
                };
            }
            if !matches!(name.to_bytes(), b"." | b"..") && !visit(name.to_bytes(), kind_of(kind)) {
                break;
            }
        }
        Ok(true)
    }
}

fn kind_of(kind: FileType) -> FileKind {
    match kind {
        FileType::RegularFile => FileKind::File,
        FileType::Directory => FileKind::Directory,
        _ => FileKind::Other,
    }
}
