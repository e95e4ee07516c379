//! Records the steps that have passed, so that a failed or interrupted run can resume. Each has a file
//! with the commit that it tested.

use std::path::PathBuf;
use std::{fs, io};

pub(super) struct Progress {
    folder: PathBuf,
    commit: String,
}

impl Progress {
    pub(super) fn open(folder: PathBuf, commit: String) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        Ok(Self { folder, commit })
    }

    /// The commit on which the step passed.
    pub(super) fn passed_on(&self, step: &str) -> Option<String> {
        fs::read_to_string(self.folder.join(step)).ok()
    }

    pub(super) fn record(&self, step: &str) -> io::Result<()> {
        fs::write(self.folder.join(step), &self.commit)
    }

    pub(super) fn forget(&self, step: &str) -> io::Result<()> {
        self.passed_on(step).map_or(Ok(()), |_| fs::remove_file(self.folder.join(step)))
    }
}
