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

/// Standard output keeps its position, because the client prints to it too.
fn open(path: &str) -> io::Result<File> {
    let (target, output) = (fs::metadata(path)?, io::stdout().as_fd().try_clone_to_owned());
    let is_target = |it: Metadata| (it.dev(), it.ino()) == (target.dev(), target.ino());
    match output.map(File::from) {
        Ok(output) if output.metadata().is_ok_and(is_target) => Ok(output),
        _ => File::options().write(true).append(target.is_file()).open(path),
    }
}
