//! Reads a backup from a [directory](super::directory) or an [archive](super::archive): passes the
//! blocks that are not zeros to a [`Sink`], and lists what it found in an [`Inventory`].

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use basalt_cluster::drives::DATA_FILE;
use basalt_cluster::drives::backup::{self, Marker};
use basalt_config::error::CommandError;
use basalt_engine::superblock::{Copies, REGION_END};
use basalt_engine::units::BLOCK_BYTES;

use super::archive::Archive;
use super::directory::Directory;
use super::inventory::{Inventory, Label};
use crate::backup::digest::{Digest, is_zero};

/// Files are read in windows of this size. The first one holds the superblock.
const WINDOW_BYTES: u64 = REGION_END.0 * BLOCK_BYTES as u64;

/// A file in the directory of a backup's drive.
pub(super) struct Entry {
    /// From 1.
    pub(super) drive: usize,
    pub(super) name: String,
    pub(super) length: u64,
    /// The offset and length of each part that is no hole. They ascend, and lie within the file.
    pub(super) extents: Vec<(u64, u64)>,
}

impl Entry {
    pub(super) fn stored_bytes(&self) -> u64 {
        self.extents.iter().map(|(_, length)| length).sum()
    }
}

/// The number of the drive whose directory has this name.
pub(super) fn drive_number(name: &str) -> Option<usize> {
    let number = name.strip_prefix("drive")?.parse::<u16>().ok()?;
    (number > 0 && name == format!("drive{number}")).then_some(number.into())
}

pub(super) fn is_wanted(name: &str) -> bool {
    backup::is_data_file(name) || name == backup::FILE || name == backup::COPY_FILE
}

pub(super) trait Reader {
    /// Starts a reading. A pipe has only one.
    fn begin(&mut self) -> io::Result<()>;
    fn next(&mut self) -> io::Result<Option<Entry>>;
    /// Reads the next bytes of the entry's extents, which belong at byte `at` of the file.
    fn fill(&mut self, at: u64, buffer: &mut [u8]) -> io::Result<()>;
    fn can_rewind(&self) -> bool;
    /// The directories that hold the backup's files.
    fn places(&self) -> Vec<PathBuf>;
}

pub(super) trait Sink {
    fn marker(&mut self, drive: usize, marker: &Marker) -> Result<(), CommandError>;
    fn begin_file(&mut self, entry: &Entry) -> Result<(), CommandError>;
    /// Takes blocks of the file that was begun last.
    fn data(&mut self, at: u64, blocks: &[u8]) -> Result<(), CommandError>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// The markers, and the start of each data file.
    Superblocks,
    Everything,
}

pub(super) struct Input {
    name: String,
    reader: Box<dyn Reader>,
}

impl Input {
    pub(super) fn open(path: &Path) -> Result<Self, CommandError> {
        let is_piped = path.as_os_str() == "-";
        let name = if is_piped { "standard input".to_owned() } else { path.display().to_string() };
        let unusable = |cause: &str, remedy: &str| {
            CommandError::usage(format!("{name} is not a backup"), cause, remedy)
        };
        if is_piped && io::stdin().is_terminal() {
            return Err(unusable("it is a terminal", "pipe the archive in, or name the backup"));
        }
        if !is_piped && [backup::FILE, DATA_FILE].iter().any(|it| path.join(it).exists()) {
            let remedy = "name the directory that holds drive1, drive2 and so on";
            return Err(unusable("it is the directory of one drive", remedy));
        }
        let open = || -> io::Result<Box<dyn Reader>> {
            Ok(match is_piped {
                true => Box::new(Archive::new(io::stdin().as_fd().try_clone_to_owned()?.into())?),
                false if fs::metadata(path)?.is_dir() => Box::new(Directory::new(path)?),
                false => Box::new(Archive::new(File::open(path)?)?),
            })
        };
        let reader = open().map_err(|error| unreadable(&name, None, &error))?;
        Ok(Self { name, reader })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn can_rewind(&self) -> bool {
        self.reader.can_rewind()
    }

    pub(super) fn places(&self) -> Vec<PathBuf> {
        self.reader.places()
    }

    pub(super) fn read(
        &mut self,
        depth: Depth,
        sink: &mut dyn Sink,
    ) -> Result<Inventory, CommandError> {
        let (name, reader) = (&self.name, &mut *self.reader);
        let mut inventory = Inventory::new(depth == Depth::Everything);
        reader.begin().map_err(|error| unreadable(name, None, &error))?;
        while let Some(entry) = reader.next().map_err(|error| unreadable(name, None, &error))? {
            let failed = |error| unreadable(name, Some(&entry), &error);
            let (found, mut windows) = (inventory.drive(entry.drive), Windows::of(&entry));
            if !backup::is_data_file(&entry.name) {
                let text = windows.next(reader).map_err(failed)?.map_or(&[][..], |it| it.1);
                let marker = Marker::parse(&text[..text.len().min(entry.length as usize)]);
                match entry.name == backup::FILE {
                    true => sink.marker(entry.drive, found.marker.insert(marker))?,
                    false => found.was_started = true,
                }
                continue;
            }
            if found.files.iter().any(|file| file.name == entry.name) {
                return Err(failed(io::Error::other("the archive holds that file twice")));
            }
            sink.begin_file(&entry)?;
            let mut digest = Digest::default();
            while let Some((at, blocks)) = windows.next(reader).map_err(failed)? {
                if at == 0 && entry.name == DATA_FILE {
                    found.label = Copies::in_region(blocks).chosen().map(Label::of);
                }
                if depth == Depth::Superblocks {
                    break;
                }
                digest.add(at, blocks);
                runs_of_data(blocks).try_for_each(|(from, run)| sink.data(at + from, run))?;
            }
            let mut file = digest.finish(entry.name.clone(), entry.length);
            if depth == Depth::Superblocks {
                file.data_bytes = entry.stored_bytes();
            }
            found.files.push(file);
        }
        Ok(inventory)
    }
}

/// Turns extents, which an archive may cut anywhere, into whole blocks.
struct Windows<'a> {
    extents: &'a [(u64, u64)],
    /// The bytes of the first extent that have been read.
    done: u64,
    buffer: Vec<u8>,
}

