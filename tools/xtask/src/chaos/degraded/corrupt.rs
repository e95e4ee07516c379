//! Ways to damage the file of a stopped drive, by the layout in docs/internals/format.md. Each first finds the place,
//! which a control run does too, and [`Damage::apply`] changes the file.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::LIMIT;
use crate::command;

const BLOCK: u64 = 4096;
/// Of an index page: its checksum and the length of its body.
const PAGE_HEADER: usize = 12;

pub(super) struct Damage {
    drive: PathBuf,
    change: Change,
}

enum Change {
    Truncate(u64),
    /// One bit in each of these bytes.
    Flip(Vec<u64>),
}

impl Damage {
    /// Cuts the file off behind its first segment.
    pub(super) fn truncation(drive: &Path) -> Result<Self> {
        let file = open(drive)?;
        let (first, length) = segments(&file)?;
        let end = (first + length) * BLOCK;
        ensure!(file.metadata()?.len() > end, "{} has only one segment", drive.display());
        Ok(Self { drive: drive.to_owned(), change: Change::Truncate(end) })
    }

    /// Flips a bit in every index page that begins with an object whose name has this prefix. Superseded pages
    /// are among them, which does no harm.
    pub(super) fn in_index(drive: &Path, prefix: &str) -> Result<Self> {
        let file = open(drive)?;
        let mut bytes = Vec::new();
        let mut start = [0; 128];
        for block in segments(&file)?.0..file.metadata()?.len() / BLOCK {
            file.read_exact_at(&mut start, block * BLOCK)?;
            if first_object(&start).is_some_and(|name| name.starts_with(prefix.as_bytes())) {
                bytes.push(block * BLOCK + 100);
            }
        }
        ensure!(!bytes.is_empty(), "{} has no index page for {prefix}", drive.display());
        Ok(Self { drive: drive.to_owned(), change: Change::Flip(bytes) })
    }

    /// Flips a bit in the drive's shard of an object, which `basalt inspect` locates.
    pub(super) fn in_shard(program: &Path, drive: &Path, object: &str) -> Result<Self> {
        let mut inspect = Command::new(program);
        let report =
            command::output(inspect.arg("inspect").arg(drive).args(["--key", object]), LIMIT)?;
        let report = String::from_utf8_lossy(&report);
        let first = first_block(&report).with_context(|| format!("no shard in: {report}"))?;
        // Behind the checksum block.
        Ok(Self { drive: drive.to_owned(), change: Change::Flip(vec![(first + 2) * BLOCK]) })
    }

    pub(super) fn apply(&self) -> Result<()> {
        let file = open(&self.drive)?;
        match &self.change {
            Change::Truncate(length) => file.set_len(*length)?,
            Change::Flip(bytes) => {
                for at in bytes {
                    let mut byte = [0];
                    file.read_exact_at(&mut byte, *at)?;
                    file.write_all_at(&[byte[0] ^ 1], *at)?;
                }
            }
        }
        Ok(file.sync_all()?)
    }
}

/// Whether `basalt inspect --verify` finds no fault on a stopped drive.
pub(super) fn is_intact(program: &Path, drive: &Path) -> bool {
    command::output(Command::new(program).args(["inspect", "--verify"]).arg(drive), LIMIT).is_ok()
}

fn open(drive: &Path) -> Result<File> {
    let path = drive.join("basalt.data");
    let file = OpenOptions::new().read(true).write(true).open(&path);
    file.with_context(|| format!("opening {}", path.display()))
}

/// The first block of the first segment, and the blocks of each.
fn segments(file: &File) -> Result<(u64, u64)> {
    let field = |at| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, at).map(|()| u64::from_le_bytes(bytes))
    };
    Ok((field(96)?, field(104)?))
}

/// The name in the first row of an index page, if the block begins like one and that row is an object's.
fn first_object(block: &[u8]) -> Option<&[u8]> {
    // Nothing shared with a row before, the subject's length, the table of keys, the keyspace of objects.
    let [0, length, 0, 1, rest @ ..] = block.get(PAGE_HEADER..)? else { return None };
    // The name follows the bucket's incarnation.
    rest.get(8..usize::from(*length).checked_sub(2)?)
}

fn first_block(report: &str) -> Option<u64> {
    let (_, extents) = report.split_once(" blocks in ")?;
    let mut numbers = extents.split(|it: char| !it.is_ascii_digit());
    numbers.find(|number| !number.is_empty())?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_of_objects_has_a_first_object() {
        // The first leaf of the example in engine/test-vectors.md.
        let mut page =
            *b"\x23\x23\xd9\x65\x3e\x73\x2e\xfe\x8b\0\0\0\0\x0d\0\x01\0\0\0\0\0\0\0\x0aa/b\0\x72";
        assert_eq!(first_object(&page), Some(&b"a/b"[..]));
        page[14] = 2;
        assert_eq!(first_object(&page), None);
        assert_eq!(first_object(&[0; 128]), None);
    }
}
