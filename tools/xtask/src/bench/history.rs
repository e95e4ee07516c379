//! The history of recorded figures, and the pages that show them.
//!
//! `benches/history.ndjson` holds one line per metric and run; lines are only ever appended. Those
//! of another program name it as `server`, and those of an ordinary user have `root: false`. The
//! tables of a page are between two markers; the text around them is not generated.

use std::fmt::{self, Write as _};
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use time::OffsetDateTime;

use crate::command::{self, repository};
use crate::proc;

const HISTORY: &str = "benches/history.ndjson";
pub(super) const PERFORMANCE: &str = "docs/reference/performance.md";
pub(super) const README: &str = "README.md";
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

    /// Appends JSON objects to the history, with the fields that identify this run.
    pub(super) fn append(&self, entries: impl Iterator<Item = Value>) -> Result<()> {
        let mut lines = String::new();
        for mut line in entries {
            line["commit"] = self.commit.as_str().into();
            line["date"] = self.date.as_str().into();
            line["machine"] = self.machine.as_str().into();
            writeln!(lines, "{line}")?;
        }
        let path = repository().join(HISTORY);
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        file.write_all(lines.as_bytes()).with_context(|| format!("appending to {}", path.display()))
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
