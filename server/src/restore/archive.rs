//! Lists and reads the files of a backup in a tar archive, from a file or a pipe. It may also be an
//! archive that `tar` made of a backup's directory. No path in it is ever used to write.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Seek, SeekFrom};
use std::path::PathBuf;

use tar_core::HEADER_SIZE;
use tar_core::parse::{Limits, ParseEvent, Parser};

use super::input::{Entry, Reader, drive_number, is_wanted};

/// Enough for a file of 8 TiB with an extent in every 128 KiB.
const EXTENTS_MAX: usize = 1 << 26;
/// No data file is longer, and sums of such lengths do not overflow.
const LENGTH_MAX: u64 = 1 << 50;

pub(super) struct Archive {
    file: File,
    /// Where the archive begins in the file. `None` for a pipe.
    start: Option<u64>,
    /// The bytes that were read from the file, but not consumed.
    ahead: Cursor<Vec<u8>>,
    /// The remaining bytes of the current member, with its padding.
    unread: u64,
    /// The directory that holds the drives, once one was seen.
    root: Option<String>,
}

struct Member {
    path: String,
    is_file: bool,
    length: u64,
    extents: Vec<(u64, u64)>,
}

impl Archive {
    pub(super) fn new(mut file: File) -> io::Result<Self> {
        let start = file.metadata()?.is_file().then(|| file.stream_position()).transpose()?;
        Ok(Self { file, start, ahead: Cursor::default(), unread: 0, root: None })
    }

    fn skip_unread(&mut self) -> io::Result<()> {
        let unread = std::mem::take(&mut self.unread);
        let rest = unread - io::copy(&mut (&mut self.ahead).take(unread), &mut io::sink())?;
        let is_there = match self.start {
            Some(_) => {
                let rest = i64::try_from(rest).map_err(damaged)?;
                self.file.seek(SeekFrom::Current(rest))? <= self.file.metadata()?.len()
            }
            None => io::copy(&mut (&self.file).take(rest), &mut io::sink())? == rest,
        };
        if is_there { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    fn next_member(&mut self) -> io::Result<Option<Member>> {
        self.skip_unread()?;
        let limits = Limits { max_sparse_entries: EXTENTS_MAX, ..Limits::default() };
        let mut parser = Parser::new(limits);
        loop {
            let position = self.ahead.position() as usize;
            let pending = &self.ahead.get_ref()[position..];
            let (consumed, entry, length, extents) = match parser.parse(pending).map_err(damaged)? {
                ParseEvent::NeedData { min_bytes } => {
                    // Doubling keeps a long map of extents from being parsed once for each block.
                    let (held, bytes) = (pending.len(), self.ahead.get_mut());
                    let wanted = min_bytes.max(2 * held).max(held + HEADER_SIZE) - held;
                    bytes.drain(..position);
                    let read = (&self.file).take(wanted as u64).read_to_end(bytes)?;
                    self.ahead.set_position(0);
                    match read {
                        // The markers show whether an archive without an end is complete.
                        0 if self.ahead.get_ref().iter().all(|byte| *byte == 0) => return Ok(None),
                        0 => return Err(ErrorKind::UnexpectedEof.into()),
                        _ => continue,
                    }
                }
                ParseEvent::GlobalExtensions { consumed, .. } => {
                    self.ahead.set_position((position + consumed) as u64);
                    continue;
                }
                ParseEvent::End { .. } => {
                    // The writer of a pipe would fail if its padding were not read.
                    if self.start.is_none() {
                        io::copy(&mut self.file, &mut io::sink())?;
                    }
                    return Ok(None);
                }
                ParseEvent::Entry { consumed, entry } => {
                    let size = entry.size;
                    (consumed, entry, size, vec![(0, size)])
                }
                ParseEvent::SparseEntry { consumed, entry, sparse_map, real_size } => {
                    let extents = sparse_map.iter().map(|it| (it.offset, it.length)).collect();
                    (consumed, entry, real_size, extents)
                }
            };
            let (path, size) = (entry.path_lossy().into_owned(), entry.size);
            let is_file = !(entry.is_dir() || entry.is_symlink() || entry.is_hard_link());
            let extents = checked_extents(extents, size, length)
                .ok_or_else(|| damaged(format!("the extents of {path} are not valid")))?;
            self.unread = size.next_multiple_of(HEADER_SIZE as u64);
            self.ahead.set_position((position + consumed) as u64);
            return Ok(Some(Member { path, is_file, length, extents }));
        }
    }
}

impl Reader for Archive {
    fn begin(&mut self) -> io::Result<()> {
        if let Some(start) = self.start {
            self.file.seek(SeekFrom::Start(start))?;
            (self.ahead, self.unread) = Default::default();
        }
        Ok(())
    }

    fn next(&mut self) -> io::Result<Option<Entry>> {
        while let Some(Member { path, is_file, length, extents }) = self.next_member()? {
            let Some((root, drive, name)) = split(&path).filter(|_| is_file) else { continue };
            let known = self.root.get_or_insert_with(|| root.to_owned());
            if known != root {
                let cause = format!("it holds several backups, in {known:?} and in {root:?}");
                return Err(io::Error::other(cause));
            }
            return Ok(Some(Entry { drive, name: name.to_owned(), length, extents }));
        }
        Ok(None)
    }

    fn fill(&mut self, _: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.unread -= buffer.len() as u64;
        (&mut self.ahead).chain(&self.file).read_exact(buffer)
    }

    fn can_rewind(&self) -> bool {
        self.start.is_some()
    }

    fn places(&self) -> Vec<PathBuf> {
        Vec::new()
    }
}

/// Divides the path of a backup's file into what precedes its drive, that drive, and its name.
fn split(path: &str) -> Option<(&str, usize, &str)> {
    let (directory, name) = path.rsplit_once('/').filter(|(_, name)| is_wanted(name))?;
    let (root, drive) = directory.rsplit_once('/').unwrap_or((".", directory));
    Some((root, drive_number(drive)?, name))
}

/// The extents that are not empty, if they ascend within `length` and add up to `size`.
fn checked_extents(
    mut extents: Vec<(u64, u64)>,
    size: u64,
    length: u64,
) -> Option<Vec<(u64, u64)>> {
    extents.retain(|(_, bytes)| *bytes > 0);
    let (mut end, mut sum) = (0, 0);
    for (at, bytes) in &extents {
        end = at.checked_add(*bytes).filter(|_| *at >= end)?;
        sum += bytes;
    }
    (end <= length && length <= LENGTH_MAX && sum == size).then_some(extents)
}

fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("it is no tar archive, or is damaged: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_of_drive_files_are_accepted() {
        assert_eq!(split("drive12/basalt.data"), Some((".", 12, "basalt.data")));
        assert_eq!(split("a/b/drive1/basalt.backup"), Some(("a/b", 1, "basalt.backup")));
        for path in ["basalt.data", "drive0/basalt.data", "drive01/basalt.data", "drive1/notes"] {
            assert_eq!(split(path), None, "{path}");
        }
    }

    #[test]
    fn extents_must_ascend_within_the_file_and_match_the_size() {
        assert_eq!(checked_extents(vec![(0, 2), (5, 3), (9, 0)], 5, 9), Some(vec![(0, 2), (5, 3)]));
        for extents in
            [[(5, 3), (0, 2)], [(0, 2), (7, 3)], [(0, 2), (5, 2)], [(0, 2), (u64::MAX, 3)]]
        {
            assert_eq!(checked_extents(extents.to_vec(), 5, 9), None, "{extents:?}");
        }
    }
}
