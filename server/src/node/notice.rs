//! The file beside a drive by which the first release is told that the drive is not for it any more.
//!
//! That release takes a superblock of a later format for an overwritten one, and advises to empty the directory. A file that
//! it does not know makes it refuse the directory before it opens anything, and it prints the name of that file: so the
//! name is the message. Later releases go by the superblock alone, and nothing depends on the file.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use super::drives::DATA_FILE;

pub(super) const FILE: &str =
    "basalt.data-is-needed.written-by-a-later-release.start-that-one.DO-NOT-EMPTY";

const TEXT: &str = "All is well with this drive. It has a format that the first release of Basalt cannot read:\n\
    should that one be started here, it prints the name of this file and leaves the drive alone.\n";

/// Puts it beside the data file in `directory`, if there is one.
pub(super) fn put_up(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    if path.exists() || !directory.join(DATA_FILE).is_file() {
        return Ok(());
    }
    File::create(path)?.write_all(TEXT.as_bytes())?;
    File::open(directory)?.sync_all()
}