impl<'a> Windows<'a> {
    fn of(entry: &'a Entry) -> Self {
        Self { extents: &entry.extents, done: 0, buffer: vec![0; WINDOW_BYTES as usize] }
    }

    /// The offset of the next window with data, and its blocks up to the last that has any.
    fn next(&mut self, reader: &mut dyn Reader) -> io::Result<Option<(u64, &[u8])>> {
        let Some((first, _)) = self.extents.first() else { return Ok(None) };
        let (start, mut filled) = ((first + self.done) / WINDOW_BYTES * WINDOW_BYTES, 0);
        while let Some((offset, length)) = self.extents.first()
            && offset + self.done - start < WINDOW_BYTES
        {
            let at = offset + self.done;
            let from = (at - start) as usize;
            let to = (offset + length - start).min(WINDOW_BYTES) as usize;
            self.buffer[filled..from].fill(0);
            reader.fill(at, &mut self.buffer[from..to])?;
            (filled, self.done) = (to, self.done + (to - from) as u64);
            if self.done == *length {
                (self.extents, self.done) = (&self.extents[1..], 0);
            }
        }
        let end = filled.next_multiple_of(BLOCK_BYTES);
        self.buffer[filled..end].fill(0);
        Ok(Some((start, &self.buffer[..end])))
    }
}

/// The stretches of `blocks` without a block of zeros, each with its offset.
fn runs_of_data(blocks: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let bytes_while = |from: usize, is_hole: bool| {
            let rest = blocks[from..].chunks(BLOCK_BYTES);
            rest.take_while(|block| is_zero(block) == is_hole).count() * BLOCK_BYTES
        };
        let start = at + bytes_while(at, true);
        at = start + bytes_while(start, false);
        (start < at).then(|| (start as u64, &blocks[start..at]))
    })
}

fn unreadable(name: &str, entry: Option<&Entry>, error: &io::Error) -> CommandError {
    let place = entry.map(|it| format!(" in drive{}/{}", it.drive, it.name)).unwrap_or_default();
    let (cause, remedy) = match error.kind() {
        ErrorKind::UnexpectedEof => (
            format!("it ends too early{place}"),
            "check the program that wrote or sent it, or use another backup",
        ),
        ErrorKind::InvalidData => (
            error.to_string(),
            "if it is compressed, pipe it in, as in `zstd -dc FILE | basalt restore - DRIVES...`. \
             Otherwise use another backup",
        ),
        _ => (format!("{error}{place}"), "check its path, its permissions and its storage"),
    };
    CommandError::machine(format!("the backup in {name} cannot be read"), cause, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every byte that is stored is a one.
    struct Ones;

    impl Reader for Ones {
        fn begin(&mut self) -> io::Result<()> {
            Ok(())
        }
        fn next(&mut self) -> io::Result<Option<Entry>> {
            Ok(None)
        }
        fn fill(&mut self, _: u64, buffer: &mut [u8]) -> io::Result<()> {
            buffer.fill(1);
            Ok(())
        }
        fn can_rewind(&self) -> bool {
            false
        }
        fn places(&self) -> Vec<PathBuf> {
            Vec::new()
        }
    }

    #[test]
    fn extents_that_are_cut_anywhere_become_whole_blocks() {
        let (window, length) = (WINDOW_BYTES, 6 * WINDOW_BYTES);
        let extents =
            vec![(512, 512), (3584, 1024), (window - 512, window + 1024), (5 * window + 9000, 7)];
        let (mut expected, mut written) = (vec![0; length as usize], vec![0; length as usize]);
        for (at, bytes) in &extents {
            expected[*at as usize..][..*bytes as usize].fill(1);
        }
        let entry = Entry { drive: 1, name: String::new(), length, extents };
        let mut windows = Windows::of(&entry);
        while let Some((at, blocks)) = windows.next(&mut Ones).unwrap() {
            for (from, run) in runs_of_data(blocks) {
                assert!(
                    run.len().is_multiple_of(BLOCK_BYTES) && !run.chunks(BLOCK_BYTES).any(is_zero)
                );
                written[(at + from) as usize..][..run.len()].copy_from_slice(run);
            }
        }
        assert!(written == expected);
    }
}
