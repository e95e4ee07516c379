//! The notice file that keeps format 1 builds off a drive that they cannot read.
//!
//! Those builds mistake a later superblock for an overwritten one and advise emptying the
//! directory. An unknown file makes them reject the directory before they open anything, and they
//! print the first unknown name. The notice's name therefore says that the data is needed, and sorts
//! before those of further data files. Later builds check the superblock and do not need the file.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;

use super::DATA_FILE;

pub(crate) const FILE: &str = "basalt.data-holds-your-objects.txt";
/// The name up to release 0.1.0, which creates it again after a downgrade.
pub(crate) const FORMER_FILE: &str =
    "basalt.data-is-needed.written-by-a-later-release.start-that-one.DO-NOT-EMPTY";

const TEXT: &str = "\
This directory is a Basalt drive. Keep all of its files.

Pre-release builds that support only drive format 1 cannot read it. This file makes them stop
without changing the drive. If an error message names this file, start a current release.
";

/// Creates the notice if `directory` has a data file. A notice with the former name is removed only
/// once the new one is durable, so that a crash cannot leave the drive with neither.
pub(crate) fn ensure_notice(directory: &Path) -> io::Result<()> {
    let (path, former) = (directory.join(FILE), directory.join(FORMER_FILE));
    if (path.exists() && !former.exists()) || !directory.join(DATA_FILE).is_file() {
        return Ok(());
    }
    let mut file = File::create(path)?;
    file.write_all(TEXT.as_bytes())?;
    file.sync_all()?;
    sync_directory(directory)?;
    deletion::remove_file(former, Grounds::OwnFile)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn directory_with(names: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        for name in names {
            fs::write(directory.path().join(name), "").expect("a file");
        }
        directory
    }

    #[test]
    fn a_drive_ends_up_with_only_the_current_notice() {
        let cases: [&[&str]; 3] =
            [&[DATA_FILE], &[DATA_FILE, FORMER_FILE], &[DATA_FILE, FORMER_FILE, FILE]];
        for names in cases {
            let drive = directory_with(names);
            ensure_notice(drive.path()).unwrap();
            assert_eq!(fs::read_to_string(drive.path().join(FILE)).unwrap(), TEXT, "{names:?}");
            assert!(!drive.path().join(FORMER_FILE).exists(), "{names:?}");
        }
    }

    #[test]
    fn the_former_notice_stays_if_the_new_one_cannot_be_written() {
        let drive = directory_with(&[DATA_FILE, FORMER_FILE]);
        fs::create_dir(drive.path().join(FILE)).unwrap();
        assert!(ensure_notice(drive.path()).is_err());
        assert!(drive.path().join(FORMER_FILE).exists());
    }

    #[test]
    fn an_empty_directory_stays_empty() {
        let directory = directory_with(&[]);
        ensure_notice(directory.path()).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_notice_sorts_before_further_data_files() {
        assert!(FILE < format!("{DATA_FILE}.from-block-4096").as_str());
    }
}
