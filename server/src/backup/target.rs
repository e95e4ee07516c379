//! Writes the drives of a backup as sparse files, into a directory or a tar archive.
//!
//! Every drive's directory first gets the file that marks it as incomplete, and that file is
//! replaced last ([`backup`]).

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_admin::status::backup::Blocks;
use basalt_cluster::drives::DATA_FILE;
use basalt_cluster::drives::backup::{self, Marker};
use basalt_config::error::CommandError;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::files::further_file_name;
use basalt_engine::units::{BLOCK_BYTES, BlockIndex};
use tar_core::builder::EntryBuilder;
use tar_core::{EntryType, HEADER_SIZE, SparseEntry};

use super::unnamed;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// One data file of a drive's copy. All blocks count from the start of the drive.
pub(super) struct DataFile {
    pub(super) start: u64,
    pub(super) blocks: u64,
    pub(super) extents: Vec<Blocks>,
}

impl DataFile {
    pub(super) fn name(&self) -> String {
        match self.start {
            0 => DATA_FILE.to_owned(),
            start => further_file_name(DATA_FILE, BlockIndex(start)),
        }
    }

    /// The offset and length of each extent within the file, in bytes.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.extents.iter().map(|(at, blocks)| ((at - self.start) * BLOCK, blocks * BLOCK))
    }
}

/// The name of each drive's directory, and its marker.
pub(super) type Markers<'a> = [(&'a str, Marker)];

pub(super) trait Target {
    /// Makes the directories of the `drives`. `modified` is in seconds since 1970.
    fn begin(&mut self, drives: &Markers, modified: u64) -> io::Result<()>;
    fn begin_file(&mut self, drive: &str, file: &DataFile) -> io::Result<()>;
    /// Takes the next bytes of the file's extents.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes the backup durable and complete.
    fn finish(&mut self, drives: &Markers) -> io::Result<()>;
}

/// Its data files get their names last, so even a killed backup leaves no data behind. On a file
/// system without unnamed files, the next backup to the directory removes them.
pub(super) struct Directory {
    path: PathBuf,
    /// Keeps a second backup from taking this one for interrupted.
    _lock: File,
    /// Each file with its final path, and whether it already has that path.
    files: Vec<(File, PathBuf, bool)>,
    /// The ranges of the last file that are still to be written.
    unwritten: VecDeque<(u64, u64)>,
    is_complete: bool,
}

impl Directory {
    pub(super) fn prepare(path: &Path) -> Result<Self, CommandError> {
        let what = format!("{} cannot take the backup", path.display());
        let unusable = |error: io::Error| {
            CommandError::machine(
                &what,
                error.to_string(),
                "name a directory that you may write to",
            )
        };
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(unusable)?;
        let lock = File::open(path).map_err(unusable)?;
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            return Err(CommandError::usage(
                &what,
                "another process uses it",
                "name another directory",
            ));
        }
        let entries = fs::read_dir(path)
            .and_then(Iterator::collect::<io::Result<Vec<_>>>)
            .map_err(unusable)?;
        let held = Vec::from_iter(
            entries.iter().map(fs::DirEntry::path).filter(|it| !it.ends_with("lost+found")),
        );
        if let Some(other) = held.iter().find(|it| it.is_symlink() || !backup::is_interrupted(it)) {
            return Err(CommandError::usage(
                &what,
                format!("it holds {}", other.display()),
                "name a new or empty directory",
            ));
        }
        held.iter().try_for_each(|drive| remove_incomplete(drive)).map_err(unusable)?;
        let (files, unwritten) = Default::default();
        Ok(Self { path: path.to_owned(), _lock: lock, files, unwritten, is_complete: false })
    }

    fn mark(&self, drives: &Markers) -> io::Result<()> {
        for (drive, text) in drives.iter().map(|(drive, it)| (self.path.join(drive), it.text())) {
            let mut marker = File::create(drive.join(backup::FILE))?;
            marker.write_all(text.as_bytes())?;
            marker.sync_all()?;
            File::open(drive)?.sync_all()?;
        }
        File::open(&self.path)?.sync_all()
    }
}

/// Removes only what a backup writes, and the marker last.
fn remove_incomplete(drive: &Path) -> io::Result<()> {
    for entry in fs::read_dir(drive)? {
        let entry = entry?;
        if backup::is_data_file(&entry.file_name().to_string_lossy()) {
            deletion::remove_file(entry.path(), Grounds::Requested)?;
        }
    }
    deletion::remove_file(drive.join(backup::FILE), Grounds::OwnFile)?;
    deletion::remove_empty_directory(drive)
}

