//! Pipes, devices and open descriptors such as /dev/stdout. A copy reads them to their end and writes
//! into them; it never replaces one.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use super::Range;
use crate::error::Result;
use crate::listing::Entry;
use crate::location::Location;

/// Whether `path` names an open descriptor, which may be that of a regular file.
pub(crate) fn is_descriptor(path: &str) -> bool {
    matches!(path, "/dev/stdin" | "/dev/stdout" | "/dev/stderr")
        || path.starts_with("/dev/fd/")
        || (path.starts_with("/proc/") && path.contains("/fd/"))
}

fn is_special(metadata: Metadata) -> bool {
    !metadata.is_file() && !metadata.is_dir() && !metadata.is_symlink()
}

/// For a path that the user has given.
pub(super) fn is_stream(path: &str) -> bool {
    is_descriptor(path) || fs::metadata(path).is_ok_and(is_special)
}

/// For a path that a key has given, which leads through no link.
pub(super) fn is_special_file(path: &std::path::Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(is_special)
}

pub(super) fn write(path: &str, source: &Location, entry: &Entry) -> Result<()> {
    let mut file = open(path)?;
    super::read(source, entry.version.as_deref(), Range::All, &mut |it| Ok(file.write_all(it)?))
}

pub(crate) fn is_standard_output(path: &str) -> bool {
    let id = |it: io::Result<Metadata>| it.ok().map(|it| (it.dev(), it.ino()));
    id(fs::metadata(path)).is_some_and(|it| Some(it) == id(output().and_then(|it| it.metadata())))
}

fn output() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Standard output keeps its position, because other programs may write to it too.
fn open(path: &str) -> io::Result<File> {
    match is_standard_output(path) {
        true => output(),
        false => File::options().write(true).append(fs::metadata(path)?.is_file()).open(path),
    }
}
