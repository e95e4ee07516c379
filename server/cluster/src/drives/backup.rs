//! The file that tells a complete backup of a drive from an interrupted one.
//!
//! `basalt backup` writes it into every drive's directory first, and replaces it last. A server
//! removes it when it opens the drive.

use std::fs;
use std::path::Path;

use super::{DATA_FILE, Fault};

pub const FILE: &str = "basalt.backup";
pub const INCOMPLETE: &str = "This backup is incomplete. No server starts on it.\n";
const COMPLETE: &str = "This backup is complete.\n";

/// The file's final text. `details` are for people.
pub fn complete(details: &str) -> String {
    format!("{COMPLETE}{details}\n")
}

/// Whether `directory` holds a drive of an interrupted backup.
pub fn is_incomplete(directory: &Path) -> bool {
    fs::read(directory.join(FILE)).is_ok_and(|text| !text.starts_with(COMPLETE.as_bytes()))
}

/// Refuses a directory with the file, unless it holds the whole copy of a drive.
pub(super) fn check(directory: &Path, has_data: bool) -> Result<(), Fault> {
    if is_incomplete(directory) {
        return Err(Fault::new(
            "it holds an incomplete backup: `basalt backup` or the unpacking of its archive was interrupted",
            "unpack the archive again, or use another backup",
        ));
    }
    if !has_data {
        return Err(Fault::new(
            format!("it holds a backup without {DATA_FILE}"),
            "unpack the archive with GNU tar or bsdtar, which support sparse files",
        ));
    }
    Ok(())
}
