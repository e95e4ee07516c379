//! Writes generated tables into the performance page, with the build and machine that they are from.
//!
//! The tables are between two markers; the text around them is not generated.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result};
use time::OffsetDateTime;

use crate::command::{self, repository};
use crate::proc;

pub(super) const PERFORMANCE: &str = "docs/reference/performance.md";
pub(super) const SIZES: &str = "<!-- tables: written by `cargo xtask bench --record` -->";
pub(super) const SCENARIOS: &str =
    "<!-- tables: written by `cargo xtask bench --record --scenarios` -->";
const END: &str = "<!-- end of tables -->";

pub(super) struct Run {
    commit: String,
    date: String,
    machine: String,
}

impl Run {
    pub(super) fn now() -> Result<Self> {
        let git = |arguments: &[&str]| -> Result<String> {
            let mut git = Command::new("git");
            let output = command::output(
                git.args(arguments).current_dir(repository()),
                Duration::from_secs(20),
            )?;
            Ok(String::from_utf8_lossy(&output).trim().to_owned())
        };
        let mut commit = git(&["rev-parse", "--short=12", "HEAD"])?;
        if !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty() {
            commit += "+";
        }
        let now = OffsetDateTime::now_utc();
        let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
        let date = format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}Z", now.hour(), now.minute());
        Ok(Self { commit, date, machine: proc::machine() })
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; commit {}, {}", self.machine, self.commit, self.date)
    }
}

/// A page without its tables.
pub(super) struct Page {
    path: PathBuf,
    before: String,
    after: String,
}

impl Page {
    pub(super) fn open(name: &str, marker: &str) -> Result<Self> {
        let path = repository().join(name);
        let page = fs::read_to_string(&path).with_context(|| format!("reading {name}"))?;
        let (before, rest) =
            page.split_once(marker).with_context(|| format!("{name} lacks {marker}"))?;
        let (_, after) = rest.split_once(END).with_context(|| format!("{name} lacks {END}"))?;
        Ok(Self { path, before: format!("{before}{marker}"), after: after.to_owned() })
    }

    pub(super) fn write(self, tables: &str) -> Result<()> {
        let Self { path, before, after } = self;
        fs::write(&path, format!("{before}\n\n{tables}\n{END}{after}"))
            .with_context(|| format!("writing {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_stands_between_the_markers_is_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let name = file.path().to_str().unwrap();
        assert!(Page::open(name, SIZES).is_err());
        fs::write(name, format!("a\n{SIZES}old{END}\nb")).unwrap();
        Page::open(name, SIZES).unwrap().write("new\n").unwrap();
        assert_eq!(fs::read_to_string(name).unwrap(), format!("a\n{SIZES}\n\nnew\n\n{END}\nb"));
    }
}
