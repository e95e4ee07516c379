//! The body of one upload request. It is read once for its checksums, and again for each attempt.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::parts::{PART_BYTES, Permit, Semaphore};
use crate::error::{Context, Result};
use crate::remote::call::Data;

/// Reads of this size stay in the CPU cache until they are hashed or sent.
pub(super) const READ_BYTES: usize = 256 << 10;
/// The memory of all chunks.
static MEMORY: Semaphore = Semaphore::new(6 * PART_BYTES);

pub(super) enum Chunk {
    Memory { bytes: Vec<u8>, _permit: Permit },
    File(Arc<File>, Range<u64>),
}

impl Chunk {
    /// A chunk to write about `bytes` to. A large one is a temporary file.
    pub(super) fn buffer(bytes: u64) -> Result<Self> {
        if bytes <= PART_BYTES {
            let _permit = MEMORY.acquire(bytes);
            return Ok(Self::Memory { bytes: Vec::with_capacity(bytes as usize), _permit });
        }
        let file = tempfile::tempfile().context(|| "cannot buffer a part in TMPDIR".to_owned())?;
        Ok(Self::File(Arc::new(file), 0..0))
    }

    pub(super) fn of_file(file: &Arc<File>, range: Range<u64>) -> Result<Self> {
        let length = range.end - range.start;
        if length > READ_BYTES as u64 {
            return Ok(Self::File(Arc::clone(file), range));
        }
        let (_permit, mut bytes) = (MEMORY.acquire(length), vec![0; length as usize]);
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(Self::Memory { bytes, _permit })
    }
}

impl Write for Chunk {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        match self {
            Self::Memory { bytes, .. } => bytes.extend_from_slice(piece),
            Self::File(file, range) => {
                file.write_all_at(piece, range.end)?;
                range.end += piece.len() as u64;
            }
        }
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Data for Chunk {
    fn bytes(&self) -> u64 {
        match self {
            Self::Memory { bytes, .. } => bytes.len() as u64,
            Self::File(_, range) => range.end - range.start,
        }
    }

    fn reader(&self) -> Box<dyn BufRead + '_> {
        match self {
            Self::Memory { bytes, .. } => Box::new(bytes.as_slice()),
            Self::File(file, range) => Box::new(read_range(file, range.clone())),
        }
    }
}

/// Reads at its own position, so that threads can share the file. It ends early if the file does.
pub(super) fn read_range(file: &File, range: Range<u64>) -> impl BufRead {
    struct At<'a>(&'a File, u64);

    impl Read for At<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read_at(buffer, self.1).inspect(|length| self.1 += *length as u64)
        }
    }

    let length = range.end - range.start;
    let capacity = length.min(READ_BYTES as u64) as usize;
    BufReader::with_capacity(capacity, At(file, range.start).take(length))
}
