//! Keeps entries for later, in a temporary file once they are many.

use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};

use tempfile::SpooledTempFile;

use super::{Entries, Entry};
use crate::error::{Context, Error, Result};

const MEMORY_BYTES: usize = 16 << 20;

/// One entry on each line, in JSON.
pub(crate) struct Spool(BufWriter<SpooledTempFile>);

impl Spool {
    pub(crate) fn new() -> Self {
        Self(BufWriter::new(SpooledTempFile::new(MEMORY_BYTES)))
    }

    pub(super) fn on_disk() -> Self {
        Self(BufWriter::new(SpooledTempFile::new(0)))
    }

    pub(crate) fn push(&mut self, entry: &Entry) -> Result<()> {
        let written = serde_json::to_writer(&mut self.0, entry).map_err(io::Error::from);
        in_tmpdir(written.and_then(|()| self.0.write_all(b"\n")))
    }

    pub(crate) fn into_entries(self) -> Entries {
        let file = self.0.into_inner().map_err(io::IntoInnerError::into_error);
        let file = match in_tmpdir(file.and_then(|mut file| file.rewind().map(|()| file))) {
            Ok(file) => file,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let entry = |line: io::Result<String>| Ok(serde_json::from_str(&line?)?);
        let mut has_failed = false;
        let entries = BufReader::new(file).lines().map(move |line| in_tmpdir(entry(line)));
        Box::new(entries.take_while(move |it| !std::mem::replace(&mut has_failed, it.is_err())))
    }
}

fn in_tmpdir<T>(result: io::Result<T>) -> Result<T> {
    let remedy = "set TMPDIR to a directory with free space";
    let result = result.map_err(|error| Error::new(error, remedy));
    result.context(|| "cannot keep a long listing in a temporary file".to_owned())
}
