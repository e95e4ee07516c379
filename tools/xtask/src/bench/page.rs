//! Writes generated tables into the performance page.
//!
//! The tables are between two markers; the text around them is not generated.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::command::repository;

pub(super) const PERFORMANCE: &str = "docs/reference/performance.md";
pub(super) const CLUSTER: &str = "<!-- tables: written by `cargo xtask bench --record` -->";
pub(super) const SIZES: &str = "<!-- tables: written by `cargo xtask bench --record --sizes` -->";
pub(super) const SCENARIOS: &str =
    "<!-- tables: written by `cargo xtask bench --record --scenarios` -->";
const END: &str = "<!-- end of tables -->";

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