impl Target for Directory {
    fn begin(&mut self, drives: &Markers, _: u64) -> io::Result<()> {
        drives.iter().try_for_each(|(drive, _)| {
            DirBuilder::new().mode(0o700).create(self.path.join(drive))
        })?;
        self.mark(drives)
    }

    fn begin_file(&mut self, drive: &str, file: &DataFile) -> io::Result<()> {
        assert!(self.unwritten.is_empty(), "the previous file is written whole");
        let directory = self.path.join(drive);
        let path = directory.join(file.name());
        let (opened, is_named) = match unnamed::create(&directory) {
            Some(unnamed) => (unnamed, false),
            None => {
                (OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?, true)
            }
        };
        let sized = opened.set_len(file.blocks * BLOCK);
        self.files.push((opened, path, is_named));
        self.unwritten = file.ranges().collect();
        sized
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (file, ..) = self.files.last().expect("a file was begun");
            let (at, length) = self.unwritten.pop_front().expect("the bytes belong to an extent");
            let part;
            (part, bytes) = bytes.split_at(bytes.len().min(length as usize));
            file.write_all_at(part, at)?;
            if let rest @ 1.. = length - part.len() as u64 {
                self.unwritten.push_front((at + part.len() as u64, rest));
            }
        }
        Ok(())
    }

    fn finish(&mut self, drives: &Markers) -> io::Result<()> {
        assert!(self.unwritten.is_empty(), "the last file is written whole");
        self.files.iter().try_for_each(|(file, ..)| file.sync_all())?;
        for (file, path, is_named) in self.files.iter_mut().filter(|(.., is_named)| !is_named) {
            unnamed::link(file, path)?;
            *is_named = true;
        }
        drives.iter().try_for_each(|(drive, _)| File::open(self.path.join(drive))?.sync_all())?;
        self.is_complete = true;
        self.mark(drives)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        for (_, path, _) in
            self.files.iter().filter(|(.., is_named)| *is_named && !self.is_complete)
        {
            // The marker still says that the backup is incomplete.
            let _ = deletion::remove_file(path, Grounds::NeverUsed);
        }
    }
}

/// In GNU tar's format, whose sparse files have no size limit.
pub(super) struct Archive {
    out: BufWriter<File>,
    modified: u64,
}

impl Archive {
    pub(super) fn to_standard_output() -> io::Result<Self> {
        let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Self { out: BufWriter::new(out), modified: 0 })
    }

    fn entry(&self, path: &str, mode: u32, bytes: u64) -> io::Result<EntryBuilder> {
        let (user, group) =
            (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let mut entry = EntryBuilder::new_gnu();
        let filled = entry.path(path).entry_type(EntryType::Regular).mode(mode);
        let filled = filled.and_then(|it| {
            it.uid(user.into())?.gid(group.into())?.mtime(self.modified)?.size(bytes)
        });
        filled.map_err(io::Error::other)?;
        Ok(entry)
    }

    fn mark(&mut self, drives: &Markers) -> io::Result<()> {
        for (drive, marker) in drives {
            let text = marker.text();
            let mut entry =
                self.entry(&format!("{drive}/{}", backup::FILE), 0o600, text.len() as u64)?;
            self.out.write_all(&entry.finish_bytes())?;
            let mut padded = text.as_bytes().to_vec();
            padded.resize(text.len().next_multiple_of(HEADER_SIZE), 0);
            self.out.write_all(&padded)?;
        }
        Ok(())
    }
}

impl Target for Archive {
    fn begin(&mut self, drives: &Markers, modified: u64) -> io::Result<()> {
        self.modified = modified;
        for (drive, _) in drives {
            let mut entry = self.entry(&format!("{drive}/"), 0o700, 0)?;
            self.out.write_all(&entry.entry_type(EntryType::Directory).finish_bytes())?;
        }
        self.mark(drives)
    }

    fn begin_file(&mut self, drive: &str, file: &DataFile) -> io::Result<()> {
        // An empty extent at the end gives the unpacked file its length.
        let ranges = file.ranges().chain([(file.blocks * BLOCK, 0)]);
        let map = Vec::from_iter(ranges.map(|(offset, length)| SparseEntry { offset, length }));
        let bytes = map.iter().map(|it| it.length).sum();
        let mut entry = self.entry(&format!("{drive}/{}", file.name()), 0o600, bytes)?;
        self.out.write_all(&entry.sparse(&map, file.blocks * BLOCK).finish_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)
    }

    fn finish(&mut self, drives: &Markers) -> io::Result<()> {
        self.mark(drives)?;
        self.out.write_all(&[0; 2 * HEADER_SIZE])?;
        self.out.flush()?;
        match self.out.get_ref().sync_all() {
            // A pipe has nothing to make durable.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }
}
