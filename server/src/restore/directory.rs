//! Lists and reads the files of a backup in a directory, without their holes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::input::{Entry, Reader, drive_number, is_wanted};

pub(super) struct Directory {
    path: PathBuf,
    /// The number of each file's drive, its name and its path.
    files: Vec<(usize, String, PathBuf)>,
    next: usize,
    open: Option<File>,
}

impl Directory {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for (name, drive) in list(path)? {
            let Some(number) = drive_number(&name) else { continue };
            let wanted = list(&drive)?.into_iter().filter(|(name, _)| is_wanted(name));
            files.extend(wanted.map(|(name, path)| (number, name, path)));
        }
        files.sort_unstable();
        Ok(Self { path: path.to_owned(), files, next: 0, open: None })
    }
}

impl Reader for Directory {
    fn begin(&mut self) -> io::Result<()> {
        self.next = 0;
        Ok(())
    }

    fn next(&mut self) -> io::Result<Option<Entry>> {
        let Some((drive, name, path)) = self.files.get(self.next) else { return Ok(None) };
        self.next += 1;
        let file = self.open.insert(File::open(path).map_err(|error| at(path, &error))?);
        let length = file.metadata()?.len();
        let extents = extents(file, length).map_err(|error| at(path, &error))?;
        Ok(Some(Entry { drive: *drive, name: name.clone(), length, extents }))
    }

    fn fill(&mut self, at: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.open.as_ref().expect("an entry was returned").read_exact_at(buffer, at)
    }

    fn can_rewind(&self) -> bool {
        true
    }

    fn places(&self) -> Vec<PathBuf> {
        // A link may lead out of the directory.
        let files = self.files.iter().flat_map(|(.., path)| fs::canonicalize(path));
        files
            .filter_map(|file| Some(file.parent()?.to_owned()))
            .chain([self.path.clone()])
            .collect()
    }
}

fn list(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let named = |entry: fs::DirEntry| (entry.file_name().to_string_lossy().into(), entry.path());
    let listed = fs::read_dir(directory).and_then(|all| all.map(|it| it.map(named)).collect());
    listed.map_err(|error| at(directory, &error))
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

fn extents(file: &File, length: u64) -> io::Result<Vec<(u64, u64)>> {
    let (mut extents, mut end) = (Vec::new(), 0);
    while end < length {
        let start = match seek(file, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => break,
            // The file system does not know its holes.
            Err(Errno::INVAL | Errno::OPNOTSUPP) => return Ok(vec![(0, length)]),
            start => start?,
        };
        end = seek(file, SeekFrom::Hole(start))?.min(length);
        if end <= start {
            break;
        }
        extents.push((start, end - start));
    }
    Ok(extents)
}
